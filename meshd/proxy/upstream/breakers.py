"""The circuit breakers of a cluster: its current load, and the limits for connections, requests and retries.

``RecentRequests`` counts requests for retry budgets with a ``budgetInterval``. The interval is divided into buckets. A
request counts until the bucket in which it began is older than the interval. So the number is accurate to a tenth of the
interval. Source: Envoy's ``budget_interval``.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import trio

from meshd.errors import ResponseFlag, UpstreamError
from meshd.protocol.snapshot.cluster import UNLIMITED, Cluster
from meshd.protocol.snapshot.names import cluster_text
from meshd.proxy.limits import OtherWorkers

_HINTS: Final = {
    "max_requests": "raise http2MaxRequests in its DestinationRule, or start more workloads",
    "max_pending_requests": "raise http1MaxPendingRequests in its DestinationRule, or start more workloads",
    "max_connections": "raise maxConnections in its DestinationRule, or start more workloads",
    "destinations": "raise --limit destinations",
    "names": "clients must use fewer host names at a time",
}
"""The hint for each limit."""

BUCKET_COUNT: Final = 10


class RecentRequests:
    """The recent requests of one cluster."""

    __slots__ = ("_bucket_duration", "_buckets", "interval")

    def __init__(self, interval: float) -> None:
        self.interval = interval
        self._bucket_duration = interval / BUCKET_COUNT
        self._buckets: deque[tuple[float, int]] = deque()

    def add(self, now: float) -> None:
        """Count a request."""
        buckets = self._buckets
        if buckets and now < buckets[-1][0] + self._bucket_duration:
            buckets[-1] = (buckets[-1][0], buckets[-1][1] + 1)
        else:
            self._forget(now)
            buckets.append((now, 1))

    def count(self, now: float) -> int:
        """The number of requests that began within the interval."""
        self._forget(now)
        return sum(count for _, count in self._buckets)

    def _forget(self, now: float) -> None:
        while self._buckets and self._buckets[0][0] + self.interval <= now:
            self._buckets.popleft()


class Usage:
    """The numbers of one upstream. The code that starts and ends a request or connection updates them."""

    __slots__ = (
        "_others",
        "active",
        "cluster",
        "connections",
        "limits",
        "pending",
        "pending_total",
        "recent",
        "refused",
        "retries",
    )

    def __init__(self, cluster: Cluster, others: OtherWorkers) -> None:
        self._others = others
        self.connections = 0
        """Connections of all kinds, including those being opened."""
        self.active = 0
        """Streams in use."""
        self.pending = 0
        """Requests that wait for a stream."""
        self.pending_total = 0
        self.retries = 0
        """Retries that are running, or wait for their back-off time."""
        self.refused: dict[str, int] = {}
        """How often each limit refused something."""
        self.recent: RecentRequests | None = None
        """Recent requests, when the limit of retries is a share of them."""
        self.adopt(cluster)

    def adopt(self, cluster: Cluster) -> None:
        """Apply the current limits of the cluster."""
        self.cluster = cluster.name
        self.limits = limits = cluster.limits
        if limits.retry_percent is None or not limits.retry_interval:
            self.recent = None
        elif self.recent is None or self.recent.interval != limits.retry_interval:
            self.recent = RecentRequests(limits.retry_interval)

    def remaining_connections(self) -> int:
        """How many more connections the limit allows."""
        return self._available("max_connections", self.limits.max_connections) - self.connections

    def remaining_pending(self) -> int:
        """How many more requests may wait for a stream."""
        return self._available("max_pending_requests", self.limits.max_pending_requests) - self.pending

    def remaining_requests(self) -> int:
        """How many more streams may be in use."""
        return self._available("max_requests", self.limits.max_requests) - self.active

    def remaining_retries(self) -> int:
        """How many more retries may run at the same time."""
        limits = self.limits
        if limits.retry_percent is None:
            return self._available("max_retries", limits.max_retries) - self.retries
        requests = self.active + self.pending
        if self.recent is not None:
            requests = max(requests, self.recent.count(trio.current_time()))
        # Each worker has a budget for its requests, but all workers share the minimum.
        minimum = self._available("max_retries", limits.least_retries)
        return max(int(requests * limits.retry_percent / 100), minimum) - self.retries

    def _available(self, threshold: str, limit: int) -> int:
        """The part of a limit that the other workers do not use."""
        return limit if limit >= UNLIMITED else limit - self._others.usage(self.cluster, threshold)

    def may_retry(self, *, counted: bool) -> bool:
        """Whether one more retry is allowed. ``counted``: ``retries`` already includes it."""
        if self.remaining_retries() + counted > 0:
            return True
        self._count("max_retries")
        return False

    def overflow(self, limit: str, value: int) -> UpstreamError:
        """The error when a limit is reached."""
        self._count(limit)
        cause = f"{cluster_text(self.cluster)} is at its limit {limit}={value}: {_HINTS[limit]}"
        return UpstreamError("overflow", ResponseFlag.UPSTREAM_OVERFLOW, cause=cause)

    @property
    def overflows(self) -> int:
        """How often any limit refused something."""
        return sum(self.refused.values())

    def _count(self, limit: str) -> None:
        self.refused[limit] = self.refused.get(limit, 0) + 1
