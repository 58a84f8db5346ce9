"""Reports the outbound ports at which Envoy drops what clients have sent. Pure.

While Envoy detects the protocol of a connection, it discards the data of a client that has already closed. Only Envoy
can change that. HTTP clients wait for their response, so a port that has served a request is not reported.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.net.address import Address
from meshd.protocol.snapshot.chains import is_any_address
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.units import HOURS

STATISTICS: Final = "^listener[.].*[.](downstream_listener_filter_remote_close|downstream_rq_completed)$"
REPORT_TIME: Final = 1 * HOURS
"""How long the last lost connection is reported."""
_COUNTER: Final = re.compile(r"listener\.(.+?_\d+)\.(?:.*\.)?downstream_(listener_filter_remote_close|rq_completed)")


@attrs.define(eq=False)
class LostMessages:
    """Follows Envoy's ``STATISTICS``."""

    _closed: dict[str, int] = attrs.field(factory=dict, init=False)
    _lost_at: dict[str, float] = attrs.field(factory=dict, init=False)
    """Both are by the address in the names of the statistics."""

    def observe(self, now: float, stats: Mapping[str, int]) -> None:
        """``stats`` is empty if Envoy has not responded."""
        for name, count in stats.items():
            match = _COUNTER.fullmatch(name)
            if match is not None and match[2] != "rq_completed":
                if count > self._closed.get(match[1], 0):
                    self._lost_at[match[1]] = now
                self._closed[match[1]] = count
        with_requests = {
            match[1]
            for name, count in stats.items()
            if count and (match := _COUNTER.fullmatch(name)) and match[2] == "rq_completed"
        }
        recent = {address: at for address, at in self._lost_at.items() if now < at + REPORT_TIME}
        self._lost_at = {address: at for address, at in recent.items() if address not in with_requests}

    @property
    def has_losses(self) -> bool:
        """Whether ``differences`` can have a result."""
        return bool(self._lost_at)

    def differences(self, listeners: Iterable[Listener], bound: Mapping[str, Address]) -> Iterator[Difference]:
        """The report. ``listeners`` are those of Envoy, and ``bound`` has the addresses of those with a socket."""
        for listener in listeners:
            address = bound.get(listener.name) or Address(listener.host, listener.port)
            if listener.direction is not Direction.OUTBOUND or self._lost_at.keys().isdisjoint(_names_of(address)):
                continue
            if destination := _undeclared_destination(listener):
                problem = (
                    f"a client of {destination} closed its connection while Envoy detected the protocol, "
                    "so Envoy dropped what it had sent"
                )
                yield Difference(problem, "declare the port as tcp, in its service or with --protocol")


def _names_of(address: Address) -> list[str]:
    """The address in the names of statistics."""
    hosts = ("0.0.0.0", "::") if not address.host or is_any_address(address.host) else (address.host,)  # noqa: S104
    return [f"[{host.replace(':', '_')}]_{address.port}" if ":" in host else f"{host}_{address.port}" for host in hosts]


def _undeclared_destination(listener: Listener) -> str:
    """The service or port of a listener that detects HTTP; "" if its protocol is declared."""
    if all(chain.http is None for chain in listener.every_chain):
        return ""
    for chain in listener.every_chain:
        if chain.tcp is not None and chain.tcp.leads_to_services and chain.tcp.clusters:
            name = parse_cluster_name(chain.tcp.clusters[0][0])
            return f"port {listener.port}" if name is None else f"{name.host}:{name.port}"
    return ""
