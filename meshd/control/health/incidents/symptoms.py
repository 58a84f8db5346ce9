"""Finds the services whose calls got worse, and when that began. Pure.

The last seconds or minutes are compared with the hour before them: for the whole service, and for each of its callers,
instances and routes. There are three rules:

- Errors count if their share has risen.
- Slow and hanging calls count as far as routes have got worse, each compared with itself.
- Any client can cause a 4xx status or a redirect, or give up. These count only where the good calls have stopped.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise, takewhile
from typing import Final

import attrs

from meshd.control.graph.builder import MINUTE, REQUESTS, SLOT, duration_quantile, good_calls
from meshd.control.graph.reasons import reasons_in
from meshd.control.guards.verdict import USUAL_HANGING, Verdict
from meshd.control.health.incidents import measures
from meshd.control.health.incidents.history import ALL, SERVED, Calls, History, Interval, Part, Subject, Timeline, View
from meshd.control.health.incidents.measures import MIN_USUAL_CALLS, Comparison, Kind, Measure, Share
from meshd.control.health.incidents.pauses import unusual_pause
from meshd.control.health.requests import WARNING_THRESHOLD
from meshd.protocol.messages.reasons import GRPC_PREFIX

WINDOWS: Final = (15, 30, 60, 120, 300, 900)
"""The recent seconds that are compared. A service with few calls needs the long ones."""
MIN_BAD_CALLS: Final = 5
MIN_BAD_PERIODS: Final = 3
MIN_SLOW_TIME: Final = 20.0
"""Seconds. A garbage collection or a busy machine slows calls for less time."""
MIN_HIDDEN_TIME: Final = 30.0
"""Seconds of failures at one instance that no caller has noticed. One that is being replaced has shorter ones."""
MIN_STALL_TIME: Final = 25.0
"""Seconds in which requests hang and none ends."""
MIN_MIXED_TIME: Final = 5.0 * MINUTE
"""Seconds without a good call, if the bad ones may be those of other clients."""
MIN_RATE_FACTOR: Final = 2.0
NEARLY_ALL: Final = 0.9
MIN_KNOWN_SHARE: Final = 0.5
"""The share of a service's good calls that its usual routes must have. Paths with names in them may never repeat."""
MIN_ROUTE_SHARE: Final = 0.75
"""The share of the additional bad calls that these routes must have."""
MIN_RATE_CALLS: Final = 50
_REPLACEMENTS: Final = (measures.GIVEN_UP, measures.REJECTED, measures.REDIRECTED)
_RISES: Final = (measures.FAILED, measures.HANGING, measures.slower_than(measures.MIN_LATENCY_INCREASE))
"""Every measure of a rise counts only calls that one of these counts."""


@attrs.frozen(eq=False)
class Symptom:
    """Calls that are worse than usual. Times are seconds since the epoch."""

    subject: Subject
    part: Part
    measure: Measure
    usual: Calls
    limit: float
    """The share above which a period is bad."""
    began: float
    last_bad: float
    """The end of the last bad period."""
    longest_pause: float = 0.0
    """Seconds between two bad periods, as in a crash loop."""
    long_polls: frozenset[str] = frozenset()
    """The paths that were declared when it was found."""
    worst: tuple[float, float] = (0.0, 0.0)
    """The highest level of its part, and of all calls (``endings.py``)."""
    worsened: float = 0.0
    """When it last got worse."""


