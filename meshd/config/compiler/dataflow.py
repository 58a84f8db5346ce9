"""The compiler's dataflow (``incremental/dataflow.py``), whose inputs are the fields of the mesh. Pure.

A function that reads a field depends on all of it. ``backends_of`` and ``members_where`` read only a part.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from functools import partial
from typing import Any, Final

import attrs

from meshd.config.compiler.usage import Usage
from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import Backends
from meshd.config.model.mesh import MESH_FIELDS, Mesh, TrackedMesh
from meshd.incremental.dataflow import Dataflow, Fields, Input, Query, TrackedMapping, Updatable
from meshd.incremental.persistent import changed_keys, difference
from meshd.protocol.snapshot.encoder import EncodeMemo


class MeshDataflow(Dataflow):
    """The results that all compilations of one control plane share."""

    def __init__(self) -> None:
        super().__init__()
        self.encoded = EncodeMemo()
        self.usage = Usage()
        self._inputs = {name: Input(self) for name in MESH_FIELDS}
        self.mesh = _MeshView(self, self._inputs)
        """The present mesh, as the first argument of ``call``."""
        self._last_mesh: Mesh | None = None
        self._differences: dict[tuple[int, int], tuple[object, tuple[list[Any], list[Any]]]] = {}

    def advance_to(self, mesh: Mesh) -> None:
        """Set the mesh for the next compilations. A field with an equal value stays the same object."""
        if mesh is self._last_mesh:
            return
        self._last_mesh, self._differences = mesh, {}
        for name, cell in self._inputs.items():
            value = getattr(mesh, name)
            if value is not cell.value and value != cell.value:
                cell.value = value
                cell.invalidate()
        self.encoded.turn()
        self.advance()

    def difference(self, before: tuple[Any, ...], after: tuple[Any, ...]) -> tuple[list[Any], list[Any]]:
        """The removed and the added members of a field, found once for all groups of proxies."""
        if before is after:
            return [], []
        key = (id(before), id(after))
        if key not in self._differences:
            # The entry keeps both versions, so that their ids stay unique.
            self._differences[key] = ((before, after), difference(before, after))
        return self._differences[key][1]

    def view(self, mesh: Mesh, names: tuple[str, ...], function: Callable[..., Fields], *arguments: Hashable) -> Mesh:
        """The mesh with other values for the fields ``names``, which ``function(mesh, *arguments)`` returns."""
        return self.call(self._create_view, mesh, names, function, *arguments)

    def _create_view(
        self, mesh: Mesh, names: tuple[str, ...], function: Callable[..., Fields], *arguments: Any
    ) -> Mesh:
        if not isinstance(mesh, _MeshView):
            return attrs.evolve(mesh, **function(mesh, *arguments))

        def field(name: str) -> Any:
            return self.call(function, mesh, *arguments)[name]

        # Each field has its own query, so that its readers do not depend on the other fields.
        cells = {**mesh.cells, **{name: self.query((field, name)) for name in names}}
        return _MeshView(self, cells, None if "backends" in names else mesh.backends_by_service)


class _MeshView(TrackedMesh):
    backends_by_service: Query
    """It always returns the same ``TrackedMapping``, so a change affects only the readers of the changed keys."""

    def __init__(self, flow: Dataflow, cells: Mapping[str, Input | Query], by_service: Query | None = None) -> None:
        super().__init__(cells)
        by_service = by_service or flow.query((partial(_follow_backends, TrackedMapping(flow)), self))
        object.__setattr__(self, "backends_by_service", by_service)


def _follow_backends(tracked: TrackedMapping[ServiceKey, Backends], mesh: Mesh) -> Mapping[ServiceKey, Backends]:
    old, new = tracked.untracked, mesh.backends

    def changed() -> Iterator[ServiceKey]:
        # A new dataflow has no readers, so it does not run this.
        yield from (key for key in changed_keys(old, new) if old.get(key) != new.get(key))

    tracked.follow(new, changed())
    return tracked


def backends_of(mesh: Mesh, service: Service) -> Backends:
    """The endpoints of a service. The caller does not depend on those of other services."""
    backends = mesh.backends_by_service.get() if isinstance(mesh, _MeshView) else mesh.backends
    return backends[service.host, service.namespace]


def _filter_of(field: str) -> Updatable[tuple[Any, ...]]:
    def update(
        selected: tuple[Any, ...], before: Fields, mesh: Mesh, is_wanted: Callable[[Any], object], flow: MeshDataflow
    ) -> tuple[Any, ...]:
        members = getattr(mesh, field)
        removed, added = ([*filter(is_wanted, each)] for each in flow.difference(before[field], members))
        return (*filter({*selected, *added}.__contains__, members),) if removed or added else selected

    return Updatable(lambda mesh, is_wanted, _flow: (*filter(is_wanted, getattr(mesh, field)),), (field,), update)


_FILTERS: Final = {name: _filter_of(name) for name in ("services", "virtual_services", "destination_rules")}


def members_where(mesh: Mesh, field: str, is_wanted: Callable[[Any], object], flow: MeshDataflow) -> tuple[Any, ...]:
    """Some members of a large field, in their order. The caller does not depend on the others."""
    return flow.call(_FILTERS[field], mesh, is_wanted, flow)
