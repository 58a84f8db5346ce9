"""A backup has the configuration in force, whatever the files are."""

from __future__ import annotations

import shutil
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path

import attrs
import pytest
import trio

from meshd.app.control.backup.archive import WHOLE_STORE, pack, unpack
from meshd.app.control.backup.create import create_complete_backup, find_greater_part
from meshd.app.control.backup.location import Location, write_location
from meshd.app.control.preflight import LOCK_FILE
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.source import read_entries
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.reader import FileReader
from meshd.disk import bounded
from meshd.disk.locks import acquire_lock
from meshd.errors import ConfigError
from tests.support.builders.installations import install
from tests.support.builders.resources import resource
from tests.support.fakes.etcd import FakeEtcd
from tests.support.fakes.process import memory_dependencies

DENY = resource("AuthorizationPolicy", "nobody", "{}")
ALLOW = resource("AuthorizationPolicy", "nobody", "{rules: [{}]}")
STRICT = resource("PeerAuthentication", "strict", "{mtls: {mode: STRICT}}")
ROUTE = resource("VirtualService", "web", "{hosts: [web], http: [{directResponse: {status: 200}}]}")
FILES = {"deny.yaml": f"{DENY}\n---\n{ROUTE}", "team/strict.yaml": STRICT}


class Mesh:
    """The files of a control plane, and the part of it that reads and records them."""

    def __init__(self, root, files):
        self.installation = install(root, "own")
        self.store, self.state = self.installation.location.store, self.installation.state
        self.write(files)
        write_location(self.state, self.installation.location)
        self.start(self.store)

    def start(self, typed):
        self._memory = LastValidResourceStore(self.state / "last-good")
        store = DirectoryStore([typed], Loader(), wall_clock=lambda: 1.0)
        self._reader = FileReader(store, partial(next, count(step=10)), memory=self._memory)
        self.follow()

    def write(self, files):
        for name, text in files.items():
            (self.store / name).parent.mkdir(parents=True, exist_ok=True)
            (self.store / name).unlink(missing_ok=True)
            if text is not None:
                (self.store / name).write_text(text)

    def follow(self):
        while self._reader.read().pending:
            pass
        assert self._memory.save()

    def running(self):
        lock = (self.state / LOCK_FILE).open("w")
        assert acquire_lock(lock.fileno(), self.state)
        return closing(lock)

    async def archive(self, store=None):
        installation = attrs.evolve(self.installation, location=Location(store or self.store))
        return unpack(pack(await create_complete_backup(installation, memory_dependencies())))

    async def backup(self, store=None):
        return texts_of((await self.archive(store)).store)


def texts_of(files):
    return {name: text.decode() for name, text in files.items()}


def resources_of(files):
    entries = (entry for name, text in files.items() for entry in read_entries(Loader(), text, name))
    return {(entry.key, entry.file): entry.document and entry.document.resource for entry in entries if entry.key}


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    monkeypatch.setattr("meshd.app.control.backup.create.RETRY_INTERVAL", 4)
    return Mesh(tmp_path, FILES)


def unmount(directory):
    directory.rename(directory.with_name(".unmounted"))
    directory.mkdir()


def break_link(file):
    file.unlink()
    file.symlink_to("nowhere")


