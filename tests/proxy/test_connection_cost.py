"""What a new connection costs a proxy on real sockets, in counts that are the same on every machine."""

from __future__ import annotations

import select
import socket
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio

from meshd.internals.clock import PollingClock
from meshd.net.address import Address
from meshd.proxy.addresses import Binding, Bindings
from tests.support.builders.snapshots import forward, gateway, route, tcp
from tests.support.fakes.connections import open_sockets
from tests.support.mesh.engine import RunningProxy
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

REQUEST = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"
RESPONSE = b"HTTP/1.1 204 No Content\r\n\r\n"
CONFIGURATIONS = {
    "tcp": lambda endpoints: tcp(("c", 1), endpoints=endpoints),
    "http": lambda endpoints: gateway(route(forward("c")), endpoints=endpoints),
}
LIMITS = {
    "tcp": {"tasks": 1, "steps": 3, "cancel scopes": 2, "timers": 3, "socket calls": 28},
    "http": {"tasks": 1, "steps": 3, "cancel scopes": 0, "timers": 1, "socket calls": 9},
}
"""For one connection with one exchange. The server's connection of HTTP is already in the pool."""
FUNCTIONS = {"CancelScope.__enter__": "cancel scopes", "Timer.__init__": "timers"}


class StoppedClock(PollingClock):
    """No timer fires, however busy the machine is."""

    def current_time(self):
        return 0.0


class Costs(trio.abc.Instrument):
    """Counts the work of the proxy. Calls within compiled modules are invisible."""

    def __init__(self) -> None:
        self.counts = Counter()

    def task_spawned(self, _task):
        self.counts["tasks"] += 1

    def before_task_step(self, task):
        self.counts["steps"] += not task.name.endswith(".measure")

    def _on_call(self, frame, event, function):
        if event == "call" and (name := FUNCTIONS.get(frame.f_code.co_qualname)):
            self.counts[name] += 1
        elif event == "c_call" and frame.f_globals.get("__name__", "").startswith("meshd."):
            is_socket = isinstance(getattr(function, "__self__", None), socket.SocketType)
            self.counts["socket calls"] += is_socket and function.__name__ != "fileno"

    @contextmanager
    def counting(self) -> Iterator[Counter]:
        self.counts, before = Counter(), sys.getprofile()
        sys.setprofile(self._on_call)
        try:
            yield self.counts
        finally:
            sys.setprofile(before)
            self.counts = Counter()


async def readable(sock: socket.socket) -> socket.socket:
    """Wait without work for Trio that would be counted. The poller looks for events in each round."""
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    while not poll.poll(0):
        await trio.lowlevel.cancel_shielded_checkpoint()
    return sock


async def measure(kind: str, costs: Costs, listener: socket.socket) -> list[Counter]:
    results, server = [], None
    async with trio.open_nursery() as nursery:
        snapshot = CONFIGURATIONS[kind]({"c": [f"127.0.0.1:{listener.getsockname()[1]}"]})
        bindings = Bindings(ports=((80, Binding(Address("127.0.0.1", 0))),))
        proxy = await RunningProxy.start(nursery, snapshot, network=await open_sockets(nursery), bindings=bindings)
        for _ in range(4):
            with costs.counting() as counts:
                with socket.create_connection(("127.0.0.1", proxy.address().port)) as client:
                    client.sendall(REQUEST)
                    server = server or (await readable(listener)).accept()[0]
                    (await readable(server)).recv(1000)
                    server.sendall(RESPONSE)
                    assert (await readable(client)).recv(1000).startswith(b"HTTP/1.1 204")
                    if kind == "tcp":
                        # The end of the stream follows before this message is acknowledged.
                        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
                        client.sendall(b"quit")
                if kind == "tcp":
                    assert (await readable(server)).recv(1000) == b"quit"
                    assert (await readable(server)).recv(1000) == b""
                    server = server.close()
                while proxy.engine.open_connections():
                    await trio.lowlevel.cancel_shielded_checkpoint()
            results.append(counts)
        if server is not None:
            server.close()
        nursery.cancel_scope.cancel()
    return results


@pytest.mark.parametrize("kind", LIMITS)
def test_a_connection_stays_within_its_limits(kind):
    costs = Costs()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        results = trio.run(measure, kind, costs, listener, clock=StoppedClock(), instruments=[costs])
    # The first connection fills caches, and a busy kernel may deliver data later.
    least = {name: min(each[name] for each in results) for name in LIMITS[kind]}
    assert {name: count for name, count in least.items() if count > LIMITS[kind][name]} == {}
