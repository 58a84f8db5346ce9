"""Validation and compilation of Quotas."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import allowances_of, encode
from meshd.protocol.snapshot.filters import Quota, Quotas
from meshd.protocol.snapshot.limits import Allowance
from tests.support.builders.compiled import http_filter
from tests.support.builders.documents import documents, problem_lines
from tests.support.builders.resources import document


def problems(spec: str) -> list[str]:
    return problem_lines(document("Quota", f"{{{spec}}}"))


@pytest.mark.parametrize(
    "spec",
    [
        "amount: 1, per: hour",
        "amount: 10000, per: day, by: ['request.headers[x-api-key]', source.principal], timeZone: Europe/Berlin",
        "amount: 10, per: month, cost: 10, costHeader: X-Cost, failureModeDeny: true, quotaHeaders: true",
    ],
)
def test_good_quotas(spec: str) -> None:
    assert problems(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("amount: 1", 'the field "per" is missing'),
        ("per: day", 'the field "amount" is missing'),
        ("amount: 1, per: year", "it must be one of hour, day, week, month"),
        ("amount: 0, per: day", "the amount must be at least 1"),
        ("amount: 5, per: day, cost: 0", "the cost must be at least 1"),
        ("amount: 5, per: day, cost: 6", "the cost of a request is higher than the amount (5)"),
        ("amount: 5, per: day, costHeader: 'a b'", '"a b" is not a valid header name'),
        ("amount: 5, per: day, redis: 'redis://me:secret@db:6379'", "other users can read a password"),
        ("amount: 5, per: day, timeZone: Berlin", "write a name such as Europe/Berlin"),
        ("amount: 5, per: day, by: [source.pricipal]", 'did you mean "source.principal"?'),
        ("amount: 5, per: day, by: [header.x]", "a header is written request.headers[name]"),
        ("amount: 5, per: day, by: [source.ip, source.ip]", '"source.ip" appears twice'),
        (f"amount: 5, per: day, by: [{', '.join(['source.ip'] * 9)}]", "more than 8 attributes"),
    ],
)
def test_mistakes(spec: str, message: str) -> None:
    assert any(message in line for line in problems(spec)), problems(spec)


TEXT = """
apiVersion: meshd.dev/v1
kind: Quota
metadata: {{name: plans, namespace: {namespace}, annotations: {{istio.io/dry-run: "{dry}"}}}}
spec:
  selector: {{matchLabels: {{{labels}}}}}
  amount: 10000
  per: day
  by: ["request.headers[x-api-key]"]
  timeZone: Europe/Berlin
  cost: 2
  costHeader: X-Cost
  failureModeDeny: true
  quotaHeaders: true
"""


def mesh(namespace: str = "default", labels: str = "app: web", dry: str = "false") -> Mesh:
    return Mesh.of(documents(TEXT.format(namespace=namespace, labels=labels, dry=dry)))


def test_a_quota_says_what_was_written() -> None:
    allowance = Allowance("Quota default/plans", 10000, period="day", time_zone="Europe/Berlin")
    quota = Quota(allowance, ("request.headers[x-api-key]",), 2, "x-cost", failure_deny=True, adds_headers=True)
    found = http_filter(Quotas, mesh())
    assert found == Quotas((quota,))
    tried = http_filter(Quotas, mesh(dry="true"))
    assert tried is not None
    assert tried.quotas[0].dry_run


@pytest.mark.parametrize(
    ("namespace", "labels", "holds"),
    [("default", "app: web", True), ("default", "app: other", False), ("other", "", False), ("istio-system", "", True)],
)
def test_whom_a_quota_is_for(namespace: str, labels: str, holds: bool) -> None:
    found = http_filter(Quotas, mesh(namespace, labels))
    assert (found is not None) is holds


def test_a_snapshot_says_what_its_proxy_may_ask_for() -> None:
    scope = ProxyAttributes(
        namespace="default", labels=(("app", "web"),), app_ports=(9080,), trust_domain="cluster.local"
    )
    snapshot = compile_snapshot(mesh(), scope)
    assert list(allowances_of(snapshot)) == ["Quota default/plans"]
    encoded = encode(snapshot)
    assert allowances_of(decode(encoded.manifest, encoded.parts.__getitem__)) == allowances_of(snapshot)
