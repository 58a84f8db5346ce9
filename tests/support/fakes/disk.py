"""A full disk, and what would survive a power failure."""

from __future__ import annotations

import errno
import os
from collections import Counter
from pathlib import Path


def record_flushes(monkeypatch):
    """A list that gets the content of each flushed file, and the visible names of each flushed directory."""
    flushed = []

    def fsync(descriptor):
        path = Path(f"/proc/self/fd/{descriptor}")
        flushed.append({each.name for each in path.glob("[!.]*")} if path.is_dir() else path.read_bytes())

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr("meshd.disk.files.sync_file_system", lambda _: flushed.append("all"))
    return flushed


def record_listings(monkeypatch):
    """A counter of how often directories are listed, by the last part of their paths."""
    listed = Counter()

    def counting(real):
        def list_and_count(path="."):
            # ``record_flushes`` lists directories by their descriptors.
            if not isinstance(path, int) and not os.fspath(path).startswith("/proc/"):
                listed[Path(path).name] += 1
            return real(path)

        return list_and_count

    for name in ("listdir", "scandir"):
        monkeypatch.setattr(os, name, counting(getattr(os, name)))
    return listed


def record_descriptors(monkeypatch):
    """A set that has each descriptor from ``os.open`` until ``os.close``."""
    descriptors, real_open, real_close = set(), os.open, os.close

    def open_and_record(*arguments, **options):
        descriptor = real_open(*arguments, **options)
        descriptors.add(descriptor)
        return descriptor

    def close(descriptor):
        descriptors.discard(descriptor)
        real_close(descriptor)

    monkeypatch.setattr(os, "open", open_and_record)
    monkeypatch.setattr(os, "close", close)
    return descriptors


def disk_full(*_, **__):
    raise OSError(errno.ENOSPC, "No space left on device")
