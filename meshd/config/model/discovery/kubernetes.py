"""Workloads from Kubernetes: Pods, the pod templates of Deployments, Endpoints and EndpointSlices. Pure.

A Deployment stands for the pods that it will have, because files contain no others. The ingress gateway is always
there, although no document describes it, because every installation has one (Istio's ``AddDefaultResources``).

As in Istio, the label ``security.istio.io/tlsMode: istio``, which the injection sets, means that a pod accepts mutual
TLS. Callers use plain text for pods without it. Source: Istio's ``pilot/pkg/serviceregistry/kube``
(``endpoint_builder.go``, ``pod.go``, ``getPodLocality``) and ``GetWorkloadMetaFromPod``.

An endpoint whose pod is not known yet is not used: without the identity of the pod, callers would use plain text.
Source: ``EndpointConditions`` of ``discovery.k8s.io`` for the selection of endpoints, and Istio's
``endpointslice.go`` for the data of the pod.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Labels, Map, UntypedResource, look_up, look_up_list, look_up_map
from meshd.config.kinds.kubernetes import EndpointConditions, EndpointPort, Endpoints, EndpointSlice, ObjectReference
from meshd.config.kinds.kubernetes import EndpointPort as KubernetesPort
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.kinds.pods import has_ended, is_native_sidecar, job_of, ready_status
from meshd.config.model.discovery.localities import CLUSTER, REGION, SUBZONE, ZONE, format_locality, locality_of
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.split import Split
from meshd.config.model.discovery.workloads import TLS_MODE, Backend, Backends, Workload, selects, sort_backends
from meshd.config.model.hosts import GATEWAY_NAMESPACE
from meshd.config.model.replacement import (
    replaced_labels,
    selects_labels,
)
from meshd.config.yaml.document import Document, Path
from meshd.grouping import grouped
from meshd.protocol.messages.builds import POD_HELD, POD_REPLICA_SET, SINCE_START, TEMPLATE_HASH
from meshd.protocol.messages.proxy import WORKLOAD_NAME

GATEWAY_LABELS: Final = Map({"app": "istio-ingressgateway", "istio": "ingressgateway"})
GATEWAY_ACCOUNT: Final = "istio-ingressgateway-service-account"
"""The service account of the gateway in Istio's installation."""

GATEWAY_PROXY: Final = ("meshd.dev/proxy", "gateway")
"""The label of meshd's gateway pods. All control planes see them, although each gateway registers with only one."""

PROXY: Final = "istio-proxy"
"""The name of the sidecar container."""

TEMPLATES: Final[Mapping[str, Path]] = Map(
    {
        "Deployment": ("spec", "template"),
        "DaemonSet": ("spec", "template"),
        "StatefulSet": ("spec", "template"),
        "ReplicaSet": ("spec", "template"),
        "Job": ("spec", "template"),
        "CronJob": ("spec", "jobTemplate", "spec", "template"),
    }
)
"""The position of the pod template in kinds that create pods."""


@attrs.frozen(eq=False)
class KnownWorkload:
    """One workload.

    ``path`` is the position of the pod's specification in the document. ``document`` is None for the default ingress
    gateway.
    """

    namespace: str
    name: str
    labels: Labels
    annotations: Labels = Map()
    document: Document | None = None
    path: Path = ()
    spec: Map[str, Any] = Map()

    @property
    def is_pod(self) -> bool:
        """Whether it is a Pod, or counts as one."""
        return self.document is None or self.document.kind in {"Pod", "WorkloadEntry"}

    @cached_property
    def containers(self) -> tuple[Map[str, Any], ...]:
        """Its containers."""
        return _maps(self.spec.get("containers"))

    @cached_property
    def init_containers(self) -> tuple[Map[str, Any], ...]:
        """Its init containers, which may include a native sidecar."""
        return _maps(self.spec.get("initContainers"))

    @property
    def has_proxy(self) -> bool:
        """Whether the sidecar was injected."""
        containers = (*self.containers, *self.init_containers)
        return any(each.get("name") == PROXY and each.get("image") for each in containers)


