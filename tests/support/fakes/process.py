"""The surroundings of a program, without sockets and threads."""

from __future__ import annotations

import time
from random import Random

import attrs

from meshd.app.process.runtime import ProcessDependencies
from meshd.control.sources.files import inline
from meshd.net.memory import MemoryNetwork
from meshd.net.timers import Timers


def memory_dependencies(network=None, timers=None, **fields):
    return ProcessDependencies(
        network or MemoryNetwork(), timers or Timers(), Random(1), time.time, work=inline, **fields
    )


@attrs.define
class ManualClock:
    """A wall clock that moves only when a test changes ``now``."""

    now: float = 1_800_000_000.0

    def __call__(self) -> float:
        return self.now
