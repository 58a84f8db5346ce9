"""Grants leases of shared limits from counters in a Redis.

One script processes the report of a holder for one key, and gives it a new lease. Redis runs it as one step with its
own clock, so the clocks of the proxies may differ.

The sum of ``spent`` and ``lent`` never exceeds the allowance, except for amounts that holders used without a lease.
The ``spent`` amount of a bucket decreases with time. Its ``lent`` amount does not; ``spare`` compensates for leases
that were already used by then. The ``spent`` amount of a budget increases until its period ends. If a holder of a
bucket sends no report for a long time, it loses its lease, and it knows this time (``Lease.lasts``). The lease
of a budget's holder counts as used.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from hashlib import blake2b
from typing import Final

import attrs
import trio

from meshd.certs.tls.clients import client_context
from meshd.net.clients.redis import RedisClient, Script
from meshd.net.clients.resp import RedisReply, read_server
from meshd.net.clients.service import ServiceError
from meshd.policy.context import FilterContext, ServiceClientContext
from meshd.policy.limits.leases.ledger import LeaseStoreError
from meshd.protocol.messages.quota import period_at
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.units import SECONDS


def open_redis(url: str, context: FilterContext) -> RedisClient | None:
    """Find the client of the previous configuration, or create one; None if calls are not possible, as in explanations.

    The client is closed when no configuration uses it any more. Callers must start it first with ``client.ensure_running``.

    Raises:
        ConfigError: the URL is not that of a Redis server.
    """
    server = read_server(url)
    deps = context.surroundings
    if deps is None:
        return None
    dependencies = client_context(deps)
    logins = deps.redis_logins
    client = context.kept.find(
        ("redis", server), lambda: RedisClient(server, dependencies, logins=logins), RedisClient.close
    )
    context.kept.find(
        ("redis probe", server), lambda: deps.tasks.start(partial(_probe, client, deps)), lambda stop: stop()
    )
    return client


async def _probe(client: RedisClient, deps: ServiceClientContext) -> None:
    """Send a command at intervals, so that an outage is known before a limit needs the server."""
    while True:
        await trio.sleep(PROBE_INTERVAL)
        client.ensure_running(deps.tasks.start)
        dependency, problem = deps.outages.begin(str(client.server), trio.current_time(), optional=True), ""
        try:
            await client.execute(("PING",), within=TIMEOUT)
        except ServiceError as error:
            problem = client.problem or str(error)
        finally:
            dependency.end(trio.current_time(), problem)


# A pool in Redis, for proxies without a control plane or with several ones.

TIMEOUT: Final = 1 * SECONDS
"""The timeout for a response. The caller defines how long a request waits."""
PROBE_INTERVAL: Final = 5 * SECONDS
SHARE_SCALE: Final = 1_000_000
"""Redis returns only integers, so shares are returned in this fraction."""

LEASE_SCRIPT: Final = Script("""
-- KEYS: an account (spent, lent, spare, lately, seen, begun, and a field for each holder); the last reports.
-- ARGV: amount, the decrease of a bucket per ms (0 for a budget), start and end of the period in s;
--   holder, wanted, needed, holds, used, confirmed, the mean age of the unconfirmed part in ms, sequence, since.
-- Times are in ms. With many holders, each sends fewer requests and has a larger reserve.
local PACE, BUDGET_PACE, REPORTS_PER_MS, BUCKET_TTL, BUDGET_TTL, RATE_WINDOW, MAX_WAIT = 100, 1000, 0.2, 3000, 3600000, 10000, 60000
local account, heard, holder = KEYS[1], KEYS[2], ARGV[5]
local amount, flow, begun, ends = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
local wanted, needed, holds = tonumber(ARGV[6]), tonumber(ARGV[7]), tonumber(ARGV[8])
local used, confirmed, ago = tonumber(ARGV[9]), tonumber(ARGV[10]), tonumber(ARGV[11])
local sequence, since = tonumber(ARGV[12]), tonumber(ARGV[13])
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local budget = flow == 0

-- The current state of the account.
local known = redis.call('HMGET', account, 'spent', 'lent', 'spare', 'lately', 'seen', 'begun')
local function number(at, otherwise) return tonumber(known[at] or otherwise) end
local spent, lent, spare, lately = number(1, 0), number(2, 0), number(3, 0), number(4, 0)
local seen, period = number(5, now), number(6, begun)
if budget then
  -- If the clock is set back a little, the period must not start again.
  if period < begun or period > ends then
    redis.call('DEL', account, heard)
    spent, lent, lately, period = 0, 0, 0, begun
  end
else
  local level = spent - flow * math.max(0, now - seen)
  spent = math.max(0, level)
  spare = math.min(lent, spare - math.min(0, level))
end

-- Remove the holders without recent reports.
local function state_of(name)
  local state = redis.call('HGET', account, ':' .. name)
  if not state then return 0, 0, nil, 0 end
  local lease, old_usage, counted, last = string.match(state, '(%S+) (%S+) (%S+) ?(%S*)')
  return tonumber(lease), tonumber(old_usage), tonumber(counted), tonumber(last) or 0
end
local function pace_of(holders) return math.max(budget and BUDGET_PACE or PACE, holders / REPORTS_PER_MS) end
local holder_ttl = budget and BUDGET_TTL or math.max(BUCKET_TTL, 30 * pace_of(redis.call('ZCARD', heard)))
for _, name in ipairs(redis.call('ZRANGEBYSCORE', heard, '-inf', now - holder_ttl)) do
  local old_lease, old_usage = state_of(name)
  lent, lately = lent - old_lease, lately - old_usage
  if budget then spent = spent + old_lease end
  redis.call('HDEL', account, ':' .. name)
  redis.call('ZREM', heard, name)
