"""The used amount of each shared limit, by key, and the leases of the proxies that use it. Pure.

Theory of operation. ``spent + lent`` is never more than the amount, except for requests that were allowed on credit.
In each request, a holder reports its total use and its remaining stock. So nothing is counted twice, and amounts in
lost messages are recovered.

The ``spent`` of a bucket decreases at the rate of the limit. The lent amount does not, because it may be used at any
time. So a limit of N per second with a burst of B allows N * t + B requests in t seconds, for any number of proxies.
If a holder sends nothing for a long time, its lease ends; the holder knows this, too (``Lease.lasts``).

The ``spent`` of a budget increases until its period ends. The lease of a holder that never returns counts as used
until then, so a crashed proxy cannot increase the total.

The number of keys is limited, because clients may choose them. Beyond the limit, the least used keys of a shared
limit are removed first: a client that uses a new name each time has used very little under each.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.protocol.messages.quota import period_at
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.units import SECONDS

BUCKET_INTERVAL: Final = 0.1 * SECONDS
"""A bucket's holder gets the amount for this time, and sends requests at this interval."""
BUDGET_INTERVAL: Final = 1 * SECONDS
"""The same for budgets."""
MAX_REQUESTS_PER_SECOND: Final = 200
"""Requests for one key from all holders. With many holders, each sends fewer requests and gets a larger stock."""
BUCKET_HOLDER_TIMEOUT: Final = 3 * SECONDS
"""The lease of a bucket's holder ends after this time without a request, or after ``MAX_SILENT_INTERVALS``."""
MAX_SILENT_INTERVALS: Final = 30
AVERAGING_TIME: Final = 10 * SECONDS
"""The use by each holder is averaged over about this time."""
RECHECK_INTERVAL: Final = 60 * SECONDS
"""A holder requests a used-up budget again after this time, because an operator may have reset it."""
BUDGET_HOLDER_TIMEOUT: Final = 3600 * SECONDS
"""A budget's holder is removed after this time without a request. Its stock counts as used."""
STORED_LEASE_TIMEOUT: Final = 20 * SECONDS
"""The time for which a lease that another process has granted stays reserved. A running holder reports sooner."""

MAX_KEYS: Final = 100_000
"""Keys of one shared limit: 64 MB if one proxy uses each key, 115 MB if four do."""
EVICTED_SHARE: Final = 0.1
"""The fraction of the keys that is removed when there are too many, because sorting takes time."""
KEYS_PER_SLICE: Final = 1000
"""The number of keys that are handled without a pause: some milliseconds."""
SYNC_STEPS: Final = 20
"""Other control planes receive the use of a budget in steps of a twentieth. More frequent messages would cause much
traffic and little benefit."""
MAX_PERIOD: Final = 32 * 86400.0
"""The longest period in seconds."""


@attrs.define
class Holder:
    """A process that counts requests."""

    used: int = 0
    """Its total use, from its last report."""
    holds: int = 0
    recent_use: float = 0.0
    """Its recent use. Older use counts less."""
    last_request: float = 0.0
    sequence: int = 0
    """The number of its last report."""
    is_stored: bool = False
    """Whether it may report to another process. Its silence then does not mean that it has used its lease."""

    def count(self, report: LeaseReport, *, replicated: bool) -> int:
        """Take the total of a report, and return the part that is not counted yet. A refund is negative.

        ``replicated``: what other control planes have confirmed arrives from them, so it must not count here.
        """
        known_since = max(report.since, report.answered) if replicated else report.since
        counted = self.used if self.sequence > known_since else report.confirmed
        self.used = report.used
        self.sequence, self.is_stored = report.sequence, False
        return self.used - counted


@attrs.frozen
class HolderRow:
    """The stored state of a budget's holder. The next process needs it to count a repeated report once."""

    name: str
    key: str
    holder: str
    sequence: int
    used: int
    holds: int


