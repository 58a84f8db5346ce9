"""The PROXY protocol toward backends: a connection says whose it is, and nobody else uses it."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.net.address import Address
from meshd.net.proxy_protocol import parse
from meshd.protocol.snapshot.cluster import Discovery
from meshd.protocol.snapshot.filters import Fault, FaultDelay
from meshd.protocol.snapshot.matches import Percent
from meshd.protocol.snapshot.route import RetryPolicy
from tests.fakes import RawUpstream
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, endpoint, forward, gateway, route, tcp

A = "10.0.0.1:9080"
B = "10.0.0.2:9080"


class Backend:
    """Answers with the client it was told of and how many requests the connection has carried."""

    def __init__(self) -> None:
        self.connections: list[str] = []

    async def __call__(self, connection, raw) -> None:
        data = await connection.receive()
        told = parse(data)
        assert told is not None
        self.connections.append(str(told.source))
        data = data[told.size :]
        served = 0
        while data := data or await connection.receive():
            served += 1
            body = f"{told.source} {told.destination.port} {served}".encode()
            await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))
            data = b""


async def started(nursery, snapshot) -> tuple[Rig, Backend]:
    rig = await Rig.start(nursery, snapshot)
    backend = Backend()
    await nursery.start(RawUpstream(backend).run, rig.network, Address.parse(A))
    return rig, backend


async def ask(connection) -> str:
    await connection.send(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
    return (await connection.receive()).partition(b"\r\n\r\n")[2].decode()


@pytest.mark.parametrize("version", ["V1", "V2"])
async def test_pools_are_not_mixed(nursery, autojump_clock, version) -> None:
    snapshot = gateway(route(forward("c")), clusters=[cluster("c", proxy_protocol=version)], endpoints={"c": [A]})
    rig, backend = await started(nursery, snapshot)
    one, two = [await rig.network.connect(rig.address()) for _ in range(2)]
    assert await ask(one) == f"{one.local} 80 1"
    assert await ask(one) == f"{one.local} 80 2", "a client's own connection is used again"
    assert await ask(two) == f"{two.local} 80 1"
    assert backend.connections == [str(one.local), str(two.local)]
    upstream = rig.engine.upstreams["c"]
    assert upstream.usage.connections == 2
    (host,) = [host for host in upstream.hosts.values() if not host.greeting]
    assert (host.outcomes.requests, host.outcomes.successes, host.outcomes.connections, host.active) == (3, 3, 2, 0)
    one.close()
    await trio.testing.wait_all_tasks_blocked()
    assert upstream.usage.connections == 1, "it ends with its client"
    two.close()
    await trio.testing.wait_all_tasks_blocked()
    assert (upstream.usage.connections, len(upstream.hosts), len(upstream.leaving)) == (0, 1, 0)


async def test_bytes_are_introduced_too(nursery, autojump_clock) -> None:
    clusters = [cluster("c", proxy_protocol="V1")]
    rig, backend = await started(nursery, tcp(("c", 1), endpoints={"c": [A]}, more=clusters))
    connection = await rig.network.connect(rig.address())
    assert await ask(connection) == f"{connection.local} 80 1"
    assert backend.connections == [str(connection.local)]
    assert len(rig.engine.upstreams["c"].hosts) == 1


async def test_a_failed_host_is_avoided(nursery, autojump_clock) -> None:
    retry = RetryPolicy(attempts=1, on=("connect-failure",))
    snapshot = gateway(
        route(forward("c", retry=retry)),
        clusters=[cluster("c", proxy_protocol="V2")],
        endpoints={"c": [endpoint(A), endpoint(B)]},
    )
    rig, _ = await started(nursery, snapshot)
    for _ in range(10):
        connection = await rig.network.connect(rig.address())
        assert (await ask(connection)).startswith(str(connection.local))
        connection.close()


@pytest.mark.parametrize("settings", [{"proxy_protocol": "V1"}, {"discovery": Discovery.ORIGINAL_DESTINATION}])
async def test_a_cluster_that_has_left_keeps_no_connection(nursery, autojump_clock, settings) -> None:
    """A request that was begun before ends on it, on a host that is made only then."""
    slow = (Fault(delay=FaultDelay(5.0, Percent(1_000_000))),)
    first = gateway(route(forward("c"), filters=slow), clusters=[cluster("c", **settings)], endpoints={"c": [A]})
    rig = await Rig.start(nursery, first)

    async def behave(connection, raw) -> None:
        await raw.read_head(connection)
        await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
        await connection.receive()

    await nursery.start(RawUpstream(behave).run, rig.network, Address.parse(A))
    connection = await rig.network.connect(rig.address())
    await connection.send(b"GET / HTTP/1.1\r\nhost: %b\r\n\r\n" % A.encode())
    await trio.sleep(1)
    upstream = rig.engine.upstreams["c"]
    rig.apply(gateway(route(forward("d")), endpoints={"d": [B]}, version="2"))
    assert (await connection.receive()).endswith(b"ok")
    connection.close()
    await trio.testing.wait_all_tasks_blocked()
    assert upstream.usage.connections == 0


async def test_an_endpoint_that_stays_keeps_its_clients_connections(nursery, autojump_clock) -> None:
    def snapshot(*endpoints: str, version: str):
        clusters = [cluster("c", proxy_protocol="V1")]
        return gateway(route(forward("c")), clusters=clusters, endpoints={"c": endpoints}, version=version)

    rig, backend = await started(nursery, snapshot(A, version="1"))
    connection = await rig.network.connect(rig.address())
    assert (await ask(connection)).endswith(" 1")
    rig.apply(snapshot(A, B, version="2"))
    rig.apply(snapshot(A, version="3"))
    assert (await ask(connection)).endswith(" 2")
    assert backend.connections == [str(connection.local)]
