"""Files as a source: published whole, again after every change, never torn."""

from __future__ import annotations

import math
import os
import shutil
import threading
from contextlib import closing
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import MergeResult
from meshd.config.documents.source import SourceSet
from meshd.config.documents.version import Change
from meshd.config.yaml.loader import Loader
from meshd.control.sources import files
from meshd.control.sources.files import FileSource, ManualWatcher, NativeWatcher, PollingWatcher, inline, make_watcher
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.reader import FileReader
from tests.support.builders.resources import authorization_policy


def namespace(name: str, comment: str = "") -> str:
    return f"# {comment}\napiVersion: v1\nkind: Namespace\nmetadata: {{name: {name}}}\n"


class Mesh:
    """A directory, its source and an ingest, on virtual time."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.watcher = ManualWatcher()
        self.time = 1e12
        store = DirectoryStore([root], Loader(), wall_clock=lambda: self.time)
        self.source = FileSource(
            FileReader(store, trio.current_time), lambda: self.watcher, run_sync=inline, rescan=math.inf
        )
        self.names: list[str] = []
        self.codes: list[str] = []
        self.changes: list[Change] = []
        self.ingest = SourceMerger(self._hear)

    def _hear(self, merged: MergeResult, change: Change) -> None:
        self.names = [each.name for each in merged.documents]
        self.codes = [each.code for each in merged.findings]
        self.changes.append(change)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.ingest.run)
            nursery.start_soon(self.source.run, self.ingest.accept)

    async def settle(self) -> None:
        self.watcher.changed()
        await trio.sleep(4)


@pytest.fixture
def mesh(tmp_path: Path, nursery: trio.Nursery) -> Mesh:
    made = Mesh(tmp_path)
    nursery.start_soon(made.run)
    return made


async def test_the_life_of_a_file(mesh: Mesh, autojump_clock: MockClock) -> None:
    file = mesh.root / "a.yaml"
    await mesh.settle()
    assert mesh.names == []
    file.write_text(namespace("a"))
    await mesh.settle()
    assert mesh.names == ["a"]
    file.write_text(namespace("b", "longer"))
    await mesh.settle()
    assert mesh.names == ["b"]
    file.unlink()
    await mesh.settle()
    assert mesh.names == []


async def test_a_half_written_file_changes_nothing(mesh: Mesh, autojump_clock: MockClock) -> None:
    file = mesh.root / "a.yaml"
    whole = namespace("a") + "---\n" + namespace("b") + "---\n" + namespace("c")
    file.write_text(whole)
    await mesh.settle()
    file.write_text(whole[: whole.rindex("}")])
    await mesh.settle()
    assert mesh.names == ["a", "b", "c"]
    assert sorted(mesh.codes) == ["MD0001", "MD0275"]
    file.write_text(whole + "# saved\n")
    await mesh.settle()
    assert (mesh.names, mesh.codes) == (["a", "b", "c"], [])


async def test_a_broken_document_never_takes_down_what_worked(mesh: Mesh, autojump_clock: MockClock) -> None:
    (mesh.root / "a.yaml").write_text(namespace("a") + "---\n" + namespace("b"))
    (mesh.root / "c.yaml").write_text(namespace("c"))
    await mesh.settle()
    for text in (
        "kind: [",
        "\x00",
        "a: " + "[" * 100_000,
        namespace("b").replace("{", "{x: 1, "),
    ):
        (mesh.root / "a.yaml").write_text(text)
        (mesh.root / "d.yaml").write_text(namespace("d"))
        await mesh.settle()
        assert mesh.names == ["a", "b", "c", "d"], text[:40]
        assert mesh.codes
        (mesh.root / "d.yaml").unlink()
        (mesh.root / "a.yaml").write_text(namespace("a") + "---\n" + namespace("b") + "# mended\n")
        await mesh.settle()
        assert mesh.names == ["a", "b", "c"]


async def test_a_directory_that_went_away_takes_nothing_with_it(mesh: Mesh, autojump_clock: MockClock) -> None:
    (mesh.root / "a.yaml").write_text(namespace("a"))
    await mesh.settle()
    moved = mesh.root.rename(mesh.root.with_name("moved"))
    await mesh.settle()
    assert mesh.names == ["a"]
    assert mesh.codes == ["MD0007", "MD0275"]
    moved.rename(mesh.root)
    await mesh.settle()
    assert (mesh.names, mesh.codes) == (["a"], [])


async def test_what_takes_long_is_done_when_it_is_quiet(tmp_path: Path, autojump_clock: MockClock) -> None:
    seen: list[str] = []

    def after() -> bool:
        """A disk that is full at first."""
        seen.append("after")
        return seen.count("after") > 1

    watcher = ManualWatcher()
    store = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: 1e12)
    source = FileSource(store, lambda: watcher, run_sync=inline, rescan=1.0, after=after)
    with trio.move_on_after(9.5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(source.run, lambda _: seen.append("published"))
            await trio.sleep(0.1)
            (tmp_path / "a.yaml").write_text(namespace("a"))
            watcher.changed()
    assert seen == ["published", "published", "after", "after"]


async def test_what_is_left_to_do_is_done_before_the_end(tmp_path: Path, autojump_clock: MockClock) -> None:
    seen: list[str] = []
    store = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: 1e12)
    source = FileSource(store, ManualWatcher, run_sync=inline, after=lambda: not seen.append("after"))  # type: ignore[func-returns-value]
    with trio.move_on_after(0.1):
        await source.run(lambda _: seen.append("published"))
    assert seen == ["published", "after"]


@pytest.mark.parametrize(("seconds", "published_at"), [(0.5, 0.5), (60, files.MAX_SAVE_WAIT)])
async def test_a_slow_disk_delays_a_policy_only_briefly(tmp_path, autojump_clock, seconds, published_at):
    async def run_sync(function):
        await trio.sleep(seconds if function is bool else 0)
        return function()

    (tmp_path / "a.yaml").write_text(authorization_policy("{}"))
    store, times = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: 1e12), []
    source = FileSource(store, ManualWatcher, run_sync=run_sync, after=bool)
    with trio.move_on_after(10):
        await source.run(lambda _: times.append(trio.current_time()))
    assert times == [published_at]


@pytest.mark.parametrize("has_bug", [False, True])
async def test_a_set_is_published_although_its_save_is_interrupted(tmp_path, autojump_clock, has_bug):
    async def run_sync(function):
        if function is bool and not published:
            await trio.sleep(0.1 if has_bug else 60)
            raise ValueError
        return function()

    (tmp_path / "a.yaml").write_text(authorization_policy("{}"))
    store, published = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: 1e12), []
    with pytest.RaisesGroup(ValueError) if has_bug else trio.move_on_after(0.5):
        await FileSource(store, ManualWatcher, run_sync=run_sync, after=bool).run(published.append)
    assert len(published) == 1


async def test_an_unchanged_set_is_not_published_again(tmp_path: Path, autojump_clock: MockClock) -> None:
    (tmp_path / "a.yaml").write_text(namespace("a"))
    published: list[SourceSet] = []
    store = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: 1e12)
    with trio.move_on_after(100):
        await FileSource(store, lambda: PollingWatcher(1.0), run_sync=inline).run(published.append)
    assert len(published) == 1


async def test_a_file_is_not_read_while_it_is_written(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    """Where nobody tells when a change is over, a look may fall between two halves of it."""
    file = tmp_path / "a.yaml"
    file.write_text(namespace("a") + "---\n" + namespace("b"))
    published: list[list[str]] = []
    store = DirectoryStore([file], Loader(), wall_clock=lambda: 1e12)
    source = FileSource(FileReader(store, trio.current_time), lambda: PollingWatcher(0.5), run_sync=inline)
    nursery.start_soon(source.run, lambda found: published.append([each.document.name for each in found.entries]))
    await trio.sleep(0.98)
    file.write_text("")
    await trio.sleep(0.04)
    file.write_text(namespace("a"))
    await trio.sleep(0.04)
    file.write_text(namespace("a") + "---\n" + namespace("c"))
    await trio.sleep(4)
    assert published == [["a", "b"], ["a", "c"]]


async def test_only_what_changes_what_proxies_do_is_content(mesh: Mesh, autojump_clock: MockClock) -> None:
    file = mesh.root / "a.yaml"
    file.write_text(namespace("a", "one"))
    await mesh.settle()
    mesh.changes.clear()
    os.utime(file, (5e11, 5e11))
    await mesh.settle()
    file.write_text(namespace("a", "two"))
    await mesh.settle()
    assert mesh.changes == [], "touched, and with another comment"
    file.write_text("\n" + namespace("a", "two"))
    await mesh.settle()
    assert mesh.changes == [Change.PLACES]
    file.rename(mesh.root / "b.yaml")
    await mesh.settle()
    assert mesh.changes == [Change.PLACES, Change.PLACES]
    (mesh.root / "b.yaml").write_text(namespace("b"))
    await mesh.settle()
    assert mesh.changes[2:] == [Change.CONTENT]


async def test_another_line_is_news_though_the_time_is_kept(mesh: Mesh, autojump_clock: MockClock) -> None:
    file = mesh.root / "a.yaml"
    text = "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: a\n"
    for place in ("kind", "metadata"):
        other = mesh.root / "a.tmp"
        other.write_text(text.replace(place, f"# a comment\n{place}"))
        os.utime(other, (5e11, 5e11))
        other.replace(file)
        await mesh.settle()
        mesh.time += 10
    assert mesh.changes == [Change.CONTENT, Change.PLACES]


async def test_look(tmp_path: Path, autojump_clock: MockClock) -> None:
    """Asked, it publishes though nothing has changed; also when it was asked before it waits."""
    published: list[SourceSet] = []
    store = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: 1e12)
    source = FileSource(store, ManualWatcher, run_sync=inline, rescan=math.inf)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(source.run, published.append)
        await trio.sleep(1)
        for count in (2, 3):
            source.refresh()
            await trio.sleep(1)
            assert len(published) == count
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("native", [True, False], ids=["native", "rescan"])
async def test_a_real_directory(tmp_path: Path, native: bool) -> None:
    """Real time, real events: write, rename over, new subdirectory, delete."""
    published: list[SourceSet] = []
    changed = trio.Event()

    def publish(found: SourceSet) -> None:
        nonlocal changed
        published.append(found)
        changed.set()
        changed = trio.Event()

    async def wait_names(*names: str) -> None:
        with trio.fail_after(20):
            while not published or {entry.key.name for entry in published[-1].entries if entry.key} != set(names):
                await changed.wait()

    store = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: 0.0)
    watcher = make_watcher([str(tmp_path)]) if native else ManualWatcher()
    assert isinstance(watcher, NativeWatcher) is native
    source = FileSource(store, lambda: watcher, rescan=math.inf if native else 0.05)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(source.run, publish)
        await wait_names()
        if native:
            # The kernel is asked when the watcher is made, so that nothing after this line can be missed.
            await trio.testing.wait_all_tasks_blocked()
        (tmp_path / "a.yaml").write_text(namespace("a"))
        await wait_names("a")
        (tmp_path / "a.yaml.tmp").write_text(namespace("b"))
        (tmp_path / "a.yaml.tmp").replace(tmp_path / "a.yaml")
        await wait_names("b")
        (tmp_path / "sub").mkdir()
        (tmp_path / "sub" / "c.yaml").write_text(namespace("c"))
        await wait_names("b", "c")
        (tmp_path / "a.yaml").unlink()
        await wait_names("c")
        nursery.cancel_scope.cancel()


async def test_manual_keeps_a_change_until_somebody_waits(autojump_clock: MockClock) -> None:
    watcher = ManualWatcher()
    watcher.changed()
    await watcher.wait_change()
    with trio.move_on_after(10) as scope:
        await watcher.wait_change()
    assert scope.cancelled_caught
    watcher.changed()
    await watcher.wait_change()
    watcher.close()


async def test_polling(autojump_clock: MockClock) -> None:
    start = trio.current_time()
    watcher = PollingWatcher(3.0)
    await watcher.wait_change()
    assert trio.current_time() - start == 3.0
    watcher.close()


async def test_directories_are_watched_and_files_are_polled(tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.touch()
    assert isinstance(make_watcher([str(file)]), PollingWatcher)
    assert isinstance(make_watcher([str(tmp_path), str(file)]), PollingWatcher)
    assert isinstance(make_watcher([str(tmp_path / "none")]), PollingWatcher)
    native = make_watcher([str(tmp_path)])
    assert isinstance(native, NativeWatcher)
    native.close()
    native.close()


async def test_polling_where_the_system_cannot_watch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(directories: object) -> None:
        raise OSError("too many watches")

    monkeypatch.setattr(files, "NativeWatcher", refuse)
    assert isinstance(make_watcher([str(tmp_path)]), PollingWatcher)


async def test_native_is_cancelled_at_once_and_loses_nothing(tmp_path: Path) -> None:
    watcher = NativeWatcher([str(tmp_path)])
    with trio.fail_after(20):
        with trio.move_on_after(0.05) as scope:
            await watcher.wait_change()
        assert scope.cancelled_caught
        (tmp_path / "a.yaml").touch()
        await watcher.wait_change()
    watcher.close()
    assert not [thread for thread in threading.enumerate() if thread.name == "watch files"]


async def test_a_watcher_that_fails_says_so_and_ends(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    class Broken:
        def wait(self, stop: object, **times: int) -> None:
            raise RuntimeError("the system gave up")

        def close(self) -> None:
            pass

    watcher = NativeWatcher([str(tmp_path)])
    watcher._notifications = Broken()
    with trio.move_on_after(0.05):
        await watcher.wait_change()
    assert watcher._thread is not None
    watcher._thread.join()
    watcher.close()
    assert "the notifications about file changes have stopped" in caplog.text


@pytest.mark.parametrize("how", ["link", "rename", "delete"])
async def test_native_follows_a_replaced_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: str) -> None:
    monkeypatch.setattr(files, "_TIMEOUT_MS", 20)
    root, old, new = tmp_path / "store", tmp_path / "old", tmp_path / "new"
    old.mkdir()
    new.mkdir()
    _ = root.symlink_to(old) if how == "link" else old.rename(root)
    with closing(NativeWatcher([str(root)])) as watcher, trio.fail_after(20):
        if how == "link":
            (tmp_path / "next").symlink_to(new)
            (tmp_path / "next").replace(root)
        elif how == "rename":
            root.rename(old)
            new.rename(root)
        else:
            shutil.rmtree(root)
            root.mkdir()
        assert str(root) in await watcher.wait_change()
        (root / "a.yaml").touch()
        while "a.yaml" not in {Path(each).name for each in await watcher.wait_change()}:
            (root / "a.yaml").touch()


async def test_native_subscribes_again_for_a_new_directory_below_a_relative_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with closing(NativeWatcher(["."])) as watcher, trio.fail_after(20):
        (tmp_path / "team").mkdir()
        assert await watcher.wait_change() == {str(Path.cwd())}


async def test_a_directory_whose_event_was_lost_is_watched_after_the_next_check(
    tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "_TIMEOUT_MS", 20)
    monkeypatch.setattr(files, "full_check_interval", lambda *_, **__: 0.05)
    watcher = NativeWatcher([str(tmp_path)])
    if not watcher.is_reliable:
        pytest.skip("this file system is polled")
    watcher._notifications.close()
    watcher._notifications = deaf = files.Notifications([])
    store, sets = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: math.inf), list[SourceSet]()
    nursery.start_soon(FileSource(store, lambda: watcher, run_sync=inline, directory=store).run, sets.append)
    with trio.fail_after(10):
        await files.wait_until(lambda: bool(sets))
        (tmp_path / "team").mkdir()
        await files.wait_until(lambda: watcher._notifications is not deaf)


async def test_a_large_store_finds_an_unreported_edit_within_a_minute(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "SECONDS_PER_WATCHED_PATH", 1000.0)
    store, sets = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: math.inf), list[SourceSet]()
    reader = FileReader(store, trio.current_time)
    source = FileSource(reader, lambda: SilentWatcher(is_reliable=True), run_sync=inline, directory=store)
    nursery.start_soon(source.run, sets.append)
    await trio.sleep(1)
    (tmp_path / "a.yaml").write_text(namespace("a"))
    await trio.sleep(56)
    assert len(sets[-1].entries) == 1


class SilentWatcher(NativeWatcher):
    """The system's watcher without its thread, for virtual time."""

    def __init__(self, *, is_reliable: bool) -> None:
        self.is_reliable = is_reliable

    async def wait_change(self):
        await trio.sleep_forever()

    def close(self) -> None:
        pass


