"""Remembers which calls the latest changes of the configuration can affect. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import takewhile
from typing import Final

from meshd.config.model.hosts import covers
from meshd.control.guards.rises import Scope
from meshd.control.store.changes import Change

MAX_SCOPES: Final = 1000


class ChangeScopes:
    """The scopes by the time of their change. Several changes can create the same version."""

    def __init__(self) -> None:
        self._scopes: dict[float, Scope] = {}

    def add(self, changes: Sequence[Change], previous: str, scope: Scope) -> None:
        """Note the scope of the changes since the version ``previous``. ``changes``: the history, the newest first."""
        for change in takewhile(lambda each: each.version != previous, changes):
            self._scopes[change.time] = scope
        while len(self._scopes) > MAX_SCOPES:
            del self._scopes[next(iter(self._scopes))]

    def concerns(self, time: float, names: Collection[str]) -> bool:
        """Whether a change can affect some hosts or workload IDs. One from before the first calls may do so."""
        scope = self._scopes.get(time)
        if scope is None or scope.everything:
            return True
        return any(name in scope.callers or any(covers(host, name) for host in scope.hosts) for name in names)
