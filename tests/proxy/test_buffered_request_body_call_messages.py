"""A proxy counts the messages of gRPC calls on their way."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.net.grpc.wire import frame
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import Percent
from meshd.protocol.snapshot.route import Mirror, RetryPolicy, Session
from tests.fakes import answer, echo
from tests.proxy.rig import Rig
from tests.proxy.snapshots import forward, gateway, route
from tests.telemetry.metrics.test_istio import read

A = "10.0.0.1:9080"
GRPC = [(b"content-type", b"application/grpc")]
HELLO = frame(b"hello")


def counted(rig: Rig) -> tuple[float, float]:
    """Messages of requests and of responses."""
    names = ("istio_request_messages_total", "istio_response_messages_total")
    requests, responses = (sum(value for _, value in read(rig.registry, name)) for name in names)
    return requests, responses


@pytest.mark.parametrize(
    "more", [{}, {"timeout": 5.0}, {"session": Session(cookie="c")}, {"mirrors": (Mirror("c", Percent(1_000_000)),)}]
)
async def test_a_call(nursery, autojump_clock, more) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c", **more)), endpoints={"c": [A]}))
    await rig.upstream(A, behaviour=answer(200, HELLO * 3, GRPC, trailers=[(b"grpc-status", b"0")]))
    for parts in (None, [HELLO[:3], HELLO[3:], HELLO]):
        got = await rig.client.request(rig.address(), "POST", "/s/m", headers=GRPC, body=HELLO, parts=parts)
        assert got.body == HELLO * 3
    assert counted(rig) == (4, 6)
    [(labels, _)] = read(rig.registry, "istio_request_messages_total")
    assert (labels["request_protocol"], labels["reporter"], "response_code" in labels) == ("grpc", "source", False)


async def test_what_is_sent_again_counts_once(nursery, autojump_clock) -> None:
    policy = RetryPolicy(attempts=1, on=("unavailable",), base_interval=0.0)
    rig = await Rig.start(nursery, gateway(route(forward("c", retry=policy)), endpoints={"c": [A]}))
    backend = await rig.upstream(A)
    backend.script(answer(200, b"", [*GRPC, (b"grpc-status", b"14")]), answer(200, HELLO, GRPC))
    await rig.client.post(rig.address(), "/s/m", HELLO, headers=GRPC)
    assert len(backend.requests) == 2
    assert counted(rig) == (1, 1)


async def test_a_stream_is_counted_while_it_lasts(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))
    await rig.upstream(A, behaviour=echo(GRPC))
    client = await rig.client.connection(rig.address())
    stream = client.open()
    await stream.send_head(RequestHead(b"POST", b"/s/m", b"a", Headers.of(GRPC), length=None), end=False)
    await stream.receive_head()
    for number in range(1, 4):
        await stream.send(HELLO)
        assert await stream.body.receive() == HELLO
        await trio.testing.wait_all_tasks_blocked()
        assert counted(rig) == (number, number)
    await stream.send(b"", end=True)
    stream.finish()


async def test_other_requests_have_no_messages(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))
    await rig.upstream(A)
    await rig.client.post(rig.address(), "/", HELLO)
    assert "istio_request_messages_total{" not in rig.metrics()
