"""The system calls with which real programs change a directory. Each writer yields the changed path after each call."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import attrs

Calls = Iterator[Path]
OLD_TIME = 1_700_000_000
"""Copies keep the time of their original."""


@attrs.frozen
class Deployment:
    """One change of the store, which is a link to a directory."""

    store: Path
    old: dict[str, bytes]
    new: dict[str, bytes]
    rng: Random
    wall_clock: Callable[[], float]

    def git(self) -> Calls:
        lock = self.store / ".git/index.lock"
        yield from self._write(lock, b"")
        os.utime(lock, (self.wall_clock(),) * 2)
        yield from self._delete(self.store, self.old.keys() - self.new.keys())
        for name in self._changed():
            yield from self._delete(self.store, self.old.keys() & {name})
            yield from self._write(self.store / name, self.new[name])
        lock.unlink()
        yield lock

    def rsync(self) -> Calls:
        yield from self._delete(self.store, self.old.keys() - self.new.keys())
        for name in self._changed():
            path = self.store / name
            temporary = path.with_name(f".{path.name}.Xk3f9a")
            yield from self._copy(temporary, self.new[name])
            temporary.rename(path)
            yield path

    def overwrite(self) -> Calls:
        """As scp and many editors."""
        for name in self._changed():
            yield from self._write(self.store / name, self.new[name])
        yield from self._delete(self.store, self.old.keys() - self.new.keys())

    def recreate(self) -> Calls:
        """As `rm -r store/* && cp -a new/* store`."""
        yield from self._delete(self.store, self.old)
        for name in self.rng.sample(sorted(self.new), len(self.new)):
            yield from self._copy(self.store / name, self.new[name])

    def swap(self) -> Calls:
        """As git-sync, which deletes the old directory at once."""
        before = self.store.resolve()
        release, link = self.store.with_name(f"release-{self.rng.getrandbits(48)}"), self.store.with_name("link")
        for name, text in self.new.items():
            # No reader sees this directory yet.
            list(self._copy(release / name, text))
        link.symlink_to(release.name)
        yield link
        link.rename(self.store)
        yield self.store
        yield from self._delete(before, self.old)

    def _changed(self) -> list[str]:
        return [name for name, text in self.new.items() if text != self.old.get(name)]

    def _delete(self, root: Path, names) -> Calls:
        for name in sorted(names):
            path = root / name
            path.unlink()
            yield path
            while (path := path.parent) != root and not any(path.iterdir()):
                path.rmdir()
                yield path

    def _write(self, path: Path, text: bytes) -> Calls:
        if not path.parent.exists():
            path.parent.mkdir(parents=True)
            yield path.parent
        # The first part is most often valid YAML if it ends with a line.
        lines = text.splitlines(keepends=True)
        cut = self.rng.randint(0, len(lines))
        with path.open("wb", buffering=0) as file:
            yield path
            for part in (lines[:cut], lines[cut:]):
                file.write(b"".join(part))
                yield path

    def _copy(self, path: Path, text: bytes) -> Calls:
        yield from self._write(path, text)
        os.utime(path, (OLD_TIME, OLD_TIME))
        yield path
