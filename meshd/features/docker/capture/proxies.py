"""Runs the proxy of one container, and serves it from the node agent.

Proxies run in other containers than the agent, so they lack its privileges and do not end with it. The agent binds the
ports of a sidecar in the network of its application before it captures the connections. So the first connections and
DNS queries wait in the kernel until the sidecar is ready.
"""

from __future__ import annotations

import math
import os
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any, Final
from urllib.parse import quote
from weakref import WeakValueDictionary

import attrs
import trio

from meshd.errors import ConnectionLost, MeshdError
from meshd.features.docker.capture import messages
from meshd.features.docker.capture.containers import OWNER, ROLE, Container
from meshd.features.docker.capture.engine import DockerEngine, EngineError
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.messages import ContainerState, ProxyPlan
from meshd.features.docker.capture.settings import ProxyMounts
from meshd.internals import switch
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.forward_proxy import PROXY_VARIABLES
from meshd.net.handover import BoundSocket, Channel, send_sockets
from meshd.net.network import SocketNetwork, open_listener
from meshd.net.owners import Contained, Owner, run_owned
from meshd.net.tcp import Pipes, relay_until_end
from meshd.protocol.messages.proxy import write
from meshd.protocol.snapshot.variables import GATEWAY_PREFIX, SIDECAR_PREFIX, live_variables
from meshd.units import SECONDS

NO_UPDATES: Final = {"com.centurylinklabs.watchtower.enable": "false"}
"""Watchtower would create a proxy again with its used token."""
LAUNCHER: Final = ("python3", "-m", "meshd.app.process.launcher")
PROXY_PROGRAM: Final = "meshd.app.docker.program"
CLEANER_PROGRAM: Final = "meshd.app.docker.cleaner"
"""The launcher knows these names, also in the image of another release (``--proxy-image``)."""
SUPERVISOR_COMMAND: Final = ("python3", "-m", "meshd.features.docker.programs.supervisor")
"""The launcher would double its memory. For the same reason as above, this name must not change."""
TUNNEL_LABEL: Final = "meshd.dev/tunnel-port"
ADDRESS_LABEL: Final = "meshd.dev/machine-address"
"""The address of the machine at the start of a sidecar. One with this label can take another address later."""
TUNNEL_PORTS: Final = range(15100, 16000)
"""The ports of the machine at which other machines reach its containers."""
BACKLOG: Final = 1024
MAX_CONNECTIONS: Final = 16
"""For each socket of the agent in a container. The application can connect to them, too."""
NAME_TIMEOUT: Final = 10 * SECONDS
"""How long the engine may need to remove the previous container with the same name."""
RETRY_INTERVAL: Final = 0.05 * SECONDS


@attrs.frozen
class MachinePort:
    """Where other machines reach a sidecar; "" and 0 if they cannot."""

    host: str = ""
    port: int = 0


@attrs.frozen
class ProxyContext:
    """What all proxies of an engine need."""

    engine: DockerEngine
    kernel: Kernel
    network: SocketNetwork
    image: str
    control_planes: int
    connect_control: Callable[[int], Awaitable[Connection]]
    """Connects to the control plane with this index."""
    authorize: Callable[[ProxyPlan], Awaitable[ProxyPlan]]
    """Adds a join token, the roots, and the name of the machine. It waits until the machine has joined the mesh."""
    image_name: str = ""
    """It replaces the ID in ``image``. The containerd store before Docker 28.2 drops an image whose tag has moved."""
    mounts: ProxyMounts = ProxyMounts()
    keep_log: Callable[[str, str, str], None] = lambda _identifier, _container, _service: None
    """``ProxyLogs.follow``."""
    keep_shared_log: Callable[[str, str, str], None] = lambda _identifier, _container, _namespace: None
    """``ProxyLogs.follow_shared``."""
    name_prefix: str = "meshd"
    """For the names of the containers that belong to this agent."""
    note_restart: Callable[[str, str], None] = lambda _container, _reason: None
    """The process in the proxy of a namespace has ended, and starts again."""
    proxy_locks: WeakValueDictionary[str, trio.Lock] = attrs.field(factory=WeakValueDictionary)
    """By the name of such a proxy, so that only one task starts it."""
    moved: Mapping[str, MachinePort] = attrs.field(factory=dict)
    """The sidecars whose labels are out of date, by ID. Docker cannot change a label."""
    note_moved: Callable[[str, MachinePort], None] = lambda _identifier, _port: None
    """Adds to ``moved``, also for later agents."""


async def create_proxy(
    context: ProxyContext, name: str, plan: ProxyPlan, settings: dict[str, Any], user: int = messages.ISTIO_USER
) -> str:
    """Create the container of a proxy instead of one with the same name, and return its ID.

    ``settings``: additions to the body of ``POST /containers/create``.

    Raises:
        MeshdError: the control plane or the engine refuses.
    """
    plan = await complete_plan(context, plan)
    body = {
        **settings,
        "Entrypoint": [*LAUNCHER, PROXY_PROGRAM],
        "Env": [f"{messages.PLAN_VARIABLE}={write(plan).decode()}", *inherited_variables(is_gateway=plan.is_gateway)],
        "User": f"{user}:{user}",
        "Labels": {ROLE: "gateway" if plan.is_gateway else "sidecar", **settings["Labels"]},
        "HostConfig": {**settings["HostConfig"], "Binds": context.mounts.binds, **confinement(user)},
    }
    return await create_container(context, name, body)


