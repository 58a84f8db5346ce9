"""Unusual requests through two sidecars, at a port without a declared protocol."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.discovery.split import Split
from meshd.config.model.mesh import Mesh
from meshd.net.address import Address
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.configurations import authorization
from tests.support.builders.documents import documents
from tests.support.builders.envoy import manager, patch
from tests.support.builders.envoy_filters import envoy_filter, security, within
from tests.support.builders.pki import REVIEWS
from tests.support.builders.resources import resource, route_to, static_service
from tests.support.features import needs_features
from tests.support.mesh.engine import MIB, FakeMemory, RunningProxy
from tests.support.mesh.undeclared import CALLER, ELSEWHERE, SERVER, SERVICE, Sidecars, service

USUAL = b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n"
CONNECT = b"CONNECT shop.test:443 HTTP/1.1\r\nHost: shop.test:443\r\n\r\n"
URL = b"GET http://shop.test/a/../b HTTP/1.1\r\nHost: shop.test\r\n\r\n"
UPGRADE = b"POST / HTTP/1.1\r\nHost: web.test\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n{}"
UNUSUAL = [
    CONNECT,
    URL,
    UPGRADE,
    b"GET / HTTP/1.1\nHost: web.test\n\n",
    b"get /a b HTTP/1.1\r\nHost: web.test\r\n\r\n",
    USUAL[:-2] + b"A: b\r\n" * 200 + b"\r\n",
    USUAL[:-2] + b"A: " + b"b" * 70_000 + b"\r\n\r\n",
]


def from_source(action, **source):
    spec = {"selector": {"matchLabels": {"app": "web"}}, "action": action, "rules": [{"from": [{"source": source}]}]}
    return security("AuthorizationPolicy", spec)


@pytest.mark.parametrize("destination", [SERVICE, SERVER], ids=["two sidecars", "one sidecar"])
async def test_the_application_gets_the_bytes_of_its_client(nursery, autojump_clock, destination):
    sidecars = await Sidecars().start(nursery, service() + from_source("DENY", namespaces=["other"]))
    for data in UNUSUAL:
        connection = await sidecars.connect(destination)
        assert b"x-request-id" in await sidecars.send(USUAL, connection)
        assert await sidecars.send(data, connection) == data
        assert await sidecars.send(b"\0more", connection) == b"\0more"
    assert (await sidecars.send(USUAL.replace(b"/ ", b"/%00 "))).startswith(b"GET /%00 ")
    offer = await sidecars.send(USUAL[:-2] + b"Connection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
    assert (b"x-request-id" in offer, b"h2c" in offer) == (True, False)


@needs_features("rollouts")
async def test_a_release_changes_nothing(nursery, autojump_clock):
    sidecars = await Sidecars().start(nursery, service())
    (rollout,) = documents(resource("Rollout", "web", "{service: web.test}"))
    mesh = Mesh.of((*documents(service()), attrs.evolve(rollout, status=Split("", "v2", 10).to_status())))
    sidecars.proxies[0].apply(compile_snapshot(mesh, CALLER))
    assert await sidecars.send(CONNECT) == CONNECT


async def test_low_memory_does_not_end_a_tunnel_as_an_idle_connection(nursery, autojump_clock):
    machine = FakeMemory(used=0)
    sidecars = await Sidecars().start(nursery, service(), limits=ProxyLimits(memory=20 * MIB), memory=machine.memory)
    tunnel = await sidecars.connect()
    assert await sidecars.send(CONNECT, tunnel) == CONNECT
    for _ in range(110):
        await (await sidecars.connect(SERVER)).send(USUAL[:-2])
    machine.used = 21 * MIB
    await trio.sleep(2)
    assert sidecars.proxies[1].engine.open_connections() < 50
    assert await sidecars.send(b"more", tunnel) == b"more"


@pytest.mark.parametrize(
    ("text", "passes"),
    [
        (service("", ()), True),
        (service("HTTP", ()), False),
        (service("", ()) + route_to("a", "web.test", "web.test"), False),
    ],
    ids=["undeclared", "declared", "route"],
)
@pytest.mark.parametrize(
    "other", ["", static_service("db.test", "10.0.0.4", number=3128, protocol="TCP")], ids=["", "db"]
)
async def test_a_virtual_address_selects_its_service(nursery, autojump_clock, text, other, passes):
    sidecars = await Sidecars().start(nursery, text + other)
    (address,) = sidecars.proxies[0].engine.config.names().find("web.test")
    assert await sidecars.send(CONNECT, await sidecars.connect(Address(address, 3128))) == (CONNECT if passes else b"")


ADMIN = {"name": "admin", "match": {"prefix": "/admin"}, "direct_response": {"status": 403}}
NO_WEBSOCKET = manager({"upgrade_configs": [{"upgrade_type": "websocket", "enabled": False}]})
NEEDS_HTTP = {
    "policy for paths": authorization("DENY", {"paths": ["/admin"]}),
    "policy for forwarded addresses": from_source("DENY", remoteIpBlocks=["192.0.2.1"]),
    "tokens": security("RequestAuthentication", {"jwtRules": [{"issuer": "a", "jwksUri": "http://keys.test/"}]}),
    "route": route_to("web", "web.test", "web.test"),
    "route of the caller": envoy_filter(patch("HTTP_ROUTE", "INSERT_FIRST", ADMIN, "SIDECAR_OUTBOUND")),
    "route of the receiver": envoy_filter(patch("HTTP_ROUTE", "INSERT_FIRST", ADMIN, "SIDECAR_INBOUND")),
    "disabled upgrade": envoy_filter(within("SIDECAR_INBOUND", NO_WEBSOCKET)),
    "limit": envoy_filter(within("SIDECAR_INBOUND", manager({"max_request_headers_kb": 8}))),
}


@pytest.mark.parametrize(
    "text", [service("HTTP"), *(service() + each for each in NEEDS_HTTP.values())], ids=["declared", *NEEDS_HTTP]
)
async def test_requests_are_read_where_something_needs_http(nursery, autojump_clock, text):
    sidecars = await Sidecars().start(nursery, text)
    assert [await sidecars.send(each) for each in (CONNECT, UNUSUAL[3], USUAL.replace(b"/ ", b"/%00 "))] == [b""] * 3
    assert (await sidecars.send(URL.replace(b"shop", b"web"))).startswith(b"GET /b HTTP/1.1\r\n")
    assert (await sidecars.send(UPGRADE)).lower().count(b"upgrade") == 0


OLD = b"GET / HTTP/1.0\r\nHost: web.test\r\nx-forwarded-client-cert: URI=forged\r\n\r\n"


@pytest.mark.parametrize("destination", [SERVICE, SERVER], ids=["two sidecars", "one sidecar"])
async def test_http_10_bypasses_no_filter_of_the_receiver(nursery, autojump_clock, destination):
    sidecars = await Sidecars().start(nursery, service())
    honest = OLD.replace(b"x-forwarded-client-cert", b"x-other")
    assert await sidecars.send(honest, await sidecars.connect(destination)) == honest
    sidecars.load(
        service()
        + NEEDS_HTTP["tokens"].replace('"jwtRules"', '"selector": {"matchLabels": {"app": "web"}}, "jwtRules"')
    )
    received = await sidecars.send(OLD, await sidecars.connect(destination))
    assert (received.startswith(b"GET / HTTP/1.1"), b"forged" in received) == (True, False)
    connection = await sidecars.connect(destination)
    assert await sidecars.send(OLD[:-2] + b"Authorization: Bearer invalid\r\n\r\n", connection) == b""
    assert (await connection.receive()).startswith(b"HTTP/1.0 401 ")
    assert await sidecars.send(b"\0other", await sidecars.connect(destination)) == b"\0other"


async def test_a_late_request_does_not_pass_as_tcp(nursery, autojump_clock):
    sidecars = await Sidecars().start(nursery, service() + NEEDS_HTTP["tokens"])
    # This caller believes that the port has TCP, and connects at once.
    sidecars.proxies[0].apply(compile_snapshot(Mesh.of(documents(service("TCP"))), CALLER))
    for data, expected in ((USUAL, b""), (b"\0other", b"\0other")):
        connection = await sidecars.connect()
        await trio.sleep(1)
        assert await sidecars.send(data, connection) == expected


async def test_a_caller_that_is_denied_gets_a_response(nursery, autojump_clock):
    sidecars = await Sidecars().start(nursery, service() + from_source("ALLOW", namespaces=["other"]))
    connection = await sidecars.connect()
    assert await sidecars.send(URL, connection) == b""
    assert (await connection.receive()).startswith(b"HTTP/1.1 403 ")


async def test_an_application_cannot_add_an_identity(nursery, autojump_clock):
    sidecars = await Sidecars().start(nursery, service() + NEEDS_HTTP["policy for paths"])
    received = await sidecars.send(URL[:-2] + b"x-forwarded-client-cert: URI=forged\r\n\r\n")
    assert (REVIEWS.encode() in received, b"forged" in received) == (True, False)


@pytest.mark.parametrize(
    ("change", "stays"),
    [("policy for paths", False), ("route", False), ("", True)],
)
async def test_a_change_that_needs_http_ends_the_connection(nursery, autojump_clock, change, stays):
    sidecars = await Sidecars().start(nursery, service())
    connection = await sidecars.connect()
    assert await sidecars.send(URL, connection) == URL
    sidecars.load(service() + NEEDS_HTTP.get(change, from_source("DENY", namespaces=["other"])))
    assert await sidecars.send(USUAL, connection) == (USUAL if stays else b"")


@pytest.mark.parametrize(
    ("destination", "data", "passes"),
    [(ELSEWHERE, CONNECT, True), (SERVICE, CONNECT, False), (ELSEWHERE, CONNECT.replace(b"shop", b"web"), False)],
    ids=["external", "address of a service", "name of a service"],
)
async def test_an_external_proxy_at_the_port_of_an_http_service(nursery, autojump_clock, destination, data, passes):
    sidecars = await Sidecars().start(nursery, service("HTTP"))
    for each in (ELSEWHERE, SERVICE):
        machine = await RunningProxy.start(nursery, network=sidecars.network.machine(each.host))
        await machine.raw_upstream(str(each), sidecars.serve)
    assert await sidecars.send(data, await sidecars.connect(destination)) == (data if passes else b"")


def denying(*rules):
    return security("AuthorizationPolicy", {"selector": SELECTOR, "action": "DENY", "rules": rules})


def access_lists(*attributes):
    spec = {"selector": SELECTOR, "action": "DENY", "entries": OTHERS}
    return "".join(resource("AccessList", f"list-{at}", {**spec, "by": each}) for at, each in enumerate(attributes))


def receiver_settings(**settings):
    return envoy_filter(within("SIDECAR_INBOUND", manager(settings)))


SELECTOR = {"matchLabels": {"app": "web"}}
OTHERS = ["192.0.2.1"]
BY_PEER = {"from": [{"source": {"ipBlocks": OTHERS}}], "when": [{"key": "source.ip", "values": OTHERS}]}
SETTINGS = {
    "peer address": (denying(BY_PEER), True),
    "notRemoteIpBlocks": (from_source("DENY", notRemoteIpBlocks=["10.0.0.0/8"]), False),
    "ALLOW": (from_source("ALLOW", remoteIpBlocks=["10.0.0.0/8"]), False),
    "second source": (denying({"from": [*BY_PEER["from"], {"source": {"remoteIpBlocks": OTHERS}}]}), False),
    "second rule": (denying(BY_PEER, {"when": [*BY_PEER["when"], {"key": "remote.ip", "values": OTHERS}]}), False),
    "list of peers": (access_lists("source.ip"), True),
    "second list": (access_lists("source.ip", "remote.ip"), False),
    "header count": (receiver_settings(common_http_protocol_options={"max_headers_count": 50}), False),
    "underscores": (
        receiver_settings(common_http_protocol_options={"headers_with_underscores_action": "REJECT_REQUEST"}),
        False,
    ),
}
"""Settings that admit the caller, and whether they also work without the headers of a request."""


@pytest.mark.parametrize("name", SETTINGS)
async def test_a_setting_that_reads_headers_prevents_a_tunnel(nursery, autojump_clock, name):
    text, passes = SETTINGS[name]
    sidecars = await Sidecars().start(nursery, service() + text)
    assert await sidecars.send(USUAL, await sidecars.connect(SERVER))
    assert await sidecars.send(CONNECT, await sidecars.connect(SERVER)) == (CONNECT if passes else b"")
