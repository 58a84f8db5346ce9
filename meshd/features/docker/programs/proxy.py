"""A sidecar or the gateway that the node agent has started, alone in its process or in that of ``shared.py``.

It has no privileges, and no access to the Docker engine. It continues while the agent restarts.
"""

from __future__ import annotations

import errno
import os
import socket
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import attrs
import trio

from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.lifecycle import Proxy
from meshd.app.proxy.role import Role
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import CreateRole, open_proxy
from meshd.app.proxy.status import Container, Health
from meshd.app.settings import (
    ControlAccess,
    GatewaySettings,
    ListenAddress,
    PortMap,
    ProxySettings,
    SidecarSettings,
    Workload,
)
from meshd.certs.renewal import Freshness
from meshd.errors import ConnectionLost, MeshdError, StartError
from meshd.features.docker.capture import messages
from meshd.features.docker.capture.messages import ContainerState, ProxyPlan
from meshd.features.docker.programs.network import ContainerNetwork
from meshd.features.docker.programs.visitors import GatewayNetwork
from meshd.net import clock_jumps
from meshd.net.address import Address
from meshd.net.handover import BoundSocket, Channel, receive_sockets
from meshd.net.namespace import open_socket
from meshd.net.network import SocketNetwork
from meshd.net.owners import run_job
from meshd.protocol.messages.problems import HARMLESS_FAULTS
from meshd.protocol.messages.proxy import read
from meshd.protocol.snapshot import filters
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.names import BLACK_HOLE, PASSTHROUGH, VIRTUAL_INBOUND, VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.variables import GATEWAY_PREFIX, SIDECAR_PREFIX, live_variables
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.flags import Setting
from meshd.units import MIB, SECONDS

if TYPE_CHECKING:
    from meshd.features.docker.programs.local import LocalCalls

STATE: Final = Path("/var/lib/meshd/proxy")
STATE_FILE: Final = "container.json"
LEAVE_TIMEOUT: Final = 10 * SECONDS
"""Without an agent, nobody else limits this, and the control plane cannot be reached."""
RECONNECT_INTERVAL: Final = 0.2 * SECONDS
EXPIRY_CHECK_INTERVAL: Final = 5 * SECONDS
REPORT_INTERVAL: Final = 5 * SECONDS
MAX_STATE_SIZE: Final = 16 * MIB
LIMITS: Final = (Setting("endpoint_wait", messages.REPLACEMENT_WAIT),)
ACCESS_FILTERS: Final = (
    filters.Authorization,
    filters.ExternalAuthorization,
    filters.AccessLists,
    filters.Adapter,
    filters.Scoped,
    filters.TokenRules,
    filters.InsertedFilter,
)


@attrs.frozen
class SharedStart:
    """What a sidecar gets from a process that it shares. With this and its saved files, it needs no agent to start."""

    address: str
    """As in ``ContainerState``."""
    sockets: tuple[BoundSocket, ...]
    create_local_calls: Callable[[trio.Nursery], LocalCalls]


