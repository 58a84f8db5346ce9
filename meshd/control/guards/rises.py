"""Finds the calls that succeeded before a change of the configuration, and fail since then. Pure.

Calls count as their callers saw them. They are compared for each caller and service, and for each caller as a whole,
because a call without a route, or with a wrong one, no longer belongs to its service.

``compare_outcomes`` decides whether more calls fail. The change is not the cause in these cases:

- The calls were already failing just before it.
- They succeeded after it, and began to fail with a later change.
- New calls fail, while as many as before succeed. Everybody can send such calls to a gateway.
- They fail because of a service that the change does not affect (``causes.py``).
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.config.model.hosts import covers
from meshd.control.graph.builder import (
    ERRORS,
    GIVEN_UP,
    HANGING,
    MINUTE,
    PLAIN_NAMES,
    REDIRECTED,
    REFUSED,
    REJECTED,
    REQUESTS,
    SECURE,
    SLOT,
    SLOTS,
    Account,
    Window,
)
from meshd.control.guards.verdict import Comparison, Sample, Verdict, compare_outcomes, describe_rise
from meshd.grouping import grouped
from meshd.protocol.messages.graph import LOST, SERVER
from meshd.protocol.messages.health import Line
from meshd.protocol.messages.operator import GraphNode
from meshd.text import first_names

BASELINE_PERIOD: Final = 5 * MINUTE
RATE_PERIOD: Final = 2 * MINUTE
RECENT_REPORTS: Final = 3
"""The number of report intervals that show the present state."""
MIN_RECENT_FAILURES: Final = 10
"""With fewer expected failures, their absence can be chance."""
MIN_STEADY_CALLS: Final = 2
"""The calls in each slot from which their sudden end is no chance."""
MISSING_THRESHOLD: Final = 2.0
"""The standard deviations by which successful calls must become fewer, so that failing calls replace them."""
MIN_EXPECTED_CALLS: Final = 10
"""If this many successful calls were expected, their absence is worth a mention."""
MAX_LATER_SAMPLES: Final = 10

ALL: Final = "*"
"""In place of a service: all calls of a caller that a change can affect."""
UNROUTED: Final = ""
"""In place of a service: the calls that have none."""
_UNROUTED_PREFIXES: Final = ("no route: ", "blocked: ")
"""Proxies report these before the host of such calls (``telemetry/graph/hosts.py``)."""

Accounts = Mapping[str, Sequence[Account]]
"""The accounts of one caller by service."""


@attrs.frozen
class Scope:
    """The calls that a change can affect."""

    everything: bool = False
    hosts: tuple[str, ...] = ()
    """The called services, perhaps with wildcards."""
    callers: tuple[str, ...] = ()
    """The IDs of the workloads whose own proxies get other policies."""
    connections: bool = False
    """Whether it can refuse the connections of clients outside the mesh. No proxy then reports their calls."""
    services: tuple[str, ...] = ()
    """Those of ``hosts`` that are services, and so should have calls."""
    dependents: tuple[str, ...] = ()
    """The services that make these calls, and their callers."""
    only_denies: bool = False
    """Whether it only decides who gets in, so that it causes a 5xx status only in a caller that was denied."""
    changes_mtls: bool = False
    """Whether it can deny calls without mutual TLS. Their callers see that as a failure."""
    loops: tuple[tuple[str, str], ...] = ()
    """The hosts and paths that one of its rules redirects to themselves."""

    def includes(self, caller: str, service: str) -> bool:
        return service in self.dependents or self.selects(caller, service)

    def selects(self, caller: str, service: str) -> bool:
        """Whether the change itself applies to these calls."""
        if self.everything or caller in self.callers:
            return True
        return bool(self.hosts) if service in (ALL, UNROUTED) else any(covers(each, service) for each in self.hosts)


@attrs.frozen
class Calls:
    """The calls within some seconds."""

    requests: float = 0.0
    failed: float = 0.0
    rejected: float = 0.0
    seconds: float = 0.0
    redirected: float = 0.0

    @property
    def sample(self) -> Sample:
        return Sample(self.requests, self.failed, self.rejected, redirected=self.redirected)

    @property
    def bad(self) -> float:
        return self.failed + self.rejected + self.redirected

    @property
    def bad_share(self) -> float:
        return self.bad / self.requests if self.requests else 0.0

    def per_second(self, count: float) -> float:
        return count / self.seconds if self.seconds else 0.0

    @property
    def success_rate(self) -> float:
        return self.per_second(self.requests - self.bad)


@attrs.frozen
class Baseline:
    """The calls from a caller to a service before a change. ``caller`` is "" for clients without a proxy."""

    caller: str
    service: str
    usual: Calls
    latest: Calls
    """The last seconds of ``usual``."""
    success_rate: float
    """The successful calls per second."""
    unrouted: Calls = Calls()
    """The caller's calls without a service."""
    is_steady: bool = False
    """Whether calls from outside the mesh arrived without a pause until the change."""
    later: tuple[Calls, ...] = ()
    """The calls from the change until each later event that can explain failures, too."""
    counts_redirects: bool = False
    """Whether a redirect is bad. It is not if the service mostly redirected. The default is for data stored by 0.4.0."""

    @property
    def target(self) -> str:
        return self.caller if self.service in (ALL, UNROUTED) else self.service

    @property
    def name(self) -> str:
        caller = self.caller or "clients without a proxy"
        return caller if self.service == ALL else f"{caller} → {self.service}"


