"""The stored calls of the last hour, as the rules for incidents read them. Pure.

Calls count as their callers saw them, because only a caller sees the network, its own limits, and a server that hangs.
The reports of a service's own sidecars tell which instance and which route it was.
"""

from __future__ import annotations

import enum
import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from functools import reduce
from heapq import nlargest
from operator import or_
from typing import Final, NamedTuple

import attrs

from meshd.control.graph.builder import (
    BLOCKED,
    ERRORS,
    GIVEN_UP,
    MINUTE,
    MINUTES,
    NO_ROUTE,
    SLOT,
    SLOTS,
    UNKNOWN_CALLERS,
    Counters,
    ReportedGraphEdge,
    TrafficHistory,
    add_counters,
    service_of,
)
from meshd.control.graph.routes import Route, with_graph_buckets
from meshd.control.graph.served import ServedCalls
from meshd.control.health.incidents.polls import is_long_poll
from meshd.control.instances.instance import Instance, Platform
from meshd.grouping import grouped
from meshd.protocol.messages.graph import SERVER
from meshd.protocol.messages.operator import Event, GraphNode

MAX_ROUTES: Final = 50
MAX_OTHER_ROUTES: Final = 10
"""The busiest routes of a service that are compared: of those that have worked, and of the others."""
MAX_COMPARED_INSTANCES: Final = 200
"""Of more instances, those with most recent failures are compared."""
MIN_SPAN: Final = 15

Interval = tuple[float, float]
"""A beginning and an end, in seconds since the epoch."""


class Subject(NamedTuple):
    """The requests to a service, or its TCP connections."""

    service: str
    """Its host, or the ID of a gateway or of a workload without a service."""
    is_tcp: bool = False


class View(enum.Enum):
    """Selects calls of a subject."""

    ALL = enum.auto()
    SERVED = enum.auto()
    """All calls as the service's own sidecars saw them, so each retry counts."""
    CALLER = enum.auto()
    SENT_TO = enum.auto()
    """The calls that callers have sent to a version; "" if they do not know it."""
    INSTANCE = enum.auto()
    VERSION = enum.auto()
    ROUTE = enum.auto()
    ROUTES = enum.auto()


class Part(NamedTuple):
    """Some calls of a subject. ``key``: the caller's service, the key of the instance, the version, or the routes."""

    view: View
    key: object = None


ALL: Final = Part(View.ALL)
SERVED: Final = Part(View.SERVED)


@attrs.frozen(eq=False)
class Calls:
    """The counters of some time."""

    counters: Mapping[int, int] = attrs.field(factory=dict)
    seconds: float = 0.0

    def __getitem__(self, counter: int) -> int:
        return self.counters.get(counter, 0)

    def __add__(self, other: Calls) -> Calls:
        counters = dict(self.counters)
        add_counters(counters, other.counters)
        return Calls(counters, self.seconds + other.seconds)

    def without(self, other: Calls) -> Calls:
        """Return the calls of the same time, without a part of them."""
        return Calls(_subtract(self.counters, other.counters), self.seconds)

    def per_second(self, count: float) -> float:
        return count / self.seconds if self.seconds else 0.0


def _subtract(counters: Mapping[int, int], others: Mapping[int, int]) -> Counters:
    return {counter: rest for counter, count in counters.items() if (rest := count - others.get(counter, 0)) > 0}


class Period(NamedTuple):
    """A minute or a slot."""

    begin: int
    end: int
    calls: Calls


