"""The headers and claims that the rules of the mesh compare, for the proxies' reports about kinds of calls."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from meshd.analysis.traffic.fields import ComparedParts
from meshd.config.model.mesh import Mesh
from meshd.protocol.messages.calls import MOST_VALUES, ComparedNames
from meshd.telemetry.recorder.json import is_secret

INTERVAL = 30.0
"""Seconds between two searches. In a large mesh, one search takes a part of a second."""


@attrs.define(eq=False)
class ComparedNameSearch:
    """Finds the names in the present mesh."""

    mesh: Callable[[], Mesh | None]
    clock: Callable[[], float]
    # The whole mutable state: the last result with its mesh and time.
    _found: ComparedNames = attrs.field(default=ComparedNames(), init=False)
    _mesh: Mesh | None = attrs.field(default=None, init=False)
    _at: float = attrs.field(default=0.0, init=False)

    def __call__(self) -> ComparedNames:
        """The names, at most ``INTERVAL`` old. Values of secret headers are never recorded."""
        mesh, now = self.mesh(), self.clock()
        if mesh is not None and mesh is not self._mesh and (self._mesh is None or now >= self._at + INTERVAL):
            self._mesh, self._at = mesh, now
            parts = ComparedParts.of(mesh)
            headers = sorted(name for name in parts.headers if not is_secret(name))
            self._found = ComparedNames(tuple(headers[:MOST_VALUES]), tuple(sorted(parts.claims)[:MOST_VALUES]))
        return self._found
