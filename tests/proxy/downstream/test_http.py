"""CONNECT at the outbound port: what follows is treated as a connection that was captured on its way there."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.http.abc import ClientConnection, ClientStream
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import RequestHead
from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import AccessLog, Snapshot, Telemetry
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.capture.records import allocate
from meshd.proxy.limits import ProxyLimits
from tests.fakes import RawUpstream
from tests.proxy.rig import Rig
from tests.proxy.snapshots import NODE, assemble, gateway, outbound, route

THERE = "192.0.2.1:443"


async def shout(connection, raw):
    await connection.send(b"220 hello\r\n")
    while data := await connection.receive():
        await connection.send(data.upper())
    await connection.send(b"BYE")
    await connection.send_eof()


def plain() -> Snapshot:
    snapshot = plain_snapshot(None, NODE)
    return attrs.evolve(snapshot, telemetry=Telemetry(node=NODE, access_log=AccessLog(encoding="JSON")))


async def started(nursery, snapshot=None, **more) -> Rig:
    names = StaticResolver({"api.example.com": ("192.0.2.1",)})
    rig = await Rig.start(nursery, snapshot or plain(), resolver=names, **more)
    await nursery.start(RawUpstream(shout).run, rig.network, Address.parse(THERE))
    return rig


async def connect(
    rig: Rig, authority: str, *, http2: bool = False, name: str = "virtualOutbound"
) -> tuple[int, ClientStream]:
    connection = await rig.network.connect(rig.address(name))
    client: ClientConnection = H1ClientConnection(connection)
    if http2:
        client = await connect_h2(connection, rig.nursery, timers=rig.timers)
    stream = client.open()
    await stream.send_head(RequestHead(b"CONNECT", b"", authority.encode()), end=False)
    head = await stream.receive_head()
    return head.status, stream


async def read(stream: ClientStream) -> bytes:
    data = b""
    while not stream.body.ended:
        data += await stream.body.receive()
    return data


@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
@pytest.mark.parametrize("authority", [THERE, "api.example.com:443"])
async def test_a_tunnel_to_anywhere(nursery, autojump_clock, http2, authority) -> None:
    rig = await started(nursery)
    status, stream = await connect(rig, authority, http2=http2)
    assert status == 200
    assert await stream.body.receive() == b"220 hello\r\n", "a server may speak first"
    await stream.send(b"abc")
    assert await stream.body.receive() == b"ABC"
    await stream.send(b"", end=True)
    assert await read(stream) == b"BYE"
    stream.finish()
    await trio.testing.wait_all_tasks_blocked()
    inner, outer = await rig.logs()
    assert (inner["upstream_host"], inner["upstream_cluster"], inner["bytes_received"]) == (
        THERE,
        "PassthroughCluster",
        3,
    )
    assert (outer["method"], outer["authority"], outer["response_code"]) == ("CONNECT", authority, 200)


async def test_the_destinations_own_listener_has_it(nursery, autojump_clock) -> None:
    """As for a captured connection: a service's address leads to its cluster."""
    snapshot = plain()
    own = Listener(
        "10.0.0.9_5432", 5432, Direction.OUTBOUND, (FilterChain("db", tcp=TcpProxy((("outbound|5432||db", 1),))),),
        host="10.0.0.9", bound=False,
    )  # fmt: skip
    database = Cluster(
        "outbound|5432||db",
        port=5432,
        service="db.shop.svc.cluster.local",
        service_name="db",
        service_namespace="shop",
        addresses=("10.0.0.9",),
    )
    rig = await started(
        nursery,
        assemble(
            (own, *snapshot.listeners),
            snapshot.route_tables,
            (*snapshot.clusters, database),
            {"outbound|5432||db": [THERE]},
        ),
    )
    for authority in ("10.0.0.9:5432", "db.shop:5432"):
        status, stream = await connect(rig, authority)
        assert (status, await stream.body.receive()) == (200, b"220 hello\r\n")
        stream.finish()


