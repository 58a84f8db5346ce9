"""The state of each Rollout, in a file of the state that the control planes share."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final

import attrs

from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.control.autosave import save_json
from meshd.control.state.files import StateDirectory, load_state
from meshd.disk import files
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.record import Record, from_record, to_record

DIRECTORY: Final = "rollouts"


def _load(path: Path) -> Progress | None:
    record = load_state(path, Record)
    return None if record is None else from_record(record)


@attrs.define(eq=False)
class ProgressFiles:
    """One file for each service."""

    directory: Path
    _files: StateDirectory[Progress] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._files = StateDirectory(self.directory, "*.json", _load)

    def load(self) -> None:
        """Read all files before the first configuration. Raises UnreadableState."""
        self._files.refresh()
        self._files.check_complete()

    def read_all(self) -> dict[ServiceKey, Progress]:
        """Return the states by the host and the namespace of their services. An unreadable file keeps its last state."""
        self._files.refresh()
        return {(each.host, each.namespace): each for each in self._files.values.values()}

    def read(self, key: ServiceKey) -> Progress:
        """Return the state on which a change is based. Raises UnreadableState, so that the change is not written."""
        return _load(self._path(key)) or Progress(*key)

    def write(self, progress: Progress) -> None:
        """Raises OSError."""
        files.make_directory(self.directory)
        path = self._path((progress.host, progress.namespace))
        save_json(path, Record, to_record(progress))
        self._files.note_written(path, progress)

    def remove(self, key: ServiceKey) -> None:
        """Raises OSError."""
        files.remove(self._path(key))

    def _path(self, key: ServiceKey) -> Path:
        """A host can be too long for the name of a file."""
        return self.directory / f"{hashlib.sha256('/'.join(key).encode()).hexdigest()[:24]}.json"
