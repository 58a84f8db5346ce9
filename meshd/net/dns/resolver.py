"""Resolves host names to addresses with the system's resolver, and caches the answers.

``getaddrinfo`` blocks, so each query needs a thread. The number of threads is limited, also for each zone, because
the servers of one zone may be silent. Simultaneous requests for a name share one query. Results are cached for ``ttl`` seconds. When a query fails or takes long, the last valid result
stays in use, so that a failure of DNS does not prevent connections. An address that a client
reports as failed is returned last, so that one hung server of several does not delay every connection.

Clusters with DNS names need the current addresses and their TTL (``NameService``). ``getaddrinfo`` returns no TTL, so
the resolver asks the DNS servers for it separately. The addresses still come from ``getaddrinfo``, because it also
knows names that no server has, and all search domains.
"""

from __future__ import annotations

import math
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from contextvars import copy_context
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

import attrs
import trio

from meshd.caches import put_newest
from meshd.errors import ConnectionLost
from meshd.net.abc import DnsUnavailable
from meshd.net.address import is_ip_literal
from meshd.net.dns.failures import FailedAddresses
from meshd.net.namespace import NAMESPACE, has_route
from meshd.net.owners import Contained, Owner, run_owned
from meshd.units import SECONDS

TTL = 5 * SECONDS
"""Seconds. Envoy's ``dns_refresh_rate``."""
FAILURE_TTL = 1 * SECONDS
"""Seconds for which a failure is cached, so that retries of clients do not each cause a query."""
STALE_WAIT = 0.5 * SECONDS
"""Seconds that clients wait for a new result before they get the expired one (RFC 8767, section 5). The shortest
deadline of a client, that of Redis, is 1 s."""
MISSING_TTL = 60 * SECONDS
"""Seconds for which a name that no longer exists keeps its addresses. Docker removes the name of a restarting container."""
TIMEOUT = 30 * SECONDS
"""Seconds. This must be longer than the limits of the system's resolver: three servers, asked twice, with 5 s each
(resolv.conf(5)). Otherwise a machine whose first server has failed could not resolve any name."""
MAX_ENTRIES = 1024
CONCURRENCY = 64
ZONE_CONCURRENCY = 8
DOMAIN_CONCURRENCY = 24
"""Queries at the same time: in total, for the names with one parent, and for those with the same last two labels."""
SILENCE = 2 * SECONDS
"""Names whose last query failed after this time count as a domain of their own."""
MAX_NAME_LENGTH = 253
"""Maximum length of a name as text (RFC 1035, section 2.3.4)."""

MAX_RESULT_AGE = 1 * SECONDS
"""Seconds for which a result counts as current, because the ports and subsets of one service use the same name."""
MIN_LIFETIME = 0.1 * SECONDS
"""Minimum seconds until the next query when a TTL is just ending."""
HOSTS = Path("/etc/hosts")

LookUp = Callable[[str], tuple[str, ...]]
"""The blocking function that returns the addresses of a name in order of preference. Raises OSError."""
Query = Callable[[str], Awaitable[tuple[str, ...]]]
"""The same without blocking."""
Lifetime = Callable[[str, tuple[str, ...]], Awaitable[float]]
"""Returns for how many seconds the addresses of a name are valid; 0.0 when this is unknown."""

_NO_ADDRESS = frozenset({socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)})
"""Errors which mean that the name has no address."""


def system_look_up(host: str) -> tuple[str, ...]:
    """The result of ``getaddrinfo`` in its order (RFC 6724), without duplicates and unreachable families.

    Clusters use each address as an endpoint, so half of them could otherwise be unreachable.
    """
    infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return routable_addresses(tuple(dict.fromkeys(_with_zone(name) for *_, name in infos)))


def routable_addresses(addresses: tuple[str, ...]) -> tuple[str, ...]:
    """The addresses without those of a family that has no route, unless none has one."""
    first = {":" in address: address for address in reversed(addresses)}
    if len(first) < 2:
        return addresses
    routable = {ipv6 for ipv6, address in first.items() if has_route(address)}
    return tuple(address for address in addresses if (":" in address) in routable) or addresses


async def system_lifetime(name: str, addresses: tuple[str, ...]) -> float:
    """Ask the DNS servers of the machine for the TTL of a name."""
    if name.rpartition(".")[2] == "localhost" or read_hosts_file(name):
        return 0.0
    # Loaded here because only clusters with DNS names need it.
    from meshd.net.dns.client import query_ttl, read_resolv_conf
    from meshd.net.dns.message import Kind

    kinds = dict.fromkeys(Kind.AAAA if ":" in address else Kind.A for address in addresses)
    return await query_ttl(name, kinds, read_resolv_conf())


