"""The builds of a service and their instances, from pods, registered proxies and endpoints. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.config.kinds.fields import look_up_list, look_up_text
from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.config.model.discovery.kubernetes import PROXY, controller_of, named_ports
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.registry.pods import PodProblem, last_crash_of, problem_of
from meshd.protocol.messages.builds import (
    BUILD,
    BUILD_MACHINE,
    BUILD_OWNER,
    BUILD_TAG,
    POD_CONTENT,
    POD_HELD,
    POD_REPLICA_SET,
    POD_RESTARTS,
    POD_SIDECAR_RESTARTS,
    RESTARTED_AT,
    TEMPLATE_HASH,
    BuildKey,
    build_key,
    creation_time,
    epoch_seconds,
    image_tag,
    to_label_value,
)

STOP_EXIT_CODES: Final = (0, 137, 143)
"""Those of an application that the kubelet has stopped. The status of its pod does not say why."""


@attrs.frozen
class Build:
    """One image with one configuration, as one Deployment or Compose service runs it."""

    label: str
    id: str
    """"" if it is unknown, as for a container whose registration has no room for more labels."""
    tag: str = ""
    owner: str = ""
    """The name of the Deployment, or of the service in Compose."""
    place: str = ""
    """The cluster or machine of the owner."""
    is_of_deployment: bool = False
    restarted_at: str = ""
    content: str = ""
    """``RESTARTED_AT`` and ``POD_CONTENT`` of its pods."""
    version: str = ""
    """The name from ``naming.py``. The following fields are set there too."""
    was_stable: bool = False
    gone_at: float = 0.0
    """When its version lost the last instance, ready or not; 0 while it has one."""

    @property
    def key(self) -> BuildKey:
        return self.label, self.id

    def has_same_owner(self, other: Build) -> bool:
        """Whether one of the two builds replaces the other. An unknown build may have any owner."""
        return not (self.id and other.id) or (self.owner, self.place) == (other.owner, other.place)

    def is_same(self, other: Build) -> bool:
        """Whether both describe one build of one owner."""
        return self.key == other.key and self.has_same_owner(other)


@attrs.frozen
class Instance:
    """A pod, container or process of a service, which need not be ready."""

    build: Build
    created: float = 0.0
    """Seconds since the epoch; 0 if it is unknown."""
    has_build: bool = True
    """False if only its label can tell its version, as with systemd."""
    name: str = ""
    is_serving: bool = False
    """Whether its application is ready, even if its pod is held."""
    restarts: int | None = None
    """How often its application has crashed; None if that is unknown."""
    last_crash: str = ""
    problem: PodProblem | None = None
    has_port: bool = True
    """False for a pod that lacks the named ports of the service, so that it is no endpoint."""


class Registered(NamedTuple):
    """The proxy of an instance."""

    scope: ProxyAttributes
    name: str
    is_serving: bool
    count_restarts: Callable[[], int | None]


def find_instances(
    mesh: Mesh,
    owners: Mapping[ServiceKey, Mapping[str, str]],
    pods: Iterable[Document],
    proxies: Iterable[Registered],
) -> dict[ServiceKey, Sequence[Instance]]:
    """Return the instances of some services, the oldest first. ``owners``: for each, its Deployments by ReplicaSet."""
    found: dict[ServiceKey, list[Instance]] = {key: [] for key in owners}
    namespaces = {namespace for _, namespace in owners}

    def selecting(namespace: str, labels: Mapping[str, str]) -> Iterator[tuple[ServiceKey, Service]]:
        if namespace not in namespaces:
            return
        for service in mesh.serving.candidates(namespace, labels.items(), ""):
            if (service.host, namespace) in found and selects(service.selector, labels):
                yield (service.host, namespace), service

    for pod in pods:
        for key, service in selecting(pod.namespace, pod.labels):
            if TEMPLATE_HASH in pod.labels and not _is_ending(pod):
                found[key].append(_of_pod(pod, service, owners[key]))
    for proxy in proxies:
        labels = dict(proxy.scope.labels)
        if TEMPLATE_HASH not in labels:
            for key, _ in selecting(proxy.scope.namespace, labels):
                found[key].append(_of_proxy(proxy, _of_labels(labels)))
    for key, instances in found.items():
        # A service needs no selector, and a silent sidecar is still an endpoint.
        seen = {each.build.key for each in instances}
        for _, backends in mesh.backends.get(key, ()):
            instances.extend(_of_labels(each.labels) for each in backends if build_key(each.labels) not in seen)
    return {key: sorted(each, key=lambda one: (one.created, one.build.key)) for key, each in found.items()}


def _is_ending(pod: Document) -> bool:
    """The source removes the conditions of a pod that is being deleted."""
    return pod.status.get("phase") != "Pending" and not pod.status.get("conditions")


def _owner_of(pod: Document, owners: Mapping[str, str]) -> str:
    """A ReplicaSet keeps its name when another Deployment adopts it. Only those of the own cluster are watched."""
    owner = None if pod.cluster else owners.get(look_up_text(pod.status, POD_REPLICA_SET))
    return owner or controller_of(pod.name, pod.labels, pod.status)


def _has_port(pod: Document, service: Service) -> bool:
    names = named_ports(pod.resource.get("spec"))
    return any(isinstance(port.target, int) or port.target in names for port in service.ports)


def _of_pod(pod: Document, service: Service, owners: Mapping[str, str]) -> Instance:
    containers = look_up_list(pod.resource.get("spec", "containers"))
    images = (look_up_text(each, "image") for each in containers if look_up_text(each, "name") != PROXY)
    build = Build(
        *build_key(pod.labels),
        tag=image_tag(next(images, "")),
        owner=_owner_of(pod, owners),
        place=pod.cluster,
        is_of_deployment=True,
        restarted_at=to_label_value(pod.annotations.get(RESTARTED_AT, "")),
        content=look_up_text(pod.status, POD_CONTENT),
    )
    conditions = look_up_list(pod.status, "conditions")
    is_ready = any(
        (look_up_text(each, "type"), look_up_text(each, "status")) == ("Ready", "True") for each in conditions
    )
    restarts, crash = pod.status.get(POD_RESTARTS), last_crash_of(pod) or problem_of(pod)
    last_crash = f"{crash or 'a restart'} of the pod {pod.name}"
    if crash and "OOMKilled" not in (crash.reason, crash.end_reason) and crash.exit_code in STOP_EXIT_CODES:
        last_crash += "; `kubectl describe pod` shows whether a failed liveness probe has stopped it"
    return Instance(
        build,
        epoch_seconds(pod.creation_timestamp),
        # A reboot of the node restarts the sidecar first.
        name=f"{pod.name} {pod.status.get(POD_SIDECAR_RESTARTS)}",
        is_serving=is_ready or POD_HELD in pod.status,
        restarts=restarts if isinstance(restarts, int) else 0,
        last_crash=last_crash,
        problem=problem_of(pod),
        has_port=_has_port(pod, service),
    )


def _of_proxy(proxy: Registered, instance: Instance) -> Instance:
    # A container that is created again has the name of the earlier one.
    instance = attrs.evolve(instance, name=f"{proxy.name} {instance.created}", is_serving=proxy.is_serving)
    crash = f"a container of {instance.build.owner}" if instance.build.owner else proxy.name
    return attrs.evolve(instance, restarts=proxy.count_restarts(), last_crash=f"{crash} has restarted")


def _of_labels(labels: Mapping[str, str]) -> Instance:
    build = Build(
        *build_key(labels),
        tag=labels.get(BUILD_TAG, ""),
        owner=labels.get(BUILD_OWNER, ""),
        place=labels.get(BUILD_MACHINE, ""),
    )
    return Instance(build, creation_time(labels), has_build=bool(build.id) or BUILD in labels)
