"""Records what each function reads, and calls it again only after that has changed. Pure.

Everything that can change has a ``Cell``, which knows its readers. There are two kinds of readers:

* A ``Step`` is a function of one key, such as the name of a service. It puts values into the indexes of later steps.
  ``Dataflow.run`` calls it for all stale keys. The first computation is the same code with every key stale.
* A ``Query`` is a call that returns a value, and it runs only when the value is needed. It is also a cell. If it
  returns an equal value after a change, its readers do not run.

Rules, so that a result does not depend on the earlier changes:

* A function reads everything that can change through a cell.
* It does not depend on the order within a group of an index.
* A step puts values only into indexes that later steps read, or other keys of the same step. No query reads them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Generic, TypeVar

import attrs

from meshd.incremental.persistent import changed_keys, difference

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

MAX_UNUSED_GENERATIONS: Final = 20
"""A query without readers is dropped after this number of changes. So a proxy can skip some and keep its results."""

Fields = Mapping[str, Any]
"""The values of some fields of a ``Record``, by their names."""
_Call = tuple[Any, ...]
"""A function, followed by its arguments."""
_NOTHING: Final[Any] = object()
_ALL_KEYS: Final = object()


class Dataflow:
    """The steps and queries that read each other's results. Only one thread may use it at a time."""

    def __init__(self) -> None:
        self.steps: list[Step[Any]] = []
        self.queries: dict[_Call, Query] = {}
        self.pending: list[Query] = []
        """The queries that steps have read, and that may have changed."""
        self.generation = 0
        self.computed = 0
        """The number of calls that could not use an earlier result."""
        self._results: dict[_Call, Any] = {}
        self._previous_results: dict[_Call, Any] = {}
        # The other fields belong to the function that runs now.
        self.reader: _Reader | None = None
        self.reads: dict[Cell, None] = {}
        self.outputs: _Outputs = {}
        self.calls: _PureCalls | None = None

    def advance(self) -> None:
        """Begin the generation of a new change, and drop the results that are no longer used."""
        self.generation += 1
        self._previous_results, self._results = self._results, {}
        candidates = [] if self.generation % MAX_UNUSED_GENERATIONS else list(self.queries.values())
        while candidates:
            query = candidates.pop()
            if not query.readers and query.last_use <= self.generation - MAX_UNUSED_GENERATIONS:
                candidates += query.subqueries
                query.drop()

    def run(self) -> None:
        """Compute all stale keys, in the order in which the steps were created."""
        while self.pending:
            self.pending.pop().refresh()
        for step in self.steps:
            while step.stale:
                stale, step.stale = step.stale, {}
                for key in stale:
                    step.compute(key)

    def query(self, call: _Call) -> Query:
        """The query for a function with its arguments. Equal arguments have the same one."""
        return self.queries.get(call) or (_UpdatedQuery if isinstance(call[0], Updatable) else Query)(self, call)

    def call(self, function: Callable[..., V], *arguments: Hashable) -> V:
        """``function(*arguments)``, or its earlier result for equal arguments.

        A function of a ``Record`` is a query. Any other function must depend only on its arguments, and so needs no
        cell. Its result is kept for two generations, and for the next run of the query that has called it.
        """
        call, calls = (function, *arguments), self.calls
        result: V
        if arguments and isinstance(arguments[0], Record):
            result = self.query(call).get()
            return result
        result = self._results.get(call, _NOTHING)
        if result is _NOTHING:
            result = self._previous_results.get(call, _NOTHING)
            if result is _NOTHING and calls is not None and calls.previous:
                result = calls.previous_result(call)
            if result is _NOTHING:
                result = function(*arguments)
                self.computed += 1
            self._results[call] = result
        if calls is not None:
            calls.present.append((call, result))
        return result

    def track(self, reader: _Reader, function: Callable[..., V], *arguments: Any) -> V:
        """Call a function. The reader then depends on exactly the cells that it has read, also after an exception."""
        outer = self.reader, self.reads
        self.reader, self.reads = reader, {}
        try:
            return function(*arguments)
        finally:
            for cell in reader.reads:
                if cell not in self.reads:
                    cell.remove_reader(reader)
            reader.reads = tuple(self.reads)
            self.reader, self.reads = outer

    def record(self, cell: Cell) -> None:
        """Let the running function depend on a cell."""
        if self.reader is not None:
            self.reads[cell] = cell.readers[self.reader] = None


