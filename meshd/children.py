"""Child processes: they end with their parent, and they are restarted after a delay that grows with each failure."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
from collections.abc import Callable
from typing import Final

import attrs
import trio

from meshd.net.backoff import Backoff
from meshd.units import SECONDS

MIN_UPTIME: Final = 10 * SECONDS
"""Seconds. A process that ends earlier may fail again, so its successor waits."""
MIN_RESTART_DELAY: Final = 0.5 * SECONDS
MAX_RESTART_DELAY: Final = 30 * SECONDS
"""Seconds before the start of a successor; doubled after each early end."""
MAX_START_ATTEMPTS: Final = 3
"""Number of attempts of a process that has never served, before the proxy gives up."""
SIGNAL_EXIT_BASE: Final = 128
PR_SET_PDEATHSIG = 1
"""prctl(2)."""
POLL_INTERVAL = 0.05
"""Seconds between checks of a process where the kernel does not report its end."""


def restart_delay(failures: int, first: float = MIN_RESTART_DELAY) -> float:
    """Seconds to wait after a number of failures in a row.

    There is no pause after the first one, because most failures do not repeat.
    """
    if failures <= 1:
        return 0.0
    return Backoff(first, MAX_RESTART_DELAY).bound(failures - 1)


@attrs.define
class RestartBackoff:
    """The failures of one process and its successors."""

    early_exits: int = 0
    """The number of early ends in a row."""

    def record_exit(self, age: float) -> float:
        """Count an end after this number of seconds. Returns how long the next process must wait."""
        self.early_exits = self.early_exits + 1 if age < MIN_UPTIME else 0
        return restart_delay(self.early_exits)

    @property
    def exhausted(self) -> bool:
        """Whether to give up on a process that has never served."""
        return self.early_exits >= MAX_START_ATTEMPTS


def die_with_parent(number: signal.Signals = signal.SIGKILL) -> Callable[[], None]:
    """For ``preexec_fn``: the kernel kills the child when this process is killed (Linux).

    The main thread must fork the child. The kernel treats the end of the forking thread, for example one of trio's
    workers, as the end of the parent.
    """
    # Loaded only when needed, because it takes a megabyte.
    import ctypes

    prctl = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)

    def set_death_signal() -> None:
        if prctl is not None:
            prctl(PR_SET_PDEATHSIG, number, 0, 0, 0)

    return set_death_signal


def kill_group_on_close(reader: int, group: int, number: signal.Signals = signal.SIGKILL) -> None:
    """Let the kernel signal a process group when the writing end of a pipe closes (Linux).

    Unlike ``die_with_parent``, this includes the children of a child. A member must keep ``reader`` open.
    """
    set_signal = getattr(fcntl, "F_SETSIG", None)
    if set_signal is not None:
        fcntl.fcntl(reader, fcntl.F_SETOWN, -group)
        fcntl.fcntl(reader, set_signal, number)
        fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)


async def wait_exit(process: subprocess.Popen[bytes]) -> int:
    """The exit code, once there is one; negative for a signal."""
    if await wait_reported_exit(process.pid):
        return process.wait()
    while (code := process.poll()) is None:  # noqa: ASYNC110 - there is no notification
        await trio.sleep(POLL_INTERVAL)
    return code


async def wait_reported_exit(pid: int) -> bool:
    """Wait for the end of any process. Returns False at once if the kernel does not report it."""
    try:
        watch = os.pidfd_open(pid)  # type: ignore[attr-defined, unused-ignore]
    except (AttributeError, OSError):
        return False
    try:
        await trio.lowlevel.wait_readable(watch)
    finally:
        os.close(watch)
    return True


def shell_exit_code(code: int) -> int:
    """The exit code as shells report it: above 128 after a signal."""
    return code if code >= 0 else SIGNAL_EXIT_BASE - code


def describe_exit(code: int | None) -> str:
    """An exit code in words: ``exit code 1``, ``SIGKILL``. None: it was killed, but has not ended yet."""
    if code is None or code >= 0:
        return f"exit code {code}"
    try:
        return signal.Signals(-code).name
    except ValueError:
        return f"signal {-code}"
