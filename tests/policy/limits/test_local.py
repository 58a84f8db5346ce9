"""The counters of an EnvoyFilter's local rate limit. tests/interop compares its decisions with those of Envoy."""

from __future__ import annotations

import random

import pytest

from meshd.policy.context import FilterContext
from meshd.policy.limits.local import LocalLimiter
from meshd.policy.limits.metrics import local_limit_counters
from meshd.protocol.snapshot.filters import LocalRateLimit, TokenBucket
from meshd.protocol.snapshot.matches import Percent
from meshd.request.filter_state import FilterStateStore
from tests.support.builders.exchanges import exchange_at

ALL, NONE = Percent(1_000_000), Percent(0)


@pytest.mark.parametrize(
    ("enabled", "enforced", "counts"), [(ALL, ALL, [5, 2, 3, 3]), (ALL, NONE, [5, 2, 3, 0]), (NONE, ALL, [0, 0, 0, 0])]
)
def test_it_counts_as_envoy_does(enabled, enforced, counts):
    context = FilterContext(random.Random(1), FilterStateStore().claim())
    limit = LocalRateLimit("EnvoyFilter default/limit", "", (TokenBucket(2, 2, 60.0),), enabled, enforced)
    limiter = LocalLimiter(limit, context)
    for _ in range(5):
        limiter.request(exchange_at(0.0))
    counters = local_limit_counters(context.registry)
    assert [counters[name].labels().value for name in ("enabled", "ok", "rate_limited", "enforced")] == counts
