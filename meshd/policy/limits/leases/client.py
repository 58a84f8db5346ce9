"""Requests leases of shared limits from the control plane or Redis in the background, and returns how many requests may pass.

The background task starts with the first request that counts, and ends when everything is reported. A request waits
only if its process has nothing left for its key, and for all its limits at the same time. If the pool does not respond,
no request waits any more until it responds again.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

import trio

from meshd.errors import MeshdError
from meshd.net.backoff import Backoff
from meshd.policy.context import FilterContext
from meshd.policy.limits.leases.ledger import CHECK_INTERVAL, HeldLease, HeldLeases, LeaseStore, NoLeaseStore
from meshd.policy.limits.metrics import eviction_counter
from meshd.protocol.snapshot.filters import RateLimit
from meshd.protocol.snapshot.limits import MAX_LEASE_KEYS, Allowance
from meshd.request.exchange import Exchange
from meshd.telemetry.metrics.prometheus import Registry
from meshd.units import SECONDS

log = logging.getLogger(__name__)

MAX_LEASE_WAIT: Final = 0.25 * SECONDS
"""The maximum time that a request waits for up to ``MAX_LEASE_KEYS`` limits."""
RESPONSE_TIMEOUT: Final = 2 * SECONDS
"""The timeout for the response of the pool."""
REQUEST_INTERVAL: Final = 0.01 * SECONDS
"""The pause between two requests to the pool. Reports of this time are sent together."""
LAST_REPORT_TIMEOUT: Final = 0.5 * SECONDS
"""The timeout for each of the last reports when a proxy stops. A failed one is repeated once."""
STOP_TIMEOUT: Final = 10 * SECONDS
"""The time for all of them. A control plane takes about 1,500 keys a second from one proxy."""
RETRY_BACKOFF: Final = Backoff(first=0.5 * SECONDS, maximum=5 * SECONDS)
"""The maximum pause after failed requests. It doubles with each failure up to this value."""

StartInBackground = Callable[[Callable[[], Awaitable[None]]], None]
"""The method ``Exchange.start_task``."""


class LeaseTasks:
    """The running tasks of all lease clients of a process."""

    def __init__(self) -> None:
        self.running: dict[trio.CancelScope, trio.Event] = {}

    async def finish(self) -> None:
        """Send the last reports, while the connections to Redis and to the supervisor of a worker still exist."""
        with trio.move_on_after(STOP_TIMEOUT, shield=True):
            for scope in self.running:
                scope.cancel()
            for ended in tuple(self.running.values()):
                await ended.wait()


class LeaseClient:
    """The task for one allowance in one process. It continues to exist when the configuration changes."""

    def __init__(
        self, shares: HeldLeases, pool: LeaseStore, registry: Registry, tasks: LeaseTasks | None = None
    ) -> None:
        self._tasks = tasks or LeaseTasks()
        self.shares = shares
        self.pool = pool
        name = shares.allowance.name.split(" ")[1]
        self.waits = registry.counter(
            "meshd_shared_limit_waits_total", "Requests that waited for their proxy's share of a limit.", ("policy",)
        ).labels(name)
        self._failed = registry.counter(
            "meshd_shared_limit_failures_total", "Failed requests for shares of a limit.", ("policy",)
        ).labels(name)
        self.failure = ""
        """Why the pool counts as unavailable, so that no request waits for it; "" while it responds."""
        self.responses = 0
        self._running = False
        self._start_task: StartInBackground | None = None
        self._wakeup = trio.Event()
        self._responded = trio.Event()

    def is_unavailable(self) -> bool:
        """Whether the pool does not respond at present."""
        return bool(self.failure)

    def start(self, work: Callable[[], Awaitable[None]]) -> None:
        """Start a background task for a pool that needs it. This is possible after the first request."""
        assert self._start_task is not None
        self._start_task(work)

    def take(self, share: HeldLease, now: float, start_task: StartInBackground, cost: int = 1) -> None:
        """Count a request."""
        share.take(now, cost)
        self._schedule_report(share, now, start_task)

    def correct(self, share: HeldLease, difference: int, start_task: StartInBackground) -> None:
        """Correct the cost of a counted request by a difference."""
        share.spend(difference)
        self._schedule_report(share, trio.current_time(), start_task)

    def _schedule_report(self, share: HeldLease, now: float, start_task: StartInBackground) -> None:
        if self.shares.reopen(share):
            self._wakeup.set()
        self.prefetch(share, now, start_task)

    def prefetch(self, share: HeldLease, now: float, start_task: StartInBackground) -> None:
        """Called for each request: start the task so that the next requests find a reserve and this one is reported."""
        urgent = self.shares.request_more(share, now)
        self._start_task = start_task
        if not self._running:
            self._running = True
            scope = trio.CancelScope()
            self._tasks.running[scope] = trio.Event()
            start_task(partial(self._run, scope))
        elif urgent:
            self._wakeup.set()

    async def wait(self, share: HeldLease, report: int, start_task: StartInBackground, cost: int) -> None:
        """Wait until it is known whether this cost is allowed, or until the pool counts as unavailable.

        ``report`` is the number of the share's last report when the request arrived.
        """
        while not self.is_unavailable() and not share.can_decide_after(report, trio.current_time(), cost):
            responded = self._responded
            self.prefetch(share, trio.current_time(), start_task)
            await responded.wait()

    async def _run(self, scope: trio.CancelScope) -> None:
        failures = 0
        try:
            with scope:
                while not self.shares.is_reported:
                    failures = await self._report_once(failures)
        finally:
            with trio.move_on_after(STOP_TIMEOUT, shield=True):
                await self._return_leases()
            self._running = False
            self._tasks.running.pop(scope).set()

    async def _return_leases(self) -> None:
        """Report the last use and return the unused leases when the proxy stops."""
        shares = self.shares.release_shares()
        for start in range(0, len(shares), MAX_LEASE_KEYS):
            report = partial(self._request_leases, shares[start : start + MAX_LEASE_KEYS], LAST_REPORT_TIMEOUT)
            if not await report() and not await report():
                return

    async def _report_once(self, failures: int) -> int:
        """Send one request, or wait for something to report. Return the number of failures in a row."""
        self._wakeup = trio.Event()
        due = self.shares.due(trio.current_time())
        if not due:
            with trio.move_on_at(max(trio.current_time() + CHECK_INTERVAL, self.shares.next_due)):
                await self._wakeup.wait()
            return failures
        if await self._request_leases(due):
            await trio.sleep(REQUEST_INTERVAL)
            return 0
        await trio.sleep(RETRY_BACKOFF.bound(failures + 1))
        return failures + 1

    async def _request_leases(self, due: list[HeldLease], within: float = RESPONSE_TIMEOUT) -> bool:
        shares, now = self.shares, trio.current_time()
        reports = [shares.next_report(share, now) for share in due]
        reason = f"no response within {within:g} s"
        try:
            with trio.move_on_after(within):
                leases = await self.pool.request_leases(shares.allowance, reports)
                for share, report, lease in zip(due, reports, leases, strict=True):
                    shares.settle(share, report, lease)
                self._mark_available()
                return True
        except MeshdError as error:
            reason = str(error)
        finally:
            for share in due:
                # A response has already done this.
                share.is_reporting = False
        self._failed.inc()
        self.mark_unavailable(reason)
        return False

    def _mark_available(self) -> None:
        if self.failure:
            log.info("a shared limit is synchronized again", extra={"limit": self.shares.allowance.name})
        self.failure = ""
        self.responses += 1
        self._wake_requests()

    def mark_unavailable(self, reason: str) -> None:
        """Let no request wait until the pool responds again."""
        if not self.failure:
            log.warning(
                "cannot synchronize a shared limit; this proxy continues with its last share",
                extra={"limit": self.shares.allowance.name, "reason": reason},
            )
        self.failure = reason
        self._wake_requests()

    def _wake_requests(self) -> None:
        self._responded.set()
        self._responded = trio.Event()


class Demand(NamedTuple):
    """The cost of a request for one limit."""

    client: LeaseClient
    share: HeldLease
    cost: int


async def wait_for_leases(demands: Iterable[Demand], exchange: Exchange) -> None:
    """Wait until the decision about each demand is possible, which is usually the case at once.

    All leases are requested before the first wait, so they share the messages to their pool and the timeout.
    """
    now = exchange.started
    missing = [
        (client, share, cost, share.reports, client.responses)
        for client, share, cost in demands
        if not share.can_decide(now, cost) and not client.is_unavailable()
    ]
    if not missing:
        return
    for client, share, cost, _, _ in missing:
        client.waits.inc()
        share.waiting_amount += cost
        client.prefetch(share, trio.current_time(), exchange.start_task)
    timeout = min(MAX_LEASE_WAIT * math.ceil(len(missing) / MAX_LEASE_KEYS), RESPONSE_TIMEOUT)
    try:
        with trio.move_on_after(timeout) as scope:
            for client, share, cost, report, _ in missing:
                await client.wait(share, report, exchange.start_task, cost)
    finally:
        for _, share, cost, _, _ in missing:
            share.waiting_amount -= cost
    if scope.cancelled_caught:
        for client, _, _, _, responses in missing:
            if client.responses == responses:
                client.mark_unavailable(f"no response within {timeout:g} s")


# Finds or creates the leases of a process for a shared allowance.


def open_lease_client(allowance: Allowance, redis: str, context: FilterContext) -> LeaseClient:
    """The leases for an allowance. All configurations with the same allowance share them.

    Args:
        allowance: The allowance.
        redis: The URL of the Redis server that counts; "" for the control plane.
        context: The context of the filter.

    Raises:
        ConfigError: the URL is not that of a Redis server.
    """
    client = None
    if redis:
        # Only few proxies use Redis.
        from meshd.policy.limits.leases.redis import RedisLeaseStore, open_redis

        client = open_redis(redis, context)
    tasks = context.kept.find(("lease tasks",), LeaseTasks)

    def make() -> LeaseClient:
        holder = f"{int(context.rng.random() * 2**48):012x}"
        pool = (None if redis else context.pool) or NoLeaseStore()
        resource = " ".join(allowance.name.split(" ")[:2])
        shares = HeldLeases(allowance, holder, eviction_counter(resource, context.registry))
        lease_client = LeaseClient(shares, pool, context.registry, tasks)
        if client is not None:
            lease_client.pool = RedisLeaseStore(client, lease_client.start, context.wall_clock)
        return lease_client

    return context.kept.find(("shared", allowance, redis), make)


# The remaining number of a RateLimit that all proxies count together.


class SharedCounter:
    """Implements ``LimitCounter`` for all proxies (``policy/limits/rules.py``)."""

    __slots__ = ("_lease_client", "_share", "rate")

    def __init__(self, lease_client: LeaseClient) -> None:
        self._lease_client = lease_client
        self.rate = lease_client.shares.allowance.per_second
        self._share: HeldLease | None = None

    def left(self, key: bytes, exchange: Exchange) -> float:
        lease_client, now = self._lease_client, exchange.started
        share = self._share = lease_client.shares.touch(key.decode("latin-1"), now, 0)
        # If clients send more new values than the pool can answer in time, some shares have no response yet.
        offline = lease_client.is_unavailable() or not share.answered_report
        if not offline and (available := share.available(now)):
            return float(max(available, share.left(now)))
        lease_client.prefetch(share, now, exchange.start_task)
        return (
            lease_client.shares.available_offline(share, now)
            if offline
            else 1.0 - max(1e-3, share.seconds_left(now)) * self.rate
        )

    def take(self, key: bytes, exchange: Exchange) -> None:  # noqa: ARG002 - required by LimitCounter
        assert self._share is not None
        if self._lease_client.is_unavailable():
            self._share.offline_amount -= 1.0
        else:
            self._lease_client.take(self._share, exchange.started, exchange.start_task)

    def demand(self, key: bytes, exchange: Exchange) -> Demand:
        """Called for each request. ``left`` is known after ``wait_for_leases``."""
        return Demand(self._lease_client, self._lease_client.shares.touch(key.decode("latin-1"), exchange.started), 1)


def open_shared_counter(limit: RateLimit, context: FilterContext) -> SharedCounter:
    """Create the counter for a shared limit."""
    return SharedCounter(open_lease_client(limit.allowance, limit.redis, context))
