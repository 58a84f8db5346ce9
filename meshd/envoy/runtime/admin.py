"""Requests to Envoy's admin interface, among them its ejected endpoints and whether it still has open requests."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import urlencode

import trio

from meshd.envoy.endpoints import address_text
from meshd.envoy.filters.counters import COUNTER_PREFIX
from meshd.envoy.networks import NETWORK_PREFIX
from meshd.errors import MeshdError
from meshd.net.http.client import ClientResponse, HttpClient
from meshd.net.network import SocketNetwork
from meshd.net.timers import Timers
from meshd.net.unix import connect_unix
from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.upstream.endpoint import ConsecutiveErrors, Ejection
from meshd.units import MIB, SECONDS

ADMIN_TIMEOUT = 5 * SECONDS
MAX_RESPONSE_SIZE = 256 * MIB
"""Maximum bytes of a response. The metrics of ten thousand clusters have some 100 MB."""

EJECTIONS: Final = ";[.]outlier_detection[.]ejections_"
EJECTION_STATISTICS: Final = f"{EJECTIONS}(active|enforced_consecutive_.*)$"
_THRESHOLD_FIELDS: Final = {
    ConsecutiveErrors.SERVER: "consecutive_5xx",
    ConsecutiveErrors.GATEWAY: "consecutive_gateway_errors",
    ConsecutiveErrors.LOCAL: "consecutive_local_errors",
}
"""The fields of ``OutlierDetection`` with the number of errors that causes each kind of ejection."""

POLL_INTERVAL = 0.05 * SECONDS
IDLE_PERIOD = 0.5 * SECONDS
"""Seconds without a request.

Connections that are still open then are idle, and clients only keep them for later use.
"""

TRAFFIC_STATISTICS: Final = r"^(listener|http)[.].*[.]downstream_(cx_active|rq_active|rq_total)$"
_INTERNAL_STATISTICS: Final = re.compile(rf"^(listener|http)[.](admin[.]|{NETWORK_PREFIX}|{COUNTER_PREFIX})")
"""The connections that no client has opened."""


class EnvoyAdmin:
    """The admin interface of an Envoy, at the path of a Unix socket. The creator closes it."""

    def __init__(self, path: str, network: SocketNetwork, timers: Timers) -> None:
        self._client = HttpClient(lambda _origin: connect_unix(network, path), timers)

    def close(self) -> None:
        """Close idle connections."""
        self._client.close()

    async def get(self, path: str, query: Mapping[str, str] | None = None) -> ClientResponse:
        """Get a page.

        Raises:
            MeshdError: Envoy does not respond.
        """
        return await self._request("GET", path, query or {})

    async def post(self, path: str, query: Mapping[str, str] | None = None) -> bool:
        """Send a command. Returns whether Envoy executed it.

        It fails only when the Envoy has ended, or its successor is starting.
        """
        try:
            return (await self._request("POST", path, query or {})).status == 200
        except MeshdError:
            return False

    async def stats(self, pattern: str) -> dict[str, int]:
        """Counters and gauges whose names match. Empty if Envoy does not respond."""
        try:
            response = await self.get("/stats", {"format": "json", "filter": pattern})
            stats: list[dict[str, Any]] = json.loads(response.body)["stats"]
        except (MeshdError, ValueError, KeyError):
            return {}
        return {each["name"]: each["value"] for each in stats if "name" in each}

    async def _request(self, method: str, path: str, query: Mapping[str, str]) -> ClientResponse:
        target = f"{path}?{urlencode(query)}" if query else path
        return await self._client.request(
            method, f"http://envoy{target}", timeout=ADMIN_TIMEOUT, max_body=MAX_RESPONSE_SIZE
        )


OnEjection = Callable[[str, str, Ejection | None], None]


class EjectionReporter:
    """Reads the endpoints that Envoy has ejected, for the control plane. ``EnvoyDataPlane`` calls it regularly."""

    def __init__(self, admin: EnvoyAdmin, on_ejection: OnEjection) -> None:
        self._admin = admin
        self._on_ejection = on_ejection
        self._reported: set[tuple[str, str]] = set()

    async def poll(self, snapshot: Snapshot) -> None:
        """Report endpoints that were ejected or returned since the last check."""
        detections = {each.name: each.outlier_detection for each in snapshot.clusters if each.outlier_detection}
        stats = await self._admin.stats(EJECTION_STATISTICS) if detections else {}
        if not self._reported and not any(value for name, value in stats.items() if name.endswith("_active")):
            # This is the usual case, and the page of all endpoints may be long.
            return
        ejected = {each for each in await self._ejected() if each[0] in detections}
        for cluster, host in self._reported - ejected:
            self._on_ejection(cluster, host, None)
        for cluster, host in ejected - self._reported:
            self._on_ejection(cluster, host, _ejection(cluster, detections[cluster], stats))
        self._reported = ejected

    async def _ejected(self) -> list[tuple[str, str]]:
        try:
            response = await self._admin.get("/clusters", {"format": "json"})
            return [*_ejected_endpoints(json.loads(response.body))]
        except (MeshdError, ValueError):
            return []


def _ejected_endpoints(page: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for cluster in page.get("cluster_statuses", ()):
        for host in cluster.get("host_statuses", ()):
            address = address_text(host.get("address", {}))
            if address and host.get("health_status", {}).get("failed_outlier_check"):
                yield cluster["name"], address


def _ejection(cluster: str, detection: OutlierDetection, stats: Mapping[str, int]) -> Ejection:
    """Envoy does not report the reason for one endpoint. This is the most likely one for its cluster."""
    prefix = f"cluster.{cluster}{EJECTIONS.replace('[.]', '.')}enforced_"
    cause = max(ConsecutiveErrors, key=lambda each: stats.get(f"{prefix}{each}", 0))
    return Ejection(
        cause, getattr(detection, _THRESHOLD_FIELDS[cause]), trio.current_time() + detection.base_ejection_time
    )


def count_activity(stats: Mapping[str, int]) -> tuple[int, int]:
    """Active requests and TCP connections, and the number of all requests since the start."""
    counts = dict.fromkeys(("listener.cx_active", "http.cx_active", "http.rq_active", "http.rq_total"), 0)
    for name, value in stats.items():
        key = f"{name.partition('.')[0]}.{name.rpartition('downstream_')[2]}"
        if key in counts and not _INTERNAL_STATISTICS.match(name):
            counts[key] += value
    tcp_connections = max(0, counts["listener.cx_active"] - counts["http.cx_active"])
    return counts["http.rq_active"] + tcp_connections, counts["http.rq_total"]


async def wait_idle(admin: EnvoyAdmin) -> None:
    """Wait until there is no active request and no TCP connection for a short time."""
    since, before = trio.current_time(), -1
    while stats := await admin.stats(TRAFFIC_STATISTICS):
        active, total = count_activity(stats)
        if not any(
            value
            for name, value in stats.items()
            if name.endswith("cx_active") and not _INTERNAL_STATISTICS.match(name)
        ):
            return
        if active or total != before:
            since, before = trio.current_time(), total
        elif trio.current_time() - since >= IDLE_PERIOD:
            return
        await trio.sleep(POLL_INTERVAL)
