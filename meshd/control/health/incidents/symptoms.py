"""Finds the services whose calls got worse, and when that began and ended. Pure.

The last seconds or minutes are compared with the hour before them: for the whole service, and for each of its callers,
instances and routes. A higher share of bad calls is not enough, because the mix of calls changes all day:

- The bad calls per second must have risen too. Otherwise there are only fewer good ones, as at night.
- The routes that usually work must have got worse. A scanner or a rare report uses other routes.
- Calls with a 4xx status, redirected ones and hanging ones must replace good calls. Everybody can send additional ones.
- It must last for more than one report.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from itertools import islice, pairwise, takewhile
from typing import Final

import attrs

from meshd.control.graph.builder import MINUTE, REQUESTS, good_calls
from meshd.control.graph.reasons import reasons_in
from meshd.control.health.incidents import measures
from meshd.control.health.incidents.history import ALL, SERVED, Calls, History, Interval, Part, Subject, Timeline, View
from meshd.control.health.incidents.measures import Comparison, Kind, Measure, Share
from meshd.control.health.requests import WARNING_THRESHOLD
from meshd.control.releases.verdict import Verdict
from meshd.protocol.messages.outcomes import HANG_TIME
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
"""Seconds in which requests hang and none ends. Most long polls end sooner."""
MAX_QUIET_TIME: Final = 5.0 * MINUTE
"""Seconds without bad calls after which a symptom has certainly ended."""
MIN_RATE_FACTOR: Final = 2.0
NEARLY_ALL: Final = 0.9
MISSING_THRESHOLD: Final = 3.5
"""The standard deviations by which good calls must become fewer, so that bad calls replace them."""
MIN_ROUTE_CALLS: Final = measures.MIN_USUAL_CALLS
"""The good calls with which a route usually works."""
MIN_KNOWN_SHARE: Final = 0.5
"""The share of a service's good calls that such routes must have. Paths with names in them may never repeat."""
MIN_ROUTE_SHARE: Final = 0.75
"""The share of the additional bad calls that such routes must have."""
MIN_RATE_CALLS: Final = 50
_LONG_CALLS: Final = measures.slower_than(HANG_TIME * 1000)
_OUTCOMES: Final = (measures.HANGING, measures.REJECTED, measures.REDIRECTED)
_CANDIDATES: Final = (measures.FAILED, *_OUTCOMES, measures.slower_than(measures.MIN_LATENCY_INCREASE))
"""Every measure counts only calls that one of these counts."""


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


def follow_symptom(history: History, symptom: Symptom) -> Symptom:
    """Return a symptom with the bad periods since its last one."""
    last_bad, longest_pause, excess = symptom.last_bad, symptom.longest_pause, 0.0
    for period in history.timeline(symptom.subject, symptom.part).periods(last_bad):
        added = symptom.measure.share(period.calls).excess(symptom.limit)
        excess += added
        if added > 0 and excess > 0:
            longest_pause = max(longest_pause, period.begin - last_bad)
            last_bad, excess = period.end, 0.0
    return attrs.evolve(symptom, last_bad=last_bad, longest_pause=longest_pause)


def has_ended(history: History, symptom: Symptom) -> bool:
    """Whether the calls have been good for longer than the symptom has ever paused."""
    quiet_time = max(history.span, min(2 * symptom.longest_pause, MAX_QUIET_TIME))
    if not has_calls_after(history, symptom.subject, symptom.last_bad):
        quiet_time = MAX_QUIET_TIME
    return history.end - symptom.last_bad >= quiet_time


def has_calls_after(history: History, subject: Subject, moment: float) -> bool:
    """Whether any calls show that a subject has recovered."""
    calls = history.timeline(subject).between(moment, history.end)
    return bool(calls[REQUESTS] or measures.count_responses(calls))


