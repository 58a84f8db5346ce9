"""The steps of tasks that a request costs over real sockets, in a process that sleeps in its poller."""

from __future__ import annotations

import random
import socket
from collections import Counter

import pytest
import trio

from meshd.certs.tls.contexts import mesh_context
from meshd.internals.clock import PollingClock
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.timers import Timers
from meshd.net.tls.connection import wrap_client, wrap_server
from tests.net.http.servers import receive_response
from tests.support.builders.pki import REVIEWS, make_ca
from tests.support.fakes.connections import LOOPBACK, both, open_sockets

IDENTITY = make_ca().issue(REVIEWS)


class StepCounter(trio.abc.Instrument):
    def __init__(self):
        self.steps = Counter()
        """By the last part of the task's name."""

    def before_task_step(self, task):
        self.steps[task.name.rpartition(".")[2]] += 1


@pytest.fixture(params=[PollingClock, lambda: None], ids=["polling", "Trio's"])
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


@pytest.mark.parametrize("sizes", [(30_000,), (70_000, 1, 200_000, 30_000, 100_000)])
def test_the_writer_continues_in_the_middle_of_a_record(run, sizes):
    steps = run(browse([random.Random(size).randbytes(size) for size in sizes], send_buffer=4096))
    assert steps["HTTP/2 writer"] or sum(sizes) < 65_536
