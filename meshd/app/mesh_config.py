"""A store whose settings come from separate files (``--mesh-config``, ``--mesh-networks``)."""

from __future__ import annotations

from itertools import filterfalse

import attrs

from meshd.app.settings import MeshFiles
from meshd.config.documents.settings import apply_settings
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.loader import Loader
from meshd.control.sources.files import Store
from meshd.errors import UNUSABLE, StartError
from meshd.incremental.persistent import ChunkCache, concatenate


@attrs.define(eq=False)
class MeshConfigOverrideStore:
    """A store with separate files that replace the ConfigMap ``istio``."""

    store: Store
    files: MeshFiles
    loader: Loader = attrs.field(factory=Loader)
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
            apply_settings(self.loader, entries, findings, name, str(file))
        if self._last_valid is not None and any(finding.level is Level.ERROR for finding in findings):
            entries = [entry for entry in config_maps if entry.key != self._last_valid.key] + [self._last_valid]
        elif entries and entries[-1].file in {str(file) for _, file in self.files.named}:
            # The same object as long as its content does not change: see ``FileSource``.
            self._last_valid = entries[-1] = self._last_valid if self._last_valid == entries[-1] else entries[-1]
        all_entries = concatenate(self._others(sources.entries), entries)
        return attrs.evolve(sources, entries=all_entries, findings=(*sources.findings, *findings))


def _is_config_map(entry: Entry) -> bool:
    return entry.key is not None and entry.key.kind == "ConfigMap"


def with_settings_of(store: Store, files: MeshFiles) -> Store:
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
    return MeshConfigOverrideStore(store, files)
