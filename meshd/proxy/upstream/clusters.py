"""Creates and removes clusters when the configuration changes, and keeps the connections of those that stay."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Final

import trio

from meshd.errors import ConfigError
from meshd.net.owners import Contained, Owner, name_of, run_owned
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint
from meshd.protocol.snapshot.instances import MESH_NAME_PREFIX
from meshd.protocol.snapshot.names import CANARY_SUBSET, STABLE_SUBSET, with_rollout, without_rollout
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.metrics import export_circuit_breaker_metrics, forget_cluster_metrics
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.endpoint import Host
from meshd.proxy.upstream.exposed import ExposedUpstream
from meshd.proxy.upstream.outage import Outage
from meshd.proxy.upstream.pool import Connector
from meshd.proxy.upstream.views import forget_client
from meshd.request.exchange import ConnectionInfo

_log = logging.getLogger(__name__)

RENEWAL_DELAY: Final = 5.0
"""Seconds after which an east-west gateway is expected to have the change that this proxy has received."""

ClusterEndpoints = tuple[Cluster, tuple[Endpoint, ...]]


class Upstreams:
    """Created by the engine. Equal clusters of two configurations share connections and the state of hosts."""

    def __init__(self, deps: EngineDependencies) -> None:
        self._deps = deps
        self._connector = Connector(deps)
        self.by_name: dict[str, Upstream] = {}
        """The upstreams by cluster name. A new dictionary for each configuration."""
        self._loaded: dict[str, Upstream] | None = None
        """Those of them that belong to on-demand services; None if the snapshot has none."""
        self._activity: dict[str, int] = {}
        """Their numbers of attempts at the last sweep."""
        self._with_proxy_protocol: list[Upstream] = []
        """The upstreams whose connections each belong to one client."""

    def set_limits(self) -> None:
        """Take the new limits of the dependencies. Idle connections have the old ones, so they end."""
        connector, deps = self._connector, self._deps
        connector.limits = deps.limits
        connector.waiting_calls.capacity = deps.limits.waiting_calls
        if connector.http_limits != deps.http_limits:
            connector.http_limits = deps.http_limits
            connector.limit_idle(0, 0)

    def limit_idle(self, max_idle: int, max_size: float) -> None:
        """See ``Connector.limit_idle``."""
        self._connector.limit_idle(max_idle, max_size)

    def adopt(
        self,
        snapshot: Snapshot,
        endpoints: Mapping[str, tuple[Endpoint, ...]],
        loaded: tuple[ClusterEndpoints, ...] | None = (),
    ) -> None:
        """Switch to the upstreams of a configuration immediately.

        Args:
            snapshot: The configuration.
            endpoints: The result of ``endpoints_of``.
            loaded: The on-demand clusters in use; None if they have not changed.
        """
        before = self.by_name
        upstreams = {each.name: self._adopt(each, endpoints.get(each.name, ())) for each in snapshot.clusters}
        changed = {cluster.name: self._adopt(cluster, members) for cluster, members in loaded or ()}
        if loaded is not None:
            self._loaded = changed if snapshot.on_demand else None
        after = {**(self._loaded or {}), **upstreams}
        self.by_name = after
        self._with_proxy_protocol = [upstream for upstream in after.values() if upstream.cluster.proxy_protocol]
        limited = (each for each in (*upstreams.values(), *changed.values()) if each.cluster.limits.breakers())
        export_circuit_breaker_metrics(limited, self._deps.registry)
        for name, upstream in before.items():
            if after.get(name) is not upstream:
                upstream.find_current = self._find
                _retire(upstream)
        if removed := before.keys() - after.keys():
            forget_cluster_metrics(removed, self._deps.registry)

    def _find(self, name: str) -> Upstream | None:
        """The upstream of a cluster, or one that stands for it because a release has begun or ended."""
        own = without_rollout(name)
        subsets = (with_rollout(own, each) for each in (STABLE_SUBSET, CANARY_SUBSET))
        return next((self.by_name[each] for each in (name, own, *subsets) if each in self.by_name), None)

    def _adopt(self, cluster: Cluster, endpoints: tuple[Endpoint, ...]) -> Upstream:
        upstream = self.by_name.get(cluster.name)
        outage = self._take_outage(cluster.name, endpoints) if self._deps.limits.endpoint_wait else None
        if upstream is None or _connection_settings(upstream.cluster) != _connection_settings(cluster):
            upstream = self._make(cluster, self._connector)
        upstream.outage = outage
        self._update_outliers(upstream, cluster)
        before = upstream.hosts
        upstream.adopt(cluster, endpoints)
        if before and upstream.hosts is not before:
            changed = [host for key, host in upstream.hosts.items() if host.endpoint.members and key not in before]
            if changed:
                self._deps.timers.after(RENEWAL_DELAY, partial(_renew_gateways, upstream, changed))
        return upstream

    def _take_outage(self, name: str, endpoints: tuple[Endpoint, ...]) -> Outage | None:
        """The outage that continues with these endpoints."""
        ready = {(each.host, each.port) for each in endpoints if not each.unready}
        before = self.by_name.get(name)
        if before is None:
            return None if ready else self._first_outage(name)
        if not ready:
            before.note_outage()
        elif not ready <= before.ready_addresses():
            before.end_outage()
        outage = before.outage
        before.outage = None
        return outage

    def _first_outage(self, name: str) -> Outage:
        """Calls wait for a service, whichever cluster it has. None waits for a service that has always been empty."""
        related = self._find(name)
        if related is not None and (related.ready_addresses() or related.allows_waiting()):
            return Outage(self._deps.timers, trio.current_time(), self._deps.limits.endpoint_wait)
        return Outage(self._deps.timers, -math.inf, 0)

    def add(self, cluster: Cluster, endpoints: tuple[Endpoint, ...]) -> Upstream:
        """Create the upstream of an on-demand cluster, for its first call."""
        assert self._loaded is not None
        upstream = self._adopt(cluster, endpoints)
        self.by_name[cluster.name] = upstream
        self._loaded[cluster.name] = upstream
        # Its last endpoint may have left a moment ago.
        upstream.outage = None
        if cluster.proxy_protocol:
            self._with_proxy_protocol.append(upstream)
        export_circuit_breaker_metrics((upstream,), self._deps.registry)
        return upstream

    def developer_copy(self, upstream: Upstream) -> Upstream:
        """The same cluster for the exchanges of developers, created by the first one.

        It has its own connections, counts and circuit breakers, and no outlier detection. So a request that waits at a
        breakpoint neither takes the place of a real one, nor counts against an instance.
        """
        if (copy := upstream.developer_copy) is None:
            copy = self._make(upstream.cluster, self._connector)
            copy.find_current = lambda _name: self.developer_copy(upstream.current())
            upstream.set_developer_copy(copy)
        return copy

    def forget_client(self, client: ConnectionInfo) -> None:
        """A client has disconnected: close the connections that were opened in its name (PROXY protocol)."""
        for upstream in self._with_proxy_protocol:
            forget_client(upstream, client)
            if upstream.developer_copy is not None:
                forget_client(upstream.developer_copy, client)

    def in_use(self, *, sweep: bool) -> list[str]:
        """The on-demand clusters that the next configuration must load. ``sweep``: without those idle since the last sweep."""
        names = self._active_clusters(sweep=sweep)
        return list(dict.fromkeys((*names, *map(without_rollout, names))))

    def _active_clusters(self, *, sweep: bool) -> list[str]:
        if self._loaded is None:
            return [name for name, each in self.by_name.items() if _attempt_count(each) or _is_busy(each)]
        if not sweep:
            return list(self._loaded)
        before = self._activity
        self._activity = {name: _attempt_count(each) for name, each in self._loaded.items()}
        return [
            name for name, each in self._loaded.items() if before.get(name) != self._activity[name] or _is_busy(each)
        ]

    def unused(self, members: Iterator[ClusterEndpoints]) -> Iterator[Upstream]:
        """Upstreams only for display. They open no connection and resolve no name."""
        connector = Connector(self._deps)
        for cluster, endpoints in members:
            upstream = self._make(cluster, connector)
            upstream.adopt(cluster, endpoints)
            yield upstream
            upstream.retire()

    def _make(self, cluster: Cluster, connector: Connector) -> Upstream:
        deps = self._deps
        uniform = deps.rng.random
        match cluster.discovery:
            case Discovery.DNS:
                # Loaded here because many proxies have no DNS clusters.
                from meshd.proxy.upstream.discovery import DnsUpstream

                return DnsUpstream(cluster, connector, uniform, resolver=deps.resolver)
            case Discovery.ORIGINAL_DESTINATION:
                return PassthroughUpstream(cluster, connector, uniform)
            case Discovery.ENDPOINTS if cluster.name.startswith(MESH_NAME_PREFIX):
                return ExposedUpstream(cluster, connector, uniform)
            case Discovery.ENDPOINTS if cluster.headless:
                # Loaded here because few meshes have such services.
                from meshd.proxy.upstream.discovery import HeadlessUpstream

                return HeadlessUpstream(cluster, connector, uniform)
            case Discovery.ENDPOINTS:
                return Upstream(cluster, connector, uniform)

    def _update_outliers(self, upstream: Upstream, cluster: Cluster) -> None:
        """The outlier detection of a cluster. Changed settings create a new one."""
        outliers = upstream.outliers
        settings = cluster.outlier_detection
        if (None if outliers is None else outliers.settings) == settings:
            return
        if outliers is not None:
            outliers.end()
            upstream.outliers = None
        if settings is not None:
            # Loaded here because many proxies have no outlier detection.
            from meshd.proxy.upstream.outliers.runner import Outliers

            upstream.outliers = Outliers(upstream, settings, self._deps)

    def start(self, nursery: trio.Nursery) -> None:
        """Connections can be opened from now on, in this nursery."""
        self._connector.nursery = nursery
        for upstream in self.by_name.values():
            upstream.start()

    def start_task(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a function that may last longer than its request, as connections do."""
        if self._connector.nursery is not None:
            self._connector.nursery.start_soon(run_owned, Contained(Owner.JOB, name_of(work)), work)

    def stop(self) -> None:
        """Open no more connections, and close free ones."""
        for upstream in self.by_name.values():
            _retire(upstream)
        self._connector.nursery = None


