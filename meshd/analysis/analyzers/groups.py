"""The documents, the services and the mesh of an analysis, with a record of what each check reads. Pure.

A *grouping* is a function that returns the keys of one member, such as the hosts of a VirtualService. It reads nothing
else. Its index is created at the first use, and follows all later changes. A check that reads one group runs again only
when that group changes (``incremental/dataflow.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from functools import cached_property
from operator import attrgetter
from typing import Any, Final, Generic, TypeVar

from meshd.config.model.discovery.services import Service
from meshd.config.model.mesh import MESH_FIELDS, Mesh, TrackedMesh
from meshd.config.yaml.document import Document
from meshd.incremental.dataflow import Dataflow, Index, Input, TrackedMapping
from meshd.incremental.persistent import difference

K = TypeVar("K")
V = TypeVar("V")
Result = TypeVar("Result")

Grouping = Callable[[V], Iterable[Hashable]]

_KEYS: Final = object()
_SHARED: Final = object()


def one_group(_member: object) -> Iterable[Hashable]:
    """The grouping that gives all members the key None."""
    return (None,)


class GroupIndex(Generic[V]):
    """The members by the keys of one grouping."""

    def __init__(self, dataflow: Dataflow, grouping: Grouping[V], order: Callable[[V], Any] | None) -> None:
        self._grouping = grouping
        self._order = order
        self._groups: Index[Any, V] = Index(dataflow)
        self._signals: Index[Any, None] = Index(dataflow)
        """It has no values. Its readers depend on the existence of a key, on all keys, or on all shared groups."""
        self._sizes: dict[Any, int] = {}
        self._shared: set[Any] = set()
        self._sorted: dict[Any, tuple[V, ...]] = {}

    def get(self, key: Hashable = None) -> tuple[V, ...]:
        """The members with a key, in their order."""
        members = self._groups.get(key)
        if len(members) < 2:
            return tuple(members)
        if key not in self._sorted:
            self._sorted[key] = self._ordered(members)
        return self._sorted[key]

    def smallest(self, keys: Iterable[Hashable]) -> tuple[V, ...]:
        """The smallest of these groups, for a check that needs only the members that are in all of them."""
        return self.get(min(keys, key=lambda key: self._sizes.get(key, 0)))

    def has(self, key: Hashable = None) -> bool:
        """Whether a member has this key. The check does not depend on the members themselves."""
        self._signals.get(key)
        return key in self._sizes

    def all_keys(self) -> Collection[Any]:
        """The keys of all members, in no particular order."""
        self._signals.get(_KEYS)
        return self._sizes.keys()

    def shared(self) -> tuple[V, ...]:
        """The members that have a key in common with another one, in their order."""
        self._signals.get(_SHARED)
        keys = self._shared if self._order else [key for key in self._sizes if key in self._shared]
        return self._ordered({id(each): each for key in keys for each in self._groups.get(key)}.values())

    def _ordered(self, members: Iterable[V]) -> tuple[V, ...]:
        return tuple(members if self._order is None else sorted(members, key=self._order))

    def update(self, removed: Iterable[V], added: Iterable[V]) -> None:
        """Follow a change of the members."""
        changes: dict[Hashable, tuple[list[V], list[V]]] = {}
        for side, members in enumerate((removed, added)):
            for member in members:
                for key in dict.fromkeys(self._grouping(member)):
                    changes.setdefault(key, ([], []))[side].append(member)
        for key, (old, new) in changes.items():
            before = self._sizes.get(key, 0)
            after = self._sizes[key] = before - len(old) + len(new)
            self._groups.replace(key, old, new)
            self._sorted.pop(key, None)
            if not after:
                del self._sizes[key]
            if not (before and after):
                self._signals.invalidate(key)
                self._signals.invalidate(_KEYS)
            if (before > 1) != (after > 1):
                self._shared ^= {key}
                self._signals.invalidate(_SHARED)


class Groups(Generic[V]):
    """Members with all their indexes.

    Args:
        dataflow: Records the reads.
        members: The first members.
        type_of: The type by which ``by`` selects a member.
        order: The sort key within a group. Members that never change need none, and keep their order.
    """

    def __init__(
        self,
        dataflow: Dataflow,
        members: Iterable[V],
        type_of: Callable[[V], type],
        order: Callable[[V], Any] | None,
    ) -> None:
        self._dataflow, self._type_of, self._order = dataflow, type_of, order
        self._members = {id(each): each for each in members}
        self._indexes: dict[tuple[Grouping[V], type | None], GroupIndex[V]] = {}

    def by(self, grouping: Grouping[V] = one_group, member_type: type | None = None) -> GroupIndex[V]:
        """The index of a grouping, for all members or for those of one type."""
        index = self._indexes.get((grouping, member_type))
        if index is None:
            index = self._indexes[grouping, member_type] = GroupIndex(self._dataflow, grouping, self._order)
            index.update((), self._of_type(self._members.values(), member_type))
        return index

    def _of_type(self, members: Iterable[V], member_type: type | None) -> Iterable[V]:
        return members if member_type is None else [each for each in members if self._type_of(each) is member_type]

    def update(self, removed: Collection[V], added: Collection[V]) -> None:
        """Follow a change of the members."""
        for each in removed:
            del self._members[id(each)]
        self._members.update((id(each), each) for each in added)
        for (_, member_type), index in self._indexes.items() if removed or added else ():
            index.update(self._of_type(removed, member_type), self._of_type(added, member_type))


class LastMembers(Mapping[K, V]):
    """An index as a mapping from each key to its last member."""

    def __init__(self, index: GroupIndex[V]) -> None:
        self._index = index

    def __getitem__(self, key: K) -> V:
        if found := self._index.get(key):
            return found[-1]
        raise KeyError(key)

    def __iter__(self) -> Iterator[K]:
        return iter(sorted(self._index.all_keys()))

    def __len__(self) -> int:
        return len(self._index.all_keys())


class Resources:
    """Everything that analyzers read and that can change.

    Args:
        documents: The first documents.
        mesh: The documents for the mesh, which some analyses never need. Or the first mesh, if ``update`` follows; the
            order of documents is then that of their keys.
    """

    def __init__(self, documents: Iterable[Document], mesh: Iterable[Document] | Mesh) -> None:
        self._mesh_source, self._changing = mesh, isinstance(mesh, Mesh)
        self.dataflow = Dataflow()
        self.documents = Groups(self.dataflow, documents, _resource_type, document_order if self._changing else None)
        self._inputs: dict[str, Input] = {}
        self._backends: TrackedMapping[Any, Any] = TrackedMapping(self.dataflow)
        self._by_host: TrackedMapping[Any, Any] = TrackedMapping(self.dataflow)
        self._converted: dict[Callable[[Document], Any], dict[int, Any]] = {}

    @cached_property
    def _mesh(self) -> Mesh:
        return self._mesh_source if isinstance(self._mesh_source, Mesh) else Mesh.of(self._mesh_source)

    @cached_property
    def mesh(self) -> Mesh:
        """The mesh of all usable documents."""
        mesh = self._mesh
        if not self._changing:
            return mesh
        # Nearly every check reads the settings, so an analysis starts again when they change. The two mappings
        # have a cell for each key, and ``update`` fills them.
        constants = {"config": mesh.config, "backends": self._backends, "by_host": self._by_host}
        self._inputs = {name: Input(self.dataflow, getattr(mesh, name)) for name in MESH_FIELDS}
        return TrackedMesh(self._inputs | {name: Input(None, value) for name, value in constants.items()})

    @cached_property
    def services(self) -> Groups[Service]:
        """The services of the mesh, the oldest first."""
        order = attrgetter("age_key", "host") if self._changing else None
        return Groups(self.dataflow, self._mesh.services, type, order)

    def converted(self, function: Callable[[Document], Result], document: Document) -> Result:
        """``function(document)``, computed once. The function reads nothing else."""
        results: dict[int, Result] = self._converted.setdefault(function, {})
        if id(document) not in results:
            results[id(document)] = function(document)
        return results[id(document)]

    def derived(self, function: Callable[..., Result], *arguments: Hashable) -> Result:
        """``function(*arguments)``, computed once for all checks, and again when something that it reads has changed.

        The checks run again only if the result differs. So it must contain no documents, whose comparison ignores lines.
        """
        result: Result = self.dataflow.query((function, *arguments)).get()
        return result

    def update(self, removed: Collection[Document], added: Collection[Document], mesh: Mesh) -> None:
        """Follow a change. The mesh has the same settings as before."""
        self.dataflow.advance()
        removed_services, added_services = difference(self._mesh.services, mesh.services)
        self.documents.update(removed, added)
        for results in self._converted.values():
            for each in removed:
                results.pop(id(each), None)
        self.services.update(removed_services, added_services)
        self._mesh = mesh
        self._by_host.follow(mesh.by_host, (each.host for each in (*removed_services, *added_services)))
        self._backends.follow(mesh.backends)
        for name, cell in self._inputs.items():
            old, cell.value = cell.value, getattr(mesh, name)
            if cell.readers and old is not cell.value and old != cell.value:
                cell.invalidate()


def _resource_type(document: Document) -> type:
    return type(document.resource)


document_order: Final = attrgetter("key.group", "key.kind", "key.namespace", "key.name")
"""The order of documents that change."""
