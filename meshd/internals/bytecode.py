"""Caches the bytecode of the methods that attrs generates and of regular expressions, like Python caches that of modules.

attrs generates the source of a class's methods and compiles it when the class is created, at every start. For a
sidecar this takes a quarter of the start, also with compiled modules. With this module, the methods are compiled only
once. The module stores the bytecode in one file in ``__pycache__``, and finds it again by the source text. If the file
cannot be written or found, attrs compiles as usual. ``python -m meshd.internals.bytecode`` creates the file before
the first start. The module also frees what attrs leaves behind while it creates classes, which saves 5 MB
in a long-running process.

The same file has the regular expressions that modules compile while they are imported (``patterns.py``).

This module depends on two internals of attrs: ``attr._make`` calls ``compile`` and ``eval`` by these names, and uses
``_SALT``. If the probe fails, attrs compiles as usual.
"""

from __future__ import annotations

import contextlib
import gc
import hashlib
import importlib
import importlib.util
import linecache
import marshal
import os
import re
import struct
import sys
from pathlib import Path
from types import CodeType
from typing import Any, BinaryIO, Final, cast

from meshd.internals import patterns
from meshd.internals.switch import Internal

_SALT: Final = re.compile(r"hash\(\(\n +-?[0-9]+,")
"""A number in each class's ``__hash__`` that is different in every process.

It is replaced by 0. Different classes with equal fields then have equal hashes, but the values are still unequal.
"""

_MAX_CLASSES: Final = 6000
"""Maximum number of classes and regular expressions in the file, which is about twice those of meshd."""
_IN_FUNCTION: Final = 0x1
"""``inspect.CO_OPTIMIZED``: the flag that the code of a module or of a class does not have."""
_COMPILE_PATTERN: Final = re.compile
_CLASSES_PER_GC: Final = 16
"""Number of classes after which the garbage collector looks at the new objects."""
_VERSION: Final = importlib.util.MAGIC_NUMBER + b"4"
"""Python's version of bytecode, and the version of our format."""
_HEADER: Final = struct.Struct("<5sII")
"""The version, the size of the index and the size of the file."""
_INDEX_ENTRY: Final = struct.Struct("<32sII")
"""The digest of a class's source, and the offset and size of its bytecode."""


class _CacheFile:
    """An open cache file: the header, an index, and the bytecode of each class. A damaged file counts as empty.

    A process needs a quarter of the classes. The others would use memory if the file were read completely.
    """

    def __init__(self, path: Path) -> None:
        self._file: BinaryIO | None = None
        self._index = b""
        with contextlib.suppress(OSError, struct.error):
            self._file = file = path.open("rb")
            version, index_size, size = _HEADER.unpack(file.read(_HEADER.size))
            if version == _VERSION and index_size < size == os.fstat(file.fileno()).st_size:
                self._index = file.read(index_size - index_size % _INDEX_ENTRY.size)

    def digests(self) -> list[bytes]:
        """The digests of all classes in the file."""
        return [digest for digest, _, _ in _INDEX_ENTRY.iter_unpack(self._index)]

    def read(self, digest: bytes) -> bytes:
        """The bytecode of a class; empty if the file does not have it."""
        position = self._index.find(digest)
        if self._file is None or position < 0:
            return b""
        _, offset, size = _INDEX_ENTRY.unpack_from(self._index, position)
        return os.pread(self._file.fileno(), size, offset)

    def close(self) -> None:
        """Close the file."""
        if self._file is not None:
            self._file.close()


def _file_content(classes: dict[bytes, bytes]) -> bytes:
    """The cache file with this bytecode, which is given by digests."""
    index_size = len(classes) * _INDEX_ENTRY.size
    index, size = [], _HEADER.size + index_size
    for digest, code in classes.items():
        index.append(_INDEX_ENTRY.pack(digest, size, len(code)))
        size += len(code)
    return b"".join([_HEADER.pack(_VERSION, index_size, size), *index, *classes.values()])


