"""What workers count together: connections of clients, and what is under way in clusters with limits."""

from __future__ import annotations

import os
from collections.abc import Iterator

import attrs
import pytest

from meshd.app.workers.limits import (
    ASSIGNED_SLOTS,
    SLOTS,
    TOTAL_SLOT,
    SharedCounts,
    Slots,
    WorkerPosition,
    clear,
    make_memory,
)
from meshd.protocol.snapshot.cluster import THRESHOLDS, UNLIMITED, Cluster, ConnectionLimits
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.limits import NoOtherWorkers
from meshd.proxy.upstream.breakers import Usage
from tests.support.system.programs import needs_linux

pytestmark = needs_linux


@attrs.define(eq=False)
class Busy:
    """As much of an engine, an acceptor and an upstream with its usage as ``SharedCounts`` reads."""

    name: str = ""
    open: int = 0
    acceptors: tuple[Busy, ...] = ()
    upstreams: dict[str, Busy] = attrs.field(factory=dict)
    usage: Usage | None = None

    def open_connections(self) -> int:
        return sum(each.open for each in self.acceptors)


def usage_of(cluster: Cluster, *, connections: int = 0, active: int = 0, pending: int = 0) -> Usage:
    usage = Usage(cluster, NoOtherWorkers())
    usage.connections, usage.active, usage.pending = connections, active, pending
    return usage


@pytest.fixture(params=["memfd", "file"])
def memory(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    if request.param == "file":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    descriptor = make_memory(3)
    yield descriptor
    os.close(descriptor)


def snapshot_of(*clusters: Cluster) -> Snapshot:
    return Snapshot("1", listeners=(Listener("l", 80, Direction.GATEWAY, ()),), clusters=clusters)


LIMITED = Cluster("a", limits=ConnectionLimits(max_connections=10, max_requests=7, connect_timeout=3.0))


def test_limits_include_the_usage_of_other_workers(memory: int) -> None:
    slots = dict(Slots().assign(snapshot_of(LIMITED, Cluster("b"))))
    workers = [SharedCounts(memory, WorkerPosition(index, 3)) for index in range(3)]
    for index, counts in enumerate(workers):
        upstream = Busy(usage=usage_of(LIMITED, connections=index, active=1, pending=index))
        upstream.usage.retries = 2
        counts.watch(Busy(acceptors=(Busy("l", open=index + 1),), upstreams={"a": upstream}), slots)
        counts.before_io_wait(0)
    usage = Usage(LIMITED, workers[0])
    assert (usage.remaining_connections(), usage.remaining_requests()) == (10 - 1 - 2, 7 - 1 - 1)
    assert usage.remaining_retries() == usage.remaining_pending() == UNLIMITED
    for retries in ({"max_retries": 9}, {"retry_percent": 20.0, "least_retries": 9}):
        other = Usage(Cluster("a", limits=ConnectionLimits(max_pending_requests=4, **retries)), workers[0])
        assert (other.remaining_pending(), other.remaining_retries()) == (4 - 1 - 2, 9 - 2 - 2)
    assert [each.connections("l") for each in workers] == [each.connections("") for each in workers] == [5, 4, 3]
    assert workers[0].connections("unknown") == 0
    clear(memory, WorkerPosition(2, 3))
    assert workers[0].connections("l") == 2, "a worker that has ended has nothing open"
    assert usage.remaining_connections() == 10 - 1


def test_workers_agree_on_the_slots_of_clusters_from_packs(memory: int) -> None:
    first, second = SharedCounts(memory, WorkerPosition(0, 3)), SharedCounts(memory, WorkerPosition(1, 3))
    assert second.usage("b", "max_connections") == 0
    engine = Busy()
    first.watch(engine, {})
    engine.upstreams["a"] = Busy(usage=usage_of(LIMITED, connections=4))
    first.before_io_wait(0)
    assert [second.usage(name, "max_connections") for name in "ab"] == [4, 0]
    engine.upstreams = {}
    first.before_io_wait(0)
    assert second.usage("a", "max_connections") == 0


def test_slots_stay_as_long_as_their_names() -> None:
    slots = Slots()
    first = dict(slots.assign(snapshot_of(LIMITED, attrs.evolve(LIMITED, name="b"))))
    second = dict(slots.assign(snapshot_of(attrs.evolve(LIMITED, name="c"), attrs.evolve(LIMITED, name="b"))))
    assert second["cluster b"] == first["cluster b"]
    assert second["listener l"] == first["listener l"]
    assert len(set(second.values())) == 3
    assert all(
        abs(one - other) >= len(THRESHOLDS) for one in second.values() for other in second.values() if one != other
    )
    assert TOTAL_SLOT not in second.values()


@pytest.mark.slow
def test_more_clusters_than_slots() -> None:
    clusters = (attrs.evolve(LIMITED, name=str(number)) for number in range(SLOTS))
    found = dict(Slots().assign(snapshot_of(*clusters)))
    assert len(found) == ASSIGNED_SLOTS // len(THRESHOLDS) - 1
    assert max(found.values()) + len(THRESHOLDS) <= SLOTS
