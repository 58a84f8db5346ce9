"""Runs the changes and faults of one seed, ends the faults, and then demands that all changes arrive."""

from __future__ import annotations

import errno
import logging
import os
import shutil
import tempfile
import traceback
from collections.abc import Sequence
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents import offline
from meshd.control.replicas.lock import LOCK
from meshd.disk import files
from meshd.internals.scheduler import seeded_scheduler
from meshd.testing.machines import wires_of
from tests.robustness.changes.mesh import PROXIES, ObservedMesh, extra_roots, holds_within, write_etcd
from tests.robustness.changes.repository import FOREIGN_TEXTS, Repository
from tests.robustness.changes.stores import SharedDirectory, SharedEtcd

STEPS = 14
PAUSES = (0, 0.05, 0.3, 1, 1, 4, 4, 12)
RECOVERY_TIME = 90
"""Seconds in which all changes must arrive after the last fault."""
SAVE_TIME = 6
"""Seconds in which a control plane has read and saved a directory."""
COMMON_EVENTS = ("change",) * 5 + ("ban",) * 2 + ("restart", "restart", "restart_proxy", "partition", "state_errors")


def start_process(control) -> None:
    # After a failed start, a real process exits, and the kernel releases its lock.
    (control.state / LOCK).unlink(missing_ok=True)
    control.start()


class Run:
    """Has a method for each of its ``events``."""

    events: tuple[str, ...]

    def __init__(self, mesh: ObservedMesh, rng: Random, monkeypatch) -> None:
        self.mesh, self.rng, self.monkeypatch = mesh, rng, monkeypatch
        self.repository = Repository(rng, extra_roots())

    async def run(self, events: Sequence[str]) -> None:
        mesh = self.mesh
        await self.start()
        for event in events or self.rng.choices(self.events, k=STEPS):
            mesh.note(event)
            with trio.fail_after(3 * RECOVERY_TIME):
                await getattr(self, event)()
            await trio.sleep(self.rng.choice(PAUSES))
            if mesh.violations:
                return
        await self.settle()

    async def start(self) -> None:
        mesh = self.mesh
        mesh.intend(self.repository.commits[-1])
        with trio.fail_after(RECOVERY_TIME):
            await self.start_controls(self.repository.files(self.repository.commits[-1]))
        await trio.sleep(SAVE_TIME)
        for name in PROXIES:
            await mesh.add_proxy(name, certificate_ttl=self.rng.choice((0, 0, 600)))

    async def settle(self) -> None:
        await self.heal()
        await holds_within(RECOVERY_TIME, lambda: not self.mesh.lagging())
        self.mesh.violations += self.mesh.lagging()

    async def heal(self) -> None:
        self.mesh.note("all faults end")
        for control in self.mesh.controls:
            if not control.running:
                start_process(control)

    def usable_controls(self) -> list:
        return [each for each in self.mesh.controls if each._published()]

    async def choose_usable(self):
        """Operators repair the mesh if no control plane accepts their command."""
        if not self.usable_controls():
            await self.heal()
            assert await holds_within(RECOVERY_TIME, self.usable_controls), [
                each.failure for each in self.mesh.controls
            ]
        return self.rng.choice(self.usable_controls())

    async def ban(self) -> None:
        await self.mesh.toggle_ban(await self.choose_usable(), f"account-{self.rng.randrange(2)}")

    async def stop(self):
        control = self.rng.choice(self.mesh.controls)
        self.mesh.note(f"{control.name} stops")
        await self.rng.choice((control.kill, control.stop))()
        return control

    async def restart(self) -> None:
        control = await self.stop()
        await trio.sleep(self.rng.choice(PAUSES))
        start_process(control)

    async def restart_proxy(self) -> None:
        proxy = self.rng.choice(self.mesh.proxies)
        await proxy.kill()
        await self.rng.choice((self.change, self.ban, self.stop))()
        proxy.start()

    async def partition(self) -> None:
        """Let the connections between the proxies and one control plane deliver their data late, or never."""
        wires = wires_of(self.mesh.machines.network, self.rng.choice(self.mesh.controls).ip)
        for wire in wires:
            wire.stall()
        await self.change()
        await trio.sleep(self.rng.choice(PAUSES))
        for wire in wires:
            self.rng.choice((wire.resume, wire.cut))()

    async def state_errors(self) -> None:
        """Let some reads of the state directories fail, also during a start."""
        read, directories = files.read, tuple(f"{each.state}/" for each in self.mesh.controls)

        def read_or_fail(path, **options):
            if str(path).startswith(directories) and self.rng.random() < 0.05:
                self.mesh.note(f"{path} cannot be read")
                raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
            return read(path, **options)

        with self.monkeypatch.context() as patch:
            patch.setattr(files, "read", read_or_fail)
            await self.restart()
            await trio.sleep(3)


