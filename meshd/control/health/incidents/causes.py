"""Follows a symptom through the service graph to the deepest service whose calls got worse. Pure.

A called service explains its caller if it has about as many additional bad calls, or takes about as much additional
time. So a small problem further down does not hide a large one.

Long waits and early ends of TCP connections are normal in some protocols. They count only here, as an explanation.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.control.graph import builder
from meshd.control.graph.builder import FIRST_BUCKET, OPEN, REQUESTS, SLOT, WAITING, duration_quantile
from meshd.control.health.incidents import measures
from meshd.control.health.incidents.history import ALL, SERVED, Calls, History, Interval, Part, Subject, View
from meshd.control.health.incidents.measures import MIN_EXCESS, Comparison, Kind, Measure
from meshd.control.health.incidents.reasons import main_reason
from meshd.control.health.incidents.symptoms import NEARLY_ALL, WINDOWS, Search, Symptom, calls_just_before
from meshd.protocol.messages.graph import BOUNDS
from meshd.protocol.messages.outcomes import HANG_TIME

MIN_EXPLAINED: Final = 0.4
"""The share of a caller's additional bad calls, or of its additional time, that a called service must have."""
MIN_EVIDENCE: Final = 10
"""The bad calls of a symptom that are compared. Only the latest count, because the cause can change."""
MIN_DELAY: Final = 0.2
"""The additional seconds for each failed call from which a slow service can be the cause."""
MIN_TIME_FACTOR: Final = 2.0
MAX_ONSET_DIFFERENCE: Final = 30.0
"""Seconds within which two symptoms have begun together."""
MAX_COUNTED_WAIT: Final = 2.0
"""Seconds. The rest of a longer wait is in the counter ``WAITING``."""

Episodes = Mapping[str, Sequence[Interval]]
"""The times of incidents by service."""


@attrs.frozen(eq=False)
class Cause:
    """The deepest service behind a symptom."""

    subject: Subject
    measure: Measure
    usual: Calls
    callers: tuple[str, ...] = ()
    """The services between it and the symptom, the direct caller first."""
    part: Part = ALL
    """The calls in which it was found."""


@attrs.frozen(eq=False)
class _Explanation:
    strength: float
    subject: Subject
    comparison: Comparison
    part: Part = ALL


