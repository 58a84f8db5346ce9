"""A program's hash is read once, and again when the file is another."""

from __future__ import annotations

import hashlib
import os
import time
from pathlib import Path

import pytest

from meshd.certs.workload_api import attestation
from meshd.certs.workload_api.attestation import Programs


def test_a_hash_is_remembered_until_the_file_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [time.time() + 60]
    read = []
    known, file = Programs(lambda: now[0]), tmp_path / "web"

    def sha256() -> object:
        read.append(1)
        return hashlib.new("sha256")

    monkeypatch.setattr(attestation.hashlib, "sha256", sha256)
    file.write_bytes(b"one")
    one = hashlib.new("sha256", b"one").hexdigest()
    assert [known.hash_of(file), known.hash_of(file), len(read)] == [one, one, 1]
    # Another file, made with care to look the same.
    when = file.stat()
    file.write_bytes(b"two")
    os.utime(file, ns=(when.st_atime_ns, when.st_mtime_ns))
    assert known.hash_of(file) == hashlib.new("sha256", b"two").hexdigest()


def test_what_has_changed_just_now_is_read_again(tmp_path: Path) -> None:
    known, file = Programs(time.time), tmp_path / "web"
    file.write_bytes(b"one")
    assert known.hash_of(file)
    assert not known._known


def test_what_cannot_be_read_has_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    known, file = Programs(time.time), tmp_path / "web"
    assert known.hash_of(file) is None
    file.write_bytes(b"large")
    monkeypatch.setattr(attestation, "MAX_PROGRAM", 4)
    assert known.hash_of(file) is None
