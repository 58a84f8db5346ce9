"""Quotas: an amount for each consumer in a period, counted by all proxies together.

A request waits only if its proxy has no reserve for its consumer (``policy/limits/leases/client.py``). A
request that one quota refuses does not count for the others. Without a response of the pool, a proxy allows a consumer
the last known rest, and never more than the amount. Each of its workers has an equal part of the amount.
"""

from __future__ import annotations

import math
from typing import Final

import trio

from meshd.errors import ResponseFlag
from meshd.masking import MASK, is_secret_attribute
from meshd.policy.authz.rules import compile_scope
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.limits.attributes import reader_of
from meshd.policy.limits.filter import NO_RETRY_HEADER, RESOURCE_EXHAUSTED
from meshd.policy.limits.index import compile_limit_selector
from meshd.policy.limits.leases.client import Demand, LeaseClient, open_lease_client, wait_for_leases
from meshd.policy.limits.leases.ledger import HeldLease
from meshd.policy.limits.metrics import policy_name
from meshd.protocol.messages.quota import SEPARATOR, consumer_name, period_at
from meshd.protocol.snapshot.filters import Quota, Quotas
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.request.exchange import Exchange, Next, ReadsResponse, Reply, Response

RETRY_AFTER: Final = 5
"""The value of retry-after in seconds if the quota cannot be counted."""
REFUND_RECHECK_INTERVAL: Final = 5
"""Seconds after which a proxy asks again for a used-up quota with a cost header, because others may have refunded."""
UNAVAILABLE: Final = 14
"""The gRPC status."""
NO_RESPONSE: Final = "no response for this consumer yet"


class CompiledQuota:
    """One compiled quota."""

    def __init__(self, quota: Quota, context: FilterContext) -> None:
        """Find the existing leases of this process, or start without any.

        Raises:
            ConfigError: requests do not have one of the attributes.
        """
        self.quota = quota
        self.name = quota.allowance.name
        self.scope = None if quota.only is None else compile_scope(quota.only, self.name, 0)
        self._readers = tuple(reader_of(attribute) for attribute in quota.by)
        self._cost_header = quota.cost_header.encode()
        self._lease_client: LeaseClient = open_lease_client(quota.allowance, quota.redis, context)
        self._wall_clock = context.wall_clock
        requests = quota.allowance.amount // quota.cost
        # With the remainder of the amount, a process still allows only its part of the requests.
        self._own_amount = context.processes.part_of(requests) * quota.cost + quota.allowance.amount % quota.cost

    def consumer(self, exchange: Exchange) -> str:
        """The consumer of a request."""
        return consumer_name(self.quota.by, [read(exchange) for read in self._readers])

    def demand(self, exchange: Exchange) -> Demand:
        """The cost of a request, with the share of its consumer."""
        lease_client, cost = self._lease_client, self.quota.cost
        share = lease_client.shares.touch(self.consumer(exchange), exchange.started, cost)
        if self._cost_header:
            share.empty_until = min(share.empty_until, share.reported_at + REFUND_RECHECK_INTERVAL)
        return Demand(lease_client, share, cost)

    def check(self, share: HeldLease, now: float) -> Reply | None:
        """Refuse the request if the quota is used up."""
        quota = self.quota
        if share.available(now) >= quota.cost:
            return None
        # A quota that was used up before the connection to the pool failed remains used up until its period ends.
        if now < share.expires and share.left(now) < quota.cost:
            return self._refuse(share, now)
        # If clients send more new values than the pool can answer in time, some shares have no response yet.
        failure = self._lease_client.failure or ("" if share.answered_report else NO_RESPONSE)
        if failure and quota.failure_deny:
            return self._refuse_uncounted(", or remove failureModeDeny")
        return self._check_without_lease(share, now)

    def _check_without_lease(self, share: HeldLease, now: float) -> Reply | None:
        """Refuse the request if this proxy alone may already have allowed the whole amount."""
        allowance, cost = self.quota.allowance, self.quota.cost
        if now >= share.baseline_expires:
            wall_time = self._wall_clock()
            _, period_end = period_at(allowance.period, allowance.time_zone, wall_time)
            share.begin_period(now + period_end - wall_time)
        if share.unreported_use + cost > allowance.amount:
            return self._refuse(share, now)
        if self._lease_client.shares.max_unreported_use(share, now) + cost > self._own_amount:
            return self._refuse_uncounted(". The consumer may have used it up")
        return None

    def _refuse_uncounted(self, ending: str) -> Reply:
        failure = self._lease_client.failure
        hint = "try again"
        if failure:
            hint = "check Redis" if self.quota.redis else "run `meshd check`"
        return Reply(
            503,
            b"quota_unknown",
            headers=((b"retry-after", b"%d" % RETRY_AFTER),),
            detail="quota_unknown",
            reason=f"{self.name} cannot be counted: {failure or NO_RESPONSE}; {hint}{ending}",
            grpc_status=UNAVAILABLE,
        )

    def _refuse(self, share: HeldLease, now: float) -> Reply:
        quota = self.quota
        retry_after = max(1, math.ceil(share.baseline_expires - now))
        consumer = MASK if any(map(is_secret_attribute, quota.by)) else share.key.replace(SEPARATOR, ", ")
        consumer_text = f" for {consumer!r}" if quota.by else ""
        return Reply(
            429,
            b"quota_exceeded",
            headers=((b"retry-after", b"%d" % retry_after), NO_RETRY_HEADER, *self.headers(share, now)),
            flags=(ResponseFlag.RATE_LIMITED,),
            detail="quota_exceeded",
            reason=f"{self.name} allows {quota.allowance.amount} per {quota.allowance.period}{consumer_text}, and the quota is used up; "
            f"retry in {retry_after} s",
            grpc_status=RESOURCE_EXHAUSTED,
        )

    def headers(self, share: HeldLease, now: float) -> tuple[tuple[bytes, bytes], ...]:
        """The headers with the total amount, the remaining amount, and the seconds until the next period."""
        amount = self.quota.allowance.amount
        remaining = share.left(now) if now < share.expires else max(0, amount - share.unreported_use)
        return (
            (b"x-quota-limit", b"%d" % amount),
            (b"x-quota-remaining", b"%d" % remaining),
            (b"x-quota-reset", b"%d" % math.ceil(max(0.0, share.baseline_expires - now))),
        )

    def take(self, share: HeldLease, now: float, exchange: Exchange) -> float:
        """Count the request. Return the end of the period in which it counts, as far as that is known."""
        self._lease_client.take(share, now, exchange.start_task, self.quota.cost)
        return share.baseline_expires if now < share.baseline_expires else math.inf

    def correct_cost(self, share: HeldLease, exchange: Exchange, response: Response, period_end: float) -> None:
        """Correct the cost of the request with the value in the response. The next period gets no refund."""
        value = response.head.headers.get(self._cost_header) if self._cost_header else None
        if value is not None and value.isdigit() and len(value) < 10:
            difference = int(value) - self.quota.cost
            if difference > 0 or (difference < 0 and trio.current_time() < period_end):
                self._lease_client.correct(share, difference, exchange.start_task)

    def __str__(self) -> str:
        allowance = self.quota.allowance
        suffix = f" for each {' and '.join(self.quota.by)}" if self.quota.by else ""
        zone = f" ({allowance.time_zone})" if allowance.time_zone else ""
        return f"{allowance.amount} per {allowance.period}{zone}{suffix} for all proxies together"


