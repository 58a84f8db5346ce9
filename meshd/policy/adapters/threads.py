"""The threads of an adapter's process: a pool for plain functions, and an asyncio event loop for ``async`` ones.

asyncio needs 7 MB, so it is imported only for adapters that use it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, TypeVar

import outcome

if TYPE_CHECKING:
    import asyncio  # noqa: TID251 - for the libraries of adapters

T = TypeVar("T")
OnDone = Callable[[outcome.Outcome[Any]], None]


def start_thread(function: Callable[[], object]) -> None:
    """Run a function in a thread that does not delay the exit."""
    threading.Thread(target=function, daemon=True).start()


async def wait_future(future: Future[T]) -> T:
    """Wait in asyncio for the result of another thread."""
    import asyncio  # noqa: TID251 - for the libraries of adapters

    return await asyncio.wrap_future(future)


class Pool:
    """Runs plain functions. The proxy limits the number of calls, and with that the number of threads.

    The main thread is the first member, so the file is loaded there. Some libraries set signal handlers when they are
    imported, and a connection of sqlite3 works only in the thread that opened it.
    """

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[Callable[[], Any], OnDone] | None] = SimpleQueue()
        self._lock = threading.Lock()
        self._idle = 1

    def submit(self, function: Callable[[], Any], on_done: OnDone) -> None:
        """Start a call. ``on_done`` runs in the same thread."""
        with self._lock:
            if not self._idle:
                # If the system refuses another thread, the call waits for an existing one.
                with suppress(RuntimeError):
                    start_thread(self.work)
                    self._idle += 1
            self._idle -= 1
        self._queue.put((function, on_done))

    def work(self) -> None:
        """Run calls in this thread until ``close``."""
        for function, on_done in iter(self._queue.get, None):
            result = outcome.capture(function)
            with self._lock:
                self._idle += 1
            on_done(result)
        # The next thread must end too.
        self.close()

    def close(self) -> None:
        """End each thread after its call."""
        self._queue.put(None)


class EventLoop:
    """Runs ``async`` functions in a thread of its own."""

    def __init__(self, max_threads: int) -> None:
        import asyncio  # noqa: TID251 - for the libraries of adapters

        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(ThreadPoolExecutor(max_threads))
        self._tasks: set[asyncio.Task[None]] = set()
        """The loop has only weak references to them."""
        start_thread(self._run)

    def submit(self, function: Callable[[], Any], on_done: OnDone) -> None:
        """Start a call. ``on_done`` runs in the thread of the loop."""
        self._loop.call_soon_threadsafe(self._start_task, function, on_done)

    def _start_task(self, function: Callable[[], Any], on_done: OnDone) -> None:
        async def call() -> None:
            on_done(await outcome.acapture(function))
            self._tasks.discard(task)

        task = self._loop.create_task(call())
        self._tasks.add(task)

    def _run(self) -> None:
        while True:
            # asyncio ends its loop if a task of the adapter raises one of these.
            with suppress(SystemExit, KeyboardInterrupt):
                self._loop.run_forever()
