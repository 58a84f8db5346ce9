"""Runs a function in a child process with limits on time and memory, so that its failure cannot affect the caller."""

from __future__ import annotations

import contextlib
import os
import resource
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

import attrs

from meshd.errors import MeshdError

CHILD_TIMEOUT: Final = 30.0
"""Seconds. The rules of a usual pod take less than 0.1 s, but the node may be overloaded."""
MAX_PROCESSOR_TIME: Final = 10
"""Seconds for the child, and for each program that it starts."""
MAX_EXTRA_MEMORY: Final = 256 * 1024 * 1024
"""The address space that the child may add to that of its parent."""
MAX_RESULT_SIZE: Final = 1000
"""Less than the smallest buffer of a pipe, so the child never waits for its parent."""


@attrs.frozen
class ChildResult:
    """What the function has returned, or the reason for its failure. The text has only printable ASCII."""

    text: str
    failed: bool = False


def ascii_excerpt(text: str) -> str:
    """Return the beginning of a text, with ``?`` for each character that is not printable ASCII."""
    return "".join(each if " " <= each <= "~" else "?" for each in text[:MAX_RESULT_SIZE])


@attrs.define
class Child:
    """A running child process. Its creator calls ``poll`` until ``has_ended`` is true, and must have no threads."""

    pid: int
    pipe: int
    started_at: float
    has_ended: bool = False
    _is_killed: bool = False

    @classmethod
    def start(cls, function: Callable[[], str], now: float) -> Child:
        """Start the function.

        Raises:
            OSError: the system has no room for another process.
        """
        reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)  # type: ignore[attr-defined, unused-ignore]
        try:
            pid = os.fork()
            if pid == 0:
                _run_child(function, writer)
        except OSError:
            os.close(reader)
            raise
        finally:
            os.close(writer)
        with contextlib.suppress(OSError):
            os.setpgid(pid, pid)
        return cls(pid, reader, now)

    def poll(self, now: float) -> ChildResult | None:
        """Return the result once, and None at all other times. It never waits, also not for a killed child."""
        # The child stays a zombie for the moment, so no other process group can have its number.
        status = os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # type: ignore[attr-defined, unused-ignore]
        if status is None and (self._is_killed or now < self.started_at + CHILD_TIMEOUT):
            return None
        with contextlib.suppress(OSError):
            os.killpg(self.pid, signal.SIGKILL)
        if status is None:
            self._is_killed = True
            return ChildResult(f"the child process did not finish within {CHILD_TIMEOUT:g} s", failed=True)
        os.waitpid(self.pid, 0)
        self.has_ended = True
        with os.fdopen(self.pipe, "rb", buffering=0) as pipe:
            text = ascii_excerpt((pipe.read(MAX_RESULT_SIZE) or b"").decode("ascii", "replace"))
        if self._is_killed:
            return None
        if status.si_code != os.CLD_EXITED:
            return ChildResult(f"the child process was killed by signal {status.si_status}", failed=True)
        return ChildResult(text, failed=status.si_status != 0)


def _run_child(function: Callable[[], str], pipe: int) -> NoReturn:
    code = 1
    try:
        try:
            _set_limits()
            text, code = function(), 0
        except MeshdError as error:
            text = str(error)
        except Exception as error:  # noqa: BLE001 - the parent reports it
            text = f"{type(error).__name__}: {error}"
        os.write(pipe, ascii_excerpt(text).encode())
    finally:
        os._exit(code)


def _set_limits() -> None:
    os.setpgid(0, 0)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    memory = int(Path("/proc/self/statm").read_bytes().split()[0]) * resource.getpagesize() + MAX_EXTRA_MEMORY
    for kind, limit in (
        (resource.RLIMIT_AS, memory),
        (resource.RLIMIT_CPU, MAX_PROCESSOR_TIME),
        (resource.RLIMIT_CORE, 0),
    ):
        # The process may already have a lower limit.
        with contextlib.suppress(ValueError):
            resource.setrlimit(kind, (limit, limit))
