"""Which files are sent to a control plane."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.cli.files.upload import read_texts
from meshd.disk.bounded import MAX_INPUT_SIZE
from meshd.errors import ConfigError


def test_of_a_directory_what_can_be_meant(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("apiVersion: v1\n")
    (tmp_path / "note.txt").write_text("apiVersion: v1\n")
    with (tmp_path / "data.json").open("wb") as file:
        file.truncate(2 * MAX_INPUT_SIZE + 3)
    assert [(Path(each.name).name, each.named) for each in read_texts([tmp_path])] == [("a.yaml", False)]
    with pytest.raises(
        ConfigError, match=f"the file has {2 * MAX_INPUT_SIZE + 3} bytes, but the limit is {MAX_INPUT_SIZE}"
    ):
        read_texts([tmp_path / "data.json"])


@pytest.fixture
def folder(tmp_path):
    for name in ("mesh/team", "mesh/.git", "other"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "a.yaml").write_text("apiVersion: v1\n")
    return tmp_path / "mesh"


@pytest.mark.parametrize("target", ["../other", "missing"])
def test_a_link_that_is_left_out_has_a_warning(folder, capsys, target):
    (folder / "linked").symlink_to(target)
    (folder / ".#lock.yaml").symlink_to("editor")
    assert [each.name for each in read_texts([folder])] == [str(folder / "team/a.yaml")]
    (line,) = capsys.readouterr().err.splitlines()
    assert f"warning: {folder}/linked: " in line


def test_a_link_to_a_missing_file_is_an_error(folder):
    (folder / "b.yaml").symlink_to("missing")
    with pytest.raises(ConfigError, match="no such file") as raised:
        read_texts([folder])
    assert raised.value.origin == str(folder / "b.yaml")


def test_an_unreadable_directory_is_an_error(folder, monkeypatch):
    scandir = os.scandir

    def refuse_team(path):
        if path == str(folder / "team"):
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", refuse_team)
    with pytest.raises(ConfigError, match="permission denied"):
        read_texts([folder])


def test_each_file_is_sent_once(folder):
    (folder / "current.yaml").symlink_to("team/a.yaml")
    (folder / "linked").symlink_to("../other")
    paths = [folder, folder / "team/a.yaml", folder / "team", folder / "linked"]
    assert [each.named for each in read_texts(paths)] == [True, False]


def test_a_url_is_no_file() -> None:
    with pytest.raises(ConfigError, match="use a pipe, such as") as raised:
        read_texts([Path("https://example.com/a.yaml")])
    assert raised.value.origin == "https://example.com/a.yaml"


@pytest.mark.slow
def test_who_sends_texts_does_not_read_them() -> None:
    """The kinds of Istio take as long to load as all else that ``meshd apply`` needs."""
    code = "import sys, meshd.cli.config.client, meshd.cli.files.upload; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert not {"meshd.config.kinds.registry", "meshd.protocol.snapshot.root"} & set(loaded)