@attrs.define
class Account:
    """One key of a shared limit: the used amount, and the leases of the proxies."""

    spent: float = 0.0
    begun: int = 0
    """When the present period of a budget began; a bucket has no period."""
    lent: int = 0
    """The total stock of all holders."""
    spare: float = 0.0
    """The amount that a bucket would have recovered if its holders had reported their use earlier."""
    recent_use: float = 0.0
    """The total recent use of all holders."""
    seen: float = 0.0
    """The time of the last update."""
    holders: dict[str, Holder] = attrs.field(factory=dict)
    """The holders, the longest silent first."""
    stored: int = 0
    """The value of ``spent`` in the file."""
    stored_leases_end: float = math.inf

    def advance(self, allowance: Allowance, now: float, wall: float) -> int:
        """Advance to the present time. Return when the period ends (seconds since the epoch), 0 for a bucket."""
        passed = max(0.0, now - self.seen)
        self.seen = now
        if not allowance.period:
            level = self.spent - allowance.per_second * passed
            self.spent = max(0.0, level)
            self.spare = min(float(self.lent), self.spare - min(0.0, level))
            self._expire_holders(now - self._bucket_timeout(), used=False)
            return 0
        begun, end = period_at(allowance.period, allowance.time_zone, wall)
        if not begun <= self.begun <= end:
            # If the clock is set back a little, this must not give all consumers a new budget.
            self.begin_period(begun)
        if now >= self.stored_leases_end:
            self._end_stored_leases(now)
        self._expire_holders(now - BUDGET_HOLDER_TIMEOUT, used=True)
        return end

    def _end_stored_leases(self, now: float) -> None:
        self.stored_leases_end = math.inf
        for holder in self.holders.values():
            if holder.is_stored and now >= holder.last_request + STORED_LEASE_TIMEOUT:
                self._hold(holder, 0)
            elif holder.is_stored:
                self._mark_stored(holder)

    def _mark_stored(self, holder: Holder) -> None:
        holder.is_stored = True
        self.stored_leases_end = min(self.stored_leases_end, holder.last_request + STORED_LEASE_TIMEOUT)

    def begin_period(self, begun: int) -> None:
        """Begin at zero, without leases."""
        self.begun, self.spent, self.stored, self.lent = begun, 0.0, 0, 0
        for holder in self.holders.values():
            holder.holds = 0

    def restore_holder(self, row: HolderRow, now: float) -> None:
        """Take over what another process knows about a holder, unless a later report has arrived here."""
        holder = self.holders.get(row.holder) or Holder()
        if row.sequence > holder.sequence:
            self.holders.pop(row.holder, None)
            self.holders[row.holder] = holder
            holder.sequence, holder.used, holder.last_request = row.sequence, row.used, now
            self._hold(holder, row.holds)
            self._mark_stored(holder)

    def _expire_holders(self, before: float, *, used: bool) -> None:
        while self.holders:
            name, holder = next(iter(self.holders.items()))
            if holder.last_request > before:
                return
            del self.holders[name]
            self.lent -= holder.holds
            self.recent_use -= holder.recent_use
            self.spent += holder.holds if used and not holder.is_stored else 0

    def _bucket_timeout(self) -> float:
        return max(BUCKET_HOLDER_TIMEOUT, MAX_SILENT_INTERVALS * self._request_interval(BUCKET_INTERVAL))

    def _request_interval(self, min_interval: float) -> float:
        return max(min_interval, len(self.holders) / MAX_REQUESTS_PER_SECOND)

    def answer(
        self, allowance: Allowance, report: LeaseReport, now: float, wall: float, *, replicated: bool = False
    ) -> Lease:
        """Record a holder's report, and lend it the available amount. ``replicated``: see ``Holder.count``."""
        end = self.advance(allowance, now, wall)
        if report.holder in self.holders and report.sequence < self.holders[report.holder].sequence:
            # A later report has overtaken this one, so nobody waits for the response.
            return Lease(0)
        holder = self.holders.pop(report.holder, None)
        if holder is None:
            holder = Holder(used=report.confirmed, last_request=now)
        self.holders[report.holder] = holder
        difference = holder.count(report, replicated=replicated)
        new_use = max(0, difference)
        self._record_use(holder, new_use, now)
        if end:
            # The use just before the start of the period is reported after it.
            if wall - report.ago >= self.begun:
                # A refund can arrive before the use that another control plane has counted.
                self.spent = self.spent + difference if replicated else max(0.0, self.spent + difference)
            if replicated:
                self._mark_stored(holder)
        else:
            recovered = min(self.spare, new_use, allowance.per_second * report.ago)
            self.spare -= recovered
            # Requests that were allowed without a shared counter must not block all callers for a long time.
            self.spent = min(self.spent + new_use - recovered, float(allowance.amount))
        self._hold(holder, min(report.holds, allowance.amount))
        pace = self._request_interval(BUDGET_INTERVAL if end else BUCKET_INTERVAL)
        free = max(0, math.floor(allowance.amount - max(0.0, self.spent) - self.lent + 1e-6))
        part = holder.recent_use / self.recent_use if holder.recent_use > 0 else 1 / len(self.holders)
        granted = min(free, max(report.needed, min(report.wanted, self._stock(allowance, free, part, pace))))
        self._hold(holder, holder.holds + granted)
        free -= granted
        return Lease(
            granted,
            left=free,
            lasts=end - wall if end else self._bucket_timeout() * 0.8,
            wait=0.0 if free else self._wait(allowance, pace, end - wall),
            part=part,
            holders=len(self.holders),
            pace=pace,
        )

    def _hold(self, holder: Holder, holds: int) -> None:
        self.lent += holds - holder.holds
        holder.holds = holds

    def _record_use(self, holder: Holder, new_use: int, now: float) -> None:
        """Record how much each holder uses."""
        before = holder.recent_use
        holder.recent_use = before * math.exp((holder.last_request - now) / AVERAGING_TIME) + new_use
        self.recent_use = max(holder.recent_use, self.recent_use + holder.recent_use - before)
        holder.last_request = now

    def _stock(self, allowance: Allowance, free: int, part: float, pace: float) -> int:
        """Return the stock of one holder.

        If little is left, stock that a holder does not need would be missing elsewhere.

        For a bucket, it is at least the holder's share of the amount that is recovered until its next request.
        """
        return max(free // (10 * len(self.holders)), math.floor(2 * pace * allowance.per_second * part))

    def _wait(self, allowance: Allowance, pace: float, until_end: float) -> float:
        """Return the seconds until a new request may succeed, when nothing is left."""
        if allowance.period:
            # Other holders may return their stock.
            return min(until_end, 5 * pace if self.lent else RECHECK_INTERVAL)
        rate = allowance.per_second
        missing = 1 + self.spent + self.lent - allowance.amount
        return max(missing / rate, min(pace, allowance.amount / rate / 4))


@attrs.frozen
class Row:
    """The stored use of a budget's key."""

    name: str
    key: str
    begun: int
    used: int


@attrs.define
class SharedLimitAccounts:
    """The accounts of one shared limit."""

    allowance: Allowance | None = None
    """None: the accounts were restored, and no proxy has requested the limit yet."""
    accounts: dict[str, Account] = attrs.field(factory=dict)


@attrs.define
class UsageDelta:
    """The use that was counted here, for other control planes."""

    _unreported: dict[tuple[str, str], tuple[int, float]] = attrs.field(factory=dict)
    _due: dict[tuple[str, str], None] = attrs.field(factory=dict)
    latest: Row | None = None
    """A key for which a holder has reported since the last ``take``."""

    def note(self, key: tuple[str, str], begun: int, more: float, threshold: float) -> None:
        """Add some use. It is reported when the total reaches ``threshold``."""
        since, before = self._unreported.get(key, (begun, 0.0))
        more += before if since == begun else 0.0
        self._unreported[key] = begun, more
        if abs(more) >= threshold:
            self._due[key] = None

    def forget(self, key: tuple[str, str]) -> None:
        """Drop the small use of a key that has no account any more."""
        if key not in self._due:
            self._unreported.pop(key, None)

    def take(self, *, every: bool = False) -> tuple[Row, ...]:
        """Return the use that is large enough to report, or all use."""
        due, self._due, self.latest = self._unreported if every else self._due, {}, None
        found = [(key, self._unreported.pop(key)) for key in tuple(due)]
        return tuple(Row(*key, begun, round(more)) for key, (begun, more) in found if round(more))


class Accounts:
    """All counters of shared limits, by limit and key."""

    def __init__(self, *, max_keys: int = MAX_KEYS) -> None:
        self._max_keys = max_keys
        self._limits: dict[str, SharedLimitAccounts] = {}
        self._changed: dict[tuple[str, str], set[str]] = {}
        """The keys that differ from the file, each with the holders that do."""
        self.evicted: Counter[str] = Counter()
        """The number of keys of each limit that were removed because it had too many."""
        self.delta: UsageDelta | None = None
        """The use that other control planes have not received yet; None if there are no others."""

    def restore(self, rows: Iterable[Row | HolderRow], now: float = 0.0) -> None:
        """Take over what other processes have written to the file. The use that is not stored yet is added to it."""
        latest: dict[tuple[str, str], Row] = {}
        holders: dict[tuple[str, str], dict[str, HolderRow]] = {}
        for row in rows:
            key = row.name, row.key
            if isinstance(row, HolderRow):
                holders.setdefault(key, {})[row.holder] = row
                continue
            if latest.get(key, row).begun != row.begun:
                holders.pop(key, None)
            latest[key] = row
        for row in latest.values():
            account = self._limits.setdefault(row.name, SharedLimitAccounts()).accounts.setdefault(row.key, Account())
            if account.begun < row.begun:
                account.begin_period(row.begun)
            if account.begun == row.begun:
                account.spent, account.stored = max(0.0, account.spent + row.used - account.stored), row.used
        for key, found in holders.items():
            if (known := self._account(*key)) is not None:
                for holder in found.values():
                    known.restore_holder(holder, now)

    def request_leases(
        self, allowance: Allowance, reports: Sequence[LeaseReport], now: float, wall: float
    ) -> tuple[Lease, ...]:
        """Respond to holders.

        Args:
            allowance: The present definition of the limit.
            reports: The holders' reports and requests.
            now: Seconds of a monotonic clock.
            wall: Seconds since the epoch.
        """
        limit = self._limits.setdefault(allowance.name, SharedLimitAccounts())
        limit.allowance = allowance
        return tuple(self._answer(limit, allowance, report, now, wall) for report in reports)

    def _answer(
        self, limit: SharedLimitAccounts, allowance: Allowance, report: LeaseReport, now: float, wall: float
    ) -> Lease:
        account = limit.accounts.get(report.key)
        if account is None:
            if len(limit.accounts) >= self._max_keys:
                self._evict(limit.accounts, allowance.name)
            account = limit.accounts[report.key] = Account(seen=now)
        before, begun = account.spent, account.begun
        lease = account.answer(allowance, report, now, wall, replicated=self.delta is not None)
        if allowance.period and self.delta is not None and self.delta.latest is None:
            self.delta.latest = Row(allowance.name, report.key, account.begun, 0)
        if allowance.period:
            self._changed.setdefault((allowance.name, report.key), set()).add(report.holder)
        if allowance.period and account.spent != (before if account.begun == begun else 0.0):
            self._changed.setdefault((allowance.name, report.key), set())
            if self.delta is not None:
                more = account.spent - (before if account.begun == begun else 0.0)
                self.delta.note((allowance.name, report.key), account.begun, more, allowance.amount / SYNC_STEPS)
        return lease

    def _evict(self, accounts: dict[str, Account], name: str) -> None:
        by_usage = sorted(accounts, key=lambda key: (accounts[key].spent + accounts[key].lent, accounts[key].seen))
        for key in by_usage[: max(1, int(self._max_keys * EVICTED_SHARE))]:
            self._remove(name, key)
            self.evicted[name] += 1

    def _remove(self, name: str, key: str) -> None:
        del self._limits[name].accounts[key]
        self._changed.pop((name, key), None)
        if self.delta is not None:
            self.delta.forget((name, key))

    def prune(self, now: float, wall: float) -> Iterator[None]:
        """Remove budgets of earlier periods and empty buckets. Other tasks may run between two steps."""
        for name, limit in list(self._limits.items()):
            for number, key in enumerate(list(limit.accounts)):
                account = limit.accounts.get(key)
                if account is not None and self._is_over(limit.allowance, account, now, wall):
                    self._remove(name, key)
                elif account is not None and account.begun and account.stored != round(account.spent):
                    # The lease of a silent holder now counts as used.
                    self._changed.setdefault((name, key), set())
                if number % KEYS_PER_SLICE == KEYS_PER_SLICE - 1:
                    yield
            if not limit.accounts:
                self._limits.pop(name, None)

    def _is_over(self, allowance: Allowance | None, account: Account, now: float, wall: float) -> bool:
        if allowance is None:
            return account.begun < wall - MAX_PERIOD
        account.advance(allowance, now, wall)
        return not account.spent and not account.stored and not account.holders

    def reset(self, name: str, key: str) -> bool:
        """Reset a budget's key. Return False if it has no use."""
        account = self._account(name, key)
        if account is None or not account.spent:
            return False
        if self.delta is not None:
            self.delta.note((name, key), account.begun, -account.spent, 0.0)
        account.spent = 0.0
        self._changed.setdefault((name, key), set())
        return True

    def merge(self, row: Row, *, whole: bool = False, lowered: int = 0) -> None:
        """Add the use that another control plane has counted.

        ``whole``: the row is the total, including the use counted here. It can lack old or small amounts, so a higher
        count stays, unless the resets and refunds in the total (``lowered``) explain it.
        """
        accounts = self._limits.setdefault(row.name, SharedLimitAccounts()).accounts
        account = accounts.get(row.key)
        if account is None or account.begun < row.begun:
            if account is None and len(accounts) >= self._max_keys:
                self._evict(accounts, row.name)
            account = accounts[row.key] = Account(begun=row.begun)
        if account.begun == row.begun:
            account.spent = max(0.0, account.spent - lowered, row.used) if whole else account.spent + row.used
            self._changed.setdefault((row.name, row.key), set())

    def end_of(self, row: Row) -> int:
        """Return when the period of a row ends."""
        limit = self._limits.get(row.name)
        allowance = limit.allowance if limit is not None else None
        return (
            period_at(allowance.period, allowance.time_zone, row.begun)[1]
            if allowance
            else row.begun + round(MAX_PERIOD)
        )

    def changes(self) -> list[Row | HolderRow]:
        """Return what has changed in budgets since ``mark_stored``."""
        return [row for key, holders in self._changed.items() for row in self._rows(*key, sorted(holders))]

    def mark_stored(self) -> None:
        """Record that the file has the ``changes``."""
        for key in self._changed:
            if (account := self._account(*key)) is not None:
                account.stored = round(account.spent)
        self._changed = {}

    def mark_stored_late(self, rows: Iterable[Row | HolderRow]) -> None:
        """Record that the file has these earlier ``changes``, so that ``restore`` does not add them again."""
        for row in rows:
            account = self._account(row.name, row.key)
            if isinstance(row, Row) and account is not None and account.begun == row.begun:
                account.stored = row.used

    def _account(self, name: str, key: str) -> Account | None:
        return self._limits[name].accounts.get(key) if name in self._limits else None

    def _rows(self, name: str, key: str, holders: Iterable[str]) -> Iterator[Row | HolderRow]:
        account = self._limits[name].accounts[key]
        yield Row(name, key, account.begun, round(account.spent))
        for each in holders:
            if (holder := account.holders.get(each)) is not None:
                yield HolderRow(name, key, each, holder.sequence, holder.used, holder.holds)

    def slices(self, now: float = 0.0) -> Iterator[tuple[Row | HolderRow, ...]]:
        """Yield all keys of budgets with their active holders. Other tasks may run between two slices."""
        for name, limit in list(self._limits.items()):
            if limit.allowance is None or limit.allowance.period:
                keys = list(limit.accounts)
                for start in range(0, len(keys), KEYS_PER_SLICE):
                    yield tuple(self._slice(name, keys[start : start + KEYS_PER_SLICE], now - STORED_LEASE_TIMEOUT))

    def _slice(self, name: str, keys: Iterable[str], active_since: float) -> Iterator[Row | HolderRow]:
        for key in keys:
            if (account := self._account(name, key)) is not None:
                holders = (each for each, holder in account.holders.items() if holder.last_request > active_since)
                yield from self._rows(name, key, holders)

    def used(self, allowance: Allowance, wall: float) -> dict[str, int]:
        """Return the use of each key of a budget in the present period."""
        limit = self._limits.get(allowance.name)
        if limit is None:
            return {}
        begun, end = period_at(allowance.period, allowance.time_zone, wall)
        return {key: max(0, round(each.spent)) for key, each in limit.accounts.items() if begun <= each.begun <= end}

    def statistics(self) -> dict[str, int]:
        """Return the number of shared limits and keys."""
        return {"allowances": len(self._limits), "keys": sum(len(limit.accounts) for limit in self._limits.values())}