end

-- Apply the report of this holder.
local old_lease, old_usage, counted, last = state_of(holder)
if sequence < last then
  -- A later report has overtaken this one.
  sequence, used, holds, wanted, needed = last, counted, old_lease, 0, 0
elseif not counted or last <= since then
  counted = confirmed
end
local fresh = math.max(0, used - counted)
local usage = old_usage * math.exp(math.min(0, (redis.call('ZSCORE', heard, holder) or now) - now) / RATE_WINDOW) + fresh
lately = math.max(usage, lately + usage - old_usage)
if budget then
  -- The use just before the start of the period is reported after it.
  if now - ago >= begun * 1000 then spent = math.max(0, spent + used - counted) end
else
  local flowed = math.min(spare, fresh, flow * ago)
  spare = spare - flowed
  -- Requests that were allowed without counting must not block all others for the same time.
  spent = math.min(spent + fresh - flowed, amount)
end
holds = math.min(holds, amount)
lent = lent + holds - old_lease
redis.call('ZADD', heard, now, holder)

-- The new lease. If little is left, the reserve is small, because the other holders need the rest.
local holders = redis.call('ZCARD', heard)
local pace, part = pace_of(holders), usage > 0 and usage / lately or 1 / holders
local free = math.max(0, math.floor(amount - spent - lent + 0.000001))
local reserve = math.max(math.floor(free / (10 * holders)), math.floor(2 * pace * flow * part))
local granted = math.min(free, math.max(needed, math.min(wanted, reserve)))
holds, lent, free = holds + granted, lent + granted, free - granted

local left = math.max(1, ends * 1000 - now)
local wait = 0
if free == 0 and budget then
  wait = math.min(left, lent > 0 and 5 * pace or MAX_WAIT)
elseif free == 0 then
  wait = math.max((1 + spent + lent - amount) / flow, math.min(pace, amount / flow / 4))
end
local function whole(value) return string.format('%.0f', value) end
local function exact(value) return string.format('%.17g', value) end
redis.call('HSET', account, ':' .. holder, whole(holds) .. ' ' .. exact(usage) .. ' ' .. whole(used) .. ' ' .. whole(sequence),
  'spent', exact(spent), 'lent', whole(lent), 'spare', exact(spare), 'lately', exact(lately),
  'seen', whole(now), 'begun', whole(period))
local keep = math.ceil(budget and left + 60000 or holder_ttl + amount / flow)
-- A late report of the previous period must not shorten the life of this one.
if period ~= ends or not budget then
  redis.call('PEXPIRE', account, keep)
  redis.call('PEXPIRE', heard, keep)
end
local lasts = budget and left or math.max(BUCKET_TTL, 30 * pace) * 0.8
return {granted, free, math.ceil(lasts), math.ceil(wait), math.floor(part * 1000000), holders, math.ceil(pace), now}
""")


@attrs.define(eq=False, repr=False)
class RedisLeaseStore:
    """Implements ``LeaseStore`` in Redis."""

    _client: RedisClient
    """The client of the Redis server. The caller remains responsible for it."""
    _start: Callable[[Callable[[], Awaitable[None]]], object]
    """Starts a task for the lifetime of the process, as ``start_soon`` of a nursery."""
    _wall_clock: Callable[[], float]
    """Seconds since the epoch."""
    # The difference between the clocks of Redis and this machine is None until it is known. The clock of Redis
    # decides when a period ends. Otherwise, one proxy with a wrong clock would end the period of all.
    _clock_offset: float | None = attrs.field(default=None, init=False)

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        self._client.ensure_running(self._start)
        try:
            start, end = await self._period(allowance) if allowance.period else (0, 0)
            common = (allowance.amount, repr(allowance.per_second / 1000), start, end)
            calls = [(_keys(allowance, report), (*common, *_arguments(report))) for report in reports]
            responses = await self._client.evaluate_all(LEASE_SCRIPT, calls, within=TIMEOUT)
        except ServiceError as error:
            raise LeaseStoreError(str(error)) from error
        return [self._lease(response) for response in responses]

    async def _period(self, allowance: Allowance) -> tuple[int, int]:
        if self._clock_offset is None:
            match await self._client.execute(("TIME",), within=TIMEOUT):
                case ((bytes(seconds), bytes()),) if seconds.isdigit():
                    self._clock_offset = int(seconds) - self._wall_clock()
                case _:
                    raise LeaseStoreError(f"{self._client.server} did not return its time")
        return period_at(allowance.period, allowance.time_zone, self._wall_clock() + self._clock_offset)

    def _lease(self, response: RedisReply) -> Lease:
        match response:
            case (int(granted), int(left), int(lasts), int(wait), int(part), int(holders), int(pace), int(now)):
                self._clock_offset = now / 1000 - self._wall_clock()
                return Lease(granted, left, lasts / 1000, wait / 1000, part / SHARE_SCALE, holders, pace / 1000)
        raise LeaseStoreError(f"{self._client.server} sent an invalid share of a limit")


def _keys(allowance: Allowance, report: LeaseReport) -> tuple[str, str]:
    # Names and keys may contain any character, so they are hashed. The braces keep both keys on the same node of a
    # Redis cluster.
    digest = blake2b(report.key.encode("utf-8", "surrogateescape"), digest_size=16).hexdigest()
    account = f"meshd:share:{{{allowance.name}:{digest}}}"
    return account, f"{account}:heard"


def _arguments(report: LeaseReport) -> tuple[str | int, ...]:
    return (
        report.holder,
        report.wanted,
        report.needed,
        report.holds,
        report.used,
        report.confirmed,
        round(report.ago * 1000),
        report.sequence,
        report.since,
    )
