"""Finds the routes and hosts that worked before a change of the configuration, and no longer do. Pure.

The totals in ``rises.py`` hide a small route, and a host beside a busy one. A target is a service or a gateway, whose
own proxies report its routes (``graph/routes.py``). These reports are kept for two minutes, so only routes that fail
from the start are found.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.control.graph.builder import REJECTED, REQUESTS, SLOT, Window
from meshd.control.graph.routes import CONNECTIONS, OTHER, Route, RouteReports
from meshd.control.guards.rises import MIN_EXPECTED_CALLS, MIN_STEADY_CALLS, RATE_PERIOD, RECENT_REPORTS, Scope
from meshd.control.guards.verdict import Sample, Verdict, chance_of_streak, compare_outcomes
from meshd.grouping import grouped

MIN_CALLS: Final = 5
"""The fewest good calls before a change, and bad ones after it, with which a route decides."""
MIN_MISSING_CALLS: Final = 3
"""The usual calls of a route must be missing, too. Otherwise the bad ones may be additional."""
MIN_REGULAR_SLOTS: Final = 4
"""Calls in fewer slots are a single burst, after which no further ones can be expected."""
MAX_PAUSE_FACTOR: Final = 5
"""Calls have ended if their last pause is this many times as long as their average one."""
MAX_CHANCE: Final = 1e-3
"""See ``chance_of_streak``. A route is tested only until its first success, so this need not be stricter."""
MIN_KNOWN_SHARE: Final = 0.8
"""The share of a service's good calls that its usual routes must have, so that they can speak for it."""


@attrs.frozen
class RouteBaseline:
    """The calls of a route before a change. Without a method, those of a gateway's host."""

    target: str
    route: Route
    usual: Sample
    rate: float
    """The good calls per second."""
    is_steady: bool = False
    """Whether a host had good calls without a pause until the change."""
    is_regular: bool = True
    """Whether its good calls can be expected to continue."""

    @property
    def is_host(self) -> bool:
        return not self.route[0]

    def is_in(self, scope: Scope) -> bool:
        if host := self.route[1]:
            return scope.selects(self.target, host)
        return scope.includes(self.target, self.target)

    @property
    def name(self) -> str:
        method, host, path = self.route
        return f"{self.target}: {f'{method} {host}{path}'.strip()}"


