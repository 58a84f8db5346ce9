"""Real proxies refuse exactly the traffic whose protection meshd cannot carry out."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.errors import MeshdError
from meshd.testing import Mesh, echo
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import (
    ACCEPTED,
    CALLS,
    EXTENSION,
    GATEWAY_CASES,
    HOSTS,
    INGRESS_CASES,
    OPEN_CASES,
    PATHS,
    PLAIN,
    RBAC,
    REGISTRY_ONLY,
    ROUTES,
    SETTINGS,
    SIDECAR_CASES,
    SITE_URLS,
    TWO_SITES,
    attached,
    envoy_filter,
    guard,
    login,
    security,
)

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("case", SIDECAR_CASES)
async def test_sidecars_refuse_what_is_selected(mesh: Mesh, case: str) -> None:
    text, refused = SIDECAR_CASES[case]
    mesh.put(text)
    ports = {"frontend": 9080, "reviews": 9080, "ratings": 7000}
    for name, port in ports.items():
        mesh.service(name, port=port)
    for call in CALLS:
        caller, server = call.split()
        answer = await mesh.call(caller, f"GET http://{server}:{ports[server]}/")
        assert (answer.status != 200) == (call in refused), call
        assert call not in refused or "guard" in f"{answer.reason} {answer.text}"


async def refused_urls(mesh: Mesh, urls: tuple[str, ...], **gateway_settings: Any) -> set[str]:
    mesh.service("web")
    gateway = mesh.gateway(**gateway_settings)
    statuses = {url: (await gateway.call(f"GET http://{url}")).status for url in urls}
    assert set(statuses.values()) <= {200, 403, 500}, statuses
    return {url for url, status in statuses.items() if status != 200}


@pytest.mark.parametrize("case", GATEWAY_CASES)
async def test_gateways_refuse_what_is_selected(mesh: Mesh, case: str) -> None:
    text, refused = GATEWAY_CASES[case]
    assert not [each for each in mesh.put(TWO_SITES + text) if each.level == "Error"]
    assert await refused_urls(mesh, SITE_URLS) == refused


@pytest.mark.parametrize(
    "rule",
    [
        '{match: [{uri: {prefix: /admin}}], directResponse: {status: 403, bdy: "no"}}',
        '{match: [{uri: {prefix: /admin}, headers: {":method": {exact: GET}}}], directResponse: {status: 403}}',
    ],
    ids=["invalid", "pseudo-header"],
)
async def test_a_route_that_refuses_still_does(mesh: Mesh, rule: str) -> None:
    admin = "{name: admin, match: [{uri: {prefix: /admin}}], route: [{destination: {host: web, port: {number: 9080}}}]}"
    mesh.put(TWO_SITES.replace(admin, rule))
    assert await refused_urls(mesh, SITE_URLS) == {SITE_URLS[1]}


@pytest.mark.parametrize(
    ("text", "refused"),
    [
        (ROUTES % ("", EXTENSION), {HOSTS[0]}),
        (ROUTES % ("meshd.dev/accept-unenforced: 'true'", EXTENSION), set()),
        (ROUTES % ("", EXTENSION.replace("name:", "nam:")), {HOSTS[0]}),
        (PLAIN + attached("SecurityPolicy", "HTTPRoute", "a"), {HOSTS[0]}),
        (PLAIN + attached("SecurityPolicy", "Gateway", "site"), set(HOSTS)),
        (PLAIN + attached("SecurityPolicy", "Gateway", "other"), set()),
        (PLAIN + attached("BackendTrafficPolicy", "Gateway", "site"), set()),
        # This gateway lacks the label of the Gateway, so it does not get the policy.
        (PLAIN + attached("AuthorizationPolicy", "Gateway", "site", "security.istio.io/v1"), set(HOSTS)),
    ],
    ids=["filter", "accepted", "invalid", "route", "gateway", "other gateway", "harmless", "no label"],
)
async def test_gateway_api(mesh: Mesh, text: str, refused: set[str]) -> None:
    mesh.put(text)
    assert await refused_urls(mesh, HOSTS) == refused


@pytest.mark.parametrize(
    ("change", "refused"),
    [
        (patch("NETWORK_FILTER", "INSERT_FIRST", RBAC, "SIDECAR_INBOUND"), True),
        (patch("NETWORK_FILTER", "INSERT_FIRST", RBAC, "SIDECAR_OUTBOUND"), True),
        (login("ANY"), False),
    ],
    ids=["inbound", "outbound", "a filter for HTTP"],
)
async def test_connections(mesh: Mesh, change: Any, *, refused: bool) -> None:
    mesh.put(envoy_filter(change))
    mesh.service("db", echo(), port=5432, protocol="tcp")
    client = await mesh.service("client", binds=["db:5432"])
    try:
        connection = await client.workload.connect("db:5432")
        await connection.send(b"ping")
        received = await connection.receive()
    except MeshdError:
        received = b""
    assert (received == b"") == refused


@pytest.mark.parametrize(
    "text",
    [
        security("PeerAuthentication", {"mtls": {"mode": "strict"}}),
        security("PeerAuthentication", {"mtsl": {"mode": "STRICT"}}),
        security("MeshPolicy", {"peers": [{"mtls": None}]}, "authentication.istio.io/v1alpha1"),
    ],
    ids=["invalid mode", "misspelt field", "Istio 1.4"],
)
async def test_only_plaintext_is_refused(mesh: Mesh, text: str) -> None:
    mesh.accept_plaintext()
    mesh.put(text)
    mesh.service("frontend")
    reviews = await mesh.service("reviews")
    assert (await mesh.call("frontend", "GET http://reviews/")).status == 200
    try:
        status = (await mesh.outsider().call("GET http://reviews/", to=reviews.workload)).status
    except MeshdError:
        status = 403
    assert status == 403


@pytest.mark.parametrize(
    "text",
    [
        guard("networking.istio.io/v1", "Sidecar", {**REGISTRY_ONLY, "egres": []}),
        guard("install.istio.io/v1alpha1", "IstioOperator", {"meshConfig": {**REGISTRY_ONLY, "rootNamespace": "a"}}),
        guard("install.istio.io/v1alpha1", "IstioOperator", {"values": {"meshConfig": {**REGISTRY_ONLY, "a": 1}}}),
        SETTINGS,
    ],
    ids=["invalid Sidecar", "unused IstioOperator", "invalid IstioOperator", "invalid MeshConfig"],
)
async def test_unknown_hosts_stay_refused(mesh: Mesh, text: str) -> None:
    mesh.put(text)
    mesh.service("frontend")
    mesh.service("reviews")
    assert (await mesh.call("frontend", "GET http://reviews/")).status == 200
    reason = (await mesh.call("frontend", "GET http://192.0.2.1/")).reason
    if text == SETTINGS:
        assert "outboundTrafficPolicy is REGISTRY_ONLY" in reason
    else:
        assert "is invalid, so meshd refuses the traffic" in reason or "so it refuses the affected traffic" in reason


async def test_traffic_follows_the_changes_of_a_filter(mesh: Mesh) -> None:
    mesh.service("frontend")
    mesh.service("reviews")
    for accepted, status in (({}, 403), (ACCEPTED, 200), ({}, 403)):
        mesh.put(envoy_filter(login("SIDECAR_OUTBOUND"), annotations=accepted), "filter.yaml")
        await mesh.settled()
        assert (await mesh.call("frontend", "GET http://reviews/")).status == status
    await mesh.service("late")
    assert (await mesh.call("frontend", "GET http://late/")).status == 403


@pytest.mark.parametrize("case", INGRESS_CASES)
async def test_ingresses(mesh: Mesh, case: str) -> None:
    text, refused = INGRESS_CASES[case]
    mesh.put(OPEN_CASES + text)
    assert await refused_urls(mesh, PATHS) == set(refused)
