"""The network of a proxy in a container. It translates between the addresses of Docker and those of the mesh.

* A connection to the address of a container uses the listener of its service, and reaches that container
  (``proxy/upstream/instances.py``).
* Docker's name server knows a new container before the agent does. A connection to an unknown address of a Docker
  network therefore waits, and one to a labelled container is never passed through in plain text.
* A container has an address in each of its networks, but registers only one. The proxy uses the address in a network
  that both have. Without such a network the connection fails, as it does without the mesh.
* Other machines connect to one port of the machine for each container. It accepts only mutual TLS, because Docker would
  not have published the ports of the application.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.caches import put_or_reset
from meshd.errors import ConfigError, ConnectionLost, Denied
from meshd.features.docker.capture.messages import (
    GATEWAY_TUNNEL_PORT,
    INBOUND_PORT,
    OUTBOUND_PORT,
    PROXY_PORTS,
    TUNNEL_PORT,
    ContainerState,
    Peer,
)
from meshd.features.docker.programs.connections import ENDED, PeerConnections
from meshd.features.docker.programs.names import (
    ContainerNames,
    container_addresses,
    has_destination,
    registered_address,
)
from meshd.features.docker.programs.replacements import Replacements
from meshd.net.abc import Connection, Listener
from meshd.net.address import Address, is_ip_literal
from meshd.net.network import SocketListener, SocketNetwork
from meshd.net.owners import Contained, Owner, run_job, run_owned
from meshd.net.sniffing import inspect
from meshd.net.tcp import SocketConnection
from meshd.protocol.messages.docker import service_address
from meshd.protocol.snapshot.instances import local_server_name
from meshd.protocol.snapshot.names import MESH_ALPN, outbound_cluster
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.dns.records import Names
from meshd.proxy.upstream.instances import DirectAddress, Instance, InstanceDestination, OutsideDestination
from meshd.units import SECONDS

if TYPE_CHECKING:
    from meshd.features.docker.programs.local import LocalCalls

PEER_TIMEOUT: Final = 15 * SECONDS
"""How long a connection waits for the sidecar of a new container."""
NEW_PORT_TIMEOUT: Final = 2 * SECONDS
"""How long a connection waits until the agent has found a new port. Only ports of the service have protocol detection."""
MAX_CACHED_PORTS: Final = 1024
POLL_INTERVAL: Final = 0.02 * SECONDS
HELLO_TIMEOUT: Final = 5 * SECONDS
MAX_WAITING_CONNECTIONS: Final = 1024
"""For each listening socket. Further connections wait in the kernel."""
_SERVER_NAME: Final = re.compile(r"outbound_\.([0-9]{1,5})_\.")
"""Source: Istio's ``outbound_.PORT_.SUBSET_.HOST``."""

Prepare = Callable[[SocketConnection], Awaitable[bool]]
"""Sets the destination of a new connection. It returns False to refuse the connection."""


@attrs.frozen
class PeerIndex:
    """The peers of a ``ContainerState``, by address."""

    by_service: dict[str, list[Peer]] = attrs.field(factory=dict)
    """All containers of a service, by its virtual address."""
    by_address: dict[str, Peer] = attrs.field(factory=dict)
    by_registration: dict[tuple[str, int], Peer] = attrs.field(factory=dict)

    @classmethod
    def of(cls, peers: Sequence[Peer]) -> PeerIndex:
        """Index the peers."""
        index = cls()
        for peer in peers:
            index.by_service.setdefault(service_address(peer.service), []).append(peer)
            index.by_address.update(dict.fromkeys(peer.addresses, peer))
            # The control plane may not know the new address of the machine yet.
            index.by_registration[peer.own_address, 0] = peer
            index.by_registration[peer.registered_host, peer.tunnel_port] = peer
        return index

    def find_endpoint(self, address: Address) -> Peer | None:
        """The container of an endpoint; None if it is on another machine, or outside of the mesh."""
        return self.by_registration.get((address.host, address.port)) or self.by_registration.get((address.host, 0))

    def route(self, peer: Peer, port: int) -> Address:
        """The address at which this container reaches an endpoint.

        Raises:
            ConnectionLost: it must not use this endpoint. The proxy then tries another one.
        """
        if not peer.addresses:
            raise ConnectionLost("this container has no Docker network in common with that one")
        others = self.by_service[service_address(peer.service)]
        if peer.is_stopping and any(each.ports and each.addresses and not each.is_stopping for each in others):
            raise ConnectionLost("its container is stopping")
        return Address(peer.addresses[0], TUNNEL_PORT if peer.tunnel_port else port)


