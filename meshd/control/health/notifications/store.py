"""Keeps the state of the notifications in a file that the control planes share.

A full disk or a failed etcd often comes with an incident. So a control plane that cannot write the file continues in
memory, although each of several then sends its own messages. Afterwards, the state with the most changes counts.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.control.audit import AuditWriteError
from meshd.control.autosave import save_json
from meshd.control.health.notifications.state import NotificationState
from meshd.control.replicas.agreement import Agreement
from meshd.control.state.files import UnreadableState, load_or_set_aside, load_state
from meshd.disk import files
from meshd.disk.locks import acquire_lock
from meshd.net.writes import run_write
from meshd.units import SECONDS

log = logging.getLogger(__name__)

STATE_FILE: Final = "notifications/state.json"
RETRY_PERIOD: Final = 30 * SECONDS
"""How long a change waits for the file. A restart of etcd or of the API server should cause no duplicates."""
RETRY_DELAY: Final = 1 * SECONDS

Change = Callable[[NotificationState, float], NotificationState]
"""Gets the state and the time. It may be called several times."""


@attrs.define(eq=False)
class NotificationStore:
    """The state, as one control plane uses it."""

    _path: Path
    _agreement: Agreement
    _wall_clock: Callable[[], float]
    latest: NotificationState = attrs.field(factory=NotificationState, init=False)
    """The result of the last ``change``."""
    _is_unsaved: bool = attrs.field(default=False, init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    async def change(self, change: Change) -> NotificationState:
        """Apply a change once for all control planes, and return the result. Most calls only read the file."""
        async with self._lock:
            if not self._is_unsaved:
                with suppress(UnreadableState):
                    self.latest = await run_write(self._read)
                    if self._apply(change, self.latest) is self.latest:
                        return self.latest
            self.latest = await self._save(change)
            return self.latest

    async def _save(self, change: Change) -> NotificationState:
        deadline = trio.current_time() + RETRY_PERIOD
        while True:
            try:
                state = await self._agreement.settle(partial(self._write, change), only_files=True)
            except (AuditWriteError, OSError) as error:
                problem = str(error)
            else:
                self._is_unsaved = False
                return state
            if self._is_unsaved or trio.current_time() >= deadline:
                break
            await trio.sleep(RETRY_DELAY)
        if not self._is_unsaved:
            log.warning("the state of the notifications cannot be stored, so some may repeat", extra={"error": problem})
        self._is_unsaved = True
        return self._apply(change, self.latest)

    def _read(self) -> NotificationState:
        return load_state(self._path, NotificationState) or NotificationState()

    def _write(self, change: Change) -> NotificationState:
        files.make_directory(self._path.parent)
        # Control planes with a common directory have no other agreement. Hidden files are not replicated.
        lock_path = self._path.with_name(".lock")
        with lock_path.open("ab") as lock:
            if not acquire_lock(lock.fileno(), lock_path):
                raise OSError(errno.EWOULDBLOCK, "another process has locked the file", str(lock_path))
            state = stored = load_or_set_aside(self._path, NotificationState) or NotificationState()
            if self.latest.revision > stored.revision and self._is_unsaved:
                state = self.latest
            state = self._apply(change, state)
            if state is not stored:
                save_json(self._path, NotificationState, state)
            return state

    def _apply(self, change: Change, state: NotificationState) -> NotificationState:
        """Return the same object if nothing changes."""
        changed = change(state, self._wall_clock())
        if changed == state:
            return state
        return attrs.evolve(changed, revision=state.revision + 1)