def read_hosts_file(name: str) -> tuple[str, ...]:
    """The addresses of a name in the hosts file (hosts(5)). The name is in lower case."""
    lines = (line.partition("#")[0].lower().split() for line in NAMESPACE.get().read_file(HOSTS).splitlines())
    return tuple(dict.fromkeys(words[0] for words in lines if name in words[1:] and is_ip_literal(words[0])))


def _with_zone(name: tuple[object, ...]) -> str:
    """An address with its zone, which distinguishes link-local addresses of interfaces (RFC 4007, section 11).

    Names in the local network (``printer.local``) have such addresses.
    """
    host, scope = str(name[0]), name[3] if len(name) == 4 else 0
    return f"{host}%{scope}" if scope and "%" not in host else host


@attrs.define
class _Entry:
    """The cached result for one name. ``query_done`` is set when the current query has ended."""

    addresses: tuple[str, ...] = ()
    problem: str = ""
    missing: bool = False
    """Whether the failure means that the name does not exist or has no address."""
    is_silent: bool = False
    resolved_at: float = -math.inf
    """When the last query ended."""
    found_at: float = -math.inf
    """When the last query with addresses ended."""
    expires: float = -1.0
    wanted_at: float = math.inf
    """When the first client began to wait for the next result."""
    query_done: trio.Event | None = None
    ttl_ends_at: float = 0.0
    """When the TTL from the DNS server ends; 0.0 when it is unknown."""
    ttl_queried_at: float = -math.inf
    """When the TTL was last requested."""
    ttl_lock: trio.Lock = attrs.field(factory=trio.Lock)
    failed: FailedAddresses = attrs.field(factory=FailedAddresses)


class _NoAddress(OSError):
    """The name exists, but has no address."""


