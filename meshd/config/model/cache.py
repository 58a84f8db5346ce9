"""Caches for results that are computed again after each change, where only a few inputs are different. Pure.

A mesh has thousands of documents, and a change usually replaces one of them. Processing all of them again takes
longer than everything else that the change needs.

After a change, nearly all documents and registrations are the same objects
(``config/documents/version.py``). The result for one of them stays the same object too, so it need not be
computed, hashed and compared again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import compress
from operator import is_not
from typing import Any, Generic, TypeVar

from meshd.protocol.snapshot.diff import MOST_REPLACED, Replaced, replaced

# A result that is computed from many objects, and updated if only few of them changed.

Thing = TypeVar("Thing")
Result = TypeVar("Result")


def replace_objects(things: Sequence[Thing], news: Replaced[Thing]) -> tuple[Thing, ...] | None:
    """The objects with the new ones in place of the old ones; None if one of the old ones is not there exactly once."""
    new_ones = {id(old): new for old, new in news}
    places = list(compress(range(len(things)), map(new_ones.__contains__, map(id, things))))
    if not len(places) == len(new_ones) == len({id(things[at]) for at in places}):
        return None
    found = list(things)
    for at in places:
        found[at] = new_ones[id(found[at])]
    return tuple(found)


def map_reusing_results(
    before: tuple[Sequence[Thing], Sequence[Result]], after: Sequence[Thing], make: Callable[[Thing], Result]
) -> tuple[Result, ...]:
    """``make`` for each object that has no result in ``before``; ``before`` has the last objects and their results."""
    last, results = before
    if len(last) != len(after):
        known = dict(zip(map(id, last), results, strict=True))
        return tuple([known[id(each)] if id(each) in known else make(each) for each in after])
    found = list(results)
    for at in compress(range(len(after)), map(is_not, last, after)):
        found[at] = make(after[at])
    return tuple(found)


class IncrementalResults(Generic[Thing, Result]):
    """A result and how to update it.

    Args:
        make: Computes it from all objects.
        mend: Computes it from the last result and the replaced objects; returns None if this is not possible.
    """

    def __init__(
        self,
        make: Callable[[tuple[Thing, ...]], Result],
        mend: Callable[[Result, Replaced[Thing]], Result | None],
        last: tuple[tuple[Thing, ...], Result] | None = None,
    ) -> None:
        self._make = make
        self._mend = mend
        # The only mutable state.
        self.last = last
        """The last objects and the last result."""

    def of(self, things: tuple[Thing, ...]) -> Result:
        """The result for these objects."""
        found: Result | None = None
        if self.last is not None:
            before, result = self.last
            news = replaced(before, things)
            if news is not None and len(news) <= MOST_REPLACED:
                found = self._mend(result, news) if news else result
        if found is None:
            found = self._make(things)
        self.last = (things, found)
        return found


# A cache for results that are computed from some of many objects.


class IncrementalCache:
    """One cache for each type of result that is computed repeatedly.

    It drops results that the last computation did not use.
    """

    # The only mutable state: the results with their arguments, of this computation and of the previous one; the same
    # for parts that are not computed every time; lists by name, each with its results and their other arguments; and
    # the last order of sorted lists.
    def __init__(self) -> None:
        self._parts: dict[str, IncrementalCache] = {}
        self._followed: dict[str, IncrementalResults[Any, Any]] = {}
        self._copied: dict[str, tuple[tuple[Any, ...], Any] | None] = {}
        self._lists: dict[str, tuple[tuple[object, ...], Sequence[Any], tuple[Any, ...]]] = {}
        self._order: dict[int, Any] = {}
        self._now: dict[tuple[object, ...], tuple[tuple[object, ...], Any]] = {}
        self._before: dict[tuple[object, ...], tuple[tuple[object, ...], Any]] = {}

    def turn(self) -> None:
        """Start a new computation."""
        self._before, self._now = self._now, {}

    def call(self, function: Callable[..., Result], *arguments: object) -> Result:
        """``function(*arguments)``, or its earlier result for the same objects, which are immutable."""
        # The cache keeps a reference to the object, so no other object can get its identity.
        key = (function, *map(id, arguments))
        held = self._before.get(key) or (arguments, function(*arguments))
        self._now[key] = held
        result: Result = held[1]
        return result

    def each(
        self, name: str, function: Callable[..., Result], things: Sequence[Any], *arguments: object
    ) -> tuple[Result, ...]:
        """``function(thing, *arguments)`` for each object, or the earlier result if the list is the same."""
        asked, last, results = self._lists.get(name, (arguments, (), ()))
        if asked != arguments:
            last = results = ()
        found = map_reusing_results((last, results), things, lambda each: function(each, *arguments))
        self._lists[name] = (arguments, things, found)
        return found

    def part(self, name: str) -> IncrementalCache:
        """A cache for a part that is not computed every time. The code that computes this part calls ``turn``."""
        return self._parts.setdefault(name, IncrementalCache())

    def followed(
        self,
        name: str,
        make: Callable[[tuple[Thing, ...]], Result],
        mend: Callable[[Result, Replaced[Thing]], Result | None],
    ) -> IncrementalResults[Thing, Result]:
        """A result from all objects that is updated if some of them change; always the same instance for one name."""
        found = self._followed.get(name)
        if found is None:
            found = self._followed[name] = IncrementalResults(make, mend, self._copied.pop(name, None))
        return found

    def copy(self) -> IncrementalCache:
        """A cache with the same results, for another thread. Each of the two changes by itself."""
        twin = IncrementalCache()
        twin._parts = {name: part.copy() for name, part in self._parts.items()}
        # The functions of the results may refer to parts of this cache, so the copy gets its own.
        twin._copied = self._copied | {name: each.last for name, each in self._followed.items()}
        twin._lists, twin._order = {**self._lists}, self._order
        twin._now, twin._before = {**self._now}, {**self._before}
        return twin

    def in_order(self, things: Iterable[Result], key: Callable[[Result], Any]) -> list[Result]:
        """``sorted``, but fast if nearly all objects were in the last list. Keys must be unique."""
        now = {id(each): each for each in things}
        before = self._order
        # Sorting a list that is already sorted compares each element only once.
        found = [each for at, each in before.items() if at in now]
        found += [each for at, each in now.items() if at not in before]
        found.sort(key=key)
        self._order = {id(each): each for each in found}
        return found
