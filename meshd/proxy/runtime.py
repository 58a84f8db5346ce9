"""What requests and connections use besides their configuration: the clock, timers, limits and shared state.

Each engine has one ``Runtime``, which stays the same when the configuration changes.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC, datetime

import attrs

from meshd.net.abc import Resolver
from meshd.net.address import WILDCARD_HOSTS, Address
from meshd.net.tcp import Pipes
from meshd.net.timers import Timers
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.http.headers import RequestIds
from meshd.proxy.http.logins import Logins
from meshd.proxy.limits import ProxyLimits
from meshd.proxy.metrics import ProxyCounters
from meshd.proxy.overload import OverloadState
from meshd.request.exchange import ConnectionInfo, Exchange, SpoolSpace, Subrequest, SubrequestResult

_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


class DateLine:
    """The ``date`` header for responses that have none, rendered once a second.

    RFC 9110 section 6.6.1 requires it from servers and from proxies; Envoy adds it too.
    """

    __slots__ = ("_line", "_second", "_wall_clock")

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self._wall_clock = wall_clock
        self._second = -1
        self._line = b""

    def now(self) -> bytes:
        """The header line, without its end."""
        second = int(self._wall_clock())
        if second != self._second:
            self._second = second
            self._line = b"date: %b" % http_date(second)
        return self._line


def http_date(second: int) -> bytes:
    """A time such as ``Sun, 06 Nov 1994 08:49:37 GMT``. ``strftime`` would use the names of the locale."""
    moment = datetime.fromtimestamp(second, UTC)
    day = _DAYS[moment.weekday()]
    month = _MONTHS[moment.month - 1]
    return f"{day}, {moment.day:02} {month} {moment.year:04} {moment:%H:%M:%S} GMT".encode()


class ListenAddresses:
    """The addresses on which this proxy listens. Only ``Acceptors`` changes them."""

    def __init__(self) -> None:
        self._addresses: frozenset[Address] = frozenset()

    def replace(self, addresses: Iterable[Address]) -> None:
        self._addresses = frozenset(addresses)

    def is_own(self, address: Address) -> bool:
        """Whether a connection to this address would return to this proxy."""
        hosts = {own.host for own in self._addresses if own.port == address.port}
        is_loopback = address.host.startswith("127.") or address.host == "::1"
        return address.host in hosts or (is_loopback and not hosts.isdisjoint(WILDCARD_HOSTS))


@attrs.define(eq=False, kw_only=True, on_setattr=attrs.setters.NO_OP)
class Runtime:
    """Created by the engine from its ``EngineDependencies``. Each exchange has it beside its configuration."""

    now: Callable[[], float]
    """The time on Trio's clock."""
    timers: Timers
    rng: random.Random
    limits: ProxyLimits
    """The only field that the engine changes."""
    pipes: Pipes
    resolver: Resolver
    counters: ProxyCounters
    request_ids: RequestIds
    date: DateLine
    overload: OverloadState
    logins: Logins
    """The private upstream connections of clients."""
    listen_addresses: ListenAddresses
    read_secret: Callable[[str], str]
    """The current text of a secret of the snapshot; "" if it is missing."""

    # These implement methods of ``Exchange``. Their modules import the exchange, so it cannot import them.
    start_task: Callable[[Callable[[], Awaitable[None]]], None]
    hold_body: Callable[[Exchange, int, bool], Awaitable[bytes | None]]
    measure_body: Callable[[Exchange, SpoolSpace], Awaitable[None]]
    run_subrequest: Callable[[Runtime, CompiledSnapshot, ConnectionInfo, Subrequest], Awaitable[SubrequestResult]]

    def send_subrequest(
        self, config: CompiledSnapshot, connection: ConnectionInfo, subrequest: Subrequest
    ) -> Awaitable[SubrequestResult]:
        """Send the request of a filter to a cluster of this configuration, on behalf of a client's connection."""
        return self.run_subrequest(self, config, connection, subrequest)