DEFAULT_GATEWAY: Final = KnownWorkload(
    GATEWAY_NAMESPACE, "istio-ingressgateway", GATEWAY_LABELS, spec=Map({"serviceAccountName": GATEWAY_ACCOUNT})
)
"""It counts as a workload if no document describes an ingress gateway."""


@attrs.frozen(eq=False)
class WorkloadInventory:
    """The known workloads."""

    everything: tuple[KnownWorkload, ...]

    @classmethod
    def of(cls, documents: Iterable[Document]) -> WorkloadInventory:
        """Collect the workloads of all documents."""
        workloads = [workload for document in documents if (workload := known_workload(document)) is not None]
        if not any(selects((("istio", "ingressgateway"),), each.labels) for each in workloads):
            workloads.append(DEFAULT_GATEWAY)
        return cls(tuple(workloads))

    @cached_property
    def pods(self) -> tuple[KnownWorkload, ...]:
        """The Pods, without templates of future pods."""
        return tuple(each for each in self.everything if each.document is not None and each.document.kind == "Pod")

    def select(self, selector: Mapping[str, str], namespace: str | None = None) -> tuple[KnownWorkload, ...]:
        """The workloads with all of these labels; an empty selector matches all.

        ``namespace`` None means all namespaces.
        """
        if not selector:
            return self.everything if namespace is None else self.by_namespace.get(namespace, ())
        candidates: Sequence[KnownWorkload] = min((self._by_label.get(pair, ()) for pair in selector.items()), key=len)
        if namespace is not None:
            # Many namespaces may have the same labels.
            candidates = min(candidates, self.by_namespace.get(namespace, ()), key=len)
        return tuple(
            each
            for each in candidates
            if (namespace is None or each.namespace == namespace) and selects_labels(selector.items(), each.labels)
        )

    @cached_property
    def by_namespace(self) -> dict[str, tuple[KnownWorkload, ...]]:
        """All of them by namespace."""
        return {
            name: tuple(group) for name, group in grouped((each.namespace, each) for each in self.everything).items()
        }

    @cached_property
    def _by_label(self) -> dict[tuple[str, str], list[KnownWorkload]]:
        return grouped(
            (pair, each)
            for each in self.everything
            for pair in {*each.labels.items(), *replaced_labels(each.labels).items()}
        )


def known_workload(document: Document) -> KnownWorkload | None:
    """The workload that a document or its template describes; None if it describes none."""
    resource = document.resource
    if isinstance(resource, WorkloadEntry):
        labels = Map({**resource.labels, **document.labels})
        return KnownWorkload(document.namespace, document.name, labels, document.annotations, document)
    if not isinstance(resource, UntypedResource):
        return None
    if document.kind == "Pod":
        spec = look_up_map(resource.get("spec"))
        return KnownWorkload(
            document.namespace, document.name, document.labels, document.annotations, document, ("spec",), spec
        )
    path = TEMPLATES.get(document.kind)
    template = resource.get(*path) if path is not None else None
    if path is None or not isinstance(template, Map):
        return None
    return KnownWorkload(
        document.namespace,
        document.name,
        _texts(look_up(template, "metadata", "labels")),
        _texts(look_up(template, "metadata", "annotations")),
        document,
        (*path, "spec"),
        look_up_map(template, "spec"),
    )


def is_istiod(document: Document) -> bool:
    """Whether it is a pod of Istio's control plane in the control plane's own cluster."""
    return document.kind == "Pod" and document.labels.get("app") == "istiod" and not document.cluster


def may_be_gateway_pod(document: Document) -> bool:
    """Whether it is a pod on which the status of a Gateway or an Ingress may depend."""
    labels = document.labels
    is_nginx = labels.get("app.kubernetes.io/name") == "ingress-nginx"
    return document.kind == "Pod" and ("istio" in labels or GATEWAY_PROXY in labels.items() or is_nginx)


def service_account_of(spec: Any) -> str:
    """The service account in a pod's specification. Kubernetes gives pods without one the account "default"."""
    return str(look_up(spec, "serviceAccountName") or look_up(spec, "serviceAccount") or "default")


def _maps(value: Any) -> tuple[Map[str, Any], ...]:
    return tuple(each for each in look_up_list(value) if isinstance(each, Map))


