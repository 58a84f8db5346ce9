"""The sidecar's DNS proxy: its sockets, and the service names that it resolves."""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Protocol, runtime_checkable

import attrs
import trio

from meshd.app.process.runtime import ProcessDependencies, bind_problem, listen
from meshd.app.proxy.ipv6 import listen_at_ipv6_loopback
from meshd.app.settings import SidecarSettings
from meshd.errors import StartError
from meshd.net.abc import Listener
from meshd.net.address import Address, is_ip_literal, is_loopback, is_wildcard_host
from meshd.net.dns.client import PORT, ResolvConf, read_resolv_conf
from meshd.net.handover import BoundSocket
from meshd.net.namespace import has_route, open_socket
from meshd.protocol.snapshot.addresses import VIRTUAL_PREFIX, to_virtual_ipv6
from meshd.proxy.dns.leases import AddressLeases
from meshd.proxy.dns.records import Names
from meshd.proxy.dns.server import DnsServer
from meshd.proxy.engine import Engine

logger = logging.getLogger(__name__)


@attrs.frozen
class Ipv6Names:
    """Names whose virtual addresses have an IPv6 form where the machine needs it. Routes can change, so each query asks."""

    names: Names
    has_route: Callable[[str], bool]
    prefers_ipv6: bool = False
    """Whether the IPv6 form is also wanted beside a working IPv4 address."""
    is_shared: bool = False
    """Whether other machines can ask too, whose routes are unknown."""

    def find(self, name: str) -> tuple[str, ...] | None:
        found = self.names.find(name)
        if found is None:
            return None
        return tuple(form for address in found for form in self._forms(address))

    def _forms(self, address: str) -> tuple[str, ...]:
        if not address.startswith(VIRTUAL_PREFIX):
            return (address,)
        ipv6 = to_virtual_ipv6(address)
        needs_ipv6 = not self.has_route(address) and self.has_route(ipv6)
        if needs_ipv6 and not self.is_shared:
            return (ipv6,)
        if needs_ipv6 or self.prefers_ipv6:
            return (address, ipv6)
        return (address,)

    def owner(self, address: str) -> str:
        return self.names.owner(address)


@runtime_checkable
class NamingNetwork(Protocol):
    """A ``Network`` in which some names of the mesh have other addresses."""

    def with_local_names(self, names: Names) -> Names: ...


def open_dns(
    settings: SidecarSettings, leases: AddressLeases, deps: ProcessDependencies, engine: Engine
) -> tuple[Callable[[], Awaitable[None]], ...]:
    """Bind UDP and TCP at one port. Returns the server.

    Raises:
        StartError: the address is not available.
    """
    assert settings.dns is not None
    listener = listen(deps, settings.dns, "dns")
    assert listener is not None
    is_shared = not is_loopback(listener.address.host)
    if is_shared:
        logger.warning("--dns %s also answers other machines (use 127.0.0.1 for only this one)", listener.address)

    addresses = [listener.address]

    def read_resolv() -> ResolvConf:
        return other_name_servers(read_resolv_conf(hostname=deps.hostname), addresses)

    outbound = settings.outbound.address
    accepts_ipv6 = settings.captured or (outbound is not None and outbound.host in {"", "::"})
    prefers_ipv6 = settings.advertise is not None and ":" in settings.advertise.host
    network = deps.network if isinstance(deps.network, NamingNetwork) else None

    def current_names() -> Names | None:
        current = None if engine.config is None else leases.recording(engine.config.names())
        if network is not None and current is not None:
            current = network.with_local_names(current)
        if accepts_ipv6 and current is not None:
            current = Ipv6Names(current, has_route, prefers_ipv6=prefers_ipv6, is_shared=is_shared)
        return current

    server = DnsServer(
        deps.network,
        read_resolv,
        current_names,
        rng=deps.rng,
        registry=engine.deps.registry,
        limits=engine.deps.dns_limits,
    )
    engine.deps.limit_watchers.append(lambda: server.set_limits(engine.deps.dns_limits))
    tasks = _serve_at(listener, server, deps)
    try:
        # The capture redirects the queries for a name server with an IPv6 address to ::1.
        if (ipv6 := listen_at_ipv6_loopback(deps, listener.address, "dns")) is not None:
            tasks += _serve_at(ipv6, server, deps)
            addresses.append(ipv6.address)
    except StartError as error:
        if settings.captured:
            raise
        logger.warning("captured DNS queries over IPv6 do not reach this sidecar: %s", error)
    if not read_resolv().servers:
        logger.warning("/etc/resolv.conf has no other name server: only names in the mesh can be resolved")
    logger.info("answering DNS queries", extra={"dns": str(listener.address)})
    return tasks


def _serve_at(
    listener: Listener, server: DnsServer, deps: ProcessDependencies
) -> tuple[Callable[[], Awaitable[None]], ...]:
    """Bind UDP at the address of a listener. Returns the tasks for both protocols."""
    try:
        inherited = deps.resources.take(listener.address, socket.SOCK_DGRAM)
        std_socket = inherited if inherited is not None else _bind(listener.address)
        sock = trio.socket.from_stdlib_socket(std_socket)
    except OSError as error:
        listener.close()
        problem = bind_problem(error, listener.address.port)
        raise StartError(f"--dns {listener.address} (UDP): {problem}") from error
    deps.resources.use(BoundSocket(listener.address, std_socket), server.stop)

    async def serve_udp() -> None:
        if inherited is not None and deps.resources.opening is not None:
            await deps.resources.opening.wait()
        await server.serve_udp(sock)

    return (serve_udp, partial(server.serve_tcp, listener))


def other_name_servers(resolv: ResolvConf, listen_addresses: Iterable[Address]) -> ResolvConf:
    """The machine's name servers, without this one."""
    own = {each.host for each in listen_addresses if each.port == PORT}
    is_wildcard = any(map(is_wildcard_host, own))
    servers = tuple(each for each in resolv.servers if each not in own and not (is_wildcard and is_loopback(each)))
    return attrs.evolve(resolv, servers=servers)


def _bind(address: Address) -> socket.socket:
    host = address.host or ("::" if socket.has_dualstack_ipv6() else "0.0.0.0")  # noqa: S104 - "" asks for it
    if not is_ip_literal(host):
        raise OSError(errno.EADDRNOTAVAIL, "host names are not supported")
    ipv6 = ":" in host
    sock = open_socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_DGRAM)
    try:
        if ipv6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if host == "::" else 1)
        sock.bind((host, address.port))
    except BaseException:
        sock.close()
        raise
    return sock
