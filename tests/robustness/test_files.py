"""With ten times as many files, no line of a command works for each pair of files."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import trio

from meshd.app.control.backup.archive import pack, unpack
from meshd.app.control.backup.create import Installation, create_backup
from meshd.app.control.backup.location import Location
from meshd.app.control.backup.restore import REPLACEABLE_PARTS, Restore, RestoreOptions
from meshd.control.sources.files import ManualWatcher
from meshd.protocol.messages.operator import (
    ChangeRequest,
    HistoryRequest,
    ObjectsRequest,
    RollbackRequest,
    SentText,
)
from tests.support.builders.resources import resource
from tests.support.counting import counting_work, faster_than_input
from tests.support.fakes.disk import record_flushes, record_listings
from tests.support.fakes.process import memory_dependencies
from tests.support.mesh.stepped_control import Control

SIZE = 30


def services(count: int, port: int, namespace: str) -> tuple[SentText, ...]:
    spec = f"{{ports: [{{name: http, port: {port}}}]}}"
    return tuple(
        SentText(f"{n}.yaml", resource("Service", f"s{n}", spec, namespace=namespace.format(n))) for n in range(count)
    )


async def change_all(control: Control, count: int, namespace: str) -> None:
    new, edited = (services(count, port, f"new-{namespace}") for port in (80, 81))
    assert await control.send("apply", ChangeRequest(new))
    assert await control.send("apply", ChangeRequest(edited, dry_run=True))
    version = (await control.send("apply", ChangeRequest(edited)))["version"]
    assert await control.send("objects", ObjectsRequest(texts=True))
    assert await control.send("history", HistoryRequest(version))
    assert await control.send("delete", ChangeRequest(edited))
    assert await control.send("rollback", RollbackRequest())


async def restore_all(folder: Path) -> None:
    old, new = (Installation(folder / f"{age}state", Location(folder / f"{age}store"), None) for age in ("", "new-"))
    deps = memory_dependencies()
    backup = unpack(pack(await create_backup(old, deps)))
    for installation, flags in ((new, {}), (old, {"keep_configuration": True}), (old, {"replace": REPLACEABLE_PARTS})):
        for file in (folder / "store").glob("*.yaml"):
            file.write_text("# edited\n")
        options = RestoreOptions(lambda _text: None, pack, "old", **flags)
        await Restore(backup, installation, options, deps).run()


@contextmanager
def running_control(folder: Path, count: int, namespace: str) -> Iterator[Control]:
    (folder / "store").mkdir(parents=True)
    for each in services(count, 80, namespace):
        (folder / "store" / each.name).write_text(each.text)
    with closing(Control(folder / "store", folder / "state", is_virtual=True)) as control:
        control.call(control.start)
        yield control
        control.call(control.stop)


def work_of_changes(folder: Path, count: int, namespace: str) -> Counter:
    async def run() -> Counter:
        with counting_work() as work:
            await change_all(control, count, namespace)
        return work

    with running_control(folder, count, namespace) as control:
        return control.call(run)


def work_of_restores(folder: Path, count: int, namespace: str) -> Counter:
    with running_control(folder, count, namespace) as control:
        control.call(trio.sleep, 10)
    assert len(list(folder.glob("state/history/texts/*"))) == count
    with counting_work() as work:
        trio.run(restore_all, folder)
    return work


@pytest.mark.slow
@pytest.mark.sample(1)
@pytest.mark.parametrize("namespace", ["shop", "n{}"])
@pytest.mark.parametrize("work_of", [work_of_restores, work_of_changes])
def test_commands_grow_with_the_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, work_of: Callable[..., Counter], namespace: str
) -> None:
    monkeypatch.setattr("meshd.app.control.stores.make_watcher", lambda _: ManualWatcher())
    flushed, listed = record_flushes(monkeypatch), record_listings(monkeypatch)
    flushes, listings = {}, {}

    def measure(count: int) -> Counter:
        flushed.clear()
        listed.clear()
        work = work_of(tmp_path / str(count), count, namespace)
        listings[count] = listed.copy()
        flushes[count] = sum(isinstance(each, bytes) for each in flushed)
        return work

    assert faster_than_input(measure, SIZE) == []
    few, many = listings[SIZE // 10], listings[SIZE]
    assert [name for name in few if many[name] - few[name] > SIZE // 2] == [], "it is listed for each of its files"
    assert flushes[SIZE] <= flushes[SIZE // 10], "a disk needs milliseconds to flush each file"
