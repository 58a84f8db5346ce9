"""Compiled modules are used completely or not at all. ``.ci/install-artefacts`` also damages a real installation."""

from __future__ import annotations

import importlib
import os
import sys
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshd.internals.compiled import FINDER, INDEX_SUFFIX, LIBRARY, LibraryFinder, checksum, entry_name
from tests.support.system.programs import needs_linux
from tools.compiler import settings

MODULES = settings(Path(__file__).parents[2])["modules"]
NAMES = ["shop.client", "shop.server"]


@pytest.fixture
def library(tmp_path: Path) -> Path:
    """A complete installation, with a library that this system cannot load."""
    path = tmp_path / f"{LIBRARY}{EXTENSION_SUFFIXES[0]}"
    path.write_bytes(b"for another system" * 5000)
    index(path).write_text("\n".join([checksum(str(path), NAMES), *NAMES]))
    return path


def index(library: Path) -> Path:
    return Path(f"{library}{INDEX_SUFFIX}")


def problem(library: Path) -> str:
    """The reason for plain Python, which must then apply to all modules."""
    finder = LibraryFinder(str(library.parent))
    assert [finder.find_spec(name) for name in NAMES] == [None, None]
    return finder.problem()


def test_all_modules_of_this_process_have_the_same_form() -> None:
    loaders = [importlib.import_module(module).__loader__ for module in MODULES]
    assert {isinstance(loader, ExtensionFileLoader) for loader in loaders} == {not FINDER.problem()}
    assert not {entry_name(module) for module in MODULES} & sys.modules.keys()


def test_each_module_has_its_own_entry() -> None:
    assert len({entry_name(module) for module in MODULES}) == len(MODULES)


def test_the_reason_has_the_message_of_the_system(library: Path) -> None:
    assert problem(library).startswith("the system cannot load the compiled modules: ")
    assert str(library) in problem(library)


@needs_linux
def test_a_directory_with_noexec_is_named(library: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_NOEXEC))
    assert problem(library) == f"{library.parent} is mounted with noexec"


@pytest.mark.parametrize("end", [b"", b"M", b"mm"])
def test_a_changed_library_is_not_loaded(library: Path, end: bytes) -> None:
    library.write_bytes(library.read_bytes()[:-1] + end)
    assert problem(library) == f"{library} is damaged; reinstall meshd"


def test_an_index_that_lacks_a_module_gives_no_mixture(library: Path) -> None:
    index(library).write_text(index(library).read_text().removesuffix(NAMES[-1]))
    assert problem(library) == f"{library} is damaged; reinstall meshd"


@pytest.mark.parametrize("data", [None, b"", b"\xff\0"])
def test_a_library_needs_its_index(library: Path, data: bytes | None) -> None:
    index(library).unlink()
    if data is not None:
        index(library).write_bytes(data)
    assert problem(library) == f"{index(library)} is missing or damaged; reinstall meshd"


def test_a_missing_library_is_named(library: Path) -> None:
    library.unlink()
    assert problem(library) == f"{library} cannot be read: no such file or directory"


def test_libraries_for_other_pythons_are_named(library: Path) -> None:
    index(library).unlink()
    library.rename(library.with_name(f"{LIBRARY}.cpython-399-x86_64-linux-musl.so"))
    assert problem(library).startswith("the compiled modules are for cpython-399-x86_64-linux-musl, not for cpython-3")


def test_an_installation_can_have_only_python(tmp_path: Path) -> None:
    assert LibraryFinder(str(tmp_path)).problem() == "this installation has no compiled modules"
    assert LibraryFinder(str(tmp_path / "archive.zip")).problem() == "this installation has no compiled modules"
