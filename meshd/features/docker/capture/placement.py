"""Starts, finds and removes the sidecar of a container, in one of two places.

By default, the sidecars of a namespace share one proxy container (``features/docker/programs/supervisor.py``). A sidecar
has its own container, in the network of its application, if a label asks for it. So do all sidecars with Python
filters, whose own sockets must be in that network.

A sidecar stays where it is until its application restarts, also after an upgrade. Each new image therefore gets a new
proxy container, and the old one ends with its last sidecar.
"""

from __future__ import annotations

import hashlib
import math
import os
import socket
import stat
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple, Protocol
from urllib.parse import quote

import attrs
import trio

from meshd.errors import ConnectionLost, MeshdError
from meshd.features.docker.capture import packets, proxies
from meshd.features.docker.capture.channel import PacketChannel, read_sidecar, take_sockets
from meshd.features.docker.capture.containers import (
    NAMESPACE,
    OWNER,
    ROLE,
    SHARED_ROLE,
    Container,
    ContainerWorkload,
    Summary,
)
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.messages import ProxyPlan, SharedSidecar
from meshd.features.docker.capture.packets import SIDECAR_USER, Kind, Packet
from meshd.features.docker.capture.proxies import ADDRESS_LABEL, TUNNEL_LABEL, MachinePort, ProxyContext
from meshd.net.handover import BoundSocket
from meshd.protocol.messages.proxy import write
from meshd.units import SECONDS

STOP_TIMEOUT: Final = 3 * SECONDS
"""How long a sidecar may need to unregister."""
SUPERVISOR_TIMEOUT: Final = 20 * SECONDS
"""How long the proxy of a namespace may need to start, or to respond."""
CONNECT_INTERVAL: Final = 0.02 * SECONDS
ORIGINAL_SOURCE_LABEL: Final = "meshd.dev/original-source"
SUPERVISOR_CAPABILITIES: Final = ("SYS_ADMIN", "SETUID", "SETGID")
"""Docker gives capabilities only to root. The supervisor needs the last two only to change its user."""


@attrs.frozen
class Application:
    """The container for which a sidecar runs."""

    container: Container
    workload: ContainerWorkload
    uses_tunnel: bool

    def owner(self, machine_address: str) -> str:
        """The text by which an agent recognizes the sidecar of this run."""
        tunnel = "tunnel" if self.uses_tunnel else ""
        return " ".join(filter(None, (self.container.run, machine_address, tunnel, f"user={SIDECAR_USER}")))

    @property
    def stop_timeout(self) -> int:
        """An engine that stops sends its signal to all containers at once. The sidecar ends after its application."""
        timeout = self.container.stop_timeout + STOP_TIMEOUT
        return -1 if math.isinf(timeout) else int(timeout)


class Sidecar(Protocol):
    """One start of a sidecar. The agent closes it. The methods raise ``MeshdError`` and ``OSError``."""

    async def start(self) -> None:
        """Start one from ``create_sidecar``."""
        ...

    async def is_running(self) -> bool:
        """It may have outlived the engine's process, with ``live-restore``."""
        ...

    def keep_log(self) -> None:
        """Copy its output. Idempotent."""
        ...

    async def move(self, machine: MachinePort, sockets: Sequence[BoundSocket]) -> None:
        """It is about to get another port of the machine. ``sockets`` are all that the agent has for it."""
        ...

    def note_moved(self, machine: MachinePort) -> None:
        """It has got that port."""
        ...

    async def wait_exit(self) -> str:
        """Return how it has ended."""
        ...

    async def remove(self) -> None:
        """Stop it at once."""
        ...

    def close(self) -> None:
        """The sidecar continues."""
        ...


class RunningSidecar(NamedTuple):
    """What an earlier agent has started."""

    sidecar: Sidecar
    machine: MachinePort
    sockets: Sequence[BoundSocket] = ()
    """Its listening sockets, if it can return them."""


