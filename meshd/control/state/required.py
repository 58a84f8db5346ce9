"""Delays the first configuration until the files that it depends on are readable."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import attrs
import trio

from meshd.control.state.files import UnreadableState
from meshd.units import SECONDS

log = logging.getLogger(__name__)

RETRY_INTERVAL: Final = 1 * SECONDS


@attrs.define(eq=False)
class RequiredState:
    """The files with ``Unreadable.WAIT`` that a starting control plane has not read yet."""

    _problems: dict[Callable[[], object], str] = attrs.field(factory=dict, init=False)

    @property
    def problem(self) -> str:
        """Why no configuration may be published; "" if all files have been read."""
        return "; ".join(self._problems.values())

    def load(self, read: Callable[[], object]) -> None:
        """Call a function now. If it raises UnreadableState, ``wait_loaded`` repeats it."""
        before = self._problems.pop(read, "")
        try:
            read()
        except UnreadableState as error:
            self._problems[read] = str(error)
            if str(error) != before:
                log.error("%s; proxies keep their configuration, and `meshd check` shows the fix", error)  # noqa: TRY400 - no bug of ours

    async def wait_loaded(self) -> None:
        """Wait until each function has succeeded."""
        while self._problems:
            await trio.sleep(RETRY_INTERVAL)
            for read in tuple(self._problems):
                self.load(read)