FAULTS = {
    "an empty mount point": (lambda mesh: unmount(mesh.store), "nobody is missing"),
    "no directory": (lambda mesh: shutil.rmtree(mesh.store), "nobody is missing"),
    "a lost subdirectory": (lambda mesh: unmount(mesh.store / "team"), "strict is missing"),
    "a link without a target": (lambda mesh: break_link(mesh.store / "deny.yaml"), "nobody is missing"),
    "a syntax error": (lambda mesh: mesh.write({"deny.yaml": "kind: ["}), "nobody has an error"),
    "a wrong value": (lambda mesh: mesh.write({"team/strict.yaml": STRICT.replace("STRICT", "NO")}), "has an error"),
    "one of two resources": (
        lambda mesh: mesh.write({"deny.yaml": FILES["deny.yaml"].replace("200", "x")}),
        "has an error",
    ),
    "a failed download": (lambda mesh: mesh.write({"deny.yaml": '{"message": "Not Found"}'}), "nobody"),
    "a held route": (
        lambda mesh: mesh.write(
            {
                "deny.yaml": FILES["deny.yaml"].replace("[web]", "[web, www]"),
                "new.yaml": "kind: AuthorizationPolicy\nspec: [",
            }
        ),
        "web is different",
    ),
}


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
async def test_a_backup_has_what_is_in_force_and_the_files_beside_it(autojump_clock, mesh, fault, is_running):
    damage, problem = FAULTS[fault]
    damage(mesh)
    mesh.follow()
    with mesh.running() as lock:
        if not is_running:
            lock.close()
        archive = await mesh.archive()
    assert resources_of(archive.store) == resources_of(FILES)
    assert problem in str(archive.replaced)
    assert not archive.missing
    for file in filter(Path.is_file, mesh.store.rglob("*.yaml")):
        name = str(file.relative_to(mesh.store))
        if ".unmounted" not in name:
            assert {**archive.store, **archive.unapplied}[name] == file.read_bytes()


async def test_each_resource_of_a_file_has_its_own_version(autojump_clock, mesh):
    new, closed = resource("AuthorizationPolicy", "new", "{}"), resource("AuthorizationPolicy", "typo", "{action: NO}")
    mesh.write({"deny.yaml": "\n---\n".join((ALLOW, ROUTE.replace("200", "x"), new, closed))})
    mesh.follow()
    expected = FILES | {"deny.yaml": f"{ALLOW}\n---\n{ROUTE}\n---\n{new}\n---\n{closed}"}
    assert resources_of(await mesh.backup()) == resources_of(expected)


async def test_a_route_that_is_held_back_stays_out_of_force(autojump_clock, mesh):
    route = ROUTE.replace("web", "admin")
    mesh.write({"admin.yaml": route, "new.yaml": "kind: AuthorizationPolicy\nspec: ["})
    mesh.follow()
    archive = await mesh.archive()
    assert (resources_of(archive.store), texts_of(archive.unapplied)) == (resources_of(FILES), {"admin.yaml": route})


@pytest.mark.parametrize(
    ("directory", "typed"), [("etc/meshd", "store"), ("etc/meshd/store", "."), ("var", "../etc/meshd/store")]
)
async def test_a_file_keeps_its_name_and_its_text(autojump_clock, tmp_path, monkeypatch, directory, typed):
    files = {"store/a.yaml": f"# why\n{DENY}", "store/b.yaml": STRICT}
    mesh = Mesh(tmp_path, files)
    shutil.rmtree(mesh.state / "last-good")
    monkeypatch.chdir(tmp_path / directory)
    mesh.start(Path(typed))
    mesh.write({"store/a.yaml": "kind: ["})
    assert await mesh.backup() == files


def forbid(monkeypatch, name):
    read = bounded.read_file

    def read_file(path, *limit):
        if Path(path).name == name:
            raise PermissionError(13, "Permission denied")
        return read(path, *limit)

    monkeypatch.setattr(bounded, "read_file", read_file)


@pytest.mark.parametrize("name", ["deny.yaml", "private.yaml"])
async def test_an_unreadable_file_is_named(autojump_clock, mesh, monkeypatch, name):
    mesh.write({"private.yaml": "# never read"})
    previous = await mesh.archive()
    forbid(monkeypatch, name)
    archive = await mesh.archive()
    assert (list(archive.unreadable), archive.missing) == ([name], {})
    assert resources_of(archive.store) == resources_of(FILES)
    assert bool(find_greater_part(previous, archive)) == (name == "private.yaml")
    assert not find_greater_part(archive, archive)


@pytest.mark.parametrize("lost", ["index.json", "[0-9a-f][0-9a-f]*"])
async def test_a_resource_without_a_file_and_a_copy_is_missing(autojump_clock, mesh, monkeypatch, lost):
    previous = await mesh.archive()
    for file in (mesh.state / "last-good").glob(lost):
        file.write_text("damaged")
    forbid(monkeypatch, "deny.yaml")
    archive = await mesh.archive()
    assert WHOLE_STORE in archive.missing
    assert find_greater_part(previous, archive)
    assert not find_greater_part(archive, archive)
    assert not find_greater_part(archive, previous)


