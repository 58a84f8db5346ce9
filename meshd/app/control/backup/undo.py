"""Reverts the writes of a restore that fails."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager

import attrs

from meshd.errors import MeshdError

Undo = Callable[[], Awaitable[None]]


@attrs.define(eq=False)
class UndoLog:
    """Runs its steps in reverse order, and stops at one that fails: a CA or a route must not lose its policies."""

    _report: Callable[[str], None]
    cleanup: ExitStack = attrs.field(factory=ExitStack, init=False)
    """Releases what the steps need. It is closed at the end of the innermost block."""
    _steps: list[Undo] = attrs.field(factory=list, init=False)

    def add(self, undo: Undo) -> None:
        """Add the step for a write. If a failed write can have an effect, call this before it."""
        self._steps.append(undo)

    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        """Revert the writes of a block if it fails. A step runs with the connections and the user of its block."""
        start = len(self._steps)
        try:
            yield
        except (MeshdError, OSError, ExceptionGroup):
            await self._revert(start)
            raise
        finally:
            self.cleanup.close()

    async def _revert(self, start: int) -> None:
        try:
            while len(self._steps) > start:
                await self._steps.pop()()
                if not self._steps:
                    self._report("the restore failed, and its changes were reverted")
        except (MeshdError, OSError) as error:
            self._steps.clear()
            self._report(f"the restore is incomplete, and cannot be reverted: {error}. Run the command again")
