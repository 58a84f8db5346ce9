"""A source that reads files and directories, and reads them again when they change."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NoReturn, Protocol, TypeVar

import attrs
import trio

from meshd.config.documents.directory import DirectoryStore, directory_at
from meshd.config.documents.removals import is_policy
from meshd.config.documents.source import Pending, SourceSet
from meshd.config.documents.version import changes_only_endpoints, pause_after_move
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.yaml.document import Origin
from meshd.control.sources.last_valid import may_lose_versions
from meshd.incremental.persistent import difference
from meshd.internals.watcher import INTERNAL, Notifications
from meshd.net.abc import Work
from meshd.net.clients.liveness import MAX_SILENCE, run_first
from meshd.net.linux import is_local_directory
from meshd.net.owners import Owner, report_bug

log = logging.getLogger(__name__)


POLL_INTERVAL = 0.5
"""Seconds between two checks without notifications."""

RESCAN_INTERVAL = 2.0
"""The longest time in seconds between two reads. A read need not check all files: see ``full_check_interval``, and
``pause_after_move`` while notifications arrive."""
SECONDS_PER_WATCHED_PATH = 0.02
"""Checking a path takes about 20 µs, so the full checks of a store with notifications need 0.1 % of a CPU."""
SECONDS_PER_POLLED_PATH = 0.002
MAX_CHECK_INTERVAL = 50.0
"""Seconds. A change whose notification was lost must still be found, and come to rest, within ``readings.MAX_WAIT``."""

_STEP_MS = 10
_DEBOUNCE_MS = 60
"""The step for collecting related changes. They are reported after a step without a change, so files that are saved
together are one change."""
_TIMEOUT_MS = 500
"""The longest time that the watching thread stays in one call. It then checks whether a directory was replaced."""

T = TypeVar("T")

CHECK_INTERVAL = 0.05
"""Seconds between two checks of ``wait_until``."""
IDLE_DELAY = 0.5
"""Seconds without a change before the follow-up work starts, because it would delay the updates of proxies."""
MAX_FOLLOW_UP_DELAY = 5.0
"""Seconds after which the follow-up work starts despite further changes. It is also its time limit when the process
ends."""
MAX_SAVE_WAIT = 1.0
"""Seconds after which a changed policy is published although it is not saved yet."""


class Watcher(Protocol):
    """Reports that files may have changed."""

    gathers: bool
    """Whether it reports a change only after all related writes have ended."""

    async def wait_change(self) -> Collection[str] | None:
        """Return after the next change, or immediately if there was one since the last call.

        Returns:
            The absolute paths that have changed; None if they are unknown.

        Cancellation: no change is lost.
        """

    def close(self) -> None:
        """Release its resources. Idempotent."""


class PollingWatcher:
    """Reports a possible change at a regular interval."""

    gathers = False

    def __init__(self, interval: float = POLL_INTERVAL) -> None:
        self._interval = interval

    async def wait_change(self) -> None:
        """Wait for the interval."""
        await trio.sleep(self._interval)

    def close(self) -> None:
        """Do nothing."""


class NativeWatcher:
    """Uses inotify or a similar interface through watchfiles, in its own thread.

    Args:
        directories: The directories to watch with their content.

    Attributes:
        is_reliable: Whether the system reports each change that is made through these directories.

    Raises:
        OSError: the system cannot watch them.
    """

    gathers = True

    def __init__(self, directories: Sequence[str]) -> None:
        self._directories = directories
        self._notifications = self._subscribe()
        self._stop = threading.Event()
        self._is_outdated = False
        self._thread: threading.Thread | None = None
        self._paths: set[str] = set()
        self._event = trio.Event()

    def _subscribe(self) -> Notifications:
        self.is_reliable = False
        self._identities = [directory_at(each) for each in self._directories]
        notifications = Notifications(self._directories)
        self.is_reliable = all(is_local_directory(Path(each)) for each in self._directories)
        return notifications

    async def wait_change(self) -> Collection[str]:
        """Wait until the thread has detected a change."""
        if self._thread is None:
            token = trio.lowlevel.current_trio_token()
            self._thread = threading.Thread(target=self._watch, args=(token,), name="watch files", daemon=True)
            self._thread.start()
        await self._event.wait()
        paths, self._paths, self._event = self._paths, set(), trio.Event()
        return paths

    def renew(self) -> None:
        """Subscribe again soon. After a lost notification, a new directory may not be watched."""
        self._is_outdated = True

    def close(self) -> None:
        """Stop the thread, which checks for this every ``_STEP_MS``. Idempotent."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join(timeout=_TIMEOUT_MS / 1000)

    def _watch(self, token: trio.lowlevel.TrioToken) -> None:
        """The thread: report every change to the event loop."""
        while not self._stop.is_set():
            try:
                if paths := self._wait_paths():
                    token.run_sync_soon(self._set_changed, paths)
            except trio.RunFinishedError:
                break
            except (OSError, RuntimeError) as error:
                log.warning(
                    "the notifications about file changes have stopped; the files are polled instead",
                    extra={"reason": str(error)},
                )
                break
            except Exception as error:  # noqa: BLE001 - the files are still polled
                token.run_sync_soon(report_bug, error, Owner.JOB, "file notifications")
                break
        self.is_reliable = False
        self._notifications.close()

    def _wait_paths(self) -> set[str]:
        """The system watches a directory and not its path, so a new one needs a new subscription."""
        paths = self._notifications.wait(self._stop, debounce_ms=_DEBOUNCE_MS, step_ms=_STEP_MS, timeout_ms=_TIMEOUT_MS)
        is_replaced = [directory_at(each) for each in self._directories] != self._identities
        roots = {str(Path(each).absolute()) for each in self._directories}
        bases = {*map(Path, roots), *(Path(each).resolve() for each in roots)} if paths else ()
        visible = (path for path in paths if any(_is_visible_below(base, Path(path)) for base in bases))
        # A new directory can have the inode of a deleted one, and one that becomes readable is not watched yet.
        if not (self._is_outdated or is_replaced or any(map(directory_at, visible))):
            return paths
        self._is_outdated = False
        with suppress(OSError, RuntimeError):
            old, self._notifications = self._notifications, self._subscribe()
            old.close()
        # The old subscription may have had further changes, and a reported directory causes a full check.
        return roots

    def _set_changed(self, paths: set[str]) -> None:
        self._paths |= paths
        self._event.set()


