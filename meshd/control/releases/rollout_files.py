"""The state of each Rollout, in a file of the state that the control planes share."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final

import attrs

from meshd.certs import files
from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.control.autosave import load_json, save_json
from meshd.control.releases.progress import Progress

DIRECTORY: Final = "rollouts"
UNREADABLE: Final = "the state of a Rollout cannot be read, so its stable version is unknown"


@attrs.define(eq=False)
class ProgressFiles:
    """One file for each service."""

    directory: Path
    _read: dict[Path, tuple[tuple[int, int], Progress | None]] = attrs.field(factory=dict, init=False)
    """The content of each file, with its time and inode."""

    def read_all(self) -> dict[ServiceKey, Progress]:
        """Return the states by the host and the namespace of their services. Raises OSError."""
        before, present = self._read, {}
        for path in self.directory.glob("*.json"):
            try:
                stat = path.stat()
            except FileNotFoundError:
                continue
            stamp = (stat.st_mtime_ns, stat.st_ino)
            is_known = path in before and before[path][0] == stamp
            present[path] = before[path] if is_known else (stamp, load_json(path, Progress, warning=UNREADABLE))
        self._read = present
        return {(each.host, each.namespace): each for _, each in present.values() if each is not None}

    def read(self, key: ServiceKey) -> Progress:
        return load_json(self._path(key), Progress) or Progress(*key)

    def write(self, progress: Progress) -> None:
        """Raises OSError."""
        files.make_directory(self.directory)
        path = self._path((progress.host, progress.namespace))
        save_json(path, Progress, progress)
        self._read.pop(path, None)

    def remove(self, key: ServiceKey) -> None:
        """Raises OSError."""
        files.remove(self._path(key))

    def _path(self, key: ServiceKey) -> Path:
        """A host can be too long for the name of a file."""
        return self.directory / f"{hashlib.sha256('/'.join(key).encode()).hexdigest()[:24]}.json"
