"""Finds the calls that succeeded before a change of the configuration, and fail since then. Pure.

Calls count as their callers saw them. They are compared for each caller and service, and for each caller as a whole,
because a call without a route, or with a wrong one, no longer belongs to its service.

``compare_failures`` decides whether more calls fail. The change is not the cause in these cases:

- The calls were already failing just before it.
- They succeeded after it, and began to fail with a later change.
- New calls get a 4xx status, while as many as before succeed. Everybody can send such calls to a gateway.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.config.kinds.fields import grouped
from meshd.config.model.hosts import covers
from meshd.control.graph.builder import (
    ERRORS,
    MINUTE,
    PLAIN_NAMES,
    REFUSED,
    REJECTED,
    REQUESTS,
    SLOT,
    SLOTS,
    Account,
    Window,
)
from meshd.control.releases.verdict import Comparison, Sample, Verdict, compare_failures, percent
from meshd.protocol.messages.graph import SERVER
from meshd.protocol.messages.operator import GraphNode

BASELINE_PERIOD: Final = 5 * MINUTE
RATE_PERIOD: Final = 2 * MINUTE
RECENT_REPORTS: Final = 3
"""The number of report intervals that show the present state."""
MIN_RECENT_FAILURES: Final = 10
"""With fewer expected failures, their absence can be chance."""
MIN_STEADY_CALLS: Final = 2
"""The calls in each slot from which their sudden end is no chance."""
MISSING_THRESHOLD: Final = 1.5
"""The standard deviations by which successful calls must become fewer, so that calls with a 4xx status replace them."""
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

    def includes(self, caller: str, service: str) -> bool:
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

    @property
    def sample(self) -> Sample:
        return Sample(self.requests, self.failed, self.rejected)

    @property
    def bad(self) -> float:
        return self.failed + self.rejected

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

    @property
    def name(self) -> str:
        caller = self.caller or "clients without a proxy"
        return caller if self.service == ALL else f"{caller} → {self.service}"


class Result(NamedTuple):
    """The calls since a change, compared with those before it."""

    baseline: Baseline
    calls: Calls
    comparison: Comparison


@attrs.frozen
class Rise:
    """Calls that fail since a change."""

    baseline: Baseline
    bad_share: float
    reason: str

    @property
    def text(self) -> str:
        return f"{self.baseline.name}: {self.reason} before"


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


def _count(accounts: Iterable[Account], window: Window, seconds: float) -> Calls:
    requests = failed = rejected = 0
    for account in accounts:
        get = account.within(window).get
        requests += get(REQUESTS, 0)
        failed += get(ERRORS, 0)
        rejected += get(REFUSED, 0) + get(REJECTED, 0)
    # Each counter is rounded separately when a report is divided between slots.
    return Calls(max(requests, failed + rejected), failed, rejected, seconds)


@attrs.frozen
class CallerView:
    """The reported calls of one caller that a change can affect."""

    caller: str
    accounts: Accounts
    now: float
    interval: float
    """The seconds between two reports."""

    @classmethod
    def of(cls, caller: str, accounts: Accounts, scope: Scope, now: float, interval: float) -> CallerView:
        return cls(caller, {name: own for name, own in accounts.items() if scope.includes(caller, name)}, now, interval)

    def _accounts_of(self, service: str) -> Sequence[Account]:
        if service == ALL:
            return [each for own in self.accounts.values() for each in own]
        return self.accounts.get(service, ())

    def calls(self, service: str, begin: float) -> Calls:
        """Return the calls to a service since a time."""
        window = _window_since(begin, self.now)
        # The calls since the last report are missing.
        reported_at = max((each.last for each in self._accounts_of(ALL)), default=0.0)
        seconds = max(0.0, window.seconds - min(self.interval, self.now - reported_at))
        return _count(self._accounts_of(service), window, seconds)

    @property
    def recent_begin(self) -> float:
        return self.now - RECENT_REPORTS * self.interval

    def baselines(self, *, is_entrance: bool) -> Iterator[Baseline]:
        """Yield the baselines for a change that happens now. ``is_entrance``: the calls come from outside the mesh."""
        begin = self.now - BASELINE_PERIOD
        unrouted = self.calls(UNROUTED, begin)
        for service in (*filter(None, self.accounts), ALL):
            usual = self.calls(service, begin)
            if usual.requests > usual.bad:
                is_steady = is_entrance and service == ALL and self._is_steady()
                latest, rate = self.calls(service, self.recent_begin), self._success_rate(service)
                # An outage that has ended would hide the next one.
                usual = latest if _is_worse(latest, usual) else usual
                yield Baseline(self.caller, service, usual, latest, rate or usual.success_rate, unrouted, is_steady)

    def _success_rate(self, service: str) -> float:
        """Calls may have begun only a moment ago, so the time before the first ones does not count."""
        accounts = self._accounts_of(service)
        for slot in _window_since(self.now - RATE_PERIOD, self.now).slots:
            if _count(accounts, _slot_window(slot), SLOT).requests:
                return self.calls(service, (slot + 1) * SLOT).success_rate
        return 0.0

    def _is_steady(self) -> bool:
        accounts, end = self._accounts_of(ALL), int((self.now - self.interval) // SLOT)
        windows = map(_slot_window, range(end - RECENT_REPORTS, end))
        return any(each.last >= self.now - self.interval for each in accounts) and all(
            _count(accounts, each, SLOT).success_rate * SLOT >= MIN_STEADY_CALLS for each in windows
        )

    def calls_after(self, baseline: Baseline, begin: float) -> Calls:
        """Return the calls of a baseline since a time, including those that have lost their route."""
        calls = self.calls(baseline.service, begin)
        if calls.requests or baseline.service == ALL:
            return calls
        unrouted = self.calls(UNROUTED, begin)
        additional = unrouted.bad - baseline.unrouted.per_second(baseline.unrouted.bad) * unrouted.seconds
        lost = min(additional, baseline.latest.success_rate * unrouted.seconds)
        if lost < 1:
            return calls
        failed = lost * unrouted.failed / unrouted.bad
        return Calls(lost, failed, lost - failed, unrouted.seconds)

    def compare(self, baseline: Baseline, changed_at: float) -> Result:
        """Compare the calls since a change with those before it. Failures with another cause are only ``SUSPECT``."""
        calls = self.calls_after(baseline, changed_at)
        comparison = compare_failures(baseline.usual.sample, calls.sample)
        if comparison.verdict is Verdict.WORSE:
            recent = self.calls_after(baseline, max(changed_at, self.recent_begin))
            if _has_other_cause(baseline, calls, recent):
                comparison = attrs.evolve(comparison, verdict=Verdict.SUSPECT)
        return Result(baseline, calls, comparison)

    def rises(self, baselines: Iterable[Baseline], changed_at: float) -> list[Rise]:
        """Return the services whose calls fail since a change, or else the caller as a whole if its calls do."""
        found = [
            Rise(baseline, calls.bad_share, comparison.reason)
            for baseline, calls, comparison in (self.compare(each, changed_at) for each in baselines)
            if comparison.verdict is Verdict.WORSE
        ]
        return [each for each in found if each.baseline.service != ALL] or found

    def has_stopped(self, baseline: Baseline, changed_at: float) -> bool:
        """Whether steady calls have ended with a change."""
        is_reported = self.now >= changed_at + SLOT + RECENT_REPORTS * self.interval
        if not (baseline.is_steady and is_reported and not baseline.later):
            return False
        # The last report with calls spreads them over its whole interval.
        return not self.calls(ALL, changed_at + self.interval).requests and (
            self.calls(ALL, changed_at).requests <= baseline.latest.success_rate * self.interval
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
        result = "failed" if calls.failed >= calls.rejected else "got a 4xx status"
        return attrs.evolve(
            rise, reason=f"{percent(calls.bad_share)} of the requests {result}, against {percent(usual)}"
        )


def _has_other_cause(baseline: Baseline, calls: Calls, recent: Calls) -> bool:
    usual, latest = baseline.usual, baseline.latest
    increase = calls.bad_share - usual.bad_share
    halfway = usual.bad_share + increase / 2
    # A change can also replace one kind of failure with another.
    if not _is_worse(usual, calls) or latest.bad_share >= halfway:
        return True
    if any(each.bad_share < halfway and (_is_worse(each, calls) or _is_worse(each, recent)) for each in baseline.later):
        return True
    failures = compare_failures(Sample(usual.requests, usual.failed), Sample(calls.requests, calls.failed))
    expected = baseline.success_rate * calls.seconds
    missing = expected - (calls.requests - calls.bad)
    is_additional = missing <= max(expected * increase / 2, MISSING_THRESHOLD * math.sqrt(expected))
    return failures.verdict is not Verdict.WORSE and is_additional


def _is_worse(old: Calls, new: Calls) -> bool:
    return compare_failures(Sample(old.requests, old.bad), Sample(new.requests, new.bad)).verdict >= Verdict.SUSPECT


def summarize(results: Sequence[Result]) -> Comparison:
    """Return what the calls since a change show, if none of them is a rise. The reason is never empty."""
    totals = [(baseline.usual.sample, calls.sample) for baseline, calls, _ in results if baseline.service == ALL]
    before, after = (sum((pair[side] for pair in totals), Sample()) for side in (0, 1))
    for baseline, _, comparison in results:
        if comparison.verdict >= Verdict.SUSPECT:
            reason = f"{baseline.name}: {comparison.reason} before, but this can be chance or have another cause"
            return Comparison(Verdict.SUSPECT, reason)
    counts = f"{before.requests:,.0f} before the change, and {after.requests:,.0f} after it"
    if compare_failures(before, after).verdict is not Verdict.GOOD:
        return Comparison(Verdict.TOO_FEW, f"too few calls to tell: {counts}")
    return Comparison(Verdict.GOOD, f"the failure rate has not risen; calls compared: {counts}")
