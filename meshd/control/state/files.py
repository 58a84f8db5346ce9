"""Reads files of the state directory. An unreadable file is never taken for a missing one.

``table.py`` says for each file what its reader does about the error.
"""

from __future__ import annotations

import fnmatch
import hashlib
import logging
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Generic, TypeVar

import attrs

from meshd.disk import files
from meshd.errors import MeshdError, describe_os_error
from meshd.protocol.snapshot.codec import read_json
from meshd.text import json_object

log = logging.getLogger(__name__)

T = TypeVar("T")


class UnreadableState(OSError):
    """A file or directory exists, but its content is unknown."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__()
        self.path = path
        self.strerror = f"{path} is unreadable: {reason}"

    def __str__(self) -> str:
        return str(self.strerror)


class CorruptState(UnreadableState):
    """The file was read, but cannot be parsed. Another attempt has the same result."""


def source_file(directory: Path, source: str) -> Path:
    """Return the file for a source, whose name may be a URL."""
    return directory / f"{hashlib.sha256(source.encode()).hexdigest()[:16]}.json"


def read_state(path: Path, parse: Callable[[bytes], T], limit: int = files.MAX_FILE_SIZE) -> T | None:
    """Read and parse a file. Return None only if it does not exist.

    Raises:
        UnreadableState: it cannot be read, is larger than ``limit``, or ``parse`` rejects it.
    """
    try:
        data = files.read(path, limit=limit)
        if data is None:
            _confirm_missing(path)
            return None
    except OSError as error:
        raise UnreadableState(path, error.strerror or str(error)) from error
    try:
        return parse(data)
    except (MeshdError, ValueError, RecursionError) as error:
        reason = f"its content is corrupt ({error})" if data else "it is empty"
        raise CorruptState(path, reason) from error


def parse_object(data: bytes) -> dict[str, object]:
    """Parse a record without a check of its fields. Raises ValueError."""
    value = json_object(data)
    if not value:
        raise ValueError("expected a JSON object with fields")
    return value


def load_state(path: Path, kind: type[T], limit: int = files.MAX_FILE_SIZE, *, lenient: bool = True) -> T | None:
    """Read a value that ``save_json`` has written. Returns and raises as ``read_state``."""
    return read_state(path, partial(read_json, kind=kind, lenient=lenient), limit)


def load_or_set_aside(path: Path, kind: type[T], limit: int = files.MAX_FILE_SIZE, *, lenient: bool = True) -> T | None:
    """Read a value that the control plane can learn again. An unreadable file is renamed, and is then missing."""
    try:
        return load_state(path, kind, limit, lenient=lenient)
    except UnreadableState as error:
        set_aside(error)
        return None


def set_aside(error: UnreadableState) -> None:
    """Make room for a new file. ``meshd check`` reports the old one until an operator removes it."""
    try:
        new_path = files.set_aside(error.path)
    except OSError as rename_error:
        log.warning("%s; it cannot be set aside: %s", error, describe_os_error(rename_error))
    else:
        log.warning("%s; it was set aside as %s", error, new_path.name)


def list_state(directory: Path, pattern: str = "*") -> list[Path]:
    """Return the matching files in order. A missing directory is empty. As in a shell, ``*`` skips hidden files.

    Raises:
        UnreadableState: the directory cannot be listed. ``Path.glob`` would return nothing.
    """
    return [directory / name for name in sorted(list_names(directory, pattern))]


def list_names(directory: Path, pattern: str = "*") -> list[str]:
    """The same without paths and order, which is faster for thousands of files."""
    try:
        names = _list_directory(directory)
    except OSError as error:
        raise UnreadableState(directory, error.strerror or str(error)) from error
    if not pattern.startswith("."):
        names = [name for name in names if not name.startswith(".")]
    return fnmatch.filter(names, pattern)


def _list_directory(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)  # noqa: PTH208 - most names need no path
    except FileNotFoundError:
        _confirm_missing(directory)
        return []


def _confirm_missing(path: Path) -> None:
    """Raise OSError if a path only looks missing, as a link to an unmounted disk does."""
    for each in (path, path.parent):
        if each.is_symlink() and not each.exists():
            raise OSError(f"the target of the link, {each.readlink()}, is missing")
    if path.parent.is_file():
        raise OSError(f"{path.parent} is not a directory")


@attrs.define(eq=False)
class StateDirectory(Generic[T]):
    """The files of one type in a directory. A file that becomes unreadable keeps its last value."""

    path: Path
    pattern: str
    read: Callable[[Path], T | None]
    """Returns and raises as ``read_state``."""
    values: dict[Path, T] = attrs.field(factory=dict, init=False)
    errors: dict[Path, UnreadableState] = attrs.field(factory=dict, init=False)
    """Those of the last ``refresh``."""
    _stamps: dict[Path, tuple[int, ...]] = attrs.field(factory=dict, init=False)

    def refresh(self) -> None:
        """Read the files that have changed, or were unreadable."""
        before, self.errors = self.errors, {}
        try:
            paths = list_state(self.path, self.pattern)
        except UnreadableState as error:
            self.errors[self.path] = error
        else:
            self._read_files(paths)
        for path in self.errors.keys() - before.keys():
            log.warning("%s; what was read before stays in use", self.errors[path])

    def check_complete(self) -> None:
        """Raise UnreadableState unless the last ``refresh`` has read everything."""
        for error in self.errors.values():
            raise error

    def note_written(self, path: Path, value: T) -> None:
        """Remember a value that this process has saved, because the next read may fail."""
        self.values[path] = value
        self._stamps.pop(path, None)

    def _read_files(self, paths: list[Path]) -> None:
        values, stamps = {}, {}
        for path in paths:
            stamp = files.stamp(path)
            value = self.values.get(path)
            try:
                if not stamp or stamp != self._stamps.get(path):
                    value = self.read(path)
                stamps[path] = stamp
            except UnreadableState as error:
                self.errors[path] = error
            if value is not None:
                values[path] = value
        self.values, self._stamps = values, stamps
