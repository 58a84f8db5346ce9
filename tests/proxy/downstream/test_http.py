"""HTTP connections of clients: CONNECT, upgrades, half-closed connections and injected resets."""

from __future__ import annotations

import attrs
import pytest
import trio
import trio.testing

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.errors import ConnectionLost, MeshdError, ResponseFlag, UpstreamError
from meshd.net.http import headers
from meshd.net.http.abc import ClientStream
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.addresses import allocate
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.filters import Fault, FaultAbort
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import AccessLog, Snapshot, Telemetry
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import (
    ALWAYS,
    NODE,
    A,
    assemble,
    forward,
    gateway,
    gateway_to,
    outbound,
    route,
    service_cluster,
)
from tests.support.fakes.backends import answer, call_websocket, upper_case, websocket
from tests.support.fakes.backends import reset as reset_stream
from tests.support.fakes.connections import begin_request, outcome, receive_all, receive_body
from tests.support.mesh.engine import RunningProxy, active_requests, send_raw, with_backend

THERE = "192.0.2.1:443"


def plain() -> Snapshot:
    snapshot = plain_snapshot(None, NODE)
    return attrs.evolve(snapshot, telemetry=Telemetry(node=NODE, access_log=AccessLog(encoding="JSON")))


async def started(nursery, snapshot=None, **more) -> RunningProxy:
    names = StaticResolver({"api.example.com": ("192.0.2.1",)})
    proxy = await RunningProxy.start(nursery, snapshot or plain(), resolver=names, **more)
    await proxy.raw_upstream(THERE, upper_case(b"220 hello\r\n"))
    return proxy


async def with_service(nursery, listener: Listener, service: Cluster) -> RunningProxy:
    base = plain()
    parts = (listener, *base.listeners), base.route_tables, (*base.clusters, service)
    return await started(nursery, assemble(*parts, {service.name: [THERE]}))


async def begin_connect(
    proxy: RunningProxy, authority: str, *, http2: bool = False, name: str = "virtualOutbound"
) -> ClientStream:
    client = await proxy.client.connection(proxy.address(name), http2=http2)
    return await begin_request(client, RequestHead(b"CONNECT", b"", authority.encode()), end=False)


async def connect(proxy: RunningProxy, authority: str, **options) -> tuple[int, ClientStream]:
    stream = await begin_connect(proxy, authority, **options)
    return (await stream.receive_head()).status, stream


@pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])
@pytest.mark.parametrize("authority", [THERE, "api.example.com:443"])
async def test_a_tunnel_to_anywhere(nursery, autojump_clock, http2, authority) -> None:
    proxy = await started(nursery)
    status, stream = await connect(proxy, authority, http2=http2)
    assert status == 200
    assert await stream.body.receive() == b"220 hello\r\n", "a server may speak first"
    await stream.send(b"abc")
    assert await stream.body.receive() == b"ABC"
    await stream.send(b"", end=True)
    assert await receive_body(stream) == b"BYE"
    stream.finish()
    await trio.testing.wait_all_tasks_blocked()
    inner, outer = await proxy.logs()
    assert (inner["upstream_host"], inner["upstream_cluster"], inner["bytes_received"]) == (
        THERE,
        "PassthroughCluster",
        3,
    )
    assert (outer["method"], outer["authority"], outer["response_code"]) == ("CONNECT", authority, 200)


async def test_the_destinations_own_listener_has_it(nursery, autojump_clock) -> None:
    """As for a captured connection: a service's address leads to its cluster."""
    own = Listener(
        "10.0.0.9_5432", 5432, Direction.OUTBOUND, (FilterChain("db", tcp=TcpProxy((("outbound|5432||db.shop.svc.cluster.local", 1),))),),
        host="10.0.0.9", bound=False,
    )  # fmt: skip
    database = service_cluster("db.shop.svc.cluster.local", 5432, addresses=("10.0.0.9",))
    proxy = await with_service(nursery, own, database)
    for authority in ("10.0.0.9:5432", "db.shop:5432"):
        status, stream = await connect(proxy, authority)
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
    proxy = await started(nursery)
    stream = await begin_connect(proxy, authority)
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
    proxy = await with_service(nursery, listener, service)
    status, stream = await connect(proxy, f"{host}:5432")
    assert (status, await stream.body.receive()) == (200, b"220 hello\r\n"), "its own port leads there"
    stream.finish()
    made_up = allocate([host])[host]
    for authority in (f"{host}:443", f"{made_up}:443"):
        stream = await begin_connect(proxy, authority)
        head = await stream.receive_head()
        why = f"UH; {host} is a mesh service, but has no port 443; its ports are 5432".encode()
        assert (head.status, head.headers.get(b"x-meshd-reason")) == (503, why)


