"""Patches of EnvoyFilters."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.envoy_filters import (
    check_patches,
    check_proxy_versions,
    check_route_caches,
    check_tls_patches,
)
from tests.support.builders.analyzers import istio, sorted_findings, summaries


def patch(operation: str, target: str, *, value: str = "{name: a}", match: str = "") -> str:
    extra = f", match: {{{match}}}" if match else ""
    return f"{{applyTo: {target}, patch: {{operation: {operation}, value: {value}}}{extra}}}"


def envoy_filter(name: str, *inner: str, priority: int = 0) -> str:
    first = f"priority: {priority}, " if priority else ""
    return istio("EnvoyFilter", name, f"{{{first}configPatches: [{', '.join(inner)}]}}")


@pytest.mark.parametrize(
    ("operation", "target", "code"),
    [
        ("ADD", "HTTP_FILTER", None),
        ("ADD", "ROUTE_CONFIGURATION", "IST0153"),
        ("ADD", "HTTP_ROUTE", "IST0153"),
        ("REMOVE", "HTTP_FILTER", "IST0151"),
        ("REMOVE", "ROUTE_CONFIGURATION", "IST0154"),
        ("REMOVE", "HTTP_ROUTE", "IST0154"),
        ("REPLACE", "HTTP_FILTER", "IST0151"),
        ("REPLACE", "NETWORK_FILTER", "IST0151"),
        ("REPLACE", "CLUSTER", "IST0152"),
        ("INSERT_BEFORE", "HTTP_FILTER", "IST0151"),
        ("INSERT_AFTER", "HTTP_FILTER", "IST0151"),
        ("INSERT_FIRST", "HTTP_FILTER", None),
        ("MERGE", "CLUSTER", None),
    ],
)
def test_operations(operation: str, target: str, code: str | None) -> None:
    found = [each.code for each in sorted_findings(check_patches, envoy_filter("f", patch(operation, target)))]
    assert found == ([code] if code else [])


def test_a_priority_orders_what_is_relative() -> None:
    assert summaries(check_patches, envoy_filter("f", patch("INSERT_BEFORE", "HTTP_FILTER"), priority=1)) == []
    assert len(summaries(check_patches, envoy_filter("f", patch("ADD", "HTTP_ROUTE"), priority=1))) == 1


VERSION = "proxy: {proxyVersion: '^1.11.*'}"


@pytest.mark.parametrize(("version", "codes"), [("^1.11.*", ["MD0168"]), ("^1.2[0-9].*", ["MD0168"]), ("^1[.].*", [])])
def test_a_patch_for_some_releases(version: str, codes: list[str]) -> None:
    some = patch("MERGE", "CLUSTER", value="{connect_timeout: 1s}", match=f"proxy: {{proxyVersion: '{version}'}}")
    assert [each.code for each in sorted_findings(check_proxy_versions, envoy_filter("f", some))] == codes


def test_a_filter_that_another_changes_for_some_versions() -> None:
    one = envoy_filter("one", patch("ADD", "HTTP_FILTER", match=VERSION))
    assert summaries(check_patches, one, envoy_filter("two", patch("INSERT_BEFORE", "HTTP_FILTER"))) == [
        "IST0155 EnvoyFilter default/two 9"
    ]
    other = envoy_filter("two", patch("INSERT_BEFORE", "HTTP_FILTER", value="{name: b}"))
    assert summaries(check_patches, one, other) == ["IST0151 EnvoyFilter default/two 9"]


def test_a_filter_may_be_named_by_where_it_is_put() -> None:
    chain = "listener: {filterChain: {filter: {name: a}}}"
    one = envoy_filter("one", patch("ADD", "HTTP_FILTER", value="{x: z}", match=f"{VERSION}, {chain}"))
    two = envoy_filter("two", patch("INSERT_BEFORE", "HTTP_FILTER", value="{x: z}", match=chain))
    assert summaries(check_patches, one, two) == ["IST0155 EnvoyFilter default/two 9"]
    # A name that is written and one that is looked for are never taken for the same.
    written = envoy_filter("two", patch("INSERT_BEFORE", "HTTP_FILTER", value="{name: a}"))
    assert summaries(check_patches, one, written) == ["IST0151 EnvoyFilter default/two 9"]


@pytest.mark.parametrize(
    "spec", ["{}", "{configPatches: [{applyTo: CLUSTER}]}", "{configPatches: x}", "{configPatches: [1]}"]
)
def test_nonsense(spec: str) -> None:
    assert summaries(check_patches, istio("EnvoyFilter", "f", spec)) == []


@pytest.mark.parametrize(
    ("target", "kind", "context", "told"),
    [
        ("HTTP_FILTER", "HTTPRoute", "GATEWAY", True),
        ("HTTP_FILTER", "HTTPRoute", "ANY", True),
        ("HTTP_FILTER", "HTTPRoute", "SIDECAR_INBOUND", False),
        ("HTTP_FILTER", "Gateway", "GATEWAY", False),
        ("NETWORK_FILTER", "HTTPRoute", "GATEWAY", False),
    ],
)
def test_a_filter_may_lead_past_the_policy_of_a_route(target: str, kind: str, context: str, told: bool) -> None:
    targets = f"[{{group: gateway.networking.k8s.io, kind: {kind}, name: shop}}]"
    policy = istio("AuthorizationPolicy", "p", f"{{targetRefs: {targets}, rules: [{{}}]}}")
    added = envoy_filter("f", patch("INSERT_FIRST", target, match=f"context: {context}"))
    assert summaries(check_route_caches, policy, added) == (["IST0178 EnvoyFilter default/f 9"] if told else [])


@pytest.mark.parametrize(
    ("match", "is_reported"),
    [
        ("context: GATEWAY", True),
        ("context: GATEWAY, listener: {portNumber: 8080}", True),
        ("context: GATEWAY, listener: {portNumber: 443}", False),
        ("context: SIDECAR_INBOUND, listener: {portNumber: 443}", True),
        ("context: SIDECAR_INBOUND, listener: {filterChain: {transportProtocol: tls}}", False),
    ],
)
def test_tls_settings_for_plain_text(match: str, is_reported: bool) -> None:
    gateway = istio("Gateway", "g", "{servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: ['*']}]}")
    patches = f"[{{applyTo: FILTER_CHAIN, match: {{{match}}}, patch: {{value: {{transport_socket: {{name: a}}}}}}}}]"
    found = summaries(check_tls_patches, gateway, istio("EnvoyFilter", "f", f"{{configPatches: {patches}}}"))
    assert [each.split()[0] for each in found] == ["MD0172"] * is_reported
