"""The steps of tasks that a request costs over real sockets, in a process that sleeps in its poller."""

from __future__ import annotations

import random
import socket
from collections import Counter

import pytest
import trio
import trio.testing

from meshd.certs.tls.contexts import mesh_context
from meshd.errors import ConnectionLost, DeadlineExceeded
from meshd.internals.clock import PollingClock
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.poller import BRIEF_WAIT
from meshd.net.timers import Timers
from meshd.net.tls.connection import wrap_client, wrap_server
from tests.net.http.servers import ok, receive_response, wait_abort
from tests.support.builders.pki import REVIEWS, make_ca
from tests.support.fakes.connections import LOOPBACK, both, open_sockets, receive_body

IDENTITY = make_ca().issue(REVIEWS)


class StepCounter(trio.abc.Instrument):
    def __init__(self):
        self.steps = Counter()
        """By the last part of the task's name."""

    def before_task_step(self, task):
        self.steps[task.name.rpartition(".")[2]] += 1


class StoppedClock(PollingClock):
    """On a busy machine, a brief wait would end between two lines of a test."""

    now = 0.0

    def current_time(self):
        return self.now

    def jump(self, seconds):
        self.now += seconds


@pytest.fixture(params=[StoppedClock, trio.testing.MockClock])
def run(request):
    """Runs a function with two connected sockets. Returns the steps."""

    async def main(function):
        async with trio.open_nursery() as nursery:
            network, timers = await open_sockets(nursery), Timers()
            nursery.start_soon(timers.run)
            listener = network.listen(LOOPBACK)
            near, far = await network.connect(listener.address), await listener.accept()
            listener.close()
            try:
                await function(nursery, timers, near, far)
            finally:
                near.close()
                far.close()
            nursery.cancel_scope.cancel()

    def run(function):
        counter = StepCounter()
        trio.run(main, function, clock=request.param(), instruments=[counter])
        return counter.steps

    return run


def browse(files, *, send_buffer=0):
    async def send_file(stream):
        data = files[int(stream.request.target[1:])]
        await stream.respond(ResponseHead(200, length=len(data)), data, end=True)

    async def visit(nursery, timers, near, far):
        if send_buffer:
            far._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, send_buffer)
        near, far = await both(
            lambda: wrap_client(near, mesh_context(IDENTITY, server=False)),
            lambda: wrap_server(far, mesh_context(IDENTITY, server=True)),
        )
        nursery.start_soon(lambda: serve_connection(far, send_file, timers=timers, protocol="h2"))
        client = await connect_h2(near, nursery, timers=timers)
        streams = [client.open() for _ in files]
        for index, stream in enumerate(streams):
            await stream.send_head(RequestHead(b"GET", b"/%d" % index, b"h"), end=True)
        assert [await receive_response(stream) for stream in streams] == files

    return visit


def test_a_file_needs_one_step_and_no_writer_while_the_socket_has_room(run):
    steps = run(browse([bytes(size) for size in range(1000, 17_000, 1000)], send_buffer=200_000))
    assert (steps["HTTP/2 stream"], steps["HTTP/2 writer"]) == (16, 0)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("sizes", [(30_000,), (70_000, 1, 200_000, 30_000, 100_000)])
def test_the_writer_continues_in_the_middle_of_a_record(run, sizes):
    steps = run(browse([random.Random(size).randbytes(size) for size in sizes], send_buffer=4096))
    assert steps["HTTP/2 writer"] or sum(sizes) < 65_536


async def settle():
    """Loopback delivers at once, and the poller looks for events in each round."""
    for _ in range(10):
        await trio.lowlevel.checkpoint()


async def send_parts(connection, parts):
    """Bytes are sent; the other parts are the end of the brief wait, and a reset."""
    for part in parts:
        if part == "later":
            trio.lowlevel.current_clock().jump(BRIEF_WAIT)
        elif part == "reset":
            connection.abort(ConnectionLost("reset"))
        else:
            await connection.send(part)
        await settle()


