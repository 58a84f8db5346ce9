"""Counts the recent requests to each service from the reports of proxies, for ``meshd check``. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence

import attrs

from meshd.control.graph.builder import (
    ARRIVED,
    BLOCKED,
    ERRORS,
    GIVEN_UP,
    HANGING,
    NO_ROUTE,
    REFUSED,
    REQUESTS,
    SLOT,
    Counters,
    ReportedGraphEdge,
    Window,
    add_counters,
    good_calls,
)
from meshd.control.health.requests import RECENT_PERIOD, SAMPLE_SIZE, RecentRequests
from meshd.grouping import grouped
from meshd.protocol.messages.health import ERROR
from meshd.protocol.messages.operator import GraphNode


def recent_requests(
    edges: Iterable[ReportedGraphEdge], services: Container[str], now: float, interval: float
) -> Iterator[RecentRequests]:
    """Yield the recent requests to each service, or to its workloads if only these fail.

    Args:
        edges: The service graph.
        services: The hosts of the mesh's services.
        now: Seconds since the epoch.
        interval: The seconds between two reports of a proxy.
    """
    # The calls to a gateway are those that it forwards. Calls without a route are no failure of a service.
    routed = (edge for edge in edges if edge.target.kind != "gateway" and edge.target not in (NO_ROUTE, BLOCKED))
    by_service = grouped((edge.target.service or edge.target.id, edge) for edge in routed)
    for service, requests in sorted(by_service.items()):
        external = service not in services and all(edge.target.kind in ("outside", "service") for edge in requests)
        whole = _count_requests(service, requests, now, interval, external=external)
        partly_failed = requests if whole.failed and whole.state != ERROR else ()
        workloads = grouped((edge.target.id, edge) for edge in partly_failed if _is_workload_or_version(edge.target))
        # A failing canary gets too few requests to show in the numbers of its service.
        parts = (
            _count_requests(name, workload_edges, now, interval) for name, workload_edges in sorted(workloads.items())
        )
        if failed := [each for each in parts if each.state == ERROR]:
            yield from (attrs.evolve(each, service=service) for each in failed)
        elif whole.requests or whole.hanging:
            yield attrs.evolve(whole, service=service)


def _is_workload_or_version(node: GraphNode) -> bool:
    return node.kind == "sidecar" or (node.kind == "service" and bool(node.version))


def _count_requests(
    target: str, edges: Sequence[ReportedGraphEdge], now: float, interval: float, *, external: bool = False
) -> RecentRequests:
    total: Counters = {}
    refused, newest = 0, int(now // SLOT)
    for age in range(int((RECENT_PERIOD + interval) // SLOT)):
        window = Window(range(0), range(newest - age, newest - age + 1), SLOT)
        for edge in edges:
            counters = edge.within(window)
            add_counters(total, counters)
            # Everybody can send requests without a credential to a gateway.
            refused += counters.get(REFUSED, 0) if edge.source.kind == "sidecar" else 0
        # The newest slots have only the reports of some proxies.
        if total.get(REQUESTS, 0) >= SAMPLE_SIZE and age * SLOT >= 2 * interval:
            break
    requests = total.get(REQUESTS, 0)
    failed, given_up = min(requests, total.get(ERRORS, 0)), total.get(GIVEN_UP, 0)
    if given_up + failed >= max(requests, SAMPLE_SIZE):
        # A client may leave for any reason. But if none gets a response, the server hangs.
        failed = requests
    else:
        requests -= given_up
    unsent = total.get(REQUESTS, 0) - total.get(ARRIVED, 0) > failed / 2
    cause = "they did not reach an instance" if unsent else "the response was an error, or did not arrive"
    has_success = good_calls(total) > 0
    return RecentRequests(target, requests, failed, cause, refused, external, total.get(HANGING, 0), has_success)