@attrs.frozen(eq=False)
class Search:
    """The search for new symptoms of one subject."""

    history: History
    subject: Subject
    excluded: Sequence[Interval] = ()
    """The times that are not usual, such as those of its incidents."""
    earliest: float = 0.0
    """The end of its last incident."""
    latency_factor: float = measures.LATENCY_FACTOR
    """How many times as long as its usual median a call of a route must take to count as slow."""
    _usual_calls: dict[tuple[Part, float], Calls] = attrs.field(factory=dict, init=False)
    _recent_calls: dict[tuple[Part, float], Calls] = attrs.field(factory=dict, init=False)
    _routes: dict[float, list[Part]] = attrs.field(factory=dict, init=False)

    def find(self, known: Collection[Kind]) -> Iterator[Symptom]:
        """Yield one symptom of each kind that is not known yet."""
        found = set(known)
        long_polls = self.history.long_polls(self.subject.service)
        for search in (self._find_rises, self._find_stops):
            for symptom in search(found):
                found.add(symptom.measure.kind)
                yield attrs.evolve(symptom, long_polls=long_polls, worsened=symptom.last_bad)

    def timed_routes(self, begin: float) -> list[Part]:
        """Return the usual routes without long polls and streams: first together, then each."""
        routes = [route for route in self._usual_routes(begin) if self.history.is_timed(self.subject, route)]
        return [_together(routes), *routes]

    def _find_rises(self, found: Collection[Kind]) -> Iterator[Symptom]:
        for begin in dict.fromkeys(max(self.history.end - seconds, self.earliest) for seconds in WINDOWS):
            for part in self._parts(begin):
                for comparison in self._comparisons(part, begin):
                    if comparison.measure.kind not in found and (symptom := self._judge_rise(part, comparison, begin)):
                        yield symptom

    def _parts(self, begin: float) -> Iterator[Part]:
        if routes := self._usual_routes(begin):
            yield self.timed_routes(begin)[0]
        yield ALL
        for view in (View.CALLER, View.INSTANCE):
            parts = self.history.parts(self.subject, view)
            # The only instance still shows the failures that retries hide.
            if len(parts) > 1 or view is View.INSTANCE:
                yield from parts
        yield from routes

    def _comparisons(self, part: Part, begin: float) -> Iterator[Comparison]:
        calls = self._recent(part, begin)
        if all(measure.share(calls).bad < MIN_BAD_CALLS for measure in _RISES):
            return
        usual = self._usual(part, begin)
        compared = [measures.FAILED]
        if _is_known(usual) and not self.subject.is_tcp:
            compared += [measures.HANGING, *measures.latency_measures(usual)]
        for measure in compared:
            if measure.share(calls).bad >= MIN_BAD_CALLS:
                yield Comparison(measure, usual, calls)

    def _judge_rise(self, part: Part, comparison: Comparison, begin: float) -> Symptom | None:
        if not self._has_risen(comparison):
            return None
        if comparison.measure.kind is not Kind.FAILED and not self._are_routes_slower(part, comparison, begin):
            return None
        return self._with_times(part, comparison, begin, max(self.history.end - WINDOWS[-1], self.earliest))

    def _has_risen(self, comparison: Comparison) -> bool:
        measure, usual, recent = comparison.measure, comparison.usual, comparison.recent
        if not usual.is_known:
            # An application may call any number of outside hosts that have never worked.
            is_outside = self.history.node(self.subject.service).kind == "outside"
            if measure.kind is not Kind.FAILED or is_outside or recent.value < WARNING_THRESHOLD:
                return False
            return measure.compare(Share(0.0, recent.total), recent) is Verdict.WORSE
        if measure.compare(usual, recent) is not Verdict.WORSE:
            return False
        if measure.kind is Kind.FAILED and recent.value >= NEARLY_ALL:
            return True
        # The share also rises if there are only fewer good calls, as at night.
        usual_rate = comparison.usual_calls.per_second(usual.bad)
        return comparison.calls.per_second(recent.bad) >= MIN_RATE_FACTOR * usual_rate

    def _are_routes_slower(self, part: Part, comparison: Comparison, begin: float) -> bool:
        """The latest calls must show it too. Otherwise a usually slow route could prolong a short delay of others."""
        if part.view is not View.ROUTE and not self._knows_routes(begin) and comparison.increase < WARNING_THRESHOLD:
            return False
        since = max(begin, self.history.end - self.history.span)
        latest = attrs.evolve(comparison, calls=self._recent(part, since))
        if latest.excess <= 0 or self.is_other_mix(part, latest, begin, since):
            return False
        return not self.is_other_mix(part, comparison, begin, begin)

    def is_other_mix(self, part: Part, comparison: Comparison, begin: float, since: float) -> bool:
        """Whether slow or hanging calls are on routes that have always had them, that are new, or that may wait.

        The baseline ends at ``begin``, and the compared calls start at ``since``.
        """
        measure = comparison.measure
        routes = self.timed_routes(begin)[1:]
        if measure.kind is Kind.HANGING:
            routes = [route for route in routes if measure.share(self._usual(route, begin)).value < USUAL_HANGING]
        if part.view is View.ROUTE:
            return part not in routes
        if self._knows_routes(begin):
            return not self._is_on_routes(part, comparison, routes, begin, since)
        return bool(self.history.long_polls(self.subject.service))

    def _find_stops(self, found: Collection[Kind]) -> Iterator[Symptom]:
        if self.subject.is_tcp:
            return
        history = self.history
        routes = self._usual_routes(history.end)
        callers, instances = (history.parts(self.subject, view) for view in (View.CALLER, View.INSTANCE))
        for part in (_together(routes), ALL, *callers, *routes, *instances):
            begin = unusual_pause(history.good_slots(self.subject, part), history.end, self.excluded)
            if begin is None or history.end - max(begin, self.earliest) < history.span:
                continue
            begin = max(begin, self.earliest)
            # The 4xx responses of one instance are a part of the calls, on any route and from any caller.
            for measure in (measures.GIVEN_UP,) if part.view is View.INSTANCE else _REPLACEMENTS:
                if measure.kind not in found and (symptom := self._judge_stop(part, measure, begin)):
                    yield symptom
            if Kind.STALLED not in found and (symptom := self._find_stall(part, begin)):
                yield symptom

    def _judge_stop(self, part: Part, measure: Measure, begin: float) -> Symptom | None:
        """Judge a part that has had no good call since a moment."""
        comparison = Comparison(measure, self._usual(part, begin), self._recent(part, begin))
        if comparison.recent.bad < MIN_BAD_CALLS or comparison.recent.value <= 0.5:
            return None
        if measure.kind is Kind.GIVEN_UP and not _has_waited_longer(comparison):
            return None
        # Routes do not have the status of gRPC.
        is_grpc = any(reason.startswith(GRPC_PREFIX) for reason in reasons_in(comparison.calls.counters))
        has_routes = part.view is View.ROUTE or (self._knows_routes(begin) and not is_grpc)
        if has_routes and not self._is_on_routes(part, comparison, self._usual_routes(begin), begin, begin):
            return None
        has_lasted = has_routes and self.history.end - begin >= MIN_MIXED_TIME
        if not (has_lasted or _has_same_clients(comparison, calls_just_before(self._timeline(part), begin - SLOT))):
            return None
        symptom = self._with_times(part, comparison, begin, begin - SLOT)
        return None if symptom is None else attrs.evolve(symptom, limit=NEARLY_ALL)

    def _find_stall(self, part: Part, begin: float) -> Symptom | None:
        """Clients with a fixed number of workers send no further calls when all of them wait."""
        end = self.history.end
        periods = list(self._timeline(part).periods(begin))
        stalled = list(takewhile(lambda period: measures.STALLED.share(period.calls).bad, reversed(periods)))
        began = stalled[-1].begin if stalled else end
        usual = self._usual(part, begin)
        if end - began < max(MIN_STALL_TIME, self.history.span) or measures.HANGING.share(usual).value >= USUAL_HANGING:
            return None
        return Symptom(self.subject, part, measures.STALLED, usual, 0.5, began, end)

    def _knows_routes(self, begin: float) -> bool:
        known_calls = sum(good_calls(self._usual(route, begin).counters) for route in self._usual_routes(begin))
        return known_calls > 0 and known_calls >= MIN_KNOWN_SHARE * good_calls(self._usual(ALL, begin).counters)

    def _is_on_routes(
        self, part: Part, comparison: Comparison, routes: Sequence[Part], begin: float, since: float
    ) -> bool:
        """Whether these routes have the additional bad calls, each compared with itself."""
        measure = comparison.measure
        compared = (self._compare_route(measure, route, begin, since) for route in routes)
        if sum(max(0.0, each.excess) for each in compared) >= MIN_ROUTE_SHARE * comparison.excess:
            return True
        if part.view not in (View.ALL, View.CALLER) or measure.kind is Kind.HANGING:
            return False
        # The routes do not show what happens in the network, or in the proxy of a caller.
        served = Comparison(measure, self._usual(SERVED, begin), self._recent(SERVED, since))
        has_own_reports = _is_known(served.usual_calls)
        return has_own_reports and served.excess < comparison.excess / 2

    def _compare_route(self, measure: Measure, route: Part, begin: float, since: float) -> Comparison:
        usual = self._usual(route, begin)
        if measure.kind is Kind.SLOW:
            own_limit = self.latency_factor * duration_quantile(usual.counters, 0.5)
            measure = measures.slower_than(max(measure.limit_ms, own_limit))
        return Comparison(measure, usual, self._recent(route, since))

    def _with_times(self, part: Part, comparison: Comparison, begin: float, earliest: float) -> Symptom | None:
        """Return the symptom since its first bad period; None if it is too short, or is over."""
        history, measure = self.history, comparison.measure
        usual_share = comparison.usual.value if comparison.usual.is_known else 0.0
        halfway = (usual_share + comparison.recent.value) / 2
        bad = _bad_periods(self._timeline(part), measure, halfway, earliest)
        if len(bad) < MIN_BAD_PERIODS or history.end - bad[-1][1] >= history.span:
            return None
        if sum(end - start for start, end in bad) < self._min_time(part, comparison, begin):
            return None
        began = bad[0][0]
        pauses = (later[0] - earlier[1] for earlier, later in pairwise(bad))
        limit = halfway
        if measure.kind is Kind.FAILED:
            # Fewer failures are still an incident. Of the other kinds, those of another mix of calls can remain.
            limit = min(halfway, usual_share + measure.allowed_increase(usual_share))
        return Symptom(self.subject, part, measure, self._usual(part, began), limit, began, bad[-1][1], max(pauses))

    def _min_time(self, part: Part, comparison: Comparison, begin: float) -> float:
        measure, span = comparison.measure, self.history.span
        if measure.kind is Kind.SLOW:
            return max(span, MIN_SLOW_TIME)
        if measure.share(self._recent(ALL, begin)).bad < comparison.excess / 2:
            # In a rolling update, one instance after the other has a few.
            return max(span, MIN_HIDDEN_TIME) if part.view is View.INSTANCE else math.inf
        return span

    def _usual_routes(self, begin: float) -> list[Part]:
        if begin not in self._routes:
            usual = {route: self._usual(route, begin) for route in self.history.working_routes(self.subject)}
            self._routes[begin] = [route for route in usual if good_calls(usual[route].counters) >= MIN_USUAL_CALLS]
        return self._routes[begin]

    def _timeline(self, part: Part) -> Timeline:
        return self.history.timeline(self.subject, part)

    def _recent(self, part: Part, begin: float) -> Calls:
        if (part, begin) not in self._recent_calls:
            self._recent_calls[part, begin] = self._timeline(part).between(begin, self.history.end)
        return self._recent_calls[part, begin]

    def _usual(self, part: Part, begin: float) -> Calls:
        if (part, begin) not in self._usual_calls:
            self._usual_calls[part, begin] = self._find_usual(part, begin)
        return self._usual_calls[part, begin]

    def _find_usual(self, part: Part, begin: float) -> Calls:
        """A new instance is compared with the earlier ones, or else with the others."""
        usual = self._timeline(part).before(begin, self.excluded)
        if part.view is View.INSTANCE and not _is_known(usual):
            usual = self._timeline(SERVED).before(begin, self.excluded)
            if not _is_known(usual):
                usual = self._recent(SERVED, begin).without(self._recent(part, begin))
        return usual


