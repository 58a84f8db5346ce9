"""The process with the sidecars of one namespace. ``supervisor.py`` starts it, and tells it which ones to run."""

from __future__ import annotations

import hashlib
import os
import shutil
import socket
import sys
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.group import SidecarGroup, SidecarOutput
from meshd.app.settings import Logging
from meshd.errors import ConnectionLost
from meshd.features.docker.capture import messages
from meshd.features.docker.capture.channel import PacketChannel, read_sidecar, take_sockets
from meshd.features.docker.capture.messages import SharedSidecar
from meshd.features.docker.capture.packets import Kind, Packet
from meshd.features.docker.programs.local import LocalCalls
from meshd.features.docker.programs.namespace import ContainerNamespace, SocketSupply
from meshd.features.docker.programs.proxy import STATE, ContainerProxy, SharedStart
from meshd.net.dns.lookup import look_up
from meshd.net.dns.resolver import SystemResolver
from meshd.net.handover import BoundSocket
from meshd.net.namespace import Namespace
from meshd.net.network import SocketNetwork
from meshd.net.owners import Contained, Owner, run_owned
from meshd.telemetry.logs.writer import SharedSink, open_sink

RELIEF: Final = f'give that service the label {messages.OWN_PROXY}: "true"'


@attrs.frozen(eq=False)
class _Running:
    hostname: str
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    ended: trio.Event = attrs.field(factory=trio.Event)


@attrs.define(eq=False)
class SharedProxy:
    """The process, as a ``Program``."""

    _events: socket.socket
    _supply: SocketSupply
    _state: Path = STATE
    _running: dict[str, _Running] = attrs.field(factory=dict, init=False)
    _namespaces: dict[str, Namespace] = attrs.field(factory=dict, init=False)
    """Both by ``Container.run``."""

    async def run(self, deps: ProcessDependencies) -> None:
        group, output = SidecarGroup(deps, relief=RELIEF), SharedSink(open_sink("-"))
        with closing(PacketChannel(self._events)) as supervisor:
            async with trio.open_nursery() as sidecar_nursery:
                while (packet := await supervisor.receive()) is not None:
                    if packet.kind == Kind.PUT:
                        running = _Running(read_sidecar(packet).plan.hostname)
                        former = [each for each in self._running.values() if each.hostname == running.hostname]
                        self._running[packet.run] = running
                        serve = partial(self._serve, packet, former, group, output, supervisor)
                        sidecar_nursery.start_soon(run_owned, Contained(Owner.RESOURCE, running.hostname), serve)
                    elif packet.kind == Kind.REMOVE and packet.run in self._running:
                        self._running[packet.run].scope.cancel()
                sidecar_nursery.cancel_scope.cancel()

    async def _serve(
        self, packet: Packet, former: list[_Running], group: SidecarGroup, output: SharedSink, supervisor: PacketChannel
    ) -> None:
        """Run one sidecar. ``former``: those of earlier starts of its container, which have the same name in the mesh."""
        running, sidecar = self._running[packet.run], read_sidecar(packet)
        state = self._state / hashlib.sha256(packet.run.encode()).hexdigest()[:16]
        sockets, failure = take_sockets(sidecar, packet), None
        network, *files = packet.descriptors[: 1 + len(sidecar.files)]
        os.close(network)
        namespace = ContainerNamespace(self._supply, packet.run, dict(zip(sidecar.files, files, strict=True)))
        try:
            with running.scope:
                for each in former:
                    await each.ended.wait()
                self._namespaces[packet.run] = namespace
                run = partial(_run_sidecar, sidecar, sockets, state, self._namespaces)
                failure = await group.run(sidecar.plan.service, run, _output_of(sidecar, output), namespace=namespace)
            shutil.rmtree(state, ignore_errors=True)
        finally:
            self._namespaces.pop(packet.run, None)
            namespace.close()
            for bound in sockets:
                bound.sock.close()
            if self._running[packet.run] is running:
                del self._running[packet.run]
            running.ended.set()
        if failure is not None:
            _write_log(messages.log_prefix(sidecar), f"meshd: {failure}\n")
        # After a `remove`, the supervisor may already have the next sidecar of this container.
        if not running.scope.cancel_called:
            with suppress(ConnectionLost):
                await supervisor.send(Packet(Kind.ENDED, packet.run, {"reason": str(failure or "")}))

    async def drain(self) -> None:
        """The supervisor starts the next process."""

    def reload(self) -> None:
        """The control plane sends all changes without a request."""


async def _run_sidecar(
    sidecar: SharedSidecar,
    sockets: list[BoundSocket],
    state: Path,
    namespaces: Mapping[str, Namespace],
    deps: ProcessDependencies,
) -> None:
    assert isinstance(deps.network, SocketNetwork)
    assert deps.local_ports is not None
    start = SharedStart(
        sidecar.address, tuple(sockets), partial(LocalCalls, deps.network, deps.local_ports, namespaces)
    )
    resolver = SystemResolver(query=partial(look_up, deps.network))
    await ContainerProxy(sidecar.plan, state, start).run(attrs.evolve(deps, resolver=resolver))


def _output_of(sidecar: SharedSidecar, output: SharedSink) -> SidecarOutput:
    prefix = messages.log_prefix(sidecar)
    return SidecarOutput(Logging(), partial(_write_log, prefix), output.with_prefix(prefix))


def _write_log(prefix: str, text: str) -> None:
    sys.stderr.write("".join(f"{prefix}{line}\n" for line in text.removesuffix("\n").split("\n")))


def main() -> None:
    """The arguments are the descriptors of the supervisor's sockets. ``app/process/launcher.py`` calls this."""
    events, requests = (socket.socket(fileno=int(each)) for each in sys.argv[1:])
    for each in (events, requests):
        # A child process that outlives this one would hide its end from the supervisor.
        each.set_inheritable(False)
    runtime.run(SharedProxy(events, SocketSupply(requests)), Logging())
