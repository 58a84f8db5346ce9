"""Reports the instances of the mesh to which this proxy gets no TCP connection. ``meshd check`` compares all callers."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Final

import attrs

from meshd.caches import put_newest
from meshd.errors import ConnectionRefused, ProblemKind, RuntimeProblem

MIN_FAILURES: Final = 2
MIN_WAIT: Final = 0.9
"""Seconds after which an attempt that is given up counts as a failure. A lost SYN is sent again after one second."""
REPORT_INTERVAL: Final = 2.0
MAX_ADDRESSES: Final = 64
_REMOTE_ERRORS: Final = (errno.ECONNREFUSED, errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ETIMEDOUT)


def is_remote_error(error: Exception) -> bool:
    """False if the cause is in this machine, such as a lack of file descriptors."""
    origin = error if isinstance(error, OSError) else error.__cause__
    return isinstance(error, ConnectionRefused) or (isinstance(origin, OSError) and origin.errno in _REMOTE_ERRORS)


@attrs.define(eq=False)
class UnreachableInstances:
    """Counts the failures since the last connection to each address."""

    _report_problem: Callable[[RuntimeProblem], None]
    _failures: dict[str, tuple[int, float]] = attrs.field(factory=dict, init=False)
    """Their number, and the time from which the next one is reported."""

    def note_failure(self, address: str, cause: str, now: float) -> None:
        count, due = self._failures.pop(address, (0, now))
        if count + 1 >= MIN_FAILURES and now >= due:
            due = now + REPORT_INTERVAL
            self._report_problem(RuntimeProblem(ProblemKind.UNREACHABLE, address, f"{cause}, {count + 1} times"))
        put_newest(self._failures, address, (count + 1, due), MAX_ADDRESSES)

    def note_success(self, address: str) -> None:
        if self._failures.pop(address, None) is not None:
            self._report_problem(RuntimeProblem(ProblemKind.UNREACHABLE, address, ""))
