"""Decides which processes ``meshd capture node`` looks at, and which pod it serves next. Pure.

A pod can start any number of processes. So the node serves only one process of a pod at a time, and a pod that has
caused work waits longer each time.
"""

from __future__ import annotations

import math
from collections.abc import Container
from collections.abc import Set as AbstractSet
from enum import StrEnum, auto
from typing import Final

import attrs

from meshd.net.backoff import Backoff

NEW_PROCESS_AGE: Final = 3.0
"""For these seconds, a new process may still be the container runtime that is about to become a sidecar."""
FULL_SCAN_INTERVAL: Final = 5.0
"""Seconds between two scans of all processes."""
RETRY_BACKOFF: Final = Backoff(first=1.0, maximum=60.0)
"""Between two attempts for a pod, and between two checks of a process without a request."""
ATTEMPTS_TTL: Final = 5 * 60.0
"""Seconds for which the attempts of a pod without processes still count."""


@attrs.define
class ProcessSchedule:
    """Decides which processes to look at."""

    _processes: AbstractSet[str] = frozenset()
    _first_seen: dict[str, float] = attrs.field(factory=dict)
    """Only the new processes."""
    _last_ids: tuple[str, str] = ("", "")
    _next_full_scan: float = 0.0

    def needs_list(self, last_id: str, now: float) -> bool:
        """Whether the processes must be listed again. ``last_id`` is the kernel's newest ID, or "" if it is unknown.

        A process has its ID shortly before it is listed, so each new ID causes two lists.
        """
        earlier_ids, self._last_ids = self._last_ids, (self._last_ids[1], last_id)
        return not last_id or earlier_ids != (last_id, last_id) or now >= self._next_full_scan

    def update(self, processes: AbstractSet[str], now: float) -> None:
        """Note a list of all processes."""
        self._first_seen.update(dict.fromkeys(processes - self._processes, now))
        self._processes = processes

    def due(self, now: float) -> list[str]:
        """Return the processes that are new, or all of them from time to time."""
        recent = ((each, seen) for each, seen in self._first_seen.items() if now - seen < NEW_PROCESS_AGE)
        self._first_seen = {each: seen for each, seen in recent if each in self._processes}
        if now >= self._next_full_scan:
            self._next_full_scan = now + FULL_SCAN_INTERVAL
            return list(self._processes)
        return list(self._first_seen)


class Outcome(StrEnum):
    """The result of serving a process."""

    NO_REQUEST = auto()
    """The command line of a process is empty for a moment during its start, so the node looks again."""
    UNCHANGED = auto()
    """The pod already had its rules."""
    INSTALLED = auto()
    FAILED = auto()


@attrs.define
class _Attempts:
    count: int = 0
    next_at: float = -math.inf

    def add(self, now: float) -> None:
        self.count += 1
        self.next_at = now + RETRY_BACKOFF.after(self.count, 1)


@attrs.define
class _Pod:
    processes: dict[str, _Attempts] = attrs.field(factory=dict)
    attempts: _Attempts = attrs.field(factory=_Attempts)


@attrs.define
class PodSchedule:
    """Decides which process of which pod is served next."""

    _pods: dict[str, _Pod] = attrs.field(factory=dict)

    def add(self, pod: str, process: str) -> None:
        """Note a process that may have a request."""
        self._pods.setdefault(pod, _Pod()).processes.setdefault(process, _Attempts())

    def forget_others(self, processes: Container[str], now: float) -> None:
        """Forget the processes that have ended, and later their pods."""
        for uid, pod in list(self._pods.items()):
            pod.processes = {each: attempts for each, attempts in pod.processes.items() if each in processes}
            if not pod.processes and now > pod.attempts.next_at + ATTEMPTS_TTL:
                del self._pods[uid]

    def due(self, now: float) -> list[tuple[str, str]]:
        """Return each pod that can be served with one of its processes. The pod that has waited longest is the first."""
        due = []
        for uid, pod in sorted(self._pods.items(), key=lambda item: item[1].attempts.next_at):
            if pod.processes and now >= pod.attempts.next_at:
                next_at, process = min((attempts.next_at, each) for each, attempts in pod.processes.items())
                if now >= next_at:
                    due.append((uid, process))
        return due

    def finish(self, uid: str, process: str, outcome: Outcome, now: float) -> None:
        """Note the result for a process."""
        pod = self._pods.setdefault(uid, _Pod())
        attempts = pod.processes.setdefault(process, _Attempts())
        if outcome in {Outcome.INSTALLED, Outcome.UNCHANGED}:
            attempts.next_at = math.inf
        else:
            attempts.add(now)
        if outcome in {Outcome.INSTALLED, Outcome.FAILED}:
            pod.attempts.add(now)
        else:
            pod.attempts.next_at = now + RETRY_BACKOFF.first
