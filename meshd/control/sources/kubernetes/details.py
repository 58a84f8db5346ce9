"""What only the inventory of instances reads from clusters: the events of pods, and the controllers that lack pods."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import attrs

from meshd.control.sources.kubernetes.events import PodEvents
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.control.sources.kubernetes.shortages import Shortage

if TYPE_CHECKING:
    # Most control planes read a directory, and need no client.
    from meshd.control.sources.kubernetes.collection import WatchedCollection


@attrs.define(eq=False)
class ClusterDetails:
    """The details of all clusters. The shortages of a cluster that cannot be reached stay."""

    events: PodEvents = attrs.field(factory=PodEvents, init=False)
    _controllers: dict[str, Sequence[WatchedCollection[Shortage]]] = attrs.field(factory=dict, init=False)

    def add(self, cluster: str, controllers: Sequence[WatchedCollection[Shortage]]) -> None:
        """Note the controllers of a cluster. Its source watches them."""
        self._controllers[cluster] = controllers

    def forget(self, cluster: str) -> None:
        """Drop the details of a cluster that has left the mesh."""
        self._controllers.pop(cluster, None)

    def shortages(self) -> tuple[Shortage, ...]:
        """Return the controllers that lack pods."""
        allowed = (each for of_cluster in self._controllers.values() for each in of_cluster if not each.is_forbidden)
        return tuple(shortage for each in allowed for shortage in (each.objects or {}).values())

    def forbidden(self) -> list[tuple[str, Resource]]:
        """Return the controllers that the control plane may not read, each with its cluster."""
        clusters = self._controllers.items()
        return [(name, each.resource) for name, of_cluster in clusters for each in of_cluster if each.is_forbidden]
