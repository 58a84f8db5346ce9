"""A proposal is valid, covers only its evidence, and names what it leaves out."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.analysis.traffic.proposals.checks import Simulation, check_proposal
from meshd.analysis.traffic.proposals.registry import Proposal, propose
from meshd.cli.propose.local import propose_from_files
from meshd.errors import ConfigError, StartError
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from tests.support.builders.resources import app_service, resource
from tests.support.builders.traffic import (
    GET,
    INBOUND,
    INGRESS,
    LOGGED_HOST,
    OUTBOUND,
    PAGE,
    SERVICE,
    SERVICES,
    THROUGH_INGRESS,
    allowed,
    configuration,
    pod,
    policy,
    recorded,
    routes,
    service,
)


def proposed(*kinds: CallKind, more: str = "", name: str = "", kind: str = "policies") -> Proposal:
    return propose(kind, configuration(SERVICES, more), recorded(*kinds), name)


def path(text: str) -> CallKind:
    return attrs.evolve(GET, path=text)


def has_note(proposal: Proposal, text: str) -> bool:
    return any(text in note for note in proposal.notes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seen", "other"),
    [
        (["/orders/*"], "/orders/*/refund"),
        (["/customers/*/orders/*"], "/customers/*/orders"),
        (["/*"], "/admin/users"),
        ([f"/api/{name}" for name in "abcdefgh"], "/api/admin"),
    ],
)
def test_other_paths_are_refused(seen: list[str], other: str) -> None:
    config = configuration(SERVICES, proposed(*map(path, seen)).text)
    assert allowed(config, [*map(path, seen), path(other)]) == set(map(path, seen))


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    "kind", [path("*"), path("//a/*"), path("/a|b/*"), path(""), path("/größe"), attrs.evolve(GET, method="*")]
)
def test_calls_that_no_rule_can_name(kind: CallKind) -> None:
    found = proposed(GET, kind)
    assert 'to: [{operation: {methods: [GET], paths: ["/reviews/{*}"], ports: ["9080"]}}]' in found.text
    assert has_note(found, "there is no rule for 1,000 calls")


def test_a_connection_to_a_port_for_http() -> None:
    found = proposed(CallKind(GET.service, 9080, PAGE), CallKind(GET.service, 5432, PAGE))
    assert ('ports: ["5432"]' in found.text, "9080" in found.text) == (True, False)


def test_a_refused_call_that_a_pattern_includes() -> None:
    found = proposed(GET, attrs.evolve(path("/reviews/all"), status=403, refused=True))
    assert has_note(
        found, "no policy refuses some calls that were refused: 1,000 calls (page → reviews GET /reviews/all)"
    )


def test_present_policies() -> None:
    deny = policy("[{to: [{operation: {methods: [DELETE]}}]}]", "DENY")
    assert "name: reviews-2" in proposed(GET, more=deny).text
    assert has_note(proposed(GET, more=policy("[{}]")), "replaces default/reviews")
    assert has_note(
        proposed(GET, more=policy("[{}]").replace("name: reviews", "name: all")), "stay allowed: default/all"
    )


def test_a_gateway_keeps_its_own_policy() -> None:
    gateway = INGRESS.partition("---")[0].replace("istio: ingressgateway", "app: page")
    own = policy("[{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]").replace("reviews", "page")
    assert "rules: [{}]" in proposed(GET, more=gateway).text
    assert "rules: [{}]" not in proposed(GET, more=f"{gateway}---{own}").text


def test_the_root_namespace_is_never_closed() -> None:
    config = configuration(SERVICES.replace("metadata: {name", "metadata: {namespace: istio-system, name"))
    calls = recorded(attrs.evolve(GET, service=GET.service.replace("default", "istio-system")))
    assert "allow-nothing" not in propose("policies", config, calls, "").text


@pytest.mark.slow
def test_another_service_of_the_same_workloads() -> None:
    other = SERVICE.replace("name: reviews", "name: old").replace("app: reviews", "version: v1")
    kinds = [GET, attrs.evolve(path("/old"), service=GET.service.replace("reviews", "old"))]
    config = configuration(SERVICES, other, proposed(*kinds, more=other, name="reviews").text)
    assert allowed(config, kinds) == set(kinds)


@pytest.mark.slow
def test_the_rewrite_of_a_gateway() -> None:
    found = proposed(THROUGH_INGRESS, more=INGRESS)
    assert ('paths: ["/reviews/{*}"]' in found.text, found.notes) == (True, ())
    with pytest.raises(ConfigError, match="changes some paths in an unknown way"):
        proposed(GET, attrs.evolve(THROUGH_INGRESS, host="other.example.com"), more=INGRESS)


@pytest.mark.slow
def test_a_policy_that_would_refuse_its_calls_is_left_out() -> None:
    """The proxy compares the normalized path."""
    found = proposed(
        path("/a/../b"), attrs.evolve(GET, service="one.default.svc.cluster.local", port=80), more=service("one")
    )
    assert [line for line in found.text.splitlines() if "name:" in line] == [
        "metadata: {name: one, namespace: default}"
    ]
    assert has_note(found, "because they would break 1,000 calls (page → reviews GET /a/../b)")


def test_an_invalid_proposal_is_an_error() -> None:
    with pytest.raises(ConfigError, match=r"not printed.*not a path template"):
        check_proposal(configuration(SERVICES), policy('[{to: [{operation: {paths: ["/{*}/*"]}}]}]'), [], Simulation())


def test_the_time_of_the_simulation_is_over() -> None:
    found = propose("policies", configuration(SERVICES), recorded(GET), "", simulation=Simulation(lambda: True))
    (reason,) = found.unknown
    assert "not tested with 1,000 calls (page → reviews GET /reviews/*): the time limit was reached" in reason.missing


def test_a_timeout_replaces_no_route() -> None:
    other = routes("[{route: [{destination: {host: reviews}}]}]").replace("hosts: [reviews]", "hosts: [a.example.com]")
    calls = [RecordedCalls(GET, 2000, 1.0, 2.0, (10.0,), (2000,))]
    text = propose("timeouts", configuration(SERVICES, other), calls, "").text
    assert ("name: reviews-2" in text, "match: [{port: 9080}]" in text) == (True, True)


def test_a_sidecar_does_not_replace_that_of_the_mesh() -> None:
    root = resource("Sidecar", "default", "{outboundTrafficPolicy: {mode: REGISTRY_ONLY}}", namespace="istio-system")
    with pytest.raises(ConfigError, match="there is no Sidecar"):
        proposed(GET, more=root, kind="sidecars")


STOCK = LOGGED_HOST.replace("reviews", "stock")
SHOP = "---".join((
    *(pod(name, f"10.0.0.{at}", ", security.istio.io/tlsMode: istio") for at, name in enumerate(("page", "reviews", "stock"), 1)),
    *(app_service(name, "{name: http, port: 80, targetPort: 9080}", namespace="shop") for name in ("reviews", "stock")),
))  # fmt: skip
TO_STOCK = OUTBOUND | {"upstream_cluster": f"outbound|80||{STOCK}", "upstream_local_address": "10.0.0.2:1"}
AT_STOCK = INBOUND | {
    "requested_server_name": f"outbound_.80_._.{STOCK}",
    "downstream_local_address": "10.0.0.3:9080",
}


def from_log(directory: Path, *lines: dict[str, Any], kind: str = "policies") -> Proposal:
    (directory / "mesh.yaml").write_text(SHOP)
    (directory / "access.log").write_text("\n".join(map(json.dumps, lines)))
    return propose_from_files(kind, "", [directory / "mesh.yaml"], [directory / "access.log"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "names"),
    [
        ([INBOUND, TO_STOCK], ["reviews"]),
        ([INBOUND, AT_STOCK], ["reviews", "stock"]),
        ([INBOUND, AT_STOCK, OUTBOUND], ["reviews", "stock", "allow-nothing"]),
    ],
)
def test_only_workloads_with_a_log_get_a_policy(tmp_path: Path, lines: list[dict[str, Any]], names: list[str]) -> None:
    found = from_log(tmp_path, *lines)
    assert [each.name for each in configuration(found.text).documents] == names
    assert has_note(found, "other workloads in shop stay open") == ("allow-nothing" not in names)


def test_a_sidecar_needs_the_logs_of_all_callers(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="no Sidecar for shop, because the calls of some pods are unknown"):
        from_log(tmp_path, INBOUND, kind="sidecars")


@pytest.mark.slow
def test_many_names_are_a_variable(tmp_path: Path) -> None:
    lines = [INBOUND | {"path": f"/users/u{first}x{second}"} for first in range(50) for second in range(50)]
    found = from_log(tmp_path, *lines, INBOUND | {"path": "/health"})
    assert 'paths: [/health, "/users/{*}"]' in found.text
    assert (has_note(found, "allow every name: /users/{*}"), has_note(found, "no rule")) == (True, False)


def test_one_number_allows_no_name(tmp_path: Path) -> None:
    assert "paths: [/17]" in from_log(tmp_path, INBOUND | {"path": "/17"}).text
