"""A limit holds for all processes of a proxy, whichever of them gets a request."""

from __future__ import annotations

import mmap
import random
from types import SimpleNamespace

import attrs
import pytest

from meshd.app.workers.limits import NOTE_TABLE_SIZE, SharedNotes, WorkerPosition
from meshd.policy.limits.filter import RateLimiter
from meshd.policy.limits.shared_buckets import WorkerBuckets
from meshd.protocol.snapshot.filters import RateLimit
from tests.support.builders.exchanges import exchange_at
from tests.support.mesh.filters import LIMIT, limiter


@attrs.frozen
class Worker:
    """One of several processes (``Processes``)."""

    notes: SharedNotes


def processes(count: int, *limits: RateLimit) -> list[RateLimiter]:
    """The same limits in each of them. Their clocks have nothing in common, as trio's."""
    memory = mmap.mmap(-1, count * NOTE_TABLE_SIZE)
    books = [
        SharedNotes(memory, 0, WorkerPosition(index, count), ahead=1000.0 - 17.0 * index) for index in range(count)
    ]
    return [limiter(*limits, processes=Worker(book)) for book in books]


def ask(items: list[RateLimiter], which: int, at: float, **of: str) -> bool:
    """Whether a request passes that one of the processes gets."""
    return items[which].request(exchange_at(at + 17.0 * which, **of)) is None


@pytest.mark.slow
@pytest.mark.parametrize("by", [(), ("source.ip",)])
@pytest.mark.parametrize("count", [2, 5])
@pytest.mark.sample(1)
def test_n_a_second_and_a_burst_pass_at_ten_times_the_load(by: tuple[str, ...], count: int) -> None:
    requests, burst, seconds = 50, 20, 8
    items = processes(count, attrs.evolve(LIMIT, requests=requests, seconds=1.0, burst=burst, by=by))
    rng = random.Random(4)
    moments = sorted(rng.uniform(0, seconds) for _ in range(10 * requests * seconds))
    passed = sum(ask(items, rng.randrange(count), at) for at in moments)
    assert passed == pytest.approx(requests * seconds + burst, rel=0.02)


def test_whoever_comes_by_one_process_alone_has_the_whole_limit() -> None:
    items = processes(4, attrs.evolve(LIMIT, burst=8, by=("source.ip",)))
    assert [ask(items, 2, 0.0) for _ in range(10)].count(True) == 8


def test_a_process_that_has_long_slept_knows_what_others_did() -> None:
    items = processes(2, attrs.evolve(LIMIT, burst=60))
    assert ask(items, 1, 0.0)
    # An hour later one process lets a whole burst through; the other must not give another.
    assert sum(ask(items, 0, 3600.0) for _ in range(70)) == 60
    assert [ask(items, 1, 3600.0), ask(items, 1, 3601.5), ask(items, 1, 3601.5)] == [False, True, False]


def test_requests_of_the_same_moment_are_not_lost() -> None:
    """Two processes look before either has written."""
    one, two = (item._compiled_limits[0].counter for item in processes(2, attrs.evolve(LIMIT, burst=3)))
    asked = exchange_at(0.0), exchange_at(17.0)
    for room, request in ((one, asked[0]), (two, asked[1])):
        assert room.left(b"", request) >= 1.0
    one.take(b"", asked[0])
    two.take(b"", asked[1])
    assert int(one.left(b"", asked[0])) == int(two.left(b"", asked[1])) == 1


def test_limits_and_values_do_not_mix() -> None:
    limit = attrs.evolve(LIMIT, burst=1, by=("request.path",))
    items = processes(2, limit, attrs.evolve(limit, resource="RateLimit default/other", burst=3, by=("source.ip",)))
    answers = [
        ask(items, number % 2, 0.0, path=path) for number, path in enumerate(("/a", "/b", "/a", "/b", "/c", "/d"))
    ]
    assert answers == [True, True, False, False, True, False]


def test_a_note_that_was_missed_once_does_not_block_the_client():
    own = (1.0, 1.0, 1.0, 100.0, 101.0)
    missed = (50_000.0, 1.0, 50_000.0, 99.0, 100.0)
    notes = SimpleNamespace(ahead=0.0, read=lambda _: [own, missed])
    buckets = WorkerBuckets(RateLimit("limit", 0, 10, 1.0, 30), (), notes, lambda: None)
    assert buckets.left(b"ann", SimpleNamespace(started=101.0)) == pytest.approx(8)
