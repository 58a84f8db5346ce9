"""A real supervisor with one real worker, both inside the test's process and on a network in memory."""

from __future__ import annotations

import math
import os
import socket
import weakref
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace

import attrs
import trio

from meshd.app.proxy import modes
from meshd.app.proxy.engine import make_engine
from meshd.app.settings import ProxySettings
from meshd.app.workers import messages
from meshd.app.workers.limits import SharedCounts
from meshd.app.workers.program import Worker
from meshd.app.workers.sockets import SharedListener, SharedNetwork
from meshd.app.workers.supervisor import WorkerSupervisor
from meshd.net.handover import BoundSocket, TransferableResources
from meshd.net.owners import OWN_PROBLEMS, Problems
from meshd.proxy.addresses import OwnConnections, ReservedNetwork
from meshd.proxy.flags import GATEWAY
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
            bound = BoundSocket(address, socket.socket(socket.AF_UNIX))
            weakref.finalize(bound, bound.sock.close)
            return bound

        self._listeners.append(SharedListener([bind(address)], bind, ()))
        return self._listeners[-1]


class InProcessWorker:
    """Takes the place of a handle's process. The worker listens on the network of ``deps``."""

    def __init__(self, handle, deps):
        self.handle, self.deps = handle, attrs.evolve(deps, resources=TransferableResources())

    async def run(self, task_status=trio.TASK_STATUS_IGNORED):
        orders, reports = trio.open_memory_channel(math.inf), trio.open_memory_channel(math.inf)
        supervisor_end = MemoryChannel(orders[0], reports[1])
        self.channel = MemoryChannel(reports[0], orders[1])
        self.handle.pid = os.getpid()
        OWN_PROBLEMS.set(Problems())
        with closing(self.deps.resources):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.handle._send_loop, supervisor_end)
                first = await self.channel.receive()
                counts = SharedCounts(first.descriptors[0], self.handle.position)
                os.close(first.descriptors[0])
                self.worker = Worker(self.channel, self.deps, counts, messages.read_order(first.data)[0])
                nursery.start_soon(self.worker.run)
                task_status.started()
                raise AssertionError(f"the worker would be replaced: {await self.handle._receive_loop(supervisor_end)}")


def run_workers_in_memory(monkeypatch):
    """A proxy with ``--workers`` then has one worker, because addresses in memory cannot be shared."""

    def create_supervisor(engine, network, settings, credentials, _max_workers):
        supervisor = WorkerSupervisor(engine, network, attrs.evolve(settings, workers=1), credentials, 1)
        supervisor._supervise = lambda handle: InProcessWorker(handle, network.deps).run()
        return supervisor

    def choose_mode(settings, deps):
        if settings.workers == 1:
            return modes.choose_mode(settings, deps)
        network = UnboundNetwork(deps.resources, 1)
        network.deps = deps
        return modes.Mode(modes.ModeKind.WORKERS, network, settings.workers, settings, deps)

    monkeypatch.setattr("meshd.app.proxy.start.choose_mode", choose_mode)
    monkeypatch.setattr("meshd.app.workers.supervisor.WorkerSupervisor", create_supervisor)
    monkeypatch.setattr("meshd.app.workers.sockets.listeners_of_supervisor", lambda *_: [])


class SupervisedWorker(InProcessWorker):
    """A worker with a supervisor that gets its snapshots from the test."""

    def __init__(self, deps, credentials):
        self.network = UnboundNetwork(TransferableResources(), 1)
        network = ReservedNetwork(self.network, {}, OwnConnections())
        self._engine = make_engine(deps, network, credentials, GATEWAY, registry=Registry())
        self.supervisor = WorkerSupervisor(self._engine, self.network, ProxySettings(workers=1), credentials, 1)
        super().__init__(self.supervisor._workers[0], deps)

    async def apply(self, snapshot):
        encoded = self.supervisor.prepare(snapshot)
        self._engine.commit(self._engine.prepare(snapshot))
        self.supervisor.commit(snapshot, encoded)
        await self.handle.wait_done(self.supervisor.wanted.serial)

    def close(self):
        os.close(self.supervisor.shared_memory)


@asynccontextmanager
async def open_worker(deps, credentials):
    with closing(SupervisedWorker(deps, credentials)) as supervised:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(deps.timers.run)
            await nursery.start(supervised.run)
            yield supervised
            nursery.cancel_scope.cancel()