class Bytecode:
    """The cache of one process."""

    def __init__(self) -> None:
        self._path: Path | None = None
        """None: attrs compiles itself."""
        self._stored: _CacheFile | None = None
        self._used: list[bytes] = []
        """The digests of this start."""
        self._missed: dict[bytes, bytes] = {}
        """The bytecode that this start has compiled."""
        self._collects = True
        self._class_count = 0

    def recall(self, *, collects: bool = True) -> None:
        """Give attrs the bytecode of earlier starts. Call this before any module with attrs classes is loaded.

        Args:
            collects: Whether to free what attrs leaves behind. This takes a tenth of the start.
        """
        self._collects = collects
        if sys.implementation.cache_tag and INTERNAL.is_active:
            self._path = Path(importlib.util.cache_from_source(__file__)).with_suffix(".classes")
            self._stored = _CacheFile(self._path)
            _attrs_globals().update(compile=self._compile, eval=_define_methods if collects else eval)
            if patterns.INTERNAL.is_active:
                vars(re).update(compile=self._compile_pattern)
            # The collections of ``_compile`` need not look at the modules that are already loaded.
            gc.freeze()

    def _compile(self, source: str, filename: str, mode: str) -> CodeType:
        # attrs stores the source for debuggers, and replaces each class by one with slots. A process does not get
        # smaller when both are freed after the start, but the next classes can use memory that is freed now.
        linecache.cache.pop(filename, None)
        if self._collects and self._class_count and self._class_count % _CLASSES_PER_GC == 0:
            # The class under construction survives each collection, so some include the next generation.
            gc.collect(0 if self._class_count % (4 * _CLASSES_PER_GC) else 1)
        self._class_count += 1
        source = _SALT.sub("hash((0,", source)
        digest = hashlib.sha256(f"{filename}\n{source}".encode()).digest()
        self._used.append(digest)
        with contextlib.suppress(OSError, ValueError, EOFError, TypeError):
            if self._stored is not None and (stored := self._stored.read(digest)):
                # A user who can write this file can change meshd's own modules, too.
                return cast("CodeType", marshal.loads(stored))  # noqa: S302
        code: CodeType = compile(source, filename, mode)
        self._missed[digest] = marshal.dumps(code)
        return code

    def _compile_pattern(self, pattern: Any, flags: int = 0) -> re.Pattern[Any]:
        # Functions also compile the expressions of users, which must not be stored. A compiled module has no frame, so
        # its caller is Python's import system.
        caller = sys._getframe(1).f_code
        is_constant = not caller.co_flags & _IN_FUNCTION or caller.co_name == "_call_with_frames_removed"
        if self._stored is None or not is_constant or type(pattern) not in {str, bytes}:
            return _COMPILE_PATTERN(pattern, flags)
        digest = hashlib.sha256(f"{sys.hexversion} {int(flags)} {pattern!a}".encode()).digest()
        self._used.append(digest)
        with contextlib.suppress(OSError, ValueError, EOFError, TypeError, RuntimeError):
            return patterns.create_pattern(pattern, self._stored.read(digest))
        self._missed[digest] = patterns.translate_pattern(pattern, int(flags))
        return patterns.create_pattern(pattern, self._missed[digest])

    def keep(self) -> None:
        """All modules are loaded: store the new bytecode of this start, if there is any.

        From now on attrs and ``re`` compile as usual.
        """
        path, stored, used, missed = self._path, self._stored, self._used, self._missed
        if path is None or stored is None:
            return
        _attrs_globals().pop("compile", None)
        _attrs_globals().pop("eval", None)
        vars(re).update(compile=_COMPILE_PATTERN)
        stored.close()
        self._path, self._stored, self._used, self._missed = None, None, [], {}
        if missed and not sys.dont_write_bytecode:
            with contextlib.suppress(OSError):
                _add_to_file(path, missed, used)


def _define_methods(code: CodeType, names: dict[str, object], methods: dict[str, object] | None = None) -> None:
    # attrs gives each class a copy of all names of its module, for ``get_type_hints(cls.__init__)``. Only the classes
    # of users may need that.
    if methods is not None and str(names.get("__name__")).startswith(("meshd.", "trio.")):
        names = {name: names[name] for name in ("__name__", *_names_in(code)) if name in names}
    exec(code, names, methods)  # noqa: S102


def _names_in(code: CodeType) -> list[str]:
    nested = (each for each in code.co_consts if isinstance(each, CodeType))
    return [*code.co_names, *(name for each in nested for name in _names_in(each))]


def _add_to_file(path: Path, classes: dict[bytes, bytes], used: list[bytes]) -> None:
    """Add the bytecode of classes. If old releases have filled the file, only the classes in ``used`` stay."""
    path.parent.mkdir(0o755, exist_ok=True)
    new = path.with_name(f"{path.name}.{os.getpid()}")
    try:
        # The file is opened first, so a process without the right to write does not read the old one.
        with open(new, "wb", opener=_create) as file, contextlib.closing(_CacheFile(path)) as stored:
            digests = stored.digests()
            if len(digests) + len(classes) > _MAX_CLASSES:
                digests = used
            file.write(_file_content({each: code for each in digests if (code := stored.read(each))} | classes))
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


def _create(path: str, flags: int) -> int:
    # As for Python's own bytecode, no umask may let other users write the code that this process runs.
    return os.open(path, flags, 0o644)


def _attrs_globals() -> dict[str, object]:
    return vars(importlib.import_module("attr._make"))


def _probe() -> bool:
    import attrs

    bytecode, names = Bytecode(), _attrs_globals()
    if "compile" in names:
        return False
    names.update(compile=bytecode._compile, eval=_define_methods)
    try:
        point = attrs.make_class("Point", ["x"], frozen=True, slots=True, repr=False)
    finally:
        del names["compile"], names["eval"]
    return bool(bytecode._used) and len({point(1), point(1), point(2)}) == 2


INTERNAL: Final = Internal("bytecode", _probe)
BYTECODE: Final = Bytecode()
"""The cache of this process."""


def prepare() -> None:
    """Compile and store all classes of meshd, even if Python is configured to write no bytecode."""
    import pkgutil

    sys.dont_write_bytecode = False
    BYTECODE.recall()
    for module in pkgutil.walk_packages([str(Path(__file__).parents[1])], "meshd."):
        # Some modules need a package that is optional, such as pytest.
        with contextlib.suppress(ImportError):
            importlib.import_module(module.name)
    BYTECODE.keep()


if __name__ == "__main__":
    prepare()