@attrs.frozen(eq=False)
class CauseSearch:
    """The search for the cause of one symptom. ``others``: all present symptoms."""

    history: History
    symptom: Symptom
    others: Mapping[Subject, Sequence[Symptom]]
    episodes: Episodes
    _begin: float = attrs.field(init=False)

    @_begin.default
    def _begin_of_evidence(self) -> float:
        symptom = self.symptom
        timeline = self.history.timeline(symptom.subject, symptom.part)
        for seconds in WINDOWS[1:]:
            begin = max(symptom.began, symptom.last_bad - seconds)
            if symptom.measure.share(timeline.between(begin, symptom.last_bad)).bad >= MIN_EVIDENCE:
                return begin
        return symptom.began

    def find(self) -> Generator[None, None, Cause]:
        """Return the cause. It yields after each called service, because a gateway can have a thousand."""
        subject, callers = self.symptom.subject, tuple[str, ...]()
        comparison, part = self._comparison_of(self.symptom), self.symptom.part
        while self._reaches_application(subject, comparison):
            explanations: list[_Explanation] = []
            for called in self.history.graph.called.get(subject.service, ()):
                if called.service not in (subject.service, *callers):
                    explanations += self._explanations(subject, comparison, called)
                    yield
            best = max(explanations, key=_rank, default=None)
            if best is None:
                break
            callers = (subject.service, *callers)
            subject, comparison, part = best.subject, best.comparison, best.part
            for other in self._begun_together(subject):
                if other.measure.kind is comparison.measure.kind:
                    # Its own symptom leaves out the calls that have always been bad, such as long polls.
                    comparison, part = self._comparison_of(other), other.part
        return Cause(subject, comparison.measure, self._usual(subject, ALL), callers, part)

    def _comparison_of(self, symptom: Symptom) -> Comparison:
        return Comparison(symptom.measure, symptom.usual, self._recent(symptom.subject, symptom.part))

    def _begun_together(self, subject: Subject) -> list[Symptom]:
        others = self.others.get(subject, ())
        return [other for other in others if abs(other.began - self.symptom.began) <= MAX_ONSET_DIFFERENCE]

    def _recent(self, subject: Subject, part: Part) -> Calls:
        return self.history.timeline(subject, part).between(self._begin, self.symptom.last_bad)

    def _usual(self, subject: Subject, part: Part) -> Calls:
        return self.history.timeline(subject, part).before(self._onset(subject), self.episodes.get(subject.service, ()))

    def _onset(self, subject: Subject) -> float:
        """Return the end of a subject's baseline. A called service may have got worse before its callers did."""
        began = min(each.began for each in (self.symptom, *self.others.get(subject, ())))
        # The slot before it can have the first few bad calls.
        return began - SLOT

    def _compare(self, subject: Subject, part: Part, measure: Measure) -> Comparison:
        return Comparison(measure, self._usual(subject, part), self._recent(subject, part))

    def _reaches_application(self, subject: Subject, comparison: Comparison) -> bool:
        if self.history.node(subject.service).kind == "gateway":
            return True
        served = self._compare(subject, SERVED, comparison.measure)
        return not main_reason(comparison, served).is_before_application

    def _explanations(self, caller: Subject, above: Comparison, subject: Subject) -> Iterator[_Explanation]:
        if above.excess <= 0 and above.measure.kind is not Kind.SLOW:
            return
        sent = self._compare(subject, Part(View.CALLER, caller.service), measures.FAILED)
        by_totals = (*self._by_count(caller, above, subject, sent), _by_time(caller, above, subject, sent))
        yield from (each for each in by_totals if each is not None and not self._is_other_mix(caller, each))
        has_enough_calls = sent.calls[REQUESTS] + sent.calls[builder.HANGING] >= MIN_EXPLAINED * above.excess
        if above.measure.kind in (Kind.SLOW, Kind.HANGING) and has_enough_calls:
            yield from self._by_routes(above, subject)
        if self._was_down(subject):
            yield from self._by_missing_calls(above, subject)

    def _is_other_mix(self, caller: Subject, explanation: _Explanation) -> bool:
        subject, comparison = explanation.subject, explanation.comparison
        if subject.is_tcp or comparison.measure.kind not in (Kind.SLOW, Kind.HANGING):
            return False
        # A route that has only become a little slower can explain its caller.
        search = Search(self.history, subject, self.episodes.get(subject.service, ()), latency_factor=1.0)
        return search.is_other_mix(Part(View.CALLER, caller.service), comparison, self._onset(subject), self._begin)

    def _by_routes(self, above: Comparison, subject: Subject) -> Iterator[_Explanation]:
        """Long polls, scanners and routes that have always been slow can hide slower calls in the totals."""
        for part in Search(self.history, subject).timed_routes(self.symptom.began):
            usual = self._usual(subject, part)
            # A called service needs only a part of the time. But a lower limit also counts more of its usual calls.
            lower = (_slow_measure_below(above, usual),) if above.measure.kind is Kind.SLOW else ()
            for measure in (*lower, above.measure):
                comparison = Comparison(measure, usual, self._recent(subject, part))
                if comparison.excess >= max(MIN_EXCESS, MIN_EXPLAINED * above.excess) and comparison.is_suspect:
                    yield _Explanation(MIN_EXPLAINED, subject, comparison, part)
                    return

    def _was_down(self, subject: Subject) -> bool:
        """Whether all its instances have stopped, or have started only a moment ago and after the symptom."""
        history, instances = self.history, self.history.instances.get(subject.service, ())
        since = max(self.symptom.began + history.span, self.symptom.last_bad - history.span)
        return bool(instances) and all(each.started > since or not each.is_registered for each in instances)

    def _by_missing_calls(self, above: Comparison, subject: Subject) -> Iterator[_Explanation]:
        """Docker removes the name of a stopped container, so its callers fail before a proxy sees a call."""
        earlier = calls_just_before(self.history.timeline(subject), self.symptom.began)
        measure = Measure(Kind.MISSING, usual_rate=earlier.per_second(measures.count_responses(earlier)))
        comparison = Comparison(measure, earlier, self._recent(subject, ALL))
        if comparison.excess >= max(MIN_EXCESS, MIN_EXPLAINED * above.excess) and comparison.is_suspect:
            yield _Explanation(comparison.excess / max(above.excess, 1.0), subject, comparison)

    def _by_count(
        self, caller: Subject, above: Comparison, subject: Subject, sent: Comparison
    ) -> Iterator[_Explanation]:
        comparisons = [sent]
        compared: tuple[Measure, ...]
        if subject.is_tcp:
            # A caller sees only a closed connection if the server's sidecar cannot reach its application.
            comparisons.append(self._compare(subject, SERVED, measures.FAILED))
            compared = measures.ENDS if sent.usual_calls.seconds else ()
        else:
            compared = (measures.HANGING, measures.GIVEN_UP, measures.REJECTED)
            if above.measure.kind is Kind.REDIRECTED:
                compared = (*compared, measures.REDIRECTED)
            if above.measure.kind is Kind.SLOW and sent.usual.is_known:
                compared = (*compared, _slow_measure_below(above, sent.usual_calls))
        comparisons += [attrs.evolve(sent, measure=measure) for measure in compared]
        for comparison in comparisons:
            excess = _excess_of(comparison)
            kind = comparison.measure.kind
            if kind in (Kind.REJECTED, Kind.GIVEN_UP) and above.measure.kind is not kind:
                # The caller has only passed these on, as those of a scanner.
                excess -= max(0.0, self._compare(caller, ALL, comparison.measure).excess)
            # The calls of one small route are too few for a suspect share.
            has_risen = comparison.is_suspect or comparison.excess >= NEARLY_ALL * comparison.recent.bad
            if excess >= max(MIN_EXCESS, MIN_EXPLAINED * above.excess) and has_risen:
                yield _Explanation(excess / max(above.excess, 1.0), subject, comparison)


