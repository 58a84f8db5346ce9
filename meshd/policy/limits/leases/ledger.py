"""The leases that a process holds of shared limits, and the interface of the store that grants them. Pure.

A pool (``LeaseStore``) grants the leases. It can be the control plane, a database or the process itself. Proxies call
a pool in the background, never within a request, so a call may take some time. The caller sets the deadline.

The rules for a pool:

- For each key, it stores the used amount and the lease of each holder. The sum of both never exceeds the allowance,
  unless holders have used more than their leases.
- It counts each used amount once. A ``LeaseReport`` has the total amount of a holder, so the pool may get the same one
  twice. It counts the difference to the holder's previous report, which is negative after a refund, and ignores a report
  that a later one has overtaken. Without a previous report of the same total, it counts ``used - confirmed``.
- It forgets a lease when the lease expires. A lease of a budget ends with its period, so the lease of a stopped
  process counts as used until then.

Theory of operation. For each key, a process has a *share*: the number of requests that it may allow without a call.
The process asks for more when half of the reserve for the next seconds is used, so that the response arrives before
the rest is used. Only the first request for a key, or the first one after a pause, finds no reserve. If nothing is
available, the response of the pool contains the time for the next attempt, and the process does not ask earlier.

Each report contains the used amount; there is one at least every ``REPORT_INTERVAL``. Unused amounts return to the pool
after ``BUCKET_IDLE_TIMEOUT``.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, Protocol

import attrs

from meshd.errors import MeshdError
from meshd.protocol.snapshot.limits import MAX_LEASE_KEYS, Allowance, Lease, LeaseReport
from meshd.units import SECONDS


class LeaseStoreError(MeshdError):
    """The pool cannot respond now. The caller tries again later."""


class LeaseStore(Protocol):
    """A pool that counts for all proxies."""

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        """Report used amounts and get new leases.

        Args:
            allowance: The allowance.
            reports: One report for each key, at most ``MAX_LEASE_KEYS``.

        Returns:
            A lease for each report in the same order.

        Raises:
            MeshdError: the pool does not respond. It may have counted the reports nevertheless.
        """
        ...


class NoLeaseStore:
    """The ``LeaseStore`` of a proxy without one."""

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:  # noqa: ARG002 - required by LeaseStore
        raise LeaseStoreError("this proxy has no control plane to keep the shared count")


# The leases of one process for a shared allowance, and the time to ask for more.

MAX_SHARES: Final = 10_000
"""The maximum number of shares for one allowance: 3 MB, and as many as a RateLimit stores. Beyond it, the share with the
oldest use is evicted."""
MAX_EVICTED_SHARES: Final = 20_000
"""The evicted shares of a budget that wait for their last report: ten seconds of reports to a control plane."""
FORGOTTEN_SLOTS: Final = 65_536
"""The size of the table with the unreported use of forgotten shares: 512 KB."""
REPORT_INTERVAL: Final = 0.5 * SECONDS
CHECK_INTERVAL: Final = 0.1 * SECONDS
"""The shortest pause between two checks for shares with something to report."""
BUCKET_IDLE_TIMEOUT: Final = 1 * SECONDS
"""The idle time for a bucket, because others need the rest of it."""
BUDGET_IDLE_TIMEOUT: Final = 10 * SECONDS
FIRST_LEASE_DIVISOR: Final = 100
"""The first lease is a hundredth of the allowance, at most ``MAX_FIRST_LEASE``, because most keys have only few requests."""
MAX_FIRST_LEASE: Final = 10


@attrs.define(eq=False)
class HeldLease:
    """The share of the process for one key."""

    key: str
    since: int = 0
    """See ``LeaseReport``."""
    holds: int = 0
    used: int = 0
    """The total used amount."""
    confirmed: int = 0
    """The total that the pool has confirmed."""
    is_changed: bool = False
    """Whether anything was used or refunded since the last report."""
    credit: int = 0
    """The amount that was used without a lease and is not part of the last response, less the refunds."""
    reported_credit: int = 0
    """The part of it that is in the last report."""
    open_requests: int = 0
    """The requests that may still change the count. They prevent an eviction."""
    recent: int = 0
    """The amount that was used since the last report."""
    time_sum: float = 0.0
    """The sum of the times at which it was used."""
    expires: float = 0.0
    """The time at which the whole share expires."""
    empty_until: float = 0.0
    """Until this time, the pool has nothing more."""
    demand: int = 0
    """The amount that requests needed since ``reported_at``, including refused ones."""
    rate: float = 0.0
    """The same per second, as a recent average."""
    reported_at: float = -math.inf
    """The time of the last report."""
    last_request: float = 0.0
    """The time of the last request."""
    waiting_amount: int = 0
    """The amount that waiting requests need."""
    is_reporting: bool = False
    """Whether a report is in progress."""
    reports: int = 0
    """The sequence number of the last report."""
    answered_report: int = 0
    """The number of the last report with a response."""
    lease: Lease = Lease(0)
    """The last response."""
    offline_amount: float = 0.0
    """The available amount while the pool does not respond."""
    offline_time: float = -math.inf
    """When ``offline_amount`` was computed."""
    baseline: int = 0
    """For a budget: the part of ``used`` that the pool knows, or that belongs to earlier periods."""
    baseline_expires: float = -math.inf
    """The end of the period for which ``baseline`` holds."""

    def available(self, now: float) -> int:
        """The number of requests that are possible now."""
        if now >= self.expires:
            self.holds = 0
        return self.holds

    def can_decide(self, now: float, cost: int = 1) -> bool:
        """Tell whether the decision about this cost is possible without a call."""
        return self.available(now) >= cost or now < self.empty_until

    def can_decide_after(self, report: int, now: float, cost: int) -> bool:
        """The same as ``can_decide``, for a request that arrived after the report with this number.

        The responses up to this one were for other requests.
        """
        return self.can_decide(now, cost) or (self.answered_report > report and self.lease.left <= self.credit)

    def take(self, now: float, cost: int = 1) -> None:
        """Count a request, if necessary without a lease."""
        self.spend(cost)
        self.recent += cost
        self.time_sum += now * cost

    def spend(self, cost: int) -> None:
        """Count a cost, or the difference by which the cost of a request is corrected."""
        # A refund goes to the pool and not into the lease: only the pool knows whether the consumer is in debt.
        leased = max(0, min(cost, self.holds))
        self.holds -= leased
        self.credit += cost - leased
        self.used += cost
        self.is_changed = True
        if cost < 0:
            self.empty_until = 0.0

    def left(self, now: float) -> int:
        """The remaining amount here and in the pool, as far as it is known."""
        return max(0, self.available(now) + self.lease.left - self.credit)

    @property
    def unreported_use(self) -> int:
        """For a budget: what was used in this period, and has no response of the pool."""
        return self.used - self.baseline

    def begin_period(self, end: float) -> None:
        """Count from zero, because the pool has not responded in the present period of a budget."""
        self.baseline, self.baseline_expires = self.used, end

    def wanted_reserve(self) -> int:
        """The amount that lasts until the next response and the one after it."""
        return math.ceil(2 * self.lease.pace * self.rate)

    def needs_more(self, now: float) -> bool:
        """Tell whether it is time to ask for more."""
        if self.is_reporting or now < self.empty_until:
            return False
        holds, reserve = self.available(now), self.wanted_reserve()
        return holds < self.waiting_amount or (holds < reserve and 2 * holds <= reserve)

    def seconds_left(self, now: float) -> float:
        """The seconds until more may be available."""
        return max(0.0, self.empty_until - now)


class HeldLeases:
    """All shares of one allowance in one process. They continue to exist when the configuration changes."""

    def __init__(self, allowance: Allowance, holder: str, on_eviction: Callable[[], None] = lambda: None) -> None:
        """``holder``: the name of this process, which is unique and changes with each start.

        ``on_eviction`` is called when a share is forgotten whose use the pool does not know.
        """
        self._on_eviction = on_eviction
        self.allowance = allowance
        self._holder = holder
        # The share with the oldest use is first.
        self._shares: dict[str, HeldLease] = {}
        self._evicted: dict[str, HeldLease] = {}
        self._sequence = 0
        self._open: dict[HeldLease, None] = {}
        self._to_report: dict[HeldLease, None] = {}
        self._overdue: list[HeldLease] = []
        self._next_check = 0.0
        self.next_due = 0.0
        """Before this time, only a request can cause a report. A proxy may have thousands of limits that wait."""
        self._holders = 1
        """The number of holders for the key of the last response."""
        self._forgotten = array("q")
        """By the hash of a key, an upper bound for its unreported use before its share was forgotten."""
        self._forgotten_expires = -math.inf

    def touch(self, key: str, now: float, cost: int = 1) -> HeldLease:
        """The share of a key for which a request has arrived."""
        share = self._shares.pop(key, None)
        if share is None:
            share = self._evicted.pop(key, None) or HeldLease(key, self._sequence)
            self._make_room(now)
        self._shares[key] = share
        self._open[share] = None
        share.demand += cost
        share.last_request = now
        return share

    def _make_room(self, now: float) -> None:
        for _ in range(len(self._shares)):
            if len(self._shares) < MAX_SHARES:
                return
            oldest = self._shares.pop(next(iter(self._shares)))
            if oldest.open_requests or oldest.waiting_amount:
                self._shares[oldest.key] = oldest
            else:
                self._evict(oldest, now)

    def _evict(self, share: HeldLease, now: float) -> None:
        self._open.pop(share, None)
        self._to_report.pop(share, None)
        if self.allowance.period and not self._is_returned(share) and len(self._evicted) < MAX_EVICTED_SHARES:
            share.last_request = -math.inf
            self._evicted[share.key] = share
        elif share.used != share.confirmed or share.offline_time > -math.inf:
            # Its lease counts as lent until the pool forgets it.
            self._on_eviction()
            self._remember_use(share, now)

    def _remember_use(self, share: HeldLease, now: float) -> None:
        """A consumer must not get a new amount by sending other keys until its share is forgotten."""
        if not self.allowance.period or now >= share.baseline_expires:
            return
        if now >= self._forgotten_expires:
            self._forgotten = array("q", [0]) * FORGOTTEN_SLOTS
        self._forgotten_expires = max(self._forgotten_expires, share.baseline_expires)
        slot = hash(share.key) % FORGOTTEN_SLOTS
        self._forgotten[slot] = max(self._forgotten[slot], self.max_unreported_use(share, now))

    def max_unreported_use(self, share: HeldLease, now: float) -> int:
        """Return an upper bound for the use of a key in this period that the pool has not confirmed."""
        if share.answered_report or now >= self._forgotten_expires:
            return share.unreported_use
        return share.unreported_use + self._forgotten[hash(share.key) % FORGOTTEN_SLOTS]

    def _is_unconfirmed(self, share: HeldLease) -> bool:
        # A lost response may contain a lease, which the pool of a budget does not take back by itself.
        is_unanswered = bool(self.allowance.period) and share.answered_report != share.reports
        return share.is_changed or share.used != share.confirmed or is_unanswered

    def _is_returned(self, share: HeldLease) -> bool:
        return not share.holds and not self._is_unconfirmed(share)

    def reopen(self, share: HeldLease) -> bool:
        """Mark a share that has something to report. Return True if this makes ``next_due`` earlier."""
        self._open[share] = None
        before, self.next_due = self.next_due, min(self.next_due, share.reported_at + REPORT_INTERVAL)
        return self.next_due < before

    def request_more(self, share: HeldLease, now: float) -> bool:
        """Check that a share has enough reserve. Return True if the pool must be called for this."""
        if not share.needs_more(now):
            return False
        self._to_report[share] = None
        return True

    def due(self, now: float) -> list[HeldLease]:
        """The shares for the next report: those that need more come first, and their number fits into one request."""
        # Each new key evicts an old one, so both get half of a request.
        shares = list(islice(self._evicted.values(), MAX_LEASE_KEYS // 2 if self._to_report else MAX_LEASE_KEYS))
        while self._to_report and len(shares) < MAX_LEASE_KEYS:
            share = next(iter(self._to_report))
            del self._to_report[share]
            if share.needs_more(now):
                share.is_reporting = True
                shares.append(share)
        if not self._overdue and now >= self._next_check:
            # The check of ten thousand shares takes some milliseconds.
            self._next_check = now + CHECK_INTERVAL
            for share in [each for each in self._open if self._is_done(each, now)]:
                del self._open[share]
            self._overdue = [share for share in self._open if self._must_report(share, now)]
            self.next_due = min(map(self._due_at, self._open), default=0.0)
        while self._overdue and len(shares) < MAX_LEASE_KEYS:
            share = self._overdue.pop()
            if share in self._open and self._must_report(share, now):
                share.is_reporting = True
                shares.append(share)
        return shares

    @property
    def idle_timeout(self) -> float:
        """The seconds without a request after which a share returns to the pool."""
        return BUDGET_IDLE_TIMEOUT if self.allowance.period else BUCKET_IDLE_TIMEOUT

    def _due_at(self, share: HeldLease) -> float:
        if self._is_unconfirmed(share):
            return share.reported_at + REPORT_INTERVAL
        return share.last_request + self.idle_timeout

    def _is_done(self, share: HeldLease, now: float) -> bool:
        busy = share.is_reporting or share.waiting_amount or self._is_unconfirmed(share)
        return not busy and not share.available(now) and now - share.last_request >= self.idle_timeout

    def _must_report(self, share: HeldLease, now: float) -> bool:
        if share.is_reporting:
            return False
        if self._is_unconfirmed(share):
            return now - share.reported_at >= REPORT_INTERVAL
        return share.available(now) > 0 and now - share.last_request >= self.idle_timeout

    def next_report(self, share: HeldLease, now: float) -> LeaseReport:
        """The report for a share."""
        pace = share.lease.pace
        elapsed = now - share.reported_at
        rate = share.demand / max(elapsed, pace)
        # The rate increases at once and decreases slowly.
        share.rate = max(rate, share.rate + (rate - share.rate) * min(1.0, elapsed))
        ago = round(max(0.0, now - share.time_sum / share.recent), 3) if share.recent else 0.0
        share.demand, share.reported_at, share.recent, share.time_sum = 0, now, 0, 0.0
        if now - share.last_request >= self.idle_timeout and not share.waiting_amount:
            share.holds = 0
            return self._report(share, ago)
        first_lease = (
            0 if share.confirmed or share.rate else min(MAX_FIRST_LEASE, self.allowance.amount // FIRST_LEASE_DIVISOR)
        )
        if now < share.empty_until:
            return self._report(share, ago)
        holds = share.available(now)
        needed = max(0, share.waiting_amount - holds)
        return self._report(share, ago, max(needed + first_lease, share.wanted_reserve() - holds), needed)

    def release_shares(self) -> list[HeldLease]:
        """Give up all leases. Return the shares that need a last report, first those with unreported use."""
        shares = [share for share in (*self._evicted.values(), *self._open) if not self._is_returned(share)]
        for share in shares:
            share.last_request = -math.inf
        return sorted(shares, key=lambda share: share.used == share.confirmed)

    def _report(self, share: HeldLease, ago: float, wanted: int = 0, needed: int = 0) -> LeaseReport:
        self._sequence += 1
        share.reports, share.reported_credit, share.is_changed = self._sequence, share.credit, False
        amounts = wanted, needed, share.holds, share.used, share.confirmed
        return LeaseReport(share.key, self._holder, *amounts, ago, share.reports, share.since, share.answered_report)

    def settle(self, share: HeldLease, report: LeaseReport, lease: Lease) -> None:
        """Apply the response of the pool."""
        share.is_reporting = False
        share.answered_report, share.lease, share.offline_time = share.reports, lease, -math.inf
        self._holders = lease.holders
        share.confirmed = report.used
        share.holds += lease.granted
        # The new lease first pays for what was used on credit while the report was on its way.
        share.credit -= share.reported_credit
        paid = max(0, min(share.credit, share.holds))
        share.holds, share.credit = share.holds - paid, share.credit - paid
        # The pool measures the time at the latest from the start of the report.
        share.expires = share.reported_at + lease.lasts
        share.baseline, share.baseline_expires = report.used, share.expires
        share.empty_until = share.reported_at + lease.wait if lease.wait and share.credit >= 0 else 0.0
        if self._evicted.get(share.key) is share and self._is_returned(share):
            del self._evicted[share.key]

    def available_offline(self, share: HeldLease, now: float) -> float:
        """The available amount of a bucket while the pool does not respond.

        It is the last known share of this process, or else an equal part.
        """
        part = share.lease.part if share.answered_report else 1 / self._holders
        limit = max(1.0, self.allowance.amount * part)
        if share.offline_time < 0:
            share.offline_amount = float(share.available(now)) if share.answered_report else limit
        else:
            share.offline_amount = min(
                limit, share.offline_amount + self.allowance.per_second * part * (now - share.offline_time)
            )
        share.offline_time = now
        return share.offline_amount

    @property
    def is_reported(self) -> bool:
        """Whether there is nothing to report."""
        return not self._open and not self._evicted