@attrs.frozen
class _OwnSidecar:
    """A ``Sidecar`` with its own container."""

    _context: ProxyContext
    _application: Application
    _id: str

    async def start(self) -> None:
        await self._context.engine.request("POST", f"/containers/{self._id}/start")

    async def is_running(self) -> bool:
        return await self._context.engine.inspect_running(self._id) is not None

    def keep_log(self) -> None:
        application = self._application
        self._context.keep_log(self._id, application.container.sidecar_name, application.workload.qualified_name)

    async def move(self, machine: MachinePort, sockets: Sequence[BoundSocket]) -> None:
        """It ends with its process, so nobody else needs the new socket."""

    def note_moved(self, machine: MachinePort) -> None:
        self._context.note_moved(self._id, machine)

    async def wait_exit(self) -> str:
        return f"exited with code {await proxies.wait_exit(self._context.engine, self._id)}"

    async def remove(self) -> None:
        await self._context.engine.remove(self._id)

    def close(self) -> None:
        pass


@attrs.define(eq=False)
class _SharedSidecar:
    """A ``Sidecar`` in the proxy of its namespace."""

    _context: ProxyContext
    _application: Application
    _proxy: Container
    _supervisor: PacketChannel
    _content: SharedSidecar
    _sockets: Sequence[BoundSocket]
    _has_ended: bool = attrs.field(default=False, init=False)

    @property
    def _run(self) -> str:
        return self._application.container.run

    async def start(self) -> None:
        self._has_ended = True
        await self._put()
        self._has_ended = False

    async def _put(self) -> None:
        with ExitStack() as opened:
            container = self._application.container
            network, files = await trio.to_thread.run_sync(_open_descriptors, self._context.kernel, container, opened)
            addresses = tuple((each.address.host, each.address.port) for each in self._sockets)
            content = attrs.evolve(self._content, files=tuple(files), sockets=addresses)
            fields = {"sidecar": write(content).decode(), "stop_timeout": self._application.stop_timeout}
            descriptors = (network, *files.values(), *(each.sock.fileno() for each in self._sockets))
            await self._supervisor.send(Packet(Kind.PUT, self._run, fields, descriptors))

    async def is_running(self) -> bool:
        return not self._has_ended

    def keep_log(self) -> None:
        self._context.keep_shared_log(self._proxy.id, self._proxy.name, self._application.workload.namespace)

    async def move(self, machine: MachinePort, sockets: Sequence[BoundSocket]) -> None:
        owner = self._application.owner(machine.host)
        self._content = attrs.evolve(self._content, owner=owner, machine_host=machine.host, tunnel_port=machine.port)
        self._sockets = sockets
        await self._put()

    def note_moved(self, machine: MachinePort) -> None:
        """The supervisor knows it."""

    async def wait_exit(self) -> str:
        if self._has_ended:
            return "has ended"
        while (packet := await self._supervisor.receive()) is not None and packet.kind != Kind.ENDED:
            packet.close()
            if packet.kind == Kind.RESTARTED:
                self._context.note_restart(self._proxy.name, str(packet.fields["reason"]))
        self._has_ended = True
        if packet is None:
            return f"has ended with the container {self._proxy.name}"
        return f"has ended ({packet.fields['reason'] or 'without a reason'})"

    async def remove(self) -> None:
        if not self._has_ended:
            await self._supervisor.send(Packet(Kind.REMOVE, self._run))
            # The supervisor has closed its copies of the sockets when it responds.
            with trio.move_on_after(STOP_TIMEOUT):
                await self.wait_exit()

    def close(self) -> None:
        self._has_ended = True
        self._supervisor.close()


def _open_descriptors(kernel: Kernel, container: Container, opened: ExitStack) -> tuple[int, dict[str, int]]:
    """The network of a container, and its files for host names. This blocks."""
    network = opened.enter_context(kernel.open_network(container)).fileno()
    files = {}
    for path, source in container.name_files.items():
        with suppress(OSError):
            # A mount of the user can put any file there.
            found = os.open(kernel.machine_path(source), os.O_PATH)  # type: ignore[attr-defined, unused-ignore]
            opened.callback(os.close, found)
            if stat.S_ISREG(os.fstat(found).st_mode):
                files[path] = os.open(kernel.processes / f"self/fd/{found}", os.O_RDONLY)
                opened.callback(os.close, files[path])
    return network, files


