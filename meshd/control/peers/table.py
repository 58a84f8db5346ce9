"""The other control planes of a mesh, and which of them are lost.

Each control plane renews a record in a place that all of them use (a ``Roster``). The record of a control plane that
stops on purpose says so. Any other record without renewals belongs to a lost control plane. That record stays until
the control plane returns, a new one takes its place, an operator removes it, or a day has passed.

Each control plane measures the time without renewals on its own clock, so the clocks of the machines may differ.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol

import attrs
import trio

from meshd.errors import ConfigError, MeshdError
from meshd.net.owners import run_job_in
from meshd.protocol.messages.proxy import read
from meshd.units import SECONDS

log = logging.getLogger(__name__)

RENEW_INTERVAL: Final = 3 * SECONDS
LOSS_TIMEOUT: Final = 12 * SECONDS
"""A control plane is lost after this time without a renewal. systemd restarts a crashed one sooner."""
ROSTER_TIMEOUT: Final = 15 * SECONDS
"""The time for one round of requests. It includes the change to another member of etcd."""
LEAVE_TIMEOUT: Final = 2 * SECONDS
RECORD_TTL: Final = 86400 * SECONDS
"""A record without renewals is removed after this time, as a silent proxy is."""


@attrs.frozen
class Peer:
    """A control plane."""

    name: str
    """``HOSTNAME:PORT``. A restart does not change it."""
    address: str = ""
    """The address of its API for other control planes."""
    roots: tuple[str, ...] = ()
    """The IDs of the roots that it trusts."""
    stopped: bool = False
    """Whether it was stopped on purpose."""
    console: str = ""
    """The address at which its console listens; "" if it has none."""


@attrs.frozen
class Record:
    """A control plane in a roster."""

    peer: Peer
    heartbeat: str
    """A text that changes while the control plane runs; "" if the roster knows that it does not run."""


class Roster(Protocol):
    """The place with the records. All methods raise ``MeshdError`` or ``OSError`` if it cannot be used."""

    async def read(self) -> Sequence[Record]:
        """Return all valid records."""
        ...

    async def renew(self, peer: Peer) -> None:
        """Write the record of this control plane, with a new heartbeat."""
        ...

    async def remove(self, name: str) -> None:
        """Remove a record, if it exists."""
        ...

    def close(self) -> None:
        """Close idle connections."""
        ...


def parse_peer(data: bytes) -> Peer | None:
    """Return the control plane in a record; None if the record is damaged. Its owner then writes it again."""
    try:
        return read(Peer, data, lenient=True)
    except ConfigError:
        return None


@attrs.frozen
class _Observation:
    record: Record
    last_seen: float
    """trio's clock: when its heartbeat last changed, or when it was first read."""
    confirmed: bool = False
    """Whether its heartbeat has changed since the start of this control plane."""
    lost: bool = False


@attrs.define(eq=False)
class Peers:
    """Follows the other control planes while ``run`` runs."""

    roster: Roster
    local: Callable[[], Peer]
    problem: str = attrs.field(default="", init=False)
    """Why the roster cannot be used. The last known states then stay."""
    _observations: dict[str, _Observation] = attrs.field(factory=dict, init=False)
    _is_new: bool | None = attrs.field(default=None, init=False)
    """Whether this control plane can still take the place of another one; None before the first read."""
    _readable_since: float = attrs.field(default=0.0, init=False)
    _scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)

    @property
    def running(self) -> tuple[Peer, ...]:
        """The other control planes that seem to run."""
        records = (each.record for each in self._observations.values() if not each.lost)
        return tuple(each.peer for each in records if each.heartbeat and not each.peer.stopped)

    @property
    def is_read(self) -> bool:
        """Whether the first attempt to read the roster has ended."""
        return self._is_new is not None or bool(self.problem)

    @property
    def confirmed(self) -> tuple[Peer, ...]:
        """The running control planes that have renewed their records since the start of this one."""
        return tuple(each for each in self.running if self._observations[each.name].confirmed)

    @property
    def lost(self) -> tuple[Peer, ...]:
        """The control planes that have crashed, hang, or cannot reach the roster."""
        return tuple(each.record.peer for each in self._observations.values() if each.lost)

    async def run(self) -> None:
        """Renew the record of this control plane and read the others, until cancelled or until ``leave``."""
        await run_job_in(self._scope, self._follow, self.roster)

    async def _follow(self, roster: Roster) -> None:
        while True:
            try:
                with trio.fail_after(ROSTER_TIMEOUT):
                    await self._exchange(roster)
            except (MeshdError, OSError, trio.TooSlowError) as error:
                problem = str(error) or f"no response within {ROSTER_TIMEOUT:g} s"
                if not self.problem:
                    log.warning("the list of control planes cannot be used", extra={"error": problem})
                self.problem = problem
            else:
                self.problem = ""
            await trio.sleep(RENEW_INTERVAL)

    async def leave(self) -> None:
        """Tell the others that this control plane stops on purpose. Never fails."""
        self._scope.cancel()
        with trio.move_on_after(LEAVE_TIMEOUT), suppress(MeshdError, OSError):
            await self.roster.renew(attrs.evolve(self.local(), stopped=True))

    async def forget(self, name: str) -> tuple[str, ...]:
        """Remove the lost control planes with this name or hostname, and return their names. Raises as ``Roster``."""
        names = tuple(each.name for each in self.lost if name in (each.name, each.name.rpartition(":")[0]))
        for each in names:
            await self._remove(each)
        return names

    async def _exchange(self, roster: Roster) -> None:
        started, local_peer = trio.current_time(), self.local()
        records = await roster.read()
        is_listed = any(each.peer.name == local_peer.name for each in records)
        await roster.renew(local_peer)
        now = trio.current_time()
        if self._is_new is None:
            self._is_new = not is_listed
        if self.problem or now - started > RENEW_INTERVAL:
            # The others may not have been able to renew their records either.
            self._readable_since = now
        before = self._observations
        self._observations = {
            each.peer.name: self._observe(each, before.get(each.peer.name), started)
            for each in sorted(records, key=lambda each: each.peer.name)
            if each.peer.name != local_peer.name
        }
        await self._remove_old(now)
        for name, each in self._observations.items():
            if each.lost != (name in before and before[name].lost):
                text = "another control plane is lost" if each.lost else "another control plane is no longer lost"
                log.log(logging.WARNING if each.lost else logging.INFO, text, extra={"control": name})

    def _observe(self, record: Record, before: _Observation | None, now: float) -> _Observation:
        if before is None:
            return _Observation(record, now)
        if record.heartbeat not in ("", before.record.heartbeat):
            return _Observation(record, now, confirmed=True)
        overdue = before.lost or now - max(before.last_seen, self._readable_since) >= LOSS_TIMEOUT
        return attrs.evolve(before, record=record, lost=overdue and not record.peer.stopped)

    async def _remove_old(self, now: float) -> None:
        for name in [name for name, each in self._observations.items() if now - each.last_seen > RECORD_TTL]:
            await self._remove(name)
        if not self._is_new:
            return
        # A new container has a new name. It replaces a stopped control plane rather than a lost one.
        unconfirmed = [each for each in self._observations.values() if not each.confirmed]
        replaced = [each for each in unconfirmed if each.record.peer.stopped]
        replaced += [each for each in unconfirmed if each.lost]
        if replaced:
            await self._remove(replaced[0].record.peer.name)
        self._is_new = bool(unconfirmed) and not replaced

    async def _remove(self, name: str) -> None:
        await self.roster.remove(name)
        self._observations.pop(name, None)
