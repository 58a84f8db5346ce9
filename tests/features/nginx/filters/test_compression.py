"""Each proxy gets exactly one filter that compresses the responses of an Ingress."""

from __future__ import annotations

from tests.support.fakes.backends import answer
from tests.support.fakes.connections import receive_until_closed
from tests.support.mesh.nginx import SETTING, config_map, ingress
from tests.support.mesh.proxies import CLIENT, GATEWAY, start_proxy


async def test_a_compressed_response_has_a_weak_tag(nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, SETTING + config_map({"use-gzip": "true"}) + ingress(), GATEWAY)
    proxy.app.default = answer(200, b"a" * 300, [(b"content-type", b"text/css"), (b"etag", b'"1"')])
    connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(80))
    await connection.send(b"GET / HTTP/1.1\r\nHost: a.test\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n")
    lines = (await receive_until_closed(connection, 5)).split(b"\r\n")
    assert {b"content-encoding: gzip", b'etag: W/"1"'} <= set(lines)
