"""Watches the Deployments and ReplicaSets of one namespace. Only namespaces with a Rollout need this."""

from __future__ import annotations

import logging
from typing import Any, Final

import attrs
import trio

from meshd.control.sources.kubernetes.cache import MAX_OBJECTS_PER_TYPE
from meshd.control.sources.kubernetes.client import FORBIDDEN, GONE, OUTAGE_GRACE_PERIOD, ApiServer
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.features.rollouts.kubernetes.deployments import Deployment, current_deployments, trim_controller
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

log = logging.getLogger(__name__)

WATCH_DURATION: Final = 30
"""Seconds. Nothing probes these connections, so a lost one is noticed only at the end of its watch."""
PAGE_SIZE: Final = 25
"""Each object has a pod template, and often two copies of it in its metadata."""
RETRY_INTERVAL: Final = 5 * SECONDS


@attrs.define(eq=False)
class _Collection:
    """The objects of one kind. After an error, the last known ones stay."""

    server: ApiServer
    resource: Resource
    objects: dict[str, dict[str, Any]] | None = None
    version: str = ""
    forbidden_since: float | None = None

    async def run(self) -> None:
        problems = ProblemLog(log, "the workloads of a Rollout cannot be read")

        def accept() -> None:
            self.forbidden_since = None
            problems.set("")

        while True:
            started = trio.current_time()
            try:
                if not self.version:
                    await self._list()
                await self.server.watch(
                    self.resource, self.version, self._apply_event, seconds=WATCH_DURATION, on_response=accept
                )
            except ServiceError as error:
                self.version = ""
                if error.status == FORBIDDEN and self.forbidden_since is None:
                    self.forbidden_since = started
                if error.status != GONE:
                    problems.set(str(error), namespace=self.resource.namespace)
            await trio.sleep_until(started + RETRY_INTERVAL)

    async def _list(self) -> None:
        objects, after = {}, ""
        while True:
            items, version, after = await self.server.page(self.resource, after, PAGE_SIZE)
            for item in items:
                objects[item["metadata"].get("name")] = trim_controller(item)
            if len(objects) > MAX_OBJECTS_PER_TYPE:
                raise self.server.invalid_response(f"more than {MAX_OBJECTS_PER_TYPE} {self.resource}")
            if not after:
                self.objects, self.version = objects, version
                return

    def _apply_event(self, event: str, value: dict[str, Any]) -> None:
        assert self.objects is not None
        metadata = value["metadata"]
        if event == "DELETED":
            self.objects.pop(metadata.get("name"), None)
        elif event in {"ADDED", "MODIFIED"}:
            self.objects[metadata.get("name")] = trim_controller(value)
        self.version = str(metadata.get("resourceVersion", ""))


class DeploymentWatch:
    """The Deployments of a namespace."""

    def __init__(self, server: ApiServer, namespace: str) -> None:
        self._deployments = _Collection(server, Resource("apps", "v1", "deployments", "Deployment", namespace))
        self._replica_sets = _Collection(server, Resource("apps", "v1", "replicasets", "ReplicaSet", namespace))
        self._scope = trio.CancelScope()

    async def run(self) -> None:
        """Watch until ``stop`` is called."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._deployments.run)
                await self._replica_sets.run()

    def stop(self) -> None:
        self._scope.cancel()

    @property
    def is_forbidden(self) -> bool:
        """A server that has just started knows no rights for some seconds, which must not end a hold."""
        times = (self._deployments.forbidden_since, self._replica_sets.forbidden_since)
        return any(since is not None and trio.current_time() - since >= OUTAGE_GRACE_PERIOD for since in times)

    def current(self) -> tuple[Deployment, ...] | None:
        """Return None while they are unknown."""
        deployments, replica_sets = self._deployments.objects, self._replica_sets.objects
        if self.is_forbidden or deployments is None or replica_sets is None:
            return None
        return tuple(current_deployments(deployments.values(), replica_sets.values()))
