"""Finds the unreadable files of a state directory, for ``meshd check``, backups and copies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import attrs

from meshd.control.health.lines import report
from meshd.control.state.files import UnreadableState, list_state, read_state
from meshd.control.state.table import KEPT_FILES, STATE_FILES, Parse, StateFile, Unreadable, find_state_file
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.protocol.messages.health import CONTROL, ERROR, WARNING, Line

EFFECTS: Final = {
    Unreadable.STOP: "the control plane cannot start again",
    Unreadable.WAIT: "after a start, the control plane publishes no configuration",
    Unreadable.SKIP: "whatever needs it is refused or postponed",
}


def repair_hint(state_file: StateFile | None) -> str:
    """Return what an operator can do about an unreadable file. None stands for a directory."""
    hint = "correct its permissions or its disk, or restore it from a backup"
    if state_file is not None and state_file.loss:
        hint += f"; if you remove it instead, {state_file.loss}"
    return hint


@contextmanager
def explain_unreadable(state: Path) -> Iterator[None]:
    """Turn an error that an unreadable file has caused into a ConfigError with the fix."""
    try:
        yield
    except UnreadableState as error:
        raise _with_hint(state, error) from error
    except ConfigError as error:
        if isinstance(error.__cause__, UnreadableState):
            raise _with_hint(state, error.__cause__) from error
        raise


def _with_hint(state: Path, error: UnreadableState) -> ConfigError:
    state_file = find_state_file(str(error.path.relative_to(state)))
    return ConfigError(f"{error}; {repair_hint(state_file)}")


@attrs.define(eq=False)
class StateCheck:
    """Reads the files of one state directory. All methods block."""

    state: Path
    _valid: dict[Path, int] = attrs.field(factory=dict, init=False)
    """The hash of each content that was parsed. Most files are the same at the next check."""

    def lines(self) -> list[Line]:
        """Return the lines for ``meshd check``."""
        problems: dict[StateFile, list[str]] = {}
        for state_file, error in self.find_unreadable(KEPT_FILES):
            problems.setdefault(state_file, []).append(str(error))
        lines: list[Line] = []
        for state_file, details in problems.items():
            text = f"a state file is unreadable, so {EFFECTS[state_file.unreadable]}"
            lines += report(CONTROL, ERROR, text, details, repair_hint(state_file))
        text = "unreadable state files were set aside; the control plane gets their content again where it can"
        lines += report(CONTROL, WARNING, text, map(str, self._set_aside()), "check the disk, then remove these files")
        return lines

    def find_unreadable(self, state_files: Iterable[StateFile]) -> list[tuple[StateFile, UnreadableState]]:
        """Return one error for each unreadable file or directory of these rows."""
        found: dict[Path, tuple[StateFile, UnreadableState]] = {}
        seen: set[Path] = set()
        for state_file in state_files:
            for error in self._read_files(state_file, seen):
                found.setdefault(error.path, (state_file, error))
        self._valid = {path: value for path, value in self._valid.items() if path in seen}
        return list(found.values())

    def _read_files(self, state_file: StateFile, seen: set[Path]) -> Iterator[UnreadableState]:
        pattern = self.state / state_file.pattern
        try:
            paths = list_state(pattern.parent, pattern.name)
        except UnreadableState as error:
            yield error
            return
        for path in paths:
            if path in seen:
                continue
            seen.add(path)
            try:
                if state_file.parse is None:
                    _read_first_byte(path)
                else:
                    read_state(path, partial(self._parse, path, state_file.parse), state_file.limit)
            except UnreadableState as error:
                yield error

    def _parse(self, path: Path, parse: Parse, data: bytes) -> None:
        if self._valid.get(path) != hash(data):
            parse(data)
            self._valid[path] = hash(data)

    def _set_aside(self) -> Iterator[Path]:
        for directory in sorted({(self.state / each.pattern).parent for each in STATE_FILES}):
            with suppress(UnreadableState):
                yield from list_state(directory, files.SET_ASIDE_PATTERN)


def _read_first_byte(path: Path) -> None:
    """A log can have gigabytes."""
    try:
        with path.open("rb") as file:
            file.read(1)
    except OSError as error:
        is_removed = isinstance(error, FileNotFoundError) and not path.is_symlink()
        if not is_removed:
            raise UnreadableState(path, error.strerror or str(error)) from error
