"""A client that waits with its body: the server decides whether it wants the body (RFC 9110 section 10.1.1)."""

from __future__ import annotations

import pytest
import trio

from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.route import RetryPolicy
from tests.fakes import answer, early
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, forward, gateway, route

A = "10.0.0.1:9080"
WAITING = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n"


class Statuses:
    """Keeps the informational responses of a server."""

    def __init__(self) -> None:
        self.seen: list[int] = []
        self.arrived = trio.Event()

    async def send_informational(self, head) -> None:
        self.seen.append(head.status)
        self.arrived.set()


async def start(nursery, behaviour, *, up=False, **more):
    rig = await Rig.start(
        nursery, gateway(route(forward("c", **more)), clusters=[cluster("c", http2=up)], endpoints={"c": [A]})
    )
    return rig, await rig.upstream(A, behaviour=behaviour)


@pytest.mark.parametrize("up", [False, True], ids=["to-h1", "to-h2"])
@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
@pytest.mark.parametrize(("behaviour", "status", "before"), [(early(401), 401, []), (answer(201), 201, [100])])
async def test_the_server_decides(nursery, autojump_clock, down, up, behaviour, status, before):
    rig, backend = await start(nursery, behaviour, up=up)
    client = await rig.client.connection(rig.address(), http2=down)
    stream, informed = client.open(), Statuses()
    await stream.send_head(
        RequestHead(b"POST", b"/", b"a", Headers.of([(b"expect", b"100-continue")]), length=5), end=False
    )
    if before:
        nursery.start_soon(send_after_continue, stream, informed)
    assert (await stream.receive_head(informed)).status == status
    assert informed.seen == before
    assert backend.requests[0].headers.get(b"expect") is None, "the HTTP code has read it"
    assert bytes(backend.requests[0].body) == (b"hello" if before else b"")


async def send_after_continue(stream, informed) -> None:
    await informed.arrived.wait()
    await stream.send(b"hello", end=True)


async def test_a_client_that_does_not_wait_needs_no_permission(nursery, autojump_clock):
    rig, backend = await start(nursery, answer(201))
    connection = await rig.network.connect(rig.address())
    await connection.send(WAITING + b"hello")
    assert (await connection.receive()).startswith(b"HTTP/1.1 201 ")
    assert bytes(backend.requests[0].body) == b"hello"


async def test_another_attempt_also_leaves_the_decision_to_the_server(nursery, autojump_clock):
    rig, backend = await start(nursery, answer(201), retry=RetryPolicy(attempts=1, on=("5xx",)))
    backend.script(early(503))
    connection = await rig.network.connect(rig.address())
    await connection.send(WAITING)
    assert await connection.receive() == b"HTTP/1.1 100 Continue\r\n\r\n"
    await connection.send(b"hello")
    assert (await connection.receive()).startswith(b"HTTP/1.1 201 ")
    assert [bytes(each.body) for each in backend.requests] == [b"", b"hello"]