class PreparingListener:
    """A ``Listener`` for the connections of several sockets. Each connection is prepared in its own task."""

    def __init__(self, sources: Mapping[SocketListener[SocketConnection], Prepare], nursery: trio.Nursery) -> None:
        self._listeners: list[SocketListener[SocketConnection]] = []
        self._nursery = nursery
        self.address = next(iter(sources)).address
        self._sender, self._receiver = trio.open_memory_channel[SocketConnection](0)
        for listener, prepare in sources.items():
            self.add(listener, prepare)

    def add(self, listener: SocketListener[SocketConnection], prepare: Prepare) -> None:
        """Also accept the connections of this socket, until it is closed."""
        self._listeners.append(listener)
        self._nursery.start_soon(run_job, self._accept_from, listener, prepare, self._nursery)

    async def accept(self) -> Connection:
        return await self._receiver.receive()

    def close(self) -> None:
        self._receiver.close()
        for listener in self._listeners:
            listener.close()

    async def _accept_from(
        self, listener: SocketListener[SocketConnection], prepare: Prepare, nursery: trio.Nursery
    ) -> None:
        slots = trio.Semaphore(MAX_WAITING_CONNECTIONS)
        with suppress(trio.ClosedResourceError):
            while True:
                await slots.acquire()
                nursery.start_soon(
                    run_owned, Contained(Owner.CONNECTION), self._deliver, await listener.accept(), prepare, slots
                )

    async def _deliver(self, connection: SocketConnection, prepare: Prepare, slots: trio.Semaphore) -> None:
        delivered = False
        try:
            with suppress(ConnectionLost, trio.BrokenResourceError):
                if await prepare(connection):
                    await self._sender.send(connection)
                    delivered = True
        finally:
            slots.release()
            if not delivered:
                connection.close()