def _rank(explanation: _Explanation) -> tuple[float, int]:
    """Of those that explain nearly everything, failures come before their duration."""
    return min(explanation.strength, 2 * MIN_EXPLAINED), -explanation.comparison.measure.kind


def _excess_of(comparison: Comparison) -> float:
    """Return the additional bad calls that can have caused those of the caller."""
    excess, kind = comparison.excess, comparison.measure.kind
    if kind in (Kind.EARLY_END, Kind.SERVER_END):
        # A pool opens too few connections for a usual share.
        usual_rate = comparison.usual_calls.per_second(comparison.usual.bad)
        return min(excess, comparison.recent.bad - usual_rate * comparison.calls.seconds)
    return excess


def _by_time(caller: Subject, above: Comparison, subject: Subject, sent: Comparison) -> _Explanation | None:
    """Explain a caller by the additional time of the calls that it has sent."""
    usual, calls = sent.usual_calls, sent.calls
    needed = _additional_time(above.usual_calls, above.calls, is_tcp=caller.is_tcp)
    spent = _additional_time(usual, calls, is_tcp=subject.is_tcp)
    total = _busy_time(calls, is_tcp=subject.is_tcp)
    if needed <= 0 or spent <= total * (1 - 1 / MIN_TIME_FACTOR):
        return None
    if above.measure.kind not in (*measures.WAITS, Kind.GIVEN_UP):
        # Calls fail by a timeout or a full pool, and short delays cause neither.
        long_delays = _busy_time(calls, is_tcp=subject.is_tcp, above=MIN_DELAY)
        if min(needed, long_delays) < MIN_DELAY * above.excess:
            return None
    slow = Comparison(_slow_measure(usual), usual, calls)
    if subject.is_tcp:
        # A blocking read of a queue has always waited.
        if calls.per_second(total) < MIN_TIME_FACTOR * usual.per_second(_busy_time(usual, is_tcp=True)):
            return None
        # If all connections of a pool wait, further requests wait for the pool.
        needed = min(needed, max(calls[OPEN], calls.seconds))
    elif measures.STALLED.share(calls).bad:
        # The same holds for the workers of the caller.
        slow, needed = attrs.evolve(slow, measure=measures.STALLED), min(needed, calls.seconds)
    elif not slow.is_suspect:
        return None
    return _Explanation(spent / needed, subject, slow) if spent >= MIN_EXPLAINED * needed else None


def _slow_measure(usual: Calls) -> Measure:
    """Many fast calls in a row can slow their caller, so this has no minimum. A slow rise has raised the baseline."""
    return measures.slower_than(MIN_TIME_FACTOR * duration_quantile(usual.counters, 0.5))


def _slow_measure_below(above: Comparison, usual: Calls) -> Measure:
    """Return the measure for calls that are slow enough to explain the slow calls of their caller."""
    return measures.slower_than(max(_slow_measure(usual).limit_ms, above.measure.limit_ms / 2))


def _additional_time(usual: Calls, calls: Calls, *, is_tcp: bool) -> float:
    """Return the seconds that calls have taken above the usual mean; 0 if that is unknown."""
    usual_count, count = (measures.count_responses(each) for each in (usual, calls))
    if usual_count < measures.MIN_USUAL_CALLS:
        return 0.0
    return _busy_time(calls, is_tcp=is_tcp) - count * _busy_time(usual, is_tcp=is_tcp) / usual_count


def _busy_time(calls: Calls, *, is_tcp: bool, above: float = 0.0) -> float:
    """Return the sum of the durations above some seconds, including those of calls that have not ended."""
    limit = MAX_COUNTED_WAIT if is_tcp else HANG_TIME
    seconds = calls[WAITING] + calls[builder.HANGING] * HANG_TIME
    for counter, count in calls.counters.items():
        if counter >= FIRST_BUCKET and (duration := BOUNDS[counter - FIRST_BUCKET] / 1000) > above:
            seconds += count * min(limit, duration)
    return seconds
