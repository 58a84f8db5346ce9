"""The Mixer adapter redisquota: quotas that all proxies count in one Redis.

Each request that uses a quota sends a script to Redis. Redis decides and counts in one step with its own clock. A
request waits at most ``TIMEOUT``, and not at all while Redis is known to be unavailable. Requests that cannot be
counted are allowed: Istio's proxies also allow requests if the backend of a quota is unavailable
(``src/istio/mixerclient/quota_cache.cc`` of its proxy, 1.4).

Source of the two algorithms: ``mixer/adapter/redisquota`` of Istio 1.4.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from hashlib import blake2b
from typing import Final

from meshd.features.mixer.filters.abc import (
    AdapterContext,
    AsyncHandler,
    Instance,
    Refusal,
    allow_unchecked,
    limit_for,
    quota_exhausted,
)
from meshd.features.mixer.language.values import to_text
from meshd.net.clients.redis import RedisClient, Script
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import LogLimit
from meshd.policy.limits.leases.redis import open_redis
from meshd.protocol.snapshot.mixer_rules import MixerAction, MixerLimit

TIMEOUT: Final = 0.25
"""The maximum time in seconds that a request waits for Redis. A near server responds within a millisecond, but machines
can be busy."""
MAX_KEY_SIZE: Final = 200
"""The maximum length in bytes of dimensions in a key, because clients can choose them. Longer ones are replaced by their
hash."""

# The admin page `/logging` finds the loggers of filters by this prefix.
_log = logging.getLogger("meshd.policy.mixer.redisquota")

FIXED_WINDOW: Final = Script("""
-- KEYS: the counter. ARGV: limit, window in ms, amount. The counter expires at the end of the window.
local used = tonumber(redis.call('GET', KEYS[1]) or 0)
if used + ARGV[3] > tonumber(ARGV[1]) then return 0 end
redis.call('INCRBY', KEYS[1], ARGV[3])
if used == 0 then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return 1
""")
ROLLING_WINDOW: Final = Script("""
-- KEYS: a list of steps, the oldest first: the start of each, and the total amounts before and after it.
-- ARGV: limit, window in ms, amount, length of a step in ms.
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local amount = tonumber(ARGV[3])
local function step(at)
  local began, before, after = string.match(redis.call('LINDEX', KEYS[1], at) or '', '^(%d+) (%d+) (%d+)$')
  return tonumber(began), tonumber(before), tonumber(after)
end
local oldest, before = step(0)
while oldest and oldest + ARGV[2] <= now do
  redis.call('LPOP', KEYS[1])
  oldest, before = step(0)
end
local began, earlier, after = step(-1)
if (after or 0) - (before or 0) + amount > tonumber(ARGV[1]) then return 0 end
if began and now < began + ARGV[4] then
  redis.call('LSET', KEYS[1], -1, string.format('%.0f %.0f %.0f', began, earlier, after + amount))
else
  redis.call('RPUSH', KEYS[1], string.format('%.0f %.0f %.0f', now, after or 0, (after or 0) + amount))
end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return 1
""")


def make_redis_quota(action: MixerAction, adapter_context: AdapterContext) -> AsyncHandler:
    """Create the adapter of one quota.

    Raises:
        ConfigError: the address of Redis is missing or invalid.
    """
    context = adapter_context.context
    client, deps = open_redis(action.redis, context), context.surroundings
    if client is None or deps is None:
        return allow_unchecked
    log = context.kept.find(("log of Redis",), lambda: LogLimit(deps.timers, first=1))
    uncounted = context.registry.counter(
        "meshd_mixer_uncounted_total",
        "Requests that a quota did not count because Redis did not respond.",
        ("rule",),
    ).labels(adapter_context.rule.partition(" ")[2])

    async def handle(instance: Instance) -> Refusal | None:
        client.ensure_running(instance.exchange.start_task)
        values = {name: to_text(value) for name, value in instance.values.items()}
        limit = limit_for(action, values)
        try:
            fits = await consume_quota(client, _key(action.instance, values), limit, instance.amount)
        except ServiceError as error:
            uncounted.inc()
            message = "a quota allowed a request without counting it"
            log.log(_log, logging.WARNING, message, kind={"rule": adapter_context.rule}, extra={"reason": str(error)})
            return None
        if fits:
            return None
        return quota_exhausted(action)

    return handle


async def consume_quota(client: RedisClient, key: bytes, limit: MixerLimit, amount: int) -> bool:
    """Use an amount, if enough is left."""
    arguments = (limit.amount, _milliseconds(limit.seconds), amount)
    if limit.rolls_by:
        rolling = (*arguments, _milliseconds(limit.rolls_by))
        return await client.evaluate(ROLLING_WINDOW, (b"%b:rolling" % key,), *rolling, within=TIMEOUT) == 1
    return await client.evaluate(FIXED_WINDOW, (b"%b:fixed" % key,), *arguments, within=TIMEOUT) == 1


def _key(instance: str, values: Mapping[str, str]) -> bytes:
    """The key of a counter in Redis. Every instance has one for each combination of dimensions."""
    dimensions = "\n".join(f"{name}={value}" for name, value in values.items()).encode("utf-8", "surrogateescape")
    if len(dimensions) > MAX_KEY_SIZE:
        dimensions = blake2b(dimensions, digest_size=16).hexdigest().encode()
    return b"meshd:quota:%b:%b" % (instance.encode(), dimensions)


def _milliseconds(seconds: float) -> int:
    return max(1, round(seconds * 1000))
