"""The calls that each proxy has served within the last hour. The service graph adds up all proxies of a workload. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.control.graph.builder import (
    ERRORS,
    HOUR,
    MINUTE,
    OPEN,
    REFUSED,
    REJECTED,
    REQUESTS,
    Counters,
    Report,
    TrafficHistory,
    Window,
    add_counters,
    duration_quantile,
)
from meshd.control.instances.instance import Instance
from meshd.protocol.messages.graph import SERVER
from meshd.protocol.messages.operator import InstanceTraffic

MAX_PROXIES: Final = 20_000
"""A proxy with constant traffic needs 17 KB. Further ones count only for their workload."""


@attrs.define(eq=False)
class ServedCalls:
    """Those of one proxy. Times are seconds since the epoch."""

    requests: TrafficHistory = attrs.Factory(TrafficHistory)
    connections: TrafficHistory = attrs.Factory(TrafficHistory)
    first_call: float = 0.0
    reported_at: float = 0.0


@attrs.define(eq=False)
class CallsByProxy:
    """The calls of all proxies, until an hour after their last reports."""

    calls: dict[object, ServedCalls] = attrs.field(factory=dict, init=False)
    _due: float = attrs.field(default=0.0, init=False)

    def add(self, report: Report) -> None:
        """Count the calls in a report."""
        if report.now >= self._due:
            self._due = report.now + MINUTE
            self.calls = {key: calls for key, calls in self.calls.items() if calls.reported_at >= report.now - HOUR}
        if report.key not in self.calls:
            if len(self.calls) >= MAX_PROXIES:
                return
            self.calls[report.key] = ServedCalls()
        served = self.calls[report.key]
        served.reported_at = report.now
        requests: Counters = {}
        connections: Counters = {}
        for row, counters in report.rows:
            # A gateway serves the calls that it forwards.
            if row.way == SERVER or report.reporter.kind == "gateway":
                add_counters(connections if row.protocol == "tcp" else requests, counters)
        for history, counters in ((served.requests, requests), (served.connections, connections)):
            if counters:
                history.add(counters, report.begin, report.now)
                served.first_call = served.first_call or report.begin


def instance_row(instance: Instance, served: ServedCalls | None, window: Window) -> InstanceTraffic:
    """Return the row of an instance for operators. Connections count only if it serves no requests."""
    is_unmeasured = served is None and not instance.is_registered
    served = served or ServedCalls()
    is_tcp = served.requests.is_empty and not served.connections.is_empty
    counters = (served.connections if is_tcp else served.requests).within(window)
    requests = counters.get(REQUESTS, 0)

    def share(*outcomes: int) -> float:
        return min(1.0, sum(counters.get(outcome, 0) for outcome in outcomes) / requests) if requests else 0.0

    return InstanceTraffic(
        name=instance.id.name if instance.proxy is None else instance.proxy.name,
        address=instance.address,
        version=instance.version,
        tcp=is_tcp,
        rate=requests / window.seconds,
        errors=share(ERRORS),
        rejected=share(REFUSED, REJECTED),
        p50_ms=round(duration_quantile(counters, 0.5), 3),
        p99_ms=round(duration_quantile(counters, 0.99), 3),
        open_connections=round(counters.get(OPEN, 0) / window.seconds, 1),
        restarts=instance.restarts,
        started=instance.started if instance.may_work or instance.is_ready else 0.0,
        state=instance.state.value,
        reason=instance.reason,
        faulty=instance.is_faulty,
        unmeasured=is_unmeasured,
    )
