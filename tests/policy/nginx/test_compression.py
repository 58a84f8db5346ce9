"""Each proxy gets exactly one filter that compresses the responses of an Ingress."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.filters import SNAPSHOT_FEATURES
from meshd.protocol.snapshot.route import RouteTable
from tests.support.builders.documents import documents
from tests.support.fakes.backends import answer
from tests.support.fakes.connections import receive_until_closed
from tests.support.mesh.nginx import SETTING, config_map, ingress
from tests.support.mesh.proxies import CLIENT, GATEWAY, SERVICES, start_proxy


@pytest.mark.parametrize(("reader", "tag"), [(6, b'"1-meshd-gzip"'), (7, b'W/"1"')])
async def test_each_format_has_compression(nursery, autojump_clock, reader: int, tag: bytes) -> None:
    proxy = await start_proxy(nursery, "", GATEWAY)
    text = SETTING + config_map({"use-gzip": "true"}) + ingress()
    snapshot = compile_snapshot(Mesh.of((*SERVICES, *documents(text))), GATEWAY)
    codec = Codecs(reader, features=SNAPSHOT_FEATURES).of(RouteTable)
    tables = tuple(codec.read(codec.write(each), "") for each in snapshot.route_tables)
    proxy.running.apply(attrs.evolve(snapshot, route_tables=tables))
    proxy.app.default = answer(200, b"a" * 300, [(b"content-type", b"text/css"), (b"etag", b'"1"')])
    connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(80))
    await connection.send(b"GET / HTTP/1.1\r\nHost: a.test\r\nAccept-Encoding: gzip\r\nConnection: close\r\n\r\n")
    lines = (await receive_until_closed(connection, 5)).split(b"\r\n")
    assert {b"content-encoding: gzip", b"etag: " + tag} <= set(lines)