def _texts(value: Any) -> Labels:
    return Map({str(key): str(each) for key, each in look_up_map(value).items()})


def labels_text(selector: Mapping[str, str]) -> str:
    """``app=reviews,version=v1``."""
    return ",".join(f"{key}={value}" for key, value in sorted(selector.items()))


# Workloads from pods: their identity, their node, and whether they have a sidecar.

OLD_REGION: Final = "failure-domain.beta.kubernetes.io/region"
OLD_ZONE: Final = "failure-domain.beta.kubernetes.io/zone"

_TEMPLATE_HASH_LABELS: Final = ("pod-template-hash", "rollouts-pod-template-hash")
"""Labels whose value is in the name of a pod, between the name of its Deployment or Rollout and the random part."""
_REVISION: Final = "controller-revision-hash"
_POD_SUFFIX: Final = re.compile(r"-(?:[a-z0-9]{5}|\d+)$")
"""The end of the name that a DaemonSet or a StatefulSet gives to a pod."""
_JOB_SUFFIX: Final = re.compile(r"-[0-9]{8,10}$")
"""The end of the name that a CronJob gives to a Job. Source: Istio's ``cronJobNameRegexp``."""


def node_locality(node: Document) -> str:
    """The locality of the pods on a node."""
    labels = node.labels
    return format_locality(
        labels.get(REGION, labels.get(OLD_REGION, "")),
        labels.get(ZONE, labels.get(OLD_ZONE, "")),
        labels.get(SUBZONE, ""),
    )


def from_pod(pod: Document, locality: str = "") -> Workload:
    """The workload of a pod. ``locality`` is the locality of its node, which counts if the pod has no locality labels.

    A pod without an address is not an endpoint.
    """
    labels, spec = pod.labels, pod.resource.get("spec")
    return Workload(
        name=labels.get(WORKLOAD_NAME) or controller_of(pod.name, labels, pod.status),
        namespace=pod.namespace,
        address=str(pod.status.get("podIP") or ""),
        ports=named_ports(spec),
        labels=labels,
        service_account=service_account_of(spec),
        mtls=labels.get(TLS_MODE) == "istio",
        locality=locality_of(labels) or locality,
        health_problem=_unhealthy_reason(pod),
        node=str(look_up(spec, "nodeName") or ""),
        pod=pod.name,
        cluster=pod.cluster,
        held=str(pod.status.get(POD_HELD) or ""),
    )


def controller_of(name: str, labels: Mapping[str, str], status: Mapping[str, Any] = Map()) -> str:
    """The name of the controller of a pod. For example, ``reviews-v1`` created ``reviews-v1-7d4b9c-x2x5q``.

    Kubernetes shortens the names of pods, so these count only if the owner is unknown, as in a file.
    """
    if replica_set := status.get(POD_REPLICA_SET):
        return str(replica_set).removesuffix(f"-{labels.get(TEMPLATE_HASH)}")
    if job := job_of(labels):
        return _JOB_SUFFIX.sub("", job)
    for label in _TEMPLATE_HASH_LABELS:
        controller, found, _ = name.rpartition(f"-{labels[label]}-") if labels.get(label) else ("", "", "")
        if found:
            return controller
    return _POD_SUFFIX.sub("", name) if _REVISION in labels else name


def _unhealthy_reason(pod: Document) -> str:
    if has_ended(pod.status):
        return f"the pod {pod.name} has ended"
    return "" if ready_status(pod.status) == "True" else f"the pod {pod.name} is not ready"


def named_ports(spec: Any) -> Map[str, int]:
    """The TCP ports that the containers name. If two have the same name, the first one counts (Kubernetes)."""
    sidecars = filter(is_native_sidecar, look_up(spec, "initContainers") or ())
    ports: dict[str, int] = {}
    for container in (*(look_up(spec, "containers") or ()), *sidecars):
        for port in look_up(container, "ports") or ():
            name, number = look_up(port, "name"), look_up(port, "containerPort")
            if isinstance(name, str) and isinstance(number, int) and look_up(port, "protocol") in {None, "TCP"}:
                ports.setdefault(name, number)
    return Map(ports)


