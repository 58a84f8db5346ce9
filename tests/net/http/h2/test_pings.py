"""The PINGs of a gRPC client through two proxies. tests/interop/test_grpc.py has a real server."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.http.h2.connection import KeepAlive
from meshd.net.http.headers import Headers, RequestHead
from tests.support.builders.snapshots import cluster, forward, gateway, outbound, route
from tests.support.fakes.backends import hang
from tests.support.mesh.engine import RunningProxy

SERVER = "10.0.0.1:9080"


@pytest.mark.parametrize(
    ("kind", "is_frozen", "seconds"),
    [(b"application/grpc", True, 15), (b"application/grpc", False, 60), (b"text/plain", True, 60)],
)
async def test_a_ping_finds_the_frozen_server_of_a_grpc_call(nursery, autojump_clock, kind, is_frozen, seconds):
    def snapshot(make, address):
        return make(route(forward("c")), clusters=[cluster("c", http2=True)], endpoints={"c": [address]})

    second = await RunningProxy.start(nursery, snapshot(gateway, SERVER))
    first = await RunningProxy.start(nursery, snapshot(outbound, str(second.address())), network=second.network)
    await second.upstream(SERVER, behaviour=hang())
    client = await first.client.connection(first.address("virtualOutbound"), http2=True)
    client.keep_alive = KeepAlive(client.engine, first.timers, 10, 5)
    stream, headers = client.open(), Headers.of([(b"content-type", kind)])
    await stream.send_head(RequestHead(b"POST", b"/a/b", authority=b"c", headers=headers), b"", end=True)
    await trio.sleep(1)
    if is_frozen:
        next(each for each in first.network.wires if each.client.peer == Address.parse(SERVER)).stall()
    with trio.move_on_at(60), suppress(MeshdError):
        await stream.receive_head()
    assert trio.current_time() == seconds
