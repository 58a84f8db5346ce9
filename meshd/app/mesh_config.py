"""A store whose settings come from separate files (``--mesh-config``, ``--mesh-networks``)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import filterfalse

import attrs
import trio

from meshd.app.settings import MeshFiles
from meshd.config.documents.settings import apply_settings
from meshd.config.documents.source import Entry, Pending, SourceSet
from meshd.config.kinds.mesh.reader import SETTINGS
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import parse
from meshd.control.sources.files import Store
from meshd.disk.bounded import read_file
from meshd.errors import UNUSABLE, StartError
from meshd.incremental.persistent import ChunkCache, concatenate
from meshd.reloader import EDIT, REMOVAL, Change, Reloader


@attrs.define(eq=False)
class MeshConfigOverrideStore:
    """A store with separate files that replace the ConfigMap ``istio``."""

    store: Store
    files: MeshFiles
    clock: Callable[[], float]
    loader: Loader = attrs.field(factory=Loader)
    _admitted: dict[str, bytes] = attrs.field(factory=dict, init=False)
    """The last content that its writer had finished, even if it is invalid."""
    _reloaders: dict[str, Reloader[bytes]] = attrs.field(factory=dict, init=False)
    _last_valid: Entry | None = attrs.field(default=None, init=False)
    _config_maps: ChunkCache[Entry, Entry] = attrs.field(
        factory=lambda: ChunkCache[Entry, Entry](lambda chunk: list(filter(_is_config_map, chunk))), init=False
    )
    _others: ChunkCache[Entry, Entry] = attrs.field(
        factory=lambda: ChunkCache[Entry, Entry](lambda chunk: list(filterfalse(_is_config_map, chunk))), init=False
    )

    @property
    def name(self) -> str:
        return self.store.name

    def read(self) -> SourceSet:
        """Invalid settings never replace valid ones."""
        sources = self.store.read()
        entries = list(config_maps := self._config_maps(sources.entries))
        findings: list[Finding] = []
        for name, file in self.files.named:
            apply_settings(self.loader, entries, findings, name, str(file), read=self._read_settled)
        is_invalid = any(finding.level is Level.ERROR for finding in findings)
        if not is_invalid:
            for path, text in self._admitted.items():
                self._reloaders[path].active = text
        if self._last_valid is not None and is_invalid:
            entries = [entry for entry in config_maps if entry.key != self._last_valid.key] + [self._last_valid]
        elif entries and entries[-1].file in {str(file) for _, file in self.files.named}:
            # The same object as long as its content does not change: see ``FileSource``.
            self._last_valid = entries[-1] = self._last_valid if self._last_valid == entries[-1] else entries[-1]
        all_entries = concatenate(self._others(sources.entries), entries)
        pending = sources.pending
        for reloader in self._reloaders.values():
            if reloader.delay and pending is None:
                pending = Pending(reloader.delay, is_held=reloader.delay > EDIT.max_wait)
            elif reloader.delay and pending is not None:
                pending = attrs.evolve(pending, delay=min(pending.delay, reloader.delay))
        return attrs.evolve(sources, entries=all_entries, findings=(*sources.findings, *findings), pending=pending)

    def _read_settled(self, file: str) -> bytes:
        """The first half of a file is often valid, and the defaults of the other half allow more."""
        if file not in self._reloaders:
            self._reloaders[file] = Reloader((file,), _classify_settings)
        text = self._reloaders[file].poll(self.clock(), lambda: read_file(file))
        if text is not None:
            self._admitted[file] = text
        return self._admitted[file]


def _classify_settings(active: bytes, new: bytes) -> Change:
    missing_fields = _count_fields(active) - _count_fields(new)
    is_cut = len(new) < len(active.rstrip()) and active.startswith(new)
    return REMOVAL if missing_fields or is_cut else EDIT


def _count_fields(text: bytes | str) -> Counter[str]:
    """How often each field occurs, and "-" for the items of lists."""
    counts: Counter[str] = Counter()
    values = [tree.value for tree in parse(text).trees]
    while values:
        value = values.pop()
        if isinstance(value, list):
            counts["-"] += len(value)
            values += value
        elif isinstance(value, dict):
            counts.update(map(str, value))
            for name, item in value.items():
                # A ConfigMap has the settings as a text.
                if name in SETTINGS and isinstance(item, str):
                    counts += _count_fields(item)
                values.append(item)
    return counts


def _is_config_map(entry: Entry) -> bool:
    return entry.key is not None and entry.key.kind == "ConfigMap"


def with_settings_of(store: Store, files: MeshFiles, clock: Callable[[], float] = trio.current_time) -> Store:
    """The store itself when there are no such files.

    Raises:
        StartError: one of the files is not valid (exit code 65).
    """
    if not files.named:
        return store
    findings: list[Finding] = []
    for name, file in files.named:
        apply_settings(Loader(), [], findings, name, str(file))
    invalid = next((finding for finding in findings if finding.level is Level.ERROR), None)
    if invalid is not None:
        raise StartError(str(invalid), exit_code=UNUSABLE)
    return MeshConfigOverrideStore(store, files, clock)
