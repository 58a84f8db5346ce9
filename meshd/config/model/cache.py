"""Caches for results that are computed again after each change, where only a few inputs are different. Pure.

A mesh has thousands of documents, and a change usually replaces one of them. Processing all of them again takes
longer than everything else that the change needs.

After a change, nearly all documents and registrations are the same objects
(``config/documents/version.py``). The result for one of them stays the same object too, so it need not be
computed, hashed and compared again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from itertools import compress
from operator import is_not
from typing import Any, Generic, TypeVar

from meshd.incremental.persistent import equal_ends
from meshd.protocol.snapshot.diff import MAX_REPLACEMENTS, Replacements, find_replacements

Item = TypeVar("Item")
Result = TypeVar("Result")


def replace_objects(items: Sequence[Item], replacements: Replacements[Item]) -> tuple[Item, ...] | None:
    """The objects with the new ones in place of the old ones; None if one of the old ones is not there exactly once."""
    new_ones = {id(old): new for old, new in replacements}
    places = list(compress(range(len(items)), map(new_ones.__contains__, map(id, items))))
    if not len(places) == len(new_ones) == len({id(items[at]) for at in places}):
        return None
    found = list(items)
    for at in places:
        found[at] = new_ones[id(found[at])]
    return tuple(found)


def map_reusing_results(
    before: tuple[Sequence[Item], Sequence[Result]], after: Sequence[Item], make: Callable[[Item], Result]
) -> tuple[Result, ...]:
    """``make`` for each object that has no result in ``before``; ``before`` has the last objects and their results."""
    last, results = before
    if len(last) != len(after):
        # Usually a few objects are added or removed at one place.
        start, end = equal_ends(last, after)
        known = dict(zip(map(id, last[start : len(last) - end]), results[start:], strict=False))
        middle = [known[id(each)] if id(each) in known else make(each) for each in after[start : len(after) - end]]
        return (*results[:start], *middle, *results[len(last) - end :])
    found = list(results)
    for at in compress(range(len(after)), map(is_not, last, after)):
        found[at] = make(after[at])
    return tuple(found)


class IncrementalResults(Generic[Item, Result]):
    """A result and how to update it.

    Args:
        make: Computes it from all objects.
        update: Computes it from the last result and the replaced objects; returns None if this is not possible.
    """

    def __init__(
        self,
        make: Callable[[tuple[Item, ...]], Result],
        update: Callable[[Result, Replacements[Item]], Result | None],
    ) -> None:
        self._make = make
        self._update = update
        self.last: tuple[tuple[Item, ...], Result] | None = None
        """The last objects and the last result."""

    def of(self, items: tuple[Item, ...]) -> Result:
        """The result for these objects."""
        found: Result | None = None
        if self.last is not None:
            before, result = self.last
            replacements = find_replacements(before, items)
            if replacements is not None and len(replacements) <= MAX_REPLACEMENTS:
                found = self._update(result, replacements) if replacements else result
        if found is None:
            found = self._make(items)
        self.last = (items, found)
        return found


class IncrementalCache:
    """One cache for each type of result that is computed repeatedly.

    It drops results that the last computation did not use.
    """

    def __init__(self) -> None:
        self.state: Any = None
        """Mutable data of the computation that uses this cache. A copy of the cache starts without it."""
        self._followed: dict[str, IncrementalResults[Any, Any]] = {}
        self._lists: dict[str, tuple[tuple[object, ...], Sequence[Any], tuple[Any, ...]]] = {}
        self._now: dict[tuple[object, ...], tuple[tuple[object, ...], Any]] = {}
        self._before: dict[tuple[object, ...], tuple[tuple[object, ...], Any]] = {}

    def turn(self) -> None:
        """Start a new computation."""
        self._before, self._now = self._now, {}

    def call(self, function: Callable[..., Result], *arguments: object) -> Result:
        """``function(*arguments)``, or its earlier result for the same objects, which are immutable."""
        # The cache keeps a reference to the object, so no other object can get its identity.
        key = (function, *map(id, arguments))
        entry = self._before.get(key) or (arguments, function(*arguments))
        self._now[key] = entry
        result: Result = entry[1]
        return result

    def each(
        self, name: str, function: Callable[..., Result], items: Sequence[Any], *arguments: object
    ) -> tuple[Result, ...]:
        """``function(item, *arguments)`` for each object, or the earlier result if the list is the same."""
        last_arguments, last, results = self._lists.get(name, (arguments, (), ()))
        if last_arguments != arguments:
            last = results = ()
        found = map_reusing_results((last, results), items, lambda each: function(each, *arguments))
        self._lists[name] = (arguments, items, found)
        return found

    def latest(self, name: str, function: Callable[..., Result], *arguments: object) -> Result:
        """``function(*arguments)``; the same object as the last time if the arguments are equal."""
        return self.each(name, lambda _, *same: function(*same), (None,), *arguments)[0]

    def incremental(
        self,
        name: str,
        make: Callable[[tuple[Item, ...]], Result],
        update: Callable[[Result, Replacements[Item]], Result | None],
    ) -> IncrementalResults[Item, Result]:
        """A result from all objects that is updated if some of them change; always the same instance for one name."""
        found = self._followed.get(name)
        if found is None:
            found = self._followed[name] = IncrementalResults(make, update)
        return found

    def copy(self) -> IncrementalCache:
        """A cache with the same results, for another thread. Each of the two changes by itself."""
        other = IncrementalCache()
        other._followed = {name: copy(each) for name, each in self._followed.items()}
        other._lists = {**self._lists}
        other._now, other._before = {**self._now}, {**self._before}
        return other
