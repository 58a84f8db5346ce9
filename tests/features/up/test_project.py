"""Commands find the mesh of a project from its directory."""

import shutil
from pathlib import Path

import pytest

from meshd.app.project import find_project, find_runtime, link_of
from meshd.app.proxy.discovery import find_control
from meshd.app.settings import ControlAccess
from meshd.cli.clients.meshes import runtime_directory
from meshd.control import discovery
from meshd.errors import StartError
from meshd.features.up.project import mark_project
from meshd.features.up.runner.session import advertise


def publish_control_plane(runtime: Path) -> Path:
    discovery.write(runtime, discovery.make_descriptor("https://127.0.0.1:1", "cluster.local", "", "secret"))
    return runtime


@pytest.fixture
def environ(tmp_path):
    return {"MESHD_RUNTIME_DIR": str(publish_control_plane(tmp_path / "default"))}


@pytest.fixture
def shop(tmp_path, environ, monkeypatch):
    """A project whose mesh has ended. The test runs in a subdirectory."""
    (tmp_path / "shop/src").mkdir(parents=True)
    mark_project(tmp_path / "shop", environ)
    monkeypatch.chdir(tmp_path / "shop/src")
    return tmp_path / "shop"


def test_the_nearest_project_decides_also_if_it_does_not_run(tmp_path, shop, environ, monkeypatch):
    with advertise(link_of(shop, environ), publish_control_plane(tmp_path / "outer")):
        assert runtime_directory(environ) == find_runtime(environ) == tmp_path / "outer"
        mark_project(shop / "src", environ)
        with advertise(link_of(shop / "src", environ), tmp_path / "inner"):
            assert discovery.find(runtime_directory(environ)) is None, "the inner one was killed"
            publish_control_plane(tmp_path / "inner")
            assert runtime_directory(environ) == tmp_path / "inner"
        monkeypatch.chdir(tmp_path)
        assert runtime_directory(environ) == tmp_path / "default"


def test_a_project_stays_one_after_a_reboot_a_move_and_for_another_user(tmp_path, shop, environ):
    shutil.rmtree(tmp_path / "default")
    moved = shop.rename(tmp_path / "moved")
    for each in (environ, {"HOME": str(tmp_path / "root")}):
        with pytest.raises(StartError, match=f"{moved} is a project of `meshd up`"):
            find_runtime(each)


def test_links_into_and_out_of_a_project(tmp_path, shop, environ, monkeypatch):
    (tmp_path / "shared").mkdir()
    (shop / "shared").symlink_to(tmp_path / "shared")
    (tmp_path / "link").symlink_to(shop / "src")
    for path in (tmp_path / "link", shop / "shared"):
        monkeypatch.chdir(path)
        assert find_project(environ | {"PWD": str(path)}).directory == shop
    assert find_project(environ | {"PWD": str(shop / "src")}) is None, "the variable is out of date"


def test_a_new_checkout_is_a_project_only_with_resources(tmp_path, monkeypatch):
    environ = {"HOME": str(tmp_path)}
    monkeypatch.chdir(tmp_path)
    (tmp_path / "Procfile").touch()
    assert find_project(environ) is None
    (tmp_path / "mesh").mkdir()
    assert find_project(environ).directory == tmp_path
    (tmp_path / "Procfile").unlink()
    assert find_project(environ) is None


def test_a_worktree_of_a_project_is_one(tmp_path, shop, environ, monkeypatch):
    (tmp_path / "branch").mkdir()
    (tmp_path / "branch/Procfile").touch()
    (tmp_path / "branch/.git").write_text(f"gitdir: {shop}/.git/worktrees/branch\n")
    monkeypatch.chdir(tmp_path / "branch")
    assert find_project(environ).directory == tmp_path / "branch"
    shutil.rmtree(shop)
    assert find_project(environ) is None


def test_the_variable_names_a_mesh_unless_the_project_has_run_with_it(tmp_path, shop, environ):
    assert find_control(ControlAccess(), environ, float) is None
    other = {"MESHD_RUNTIME_DIR": str(publish_control_plane(tmp_path / "other"))}
    assert (runtime_directory(other), find_runtime(other)) == (tmp_path / "other", None)
    assert find_control(ControlAccess(), other, float) is not None


def test_a_process_that_outlives_its_mesh_gets_no_other(tmp_path):
    with pytest.raises(StartError, match="has ended"):
        find_runtime({"MESHD_RUNTIME_DIR": str(tmp_path / "meshd-up-abc")})
