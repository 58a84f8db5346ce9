"""Finds the changes whose result depends on regular expressions that meshd can only try with some texts. Pure.

Two expressions may agree on all these texts and still differ. That does not matter if no value of the compared part
makes the call fail, or if the change only admits more values. Otherwise, the result is not proven.
"""

from __future__ import annotations

import re
import string
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from meshd.analysis.protections.examples import MAX_EXAMPLES, regex_examples
from meshd.analysis.traffic.search import Conditions, Variant
from meshd.analysis.traffic.simulation import CallOutcome
from meshd.analysis.traffic.values import ANY_TEXT, Condition, Part, Value, examples, may_match
from meshd.analysis.traffic.variants import PATH, PossibleRequest, recorded_values
from meshd.grouping import grouped
from meshd.masking import MASK
from meshd.protocol.messages.calls import ANY_PATH, CallKind
from meshd.protocol.snapshot.matches import PATH_CHARACTERS, MatchKind, StringMatch
from meshd.telemetry.calls.paths import PLACEHOLDER

_LITERAL: Final = r"(?:[\w/@:=,;~%-]|\\\W)*"
_PREFIX: Final = re.compile(rf"\^?{_LITERAL}(?:\.[*+])?\$?")
_ALTERNATIVES: Final = re.compile(rf"\^?{_LITERAL}(?:(?:\(\?:|[(|)]){_LITERAL})*\$?")
_SEGMENT: Final = "|".join(map(re.escape, ("[^/]+", "[^/]*", f"[{PATH_CHARACTERS}]+", f"[{PATH_CHARACTERS}/]*", ".*")))
_TEMPLATE: Final = re.compile(rf"\^?{_LITERAL}(?:(?<=/)(?:{_SEGMENT})(?:/{_LITERAL})?)*\$?")
_UNUSUAL_TEXT: Final = (string.ascii_letters + string.digits + "-._~!$'()*+,:@") * 16
"""Few expressions match it, so it shows what happens to the values that none matches."""


def unproven_parts(
    kind: CallKind, variants: Sequence[Variant], evaluate: Callable[[PossibleRequest], Variant]
) -> Iterator[Part]:
    """The parts for which a value that was not tried may give the calls of a kind another result."""
    old = _by_part((listed for each in variants for listed in each.old_conditions), kind)
    new = _by_part((listed for each in variants for listed in each.new_conditions), kind)
    for key in old | new:
        is_route, part = key
        before, after = old.get(key, []), new.get(key, [])
        matches = (match for each in (*before, *after) for match in each.values)
        if before == after or not any(_is_only_tried(each, part) for each in matches):
            continue
        kept = set(before)
        added = [each for each in after if each not in kept]
        probes = _refused_probes(part, _probe_values(kind, part, added), variants, evaluate)
        if not all(_is_harmless(probe, value, before, after, has_order=is_route) for value, probe in probes):
            yield part


def _is_harmless(
    probe: Variant, value: Value, before: Sequence[Condition], after: Sequence[Condition], *, has_order: bool
) -> bool:
    """Whether no value that is served now can get the refusal of a probe."""
    old = set(before)
    added = [each for each in after if each not in old]
    if not old.issubset(after) or any(each.is_negated for each in added):
        return False
    if _failing(probe.after) > _failing(probe.before):
        return False
    if has_order and [each for each in after if each in old] != list(before):
        # A route that fails as before may now come first, and take values from a working one.
        return not any(each.holds(value) for each in after)
    return probe.before == probe.after or not any(each.holds(value) for each in added)


def _by_part(lists: Iterable[Conditions], kind: CallKind) -> dict[tuple[bool, Part], list[Condition]]:
    """Routes and filters have separate groups: a change of one does not concern the expressions of the other."""
    # Most requests share their lists, which may be long.
    distinct = {id(each): each for each in lists}.values()
    conditions = dict.fromkeys(each for listed in distinct for each in listed)
    return grouped(((is_route, each.part), each) for is_route, each in conditions if _is_open(each, kind))


def _refused_probes(
    part: Part, values: Iterable[Value], variants: Sequence[Variant], evaluate: Callable[[PossibleRequest], Variant]
) -> Iterator[tuple[Value, Variant]]:
    """Requests that fail with the change, and differ only in one part from a request that does not."""
    known = (each.request.values.get(part) for each in variants if _failing(each.after))
    tried = dict.fromkeys((*known, *values))
    served = (each for each in variants if each.after.served)
    by_rest = grouped((frozenset({**each.request.values, part: None}.items()), _failing(each.after)) for each in served)
    for rest, shares in by_rest.items():
        for value in tried:
            probe = evaluate(PossibleRequest(dict(rest) | {part: value}))
            if _failing(probe.after) > min(shares):
                yield value, probe


def _failing(outcome: CallOutcome) -> float:
    return outcome.failing if outcome.served else 100.0


def _probe_values(kind: CallKind, part: Part, added: Sequence[Condition]) -> list[Value]:
    """Values for the added branches and for none. They need not agree with the record."""
    texts = [next(filter(each.holds, examples(each.values)), ANY_TEXT) for each in added]
    if part != PATH:
        return [None, _UNUSUAL_TEXT, *texts]
    template = f"/{PLACEHOLDER}" if kind.path == ANY_PATH else kind.path
    # Only an expression can match a path of the kind although its example does not.
    pairs = zip(added, texts, strict=True)
    paths = (text for each, text in pairs if _is_only_tried(each.values[0], PATH) and text.startswith("/"))
    fitting = (each for each in paths if kind.path == ANY_PATH or each.count("/") <= template.count("/"))
    return [template.replace(PLACEHOLDER, _UNUSUAL_TEXT), *fitting]


def _is_open(condition: Condition, kind: CallKind) -> bool:
    """Whether the record may leave the result of a condition open."""
    if condition.part != PATH:
        recorded = recorded_values(kind, condition.part, has_verified_tokens=False)
        return any(each is None or each == PLACEHOLDER or MASK in each for each in recorded)
    return PLACEHOLDER in kind.path and may_match(kind.path, condition.values[0])


def _is_only_tried(match: StringMatch, part: Part) -> bool:
    """Whether a match is an expression that says more than a few texts, a prefix or the template of a path."""
    if match.kind is not MatchKind.REGEX:
        return False
    if _ALTERNATIVES.fullmatch(match.value):
        return len(regex_examples(match.value)) >= MAX_EXAMPLES
    return not (_PREFIX.fullmatch(match.value) or (part == PATH and _TEMPLATE.fullmatch(match.value)))