@attrs.frozen(eq=False)
class Pods:
    """The pods of a mesh by namespace and name."""

    find: Callable[[tuple[str, str]], Workload | None] = lambda _key: None
    are_known: Callable[[str], object] = lambda _namespace: False
    """Whether the pods of a namespace are known. An endpoint there without a pod has a pod that is not known yet."""
    home: str = ""
    """The name of the cluster of the control plane."""
    split: Split | None = None
    """That of the service whose endpoints are wanted."""

    def is_held(self, pod: Workload | None) -> bool:
        """Whether the pod of an unready endpoint can serve, and is unready only because of the service's Rollout."""
        if self.split is None or pod is None:
            return False
        if not pod.held:
            # At the end of a hold, the pod becomes ready a moment before its endpoint does.
            return not pod.health_problem
        # After a promotion, the pod must keep its requests until the kubelet has probed it again.
        return pod.held == SINCE_START or bool(self.split.unready_reason(pod.labels))

    def is_blocked(self, pod: Workload | None) -> bool:
        """Whether the service's Rollout gives a pod no requests, even if no other one is ready."""
        return self.split is not None and pod is not None and self.split.is_blocked(pod.labels)


def runs_in(sidecar: Workload, pod: Workload) -> bool:
    """Whether a registration with the address and service account of a pod is of the same cluster, and so its sidecar."""
    return sidecar.labels.get(CLUSTER, "") in {"", pod.labels.get(CLUSTER, "")}


def with_sidecar(pod: Workload, sidecar: Workload) -> Workload:
    """A pod and its sidecar as one workload. The cluster decides whether it is ready, and the sidecar sets the ports."""
    return attrs.evolve(
        pod,
        # If no document declares its service, only a label of the registration names it.
        labels=Map({**sidecar.labels, **pod.labels}),
        inbound_port=sidecar.inbound_port,
        app_port=sidecar.app_port,
    )


# Endpoints from EndpointSlices and Endpoints of Kubernetes, with their pods.

_NO_CONDITIONS = EndpointConditions()


@attrs.frozen
class _EndpointRow:
    """One address with its ports. ``terminating``: the pod is terminating but still serves requests."""

    address: str
    ports: tuple[KubernetesPort, ...]
    hostname: str = ""
    locality: str = ""
    node: str = ""
    pod: Workload | None = None
    terminating: bool = False
    cluster: str = ""
    labels: Map[str, str] = Map()
    """The locality of an endpoint without a pod."""
    unready: bool = False


def backends_of_slices(service: Service, slices: Iterable[EndpointSlice], pods: Pods = Pods()) -> Backends:
    """The ready addresses of a Service's EndpointSlices.

    If there are none, the result is those that are terminating but still serving. kube-proxy does the same, so that
    no request fails while the last pods of a Deployment end.
    """
    rows = list(_single_ip_family(service, [row for part in slices for row in _rows_of(service, part, pods)]))
    if all(row.unready or pods.is_blocked(row.pod) for row in rows):
        rows = [attrs.evolve(row, unready=row.unready and not row.terminating) for row in rows]
    return _backends_of_rows(service, rows)


def backends_of_endpoints(
    service: Service, endpoints: Endpoints, pods: Pods = Pods(), *, not_ready: bool = False
) -> Backends:
    """The addresses of a Service's Endpoints. With ``not_ready``, all count as ready."""
    rows = []
    for subset in endpoints.subsets:
        for position, address in enumerate((*subset.addresses, *subset.notReadyAddresses)):
            unready = position >= len(subset.addresses) and not not_ready
            pod, pod_unknown = _pod_of(service, address.targetRef, pods)
            if not pod_unknown:
                rows.append(_EndpointRow(address.ip, subset.ports, address.hostname, pod=pod, unready=unready))
    return _backends_of_rows(service, rows)


