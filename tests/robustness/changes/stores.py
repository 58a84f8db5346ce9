"""An etcd and a directory that two control planes share, with their changes and their faults."""

from __future__ import annotations

import errno
import io
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace

import attrs
import trio

from meshd.control.sources.files import RESCAN_INTERVAL, PollingWatcher
from meshd.net.clients.liveness import PROBE_INTERVAL, PROBE_TIMEOUT
from tests.robustness.changes.writers import Deployment
from tests.support.fakes.etcd import FakeClient, FakeEtcd

WRITERS = ("git", "git", "rsync", "overwrite", "recreate", "swap")
MAX_WRITE_TIME = 2.5
"""Seconds. A reader cannot tell a writer that pauses for longer from one that has finished, unless it is Git."""
MAX_GIT_TIME = 20.0


@attrs.define(eq=False)
class Link(FakeClient):
    """The client of one control plane. A cut link drops packets, so requests fail only after their timeout."""

    store: SharedEtcd = attrs.field(kw_only=True)
    control: str = attrs.field(kw_only=True)

    async def _ask(self) -> None:
        await trio.sleep(self.store.rng.choice(self.store.latencies))
        if self.control in self.store.cut:
            await trio.sleep(PROBE_TIMEOUT)
        self.cut = self.control in self.store.cut
        await super()._ask()

    async def wait_events(self, prefix, revision):
        while True:
            with trio.move_on_after(PROBE_INTERVAL):
                return await super().wait_events(prefix, revision)
            await self._ask()

    wait_change = wait_events


class SharedEtcd:
    is_atomic = True

    def __init__(self, directory: Path, rng: Random, monkeypatch) -> None:
        self.rng, self.data = rng, FakeEtcd()
        self.cut: set[str] = set()
        self.latencies = rng.choice(((0.0,), (0.001, 0.001, 0.05, 0.3)))
        self._key = directory / "state.key"
        self._key.write_text("A" * 43 + "=")
        monkeypatch.setattr("meshd.app.control.store_url.EtcdClient", self._connect)

    def settings(self, control: str) -> dict:
        """The port tells the links apart."""
        return {"store": Path(f"etcd://127.0.0.1:{ord(control)}"), "state_key": self._key}

    def _connect(self, services, *_) -> Link:
        port = int(services[0].name.rpartition(":")[2])
        return Link(self.data, store=self, control=chr(port))

    def export(self) -> dict[str, bytes]:
        """Return the keys of the configuration, without the shared state."""
        items = self.data.items.items()
        return {key: item.value for key, item in items if key.startswith(("meshd/head", "meshd/texts/"))}

    def load(self, keys: dict[str, bytes]) -> None:
        self.data.revision += 1
        for key, value in keys.items():
            self.data.put(key, value)
        self.data.tell()


class Notifier:
    """Reports changed paths a moment later, as watchfiles does, whether or not their writer has finished."""

    gathers = True

    def __init__(self) -> None:
        self._paths: set[str] = set()
        self._event = trio.Event()

    def report(self, path: Path) -> None:
        self._paths.add(str(path))
        self._event.set()

    async def wait_change(self):
        await self._event.wait()
        await trio.sleep(0.01)
        paths, self._paths, self._event = self._paths, set(), trio.Event()
        return paths

    def close(self) -> None:
        pass


