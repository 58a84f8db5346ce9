"""Compares what two configurations do with recorded calls. Pure.

Only differences count: a call that fails with both configurations in the same way is not reported.

A record lacks some values of its calls. Of all possible values, those count with which the present configuration gives
the recorded result. A call fails if it fails with each of them, and passes if it passes with each. Otherwise its result
is unknown.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final, NamedTuple

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.changes import ChangedResources
from meshd.analysis.traffic.fields import comparing_rules, secret_names_of
from meshd.analysis.traffic.names import calls_text, destination_name
from meshd.analysis.traffic.narrowing import Narrowing, group_calls
from meshd.analysis.traffic.outcomes import CallOutcome, Result, Rule, find_moves, has_succeeded
from meshd.analysis.traffic.search import TimeLimitReached, Variant, VariantSearch
from meshd.analysis.traffic.simulation import Callers
from meshd.analysis.traffic.values import LIST_SEPARATOR, Part, Place, token_claims
from meshd.analysis.traffic.variants import PossibleRequest, plain_request
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.masking import is_secret_name, mask_header, mask_url
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.graph import DURATION_BUCKETS
from meshd.request.exchange import namespace_of
from meshd.text import first_names
from meshd.unknown import Unknown

TIMEOUT_STATUS: Final = 504
GRPC_STATUS: Final = 200
"""Also that of a refused gRPC call."""
MAX_REASONS: Final = 10
GUARD_HINT: Final = "apply the change with --guard, which watches the real calls"
RECORD_HINT: Final = (
    "proxies record it once a rule compares it: apply the policy with the annotation istio.io/dry-run, and test the "
    "calls after that; or apply the change with --guard"
)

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
    needs: str = ""
    """What would show whether the calls fail, if even a request with all its values does not."""


@attrs.frozen
class AffectedCalls:
    """The calls of one kind that a change affects."""

    calls: RecordedCalls
    effect: Effect
    assumed: str = ""
    """The condition for the effect that the record does not have, such as ``with header end-user: jason``. "" if the
    effect is certain."""

    @property
    def count(self) -> int:
        """The number of affected calls."""
        return affected_count([self])

    @property
    def fails(self) -> bool:
        """Whether it is certain that calls that succeed now would fail."""
        return self.effect.fails and not self.assumed


def affected_count(affected: Iterable[AffectedCalls]) -> int:
    """The number of calls in some shares. Only their sum is rounded, because many kinds have just one call."""
    total = sum(each.calls.count * each.effect.percent / 100 for each in affected)
    return max(1, round(total)) if total else 0


@attrs.frozen
class Comparison:
    """The result for all recorded calls."""

    requests: int
    kinds: int
    since: float
    """The time of the first call, in seconds since the epoch; 0 if there is none."""
    affected: tuple[AffectedCalls, ...]
    unevaluated: tuple[tuple[RecordedCalls, str], ...] = ()
    """The calls that could not be evaluated, with the reason."""
    left_out: int = 0
    """The number of kinds that were not evaluated because the time was over."""
    unknown: tuple[Unknown, ...] = ()
    """Why more calls than ``failing`` may fail."""
    endangered: frozenset[str] = frozenset()
    """The hosts with calls that fail or may fail."""

    @property
    def failing(self) -> int:
        """The number of calls that succeed now and would certainly fail."""
        return affected_count(each for each in self.affected if each.fails)


class _Doubt(NamedTuple):
    """Why calls may fail. Calls with the same one share a message."""

    reason: str
    hint: str


@attrs.define
class _Findings:
    affected: list[AffectedCalls] = attrs.Factory(list)
    unevaluated: list[tuple[RecordedCalls, str]] = attrs.Factory(list)
    doubts: dict[tuple[_Doubt, CallKind], AffectedCalls] = attrs.Factory(dict)
    left_out: list[RecordedCalls] = attrs.Factory(list)

    def add_doubt(self, doubt: _Doubt, calls: RecordedCalls, percent: float = 100.0) -> None:
        known = self.doubts.get((doubt, calls.kind))
        if known is None or known.effect.percent < percent:
            self.doubts[doubt, calls.kind] = AffectedCalls(calls, Effect("may fail", percent=percent))

    def unknown(self) -> Iterator[Unknown]:
        if self.left_out:
            hint = "use a file from `meshd propose record`, which has no time limit"
            yield Unknown(f"the time limit was reached before {calls_text(self.left_out)} could be evaluated", hint)
        by_doubt = grouped((doubt, affected) for (doubt, _), affected in self.doubts.items())
        groups = sorted(by_doubt.items(), key=lambda group: -affected_count(group[1]))
        for doubt, affected in groups[:MAX_REASONS]:
            yield Unknown(f"{_affected_text(affected)} may fail: {doubt.reason}", doubt.hint)
        if others := [each for _, affected in groups[MAX_REASONS:] for each in affected]:
            yield Unknown(f"{_affected_text(others)} may fail for other reasons", "test a part of the change")


def _affected_text(affected: Sequence[AffectedCalls]) -> str:
    return calls_text([each.calls for each in affected], affected_count(affected))


def compare(
    before: MeshConfiguration,
    after: MeshConfiguration,
    calls: Iterable[RecordedCalls],
    is_expired: Callable[[], bool] = lambda: False,
    progress: Progress = lambda _done, _total: None,
    *,
    are_invented: bool = False,
) -> Comparison:
    """What a change of the configuration would do to recorded calls.

    Args:
        before: The present configuration.
        after: The changed one.
        calls: The calls.
        is_expired: Whether the time is over. Services with many calls are evaluated first.
        progress: Called for each kind.
        are_invented: The calls did not happen, so their number says nothing, and they need not be served now.
    """
    recorded = tuple(calls)
    changed = ChangedResources.between(before.documents, after.documents, before.mesh.root_namespace)
    concerned = calls_to_compare(recorded, changed, before, after)
    sides = [Narrowing(config, Callers(config)) for config in (before, after)]
    findings = _Findings()
    total = math.inf if are_invented else sum(each.count for each in concerned)
    done = 0
    for group in group_calls(concerned, sides):
        if is_expired():
            findings.left_out += group
            continue
        old, new = (side.to([each.kind for each in group]) for side in sides)
        judge = _Judge(VariantSearch(old, new, is_expired), changed, findings, total, are_invented)
        for each in group:
            progress(done := done + 1, len(concerned))
            if is_expired():
                findings.left_out.append(each)
            else:
                judge.add(each)
    failing = (each.calls for each in findings.affected if each.fails)
    endangered = (*failing, *(each.calls for each in findings.doubts.values()), *findings.left_out)
    return Comparison(
        requests=sum(each.count for each in recorded),
        kinds=len(recorded),
        since=min((each.first for each in recorded), default=0.0),
        affected=tuple(findings.affected),
        unevaluated=tuple(findings.unevaluated),
        left_out=len(findings.left_out),
        unknown=tuple(findings.unknown()),
        endangered=frozenset(each.kind.service for each in endangered),
    )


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


@attrs.frozen(eq=False)
class _Judge:
    """Compares the calls to some hosts."""

    search: VariantSearch
    changed: ChangedResources
    findings: _Findings
    total: float
    """The number of all calls that the change may affect."""
    are_invented: bool

    @cached_property
    def _secret_names(self) -> frozenset[str]:
        sides = (self.search.before, self.search.after)
        return secret_names_of(*(rule for side in sides for rule in comparing_rules(side.config.mesh)))

    def add(self, calls: RecordedCalls) -> None:
        """Add the findings about the calls of one kind."""
        try:
            variants, unproven = self.search.variants(calls.kind)
        except TimeLimitReached:
            self.findings.left_out.append(calls)
            return
        except ConfigError as error:
            self._add_unevaluated(calls, error.message, matters=self._is_at_stake(calls.kind))
            return
        if not has_succeeded(calls.kind):
            unproven = None
        if consistent := _consistent(variants, calls.kind):
            self._add_effects(calls, consistent, unproven)
        elif not self.are_invented:
            # They were recorded with an earlier configuration, or the files are incomplete.
            self._add_effects(calls, variants, unproven)
            differs = any(
                not each.after.served and each.after.best.status != each.before.best.status for each in variants
            )
            reason = (
                f"they succeeded, but the current configuration does not serve them: {variants[0].before.best.reason}"
            )
            self._add_unevaluated(calls, reason, matters=differs)

    def _is_at_stake(self, kind: CallKind) -> bool:
        """Whether the change concerns calls that cannot be evaluated."""
        request = plain_request(kind)
        try:
            before = self.search.before.outcome(kind, request)
        except ConfigError:
            return self.changed.targets(kind, self.search.before.config.mesh)
        try:
            after = self.search.after.outcome(kind, request, self.search.before)
        except ConfigError:
            return True
        is_targeted = self.changed.targets(kind, self.search.before.config.mesh)
        return is_targeted or [each.snapshot for each in before.hops] != [each.snapshot for each in after.hops]

    def _add_unevaluated(self, calls: RecordedCalls, reason: str, *, matters: bool) -> None:
        self.findings.unevaluated.append((calls, reason))
        if matters and has_succeeded(calls.kind):
            hint = "complete the current configuration, test a shorter time, or apply the change with --guard"
            self.findings.add_doubt(_Doubt(reason, hint), calls)

    def _add_effects(self, calls: RecordedCalls, variants: Sequence[Variant], unproven: Part | None) -> None:
        results = [(each.request, list(self._effects_of(each, calls))) for each in variants]
        failures = [[each for each in effects if each.fails] for _, effects in results]
        if unproven is not None and (all(failures) or not any(failures)):
            reason = f"the record does not have the exact {unproven}, and its regular expressions are too complex to try all cases"
            self.findings.add_doubt(_Doubt(reason, GUARD_HINT), calls)
        if all(failures):
            results = _with_least_failure(results, failures)
        for effect, requests in grouped((each, request) for request, effects in results for each in effects).items():
            others = [request for request, effects in results if effect not in effects]
            parts, assumed = self._condition(requests, others) if others and not effect.needs else ((), "")
            if doubt := None if all(failures) else _doubt(effect, parts):
                self.findings.add_doubt(doubt, calls, effect.percent)
            assumed = assumed or _tried_text(effect, unproven)
            if not effect.needs:
                self.findings.affected.append(AffectedCalls(calls, effect, assumed))

    def _effects_of(self, variant: Variant, calls: RecordedCalls) -> Iterator[Effect]:
        yield from _effects(variant.before, variant.after, calls, self.changed)
        if variant.before.served and variant.after.served and has_succeeded(calls.kind):
            checks = (each for each in variant.new_checks if not each.has_room_for(self.total))
            yield from dict.fromkeys(Effect("may fail", rule=Rule(each.resource), needs=each.needs) for each in checks)

    def _condition(
        self, requests: Sequence[PossibleRequest], others: Sequence[PossibleRequest]
    ) -> tuple[list[Part], str]:
        """The parts in which requests with an effect differ from others, and a text such as ``with header a: b``."""
        request = requests[0]
        other = min(others, key=lambda each: len(_different_parts(request, each)))
        parts = _different_parts(request, other)
        secrets = self._secret_names
        present = [_value_text(each, request, secrets) for each in parts if request.values.get(each) is not None]
        if present:
            return parts, f"with {' and '.join(present)}"
        return parts, f"without {' and '.join(_value_text(each, other, secrets) for each in parts)}"


def _with_least_failure(
    results: Iterable[tuple[PossibleRequest, list[Effect]]], failures: Iterable[list[Effect]]
) -> list[tuple[PossibleRequest, list[Effect]]]:
    """The way in which calls fail may depend on their values. Only the smallest share is certain."""
    least = min(failures, key=lambda effects: sum(each.percent for each in effects))
    return [(request, [*least, *(each for each in effects if not each.fails)]) for request, effects in results]


def _consistent(variants: Sequence[Variant], kind: CallKind) -> Sequence[Variant]:
    """The requests with which the present configuration gives the recorded result."""
    if not has_succeeded(kind):
        return [
            each for each in variants if (each.before.has_failure if kind.refused else each.before.served)
        ] or variants
    served = [each for each in variants if each.before.served]
    # The routes may have changed since the calls. Then no request fits, and all stay.
    served = [each for each in served if each.before.best.status in {0, kind.status}] or served
    arrived = [each for each in served if any(result.goes_to(kind.service) for result in each.before.results)]
    return served if kind.gateway else arrived or served


def _doubt(effect: Effect, parts: Sequence[Part]) -> _Doubt | None:
    cause = effect.rule.resource if effect.rule is not None and effect.rule.resource else "the result"
    if effect.needs:
        return _Doubt(f"{cause} depends on {effect.needs}, which the record does not have", GUARD_HINT)
    if not (effect.fails and parts):
        return None
    is_recordable = cause.startswith("AuthorizationPolicy") and all(
        each.place in {Place.HEADER, Place.CLAIM} and not is_secret_name(each.name) for each in parts
    )
    names = first_names(
        f"the exact {each}" if each.place in {Place.PATH, Place.HOST} else f"the {each}" for each in parts
    )
    return _Doubt(
        f"{cause} depends on {names}, which the record does not have", RECORD_HINT if is_recordable else GUARD_HINT
    )


def _tried_text(effect: Effect, unproven: Part | None) -> str:
    return f"with each {unproven} that meshd has tried" if unproven is not None and effect.fails else ""


def _different_parts(request: PossibleRequest, other: PossibleRequest) -> list[Part]:
    return [each for each in {**request.values, **other.values} if request.values.get(each) != other.values.get(each)]


def _value_text(part: Part, request: PossibleRequest, secrets: frozenset[str]) -> str:
    value = request.values.get(part) or ""
    if part.place is Place.TOKEN:
        return f"a token of {'/'.join(token_claims(value).values())}"
    if part.name:
        return f"{part}: {mask_header(part.name, value.replace(LIST_SEPARATOR, ', '), secrets)}"
    return f"{part} {value}".rstrip()


def _effects(
    before: CallOutcome, after: CallOutcome, calls: RecordedCalls, changed: ChangedResources
) -> Iterator[Effect]:
    """The differences for the calls of a kind, each with its share of them."""
    if before == after:
        return
    shares = []
    for old, new, percent in find_moves(before, after, calls.kind):
        for effect in _result_effects(old, new, calls, _responsible_rule((new, old), changed)):
            shares.append((attrs.evolve(effect, percent=0.0), percent * effect.percent / 100))
    for effect, percents in grouped(shares).items():
        yield attrs.evolve(effect, percent=round(sum(percents), 8))


def _result_effects(before: Result, after: Result, calls: RecordedCalls, rule: Rule | None) -> Iterator[Effect]:
    if not (before.served and after.served):
        yield from _verdict_effects(before, after, calls.kind, rule)
        return
    if after.status != before.status:
        yield Effect(f"would get {after.status or 'the response of the service'}", rule=rule)
    if after.destination and after.destination != before.destination:
        yield Effect(f"would go to {destination_name(after.destination, calls.kind.service)}", rule=rule)
    if after.timeout != before.timeout:
        yield _timeout_effect(after.timeout, before.timeout, calls, rule)
        if _may_exceed(after.timeout, before.timeout, calls):
            yield Effect("may fail", rule=rule, needs=f"the exact durations near {after.timeout:g} s")
    old_settings = dict(before.settings)
    for name, value in after.settings:
        old_value = old_settings.get(name, "")
        if value != old_value:
            new, old = mask_url(value) or "none", mask_url(old_value) or "none"
            present = "only hidden values differ" if new == old else f"now: {old}"
            yield Effect(f"would have {name}: {new} ({present})", rule=rule)


def _verdict_effects(before: Result, after: Result, kind: CallKind, rule: Rule | None) -> Iterator[Effect]:
    if (before.served, before.status) == (after.served, after.status):
        return
    text = f"would get {after.status}" if after.status else "would fail, because the connection is closed"
    if after.served:
        yield Effect(f"would be served (now: {before.status or 'the connection is closed'})", rule=rule)
    elif has_succeeded(kind):
        yield Effect(text, fails=before.served, rule=rule)
    elif after.status != kind.status and not (kind.refused and kind.status == GRPC_STATUS):
        # The other calls have already got this result, with an earlier configuration.
        yield Effect(f"{text} (now: {kind.status or 'no response'})", rule=rule)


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
        return Effect(text, has_succeeded(calls.kind), 100 * slow / total, rule)
    new, old = [f"{each:g} s" if each else "none" for each in (timeout, before)]
    return Effect(f"would have the timeout {new} (now: {old})", rule=rule)


def _may_exceed(timeout: float, before: float, calls: RecordedCalls) -> bool:
    """Whether a shorter timeout is below the upper bound of some recorded durations."""
    is_shorter = bool(timeout) and (not before or timeout < before)
    return is_shorter and has_succeeded(calls.kind) and max(calls.times, default=0.0) > timeout * 1000


def _bucket_lower_bound(bucket_bound: float) -> float:
    """The shortest duration in the bucket with this upper bound."""
    index = bisect_left(DURATION_BUCKETS, bucket_bound)
    return DURATION_BUCKETS[index - 1] if index else 0.0


def _responsible_rule(results: Iterable[Result], changed: ChangedResources) -> Rule | None:
    """The rule that most likely causes the difference: a changed one, if the explanations mention one."""
    rules = [rule for result in results for rule in result.rules]
    return next((rule for rule in rules if rule.resource in changed.names), next(iter(rules), None))
