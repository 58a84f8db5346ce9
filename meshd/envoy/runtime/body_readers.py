"""Remembers the Python filters that have asked for a body, which stays in Envoy. Only a request shows this."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from meshd.envoy.filters.delegation import Delegated
from meshd.net.http.headers import ResponseHead
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference
from meshd.protocol.snapshot.filters import Adapter, FilterSpec, Scoped
from meshd.request.exchange import Exchange, NamedFilter

NO_BODIES: Final = "Envoy sends no bodies to Python filters"


class _Running(NamedTuple):
    """The state of an exchange that passes several Adapters."""

    spec: FilterSpec


@attrs.frozen
class _Mark:
    """The ``HeadFilter`` between two Adapters. Responses pass them in reverse order."""

    earlier: _Running
    later: _Running

    def request(self, exchange: Exchange) -> None:
        exchange.set_state(self.later)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:  # noqa: ARG002 - the interface has it
        exchange.set_state(self.earlier)


def with_adapter_marks(filters: Iterable[NamedFilter]) -> Sequence[NamedFilter]:
    """Filters that record which of several Adapters runs."""
    marked: list[NamedFilter] = []
    earlier: _Running | None = None
    for named in filters:
        spec = named.identity
        if isinstance(spec, Adapter | Scoped) and _adapter_of(spec) is not None:
            if earlier is not None:
                marked.append(NamedFilter(named.name, _Mark(earlier, _Running(spec))))
            earlier = _Running(spec)
        marked.append(named)
    return marked


@attrs.define(eq=False)
class BodyReaders:
    """A filter is reported until its Adapter or its file changes. ``folder`` has the files."""

    _folder: str
    _file_digests: dict[FilterSpec, bytes] = attrs.field(factory=dict, init=False)

    def add(self, delegated: Delegated, exchange: Exchange) -> None:
        """The filter that runs for this exchange has asked for a body."""
        running = exchange.get_state(_Running)
        specs = delegated.filters if running is None else (running.spec,)
        for spec in specs:
            if (adapter := _adapter_of(spec)) is not None:
                if spec not in self._file_digests:
                    self._file_digests[spec] = self._file_digest(adapter)
                return

    def keep_only(self, specs: Iterable[FilterSpec]) -> None:
        """Forget the filters that the configuration no longer has."""
        if self._file_digests:
            wanted = set(specs)
            self._file_digests = {spec: digest for spec, digest in self._file_digests.items() if spec in wanted}

    def differences(self) -> Iterator[Difference]:
        """The reports for the filters whose code is still the same."""
        for spec, digest in list(self._file_digests.items()):
            adapter = _adapter_of(spec)
            assert adapter is not None
            if self._file_digest(adapter) != digest:
                del self._file_digests[spec]
                continue
            hint = f"read only headers, or {WITHOUT_ENVOY}"
            yield Difference(f"{NO_BODIES}, so it fails when it reads one", hint, adapter.resource, refuses=True)

    def _file_digest(self, adapter: Adapter) -> bytes:
        try:
            with (Path(self._folder) / adapter.file).open("rb") as file:
                return hashlib.file_digest(file, "sha256").digest()
        except OSError:
            return b""


def _adapter_of(spec: FilterSpec) -> Adapter | None:
    inner = spec.filter if isinstance(spec, Scoped) else spec
    return inner if isinstance(inner, Adapter) else None
