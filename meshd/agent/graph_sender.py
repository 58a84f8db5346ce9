"""Sends reports of the proxy's calls to the control planes, between two renewals of its registration.

The control plane sets the interval. Failed reports are sent later.
A report may count twice if its response is lost.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import TYPE_CHECKING, Final, NoReturn, Protocol

import trio

from meshd.agent.client import EXPECTED_ERRORS, Channel, ControlPlaneRequest, fill_message, request_all
from meshd.errors import ConfigError
from meshd.protocol.messages.graph import (
    CALLS_HEADER,
    MAX_REPORT_ROWS,
    SIGNALS_HEADER,
    Signals,
    Starts,
    TrafficRow,
)
from meshd.protocol.messages.proxy import Headers
from meshd.units import MINUTES

if TYPE_CHECKING:
    from meshd.agent.call_sender import CallKindSender

log = logging.getLogger(__name__)


ReportedCalls = tuple[TrafficRow, Callable[[], None]]
"""A counter, and the function to call when the control plane has it."""

TIMEOUT: Final = 5.0
"""Seconds. The registration waits in the meantime."""


class CallSource(Protocol):
    """The part of a proxy that counts its calls."""

    def collect(self) -> Iterator[Sequence[ReportedCalls]]:
        """Yield the new counters in slices. Other tasks may run between them."""
        ...

    def count_kinds(self, names: bytes) -> CallKindSender | None:
        """Begin or end to count the kinds of calls. ``names``: the value of ``CALLS_HEADER``, b"" to end.

        Raises:
            ConfigError: this release does not support the value.
        """
        ...


class CallReportSender:
    """Sends the counters of calls. Created by the agent."""

    def __init__(self, rng: Random, calls: CallSource | None, save_names: Callable[[bytes], None]) -> None:
        """Prepare without sending anything.

        Args:
            rng: Distributes the reports of many proxies.
            calls: Has the counters. Without it, nothing is sent.
            save_names: Stores what the control plane wants to know about calls, for the next start.
        """
        self._rng = rng
        self._calls = calls
        self._save_names = save_names
        self.kinds: CallKindSender | None = None
        """Sends the kinds of the calls. Created when a control plane wants them."""
        self._calls_header = b""
        self._interval = 0.0
        self._has_interval = trio.Event()
        self._since = trio.current_time()
        self._next_report_at = 0.0
        self._process = rng.getrandbits(48)
        self._start_count = 0
        self._reported_start_count = 0
        self._started_at = 0.0
        self._runs_application = False
        self._exit_code = 0

    def set_starts(self, count: int, started_at: float) -> None:
        """Report how often the proxy or its application has started, and the last time on trio's clock."""
        self._start_count = count
        self._started_at = started_at

    def set_child(self, exit_code: int) -> None:
        """Report that the application is a child of the proxy. ``exit_code``: 0 unless it has failed."""
        self._runs_application = True
        self._exit_code = exit_code

    def read_response(self, headers: Headers) -> None:
        """Read the interval and the wanted kinds of calls from the response to a registration."""
        value = headers.get(SIGNALS_HEADER) or b""
        self._interval = float(value) if value.isdigit() and len(value) < 6 else 0.0
        if self._interval > 0:
            self._has_interval.set()
        names = headers.get(CALLS_HEADER) or b""
        if names != self._calls_header:
            self.want(names)
            self._save_names(names)

    def want(self, names: bytes) -> None:
        """Begin or end to count the kinds of calls. ``names``: the value of ``CALLS_HEADER``, b"" to end."""
        self._calls_header = names
        if self._calls is None:
            return
        try:
            self.kinds = self._calls.count_kinds(names)
        except ConfigError as error:
            # The value is from a newer release or from a damaged file. The proxy works without it.
            self.kinds = None
            log.warning("the proxy does not record its calls", extra={"error": str(error)})

    async def run(self, channels: Sequence[Channel]) -> NoReturn:
        """Send reports to several control planes, until cancelled. Each of them gets everything."""
        await self._has_interval.wait()
        while True:
            await self.until(trio.Event(), MINUTES, *channels)

    async def finish(self, channels: Sequence[Channel]) -> None:
        """Send the last reports."""
        if self._calls is not None and self._interval > 0:
            await self._report(channels)

    async def until(self, event: trio.Event, seconds: float, *channels: Channel) -> bool:
        """Send reports until an event. Return whether the time was over first."""
        end = trio.current_time() + seconds
        while True:
            reports = bool(channels) and self._calls is not None and self._interval > 0
            with trio.move_on_at(min(end, max(self._next_report_at, trio.current_time())) if reports else end):
                await event.wait()
            if event.is_set() or trio.current_time() >= end:
                return not event.is_set()
            # The interval is random, so that proxies that started together do not report together.
            self._next_report_at = trio.current_time() + self._interval * self._rng.uniform(0.8, 1.0)
            await self._report(channels)

    async def _report(self, channels: Sequence[Channel]) -> None:
        assert self._calls is not None
        unsent: list[ReportedCalls] = []
        now = trio.current_time()
        for counters in self._calls.collect():
            unsent += counters
            await trio.lowlevel.checkpoint()
        has_new_start = self._start_count != self._reported_start_count or bool(self._exit_code)
        try:
            if has_new_start and not unsent:
                await self._send(channels, (), now - self._since)
            while unsent:
                unsent = unsent[await self._send(channels, unsent, now - self._since) :]
            if (kinds := self.kinds) is not None:
                await kinds.send(channels)
                await kinds.send_outcomes(channels, now - self._since)
                await kinds.send_hanging(channels, now - self._since)
        except EXPECTED_ERRORS:
            # The registration already reports problems with the control plane.
            return
        self._since = now

    async def _send(self, channels: Sequence[Channel], unsent: Sequence[ReportedCalls], seconds: float) -> int:
        """Send as many counters as fit into one message, and return their number.

        One successful control plane is sufficient.
        """
        starts = None
        if self._start_count:
            age = round(trio.current_time() - self._started_at)
            starts = Starts(
                self._process,
                self._start_count,
                age,
                runs_application=self._runs_application,
                exit_code=self._exit_code,
            )
        count, body = fill_message(
            tuple(row for row, _ in unsent[:MAX_REPORT_ROWS]),
            lambda rows: Signals(seconds, rows, has_outcomes=self.kinds is not None, starts=starts),
        )
        await request_all(channels, ControlPlaneRequest(b"POST", "/v1/signals", body, timeout=TIMEOUT))
        if starts is not None:
            self._reported_start_count = starts.count
        for _, confirm in unsent[:count]:
            confirm()
        return count
