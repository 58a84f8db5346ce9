"""Finds the edited files that may be published while a removal waits. Pure.

This is rule 6 of ``readings.py``. In the state between, no proxy may pass a request to a workload that it reaches in
neither the old nor the new state. Unchanged resources connect others in too many ways to follow them. So only two kinds
of edits go first, whose safety does not depend on such connections:

1. The edit passes no further request: it tunes a route or a DestinationRule, or a policy only denies more.
   The state between is then at most as open as the old one.
2. The whole change only removes VirtualServices, and adds or edits those of other hosts. A request then gets either a
   route of the new state, or the one that it had before.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final

import attrs

from meshd.config.documents.removals import Change
from meshd.config.documents.source import Entry, Place
from meshd.config.documents.text import as_object
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.security import Action, AuthorizationPolicy
from meshd.config.yaml.document import Document
from meshd.grouping import grouped

_TUNING: Final = {
    "VirtualService": {"http.timeout", "http.retries", "http.headers.response"}
    | {"http.directResponse.status", "http.directResponse.body"},
    "HTTPRoute": {"rules.timeouts", "rules.retry"},
    "DestinationRule": {"trafficPolicy.connectionPool"},
}
"""The fields that do not decide which requests reach which workloads."""
_WEIGHTS: Final = frozenset({"http.route.weight", "tcp.route.weight", "tls.route.weight", "rules.backendRefs.weight"})
"""These decide it only by being zero."""


@attrs.frozen
class _Edit:
    """The change of one resource in one file. Both documents are None if its effect is unknown."""

    file: str
    old: Document | None = None
    new: Document | None = None


def independent_files(change: Change, edited: Collection[str], kept: Iterable[Place]) -> set[str]:
    """Those of the ``edited`` files that may be published before the rest of a change.

    Args:
        change: All that waits.
        edited: The files that have no error, and have lost nothing.
        kept: The resources that are in force without a file.
    """
    tree = change.reading.tree
    entries = [entry for file in tree.files for entry in tree.entries_of(file)]
    edits = _edits_of(change, entries, kept)
    opening = [edit for edit in edits if edit.file not in edited or not _passes_no_more(edit)]
    has_sidecar = any(entry.key and entry.key.kind == "Sidecar" for entry in entries)
    if _are_separate_routes(opening, edited, has_sidecar=has_sidecar):
        return set(edited)
    return set(edited).difference(edit.file for edit in opening)


def _edits_of(change: Change, entries: Iterable[Entry], kept: Iterable[Place]) -> list[_Edit]:
    """The effect is unknown for a resource that is invalid, has moved, or has a second definition."""
    sides = (change.old_entries, change.new_entries)
    old, new = (grouped(((entry.key, entry.file), entry) for entry in side) for side in sides)
    changed = set(map(id, change.new_entries))
    places = {*old, *new, *change.missing}
    unchanged = {entry.key for entry in entries if id(entry) not in changed}.union(key for key, _ in kept)
    files = grouped(places)
    edits = []
    for key, file in places:
        before, after = old.get((key, file), ()), new.get((key, file), ())
        if key is None and not any(entry.may_protect for entry in (*before, *after)):
            continue
        if key in unchanged or len(files[key]) > 1:
            edits.append(_Edit(file))
        elif edit := _edit_of(file, before, after):
            edits.append(edit)
    return edits


def _edit_of(file: str, before: Sequence[Entry], after: Sequence[Entry]) -> _Edit | None:
    """None if the resource has only moved to another line."""
    if len(before) > 1 or len(after) > 1 or not all(entry.document for entry in (*before, *after)):
        return _Edit(file)
    old, new = (entries[0].document if entries else None for entries in (before, after))
    return None if old and new and attrs.evolve(old, origin=new.origin) == new else _Edit(file, old, new)


def _passes_no_more(edit: _Edit) -> bool:
    """Kind 1."""
    old, new = edit.old, edit.new
    if new is None or (old is not None and not _has_same_metadata(old, new)):
        return False
    if isinstance(new.resource, AuthorizationPolicy):
        return _denies_more(new.resource, old.resource if old else None)
    if old is None or new.kind not in _TUNING:
        return False
    before, after = (_without_tuning(as_object(each).get("spec"), "", _TUNING[new.kind]) for each in (old, new))
    return bool(before == after)


def _has_same_metadata(old: Document, new: Document) -> bool:
    return attrs.evolve(old, resource=new.resource, origin=new.origin) == new


def _denies_more(new: AuthorizationPolicy, old: AuthorizationPolicy | None) -> bool:
    if old is None:
        return new.action is Action.DENY
    if attrs.evolve(old, rules=new.rules) != new:
        return False
    if new.action is Action.DENY:
        return all(rule in new.rules for rule in old.rules)
    return new.action is Action.ALLOW and all(rule in old.rules for rule in new.rules)


def _without_tuning(value: Any, path: str, tuning: Collection[str]) -> Any:
    if isinstance(value, list):
        return [_without_tuning(item, path, tuning) for item in value]
    if not isinstance(value, dict):
        return bool(value) if path in _WEIGHTS else value
    paths = {name: f"{path}.{name}" if path else name for name in value}
    rest = {name: _without_tuning(value[name], paths[name], tuning) for name in value if paths[name] not in tuning}
    return {
        name: item for name, item in rest.items() if item != {} or paths[name] not in ("http.headers", "trafficPolicy")
    }


def _are_separate_routes(edits: Sequence[_Edit], edited: Collection[str], *, has_sidecar: bool) -> bool:
    """Kind 2."""
    removed: set[str] = set()
    written: set[str] = set()
    for edit in edits:
        old, new = edit.old, edit.new
        routes = [each.resource for each in (old, new) if each]
        if not routes or not all(map(_is_plain_route, routes)) or (new is None) == (edit.file in edited):
            return False
        if (
            old
            and new
            and not (_has_same_metadata(old, new) and attrs.evolve(routes[0], http=routes[1].http) == routes[1])
        ):
            return False
        # The destinations of a route for sidecars become visible to them despite a Sidecar resource.
        if new is None and has_sidecar and _may_serve_sidecars(routes[0]):
            return False
        # All names of a service have the same first label.
        (written if new else removed).update(host.partition(".")[0].lower() for host in routes[0].hosts)
    return removed.isdisjoint(written)


def _is_plain_route(route: object) -> bool:
    """Whether it has only the HTTP requests of the hosts that it lists."""
    if not isinstance(route, VirtualService) or route.tcp or route.tls or any(rule.delegate for rule in route.http):
        return False
    return bool(route.hosts) and not any("*" in host for host in route.hosts)


def _may_serve_sidecars(route: VirtualService) -> bool:
    return not route.gateways or "mesh" in route.gateways
