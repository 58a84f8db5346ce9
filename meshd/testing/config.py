"""The configuration of a test's mesh: read from YAML files and kept in memory."""

from __future__ import annotations

import json
import math
from collections.abc import Awaitable, Callable, Generator, Iterable, Sequence
from pathlib import Path
from typing import Any

import trio

from meshd.config.documents.files import YAML_SUFFIXES, has_suffix
from meshd.config.documents.source import Entry, SourceSet, read_entries, uncertain_files
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.namespaces import PREFIX
from meshd.disk import bounded
from meshd.errors import ConfigError
from meshd.testing.declarations import Declarations


def read_yaml_files(paths: Iterable[str | Path], beside: Path | None) -> list[tuple[Path, bytes]]:
    """The YAML files of these paths, with their texts.

    Args:
        paths: Files, and directories of them.
        beside: An additional directory for relative paths.

    Raises:
        FileNotFoundError: a path does not exist.
        ValueError: it is a YAML text instead of a path, or a directory without YAML.
    """
    contents: list[tuple[Path, bytes]] = []
    for each in paths:
        if isinstance(each, str) and ("\n" in each or each.startswith("{")):
            raise ValueError("load() takes paths; use apply() for YAML texts")
        files = yaml_files(_locate(Path(each), beside))
        if not files:
            raise ValueError(f"{each}: there is no YAML file in this directory")
        contents += [(path, bounded.read_file(path)) for path in files]
    return contents


def yaml_files(path: Path) -> list[Path]:
    """A file, or the YAML files and the JSON files with resources in a directory and its subdirectories, in order."""
    if not path.is_dir():
        return [path]
    # A namespace directory is often a link, which ``rglob`` does not follow.
    links = (each for each in path.rglob(f"{PREFIX}*") if each.is_symlink())
    files = {each for root in (path, *links) for each in root.rglob("*") if has_suffix(each) and each.is_file()}
    return sorted(each for each in files if has_suffix(each, YAML_SUFFIXES) or not _is_other_json(each))


def _is_other_json(file: Path) -> bool:
    """Whether a file belongs to another program, as ``package.json`` does. The caller reports an unreadable one."""
    try:
        text = bounded.read_file(file)
    except OSError:
        return False
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        # Some programs allow comments.
        return b"apiVersion" not in text
    return not (isinstance(value, dict) and "apiVersion" in value and "kind" in value)


def raise_for_findings(findings: Sequence[Finding]) -> None:
    """Raise an error for findings that make resources unusable.

    The control plane logs the others, and pytest shows them when a test fails.

    Raises:
        ConfigError: at least one resource was rejected.
    """
    errors = [finding for finding in findings if finding.level is Level.ERROR]
    if len(errors) == 1:
        raise ConfigError(str(errors[0]))
    if errors:
        raise ConfigError("\n  ".join([f"{len(errors)} errors in the configuration:", *map(str, errors)]))


def _locate(path: Path, beside: Path | None) -> Path:
    if path.exists():
        return path
    if beside is not None and (beside / path).exists():
        return beside / path
    also = f", nor in the directory of the test, {beside}" if beside is not None and not path.is_absolute() else ""
    raise FileNotFoundError(f"no file or directory {str(path)!r} in {Path.cwd()}{also}")


class Settling:
    """A change of the configuration.

    ``await`` it to wait until all proxies run it. A call also waits for this.
    """

    def __init__(self, wait: Callable[[], Awaitable[None]]) -> None:
        self._wait = wait

    def __await__(self) -> Generator[Any, None, None]:
        yield from self._wait().__await__()


class MemoryStore:
    """The control plane's source of configuration (``Source``). It remains when the control plane stops."""

    name = "files"

    def __init__(self, wall_clock: Callable[[], float], without_certificate: Level | None = Level.ERROR) -> None:
        self._wall_clock = wall_clock
        self._loader = Loader(without_certificate=without_certificate)
        self.before_publish: Callable[[], None] = lambda: None
        self._texts: dict[str, tuple[Entry, ...]] = {}
        self._newest = 0.0
        self._changes = 0
        self._read = -1
        self._changed = trio.Event()
        self._declarations: Declarations | None = None

    @property
    def clean(self) -> bool:
        """Whether the control plane has read all changes."""
        return self._read == self._changes

    def put(self, name: str, text: str | bytes) -> tuple[Finding, ...]:
        """Add or replace a file. Returns the findings about it."""
        self._texts[name] = entries = read_entries(self._loader, text, name, self._next_rank())
        self._notify()
        return tuple(finding for entry in entries for finding in entry.findings)

    def put_documents(self, name: str, documents: Iterable[Document]) -> None:
        """Add documents that are already parsed. They keep their positions in the original files."""
        rank = self._next_rank()
        self._texts[name] = tuple(Entry(each.key, each, rank=rank, file=each.origin.file) for each in documents)
        self._notify()

    def remove(self, name: str) -> None:
        """Delete a file.

        Raises:
            KeyError: there is no file with this name.
        """
        del self._texts[name]
        self._notify()

    @property
    def files(self) -> tuple[str, ...]:
        """The names of all files."""
        return tuple(self._texts)

    @property
    def documents(self) -> tuple[Document, ...]:
        """All valid documents, ordered by file name."""
        return tuple(entry.document for entry in self._entries() if entry.document is not None)

    @property
    def declarations(self) -> Declarations:
        """The services in the documents."""
        if self._declarations is None:
            self._declarations = Declarations(self.documents)
        return self._declarations

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        while True:
            changed, self._read = self._changed, self._changes
            entries = self._entries()
            self.before_publish()
            publish(SourceSet(self.name, entries, uncertain=uncertain_files(entries)))
            await changed.wait()

    def _entries(self) -> tuple[Entry, ...]:
        return tuple(entry for _, entries in sorted(self._texts.items()) for entry in entries)

    def _next_rank(self) -> float:
        """If several files have the same resource, the newest file counts. So no two files can have the same time."""
        self._newest = max(self._wall_clock(), math.nextafter(self._newest, math.inf))
        return self._newest

    def _notify(self) -> None:
        self._declarations = None
        self._changes += 1
        self._changed.set()
        self._changed = trio.Event()