class QuotaFilter:
    """The filter with all quotas of a proxy."""

    __slots__ = ("_dry_run_refused", "_quotas", "_reads_response", "_refused", "_select", "_unscoped")

    def __init__(self, specification: Quotas, context: FilterContext) -> None:
        self._quotas = tuple(CompiledQuota(quota, context) for quota in specification.quotas)
        self._unscoped = [each for each in self._quotas if each.scope is None]
        self._select = compile_limit_selector(
            (each, each.quota.only, each.scope) for each in self._quotas if each.quota.only and each.scope
        )
        self._reads_response = any(quota.cost_header or quota.adds_headers for quota in specification.quotas)
        self._refused = context.registry.counter(
            "meshd_quota_refused_requests_total", "Requests refused because a quota was used up (429).", ("policy",)
        )
        self._dry_run_refused = context.registry.counter(
            "meshd_quota_dry_run_refused_requests_total",
            "Requests that a quota in dry run would have refused.",
            ("policy",),
        )

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        quotas = self._unscoped + self._select(exchange)
        if not quotas:
            return await next(exchange)
        demands = [compiled.demand(exchange) for compiled in quotas]
        for demand in demands:
            demand.share.open_requests += 1
        try:
            return await self._count(quotas, demands, exchange, next)
        finally:
            for demand in demands:
                demand.share.open_requests -= 1

    async def _count(
        self, quotas: list[CompiledQuota], demands: list[Demand], exchange: Exchange, next: Next
    ) -> Response | Reply:
        await wait_for_leases(demands, exchange)
        shares = [(compiled, demand.share) for compiled, demand in zip(quotas, demands, strict=True)]
        now = trio.current_time()
        for compiled, share in shares:
            reply = compiled.check(share, now)
            if reply is None:
                continue
            name = policy_name(compiled.name)
            if not compiled.quota.dry_run:
                self._refused.labels(name).inc()
                return reply
            self._dry_run_refused.labels(name).inc()
        period_ends = [compiled.take(share, now, exchange) for compiled, share in shares]
        if self._reads_response:
            exchange.set_state(ReadsResponse())
        response = await next(exchange)
        for (compiled, share), period_end in zip(shares, period_ends, strict=True):
            compiled.correct_cost(share, exchange, response, period_end)
            if compiled.quota.adds_headers:
                for header, value in compiled.headers(share, trio.current_time()):
                    response.head.headers.set(header, value)
        return response

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report every quota that applies to the request. It is unknown whether a quota is used up."""
        for compiled in self._quotas:
            if compiled.scope is not None and (mismatch := compiled.scope.explain_mismatch(exchange)):
                reason = f"not in its scope: {mismatch}"
                record(Step("filter", -1, matched=False, because=reason, resource=compiled.name, name="quota"))
                continue
            consumer = compiled.consumer(exchange).replace(SEPARATOR, ", ") if compiled.quota.by else ""
            reason = f"{'in dry run, ' if compiled.quota.dry_run else ''}{compiled}{f' (here {consumer!r})' if consumer else ''}"
            record(filter_step("quota", reason, compiled.name))
        return None
