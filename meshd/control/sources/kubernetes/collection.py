"""Follows objects that are no part of the mesh, such as Deployments. Their changes and errors never reach a proxy."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, Generic, TypeVar

import attrs
import trio

from meshd.control.sources.kubernetes.cache import MAX_OBJECTS_PER_TYPE
from meshd.control.sources.kubernetes.client import FORBIDDEN, GONE, OUTAGE_GRACE_PERIOD, ApiServer
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

PAGE_SIZE: Final = 25
"""Each controller has a pod template, and often two copies of it in its metadata."""
RETRY_INTERVAL: Final = 5 * SECONDS

T = TypeVar("T")
Name = tuple[str, str]
"""The namespace and the name of an object."""


@attrs.define(eq=False)
class WatchedCollection(Generic[T]):
    """The objects of one kind. After an error, the last known ones stay."""

    resource: Resource
    trim: Callable[[Mapping[str, Any]], T | None]
    """Returns what is kept of an object; None if nothing is."""
    problems: ProblemLog
    forbidden_interval: float = RETRY_INTERVAL
    """Seconds between two requests while the permission is missing."""
    objects: dict[Name, T] | None = attrs.field(default=None, init=False)
    _version: str = attrs.field(default="", init=False)
    _forbidden_since: float | None = attrs.field(default=None, init=False)

    @property
    def is_forbidden(self) -> bool:
        """A server that has just started knows no rights for some seconds."""
        since = self._forbidden_since
        return since is not None and trio.current_time() - since >= OUTAGE_GRACE_PERIOD

    async def run(self, server: ApiServer, watch_seconds: int) -> None:
        """List and watch, until cancelled."""
        self._version = ""
        while True:
            started = trio.current_time()
            try:
                if not self._version:
                    await self._list(server)
                await server.watch(
                    self.resource, self._version, self._apply_event, seconds=watch_seconds, on_response=self._accept
                )
            except ServiceError as error:
                self._version = ""
                if error.status == FORBIDDEN and self._forbidden_since is None:
                    self._forbidden_since = started
                if error.status != GONE:
                    self.problems.set(str(error), namespace=self.resource.namespace)
            await trio.sleep_until(started + (self.forbidden_interval if self.is_forbidden else RETRY_INTERVAL))

    def _accept(self) -> None:
        self._forbidden_since = None
        self.problems.set("")

    async def _list(self, server: ApiServer) -> None:
        objects: dict[Name, T] = {}
        after, count = "", 0
        while True:
            items, version, after = await server.page(self.resource, after, PAGE_SIZE)
            objects |= {_name_of(item): kept for item in items if (kept := self.trim(item)) is not None}
            count += len(items)
            if count > MAX_OBJECTS_PER_TYPE:
                raise server.invalid_response(f"more than {MAX_OBJECTS_PER_TYPE} {self.resource}")
            if not after:
                self.objects, self._version = objects, version
                return

    def _apply_event(self, event: str, value: dict[str, Any]) -> None:
        assert self.objects is not None
        if event in {"ADDED", "MODIFIED"} and (kept := self.trim(value)) is not None:
            self.objects[_name_of(value)] = kept
        elif event != "BOOKMARK":
            self.objects.pop(_name_of(value), None)
        self._version = str(value["metadata"].get("resourceVersion", ""))


def _name_of(value: Mapping[str, Any]) -> Name:
    return str(value["metadata"].get("namespace")), str(value["metadata"].get("name"))
