"""Classes are compiled once for all starts, and behave as if they had been compiled now."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import meshd
from meshd.internals.bytecode import Bytecode, _add_to_file, _CacheFile
from meshd.internals.patterns import create_pattern, translate_pattern

CODE = """
import sys
from meshd.internals.bytecode import BYTECODE

BYTECODE.recall()
import attrs

@attrs.frozen
class Point:
    x: int
    y: str = ""

@attrs.frozen
class Other:
    x: int
    y: str = ""

@attrs.define
class Later:
    z: float = 0.5

from meshd.net.address import Address
assert "attrs" in Point.__init__.__globals__ and "attrs" not in Address.__init__.__globals__

same = Point(1, "a") == Point(1, "a") and hash(Point(1, "a")) == hash(Point(1, "a")) and len({Point(1), Other(1)}) == 2
print(bool(BYTECODE._missed), same, Point(1), Later())
BYTECODE.keep()

@attrs.frozen
class Last:
    x: int
print(Last(1))
"""


def start(cache: Path) -> list[str]:
    environment = {**os.environ, "PYTHONPYCACHEPREFIX": str(cache)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    done = subprocess.run(
        [sys.executable, "-c", CODE], env=environment, capture_output=True, text=True, check=True, timeout=60
    )
    assert not done.stderr
    return done.stdout.splitlines()


def kept(cache: Path) -> Path:
    [file] = cache.rglob("bytecode.*.classes")
    return file


@pytest.mark.slow
def test_a_second_start_compiles_nothing(tmp_path: Path) -> None:
    assert start(tmp_path) == ["True True Point(x=1, y='') Later(z=0.5)", "Last(x=1)"]
    written = kept(tmp_path).stat().st_mtime_ns
    assert start(tmp_path) == ["False True Point(x=1, y='') Later(z=0.5)", "Last(x=1)"]
    assert kept(tmp_path).stat().st_mtime_ns == written


@pytest.mark.parametrize("damage", [lambda data: b"", lambda data: data[:-9], lambda data: b"old!" + data[4:]])
@pytest.mark.slow
@pytest.mark.sample(1)
def test_what_cannot_be_read_is_made_anew(tmp_path: Path, damage) -> None:
    start(tmp_path)
    file = kept(tmp_path)
    good = file.read_bytes()
    file.write_bytes(damage(good))
    assert start(tmp_path)[0].startswith("True True")
    assert len(file.read_bytes()) == len(good)


def test_other_users_cannot_write_the_file_with_any_umask(tmp_path: Path) -> None:
    file, umask = tmp_path / "bytecode.classes", os.umask(0)
    try:
        _add_to_file(file, {bytes(32): b"code"}, [])
    finally:
        os.umask(umask)
    assert not file.stat().st_mode & 0o022


@pytest.mark.long
def test_it_can_be_made_before_the_first_start(tmp_path: Path) -> None:
    shutil.copytree(
        Path(meshd.__file__).parent, tmp_path / "meshd", ignore=shutil.ignore_patterns("*.classes*", "*.so")
    )
    environment = {**os.environ, "PYTHONPATH": str(tmp_path), "PYTHONSAFEPATH": "1", "PYTHONDONTWRITEBYTECODE": "1"}
    subprocess.run([sys.executable, "-m", "meshd.internals.bytecode"], env=environment, check=True, timeout=120)
    assert kept(tmp_path).is_file()
    code = (
        "from meshd.internals.bytecode import BYTECODE; BYTECODE.recall()\n"
        "import meshd.app.proxy.sidecar, meshd.app.proxy.sources.control, meshd.app.control.program\n"
        "print(len(BYTECODE._used) > 300, len(BYTECODE._missed))"
    )
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["True", "0"]


@pytest.mark.slow
def test_where_nothing_can_be_written_nothing_is_missing(tmp_path: Path) -> None:
    tmp_path.joinpath("file").write_text("")
    assert start(tmp_path / "file") == ["True True Point(x=1, y='') Later(z=0.5)", "Last(x=1)"]


@pytest.mark.parametrize(
    ("text", "flags"), [(r"(?P<a>\w)(x)?(?P<b>[ä-ü])", re.IGNORECASE), (rb"[^\r\n]++", 0), ("(?x) a | b ", re.ASCII)]
)
def test_a_stored_pattern_is_the_one_that_python_compiles(text, flags: int) -> None:
    pattern, expected = create_pattern(text, translate_pattern(text, int(flags))), re.compile(text, flags)
    assert (pattern, pattern.groups, pattern.groupindex) == (expected, expected.groups, expected.groupindex)


def test_only_the_patterns_of_modules_are_stored(tmp_path: Path) -> None:
    cache = Bytecode()
    cache._stored = _CacheFile(tmp_path / "missing")
    assert cache._compile_pattern("of a user").pattern == "of a user"
    assert not cache._missed
    exec("compile('of a module')", {"compile": cache._compile_pattern})
    assert len(cache._missed) == 1