def _renew_gateways(upstream: Upstream, hosts: list[Host]) -> None:
    """Renew the connections of east-west gateways a second time, after they or the instances behind them have changed.

    A gateway that got the change later than this proxy may have chosen a removed instance for the new connections.
    A load balancer may still have chosen a stopping gateway.
    """
    in_use = [host for host in hosts if host.outcomes.connections and host.healthy and not host.retired]
    if not in_use:
        return
    endpoints = [host.endpoint for key, host in upstream.hosts.items() if key == Host.key(host.endpoint)]
    for host in in_use:
        upstream.forget_host(host)
    upstream.set_endpoints(endpoints)


def _attempt_count(upstream: Upstream) -> int:
    outcomes = (host.outcomes for host in upstream.hosts.values())
    return upstream.usage.overflows + sum(each.requests + each.connections + each.connect_failures for each in outcomes)


def _is_busy(upstream: Upstream) -> bool:
    """Whether an upstream has connections, requests or ejected hosts, which a new one would not have."""
    usage = upstream.usage
    ejected = any(host.ejection is not None for host in upstream.hosts.values())
    is_awaited = upstream.connector.waiting_calls.used > 0 and upstream.outage is not None
    return ejected or is_awaited or bool(usage.connections or usage.active or usage.pending or usage.retries)


def _retire(upstream: Upstream) -> None:
    if upstream.outliers is not None:
        upstream.outliers.end()
    upstream.retire()


def endpoints_of(snapshot: Snapshot) -> dict[str, tuple[Endpoint, ...]]:
    """The endpoints of each cluster by its name.

    Raises:
        ConfigError: two clusters have the same name.
    """
    endpoints: dict[str, tuple[Endpoint, ...]] = {}
    for group in snapshot.endpoints:
        endpoints[group.cluster] = endpoints.get(group.cluster, ()) + group.endpoints
    names = set()
    for cluster in snapshot.clusters:
        if cluster.name in names:
            raise ConfigError("two clusters have the same name", origin=f"cluster {cluster.name}")
        names.add(cluster.name)
        if cluster.discovery is Discovery.DNS and not endpoints.get(cluster.name):
            _log.warning("the DNS cluster has no host names", extra={"cluster": cluster.name})
    return endpoints


def _connection_settings(cluster: Cluster) -> tuple[object, ...]:
    """If they are equal, connections for one cluster can also be used for another."""
    return (
        cluster.discovery,
        cluster.headless,
        cluster.tls,
        cluster.http2,
        cluster.proxy_protocol,
        cluster.source_address,
        cluster.original_source,
    )
