"""The surroundings of a program, without sockets and threads."""

from __future__ import annotations

import time
from random import Random

from meshd.app.process.runtime import ProcessDependencies
from meshd.control.sources.files import inline
from meshd.net.memory import MemoryNetwork
from meshd.net.timers import Timers


def memory_dependencies(**fields):
    return ProcessDependencies(MemoryNetwork(), Timers(), Random(1), time.time, work=inline, **fields)