class SystemResolver:
    """The system's resolver with a cache (``Resolver``). Created by the process; need not be closed.

    Args:
        ttl: Seconds for which a result is cached.
        timeout: Maximum seconds of one query.
        max_entries: Maximum number of cached names; then the oldest is removed.
        concurrency: Maximum number of simultaneous queries (threads).
        look_up: Resolves a name; tests use their own function.
        query: Takes the place of ``look_up``, and needs no thread.
        lifetime: Returns how long a result is valid.
    """

    def __init__(
        self,
        *,
        ttl: float = TTL,
        timeout: float = TIMEOUT,
        max_entries: int = MAX_ENTRIES,
        concurrency: int = CONCURRENCY,
        look_up: LookUp = system_look_up,
        query: Query | None = None,
        lifetime: Lifetime = system_lifetime,
    ) -> None:
        self._ttl = ttl
        self._timeout = timeout
        self._max_entries = max_entries
        self._look_up = look_up
        self._send_query = query or self._look_up_in_thread
        self._lifetime = lifetime
        self._limiter = trio.CapacityLimiter(concurrency)
        self._slots = trio.Semaphore(concurrency)
        """Limits the tasks of queries, which continue when their clients have left."""
        self._zone_slots = WeakValueDictionary[tuple[str, bool, int], trio.Semaphore]()
        self._entries: dict[str, _Entry] = {}

    async def resolve(self, host: str) -> tuple[str, ...]:
        if is_ip_literal(host):
            return (host,)
        name = _normalize_name(host)
        entry, now = self._entry(name), trio.current_time()
        if now >= entry.expires:
            entry.wanted_at = min(entry.wanted_at, now)
            with trio.move_on_at(entry.wanted_at + STALE_WAIT if entry.addresses else math.inf):
                await self._wait_result(name, entry)
        return self._sorted_addresses(name, entry)

    def report_failure(self, host: str, address: str) -> None:
        entry = self._entries.get(host.lower().rstrip("."))
        if entry is not None:
            entry.failed.add(address, trio.current_time())
            entry.expires = min(entry.expires, entry.resolved_at + MAX_RESULT_AGE)

    async def look_up(self, host: str) -> tuple[str, ...]:
        if is_ip_literal(host):
            return (host,)
        name = _normalize_name(host)
        entry = self._entry(name)
        if trio.current_time() - entry.resolved_at >= MAX_RESULT_AGE:
            await self._wait_result(name, entry)
        if entry.missing:
            return ()
        if entry.problem:
            raise ConnectionLost(entry.problem)
        return entry.addresses

    async def lifetime(self, host: str) -> float:
        if is_ip_literal(host):
            return 0.0
        name = _normalize_name(host)
        entry = self._entry(name)
        async with entry.ttl_lock:
            if trio.current_time() - entry.ttl_queried_at >= MAX_RESULT_AGE:
                ttl = await self._lifetime(name, entry.addresses)
                entry.ttl_queried_at = trio.current_time()
                entry.ttl_ends_at = entry.ttl_queried_at + ttl if ttl else 0.0
        return max(entry.ttl_ends_at - trio.current_time(), MIN_LIFETIME) if entry.ttl_ends_at else 0.0

    def _entry(self, name: str) -> _Entry:
        return self._entries.get(name) or put_newest(self._entries, name, _Entry(), self._max_entries)

    def _sorted_addresses(self, name: str, entry: _Entry) -> tuple[str, ...]:
        if not entry.addresses:
            kind = ConnectionLost if entry.missing else DnsUnavailable
            raise kind(f"cannot resolve {name!r}: {entry.problem}")
        return entry.failed.sort(entry.addresses, trio.current_time())

    async def _wait_result(self, name: str, entry: _Entry) -> None:
        """Wait for the next result of a name.

        Cancellation: a query that has begun continues. Otherwise a client with a short deadline would never get a
        result from a slow server.
        """
        if entry.query_done is None:
            before = entry.query_done, entry.resolved_at
            with ExitStack() as held:
                for slots in self._slots_for(name, entry):
                    try:
                        slots.acquire_nowait()
                    except trio.WouldBlock:
                        await slots.acquire()
                    held.callback(slots.release)
                if (entry.query_done, entry.resolved_at) == before:
                    entry.query_done = trio.Event()
                    held.callback(entry.query_done.set)
                    refresh = partial(self._refresh, name, entry, held.pop_all())
                    contained = Contained(Owner.REQUEST, "DNS")
                    trio.lowlevel.spawn_system_task(run_owned, contained, refresh, context=copy_context())
        if entry.query_done is not None:
            await entry.query_done.wait()

    def _slots_for(self, name: str, entry: _Entry) -> list[trio.Semaphore]:
        """The narrowest limit is first, so that a query holds no wider slot while it waits for its zone."""
        zone = zone_of(name)
        domain = "" if entry.is_silent else domain_of(name)
        keys = (zone, entry.is_silent, ZONE_CONCURRENCY), (domain, entry.is_silent, DOMAIN_CONCURRENCY)
        return [*(self._zone_slots.setdefault(key, trio.Semaphore(key[2])) for key in keys), self._slots]

    async def _refresh(self, name: str, entry: _Entry, held: ExitStack) -> None:
        began = trio.current_time()
        try:
            entry.addresses = await self._query(name)
            entry.problem, entry.missing = "", False
            entry.resolved_at = entry.found_at = trio.current_time()
            entry.expires = entry.resolved_at + self._ttl
        except (OSError, ValueError) as error:
            # ValueError: IDNA does not allow a label of the name.
            entry.problem = (error.strerror if isinstance(error, OSError) else "") or str(error)
            entry.missing = isinstance(error, _NoAddress) or getattr(error, "errno", None) in _NO_ADDRESS
            entry.resolved_at = trio.current_time()
            entry.expires = entry.resolved_at + min(self._ttl, FAILURE_TTL)
            if entry.missing and entry.resolved_at - entry.found_at > MISSING_TTL:
                entry.addresses = ()
        finally:
            entry.query_done, entry.wanted_at = None, math.inf
            entry.is_silent = bool(entry.problem) and trio.current_time() - began >= SILENCE
            held.close()

    async def _query(self, name: str) -> tuple[str, ...]:
        with trio.move_on_after(self._timeout):
            addresses = await self._send_query(name)
            if not addresses:
                raise _NoAddress(None, "the name has no address")
            return addresses
        raise OSError(None, f"DNS did not answer within {self._timeout:g} s")

    async def _look_up_in_thread(self, name: str) -> tuple[str, ...]:
        return await trio.to_thread.run_sync(self._look_up, name, abandon_on_cancel=True, limiter=self._limiter)


def zone_of(name: str) -> str:
    """A name without its first label, but at least its domain."""
    return name.partition(".")[2] if name.count(".") > 1 else name


def domain_of(name: str) -> str:
    """The last two labels of a name."""
    return ".".join(name.split(".")[-2:])


def _normalize_name(host: str) -> str:
    """A name in the form for queries.

    Raises:
        ConnectionLost: the name is invalid.
    """
    name = host.lower().rstrip(".")
    if not name or len(name) > MAX_NAME_LENGTH or not name.isascii():
        raise ConnectionLost(f"{host[:MAX_NAME_LENGTH]!r} is not a valid host name")
    return name