class EtcdRun(Run):
    events = (*COMMON_EVENTS, "cut", "cut", "cut", "stop", "heal", "lose_disk", "lose_etcd", "restore")

    async def start_controls(self, texts) -> None:
        mesh = self.mesh
        self.etcd = SharedEtcd(mesh.directory, self.rng, self.monkeypatch)
        await write_etcd(await mesh.control("a", **self.etcd.settings("a")), texts)
        await mesh.control("b", **self.etcd.settings("b"))
        self._backup = self.etcd.export()

    def usable_controls(self) -> list:
        connected = [each for each in super().usable_controls() if each.name not in self.etcd.cut]
        return [each for each in connected if not each.components.api.gate.problem]

    async def change(self) -> None:
        control = await self.choose_usable()
        commit = self.repository.next_commit()
        self.mesh.intend(commit)
        await write_etcd(control, self.repository.files(commit))

    async def cut(self) -> None:
        self.etcd.cut = set(self.rng.choice(("a", "b", "a", "b", "ab")))
        self.mesh.note(f"without etcd: {sorted(self.etcd.cut)}")

    async def heal(self) -> None:
        self.etcd.cut = set()
        await super().heal()

    async def lose_disk(self) -> None:
        control = await self.stop()
        shutil.rmtree(control.state, ignore_errors=True)
        start_process(control)

    async def lose_etcd(self) -> None:
        """Follow the manual: the replicas write the state back, and the operator loads the configuration."""
        await self.heal()
        await holds_within(RECOVERY_TIME, lambda: len(self.usable_controls()) == 2)
        await trio.sleep(SAVE_TIME)
        keys = self.etcd.export()
        self.etcd.data.set_back((1, {}))
        await trio.sleep(SAVE_TIME * 2)
        await self.rng.choice((self.restart, self.lose_disk))()
        await trio.sleep(SAVE_TIME)
        await self.restart()
        self.etcd.load(keys)

    async def restore(self) -> None:
        first = self.repository.commits[0]
        self.repository.commits.append(first)
        self.mesh.intend(first)
        self.etcd.load(self._backup)


