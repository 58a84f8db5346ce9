"""Connects the gate for polls with the store and the state of a control plane."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import attrs

from meshd.app.control.components import Components
from meshd.app.control.pipeline import ConfigPipeline
from meshd.control.releases.rollouts import Rollouts
from meshd.control.staleness.copies import Copy
from meshd.control.staleness.gate import StaleGate
from meshd.control.staleness.stamps import hash_version
from meshd.control.staleness.version_file import STATE_VERSIONS, VersionFile
from meshd.control.state.files import UnreadableState
from meshd.errors import ConfigError
from meshd.net.writes import STATE_WRITES

if TYPE_CHECKING:
    from meshd.control.replicas.transactions import Replica


def open_gate(
    components: Components, pipeline: ConfigPipeline, rollouts: Rollouts, replica: Replica | None
) -> StaleGate:
    """Put a gate before the polls. ``replica`` is None unless the state is in etcd or in Secrets."""
    api, store = components.api, pipeline.store_copy
    state = _StateInForce(components, rollouts, store, replica)
    gate = api.gate = StaleGate(
        store,
        _open_copy(state),
        bundle_version=lambda: components.authority.bundle_version,
        end_polls=api.polling.end_polls,
        has_saved_roots=components.domains.has_saved_roots,
        has_stale_registry=pipeline.has_stale_source,
    )
    if api.mesh is not None:
        gate.has_current_peer = api.mesh.exchange.has_current_peer
        api.mesh.exchange.is_current = lambda: not gate.problem
    gate.state.record_version()
    return gate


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
    """The bans, roots and Rollouts that proxies get. It has the functions of a ``Copy``.

    Even without a replica they are a copy: another control plane may have read the same directory more recently.
    """

    components: Components
    rollouts: Rollouts
    store: Copy
    replica: Replica | None
    _version: str = ""

    def version(self) -> str:
        authority = self.components.authority
        if self.replica is None:
            return hash_version(authority.bundle_version)
        mark = self.replica.copy.mark
        # A ban is in force before the store has accepted it.
        bans = sorted(ban.key for ban in authority.bans.all)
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
            self.components.authority.check_complete()
        except UnreadableState as error:
            return str(error)
        return "" if self.replica is None else self.replica.problem

    def _read_files(self) -> None:
        self.components.rotation.refresh(steps=False)
        self.rollouts.refresh()
