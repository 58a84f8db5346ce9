"""A real supervisor with one real worker, both inside the test's process and on a network in memory."""

from __future__ import annotations

import math
import os
import socket
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace

import trio

from meshd.app.limits import GATEWAY
from meshd.app.proxy.engine import make_engine
from meshd.app.settings import ProxySettings
from meshd.app.workers import messages
from meshd.app.workers.limits import SharedCounts
from meshd.app.workers.program import Worker
from meshd.app.workers.sockets import SharedListener, SharedNetwork
from meshd.app.workers.supervisor import WorkerSupervisor
from meshd.net.handover import BoundSocket, TransferableResources
from meshd.proxy.addresses import Bindings
from meshd.telemetry.metrics.prometheus import Registry


class MemoryChannel:
    """One end of a ``Channel``."""

    def __init__(self, outgoing, incoming):
        self._outgoing, self._incoming = outgoing, incoming
        self.before_receive = lambda: None

    async def send(self, data, descriptors=()):
        await self._outgoing.send(SimpleNamespace(data=data, descriptors=tuple(map(os.dup, descriptors))))

    async def receive(self):
        self.before_receive()
        return await self._incoming.receive()


class UnboundNetwork(SharedNetwork):
    """Its sockets are real, so that they can be sent, but they have no address on this machine."""

    def listen(self, address, *, backlog=1024):
        def bind(address):
            return BoundSocket(address, socket.socket(socket.AF_UNIX))

        self._listeners.append(SharedListener([bind(address)], bind, ()))
        return self._listeners[-1]


class SupervisedWorker:
    """``feed`` has the identity and the secrets. The worker listens on the network of ``deps``."""

    def __init__(self, deps, feed, bindings):
        self.network = UnboundNetwork(TransferableResources(), 1)
        options = {"reserved": {}, "registry": Registry(), "log_writer": None, "bindings": bindings}
        self._engine = make_engine(deps, self.network, feed.identity, feed.secrets, GATEWAY, **options)
        self.supervisor = WorkerSupervisor(self._engine, self.network, ProxySettings(workers=1), feed, 1)
        (self.handle,) = self.supervisor._workers
        self.deps = deps

    async def start(self, nursery):
        orders, reports = trio.open_memory_channel(math.inf), trio.open_memory_channel(math.inf)
        supervisor_end = MemoryChannel(orders[0], reports[1])
        self.channel = MemoryChannel(reports[0], orders[1])
        nursery.start_soon(self.handle._send_loop, supervisor_end)
        nursery.start_soon(self._forbid_replacement, supervisor_end)
        first = await self.channel.receive()
        counts = SharedCounts(first.descriptors[0], self.handle.position)
        os.close(first.descriptors[0])
        self.worker = Worker(self.channel, self.deps, counts, messages.read_order(first.data)[0])
        nursery.start_soon(self.worker.run)

    async def _forbid_replacement(self, channel):
        raise AssertionError(f"the supervisor would replace its worker: {await self.handle._receive_loop(channel)}")

    def apply_nowait(self, snapshot):
        encoded = self.supervisor.pack(snapshot)
        self._engine.commit(self._engine.prepare(snapshot))
        self.supervisor.adopt(snapshot, encoded)

    async def apply(self, snapshot):
        self.apply_nowait(snapshot)
        await self.handle.wait_done(self.supervisor.wanted.serial)

    def close(self):
        os.close(self.supervisor.shared_memory)
        self.deps.resources.close()
        for listener in self.network.listeners:
            listener.close()


@asynccontextmanager
async def open_worker(deps, feed, bindings=Bindings()):
    with closing(SupervisedWorker(deps, feed, bindings)) as supervised:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(deps.timers.run)
            await supervised.start(nursery)
            yield supervised
            nursery.cancel_scope.cancel()