@pytest.mark.parametrize(
    ("authority", "status", "why"),
    [
        ("nowhere.example.com:443", 503, "DF; "),
        ("127.0.0.1:15001", 503, "UH; "),
        ("192.0.2.1:15001", 503, "UH; "),
        ("192.0.2.1", 400, "DPE; "),
    ],
)
async def test_where_no_tunnel_goes(nursery, autojump_clock, authority, status, why) -> None:
    rig = await started(nursery)
    connection = await rig.network.connect(rig.address("virtualOutbound"))
    stream = H1ClientConnection(connection).open()
    await stream.send_head(RequestHead(b"CONNECT", b"", authority.encode()), end=False)
    head = await stream.receive_head()
    assert head.status == status
    assert (head.headers.get(b"x-meshd-reason") or b"").decode().startswith(why)


async def test_a_service_is_not_looked_for_outside_at_a_port_that_it_lacks(nursery, autojump_clock) -> None:
    """Its made-up address is nobody's: dialled, the call would leave the machine."""
    host = "db.default.svc.cluster.local"
    name = f"outbound|5432||{host}"
    service = Cluster(name, port=5432, service=host, service_name="db", service_namespace="default")
    chain = FilterChain("db", tcp=TcpProxy(((name, 1),)))
    listener = Listener("0.0.0.0_5432", 5432, Direction.OUTBOUND, (chain,), bound=False)
    base = plain()
    whole = (*base.listeners, listener), base.route_tables, (*base.clusters, service), {name: [THERE]}
    rig = await started(nursery, assemble(*whole))
    status, stream = await connect(rig, f"{host}:5432")
    assert (status, await stream.body.receive()) == (200, b"220 hello\r\n"), "its own port leads there"
    stream.finish()
    made_up = allocate([host])[host]
    for authority in (f"{host}:443", f"{made_up}:443"):
        connection = await rig.network.connect(rig.address("virtualOutbound"))
        stream = H1ClientConnection(connection).open()
        await stream.send_head(RequestHead(b"CONNECT", b"", authority.encode()), end=False)
        head = await stream.receive_head()
        why = f"UH; {host} is a service of the mesh without a port 443; its ports are 5432".encode()
        assert (head.status, head.headers.get(b"x-meshd-reason")) == (503, why)


async def test_a_destination_that_is_not_there_resets_the_tunnel(nursery, autojump_clock) -> None:
    rig = await started(nursery)
    status, stream = await connect(rig, "192.0.2.7:443")
    assert status == 200
    with pytest.raises(Exception, match="reset"):
        await stream.body.receive()
    stream.finish()


async def test_a_client_that_is_lost_does_not_look_done(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, plain())
    ends: list[str] = []

    async def behave(connection, raw) -> None:
        try:
            while await connection.receive():
                pass
            ends.append("whole")
        except ConnectionLost:
            ends.append("cut")

    await nursery.start(RawUpstream(behave).run, rig.network, Address.parse(THERE))
    _, stream = await connect(rig, THERE)
    await stream.send(b"half")
    # Longer than it takes to find out that no TLS and no HTTP is spoken.
    await trio.sleep(60)
    stream.abort(ConnectionLost("gone"))
    await trio.testing.wait_all_tasks_blocked()
    assert ends == ["cut"]


async def test_only_where_clients_are_our_own(nursery, autojump_clock) -> None:
    """A gateway is no open proxy; nor is a listener that is not an explicit proxy's."""
    rig = await started(nursery, gateway(route(DirectResponse(200, "x"))))
    assert (await connect(rig, THERE, name="0.0.0.0_80"))[0] == 403
    rig = await started(nursery, outbound(route(DirectResponse(200, "x"))))
    assert (await connect(rig, THERE))[0] == 403


async def test_it_can_be_turned_off(nursery, autojump_clock) -> None:
    rig = await started(nursery, limits=ProxyLimits(connect=False))
    assert (await connect(rig, THERE))[0] == 403


async def test_tunnels_count_as_connections(nursery, autojump_clock) -> None:
    rig = await started(nursery, limits=ProxyLimits(connections=3))
    _, first = await connect(rig, THERE)
    assert await first.body.receive()
    assert (await connect(rig, THERE))[0] == 503
    first.finish()
    await trio.testing.wait_all_tasks_blocked()
    assert (await connect(rig, THERE))[0] == 200
