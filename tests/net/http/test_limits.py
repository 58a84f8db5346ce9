"""Every time limit, on virtual time (sizes are met in the codecs' own tests)."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from meshd.errors import ConnectionLost, DeadlineExceeded
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import ResponseHead
from meshd.net.http.limits import HttpLimits
from tests.net.http.servers import GET, Serve, ok, ok_after_body, responding


async def test_an_idle_connection_is_closed(serve: Serve, autojump_clock: MockClock) -> None:
    served = serve(ok, limits=HttpLimits(idle_timeout=90))
    assert await served.read_all() == b""
    assert trio.current_time() == pytest.approx(90)


async def test_idle_begins_anew_with_each_request(serve: Serve, autojump_clock: MockClock) -> None:
    served = serve(ok, limits=HttpLimits(idle_timeout=90))
    for _ in range(3):
        await trio.sleep(80)
        await served.send(GET)
        assert b"200 OK" in await served.client.receive()
    assert await served.read_all() == b""
    assert trio.current_time() == pytest.approx(3 * 80 + 90)


async def test_a_slow_head_is_answered_408(autojump_clock: MockClock, send_to) -> None:
    served = await send_to(ok, GET[:1], limits=HttpLimits(header_timeout=10))
    for byte in GET[1:10]:
        await trio.sleep(1.05)
        await served.send(bytes([byte]))
    assert (await served.read_all()).startswith(b"HTTP/1.1 408 Request Timeout\r\n")
    assert trio.current_time() == pytest.approx(10, abs=1.2)


async def test_a_silent_body_ends_the_exchange(serve: Serve, autojump_clock: MockClock) -> None:
    outcomes: list[Exception] = []

    async def handler(stream: ServerStream) -> None:
        try:
            await ok_after_body(stream)
        except DeadlineExceeded as error:
            outcomes.append(error)
            raise

    served = serve(handler, limits=HttpLimits(stream_idle_timeout=30))
    await served.send(b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\n")
    await trio.sleep(29)
    await served.send(b"x")
    with pytest.raises(ConnectionLost):
        await served.read_all()
    await served.done.wait()
    assert trio.current_time() == pytest.approx(59)
    assert "stream idle" in str(outcomes[0])


async def test_a_body_is_not_idle_while_the_server_sends(serve: Serve, autojump_clock: MockClock) -> None:
    """The same code serves WebSockets whose client only listens."""
    ended: list[float] = []

    async def handler(stream: ServerStream) -> None:
        await stream.respond(ResponseHead(200, length=None), end=False)

        async def receive() -> None:
            with pytest.raises(DeadlineExceeded):
                await stream.body.receive()
            ended.append(trio.current_time())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            for _ in range(5):
                await trio.sleep(20)
                await stream.send(b"news")

    served = serve(handler, limits=HttpLimits(stream_idle_timeout=30))
    await served.send(b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\n")
    with pytest.raises(ConnectionLost):
        await served.read_all()
    await served.done.wait()
    assert ended == [pytest.approx(130)]


async def test_a_client_that_never_reads_is_sent_away(autojump_clock: MockClock, send_to) -> None:

    handler = responding(ResponseHead(200, length=10_000_000), bytes(10_000_000))
    served = await send_to(handler, GET, limits=HttpLimits(stream_idle_timeout=30))
    await served.done.wait()
    assert trio.current_time() == pytest.approx(30)


async def test_a_handler_may_take_its_time(autojump_clock: MockClock, send_to) -> None:

    async def handler(stream: ServerStream) -> None:
        await trio.sleep(7200)
        await ok(stream)

    served = await send_to(handler, GET, limits=HttpLimits(idle_timeout=60, stream_idle_timeout=30))
    assert b"200 OK" in await served.client.receive()


@pytest.mark.slow
async def test_no_limits_at_all(serve: Serve, autojump_clock: MockClock) -> None:
    served = serve(ok_after_body, limits=HttpLimits(idle_timeout=0, stream_idle_timeout=0, header_timeout=0))
    await trio.sleep(50_000)
    await served.send(b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n")
    await trio.sleep(50_000)
    await served.send(b"\r\n1")
    await trio.sleep(50_000)
    await served.send(b"2")
    assert b"200 OK" in await served.client.receive()


async def test_requests_on_a_connection(send_to) -> None:
    served = await send_to(ok, GET * 3, limits=HttpLimits(max_requests=2))
    answers = await served.read_all()
    assert answers.count(b"HTTP/1.1 200") == 2
    assert answers.count(b"connection: close") == 1
