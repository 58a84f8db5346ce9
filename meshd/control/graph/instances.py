"""The calls that each instance has served within the last hour, and its restarts. Pure.

An instance is one proxy with its application. The service graph adds up all instances of a workload.

A restart is a start that nobody has asked for, and only the owner of an instance can know that. So Docker counts those
of a container, and the kubelet those of a pod. For other instances, the sidecar's reports count.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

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
from meshd.protocol.messages.graph import SERVER, Starts
from meshd.protocol.messages.operator import InstanceTraffic

MAX_INSTANCES: Final = 20_000
"""An instance with constant traffic needs 17 KB. Further ones count only for their workload."""
MAX_RESTART_TIMES: Final = 30
MAX_RESTART_PAUSE: Final = 2.0 * MINUTE
"""Docker waits up to a minute before a restart, and the sidecar has left in that time."""


class Location(NamedTuple):
    """Where an instance runs."""

    name: str
    """The name of its proxy."""
    host: str = ""
    port: int = 0
    machine: str = ""
    """The name of its machine, pod or container."""
    has_platform: bool = False
    """Whether it is a pod or a container."""


@attrs.define(eq=False)
class Instance:
    """One instance. Times are seconds since the epoch, and 0 if they are unknown."""

    key: object
    workload: str
    """Its ID in the graph."""
    service: str
    version: str
    location: Location
    requests: TrafficHistory = attrs.Factory(TrafficHistory)
    connections: TrafficHistory = attrs.Factory(TrafficHistory)
    started: float = 0.0
    first_started: float = 0.0
    """Its earliest known start. A successor can have the name of the instance that it replaces."""
    serving_since: float = 0.0
    """Its first call after its last start."""
    restarts: int = 0
    restart_times: tuple[float, ...] = ()
    """The latest ones. Of several restarts between two reports, each has the time of the last."""
    exit_code: int = 0
    """With ``meshd run``, the code of the application's last failure; 0 if it was stopped after that."""
    reported_at: float = 0.0
    _starts: Starts | None = None
    _has_unregistered: bool = False
    """Whether the process of ``_starts`` has left the mesh itself."""
    _platform_restarts: int = 0

    @property
    def has_failed(self) -> bool:
        """Whether its application has exited with an error, and has not started again."""
        return self._starts is not None and bool(self._starts.exit_code)

    def note_leave(self) -> None:
        """Its proxy has unregistered."""
        self._has_unregistered = True

    def note_starts(self, starts: Starts, now: float) -> None:
        """Read the starts in a report of its proxy."""
        before = self._starts
        is_new_process = before is None or before.process != starts.process
        new_starts = starts.count
        if before is not None and not is_new_process:
            new_starts -= before.count
        restarts = new_starts - is_new_process
        if starts.runs_application:
            # The command still runs, so it has only replaced its sockets, as a development server does.
            restarts = 0
        if before is not None and is_new_process:
            has_crashed = bool(before.exit_code) or not self._has_unregistered
            restarts += has_crashed
            self.exit_code, self._has_unregistered = before.exit_code, False
        self._starts = starts
        self.exit_code = starts.exit_code or self.exit_code
        if new_starts > 0:
            self._note_start(now - starts.seconds)
        if restarts > 0 and not self.location.has_platform:
            self._note_restarts(restarts, now - starts.seconds, is_first=before is None)

    def note_platform(self, restarts: int, last_exit: float) -> None:
        """Read the count of Docker or of the kubelet. A lower one is that of a successor with the same name."""
        if restarts < self._platform_restarts:
            self._platform_restarts, self.restarts, self.restart_times = 0, 0, ()
        before, self._platform_restarts = self._platform_restarts, restarts
        if restarts > before:
            self._note_start(last_exit)
            self._note_restarts(restarts - before, last_exit, is_first=not before)

    def _note_start(self, moment: float) -> None:
        self.first_started = self.first_started or moment
        if moment > self.started:
            self.started, self.serving_since = moment, 0.0

    def _note_restarts(self, count: int, moment: float, *, is_first: bool) -> None:
        self.restarts += count
        # The restarts before the first report may be spread over months.
        timed = min(count, 1 if is_first else MAX_RESTART_TIMES)
        self.restart_times = tuple(sorted((*self.restart_times, *[moment] * timed)))[-MAX_RESTART_TIMES:]

    def traffic(self, window: Window) -> InstanceTraffic:
        """Return its row for operators. Connections count only if it serves no requests."""
        counters = self.requests.within(window)
        is_tcp = self.requests.is_empty and not self.connections.is_empty
        if is_tcp:
            counters = self.connections.within(window)
        requests = counters.get(REQUESTS, 0)

        def share(*outcomes: int) -> float:
            return min(1.0, sum(counters.get(outcome, 0) for outcome in outcomes) / requests) if requests else 0.0

        return InstanceTraffic(
            name=self.location.name,
            address=address_text(self.location, with_port=True),
            version=self.version,
            tcp=is_tcp,
            rate=requests / window.seconds,
            errors=share(ERRORS),
            rejected=share(REFUSED, REJECTED),
            p50_ms=round(duration_quantile(counters, 0.5), 3),
            p99_ms=round(duration_quantile(counters, 0.99), 3),
            open_connections=round(counters.get(OPEN, 0) / window.seconds, 1),
            restarts=self.restarts,
            started=self.started,
        )


