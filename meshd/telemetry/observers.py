"""Observers read each request or connection after its end: the interface, the queue of finished requests, and the loop over all observers.

An observer reads the record of an exchange once, after its end. TCP connections have a record, too. A failure of one
observer affects neither the exchange, which is already over, nor the other observers.

The queue passes exchanges to the observers in batches. In a batch, an exchange costs less than half of the time,
because the necessary code and data stay in the processor's caches. The delay is not visible: code that shows results
(the metrics page, the request recorder, the access log) first calls ``catch_up``. Exchanges for a trace collector are
processed soon.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.net.owners import Contained, Owner, report_bug
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Telemetry
from meshd.request.exchange import Exchange
from meshd.request.filter_state import FilterStateClaim, FilterStateStore
from meshd.telemetry.metrics.labels import OnDemandPeers
from meshd.telemetry.metrics.prometheus import Registry

if TYPE_CHECKING:
    from meshd.telemetry.logs.writer import LogWriter


BATCH: Final = 64
"""Exchanges in one batch, which takes a third of a millisecond. With half as many, each costs 1 µs more; with twice as
many, the gain is small."""
MAX_BACKLOG: Final = 4 * BATCH
"""Number of waiting exchanges at which they are processed immediately, even without a free moment."""

MAX_BACKLOG_DELAY: Final = 0.5
"""Maximum seconds that an exchange for a trace collector may wait."""

ReadBatch = Callable[[Sequence[Exchange], float], None]
"""Processes finished exchanges; the number is trio's time now. Never raises."""


class Backlog:
    """The unprocessed exchanges of one proxy. Its ``run`` is in the engine's nursery.

    Args:
        on_first: Called when the first exchange waits again, so that its readers know about it.
    """

    __slots__ = ("_exchanges", "_full", "_on_first", "_read", "_wait_scope", "running")

    def __init__(self, on_first: Callable[[], None] = lambda: None) -> None:
        self._on_first = on_first
        self.running: dict[Exchange, None] = {}
        """The exchanges that have not ended, the oldest first. The task of each one adds and removes it."""
        self._exchanges: list[Exchange] = []
        self._read: ReadBatch | None = None
        self._full = trio.Event()
        self._wait_scope = trio.CancelScope()

    def judged(self) -> Iterator[Exchange]:
        """The running exchanges that say something about a service, which those of developers do not."""
        return (exchange for exchange in self.running if not exchange.is_marked)

    def collector(self, read: ReadBatch) -> Callable[[Exchange, float], None]:
        """A function that stores the exchanges of one configuration.

        Later it calls ``read`` with them, in the order of their ends.
        """
        exchanges, append = self._exchanges, self._exchanges.append

        def enqueue(exchange: Exchange, now: float) -> None:
            exchange.ended = now
            if self._read is not read:
                # Nothing waits, or only exchanges of another configuration.
                self.catch_up()
                self._read = read
                self._on_first()
            append(exchange)
            if not len(exchanges) % BATCH or exchange.trace is not None:
                self._schedule()

        return enqueue

    def _schedule(self) -> None:
        # Not processed here, because the last response may not have been sent yet (``net/poller.py``).
        if len(self._exchanges) >= MAX_BACKLOG:
            self.catch_up()
        elif len(self._exchanges) >= BATCH:
            self._full.set()
        elif self._wait_scope.deadline == math.inf:
            # This needs no task, because the batch is nearly always full earlier.
            self._wait_scope.deadline = trio.current_time() + MAX_BACKLOG_DELAY

    def catch_up(self) -> None:
        """Process all waiting exchanges."""
        exchanges = self._exchanges
        if not exchanges:
            return
        waiting, read, self._read = exchanges[:], self._read, None
        exchanges.clear()
        assert read is not None
        read(waiting, trio.current_time())

    async def run(self) -> None:
        """Process exchanges until cancelled."""
        while True:
            with self._wait_scope, Contained(Owner.JOB, "observers"):
                while True:
                    await self._full.wait()
                    # By now the last response has been sent.
                    self._full = trio.Event()
                    self.catch_up()
                    if self._wait_scope.deadline != math.inf:
                        self._wait_scope.deadline = math.inf
            self._wait_scope = trio.CancelScope()
            self.catch_up()


# The interface of an observer.

Observe = Callable[[Exchange, float], None]
"""Called with a finished exchange and the time of its end on trio's clock. The exchange does not change any more, so it
may be stored for a moment and processed later. This must be quick, because other requests wait."""


Read = Callable[[Iterator[Exchange], float], None]


