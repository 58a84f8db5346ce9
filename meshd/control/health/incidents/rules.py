"""Decides which incidents a mesh has. Pure.

``assess`` gets the history and its own last result, for two reasons. The slots and routes of an incident are gone long
before its hour has passed. And an incident must not become usual only because it lasts.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.control.graph.builder import HOUR, MINUTE, REQUESTS
from meshd.control.health.incidents.causes import Cause, CauseSearch, Episodes
from meshd.control.health.incidents.endings import (
    MAX_QUIET_TIME,
    Ending,
    ending_of,
    follow_symptom,
    is_idle,
    is_settled,
)
from meshd.control.health.incidents.facts import Facts, describe_cause
from meshd.control.health.incidents.history import ALL, SERVED, History, Part, Subject, View
from meshd.control.health.incidents.measures import MIN_EXCESS, Kind, Measure
from meshd.control.health.incidents.parts import Breakdown
from meshd.control.health.incidents.symptoms import NEARLY_ALL, Search, Symptom
from meshd.grouping import grouped
from meshd.protocol.messages.graph import BLOCKED_PREFIX, NO_ROUTE_PREFIX

WARM_UP_TIME: Final = 60.0
"""Seconds for which an instance that has just started may be slow."""
ENOUGH_USUAL_CALLS: Final = 50
MAX_MINOR_SHARE: Final = 0.5
MAX_INCIDENTS: Final = 2000


@attrs.frozen(eq=False)
class Trace:
    """A symptom with its cause."""

    symptom: Symptom
    cause: Cause
    since: float
    """When the symptom began, or when it got this cause."""


_Symptoms = list[tuple[Symptom, Trace | None]]
"""Each with its last trace, unless it is new."""


@attrs.frozen
class Incident:
    """One service whose calls got worse. Times are seconds since the epoch."""

    subject: Subject
    began: float
    last_bad: float
    facts: Facts
    kind: Kind
    since: float
    """When the calls became bad in this way. They may have been bad in a lesser way before."""
    callers: tuple[str, ...] = ()
    """The services whose symptoms it explains."""
    is_idle: bool = False
    """Whether its calls have stopped, so that nothing shows a recovery."""
    is_outage: bool = False
    """Whether nearly all of the latest calls to its service, or to an affected one, have failed."""
    ending: Ending | None = None

    @property
    def has_ended(self) -> bool:
        return self.ending is not None


@attrs.frozen(eq=False)
class Assessment:
    """The incidents of the last hour, and the symptoms of those that continue."""

    traces: tuple[Trace, ...] = ()
    incidents: tuple[Incident, ...] = ()

    @property
    def services(self) -> set[str]:
        """The services with a symptom."""
        return {trace.symptom.subject.service for trace in self.traces}


def assess(
    history: History, before: Assessment, services: Iterable[str], *, only_new: bool
) -> Generator[None, None, Assessment]:
    """Return the incidents now. It yields after each step, so that other tasks can run.

    Args:
        history: The calls of the last hour.
        before: The last result.
        services: The services in which to search for new symptoms.
        only_new: Whether the known symptoms and their incidents stay as they are, which saves most of the time.
    """
    episodes = _episodes_of(before.incidents, history.end)
    symptoms: _Symptoms = [(trace.symptom, trace) for trace in before.traces]
    endings: dict[Subject, Ending] = {}
    if not only_new:
        symptoms, endings = yield from _follow(history, before.traces)
    symptoms = yield from _with_new(history, symptoms, services, before.incidents, episodes)
    found = yield from _find_causes(history, symptoms, episodes, only_new=only_new)
    traces: list[Trace] = []
    current = []
    continuing = {incident.subject: incident for incident in before.incidents if not incident.has_ended}
    affected = {service for trace in found for service in trace.cause.callers}
    unchanged = set(before.traces)
    for subject, own in grouped((trace.cause.subject, trace) for trace in found).items():
        if subject in continuing and unchanged.issuperset(own):
            traces += own
            current.append(continuing[subject])
        elif all(is_settled(history, trace.symptom) for trace in own):
            endings[subject] = Ending.NOT_RECOVERED
        elif subject in continuing or any(_starts_incident(history, trace, affected) for trace in own):
            traces += own
            current.append(_describe(history, own, continuing.get(subject), episodes))
        yield
    current += _hidden(history, continuing.values(), current, affected)
    ended = _ended(history, before.incidents, current, endings)
    return Assessment(tuple(traces), (*current, *ended)[:MAX_INCIDENTS])


def _follow(
    history: History, traces: Sequence[Trace]
) -> Generator[None, None, tuple[_Symptoms, dict[Subject, Ending]]]:
    """Return the symptoms that continue, and how those of each cause have ended."""
    symptoms: _Symptoms = []
    endings: dict[Subject, Ending] = {}
    for trace in traces:
        symptom = follow_symptom(history, trace.symptom)
        if ending := ending_of(history, symptom, trace.cause.subject.service):
            endings[trace.cause.subject] = ending
        else:
            symptoms.append((symptom, trace))
        yield
    return symptoms, endings


def _with_new(
    history: History, symptoms: _Symptoms, services: Iterable[str], incidents: Sequence[Incident], episodes: Episodes
) -> Generator[None, None, _Symptoms]:
    """Return the symptoms with the new ones of some services."""
    # The calls of a route stop when its whole service fails, which is another symptom of the same kind.
    active = [symptom for symptom, _ in symptoms if not is_idle(history, symptom)]
    kinds = grouped((symptom.subject, symptom.measure.kind) for symptom in active)
    by_kind = {(symptom.subject, symptom.measure.kind): (symptom, trace) for symptom, trace in symptoms}
    ended = grouped(
        (service, each) for each in incidents if each.has_ended for service in (each.subject.service, *each.callers)
    )
    for service in services:
        for search in _searches(history, service, ended.get(service, ()), episodes):
            for symptom in search.find(kinds.get(search.subject, ())):
                key = symptom.subject, symptom.measure.kind
                by_kind.pop(key, None)
                by_kind[key] = _with_relapse(symptom, ended.get(service, ())), None
        yield
    return list(by_kind.values())


def _find_causes(
    history: History, symptoms: _Symptoms, episodes: Episodes, *, only_new: bool
) -> Generator[None, None, list[Trace]]:
    """Return the symptoms that belong to an incident, each with its cause."""
    by_subject = grouped((symptom.subject, symptom) for symptom, _ in symptoms)
    found = []
    for symptom, earlier in symptoms:
        if only_new and earlier is not None:
            found.append(earlier)
        elif traced := (yield from _trace(CauseSearch(history, symptom, by_subject, episodes), earlier)):
            found.append(traced)
        yield
    return found


def _with_relapse(symptom: Symptom, ended: Sequence[Incident]) -> Symptom:
    """Count the time since an incident of the same kind as a pause, so that the next one does not end it again."""
    alike = (each for each in ended if (each.subject, each.kind) == (symptom.subject, symptom.measure.kind))
    pause = min((symptom.began - each.last_bad for each in alike), default=math.inf)
    return attrs.evolve(symptom, longest_pause=max(symptom.longest_pause, pause)) if pause < MAX_QUIET_TIME else symptom


def _episodes_of(incidents: Iterable[Incident], now: float) -> Episodes:
    """Return the times that are no baseline. The calls of an incident that has not recovered have become usual."""
    return grouped(
        (service, (incident.began, incident.last_bad if incident.has_ended else now))
        for incident in incidents
        if incident.ending is not Ending.NOT_RECOVERED
        for service in (incident.subject.service, *incident.callers)
    )


def _searches(history: History, service: str, ended: Sequence[Incident], episodes: Episodes) -> Iterator[Search]:
    if service.startswith((BLOCKED_PREFIX, NO_ROUTE_PREFIX)):
        # Such calls are a fault only if their caller gets worse.
        return
    earliest = max((incident.last_bad for incident in ended), default=0.0)
    for subject in (Subject(service), Subject(service, is_tcp=True)):
        if subject in history.graph.callers:
            yield Search(history, subject, episodes.get(service, ()), earliest)


def _trace(search: CauseSearch, earlier: Trace | None) -> Generator[None, None, Trace | None]:
    """Return a symptom with its present cause; None if it is no incident."""
    history, symptom = search.history, search.symptom
    if earlier is None:
        cause = yield from search.find()
        return None if _is_warming_up(history, cause, symptom) else Trace(symptom, cause, symptom.began)
    if symptom.last_bad == earlier.symptom.last_bad or not _has_usual_calls(search):
        return attrs.evolve(earlier, symptom=symptom)
    cause = yield from search.find()
    since = earlier.since
    is_other_cause = (cause.subject, cause.measure.kind) != (earlier.cause.subject, earlier.cause.measure.kind)
    if is_other_cause and symptom.last_bad - symptom.began > MINUTE:
        # Within the first minute, the reports about the true cause were only late.
        since = symptom.last_bad - history.span
    return Trace(symptom, cause, since)


def _has_usual_calls(search: CauseSearch) -> bool:
    """Whether the history still has the calls before a symptom."""
    symptom = search.symptom
    timeline = search.history.timeline(symptom.subject)
    usual = timeline.before(symptom.began, search.episodes.get(symptom.subject.service, ()))
    return usual[REQUESTS] >= min(symptom.usual[REQUESTS], ENOUGH_USUAL_CALLS)


def _is_warming_up(history: History, cause: Cause, symptom: Symptom) -> bool:
    """Whether most slow calls are those of instances that have replaced others a moment ago."""
    if cause.measure.kind is not Kind.SLOW:
        return False
    # The limit of a cause can be so low that the old instances always have some calls above it.
    measure = Measure(Kind.SLOW, max(cause.measure.limit_ms, symptom.measure.limit_ms))

    def slow_calls(part: Part) -> float:
        calls = history.timeline(cause.subject, part).between(symptom.last_bad - history.span, symptom.last_bad)
        return measure.share(calls).bad

    first_start = max(symptom.began - history.span, symptom.last_bad - history.span - WARM_UP_TIME)
    instances = history.instances.get(cause.subject.service, ())
    new = [instance for instance in instances if history.serving_since(instance) >= first_start]
    has_replaced = history.timeline(cause.subject).before(first_start, ())[REQUESTS] > 0
    at_new = sum(slow_calls(Part(View.INSTANCE, instance.proxy)) for instance in new)
    return has_replaced and bool(new) and at_new >= slow_calls(SERVED) / 2


def _starts_incident(history: History, trace: Trace, affected: Collection[str]) -> bool:
    cause = trace.cause
    if cause.measure.kind is Kind.SLOW:
        return not _is_side_effect(history, trace, affected)
    # The symptom of a gateway can continue through another site, after this service has recovered.
    calls = (history.timeline(cause.subject, part).between(trace.since, history.end) for part in (ALL, SERVED))
    return any(cause.measure.share(each).bad for each in calls)


def _is_side_effect(history: History, trace: Trace, affected: Collection[str]) -> bool:
    """Whether a few calls are slow while another incident affects their caller, which may send them in bursts."""
    symptom = trace.symptom
    if trace.cause.callers:
        return False
    calls = history.timeline(symptom.subject, symptom.part).between(symptom.began, symptom.last_bad)
    is_minor = symptom.measure.share(calls).value < MAX_MINOR_SHARE
    return is_minor and any(caller in affected for caller in history.graph.callers.get(symptom.subject, ()))


def _describe(history: History, traces: Sequence[Trace], earlier: Incident | None, episodes: Episodes) -> Incident:
    # A service's own symptom has the more exact measure.
    main = min(traces, key=lambda trace: (trace.cause.measure.kind, len(trace.cause.callers)))
    subject, measure = main.cause.subject, main.cause.measure
    began = min(trace.since for trace in traces)
    since = min(trace.since for trace in traces if trace.cause.measure.kind is measure.kind)
    last_bad = _last_bad_period(history, main.cause, since, max(trace.symptom.last_bad for trace in traces))
    paths = sorted((trace.cause.callers for trace in traces), key=len)
    callers = tuple(dict.fromkeys(service for path in paths for service in path))
    has_no_calls = all(is_idle(history, trace.symptom) for trace in traces)
    if earlier is not None:
        # The routes are reported later than the totals.
        is_complete = last_bad <= earlier.last_bad < history.end - history.span
        if is_complete and set(callers) <= set(earlier.callers):
            return attrs.evolve(earlier, is_idle=has_no_calls)
        began = min(began, earlier.began)
        since = min(since, earlier.since) if earlier.kind is measure.kind else since
        callers = tuple(dict.fromkeys((*earlier.callers, *callers)))
    breakdown = Breakdown(
        history, subject, measure, since, last_bad, (*episodes.get(subject.service, ()), (began, last_bad))
    )
    facts = describe_cause(breakdown, main.cause, callers, _nearest_failing(history, traces))
    is_outage = _is_outage(history, traces, was_outage=earlier is not None and earlier.is_outage)
    return Incident(subject, began, last_bad, facts, measure.kind, since, callers, has_no_calls, is_outage)


def _is_outage(history: History, traces: Sequence[Trace], *, was_outage: bool) -> bool:
    """A pause of the calls changes nothing."""
    subjects = {subject for trace in traces for subject in (trace.cause.subject, trace.symptom.subject)}
    latest = (history.timeline(each).between(history.end - history.span, history.end) for each in subjects)
    shares = [
        share for share in map(Measure(Kind.FAILED, with_given_up=True).share, latest) if share.total >= MIN_EXCESS
    ]
    return any(share.value >= NEARLY_ALL for share in shares) if shares else was_outage


def _nearest_failing(history: History, traces: Sequence[Trace]) -> Subject | None:
    """Return the nearest caller whose calls fail. The totals of a gateway also have its other sites."""
    for trace in sorted(traces, key=lambda trace: len(trace.cause.callers)):
        subject = trace.symptom.subject
        is_gateway = history.node(subject.service).kind == "gateway"
        if trace.symptom.measure.kind is Kind.FAILED and trace.cause.callers and not is_gateway:
            return subject
    return None


def _last_bad_period(history: History, cause: Cause, began: float, end: float) -> float:
    """Return when the calls of a cause were last bad. Its callers can need longer to recover."""
    if cause.measure.kind is Kind.SLOW:
        # Calls that still wait have no duration yet.
        return end
    usual = cause.measure.share(cause.usual).value
    periods = (period for part in (ALL, SERVED) for period in history.timeline(cause.subject, part).periods(began))
    ends = [period.end for period in periods if cause.measure.share(period.calls).excess(usual) > 0]
    return min(end, max(ends, default=end))


def _hidden(
    history: History, before: Iterable[Incident], current: Sequence[Incident], affected: Collection[str]
) -> list[Incident]:
    """Return the incidents whose bad calls now have a later cause. They cannot have shown a recovery."""
    explained = {incident.subject for incident in current}
    candidates = (each for each in before if each.subject not in explained and each.subject.service in affected)
    by_caller = _by_caller(current)
    return [each for each in candidates if not _was_only_affected(history, each, by_caller)]


def _by_caller(incidents: Iterable[Incident]) -> Mapping[str, Sequence[Incident]]:
    return grouped((caller, incident) for incident in incidents for caller in incident.callers)


def _was_only_affected(history: History, incident: Incident, by_caller: Mapping[str, Sequence[Incident]]) -> bool:
    """A latency that grows slowly passes the limit at the callers first."""
    deeper = by_caller.get(incident.subject.service, ())
    is_slow = incident.kind is Kind.SLOW
    return any(
        other.began <= incident.began + history.span or (is_slow and other.kind is Kind.SLOW) for other in deeper
    )


def _ended(
    history: History, before: Sequence[Incident], current: Sequence[Incident], endings: Mapping[Subject, Ending]
) -> list[Incident]:
    """Return the earlier incidents that stay visible, the latest first."""
    continuing = {incident.subject for incident in current}
    by_caller = _by_caller(current)
    ended = []
    for incident in before:
        if not incident.has_ended:
            if incident.subject in continuing or _was_only_affected(history, incident, by_caller):
                continue
            ending = endings.get(incident.subject, Ending.RECOVERED)
            # It stays visible for an hour from this moment.
            last_bad = history.end if ending is Ending.NOT_RECOVERED else incident.last_bad
            ended.append(attrs.evolve(incident, ending=ending, last_bad=last_bad))
        elif incident.last_bad > history.now - HOUR:
            ended.append(incident)
    return sorted(ended, key=lambda incident: incident.last_bad, reverse=True)