def _is_visible_below(root: Path, path: Path) -> bool:
    return path.is_relative_to(root) and not any(part.startswith(".") for part in path.relative_to(root).parts)


def _are_reported(changed: Collection[str], reported: Collection[str]) -> bool:
    """Whether each changed path, or a directory above it, is among the reported absolute paths."""
    known = set(map(Path, reported))
    return all(
        path in known or not known.isdisjoint(path.parents) for path in (Path(each).absolute() for each in changed)
    )


def make_watcher(paths: Sequence[str]) -> Watcher:
    """Return the best watcher for these paths.

    A single file is polled: the system watches the old file, not the new one that an editor renames to the same name.
    """
    try:
        if not all(Path(path).is_dir() for path in paths):
            return PollingWatcher()
        if not (reason := INTERNAL.problem):
            return NativeWatcher(paths)
    except (OSError, RuntimeError) as error:
        reason = str(error)
    log.warning("the system cannot watch the files for changes; they are polled instead", extra={"reason": reason})
    return PollingWatcher()


def full_check_interval(paths: int, *, has_notifications: bool) -> float:
    """Seconds between two checks of all paths of a store that does not change.

    With notifications, the check only finds rare changes, such as a write through a new hard link.
    """
    if has_notifications:
        return min(MAX_CHECK_INTERVAL, max(RESCAN_INTERVAL, paths * SECONDS_PER_WATCHED_PATH))
    return min(RESCAN_INTERVAL, max(POLL_INTERVAL, paths * SECONDS_PER_POLLED_PATH))


