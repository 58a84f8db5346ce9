"""Keeps the claims of each Docker machine in a file that all control planes share. ``claims.py`` has the rules."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.control.autosave import save_json
from meshd.control.sources.sidecars.claims import Claim, removed_services, updated_claims, valid_claims
from meshd.control.state.files import StateDirectory, load_state
from meshd.disk import files
from meshd.protocol.messages.docker import REPORT_INTERVAL, ContainerService

PREFIX: Final = "machine-"


@attrs.define(eq=False)
class ClaimFiles:
    """The creator calls ``load``, and then ``run``."""

    directory: Path
    wall_clock: Callable[[], float]
    on_valid: Callable[[tuple[Claim, ...]], None]
    on_removed: Callable[[frozenset[str]], None]
    """Both get each new result of their function in ``claims.py``."""
    _files: StateDirectory[tuple[Claim, ...]] = attrs.field(init=False)
    _valid: tuple[Claim, ...] = attrs.field(default=(), init=False)
    _removed: frozenset[str] = attrs.field(factory=frozenset, init=False)

    def __attrs_post_init__(self) -> None:
        self._files = StateDirectory(self.directory, f"{PREFIX}*", _read_claims)

    def load(self) -> None:
        """Read all files before the first configuration. Raises UnreadableState."""
        self.refresh()
        self._files.check_complete()

    def refresh(self) -> None:
        """Read the changed files. An unreadable one keeps its last claims."""
        self._files.refresh()
        claims = [claim for each in self._files.values.values() for claim in each]
        if (valid := valid_claims(claims, self.wall_clock())) != self._valid:
            self._valid = valid
            self.on_valid(valid)
        if (removed := removed_services(claims)) != self._removed:
            self._removed = removed
            self.on_removed(removed)

    async def run(self) -> None:
        """Follow the time and the other control planes, until cancelled."""
        while True:
            await trio.sleep(REPORT_INTERVAL)
            self.refresh()

    def changed_claims(self, machine: str, services: Sequence[ContainerService]) -> tuple[Claim, ...] | None:
        """The claims of a machine after its report; None if its file has them."""
        own = self._path(machine)
        others = (claim for path, each in self._files.values.items() if path != own for claim in each)
        before = self._files.values.get(own, ())
        after = updated_claims(before, services, others, self.wall_clock())
        return None if after == before else after

    def save(self, machine: str, claims: tuple[Claim, ...]) -> None:
        """Write the file of a machine.

        Raises:
            DirectoryError, OSError: it cannot be written, or an unreadable file may have claims to the same hosts.
        """
        self._files.refresh()
        self._files.check_complete()
        files.ensure_directory(self.directory)
        save_json(self._path(machine), tuple[Claim, ...], claims)
        self._files.note_written(self._path(machine), claims)

    def _path(self, machine: str) -> Path:
        return self.directory / f"{PREFIX}{hashlib.sha256(machine.encode()).hexdigest()}"


def _read_claims(path: Path) -> tuple[Claim, ...] | None:
    return load_state(path, tuple[Claim, ...])
