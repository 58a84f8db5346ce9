"""Observers read what an exchange leaves behind, each for itself."""

from __future__ import annotations

import gc
import weakref

import pytest
import trio
import trio.testing

from meshd.errors import ConfigError
from meshd.exchange import Exchange
from meshd.net.address import Address
from meshd.protocol.snapshot.root import AccessLog, Telemetry
from meshd.protocol.snapshot.route import DirectResponse
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import Observe, Observer, ObserverContext, compile_observers
from meshd.telemetry.registry import OBSERVERS
from tests.fakes import RawUpstream
from tests.proxy.rig import Rig
from tests.proxy.snapshots import gateway, route, tcp
from tests.telemetry.records import finished, opaque

CONTEXT = ObserverContext(Telemetry(), (), Registry(), None, lambda: 0.0)
HELLO = gateway(route(DirectResponse(200, "hi")))


class Notes:
    """Keeps what it is told."""

    def __init__(self) -> None:
        self.all: list[tuple[str, float]] = []

    def observe(self, exchange: Exchange, now: float) -> None:
        self.all.append((exchange.request.method.decode(), now))


def fails(exchange: Exchange, now: float) -> None:
    raise LookupError(exchange.request_id)


def test_a_failure_is_told_once_counted_each_time_and_nobody_elses(caplog: pytest.LogCaptureFixture) -> None:
    notes, bugs = Notes(), []
    made = compile_observers(
        (Observer("broken", lambda _: fails), Observer("notes", lambda _: notes.observe)),
        CONTEXT,
        lambda: bugs.append(1),
    )
    made.request(finished(), 101.0)
    made.request(finished(), 102.0)
    made.connection(opaque(), 103.0)
    assert notes.all == [("GET", 101.0), ("GET", 102.0), ("", 103.0)]
    assert len(bugs) == 3
    (record,) = caplog.records
    assert record.__dict__["observer"] == "broken"


def test_some_want_requests_alone() -> None:
    notes = Notes()
    made = compile_observers((Observer("notes", lambda _: notes.observe, connections=False),), CONTEXT, lambda: None)
    made.connection(opaque(), 1.0)
    made.request(finished(), 2.0)
    assert notes.all == [("GET", 2.0)]


def test_a_snapshot_that_an_observer_cannot_serve_is_refused() -> None:
    def make(context: ObserverContext) -> Observe:
        raise ConfigError("no such format")

    with pytest.raises(ConfigError, match="no such format"):
        compile_observers((Observer("picky", make),), CONTEXT, lambda: None)


def test_what_a_snapshot_does_not_want_is_not_made() -> None:
    context = ObserverContext(
        Telemetry(access_log=AccessLog(enabled=False), metrics=False), (), Registry(), None, lambda: 0.0
    )
    assert [each.make(context) for each in OBSERVERS] == [None] * len(OBSERVERS)


async def test_requests_and_connections_go_the_same_way(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    notes = Notes()
    observers = (Observer("broken", lambda _: fails), Observer("notes", lambda _: notes.observe))
    rig = await Rig.start(nursery, HELLO, observers=observers)
    assert (await rig.get()).body == b"hi"
    rig.apply(tcp(("c", 1), endpoints={"c": ["10.0.0.1:9080"]}))

    async def greet(connection, raw) -> None:
        await connection.send(b"220 ready")

    await nursery.start(RawUpstream(greet).run, rig.network, Address.parse("10.0.0.1:9080"))
    connection = await rig.network.connect(rig.address())
    assert await connection.receive() == b"220 ready"
    connection.close()
    await trio.testing.wait_all_tasks_blocked()
    assert [method for method, _ in notes.all] == ["GET", ""]
    assert len(await rig.logs()) == 2
    assert "meshd_bugs_total 2" in rig.metrics()


async def test_an_observer_goes_with_its_snapshot(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    made: list[weakref.ref[Notes]] = []

    def make(_context: ObserverContext) -> Observe:
        notes = Notes()
        made.append(weakref.ref(notes))
        return notes.observe

    rig = await Rig.start(nursery, HELLO, observers=(Observer("notes", make),))
    await rig.get()
    rig.apply(gateway(route(DirectResponse(200, "again")), version="2"))
    await rig.get()
    assert len(await rig.logs()) == 2, "the log has read the exchanges too"
    gc.collect()
    assert [notes() is not None for notes in made] == [False, True]
