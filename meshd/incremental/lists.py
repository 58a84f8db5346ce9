"""Applies the difference between two versions of a list to the result for the earlier one. Pure.

Nothing here records reads, so a function must depend only on its arguments. The result for an unchanged member stays
the same object, and later steps need not hash or compare it again.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import compress
from operator import is_not
from typing import Any, TypeVar

import attrs

from meshd.incremental.persistent import equal_ends

T = TypeVar("T")


@attrs.frozen(eq=False)
class _MappedList:
    arguments: tuple[object, ...]
    members: Sequence[Any] = ()
    """The references also keep the ids of the members unique."""
    results: tuple[Any, ...] = ()


@attrs.define(eq=False)
class ListMapper:
    """The last version of some named lists, with the result for each member.

    Members are compared by identity. The further arguments of a function are compared by value.
    """

    _lists: dict[str, _MappedList] = attrs.field(factory=dict)

    def map(self, name: str, function: Callable[..., T], members: Sequence[Any], *arguments: object) -> tuple[T, ...]:
        """``function(member, *arguments)`` for each member."""
        last = self._last(name, arguments)
        results = list(last.results)
        if len(last.members) == len(members):
            for index in compress(range(len(members)), map(is_not, last.members, members)):
                results[index] = function(members[index], *arguments)
        else:
            # Usually a few members are added or removed at one place.
            start, end = equal_ends(last.members, members)
            middle = slice(start, -end or None)
            cache = dict(zip(map(id, last.members[middle]), results[middle], strict=True))
            results[middle] = [
                cache[id(each)] if id(each) in cache else function(each, *arguments) for each in members[middle]
            ]
        self._lists[name] = _MappedList(arguments, members, tuple(results))
        return self._lists[name].results

    def map_groups(
        self, name: str, function: Callable[..., T], groups: Iterable[Sequence[Any]], *arguments: object
    ) -> tuple[T, ...]:
        """``function(*arguments, *group)`` for each group. A new group with the same members is unchanged."""
        last, members = self._last(name, arguments), list(groups)
        cache, keys = dict(last.results), [(*map(id, group),) for group in members]
        results = [
            cache[key] if key in cache else function(*arguments, *members[index]) for index, key in enumerate(keys)
        ]
        self._lists[name] = _MappedList(arguments, members, tuple(zip(keys, results, strict=True)))
        return tuple(results)

    def single(self, name: str, function: Callable[..., T], *arguments: object) -> T:
        """``function(*arguments)``; the same object as the last time if the arguments are equal."""
        return self.map_groups(name, function, [()], *arguments)[0]

    def copy(self) -> ListMapper:
        """An independent mapper with the same results."""
        return ListMapper(self._lists.copy())

    def _last(self, name: str, arguments: tuple[object, ...]) -> _MappedList:
        last = self._lists.get(name)
        return last if last is not None and last.arguments == arguments else _MappedList(arguments)


def find_by_name(items: Sequence[T], name: str, name_of: Callable[[T], str]) -> T | None:
    """The item with a name in a sorted sequence."""
    index = bisect_left(items, name, key=name_of)
    return items[index] if index < len(items) and name_of(items[index]) == name else None


def changed_items(
    before: Iterable[T], after: Iterable[T], name_of: Callable[[T], str]
) -> Iterator[tuple[str, T | None, T | None]]:
    """The name, the old and the new version of each item that differs."""
    old, new = ({name_of(each): each for each in items} for items in (before, after))
    return ((name, old.get(name), new.get(name)) for name in old | new if old.get(name) != new.get(name))


def splice(
    items: tuple[T, ...], before: Iterable[T], after: Iterable[T], name_of: Callable[[T], str]
) -> tuple[T, ...] | None:
    """Sorted items after the change from ``before`` to ``after``; None if they do not agree with ``before``.

    A new item may be there already, because services share some items.
    """
    result: list[T] | None = None
    for name, old, new in changed_items(before, after, name_of):
        present = find_by_name(items, name, name_of)
        if old is None and present == new:
            continue
        if present != old:
            return None
        result = list(items) if result is None else result
        index = bisect_left(result, name, key=name_of)
        result[index : index + (old is not None)] = () if new is None else (new,)
    return items if result is None else tuple(result)