class SharedDirectory:
    """Before each system call of a scan, the running writer may make some of its own, and the call may fail."""

    def __init__(self, directory: Path, rng: Random, monkeypatch, wall_clock) -> None:
        self.rng, self._wall_clock = rng, wall_clock
        self.path, self.state = directory / "disk/store", directory / "state"
        self.error_rate = 0.0
        self.is_atomic = rng.random() < 0.2
        self._files: dict[str, bytes] = {}
        self._calls = iter(())
        self._is_writing = self._is_deleted = False
        self.extra_files: dict[str, bytes] = {}
        """Those of other teams and tools. They arrive with the next deployment."""
        self._overtake_rate = 0.0
        self._notifiers: list[Notifier] = []
        self._disk = str(self.path.parent)
        self.path.with_name("first").mkdir(parents=True)
        self.path.symlink_to("first")
        monkeypatch.setattr("meshd.app.control.stores.make_watcher", self._make_watcher)
        for module, name in ((os, "stat"), (os, "lstat"), (io, "open")):
            monkeypatch.setattr(module, name, partial(self._call, getattr(module, name)))
        monkeypatch.setattr(os, "scandir", partial(self._scandir, os.scandir))

    def settings(self, _control: str) -> dict:
        return {"store": self.path, "state": self.state}

    def choose_writer(self) -> str:
        return "swap" if self.is_atomic else self.rng.choice(WRITERS)

    async def deploy(self, files: dict[str, bytes], writer: str) -> None:
        files = files | self.extra_files
        self._calls = getattr(Deployment(self.path, self._files, files, self.rng, self._wall_clock), writer)()
        self._files = files
        # With a high rate, the writer finishes during the first scan, and never pauses.
        self._overtake_rate = self.rng.choice((0, 0, 0.02, 0.1))
        limit = MAX_GIT_TIME if writer == "git" else MAX_WRITE_TIME
        deadline = trio.current_time() + limit
        pauses = self.rng.choice(((0, 0.002), (0, 0.02, 0.2), (0, 0, 0, 0.02, limit / 3)))
        if self._overtake_rate and (writer == "swap" or self.rng.random() < 0.5):
            # The writer then begins in the middle of a scan.
            await trio.sleep(RESCAN_INTERVAL)
        while self._step():  # noqa: ASYNC110 - the pauses are part of the scenario
            await trio.sleep_until(min(deadline, trio.current_time() + self.rng.choice(pauses)))

    @contextmanager
    def unmounted(self):
        """Let an empty directory or nothing take the place of the store."""
        real = self.path.parent / self.path.readlink()
        leaves_directory = self.rng.random() < 0.7
        hidden = real.rename(real.with_name("hidden"))
        if leaves_directory:
            real.mkdir()
        yield
        hidden.rename(real)

    @asynccontextmanager
    async def deleted_below_mount(self):
        """A bind mount still shows a directory that Git has deleted: it is empty, and has no links."""
        files = self._files
        self._calls = Deployment(self.path, files, {}, self.rng, self._wall_clock).recreate()
        while self._step():  # noqa: ASYNC110 - the pauses are part of the scenario
            await trio.sleep(0.02)
        self._is_deleted = True
        yield
        # This is the new mount.
        self._files = {}
        await self.deploy(files, "swap")
        self._is_deleted = False

    def _make_watcher(self, _paths):
        if self.rng.random() < 0.3:
            return PollingWatcher()
        self._notifiers.append(Notifier())
        return self._notifiers[-1]

    def _step(self) -> bool:
        self._is_writing = True
        path = next(self._calls, None)
        self._is_writing = False
        for notifier in self._notifiers if path else ():
            notifier.report(path)
        return path is not None

    def _is_scan(self, path) -> bool:
        return not self._is_writing and str(path).startswith(self._disk)

    def _call(self, function, path, *arguments, **options):
        if self._is_scan(path):
            if self.rng.random() < self._overtake_rate:
                for _ in range(self.rng.choice((1, 1, 2, 10))):
                    self._step()
            if self.rng.random() < self.error_rate:
                raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
        result = function(path, *arguments, **options)
        if self._is_deleted and isinstance(result, os.stat_result) and str(path) == str(self.path):
            return os.stat_result((*result[:3], 0, *result[4:]))
        return result

    def _scandir(self, scandir, path):
        if not self._is_scan(path):
            return scandir(path)
        with self._call(scandir, path) as entries:
            return _Listing(sorted(entries, key=lambda entry: entry.name))


class _Listing(AbstractContextManager, Iterator):
    """The result of ``os.scandir``, with entries that use the patched ``os.stat``."""

    def __init__(self, entries) -> None:
        self._entries = iter(entries)

    def __next__(self):
        entry = next(self._entries)
        names = ("name", "path", "is_dir", "is_file", "is_symlink", "inode")
        return SimpleNamespace(**{name: getattr(entry, name) for name in names}, stat=partial(os.stat, entry.path))

    def __exit__(self, *_) -> None:
        pass
