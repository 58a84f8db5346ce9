"""The last changes of the shared state, by which a control plane finds out which changes it has missed. Pure.

One key in etcd contains the last changes. Each control plane remembers the last change that it has read. If the key
does not contain this change, etcd was replaced or restored from an older backup.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import read_json

MAX_STEPS: Final = 100
MAX_NAMES_PER_STEP: Final = 60
"""The highest number of file names in one step. After a larger step, control planes read all files."""


@attrs.frozen
class Step:
    """One change."""

    number: int = 0
    id: str = ""
    names: tuple[str, ...] | None = None
    """The changed files; None: too many to list."""

    @classmethod
    def after(cls, before: Step, identifier: str, names: Iterable[str]) -> Step:
        """Return the next step."""
        ordered = tuple(sorted(names))
        return cls(before.number + 1, identifier, ordered if len(ordered) <= MAX_NAMES_PER_STEP else None)


@attrs.frozen
class ChangeLog:
    """The last steps, the newest last. There is always at least one."""

    mesh: str
    """A random ID that distinguishes meshes in the same etcd."""
    folder: str
    """The prefix of the files. Writing a complete state creates a new one."""
    steps: tuple[Step, ...]

    @property
    def newest(self) -> Step:
        """The latest step."""
        return self.steps[-1]

    def with_step(self, step: Step) -> ChangeLog:
        """Return the history with another step."""
        return attrs.evolve(self, steps=(*self.steps, step)[-MAX_STEPS:])

    def has(self, last: Step) -> bool:
        """Whether this history contains a step, as far as it is known. If not, etcd has lost data."""
        stored = next((step for step in self.steps if step.number == last.number), None)
        return last.number <= self.newest.number and (stored is None or stored.id == last.id)

    def since(self, last: Step) -> frozenset[str] | None:
        """Return the files that have changed since a step; None: any file may have changed."""
        later = [step for step in self.steps if step.number > last.number]
        if last.number < self.steps[0].number or any(step.names is None for step in later):
            return None
        return frozenset(name for step in later for name in step.names or ())

    def to_bytes(self) -> bytes:
        """Return the history as it is stored."""
        return json.dumps(attrs.asdict(self), separators=(",", ":")).encode()


def parse_change_log(text: bytes) -> ChangeLog:
    """Parse a stored history.

    Raises:
        ConfigError: a newer release has written it.
    """
    try:
        change_log = read_json(text, ChangeLog)
    except ConfigError as error:
        raise ConfigError("a newer release has written the shared state: upgrade this control plane") from error
    if not change_log.steps:
        raise ConfigError("the shared state has no history: restore it from a backup")
    return change_log
