"""The text for a destination whose host exists, but not its port or subset."""

from __future__ import annotations

import pytest

from meshd.config.compiler.routes.missing import KnownService, known_service, missing_reason
from meshd.config.kinds.fields import PortSelector
from meshd.config.kinds.networking.virtual_service import Destination
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.route import Forward
from tests.support.builders.compiled import compiled
from tests.support.builders.resources import app_service, gateway, joined, route_to

HOST = "frontend.default.svc.cluster.local"
SERVICE = KnownService(HOST, (80, 8080), ("v1",))


def to(port: int = 0, subset: str = "") -> Destination:
    return Destination(HOST, subset, PortSelector(port) if port else None)


@pytest.mark.parametrize(
    ("destination", "port", "texts"),
    [
        (to(), 443, ("exists, but the route names no port", "port 443 of the listener", "80 and 8080", "{number: 80}")),
        (to(81), 81, ("exists, but the route names port 81", "only the ports 80 and 8080")),
        (to(80, "v9"), 80, ("exists, but no DestinationRule defines its subset v9", "only the subset v1")),
        (to(), 8080, ()),
        (to(80, "v1"), 80, ()),
    ],
)
def test_the_reason_has_the_mistake_and_the_possible_values(
    destination: Destination, port: int, texts: tuple[str, ...]
) -> None:
    reason = missing_reason(SERVICE, destination, port)
    assert bool(reason) == bool(texts)
    assert [text for text in texts if text not in reason] == []


def test_a_service_with_many_ports_does_not_fill_the_text() -> None:
    many = KnownService(HOST, tuple(range(1000, 1100)), ())
    assert len(missing_reason(many, to(), 443)) < 300


def test_correct_destinations_need_no_data() -> None:
    assert known_service(HOST, (80,), lambda: (), (to(), to(80))) is None
    assert known_service(HOST, (80, 81), lambda: ("v1",), (to(81, "v1"),)) is None
    assert known_service(HOST, (80, 81), lambda: (), (to(),)) == KnownService(HOST, (80, 81), ())


SCOPE = ProxyAttributes("gateway", "edge", labels=(("istio", "edge"),))
HTTPS = "{port: {number: 443, name: https, protocol: HTTPS}, hosts: [shop.example], tls: {mode: SIMPLE, credentialName: shop}}"
ADMIN = "{match: [{uri: {prefix: /admin}}], route: [{destination: {host: frontend, port: {number: 8080}}}]}"
GATEWAY = joined(
    gateway(HTTPS, "shop", "edge", "istio: edge"),
    app_service("frontend", "{name: http, port: 80}, {name: http-admin, port: 8080}"),
    route_to("shop", "shop.example", "frontend", gateway="edge/shop").replace("http: [", f"http: [{ADMIN}, "),
)


def test_the_snapshot_of_a_gateway_has_the_reason() -> None:
    snapshot = compiled(GATEWAY, SCOPE)
    (good, bad) = (route for table in snapshot.route_tables for host in table.virtual_hosts for route in host.routes)
    assert isinstance(good.action, Forward)
    assert isinstance(bad.action, Forward)
    assert good.action.missing == ()
    ((cluster, reason),) = bad.action.missing
    assert cluster == f"outbound|443||{HOST}"
    assert "the ports 80 and 8080" in reason


@pytest.mark.parametrize(("ports", "suggested"), [((8080, 8081, 80), 80), ((8080, 8081), 8080)])
def test_the_suggested_port_reaches_all_registered_instances(ports: tuple[int, ...], suggested: int) -> None:
    assert f"{{number: {suggested}}}" in missing_reason(KnownService(HOST, ports, ()), to(), 443)
