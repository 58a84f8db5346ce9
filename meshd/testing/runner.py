"""Opens a mesh inside a test: ``open_mesh`` within Trio, ``run_mesh`` from plain functions."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, TypeVar

import trio
from trio.testing import MockClock

from meshd.internals.scheduler import seeded_scheduler
from meshd.testing.mesh import Mesh, Settings
from meshd.units import HOURS, MINUTES

T = TypeVar("T")

TEST_TIMEOUT = 60.0
"""Real seconds for one test.

Without this limit, a test that waits for something impossible would never end.
"""


@asynccontextmanager
async def open_mesh(
    seed: int = 1,
    *,
    directory: Path | None = None,
    trust_domain: str = "cluster.local",
    certificate_ttl: float = 24 * HOURS,
    beside: Path | None = None,
    patience: float = TEST_TIMEOUT,
) -> AsyncIterator[Mesh]:
    """Open a mesh that has only a control plane.

    Args:
        seed: The seed of all random decisions. The same seed gives the same run.
        directory: The parent of the state directories. None creates a temporary one and removes it at the end.
        trust_domain: The trust domain of the identities.
        certificate_ttl: The lifetime of a workload's certificate in seconds.
        beside: An additional directory for relative paths in ``Mesh.load``, after the working directory.
        patience: The time limit of the test in real seconds. The error names the line where the test waits.

    Raises:
        RuntimeError: trio does not use simulated time, a call has no ``await``, or the test exceeded ``patience``.
    """
    _require_virtual_time()
    with seeded_scheduler(seed), _state_directory(directory) as path:
        # An exception of the test is raised without an exception group, so that failed assertions are easy to read.
        failure: BaseException | None = None
        watchdog = _Watchdog(patience, trio.lowlevel.current_task())
        # All processes of the mesh run in this nursery. A bug in one of them fails the test.
        async with trio.open_nursery() as mesh_nursery:
            settings = Settings(seed, trust_domain, certificate_ttl, beside)
            mesh = Mesh(mesh_nursery, path, settings)
            mesh_nursery.start_soon(watchdog.watch, mesh_nursery.cancel_scope)
            mesh.control.start()
            await mesh.control.ready()
            try:
                yield mesh
            except (trio.Cancelled, GeneratorExit, KeyboardInterrupt):
                mesh.forgotten()
                raise
            except BaseException as error:  # noqa: BLE001 - raised again below
                failure = error
            mesh_nursery.cancel_scope.cancel()
        unsent = mesh.forgotten()
        if failure is not None:
            raise failure
        if watchdog.error:
            raise RuntimeError(watchdog.error)
        if unsent:
            raise RuntimeError(f"a call has no await, so it was not sent: write await; {', '.join(unsent)}")


def _require_virtual_time() -> None:
    clock = trio.lowlevel.current_clock()
    if not isinstance(clock, MockClock):
        raise RuntimeError(  # noqa: TRY004 - the type of the clock is not the caller's argument
            "a mesh inside a test needs simulated time: use the fixture `mesh`, run_mesh(...), "
            "or trio.run(..., clock=trio.testing.MockClock(autojump_threshold=0))"
        )


def run_mesh(test: Callable[[Mesh], Awaitable[T]], seed: int = 1, **options: Any) -> T:
    """Open a mesh in simulated time, and run an async function with it. Returns the function's result.

    Use this outside of pytest, or in a function that is not async.

    Args:
        test: The function. Its argument is the mesh.
        seed: See ``open_mesh``.
        options: See ``open_mesh``.
    """
    __tracebackhide__ = True

    async def main() -> T:
        __tracebackhide__ = True
        async with open_mesh(seed, **options) as mesh:
            return await test(mesh)

    return trio.run(main, clock=MockClock(autojump_threshold=0))


class _Watchdog:
    """Ends a test that waits for something impossible. Such a test only uses processor time."""

    def __init__(self, seconds: float, task: trio.lowlevel.Task) -> None:
        self.error = ""
        self._seconds = seconds
        self._task = task

    async def watch(self, scope: trio.CancelScope) -> None:
        """Check once per simulated minute."""
        started, simulated_start = _real_time(), trio.current_time()
        while _real_time() - started < self._seconds:  # noqa: ASYNC110 - no event tells of time
            await trio.sleep(MINUTES)
        places = [
            f"{frame.f_code.co_filename}:{line}"
            for frame, line in self._task.iter_await_frames()
            if "/trio/" not in frame.f_code.co_filename and "/meshd/testing/" not in frame.f_code.co_filename
        ]
        self.error = (
            f"the test has run for {self._seconds:g} real seconds and {trio.current_time() - simulated_start:.0f} simulated ones,"
            f" and waits at {places[-1] if places else 'its end'}: the expected event may never happen"
            " (patience=SECONDS of open_mesh allows more)"
        )
        scope.cancel()


def _real_time() -> float:
    return time.monotonic()  # noqa: TID251 - the limit is in real time


@contextmanager
def _state_directory(directory: Path | None) -> Iterator[Path]:
    if directory is not None:
        yield directory
        return
    # State files are written so that they survive a power failure. On a disk this takes 4 ms per file, and in memory
    # nothing.
    memory = Path("/dev/shm")  # noqa: S108 - a directory of its own is made in it
    with tempfile.TemporaryDirectory(
        prefix="meshd-test-", dir=memory if os.access(memory, os.W_OK) else None
    ) as temporary:
        yield Path(temporary)
