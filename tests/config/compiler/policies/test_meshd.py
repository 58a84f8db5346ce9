"""RateLimits: who is selected, and where a proxy holds them."""

from __future__ import annotations

from functools import partial

import pytest

from meshd.config.compiler.policies.authz import NEVER
from meshd.config.compiler.policies.meshd import Callers, compile_rate_limits, rate_limits_for
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import encode
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationRule,
    Condition,
    FilterSpec,
    Operation,
    RateLimit,
    RateLimits,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.root import Snapshot
from tests.config.model.documents import documents


def policy(name: str, namespace: str, labels: str = "", limits: str = "{requests: 1, per: second}") -> str:
    selector = f"selector: {{matchLabels: {{{labels}}}}}, " if labels else ""
    return f"""
---
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{{selector}limits: [{limits}]}}
"""


def of(text: str, labels: tuple[tuple[str, str], ...] = (("app", "web"),)) -> RateLimits | None:
    return compile_rate_limits(rate_limits_for(Mesh.of(documents(text)).rate_limits, "default", labels, "istio-system"))


def test_a_limit_says_what_was_written() -> None:
    found = of(
        policy("a", "default", limits="{requests: 6, per: minute}, {requests: 2, per: hour, burst: 9, by: [source.ip]}")
    )
    assert found == RateLimits(
        (
            RateLimit("RateLimit default/a", 0, 6, 60.0, 6),
            RateLimit("RateLimit default/a", 1, 2, 3600.0, 9, ("source.ip",)),
        )
    )


def test_whom_a_limit_is_for_is_said_as_in_a_policy_that_refuses() -> None:
    when = (
        "when: [{key: 'request.auth.claims[plan]', values: [gold]}, {key: source.principal, values: [old/ns/a/sa/b]}]"
    )
    text = policy("a", "default", limits=f"{{requests: 1, per: second, to: [{{operation: {{paths: [/a*]}}}}], {when}}}")
    policies = Mesh.of(documents(text)).rate_limits

    def rule(callers: Callers) -> AuthorizationRule | None:
        found = compile_rate_limits(policies, callers)
        assert found is not None
        return found.limits[0].only

    exact = partial(StringMatch, MatchKind.EXACT)
    assert rule(Callers(("new", "old"), tokens=True)) == AuthorizationRule(
        operations=(Operation(paths=(StringMatch(MatchKind.PREFIX, "/a"),)),),
        conditions=(Condition("source.principal", (exact("new/ns/a/sa/b"), exact("old/ns/a/sa/b"))),),
        claims=(Condition("request.auth.claims[plan]", (exact("gold"),)),),
    )
    # Where nobody verifies tokens, nobody has plan gold.
    assert rule(Callers(("new", "old"))) == NEVER


def test_a_dry_run_is_said_by_istios_annotation() -> None:
    text = policy("a", "default").replace("limits:", "rateLimitHeaders: true, limits:")
    for said, expected in (("", (False, True)), ('annotations: {istio.io/dry-run: "true"}, ', (True, False))):
        found = of(text.replace("metadata: {", f"metadata: {{{said}"))
        assert found is not None
        assert (found.limits[0].dry_run, found.limits[0].told) == expected


@pytest.mark.parametrize(
    ("namespace", "labels", "holds"),
    [
        ("default", "", True),
        ("default", "app: web", True),
        ("default", "app: other", False),
        ("other", "", False),
        ("istio-system", "", True),
        ("istio-system", "app: web", True),
        ("istio-system", "app: other", False),
    ],
)
def test_whom_a_limit_is_for(namespace: str, labels: str, holds: bool) -> None:
    assert (of(policy("a", namespace, labels)) is not None) is holds


def test_the_order_of_documents_does_not_matter() -> None:
    one, other = policy("b", "default"), policy("a", "istio-system")
    assert of(one + other) == of(other + one)


SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{name: http, port: 80}, {name: tcp, port: 90}]}
"""
DENY = """
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: none}
spec: {}
"""


def inbound(text: str) -> tuple[Snapshot, set[tuple[FilterSpec, ...]], set[tuple[FilterSpec, ...]]]:
    """The snapshot, and the filters of what comes in: for requests and for bytes."""
    snapshot = compile_snapshot(
        Mesh.of(documents(text)), ProxyAttributes(namespace="default", labels=(("app", "web"),))
    )
    (listener,) = (each for each in snapshot.listeners if each.name == "virtualInbound")
    http = {chain.http.filters for chain in listener.every_chain if chain.http is not None}
    return snapshot, http, {chain.filters for chain in listener.every_chain if chain.http is None}


def test_requests_are_limited_after_they_are_authorized() -> None:
    snapshot, http, tcp = inbound(SERVICE + DENY + policy("a", "default"))
    limits = of(policy("a", "default"))
    assert {tuple(type(each) for each in filters) for filters in http if filters} == {(Authorization, RateLimits)}
    assert all(filters[1] == limits for filters in http if filters)
    assert not any(isinstance(each, RateLimits) for filters in tcp for each in filters)
    encoded = encode(snapshot)
    assert decode(encoded.manifest, encoded.parts.__getitem__).listeners == snapshot.listeners