@attrs.frozen(eq=False)
class Timeline:
    """Calls by minute, and by slot for the latest time. A time between two bounds counts for neither side."""

    _bounds: Sequence[int]
    _sums: Sequence[Counters]
    """All calls before each bound."""
    _first: int
    """The index of the bound before the first calls."""

    @classmethod
    def of(cls, bounds: Sequence[int], periods: Iterable[Counters]) -> Timeline:
        sums: list[Counters] = [{}]
        first = 0
        for counters in periods:
            if counters:
                add_counters(counters, sums[-1])
            sums.append(counters or sums[-1])
            if not sums[-1]:
                first += 1
        return cls(bounds, sums, first)

    def between(self, begin: float, end: float) -> Calls:
        """Return the calls of a time. The time before the very first calls does not count."""
        low = max(bisect_left(self._bounds, begin), self._first)
        high = bisect_right(self._bounds, end) - 1
        if low >= high:
            return Calls()
        return Calls(_subtract(self._sums[high], self._sums[low]), self._bounds[high] - self._bounds[low])

    def steady(self, begin: float, end: float) -> Calls:
        """As ``between``, for rates. The very first calls may have begun late in their period."""
        after_first = self._bounds[min(self._first + 1, len(self._bounds) - 1)]
        return self.between(max(begin, after_first), end)

    def before(self, moment: float, excluded: Iterable[Interval]) -> Calls:
        """Return all calls before a moment, except those of some times."""
        calls, begin = Calls(), 0.0
        for skipped_begin, skipped_end in sorted(excluded):
            calls += self.between(begin, min(skipped_begin, moment))
            begin = max(begin, skipped_end)
        return calls + self.between(begin, moment)

    def periods(self, begin: float) -> Iterator[Period]:
        """Yield the periods since a moment."""
        for index in range(bisect_left(self._bounds, begin), len(self._bounds) - 1):
            low, high = self._bounds[index], self._bounds[index + 1]
            yield Period(low, high, self.between(low, high))


@attrs.frozen(eq=False)
class CallGraph:
    """Who calls which service."""

    callers: Mapping[Subject, Mapping[str, Sequence[TrafficHistory]]]
    """The calls to each subject, by the service of the caller."""
    called: Mapping[str, Sequence[Subject]]
    nodes: Mapping[str, GraphNode]
    """One workload of each service."""
    sent: Mapping[Subject, Sequence[tuple[str, TrafficHistory]]]
    """The calls that callers report, each with the version to which they were sent."""

    @classmethod
    def of(cls, edges: Iterable[ReportedGraphEdge], owners: Mapping[str, str]) -> CallGraph:
        """``owners``: the services of pods and containers by their IP addresses."""
        nodes: dict[str, GraphNode] = {}
        accounts, to_versions = [], []
        for edge in edges:
            if edge.target in (NO_ROUTE, BLOCKED):
                continue
            target = _with_owner(edge.target, owners)
            caller, subject = service_of(edge.source), Subject(service_of(target), edge.protocol == "tcp")
            nodes.setdefault(caller, edge.source)
            nodes.setdefault(subject.service, target)
            accounts += [((subject, caller), account) for account in edge.accounts]
            to_versions += [
                (subject, (target.version, each.history)) for each in edge.accounts if each.key.way != SERVER
            ]
        callers: dict[Subject, dict[str, list[TrafficHistory]]] = {}
        for (subject, caller), own in grouped(accounts).items():
            # The server speaks only for callers that report nothing.
            sent = [account for account in own if account.key.way != SERVER]
            callers.setdefault(subject, {})[caller] = [account.history for account in sent or own]
        for subject, by_caller in callers.items():
            # Envoy does not know the caller of a connection that it cannot forward, and that caller has counted it.
            unknown = by_caller.get(UNKNOWN_CALLERS.id, ())
            if subject.is_tcp and len(by_caller) > 1 and not any(history.has_good_calls for history in unknown):
                by_caller.pop(UNKNOWN_CALLERS.id, None)
        called = grouped((caller, subject) for subject, by_caller in callers.items() for caller in by_caller)
        return cls(callers, called, nodes, grouped(to_versions))


def _with_owner(target: GraphNode, owners: Mapping[str, str]) -> GraphNode:
    """A call to a container whose sidecar has left has only its address as the target."""
    host = target.service.rpartition(":")[0].strip("[]")
    if target.kind != "outside" or host not in owners:
        return target
    return GraphNode(owners[host], owners[host], "", "service", owners[host])


def owners_of(instances: Mapping[str, Sequence[Instance]], served: Mapping[object, ServedCalls]) -> dict[str, str]:
    """Return the service that has last had each address of a pod or container."""
    pairs = [(each, service) for service, own in instances.items() for each in own if each.host]
    pairs.sort(key=lambda pair: served[pair[0].proxy].reported_at)
    return {instance.host: service for instance, service in pairs if instance.id.platform is not Platform.PROCESS}