class Cell:
    """Something that can change."""

    __slots__ = ("readers",)
    readers: dict[_Reader, None]

    def invalidate(self) -> None:
        """Make the readers stale."""
        for reader in self.readers:
            reader.mark_stale()

    def remove_reader(self, reader: _Reader) -> None:
        """Record that a function no longer depends on the cell."""
        del self.readers[reader]


class Input(Cell):
    """A value from outside. Its owner calls ``invalidate`` after a change. A constant needs no dataflow."""

    __slots__ = ("_flow", "value")

    def __init__(self, flow: Dataflow | None, value: Any = _NOTHING) -> None:
        self.readers, self._flow, self.value = {}, flow, value

    def get(self) -> Any:
        """The value. The running function depends on it."""
        if self._flow is not None:
            self._flow.record(self)
        return self.value

    def peek(self) -> Any:
        """The value, without a dependency."""
        return self.value


class Record:
    """An object that has a cell for each of its fields."""

    cells: Mapping[str, Input | Query]


# Queries.


class _PureCalls:
    """The calls without a cell that a query has made in its previous run and in the present one, with their results."""

    def __init__(self, previous: Sequence[tuple[_Call, Any]]) -> None:
        self.previous = previous
        self.present: list[tuple[_Call, Any]] = []
        self._by_call: dict[_Call, Any] = {}

    def previous_result(self, call: _Call) -> Any:
        # Most runs never get here, and need not hash all arguments.
        self._by_call = self._by_call or dict(self.previous)
        return self._by_call.get(call, _NOTHING)


class Query(Cell):
    """A call with its last result.

    A change makes its direct readers *stale*: they must run again. All queries above them are only *unverified*: they
    run again if one of their subqueries returns another value.
    """

    __slots__ = (
        "_call",
        "_calls",
        "_error",
        "_flow",
        "_is_stale",
        "_value",
        "is_verified",
        "last_use",
        "reads",
        "subqueries",
    )

    def __init__(self, flow: Dataflow, call: _Call) -> None:
        self.readers, self._flow, self._call, self.last_use = {}, flow, call, flow.generation
        self._clear()

    def _clear(self) -> None:
        self._value, self._is_stale, self.is_verified = _NOTHING, True, False
        self._calls: Sequence[tuple[_Call, Any]] = ()
        self._error: Exception | None = None
        self.reads: tuple[Cell, ...] = ()
        self.subqueries: Sequence[Query] = ()

    def get(self) -> Any:
        """The present result. The running function depends on it, also if it catches an exception of the call."""
        try:
            return self.peek()
        finally:
            self._flow.record(self)

    def peek(self) -> Any:
        """The present result, without a dependency."""
        self.last_use = self._flow.generation
        if not self.is_verified:
            # The order is that of the calls, because a result may decide whether the next call is made at all.
            for query in self.subqueries:
                if not (query.is_verified or self._is_stale):
                    query.refresh()
        if self._is_stale or self._value is _NOTHING:
            self._run()
        self.is_verified = True
        return self._value

    def refresh(self) -> None:
        """Make the readers stale if the result has changed."""
        try:
            self.peek()
        except Exception as error:  # noqa: BLE001 - the readers are stale now, and may catch it when they run
            self._error = error

    def mark_stale(self) -> None:
        """Record that a cell that it has read has changed."""
        self._is_stale = True
        self.mark_unverified(self)

    def mark_unverified(self, _cause: Query) -> None:
        """Record that a query that it has read may have changed."""
        if self.is_verified:
            self.is_verified = False
            for reader in self.readers:
                reader.mark_unverified(self)

    def drop(self) -> None:
        """Free the result of a query without readers."""
        for cell in self.reads:
            cell.remove_reader(self)
        self._flow.queries.pop(self._call, None)
        self._clear()

    def _run(self) -> None:
        error, self._error = self._error, None
        if error is not None and self.is_verified:
            raise error
        flow, outer_calls = self._flow, self._flow.calls
        old, self._value, was_verified = self._value, _NOTHING, self.is_verified
        if old is _NOTHING:
            flow.queries[self._call] = self
        flow.computed += 1
        try:
            self._value = self._compute(old)
        finally:
            flow.calls = outer_calls
            self.subqueries = tuple([cell for cell in self.reads if isinstance(cell, Query)])
            self._is_stale, self.is_verified = False, True
            # A verified query runs only to repeat its exception for another caller.
            if not was_verified and (self._value is not old or old is _NOTHING):
                self.invalidate()

    def _compute(self, old: Any) -> Any:
        calls = self._flow.calls = _PureCalls(self._calls)
        new = self._flow.track(self, *self._call)
        self._calls = calls.present or ()
        return old if old is not _NOTHING and (old is new or old == new) else new


