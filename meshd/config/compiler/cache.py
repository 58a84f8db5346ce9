"""A cache for compiler functions: after a change of the mesh, only those whose inputs changed run again. Pure.

The arguments of a function are its cache key, and the function reads nothing else. Keys are frozen values; equal keys
are the same key, even if they were parsed again.

A function whose first argument is the mesh may read any part of it. The cache records which fields the function reads
(``RecordedReads``), and calls it again only if one of them changed. The function may call other such functions; then
the cache records their results instead. So a change of a route does not affect functions that do not read routes.

A change usually affects only one of all rules or endpoints. An ``IncrementalFunction`` can update its last result
after the change of certain fields of the mesh.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Any, Final, Generic, TypeVar, cast

import attrs

from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import Backends
from meshd.config.model.mesh import Mesh
from meshd.incremental.persistent import changed_keys, difference
from meshd.protocol.snapshot.encoder import EncodeMemo

Result = TypeVar("Result")

MAX_UNUSED_TURNS: Final = 20
"""The number of meshes after which unused results are dropped. Proxies that skip every other version still find theirs."""


ReadKey = str | tuple[Any, ...]
"""The name of a field of the mesh, or the key of another function that reads the mesh."""
_NOTHING: Final = object()


CallResults = list[tuple[tuple[Hashable, ...], Any]]
"""Functions with their arguments, and their results."""

Fields = Mapping[str, Any]
"""Some fields of a mesh, by their names."""


@attrs.frozen(eq=False)
class IncrementalFunction(Generic[Result]):
    """A function of the mesh that can update its result if only certain fields changed.

    In a view of the mesh, the other fields that it reads must not depend on these fields.
    """

    make: Callable[..., Result]
    fields: tuple[str, ...]
    update: Callable[..., Result | None]
    """Returns the new result from the last one, the old values of the fields by name, and the arguments of ``make``; None
    if this is not possible."""

    def __call__(self, *arguments: Any) -> Result:
        """Returns the same as ``make``."""
        return self.make(*arguments)


@attrs.frozen(eq=False)
class CachedLookup(Generic[Result]):
    """A function of a single field of the mesh, with a cache of its own.

    Calling it again takes less time than checking whether this is necessary.
    """

    field: str
    find: Callable[..., Result]
    """Takes the field."""

    def __call__(self, mesh: Mesh, *arguments: Any) -> Result:
        """The result for a mesh."""
        return self.find(getattr(mesh, self.field), *arguments)


@attrs.define(eq=False)
class _ReadItems:
    """The keys that a function has read from a mapping, and a version of the mapping in which they had their values."""

    mapping: Mapping[Any, Any]
    keys: set[Hashable] = attrs.field(factory=set)

    def are_same_in(self, mapping: Mapping[Any, Any]) -> bool:
        changed = self.keys.intersection(changed_keys(self.mapping, mapping))
        if any(self.mapping.get(key) != mapping.get(key) for key in changed):
            return False
        self.mapping = mapping
        return True


_BACKENDS: Final[CachedLookup[Mapping[tuple[str, str], Backends]]] = CachedLookup("backends", lambda field: field)


def backends_of(mesh: Mesh, service: Service) -> Backends:
    """The endpoints of a service. A cached function that calls this does not depend on those of other services."""
    key = (service.host, service.namespace)
    found: Backends = mesh.memo.item(_BACKENDS, mesh, key) if isinstance(mesh, RecordedReads) else mesh.backends[key]
    return found


def _filter_of(field: str) -> IncrementalFunction[tuple[Any, ...]]:
    def update(
        found: tuple[Any, ...], before: Fields, mesh: RecordedReads, is_wanted: Callable[[Any], object]
    ) -> tuple[Any, ...]:
        members = getattr(mesh, field)
        removed, added = ([*filter(is_wanted, each)] for each in mesh.memo.difference(before[field], members))
        return (*filter({*found, *added}.__contains__, members),) if removed or added else found

    return IncrementalFunction(lambda mesh, is_wanted: (*filter(is_wanted, getattr(mesh, field)),), (field,), update)


_FILTERS: Final = {name: _filter_of(name) for name in ("services", "virtual_services", "destination_rules")}


def members_where(mesh: Mesh, field: str, is_wanted: Callable[[Any], object], memo: ResultCache) -> tuple[Any, ...]:
    """Some members of a large field, in their order. A cached function that calls this does not depend on the others."""
    return memo.call(_FILTERS[field], mesh, is_wanted)


class RecordedReads(Mesh):
    """The mesh with a record of the fields that functions read. ``ResultCache`` creates one for each view of the mesh."""

    memo: ResultCache
    others: dict[str, tuple[Any, ...]]
    """Fields that differ from the mesh as a whole, each with the key of the function that returns it."""

    def __init__(self, memo: ResultCache, others: dict[str, tuple[Any, ...]]) -> None:
        object.__setattr__(self, "memo", memo)
        object.__setattr__(self, "others", others)


def _recording_property(name: str) -> property:
    def read(mesh: Any) -> Any:
        key = mesh.others.get(name) if mesh.others else None
        return mesh.memo.read(name) if key is None else mesh.memo.evaluate(key)

    return property(read)


for _field in attrs.fields(Mesh):
    setattr(RecordedReads, _field.name, _recording_property(_field.name))


@attrs.define(eq=False)
class _Entry:
    """A result, the data that was read for it, and the last mesh for which it is valid."""

    result: Any
    read: tuple[tuple[str, Any], ...]
    """Fields of the mesh, each with its value."""
    names: frozenset[str]
    """The keys of these fields."""
    dependencies: tuple[tuple[tuple[Any, ...], Any], ...]
    """Other functions that read the mesh, by their keys, with their results."""
    called: CallResults
    """The functions without the mesh that it called. If it must be called again, it usually needs most of these results."""
    turn: int = 0
    all_fields: frozenset[str] = frozenset()
    """All fields that it or the functions below it have read."""
    incremental: bool = False
    seen: Fields = attrs.field(factory=dict)
    """For an ``IncrementalFunction``: the values of all these fields."""
    followed: Any = None
    """For an ``IncrementalFunction``: the values of its fields in its view of the mesh."""

    @classmethod
    def of(cls, result: Any, read: dict[ReadKey, Any], called: CallResults) -> _Entry:
        """The read data, in two parts."""
        fields = tuple((each, value) for each, value in read.items() if isinstance(each, str))
        dependencies = tuple((each, value) for each, value in read.items() if not isinstance(each, str))
        return cls(result, fields, frozenset(name for name, _ in fields), dependencies, called)


class ResultCache:
    """The cache that all compilations of one control plane share.

    It drops results that two successive meshes did not use.
    """

    # A field that is equal in the next mesh stays the same object. Results are kept for this mesh and for the previous
    # one; ``encoded`` has its own two generations.
    def __init__(self) -> None:
        self.encoded = EncodeMemo()
        self.seen = RecordedReads(self, {})
        self._views: dict[tuple[Any, ...], RecordedReads] = {}
        self._mesh: Mesh | None = None
        self._fields: dict[str, Any] = {}
        self._changed: frozenset[str] = frozenset()
        self._now: dict[tuple[Hashable, ...], Any] = {}
        self._before: dict[tuple[Hashable, ...], Any] = {}
        self._of_mesh: dict[tuple[Hashable, ...], _Entry] = {}
        self._field_sets: dict[frozenset[str], frozenset[str]] = {}
        self._reading: dict[ReadKey, Any] | None = None
        self._calling: CallResults = []
        self._called_before: CallResults | dict[tuple[Hashable, ...], Any] = []
        self._differences: dict[tuple[int, int], tuple[object, tuple[list[Any], list[Any]]]] = {}
        self._turn = 0
        self._computed = 0

    def advance_to(self, mesh: Mesh) -> None:
        """Set the mesh for the next compilations. A different mesh begins a new generation."""
        if mesh is self._mesh:
            return
        self._mesh = mesh
        self._turn += 1
        changed = set()
        for field in attrs.fields(Mesh):
            now, before = getattr(mesh, field.name), self._fields.get(field.name, _NOTHING)
            if now is not before and now != before:
                self._fields[field.name] = now
                changed.add(field.name)
        self._changed = frozenset(changed)
        self._before, self._now, self._differences = self._now, {}, {}
        self.encoded.turn()
        if not self._turn % MAX_UNUSED_TURNS:
            self._forget()

    def _forget(self) -> None:
        """Keep recently used results and the results below them.

        While no field changes, the results below them are not requested again, so they would otherwise be dropped.
        """
        kept: dict[tuple[Hashable, ...], _Entry] = {}
        pending: list[tuple[Any, ...]] = [
            key for key, entry in self._of_mesh.items() if entry.turn > self._turn - MAX_UNUSED_TURNS
        ]
        while pending:
            key = pending.pop()
            if isinstance(key[0], CachedLookup):
                pending += [each for name, each in key[1].others.items() if name == key[0].field]
            elif key not in kept:
                entry = kept[key] = self._of_mesh[key]
                pending += [each for each, _ in entry.dependencies]
        self._of_mesh = kept
        self._views = {key: view for key, view in self._views.items() if key in kept}

    def difference(self, before: tuple[Any, ...], after: tuple[Any, ...]) -> tuple[list[Any], list[Any]]:
        """The removed and the added members of a field, found once for all groups of proxies."""
        key = (id(before), id(after))
        if key not in self._differences:
            # The entry keeps both versions, so that their ids stay unique.
            self._differences[key] = ((before, after), difference(before, after))
        return self._differences[key][1]

    def read(self, name: str) -> Any:
        """A field of the mesh, for the function that runs now."""
        found = self._fields[name]
        if self._reading is not None:
            self._reading[name] = found
        return found

    def item(self, lookup: CachedLookup[Mapping[Any, Any]], mesh: Mesh, key: Hashable) -> Any:
        """One value of a mapping of the mesh, for the function that runs now."""
        reading = self._reading if self._reading is not None else {}
        read = reading.get((lookup, mesh))
        if read is None:
            read = reading[lookup, mesh] = _ReadItems(self._evaluate_lookup((lookup, mesh)))
        read.keys.add(key)
        return read.mapping[key]

    def call(self, function: Callable[..., Result], *arguments: Hashable) -> Result:
        """``function(*arguments)``, or its earlier result for equal arguments."""
        if arguments and isinstance(arguments[0], RecordedReads):
            return cast("Result", self.evaluate((function, *arguments)))
        key = (function, *arguments)
        found = self._now.get(key, _NOTHING)
        if found is _NOTHING:
            found = self._before.get(key, _NOTHING)
            if found is _NOTHING and self._called_before:
                if isinstance(self._called_before, list):
                    self._called_before = dict(self._called_before)
                found = self._called_before.get(key, _NOTHING)
            if found is _NOTHING:
                found = function(*arguments)
                self._computed += 1
            self._now[key] = found
        if self._reading is not None:
            self._calling.append((key, found))
        return cast("Result", found)

    def varied(self, mesh: Mesh, change: Callable[..., Fields], *arguments: Hashable) -> Mesh:
        """A view of the mesh with the fields that ``change(mesh, *arguments)`` returns."""
        if not isinstance(mesh, RecordedReads):
            return self.call(_changed_mesh, mesh, change, *arguments)
        key = (change, mesh, *arguments)
        if key not in self._views:
            others = {name: (_changed_field, mesh, name, change, self, *arguments) for name in self.evaluate(key)}
            self._views[key] = RecordedReads(self, mesh.others | others)
        return self._views[key]

    def statistics(self) -> tuple[int, int]:
        """The number of results for the present mesh, and the number of computed results in total."""
        return len(self._now) + sum(entry.turn == self._turn for entry in self._of_mesh.values()), self._computed

    def evaluate(self, key: tuple[Any, ...]) -> Any:
        """The result of a function of the mesh; the key is the function with its arguments."""
        if isinstance(key[0], CachedLookup):
            return self._evaluate_lookup(key)
        entry = self._of_mesh.get(key)
        if entry is None or not (entry.turn == self._turn or self._is_valid(entry)):
            entry = self._of_mesh[key] = self._update(key, entry) or self._compute(key, entry)
        entry.turn = self._turn
        if self._reading is not None:
            self._reading[key] = entry.result
        return entry.result

    def _evaluate_lookup(self, key: tuple[Any, ...]) -> Any:
        """``evaluate`` for functions with a cache of their own: the caller depends on the result, not on the field."""
        outer, self._reading = self._reading, None
        try:
            found = key[0](*key[1:])
        finally:
            self._reading = outer
        if outer is not None:
            outer[key] = found
        return found

    def _compute(self, key: tuple[Any, ...], before: _Entry | None) -> _Entry:
        function, *arguments = key
        outer, self._reading = self._reading, {}
        calling, self._calling = self._calling, []
        called_before, self._called_before = self._called_before, before.called if before is not None else []
        try:
            result = function(*arguments)
        except BaseException:
            if outer is not None:
                # The caller may continue without this result, because of the fields that were read here.
                for each, value in self._reading.items():
                    if isinstance(value, _ReadItems) and each in outer:
                        value.keys |= outer[each].keys
                    outer[each] = value
            raise
        finally:
            read, self._reading = self._reading, outer
            called, self._calling = self._calling, calling
            self._called_before = called_before
        self._computed += 1
        # Callers that used the earlier result stay valid if the new one is equal.
        is_same = before is not None and (before.result is result or before.result == result)
        entry = _Entry.of(before.result if before is not None and is_same else result, read, called)
        if isinstance(function, IncrementalFunction):
            entry.incremental, entry.followed = True, self._followed(function, arguments[0])
        self._record_fields(entry)
        return entry

    def _update(self, key: tuple[Any, ...], before: _Entry | None) -> _Entry | None:
        """The last result, updated after the change of its fields; None if it must be computed again."""
        function, mesh, *arguments = key
        if before is None or not isinstance(function, IncrementalFunction):
            return None
        if any(self._fields[each] is not value for each, value in before.seen.items() if each not in function.fields):
            return None
        outer, self._reading = self._reading, {}
        calling, self._calling = self._calling, []
        # The update calls few functions. Searching them among all calls for the whole result would take longer.
        called_before, self._called_before = self._called_before, []
        try:
            result = function.update(before.result, before.followed, mesh, *arguments)
            read = _Entry.of(None, self._reading, [])
        finally:
            self._reading, self._calling, self._called_before = outer, calling, called_before
        if result is None:
            return None
        self._computed += 1
        self._record_fields(read)
        names = before.all_fields | read.all_fields
        entry = _Entry(
            result, tuple((name, self._fields[name]) for name in names), names, (), before.called, incremental=True
        )
        entry.followed = self._followed(function, mesh)
        self._record_fields(entry)
        return entry

    def _followed(self, function: IncrementalFunction[Any], mesh: Mesh) -> Any:
        outer, self._reading = self._reading, None
        try:
            return {name: getattr(mesh, name) for name in function.fields}
        finally:
            self._reading = outer

    def _record_fields(self, entry: _Entry) -> None:
        """Record the reads for a valid result, for the function that called it."""
        found = entry.names.union(*(self._all_fields(key) for key, _ in entry.dependencies))
        # A thousand proxies have the same set of reads.
        entry.all_fields = self._field_sets.setdefault(found, found)
        if entry.incremental:
            entry.seen = {name: self._fields[name] for name in found}

    def _all_fields(self, key: tuple[Any, ...]) -> frozenset[str]:
        """The fields on which the given reads depend."""
        function = key[0]
        if not isinstance(function, CachedLookup):
            return self._of_mesh[key].all_fields
        instead = key[1].others.get(function.field)
        return frozenset((function.field,)) if instead is None else self._all_fields(instead)

    def _is_valid(self, entry: _Entry) -> bool:
        """Whether all reads for a result would still return the same values."""
        if entry.turn == self._turn - 1:
            if self._changed.isdisjoint(entry.all_fields):
                return True
            if not self._changed.isdisjoint(entry.names):
                return False
        elif not all(self._fields[name] is value for name, value in entry.read):
            return False
        outer, self._reading = self._reading, None
        try:
            for key, value in entry.dependencies:
                found = self.evaluate(key)
                if isinstance(value, _ReadItems):
                    if not value.are_same_in(found):
                        return False
                elif found is not value and not (isinstance(key[0], CachedLookup) and found == value):
                    return False
        finally:
            self._reading = outer
        # The called function may have read more than the last time and still returned the same result.
        self._record_fields(entry)
        return True


def _changed_mesh(mesh: Mesh, change: Callable[..., Fields], *arguments: Hashable) -> Mesh:
    return attrs.evolve(mesh, **change(mesh, *arguments))


def _changed_field(
    mesh: Mesh, name: str, change: Callable[..., Fields], memo: ResultCache, *arguments: Hashable
) -> Any:
    """One of the changed fields of a view; its readers do not depend on the other fields."""
    return memo.call(change, mesh, *arguments)[name]
