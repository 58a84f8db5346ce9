"""The results of a call with their shares, and how the calls move between them with a change. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import product
from typing import Final, NamedTuple

import attrs

from meshd.analysis.explain.decision import Decision
from meshd.analysis.explain.hops import Hop, Outcome
from meshd.grouping import grouped
from meshd.protocol.messages.calls import CallKind
from meshd.protocol.snapshot.matches import Direction

_RELEVANT_STEPS: Final = frozenset(
    {"authorization", "route", "filter", "provider", "tls", "tcp", "cluster", "virtual_host"}
)
"""The steps of an explanation whose resource can change the result of a call."""
_ROUNDING_ERROR: Final = 1e-9
"""Percent. The smallest share of a configuration is far larger."""


@attrs.frozen
class Rule:
    """A rule, or the resource that contains it."""

    resource: str
    """``Kind namespace/name``."""
    file: str = ""
    """``file:line``."""


@attrs.frozen
class Result:
    """What happens to the calls that take one way."""

    percent: float = 100.0
    served: bool = True
    status: int = 0
    """The status of a response that the mesh creates; 0 if the service responds, or if the connection is closed."""
    reason: str = ""
    """Why the call is not served."""
    destination: str = ""
    """The cluster that the first proxy selects."""
    workload: str = ""
    """The workload whose sidecar gets the call, so that its policies were evaluated; "" if there is none."""
    timeout: float = 0.0
    settings: tuple[tuple[str, str], ...] = ()
    """Everything else that a change may affect, by name, such as ``retries``."""
    rules: tuple[Rule, ...] = attrs.field(default=(), eq=False)
    """The rules that were considered, the most important first."""

    @classmethod
    def of(cls, outcome: Outcome) -> Result:
        """The result of one outcome of the dry run."""
        first, last = outcome.hops[0].decision, outcome.hops[-1].view
        served = outcome.served and outcome.http_status < 400
        workload = f"{last.scope.namespace}/{last.scope.name}" if last.mode is Direction.INBOUND else ""
        decisions = [hop.decision for hop in outcome.hops] if served else [outcome.deciding.decision, first]
        return cls(
            outcome.percent,
            served,
            outcome.http_status,
            "" if served else outcome.reason,
            first.cluster,
            workload,
            first.timeout,
            tuple(_decision_settings(first)),
            tuple(_deciding_rules(decisions)),
        )

    def goes_to(self, service: str) -> bool:
        """Whether the destination belongs to a service."""
        return self.destination.endswith(f"|{service}")


@attrs.frozen
class CallOutcome:
    """All results of a call."""

    results: tuple[Result, ...] = (Result(),)
    hops: tuple[Hop, ...] = attrs.field(default=(), eq=False, repr=False)
    """The decisions of all proxies that the call may reach."""

    @classmethod
    def of(cls, outcomes: Sequence[Outcome]) -> CallOutcome:
        """The results of outcomes of the dry run."""
        hops = {id(hop): hop for outcome in outcomes for hop in outcome.hops}
        return cls(tuple(map(Result.of, outcomes)), tuple(hops.values()))

    @property
    def served(self) -> bool:
        """Whether some of the calls are served."""
        return any(result.served for result in self.results)

    @property
    def has_failure(self) -> bool:
        """Whether some of the calls are not served."""
        return not all(result.served for result in self.results)

    @property
    def best(self) -> Result:
        """A result that is served, if there is one."""
        return max(self.results, key=lambda result: result.served)


class Move(NamedTuple):
    """The calls that have one result now, and would have another or the same one."""

    before: Result
    after: Result
    percent: float


def has_succeeded(kind: CallKind) -> bool:
    """Whether the recorded calls succeeded. The status of a TCP connection is 0."""
    return not kind.refused and (0 < kind.status < 400 or not kind.method)


_SAME_WAY: Final[tuple[Callable[[Result], object], ...]] = (
    lambda result: (result.destination, result.workload),
    lambda result: result.workload or result.destination,
    lambda result: (result.served, result.status),
    lambda _result: None,
)
"""A call keeps its workload as far as the new shares have room for it, and else its result."""


def find_moves(before: CallOutcome, after: CallOutcome, kind: CallKind) -> list[Move]:
    """What becomes of the recorded calls of a kind. The shares add up to 100."""
    recorded = _recorded_results(before.results, kind)
    moves = [move for move in _pair_results(before.results, after.results) if move.before in recorded]
    total = sum(move.percent for move in moves)
    return [move._replace(percent=100 * move.percent / total) for move in moves]


def _recorded_results(results: Sequence[Result], kind: CallKind) -> Sequence[Result]:
    """The calls with the other results have their own kinds. If the configuration has changed since, none may fit."""
    tests: tuple[Callable[[Result], bool], ...] = (
        lambda result: result.status == kind.status >= 400,
        lambda result: result.served != kind.refused,
        lambda result: not kind.gateway and result.goes_to(kind.service),
    )
    for test in tests:
        results = list(filter(test, results)) or results
    return results


def _pair_results(before: Sequence[Result], after: Sequence[Result]) -> Iterator[Move]:
    old_rest, new_rest = ([result.percent for result in side] for side in (before, after))
    for key in _SAME_WAY:
        old_groups, new_groups = (
            grouped((key(result), index) for index, result in enumerate(side) if rest[index] > _ROUNDING_ERROR)
            for side, rest in ((before, old_rest), (after, new_rest))
        )
        for name, old_indexes in old_groups.items():
            old = {index: old_rest[index] for index in old_indexes}
            new = {index: new_rest[index] for index in new_groups.get(name, ())}
            larger = max(sum(old.values()), sum(new.values()))
            for old_index, new_index in product(old, new):
                percent = old[old_index] * new[new_index] / larger
                old_rest[old_index] -= percent
                new_rest[new_index] -= percent
                yield Move(before[old_index], after[new_index], percent)


def _decision_settings(decision: Decision) -> Iterator[tuple[str, str]]:
    retry, fault = decision.retry, decision.fault
    yield (
        "retries",
        f"{retry.attempts} on {', '.join(retry.conditions)}" if retry is not None and retry.attempts else "none",
    )
    yield "redirect", decision.location
    yield "path", decision.rewritten.path.partition("?")[0]
    yield "host", decision.rewritten.host
    yield "TLS", decision.mtls.mode
    yield "mirror", ", ".join(f"{each.percent:g} % to {each.cluster}" for each in decision.mirrors)
    delay = fault.delay if fault is not None else None
    yield "delay", f"{delay.seconds:g} s for {delay.percent.per_million / 10_000:g} %" if delay is not None else ""


def _deciding_rules(decisions: Iterable[Decision]) -> Iterator[Rule]:
    """The rules behind decisions: for each decision those that matched, and then the others."""
    for decision in decisions:
        considered = [
            (step.matched, Rule(step.resource, step.file))
            for step in decision.steps
            if step.resource and step.at in _RELEVANT_STEPS
        ]
        if decision.mtls.resource:
            considered.append((False, Rule(decision.mtls.resource, decision.mtls.file)))
        yield from (rule for _, rule in sorted(considered, key=lambda each: not each[0]))