def with_target_ports(service: Service, document: Document) -> Document:
    """Endpoints or an EndpointSlice as ingress-nginx reads them: if no name of a port fits, the targetPorts count.

    Source: ``endpointslices.go`` of ingress-nginx.
    """

    def completed(part: Any) -> Any:
        if any(port.name == each.name for port in part.ports for each in service.ports):
            return part
        if part.ports and service.only_port and not (service.ports[0].name and part.ports[0].name):
            return attrs.evolve(part, ports=(attrs.evolve(part.ports[0], name=service.ports[0].name),))
        ports = (
            EndpointPort(name=each.name, port=each.target) for each in service.ports if isinstance(each.target, int)
        )
        return attrs.evolve(part, ports=tuple(ports))

    resource = document.resource
    if isinstance(resource, Endpoints):
        return attrs.evolve(document, resource=attrs.evolve(resource, subsets=tuple(map(completed, resource.subsets))))
    return attrs.evolve(document, resource=completed(resource))


def _rows_of(service: Service, endpoint_slice: EndpointSlice, pods: Pods) -> Iterator[_EndpointRow]:
    cluster = endpoint_slice.cluster or pods.home
    labels = Map({CLUSTER: cluster}) if cluster else Map[str, str]()
    for endpoint in endpoint_slice.endpoints:
        conditions = endpoint.conditions or _NO_CONDITIONS
        pod, pod_unknown = _pod_of(service, endpoint.targetRef, pods)
        ready = conditions.ready is not False or (not conditions.terminating and pods.is_held(pod))
        terminating = not ready and conditions.terminating is True and conditions.serving is not False
        if pod_unknown or not (ready or terminating or service.headless):
            continue
        row = _EndpointRow(
            "",
            endpoint_slice.ports,
            endpoint.hostname,
            f"/{endpoint.zone}" if endpoint.zone else "",
            endpoint.nodeName,
            pod,
            terminating,
            endpoint_slice.cluster,
            labels,
            unready=not ready,
        )
        yield from (attrs.evolve(row, address=address) for address in endpoint.addresses)


def _pod_of(service: Service, reference: ObjectReference | None, pods: Pods) -> tuple[Workload | None, bool]:
    """The pod of an endpoint, and whether the endpoint must wait for it."""
    if reference is None or reference.kind != "Pod":
        return None, False
    namespace = reference.namespace or service.namespace
    pod = pods.find((namespace, reference.name))
    return pod, pod is None and bool(pods.are_known(namespace))


def _single_ip_family(service: Service, rows: list[_EndpointRow]) -> Iterator[_EndpointRow]:
    """One endpoint for each pod.

    If a pod has addresses of both IP families, the endpoint has that of the Service's first family. The clients
    of a headless Service choose the address themselves, so it keeps both.
    """
    if service.headless:
        yield from rows
        return
    prefers_ipv6 = ":" in next(iter(service.addresses), "")
    preferred_pods = {row.pod.pod for row in rows if row.pod is not None and (":" in row.address) is prefers_ipv6}
    for row in rows:
        if row.pod is None or row.pod.pod not in preferred_pods or (":" in row.address) is prefers_ipv6:
            yield row


def _backends_of_rows(service: Service, rows: list[_EndpointRow]) -> Backends:
    by_port = []
    for port in service.ports:
        backends = [
            _backend(service, row, row_port.port)
            for row in rows
            if service.headless or not row.unready
            for row_port in row.ports
            if row_port.port
            and (row_port.name == port.name or (len(row.ports) == 1 and not row_port.name and service.only_port))
        ]
        by_port.append((port.number, sort_backends(backends)))
    return tuple(by_port)


def _backend(service: Service, row: _EndpointRow, port: int) -> Backend:
    pod = row.pod or Workload("", service.namespace, row.address, labels=row.labels, cluster=row.cluster)
    # Without traffic capture, the sidecar has an inbound port of its own, which serves only one port of the
    # application.
    has_inbound_port = pod.inbound_port > 0 and pod.app_port == port
    return Backend(
        row.address,
        pod.inbound_port if has_inbound_port else port,
        port,
        name=pod.name,
        namespace=pod.namespace,
        labels=pod.labels,
        service_account=pod.service_account,
        mtls=pod.mtls or has_inbound_port,
        locality=pod.locality or row.locality,
        node=pod.node or row.node,
        # The DNS of Kubernetes has no name for an unready pod.
        hostname="" if row.unready else row.hostname,
        unready=row.unready,
        cluster=pod.cluster,
    )
