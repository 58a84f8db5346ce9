"""Exchanges wait for their readers, and nobody who looks sees that they do."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest
import trio
import trio.testing

from meshd.exchange import Exchange
from meshd.protocol.snapshot.root import Telemetry
from meshd.protocol.snapshot.route import DirectResponse
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import (
    BATCH,
    MOST,
    PATIENCE,
    Backlog,
    Observer,
    ObserverContext,
    Reader,
    compile_observers,
)
from meshd.telemetry.tracing.tracer import RequestTrace
from tests.proxy.rig import Rig
from tests.proxy.snapshots import gateway, route
from tests.telemetry.records import finished


class Notes:
    """Keeps the ends of what it reads, by whom it was read."""

    def __init__(self) -> None:
        self.all: list[tuple[str, float]] = []

    def reader(self, name: str):
        def read(exchanges: Sequence[Exchange], _now: float) -> None:
            self.all += [(name, exchange.ended) for exchange in exchanges]

        return read

    @property
    def ends(self) -> list[float]:
        return [ended for _, ended in self.all]


async def test_they_are_read_in_batches_soon_and_in_order(autojump_clock: trio.testing.MockClock) -> None:
    notes, begun = Notes(), []
    backlog = Backlog(lambda: begun.append(1))
    keep = backlog.keeper(notes.reader("a"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(backlog.run)
        for number in range(BATCH - 1):
            keep(finished(), number)
        await trio.testing.wait_all_tasks_blocked()
        assert notes.all == []
        keep(finished(), BATCH - 1)
        assert notes.all == [], "whoever was answered last must not wait for a batch"
        await trio.testing.wait_all_tasks_blocked()
        assert notes.ends == list(range(BATCH))
        assert begun == [1]
        traced = finished()
        traced.trace = RequestTrace(None, None, b"", 0.0)
        keep(traced, BATCH)
        await trio.sleep(PATIENCE + 0.01)
        assert notes.ends[-1] == BATCH, "a collector is told soon"
        nursery.cancel_scope.cancel()


async def test_configurations_take_turns_in_the_order_of_ends() -> None:
    notes, backlog = Notes(), Backlog()
    old, new = backlog.keeper(notes.reader("old")), backlog.keeper(notes.reader("new"))
    for number, keep in enumerate((old, old, new, old)):
        keep(finished(), number)
    backlog.catch_up()
    assert notes.all == [("old", 0), ("old", 1), ("new", 2), ("old", 3)]


async def test_they_do_not_pile_up_when_nobody_finds_the_time() -> None:
    notes, backlog = Notes(), Backlog()
    keep = backlog.keeper(notes.reader("a"))
    for number in range(MOST):
        assert notes.all == []
        keep(finished(), number)
    assert len(notes.all) == MOST


async def test_a_failure_costs_one_exchange_of_one_reader(caplog: pytest.LogCaptureFixture) -> None:
    backlog, bugs = Backlog(), []
    noted: dict[str, list[float]] = {"picky": [], "careful": []}

    def picky(exchanges: Iterator[Exchange], _now: float) -> None:
        for exchange in exchanges:
            if exchange.ended % 2:
                raise LookupError(exchange)
            noted["picky"].append(exchange.ended)

    def careful(exchanges: Iterator[Exchange], _now: float) -> None:
        noted["careful"] += [exchange.ended for exchange in exchanges]

    made = compile_observers(
        (Observer("picky", lambda _: Reader(picky)), Observer("careful", lambda _: Reader(careful))),
        ObserverContext(Telemetry(), (), Registry(), None, lambda: 0.0, backlog=backlog),
        lambda: bugs.append(1),
    )
    for number in range(4):
        made.request(finished(), number)
    made.connection(finished(), 4)
    assert noted == {"picky": [0, 2, 4], "careful": [0, 1, 2, 3, 4]}
    assert len(bugs) == 2
    assert [record.__dict__["observer"] for record in caplog.records] == ["picky"]


async def test_whoever_looks_sees_everything(nursery: trio.Nursery, autojump_clock: trio.testing.MockClock) -> None:
    rig = await Rig.start(nursery, gateway(route(DirectResponse(200, "hi"))))
    nursery.start_soon(rig.log_writer.run)
    for number in (2, 4, 6):
        await rig.get()
        assert rig.engine.world.recorder.count == number - 1
        await rig.get()
        _, _, counted = rig.metrics().partition("istio_requests_total{")
        assert counted.splitlines()[0].endswith(f"}} {number}")
        assert rig.log_writer.statistics().buffered == 2
        before = rig.sink.data.count(b"\n")
        await trio.sleep(1.01)
        assert rig.sink.data.count(b"\n") == before + 2, "a line is there within a second"