async def complete_plan(context: ProxyContext, plan: ProxyPlan) -> ProxyPlan:
    """Add what a proxy needs to join the mesh.

    Raises:
        MeshdError: the control plane refuses.
    """
    ports = range(messages.FIRST_CONTROL_PORT, messages.FIRST_CONTROL_PORT + context.control_planes)
    return attrs.evolve(
        await context.authorize(plan),
        control=",".join(f"https://127.0.0.1:{each}" for each in ports),
        has_adapters=bool(context.mounts.adapters),
        has_lists=bool(context.mounts.lists),
        has_redis_logins=bool(context.mounts.redis_logins),
    )


def inherited_variables(*, is_gateway: bool = False) -> list[str]:
    """The variables of the agent that each proxy gets."""
    forward_proxy = (f"{variable}={value}" for variable in PROXY_VARIABLES if (value := os.environ.get(variable)))
    return [*switch.as_assignments(), *forward_proxy, *setting_variables(is_gateway=is_gateway)]


def setting_variables(*, is_gateway: bool) -> list[str]:
    """Those with the limits and log settings of the gateway, or of all sidecars."""
    variables = live_variables(os.environ, GATEWAY_PREFIX if is_gateway else SIDECAR_PREFIX)
    return [f"{name}={value}" for name, value in variables.items()]


def confinement(user: int) -> dict[str, Any]:
    """The part of ``HostConfig`` for a proxy with this user."""
    return {"SecurityOpt": ["no-new-privileges"], "Tmpfs": {"/var/lib/meshd": f"uid={user},gid={user},mode=700"}}


async def create_container(context: ProxyContext, name: str, settings: dict[str, Any]) -> str:
    """As ``create_proxy``, for any container with the image of meshd. The engine removes it when it ends."""
    body = {
        **settings,
        "Image": context.image,
        "Healthcheck": {"Test": ["NONE"]},
        "Labels": {**NO_UPDATES, **settings["Labels"]},
        "HostConfig": {
            **settings["HostConfig"],
            "AutoRemove": True,
            "CapDrop": ["ALL"],
            "ReadonlyRootfs": True,
            "LogConfig": {"Type": "json-file", "Config": {"max-size": "10m", "max-file": "2"}},
        },
    }
    deadline = trio.current_time() + NAME_TIMEOUT
    while True:
        try:
            return str((await context.engine.request("POST", f"/containers/create?name={quote(name)}", body))["Id"])
        except EngineError as error:
            if error.status == 404 and context.image_name not in {"", body["Image"]}:
                body["Image"] = context.image_name
                continue
            if error.status == 404:
                hint = "load it with `docker load`, or name another one with --proxy-image"
                raise MeshdError(f"the engine does not have the image {body['Image']}: {hint}") from error
            if error.status != 409 or trio.current_time() > deadline:
                raise
        await _free_name(context.engine, name)


async def _free_name(engine: DockerEngine, name: str) -> None:
    if (other := await engine.inspect(name)) is not None:
        if OWNER not in other.labels and other.labels.get(ROLE) != "cleaner":
            raise MeshdError(f"another container has the name {name}: remove or rename it")
        await engine.remove(other.id)
    await trio.sleep(RETRY_INTERVAL)


async def wait_exit(engine: DockerEngine, identifier: str) -> object:
    """Wait until a container has ended, and return its exit code."""
    return (await engine.request("POST", f"/containers/{identifier}/wait", wait=math.inf)).get("StatusCode")


def bind_tunnel(host: str) -> BoundSocket:
    """Listen at a free port of the machine.

    Raises:
        OSError: there is none.
    """
    # Behind NAT, the machine does not have the address at which others reach it.
    with suppress(OSError), closing(open_listener(Address(host, 0), None)):
        return _bind_first(host)
    return _bind_first("")


def _bind_first(host: str) -> BoundSocket:
    for port in TUNNEL_PORTS[:-1]:
        with suppress(OSError):
            return _listen(host, port)
    return _listen(host, TUNNEL_PORTS[-1])


def bind_sidecar_ports(kernel: Kernel, container: Container) -> list[BoundSocket]:
    """Bind the ports of a sidecar. This blocks.

    Raises:
        OSError: the application uses one of them, or has ended.
    """
    with kernel.inside(container), ExitStack() as failure:
        dns = failure.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        dns.bind(("127.0.0.1", messages.DNS_PORT))
        sockets = [BoundSocket(Address("127.0.0.1", messages.DNS_PORT), dns)]
        public = (("", port) for port in (messages.INBOUND_PORT, messages.TUNNEL_PORT, messages.STATS_PORT))
        for host, port in (("127.0.0.1", messages.OUTBOUND_PORT), *public):
            sockets.append(_listen(host, port))
            failure.enter_context(sockets[-1].sock)
        with suppress(OSError):  # Most networks have no IPv6.
            sockets.append(_listen("::1", messages.OUTBOUND_PORT))
        failure.pop_all()
    return sockets