@attrs.frozen(eq=False)
class Updatable(Generic[V]):
    """A function of a ``Record`` that can update its last result if only certain fields have changed."""

    compute: Callable[..., V]
    fields: tuple[str, ...]
    update: Callable[..., V | None]
    """Takes the last result, the old values of the fields, and the arguments of ``compute``. It returns None if it is not
    certain to have the result of ``compute``."""

    def __call__(self, *arguments: Any) -> V:
        """The result of ``compute``."""
        return self.compute(*arguments)


class _UpdatedQuery(Query):
    """The query of an ``Updatable``."""

    __slots__ = ("_followed", "_sources")
    _followed: Fields
    _sources: dict[Input | Query, Any]
    """The fields that were read for the result, also by subqueries, with their values."""

    def _compute(self, old: Any) -> Any:
        function, record = self._call[:2]
        followed, new = {record.cells[name]: name for name in function.fields}, None
        if old is not _NOTHING:
            # The update makes few calls. To search for them among those of the whole result would take longer.
            self._flow.calls = None
            new = self._flow.track(self, self._update, old, followed)
        if new is None:
            new = super()._compute(old)
            self._sources = _fields_below(self.reads, record)
        self._followed = {name: cell.peek() for cell, name in followed.items()}
        return new

    def _update(self, old: Any, followed: Collection[Cell]) -> Any:
        # The subqueries of the whole result do not run. So from now on, it depends directly on their fields.
        for cell, value in self._sources.items():
            self._sources[cell] = present = cell.get()
            if present is not value and cell not in followed:
                return None
        (function, record, *arguments), flow = self._call, self._flow
        new = function.update(old, self._followed, record, *arguments)
        if others := flow.reads.keys() - self._sources.keys():
            self._sources |= _fields_below(others, record)
        return new


def _fields_below(cells: Iterable[Cell], record: Record) -> dict[Input | Query, Any]:
    """The inputs and the fields of a record that these cells depend on, with their values."""
    fields, pending, visited = set(record.cells.values()), set(cells), set[Cell]()
    values: dict[Input | Query, Any] = {}
    while pending:
        visited |= pending
        below: set[Cell] = set()
        for cell in pending:
            if isinstance(cell, Query) and cell not in fields:
                below.update(cell.reads)
            elif isinstance(cell, (Input, Query)):
                values[cell] = cell.peek()
        pending = below - visited
    return values


# Steps and their indexes.


class Step(Generic[K]):
    """A function with the reads and outputs of its last call for each key. It must not be used after an exception."""

    def __init__(self, flow: Dataflow, function: Callable[[K], None]) -> None:
        self.flow = flow
        self._function = function
        self._calls: dict[K, _StepCall] = {}
        self.stale: dict[K, None] = {}
        """The keys to compute. The owner adds those whose input outside the dataflow has changed."""
        flow.steps.append(self)

    def compute(self, key: K) -> None:
        """Call the function, and replace those of its last outputs that differ."""
        call = self._calls.pop(key, None) or _StepCall(self, key, (), {})
        old_outputs = call.outputs
        outputs = call.outputs = self.flow.outputs = {}
        self.flow.track(call, self._function, key)
        for group, values in outputs.items():
            old = old_outputs.pop(group, []) if old_outputs else []
            if old == values:
                outputs[group] = old
            else:
                group[0].replace(group[1], old, values)
        for (index, index_key), old in old_outputs.items():
            index.replace(index_key, old, ())
        if call.reads or outputs:
            self._calls[key] = call


@attrs.define(eq=False, weakref_slot=False)
class _StepCall:
    step: Step[Any]
    key: Any
    reads: tuple[Cell, ...]
    outputs: _Outputs

    def mark_stale(self) -> None:
        self.step.stale[self.key] = None

    def mark_unverified(self, cause: Query) -> None:
        self.step.flow.pending.append(cause)