def shares_proxy(context: ProxyContext, workload: ContainerWorkload) -> bool:
    """Whether a new sidecar runs in the proxy of its namespace."""
    return not (workload.has_own_proxy or context.mounts.adapters)


def shared_proxy_name(context: ProxyContext, namespace: str) -> str:
    """The container that gets the new sidecars of a namespace."""
    return f"{context.name_prefix}-proxy-{namespace}"


async def find_sidecar(context: ProxyContext, application: Application, advertise: str) -> RunningSidecar | None:
    """The running sidecar of a container. One that does not fit the rules is removed.

    Raises:
        MeshdError, OSError: it is unknown whether there is one.
    """
    for summary in await context.engine.list_containers(OWNER):
        labels, is_alive = summary["Labels"], summary["State"] in {"running", "paused"}
        if labels.get(ROLE) == SHARED_ROLE:
            is_candidate = is_alive and labels[NAMESPACE] == application.workload.namespace
            if is_candidate and (found := await _find_shared(context, application, summary)) is not None:
                return found
            continue
        host = labels.get(ADDRESS_LABEL, advertise)
        if is_alive and labels[OWNER] == application.owner(host) and ORIGINAL_SOURCE_LABEL in labels:
            machine = context.moved.get(summary["Id"], MachinePort(host, int(labels[TUNNEL_LABEL])))
            return RunningSidecar(_OwnSidecar(context, application, summary["Id"]), machine)
        if labels[OWNER].startswith(application.container.run):
            await context.engine.remove(summary["Id"])
    return None


async def _find_shared(context: ProxyContext, application: Application, summary: Summary) -> RunningSidecar | None:
    proxy = await _inspect_awake(context, summary["Id"])
    if proxy is None or (supervisor := _connect(context.kernel, proxy)) is None:
        return None
    with ExitStack() as unused:
        unused.callback(supervisor.close)
        put = await _ask(supervisor, Packet(Kind.FIND, application.container.run), proxy)
        if put is None:
            return None
        content = read_sidecar(put)
        sockets = take_sockets(content, put)
        for descriptor in put.descriptors[: 1 + len(content.files)]:
            os.close(descriptor)
        sidecar = _SharedSidecar(context, application, proxy, supervisor, content, sockets)
        if content.owner == application.owner(content.machine_host):
            unused.pop_all()
            return RunningSidecar(sidecar, MachinePort(content.machine_host, content.tunnel_port), sockets)
        for each in sockets:
            each.sock.close()
        await sidecar.remove()
        return None


async def _ask(supervisor: PacketChannel, question: Packet, proxy: Container) -> Packet | None:
    """The ``put`` of a sidecar; None if the supervisor has none."""
    with trio.move_on_after(SUPERVISOR_TIMEOUT):
        with suppress(ConnectionLost):
            await supervisor.send(question)
        while (response := await supervisor.receive()) is not None and response.kind != Kind.PUT:
            response.close()
        return response
    raise MeshdError(f"the container {proxy.name} does not respond: remove it")


async def create_sidecar(
    context: ProxyContext,
    application: Application,
    plan: ProxyPlan,
    machine: MachinePort,
    sockets: Sequence[BoundSocket],
) -> Sidecar:
    """A sidecar that has not started yet. ``sockets`` are its listening ones.

    Raises:
        MeshdError, OSError: the control plane or the engine refuses.
    """
    container, owner = application.container, application.owner(machine.host)
    if shares_proxy(context, application.workload):
        content = SharedSidecar(
            plan=await proxies.complete_plan(context, plan),
            container=container.name,
            address=container.address,
            owner=owner,
            machine_host=machine.host,
            tunnel_port=machine.port,
        )
        proxy, supervisor = await _reach_proxy(context, plan.namespace)
        return _SharedSidecar(context, application, proxy, supervisor, content, sockets)
    labels = {OWNER: owner, ADDRESS_LABEL: machine.host, TUNNEL_LABEL: str(machine.port), ORIGINAL_SOURCE_LABEL: "true"}
    settings = {
        "StopTimeout": application.stop_timeout,
        "Labels": labels,
        "HostConfig": {"NetworkMode": f"container:{container.id}"},
    }
    identifier = await proxies.create_proxy(context, container.sidecar_name, plan, settings, SIDECAR_USER)
    return _OwnSidecar(context, application, identifier)


