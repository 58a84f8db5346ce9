"""Packs are in a file, or in memory if there is no room."""

from __future__ import annotations

import errno
import os
import random
import zlib
from pathlib import Path

import pytest

from meshd.agent import spool
from meshd.agent.spool import Spool
from meshd.errors import ConfigError


def content(number: int) -> bytes:
    return random.Random(number).randbytes(1000)


def test_the_file_has_no_name_and_does_not_grow_with_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spool, "MAX_UNUSED_SIZE", 2000)
    held = Spool(tmp_path)
    stays, first = (held.packs[held.add(zlib.compress(content(number)))] for number in (0, 1))
    for number in range(2, 50):
        held.keep((stays.digest, held.add(zlib.compress(content(number)))))
        assert held._file.size < 8000
    assert not list(tmp_path.iterdir())
    assert len(held.packs) == 2
    assert (stays.read(), first.read()) == (content(0), content(1)), "an old configuration can still read its packs"
    assert not stays._compressed


@pytest.mark.parametrize("problem", ["no directory", "missing", "full"])
def test_packs_stay_in_memory_without_a_disk(problem: str, tmp_path: Path, monkeypatch, caplog) -> None:
    def full(*_arguments: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    if problem == "full":
        monkeypatch.setattr(os, "pwrite", full)
    held = Spool({"no directory": None, "missing": tmp_path / "missing", "full": tmp_path}[problem])
    for number in range(3):
        assert held.packs[held.add(zlib.compress(content(number)))].read() == content(number)
    assert caplog.text.count("stay in memory") == (problem != "no directory")


def test_a_damaged_pack_is_missing_until_it_arrives_again(tmp_path: Path) -> None:
    held = Spool(tmp_path)
    pack = held.packs[held.add(zlib.compress(content(0)))]
    os.pwrite(held._file.descriptor, b"damage", 500)
    with pytest.raises(ConfigError, match="cannot be read from the disk"):
        pack.read()
    assert held.missing([pack.digest, ""]) == [pack.digest]
    held.add(zlib.compress(content(0)))
    assert pack.read() == content(0)


def test_all_packs_together_have_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spool, "MAX_TOTAL_SIZE", 1500)
    held = Spool(None)
    held.add(zlib.compress(content(0)))
    with pytest.raises(ConfigError, match="more than 1500 bytes"):
        held.add(zlib.compress(content(1)))