async def test_the_backup_of_another_store_is_replaced_only_by_one_with_its_policies(mesh, tmp_path):
    previous = await mesh.archive()
    moved = attrs.evolve(previous, location=Location(tmp_path / "moved"))
    assert not find_greater_part(previous, moved)
    assert "default/nobody" in find_greater_part(previous, attrs.evolve(moved, store={}))
    assert not find_greater_part(previous, attrs.evolve(previous, store={}))


async def test_an_etcd_that_waits_for_the_policies_of_a_directory_is_incomplete(autojump_clock, mesh, monkeypatch):
    etcd = FakeEtcd().install(monkeypatch)
    write_location(mesh.state, Location(etcd))
    assert "default/nobody" in (await mesh.archive(etcd)).missing[WHOLE_STORE]


@pytest.mark.parametrize(
    "edit",
    [
        {},
        {"deny.yaml": f"# why\n{ROUTE}\n---\n{DENY}"},
        {"deny.yaml": None, "moved.yaml": FILES["deny.yaml"]},
        {"deny.yaml": DENY, "route.yaml": ROUTE},
        {"new.yaml": resource("AuthorizationPolicy", "new", "{}"), "draft.yaml": "kind: ["},
    ],
)
async def test_edits_that_keep_all_resources_need_no_wait(autojump_clock, mesh, edit):
    mesh.write(edit)
    started = trio.current_time()
    with mesh.running():
        assert await mesh.backup() == {name: text for name, text in (FILES | edit).items() if text is not None}
    assert trio.current_time() == started


async def test_an_empty_mesh_has_a_backup(tmp_path):
    mesh = Mesh(tmp_path, {})
    assert await mesh.backup() == {}
    mesh.store.rmdir()
    assert await mesh.backup() == {}


async def test_a_removal_counts_when_the_control_plane_has_followed_it(autojump_clock, mesh):
    async def follow_later():
        await trio.sleep(3)
        mesh.follow()

    mesh.write(dict.fromkeys(FILES))
    assert await mesh.backup() == FILES
    with mesh.running():
        assert await mesh.backup() == FILES
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow_later)
            assert await mesh.backup() == {}


async def test_instances_that_keep_moving_do_not_prevent_a_backup(autojump_clock, mesh):
    async def move():
        for number in count(2):
            mesh.follow()
            mesh.write({"vm.yaml": resource("WorkloadEntry", "vm", f"{{address: 10.0.0.{number}}}")})
            await trio.sleep(3.9)

    mesh.write({"vm.yaml": resource("WorkloadEntry", "vm", "{address: 10.0.0.1}")})
    with mesh.running():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            await trio.sleep(0.1)
            assert "10.0.0.2" in (await mesh.backup())["vm.yaml"]
            nursery.cancel_scope.cancel()


async def test_an_edit_that_a_running_control_plane_does_not_confirm_is_beside_the_store(autojump_clock, mesh):
    edit = {"deny.yaml": f"{ALLOW}\n---\n{ROUTE}"}
    mesh.write(edit)
    with mesh.running():
        archive = await mesh.archive()
    assert (texts_of(archive.store), texts_of(archive.unapplied)) == (FILES, edit)
    assert await mesh.backup() == FILES | edit


async def test_another_directory_does_not_replace_what_is_in_force(autojump_clock, mesh, tmp_path):
    other = shutil.copytree(mesh.store, tmp_path / "other")
    assert await mesh.backup(other) == FILES
    (other / "deny.yaml").write_text(f"{ALLOW}\n---\n{ROUTE}")
    (other / "new.yaml").write_text(resource("AuthorizationPolicy", "all", "{rules: [{}]}"))
    archive = await mesh.archive(other)
    assert (texts_of(archive.store), archive.location.store) == (FILES, mesh.store)
    with pytest.raises(ConfigError, match=r"uses the store \S+store, not etcd://127.0.0.1:1"):
        await mesh.backup(type(other)("etcd://127.0.0.1:1"))
