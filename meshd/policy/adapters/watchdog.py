"""Stops an adapter function that blocks the process for too long.

The timer of the kernel (SIGALRM) interrupts the function between two instructions or in a blocking call. There is no
time limit if other code uses this signal, for example a test with its own timeout, or outside the main thread.
"""

from __future__ import annotations

import atexit
import math
import signal
import threading
from collections.abc import Callable, Coroutine, Generator
from time import perf_counter
from types import FrameType
from typing import Any, Protocol

import outcome

REPEAT_INTERVAL = 0.05
"""Seconds until the next interruption, if the function catches the first one."""


class AdapterTimeout(BaseException):
    """Raised in the function. It is not an ``Exception``, so that functions do not catch it by accident."""


class Watchdog:
    """Interrupts the adapters of one process. The caller uses ``begin`` and ``end`` around each function call.

    Setting the timer is a system call, so one timer serves many function calls. If it expires while the current call
    still has time, it is set again for that call.
    """

    __slots__ = ("_deadline", "_expiry", "interruptions", "is_enabled")

    def __init__(self) -> None:
        # An infinite time means never.
        self._deadline = math.inf
        self._expiry = math.inf
        self.interruptions = 0
        self.is_enabled = self._install_handler()

    @classmethod
    def of_process(cls) -> Watchdog:
        """The one that gets the signal. A second one would take it away from the adapters of other sidecars."""
        installed = getattr(signal.getsignal(signal.SIGALRM), "__self__", None)
        return installed if isinstance(installed, Watchdog) else cls()

    def _install_handler(self) -> bool:
        if not hasattr(signal, "setitimer") or threading.current_thread() is not threading.main_thread():
            return False
        handler = signal.getsignal(signal.SIGALRM)
        if handler not in {signal.SIG_DFL, signal.SIG_IGN} and not isinstance(
            getattr(handler, "__self__", None), Watchdog
        ):
            return False
        signal.signal(signal.SIGALRM, self._on_signal)
        # At the end of the interpreter, a signal without a handler would stop the process with an error.
        atexit.register(signal.setitimer, signal.ITIMER_REAL, 0)
        return True

    def _on_signal(self, _: int, __: FrameType | None) -> None:
        now = perf_counter()
        self._expiry = math.inf
        if self._deadline <= now:
            self._set_timer(now + REPEAT_INTERVAL, now)
            self.interruptions += 1
            raise AdapterTimeout
        if self._deadline < math.inf:
            self._set_timer(self._deadline, now)

    def _set_timer(self, expiry: float, now: float) -> None:
        self._expiry = expiry
        signal.setitimer(signal.ITIMER_REAL, max(expiry - now, 1e-4))

    def begin(self, seconds: float, now: float) -> None:
        """A function starts at the time ``now`` (``perf_counter``)."""
        deadline = self._deadline = now + seconds
        if deadline < self._expiry and self.is_enabled:
            self._set_timer(deadline, now)

    def end(self) -> None:
        """The function has ended."""
        self._deadline = math.inf

    def call(self, function: Callable[[Any], object], argument: object, seconds: float, now: float) -> object:
        """The result of a plain function, or an ``outcome.Error``."""
        interruptions = self.interruptions
        try:
            self.begin(seconds, now)
            result = function(argument)
            self._deadline = math.inf
        except BaseException as error:  # noqa: BLE001 - whatever a user's code raises
            self._deadline = math.inf
            result = outcome.Error(error)
        # The function may have caught the interruption.
        return result if self.interruptions == interruptions else outcome.Error(AdapterTimeout())


class StepWatcher(Protocol):
    """Is called around each step of a ``WatchedCoroutine``, as a ``Watchdog`` is."""

    def begin(self, seconds: float, now: float) -> None: ...

    def end(self) -> None: ...


class WatchedCoroutine:
    """An awaitable that limits the time of each step between two waits of a coroutine. It can be awaited once."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], watchdog: StepWatcher, seconds: float) -> None:
        self._coroutine = coroutine
        self._watchdog = watchdog
        self._seconds = seconds

    def __await__(self) -> Generator[Any, Any, Any]:
        steps = self._coroutine.__await__()
        resume: Callable[[Any], Any] = steps.send
        value: Any = None
        while True:
            self._watchdog.begin(self._seconds, perf_counter())
            try:
                waits_for = resume(value)
            except StopIteration as end:
                return end.value
            finally:
                self._watchdog.end()
            try:
                value, resume = (yield waits_for), steps.send
            except BaseException as error:  # noqa: BLE001 - the coroutine handles it
                value, resume = error, steps.throw
