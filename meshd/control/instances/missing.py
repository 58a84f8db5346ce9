"""Reads the pods that a controller wants, but has not created. Each one counts as an instance. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from meshd.config.model.injection import unselected_reason
from meshd.config.model.mesh import Mesh
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Instance, InstanceId, Platform, State
from meshd.control.instances.kubernetes import USUAL_START_TIME, EventsOf
from meshd.control.instances.sidecars import selecting_services
from meshd.control.kubernetes.injection.selection import PROXY_KIND
from meshd.control.sources.kubernetes.shortages import FAILED_CREATE, Shortage
from meshd.protocol.messages.ambient import is_ambient
from meshd.text import format_count, mask_unprintable
from meshd.units import SECONDS

CREATION_TIME: Final = 90 * SECONDS
"""For each step of a controller. A deleted pod counts for a quota for 30 seconds, and the controller then retries with
a pause as long as its failure has lasted."""
MAX_MISSING_PODS: Final = 100
"""The instances of one controller. Their reason has the real number."""


def gets_proxy(shortage: Shortage, namespace_labels: Mapping[str, str], mesh: Mesh | None) -> bool:
    """Whether the missing pods would be in the mesh."""
    if shortage.has_proxy_container or PROXY_KIND in shortage.labels:
        return True
    if shortage.refuses_sidecar:
        return False
    if mesh is not None and mesh.config.ambientOnSidecars and is_ambient(shortage.labels, namespace_labels):
        return True
    return not unselected_reason(shortage.labels, namespace_labels)


def workload_of(shortage: Shortage) -> str:
    """Return ``Instance.workload`` of the controller's pods."""
    return f"{shortage.namespace}/{shortage.name}"


def read_missing_pods(shortage: Shortage, age: float, mesh: Mesh | None, events_of: EventsOf) -> list[Instance]:
    """``age``: the seconds since the last step of the controller."""
    share = f"{shortage.missing} of {format_count(shortage.wanted, 'pod')}" if shortage.missing else "an updated pod"
    has_failed = age >= CREATION_TIME
    reason = f"it cannot create {share}" if has_failed else f"it has not yet created {share}"
    if cause := _cause(shortage, age, events_of):
        reason += f": {cause}"
    kind = shortage.kind.lower()
    place = f" in the cluster {shortage.cluster}" if shortage.cluster else ""
    name = ".".join(filter(None, (f"{kind}/{shortage.name}", shortage.cluster)))
    services = selecting_services(mesh, shortage.namespace, shortage.labels)
    return [
        Instance(
            id=InstanceId(Platform.KUBERNETES, shortage.namespace, f"{name}#{index + 1}"),
            title=mask_unprintable(f"{shortage.kind} {shortage.name}"),
            namespace=shortage.namespace,
            services=services,
            workload=workload_of(shortage),
            build=Build("", "", owner=shortage.name, place=shortage.cluster),
            state=State.FAILED if has_failed else State.STARTING,
            reason=mask_unprintable(" ".join(reason.split())),
            hint=f"`kubectl -n {shortage.namespace} describe {kind} {shortage.name}` shows its state{place}",
            version=shortage.labels.get("version", ""),
            is_missing=True,
        )
        for index in range(min(max(shortage.missing, 1), MAX_MISSING_PODS))
    ]


def _cause(shortage: Shortage, age: float, events_of: EventsOf) -> str:
    """A normal step costs no request for events."""
    if shortage.problem or age < USUAL_START_TIME:
        return shortage.problem
    events = events_of(shortage.cluster, shortage.namespace, shortage.uid)
    if events is None:
        return "the reason is in its events"
    failures = (event.message for event in reversed(events) if event.reason == FAILED_CREATE)
    return next(failures, "no event has the reason, so check that kube-controller-manager runs")