@attrs.define(eq=False)
class ContainerProxy:
    """The proxy, as a ``Program``."""

    plan: ProxyPlan
    directory: Path = STATE
    shared: SharedStart | None = None
    _proxy: Proxy[Role] | None = attrs.field(default=None, init=False)
    """None until the agent has sent the sockets."""
    _channel: Channel | None = attrs.field(default=None, init=False)
    """None without an agent."""
    _state_data: bytes = attrs.field(default=b"", init=False)
    """The last message with a state."""

    async def run(self, deps: ProcessDependencies) -> None:
        try:
            state, sockets = await self._begin()
            if state is not None and not state.has_ended:
                await self._run_proxy(state, sockets, deps)
        finally:
            self._disconnect()

    async def _begin(self) -> tuple[ContainerState | None, tuple[BoundSocket, ...]]:
        """The first state and the listening sockets."""
        if self.shared is None:
            self._channel, sockets = await _connect("")
            return await self._receive_state(), sockets
        if saved := _load_state(self.directory):
            self._state_data = saved
            return _read_state(saved), self.shared.sockets
        while (state := await self._receive_state()) is None:
            self._disconnect()
            try:
                self._channel, copies = await _connect(self.shared.address)
            except ConnectionLost:
                break
            for each in copies:
                each.sock.close()
        return state, self.shared.sockets

    async def _run_proxy(
        self, state: ContainerState, sockets: tuple[BoundSocket, ...], deps: ProcessDependencies
    ) -> None:
        assert isinstance(deps.network, SocketNetwork)
        deps.resources.receive(() if self.plan.is_gateway else sockets)
        # The first connections and DNS queries wait in the kernel.
        opening = trio.Event()
        deps.resources.opening = opening
        async with trio.open_nursery() as network_nursery:
            tunnels = tuple(each.address for each in sockets if _is_tunnel(each.address))
            local_calls = None if self.shared is None else self.shared.create_local_calls(network_nursery)
            network = ContainerNetwork(deps.network, network_nursery, self._current_config, tunnels, local_calls)
            network.adopt(state)
            used = GatewayNetwork(network, deps.resources, sockets) if self.plan.is_gateway else network
            with _open_proxy(self.plan, state, self.directory, attrs.evolve(deps, network=used)) as proxy:
                self._proxy = proxy
                network_nursery.start_soon(run_job, self._open_when_serving, proxy, opening)
                await self._serve(proxy, state, network)
            network_nursery.cancel_scope.cancel()

    async def _open_when_serving(self, proxy: Proxy[Role], opening: trio.Event) -> None:
        await proxy.parts.status.accepts_traffic.wait()
        opening.set()
        self._save_state()

    async def _serve(self, proxy: Proxy[Role], state: ContainerState, network: ContainerNetwork) -> None:
        """Run the proxy until it stops, or until the container has ended."""
        # The first registration must already have the container's ports.
        self._adopt(state, network, proxy)
        async with trio.open_nursery() as proxy_nursery:

            async def serve() -> None:
                await proxy.run()
                proxy_nursery.cancel_scope.cancel()

            proxy_nursery.start_soon(serve)
            proxy_nursery.start_soon(run_job, _check_certificate, proxy)
            await self._follow(state, network, proxy)
            # The last requests may explain why the application has ended, and leaving can take until the agent kills us.
            await proxy.flush_access_log()
            with trio.move_on_after(LEAVE_TIMEOUT):
                await proxy.leave()
            proxy_nursery.cancel_scope.cancel()

    async def drain(self) -> None:
        if not self.plan.is_gateway:
            # A Docker engine that stops signals all containers at once. A sidecar ends only after its application.
            await trio.sleep_forever()
        if self._proxy is not None:
            await self._proxy.drain()

    def reload(self) -> None:
        """The control plane sends all changes without a request."""

    async def _follow(self, state: ContainerState, network: ContainerNetwork, proxy: Proxy[Role]) -> None:
        """Apply each further state of the container, until it has ended."""
        network.nursery.start_soon(run_job, self._report, proxy, self._channel)
        while True:
            while (received := await self._receive_state()) is None:
                self._disconnect()
                try:
                    self._channel, sockets = await _connect(state.address)
                except ConnectionLost:
                    return
                for each in sockets:
                    if (
                        self.plan.is_gateway
                        or each.address.port in messages.PROXY_PORTS
                        or each.address in network.tunnels
                    ):
                        each.sock.close()
                    else:
                        proxy.parts.deps.resources.receive([each])
                        network.add_tunnel(each.address)
                network.nursery.start_soon(run_job, self._report, proxy, self._channel)
            state = received
            if state.has_ended:
                return
            self._adopt(state, network, proxy)
            if proxy.parts.status.accepts_traffic.is_set():
                self._save_state()

    async def _receive_state(self) -> ContainerState | None:
        """None without an agent."""
        with suppress(ConnectionLost):
            if self._channel is not None and (message := await self._channel.receive()) is not None:
                self._state_data = message.data
                return _read_state(message.data)
        return None

    def _disconnect(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self._channel = None

    def _save_state(self) -> None:
        """The directory is in memory, so this needs no thread."""
        if self.shared is not None:
            # Without the file, the next process asks the agent for a new sidecar.
            with suppress(OSError):
                draft = self.directory / f"{STATE_FILE}.new"
                draft.write_bytes(self._state_data)
                draft.replace(self.directory / STATE_FILE)

    def _adopt(self, state: ContainerState, network: ContainerNetwork, proxy: Proxy[Role]) -> None:
        engine = proxy.parts.engine
        network.adopt(state)
        engine.deps.server_first.forget({address for each in state.peers for address in each.addresses})
        if self.plan.is_gateway:
            return
        engine.deps.plaintext_clients.set_bridges(state.subnets, state.relays)
        instance = proxy.parts.status.instance
        container = Container(state.registered_host, state.ports, state.sites, state.password, state.long_polls)
        instance.set_container(container)
        instance.set_health(Health(state.healthy, state.trouble, state.fault))
        text = "1 while the container is healthy and listens, else 0."
        engine.deps.registry.gauge("meshd_application_healthy", text).labels().set(1 if is_working(state) else 0)

    def _current_config(self) -> CompiledSnapshot | None:
        return None if self._proxy is None else self._proxy.parts.engine.config

    async def _report(self, proxy: Proxy[Role], channel: Channel | None) -> None:
        """Send the messages to one agent, until it has disconnected."""
        sent = None
        await proxy.parts.status.accepts_traffic.wait()
        with suppress(ConnectionLost, trio.ClosedResourceError):
            while channel is not None and self._channel is channel:
                config = self._current_config()
                message = (
                    b"%b %b" % (inbound_ports(config.snapshot).encode(), policies_of(config.snapshot).encode())
                    if config
                    else b""
                )
                if message != sent:
                    await channel.send(sent := message)
                await trio.sleep(REPORT_INTERVAL)


async def _check_certificate(proxy: Proxy[Role]) -> None:
    """End after a long outage. The agent then starts a proxy with a new join token."""
    while True:
        await clock_jumps.sleep(EXPIRY_CHECK_INTERVAL)
        status = proxy.source.agent_status()
        if status is not None and status.certificate in (Freshness.EXPIRED, Freshness.NOT_YET):
            raise StartError("the certificate of this proxy has expired")


def is_working(state: ContainerState) -> bool:
    """Whether an application needs no alert. It may still be starting, or be a worker that never listens."""
    return state.fault is None or state.fault in HARMLESS_FAULTS


def inbound_ports(snapshot: Snapshot) -> messages.InboundPorts:
    """What the agent and other sidecars must know. Their configuration has only the ports of services."""
    clusters = (each for each in snapshot.clusters if each.name.startswith("inbound|"))
    chains = _inbound_chains(snapshot)
    # The port 0 stands for all others.
    with_tls = {each.match.destination_port for each in chains if each.tls is not None}
    plaintext = {each.match.destination_port for each in chains} - with_tls
    return messages.InboundPorts(
        are_forwarded=not all(each.captured_port and each.name == f"inbound|{each.port}||" for each in clusters),
        are_plaintext=0 in plaintext,
        exceptions=tuple(sorted(with_tls if 0 in plaintext else plaintext)),
    )


def policies_of(snapshot: Snapshot) -> messages.Policies:
    """What the agent must know for ``ping`` and for ``meshd check``."""
    chains = _inbound_chains(snapshot)
    strict = {each.match.destination_port for each in chains if each.strict}
    others = {each.match.destination_port for each in chains} - strict
    local_ports = {each.match.destination_port for each in chains if each.local_only}
    used = (spec for each in chains for spec in (*each.filters, *(each.http.filters if each.http else ())))
    fallbacks = (each.default_chain for each in snapshot.listeners if each.name == VIRTUAL_OUTBOUND)
    return messages.Policies(
        allows_egress=any(each and each.tcp and PASSTHROUGH in dict(each.tcp.clusters) for each in fallbacks),
        checks_callers=any(isinstance(each, ACCESS_FILTERS) for each in used),
        is_strict=0 in strict,
        exceptions=tuple(sorted(others if 0 in strict else strict)),
        local_ports=(0,) if 0 in local_ports else tuple(sorted(local_ports)),
        open_ports=tuple(sorted(others - local_ports)) if 0 in local_ports else (),
    )


def _inbound_chains(snapshot: Snapshot) -> list[FilterChain]:
    chains = (chain for each in snapshot.listeners if each.name == VIRTUAL_INBOUND for chain in each.chains)
    return [each for each in chains if each.tcp is None or BLACK_HOLE not in dict(each.tcp.clusters)]


def _is_tunnel(address: Address) -> bool:
    return address.port == messages.TUNNEL_PORT or address.port not in messages.PROXY_PORTS


class _AgentConnection(NamedTuple):
    channel: Channel
    sockets: tuple[BoundSocket, ...]


async def _connect(container_address: str) -> _AgentConnection:
    """Wait for the agent.

    Raises:
        ConnectionLost: the container has lost ``container_address``, so it has ended while no agent was running.
    """
    while not container_address or _has_address(container_address):
        with ExitStack() as failure, suppress(ConnectionLost, OSError):
            sock = failure.enter_context(open_socket(socket.AF_UNIX, socket.SOCK_STREAM))
            channel = failure.enter_context(closing(Channel(sock, max_size=MAX_STATE_SIZE)))
            if sock.connect_ex(messages.AGENT_SOCKET) == 0 and channel.peer_user == 0:
                connection = _AgentConnection(channel, await receive_sockets(channel))
                failure.pop_all()
                return connection
        await trio.sleep(RECONNECT_INTERVAL)
    raise ConnectionLost("the container has ended")


def _has_address(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with open_socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        # A lack of files says nothing about the container.
        return error.errno not in (errno.EADDRNOTAVAIL, errno.ENETDOWN)
    return True


def _read_state(data: bytes) -> ContainerState:
    return read(ContainerState, data, limit=MAX_STATE_SIZE, lenient=True)


def _load_state(directory: Path) -> bytes:
    """The last state that an earlier process has got; b"" if this is the first start.

    Raises:
        StartError: that process has ended before the sidecar was ready, and may have used its join token.
    """
    if not directory.exists():
        return b""
    try:
        return (directory / STATE_FILE).read_bytes()
    except OSError as error:
        raise StartError("its process has ended during its start") from error


def _open_proxy(
    plan: ProxyPlan, state: ContainerState, directory: Path, deps: ProcessDependencies
) -> AbstractContextManager[Proxy[Role]]:
    settings, create_role = _gateway(plan, directory) if plan.is_gateway else _sidecar(plan, state, directory)
    return open_proxy(settings, attrs.evolve(deps, hostname=plan.hostname), create_role, relays_metrics=True)


def _common_settings(plan: ProxyPlan, directory: Path) -> dict[str, Any]:
    """Fields of ``ProxySettings``."""
    variables = live_variables(os.environ, GATEWAY_PREFIX if plan.is_gateway else SIDECAR_PREFIX)
    return {
        "control": ControlAccess(plan.control, plan.token, plan.trust_bundle),
        "workload": Workload(plan.namespace, plan.service_account, plan.service, plan.labels),
        "state": directory,
        "default_limits": LIMITS,
        "default_variables": tuple(variables.items()),
        "adapters": Path(messages.ADAPTERS_DIRECTORY) if plan.has_adapters else None,
        "lists": Path(messages.LISTS_DIRECTORY) if plan.has_lists else None,
        "redis_logins": Path(messages.REDIS_LOGINS_FILE) if plan.has_redis_logins else None,
    }


def _sidecar(plan: ProxyPlan, state: ContainerState, directory: Path) -> tuple[ProxySettings, CreateRole[Role]]:
    def fixed(host: str, port: int) -> ListenAddress:
        return ListenAddress(Address(host, port), explicit=True)

    settings = SidecarSettings(
        **_common_settings(plan, directory),
        captured=True,
        tunnel=bool(plan.tunnel_host),
        tunnel_control_host=plan.tunnel_host,
        advertise=Address(state.registered_host, 0),
        inbound=fixed("", messages.INBOUND_PORT),
        outbound=fixed("127.0.0.1", messages.OUTBOUND_PORT),
        dns=fixed("127.0.0.1", messages.DNS_PORT),
        stats=ListenAddress(Address("", messages.STATS_PORT), fixed=True),
        health=ListenAddress.default("127.0.0.1", 15021),
    )
    return settings, partial(SidecarRole, settings, follows_interception=False)


def _gateway(plan: ProxyPlan, directory: Path) -> tuple[ProxySettings, CreateRole[Role]]:
    # A sidecar does not load this module.
    from meshd.app.proxy.gateway import GatewayRole

    settings = GatewaySettings(
        **_common_settings(plan, directory),
        ports=tuple(PortMap(port, Address("", inner)) for port, inner in messages.GATEWAY_PORTS.items()),
        tunnels=Address(plan.tunnel_host, messages.GATEWAY_TUNNEL_PORT) if plan.tunnel_address else None,
        advertise=plan.tunnel_address,
    )
    return settings, lambda deps, _status: GatewayRole(
        settings, deps, has_spare_ports=True, public_ports=dict(plan.public_ports)
    )


def main() -> None:
    """Run the proxy of the plan in the environment. ``app/process/launcher.py`` calls this."""
    plan = read(ProxyPlan, os.environ.pop(messages.PLAN_VARIABLE).encode(), limit=MAX_STATE_SIZE, lenient=True)
    try:
        runtime.run(ContainerProxy(plan), SidecarSettings().logging)
    except MeshdError as error:
        sys.exit(f"meshd: {error}")
