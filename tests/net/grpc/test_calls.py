"""Calls over HTTP/2, both sides ours: messages, ends, and who gives up first."""

from __future__ import annotations

import pytest
import trio

from meshd.net.grpc import calls
from meshd.net.grpc.wire import CallFailed, Code, frame, raise_for_grpc_status
from meshd.net.http.h2.client import H2ClientConnection, connect_h2
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.server import serve_connection
from meshd.net.memory import memory_pair
from meshd.net.timers import Timers
from tests.support.fakes.connections import begin_request


class GrpcService:
    """A service whose methods are named for what they do."""

    def __init__(self) -> None:
        self.bugs: list[BaseException] = []
        self.left = trio.Event()
        names = ("reverse", "split", "echo", "refuse", "fail", "hang", "nothing")
        methods = {f"/talk.Talk/{name}": getattr(self, name) for name in names}
        self.server = calls.GrpcServer(methods, max_size=100, on_bug=self.bugs.append)

    async def reverse(self, call: calls.ServerCall) -> None:
        message = await call.receive()
        assert message is not None
        await call.send(message[::-1] + (call.request.headers.get(b"x-more") or b""))

    async def split(self, call: calls.ServerCall) -> None:
        message = await call.receive()
        for each in message or b"":
            await call.send(bytes((each,)))

    async def echo(self, call: calls.ServerCall) -> None:
        while (message := await call.receive()) is not None:
            await call.send(message)

    async def refuse(self, call: calls.ServerCall) -> None:
        await call.send(b"first")
        raise CallFailed(Code.FAILED_PRECONDITION, "not today: 100 % über")

    async def fail(self, call: calls.ServerCall) -> None:
        raise LookupError("oops")

    async def hang(self, call: calls.ServerCall) -> None:
        try:
            await trio.sleep_forever()
        finally:
            self.left.set()

    async def nothing(self, call: calls.ServerCall) -> None:
        pass


@pytest.fixture
def talk() -> GrpcService:
    return GrpcService()


@pytest.fixture
async def connection(talk: GrpcService, nursery: trio.Nursery, timers: Timers) -> H2ClientConnection:
    near, far = memory_pair()

    async def serve() -> None:
        await serve_connection(far, talk.server.handle, timers=timers, protocol="h2")

    nursery.start_soon(serve)
    return await connect_h2(near, nursery, timers=timers)


def call(connection: H2ClientConnection, name: str, **options) -> calls.ClientCall:
    return calls.ClientCall(connection.open(), f"/talk.Talk/{name}", "talk:1", **options)


async def test_one_question_one_answer(connection: H2ClientConnection) -> None:
    assert await calls.call_unary(call(connection, "reverse", metadata=((b"x-more", b"!"),)), b"abc") == b"cba!"
    assert await calls.call_unary(call(connection, "reverse"), b"") == b""


async def test_many_answers(connection: H2ClientConnection) -> None:
    with call(connection, "split") as asked:
        await asked.send(b"abc")
        assert [await asked.receive() for _ in range(4)] == [b"a", b"b", b"c", None]


@pytest.mark.parametrize(
    ("name", "message", "code", "why"),
    [
        ("refuse", b"", Code.FAILED_PRECONDITION, "not today: 100 % über"),
        ("fail", b"", Code.INTERNAL, "a bug in the service; its log has the traceback"),
        ("silent", b"", Code.UNIMPLEMENTED, "the method /talk.Talk/silent does not exist"),
        ("nothing", b"", Code.INTERNAL, "the response does not have exactly one message"),
        ("split", b"ab", Code.INTERNAL, "the response does not have exactly one message"),
        ("reverse", b"x" * 101, Code.RESOURCE_EXHAUSTED, "the message has 101 bytes, more than the limit of 100"),
    ],
)
async def test_how_calls_fail(
    connection: H2ClientConnection, talk: GrpcService, name: str, message: bytes, code: Code, why: str
) -> None:
    with pytest.raises(CallFailed) as caught:
        await calls.call_unary(call(connection, name), message)
    assert (caught.value.code, caught.value.message) == (code, why)
    assert len(talk.bugs) == (name == "fail")


async def test_a_call_ends_with_its_time_on_the_servers_side(connection, talk, autojump_clock) -> None:
    began = trio.current_time()
    with pytest.raises(CallFailed, match="DEADLINE_EXCEEDED"):
        await calls.call_unary(call(connection, "hang", metadata=[(b"grpc-timeout", b"2500m")]), b"")
    assert trio.current_time() - began == pytest.approx(2.5, abs=0.1)
    assert talk.left.is_set()


async def test_a_client_that_goes_ends_its_call(connection, talk, autojump_clock) -> None:
    with trio.move_on_after(1), call(connection, "hang") as asked:
        await asked.send(b"")
        await asked.receive()
    with trio.fail_after(1):
        await talk.left.wait()
    # The connection lives on.
    assert await calls.call_unary(call(connection, "reverse"), b"ab") == b"ba"


async def test_messages_come_in_any_pieces_and_both_ways(connection: H2ClientConnection) -> None:
    stream = connection.open()
    headers = Headers.of(((b"content-type", b"application/grpc+proto"), (b"te", b"trailers")))
    await stream.send_head(RequestHead(b"POST", b"/talk.Talk/echo", b"talk", headers, length=None), b"", end=False)
    sent = frame(b"one") + frame(b"") + frame(b"three")
    for at in range(len(sent)):
        await stream.send(sent[at : at + 1])
    head = await stream.receive_head()
    assert head.status == 200
    got = b""
    while len(got) < len(sent):
        got += await stream.body.receive()
    assert got == sent
    await stream.send(b"\x00\x00", end=True)
    assert await stream.body.receive() == b""
    assert stream.body.trailers is not None
    assert stream.body.trailers.get(b"grpc-status") == b"13"


def test_a_status_with_too_many_digits_is_unknown() -> None:
    with pytest.raises(CallFailed, match="UNKNOWN"):
        raise_for_grpc_status(200, Headers.of([(b"grpc-status", b"1" * 5000)]))


async def test_what_is_no_grpc_is_told_so(connection: H2ClientConnection) -> None:
    stream = await begin_request(connection, RequestHead(b"GET", b"/", b"talk", Headers()), end=True)
    assert (await stream.receive_head()).status == 415
    stream.finish()
