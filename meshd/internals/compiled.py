"""Loads the compiled form of the request path, if the installation has one that works here.

``tools/compiler.py`` writes two files for each version of Python, beside the package ``meshd``: a library with all
compiled modules, and an index with a checksum and the names of the modules. Python itself finds only the ``.py`` files.
``LibraryFinder`` decides once, before the first of these modules is imported, so a process never has both forms.

Every process imports this module first, so it uses neither ``pathlib`` nor ``typing``.
"""

from __future__ import annotations

import os
import sys
from binascii import crc32
from collections.abc import Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, SourceFileLoader
from types import ModuleType

LIBRARY = "meshd__mypyc"
"""The name of the library as a module. mypyc selects it."""
INDEX_SUFFIX = ".txt"


def entry_name(module: str) -> str:
    """The name under which the library has a module. Python uses only the last part of a name, which is not unique."""
    return f"{LIBRARY}__{module.replace('.', '__')}"


def checksum(library: str, modules: list[str]) -> str:
    """The first line of the index."""
    value = crc32(" ".join(modules).encode())
    with open(library, "rb", buffering=0) as file:
        # Larger pieces would stay in the memory of the process.
        while data := file.read(32 * 1024):
            value = crc32(data, value)
    return f"{value:08x}"


class _EntryLoader(ExtensionFileLoader):
    def create_module(self, spec: ModuleSpec) -> ModuleType:
        entry = entry_name(spec.name)
        try:
            return super().create_module(ModuleSpec(entry, self, origin=self.path))
        finally:
            sys.modules.pop(entry, None)


class LibraryFinder:
    """The entry of ``sys.meta_path`` for the compiled modules."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._library = os.path.join(directory, LIBRARY + EXTENSION_SUFFIXES[0])
        self._problem: str | None = None
        try:
            with open(self._library + INDEX_SUFFIX, encoding="ascii", errors="replace") as file:
                words = file.read().split()
        except OSError:
            words = []
        self._checksum = "".join(words[:1])
        self.modules = words[1:]

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        """The compiled form of a module. With None, Python continues its usual search."""
        if name not in self.modules or self.problem():
            return None
        return ModuleSpec(name, _EntryLoader(name, self._library), origin=self._library)

    def problem(self) -> str:
        """Why the modules run as plain Python; "" if they are compiled. The first call loads the library."""
        if self._problem is None:
            self._problem = self._load() if self.modules else self._no_index_reason()
        return self._problem

    def _load(self) -> str:
        loader = ExtensionFileLoader(LIBRARY, self._library)
        try:
            # The system does not check a library: a damaged one would end the process with a signal.
            if checksum(self._library, self.modules) != self._checksum:
                return f"{self._library} is damaged; reinstall meshd"
            library = loader.create_module(ModuleSpec(LIBRARY, loader, origin=self._library))
            loader.exec_module(library)
        except OSError as error:
            return f"{self._library} cannot be read: {(error.strerror or str(error)).lower()}"
        except ImportError as error:
            if os.statvfs(self._directory).f_flag & getattr(os, "ST_NOEXEC", 0):
                return f"{self._directory} is mounted with noexec"
            return f"the system cannot load the compiled modules: {error}"
        sys.modules[LIBRARY] = library
        return ""

    def _no_index_reason(self) -> str:
        if os.path.exists(self._library):
            return f"{self._library}{INDEX_SUFFIX} is missing or damaged; reinstall meshd"
        names = os.listdir(self._directory) if os.access(self._directory, os.R_OK) else []
        others = sorted(name.split(".")[1] for name in names if name.startswith(f"{LIBRARY}.") and name.endswith(".so"))
        if not others:
            return "this installation has no compiled modules"
        return f"the compiled modules are for {', '.join(others)}, not for {EXTENSION_SUFFIXES[0].split('.')[1]}"


FINDER = LibraryFinder(os.path.dirname(os.path.dirname(os.path.dirname(__file__))))
"""The finder of this process."""


class _SourceFinder:
    """Finds meshd's ``.py`` files with one system call. Python's own search takes a twentieth of a command."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        if not path or not name.startswith("meshd."):
            return None
        file = f"{path[0]}/{name.rpartition('.')[2]}.py"
        if not os.path.isfile(file):
            return None
        spec = ModuleSpec(name, SourceFileLoader(name, file), origin=file)
        spec.has_location = True
        return spec


def use_source_files() -> None:
    """Do not use the library, unless it is loaded already. To check and load it takes longer than a few requests."""
    if LIBRARY not in sys.modules:
        sys.meta_path.insert(0, _SourceFinder())


def install_finder() -> None:
    """Let Python find the compiled modules before the ``.py`` files."""
    if FINDER.modules:
        sys.meta_path.insert(0, FINDER)