@pytest.mark.parametrize("roots", [1, 2])
async def test_an_idle_store_checks_as_many_files_at_any_size(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, roots: int
) -> None:
    monkeypatch.setattr(files, "SECONDS_PER_WATCHED_PATH", 1.0)
    checks: list[object] = []
    read_file = DirectoryStore._read_file
    monkeypatch.setattr(DirectoryStore, "_read_file", lambda *given: checks.append(given) or read_file(*given))
    for count in (4, 20):
        paths = [tmp_path / f"{count}-{number}" for number in range(roots)]
        for number in range(count):
            paths[number % roots].mkdir(exist_ok=True)
            (paths[number % roots] / f"{number}.yaml").touch()
        store = DirectoryStore(paths, Loader(), wall_clock=lambda: math.inf)
        source = FileSource(store, lambda: SilentWatcher(is_reliable=True), run_sync=inline, directory=store)
        checks.clear()
        with trio.move_on_after(50):
            await source.run(lambda _sources: None)
        assert count < len(checks) <= count + 50


@pytest.mark.parametrize("cause", ["file system", "symbolic link", "hard link"])
async def test_an_edit_without_a_notification_applies_within_a_second(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock, cause: str
) -> None:
    (root := tmp_path / "store").mkdir()
    file = (root if cause == "file system" else tmp_path) / "a.yaml"
    file.write_text(namespace("a"))
    if cause != "file system":
        (os.symlink if cause == "symbolic link" else os.link)(file, root / "a.yaml")
    store, sets = DirectoryStore([root], Loader(), wall_clock=lambda: math.inf), list[SourceSet]()
    watcher = SilentWatcher(is_reliable=cause != "file system")
    source = FileSource(FileReader(store, trio.current_time), lambda: watcher, run_sync=inline, directory=store)
    nursery.start_soon(source.run, sets.append)
    await trio.sleep(10)
    for count in range(2, 6):
        file.write_text("---\n".join(namespace(f"n{number}" if number else "a") for number in range(count)))
        await trio.sleep(0.99)
        assert len(sets[-1].entries) == count