class ManualWatcher:
    """A watcher for tests, virtual time and SIGHUP, with reports by a method call."""

    gathers = True

    def __init__(self) -> None:
        self._event = trio.Event()

    def changed(self) -> None:
        """Report a change."""
        self._event.set()

    async def wait_change(self) -> None:
        """Wait for ``changed``."""
        await self._event.wait()
        self._event = trio.Event()

    def close(self) -> None:
        """Do nothing."""


class Store(Protocol):
    """A store that can be read completely."""

    @property
    def name(self) -> str:
        """Its name as a source."""
        ...

    def read(self) -> SourceSet:
        """Read the complete content. Unchanged files return the same entries."""
        ...


async def inline(function: Callable[[], T], /) -> T:
    """Run the function directly: for virtual time, where there are no threads."""
    await trio.lowlevel.checkpoint()
    return function()


async def wait_until(is_done: Callable[[], bool], interval: float = CHECK_INTERVAL) -> None:
    """Poll a condition that depends on several tasks, such as the end of a requested read."""
    while not is_done():  # noqa: ASYNC110
        await trio.sleep(interval)


class FileSource:
    """Publishes the content of a store.

    Args:
        store: The store to read.
        watch: Creates the watcher for changes, for every ``run``.
        run_sync: Runs a read: in a thread, or ``inline``.
        rescan: Seconds after which to read without a reported change.
        after: The follow-up work some time after a set was published, which saves it.
            It also runs before a set with a changed policy or a new error is published.
            It returns whether it succeeded, otherwise it is repeated.
        directory: The files that ``store`` reads. With it, a read can check only the paths that have changed.
        accept_loss: ``FileReader.accept_loss``.
    """

    def __init__(
        self,
        store: Store,
        watch: Callable[[], Watcher],
        *,
        run_sync: Work = trio.to_thread.run_sync,
        rescan: float = RESCAN_INTERVAL,
        after: Callable[[], bool] | None = None,
        directory: DirectoryStore | None = None,
        accept_loss: Callable[[], bool] = lambda: False,
    ) -> None:
        self.name = store.name
        self._store = store
        self._watch = watch
        self._run_sync = run_sync
        self._rescan = rescan
        self._after = after
        self._directory = directory
        self._accept_loss = accept_loss
        self.pending: Pending | None = None
        """The change that was read, but may not be published yet."""
        # The time of the follow-up work is infinite if there is none. The changed paths are None if any path may have
        # changed.
        self._requested = False
        self._waiting: trio.CancelScope | None = None
        self._idle = False
        self._finished_waits = 0
        self._follow_up_at = math.inf
        self._only_moves = True
        self._paths: set[str] | None = None
        self._checked_at = self._trusted_until = -math.inf
        self._changed_since_check = False

    @property
    def refreshing(self) -> bool:
        """Whether a change may not be read or published yet. After ``refresh``, this is reliable.

        A removal that is held for seconds does not count, so that meshd's own commands do not wait for it.
        """
        return self._requested or not self._idle

    def refresh(self, paths: Collection[str] | None = None) -> None:
        """Read again now, without a reported change (SIGHUP). ``paths``: the absolute paths of the changes, if known."""
        self._note_paths(paths)
        self._requested = True
        if self._waiting is not None:
            self._waiting.cancel()

    async def catch_up(self) -> None:
        """Read and publish all that the store holds now."""
        self.refresh()
        await wait_until(lambda: not self.refreshing)
        finished_waits, read_at = self._finished_waits, trio.current_time()
        await wait_until(
            lambda: self.pending is None or self.pending.since > read_at or self._finished_waits > finished_waits
        )

    async def accept_loss(self) -> bool:
        """See ``LosableSource``."""
        if not self._accept_loss():
            return False
        self.refresh()
        return True

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        """Publish the complete set now and after every change, until cancelled."""
        last: SourceSet | None = None
        notified = is_awaited = False
        self._paths = None
        watcher = self._watch()
        try:
            while True:
                requested, self._requested, self._idle = self._requested, False, False
                last, latest = await self._read_or_warn(last, publish, watcher)
                has_waited, pending = self.pending is not None, latest.pending
                if pending is not None and pending.is_first:
                    self.pending = pending
                    await self._wait_change(watcher, pending.delay)
                    continue
                # A requested read also retries resources that could not be used before.
                changed = requested or last is None or _differs(last, latest)
                async with self._saving(last, latest):
                    self.pending = pending
                    if changed:
                        publish(attrs.evolve(latest, debounced=notified or has_waited))
                        self._schedule(last, latest)
                    is_awaited = (requested or is_awaited) and pending is not None and not pending.is_held
                    last, self._idle = latest, not is_awaited
                    if pending is None:
                        self._finished_waits += 1
                if trio.current_time() >= self._follow_up_at or not (changed or pending or self._only_moves):
                    await self._run_follow_up()
                notified = await self._wait_next_read(watcher) and watcher.gathers
        finally:
            watcher.close()
            with trio.move_on_after(MAX_FOLLOW_UP_DELAY, shield=True):
                await self._run_follow_up()

    @asynccontextmanager
    async def _saving(self, last: SourceSet | None, latest: SourceSet) -> AsyncIterator[None]:
        """Save a set before the block publishes it, if necessary. A slow disk finishes after the block."""
        if self._after is None or not _must_save_first(last, latest):
            yield
            return
        saved = trio.Event()

        async def save(write: Callable[[], bool]) -> None:
            try:
                await self._run_sync(write)
            finally:
                saved.set()

        async with trio.open_nursery() as save_nursery:
            save_nursery.start_soon(save, self._after)
            # The set must be published in any case: only the first one has the last valid versions of the last process.
            with trio.move_on_after(MAX_SAVE_WAIT, shield=True):
                await saved.wait()
            yield

    async def _wait_next_read(self, watcher: Watcher) -> bool:
        """Return whether a change was reported."""
        if self.pending is not None:
            return await self._wait_change(watcher, min(self.pending.delay, self._rescan))
        if not self._only_moves:
            if await self._wait_change(watcher, IDLE_DELAY):
                return True
            await self._run_follow_up()
        return await self._wait_change(watcher, min(self._rescan, self._check_interval(watcher)))

    def _check_interval(self, watcher: Watcher) -> float:
        """Seconds between two full checks while nothing changes."""
        if self._directory is None or not isinstance(watcher, NativeWatcher):
            return self._rescan
        has_notifications = watcher.is_reliable and not self._directory.may_change_unreported
        return full_check_interval(self._directory.path_count, has_notifications=has_notifications)

    async def _read_or_warn(
        self, last: SourceSet | None, publish: Callable[[SourceSet], None], watcher: Watcher
    ) -> tuple[SourceSet | None, SourceSet]:
        """Read, and add a finding to the last set if that takes too long. Return the published set and the new one."""

        async def warn() -> NoReturn:
            nonlocal last
            await trio.sleep(MAX_SILENCE)
            if last is not None:
                message = f"reading takes more than {MAX_SILENCE:g} s, so changes are not seen: check the file system"
                finding = Finding(CANNOT_BE_READ, Level.WARNING, message, origin=Origin(self.name))
                last = attrs.evolve(last, findings=(finding, *last.findings), stale=message)
                publish(last)
            await trio.sleep_forever()

        # A read from a hung network file system cannot be cancelled. Reads without a thread cannot hang.
        read = partial(self._read, last, watcher)
        latest = await (read() if self._run_sync is inline else run_first(read, warn))
        return last, latest

    async def _read(self, last: SourceSet | None, watcher: Watcher) -> SourceSet:
        """Read the paths that have changed, or everything."""
        paths, self._paths, now = self._paths, set(), trio.current_time()
        if paths and last is not None:
            self._trusted_until = self._checked_at + pause_after_move(len(last.entries))
        trusted_until = self._trusted_until
        if (paths or self.pending) and trusted_until > self._checked_at:
            # A full check that finds a change must be repeated, so it runs between two changes if it can.
            trusted_until += 2 * RESCAN_INTERVAL
        self._changed_since_check |= bool(paths or self.pending)
        if isinstance(watcher, NativeWatcher) and not watcher.is_reliable:
            trusted_until = -math.inf
        elif isinstance(watcher, NativeWatcher) and not self._changed_since_check:
            trusted_until = self._checked_at + self._check_interval(watcher)
        if (
            self._directory is not None
            and paths is not None
            and now < min(trusted_until, self._checked_at + MAX_CHECK_INTERVAL)
        ):
            self._directory.expect(paths)
        else:
            self._checked_at, self._trusted_until, self._changed_since_check = now, -math.inf, False
        if self._directory is None or last is None or not (isinstance(watcher, NativeWatcher) and watcher.is_reliable):
            return await self._run_sync(self._store.read)
        return await self._run_sync(partial(self._read_and_renew, self._directory, watcher, paths or ()))

    def _read_and_renew(
        self, directory: DirectoryStore, watcher: NativeWatcher, reported: Collection[str]
    ) -> SourceSet:
        """Read, and renew the subscription if a full check finds a change that it has not reported."""
        before = directory.tree
        sources = self._store.read()
        tree = directory.tree
        # Changes behind links are never reported, but new directories should be.
        if tree.is_whole and not (directory.may_change_unreported and tree.identities == before.identities):
            if not _are_reported(tree.changes_since(before), reported):
                watcher.renew()
        return sources

    def _note_paths(self, paths: Collection[str] | None) -> None:
        self._paths = None if paths is None or self._paths is None else self._paths.union(paths)

    def _schedule(self, last: SourceSet | None, latest: SourceSet) -> None:
        """Set the time of the follow-up work. It needs time for every entry, so it waits longer after moved endpoints."""
        if self._after is None:
            return
        pause = pause_after_move(len(latest.entries))
        changed = () if last is None or not pause else difference(last.entries, latest.entries)
        if not changed or not changes_only_endpoints(*([each.document for each in some] for some in changed)):
            pause, self._only_moves = MAX_FOLLOW_UP_DELAY, False
        self._follow_up_at = min(self._follow_up_at, trio.current_time() + pause)

    async def _wait_change(self, watcher: Watcher, seconds: float) -> bool:
        """Return whether there is a change within this number of seconds. A requested read ends the wait."""
        with trio.move_on_after(seconds) as self._waiting:
            if not self._requested:
                self._note_paths(await watcher.wait_change())
                return True
        return False

    async def _run_follow_up(self) -> None:
        """Do the follow-up work, if there is any. This also happens when the process stops."""
        if self._after is not None and self._follow_up_at < math.inf:
            done = await self._run_sync(self._after)
            self._follow_up_at, self._only_moves = math.inf if done else trio.current_time() + MAX_FOLLOW_UP_DELAY, done


def _must_save_first(last: SourceSet | None, latest: SourceSet) -> bool:
    """Whether a crash could otherwise lose a published policy, or a version that the store no longer has."""
    last = last or SourceSet(latest.name)
    old, new = (
        {each.key: each.document.resource for each in entries if each.document and is_policy(each.document.key)}
        for entries in difference(last.entries, latest.entries)
    )
    return old != new or may_lose_versions(last, latest)


def _differs(last: SourceSet, latest: SourceSet) -> bool:
    """Whether a set differs from the previous one.

    The store returns the same entries for an unchanged file. After a change, equal entries may have other line
    numbers.
    """
    return any(difference(last.entries, latest.entries)) or latest != last
