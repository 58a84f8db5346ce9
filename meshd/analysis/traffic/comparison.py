"""Compares what two configurations do with recorded calls. Pure.

Only differences count: a call that fails with both configurations in the same way is not reported.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.changes import ChangedResources
from meshd.analysis.traffic.fields import ComparedParts, unrecorded_inputs
from meshd.analysis.traffic.names import destination_name
from meshd.analysis.traffic.simulation import CallConfiguration, Callers, CallOutcome, Rule, narrow_config
from meshd.analysis.traffic.variants import MAX_VARIANTS, possible_requests
from meshd.config.model.hosts import resolve
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.masking import mask_url
from meshd.protocol.messages.calls import ANY_PATH, CallKind, RecordedCalls
from meshd.protocol.messages.graph import DURATION_BUCKETS
from meshd.request.exchange import namespace_of

TIMEOUT_STATUS: Final = 504

Progress = Callable[[int, int], None]
"""Gets the number of evaluated kinds, and that of all kinds."""


@attrs.frozen
class Effect:
    """One difference for the calls of a kind."""

    text: str
    """The end of a sentence that begins with a number of requests, such as ``would get 403``."""
    fails: bool = False
    """Whether calls that succeed now would fail."""
    percent: float = 100.0
    """The affected part of the calls."""
    rule: Rule | None = attrs.field(default=None, eq=False)


@attrs.frozen
class AffectedCalls:
    """The calls of one kind that a change affects."""

    calls: RecordedCalls
    effect: Effect
    count: int
    """The number of affected calls."""
    assumed: str = ""
    """The condition for the effect that the record does not have, such as ``with header end-user: jason``. "" if the
    effect is certain."""

    @property
    def fails(self) -> bool:
        """Whether it is certain that calls that succeed now would fail."""
        return self.effect.fails and not self.assumed


@attrs.frozen
class Comparison:
    """The result for all recorded calls."""

    requests: int
    kinds: int
    since: float
    """The time of the first call, in seconds since the epoch; 0 if there is none."""
    affected: tuple[AffectedCalls, ...]
    unknown: tuple[tuple[RecordedCalls, str], ...] = ()
    """The calls that could not be evaluated, with the reason."""
    left_out: int = 0
    """The number of kinds that were not evaluated because the time was over."""
    left_out_requests: int = 0
    uncertainties: tuple[str, ...] = ()
    """A sentence for each changed resource whose result depends on something that is never recorded."""

    @property
    def failing(self) -> int:
        """The number of calls that succeed now and would certainly fail."""
        return sum(each.count for each in self.affected if each.fails)


def compare(
    before: MeshConfiguration,
    after: MeshConfiguration,
    calls: Iterable[RecordedCalls],
    is_expired: Callable[[], bool] = lambda: False,
    progress: Progress = lambda _done, _total: None,
) -> Comparison:
    """What a change of the configuration would do to recorded calls.

    Args:
        before: The present configuration.
        after: The changed one.
        calls: The calls.
        is_expired: Whether the time is over. Services with many calls are evaluated first.
        progress: Called for each kind.
    """
    recorded = tuple(calls)
    changed = ChangedResources.between(before.documents, after.documents, before.mesh.root_namespace)
    concerned = calls_to_compare(recorded, changed, before, after)
    callers = [(config, Callers.of(config)) for config in ((before, after) if concerned else ())]
    affected: list[AffectedCalls] = []
    unknown: list[tuple[RecordedCalls, str]] = []
    left_out: list[RecordedCalls] = []
    done = 0
    for hosts, group in group_by_host(concerned):
        if is_expired():
            left_out += group
            continue
        names = frozenset(filter(None, hosts))
        sides = tuple(narrow_config(config, known, names) for config, known in callers)
        parts = ComparedParts.of(*(side.config.mesh for side in sides))
        for each in group:
            progress(done := done + 1, len(concerned))
            if is_expired():
                left_out.append(each)
                continue
            try:
                # The effects that are found before an error stay.
                affected.extend(_compare_calls(each, sides, parts, changed))
            except ConfigError as error:
                unknown.append((each, error.message))
    return Comparison(
        requests=sum(each.count for each in recorded),
        kinds=len(recorded),
        since=min((each.first for each in recorded), default=0.0),
        affected=tuple(affected),
        unknown=tuple(unknown),
        left_out=len(left_out),
        left_out_requests=sum(each.count for each in left_out),
        uncertainties=tuple(dict.fromkeys(_uncertainty_notes(changed))) if concerned else (),
    )


def _uncertainty_notes(changed: ChangedResources) -> Iterator[str]:
    for each in changed.resources:
        for missing in unrecorded_inputs(each.kind, each.resource):
            yield f"The result may be wrong: {each.kind} {each.namespace}/{each.name} depends on {missing}, which are not known."


def group_by_host(calls: Iterable[RecordedCalls]) -> list[tuple[tuple[str, str], list[RecordedCalls]]]:
    """The calls by their hosts. Groups and calls with most requests come first."""
    groups = grouped((_hosts_of(each), each) for each in sorted(calls, key=lambda each: -each.count))
    return sorted(groups.items(), key=lambda group: -sum(each.count for each in group[1]))


def calls_to_compare(
    calls: Iterable[RecordedCalls], changed: ChangedResources, before: MeshConfiguration, after: MeshConfiguration
) -> list[RecordedCalls]:
    """The calls that may have another result. It depends only on their hosts and their gateway."""
    if not changed.names:
        return []
    is_affected: dict[tuple[object, ...], bool] = {}
    selected = []
    for each in calls:
        kind = each.kind
        key = (kind.service, kind.host, namespace_of(kind.caller) if kind.host else "", kind.gateway)
        if key not in is_affected:
            is_affected[key] = any(changed.may_affect(kind, side.mesh) for side in (before, after))
        if is_affected[key]:
            selected.append(each)
    return selected


def _hosts_of(calls: RecordedCalls) -> tuple[str, str]:
    kind = calls.kind
    return kind.service, resolve(kind.host, namespace_of(kind.caller))


def _compare_calls(
    calls: RecordedCalls,
    sides: tuple[CallConfiguration, ...],
    parts: ComparedParts,
    changed: ChangedResources,
) -> Iterator[AffectedCalls]:
    """The effects on the calls of one kind; those that depend on missing data after the others.

    Raises:
        ConfigError: The calls may have other effects, too.
    """
    served = False
    by_effect: dict[Effect, list[str]] = {}
    requests = possible_requests(calls.kind, parts)
    for request in requests:
        before, after = (side.outcome(calls.kind, request, sides[0]) for side in sides)
        served, reason = served or before.served or after.served, before.reason
        for effect in _effects(before, after, calls, changed):
            by_effect.setdefault(effect, []).append(request.assumed)
    possible = [each.assumed for each in requests]
    for effect, assumed in by_effect.items():
        condition = "" if len(assumed) == len(requests) else _condition_text(assumed, possible)
        yield AffectedCalls(calls, effect, _affected_count(calls.count, effect.percent), condition)
    if not served and _has_succeeded(calls.kind):
        raise ConfigError(f"they succeeded, but the current configuration does not serve them: {reason}")
    if len(requests) >= MAX_VARIANTS:
        raise ConfigError(f"the rules compare too many values that are not recorded; {MAX_VARIANTS} are evaluated")
    if calls.kind.path == ANY_PATH and parts.paths:
        raise ConfigError("their paths are not recorded, because they are too many, too long or not valid")


def _condition_text(assumed: list[str], possible: list[str]) -> str:
    """When an effect happens that only some of the possible requests have. The usual request has no assumption."""
    if "" in assumed:
        return f"without {next(each for each in possible if each not in assumed)}"
    return f"with {assumed[0]}"


def _affected_count(count: int, percent: float) -> int:
    return max(1, round(count * percent / 100)) if count else 0


def _effects(
    before: CallOutcome, after: CallOutcome, calls: RecordedCalls, changed: ChangedResources
) -> Iterator[Effect]:
    if before == after:
        return
    rule = _responsible_rule((after, before), changed)
    if before.served != after.served or not after.served:
        if (before.served, before.status) != (after.served, after.status):
            yield _verdict_effect(before, after, _has_succeeded(calls.kind), rule)
        return
    if after.status != before.status:
        yield Effect(f"would get {after.status or 'the response of the service'}", rule=rule)
    shares = dict(before.destinations)
    for name, percent in after.destinations:
        increase = percent - shares.get(name, 0.0)
        if increase > 0:
            yield Effect(f"would go to {destination_name(name, calls.kind.service)}", percent=increase, rule=rule)
    if after.failing > before.failing:
        yield Effect("would fail", _has_succeeded(calls.kind), after.failing - before.failing, rule)
    if after.timeout != before.timeout:
        yield _timeout_effect(after.timeout, before.timeout, calls, rule)
    old_settings = dict(before.settings)
    for name, value in after.settings:
        old_value = old_settings.get(name, "")
        if value != old_value:
            new, old = mask_url(value) or "none", mask_url(old_value) or "none"
            present = "only hidden values differ" if new == old else f"now: {old}"
            yield Effect(f"would have {name}: {new} ({present})", rule=rule)


def _has_succeeded(kind: CallKind) -> bool:
    """Whether the recorded calls succeeded. The status of a TCP connection is 0."""
    return not kind.refused and (0 < kind.status < 400 or not kind.method)


def _verdict_effect(before: CallOutcome, after: CallOutcome, succeeded: bool, rule: Rule | None) -> Effect:  # noqa: FBT001
    if after.served:
        return Effect(f"would be served (now: {before.status or 'the connection is closed'})", rule=rule)
    result = f"would get {after.status}" if after.status else "would fail, because the connection is closed"
    return Effect(result, before.served and succeeded, rule=rule)


def _timeout_effect(timeout: float, before: float, calls: RecordedCalls, rule: Rule | None) -> Effect:
    """The effect of a timeout: some recorded calls took longer, or none did."""
    total = sum(calls.counts)
    slow = sum(
        count
        for bucket_bound, count in zip(calls.times, calls.counts, strict=True)
        if _bucket_lower_bound(bucket_bound) >= timeout * 1000
    )
    if timeout and total and slow and (not before or timeout < before):
        text = f"would get {TIMEOUT_STATUS}, because they take longer than {timeout:g} s"
        return Effect(text, _has_succeeded(calls.kind), 100 * slow / total, rule)
    new, old = [f"{each:g} s" if each else "none" for each in (timeout, before)]
    return Effect(f"would have the timeout {new} (now: {old})", rule=rule)


def _bucket_lower_bound(bucket_bound: float) -> float:
    """The shortest duration in the bucket with this upper bound."""
    index = bisect_left(DURATION_BUCKETS, bucket_bound)
    return DURATION_BUCKETS[index - 1] if index else 0.0


def _responsible_rule(outcomes: Iterable[CallOutcome], changed: ChangedResources) -> Rule | None:
    """The rule that most likely causes the difference: a changed one, if the explanations mention one."""
    rules = [rule for outcome in outcomes for rule in outcome.rules]
    return next((rule for rule in rules if rule.resource in changed.names), next(iter(rules), None))
