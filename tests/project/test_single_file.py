"""The first code of the single file: where it unpacks itself, and what it prints."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.system.programs import needs_linux, run_command
from tools.artefacts import bootstrap, single_file

BOOTSTRAP = """
import os, time

def bootstrap():
    time.sleep(float(os.environ.get("TAKES", "0")))
    print(os.environ["SHIV_ROOT"])
"""


@pytest.fixture
def program(tmp_path: Path) -> Path:
    """A file with our start program, and a replacement for shiv's part."""
    path = tmp_path / "meshd"
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("__main__.py", Path(bootstrap.__file__).read_text())
        archive.writestr("environment.json", json.dumps({"build_id": "abc"}))
        archive.writestr("_bootstrap.py", BOOTSTRAP)
    return path


def run(program: Path, **environ: str) -> subprocess.CompletedProcess[str]:
    return run_command([sys.executable, "-S", program], env=environ, cwd=program.parent)


def test_the_home_directory_is_the_first_choice(program: Path, tmp_path: Path) -> None:
    (tmp_path / "home").mkdir()
    done = run(program, HOME=str(tmp_path / "home"))
    assert (done.stdout, done.stderr) == (f"{tmp_path}/home/.shiv\n", "")


def test_without_a_home_directory_there_is_another_one(program: Path, tmp_path: Path) -> None:
    done = run(program, HOME="/nonexistent", XDG_CACHE_HOME=str(tmp_path / "cache"))
    assert (done.stdout, done.stderr) == (f"{tmp_path}/cache/meshd-program\n", "")
    assert (tmp_path / "cache" / "meshd-program").stat().st_mode & 0o777 == 0o700


def test_the_file_for_another_processor_says_so(program: Path, tmp_path: Path) -> None:
    other = tmp_path / "other"
    with zipfile.ZipFile(program) as own, zipfile.ZipFile(other, "w") as archive:
        for name in own.namelist():
            archive.writestr(name, own.read(name).replace(b'MACHINE = ""', b'MACHINE = "vax"'))
    done = run(other, SHIV_ROOT=str(tmp_path))
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith("meshd: this file is for vax, and this machine has ")


def test_a_slow_start_prints_one_line(program: Path, tmp_path: Path) -> None:
    done = run(program, SHIV_ROOT=str(tmp_path), TAKES="0.6")
    assert (
        done.stderr
        == f"meshd: unpacking this program into {tmp_path}/meshd_abc; only the first start takes this long\n"
    )


def test_directories_that_others_can_change_are_not_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    shared.chmod(0o777)
    assert not bootstrap.is_usable(shared)
    assert bootstrap.is_usable(tmp_path / "own")
    monkeypatch.setattr(os, "geteuid", lambda: 12345)
    assert not bootstrap.is_usable(tmp_path / "own")


@needs_linux
def test_a_directory_with_noexec_is_the_last_choice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home, other = tmp_path / "home", tmp_path / "other"
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_flag=os.ST_NOEXEC if path == home else 0))
    assert bootstrap.choose([home, other]) == other
    assert bootstrap.choose([home]) == home


def test_files_in_a_temporary_directory_stay_new(tmp_path: Path) -> None:
    (tmp_path / "module.py").touch()
    for path in (tmp_path / "module.py", tmp_path):
        os.utime(path, (1, 1))
    bootstrap.keep(tmp_path)
    assert (tmp_path / "module.py").stat().st_mtime > 1


def test_the_umask_of_the_user_does_not_change_the_file(tmp_path: Path) -> None:
    (tmp_path / "module").write_text("")
    modes = []
    with zipfile.ZipFile(tmp_path / "archive", "w") as archive:
        for mode in (0o600, 0o664, 0o700, 0o775):
            (tmp_path / "module").chmod(mode)
            found = (tmp_path / "module").stat()
            single_file.write_with_fixed_mode(archive, str(mode), b"", (2026, 1, 1, 0, 0, 0), 0, stat=found)
            modes.append(archive.getinfo(str(mode)).external_attr >> 16)
    assert modes == [0o100644, 0o100644, 0o100755, 0o100755]