def is_server_side(exchange: Exchange) -> bool:
    """Whether this proxy is on the side of the server."""
    return exchange.connection.direction is Direction.INBOUND


@attrs.frozen(eq=False)
class Reader:
    """An observer whose results are needed only later, so that it can process many exchanges together."""

    read: Read
    """Process finished exchanges in the order of their ends (``Exchange.ended``); the number is trio's time now. After a
    failure, it continues with the next one."""


@attrs.frozen(eq=False)
class ObserverContext:
    """The values for observers when a snapshot is compiled."""

    telemetry: Telemetry
    """The telemetry settings of the snapshot."""
    clusters: tuple[Cluster, ...]
    registry: Registry
    log_writer: LogWriter | None
    """The writer of the access log. None: there is no access log."""
    wall_clock: Callable[[], float]
    kept: FilterStateClaim = attrs.field(factory=lambda: FilterStateStore().claim())
    """State that lasts longer than the snapshot: ``context.kept.find(key, make)``."""
    record: Reader | None = None
    """The request recorder (``telemetry/recorder/observer.py``). None: there is none."""
    backlog: Backlog | None = None
    """Stores exchanges until they are processed in batches. None: they are processed immediately."""
    packed: OnDemandPeers | None = None
    """Finds the other clusters, if the snapshot has packs."""


@attrs.frozen
class Observer:
    """An entry in the list of ``registry.py``: one kind of observer."""

    name: str
    """The name for log messages about failures."""
    make: Callable[[ObserverContext], Observe | Reader | None]
    """Creates the observer for a snapshot. None when the snapshot does not need it. May raise ``ConfigError``."""
    connections: bool = True
    """Whether it also processes TCP connections."""
    is_log: bool = False
    """Whether it keeps a record of each exchange, and judges no service. Only these get the exchanges of developers."""


# The observers of a snapshot.


@attrs.frozen(eq=False)
class Observers:
    """The observers of one snapshot as two functions: for requests and for TCP connections."""

    request: Observe
    connection: Observe
    running: dict[Exchange, None]
    """See ``Backlog.running``."""
    for_developers: Observers | None = None
    """Those with ``is_log``."""


def compile_observers(observers: Iterable[Observer], context: ObserverContext) -> Observers:
    """Create the observers for a snapshot.

    Args:
        observers: ``OBSERVERS`` and additional ones.
        context: The values for observers.

    Raises:
        ConfigError: an observer cannot be created with the settings of the snapshot.
    """
    created = [(each, observe) for each in observers if (observe := each.make(context)) is not None]
    names = {observe: each.name for each, observe in created}

    def failed(observe: Observe | Reader, error: Exception) -> None:
        report_bug(error, Owner.JOB, f"observer {names[observe]}")

    running = {} if context.backlog is None else context.backlog.running

    def combine(chosen: Sequence[tuple[Observer, Observe | Reader]]) -> Observers:
        return Observers(
            _combine([observe for _, observe in chosen], context.backlog, failed),
            _combine([observe for each, observe in chosen if each.connections], context.backlog, failed),
            running,
        )

    logs = [(each, observe) for each, observe in created if each.is_log]
    return attrs.evolve(combine(created), for_developers=combine(logs))


def _combine(
    created: Sequence[Observe | Reader],
    backlog: Backlog | None,
    on_failure: Callable[[Observe | Reader, Exception], None],
) -> Observe:
    """Combine the observers into one function.

    Args:
        created: The observers.
        backlog: Stores exchanges until they are processed in batches; None: they are processed immediately.
        on_failure: Called for each failure.
    """
    observers = tuple([each for each in created if not isinstance(each, Reader)])
    readers = tuple([each for each in created if isinstance(each, Reader)])

    def read(exchanges: Sequence[Exchange], now: float) -> None:
        for reader in readers:
            unread = iter(exchanges)
            for _ in exchanges:
                try:
                    reader.read(unread, now)
                except Exception as error:  # noqa: BLE001 - a bug loses only the data of one observer about one exchange
                    on_failure(reader, error)
                else:
                    break

    def read_now(exchange: Exchange, now: float) -> None:
        exchange.ended = now
        read((exchange,), now)

    enqueue = backlog.collector(read) if backlog is not None else read_now
    if not observers:
        return enqueue if readers else _ignore

    def observe_all(exchange: Exchange, now: float) -> None:
        for observe in observers:
            try:
                observe(exchange, now)
            except Exception as error:  # noqa: BLE001 - a bug in one observer must not affect the others
                on_failure(observe, error)
        if readers:
            enqueue(exchange, now)

    return observe_all


def _ignore(exchange: Exchange, now: float) -> None:
    """Does nothing."""
