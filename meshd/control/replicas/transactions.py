"""One of several control planes that share their state through etcd, or through Secrets that behave like it.

``settle`` runs each function on the present state from etcd, and its result is valid only after etcd has accepted the
changes. If another control plane was faster, the function runs again on the new state. Code that only reads and
writes files therefore decides as if there were only one control plane. Functions that are waiting at the same time
are handled together.

Other changes of the directory, mainly by commands on this machine, are written to etcd a moment later.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Final, TypeVar, cast

import attrs
import outcome
import trio

from meshd.control.audit import AuditLog, certificate_expiry
from meshd.control.replicas.agreement import SharedStateUnavailable
from meshd.control.replicas.lock import FILE
from meshd.control.replicas.quotas import QuotaUsageSync
from meshd.control.replicas.receipts import acknowledge_replication, pending_receipts
from meshd.control.replicas.state import REPORTS_PREFIX
from meshd.control.replicas.sync import StateCopy
from meshd.disk import files
from meshd.errors import MeshdError
from meshd.net.clients.etcd import WatchBatch
from meshd.net.owners import Owner, report_bug, run_job
from meshd.units import SECONDS

log = logging.getLogger(__name__)


T = TypeVar("T")

CHECK_INTERVAL: Final = 0.25 * SECONDS
"""Time between two checks for changes by commands."""
FULL_CHECK_INTERVAL: Final = 5 * SECONDS
MAX_WRITE_ATTEMPTS: Final = 20
"""Attempts to write before another control plane does."""
DECISION_TIMEOUT: Final = 10 * SECONDS
"""The time for a decision. A proxy waits 15 seconds for its certificate, and then tries another control plane."""
RETRY_TIMEOUT: Final = 4 * SECONDS
"""The same time after a failed decision: enough for one server of etcd."""
BATCH_SIZE: Final = 32
"""The number of functions that are handled together. etcd accepts 100 files, and signing 32 certificates takes about 30
ms."""
RETRY_DELAY: Final = 1 * SECONDS
"""Time between two attempts to read the changes of others."""
LEASE_TTL: Final = 60 * SECONDS
"""After this time without a renewal, a control plane is no longer waited for (``control/ca/signing/rotation.py``)."""
SWEEP_INTERVAL: Final = 600 * SECONDS
LOG_RETENTION: Final = 7 * 86400 * SECONDS
"""How long lines of the audit log stay in etcd for control planes that are not running. Lines with certificates stay
until these expire."""
LOG_TIMEOUT: Final = 10 * SECONDS
LOG_TAIL_SIZE: Final = 1024 * 1024
"""The part of the audit log in bytes that is searched for repeated lines."""


@attrs.define(eq=False)
class _Transaction:
    act: Callable[[], object]
    lines: list[bytes] = attrs.field(factory=list)
    result: outcome.Value[object] | outcome.Error | None = None
    done: trio.Event = attrs.field(factory=trio.Event)


@attrs.define(eq=False)
class Replica:
    """An ``Agreement`` through etcd. The creator must start ``run`` when ``audit`` is open."""

    copy: StateCopy
    audit: AuditLog | None = None
    quota_sync: QuotaUsageSync | None = None
    """Receives the quota counters of other control planes, if this one counts."""
    problem: str = attrs.field(default="", init=False)
    """Why no decision is possible now, "" if it is."""
    _pending: list[_Transaction] = attrs.field(factory=list, init=False)
    _wake: trio.Event = attrs.field(factory=trio.Event, init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _missing: dict[str, float] = attrs.field(factory=dict, init=False)
    _revision: int = attrs.field(default=0, init=False)
    _saved_at: float = attrs.field(default=-FULL_CHECK_INTERVAL, init=False)
    _writing: Collection[str] = attrs.field(default=(), init=False)
    """The files that functions have changed, until etcd has responded."""
    _advanced: trio.Event = attrs.field(factory=trio.Event, init=False)

    async def settle(self, action: Callable[[], T], *, only_files: bool = False) -> T:  # noqa: ARG002
        transaction = _Transaction(action)
        self._pending.append(transaction)
        self._wake.set()
        try:
            await transaction.done.wait()
        finally:
            with contextlib.suppress(ValueError):
                self._pending.remove(transaction)
        assert transaction.result is not None
        return cast("T", transaction.result.unwrap())

    def is_settling(self, directory: str) -> bool:
        return any(name.startswith(f"{directory}/") for name in self._writing)

    async def wait_log(self) -> None:
        with trio.move_on_after(LOG_TIMEOUT):
            while self._revision < self.copy.store.written:
                await self._advanced.wait()
            return
        raise SharedStateUnavailable(
            f"{self.copy.store.place} does not respond, so the latest audit log lines of the other control planes are "
            "missing"
        )

    async def run(self) -> None:
        """Keep the directory and etcd equal, until cancelled."""
        try:
            # Each task handles the expected error: etcd does not respond.
            async with trio.open_nursery() as replica_nursery:
                replica_nursery.start_soon(run_job, self._decide)
                replica_nursery.start_soon(run_job, self._serve_commands)
                replica_nursery.start_soon(run_job, self._follow)
                replica_nursery.start_soon(run_job, self._keep_lease)
        finally:
            with contextlib.suppress(OSError):
                self.copy.remember(self._revision)

    # Decisions of this control plane.

    async def _decide(self) -> None:
        checked_at = trio.current_time()
        while True:
            with trio.move_on_after(CHECK_INTERVAL):
                await self._wake.wait()
            batch, self._pending = self._pending[:BATCH_SIZE], self._pending[BATCH_SIZE:]
            if not self._pending:
                self._wake = trio.Event()
            now = trio.current_time()
            if batch or self._missing or now - checked_at >= FULL_CHECK_INTERVAL or self.copy.folder.may_have_changed():
                checked_at = now
                await self._serve(batch)

    async def _serve_commands(self) -> None:
        """Write the log lines of waiting commands, and confirm their changes when all control planes have them."""
        written: set[Path] = set()
        while True:
            await trio.sleep(CHECK_INTERVAL)
            waiting = pending_receipts(self.copy.folder.state)
            written &= set(waiting)
            if waiting:
                with contextlib.suppress(SharedStateUnavailable, OSError):
                    lines = b"".join(files.read(path) or b"" for path in waiting if path not in written)
                    await self.settle(partial(self._append, [lines]))
                    written.update(waiting)
                    if not self._missing:
                        await self.wait_log()
                        acknowledge_replication(waiting)

    async def _serve(self, batch: list[_Transaction]) -> None:
        try:
            async with self._lock:
                with trio.fail_after(RETRY_TIMEOUT if self.problem else DECISION_TIMEOUT):
                    await self._commit_batch(batch)
        except Exception as error:  # noqa: BLE001 - the waiting requests need a result
            if not isinstance(error, MeshdError | OSError | trio.TooSlowError):
                report_bug(error, Owner.REQUEST, "shared state")
            reason = (
                f"{self.copy.store.place} did not respond in time" if isinstance(error, trio.TooSlowError) else error
            )
            problem = f"the shared state of the control planes cannot be read or written: {reason}"
            self._set_problem(problem)
            for transaction in batch:
                transaction.lines = []
                transaction.result = outcome.Error(SharedStateUnavailable(problem))
        else:
            self._set_problem("")
        for transaction in batch:
            if isinstance(transaction.result, outcome.Error) and self.audit is not None and transaction.lines:
                # Other control planes do not need the records of rejected requests, and unknown clients could cause
                # many of them.
                with contextlib.suppress(MeshdError):
                    self.audit.append(b"".join(transaction.lines))
            transaction.done.set()

    async def _commit_batch(self, batch: list[_Transaction]) -> None:
        """Run the waiting functions. Raise an error if it is unknown whether the results are valid."""
        copy = self.copy
        for _ in range(MAX_WRITE_ATTEMPTS):
            if await copy.catch_up() < self._revision:
                # etcd was restored, and the history may not contain all lost changes.
                await self._read_all()
            if not await self._push_local_changes():
                continue
            if not batch:
                return
            before = copy.folder.differences()
            lines = self._run_batch(batch)
            changes = {
                name: data
                for name, data in copy.folder.differences().items()
                if self._is_shared(name) and not (name in before and before[name] == data)
            }
            if not changes and not lines:
                return
            self._writing = changes
            try:
                done = await copy.store.write(changes, b"".join(lines), self._retention_end(lines))
            except BaseException:
                self._undo(changes)
                raise
            finally:
                self._writing = ()
            if done:
                copy.folder.mark_synced(changes)
                copy.remember()
                return
            self._undo(changes)
            copy.folder.take(await self._reread(changes))
        raise SharedStateUnavailable("other control planes keep changing the shared state")

    def _run_batch(self, batch: Iterable[_Transaction]) -> list[bytes]:
        """Run the functions. Return the lines for the audit logs of all control planes."""
        lines: list[bytes] = []
        for transaction in batch:
            with self._holding() as transaction.lines:
                transaction.result = outcome.capture(transaction.act)
            if isinstance(transaction.result, outcome.Value):
                lines += transaction.lines
        return lines

    def _holding(self) -> contextlib.AbstractContextManager[list[bytes]]:
        return self.audit.holding() if self.audit is not None else contextlib.nullcontext([])

    def _retention_end(self, lines: Iterable[bytes]) -> float:
        """Return until when the lines are needed."""
        later = self.copy.wall_clock() + LOG_RETENTION
        return max((certificate_expiry(line) or later for line in b"".join(lines).splitlines()), default=0.0)

    def _undo(self, changes: Mapping[str, bytes | None]) -> None:
        # Bans stay in force, and are written to etcd as soon as possible.
        self.copy.folder.restore(name for name, data in changes.items() if data is None or not name.startswith("bans/"))

    async def _reread(self, names: Iterable[str]) -> dict[str, bytes | None]:
        """Read some files again that others may have changed, because the history does not contain every change."""
        change_log = self.copy.store.change_log
        assert change_log is not None
        return await self.copy.store.read(names, change_log)

    async def _push_local_changes(self) -> bool:
        """Write the changes that were made outside ``settle``.

        Return False if another control plane has just changed the state.
        """
        folder, now = self.copy.folder, trio.current_time()
        files: dict[str, bytes | None] = {
            name: folder.known[name] for name in self.copy.store.old & folder.known.keys()
        }
        files |= {name: data for name, data in folder.differences().items() if self._is_shared(name)}
        gone = [name for name, data in files.items() if data is None]
        if gone and not (folder.state / FILE).exists():
            # If the whole directory is removed, this does not mean that the bans are lifted.
            log.error(
                "the state directory was emptied; the control plane restores the shared files",
                extra={"directory": str(folder.state)},
            )
            folder.restore(gone)
            if self.copy.mark is not None:
                self.copy.mark.write(folder.state)
            return True
        self._missing = {name: self._missing.get(name, now) for name in gone}
        # When a directory is being removed, its files may disappear before its mark.
        confirmed = {
            name: data
            for name, data in files.items()
            if data is not None or now - self._missing[name] >= CHECK_INTERVAL
        }
        if not confirmed:
            return True
        if await self.copy.store.write(confirmed, b"", 0.0):
            folder.mark_synced(confirmed)
            self._missing = {name: since for name, since in self._missing.items() if name not in confirmed}
            self.copy.remember()
            return True
        stored = await self._reread(name for name in confirmed if not name.startswith("bans/"))
        # No command runs again, so its change stays unless the other control plane has changed the same file.
        folder.take({name: data for name, data in stored.items() if data != folder.known.get(name)})
        return False

    def _is_shared(self, name: str) -> bool:
        """Whether to write a file to etcd. A report needs a lease, with which it expires."""
        return bool(self.copy.store.lease) or not name.startswith(REPORTS_PREFIX)

    def _set_problem(self, problem: str) -> None:
        if problem and not self.problem:
            log.error(
                "the control plane cannot issue certificates or tokens at the moment; everything else works",
                extra={"error": problem},
            )
        elif self.problem and not problem:
            log.info("the shared state can be read and written again")
        self.problem = problem

    # The changes of other control planes.

    async def _follow(self) -> None:
        client, prefix = self.copy.store.client, self.copy.store.prefix
        behind = True
        while True:
            try:
                if behind:
                    async with self._lock:
                        await self._read_all()
                    behind = False
                batch = await client.wait_events(prefix, self._revision)
                async with self._lock:
                    behind = not await self._apply_events(batch)
            except (MeshdError, OSError) as error:
                log.debug("the changes of other control planes cannot be read", extra={"error": str(error)})
                behind = True
                await trio.sleep(RETRY_DELAY)

    async def _read_all(self) -> None:
        """Read all missed changes. The watch then begins at this revision."""
        copy = self.copy
        latest = await copy.catch_up()
        before = copy.mark.heard if copy.mark is not None else 0
        # A restored etcd has no lines that this control plane does not know.
        fresh = await copy.store.read_log(before) if before <= latest else []
        if fresh and self.audit is not None:
            tail = self.audit.tail(LOG_TAIL_SIZE)
            self._append(line for _, text in fresh for line in text.splitlines(keepends=True) if line not in tail)
        await copy.refresh()
        # Write back the missing files immediately.
        await self._push_local_changes()
        if self.quota_sync is not None:
            await self.quota_sync.catch_up()
        self._advance(max([latest, *(revision for revision, _ in fresh)]))

    async def _apply_events(self, batch: WatchBatch) -> bool:
        """Handle the events of a watch. Return False if events were missed."""
        if batch.events is None:
            return False
        copy = self.copy
        if any(map(copy.store.is_step, batch.events)):
            await copy.catch_up()
        copy.folder.take(dict(filter(None, map(copy.store.take, batch.events))))
        self._append(map(copy.store.lines, batch.events))
        if self.quota_sync is not None:
            self.quota_sync.receive(batch.events)
        self._advance(batch.revision)
        return True

    def _append(self, lines: Iterable[bytes]) -> None:
        if self.audit is not None and (text := b"".join(lines)):
            self.audit.append(text)

    def _advance(self, revision: int) -> None:
        self._revision = revision
        if trio.current_time() - self._saved_at >= FULL_CHECK_INTERVAL:
            self._saved_at = trio.current_time()
            self.copy.remember(revision)
        self._advanced.set()
        self._advanced = trio.Event()

    # The lease that shows that this control plane is running.

    async def _keep_lease(self) -> None:
        store, swept = self.copy.store, -SWEEP_INTERVAL
        while True:
            with contextlib.suppress(MeshdError, OSError):
                if not store.lease or not await store.client.keep_alive(store.lease):
                    store.lease = await store.client.grant(LEASE_TTL)
                self.copy.folder.touch(self.copy.wall_clock())
                if trio.current_time() - swept >= SWEEP_INTERVAL:
                    await store.sweep(self.copy.wall_clock())
                    async with self._lock:
                        await self.copy.refresh()
                    swept = trio.current_time()
            await trio.sleep(LEASE_TTL / 4)