def test_a_notified_reading_finds_what_a_full_one_finds(tmp_path: Path) -> None:
    def write(name: str) -> None:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(namespace(Path(name).stem.strip(".")))

    def names(*changed: str) -> list[str]:
        store.expect([str(tmp_path / each) for each in changed])
        return sorted(each.key.name for each in store.read().entries if each.key is not None)

    store = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: -math.inf)
    write("a.yaml")
    assert names() == ["a"]
    for name in ("b.yaml", "unreported.yaml", ".hidden.yaml", "c.txt"):
        write(name)
    assert names("b.yaml", ".hidden.yaml", "c.txt", "gone.tmp") == ["a", "b"]
    (tmp_path / "a.yaml").unlink()
    assert names("a.yaml") == ["b"]
    write("inner/d.yaml")
    assert names("inner") == ["b", "d", "unreported"]
    (tmp_path / "inner").rename(tmp_path / ".inner")
    assert names("inner", ".inner") == ["b", "unreported"]
    (tmp_path / "link.yaml").symlink_to(".hidden.yaml")
    assert names("link.yaml") == ["b", "hidden", "unreported"]
    (tmp_path / ".hidden.yaml").write_text(namespace("other"))
    assert names(".hidden.yaml") == ["b", "other", "unreported"]


async def test_a_large_store_is_read_completely_after_a_pause(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "pause_after_move", lambda _: 30.0)
    store, sets = DirectoryStore([tmp_path], Loader(), wall_clock=lambda: math.inf), list[SourceSet]()
    source = FileSource(store, ManualWatcher, run_sync=inline, directory=store)
    nursery.start_soon(source.run, sets.append)
    await trio.sleep(1)
    for name in ("a", "unreported"):
        (tmp_path / f"{name}.yaml").write_text(namespace(name))
    source.refresh([str(tmp_path / "a.yaml")])
    await trio.sleep(25)
    assert len(sets[-1].entries) == 1
    await trio.sleep(10)
    assert len(sets[-1].entries) == 2
