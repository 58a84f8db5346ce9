"""What a running program takes of the machine, and that it gives it back."""

from __future__ import annotations

import time
from pathlib import Path

import attrs
import pytest

from tests.support.system.programs import PATIENCE, Program

KIB = 1024
MIB = 1024 * KIB
HEAP = 8 * MIB
"""What memory may differ by when nothing has grown: a heap has its moods."""

needs_proc = pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="/proc tells what a process takes")


def descriptors(program: Program) -> int:
    return len(list(Path(f"/proc/{program.process.pid}/fd").iterdir()))


def resident(program: Program) -> int:
    """Bytes."""
    return int(Path(f"/proc/{program.process.pid}/statm").read_text().split()[1]) * 4 * KIB


@attrs.frozen
class Footprint:
    """Of one moment."""

    program: Program
    descriptors: int
    resident: int

    @classmethod
    def of(cls, program: Program) -> Footprint:
        return cls(program, descriptors(program), resident(program))

    def wait_back(self, *, spare: int = 0) -> None:
        """Until the program has no more open than then, but for ``spare``; its memory is compared as well."""
        deadline = time.monotonic() + PATIENCE
        while descriptors(self.program) > self.descriptors + spare:
            assert time.monotonic() < deadline, f"{descriptors(self.program)} open, {self.descriptors} before"
            time.sleep(0.05)
        grown = resident(self.program) - self.resident
        assert grown < HEAP, f"{grown / MIB:.1f} MiB more than before"
