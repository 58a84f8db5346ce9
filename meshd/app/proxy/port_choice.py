"""Chooses the address that gets the requests, among those at which an application listens. Pure.

1. The port of the variable ``PORT`` comes first, and then the lowest one. That of a profiler comes last.
2. The port of a debugger never counts.
3. A port that was open beside a better one never counts. During a restart, it may be the only one for a moment.
4. Helper processes listen at ports that the system chooses, often before the server does. Such a port counts only if
   the application has never had another one, and after ``EPHEMERAL_DELAY``.
5. A port that is known not to speak HTTP counts only if the application has never had one that does.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from typing import Final

import attrs

from meshd.net.address import Address, is_loopback
from meshd.units import SECONDS

DEBUGGER_PORTS: Final = frozenset({2345, 5005, 5678, 9229, 9230})
"""Those of Delve, Java, debugpy, Node.js and its first child process."""
PROFILER_PORT: Final = 6060
"""That of Go's ``net/http/pprof``. It speaks HTTP, and is below the usual ports of servers."""
FIRST_EPHEMERAL_PORT: Final = 32768
"""Linux's ``ip_local_port_range`` begins here, and that of macOS is above it."""
EPHEMERAL_DELAY: Final = 3 * SECONDS
_LOOPBACK_OF: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - never bound


class PortProtocol(enum.StrEnum):
    """What a server speaks at a port."""

    HTTP = "http"
    HTTP2 = "http2"
    """Only this version, as for gRPC."""
    TLS = "tls"
    TCP = "tcp"
    UNKNOWN = "unknown"
    """It has not answered yet."""


_HTTP: Final = frozenset({PortProtocol.HTTP, PortProtocol.HTTP2})
_NOT_HTTP: Final = frozenset({PortProtocol.TLS, PortProtocol.TCP})


@attrs.frozen
class PortReport:
    """What the user learns about the ports of an application."""

    address: Address | None
    """The one that gets the requests; None if there has been none for some time."""
    protocol: PortProtocol = PortProtocol.UNKNOWN
    other_ports: tuple[int, ...] = ()

    @property
    def lacks_http(self) -> bool:
        """Whether the address is known to speak another protocol."""
        return self.protocol in _NOT_HTTP


@attrs.frozen
class PortChoice:
    """The choice after a search, and what it has learnt for the next one."""

    preferred: int = 0
    """The value of ``PORT``; 0 without one."""
    address: Address | None = None
    """The address to connect to; None while the application does not listen."""
    secondary: frozenset[int] = frozenset()
    had_fixed_port: bool = False
    ephemeral_since: float | None = None
    """When the application first listened only at ephemeral ports."""
    protocols: Mapping[int, PortProtocol] = attrs.field(factory=dict)

    def with_protocol(self, port: int, protocol: PortProtocol) -> PortChoice:
        """The choice that knows the protocol of a port. If that is not HTTP, the ports beside it count again."""
        secondary = frozenset() if protocol in _NOT_HTTP else self.secondary
        return attrs.evolve(self, protocols={**self.protocols, port: protocol}, secondary=secondary)

    def after(self, listening: Collection[Address], now: float) -> PortChoice:
        """The choice when the application listens at these addresses."""
        listening = self._candidates(listening)
        ports = {address.port for address in listening}
        if self.preferred in ports:
            return self._with_fixed_port(self.preferred, listening)
        ports -= DEBUGGER_PORTS | self.secondary
        if fixed := {port for port in ports if port < FIRST_EPHEMERAL_PORT}:
            return self._with_fixed_port(min(fixed - {PROFILER_PORT} or fixed), listening)
        if not ports or self.had_fixed_port:
            return attrs.evolve(self, address=None)
        if self.ephemeral_since is None:
            return attrs.evolve(self, ephemeral_since=now)
        if now < self.ephemeral_since + EPHEMERAL_DELAY:
            return self
        return attrs.evolve(self, address=_address_at(min(ports), listening))

    def _candidates(self, listening: Collection[Address]) -> Collection[Address]:
        rest = [address for address in listening if self.protocols.get(address.port) not in _NOT_HTTP]
        ports = {address.port for address in rest} - DEBUGGER_PORTS
        has_fixed_port = any(port == self.preferred or port < FIRST_EPHEMERAL_PORT for port in ports)
        return rest if has_fixed_port or not _HTTP.isdisjoint(self.protocols.values()) else listening

    def _with_fixed_port(self, port: int, listening: Collection[Address]) -> PortChoice:
        is_fallback = self.protocols.get(port) in _NOT_HTTP
        others = {address.port for address in listening if address.port != port and not is_fallback}
        address = _address_at(port, listening)
        return attrs.evolve(self, address=address, secondary=self.secondary | others, had_fixed_port=True)


def is_exposed(port: int, listening: Collection[Address]) -> bool:
    """Whether the application listens at a port beyond loopback."""
    return not all(map(is_loopback, _hosts_at(port, listening)))


def _hosts_at(port: int, listening: Collection[Address]) -> list[str]:
    # Java listens for IPv4 with sockets for IPv6.
    return [address.host.removeprefix("::ffff:") for address in listening if address.port == port]


def _address_at(port: int, listening: Collection[Address]) -> Address:
    """The address of this port. IPv4 comes first."""
    hosts = [_LOOPBACK_OF.get(host, host) for host in _hosts_at(port, listening)]
    return Address(min(hosts, key=lambda host: (":" in host, host)), port)