async def _reach_proxy(context: ProxyContext, namespace: str) -> tuple[Container, PacketChannel]:
    """Connect to the supervisor of a namespace, after its start if necessary."""
    name = shared_proxy_name(context, namespace)
    with trio.move_on_after(SUPERVISOR_TIMEOUT):
        async with context.proxy_locks.setdefault(name, trio.Lock()):
            # A proxy without sidecars may be about to end, so the second attempt starts a new one.
            for _ in range(2):
                if (proxy := await _provide_proxy(context, name, namespace)) is None:
                    continue
                while context.kernel.is_running(proxy):
                    if (supervisor := _connect(context.kernel, proxy)) is not None:
                        return proxy, supervisor
                    await trio.sleep(CONNECT_INTERVAL)
                await context.engine.remove(proxy.id)
            raise MeshdError(f"the container {name} ends at once: its image must be meshd 0.10.0 or newer")
    raise MeshdError(f"the container {name} does not respond: remove it")


async def _provide_proxy(context: ProxyContext, name: str, namespace: str) -> Container | None:
    """The running container with the present settings; None if it has ended already."""
    variables = proxies.inherited_variables()
    # The address of a forward proxy can have a password.
    digest = hashlib.sha256(repr((context.image, variables, context.mounts.binds)).encode()).hexdigest()[:16]
    # COMPAT(0.9.0): its agent finds no container for this label, and so removes the proxy after a rollback.
    owner = f"namespace={namespace} {digest}"
    present = await _inspect_awake(context, name)
    if present is not None and present.labels.get(OWNER) == owner:
        return present
    if present is not None and present.labels.get(ROLE) == SHARED_ROLE:
        former_name = quote(f"{name}-old-{present.id[:8]}")
        await context.engine.attempt("POST", f"/containers/{present.id}/rename?name={former_name}")
    settings = {
        "Entrypoint": proxies.SUPERVISOR_COMMAND,
        "Env": variables,
        "User": "0:0",
        # The supervisor limits this time itself, because it depends on the applications.
        "StopTimeout": -1,
        "Labels": {ROLE: SHARED_ROLE, OWNER: owner, NAMESPACE: namespace},
        "HostConfig": {
            "NetworkMode": "none",
            "CapAdd": SUPERVISOR_CAPABILITIES,
            "Binds": context.mounts.binds,
            **proxies.confinement(SIDECAR_USER),
        },
    }
    identifier = await proxies.create_container(context, name, settings)
    await context.engine.request("POST", f"/containers/{identifier}/start")
    context.keep_shared_log(identifier, name, namespace)
    return await context.engine.inspect_running(identifier)


async def _inspect_awake(context: ProxyContext, name: str) -> Container | None:
    """As ``inspect_running``, and ends a pause."""
    proxy = await context.engine.inspect_running(name)
    if proxy is not None and proxy.health == "paused" and proxy.labels.get(ROLE) == SHARED_ROLE:
        await context.engine.attempt("POST", f"/containers/{proxy.id}/unpause")
    return proxy


def _connect(kernel: Kernel, proxy: Container) -> PacketChannel | None:
    """None if its supervisor does not listen yet, or has ended."""
    with ExitStack() as failure, suppress(ConnectionRefusedError, FileNotFoundError, ProcessLookupError):
        with kernel.inside(proxy):
            sock = failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        channel = PacketChannel(sock)
        sock.connect(packets.SUPERVISOR_SOCKET)
        failure.pop_all()
        return channel
    return None