def address_text(location: Location, *, with_port: bool) -> str:
    """Return the address of an instance; "" if it has none, as a gateway."""
    if not (with_port and location.host and location.port):
        return location.host
    host = f"[{location.host}]" if ":" in location.host else location.host
    return f"{host}:{location.port}"


def instance_names(instances: Sequence[Instance]) -> dict[Instance, str]:
    """Return the shortest names that tell the instances of a service from each other."""
    hosts = Counter(instance.location.host for instance in instances)
    return {
        each: address_text(each.location, with_port=hosts[each.location.host] > 1) or each.location.name
        for each in instances
    }


class Instances:
    """All instances that have reported, until an hour after they have left.

    Args:
        locate: Returns where a proxy runs; None if it has left the mesh.
    """

    def __init__(self, locate: Callable[[object], Location | None] = lambda _key: None) -> None:
        self._locate = locate
        self._instances: dict[object, Instance] = {}
        self._due = 0.0

    def __iter__(self) -> Iterator[Instance]:
        return iter(tuple(self._instances.values()))

    def has_left(self, instance: Instance) -> bool:
        """Whether its proxy has unregistered. A proxy that has crashed or lost its network has not."""
        return self._locate(instance.key) is None

    def note_leave(self, key: object) -> None:
        """A proxy has unregistered."""
        if (instance := self._instances.get(key)) is not None:
            instance.note_leave()

    def add(self, report: Report) -> None:
        """Add the calls that the reporter has served."""
        if report.now >= self._due:
            self._expire(report.now)
        instance = self._find(report)
        if instance is None:
            return
        instance.reported_at = report.now
        if report.starts is not None:
            instance.note_starts(report.starts, report.now)
        requests: Counters = {}
        connections: Counters = {}
        for row, counters in report.rows:
            # A gateway serves the calls that it forwards.
            if row.way == SERVER or report.reporter.kind == "gateway":
                add_counters(connections if row.protocol == "tcp" else requests, counters)
        for history, counters in ((instance.requests, requests), (instance.connections, connections)):
            if counters:
                history.add(counters, report.begin, report.now)
                instance.serving_since = instance.serving_since or report.begin

    def _find(self, report: Report) -> Instance | None:
        instance, reporter = self._instances.get(report.key), report.reporter
        if instance is None and len(self._instances) < MAX_INSTANCES:
            location = self._locate(report.key) or Location(reporter.name)
            instance = Instance(report.key, reporter.id, reporter.service, reporter.version, location)
            self._instances[report.key] = instance
        elif instance is not None and report.now > instance.reported_at // MINUTE * MINUTE + MINUTE:
            # The address of a machine and the labels of a pod can change.
            instance.location = self._locate(report.key) or instance.location
            instance.workload, instance.version = reporter.id, reporter.version
        return instance

    def _expire(self, now: float) -> None:
        self._due = now + MINUTE
        for instance in self:
            if instance.reported_at < now - HOUR and self.has_left(instance):
                del self._instances[instance.key]


def instance_rows(
    instances: Instances, own: Sequence[Instance], window: Window, now: float
) -> tuple[InstanceTraffic, ...]:
    """Return the rows for the instances of one service. Those that have left count only if they had calls or restart."""
    shown = []
    for instance in own:
        row = instance.traffic(window)
        is_restarting = instance.restarts and instance.started > now - MAX_RESTART_PAUSE
        if not instances.has_left(instance):
            shown.append(row)
        elif row.rate or is_restarting:
            shown.append(attrs.evolve(row, started=0.0))
    return tuple(sorted(shown, key=lambda row: row.name))