class MemberStep(Step[int], Generic[V]):
    """A step for each member of a collection. The outputs of a removed member are removed, too."""

    def __init__(self, flow: Dataflow, function: Callable[[V], None]) -> None:
        super().__init__(flow, lambda key: function(self._by_id[key]) if key in self._by_id else None)
        self._members: Sequence[V] = ()
        self._by_id: dict[int, V] = {}

    def follow(self, members: Sequence[V]) -> tuple[list[V], list[V]]:
        """Use a new version of the collection, and return its removed and its added members."""
        removed, added = difference(self._members, members)
        self._members = members
        for each in removed:
            del self._by_id[id(each)]
        self._by_id.update(zip(map(id, added), added, strict=True))
        self.stale.update(dict.fromkeys(map(id, (*removed, *added))))
        return removed, added


class _KeyCell(Cell):
    """The cell for one key of an index. It exists only while it has readers."""

    __slots__ = ("_cells", "_key")

    def __init__(self, cells: dict[Any, _KeyCell], key: Hashable) -> None:
        self.readers, self._cells, self._key = {}, cells, key
        cells[key] = self

    def remove_reader(self, reader: _Reader) -> None:
        del self.readers[reader]
        if not self.readers:
            del self._cells[self._key]


class Index(Generic[K, V]):
    """Groups of values by key. ``step`` runs for the key of each changed group, also if it has never read the group."""

    def __init__(self, flow: Dataflow, step: Step[K] | None = None) -> None:
        self._flow = flow
        self._step = step
        self._groups: dict[K, dict[int, V]] = {}
        self.cells: dict[K, _KeyCell] = {}

    def get(self, key: K) -> Collection[V]:
        """The values of a key. The running function depends on them."""
        if self._flow.reader is not None:
            self._flow.record(self.cells.get(key) or _KeyCell(self.cells, key))
        group = self._groups.get(key)
        return () if group is None else group.values()

    def one(self, key: K) -> V | None:
        """The same for a key that has at most one value."""
        return next(iter(self.get(key)), None)

    def smallest(self, keys: Collection[K]) -> Collection[V]:
        """The smallest of these groups, for a step that needs only the values that are in all of them."""
        return self.get(min(keys, key=lambda key: len(self._groups.get(key, ())))) if keys else ()

    def put(self, key: K, value: V) -> None:
        """Add an output of the running step. No other call may put the same object at this key."""
        self._flow.outputs.setdefault((self, key), []).append(value)

    def replace(self, key: K, old: Collection[V], new: Collection[V]) -> None:
        """Change a group."""
        group = self._groups.setdefault(key, {})
        for value in old:
            group.pop(id(value), None)
        for value in new:
            group[id(value)] = value
        if not group:
            del self._groups[key]
        self.invalidate(key)

    def invalidate(self, key: K) -> None:
        """Make the readers of a key stale. So an index without values can represent data outside the dataflow."""
        if key in self.cells:
            self.cells[key].invalidate()
        if self._step is not None:
            self._step.stale[key] = None


class TrackedMapping(Mapping[K, V]):
    """A mapping from outside. A function depends on the keys that it reads, or on all of them if it iterates."""

    def __init__(self, flow: Dataflow) -> None:
        self._index: Index[Any, None] = Index(flow)
        self.untracked: Mapping[K, V] = {}

    def follow(self, mapping: Mapping[K, V], changed: Iterable[K] | None = None) -> None:
        """Use a new version. By default, the ``changed`` keys are those whose value is another object."""
        if self._index.cells:
            for key in changed_keys(self.untracked, mapping) if changed is None else changed:
                self._index.invalidate(key)
                self._index.invalidate(_ALL_KEYS)
        self.untracked = mapping

    def __getitem__(self, key: K) -> V:
        self._index.get(key)
        return self.untracked[key]

    def __iter__(self) -> Iterator[K]:
        self._index.get(_ALL_KEYS)
        return iter(self.untracked)

    def __len__(self) -> int:
        self._index.get(_ALL_KEYS)
        return len(self.untracked)


_Reader = Query | _StepCall
_Outputs = dict[tuple[Index[Any, Any], Any], list[Any]]
"""The values that a step has put, by index and key."""
