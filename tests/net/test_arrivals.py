"""The poller accepts a single client itself, and leaves everything else to the listener's task."""

import errno
import socket
from contextlib import ExitStack, closing, suppress

import pytest
import trio
import trio.testing

from meshd.net import network as net_network
from tests.support.fakes.connections import LOOPBACK, open_sockets
from tests.support.system.programs import needs_linux

pytestmark = needs_linux


class Server:
    def __init__(self, listener, stack):
        self.listener, self.stack = stack.enter_context(closing(listener)), stack
        self.has_room = True
        self.scope, self.ended = trio.CancelScope(), trio.Event()
        self._send, self._receive = trio.open_memory_channel(10)
        listener.serve_directly(lambda connection: self._note("poller", connection), lambda: self.has_room)

    def _note(self, way, connection):
        self.last = self.stack.enter_context(closing(connection))
        self._send.send_nowait(way)

    async def run(self):
        with self.scope, suppress(trio.ClosedResourceError):
            while True:
                self._note("task", await self.listener.accept())
        self.ended.set()

    def connect(self):
        self.stack.enter_context(socket.create_connection(("127.0.0.1", self.listener.address.port))).send(b"hello")

    async def ways(self, clients):
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(clients):
            self.connect()
        return [await self._receive.receive() for _ in range(clients)]


@pytest.fixture
async def server(nursery):
    with ExitStack() as stack:
        server = Server((await open_sockets(nursery)).listen(LOOPBACK), stack)
        nursery.start_soon(server.run)
        yield server


async def test_only_a_queue_wakes_the_task(server):
    assert await server.ways(1) == ["poller"]
    assert (await server.ways(3))[0] == "poller"
    assert await server.ways(1) == ["poller"]
    assert await server.last.receive() == b"hello"


async def test_the_task_decides_about_a_client_above_the_limit(server):
    server.has_room = False
    assert await server.ways(2) == ["task", "task"]


async def test_a_client_waits_until_there_are_descriptors_again(server, monkeypatch):
    monkeypatch.setattr(net_network, "OVERLOAD_RETRY_DELAY", 0)
    await server.ways(1)
    accept, failures = server.listener._accept, [errno.EMFILE] * 3

    def fail(sock):
        if failures:
            raise OSError(failures.pop(), "too many open files")
        return accept(sock)

    server.listener._accept = fail
    assert await server.ways(1) == ["task"]


async def test_closing_ends_the_wait(server):
    await server.ways(1)
    server.listener.close()
    await server.ended.wait()


async def test_nothing_is_accepted_after_a_cancellation(server):
    await server.ways(1)
    server.scope.cancel()
    server.connect()
    await trio.testing.wait_all_tasks_blocked()
    (await server.listener.accept()).close()