async def test_a_tunnel_reaches_an_external_host_at_a_port_that_its_service_lacks(nursery, autojump_clock) -> None:
    name = "outbound|21||api.example.com"
    chain = FilterChain("ftp", tcp=TcpProxy(((name, 1),)))
    listener = Listener("0.0.0.0_21", 21, Direction.OUTBOUND, (chain,), bound=False)
    proxy = await with_service(nursery, listener, Cluster(name, port=21, service="api.example.com", external=True))
    status, stream = await connect(proxy, THERE.replace("192.0.2.1", "api.example.com"))
    assert (status, await stream.body.receive()) == (200, b"220 hello\r\n")
    stream.finish()


async def test_a_destination_that_is_not_there_resets_the_tunnel(nursery, autojump_clock) -> None:
    proxy = await started(nursery)
    status, stream = await connect(proxy, "192.0.2.7:443")
    assert status == 200
    with pytest.raises(Exception, match="reset"):
        await stream.body.receive()
    stream.finish()


async def test_a_client_that_is_lost_does_not_look_done(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, plain())
    ends: list[type] = []

    async def behave(connection, raw) -> None:
        ends.append(type(await outcome(receive_all(connection))))

    await proxy.raw_upstream(THERE, behave)
    _, stream = await connect(proxy, THERE)
    await stream.send(b"half")
    # Longer than it takes to find out that no TLS and no HTTP is spoken.
    await trio.sleep(60)
    stream.abort(ConnectionLost("gone"))
    await trio.testing.wait_all_tasks_blocked()
    assert ends == [ConnectionLost]


async def test_only_where_clients_are_our_own(nursery, autojump_clock) -> None:
    """A gateway is no open proxy; nor is a listener that is not an explicit proxy's."""
    proxy = await started(nursery, gateway(route(DirectResponse(200, "x"))))
    assert (await connect(proxy, THERE, name="0.0.0.0_80"))[0] == 403
    proxy = await started(nursery, outbound(route(DirectResponse(200, "x"))))
    assert (await connect(proxy, THERE))[0] == 403


async def test_it_can_be_turned_off(nursery, autojump_clock) -> None:
    proxy = await started(nursery, limits=ProxyLimits(connect=False))
    assert (await connect(proxy, THERE))[0] == 403


async def test_tunnels_count_as_connections(nursery, autojump_clock) -> None:
    proxy = await started(nursery, limits=ProxyLimits(connections=3))
    _, first = await connect(proxy, THERE)
    assert await first.body.receive()
    assert (await connect(proxy, THERE))[0] == 503
    first.finish()
    await trio.testing.wait_all_tasks_blocked()
    assert (await connect(proxy, THERE))[0] == 200


SLOW = answer(200, b"done", delay=1)
GET = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nhi"


async def test_a_client_that_has_said_all_gets_its_answers(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A), SLOW)
    for size in (1, 2):
        assert (await send_raw(proxy, GET * size, end=True, seconds=30)).count(b"HTTP/1.1 200 OK\r\n") == size
    assert [line["response_code"] for line in await proxy.logs()] == [200, 200, 200]
    assert trio.current_time() == 3


async def test_a_client_that_has_gone_is_not_waited_for(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A), SLOW)
    connection = await proxy.connect(GET)
    await trio.sleep(0.5)
    connection.close()
    await trio.testing.wait_all_tasks_blocked()
    [line] = await proxy.logs()
    assert (line["response_code"], line["response_flags"]) == (0, "DC")
    assert trio.current_time() == 0.5


async def test_others_are_not_harmed_by_an_end_behind_a_body(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A), SLOW)
    assert (await send_raw(proxy, POST, end=True, seconds=30)).count(b"HTTP/1.1 ") <= 1
    assert (await proxy.get()).status == 200
    assert [request.body for request in backend.requests if request.method == b"POST"] in ([], [b"hi"])


async def test_an_unfinished_body_reaches_nobody_as_a_whole_one(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A), SLOW)
    assert b"200" not in await send_raw(proxy, POST[:-1], end=True, seconds=30)
    assert not any(request.whole for request in backend.requests)


async def test_a_blank_line_before_a_request_is_ignored_and_many_are_not(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A), SLOW)
    assert (await send_raw(proxy, b"\r\n" + GET, end=False, seconds=30)).startswith(b"HTTP/1.1 200")
    assert (await send_raw(proxy, b"\r\n" * 9 + GET, end=False, seconds=30)).startswith(b"HTTP/1.1 400")


ENHANCE_YOUR_CALM = 11


async def test_a_stream_is_reset_and_its_connection_lives(nursery, autojump_clock) -> None:
    reset = route(forward("c"), "/reset", filters=(Fault(abort=FaultAbort(ALWAYS, http2_error=ENHANCE_YOUR_CALM)),))
    proxy, backend = await with_backend(nursery, gateway(reset, route(forward("c")), endpoints={"c": [A]}))
    with pytest.raises(UpstreamError, match="ENHANCE_YOUR_CALM"):
        await proxy.get("/reset", http2=True)
    assert (await proxy.get("/", http2=True)).status == 200
    assert len(backend.requests) == 1
    (cut, whole) = await proxy.logs()
    assert cut["response_flags"] == ResponseFlag.FAULT_INJECTED
    assert (cut["response_code"], cut["response_code_details"]) == (0, "fault_filter_abort")
    assert whole["response_flags"] == "-"