@attrs.define(eq=False)
class ContainerNetwork:
    """A ``Network``. Its listeners run their tasks in ``nursery``."""

    network: SocketNetwork
    nursery: trio.Nursery
    current_config: Callable[[], CompiledSnapshot | None]
    tunnels: tuple[Address, ...] = ()
    local_calls: LocalCalls | None = None
    """None for a proxy that has its own process."""
    _inbound: PreparingListener | None = attrs.field(default=None, init=False)
    _tunnel_listeners: dict[Address, SocketListener[SocketConnection]] = attrs.field(factory=dict, init=False)
    _state: ContainerState = attrs.field(factory=ContainerState, init=False)
    _peers: PeerIndex = attrs.field(factory=PeerIndex, init=False)
    _connections: dict[str, PeerConnections] = attrs.field(factory=dict, init=False)
    """By ``Peer.run``."""
    _replacements: Replacements = attrs.field(factory=Replacements, init=False)
    _subnets: tuple[IPv4Network | IPv6Network, ...] = attrs.field(default=(), init=False)
    _outside_names: frozenset[str] = attrs.field(factory=frozenset, init=False)
    """The names ``SERVICE.PROJECT`` that may mean a real host."""
    _outsiders: set[str] = attrs.field(factory=set, init=False)
    _passed_through: dict[str, PeerConnections] = attrs.field(factory=dict, init=False)
    """The connections for other addresses of the subnets, by address."""
    _instances: dict[Address, Instance] = attrs.field(factory=dict, init=False)
    _addresses_by_service: dict[str, tuple[str, ...]] = attrs.field(factory=dict, init=False)
    """The results of ``_find_containers`` for one version of the snapshot. Many clients resolve a name for each call."""
    _addresses_version: str = attrs.field(default="", init=False)
    _unlisted: dict[Address, str] = attrs.field(factory=dict, init=False)
    """The ports for which a connection has waited without result, with ``Peer.run``."""

    def adopt(self, state: ContainerState) -> None:
        """Use another state from now on."""
        if state.peers != self._state.peers:
            self._renew_tcp_pool()
        self._state, self._peers = state, PeerIndex.of(state.peers)
        if self.local_calls is not None:
            self.local_calls.adopt(state.peers)
        self._close_former_ports()
        self._instances.clear()
        self._addresses_by_service.clear()
        replaced = self._replacements.update(state.peers, trio.current_time())
        self._reconnect({each.service for each in replaced})
        for run in self._connections.keys() - {each.run for each in state.peers}:
            if any(each.run == run for each in replaced):
                self.nursery.start_soon(run_job, self._connections.pop(run).abort_later)
            else:
                self._connections.pop(run).abort()
        self._subnets = tuple(ip_network(each, strict=False) for each in state.subnets)
        self._outsiders = set(state.outsiders)
        self._outside_names = frozenset(each for each in (*state.unrelated_names, *state.docker_names) if "." in each)
        # A labelled container has got the address of an outsider. The agent releases it only after this state.
        for host in self._passed_through.keys() & self._peers.by_address.keys():
            self._passed_through.pop(host).abort()

    def add_tunnel(self, address: Address) -> None:
        """Accept at a new port of the machine, whose socket this process has received."""
        self.tunnels += (address,)
        if self._inbound is not None:
            self._listen_tunnel(self._inbound, address)

    def _listen_tunnel(self, inbound: PreparingListener, address: Address) -> None:
        self._tunnel_listeners[address] = self.network.listen(address)
        inbound.add(self._tunnel_listeners[address], self._prepare_tunnel)

    def _close_former_ports(self) -> None:
        """The machine has another address now, or none. The accepted connections continue."""
        ports, hosts = (TUNNEL_PORT, self._state.tunnel_port), ("", self._state.registered_host)
        for address in () if self._state.tunnel_port is None else list(self._tunnel_listeners):
            if address.port not in ports or address.host not in hosts:
                self._tunnel_listeners.pop(address).close()
                self.tunnels = tuple(each for each in self.tunnels if each != address)

    def _renew_tcp_pool(self) -> None:
        """Let ``connect`` decide about the next TCP connections, because it avoids a container that is stopping."""
        config = self.current_config()
        if config is None or not config.snapshot.reuses_tcp:
            return
        for pool in {each.connector.tcp_pool for each in config.upstreams.values()}:
            if pool is not None:
                pool.renew()

    def _reconnect(self, services: set[str]) -> None:
        """Let ``connect`` decide about the next requests to these services."""
        if services and (config := self.current_config()) is not None:
            for upstream in config.upstreams.values():
                if upstream.cluster.service in services and upstream.can_be_replaced():
                    upstream.reconnect()

    def _awaits_successor(self, virtual_address: str) -> bool:
        """Whether all containers of another service are being replaced. Its name then has the virtual address."""
        peers = self._peers.by_service.get(virtual_address, ())
        are_replaced = all(each.is_replaced and self._state.address not in each.addresses for each in peers)
        return are_replaced and self._replacements.has_service(virtual_address, trio.current_time())

    def _find_replaced(self, host: str) -> Peer | None:
        """See ``Replacements.find_sole``. None if another container has the address by now."""
        replaced, present = self._replacements.find_sole(host, trio.current_time()), self._peers.by_address.get(host)
        if replaced is None or host in self._state.outsiders or self._state.address in replaced.addresses:
            return None
        return replaced if present is None or present.run == replaced.run else None

    def with_local_names(self, names: Names) -> Names:
        """See ``NamingNetwork``."""
        return ContainerNames(names, self._find_containers, self._is_absent)

    def _is_absent(self, name: str, virtual_address: str) -> bool:
        def has_ended(endpoint: Address) -> bool:
            is_running = self._peers.find_endpoint(endpoint) is not None or endpoint.host in self._state.outsiders
            return not is_running and self._is_local(endpoint)

        if name in self._state.docker_names:
            return True
        config = self.current_config()
        with suppress(Denied, ConfigError):
            if config is not None and name in self._outside_names:
                return not has_destination(config, name, virtual_address, self._is_local)
            if config is not None and "." not in name and virtual_address not in self._peers.by_service:
                return not (
                    self._awaits_successor(virtual_address) or has_destination(config, name, virtual_address, has_ended)
                )
        return False

    def _find_containers(self, virtual_address: str) -> tuple[str, ...]:
        config, peers = self.current_config(), self._peers.by_service.get(virtual_address)
        if config is None or peers is None or self._awaits_successor(virtual_address):
            return ()
        if config.snapshot.version != self._addresses_version:
            self._addresses_by_service, self._addresses_version = {}, config.snapshot.version
        if virtual_address not in self._addresses_by_service:
            # A listener that cannot be loaded refuses the connections to the virtual address, with the reason.
            with suppress(Denied):
                self._addresses_by_service[virtual_address] = container_addresses(
                    config, peers, self._state.address, self._is_local
                )
        return self._addresses_by_service.get(virtual_address, ())

    def _is_local(self, endpoint: Address) -> bool:
        if self._peers.find_endpoint(endpoint) is not None:
            return True
        # The control plane may still list a container that has ended.
        is_tunnel = endpoint.host == self._state.registered_host and endpoint.port not in PROXY_PORTS
        return is_tunnel or (is_ip_literal(endpoint.host) and self._is_in_subnet(endpoint.host))

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        if isinstance(address, DirectAddress):
            if (peer := self._peers.by_address.get(address.host)) is None:
                raise ConnectionLost(ENDED)
            return await self._connect_peer(peer, address)
        # Only the connections to the application have a source.
        if not source and (peer := self._peers.find_endpoint(address)) is not None:
            if self._replacements.is_paused(peer, trio.current_time()):
                raise ConnectionLost("its container is being replaced")
            return await self._connect_peer(peer, self._peers.route(peer, address.port))
        if address.port == GATEWAY_TUNNEL_PORT and (host := dict(self._state.gateway_hosts).get(address.host)):
            return await self.network.connect(Address(host, address.port))
        if not source and self._find_replaced(address.host) is not None:
            raise ConnectionLost(ENDED)
        if not source and (passed := self._passed_through.get(address.host)) is not None:
            return await passed.connect(self.network.connect, address)
        return await self.network.connect(address, source=source)

    async def _connect_peer(self, peer: Peer, route: Address) -> SocketConnection:
        dial = self.network.connect if self.local_calls is None else partial(self.local_calls.connect, peer)
        return await self._connections.setdefault(peer.run, PeerConnections()).connect(dial, route)

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        listener = self.network.listen(address, backlog=backlog)
        if address.port == OUTBOUND_PORT:
            return PreparingListener({listener: self._prepare_outbound}, self.nursery)
        if address.port == INBOUND_PORT and self.tunnels:
            self._inbound = PreparingListener({listener: accept_unchanged}, self.nursery)
            for each in self.tunnels:
                self._listen_tunnel(self._inbound, each)
            return self._inbound
        return listener

    async def _prepare_outbound(self, connection: SocketConnection) -> bool:
        wanted = connection.original_destination()
        if wanted is None:
            return True
        if (replaced := self._find_replaced(wanted.host)) is not None:
            if wanted.port in replaced.service_ports:
                wanted = connection.destination = Address(service_address(replaced.service), wanted.port)
            elif wanted.host not in self._peers.by_address:
                return False
        started = trio.current_time()
        while (limit := self._wait_limit(wanted)) > trio.current_time() - started:  # noqa: ASYNC110 - two sources
            await trio.sleep(POLL_INTERVAL)
        if (peer := self._peers.by_address.get(wanted.host)) is not None:
            if limit:
                put_or_reset(self._unlisted, wanted, peer.run, MAX_CACHED_PORTS)
            if wanted.port not in peer.excluded_ports and wanted.port not in PROXY_PORTS:
                host = self._find_service(peer.service, wanted.port) or wanted.host
                connection.destination = InstanceDestination(host, wanted.port, self._instance(peer, wanted))
        elif peers := self._peers.by_service.get(wanted.host):
            if found := self._find_service(peers[0].service, wanted.port):
                connection.destination = Address(found, wanted.port)
        else:
            self._prepare_outside(connection, wanted)
        return True

    def _prepare_outside(self, connection: SocketConnection, wanted: Address) -> None:
        if self._outside_names and wanted.port not in PROXY_PORTS and not ip_address(wanted.host).is_reserved:
            connection.destination = OutsideDestination(wanted.host, wanted.port, self._outside_names)
        if self._is_in_subnet(wanted.host):
            # Not every address belongs to a container. Further connections to it need not wait.
            self._outsiders.add(wanted.host)
            self._passed_through.setdefault(wanted.host, PeerConnections()).add(connection)

    def _instance(self, peer: Peer, wanted: Address) -> Instance:
        if wanted not in self._instances:
            config = self.current_config()
            assert config is not None, "only a configuration has listeners"
            instance = Instance(
                service=peer.service,
                identity=f"{config.snapshot.telemetry.node.principal.partition('/ns/')[0]}/{peer.account}",
                names=frozenset((*peer.names, *peer.addresses)),
                # Clients prefer IPv6, but many applications listen only at IPv4.
                address=Address(peer.addresses[0], wanted.port) if ":" in wanted.host else wanted,
                registered=registered_address(peer, wanted.port),
                is_stopping=peer.is_stopping,
                accepts_mtls=peer.inbound.accepts_mtls(wanted.port),
            )
            put_or_reset(self._instances, wanted, instance, MAX_CACHED_PORTS)
        return self._instances[wanted]

    def _find_service(self, host: str, port: int) -> str:
        """The virtual address of a service; "" while the port has no endpoint."""
        config = self.current_config()
        upstream = config.upstream(outbound_cluster(port, "", host)) if config is not None else None
        if config is None or upstream is None or not upstream.hosts:
            return ""
        return next(iter(upstream.cluster.addresses or config.names().find(host) or ()), "")

    def _wait_limit(self, wanted: Address) -> float:
        """How long a connection may wait until the agent or the control plane tells more about its destination."""
        peer = self._peers.by_address.get(wanted.host)
        peers = self._peers.by_service.get(wanted.host) if peer is None else [peer]
        if peers is None:
            return PEER_TIMEOUT if wanted.host not in self._outsiders and self._is_in_subnet(wanted.host) else 0
        if peer is not None and not peer.has_sidecar and wanted.port not in peer.excluded_ports:
            return PEER_TIMEOUT
        if peer is not None and (not peer.may_serve(wanted.port) or self._unlisted.get(wanted) == peer.run):
            return 0
        running = [each for each in peers if not each.is_stopping]
        if not running or self._find_service(peers[0].service, wanted.port):
            return 0
        if any(each.is_starting or wanted.port in each.ports for each in running):
            return PEER_TIMEOUT
        return 0 if peer is None else NEW_PORT_TIMEOUT

    def _is_in_subnet(self, host: str) -> bool:
        address = ip_address(host)
        return any(address in each for each in self._subnets)

    async def _prepare_tunnel(self, connection: SocketConnection) -> bool:
        with trio.move_on_after(HELLO_TIMEOUT):
            hello = await inspect(connection, tls=True, http=False)
            port = tunnel_destination(hello.server_name, hello.application_protocols, self._state)
            connection.destination = Address(self._state.address, port)
            return port > 0
        return False


async def accept_unchanged(_connection: SocketConnection) -> bool:
    """A ``Prepare`` that keeps the destination."""
    return True


def tunnel_destination(server_name: str, protocols: Sequence[str], state: ContainerState) -> int:
    """The port of the application for a ClientHello; 0 if the client is no proxy of a mesh."""
    named = _SERVER_NAME.match(local_server_name(server_name))
    ports = [each.number for each in state.ports]
    # With these protocols, the sidecar ends TLS itself and requires a certificate. Other TLS may reach the application.
    if named is None or not ports or set(protocols).isdisjoint(MESH_ALPN):
        return 0
    # A Service of the user may have another port than the application.
    return int(named[1]) if int(named[1]) in ports else ports[0]
