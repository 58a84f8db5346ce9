"""``meshd state mirror``: keeps a state directory and the Secrets of the control planes equal."""

from __future__ import annotations

import logging
import os
from contextlib import closing
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.control.kubernetes.state import open_secret_client, state_store_of
from meshd.app.control.preflight import LOCK_FILE, is_locked
from meshd.app.process.runtime import ProcessDependencies
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.replicas.checkpoint import Checkpoint
from meshd.control.replicas.lock import lock_copy
from meshd.control.replicas.mirror import Mirror
from meshd.disk import files
from meshd.errors import MeshdError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

INTERVAL: Final = 1 * SECONDS
STOP_TIMEOUT: Final = 10 * SECONDS


@attrs.define(eq=False)
class StateMirror:
    """A ``Program``."""

    state: Path
    store: Path
    secret: ServiceAddress
    _stopping: trio.Event = attrs.field(factory=trio.Event, init=False)
    _stopped: trio.Event = attrs.field(factory=trio.Event, init=False)

    async def run(self, deps: ProcessDependencies) -> None:
        files.ensure_directory(self.state)
        # Another mirror may still use the directory.
        while (lock := lock_copy(self.state)) is None:
            if await self._pause():
                return
        try:
            with closing(open_secret_client(self.store, self.secret, deps)) as client:
                mirror = Mirror(self.state, state_store_of(client), deps.wall_clock)
                await self._follow(mirror, Checkpoint(self.state, client, deps.work))
        finally:
            os.close(lock)
            self._stopped.set()

    async def _follow(self, mirror: Mirror, checkpoint: Checkpoint) -> None:
        is_copied = is_last = False
        problems = ProblemLog(logger, "the state cannot be mirrored; retrying")
        while True:
            try:
                is_equal = await mirror.synchronize() if is_copied else await self._copy(mirror, checkpoint)
            except (MeshdError, OSError) as error:
                problems.set(error)
            else:
                problems.set("")
                is_copied = is_copied or is_equal
                if not is_equal:
                    continue
            if is_last:
                return
            is_last = await self._pause()

    async def _copy(self, mirror: Mirror, checkpoint: Checkpoint) -> bool:
        """The first round, which also copies the files that control planes do not share."""
        if not await mirror.store.has_state():
            # The control planes may start as soon as there is a state.
            await checkpoint.save()
        if not await mirror.synchronize():
            return False
        if is_locked(self.state / LOCK_FILE):
            # A control plane uses the directory, so its history is newer than the checkpoint.
            await checkpoint.save()
        logger.info("the directory and %s have the same state", mirror.store.place)
        return True

    async def _pause(self) -> bool:
        """Wait for the next round. Return whether the process stops."""
        with trio.move_on_after(INTERVAL):
            await self._stopping.wait()
        return self._stopping.is_set()

    async def drain(self) -> None:
        """Exchange the last changes."""
        self._stopping.set()
        with trio.move_on_after(STOP_TIMEOUT):
            await self._stopped.wait()

    def reload(self) -> None:
        """There is no configuration to read."""
