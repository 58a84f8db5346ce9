"""Lets the first DNS lookup of a labelled container wait until its sidecar is ready. Linux only.

Docker's name server is inside the container, so no rule of the machine can hold a query to it. It would deny the names
that only the mesh knows. But every resolver reads ``/etc/resolv.conf`` first, and Docker mounts this file from a
directory that exists before the start. The agent watches the file with fanotify(7), and delays the ``open``.

This also helps after the capture: a resolver gives up on a query after some seconds, but not on a file. If the agent
ends, the kernel lets all programs continue.

The kernel has no time limit for an agent that hangs, so the engine must never wait for it. A container opens the file
through a separate mount, and the kernel ignores all accesses through the mount of the machine.
"""

from __future__ import annotations

import ctypes
import os
import struct
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.features.docker.capture.kernel import Kernel
from meshd.net.owners import Contained, Owner, run_job, run_owned
from meshd.net.shares import Slots
from meshd.units import SECONDS

LOOKUP_TIMEOUT: Final = 30 * SECONDS
"""After this time, a container continues without its sidecar. Its connections still wait."""
MAX_WAITING_LOOKUPS: Final = 256
"""Each one needs a file descriptor of the agent. Further ones do not wait."""
# Source: linux/fanotify.h.
_CLOEXEC, _NONBLOCK, _CLASS_CONTENT = 1, 2, 4
_MARK_ADD, _MARK_REMOVE, _MARK_MOUNT, _MARK_IGNORED_MASK, _MARK_IGNORED_SURV_MODIFY = 1, 2, 0x10, 0x20, 0x40
_IGNORE_MOUNT: Final = _MARK_ADD | _MARK_MOUNT | _MARK_IGNORED_MASK | _MARK_IGNORED_SURV_MODIFY
_OPEN_PERM: Final = 0x10000
_ALLOW: Final = 1
_EVENT: Final = struct.Struct("=16xii")
"""The file descriptor and the process."""
_RESPONSE: Final = struct.Struct("=iI")


@attrs.define(eq=False)
class LookupGate:
    """The creator starts ``run``, and sets ``directory``. Before that, ``hold`` does nothing."""

    kernel: Kernel
    directory: Path | None = None
    """It has a directory for each container."""
    timeout: float = LOOKUP_TIMEOUT
    _group: int = attrs.field(default=-1, init=False)
    _held: dict[str, trio.Event] = attrs.field(factory=dict, init=False)
    """By the ID of the container."""
    _waiting: Slots = attrs.field(factory=lambda: Slots(MAX_WAITING_LOOKUPS), init=False)

    @property
    def works(self) -> bool:
        """Whether the kernel supports this, and the agent sees the files of the engine."""
        return self._group >= 0 and self.directory is not None and os.access(self.directory, os.X_OK)

    def holds(self, identifier: str) -> bool:
        """Whether the lookups of a container wait."""
        return identifier in self._held

    def hold(self, identifier: str, *, is_new: bool) -> None:
        """Let the lookups of a container wait, also those of its next start. ``is_new``: it has never run."""
        if identifier in self._held or not self.works:
            return
        path = self._path_of(identifier)
        # Before the first start, the file is missing. The engine writes into an existing one, and keeps its mode.
        # Later, it is missing only during the removal of the container, which would fail because of a new file.
        if is_new:
            with suppress(OSError):
                path.touch(exist_ok=False)
                path.chmod(0o644)
        if self._mark(_IGNORE_MOUNT, path) and self._mark(_MARK_ADD, path):
            self._held[identifier] = trio.Event()

    def release(self, identifier: str) -> None:
        """Let the lookups of a container continue."""
        if (released := self._held.pop(identifier, None)) is not None:
            self._mark(_MARK_REMOVE, self._path_of(identifier))
            released.set()

    def _path_of(self, identifier: str) -> Path:
        assert self.directory is not None
        return self.directory / identifier / "resolv.conf"

    def _mark(self, flags: int, path: Path) -> bool:
        return not ctypes.CDLL(None).fanotify_mark(self._group, flags, ctypes.c_uint64(_OPEN_PERM), -1, bytes(path))

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Respond to the kernel until cancelled."""
        self._group = ctypes.CDLL(None).fanotify_init(_CLOEXEC | _NONBLOCK | _CLASS_CONTENT, os.O_RDONLY | os.O_CLOEXEC)
        task_status.started()
        if self._group < 0:
            return
        try:
            # A lookup handles its own errors.
            async with trio.open_nursery() as nursery:
                await run_job(self._receive_loop, nursery)
        finally:
            os.close(self._group)
            self._group = -1
            self._held.clear()

    async def _receive_loop(self, nursery: trio.Nursery) -> None:
        while True:
            await trio.lowlevel.wait_readable(self._group)
            with suppress(OSError), ExitStack() as unanswered:
                file, process = _EVENT.unpack(os.read(self._group, _EVENT.size))
                unanswered.callback(self._allow, file)
                identifier = self._find_held(process)
                if identifier and self._waiting.take(identifier):
                    released = self._held[identifier]
                    nursery.start_soon(
                        run_owned, Contained(Owner.REQUEST, "DNS"), self._delay, file, identifier, released
                    )
                    unanswered.pop_all()

    def _find_held(self, process: int) -> str:
        """The container whose lookup this is, or "". Its sidecar opens the same file."""
        groups = self.kernel.control_groups(process)
        return next((each for each in self._held if each in groups), "")

    async def _delay(self, file: int, identifier: str, released: trio.Event) -> None:
        try:
            with trio.move_on_after(self.timeout) as scope:
                await released.wait()
            if scope.cancelled_caught:
                self.release(identifier)
        finally:
            self._waiting.release(identifier)
            self._allow(file)

    def _allow(self, file: int) -> None:
        # The process may have been killed.
        with suppress(OSError):
            os.write(self._group, _RESPONSE.pack(file, _ALLOW))
        with suppress(OSError):
            os.close(file)
