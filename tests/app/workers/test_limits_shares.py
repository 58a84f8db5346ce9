"""Shares of limits: their sum is what the user set, and nobody gets nothing."""

from __future__ import annotations

import attrs
from hypothesis import given
from hypothesis import strategies as st

from meshd.app.workers.limits import MIN_WORKER_MEMORY, WorkerPosition, worker_limits
from meshd.proxy.flags import GATEWAY

MIB = 1024 * 1024


@given(st.integers(0, 10**6), st.integers(1, 64))
def test_shares_add_up(whole: int, count: int) -> None:
    shares = [WorkerPosition(index, count).share(whole) for index in range(count)]
    assert sum(shares) == (whole if whole >= count or not whole else count)
    assert max(shares) - min(shares) <= 1


def test_limits_of_the_process() -> None:
    proxy = attrs.evolve(GATEWAY.proxy, connections=5, connections_per_source=3, memory=1000 * MIB)
    limits = attrs.evolve(GATEWAY, proxy=proxy)
    first, second = (worker_limits(limits, WorkerPosition(index, 2), supervisor=40 * MIB) for index in range(2))
    assert (first.proxy.connections_per_source, second.proxy.connections_per_source) == (2, 1)
    assert first.proxy.memory == second.proxy.memory == 480 * MIB
    assert first.proxy.connections == 5, "what the workers count together is whole"
    assert first.http == limits.http, "what holds for one connection is not shared out"


def test_memory_is_never_less_than_a_worker_needs() -> None:
    def memory(whole: int) -> int:
        limits = attrs.evolve(GATEWAY, proxy=attrs.evolve(GATEWAY.proxy, memory=whole))
        return worker_limits(limits, WorkerPosition(1, 4), supervisor=40 * MIB).proxy.memory

    assert memory(30 * MIB) == memory(100 * MIB) == MIN_WORKER_MEMORY
    assert memory(0) == 0
