"""Converts between the paths of a directory store's files and their names in the history, in backups and in messages. Pure.

Commands write below ``applied``. With ``--applied``, that is a directory outside the store, which commands then never
write to. The names stay the same, so a backup of both directories is one ordinary store.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import attrs

APPLIED_PREFIX: Final = "applied"
"""The first part of the names of applied resources' texts. In a directory store it is a directory."""
_STORE_PREFIX: Final = "mesh/"
_NEEDS_STORE_PREFIX: Final = re.compile(f"(?:{_STORE_PREFIX})*{APPLIED_PREFIX}(?:/|$)")
"""A store that was copied from another mesh has a directory ``applied`` of its own. Its files need other names."""


@attrs.frozen
class Layout:
    """The values of ``--store`` and ``--applied``."""

    root: Path
    separate: Path | None = None
    """An absolute path."""

    @property
    def applied(self) -> Path:
        """The directory that commands write to."""
        return self.separate or self.root / APPLIED_PREFIX

    @property
    def directories(self) -> tuple[Path, ...]:
        """Those that a control plane reads."""
        return (self.root,) if self.separate is None else (self.root, self.separate)

    def name_of(self, file: str) -> str:
        """The name of a file. That of another source stays as it is."""
        name = file.removeprefix(f"{self.root}/")
        if self.separate is None:
            return name
        if file == str(self.separate) or file.startswith(f"{self.separate}/"):
            return APPLIED_PREFIX + file.removeprefix(str(self.separate))
        return _STORE_PREFIX + name if _NEEDS_STORE_PREFIX.match(name) else name

    def path_of(self, name: str) -> Path:
        """The inverse of ``name_of``."""
        if self.is_separate(name):
            return self.applied / name.partition("/")[2]
        if self.separate is not None and _NEEDS_STORE_PREFIX.match(name):
            return self.root / name.removeprefix(_STORE_PREFIX)
        return self.root / name

    def directory_of(self, name: str) -> Path:
        """The one of ``directories`` that has a file."""
        return self.applied if self.is_separate(name) else self.root

    def is_separate(self, name: str) -> bool:
        """Whether a file is in the directory of ``--applied``."""
        return self.separate is not None and name.partition("/")[0] == APPLIED_PREFIX

    def is_writable(self, name: str) -> bool:
        """Whether commands may change a file."""
        return self.separate is None or self.is_separate(name)
