"""A backup has the configuration in force, or there is none."""

from __future__ import annotations

import shutil
from contextlib import closing
from functools import partial
from itertools import count

import attrs
import pytest
import trio

from meshd.app.control.backup.create import create_complete_backup
from meshd.app.control.backup.location import Location, write_location
from meshd.app.control.preflight import LOCK_FILE
from meshd.config.documents.directory import DirectoryStore
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.reader import FileReader
from meshd.disk.locks import acquire_lock
from meshd.errors import ConfigError
from meshd.unknown import UnknownResult
from tests.support.builders.installations import install
from tests.support.builders.resources import resource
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
        self._memory = LastValidResourceStore(self.state / "last-good")
        store = DirectoryStore([self.store], Loader(), wall_clock=lambda: 1.0)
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

    async def backup(self, store=None):
        installation = attrs.evolve(self.installation, location=Location(store or self.store))
        backup = await create_complete_backup(installation, memory_dependencies())
        return {name: text.decode() for name, text in backup.store.items()}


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
async def test_a_store_without_a_resource_in_force_gives_no_backup(autojump_clock, mesh, fault, is_running):
    damage, problem = FAULTS[fault]
    damage(mesh)
    mesh.follow()
    with mesh.running() as lock:
        if not is_running:
            lock.close()
        with pytest.raises(ConfigError, match=problem):
            await mesh.backup()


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
    with pytest.raises(ConfigError, match="start the control plane if you have removed them on purpose"):
        await mesh.backup()
    with mesh.running():
        with pytest.raises(ConfigError, match="nobody is missing"):
            await mesh.backup()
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


async def test_an_edit_that_a_running_control_plane_does_not_confirm_is_unknown(autojump_clock, mesh):
    edit = {"deny.yaml": f"{ALLOW}\n---\n{ROUTE}"}
    mesh.write(edit)
    with mesh.running(), pytest.raises(UnknownResult, match="nobody is different"):
        await mesh.backup()
    assert await mesh.backup() == FILES | edit


async def test_another_store_must_have_the_same_resources(autojump_clock, mesh, tmp_path):
    other = shutil.copytree(mesh.store, tmp_path / "other")
    assert await mesh.backup(other) == FILES
    (other / "deny.yaml").write_text(f"{ALLOW}\n---\n{ROUTE}")
    with pytest.raises(ConfigError, match="nobody is different"):
        await mesh.backup(other)
    with pytest.raises(ConfigError, match=r"uses the store \S+store, not etcd://127.0.0.1:1"):
        await mesh.backup(type(other)("etcd://127.0.0.1:1"))
