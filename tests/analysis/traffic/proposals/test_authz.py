"""Proposed policies allow the recorded calls, and refuse all others."""

from __future__ import annotations

import attrs
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from meshd.analysis.traffic.proposals.authz import PolicyProposal, propose_policies
from meshd.analysis.traffic.proposals.paths import path_patterns
from meshd.analysis.traffic.proposals.yaml import proposal_yaml
from meshd.protocol.messages.calls import CallKind
from tests.support.builders.resources import http_gateway, resource
from tests.support.builders.traffic import (
    GATEWAY,
    GET,
    HOST,
    SERVICES,
    allowed,
    configuration,
    recorded,
    routes,
    service,
)

NAMES = ("one", "two", "three")
PRINCIPALS = ("", GATEWAY, *(f"cluster.local/ns/default/sa/{name}" for name in NAMES))
PORTS = {"one": ("http",), "two": ("http", "http-admin"), "three": ("http", "tcp-data")}
MESH = [service(name, PORTS[name]) for name in NAMES]
EVERY_CALL = [
    CallKind(f"{name}.default.svc.cluster.local", 80 + at, caller, method, "/orders/*" if method else "", status=200)
    for name in NAMES
    for at, port in enumerate(PORTS[name])
    for caller in PRINCIPALS
    for method in (("",) if port.startswith("tcp") else ("GET", "POST"))
]


@pytest.mark.slow
@settings(max_examples=15, deadline=None, phases=(Phase.explicit, Phase.reuse, Phase.generate))
@given(st.sets(st.sampled_from(EVERY_CALL), min_size=1))
def test_exactly_the_recorded_calls_are_allowed(kinds: set[CallKind]) -> None:
    text = proposal_yaml(propose_policies(configuration(*MESH), recorded(*sorted(kinds, key=str))))
    config = configuration(*MESH, text)
    assert allowed(config, EVERY_CALL) == kinds


def test_a_method_and_a_connection() -> None:
    kinds = {kind for kind in EVERY_CALL if "three" in kind.service and kind.caller.endswith("/one")}
    kinds -= {kind for kind in kinds if kind.method == "POST"}
    text = proposal_yaml(propose_policies(configuration(*MESH), recorded(*kinds)))
    there = [kind for kind in EVERY_CALL if "three" in kind.service and kind.caller.endswith(("/one", "/two"))]
    assert allowed(configuration(*MESH, text), there) == kinds


def proposed(*kinds: CallKind, more: str = "") -> PolicyProposal:
    return propose_policies(configuration(SERVICES, *filter(None, [more])), recorded(*kinds))


def test_a_short_policy() -> None:
    text = proposal_yaml(proposed(GET, attrs.evolve(GET, method="HEAD"), attrs.evolve(GET, caller=GATEWAY)))
    assert text.partition("---\n")[0].splitlines() == [
        "# Based on 3,000 calls since 1970-01-01 00:00 UTC.",
        "apiVersion: security.istio.io/v1",
        "kind: AuthorizationPolicy",
        "metadata: {name: reviews, namespace: default}",
        "spec:",
        "  selector: {matchLabels: {app: reviews}}",
        "  rules:",
        "  - from: [{source: {serviceAccounts: [page], trustDomains: [cluster.local]}}]",
        '    to: [{operation: {methods: [GET, HEAD], paths: ["/reviews/{*}"], ports: ["9080"]}}]',
        f"  - from: [{{source: {{principals: [{GATEWAY}]}}}}]",
        '    to: [{operation: {methods: [GET], paths: ["/reviews/{*}"], ports: ["9080"]}}]',
    ]


def test_refused_calls_stay_refused() -> None:
    found = proposed(GET, attrs.evolve(GET, method="DELETE", status=403, refused=True))
    assert "DELETE" not in proposal_yaml(found)


def test_a_connection_without_a_request_allows_nothing() -> None:
    """A client that closes its connection at once must not get a rule for everything."""
    text = proposal_yaml(proposed(GET, attrs.evolve(GET, method="", path="", status=0)))
    assert text.count("- from:") == text.count("    to:") == 1


def test_rare_calls_are_listed() -> None:
    calls = [*recorded(GET, count=100_000), *recorded(attrs.evolve(GET, method="DELETE"), count=2)]
    text = proposal_yaml(propose_policies(configuration(SERVICES), calls))
    assert "# - 2: page → reviews DELETE /reviews/*, the last one 1970-01-01 00:00 UTC" in text
    assert "methods: [DELETE, GET]" in text


def test_calls_to_services_outside_the_mesh_need_no_policy() -> None:
    found = proposed(attrs.evolve(GET, service="www.example.com"))
    assert (found.policies, found.outside) == ((), 1000)


def test_a_policy_has_the_path_after_a_rewrite() -> None:
    rewrite = routes(
        "[{match: [{uri: {prefix: /reviews}}], rewrite: {uri: /v2}, route: [{destination: {host: reviews}}]}]"
    )
    assert 'paths: ["/v2/{*}"]' in proposal_yaml(proposed(GET, more=rewrite))


def test_the_gateway_of_a_namespace_stays_open() -> None:
    gateway = http_gateway("door").replace("istio: ingressgateway", "app: page")
    found = proposed(GET, more=gateway)
    assert [(each.name, each.everything, bool(each.rules)) for each in found.policies] == [
        ("reviews", False, True),
        ("allow-nothing", False, False),
        ("page", True, False),
    ]


@pytest.mark.parametrize(
    ("paths", "patterns"),
    [
        (["/reviews/*", "/reviews/*/x", "/reviews/new"], ("/reviews/{*}", "/reviews/{*}/x")),
        (["/customers/*/orders/*", "/*"], ("/customers/{*}/orders/{*}", "/{*}")),
        ([f"/{name}" for name in "abcdefgh"], tuple(f"/{name}" for name in "abcdefgh")),
        ([*(f"/users/u{number}/cart" for number in range(51)), "/users/"], ("/users/", "/users/{*}/cart")),
    ],
)
def test_patterns(paths: list[str], patterns: tuple[str, ...]) -> None:
    assert path_patterns(paths) == patterns


def test_failed_requests_make_no_pattern_wider() -> None:
    assert len(path_patterns(["/"], (f"/p{number}" for number in range(99)))) == 100


def test_selectors_with_the_same_names() -> None:
    other = SERVICES.replace("name: reviews", "name: reviews2").replace("app: reviews", "app: other")
    kinds = [GET, attrs.evolve(GET, service=HOST.replace("reviews", "reviews2"))]
    names = [each.name for each in propose_policies(configuration(SERVICES, other), recorded(*kinds)).policies]
    assert names == ["reviews2", "reviews", "allow-nothing"]


def test_a_call_gives_no_access_to_a_private_service_of_another_namespace() -> None:
    spec = (
        "{hosts: [db.test], exportTo: [.], location: MESH_INTERNAL, resolution: STATIC, "
        "workloadSelector: {labels: {app: db}}, ports: [{number: 5432, name: tcp, protocol: TCP}]}"
    )
    config = configuration(*(resource("ServiceEntry", "db", spec, namespace=each) for each in "ab"))
    callers = {each: f"cluster.local/ns/{each}/sa/web" for each in "abc"}
    proposal = propose_policies(config, recorded(*(CallKind("db.test", 5432, each) for each in callers.values())))
    rules = {each.namespace: rule.callers for each in proposal.policies for rule in each.rules}
    assert rules == {each: (callers[each],) for each in "ab"}
    assert any("does not see" in each for each in proposal.notes)
