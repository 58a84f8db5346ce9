"""What ten rules of a HeaderPolicy cost a request: timed as limits are (``limits.py``)."""

from __future__ import annotations

from collections.abc import Callable

from benchmarks.figures import Figure, Goal
from benchmarks.lab import Lab
from benchmarks.limits import quickest
from meshd.policy.headers.filter import HeaderRules
from meshd.protocol.snapshot.filters import HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, RouteMatch, StringMatch
from meshd.request.exchange import Exchange, Reply

GOAL = Goal(10, 5, least=True)


def cost(lab: Lab) -> list[Figure]:
    """Microseconds of a request."""
    kinds: dict[str, list[tuple[RouteMatch, ...]]] = {
        "ten header rules that set a header each": [()] * 10,
        "ten header rules, each for another value of a header": [(_plan(number),) for number in range(10)],
        "ten header rules, each for another path": [(_path(number),) for number in range(10)],
    }
    return [Figure(what, quickest(lab, _rules(matches)), "µs/request", GOAL) for what, matches in kinds.items()]


def _rules(matches: list[tuple[RouteMatch, ...]]) -> Callable[[Exchange], Reply | None]:
    rules = [
        HeaderRule("HeaderPolicy shop/edits", number, each, HeaderOperations(set=((f"x-set-{number}", "value"),)))
        for number, each in enumerate(matches)
    ]
    return HeaderRules(HeaderPolicies(tuple(rules))).request


def _plan(number: int) -> RouteMatch:
    return RouteMatch(headers=(HeaderMatch("x-plan", StringMatch(MatchKind.EXACT, f"plan-{number}")),))


def _path(number: int) -> RouteMatch:
    return RouteMatch(path=StringMatch(MatchKind.PREFIX, f"/{number or ''}"))