@attrs.define(eq=False)
class History:
    """All that the rules know at one moment. It keeps the timelines that they have asked for."""

    graph: CallGraph
    now: float
    lateness: float
    """The seconds after which all proxies have reported a moment."""
    instances: Mapping[str, Sequence[Instance]] = attrs.field(factory=dict)
    served: Mapping[object, ServedCalls] = attrs.field(factory=dict)
    """The calls of each of these instances, by its proxy."""
    routes: Callable[[str], Mapping[Route, TrafficHistory]] = lambda _service: {}
    events: Callable[[str], Sequence[Event]] = lambda _service: ()
    """Returns the changes of the configuration and the steps of a Rollout."""
    streams: Callable[[str], Container[Route]] = lambda _service: ()
    declared_polls: Callable[[str], Iterable[str]] = lambda _service: ()
    """Returns the paths that the owner of a service has declared as long polls."""
    concerns: Callable[[float, Collection[str]], bool] = lambda _time, _names: True
    """Returns whether the change of the configuration at a time can affect some hosts or workloads."""
    is_configured: Callable[[str], bool] = lambda _host: True
    """Returns whether a host is that of a service, or the destination of a route."""
    _long_polls: dict[str, frozenset[str]] = attrs.field(factory=dict, init=False)
    _timelines: dict[tuple[Subject, Part], Timeline] = attrs.field(factory=dict, init=False)
    _by_sources: dict[tuple[TrafficHistory, ...], Timeline] = attrs.field(factory=dict, init=False)
    _sources: dict[tuple[Subject, View], Mapping[object, Sequence[TrafficHistory]]] = attrs.field(
        factory=dict, init=False
    )

    @property
    def end(self) -> int:
        """The moment until which all reports have arrived."""
        return int((self.now - self.lateness) // SLOT) * SLOT

    @property
    def span(self) -> float:
        """The seconds of more slots than a single report can fill."""
        return max(MIN_SPAN, SLOT * (math.ceil(self.lateness / SLOT) + 1))

    def node(self, service: str) -> GraphNode:
        return self.graph.nodes.get(service) or GraphNode(service, service, "", "outside")

    def parts(self, subject: Subject, view: View) -> list[Part]:
        """Return the callers, instances, versions or routes of a subject."""
        return [Part(view, key) for key in self._sources_of(subject, view)]

    def working_routes(self, subject: Subject) -> list[Part]:
        """Return the routes that have had good calls."""
        routes = self._sources_of(subject, View.ROUTE)
        return [Part(View.ROUTE, route) for route, histories in routes.items() if histories[0].has_good_calls]

    def is_stopped(self, service: str) -> bool:
        """Whether a service had instances, and all of them have left the mesh."""
        instances = self.instances.get(service, ())
        return bool(instances) and not any(instance.is_registered for instance in instances)

    def is_unused(self, service: str) -> bool:
        """Whether no call can be sent to a host of the mesh. An outside host needs no configuration for that."""
        is_name_only = self.node(service).kind == "service" and not self.instances.get(service)
        return is_name_only and not self.is_configured(service)

    def serving_since(self, instance: Instance) -> float:
        """Return when an instance has begun to serve after its last start; 0 if it has had no calls."""
        first_call = self.served[instance.proxy].first_call
        return first_call and max(first_call, instance.ready_since if instance.restarts else instance.started)

    def long_polls(self, service: str) -> frozenset[str]:
        """Return the declared paths of a service, and of all services to which it may pass its requests on."""
        if service not in self._long_polls:
            reached, pending = {service}, [service]
            while pending:
                called = {subject.service for subject in self.graph.called.get(pending.pop(), ())}
                pending += called - reached
                reached |= called
            self._long_polls[service] = frozenset(path for each in reached for path in self.declared_polls(each))
        return self._long_polls[service]

    def is_timed(self, subject: Subject, route: Part) -> bool:
        """Whether the server decides how long the calls of a route take."""
        assert isinstance(route.key, tuple)
        if route.key in self.streams(subject.service):
            return False
        return not is_long_poll(route.key[2], self.long_polls(subject.service))

    def good_slots(self, subject: Subject, part: Part) -> int:
        """Return one bit for each slot with good calls. The lowest is for the slot before ``end``."""
        last = self.end // SLOT - 1
        return reduce(or_, (history.good_slots(last) for history in self._histories_of(subject, part)), 0)

    def timeline(self, subject: Subject, part: Part = ALL) -> Timeline:
        found = self._timelines.get((subject, part))
        if found is None:
            # The only caller, instance or route of a service has the same calls as the whole service.
            histories = tuple(self._histories_of(subject, part))
            if histories not in self._by_sources:
                bounds, periods = self._read(histories)
                if part.view in (View.ROUTE, View.ROUTES):
                    periods = [with_graph_buckets(counters) for counters in periods]
                self._by_sources[histories] = Timeline.of(bounds, periods)
            found = self._timelines[subject, part] = self._by_sources[histories]
        return found

    def _histories_of(self, subject: Subject, part: Part) -> Sequence[TrafficHistory]:
        if isinstance(part.key, frozenset):
            routes = self._sources_of(subject, View.ROUTE)
            return [history for route in part.key for history in routes.get(route, ())]
        return self._sources_of(subject, part.view).get(part.key, ())

    def _sources_of(self, subject: Subject, view: View) -> Mapping[object, Sequence[TrafficHistory]]:
        if (subject, view) not in self._sources:
            self._sources[subject, view] = grouped(self._find_sources(subject, view))
        return self._sources[subject, view]

    def _find_sources(self, subject: Subject, view: View) -> Iterator[tuple[object, TrafficHistory]]:
        if view in (View.ALL, View.CALLER):
            for caller, histories in self.graph.callers.get(subject, {}).items():
                key = caller if view is View.CALLER else None
                yield from ((key, history) for history in histories)
        elif view is View.SENT_TO:
            yield from self.graph.sent.get(subject, ())
        elif view is View.ROUTE:
            if not subject.is_tcp:
                by_success = grouped((pair[1].has_good_calls, pair) for pair in self.routes(subject.service).items())
                yield from by_success.get(True, ())[:MAX_ROUTES]
                yield from by_success.get(False, ())[:MAX_OTHER_ROUTES]
        else:
            instances = self.instances.get(subject.service, ())
            if view is View.INSTANCE and len(instances) > MAX_COMPARED_INSTANCES:
                instances = nlargest(MAX_COMPARED_INSTANCES, instances, key=self._recent_failures)
            for instance in instances:
                served = self.served[instance.proxy]
                history = served.connections if subject.is_tcp else served.requests
                keys = {View.INSTANCE: instance.proxy, View.VERSION: instance.version}
                if not history.is_empty:
                    yield keys.get(view), history

    def _recent_failures(self, instance: Instance) -> tuple[int, float]:
        served = self.served[instance.proxy]
        minutes, now = served.requests.minutes, int(self.now // MINUTE)
        recent = (minutes.of(minute) for minute in (now - 1, now))
        return sum(each.get(ERRORS, 0) + each.get(GIVEN_UP, 0) for each in recent), served.reported_at

    def _read(self, histories: Sequence[TrafficHistory]) -> tuple[list[int], list[Counters]]:
        """Return the bounds of all periods, and the sum of the histories in each."""
        oldest_slot = int(self.now // SLOT) - SLOTS + 1
        first_in_slots = math.ceil(oldest_slot * SLOT / MINUTE)
        minutes = range(int(self.now // MINUTE) - MINUTES + 1, first_in_slots)
        slots = range(first_in_slots * MINUTE // SLOT, self.end // SLOT)
        periods: list[Counters] = [{} for _ in range(len(minutes) + len(slots))]
        for history in histories:
            for series, numbers, offset in ((history.minutes, minutes, 0), (history.slots, slots, len(minutes))):
                for number in series:
                    if number in numbers:
                        add_counters(periods[offset + number - numbers.start], series.of(number))
        bounds = [minute * MINUTE for minute in minutes]
        bounds += [slot * SLOT for slot in range(slots.start, slots.start + len(slots) + 1)]
        return bounds, periods
