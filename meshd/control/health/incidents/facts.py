"""Collects the facts about the service where an incident is. They say what was measured, and name no cause. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.control.graph.builder import (
    DELAYED,
    MINUTE,
    OPEN,
    REQUESTS,
    RETRIES,
    SLOT,
    UNKNOWN_CALLERS,
    duration_quantile,
    good_calls,
)
from meshd.control.graph.events import CHANGE
from meshd.control.graph.routes import Route
from meshd.control.guards.verdict import percent
from meshd.control.health.incidents import measures
from meshd.control.health.incidents.causes import Cause
from meshd.control.health.incidents.events import before_text, events_before, start_after_text
from meshd.control.health.incidents.hints import long_poll_hint, status_of, tap_hint
from meshd.control.health.incidents.history import ALL, SERVED, History, Part, Subject, View
from meshd.control.health.incidents.measures import MIN_EXCESS, MIN_USUAL_CALLS, Comparison, Kind, Measure
from meshd.control.health.incidents.parts import Breakdown
from meshd.control.health.incidents.reasons import Reason, main_reason
from meshd.control.health.incidents.sites import affected_hosts
from meshd.control.health.incidents.text import (
    Headline,
    headline,
    instance_text,
    latency_headline,
    rate_text,
    service_name,
)
from meshd.control.instances.instance import Instance
from meshd.protocol.messages.rollouts import version_name
from meshd.text import first_names

MAX_AFFECTED: Final = 6
RATE_PERIOD: Final = 5.0 * MINUTE
"""The seconds before an incident with which its rates are compared."""
MIN_RISE_FACTOR: Final = 2.0
MIN_RISE: Final = 20
"""The additional requests or retries below which a rise can be chance."""
MIN_OPEN_RISE: Final = 5
MOST: Final = 0.6
MIN_SHOWN_INCREASE: Final = 0.01
"""A smaller rise does not show in the percentages of a headline."""
MIN_MISSING_CALLS: Final = 10
"""The expected calls of an instance whose absence is no chance."""


@attrs.frozen
class Facts:
    """The texts about an incident."""

    name: str
    headline: Headline
    details: tuple[str, ...] = ()
    hint: str = ""
    change: str = ""
    """The version of the last change of the configuration just before it."""
    reaches_application: bool = False
    """Whether the bad calls reach its application, so that the services which it calls can matter."""


def describe_cause(breakdown: Breakdown, cause: Cause, callers: Sequence[str], failing: Subject | None) -> Facts:
    """Return the facts about a cause.

    Args:
        breakdown: Its calls during the incident.
        cause: Its main measure.
        callers: The services whose symptoms lead to it, the nearest first.
        failing: The nearest of them whose calls fail.
    """
    history, subject = breakdown.history, breakdown.subject
    sent, served = attrs.evolve(breakdown.compare(ALL), usual_calls=cause.usual), breakdown.compare(SERVED)
    is_hidden = served.is_suspect and (subject.is_tcp or not sent.is_suspect) and sent.excess < served.excess / 2
    shown, scope = _shown_calls(breakdown, served if is_hidden else sent, cause.part)
    reason = main_reason(sent, served)
    typical = attrs.evolve(shown, measure=_typical_measure(shown, reason))
    parts = attrs.evolve(breakdown, measure=typical.measure)
    instances = parts.limited_to(View.INSTANCE, typical.excess)
    affected = _affected(breakdown, callers)
    events = events_before(breakdown, affected, has_named_instance=bool(instances))
    details = (
        f"these figures are for {scope}" if scope else "",
        "; ".join(filter(None, (*_limits(parts, instances, typical), reason.text))),
        "callers have noticed few of them" if is_hidden and not subject.is_tcp else "",
        "no request has ended in that time" if measures.STALLED.share(sent.calls).bad and not subject.is_tcp else "",
        "it had no running instance" if history.is_stopped(subject.service) else "",
        *(_silent_instances(breakdown, sent, parts.compare(SERVED)) if reason.may_be_silence else ()),
        *_latency(breakdown, shown),
        *_rises(breakdown),
        before_text(events),
        start_after_text(breakdown),
        _failures_at(breakdown, failing) if failing is not None else "",
        _affected_text(breakdown, affected, callers),
    )
    return Facts(
        service_name(history.node(subject.service)),
        headline(shown, is_tcp=subject.is_tcp),
        tuple(filter(None, details)),
        "; ".join(_hints(parts, typical, reason, affected)),
        next((event.version for event in reversed(events) if event.kind == CHANGE), ""),
        reaches_application=not (reason.is_before_application or history.is_stopped(subject.service)),
    )


def _hints(breakdown: Breakdown, shown: Comparison, reason: Reason, affected: Sequence[str]) -> Iterator[str]:
    history, subject = breakdown.history, breakdown.subject
    # Only the proxies of its callers have the calls that have not reached it.
    has_arrived = breakdown.compare(SERVED).excess >= shown.excess / 2 and not reason.is_timeout
    direct = [service for service in affected if service in history.graph.callers.get(subject, ())]
    services = [subject.service] if has_arrived else [subject.service, *direct]
    if subject.is_tcp:
        yield tap_hint(history, services, "", "")
        return
    paths = {_route_of(part)[2] for part in _usual_routes(breakdown, shown)}
    path = paths.pop() if len(paths) == 1 else ""
    yield tap_hint(history, services, status_of(shown.measure.kind, reason), path)
    # Long polls wait at all instances.
    if not breakdown.limited_to(View.INSTANCE, shown.excess):
        yield from long_poll_hint(shown.measure, path or _worst_path(breakdown))


def _worst_path(breakdown: Breakdown) -> str:
    """Return the path of the usual route with the most additional bad calls; "" if no route has any."""
    compared = breakdown.compare_each(View.ROUTE).items()
    worse = {part: each.excess for part, each in compared if each.excess > 0 and _is_usual_route(each)}
    return _route_of(max(worse, key=worse.__getitem__))[2] if worse else ""


def _is_usual_route(comparison: Comparison) -> bool:
    return good_calls(comparison.usual_calls.counters) >= MIN_USUAL_CALLS


def _shown_calls(breakdown: Breakdown, all_calls: Comparison, part: Part) -> tuple[Comparison, str]:
    """Return the calls for the headline, and their name if they are only a part."""
    if all_calls.is_suspect or all_calls.increase >= MIN_SHOWN_INCREASE:
        return all_calls, ""
    return _part_of(breakdown, part) or (all_calls, "")


def _part_of(breakdown: Breakdown, part: Part) -> tuple[Comparison, str] | None:
    """Return the calls in which a cause was found, with their name. A change of the other calls can hide them."""
    comparison = breakdown.compare(part)
    if not comparison.is_suspect:
        return None
    if part.view is View.ROUTES:
        return comparison, "the routes that usually work"
    if part.view is View.ROUTE:
        return comparison, _route_name(part)
    if part.view is View.CALLER:
        return comparison, f"the calls from {_name(breakdown.history, part.key)}"
    instances = _instances_of(breakdown, [part])
    return (comparison, _name_instances(breakdown, instances)) if instances else None


def _typical_measure(shown: Comparison, reason: Reason) -> Measure:
    """Return the measure for the typical bad calls. On a busy machine, all instances have some slightly slow ones."""
    if shown.measure.kind is not Kind.SLOW:
        return attrs.evolve(shown.measure, with_given_up=reason.is_timeout)
    median = duration_quantile(shown.calls.counters, 1 - shown.recent.value / 2)
    return measures.slower_than(max(shown.measure.limit_ms, median / 2))


def _instances_of(breakdown: Breakdown, parts: Sequence[Part] | None = None) -> list[Instance]:
    own = breakdown.history.instances.get(breakdown.subject.service, ())
    return [instance for instance in own if parts is None or Part(View.INSTANCE, instance.proxy) in parts]


def _name_instances(breakdown: Breakdown, instances: Sequence[Instance]) -> str:
    siblings = _instances_of(breakdown)
    texts = [instance_text(instance, siblings, breakdown.history.now) for instance in instances]
    return f"{'instance' if len(texts) == 1 else 'instances'} {first_names(sorted(texts))}"


def _limits(breakdown: Breakdown, instances: Sequence[Part], shown: Comparison) -> Iterator[str]:
    """Yield the parts of the service to which the bad calls are limited."""
    versions = breakdown.limited_to(View.VERSION, shown.excess)
    if versions and len(instances) != 1:
        yield f"only {', '.join(sorted(version_name(str(part.key)) for part in versions))}"
    elif instances:
        yield f"only {_name_instances(breakdown, _instances_of(breakdown, instances))}"
    if routes := _usual_routes(breakdown, shown):
        yield f"only {', '.join(sorted(_route_text(breakdown, part) for part in routes))}"
    if callers := breakdown.limited_to(View.CALLER, shown.excess):
        yield f"only from {', '.join(sorted(_name(breakdown.history, part.key) for part in callers))}"


def _usual_routes(breakdown: Breakdown, shown: Comparison) -> list[Part]:
    """Return the routes to which the bad calls are limited. Any client can send other paths, with any text in them."""
    routes = breakdown.limited_to(View.ROUTE, shown.excess)
    return routes if all(_is_usual_route(breakdown.compare(part)) for part in routes) else []


def _route_text(breakdown: Breakdown, part: Part) -> str:
    return f"{_route_name(part)} ({percent(breakdown.compare(part).recent.value)})"


def _route_of(part: Part) -> Route:
    assert isinstance(part.key, tuple)
    return part.key


def _route_name(part: Part) -> str:
    method, host, path = _route_of(part)
    return f"{method} {host}{path}"


def _name(history: History, service: object) -> str:
    return service_name(history.node(str(service)))


def _silent_instances(breakdown: Breakdown, sent: Comparison, served: Comparison) -> Iterator[str]:
    """An instance that hangs or has lost its network reports no bad calls, so only its silence shows."""
    if served.excess >= sent.excess / 2 or breakdown.subject.is_tcp:
        return
    if sent.calls[DELAYED] >= sent.excess / 2:
        # Fault injection has held the calls in the proxy of their caller.
        return
    history, silent = breakdown.history, []
    # An instance also gets no calls if a route sends them to another version.
    failing = {part.key for part, each in breakdown.compare_each(View.SENT_TO).items() if each.excess >= MIN_EXCESS}
    # Timeouts are counted long after the instance has stopped.
    begin = max(breakdown.began + SLOT, breakdown.last_bad - MINUTE)
    for instance in _instances_of(breakdown):
        timeline = history.timeline(breakdown.subject, Part(View.INSTANCE, instance.proxy))
        earlier = timeline.steady(breakdown.began - 2 * MINUTE, breakdown.began)
        expected = earlier.per_second(earlier[REQUESTS]) * (breakdown.last_bad - begin)
        has_stopped = expected >= MIN_MISSING_CALLS and not timeline.between(begin, breakdown.last_bad)[REQUESTS]
        if has_stopped and failing & {"", instance.version} and instance.is_registered:
            silent.append(instance)
    if silent:
        yield f"no response was reported by {_name_instances(breakdown, silent)}"


def _latency(breakdown: Breakdown, shown: Comparison) -> Iterator[str]:
    """Failures often come with a higher latency, which the headline does not have."""
    if shown.measure.kind is Kind.SLOW or breakdown.subject.is_tcp:
        return
    for measure in measures.latency_measures(shown.usual_calls):
        slow = attrs.evolve(shown, measure=measure)
        if slow.is_suspect and (found := latency_headline(slow, is_tcp=False)):
            yield f"{found.past} (before: {found.before})"
            return


def _rates(breakdown: Breakdown, subject: Subject, part: Part, counter: int) -> tuple[float, float]:
    """Return a counter per second before the incident, and during it."""
    timeline = breakdown.history.timeline(subject, part)
    earlier = timeline.steady(breakdown.began - RATE_PERIOD, breakdown.began)
    during = timeline.between(breakdown.began, breakdown.last_bad)
    return earlier.per_second(earlier[counter]), during.per_second(during[counter])


def _has_risen(breakdown: Breakdown, subject: Subject, counter: int) -> bool:
    timeline = breakdown.history.timeline(subject)
    if not timeline.steady(breakdown.began - RATE_PERIOD, breakdown.began).seconds:
        return False
    before, during = _rates(breakdown, subject, ALL, counter)
    minimum = MIN_OPEN_RISE if counter == OPEN else MIN_RISE / (breakdown.last_bad - breakdown.began)
    return during >= max(MIN_RISE_FACTOR * before, before + minimum)


def _rises(breakdown: Breakdown) -> Iterator[str]:
    """Yield the requests, retries and connections that have risen, each with the caller that has most of the rise."""
    subject = breakdown.subject
    nouns = {REQUESTS: "requests", RETRIES: "retries of proxies"}
    if subject.is_tcp:
        nouns = {OPEN: "open connections", REQUESTS: "new connections"}
    for counter, noun in nouns.items():
        if _has_risen(breakdown, subject, counter):
            yield _rise_text(breakdown, counter, noun)


def _rise_text(breakdown: Breakdown, counter: int, noun: str) -> str:
    rates = _rates(breakdown, breakdown.subject, ALL, counter)
    before, during = (f"{rate:,.0f}" if counter == OPEN else rate_text(rate) for rate in rates)
    text = f"{noun} rose from {before} to {during}"
    origin = _origin_of_rise(breakdown, counter)
    return f"{text}, most of them from {origin}" if origin else text


def _origin_of_rise(breakdown: Breakdown, counter: int) -> str:
    """Follow a rise up through the callers whose own requests have risen too."""
    history, subject, path = breakdown.history, breakdown.subject, list[str]()
    while _has_risen(breakdown, subject, counter):
        rises = {}
        for part in history.parts(subject, View.CALLER):
            before, during = _rates(breakdown, subject, part, counter)
            rises[str(part.key)] = max(0.0, during - before)
        caller = max(rises, key=rises.__getitem__)
        if caller in path or rises[caller] < MOST * sum(rises.values()):
            break
        path.append(caller)
        if counter != REQUESTS or history.node(caller).kind == "gateway":
            break
        subject = Subject(caller)
    return _name(history, path[-1]) if path else ""


def _failures_at(breakdown: Breakdown, caller: Subject) -> str:
    """A headline about waits or statuses must not hide that requests fail."""
    if breakdown.measure.kind is Kind.FAILED:
        return ""
    failed = attrs.evolve(breakdown, subject=caller, measure=measures.FAILED).compare(ALL)
    return f"at {_name(breakdown.history, caller.service)}, {headline(failed, is_tcp=caller.is_tcp).past}"


def _affected(breakdown: Breakdown, callers: Sequence[str]) -> list[str]:
    """Return the other services of an incident, the direct callers first."""
    compared = breakdown.compare_each(View.CALLER).items()
    direct = sorted(str(part.key) for part, each in compared if each.excess >= MIN_EXCESS and each.is_suspect)
    omitted = (UNKNOWN_CALLERS.id, breakdown.subject.service)
    return [service for service in dict.fromkeys((*direct, *callers)) if service not in omitted]


def _affected_text(breakdown: Breakdown, affected: Sequence[str], callers: Sequence[str]) -> str:
    services = (breakdown.subject.service, *callers)
    names: list[str] = []
    for service in affected:
        names += affected_hosts(breakdown, service, services) or [_name(breakdown.history, service)]
    return f"also affected: {first_names(dict.fromkeys(names), MAX_AFFECTED)}" if names else ""
