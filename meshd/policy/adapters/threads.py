"""Runs one version of a threaded adapter's file in threads of its own, from its setup to its teardown.

Plain functions run in a pool, and ``async`` functions in one asyncio event loop. A supervising thread runs no code of
the user, so it can always interrupt the others. All are daemon threads, unlike those of ``ThreadPoolExecutor``, because
a call that hangs must not prevent the exit of the process.
"""

from __future__ import annotations

import asyncio  # noqa: TID251 - for the libraries of adapters
import ctypes
import logging
import math
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from time import perf_counter
from types import ModuleType
from typing import Any

import attrs
import outcome

from meshd.policy.adapters.loader import (
    LOAD_TIMEOUT,
    AdapterFile,
    Code,
    describe_adapter_error,
    free_failed_load,
    is_async,
    new_module,
)
from meshd.policy.adapters.watchdog import AdapterTimeout, WatchedCoroutine
from meshd.units import SECONDS

log = logging.getLogger(__name__)

WATCH_INTERVAL = 0.02 * SECONDS
"""How often the deadlines are checked while a call is overdue."""
CLEANUP_TIMEOUT = 1 * SECONDS
"""The time for the ``finally`` blocks of a call that was interrupted or cancelled."""


class ThreadWatchdog:
    """The ``Watchdog`` for the thread that creates it. A blocking system call is not interrupted until it returns."""

    def __init__(self) -> None:
        self._thread = threading.get_ident()
        self._lock = threading.Lock()
        self._deadline = math.inf

    def begin(self, seconds: float, now: float) -> None:
        self._deadline = now + seconds

    def end(self) -> None:
        with self._lock:
            self._deadline = math.inf

    def interrupt_if_late(self) -> None:
        """Called by another thread. An endless loop would otherwise compete with the proxy for the GIL forever."""
        with self._lock:
            if self._deadline <= perf_counter() and not _may_hold_shared_lock(self._thread):
                self._deadline = perf_counter() + CLEANUP_TIMEOUT
                thread, error = ctypes.c_ulong(self._thread), ctypes.py_object(AdapterTimeout)
                ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, error)


def _may_hold_shared_lock(thread: int) -> bool:
    """Whether a thread imports or logs. An exception there can leave a lock taken that the proxy needs too."""
    frame = sys._current_frames().get(thread)
    while frame is not None:
        if str(frame.f_globals.get("__name__")).partition(".")[0] in {"importlib", "logging"}:
            return True
        frame = frame.f_back
    return False


@attrs.define(eq=False)
class Job:
    """One call of the user's code. ``on_done`` is called once, in the thread of the call."""

    function: Callable[[], Any]
    waits: bool
    timeout: float
    on_done: Callable[[outcome.Outcome[Any]], None]
    is_abandoned: bool = False
    task: asyncio.Task[None] | None = None


class _DaemonExecutor(ThreadPoolExecutor):
    """Runs ``asyncio.to_thread`` and name lookups. asyncio demands the base class, whose threads Python awaits at exit."""

    def __init__(self, max_threads: int, start_thread: Callable[[Callable[[], None]], None]) -> None:
        super().__init__(max_threads)
        self._unstarted = max_threads
        self._start_thread = start_thread
        self._idle = threading.Semaphore(0)
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if not self._idle.acquire(blocking=False) and self._unstarted:
            self._start_thread(self._run_calls)
            self._unstarted -= 1
        future: Future[Any] = Future()
        self._calls.put((future, partial(fn, *args, **kwargs)))
        return future

    def shutdown(self, *_: Any, **__: Any) -> None:
        self._calls.put(None)

    def _run_calls(self) -> None:
        for future, function in iter(self._calls.get, None):
            if future.set_running_or_notify_cancel():
                result = outcome.capture(function)
                if isinstance(result, outcome.Error):
                    future.set_exception(result.error)
                else:
                    future.set_result(result.unwrap())
            self._idle.release()
        # The next thread must end too.
        self._calls.put(None)


