"""The attributes of a calling process, and which workload entries match them. Pure."""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from meshd.protocol.messages.node import Entry, Selectors


@attrs.frozen
class Caller:
    """A process, as the kernel reports it. None means unknown, and matches no selector."""

    pid: int
    uid: int
    gid: int
    groups: frozenset[int] | None = None
    """Its supplementary groups."""
    path: str | None = None
    """The path of its program, as the agent sees the same file. In a container the path may be different."""
    units: frozenset[str] | None = None
    """Its systemd unit (``reviews.service``) and the slices above it; empty if it belongs to none."""
    # The following fields are only filled if a selector needs them.
    user: str | None = None
    group_names: frozenset[str] = frozenset()
    sha256: str | None = None
    """The hash of its program, hexadecimal."""


def entries_for(caller: Caller, entries: Iterable[Entry]) -> tuple[Entry, ...]:
    """Return the entries that match a caller, in their order."""
    return tuple(entry for entry in entries if matches_selectors(caller, entry.selectors))


def matches_selectors(caller: Caller, selectors: Selectors) -> bool:
    """Whether a caller matches the selectors. Unknown properties match nothing."""
    return (
        bool(selectors)
        and _matches_without_hash(caller, selectors)
        and (not selectors.sha256 or caller.sha256 in selectors.sha256)
    )


def needs_hash(caller: Caller, entries: Iterable[Entry]) -> bool:
    """Whether the result depends on the hash of the caller's program."""
    return any(entry.selectors.sha256 and _matches_without_hash(caller, entry.selectors) for entry in entries)


def needs_names(entries: Iterable[Entry]) -> bool:
    """Whether selectors contain names of users or groups."""
    return any(entry.selectors.users or entry.selectors.groups for entry in entries)


def _matches_without_hash(caller: Caller, selectors: Selectors) -> bool:
    groups = (caller.groups or frozenset()) | {caller.gid}
    return (
        (not selectors.uids or caller.uid in selectors.uids)
        and (not selectors.gids or not groups.isdisjoint(selectors.gids))
        and (not selectors.users or caller.user in selectors.users)
        and (not selectors.groups or not caller.group_names.isdisjoint(selectors.groups))
        and (not selectors.paths or caller.path in selectors.paths)
        and (not selectors.units or not (caller.units or frozenset()).isdisjoint(selectors.units))
    )
