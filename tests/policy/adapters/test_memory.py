"""Adapters that eat the proxy's memory."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from meshd.policy.adapters.loader import CHECK_INTERVAL, AdapterFile, Source
from meshd.policy.adapters.memory import CALLS_PER_SAMPLE, MAX_MEMORY_GROWTH, MemoryUsage
from meshd.policy.adapters.watchdog import Watchdog
from meshd.units import MIB

SIMPLE = "def adapter(request):\n    return None\n"


class Process:
    def __init__(self) -> None:
        self.has = 100 * MIB
        self.exceeded = 0
        self.usage = MemoryUsage(lambda: self.has, self.tell)

    def tell(self) -> None:
        self.exceeded += 1

    def calls(self, number: int, during: int, between: int = 0, code: str = "code") -> None:
        """``during`` and ``between``: by how much the process grows."""
        for _ in range(number):
            self.usage.begin(code)
            self.has += during
            self.usage.end()
            self.has += between


def test_one_that_eats_is_told_of() -> None:
    process = Process()
    process.calls(4 * MAX_MEMORY_GROWTH // MIB // CALLS_PER_SAMPLE, during=CALLS_PER_SAMPLE * MIB // 4)
    assert process.exceeded == 0
    process.calls(4 * CALLS_PER_SAMPLE, during=MIB)
    assert process.exceeded


def test_what_others_take_is_not_blamed_on_it() -> None:
    process = Process()
    process.calls(CALLS_PER_SAMPLE * 20, during=MIB // 10, between=MIB)
    assert process.has > 2 * MAX_MEMORY_GROWTH
    assert process.exceeded == 0


def test_a_new_file_begins_anew() -> None:
    process = Process()
    process.calls(CALLS_PER_SAMPLE * 3, during=MIB)
    process.calls(CALLS_PER_SAMPLE * 3, during=MIB, code="newer")
    assert process.exceeded == 0


def test_nothing_is_known_of_memory_elsewhere() -> None:
    usage = MemoryUsage(lambda: 0, lambda: pytest.fail("told"))
    for _ in range(CALLS_PER_SAMPLE * 2):
        usage.begin("code")
        usage.end()


def test_it_is_asked_again_when_its_file_changes(tmp_path: Path) -> None:
    file = tmp_path / "rule.py"
    file.write_text(SIMPLE)
    source = Source(AdapterFile(str(tmp_path), "rule.py", "adapter", {}), Watchdog(), on_stall=lambda: None)
    assert source.current_code(0.0) is not None
    source.disable("it eats")
    assert source.current_code(10 * CHECK_INTERVAL) is None
    assert source.file.problem == "it eats"
    file.write_text(SIMPLE + "# mended\n")
    assert source.current_code(20 * CHECK_INTERVAL) is not None
    assert source.file.problem == ""


def test_of_several_versions_one_is_kept(tmp_path: Path) -> None:
    def kept() -> list[str]:
        return [name for name in sys.modules if name.startswith("meshd_adapter_")]

    before = len(kept())
    file = tmp_path / "rule.py"
    source = Source(AdapterFile(str(tmp_path), "rule.py", "adapter", {}), Watchdog(), on_stall=lambda: None)
    for version, text in enumerate((SIMPLE, "broken(", SIMPLE, SIMPLE)):
        file.write_text(text)
        os.utime(file, (version, version))
        assert source.current_code(10.0 * (version + 1)) is not None
    assert len(kept()) == before + 1