def post(*lines):
    return b"\r\n".join([b"POST / HTTP/1.1", b"Host: h", *lines, b"", b""])


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        ([post(b"Content-Length: 4")], []),
        ([post(b"Content-Length: 4"), b"body"], [b"body"]),
        ([post(b"Content-Length: 4") + b"b", b"o", b"dy" + post(b"Content-Length: 1"), b"2"], [b"body", b"2"]),
        ([post(b"Content-Length: 4"), b"bo", "later"], [b"bo"]),
        ([post(b"Content-Length: 16384")], []),
        ([post(b"Content-Length: 16385")], [b""]),
        ([post(b"Content-Length: 4", b"Expect: 100-continue")], [b""]),
        ([post(b"Transfer-Encoding: chunked")], [b""]),
    ],
)
def test_a_request_waits_briefly_for_a_small_body(run, parts, expected):
    bodies = []

    async def handler(stream):
        bodies.append(stream.body.receive_nowait())
        await ok(stream)

    async def call(nursery, timers, near, far):
        nursery.start_soon(lambda: serve_connection(far, handler, timers=timers))
        await send_parts(near, parts)

    run(call)
    assert bodies == expected


def test_a_client_that_disconnects_during_the_wait_reaches_the_handler(run):
    errors = []

    async def handler(stream):
        errors.extend(await wait_abort(stream))

    async def call(nursery, timers, near, far):
        nursery.start_soon(lambda: serve_connection(far, handler, timers=timers))
        await send_parts(near, [post(b"Content-Length: 4"), "reset"])

    run(call)
    assert [str(each) for each in errors] == ["the client disconnected"]


def head(*lines):
    return b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"", b""])


async def open_second_request(nursery, near, far, method=b"GET"):
    """The server has written its first head and body separately."""
    client = H1ClientConnection(near)
    stream = client.open()
    await stream.send_head(RequestHead(b"GET", b"/", b"h"), end=True)
    nursery.start_soon(send_parts, far, [head(b"Content-Length: 1"), b"1"])
    await stream.receive_head()
    await receive_body(stream)
    stream.finish()
    stream = client.open()
    await stream.send_head(RequestHead(method, b"/", b"h"), end=True)
    return stream


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize(
    ("method", "parts", "expected"),
    [
        (b"GET", [head(b"Content-Length: 4")], []),
        (b"GET", ["later", head(b"Content-Length: 4"), b"body"], [b"body"]),
        (b"GET", [head(b"Transfer-Encoding: chunked"), b"4\r\nbody\r\n"], [b"body"]),
        (b"GET", [head(b"Content-Length: 4"), "later"], [b""]),
        (b"GET", [head(b"Content-Length: 4"), "reset"], [b""]),
        (b"GET", [head(b"Content-Length: 0")], [b""]),
        (b"GET", [head(b"Content-Length: 16385")], [b""]),
        (b"GET", [head(b"Transfer-Encoding: chunked", b"Content-Type: text/event-stream")], [b""]),
        (b"HEAD", [head(b"Content-Length: 4")], [b""]),
    ],
)
def test_a_response_and_its_small_body_wake_the_task_once(run, method, parts, expected):
    bodies = []

    async def receive(stream):
        await stream.receive_head()
        bodies.append(stream.body.receive_nowait())

    async def call(nursery, _timers, near, far):
        stream = await open_second_request(nursery, near, far, method)
        async with trio.open_nursery() as receiver:
            receiver.start_soon(receive, stream)
            await settle()
            await send_parts(far, parts)
            receiver.cancel_scope.cancel()

    # One step starts the task, and one ends or cancels it.
    assert (run(call)["receive"], bodies) == (2, expected)


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_timeout_during_the_wait_is_not_hidden_by_the_head(run, has_ended):
    async def call(nursery, _timers, near, far):
        stream = await open_second_request(nursery, near, far)

        async def time_out():
            await send_parts(far, [head(b"Content-Length: 4")])
            if has_ended:
                # The receiver was woken, but has not run yet.
                near.stop_feeding()
            stream.abort(DeadlineExceeded("attempt"))

        nursery.start_soon(time_out)
        with pytest.raises(DeadlineExceeded):
            await stream.receive_head()

    run(call)