@attrs.frozen
class RouteView:
    """The reported calls of one target."""

    target: str
    reports: RouteReports
    now: float
    interval: float
    """The seconds between two reports."""
    only_refusals: bool = False
    """Whether the change cannot cause a 4xx status other than 401, 403 and 429."""

    def _in_slots(self, first: int, end: int) -> dict[Route, Sample]:
        """Return the calls of each route and each host."""
        samples: dict[Route, Sample] = {}
        for route, counters in self.reports.within(self.target, Window(range(0), range(first, end), 0)).items():
            if self.only_refusals:
                counters[REQUESTS] = max(0, counters.get(REQUESTS, 0) - counters.pop(REJECTED, 0))
            samples[route] = sample = Sample.of(counters).without_durations()
            if host := route[1]:
                samples["", host, ""] = samples.get(("", host, ""), Sample()) + sample
        return samples

    def since(self, begin: float) -> dict[Route, Sample]:
        return self._in_slots(math.ceil(max(begin, self.now - RATE_PERIOD) / SLOT), int(self.now // SLOT) + 1)

    def baselines(self) -> Iterator[RouteBaseline]:
        """Yield the routes and hosts that work, for a change that happens now."""
        latest = self.since(self.now - RECENT_REPORTS * self.interval)
        end = int((self.now - self.interval) // SLOT)
        slots = [self._in_slots(each, each + 1) for each in range(end - RECENT_REPORTS, end)]
        good_slots = self._good_slots()
        for route, usual in self.since(0.0).items():
            last = latest.get(route, Sample())
            if route == OTHER or usual.good < MIN_CALLS or last.bad > last.good:
                continue
            is_steady = all(each.get(route, Sample()).good >= MIN_STEADY_CALLS for each in slots)
            # The calls may have begun only a moment ago.
            rate = max(usual.good / RATE_PERIOD, last.good / (RECENT_REPORTS * self.interval))
            yield RouteBaseline(self.target, route, usual, rate, is_steady, _is_regular(good_slots.get(route, ()), end))

    def _good_slots(self) -> Mapping[Route, Sequence[int]]:
        slots = range(math.ceil((self.now - RATE_PERIOD) / SLOT), int(self.now // SLOT) + 1)
        return grouped(
            (route, slot) for slot in slots for route, calls in self._in_slots(slot, slot + 1).items() if calls.good
        )

    def broken(self, baselines: Collection[RouteBaseline], changed_at: float, *, counts_errors: bool) -> Iterator[str]:
        """Yield the routes whose calls are all bad. ``counts_errors``: whether the change can be the cause of a 5xx."""
        calls, seconds = self._after(changed_at), self.now - changed_at - self.interval
        for each in _deciding(baselines, calls):
            after = calls.get(each.route, Sample())
            bad = after.bad if counts_errors else after.rejected
            if each.is_host or after.requests > after.bad or each.rate * seconds < MIN_MISSING_CALLS:
                continue
            if bad >= MIN_CALLS and chance_of_streak(bad, each.usual.requests, each.usual.bad) < MAX_CHANCE:
                outcome = "requests failed" if after.failed > after.rejected else "requests got a 4xx status"
                if each.route == CONNECTIONS:
                    outcome = "connections were refused"
                yield f"{each.name}: all {after.bad:g} {outcome}, against {each.usual.bad:g} of {each.usual.requests:g} before"

    def looping(
        self, baselines: Collection[RouteBaseline], changed_at: float, loops: Collection[tuple[str, str]]
    ) -> Iterator[str]:
        """Yield those of ``Scope.loops`` that requests confirm. An earlier rule may serve the path."""
        calls = self._after(changed_at) if loops else {}
        redirecting = {route for route, each in calls.items() if each.redirected >= MIN_CALLS and not each.good}
        hosts = {each.route[1] for each in _deciding(baselines, calls) if each.route in redirecting}
        for host, path in loops:
            if host in hosts and ("GET", host, path) in redirecting:
                yield f"{self.target}: GET {host}{path} redirects to itself"

    def stopped(self, baselines: Collection[RouteBaseline], changed_at: float) -> Iterator[str]:
        """Yield the hosts whose steady calls have ended with a change. No proxy counts a client that cannot connect."""
        seconds = self.now - changed_at
        if not SLOT + RECENT_REPORTS * self.interval <= seconds <= RATE_PERIOD:
            return
        calls = self._after(changed_at)
        for each in baselines:
            after = calls.get(each.route, Sample())
            # The redirects from HTTP to HTTPS continue. More of them mean that the host has moved.
            has_moved = after.redirected >= MIN_CALLS and each.usual.redirected < MIN_CALLS
            if each.is_host and each.is_steady and not (after.good or after.failed or has_moved):
                yield f"{each.name}: requests have stopped, down from {each.rate:.3g} per second"

    def silent(self, baselines: Collection[RouteBaseline], changed_at: float) -> Iterator[str]:
        """Yield the hosts that have had no good call for too long, and the routes whose calls had no good outcome."""
        calls = self.since(changed_at + self.interval)
        for each in baselines:
            after = calls.get(each.route, Sample())
            if each.is_host:
                begin = self.now - max(RECENT_REPORTS * self.interval, self.interval + MIN_EXPECTED_CALLS / each.rate)
                if begin >= changed_at and not self.since(begin).get(each.route, Sample()).good:
                    yield each.name
            elif after and not after.good:
                yield each.name

    def _after(self, changed_at: float) -> Mapping[Route, Sample]:
        """The last report with earlier calls spreads them over its whole interval."""
        return self.since(changed_at + self.interval) if self.now - changed_at <= RATE_PERIOD else {}

    def have_failed(self, baselines: Collection[RouteBaseline], changed_at: float) -> list[RouteBaseline]:
        """Return the baselines of the routes that have had a bad call since a change."""
        calls = self.since(changed_at)
        return [each for each in baselines if calls.get(each.route, Sample()).bad]

    def usual_calls_succeed(self, baselines: Collection[RouteBaseline], changed_at: float) -> bool:
        """Whether all further bad calls of a service are on routes that had no good ones."""
        calls = self.since(changed_at)
        before = sum((each.usual for each in baselines), Sample())
        after = sum((calls.get(each.route, Sample()) for each in baselines), Sample())
        others = sum((calls[each] for each in calls.keys() - {each.route for each in baselines}), Sample())
        if after.good < max(MIN_CALLS, MIN_KNOWN_SHARE * (after.good + others.good)) or others.bad < MIN_CALLS:
            return False
        # A rewritten path is a new route, too, but then a usual one has no calls.
        seconds = min(self.now - changed_at, RATE_PERIOD) - 2 * self.interval
        if any(each.rate * seconds >= MIN_CALLS and not calls.get(each.route) for each in baselines):
            return False
        return compare_outcomes(before, after).verdict < Verdict.SUSPECT


def _is_regular(slots: Sequence[int], end: int) -> bool:
    if len(slots) < MIN_REGULAR_SLOTS:
        return False
    average_pause = (slots[-1] - slots[0]) / (len(slots) - 1)
    return end - slots[-1] < MAX_PAUSE_FACTOR * average_pause


def _deciding(baselines: Collection[RouteBaseline], calls: Mapping[Route, Sample]) -> Collection[RouteBaseline]:
    """Return the routes that can undo a change. While the regular ones succeed, calls of the others are additional."""
    regular = [each for each in baselines if each.is_regular]
    return regular if any(calls.get(each.route, Sample()).good for each in regular) else baselines