def _listen(host: str, port: int) -> BoundSocket:
    return BoundSocket(Address(host, port), open_listener(Address(host, port), BACKLOG))


@attrs.define(eq=False)
class ProxyLink:
    """The agent's sockets in the network of one proxy: for its state, and for its connections to control planes."""

    context: ProxyContext
    on_ready: Callable[[], None] = lambda: None
    sockets: Sequence[BoundSocket] = ()
    """The sockets for a new sidecar."""
    added_sockets: Sequence[BoundSocket] = attrs.field(default=(), init=False)
    """Those for a running one."""
    user: int = messages.ISTIO_USER
    """That of the proxy."""
    policies: messages.Policies = attrs.field(factory=messages.Policies, init=False)
    inbound: messages.InboundPorts = attrs.field(factory=messages.InboundPorts, init=False)
    _ready_channel: Channel | None = attrs.field(default=None, init=False)
    _state: ContainerState | None = attrs.field(default=None, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    @property
    def is_serving(self) -> bool:
        """Whether a proxy is connected and ready."""
        return self._ready_channel is not None

    def close_waiting(self) -> None:
        """Close the connections that wait for a sidecar in the kernel."""
        for each in self.sockets:
            # The socket has no further connection, or is that for DNS.
            with suppress(OSError):
                for _ in range(BACKLOG):
                    each.sock.accept()[0].close()

    def publish(self, state: ContainerState) -> None:
        """Send a state to the proxy, now or when it connects."""
        if state != self._state:
            self._state = state
            self._changed.set()
            self._changed = trio.Event()

    async def serve(self, container: Container, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled.

        Raises:
            OSError: the sockets cannot be bound.
        """
        with ExitStack() as sockets:
            state_listener, *controls = await trio.to_thread.run_sync(self._bind, container, sockets)
            # A connection handles its own errors.
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_serve_socket, state_listener, self._send_states)
                for index, listener in enumerate(controls):
                    nursery.start_soon(_serve_socket, listener, partial(self._relay, index))
                task_status.started()

    def _bind(self, container: Container, sockets: ExitStack) -> list[socket.socket]:
        with self.context.kernel.inside(container):
            state_listener = sockets.enter_context(
                socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)  # type: ignore[attr-defined, unused-ignore]
            )
            state_listener.bind(messages.AGENT_SOCKET)
            state_listener.listen()
            ports = (messages.FIRST_CONTROL_PORT + index for index in range(self.context.control_planes))
            return [state_listener, *(sockets.enter_context(_listen("127.0.0.1", port).sock) for port in ports)]

    async def _send_states(self, sock: socket.socket) -> None:
        async def wait_closed() -> None:
            with suppress(ConnectionLost):
                while (message := await channel.receive()) is not None:
                    self.inbound = messages.InboundPorts.decode(message.data)
                    self.policies = messages.Policies.decode(message.data)
                    self._ready_channel = channel
                    self.on_ready()
            if self._ready_channel is channel:
                self._ready_channel = None
            nursery.cancel_scope.cancel()

        with closing(Channel(sock, max_size=messages.MAX_INBOUND_PORTS_SIZE)) as channel:
            if channel.peer_user != self.user:
                return
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_closed)
                with suppress(ConnectionLost):
                    await send_sockets(channel, (*self.sockets, *self.added_sockets))
                    while True:
                        changed = self._changed
                        if self._state is not None:
                            await channel.send(write(self._state))
                        await changed.wait()

    async def _relay(self, index: int, sock: socket.socket) -> None:
        async def forward(source: Connection, sink: Connection) -> None:
            with suppress(MeshdError):
                await relay_until_end(source, sink, Pipes(0), lambda _size: None)
            nursery.cancel_scope.cancel()

        sock.settimeout(0)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        proxy = self.context.network.hold(sock, Address("127.0.0.1", 0))
        with closing(proxy), suppress(MeshdError), closing(await self.context.connect_control(index)) as control:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(forward, proxy, control)
                nursery.start_soon(forward, control, proxy)


async def _serve_socket(listener: socket.socket, handle: Callable[[socket.socket], Awaitable[None]]) -> None:
    slots = trio.Semaphore(MAX_CONNECTIONS)

    async def serve(sock: socket.socket) -> None:
        try:
            await handle(sock)
        finally:
            slots.release()

    async with trio.open_nursery() as nursery:
        while True:
            await trio.lowlevel.wait_readable(listener)
            await slots.acquire()
            try:
                nursery.start_soon(run_owned, Contained(Owner.CONNECTION, "proxy"), serve, listener.accept()[0])
            except OSError:
                slots.release()
                await trio.sleep(RETRY_INTERVAL)