def _together(routes: Sequence[Part]) -> Part:
    return Part(View.ROUTES, frozenset(route.key for route in routes))


def _is_known(usual: Calls) -> bool:
    return usual[REQUESTS] >= MIN_USUAL_CALLS


def _has_waited_longer(comparison: Comparison) -> bool:
    """Whether clients have waited much longer than a response usually takes. A cancelled search has not."""
    usual, recent = (duration_quantile(calls.counters, 0.5) for calls in (comparison.usual_calls, comparison.calls))
    return recent >= measures.LATENCY_FACTOR * usual


def _has_same_clients(comparison: Comparison, earlier: Calls) -> bool:
    """Whether the bad calls began when the good ones stopped, and are about as many as those."""
    rate = comparison.calls.per_second(comparison.recent.bad)
    bad_rate = earlier.per_second(comparison.measure.share(earlier).bad)
    total_rate = earlier.per_second(earlier[REQUESTS])
    is_new = rate >= MIN_RATE_FACTOR * bad_rate
    return is_new and total_rate / MIN_RATE_FACTOR <= rate <= total_rate * MIN_RATE_FACTOR


def calls_just_before(timeline: Timeline, moment: float) -> Calls:
    """Return the shortest time before a moment that has enough calls for a rate. Traffic can change at any time."""
    for seconds in WINDOWS:
        calls = timeline.steady(moment - seconds, moment)
        if calls[REQUESTS] >= MIN_RATE_CALLS:
            break
    return calls


def _bad_periods(timeline: Timeline, measure: Measure, limit: float, earliest: float) -> list[Interval]:
    """Return the periods above a limit, within the time that has the most calls above it and ends last."""
    worst: list[Interval] = []
    current: list[Interval] = []
    total = highest = 0.0
    for period in timeline.periods(earliest):
        excess = measure.share(period.calls).excess(limit)
        total += excess
        if total <= 0:
            current, total, highest = [], 0.0, 0.0
        elif excess > 0:
            current = [*current, (period.begin, period.end)]
            if total > highest:
                worst, highest = current, total
    return worst