class Result(NamedTuple):
    """The calls since a change, compared with those before it."""

    baseline: Baseline
    calls: Calls
    comparison: Comparison
    is_silent: bool
    """Whether the successful calls have ended."""


@attrs.frozen
class Rise:
    """Calls that fail since a change."""

    baseline: Baseline
    bad_share: float
    reason: str

    @property
    def text(self) -> str:
        return f"{self.baseline.name}: {self.reason} before"


@attrs.frozen
class SuspectChange:
    """A change since which more calls fail."""

    line: Line
    failing: frozenset[str]
    """The services of these calls."""
    selected: frozenset[str]
    """Those of them to whose calls the change itself applies. The others only depend on a service that it affects."""


def accounts_by_caller(accounts: Sequence[Account], nodes: Mapping[str, GraphNode]) -> dict[str, Accounts]:
    """Return the accounts by caller and service. Those of servers count only for callers that report nothing."""
    reporting = {each.key.source for each in accounts if each.key.way != SERVER}
    counted = (each for each in accounts if each.key.way != SERVER or each.key.source not in reporting)
    return {
        caller: grouped((_service_of(each, nodes), each) for each in own)
        for caller, own in grouped((each.key.source, each) for each in counted).items()
    }


def _service_of(account: Account, nodes: Mapping[str, GraphNode]) -> str:
    key = account.key
    if key.target:
        return (nodes[key.target].service if key.target in nodes else "") or key.target
    return UNROUTED if key.service in PLAIN_NAMES or key.service.startswith(_UNROUTED_PREFIXES) else key.service


