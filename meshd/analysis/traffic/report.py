"""The result of a comparison as text for terminals and as plain data. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, Final

import attrs

from meshd.analysis.traffic.comparison import AffectedCalls, Comparison, affected_count
from meshd.analysis.traffic.names import call_label, count_text, short_caller
from meshd.protocol.messages.calls import RecordedCalls

MAX_SECTION_LINES: Final = 50
"""The maximum number of lines of one part. ``-o json`` has everything."""
MAX_FAILURE_LINES: Final = 5


def comparison_text(comparison: Comparison) -> Iterator[str]:
    """The lines of the result. Calls that would fail come first."""
    since = f" since {minute_text(comparison.since)}" if comparison.since else ""
    yield f"{count_text(comparison.requests, 'request')} of {count_text(comparison.kinds, 'kind')}{since}."
    certain = [each for each in comparison.affected if not each.assumed]
    yield from _limit_lines(_effect_lines(certain))
    assumed = [each for each in comparison.affected if each.assumed]
    if assumed:
        yield "The result of these calls depends on values that were not recorded:"
        yield from _limit_lines(_effect_lines(assumed))
    if comparison.unevaluated:
        yield "These calls cannot be evaluated:"
        yield from _limit_lines(
            f"{calls.count:,}: {call_label([calls])}: {reason}" for calls, reason in comparison.unevaluated
        )
    if not comparison.unknown:
        yield (
            "All others are unchanged."
            if comparison.affected or comparison.unevaluated
            else "Nothing changes for them."
        )


def failure_text(comparison: Comparison) -> Iterator[str]:
    """The short form: only the calls that would fail."""
    lines = list(_effect_lines(each for each in comparison.affected if each.fails))
    if lines:
        yield from lines[:MAX_FAILURE_LINES]
        if len(lines) > MAX_FAILURE_LINES:
            yield f"and {len(lines) - MAX_FAILURE_LINES} more"


def _limit_lines(lines: Iterable[str]) -> Iterator[str]:
    all_lines = list(lines)
    yield from all_lines[:MAX_SECTION_LINES]
    if len(all_lines) > MAX_SECTION_LINES:
        yield f"{count_text(len(all_lines) - MAX_SECTION_LINES, 'more line')}: use -o json to see all."


def _effect_lines(affected: Iterable[AffectedCalls]) -> Iterator[str]:
    """One line for all calls between the same workloads with the same effect."""
    groups: dict[tuple[object, ...], list[AffectedCalls]] = {}
    for each in affected:
        kind, effect = each.calls.kind, each.effect
        key = (
            effect.text,
            effect.fails,
            effect.rule,
            each.assumed,
            round(effect.percent, 2),
            short_caller(kind),
            kind.service,
        )
        groups.setdefault(key, []).append(each)
    for group in sorted(groups.values(), key=lambda group: (not group[0].effect.fails, -affected_count(group))):
        first = group[0]
        count = affected_count(group)
        share = f"{first.effect.percent:.3g} % ({count:,})" if first.effect.percent < 100 else f"{count:,}"
        rule = first.effect.rule
        location = f" ({rule.file})" if rule is not None and rule.file else ""
        reason = f", {rule.resource}{location}" if rule is not None else ""
        condition = f", {first.assumed}" if first.assumed else ""
        # Proxies keep only their last requests.
        example = max((each.calls for each in group), key=lambda calls: (bool(calls.example), calls.last)).example
        suffix = f" [{example}]" if example else ""
        yield f"{share} {first.effect.text}: {call_label([each.calls for each in group])}{condition}{reason}{suffix}"


def minute_text(moment: float) -> str:
    """A time in UTC."""
    return f"{datetime.fromtimestamp(moment, UTC):%Y-%m-%d %H:%M} UTC"


def comparison_to_json(comparison: Comparison, notes: Iterable[str] = ()) -> dict[str, Any]:
    """The form for ``-o json``. ``notes``: what is missing in the calls."""
    return {
        "requests": comparison.requests,
        "kinds": comparison.kinds,
        "since": comparison.since,
        "failing": comparison.failing,
        "left_out": comparison.left_out,
        "notes": list(notes),
        "differences": [
            {
                **call_to_json(each.calls),
                "affected": each.count,
                "percent": round(each.effect.percent, 2),
                "effect": each.effect.text,
                "fails": each.fails,
                "assumed": each.assumed,
                "rule": each.effect.rule.resource if each.effect.rule is not None else "",
                "file": each.effect.rule.file if each.effect.rule is not None else "",
            }
            for each in comparison.affected
        ],
        "unevaluated": [{**call_to_json(calls), "reason": reason} for calls, reason in comparison.unevaluated],
        "unknown": [attrs.asdict(each) for each in comparison.unknown],
    }


def call_to_json(calls: RecordedCalls) -> dict[str, Any]:
    """A recorded kind of call for ``-o json``."""
    kind = calls.kind
    return {
        "caller": kind.caller,
        "gateway": kind.gateway,
        "service": kind.service,
        "port": kind.port,
        "method": kind.method,
        "path": kind.path,
        "status": kind.status,
        "requests": calls.count,
        "example": calls.example,
    }
