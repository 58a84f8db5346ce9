"""Lets the first DNS lookup of a labelled container wait until its sidecar is ready. Linux only.

Docker's name server is inside the container, so no rule of the machine can hold a query to it. It would deny the names
that only the mesh knows. But every resolver reads ``/etc/resolv.conf`` first, and Docker mounts this file from a
directory that exists before the start. The agent watches that directory with fanotify(7), and delays the ``open``.

This also helps after the capture: a resolver gives up on a query after some seconds, but not on a file. If the agent
ends, the kernel lets all programs continue.
"""

from __future__ import annotations

import ctypes
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.docker import kernel
from meshd.units import SECONDS

LOOKUP_TIMEOUT: Final = 30 * SECONDS
"""After this time, a container continues without its sidecar. Its connections still wait."""
MAX_WAITING_LOOKUPS: Final = 256
"""Each one needs a file descriptor of the agent. Further ones do not wait."""
# Source: linux/fanotify.h.
_CLOEXEC, _NONBLOCK, _CLASS_CONTENT = 1, 2, 4
_MARK_ADD, _MARK_REMOVE = 1, 2
_OPEN_PERM, _EVENT_ON_CHILD = 0x10000, 0x8000000
_ALLOW: Final = 1
_EVENT: Final = struct.Struct("=16xii")
"""The file descriptor and the process."""
_RESPONSE: Final = struct.Struct("=iI")


@attrs.define(eq=False)
class LookupGate:
    """The creator starts ``run``, and sets ``directory``. Before that, ``hold`` does nothing."""

    directory: Path | None = None
    """It has a directory for each container."""
    timeout: float = LOOKUP_TIMEOUT
    _group: int = attrs.field(default=-1, init=False)
    _held: dict[str, trio.Event] = attrs.field(factory=dict, init=False)
    """By the ID of the container."""

    @property
    def works(self) -> bool:
        """Whether the kernel supports this, and the agent sees the files of the engine."""
        return self._group >= 0 and self.directory is not None and os.access(self.directory, os.X_OK)

    def holds(self, identifier: str) -> bool:
        """Whether the lookups of a container wait."""
        return identifier in self._held

    def hold(self, identifier: str) -> None:
        """Let the lookups of a container wait, also those of its next start."""
        if identifier not in self._held and self._mark(_MARK_ADD, identifier):
            self._held[identifier] = trio.Event()

    def narrow(self, identifier: str) -> None:
        """Watch only ``resolv.conf`` of a container that has started.

        The engine saves the container's state in the same directory. `docker compose pause` would wait for the agent
        that it has just paused.
        """
        if identifier in self._held and self._mark(_MARK_ADD, f"{identifier}/resolv.conf"):
            self._mark(_MARK_REMOVE, identifier)

    def release(self, identifier: str) -> None:
        """Let the lookups of a container continue."""
        if (released := self._held.pop(identifier, None)) is not None:
            self._mark(_MARK_REMOVE, identifier)
            self._mark(_MARK_REMOVE, f"{identifier}/resolv.conf")
            released.set()

    def _mark(self, action: int, path: str) -> bool:
        if self._group < 0 or self.directory is None:
            return False
        events = ctypes.c_uint64(_OPEN_PERM | _EVENT_ON_CHILD)
        return not ctypes.CDLL(None).fanotify_mark(self._group, action, events, -1, bytes(self.directory / path))

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Respond to the kernel until cancelled. The engine waits for a response, too, when it opens such a file."""
        self._group = ctypes.CDLL(None).fanotify_init(_CLOEXEC | _NONBLOCK | _CLASS_CONTENT, os.O_RDONLY | os.O_CLOEXEC)
        task_status.started()
        if self._group < 0:
            return
        try:
            # A lookup handles its own errors.
            async with trio.open_nursery() as nursery:
                while True:
                    await trio.lowlevel.wait_readable(self._group)
                    with suppress(OSError):
                        file, process = _EVENT.unpack(os.read(self._group, _EVENT.size))
                        identifier = self._find_held(file, process)
                        if identifier and len(nursery.child_tasks) < MAX_WAITING_LOOKUPS:
                            nursery.start_soon(self._delay, file, identifier, self._held[identifier])
                        else:
                            self._allow(file)
        finally:
            os.close(self._group)
            self._group = -1
            self._held.clear()

    def _find_held(self, file: int, process: int) -> str:
        """The container whose lookup this is, or "". Its sidecar and the engine open the same file."""
        with suppress(OSError):
            if (kernel.PROCESSES / "self/fd" / str(file)).readlink().name == "resolv.conf":
                groups = kernel.control_groups(process)
                return next((each for each in self._held if each in groups), "")
        return ""

    async def _delay(self, file: int, identifier: str, released: trio.Event) -> None:
        try:
            with trio.move_on_after(self.timeout) as scope:
                await released.wait()
            if scope.cancelled_caught:
                self.release(identifier)
        finally:
            self._allow(file)

    def _allow(self, file: int) -> None:
        # The process may have been killed.
        with suppress(OSError):
            os.write(self._group, _RESPONSE.pack(file, _ALLOW))
        with suppress(OSError):
            os.close(file)
