"""Clusters whose endpoints come from DNS, and clusters of headless services.

*DNS.* The types are those of Envoy: with STRICT_DNS, every address of every name is a host. With LOGICAL_DNS
(``Cluster.logical_dns``), a name is one host; each new connection uses its next address, and open connections stay.

A host of STRICT_DNS may connect to an address of the other family. When DNS drops this address, the host is replaced.

When no DNS server responds, the last addresses stay in use. When the response is that a name has no address, its
hosts are removed; a logical host keeps its old addresses. In both cases the name is soon resolved again.

A TTL may be long (600 s in Docker), although the backend has moved. So a failed connection, a timeout or a request
without a host causes a query before the TTL ends. While this continues, the pause between queries grows to
the maximum of ``FAILURE_BACKOFF``.

*Headless services.* Clients find a workload by its name (``db-0.db``) or address and need exactly this one, because
others have other data. Therefore the host is the one in the request, otherwise the original destination of the
connection. Only requests with neither are balanced.

Source: in Istio, headless services have ORIGINAL_DST clusters. Here the endpoints are known, so each can get mutual
TLS.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final

import attrs
import trio

from meshd.errors import ConnectionLost, UpstreamError, no_healthy_upstream_error
from meshd.net.abc import Connection, NameService, Resolver
from meshd.net.address import Address, is_ip_literal
from meshd.net.backoff import Backoff
from meshd.net.happy_eyeballs import interleave_families
from meshd.net.owners import run_job, run_job_in
from meshd.protocol.snapshot.cluster import Cluster, Endpoint
from meshd.protocol.snapshot.instances import MESH_NAME_PREFIX, is_machine_local
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import host_of
from meshd.protocol.snapshot.names import TCP_OFFER
from meshd.proxy.upstream.balancer import RequestSource
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host, HostKey, StreamHandle, Waiter
from meshd.proxy.upstream.hosts import NO_HOST
from meshd.proxy.upstream.names import unknown_endpoint_reason, workload_name
from meshd.proxy.upstream.pool import Connector
from meshd.request.exchange import ConnectionInfo

_log = logging.getLogger(__name__)


JITTER: Final = 0.1
"""Maximum random delay in seconds, because a TTL ends for all proxies at the same time (Istio's
PILOT_DNS_JITTER_DURATION)."""
FAILURE_BACKOFF: Final = Backoff(first=1.0, maximum=5.0)
"""Seconds between two queries because of failures (Envoy's default ``dns_refresh_rate``)."""


class DnsUpstream(Upstream):
    """Resolves the names of its endpoints in the engine's nursery, from ``start`` until the cluster is removed."""

    def __init__(
        self,
        cluster: Cluster,
        connector: Connector,
        uniform: Callable[[], float],
        *,
        resolver: Resolver,
    ) -> None:
        super().__init__(cluster, connector, uniform)
        self._resolver = resolver
        self._names: tuple[Endpoint, ...] = ()
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._problems: dict[str, str] = {}
        self._scope: trio.CancelScope | None = None
        self._resolved = trio.Event()
        self._turn = 0
        self._failure_events: dict[str, trio.Event] = {}
        """For each name: set by a failure since its last query."""
        self._timeouts = 0
        """The timeouts of all hosts when the last connection was needed."""
        self.known = False

    def set_endpoints(self, endpoints: Sequence[Endpoint]) -> None:
        """Use these names. Names that stay keep their addresses."""
        if tuple(endpoints) == self._names:
            # The load balancing settings may have changed.
            self._publish()
            return
        self._names = tuple(endpoints)
        names = {endpoint.host for endpoint in endpoints}
        self._addresses = {name: addresses for name, addresses in self._addresses.items() if name in names}
        self._problems = {name: reason for name, reason in self._problems.items() if name in names}
        self._publish()
        self._restart()

    def start(self) -> None:
        """Start resolving names. Called when the engine's nursery is open."""
        super().start()
        self._restart()

    def retire(self) -> None:
        """Stop resolving names; see ``Upstream.retire``."""
        super().retire()
        if self._scope is not None:
            self._scope.cancel()
        self._resolved.set()

    async def wait_ready(self) -> None:
        """Wait until an address is known, or the queries for all names have failed."""
        await self._resolved.wait()
        await super().wait_ready()

    def pick(self, source: RequestSource | None = None, avoid: Collection[Host] = NO_HOST, tries: int = 1) -> Host:
        """See ``Members.pick``."""
        try:
            return super().pick(source, avoid, tries)
        except UpstreamError:
            self._resolve_soon(None)
            raise

    async def lease(self, host: Host, waiter: Waiter) -> StreamHandle:
        """See ``Upstream.lease``."""
        # A hung server still accepts connections.
        before, self._timeouts = self._timeouts, sum(each.outcomes.timeouts for each in self._present)
        if self._timeouts > before:
            self._resolve_soon(None)
        try:
            return await super().lease(host, waiter)
        except BaseException:
            self._resolve_soon(host)
            raise

    async def open_tcp(self, host: Host, alpn: tuple[str, ...] = TCP_OFFER) -> Connection:
        """See ``Upstream.open_tcp``."""
        try:
            return await super().open_tcp(host, alpn)
        except BaseException:
            self._resolve_soon(host)
            raise

    def _resolve_soon(self, host: Host | None) -> None:
        """Resolve the names of a host again soon; None: all names."""
        for name, event in self._failure_events.items():
            if host is None or host.address.host == name or host.address.host in self._addresses.get(name, ()):
                event.set()

    def _restart(self) -> None:
        nursery = self.connector.nursery
        if nursery is None or self.retired:
            return
        if self._scope is not None:
            self._scope.cancel()
        self._scope = trio.CancelScope()
        self._failure_events = {}
        nursery.start_soon(run_job_in, self._scope, self._run)

    async def _run(self) -> None:
        """Resolve each name in a task of its own, because a silent DNS server delays a query for up to 30 s."""
        if not self._names:
            self._allow_requests()
        async with trio.open_nursery() as name_nursery:
            for name in dict.fromkeys(endpoint.host for endpoint in self._names):
                name_nursery.start_soon(run_job, self._follow, name)

    async def _follow(self, name: str) -> None:
        failed_lookups, failure_rounds = 0, 1
        while True:
            found = await self._look_up(name)
            if is_ip_literal(name):
                return
            failed = self._failure_events[name] = trio.Event()
            limits = self.connector.limits
            refresh = self.cluster.dns_refresh or limits.dns_refresh
            if found:
                failed_lookups = 0
                wait = (await self._lifetime(name) or refresh) + JITTER * self._uniform()
            else:
                failed_lookups += 1
                wait = Backoff(limits.dns_retry, max(limits.dns_retry, refresh)).bound(failed_lookups)
            started = trio.current_time()
            with trio.move_on_after(wait):
                await trio.sleep(FAILURE_BACKOFF.bound(failure_rounds))
                await failed.wait()
            continues = failed.is_set() and trio.current_time() - started <= 2 * FAILURE_BACKOFF.maximum
            failure_rounds = failure_rounds + 1 if continues else 1

    async def _look_up(self, name: str) -> bool:
        """Resolve a name once and use its addresses immediately. Returns False when there are none."""
        resolver = self._resolver
        try:
            look_up = resolver.look_up if isinstance(resolver, NameService) else resolver.resolve
            addresses = await look_up(name)
        except ConnectionLost as error:
            self._failed(name, f"{name} cannot be resolved: {error}")
            return False
        if self.cluster.name.startswith(MESH_NAME_PREFIX):
            # An east-west gateway relays the bytes of anybody, and the owner of a name chooses its addresses.
            addresses = tuple(each for each in addresses if not is_machine_local(each))
        if not addresses:
            if not self.cluster.logical_dns:
                self._addresses.pop(name, None)
            self._failed(name, f"{name} has no address")
            return False
        self._problems.pop(name, None)
        # DNS servers change the order of the addresses with each response.
        changed = set(addresses) != set(self._addresses.get(name, ()))
        if changed:
            self._addresses[name] = addresses
        # A connection that was being opened during the last change may also lead to a dropped address.
        if changed or self._outdated():
            self._publish()
        self._allow_requests()
        return True

    async def _lifetime(self, name: str) -> float:
        return await self._resolver.lifetime(name) if isinstance(self._resolver, NameService) else 0.0

    def _failed(self, name: str, reason: str) -> None:
        if reason != self._problems.get(name):
            _log.warning("name not resolved", extra={"cluster": self.cluster.name, "host": name, "reason": reason})
        self._problems[name] = reason
        self._publish()
        if all(endpoint.host in self._problems for endpoint in self._names):
            self._allow_requests()
        self.problem = reason

    def _allow_requests(self) -> None:
        """Allow requests with the addresses that are known so far."""
        self.problem = next(iter(self._problems.values()), "")
        if not self.known:
            # Load balancing by hash also needs a table.
            self.known = self.next_balancer is None
            self.simple = self.is_simple()
            self._resolved.set()

    # Converting names to hosts.

    def _outdated(self) -> list[Host]:
        """The hosts with connections to addresses that DNS has dropped."""
        current = {address for addresses in self._addresses.values() for address in addresses}
        return [host for host in self._present if not host.fallbacks <= current]

    def _publish(self) -> None:
        ips = self._addresses
        if self.cluster.logical_dns:
            super().set_endpoints([endpoint for endpoint in self._names if ips.get(endpoint.host)])
            for host in self._present:
                # A removed host may still open connections for its waiting requests, so it keeps its old addresses.
                host.dial = partial(self._next_addresses, ips[host.address.host], host.address.port)
            return
        endpoints: dict[HostKey, Endpoint] = {}
        other_family: dict[HostKey, tuple[str, ...]] = {}
        for endpoint in self._names:
            addresses = ips.get(endpoint.host, ())
            for address in addresses:
                resolved = attrs.evolve(endpoint, host=address)
                key = Host.key(resolved)
                if key in endpoints:
                    # Two names have this address, so the host gets the weights of both.
                    resolved = attrs.evolve(
                        endpoints[key], weight=max(1, endpoints[key].weight) + max(1, resolved.weight)
                    )
                endpoints[key] = resolved
                other_family[key] = tuple(other for other in addresses if (":" in other) != (":" in address))
        for outdated in self._outdated():
            self.forget_host(outdated)
        super().set_endpoints(list(endpoints.values()))
        for key, others in other_family.items():
            host = self.hosts[key]
            host.dial = partial(_dual_stack_addresses, host.address, others) if others else None

    def _next_addresses(self, addresses: Sequence[str], port: int) -> Sequence[Address]:
        """The addresses of a logical host for a new connection.

        Its next one comes first, then the others, alternating IPv4 and IPv6.
        """
        preferred = [each for each in addresses if (":" in each) == (":" in addresses[0])]
        others = [each for each in addresses if each not in preferred]
        index = self._turn % len(preferred)
        self._turn += 1
        return [Address(each, port) for each in interleave_families([*preferred[index:], *preferred[:index], *others])]


def _dual_stack_addresses(address: Address, others: Sequence[str]) -> Sequence[Address]:
    """The address of a host, followed by the addresses of its name in the other family.

    Only these may be reachable.
    """
    return [address, *(Address(other, address.port) for other in others)]


class HeadlessUpstream(Upstream):
    """The cluster of a headless service. Created by ``clusters.py``."""

    def is_simple(self) -> bool:
        """Always False, because clients select the host."""
        return False

    def rebalance(self) -> None:
        """Create a new balancer. The addresses that clients may use change too."""
        super().rebalance()
        hosts = [host for host in self.hosts.values() if host.base is None]
        self._by_name = {host.endpoint.hostname: host for host in hosts if host.endpoint.hostname}
        hosts = [host for host in hosts if host.endpoint.is_addressable]
        # When several hosts have one address, the intended one is unknown.
        shared = Counter(host.endpoint.host for host in hosts)
        self._by_address = {host.endpoint.host: host for host in hosts if shared[host.endpoint.host] == 1}

    def requested_host(self, client: ConnectionInfo, authority: bytes = b"") -> Host | None:
        if client.direction is not Direction.OUTBOUND:
            return None
        name = workload_name(self.cluster, authority) if authority else ""
        host = self._by_name.get(name)
        if host is None and client.captured:
            host = self._by_address.get(client.local.host)
        if host is None and not client.captured:
            host = self._by_address.get(host_of(authority).strip(b"[]").decode("ascii", "replace"))
        if host is None and name:
            raise no_healthy_upstream_error(unknown_endpoint_reason(self.cluster, name))
        return host
