"""Which files are sent to a control plane."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.cli.files.upload import read_texts
from meshd.config.documents.input import MAX_INPUT_SIZE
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


def test_whatever_is_left_out_of_a_directory_has_a_warning(tmp_path, monkeypatch, capsys):
    for name in ("mesh/open", "mesh/closed", "mesh/.git", "other"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "a.yaml").write_text("apiVersion: v1\n")
    mesh = tmp_path / "mesh"
    (mesh / "linked").symlink_to("../other")
    (mesh / "broken.yaml").symlink_to("missing")
    scandir = os.scandir

    def refuse_closed(path):
        if path == str(mesh / "closed"):
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", refuse_closed)
    assert [each.name for each in read_texts([mesh])] == [str(mesh / "open/a.yaml")]
    warned = [Path(line.split(": ")[2]).name for line in capsys.readouterr().err.splitlines()]
    assert warned == ["linked", "closed", "broken.yaml"]
    assert len(read_texts([mesh / "linked"])) == 1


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
