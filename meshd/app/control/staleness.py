"""Tells the gate for polls which versions of the store and the state are in force."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import attrs

from meshd.app.control.startup import Startup
from meshd.app.control.state import OpenState
from meshd.control.ca.authority import Authority
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.features import FeatureParts
from meshd.control.staleness.copies import Copy
from meshd.control.staleness.stamps import hash_version
from meshd.control.staleness.version_file import STATE_VERSIONS, VersionFile
from meshd.control.state.files import UnreadableState
from meshd.errors import ConfigError
from meshd.net.writes import STATE_WRITES

if TYPE_CHECKING:
    from meshd.control.replicas.transactions import Replica


def open_copies(
    startup: Startup,
    state: OpenState,
    authority: Authority,
    rotation: RootRotation,
    store: Copy,
    *,
    features: Sequence[FeatureParts],
) -> tuple[Copy, Copy]:
    """Return the copy of the store, and that of the state."""
    copy = _open_copy(_StateInForce(authority, rotation, features, store, state.replica))
    copy.record_version()
    startup.add_jobs(store.run, copy.run)
    return store, copy


def _open_copy(state: _StateInForce) -> Copy:
    make_copy = partial(Copy, state.version, state.catch_up, state.problem, state.store.wall_clock)
    if state.replica is None:
        return make_copy()
    folder = state.replica.copy.folder
    saved = VersionFile(folder.state / STATE_VERSIONS)
    saved.load()

    def save() -> None:
        # A ban that the disk has rejected would be missing after a restart.
        if not folder.unwritten_bans():
            STATE_WRITES.submit(STATE_VERSIONS, saved.save)

    return make_copy(saved.seen, save)


@attrs.define(eq=False)
class _StateInForce:
    """The bans, roots and decisions of features that proxies get. It has the functions of a ``Copy``.

    Even without a replica they are a copy: another control plane may have read the same directory more recently.
    """

    authority: Authority
    rotation: RootRotation
    features: Sequence[FeatureParts]
    store: Copy
    replica: Replica | None
    _version: str = ""

    def version(self) -> str:
        if self.replica is None:
            return hash_version(self.authority.bundle_version)
        mark = self.replica.copy.mark
        # A ban is in force before the store has accepted it.
        bans = sorted(ban.key for ban in self.authority.bans.all)
        before, self._version = self._version, hash_version((mark and mark.id, bans))
        if before not in ("", self._version):
            # The files have this version, but their readers look only every few seconds.
            self._read_files()
        return self._version

    async def catch_up(self) -> None:
        if self.replica is not None:
            await self.replica.settle(lambda: None)
            # If etcd has lost its data, the state there comes from the first replica that wrote its own copy back.
            await self.store.catch_up()
            if problem := self.store.problem():
                raise ConfigError(problem)
        self._read_files()

    def problem(self) -> str:
        try:
            self.authority.check_complete()
        except UnreadableState as error:
            return str(error)
        return "" if self.replica is None else self.replica.problem

    def _read_files(self) -> None:
        self.rotation.refresh(steps=False)
        for feature in self.features:
            feature.read_state()
