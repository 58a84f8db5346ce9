"""The modules that an adapter's process has imported from the user's directory.

The proxy watches their files, and keeps their source for a process that replaces a failed one.
"""

from __future__ import annotations

import sys
import traceback
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType

from meshd.disk import bounded
from meshd.policy.adapters.code import LIBRARIES
from meshd.policy.adapters.messages import SavedModule
from meshd.units import MIB

MAX_IMPORTS = 100
"""The proxy checks each of these files once a second."""
MAX_SAVED_SIZE = 4 * MIB
"""For all modules together."""


def find_imports(origin: Path, error: BaseException | None = None) -> tuple[str, ...]:
    """The files to watch. After an error, they include the places that may correct it."""
    files = list(_own_modules(origin).values())
    if error is not None:
        files += [frame.f_code.co_filename for frame, _ in traceback.walk_tb(error.__traceback__)]
    if isinstance(error, SyntaxError):
        files.append(str(error.filename))
    own_files = {file for file in files if _is_own(file, origin)}
    if isinstance(error, ImportError):
        own_files |= {str(origin.parent), str(origin.with_name(LIBRARIES))}
    return tuple(sorted(own_files, key=lambda file: (file.count("/"), file))[:MAX_IMPORTS])


def save_modules(origin: Path) -> tuple[SavedModule, ...]:
    """The source of all of them, or of none if it is too large, because a part may not fit the later files."""
    saved, size = [], 0
    for name, file in _own_modules(origin).items():
        if file.endswith(".py"):
            with suppress(OSError):
                source = bounded.read_file(file)
                saved.append((name, file, source))
                size += len(source)
        if size > MAX_SAVED_SIZE:
            return ()
    return tuple(saved)


def _own_modules(origin: Path) -> dict[str, str]:
    files = {}
    for name, module in sys.modules.copy().items():
        # A usual attribute lookup would make a lazy module load itself.
        with suppress(AttributeError):
            files[name] = str(object.__getattribute__(module, "__file__"))
    return {name: file for name, file in files.items() if _is_own(file, origin)}


def _is_own(file: str, origin: Path) -> bool:
    # In a test, the directory is often the project's root, which contains its virtual environment.
    is_library = file.startswith(f"{origin.with_name(LIBRARIES)}/") or "/site-packages/" in file
    return file.startswith(f"{origin.parent}/") and file != str(origin) and not is_library


class _SavedLoader(SourceFileLoader):
    def __init__(self, name: str, file: str, source: bytes) -> None:
        super().__init__(name, file)
        self._source = source

    def get_code(self, _fullname: str) -> CodeType:
        return self.source_to_code(self._source, self.path)


class SavedFinder:
    """An entry of ``sys.meta_path`` that imports saved modules, whatever has happened to their files."""

    def __init__(self, modules: tuple[SavedModule, ...]) -> None:
        self._loaders = {name: _SavedLoader(name, file, source) for name, file, source in modules}

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        loader = self._loaders.get(name)
        return None if loader is None else spec_from_file_location(name, loader.path, loader=loader)