class Threads:
    """The threads of one version. They start as needed, and end after ``stop`` or a failed load."""

    def __init__(self, file: AdapterFile, max_threads: int) -> None:
        self.loaded: Future[Code | str] = Future()
        """The code, or the reason why there is none."""
        self.closed: Future[None] = Future()
        self._file = file
        self._max_threads = max_threads
        self._pool_size = 0
        self._queue: SimpleQueue[Job | None] = SimpleQueue()
        self._jobs: set[Job] = set()
        self._watchdogs: list[ThreadWatchdog] = []
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_loop_stopped = False
        self._changed = threading.Event()
        self._is_stopping = False
        self._teardown: Callable[[], Any] | None = None
        self._start_thread(self._supervise)

    @property
    def is_busy(self) -> bool:
        """Whether a call has not returned yet."""
        return bool(self._jobs)

    def submit(self, job: Job) -> None:
        """Start a call. The caller limits their number."""
        if not job.waits and self._pool_size < min(self._max_threads, len(self._jobs) + 1):
            self._add_thread()
        self._jobs.add(job)
        if job.waits:
            assert self._loop is not None
            self._loop.call_soon_threadsafe(self._start_task, job)
        else:
            self._queue.put(job)

    def abandon(self, job: Job) -> None:
        """Nobody waits for this call any more."""
        job.is_abandoned = True
        if job.task is not None:
            job.task.get_loop().call_soon_threadsafe(job.task.cancel)
        self._changed.set()

    def stop(self) -> None:
        """Run the teardown, and end the threads. No call may follow."""
        self._is_stopping = True
        self._changed.set()

    def _start_thread(self, function: Callable[[], None]) -> None:
        threading.Thread(target=function, name=f"adapter {self._file.origin}", daemon=True).start()

    def _add_thread(self) -> None:
        self._start_thread(self._run_queue)
        self._pool_size += 1

    def _finish(self, job: Job, result: outcome.Outcome[Any], watchdog: ThreadWatchdog) -> None:
        # The interruption may have hit the first call of ``end``.
        watchdog.end()
        self._jobs.discard(job)
        job.on_done(result)

    # The threads of the pool.

    def _run_queue(self) -> None:
        watchdog = ThreadWatchdog()
        self._watchdogs.append(watchdog)
        while (job := self._queue.get()) is not None:
            self._finish(job, outcome.capture(_call_watched, job, watchdog), watchdog)

    # The thread of the event loop.

    def _run_loop(self) -> None:
        loop = self._loop
        assert loop is not None
        self._loop_watchdog = ThreadWatchdog()
        self._watchdogs.append(self._loop_watchdog)
        loop.set_default_executor(_DaemonExecutor(self._max_threads, self._start_thread))
        with asyncio.Runner(loop_factory=lambda: loop):
            while not self._is_loop_stopped:
                # asyncio ends its loop if a task of the adapter raises one of these.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()

    def _start_task(self, job: Job) -> None:
        async def call() -> Any:
            # A task that is cancelled before its first step would never report its end.
            job.task = asyncio.current_task()
            if job.is_abandoned:
                raise AdapterTimeout
            return await WatchedCoroutine(job.function(), self._loop_watchdog, job.timeout)

        async def run() -> None:
            result = await outcome.acapture(call)
            self._finish(job, result, self._loop_watchdog)

        asyncio.get_running_loop().create_task(run())

    # The supervising thread.

    def _supervise(self) -> None:
        module = new_module(self._file.origin)
        result = outcome.capture(self._load, module)
        if isinstance(result, outcome.Error):
            self._is_stopping = True
            self.loaded.set_result(self._file.describe_load_error(result.error))
        else:
            self.loaded.set_result(result.unwrap())
        while not self._is_stopping:
            self._watch(WATCH_INTERVAL if any(job.is_abandoned for job in self._jobs.copy()) else None)
        deadline = perf_counter() + CLEANUP_TIMEOUT
        while self._jobs and perf_counter() < deadline:
            self._watch(WATCH_INTERVAL)
        self._close()
        sys.modules.pop(module.__name__, None)
        while self._jobs:
            self._watch(CLEANUP_TIMEOUT)
        if isinstance(result, outcome.Error):
            free_failed_load(module, result.error)

    def _watch(self, seconds: float | None) -> None:
        self._changed.wait(seconds)
        self._changed.clear()
        for watchdog in self._watchdogs:
            watchdog.interrupt_if_late()

    def _load(self, module: ModuleType) -> Code:
        async def find_in_loop() -> Code:
            return self._file.find_code(module)

        deadline = perf_counter() + LOAD_TIMEOUT
        self._call(partial(self._file.execute, module), deadline)
        self._loop = asyncio.new_event_loop()
        self._start_thread(self._run_loop)
        # The constructors of some asyncio clients need a running loop, and some blocking libraries refuse one.
        has_async = any(
            is_async(getattr(vars(module).get(self._file.name), each, None)) for each in ("request", "response")
        )
        code: Code = self._call(find_in_loop if has_async else partial(self._file.find_code, module), deadline)
        # A setup that fails may have opened some of its pools.
        self._teardown = code.teardown
        if code.setup is not None:
            self._call(code.setup, deadline)
        return code

    def _call(self, function: Callable[[], Any], deadline: float) -> Any:
        if self._jobs:
            # All threads of the pool may hang.
            self._add_thread()
        result: Future[outcome.Outcome[Any]] = Future()
        job = Job(function, is_async(function), deadline - perf_counter(), result.set_result)
        self.submit(job)
        if not wait([result], job.timeout).done:
            self.abandon(job)
            raise AdapterTimeout
        return result.result().unwrap()

    def _close(self) -> None:
        if self._teardown is not None:
            result = outcome.capture(self._call, self._teardown, perf_counter() + LOAD_TIMEOUT)
            if isinstance(result, outcome.Error) and isinstance(self.loaded.result(), Code):
                problem = describe_adapter_error(result.error, self._file.origin)
                log.error("the teardown of an adapter failed", extra={"file": self._file.origin, "error": problem})
        for _ in range(self._pool_size):
            self._queue.put(None)
        self.closed.set_result(None)
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._stop_loop)

    def _stop_loop(self) -> None:
        self._is_loop_stopped = True
        asyncio.get_running_loop().stop()


def _call_watched(job: Job, watchdog: ThreadWatchdog) -> Any:
    watchdog.begin(job.timeout, perf_counter())
    try:
        return job.function()
    finally:
        watchdog.end()
