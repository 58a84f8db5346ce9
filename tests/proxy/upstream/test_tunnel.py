"""Opaque connections through an HTTP proxy: here another meshd's outbound port."""

from __future__ import annotations

import pytest
import trio

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.errors import ConnectionLost
from meshd.protocol.snapshot.cluster import Tunnel
from tests.support.builders.snapshots import NODE, cluster, tcp
from tests.support.fakes.backends import echo, upper_case
from tests.support.fakes.connections import receive_all
from tests.support.mesh.engine import RunningProxy

PROXY, THERE = "10.0.0.8:15001", "192.0.2.1:5432"


def through(tunnel: Tunnel, **more: object):
    return tcp(("c", 1), endpoints={"c": [PROXY]}, more=[cluster("c", tunnel=tunnel, **more)])


async def talk(proxy: RunningProxy) -> bytes:
    connection = await proxy.connect(b"abc")
    await connection.send_eof()
    return await receive_all(connection)


@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
async def test_a_tunnel(nursery, autojump_clock, http2) -> None:
    proxy = await RunningProxy.start(nursery, through(Tunnel(THERE), http2=http2))
    other = await RunningProxy.start(nursery, plain_snapshot(None, NODE), network=proxy.network.machine("10.0.0.8"))
    await proxy.raw_upstream(THERE, upper_case(b"hello ", b" BYE"))
    assert other.address("virtualOutbound").port == 15001
    assert await talk(proxy) == b"hello ABC BYE"


async def test_by_post(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, through(Tunnel(THERE, post=True)))
    other = await proxy.upstream(PROXY, behaviour=echo())
    assert await talk(proxy) == b"abc"
    assert [(each.method, each.authority) for each in other.requests] == [(b"POST", THERE.encode())]


async def test_a_proxy_that_says_no(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, through(Tunnel("10.0.0.8:15001")))
    await RunningProxy.start(nursery, plain_snapshot(None, NODE), network=proxy.network.machine("10.0.0.8"))
    with pytest.raises(ConnectionLost):
        await talk(proxy)
    await trio.testing.wait_all_tasks_blocked()
    (line,) = await proxy.logs()
    assert line["response_flags"] == "UF,URX"
    assert "with status 503" in str(line)
    assert proxy.engine.upstreams["c"].usage.connections == 0