def _window_since(begin: float, now: float) -> Window:
    """Return the stored slots and minutes that lie completely after a time. ``seconds`` is the time until now."""
    first, end = math.ceil(begin / SLOT), int(now // SLOT) + 1
    oldest = end - SLOTS + 1
    if first >= oldest:
        return Window(range(0), range(first, end), now - first * SLOT)
    minutes = range(math.ceil(begin / MINUTE), math.ceil(oldest * SLOT / MINUTE))
    return Window(minutes, range(minutes.stop * MINUTE // SLOT, end), now - minutes.start * MINUTE)


def _slot_window(slot: int) -> Window:
    return Window(range(0), range(slot, slot + 1), SLOT)


@attrs.frozen
class CallerView:
    """The reported calls of one caller that a change can affect."""

    caller: str
    accounts: Accounts
    now: float
    interval: float
    """The seconds between two reports."""
    excused: frozenset[str] = frozenset()
    """The services whose 5xx responses have another cause. They count as good."""
    scanned: frozenset[str] = frozenset()
    """The services whose usual calls are known to succeed. All their responses count as good."""
    counts_redirects: bool = True

    @classmethod
    def of(cls, caller: str, accounts: Accounts, scope: Scope, now: float, interval: float) -> CallerView:
        return cls(caller, {name: own for name, own in accounts.items() if scope.includes(caller, name)}, now, interval)

    def _accounts_of(self, service: str) -> Sequence[Account]:
        if service == ALL:
            return [each for own in self.accounts.values() for each in own]
        return self.accounts.get(service, ())

    def _count(self, service: str, window: Window, seconds: float) -> Calls:
        requests = failed = rejected = redirected = 0
        for name in self.accounts if service == ALL else (service,):
            for account in self.accounts.get(name, ()):
                get = account.within(window).get
                requests += get(REQUESTS, 0) + get(HANGING, 0)
                if name in self.scanned and account.key.way != LOST:
                    continue
                if name not in self.excused:
                    failed += get(ERRORS, 0) + get(GIVEN_UP, 0) + get(HANGING, 0)
                if self.counts_redirects:
                    redirected += get(REDIRECTED, 0)
                rejected += get(REFUSED, 0) + get(REJECTED, 0)
        # Each counter is rounded separately when a report is divided between slots.
        return Calls(max(requests, failed + rejected + redirected), failed, rejected, seconds, redirected)

    def fails_without_mtls(self, service: str, begin: float) -> bool:
        """Whether calls to a service that did not arrive over mutual TLS may have failed since a time."""
        window = _window_since(begin, self.now)
        counters = (each.within(window) for each in self._accounts_of(service))
        return any(each.get(ERRORS) and each.get(SECURE, 0) < each.get(REQUESTS, 0) for each in counters)

    def _for(self, baseline: Baseline) -> CallerView:
        return attrs.evolve(self, counts_redirects=baseline.counts_redirects)

    def calls(self, service: str, begin: float) -> Calls:
        """Return the calls to a service since a time."""
        window = _window_since(begin, self.now)
        # The calls since the last report are missing.
        reported_at = max((each.last for each in self._accounts_of(ALL)), default=0.0)
        seconds = max(0.0, window.seconds - min(self.interval, self.now - reported_at))
        return self._count(service, window, seconds)

    @property
    def recent_begin(self) -> float:
        return self.now - RECENT_REPORTS * self.interval

    def baselines(self, *, is_entrance: bool) -> Iterator[Baseline]:
        """Yield the baselines for a change that happens now. ``is_entrance``: the calls come from outside the mesh."""
        for service in (*filter(None, self.accounts), ALL):
            usual = self.calls(service, self.now - BASELINE_PERIOD)
            if usual.requests > usual.failed + usual.rejected:
                view = attrs.evolve(self, counts_redirects=usual.sample.successes(usual.sample) == usual.sample.good)
                yield view._baseline(service, is_entrance=is_entrance)

    def _baseline(self, service: str, *, is_entrance: bool) -> Baseline:
        begin = self.now - BASELINE_PERIOD
        usual, latest = self.calls(service, begin), self.calls(service, self.recent_begin)
        if _is_worse(latest, usual):
            # An outage that has ended would hide the next one.
            usual = latest
        return Baseline(
            self.caller,
            service,
            usual,
            latest,
            self._success_rate(service) or usual.success_rate,
            self.calls(UNROUTED, begin),
            # A gateway may send the requests of a host to another service now. ``routes.py`` watches its hosts.
            is_steady=is_entrance and (service == ALL or not self.caller) and self._is_steady(service),
            counts_redirects=self.counts_redirects,
        )

    def _success_rate(self, service: str) -> float:
        """Calls may have begun only a moment ago, so the time before the first ones does not count."""
        for slot in _window_since(self.now - RATE_PERIOD, self.now).slots:
            if self._count(service, _slot_window(slot), SLOT).requests:
                return self.calls(service, (slot + 1) * SLOT).success_rate
        return 0.0

    def _is_steady(self, service: str) -> bool:
        accounts, end = self._accounts_of(service), int((self.now - self.interval) // SLOT)
        windows = map(_slot_window, range(end - RECENT_REPORTS, end))
        return any(each.last >= self.now - self.interval for each in accounts) and all(
            self._count(service, each, SLOT).success_rate * SLOT >= MIN_STEADY_CALLS for each in windows
        )

    def calls_after(self, baseline: Baseline, begin: float) -> Calls:
        """Return the calls of a baseline since a time, including those that have lost their route."""
        calls = self._for(baseline).calls(baseline.service, begin)
        if calls.requests or baseline.service == ALL:
            return calls
        unrouted = self._for(baseline).calls(UNROUTED, begin)
        additional = unrouted.bad - baseline.unrouted.per_second(baseline.unrouted.bad) * unrouted.seconds
        lost = min(additional, baseline.latest.success_rate * unrouted.seconds)
        if lost < 1:
            return calls
        share = lost / unrouted.bad
        return Calls(
            lost, unrouted.failed * share, unrouted.rejected * share, unrouted.seconds, unrouted.redirected * share
        )

    def compare(self, baseline: Baseline, changed_at: float) -> Result:
        """Compare the calls since a change with those before it. Failures with another cause are only ``SUSPECT``."""
        calls = self.calls_after(baseline, changed_at)
        comparison = compare_outcomes(baseline.usual.sample, calls.sample)
        if comparison.verdict is Verdict.WORSE:
            recent = self.calls_after(baseline, max(changed_at, self.recent_begin))
            if _has_other_cause(baseline, calls, recent):
                comparison = attrs.evolve(comparison, verdict=Verdict.SUSPECT)
        return Result(baseline, calls, comparison, self._is_silent(baseline, changed_at))

    def _is_silent(self, baseline: Baseline, changed_at: float) -> bool:
        if not (baseline.latest.success_rate and baseline.success_rate):
            return False
        begin = min(self.recent_begin, self.now - self.interval - MIN_EXPECTED_CALLS / baseline.success_rate)
        return begin >= changed_at and not self.calls_after(baseline, begin).sample.good

    def rises(self, baselines: Iterable[Baseline], changed_at: float) -> list[Rise]:
        """Return the services whose calls fail since a change, or else the caller as a whole if its calls do."""
        found = [
            Rise(baseline, calls.bad_share, comparison.reason)
            for baseline, calls, comparison, _ in (self.compare(each, changed_at) for each in baselines)
            if comparison.verdict is Verdict.WORSE
        ]
        return [each for each in found if each.baseline.service != ALL] or found

    def has_stopped(self, baseline: Baseline, changed_at: float) -> bool:
        """Whether steady calls have ended with a change."""
        is_reported = self.now >= changed_at + SLOT + RECENT_REPORTS * self.interval
        if not (baseline.is_steady and is_reported and not baseline.later):
            return False
        # The last report with calls spreads them over its whole interval.
        return not self.calls(baseline.service, changed_at + self.interval).requests and (
            self.calls(baseline.service, changed_at).requests <= baseline.latest.success_rate * self.interval
        )

    def with_later(self, baseline: Baseline, changed_at: float) -> Baseline:
        """Return a baseline that knows the calls between its change and now."""
        calls = self.calls_after(baseline, changed_at)
        if not calls.requests or len(baseline.later) >= MAX_LATER_SAMPLES:
            return baseline
        return attrs.evolve(baseline, later=(*baseline.later, calls))

    def continued(self, rise: Rise, changed_at: float) -> Rise | None:
        """Return a rise with its present figures; None if it has ended."""
        calls = self.calls_after(rise.baseline, max(changed_at, self.recent_begin))
        if calls.requests * rise.bad_share < MIN_RECENT_FAILURES:
            calls = self.calls_after(rise.baseline, max(changed_at, min(self.recent_begin, self.now - MINUTE)))
        usual = rise.baseline.usual.bad_share
        if calls.bad_share < (usual + rise.bad_share) / 2:
            return None
        return attrs.evolve(rise, reason=describe_rise(rise.baseline.usual.sample, calls.sample))


def _has_other_cause(baseline: Baseline, calls: Calls, recent: Calls) -> bool:
    usual, latest = baseline.usual, baseline.latest
    increase = calls.bad_share - usual.bad_share
    halfway = usual.bad_share + increase / 2
    # A change can also replace one kind of failure with another.
    if not _is_worse(usual, calls) or latest.bad_share >= halfway:
        return True
    if any(each.bad_share < halfway and (_is_worse(each, calls) or _is_worse(each, recent)) for each in baseline.later):
        return True
    return _are_additional(baseline, calls, increase)


def _are_additional(baseline: Baseline, calls: Calls, increase: float) -> bool:
    """Whether about as many calls succeed as before."""
    expected = baseline.success_rate * calls.seconds
    missing = expected - (calls.requests - calls.bad)
    return missing <= max(expected * increase / 2, MISSING_THRESHOLD * math.sqrt(expected))


def _is_worse(old: Calls, new: Calls) -> bool:
    return compare_outcomes(Sample(old.requests, old.bad), Sample(new.requests, new.bad)).verdict >= Verdict.SUSPECT


def summarize(results: Sequence[Result], scope: Scope, gaps: Iterable[str] = ()) -> Comparison:
    """Return what the calls since a change show, if none of them is a rise. The reason is never empty.

    ``gaps``: what else the guard could not observe.
    """
    for each in results:
        if each.comparison.verdict >= Verdict.SUSPECT:
            reason = (
                f"{each.baseline.name}: {each.comparison.reason} before, but this can be chance or have another cause"
            )
            return Comparison(Verdict.SUSPECT, reason)
    totals = [each for each in results if each.baseline.service == ALL]
    before = sum((each.baseline.usual.sample for each in totals), Sample())
    after = sum((each.calls.sample for each in totals), Sample())
    counts = f"{before.requests:,.0f} before the change, and {after.requests:,.0f} after it"
    unobserved = "".join(f"; {each}" for each in (*_unobserved(results, scope), *gaps))
    if compare_outcomes(before, after).verdict is not Verdict.GOOD or after.good < MIN_EXPECTED_CALLS:
        return Comparison(Verdict.TOO_FEW, f"too few calls to tell: {counts}{unobserved}")
    if unobserved:
        return Comparison(
            Verdict.TOO_FEW, f"not everything could be observed{unobserved}; other calls succeed: {counts}"
        )
    return Comparison(Verdict.GOOD, f"the failure rate has not risen; calls compared: {counts}")


def _unobserved(results: Sequence[Result], scope: Scope) -> Iterator[str]:
    if silent := [each.baseline.name for each in results if each.is_silent and each.baseline.service != ALL]:
        yield f"the successful calls of {first_names(silent)} have stopped"
    observed = {each.baseline.service for each in results if each.calls.sample.good}
    if others := sorted(set(scope.services) - observed):
        yield f"no calls to {first_names(others)} could be compared"
