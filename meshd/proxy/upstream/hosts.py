"""The endpoints of a cluster, with the choice of the next one.

A change of the hosts replaces the balancer in one assignment. A removed host is ``retired``: its running requests
finish as usual, and its connections close when they become free.

Most clusters have one group of hosts, the healthy ones. Other features have their own modules, which are loaded when
needed: ``weights.py`` (priorities, localities, zones, panic mode, slow start, the load that endpoints report)
and ``hashing.py`` (hashes).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

import trio

from meshd.errors import no_healthy_upstream_error
from meshd.protocol.snapshot.cluster import Balancing, Cluster, Endpoint
from meshd.proxy.upstream.balancer import Balancer, RequestSource, balancer_for
from meshd.proxy.upstream.endpoint import Host, HostKey
from meshd.proxy.upstream.names import no_endpoints_reason

if TYPE_CHECKING:
    from meshd.proxy.upstream.hashing import ConsistentHashBalancer
    from meshd.proxy.upstream.outliers.abc import Watcher


NO_HOST: Final[Sequence[Host]] = ()


def _active_requests(host: Host) -> int:
    return host.active


class Members:
    """The hosts of one cluster. ``Upstream`` adds their connections."""

    def __init__(self, cluster: Cluster, uniform: Callable[[], float]) -> None:
        self.cluster = cluster
        self._uniform = uniform
        self.hosts: dict[HostKey, Host] = {}
        self._present: tuple[Host, ...] = ()
        """The hosts of the ready endpoints, in order."""
        self._balancer: Balancer[Host] | None = None
        self._has_levels = False
        """Whether priorities, localities or zones are used."""
        self._retry_balancers: dict[frozenset[int], Balancer[Host] | None] = {}
        """The balancers for requests that have failed at some priorities."""
        self.next_balancer: ConsistentHashBalancer[Host] | None = None
        """The balancer for the current hosts whose tables are still being built."""
        self._ready: trio.Event | None = None
        """Set when the first table is ready."""
        self._reporting = False
        """Whether the hosts keep reports about their load."""
        self.only: Host | None = None
        """The only host, when there is just one."""
        self.leaving: set[Host] = set()
        self.retired = False
        """Whether the cluster was removed."""
        self.simple = False
        """Whether ``pick`` can return a host without any preparation, such as DNS, hash tables or the request itself.
        Clusters that use the client's HTTP version (``Cluster.client_protocol``) have a view for HTTP/2."""
        self.by_name = False
        """Whether connections depend on the host name in the request: see ``views.py``."""
        self.known = True
        """Whether the hosts are known. Otherwise ``wait_ready`` waits for DNS or the first hash table."""
        self.problem = ""
        """Why there is no host, if there is a better explanation than "no endpoint"."""
        self.outliers: Watcher | None = None
        """Outlier detection for the hosts, if the cluster has it."""

    async def wait_ready(self) -> None:
        """Wait until a host can be selected. This may need a hash table; see also ``discovery.py``."""
        ready = self._ready
        if ready is not None:
            if not ready.statistics().tasks_waiting:
                self.make_tables(at_once=True)
            await ready.wait()

    def set_endpoints(self, endpoints: Sequence[Endpoint]) -> None:
        """Replace the hosts. Those that stay keep their connections and state."""
        before = self.hosts
        hosts: dict[HostKey, Host] = {}
        for endpoint in endpoints:
            key = Host.key(endpoint)
            host = before.get(key)
            is_cold = host is None or host.endpoint.unready
            if host is None:
                host = Host(endpoint)
            else:
                host.adopt(endpoint)
            if is_cold and self.cluster.warmup is not None:
                host.since = trio.current_time()
            hosts[key] = host
        self._present = tuple([host for host in hosts.values() if not host.endpoint.unready])
        self.hosts = hosts
        self._has_levels = self.cluster.zones is not None or any(
            endpoint.priority or endpoint.locality_weight for endpoint in endpoints
        )
        self.rebalance()
        for key, host in before.items():
            if key in hosts:
                continue
            base = host.base
            if base is not None and hosts.get(Host.key(base.endpoint)) is base:
                host.adopt(base.endpoint)
                hosts[key] = host
            else:
                self.retire_host(host)
        if self._reporting or self.cluster.utilization is not None:
            from meshd.proxy.upstream.weights import record_reports

            self._reporting = self.cluster.utilization is not None
            record_reports(hosts.values(), self.cluster.utilization)
        if self.outliers is not None:
            self.outliers.watch(self._present)

    def rebalance(self) -> None:
        """Create a new balancer. Called when the hosts or their ``healthy`` have changed."""
        if self._retry_balancers:
            self._retry_balancers.clear()
        cluster, present = self.cluster, self._present
        if cluster.hashing is not None and present:
            self._use_when_ready(self._hash_balancer())
            return
        self.next_balancer = None
        self._set_ready()
        healthy = tuple(host for host in present if host.healthy)
        if self._has_levels or (len(healthy) < len(present) and cluster.outlier_detection is not None):
            self._use(self._by_level())
        else:
            self._use(self._balance(healthy) if healthy else None)

    def _use(self, balancer: Balancer[Host] | None) -> None:
        self._balancer = balancer
        self.only = balancer.hosts[0] if balancer is not None and len(balancer.hosts) == 1 else None

    def _balance(self, hosts: Sequence[Host]) -> Balancer[Host]:
        """The balancer for one group of hosts."""
        cluster, uniform = self.cluster, self._uniform
        if cluster.utilization is not None:
            from meshd.proxy.upstream.weights import UtilizationBalancer

            return UtilizationBalancer(hosts, cluster.utilization, uniform, trio.current_time)
        warmup = cluster.warmup
        if warmup is None or len(hosts) == 1 or cluster.balancing is Balancing.RANDOM:
            return balancer_for(cluster.balancing, hosts, uniform)
        from meshd.proxy.upstream.weights import SlowStart

        by_load = cluster.balancing is Balancing.LEAST_REQUEST
        return SlowStart(
            hosts,
            warmup,
            uniform,
            trio.current_time,
            lambda: balancer_for(cluster.balancing, hosts, uniform),
            by_load=by_load,
        )

    def _by_level(self, tried: frozenset[int] = frozenset()) -> Balancer[Host] | None:
        from meshd.proxy.upstream.weights import balancer_of, levels_of

        return balancer_of(levels_of(self._present, self.cluster, tried), self._balance, self._uniform)

    # Hashes: the previous balancer is used until the new tables are ready.

    def _hash_balancer(self) -> ConsistentHashBalancer[Host] | None:
        from meshd.proxy.upstream.hashing import ConsistentHashBalancer
        from meshd.proxy.upstream.weights import levels_of

        hashing, before = self.cluster.hashing, self._balancer
        assert hashing is not None
        levels = [(level.share, level.groups) for level in levels_of(self._present, self.cluster)]
        previous = before if isinstance(before, ConsistentHashBalancer) else None
        return ConsistentHashBalancer(levels, hashing, self._uniform, previous) if levels else None

    def _use_when_ready(self, next_balancer: ConsistentHashBalancer[Host] | None) -> None:
        """Use a balancer as soon as its tables are ready."""
        if next_balancer is None or next_balancer.ready:
            self.next_balancer = None
            self._use(next_balancer)
            self._set_ready()
            return
        self.next_balancer = next_balancer
        if not self._is_still_usable(self._balancer):
            self._use(next_balancer)
        self.make_tables()

    def _is_still_usable(self, balancer: Balancer[Host] | None) -> bool:
        """Whether a balancer with tables for other hosts can be used for now. It skips removed hosts."""
        from meshd.proxy.upstream.hashing import ConsistentHashBalancer

        if not isinstance(balancer, ConsistentHashBalancer) or not balancer.ready or self.next_balancer is None:
            return False
        return balancer.skip(set(balancer.hosts) - set(self.next_balancer.hosts))

    def make_tables(self, *, at_once: bool = False) -> None:
        """Start to build the tables of ``next_balancer``; then call ``use_tables``. In this class, the first pick builds them.

        Args:
            at_once: Requests wait for the tables, so they are more urgent than those of other clusters.
        """
        del at_once
        if self.next_balancer is not None:
            self.use_tables(self.next_balancer)

    def expect_tables(self) -> None:
        """The tables are being built in the background, and ``use_tables`` will be called.

        Until then ``wait_ready`` waits, unless the previous balancer can be used.
        """
        if self._balancer is self.next_balancer:
            self.known = False
            if self._ready is None:
                self._ready = trio.Event()

    def use_tables(self, balancer: ConsistentHashBalancer[Host]) -> None:
        """The tables of a balancer are ready. The hosts may have changed in the meantime."""
        if balancer is self.next_balancer:
            self.next_balancer = None
        elif not self._is_still_usable(balancer):
            return
        self._use(balancer)
        self._set_ready()

    def _set_ready(self) -> None:
        if self._ready is not None:
            self.known = True
            self._ready.set()
            self._ready = None

    def retire_host(self, host: Host) -> None:
        """Remove a host."""
        host.retired = True
        if host.busy:
            self.leaving.add(host)

    def settle(self, host: Host) -> None:
        """A request or a connection of a host has ended. If it was the last one, a retired host is removed."""
        if host.retired and not host.busy:
            self.leaving.discard(host)

    def pick(self, source: RequestSource | None = None, avoid: Collection[Host] = NO_HOST, tries: int = 1) -> Host:
        """The host for the next attempt.

        Args:
            source: The request. Not needed when ``simple`` is True.
            avoid: Hosts that have already failed this request.
            tries: Number of picks to find another host. After that, the least busy other host is used, if there is
                one.

        Raises:
            UpstreamError: there is no host (UH).
        """
        balancer = self._balancer
        if balancer is None:
            ejected = self.outliers and self.outliers.ejection_reason()
            raise no_healthy_upstream_error(ejected or self.problem or no_endpoints_reason(self.cluster))
        host = balancer.pick(source)
        if avoid:
            again = 0
            while host in avoid and again < tries:
                again += 1
                host = balancer.pick(source, again)
            if host in avoid:
                # A failing host has few running requests, so least request would select it again and again.
                others = (each for each in balancer.hosts if not (each.retired or each in avoid))
                return min(others, key=_active_requests, default=host)
        return host

    def pick_elsewhere(self, past: Sequence[Host], *, is_retry: bool = True) -> Host | None:
        """A host of another priority than those that have failed. None when ``pick`` should select as usual.

        As Istio configures Envoy, retries change the priority with every second attempt, and never with a hash.
        """
        tried = frozenset(host.endpoint.priority for host in (past[: len(past) // 2 * 2] if is_retry else past))
        if not tried or not self._has_levels or (is_retry and self.cluster.hashing is not None):
            return None
        if tried not in self._retry_balancers:
            self._retry_balancers[tried] = self._by_level(tried)
        balancer = self._retry_balancers[tried]
        return balancer.pick() if balancer is not None else None


async def build_tables(members: Members, turns: trio.Lock | None) -> None:
    """Build the tables of a cluster, and again if its hosts have changed in the meantime.

    Args:
        members: The hosts of the cluster.
        turns: Shared by all clusters, so that only one works at a time. None when requests wait for the tables.
    """
    async with trio.Lock() if turns is None else turns:
        while (next_balancer := members.next_balancer) is not None:
            for _ in next_balancer.work:
                await trio.lowlevel.checkpoint()
            members.use_tables(next_balancer)
