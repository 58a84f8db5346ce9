"""Finds the TCP addresses at which the processes of a tree listen.

The server of ``docker run -p $PORT:5432`` is no process of the tree. So any listener at a port that is reserved for the
tree counts, until the tree listens itself.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Collection, Mapping
from functools import cache
from pathlib import Path
from typing import Final

import trio

from meshd.app.process.tree import ProcessTree, SharedRead
from meshd.errors import StartError
from meshd.net import linux
from meshd.net.address import Address

LSOF: Final = "lsof"
MAX_WATCHED_FILES: Final = 64
"""The open files of a tree that are always worth reading. Beyond them, the machine's listeners may be the shorter list."""
_LISTENERS: Final = SharedRead(lambda: linux.list_listeners())  # noqa: PLW0108 - tests replace it


class ProcSockets:
    """Reads Linux's ``/proc``. That takes milliseconds, so it happens only when the machine's listeners have changed."""

    def __init__(self, tree: ProcessTree, reserved_port: int = 0) -> None:
        self._tree = tree
        self._reserved_port = reserved_port
        self._listeners: Mapping[int, Address] = {}
        self._addresses: frozenset[Address] = frozenset()
        self._sockets: set[int] | None = None
        """Those of the tree at the last idle search."""
        self._unchanged_searches = 0

    async def find(self, *, is_idle: bool = False) -> frozenset[Address]:
        """The present addresses. While no request needs them, only a change in the tree leads to a look at the machine."""
        # The process may have no descriptor left for the moment.
        with contextlib.suppress(OSError):
            if is_idle and await self._is_unchanged():
                return self._addresses
            listeners = await _LISTENERS.get()
            if listeners.keys() != self._listeners.keys():
                inodes = _open_sockets(_descriptors(await self._tree.search()))
                own = frozenset(listeners[inode] for inode in inodes if inode in listeners)
                if own:
                    self._reserved_port = 0
                self._addresses = own or frozenset(
                    each for each in listeners.values() if each.port == self._reserved_port
                )
                self._listeners = listeners
        return self._addresses

    async def find_program(self, address: Address) -> str:
        """The name of the program that had this port at the last search; "" if it is unknown."""
        wanted = {inode for inode, each in self._listeners.items() if each.port == address.port}
        with contextlib.suppress(OSError):
            for pid in sorted(await self._tree.current_pids()):
                if wanted & _open_sockets(_descriptors([pid])):
                    return os.fsdecode(Path(f"/proc/{pid}/comm").read_bytes()).strip()  # noqa: ASYNC240 - no disk
        return ""

    async def _is_unchanged(self) -> bool:
        descriptors = _descriptors(await self._tree.current_pids())
        if len(descriptors) > MAX_WATCHED_FILES + len(self._listeners):
            return False
        sockets = _open_sockets(descriptors)
        self._unchanged_searches = self._unchanged_searches + 1 if sockets == self._sockets else 0
        self._sockets = sockets
        # An open socket may begin to listen later. So the machine is asked again, after twice as many searches each time.
        return self._unchanged_searches.bit_count() > 1


def _descriptors(pids: Collection[int]) -> list[str]:
    paths: list[str] = []
    for pid in pids:
        # A process may end or close a file at any time.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            paths += (f"/proc/{pid}/fd/{name}" for name in os.listdir(f"/proc/{pid}/fd"))  # noqa: PTH208 - it is faster
    return paths


def _open_sockets(descriptors: Collection[str]) -> set[int]:
    """Their inodes."""
    files: set[str] = set()
    for path in descriptors:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            files.add(os.readlink(path))  # noqa: PTH115 - it is faster
    return {int(name.removeprefix("socket:[")[:-1]) for name in files if name.startswith("socket:[")}


class LsofSockets:
    """Runs ``lsof``, which is a part of macOS."""

    def __init__(self, tree: ProcessTree, reserved_port: int = 0) -> None:
        self._tree = tree
        self._reserved_port = reserved_port

    async def find(self, *, is_idle: bool = False) -> frozenset[Address]:  # noqa: ARG002 - there is no cheaper way
        """The present addresses."""
        own = parse_lsof(await self._run("-iTCP", "-Ftn"))
        if own:
            self._reserved_port = 0
        if not self._reserved_port:
            return own
        return parse_lsof(await _run_lsof(f"-iTCP:{self._reserved_port}", "-Ftn"))

    async def find_program(self, address: Address) -> str:
        """The name of the program that has this port; "" if it is unknown."""
        lines = (await self._run(f"-iTCP:{address.port}", "-Fc")).splitlines()
        return next((line[1:] for line in lines if line.startswith("c")), "")

    async def _run(self, sockets: str, fields: str) -> str:
        pids = ",".join(map(str, await self._tree.search()))
        return await _run_lsof("-a", "-p", pids, sockets, fields) if pids else ""


async def _run_lsof(*arguments: str) -> str:
    command = (LSOF, "-nP", *arguments, "-sTCP:LISTEN")
    result = await trio.run_process(command, capture_stdout=True, stderr=subprocess.DEVNULL, check=False)
    return result.stdout.decode("ascii", "replace")


def parse_lsof(output: str) -> frozenset[Address]:
    """The addresses in the output of ``lsof -Ftn``: a line with the type of each socket, then one with its name."""
    addresses = set()
    wildcard = ""
    for line in output.splitlines():
        if line.startswith("t"):
            wildcard = "::" if line == "tIPv6" else "0.0.0.0"  # noqa: S104 - never bound
        elif line.startswith("n"):
            host, _, port = line[1:].rpartition(":")
            addresses.add(Address(host.strip("[]").replace("*", wildcard), int(port)))
    return frozenset(addresses)


@cache
def select_search() -> type[ProcSockets | LsofSockets]:
    """The search that works on this system.

    Raises:
        StartError: there is none.
    """
    with contextlib.suppress(OSError):
        linux.list_listeners()
        return ProcSockets
    if shutil.which(LSOF) is None:
        raise StartError("--upstream auto needs the program lsof on this system: install it, or give the port")
    return LsofSockets
