"""Watches the Deployments and ReplicaSets of one namespace. Only namespaces with a Rollout need this."""

from __future__ import annotations

import logging
from typing import Any, Final

import trio

from meshd.control.sources.kubernetes.client import ApiServer
from meshd.control.sources.kubernetes.collection import WatchedCollection
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.features.rollouts.kubernetes.deployments import Deployment, current_deployments, trim_controller
from meshd.net.log_limit import ProblemLog

log = logging.getLogger(__name__)

WATCH_DURATION: Final = 30
"""Seconds. Nothing probes these connections, so a lost one is noticed only at the end of its watch."""


def _collection(plural: str, kind: str, namespace: str) -> WatchedCollection[dict[str, Any]]:
    problems = ProblemLog(log, "the workloads of a Rollout cannot be read")
    return WatchedCollection(Resource("apps", "v1", plural, kind, namespace), trim_controller, problems)


class DeploymentWatch:
    """The Deployments of a namespace."""

    def __init__(self, server: ApiServer, namespace: str) -> None:
        self._server = server
        self._deployments = _collection("deployments", "Deployment", namespace)
        self._replica_sets = _collection("replicasets", "ReplicaSet", namespace)
        self._scope = trio.CancelScope()

    async def run(self) -> None:
        """Watch until ``stop`` is called."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._deployments.run, self._server, WATCH_DURATION)
                await self._replica_sets.run(self._server, WATCH_DURATION)

    def stop(self) -> None:
        self._scope.cancel()

    @property
    def is_forbidden(self) -> bool:
        return self._deployments.is_forbidden or self._replica_sets.is_forbidden

    def current(self) -> tuple[Deployment, ...] | None:
        """Return None while they are unknown."""
        deployments, replica_sets = self._deployments.objects, self._replica_sets.objects
        if self.is_forbidden or deployments is None or replica_sets is None:
            return None
        return tuple(current_deployments(deployments.values(), replica_sets.values()))