@attrs.frozen(eq=False)
class Search:
    """The search for new symptoms of one subject."""

    history: History
    subject: Subject
    excluded: Sequence[Interval] = ()
    """The times that are not usual, such as those of its incidents."""
    earliest: float = 0.0
    """The end of its last incident."""
    _usual_calls: dict[tuple[Part, float], Calls] = attrs.field(factory=dict, init=False)
    _recent_calls: dict[tuple[Part, float], Calls] = attrs.field(factory=dict, init=False)
    _routes: dict[float, list[Part]] = attrs.field(factory=dict, init=False)

    def find(self, known: Collection[Kind]) -> Iterator[Symptom]:
        """Yield one symptom of each kind that is not known yet."""
        found = set(known)
        begins = dict.fromkeys(max(self.history.end - seconds, self.earliest) for seconds in WINDOWS)
        for begin in begins:
            for part in self._parts(begin):
                for comparison in self._comparisons(part, begin):
                    if comparison.measure.kind not in found and (symptom := self._judge(part, comparison, begin)):
                        found.add(comparison.measure.kind)
                        yield symptom
        if Kind.STALLED not in found and not self.subject.is_tcp:
            parts = (ALL, *self.history.parts(self.subject, View.CALLER))
            yield from islice(filter(None, map(self._find_stall, parts)), 1)

    def _find_stall(self, part: Part) -> Symptom | None:
        """Clients with a fixed number of workers send no further calls when all of them wait."""
        end, timeline = self.history.end, self._timeline(part)
        periods = list(timeline.periods(max(end - WINDOWS[-1], self.earliest)))
        stalled = list(takewhile(lambda period: measures.STALLED.share(period.calls).bad, reversed(periods)))
        began = stalled[-1].begin if stalled else end
        if end - began < max(MIN_STALL_TIME, self.history.span):
            return None
        earlier = calls_just_before(timeline, began - HANG_TIME)
        if earlier.per_second(good_calls(earlier.counters)) * (end - began) < measures.MIN_USUAL_CALLS:
            return None
        return Symptom(self.subject, part, measures.STALLED, self._usual(part, began), 0.5, began, end)

    def _parts(self, begin: float) -> Iterator[Part]:
        if routes := self._usual_routes(begin):
            yield self.short_routes(begin)[0]
        yield ALL
        for view in (View.CALLER, View.INSTANCE):
            parts = self.history.parts(self.subject, view)
            # The only instance still shows the failures that retries hide.
            if len(parts) > 1 or view is View.INSTANCE:
                yield from parts
        yield from routes

    def short_routes(self, begin: float) -> list[Part]:
        """Return the usual routes without long polls: first together, which shows best how real clients fare, then each."""
        short = [route for route in self._usual_routes(begin) if not measures.has_long_polls(self._usual(route, begin))]
        return [Part(View.ROUTES, frozenset(route.key for route in short)), *short]

    def _usual_routes(self, begin: float) -> list[Part]:
        if begin not in self._routes:
            usual = {route: self._usual(route, begin) for route in self.history.working_routes(self.subject)}
            self._routes[begin] = [route for route in usual if good_calls(usual[route].counters) >= MIN_ROUTE_CALLS]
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

    def _comparisons(self, part: Part, begin: float) -> Iterator[Comparison]:
        calls = self._recent(part, begin)
        if all(measure.share(calls).bad < MIN_BAD_CALLS for measure in _CANDIDATES):
            return
        usual = self._usual(part, begin)
        compared = [measures.FAILED]
        if _is_known(usual) and not self.subject.is_tcp:
            compared += [*_OUTCOMES, *measures.latency_measures(usual)]
        for measure in compared:
            if measure.share(calls).bad >= MIN_BAD_CALLS:
                yield Comparison(measure, usual, calls)

    def _judge(self, part: Part, comparison: Comparison, begin: float) -> Symptom | None:
        if not self._is_worse(comparison):
            return None
        kind = comparison.measure.kind
        if kind is Kind.SLOW and (self._has_passed(part, comparison, begin) or self._is_idle_poll(begin)):
            return None
        on_routes = None if kind is Kind.FAILED else self._excess_on_routes(comparison, begin)
        if on_routes is not None and self._is_other_mix(part, comparison, begin, on_routes):
            return None
        symptom = self._with_times(part, comparison, begin)
        if symptom is None or kind is Kind.FAILED or (kind is Kind.SLOW and on_routes is not None):
            return symptom
        return symptom if self._replaces_good_calls(symptom, has_routes=on_routes is not None) else None

    def _is_worse(self, comparison: Comparison) -> bool:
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
        usual_rate = comparison.usual_calls.per_second(usual.bad)
        return comparison.calls.per_second(recent.bad) >= MIN_RATE_FACTOR * usual_rate

    def _has_passed(self, part: Part, comparison: Comparison, begin: float) -> bool:
        """Whether the latest calls have only the usual slow ones, such as long polls after a slow minute."""
        end = self.history.end
        latest = self._recent(part, min(end - self.history.span, end - (end - begin) // 3))
        usual_rate = comparison.usual_calls.per_second(comparison.usual.bad)
        return latest.per_second(comparison.measure.share(latest).bad) < MIN_RATE_FACTOR * usual_rate

    def _is_idle_poll(self, begin: float) -> bool:
        """Whether only one route is slower, and looks like a long poll whose events have stopped."""
        slower = []
        for route in self._usual_routes(begin):
            usual, calls = self._usual(route, begin), self._recent(route, begin)
            comparisons = [Comparison(measure, usual, calls) for measure in measures.latency_measures(usual)]
            if any(each.is_suspect for each in comparisons):
                slower.append((route, comparisons[0]))
        if len(slower) != 1:
            return False
        route, comparison = slower[0]
        usual, latest = comparison.usual_calls, self._recent(route, self.history.end - self.history.span)
        has_fewer_calls = latest.per_second(latest[REQUESTS]) * MIN_RATE_FACTOR < usual.per_second(usual[REQUESTS])
        is_poll = has_fewer_calls or measures.has_long_polls(usual)
        return is_poll and _LONG_CALLS.share(comparison.calls).bad >= comparison.excess / 2

    def _excess_on_routes(self, comparison: Comparison, begin: float) -> float | None:
        """Return the additional bad calls of the routes that usually work; None if routes cannot tell."""
        measure = comparison.measure
        has_grpc_status = any(reason.startswith(GRPC_PREFIX) for reason in reasons_in(comparison.calls.counters))
        if measure.kind is Kind.HANGING or (measure.kind is Kind.REJECTED and has_grpc_status):
            return None
        excess, known_calls = 0.0, 0
        for route in self._usual_routes(begin):
            usual = self._usual(route, begin)
            known_calls += good_calls(usual.counters)
            if not (measure.kind is Kind.SLOW and measures.has_long_polls(usual)):
                excess += max(0.0, Comparison(measure, usual, self._recent(route, begin)).excess)
        all_calls = good_calls(self._usual(ALL, begin).counters)
        return excess if known_calls and known_calls >= MIN_KNOWN_SHARE * all_calls else None

    def _is_other_mix(self, part: Part, comparison: Comparison, begin: float, on_routes: float) -> bool:
        """Whether many of the bad calls are on routes that have always had them, or that are new."""
        if part.view is View.ROUTE or on_routes >= MIN_ROUTE_SHARE * comparison.excess:
            return False
        if part.view in (View.ROUTES, View.INSTANCE):
            return True
        # The routes do not show what happens in the network, or in the proxy of a caller.
        served = Comparison(comparison.measure, self._usual(SERVED, begin), self._recent(SERVED, begin))
        return served.excess >= comparison.excess / 2 or not served.recent.total

    def _replaces_good_calls(self, symptom: Symptom, *, has_routes: bool) -> bool:
        """Whether good calls have been missing from the moment at which the bad ones began."""
        measure, began, timeline = symptom.measure, symptom.began, self._timeline(symptom.part)
        # Without routes, only the beginning tells. Within minutes, the traffic changes for other reasons.
        calls = timeline.between(began, symptom.last_bad) if has_routes else _first_calls(timeline, symptom)
        recent = measure.share(calls)
        # A hanging call counts long after it has replaced a good one.
        earlier = calls_just_before(timeline, began - HANG_TIME if measure.kind is Kind.HANGING else began)
        if not earlier.seconds:
            # All calls of a new instance would otherwise have gone to the earlier ones.
            return symptom.part.view is View.INSTANCE and recent.value >= NEARLY_ALL
        before, ratio = measure.share(earlier), calls.seconds / earlier.seconds
        expected, excess = before.good * ratio, recent.bad - before.bad * ratio
        missing, deviation = expected - recent.good, math.sqrt(expected * (1 + ratio))
        if recent.bad < MIN_RATE_FACTOR * before.bad * ratio:
            return False
        if missing < max(MISSING_THRESHOLD * deviation, expected * excess / recent.total / 2):
            return False
        if measure.kind is Kind.SLOW and _LONG_CALLS.share(calls).bad < excess / 2:
            # Clients that wait send fewer calls. Very long ones can be polls and reports.
            return True
        # Without routes, only equal numbers show that the same clients get these responses.
        return has_routes or abs(excess - missing) <= max(deviation * 2, missing / 4)

    def _with_times(self, part: Part, comparison: Comparison, begin: float) -> Symptom | None:
        """Return the symptom since its first bad period; None if it is too short, or is over."""
        history, measure = self.history, comparison.measure
        usual_share = comparison.usual.value if comparison.usual.is_known else 0.0
        halfway = (usual_share + comparison.recent.value) / 2
        earliest = max(history.end - WINDOWS[-1], self.earliest)
        bad = _bad_periods(self._timeline(part), measure, halfway, earliest)
        if len(bad) < MIN_BAD_PERIODS or history.end - bad[-1][1] >= history.span:
            return None
        if sum(end - start for start, end in bad) < self._min_time(part, comparison, begin):
            return None
        began = bad[0][0]
        pauses = (later[0] - earlier[1] for earlier, later in pairwise(bad))
        limit = halfway
        if measure.kind is Kind.FAILED:
            # Fewer failures are still an incident. Of the other kinds, a scanner or long polls can remain.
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


def _is_known(usual: Calls) -> bool:
    return usual[REQUESTS] >= measures.MIN_USUAL_CALLS


def calls_just_before(timeline: Timeline, moment: float) -> Calls:
    """Return the shortest time before a moment that has enough calls for a rate. Traffic can change at any time."""
    for seconds in WINDOWS:
        calls = timeline.steady(moment - seconds, moment)
        if calls[REQUESTS] >= MIN_RATE_CALLS:
            break
    return calls


def _first_calls(timeline: Timeline, symptom: Symptom) -> Calls:
    """Return the shortest time after the beginning of a symptom that has enough good and bad calls."""
    for seconds in WINDOWS[1:]:
        calls = timeline.between(symptom.began, min(symptom.began + seconds, symptom.last_bad))
        if calls[REQUESTS] >= 2 * MIN_RATE_CALLS:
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
