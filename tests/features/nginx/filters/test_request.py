"""The address of the client, and the forwarding headers that the application gets."""

from __future__ import annotations

import random

import attrs
import pytest

from meshd.features.nginx.filters.request import NginxRequest, leaves_root
from meshd.net.address import Address
from meshd.net.http.h1.parser import parse_request_with_h11
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.nginx import Forwarding, NginxLocation
from tests.support.builders.exchanges import exchange
from tests.support.mesh.nginx import (
    SETTING,
    config_map,
    ingress,
    mirror,
    seen,
    seen_raw,
    send_raw,
    serve,
    without_sidecar,
)

FORGED = {
    "x-forwarded-for": "10.1.1.1",
    "x-forwarded-proto": "https",
    "x-forwarded-host": "b.test, c.test",
    "x-forwarded-port": "8443",
    "x-real-ip": "10.1.1.1",
    "x-forwarded-user": "ann",
    "x-forwarded-client-cert": "URI=spiffe://forged",
    "x-request-id": "order-1",
}
OTHER = """
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: other, annotations: {kubernetes.io/ingress.class: istio}}
spec:
  rules:
  - host: other.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 9080}}}}]}
"""


@pytest.mark.slow
async def test_by_default_no_client_is_trusted(mesh) -> None:
    client, gateway = mesh.outsider(), mesh.gateway()
    await mesh.apply(SETTING, without_sidecar(mesh, mirror), ingress(), OTHER)
    got = seen(await client.call("GET http://a.test/%7Ea", to=gateway, headers=FORGED))
    assert got == {
        "path": "/%7Ea",
        **dict.fromkeys(("host", "x-forwarded-host"), "a.test"),
        **dict.fromkeys(("x-real-ip", "x-forwarded-for"), client.ip),
        **dict.fromkeys(("x-forwarded-proto", "x-forwarded-scheme", "x-scheme"), "http"),
        "x-forwarded-port": "80",
        "x-forwarded-user": "ann",
        "x-original-forwarded-for": "10.1.1.1",
        "x-original-forwarded-host": "b.test, c.test",
        "x-request-id": "order-1",
    }
    got = seen(await client.call("GET http://other.test/", to=gateway, headers=FORGED))
    assert (got.get("x-forwarded-user"), got["x-request-id"] == "order-1") == (None, False)
    assert seen_raw(await send_raw(mesh, gateway, b"GET / HTTP/1.0\r\nhost: a.test\r\n\r\n"))["host"] == "a.test"
    assert (await gateway.call("GET http://a.test/", headers={"cookie": "a" * 8192})).status == 400


@pytest.mark.slow
async def test_behind_a_load_balancer(mesh) -> None:
    balancer, stranger = mesh.outsider(), mesh.outsider()
    settings = {
        "use-forwarded-headers": "true",
        "compute-full-forwarded-for": "true",
        "proxy-real-ip-cidr": balancer.ip,
    }
    annotations = {"whitelist-source-range": f"10.0.0.0/8,{balancer.ip}", "force-ssl-redirect": "true"}
    gateway = await serve(mesh, config_map(settings), ingress(annotations))
    got = seen(await balancer.call("GET http://a.test/", to=gateway, headers=FORGED))
    assert (got["x-real-ip"], got["x-forwarded-for"]) == ("10.1.1.1", f"10.1.1.1, {balancer.ip}")
    assert (got["host"], got["x-forwarded-proto"], got["x-forwarded-port"]) == ("b.test", "https", "8443")
    for client, addresses in ((balancer, "10.1.1.1, 11.0.0.1"), (stranger, "10.1.1.1")):
        answer = await client.call("GET http://a.test/", to=gateway, headers={**FORGED, "x-forwarded-for": addresses})
        assert answer.status == 403


@pytest.mark.slow
async def test_the_proxy_protocol(mesh) -> None:
    settings = {"use-proxy-protocol": "true", "use-forwarded-headers": "true"}
    gateway = await serve(mesh, config_map(settings), ingress())
    request = (
        b"PROXY TCP4 11.0.0.1 192.0.2.1 5000 443\r\nGET / HTTP/1.0\r\nhost: a.test\r\nx-forwarded-for: 10.1.1.1\r\n\r\n"
    )
    got = seen_raw(await send_raw(mesh, gateway, request))
    assert (got["x-real-ip"], got["x-forwarded-proto"], got["x-forwarded-port"]) == ("11.0.0.1", "https", "443")
    await mesh.apply(config_map({**settings, "proxy-real-ip-cidr": "192.0.2.0/24"}))
    assert seen_raw(await send_raw(mesh, gateway, request))["x-real-ip"] not in ("11.0.0.1", "10.1.1.1")


@pytest.mark.slow
async def test_other_upgrades_than_websocket(mesh) -> None:
    async def switch(connection) -> None:
        if b"upgrade: SPDY/3.1" in await connection.receive():
            await connection.send(b"HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: SPDY/3.1\r\n\r\nhello")
        else:
            await connection.send(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 5\r\n\r\nplain")
        await connection.send_eof()

    gateway = mesh.gateway()
    await mesh.apply(SETTING, without_sidecar(mesh, switch, "tcp"), ingress(), OTHER)
    for host, protocol, status, data in (
        (b"a", b"SPDY/3.1", b"101", b"hello"),
        (b"other", b"SPDY/3.1", b"200", b"plain"),
    ):
        request = b"GET / HTTP/1.1\r\nhost: %b.test\r\nconnection: upgrade\r\nupgrade: %b\r\n\r\n" % (host, protocol)
        words = (await send_raw(mesh, gateway, request)).split()
        assert (words[1], words[-1]) == (status, data)


@pytest.mark.parametrize("protocol", [b"h2c", b"H2", b"TLS/1.2", b"HTTP/2.0", b"a, h2c", b"a b"])
def test_no_upgrade_opens_a_tunnel_for_unchecked_requests(protocol: bytes) -> None:
    raw = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: %b\r\n\r\n" % protocol
    assert not parse_request_with_h11(raw, any_upgrade=True)[0].upgrade


def test_a_dot_is_no_directory_that_a_path_could_leave():
    assert [leaves_root(each) for each in (b"/./../a", b"//../a", b"/b/../a")] == [True, True, False]


def request_of(**options):
    return NginxRequest(exchange(**options), NginxLocation("a"), FilterContext(random.Random(0)))


def test_a_snippet_replaces_the_client_s_header_and_not_that_of_the_gateway():
    request = request_of(headers=(("x-request-id", "gateway"),))
    request.replace_header(b"x-request-id", b" snippet")
    assert (request.header(b"x-request-id"), request.headers.get(b"x-request-id")) == (b" snippet", b"gateway")


def test_the_client_that_the_mesh_has_found_has_priority_over_the_proxy_protocol():
    request = request_of()
    found = request.exchange
    found.connection = attrs.evolve(found.connection, direct=Address("192.0.2.1", 1))
    found.remote_host = "192.0.2.2"
    request.find_client(Forwarding(trusted=("10.0.0.0/8",)), ())
    assert request.address == "192.0.2.2"


def test_encoded_dots_also_leave_the_root():
    assert leaves_root(b"/%2e%2e/a")
