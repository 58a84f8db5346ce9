"""The gateway of a Docker machine, in the node agent. It exists only for published hosts, and for tunnels."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from typing import Final
from urllib.parse import quote

import attrs
import trio

from meshd.children import RestartBackoff
from meshd.config.model.hosts import GATEWAY_NAMESPACE, service_host
from meshd.errors import MeshdError
from meshd.features.docker.capture import proxies
from meshd.features.docker.capture.addresses import address_choices
from meshd.features.docker.capture.containers import AGENT_LABEL, OWNER, Container, ContainerWorkload, Summary
from meshd.features.docker.capture.engine import DockerEngine, EngineError
from meshd.features.docker.capture.messages import GATEWAY_PORTS, GATEWAY_TUNNEL_PORT, ContainerState, ProxyPlan
from meshd.features.docker.capture.placement import STOP_TIMEOUT
from meshd.features.docker.capture.proxies import ProxyContext, ProxyLink
from meshd.features.docker.capture.settings import DockerSettings
from meshd.features.docker.capture.sidecar import MAX_RETRY_DELAY, CapturedContainer
from meshd.net.address import Address, is_wildcard_host
from meshd.net.handover import BoundSocket
from meshd.protocol.messages.docker import DOCKER_GATEWAY

NAME: Final = "istio-ingressgateway"
BINDING_OPTION: Final = "com.docker.network.bridge.host_binding_ipv4"
"""With this default for networks, an engine publishes ports at one address only."""
MACHINE: Final = "machine"
"""The host in the address of such a socket. A listener for all addresses of the container would take one with ``::``."""


def bind_ipv6(public_port: int, gateway_port: int) -> BoundSocket:
    """Bind a port of the machine. It refuses connections until the gateway listens.

    Raises:
        OSError: the port is in use, or the machine has no IPv6.
    """
    with ExitStack() as failure:
        sock = failure.enter_context(socket.socket(socket.AF_INET6, socket.SOCK_STREAM))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind(("::", public_port))
        failure.pop_all()
    return BoundSocket(Address(MACHINE, gateway_port), sock)


def gateway_name(project: str | None) -> str:
    """The container of the gateway of an agent in this Compose project."""
    return f"{name_prefix(project)}-gateway"


def name_prefix(project: str | None) -> str:
    """The beginning of the names of the containers that an agent in this Compose project creates."""
    return f"{project}-mesh" if project else "meshd"


def _public_network(name: str) -> str:
    """Docker publishes ports in the network with the first name. It must be the same while others come and go."""
    return f"0-{name}"


def published_host(network: Summary) -> str:
    """The address at which Docker publishes the ports of a gateway in this network."""
    host = str((network.get("Options") or {}).get(BINDING_OPTION, ""))
    return "0.0.0.0" if is_wildcard_host(host) else host  # noqa: S104 - without a host, Docker would also publish IPv6


def _is_called(workload: ContainerWorkload, services: Collection[str]) -> bool:
    names = (workload.service, workload.service_account)
    return bool(workload.sites) or any(service_host(name, workload.namespace) in services for name in names)


async def remove_gateway(engine: DockerEngine, name: str) -> None:
    """Remove a gateway and its network."""
    if (present := await engine.inspect(name)) is not None and OWNER in present.labels:
        await engine.remove(present.id)
    with suppress(MeshdError):
        await engine.attempt("DELETE", f"/networks/{quote(_public_network(name))}")


@attrs.define(eq=False)
class DockerGateway:
    """The watcher starts ``run``, and calls ``update`` after each change."""

    name: str
    agent: str
    context: ProxyContext
    settings: DockerSettings
    on_change: Callable[[], None]
    problem: str = ""
    _link: ProxyLink = attrs.field(init=False)
    _ipv6_sockets: list[BoundSocket] = attrs.field(factory=list, init=False)
    _ipv6_problem: str = attrs.field(default="", init=False)
    _container: Container | None = attrs.field(default=None, init=False)
    _networks: frozenset[str] | None = attrs.field(default=None, init=False)
    """The networks of the published containers that run. None: no container is published."""
    _joined: frozenset[str] | None = attrs.field(default=None, init=False)
    """The last value of ``_networks`` that its container has followed."""
    _fixed_addresses: Mapping[str, frozenset[str]] = attrs.field(factory=dict, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    def __attrs_post_init__(self) -> None:
        self._link = ProxyLink(self.context)

    @property
    def tunnel_container(self) -> Container | None:
        """Its container, if it runs and takes tunnels."""
        return self._container if self.settings.tunnel_address else None

    @property
    def is_settled(self) -> bool:
        """Whether it serves in all its networks, is not needed, or has a problem that the report names."""
        if self._networks is None or self.problem:
            return True
        return self._container is not None and self._link.is_serving and self._joined == self._networks

    def avoid(self, addresses: Mapping[str, frozenset[str]]) -> None:
        """Leave these addresses of each network to the containers that ask for them."""
        if addresses != self._fixed_addresses:
            self._fixed_addresses = addresses
            self._changed.set()

    def update(
        self,
        containers: Iterable[CapturedContainer],
        bridges: Collection[str] = (),
        services: Collection[str] = (),
        *,
        is_needed: bool,
    ) -> None:
        """Follow the captured containers.

        Args:
            containers: All of them.
            bridges: The names of the networks that are bridges.
            services: As in ``GatewayRoutes``.
            is_needed: Whether a host is published, even if its container does not run now.
        """
        captured = list(containers)
        tunnels = self.settings.tunnel_address
        called = (each for each in captured if tunnels or _is_called(each.workload, services))
        published = (each.container.networks for each in called if not each.has_exited)
        # In a macvlan network, the gateway takes an address of the LAN.
        needed = (name for each in published for name in each.keys() & bridges or each)
        networks = frozenset(needed) if is_needed else None
        if networks != self._networks:
            self._networks = networks
            self._changed.set()
        if self._container is not None:
            peers = tuple(each.as_peer(self._container) for each in captured)
            self._link.publish(ContainerState(peers=peers, gateway_hosts=((tunnels, "127.0.0.1"),) if tunnels else ()))

    def refresh(self) -> None:
        """Compare the gateway with the engine again."""
        self._changed.set()

    async def run(self) -> None:
        """Keep the gateway running while it is needed. Cancellation: the gateway continues."""
        backoff = RestartBackoff()
        while True:
            started, self._changed = trio.current_time(), trio.Event()
            try:
                if self._networks is None:
                    await remove_gateway(self.context.engine, self.name)
                    self.problem = ""
                    await self._changed.wait()
                    continue
                await self._serve(await self._start())
            except (MeshdError, OSError) as error:
                self.problem = f"the gateway is not running: {error}"
            finally:
                while self._ipv6_sockets:
                    self._ipv6_sockets.pop().sock.close()
            self._container = None
            self.on_change()
            await trio.sleep(min(backoff.record_exit(trio.current_time() - started), MAX_RETRY_DELAY))

    async def _start(self) -> Container:
        engine, settings = self.context.engine, self.settings
        path = f"/networks/{quote(_public_network(self.name))}"
        if await engine.attempt("GET", path) is None:
            await engine.request("POST", "/networks/create", {"Name": _public_network(self.name)})
        host = published_host(await engine.request("GET", path))
        ports = dict(zip(GATEWAY_PORTS.values(), (settings.http_port, settings.https_port), strict=True))
        ipv6_ports = ports if is_wildcard_host(host) else {}
        owner = f"{self.context.image} {host} {settings.http_port} {settings.https_port}"
        variables = proxies.setting_variables(is_gateway=True)
        owner = " ".join(filter(None, (owner, *self.context.mounts, settings.tunnel_address, *variables)))
        present = await engine.inspect_running(self.name)
        if present is not None and present.labels.get(OWNER) == owner:
            # It usually has these ports already, but an earlier agent may have ended before it sent them.
            self._bind_ipv6(ipv6_ports)
            return present
        plan = ProxyPlan(
            is_gateway=True,
            hostname=self.name,
            namespace=GATEWAY_NAMESPACE,
            service=NAME,
            service_account=NAME,
            labels=(("istio", "ingressgateway"), DOCKER_GATEWAY),
            public_ports=tuple((port, ports[inner]) for port, inner in GATEWAY_PORTS.items() if ports[inner]),
            tunnel_address=settings.tunnel_address,
        )
        bindings = {f"{port}/tcp": [{"HostIp": host, "HostPort": str(public)}] for port, public in ports.items()}
        if settings.tunnel_address:
            binding = {"HostIp": settings.tunnel_address, "HostPort": str(GATEWAY_TUNNEL_PORT)}
            bindings[f"{GATEWAY_TUNNEL_PORT}/tcp"] = [binding]
        additions = {
            "Labels": {OWNER: owner, AGENT_LABEL: self.agent},
            "ExposedPorts": {each: {} for each in bindings},
            "HostConfig": {"NetworkMode": _public_network(self.name), "PortBindings": bindings},
        }
        identifier = await proxies.create_proxy(self.context, self.name, plan, additions)
        await engine.request("POST", f"/containers/{identifier}/start")
        self._ipv6_problem = self._bind_ipv6(ipv6_ports)
        return await self._inspect(identifier)

    def _bind_ipv6(self, ports: dict[int, int]) -> str:
        """Bind the public port for each port of the gateway. Returns the problem, or ""."""
        problem = ""
        for gateway_port, public_port in ports.items():
            try:
                self._ipv6_sockets.append(bind_ipv6(public_port, gateway_port))
            except OSError as error:
                if error.errno != errno.EAFNOSUPPORT:
                    hint = "give the agent NET_BIND_SERVICE" if error.errno == errno.EACCES else "free the port"
                    problem = (
                        f"the gateway has no IPv6 at port {public_port} ({error.strerror}): "
                        f"{hint}, and run `docker stop {self.name}`"
                    )
        return problem

    async def _inspect(self, identifier: str) -> Container:
        if (container := await self.context.engine.inspect_running(identifier)) is None:
            raise MeshdError("its container has ended")
        return container

    async def _serve(self, container: Container) -> None:
        """Return when the gateway has ended, has a problem, or is no longer needed."""

        async def wait_exit() -> None:
            with suppress(MeshdError):
                code = await proxies.wait_exit(self.context.engine, container.id)
                if self._networks is not None:
                    self.problem = f"the gateway exited with code {code}, and is restarting"
            nursery.cancel_scope.cancel()

        self.context.keep_log(container.id, self.name, f"{NAME}.{GATEWAY_NAMESPACE}")
        self._link = ProxyLink(self.context, self.on_change, self._ipv6_sockets)
        async with trio.open_nursery() as nursery:
            try:
                await nursery.start(self._link.serve, container)
                nursery.start_soon(wait_exit)
                while (networks := self._networks) is not None:
                    self._changed = trio.Event()
                    await self._connect(container.id, networks)
                    await self._changed.wait()
                # It unregisters, or `meshd check` would report it as lost.
                self._container = None
                self._link.publish(ContainerState(has_ended=True))
                await trio.sleep(STOP_TIMEOUT)
            except (MeshdError, OSError) as error:
                self.problem = f"the gateway cannot reach its services: {error}"
            nursery.cancel_scope.cancel()

    async def _connect(self, identifier: str, wanted: frozenset[str]) -> None:
        """The gateway is only in the networks that it needs. Docker cannot remove a network that it still uses."""
        present = dict((await self._inspect(identifier)).networks)
        present.pop(_public_network(self.name), None)
        fixed = self._fixed_addresses
        kept = {name for name in wanted & present.keys() if set(present[name]).isdisjoint(fixed.get(name, ()))}
        for name in sorted(present.keys() - kept):
            await self.context.engine.attempt("POST", f"/networks/{quote(name)}/disconnect", {"Container": identifier})
        problem = self._ipv6_problem
        for name in sorted(wanted - kept):
            try:
                await self._join(identifier, name)
            except MeshdError as error:
                # The other projects stay published, and the next full pass tries it again.
                problem = f"the gateway cannot join the network {name}: {error}"
        self._container, self.problem = await self._inspect(identifier), problem
        self._joined = wanted
        self.on_change()

    async def _join(self, identifier: str, name: str) -> None:
        engine, path = self.context.engine, f"/networks/{quote(name)}"
        network = await engine.attempt("GET", path)
        for addresses in address_choices(network, self._fixed_addresses.get(name, ())) if network else ():
            # A network with IPv6 would otherwise take over the published ports. Docker before 28 ignores the priority.
            settings = {"GwPriority": -1, "IPAMConfig": addresses or None}
            try:
                await engine.attempt("POST", f"{path}/connect", {"Container": identifier, "EndpointConfig": settings})
            except EngineError:
                if not addresses:
                    raise
            else:
                return
