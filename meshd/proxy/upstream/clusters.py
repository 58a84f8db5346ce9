"""Creates and removes clusters when the configuration changes, and keeps the connections of those that stay."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping

import trio

from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.dependencies import ProxyDependencies
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.pool import Connector

_log = logging.getLogger(__name__)


class Upstreams:
    """Created by the engine. Equal clusters of two configurations share connections and the state of hosts."""

    def __init__(self, world: ProxyDependencies) -> None:
        self._world = world
        self._connector = Connector(world.network, world.tls, world.timers, world.http_limits, world.log_limit)
        # The whole mutable state, besides the connector's nursery.
        self.present: dict[str, Upstream] = {}
        """The upstreams by cluster name. A new dictionary for each configuration."""

    def adopt(self, snapshot: Snapshot, endpoints: Mapping[str, tuple[Endpoint, ...]]) -> None:
        """Switch to the upstreams of a configuration immediately; ``endpoints`` is the result of ``endpoints_of``."""
        before = self.present
        after: dict[str, Upstream] = {}
        for cluster in snapshot.clusters:
            upstream = before.get(cluster.name)
            if upstream is None or not _same_kind(upstream.cluster, cluster):
                upstream = self._make(cluster)
            self._watch(upstream, cluster)
            upstream.adopt(cluster, endpoints.get(cluster.name, ()))
            after[cluster.name] = upstream
        self.present = after
        self._show_breakers()
        for name, upstream in before.items():
            if after.get(name) is not upstream:
                _retire(upstream)

    def _make(self, cluster: Cluster) -> Upstream:
        world = self._world
        uniform = world.rng.random
        match cluster.discovery:
            case Discovery.DNS:
                # Loaded here because many proxies have no DNS clusters.
                from meshd.proxy.upstream.discovery import DnsUpstream

                return DnsUpstream(
                    cluster,
                    self._connector,
                    uniform,
                    resolver=world.resolver,
                    refresh=world.limits.dns_refresh,
                    retry=world.limits.dns_retry,
                )
            case Discovery.ORIGINAL_DESTINATION:
                return PassthroughUpstream(cluster, self._connector, uniform, capacity=world.limits.destinations)
            case Discovery.ENDPOINTS if cluster.headless:
                # Loaded here because few meshes have such services.
                from meshd.proxy.upstream.discovery import HeadlessUpstream

                return HeadlessUpstream(cluster, self._connector, uniform)
            case Discovery.ENDPOINTS:
                return Upstream(cluster, self._connector, uniform)

    def _watch(self, upstream: Upstream, cluster: Cluster) -> None:
        """The outlier detection of a cluster. Changed settings create a new one."""
        outliers, wanted = upstream.outliers, cluster.outlier_detection
        if (None if outliers is None else outliers.settings) == wanted:
            return
        if outliers is not None:
            outliers.end()
            upstream.outliers = None
        if wanted is not None:
            # Loaded here because many proxies have no outlier detection.
            from meshd.proxy.upstream.outliers.detector import Outliers

            upstream.outliers = Outliers(upstream, wanted, self._world)

    def _show_breakers(self) -> None:
        limited = [each for each in self.present.values() if each.cluster.limits.breakers()]
        if limited:
            # Loaded here because few proxies have such limits.
            from meshd.proxy.metrics import export_circuit_breaker_metrics

            export_circuit_breaker_metrics(limited, self._world.registry)

    def start(self, nursery: trio.Nursery) -> None:
        """Connections can be opened from now on, in this nursery."""
        self._connector.nursery = nursery
        for upstream in self.present.values():
            upstream.start()

    def beside(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run a function that may last longer than its request, as connections do."""
        if self._connector.nursery is not None:
            self._connector.nursery.start_soon(work)

    def stop(self) -> None:
        """Open no more connections, and close free ones."""
        for upstream in self.present.values():
            _retire(upstream)
        self._connector.nursery = None


def _retire(upstream: Upstream) -> None:
    if upstream.outliers is not None:
        upstream.outliers.end()
    upstream.retire()


def endpoints_of(snapshot: Snapshot) -> dict[str, tuple[Endpoint, ...]]:
    """The endpoints of each cluster by its name.

    Raises:
        ConfigError: two clusters have the same name.
    """
    found: dict[str, tuple[Endpoint, ...]] = {}
    for group in snapshot.endpoints:
        found[group.cluster] = found.get(group.cluster, ()) + group.endpoints
    names = set()
    for cluster in snapshot.clusters:
        if cluster.name in names:
            raise ConfigError("two clusters have the same name", origin=f"cluster {cluster.name}")
        names.add(cluster.name)
        if cluster.discovery is Discovery.DNS and not found.get(cluster.name):
            _log.warning("the DNS cluster has no host names", extra={"cluster": cluster.name})
    return found


def _same_kind(one: Cluster, other: Cluster) -> bool:
    """Whether connections for one cluster can also be used for the other."""
    return (one.discovery, one.headless, one.tls, one.http2, one.proxy_protocol, one.source_address) == (
        other.discovery,
        other.headless,
        other.tls,
        other.http2,
        other.proxy_protocol,
        other.source_address,
    )