async def test_over_http1_the_connection_ends(nursery, autojump_clock) -> None:
    reset = route(forward("c"), filters=(Fault(abort=FaultAbort(ALWAYS, http2_error=7)),))
    proxy = await RunningProxy.start(nursery, gateway(reset, endpoints={"c": [A]}))
    with pytest.raises(MeshdError):
        await proxy.get("/")
    (cut,) = await proxy.logs()
    assert (cut["response_flags"], cut["response_code"]) == ("FI", 0)


SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n"


async def ask(proxy: RunningProxy, upgrade: bytes = b"websocket") -> tuple[int, str]:
    """Over HTTP/2: status and the reason given."""
    stream = await proxy.begin(RequestHead(b"GET", b"/", b"h", Headers(), upgrade=upgrade), end=False, http2=True)
    head = await stream.receive_head()
    stream.finish()
    return head.status, (head.headers.get(b"x-meshd-reason") or b"").decode()


async def started_with_upgrades(nursery, reply) -> RunningProxy:
    proxy = await RunningProxy.start(nursery, gateway_to(A))

    async def behave(connection, raw) -> None:
        head = await raw.read_head(connection)
        key = next(line for line in head.split(b"\r\n") if line.startswith(headers.KEY)).partition(b": ")[2]
        await connection.send(reply(headers.websocket_accept(key)))
        await connection.receive()

    await proxy.raw_upstream(A, behave)
    return proxy


@pytest.mark.parametrize(
    ("reply", "status"),
    [
        (lambda proof: b"%bsec-websocket-accept: %b\r\n\r\n" % (SWITCH, proof), 101),
        (lambda _: SWITCH + b"sec-websocket-accept: x\r\n\r\n", 502),
        (lambda _: SWITCH + b"\r\n", 502),
        (lambda _: b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", 501),
        (lambda _: b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n", 400),
    ],
)
async def test_over_http2_only_a_server_that_has_understood_says_yes(nursery, autojump_clock, reply, status) -> None:
    proxy = await started_with_upgrades(nursery, reply)
    found, reason = await ask(proxy)
    assert found == status
    assert reason == ("UPE" if status == 502 else "")


async def test_a_lost_client_of_an_upgrade_does_not_look_done(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    ends: list[type] = []

    async def behave(connection, raw) -> None:
        await raw.read_head(connection)
        await connection.send(SWITCH + b"\r\n")
        ends.append(type(await outcome(receive_all(connection))))

    await proxy.raw_upstream(A, behave)
    connection = await proxy.connect(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert (await connection.receive()).startswith(b"HTTP/1.1 101 ")
    await connection.send(b"half")
    await trio.testing.wait_all_tasks_blocked()
    connection.abort(ConnectionLost("gone"))
    await trio.testing.wait_all_tasks_blocked()
    assert ends == [ConnectionLost]


async def test_what_an_http1_client_only_offers_is_ignored(nursery, autojump_clock) -> None:
    """The request goes on without the offer, and the connection lives on."""
    proxy, backend = await with_backend(nursery, gateway_to(A))
    connection = await proxy.connect()
    for _ in range(2):
        await connection.send(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: TLS/1.2\r\n\r\n")
        answer = await connection.receive()
        assert answer.startswith(b"HTTP/1.1 200 ")
        assert b"connection: close" not in answer
    assert b"upgrade" not in backend.requests[0].headers


async def test_an_http2_client_that_demands_another_protocol_is_refused(nursery, autojump_clock) -> None:
    proxy = await started_with_upgrades(nursery, lambda _: b"")
    assert (await ask(proxy, b"connect-udp"))[0] == 403


@pytest.mark.parametrize("client_http2", [False, True])
@pytest.mark.parametrize("setting", ["http2", "client_protocol"])
async def test_an_upgrade_uses_http1_with_a_server_without_rfc_8441(nursery, autojump_clock, setting, client_http2):
    proxy, backend = await with_backend(nursery, gateway_to(A, **{setting: True}))
    # The first upgrade has to open a connection, and the second one finds an open one.
    for _ in range(2):
        backend.script(websocket())
        client = await proxy.client.connection(proxy.address(), http2=client_http2)
        assert await call_websocket(client, key=not client_http2) == (101, b"PING")
        assert (await proxy.get(http2=True)).status == 200
    assert [each.version for each in backend.requests] == ["HTTP/1.1", "HTTP/2"] * 2
    await trio.sleep(10)
    assert active_requests(proxy.engine) == 0


async def test_the_reason_names_rfc_8441_if_http1_fails_too(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A, http2=True), reset_stream(after_body=False))
    assert await ask(proxy) == (503, "UC")
    assert "HTTP/2 has no upgrades (RFC 8441)" in str(await proxy.logs())
