"""The interface for changes to the state that all control planes of a mesh share.

A change takes effect only when all control planes agree on it. ``transactions.py`` implements this for several
control planes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

import trio

from meshd.control.audit import AuditWriteError
from meshd.net.writes import run_write

T = TypeVar("T")


class SharedStateUnavailable(AuditWriteError):
    """The state that all control planes share cannot be read now, so this control plane cannot decide.

    A retry may succeed.
    """


class Agreement(Protocol):
    """Changes a state directory as if the mesh had only one control plane."""

    async def settle(self, action: Callable[[], T], *, only_files: bool = False) -> T:
        """Run a function, and return when its result is valid for all control planes.

        Errors of ``action`` are raised unchanged.

        Args:
            action: Reads and writes the state directory. It is called again when another control plane was faster.
            only_files: Whether it uses no other mutable state, so that it can run in a thread.

        Raises:
            SharedStateUnavailable: the result is unknown. Either nothing has changed, or a retry repeats the action safely.
        """
        ...

    def is_settling(self, directory: str) -> bool:
        """Whether a directory of the state has a change that may still be undone."""
        ...

    async def wait_log(self) -> None:
        """Wait until the audit log has all earlier records of the other control planes.

        Raises:
            SharedStateUnavailable: this cannot be found out now.
        """
        ...


class SingleControlPlane:
    """The ``Agreement`` of a control plane that has a state directory for itself, or shares it through a disk.

    Every write takes effect immediately.
    """

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(1)

    async def settle(self, action: Callable[[], T], *, only_files: bool = False) -> T:
        return await run_write(action, self._limiter) if only_files else action()

    def is_settling(self, directory: str) -> bool:  # noqa: ARG002
        return False

    async def wait_log(self) -> None:
        """Return immediately, because there is only one audit log."""
