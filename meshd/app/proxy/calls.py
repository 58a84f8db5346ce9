"""Counts the kinds of a proxy's calls as soon as the control plane wants them. Until then, it costs nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import trio

from meshd.telemetry.observers import Observer, ObserverContext, Reader

if TYPE_CHECKING:
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls
    from meshd.request.exchange import Exchange
    from meshd.telemetry.calls.counter import CallCounter
    from meshd.telemetry.calls.outcomes import OutcomeCounter


class OnDemandCallCounter:
    """Stands for a ``CallCounter`` and an ``OutcomeCounter``, which it creates when they are first wanted."""

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self._wall_clock = wall_clock
        self._counter: CallCounter | None = None
        self._outcomes: OutcomeCounter | None = None
        self._context: ObserverContext | None = None

    @property
    def observer(self) -> Observer:
        """The observer for the engine, see ``EngineDependencies``."""
        return Observer("call-kinds", self._observe)

    def want(self, names: ComparedNames | None) -> None:
        """Begin to count. ``names``: what to record of requests; None to end."""
        if self._counter is None:
            if names is None:
                return
            # A sidecar loads these modules only if its control plane records calls.
            from meshd.telemetry.calls.counter import CallCounter
            from meshd.telemetry.calls.outcomes import OutcomeCounter

            self._counter = CallCounter(self._wall_clock)
            self._outcomes = OutcomeCounter()
        self._counter.want(names)

    def take(self) -> tuple[RecordedCalls, ...]:
        """The calls since the last time."""
        if self._counter is None or self._outcomes is None:
            return ()
        if self._context is not None:
            self._counter.count_open(self._context, trio.current_time())
            self._outcomes.count_open(self._context, trio.current_time())
        return (*self._counter.take(), *self._outcomes.take())

    def _observe(self, context: ObserverContext) -> Reader:
        readers: list[Reader] = []
        self._context = context

        def observe(exchanges: Iterator[Exchange], now: float) -> None:
            if self._counter is None or self._outcomes is None:
                return
            if not readers:
                readers.extend((self._counter.observe(context), self._outcomes.observe(context)))
            batch = list(exchanges)
            for reader in readers:
                reader.read(iter(batch), now)

        return Reader(observe)