class DirectoryRun(Run):
    events = (*COMMON_EVENTS, "change_and_restart", "stop", "heal", "typo", "unmount", "store_errors")
    events += ("bind_mount", "foreign_file", "long_downtime")

    async def start_controls(self, texts) -> None:
        mesh = self.mesh
        self.directory = SharedDirectory(mesh.directory, self.rng, self.monkeypatch, mesh.clocks)
        mesh.is_atomic = self.directory.is_atomic
        await self.directory.deploy(texts, "swap")
        for name in "ab":
            await mesh.control(name, **self.directory.settings(name))

    async def change(self) -> None:
        await self._deploy(self.repository.next_commit())

    async def _deploy(self, commit) -> None:
        self.mesh.intend(commit)
        writer = self.directory.choose_writer()
        self.mesh.note(f"{writer} begins: {[(each.name, each.file, each.typo[1]) for each in commit.policies]}")
        await self.directory.deploy(self.repository.files(commit), writer)
        self.mesh.note(f"{writer} ends")

    async def change_and_restart(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.change)
            await self.restart()

    async def typo(self) -> None:
        # Only a version that a control plane has read can stay in force.
        await self.settle()
        await trio.sleep(SAVE_TIME)
        await self._deploy(self.repository.with_typo())
        await trio.sleep(self.rng.choice(PAUSES))
        await self.restart()
        await trio.sleep(SAVE_TIME)
        await self.change()

    async def unmount(self) -> None:
        with self.directory.unmounted():
            await trio.sleep(self.rng.choice(PAUSES))
            await self.restart()
            await trio.sleep(SAVE_TIME)

    async def bind_mount(self) -> None:
        async with self.directory.deleted_below_mount():
            await trio.sleep(SAVE_TIME + self.rng.choice(PAUSES))

    async def foreign_file(self) -> None:
        """Another tool's file arrives with a deletion, and even has the name of the deleted policy."""
        name = self.repository.commits[-1].policies[0].name
        self.directory.extra_files["values.yaml"] = self.rng.choice(FOREIGN_TEXTS).replace("NAME", name).encode()
        await self._deploy(self.repository.without_first_policy())

    async def long_downtime(self) -> None:
        """A replica misses a deletion, and starts with its old record when another team's file has an error."""
        await self.settle()
        await trio.sleep(SAVE_TIME)
        stopped, other = self.rng.sample(self.mesh.controls, 2)
        await stopped.stop()
        record, old_record = stopped.state / "last-good", self.mesh.directory / "old-record"
        shutil.copytree(record, old_record)
        await self._deploy(self.repository.without_first_policy())
        await holds_within(RECOVERY_TIME, lambda: not self.mesh.lagging())
        self.directory.extra_files["other-team.yaml"] = b"kind: [\n"
        await self._deploy(self.repository.commits[-1])
        await trio.sleep(SAVE_TIME)
        await other.stop()
        # The replicas share their state directory.
        shutil.rmtree(record)
        old_record.rename(record)
        start_process(stopped)
        await trio.sleep(SAVE_TIME * 4)
        del self.directory.extra_files["other-team.yaml"]
        await self._deploy(self.repository.commits[-1])

    async def settle(self) -> None:
        """Without writers and errors, each control plane must have what a fresh start would read."""
        await super().settle()
        fresh = offline.load([self.directory.path])
        assert not fresh.errors

        def content(documents) -> set:
            return {(document.key, document.origin.file, repr(document.resource)) for document in documents}

        def stuck() -> list[str]:
            names = []
            for control in self.usable_controls():
                pipeline = control.program.pipeline
                if pipeline._store_errors() or content(pipeline._merger.in_force("files")) != content(fresh.documents):
                    names.append(control.name)
            return names

        await holds_within(RECOVERY_TIME, lambda: not stuck())
        self.mesh.violations += [f"no progress: {name} differs from a fresh start" for name in stuck()]

    async def store_errors(self) -> None:
        self.directory.error_rate = self.rng.choice((0.02, 0.3, 1))
        await self.change_and_restart()
        await trio.sleep(self.rng.choice(PAUSES))
        self.directory.error_rate = 0


class EventLog(logging.Handler):
    def __init__(self, mesh: ObservedMesh) -> None:
        super().__init__()
        self._mesh = mesh

    def emit(self, record) -> None:
        details = [str(getattr(record, name)) for name in ("control", "error") if hasattr(record, name)]
        if " warning MD" not in record.getMessage():
            self._mesh.note(" ".join(("    log:", record.getMessage(), *details)))


def simulate(seed: int, events: Sequence[str] = ()) -> ObservedMesh:
    """Run a seed, with etcd if it is even. ``events`` replace the random sequence. The result has the violations."""
    make_run = DirectoryRun if seed % 2 else EtcdRun
    logger = logging.getLogger("meshd")

    async def main(directory: Path, monkeypatch) -> ObservedMesh:
        try:
            async with trio.open_nursery() as nursery:
                mesh = ObservedMesh(nursery, directory)
                monkeypatch.setattr(logger, "handlers", [EventLog(mesh)])
                await make_run(mesh, Random(seed), monkeypatch).run(events)
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            mesh.note("".join(traceback.format_exception(group)))
            mesh.violations.append(f"crash: {group.exceptions!r:.300}")
        return mesh

    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch, seeded_scheduler(seed):
        # No machine loses power here, and the flushes would take most of the time.
        patch.setattr(os, "fsync", lambda _descriptor: None)
        return trio.run(main, Path(directory).resolve(), patch, clock=MockClock(autojump_threshold=0))
