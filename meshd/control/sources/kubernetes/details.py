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
        found: list[Shortage] = []
        for collections in self._controllers.values():
            for collection in collections:
                if collection.objects and not collection.is_forbidden:
                    found += collection.objects.values()
        return tuple(found)

    def forbidden(self) -> list[tuple[str, Resource]]:
        """Return the controllers that the control plane may not read, each with its cluster."""
        found: list[tuple[str, Resource]] = []
        for cluster, collections in self._controllers.items():
            found += [(cluster, each.resource) for each in collections if each.is_forbidden]
        return found
