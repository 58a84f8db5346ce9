"""Finds and signals all processes that a command has started.

A shell or ``npm`` passes no signal on to its children, and some tools start theirs in new process groups. So a tree has
the groups that its members lead, and all descendants. It misses only a daemon that has left both before the next search.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Final, Generic, NamedTuple, NoReturn, TypeVar

import trio

from meshd.children import POLL_INTERVAL
from meshd.grouping import grouped
from meshd.net.linux import IS_LINUX
from meshd.net.timers import next_tick
from meshd.units import SECONDS

SEARCH_INTERVAL: Final = 0.5 * SECONDS
MAX_SEARCH_SHARE: Final = 0.05
"""The share of the time for regular searches. With ``ps`` and ``lsof``, one takes about 0.1 s."""
ZOMBIE: Final = "Z"
"""The state of a process that has ended, until its parent reads the exit code."""

T = TypeVar("T")


class SharedRead(Generic[T]):
    """Reads a list of the whole machine once for all tasks that ask together, such as the sidecars of one process."""

    def __init__(self, read: Callable[[], T]) -> None:
        self._read = read
        self._next: list[T] = []
        """The place for the result of the tasks that wait."""

    async def get(self) -> T:
        """A result that is newer than this call. The caller must not change it."""
        result = self._next
        await trio.lowlevel.checkpoint()
        if not result:
            self._next = []
            result.append(self._read())
        return result[0]


class Process(NamedTuple):
    """A running process."""

    pid: int
    parent: int
    group: int
    started: str
    """It distinguishes processes that had the same ID."""


def search_pause(duration: float) -> float:
    """Seconds until the next regular search, after one that took this long."""
    return max(SEARCH_INTERVAL, duration / MAX_SEARCH_SHARE)


def list_processes() -> list[Process] | None:
    """The running processes of this machine; None if the system does not list them."""
    with contextlib.suppress(OSError):
        if not IS_LINUX:
            return list(run_ps())
        # A /proc of another PID namespace has other IDs.
        if Path("/proc/self").readlink().name == str(os.getpid()):
            return list(read_proc())
    return None


_PROCESSES: Final = SharedRead(list_processes)


def _check_known(pids: Iterable[int]) -> list[Process]:
    """Takes the place of ``list_processes``."""
    return [Process(pid, 0, 0, "") for pid in pids if _send_signal(pid, 0)]


def _send_signal(pid: int, number: int) -> bool:
    """Returns False if the process has ended, or belongs to another user, as after `sudo`."""
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def read_proc() -> Iterator[Process]:
    """The processes on Linux."""
    for name in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 - paths take longer than the reads
        try:
            # The name of the program ends with the last ")". The other fields are those of proc_pid_stat(5).
            fields = _read(f"/proc/{name}/stat").rpartition(b")")[2].decode().split()
        except OSError:
            continue
        if fields and fields[0] != ZOMBIE:
            yield Process(int(name), int(fields[1]), int(fields[2]), fields[19])


def read_offspring(pid: int) -> bytes:
    """A value that changes when a process gets or loses a child, or ends. Only files of this process are read (Linux).

    Raises:
        OSError: it has ended, or the system does not list children.
    """
    fields = _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()
    if not fields or fields[0] == ZOMBIE.encode():
        raise ProcessLookupError
    threads = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208 - a path takes longer than the call
    children = b"".join(_read(f"/proc/{pid}/task/{thread}/children") for thread in threads)
    # The page faults of ended children also show one that came and went, and may have left a daemon.
    return b" ".join((fields[8], fields[19], children))


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:  # noqa: PTH123 - a path takes longer than the call
        return file.readall()


def run_ps() -> Iterator[Process]:
    """The processes on other systems."""
    command = ("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "state=", "-o", "lstart=")
    result = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 - a constant
    for line in result.stdout.splitlines():
        pid, parent, group, state, started = line.split(maxsplit=4)
        if not state.startswith(ZOMBIE):
            yield Process(int(pid), int(parent), int(group), started)


def find_members(processes: Collection[Process], roots: Iterable[Process]) -> set[Process]:
    """The roots, their descendants, and the members of the groups that one of them leads."""
    children = grouped((process.parent, process) for process in processes)
    groups = grouped((process.group, process) for process in processes)
    members: set[Process] = set()
    pending = list(roots)
    while pending:
        process = pending.pop()
        if process not in members:
            members.add(process)
            pending += children.get(process.pid, ())
            pending += groups.get(process.pid, ())
    return members


class ProcessTree:
    """Children of this process, with all that they have started. A member stays one when its parent ends."""

    def __init__(self, pids: Collection[int]) -> None:
        """Create it before the exit codes of the children are read, because their IDs may be reused after that."""
        processes = list_processes() or _check_known(pids)
        self._groups = set(pids)
        """The groups that outlive their leader. The kernel does not reuse the ID of a group that has members."""
        self._members = find_members(processes, (process for process in processes if process.pid in pids))
        self._offspring: dict[int, bytes] | None = None
        """That of each member before the last search of ``current_pids``."""

    def pids(self) -> set[int]:
        """Search for the members that run now."""
        return self._update(list_processes()) if self._members or self._groups else set()

    async def search(self) -> set[int]:
        """As ``pids``, but together with other trees."""
        return self._update(await _PROCESSES.get())

    def _update(self, listed: list[Process] | None) -> set[int]:
        processes = listed or _check_known(member.pid for member in self._members)
        known = {(member.pid, member.started) for member in self._members}
        roots = [each for each in processes if (each.pid, each.started) in known or each.group in self._groups]
        self._members = find_members(processes, roots)
        pids = {member.pid for member in self._members}
        self._groups &= pids | {member.group for member in self._members}
        return pids

    async def current_pids(self) -> set[int]:
        """As ``search``, but it reads the other processes of the machine only if a member may have come or gone."""
        offspring = None
        with contextlib.suppress(OSError):
            # Without the list of processes, a member has no start time, and /proc may have other IDs.
            if IS_LINUX and all(member.started for member in self._members):
                offspring = {member.pid: read_offspring(member.pid) for member in self._members}
        if offspring is not None and offspring == self._offspring:
            return set(offspring)
        pids = await self.search()
        self._offspring = offspring
        return pids

    async def follow(self) -> NoReturn:
        """Search regularly. Without a group of its own, a member is lost if its parent ends before the next search."""
        while True:
            started = trio.current_time()
            await self.current_pids()
            await trio.sleep(search_pause(trio.current_time() - started))

    def send_signal(self, number: int) -> None:
        """Signal each member once."""
        for pid in self.pids():
            _send_signal(pid, number)

    async def terminate(self, grace_period: float) -> bool:
        """Send SIGTERM, and SIGKILL after this number of seconds. Returns whether SIGTERM was enough."""
        for pid in await self.search():
            _send_signal(pid, signal.SIGTERM)
        with trio.move_on_after(grace_period):
            while await self.search():  # noqa: ASYNC110 - only a parent is notified
                await trio.sleep_until(next_tick(POLL_INTERVAL))
            return True
        self.send_signal(signal.SIGKILL)
        return False
