"""Runs ``meshd state mirror`` at the volume of an earlier installation, as long as its claim exists.

The chart cannot do this, because it must give the same result without access to the cluster. It provides a PodTemplate
that names the claim, and the control planes decide where its container runs:

- While an old control plane runs, the container is added to that pod. So it is on the node that has the volume, and it
  also starts if the claim is already being deleted.
- Afterwards a Deployment runs it. The PodTemplate owns this Deployment, so a rollback of the chart frees the volume.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any, Final

import attrs
import trio

from meshd.control.kubernetes.injection.selection import object_at
from meshd.control.sources.kubernetes.client import MISSING, ApiServer, fetch_optional
from meshd.net.clients.service import ServiceError, suppress_status
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

log = logging.getLogger(__name__)


CHECK_INTERVAL: Final = 10 * SECONDS
CONTAINER: Final = "state-mirror"
MAX_CONTAINERS: Final = 5
"""Kubernetes neither restarts nor removes an ephemeral container, so each attempt needs another one."""
KEEP_ANNOTATIONS: Final = {
    "helm.sh/resource-policy": "keep",
    "argocd.argoproj.io/sync-options": "Prune=false",
    "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}
"""The annotations that stop Helm, Argo CD and Flux from deleting a claim that their manifests do not have."""
CONTAINER_FIELDS: Final = ("image", "imagePullPolicy", "command", "args", "env", "securityContext", "volumeMounts")
"""The fields of the template's container that an ephemeral container may have."""

Object = Mapping[str, Any]


@attrs.frozen
class Volume:
    """A claim that exists."""

    claim: str
    pods: frozenset[str]
    """The running pods of old control planes that use it."""


def _claims(spec: Object) -> dict[str, str]:
    """Return the names of a pod's volumes by the names of their claims."""
    return {
        volume["persistentVolumeClaim"]["claimName"]: volume["name"]
        for volume in spec.get("volumes") or ()
        if "persistentVolumeClaim" in volume
    }


def next_container(pod: Object, template: Object, claim: str) -> dict[str, Any] | None:
    """Return the ephemeral container that the pod of an old control plane needs; None if it needs none."""
    added = [
        each["name"] for each in object_at(pod, "spec", "ephemeralContainers") if each["name"].startswith(CONTAINER)
    ]
    ended = {
        each["name"] for each in object_at(pod, "status", "ephemeralContainerStatuses") if "terminated" in each["state"]
    }
    if object_at(pod, "metadata", "deletionTimestamp") or not ended.issuperset(added) or len(added) >= MAX_CONTAINERS:
        return None
    spec = object_at(template, "template", "spec")
    container = {name: value for name, value in spec["containers"][0].items() if name in CONTAINER_FIELDS}
    # The old pod has only its own volumes. Unlike other containers, this one does not get the pod's token by itself.
    claim_mounts = [
        each | {"name": _claims(pod["spec"])[claim]}
        for each in container.get("volumeMounts", ())
        if each["name"] == _claims(spec)[claim]
    ]
    token = [
        each
        for each in object_at(pod["spec"]["containers"][0], "volumeMounts")
        if "/serviceaccount" in each["mountPath"]
    ]
    return container | {"name": f"{CONTAINER}-{len(added) + 1}", "volumeMounts": claim_mounts + token}


def deployment_of(template: Object) -> dict[str, Any]:
    """Return the Deployment that runs the pod of a PodTemplate."""
    metadata, labels = template["metadata"], object_at(template, "template", "metadata", "labels")
    owner = {"apiVersion": "v1", "kind": "PodTemplate", "name": metadata["name"], "uid": metadata["uid"]}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": metadata["name"], "ownerReferences": [owner]},
        "spec": {
            "strategy": {"type": "Recreate"},
            # Other labels may change with an upgrade, and a selector cannot.
            "selector": {"matchLabels": {"app": metadata["name"]}},
            "template": template["template"]
            | {
                "metadata": object_at(template, "template", "metadata")
                | {"labels": {**labels, "app": metadata["name"]}}
            },
        },
    }


@attrs.define(eq=False)
class VolumeMigration:
    """The PodTemplate with one name, and its claim. All control planes do the same, and each step can be repeated."""

    server: ApiServer
    namespace: str
    name: str
    _applied: Object | None = attrs.field(default=None, init=False)
    _problems: ProblemLog = attrs.field(
        factory=lambda: ProblemLog(log, "the volume of the old control plane cannot be mirrored"), init=False
    )

    async def reconcile(self) -> Volume | None:
        """Start or stop the mirror. Return None if there is no claim.

        Raises:
            ServiceError: the API server does not respond, or refuses to show the objects.
        """
        template = await fetch_optional(self.server, self._path(f"podtemplates/{self.name}"))
        name = next(iter(_claims(object_at(template or {}, "template", "spec"))), "")
        claim = await fetch_optional(self.server, self._path(f"persistentvolumeclaims/{name}")) if name else None
        if template is None or claim is None:
            return None
        pods = [
            pod
            for pod in (await self.server.exchange("GET", self._path("pods"))).get("items") or ()
            if name in _claims(pod["spec"])
            and object_at(pod, "metadata", "labels", "app") != self.name
            and object_at(pod, "status", "phase") == "Running"
        ]
        try:
            await self._change(template, claim, pods)
        except ServiceError as error:
            self._problems.set(error)
        else:
            self._problems.set("")
        return Volume(name, frozenset(pod["metadata"]["name"] for pod in pods))

    async def run(self) -> None:
        """Follow the claim until it is gone."""
        while True:
            try:
                if await self.reconcile() is None:
                    # A pod without a node does not delay the deletion of its claim.
                    await self._stop_mirror()
                    return
            except ServiceError as error:
                self._problems.set(error)
            await trio.sleep(CHECK_INTERVAL)

    async def _change(self, template: Object, claim: Object, pods: list[Object]) -> None:
        name, is_deleted = claim["metadata"]["name"], bool(object_at(claim, "metadata", "deletionTimestamp"))
        if not is_deleted and not KEEP_ANNOTATIONS.keys() <= object_at(claim, "metadata", "annotations").keys():
            await self._patch(f"persistentvolumeclaims/{name}", {"metadata": {"annotations": KEEP_ANNOTATIONS}})
        for pod in pods:
            if container := next_container(pod, template, name):
                path = f"pods/{pod['metadata']['name']}/ephemeralcontainers"
                await self._patch(path, {"spec": {"ephemeralContainers": [container]}})
                log.info("the state is copied from the volume of the old control plane", extra={"claim": name})
        if is_deleted:
            # Kubernetes deletes the claim when no pod uses it.
            await self._stop_mirror()
        elif not pods and (deployment := deployment_of(template)) != self._applied:
            await self.server.exchange(
                "PATCH", f"{self._deployment}?fieldManager=meshd&force=true", deployment, "application/apply-patch+yaml"
            )
            self._applied = deployment

    async def _stop_mirror(self) -> None:
        with suppress_status(MISSING):
            await self.server.exchange("DELETE", self._deployment)

    @property
    def _deployment(self) -> str:
        return f"apis/apps/v1/namespaces/{self.namespace}/deployments/{self.name}"

    def _path(self, path: str) -> str:
        return f"api/v1/namespaces/{self.namespace}/{path}"

    async def _patch(self, path: str, patch: Object) -> None:
        await self.server.exchange("PATCH", self._path(path), patch, "application/strategic-merge-patch+json")
