"""Quotas: who is selected, and what a proxy is told."""

from __future__ import annotations

import pytest

from meshd.config.compiler.policies.meshd import compile_quotas
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import allowances_of, encode
from meshd.protocol.snapshot.filters import Quota, Quotas
from meshd.protocol.snapshot.limits import Allowance
from tests.config.model.documents import documents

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
    quota = Quota(allowance, ("request.headers[x-api-key]",), 2, "x-cost", failure_deny=True, told=True)
    found = compile_quotas(mesh().quotas, "default", (("app", "web"),), "istio-system")
    assert found == Quotas((quota,))
    tried = compile_quotas(mesh(dry="true").quotas, "default", (("app", "web"),), "istio-system")
    assert tried is not None
    assert tried.quotas[0].dry_run


@pytest.mark.parametrize(
    ("namespace", "labels", "holds"),
    [("default", "app: web", True), ("default", "app: other", False), ("other", "", False), ("istio-system", "", True)],
)
def test_whom_a_quota_is_for(namespace: str, labels: str, holds: bool) -> None:
    found = compile_quotas(mesh(namespace, labels).quotas, "default", (("app", "web"),), "istio-system")
    assert (found is not None) is holds


def test_a_snapshot_says_what_its_proxy_may_ask_for() -> None:
    scope = ProxyAttributes(
        namespace="default", labels=(("app", "web"),), app_ports=(9080,), trust_domain="cluster.local"
    )
    snapshot = compile_snapshot(mesh(), scope)
    assert list(allowances_of(snapshot)) == ["Quota default/plans"]
    encoded = encode(snapshot)
    assert allowances_of(decode(encoded.manifest, encoded.parts.__getitem__)) == allowances_of(snapshot)
