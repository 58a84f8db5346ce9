"""What becomes of a request to switch protocols that does not go as asked."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.http import headers
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import Headers, RequestHead
from tests.fakes import RawUpstream
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, forward, gateway, route

A = "10.0.0.1:9080"
SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n"


async def ask(rig: Rig, upgrade: bytes = b"websocket") -> tuple[int, str]:
    """Over HTTP/2: status and the reason given."""
    client = await connect_h2(await rig.network.connect(rig.address()), rig.nursery, timers=rig.timers)
    stream = client.open()
    await stream.send_head(RequestHead(b"GET", b"/", b"h", Headers(), upgrade=upgrade), end=False)
    head = await stream.receive_head()
    stream.finish()
    return head.status, (head.headers.get(b"x-meshd-reason") or b"").decode()


async def started(nursery, reply) -> Rig:
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))

    async def behave(connection, raw) -> None:
        head = await raw.read_head(connection)
        key = next(line for line in head.split(b"\r\n") if line.startswith(headers.KEY)).partition(b": ")[2]
        await connection.send(reply(headers.websocket_accept(key)))
        await connection.receive()

    await nursery.start(RawUpstream(behave).run, rig.network, Address.parse(A))
    return rig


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
    rig = await started(nursery, reply)
    found, reason = await ask(rig)
    assert found == status
    assert reason == ("UPE" if status == 502 else "")


async def test_a_client_that_is_lost_does_not_look_done(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))
    ends: list[str] = []

    async def behave(connection, raw) -> None:
        await raw.read_head(connection)
        await connection.send(SWITCH + b"\r\n")
        try:
            while await connection.receive():
                pass
            ends.append("whole")
        except ConnectionLost:
            ends.append("cut")

    await nursery.start(RawUpstream(behave).run, rig.network, Address.parse(A))
    connection = await rig.network.connect(rig.address())
    await connection.send(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert (await connection.receive()).startswith(b"HTTP/1.1 101 ")
    await connection.send(b"half")
    await trio.testing.wait_all_tasks_blocked()
    connection.abort(ConnectionLost("gone"))
    await trio.testing.wait_all_tasks_blocked()
    assert ends == ["cut"]


async def test_what_an_http1_client_only_offers_is_ignored(nursery, autojump_clock) -> None:
    """The request goes on without the offer, and the connection lives on."""
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))
    backend = await rig.upstream(A)
    connection = await rig.network.connect(rig.address())
    for _ in range(2):
        await connection.send(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: TLS/1.2\r\n\r\n")
        answer = await connection.receive()
        assert answer.startswith(b"HTTP/1.1 200 ")
        assert b"connection: close" not in answer
    assert b"upgrade" not in backend.requests[0].headers


async def test_an_http2_client_that_demands_another_protocol_is_refused(nursery, autojump_clock) -> None:
    rig = await started(nursery, lambda _: b"")
    assert (await ask(rig, b"connect-udp"))[0] == 403


async def test_a_backend_without_rfc_8441_is_told_of(nursery, autojump_clock) -> None:
    """Its HTTP/2 takes no upgrades."""
    clusters = [cluster("c", http2=True)]
    rig = await Rig.start(nursery, gateway(route(forward("c")), clusters=clusters, endpoints={"c": [A]}))
    await rig.upstream(A)
    assert await ask(rig) == (502, "UPE")
