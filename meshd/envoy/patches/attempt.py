"""One attempt to apply the patches of a proxy, and the operations that all lists of filters and routes share. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

import attrs

from meshd.envoy.values import Json
from meshd.protocol.snapshot.envoy import EnvoyPatch
from meshd.protocol.snapshot.matches import Direction

MERGES: Final = ("MERGE", "MERGE_AND_REPLACE_LIST")
INSERTIONS: Final = ("ADD", "INSERT_FIRST", "INSERT_BEFORE", "INSERT_AFTER")
UNENFORCED: Final = "unenforced["
"""The beginning of the names of routes and policies that refuse traffic (``config/model/unsupported/parts.py``)."""


def value_of(patch: EnvoyPatch) -> Json:
    """A new copy of the value."""
    value: Json = json.loads(patch.value)
    return value


def refusal_name(patch: EnvoyPatch) -> str:
    """The name of a refusal in access logs."""
    return f"{UNENFORCED}{patch.resource.replace(' ', '/')}]"


@attrs.define(eq=False)
class PatchAttempt:
    """The patches of ``failed`` resources are not applied. Those that protect close their traffic instead."""

    patches: tuple[EnvoyPatch, ...]
    failed: Collection[str]
    _searched: dict[EnvoyPatch, str] = attrs.field(factory=dict, init=False)
    _found: set[EnvoyPatch] = attrs.field(factory=set, init=False)

    def active(self, part: str, direction: Direction) -> list[EnvoyPatch]:
        """The patches to apply to one type of parts."""
        return [each for each in self._of((part,), direction) if each.resource not in self.failed]

    def added(self, part: str, outbound: Direction) -> list[Json]:
        """The new listeners or clusters of both sides of a proxy."""
        found = (each for direction in (outbound, Direction.INBOUND) for each in self.active(part, direction))
        return [value_of(each) for each in dict.fromkeys(found) if each.operation == "ADD"]

    def closing(self, parts: Collection[str], direction: Direction) -> list[EnvoyPatch]:
        """The patches whose traffic is refused."""
        return [each for each in self.protecting(parts, direction) if each.resource in self.failed]

    def protecting(self, parts: Collection[str], direction: Direction) -> list[EnvoyPatch]:
        """The patches that could refuse a request."""
        return [each for each in self._of(parts, direction) if each.protects]

    def _of(self, parts: Collection[str], direction: Direction) -> Iterator[EnvoyPatch]:
        return (each for each in self.patches if each.apply_to in parts and direction in each.directions)

    def record(self, patch: EnvoyPatch, anchor: str, *, found: bool) -> None:
        """Record the search for the filter or route that a patch needs."""
        self._searched[patch] = anchor
        if found:
            self._found.add(patch)

    def without_anchor(self) -> Iterable[tuple[EnvoyPatch, str]]:
        """The patches that found their filter or route nowhere."""
        return [(patch, anchor) for patch, anchor in self._searched.items() if patch not in self._found]


def edit_list(entries: list[Json], patch: EnvoyPatch, is_anchor: Callable[[Json], bool] | None) -> bool:
    """Insert, replace or remove. ``is_anchor`` is None if the patch names no entry. Returns whether it had an effect."""
    operation = patch.operation
    if operation == "ADD" or (operation == "INSERT_AFTER" and is_anchor is None):
        entries.append(value_of(patch))
        return True
    if operation == "INSERT_FIRST" or (operation == "INSERT_BEFORE" and is_anchor is None):
        entries.insert(0, value_of(patch))
        return True
    position = next((index for index, each in enumerate(entries) if is_anchor is not None and is_anchor(each)), None)
    if position is None or is_anchor is None:
        return False
    if operation == "REMOVE":
        entries[:] = [each for each in entries if not is_anchor(each)]
    elif operation == "REPLACE":
        entries[position] = value_of(patch)
    else:
        entries.insert(position + (operation == "INSERT_AFTER"), value_of(patch))
    return True
