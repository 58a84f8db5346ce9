"""Observers read what an exchange leaves behind, each for itself."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator, Sequence

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.protocol.snapshot.root import AccessLog, Telemetry
from meshd.protocol.snapshot.route import DirectResponse
from meshd.request.exchange import Exchange
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import (
    BATCH,
    MAX_BACKLOG,
    MAX_BACKLOG_DELAY,
    Backlog,
    Observe,
    Observer,
    ObserverContext,
    Reader,
    compile_observers,
)
from meshd.telemetry.registry import OBSERVERS
from meshd.telemetry.tracing.tracer import RequestTrace
from tests.support.builders.exchanges import finished, opaque
from tests.support.builders.snapshots import HELLO, gateway, route, tcp
from tests.support.fakes.backends import RawUpstream
from tests.support.mesh.engine import RunningProxy

CONTEXT = ObserverContext(Telemetry(), (), Registry(), None, lambda: 0.0)


class Notes:
    """Keeps what it is told."""

    def __init__(self) -> None:
        self.all: list[tuple[str, float]] = []

    def observe(self, exchange: Exchange, now: float) -> None:
        self.all.append((exchange.request.method.decode(), now))


def fails(exchange: Exchange, now: float) -> None:
    raise LookupError(exchange.request_id)


def test_a_failure_is_reported_and_nobody_elses(expected_bugs) -> None:
    notes = Notes()
    made = compile_observers(
        (Observer("broken", lambda _: fails), Observer("notes", lambda _: notes.observe)),
        CONTEXT,
    )
    made.request(finished(), 101.0)
    made.request(finished(), 102.0)
    made.connection(opaque(), 103.0)
    assert notes.all == [("GET", 101.0), ("GET", 102.0), ("", 103.0)]
    assert expected_bugs().count("observer broken") == 3


def test_some_want_requests_alone() -> None:
    notes = Notes()
    made = compile_observers((Observer("notes", lambda _: notes.observe, connections=False),), CONTEXT)
    made.connection(opaque(), 1.0)
    made.request(finished(), 2.0)
    assert notes.all == [("GET", 2.0)]


def test_a_snapshot_that_an_observer_cannot_serve_is_refused() -> None:
    def make(context: ObserverContext) -> Observe:
        raise ConfigError("no such format")

    with pytest.raises(ConfigError, match="no such format"):
        compile_observers((Observer("picky", make),), CONTEXT)


def test_what_a_snapshot_does_not_want_is_not_made() -> None:
    context = attrs.evolve(CONTEXT, telemetry=Telemetry(access_log=AccessLog(enabled=False), metrics=False))
    assert [each.make(context) for each in OBSERVERS] == [None] * len(OBSERVERS)


@pytest.mark.usefixtures("expected_bugs")
async def test_requests_and_connections_go_the_same_way(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    notes = Notes()
    observers = (Observer("broken", lambda _: fails), Observer("notes", lambda _: notes.observe))
    proxy = await RunningProxy.start(nursery, HELLO, observers=observers)
    assert (await proxy.get()).body == b"hi"
    proxy.apply(tcp(("c", 1), endpoints={"c": ["10.0.0.1:9080"]}))

    async def greet(connection, raw) -> None:
        await connection.send(b"220 ready")

    await nursery.start(RawUpstream(greet).run, proxy.network, Address.parse("10.0.0.1:9080"))
    connection = await proxy.connect()
    assert await connection.receive() == b"220 ready"
    connection.close()
    await trio.testing.wait_all_tasks_blocked()
    assert [method for method, _ in notes.all] == ["GET", ""]
    assert len(await proxy.logs()) == 2
    assert "meshd_bugs_total 2" in proxy.metrics()


async def test_an_observer_goes_with_its_snapshot(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    made: list[weakref.ref[Notes]] = []

    def make(_context: ObserverContext) -> Observe:
        notes = Notes()
        made.append(weakref.ref(notes))
        return notes.observe

    proxy = await RunningProxy.start(nursery, HELLO, observers=(Observer("notes", make),))
    await proxy.get()
    proxy.apply(gateway(route(DirectResponse(200, "again")), version="2"))
    await proxy.get()
    assert len(await proxy.logs()) == 2, "the log has read the exchanges too"
    gc.collect()
    assert [notes() is not None for notes in made] == [False, True]


class BatchNotes:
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
    notes, begun = BatchNotes(), []
    backlog = Backlog(lambda: begun.append(1))
    keep = backlog.collector(notes.reader("a"))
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
        await trio.sleep(MAX_BACKLOG_DELAY + 0.01)
        assert notes.ends[-1] == BATCH, "a collector is told soon"
        nursery.cancel_scope.cancel()


async def test_configurations_take_turns_in_the_order_of_ends() -> None:
    notes, backlog = BatchNotes(), Backlog()
    old, new = backlog.collector(notes.reader("old")), backlog.collector(notes.reader("new"))
    for number, keep in enumerate((old, old, new, old)):
        keep(finished(), number)
    backlog.catch_up()
    assert notes.all == [("old", 0), ("old", 1), ("new", 2), ("old", 3)]


async def test_they_do_not_pile_up_when_nobody_finds_the_time() -> None:
    notes, backlog = BatchNotes(), Backlog()
    keep = backlog.collector(notes.reader("a"))
    for number in range(MAX_BACKLOG):
        assert notes.all == []
        keep(finished(), number)
    assert len(notes.all) == MAX_BACKLOG


async def test_a_failure_costs_one_exchange_of_one_reader(expected_bugs) -> None:
    backlog = Backlog()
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
    )
    for number in range(4):
        made.request(finished(), number)
    made.connection(finished(), 4)
    backlog.catch_up()
    assert noted == {"picky": [0, 2, 4], "careful": [0, 1, 2, 3, 4]}
    assert expected_bugs().count("observer picky") == 2


async def test_whoever_looks_sees_everything(nursery: trio.Nursery, autojump_clock: trio.testing.MockClock) -> None:
    proxy = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "hi"))))
    nursery.start_soon(proxy.log_writer.run)
    for number in (2, 4, 6):
        await proxy.get()
        assert proxy.engine.deps.recorder.count == number - 1
        await proxy.get()
        _, _, counted = proxy.metrics().partition("istio_requests_total{")
        assert counted.splitlines()[0].endswith(f"}} {number}")
        assert proxy.log_writer.statistics().buffered == 2
        before = proxy.sink.data.count(b"\n")
        await trio.sleep(1.01)
        assert proxy.sink.data.count(b"\n") == before + 2, "a line is there within a second"
