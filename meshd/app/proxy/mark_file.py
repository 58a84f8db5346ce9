"""Keeps the mark of ``meshd intercept`` on the developer's machine, so that browsers and scripts outlast a restart."""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from meshd.disk import files
from meshd.disk.locks import open_locked
from meshd.errors import DirectoryError, StartError, describe_os_error

_MARK_SIZE: Final = 16
_CONTENT: Final = re.compile(rb"[0-9a-f]{%d}" % (2 * _MARK_SIZE))


class Mark(NamedTuple):
    """The mark of one run."""

    value: str
    problem: str = ""
    """Why it lasts only for this run."""


def create_mark() -> str:
    """A new random mark."""
    return secrets.token_hex(_MARK_SIZE)


@contextmanager
def hold_mark(path: Path, *, renew: bool) -> Iterator[Mark]:
    """Use the mark in a file, or a new one that is saved there. Two runs with one mark would have one node name.

    Raises:
        StartError: ``renew`` is set, but the old mark would stay in use.
    """
    with ExitStack() as lock:
        try:
            files.ensure_directory(path.parent)
            descriptor = open_locked(path)
            if descriptor is None:
                mark = Mark(create_mark(), "another `meshd intercept` of this service runs on this machine")
            else:
                lock.callback(os.close, descriptor)
                mark = Mark(_load_mark(descriptor, renew=renew))
        except OSError as error:
            mark = Mark(create_mark(), f"{path} cannot be written: {describe_os_error(error)}")
        except DirectoryError as error:
            mark = Mark(create_mark(), str(error))
        if renew and mark.problem:
            raise StartError(f"--new-mark cannot replace the mark, because {mark.problem}")
        yield mark


def _load_mark(descriptor: int, *, renew: bool) -> str:
    saved = os.read(descriptor, 2 * _MARK_SIZE)
    if _CONTENT.fullmatch(saved) and not renew:
        return saved.decode()
    mark = create_mark()
    # A new file would not have the lock.
    os.pwrite(descriptor, mark.encode(), 0)
    os.fsync(descriptor)
    return mark
