"""A network in memory in which every source runs at two addresses, and the faults of these servers."""

from __future__ import annotations

import ssl
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

import trio

from meshd.certs.tls.clients import client_tls
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext
from meshd.net.memory import MemoryNetwork, StaticResolver, Wire
from meshd.net.timers import Timers
from tests.support.builders.pki import make_ca, tls_server
from tests.support.fakes.backends import Behaviour, FakeUpstream, RawUpstream

FIRST, SECOND, STRANGER = "10.0.0.1", "10.0.0.2", "10.0.0.3"
SERVERS = (FIRST, SECOND)
PORT = 7000
NAMES = {"source": SERVERS, "first": (FIRST,), "second": (SECOND,)}
GARBAGE = b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\nconnection: close\r\n\r\n\x00\xff{[<\n"
STEP = 0.5


class SourceNetwork:
    """The name ``source`` has both addresses; ``first`` and ``second`` have one each."""

    def __init__(self, nursery: trio.Nursery, directory: Path) -> None:
        self.nursery, self.directory = nursery, directory
        self.network, self.resolver = MemoryNetwork(), StaticResolver(NAMES)
        self.network.on_wire = self._on_wire
        timers, base = Timers(), time.time() - trio.current_time()
        nursery.start_soon(timers.run)
        self.clock = lambda: base + trio.current_time()
        self.context = ClientContext(self.network, self.resolver, timers, Random(1), self.clock, client_tls)
        self.roots = ""
        self._hung: set[str] = set()

    async def serve(self, behaviour: Behaviour, *, alpn: tuple[str, ...] = ()) -> list[FakeUpstream]:
        """Serve at both addresses; with ``alpn``, over TLS with a certificate below ``roots``."""
        context = self._tls_context(alpn) if alpn else None
        servers = [FakeUpstream(host, behaviour, context=context and (lambda: context)) for host in SERVERS]
        for server in servers:
            await self.nursery.start(server.run, self.network, Address(server.name, PORT))
        return servers

    def _tls_context(self, alpn: tuple[str, ...]) -> ssl.SSLContext:
        ca = make_ca()
        identity, self.roots = ca.issue(None, dns=("source",)), ca.pem
        context = tls_server(identity)
        context.set_alpn_protocols(alpn)
        return context

    def _on_wire(self, wire: Wire) -> None:
        if wire.server.local.host in self._hung:
            wire.stall()

    def wires(self, *hosts: str) -> list[Wire]:
        """The open connections to these servers."""
        return [wire for wire in self.network.wires if wire.server.local.host in hosts]

    def hang(self, *hosts: str) -> None:
        """Stop servers as SIGSTOP does: connections are accepted and stay open, but get no data."""
        self._hung = set(hosts)
        for wire in self.wires(*hosts):
            wire.stall()

    def lose_connections(self) -> None:
        """Lose the open connections without a reset, as a firewall does. New ones work."""
        for wire in self.wires(*SERVERS):
            wire.stall()

    def move(self, old: str, new: str) -> None:
        """Switch a machine off, and give its names to another one."""
        self.hang(old)
        self.network.silent.add(old)
        self.resolver.names.update(dict.fromkeys(NAMES, (new,)))

    async def send_garbage(self) -> None:
        """Lead all names to a server whose responses are damaged."""

        async def respond(connection, _upstream) -> None:
            await connection.receive()
            await connection.send(GARBAGE)

        await self.nursery.start(RawUpstream(respond).run, self.network, Address(STRANGER, PORT))
        self.resolver.names.update(dict.fromkeys(NAMES, (STRANGER,)))
        for wire in self.wires(*SERVERS):
            wire.cut()

    def repair(self) -> None:
        """End a hang or the garbage."""
        self._hung = set()
        self.resolver.names.update(NAMES)
        for wire in self.network.wires:
            wire.resume()


async def holds_within(seconds: float, condition: Callable[[], Awaitable[object]]) -> bool:
    """Whether a condition becomes true in this simulated time."""
    deadline = trio.current_time() + seconds
    while not await condition():
        if trio.current_time() >= deadline:
            return False
        await trio.sleep(STEP)
    return True
