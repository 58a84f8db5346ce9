"""Follows the TCP connections that Envoy's policies deny, so that ``meshd check`` names their callers.

Envoy does not tell which rule has decided, so meshd's own filter decides again about each denied caller.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

import attrs

from meshd.envoy import stats
from meshd.net.address import Address
from meshd.policy.authz.filter import ConnectionAuthorization
from meshd.protocol.snapshot.filters import Authorization, FilterSpec
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.downstream.callers import RefusedCallers
from meshd.request.exchange import ConnectionInfo, Denial, namespace_of

_TAGS: Final = ",".join(f'{tag}="([^"]*)"' for tag in (*stats.DENIAL_TAGS, "port"))
_LINE: Final = re.compile(rf"envoy_{stats.PREFIX}_{stats.DENIED_CONNECTIONS}\{{{_TAGS}\}} (\d+)")
_OTHER_DENIAL: Final = Denial("access_list_denied", "denied by an AccessList or another policy")


class _Series(NamedTuple):
    """The tags of ``denial_logger``."""

    identity: str
    peer: str
    local: str
    server_name: str
    port: str

    @property
    def connection(self) -> ConnectionInfo:
        principal = self.identity.removeprefix("spiffe://")
        port = int(self.port) if self.port.isdecimal() else 0
        peer, local = Address(self.peer, 0), Address(self.local, port)
        server_name = "" if self.server_name == "-" else self.server_name
        return ConnectionInfo(
            Direction.INBOUND, peer, local, port, principal, namespace_of(principal), server_name, tls=True, mtls=True
        )


@attrs.define(eq=False)
class DeniedConnections:
    """Created by ``EnvoyDataPlane``."""

    _callers: RefusedCallers
    _counts: Mapping[_Series, int] = attrs.field(factory=dict, init=False)
    _filters: list[FilterSpec] = attrs.field(factory=list, init=False)
    """Those of all TCP chains that receive connections."""

    def adopt(self, snapshot: Snapshot) -> None:
        """Envoy gets this configuration."""
        listeners = (each for each in snapshot.listeners if each.direction is not Direction.OUTBOUND)
        filters = [spec for each in listeners for chain in each.chains if chain.tcp for spec in chain.filters]
        if filters != self._filters:
            self._filters = filters
            self._callers.forget_denied()

    def read(self, page: str) -> None:
        """Count the denials since the last page of Envoy's metrics."""
        before, self._counts = self._counts, dict(_counts_in(page))
        for series, count in self._counts.items():
            earlier = before.get(series, 0)
            # A new Envoy begins at zero.
            increase = count - earlier if count >= earlier else count
            if increase and (denial := self._find_denial(series.connection)) is not None:
                self._callers.add_denied(series.connection, denial, increase)

    def _find_denial(self, connection: ConnectionInfo) -> Denial | None:
        """None if the policies have changed since, and now allow the connection."""
        policies = next((spec for spec in self._filters if isinstance(spec, Authorization)), None)
        if policies is not None and (denial := ConnectionAuthorization(policies).accept(connection)) is not None:
            return denial
        return None if all(isinstance(spec, Authorization) for spec in self._filters) else _OTHER_DENIAL


def _counts_in(page: str) -> Iterator[tuple[_Series, int]]:
    for *tags, count in _LINE.findall(page):
        yield _Series(*tags), int(count)
