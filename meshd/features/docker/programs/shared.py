"""The process with the sidecars of one namespace. ``supervisor.py`` starts it, and tells it which ones to run."""

from __future__ import annotations

import hashlib
import os
import shutil
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.group import SidecarGroup, SidecarOutput
from meshd.app.settings import Logging
from meshd.errors import BUG, ConnectionLost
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
from meshd.units import SECONDS

RELIEF: Final = f'give that service the label {messages.OWN_PROXY}: "true"'
PREDECESSOR_TIMEOUT: Final = 3 * SECONDS
"""How long the earlier sidecar of a container may need to unregister."""


@attrs.define(eq=False)
class _Running:
    hostname: str = ""
    """The part of its name in the mesh that comes from its container."""
    is_removed: bool = False
    """Whether the supervisor no longer has it."""
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    ended: trio.Event = attrs.field(factory=trio.Event)


@attrs.define(eq=False)
class SharedProxy:
    """The process, as a ``Program``."""

    _events: socket.socket
    _supply: SocketSupply

    async def run(self, deps: ProcessDependencies) -> None:
        with closing(PacketChannel(self._events)) as supervisor:
            sidecars = _Sidecars(
                SidecarGroup(deps, relief=RELIEF), supervisor, self._supply, SharedSink(open_sink("-"))
            )
            async with trio.open_nursery() as sidecar_nursery:
                while (packet := await supervisor.receive()) is not None:
                    sidecars.remove(packet.run)
                    if packet.kind == Kind.PUT:
                        sidecar_nursery.start_soon(run_owned, Contained(Owner.RESOURCE), sidecars.add(packet))
                sidecar_nursery.cancel_scope.cancel()

    async def drain(self) -> None:
        """The supervisor starts the next process."""

    def reload(self) -> None:
        """The control plane sends all changes without a request."""


@attrs.define(eq=False)
class _Sidecars:
    """The sidecars that run, or are about to end."""

    _group: SidecarGroup
    _supervisor: PacketChannel
    _supply: SocketSupply
    _output: SharedSink
    _running: dict[_Running, str] = attrs.field(factory=dict, init=False)
    """Each with its ``Container.run``."""
    _namespaces: dict[str, Namespace] = attrs.field(factory=dict, init=False)
    """By ``Container.run``."""

    def remove(self, run: str) -> None:
        """Stop a sidecar at once, if it runs."""
        for running, own_run in self._running.items():
            if own_run == run:
                running.is_removed = True
                running.scope.cancel()

    def add(self, put: Packet) -> Callable[[], Awaitable[None]]:
        """Return the task of a new sidecar."""
        running = _Running()
        self._running[running] = put.run
        return partial(self._serve, put, running)

    async def _serve(self, put: Packet, running: _Running) -> None:
        reason = BUG
        try:
            with running.scope, Contained(Owner.RESOURCE, "a sidecar"):
                reason = await self._run(put, running)
        finally:
            del self._running[running]
            running.ended.set()
        if running.scope.cancelled_caught:
            reason = "another container has got its name"
        if not running.is_removed:
            with suppress(ConnectionLost):
                await self._supervisor.send(Packet(Kind.ENDED, put.run, {"reason": reason}))

    async def _run(self, put: Packet, running: _Running) -> str:
        """Return why it has failed; "" after the end of its container."""
        sidecar = read_sidecar(put)
        if len(put.descriptors) <= len(sidecar.files) + len(sidecar.sockets):
            put.close()
            return "the proxy of its namespace has too many open files"
        state, output = STATE / hashlib.sha256(put.run.encode()).hexdigest()[:16], _output_of(sidecar, self._output)
        with ExitStack() as cleanup:
            sockets = take_sockets(sidecar, put)
            for bound in sockets:
                cleanup.enter_context(bound.sock)
            network, *files = put.descriptors[: 1 + len(sidecar.files)]
            os.close(network)
            namespace = ContainerNamespace(self._supply, put.run, dict(zip(sidecar.files, files, strict=True)))
            cleanup.callback(namespace.close)

            await self._wait_predecessors(running, sidecar.plan.hostname)
            self._namespaces[put.run] = namespace
            cleanup.callback(self._namespaces.pop, put.run)
            cleanup.callback(_remove_state, state, running)
            run = partial(_run_sidecar, sidecar, sockets, state, self._namespaces)
            failure = await self._group.run(sidecar.plan.service, run, output, namespace=namespace)
            shutil.rmtree(state, ignore_errors=True)
        if failure is not None:
            output.write_log(f"meshd: {failure}\n")
        return str(failure or "")

    async def _wait_predecessors(self, running: _Running, hostname: str) -> None:
        """An earlier sidecar with the same name would unregister this one. Its container has ended, or has another name."""
        run = self._running[running]
        others = (each for each in self._running.items() if each[0] is not running)
        earlier = [
            each for each, its_run in others if each.hostname == hostname or (its_run == run and each.is_removed)
        ]
        running.hostname = hostname
        for each in earlier:
            each.scope.deadline = min(each.scope.deadline, trio.current_time() + PREDECESSOR_TIMEOUT)
        for each in earlier:
            await each.ended.wait()


def _remove_state(state: Path, running: _Running) -> None:
    """After a removal. If the whole process is cancelled instead, the next one needs the files."""
    if running.scope.cancel_called:
        shutil.rmtree(state, ignore_errors=True)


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
