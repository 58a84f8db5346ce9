"""One proxy as its certificate and registration describe it, with the labels and probes of its WorkloadGroup. Pure.

A sidecar outside of Kubernetes has no Pod that describes it. Its WorkloadGroup does: labels, ports, locality, weight,
and the probe of the application. The sidecar's own settings have priority (Istio's order: the proxy, ``metadata``,
``template``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Literal

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.entries import ReadinessProbe, WorkloadGroup
from meshd.config.model.discovery.localities import CLUSTER, locality_of
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import WORKLOAD_NAME, GatewayTopology
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.root import Probe

GATEWAY: Final = "gateway"

PROXY_PORTS = frozenset({15000, 15001, 15006, 15021, 15090})
"""The ports of the sidecar itself, with Istio's numbers: administration, outbound, inbound, health, metrics."""


def _sort_pairs(pairs: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    return tuple(sorted(pairs))


@attrs.frozen(cache_hash=True)
class ProxyAttributes:
    """One proxy.

    ``namespace``, ``service_account`` and ``trust_domain`` come from its certificate, the other fields from its
    registration. ``labels`` are sorted pairs. ``app_ports`` are the application's ports, with that of ``--upstream``
    first; ``app_host`` is the address of the application from the proxy's point of view.
    """

    kind: Literal["sidecar", "gateway"] = "sidecar"
    namespace: str = "default"
    service_account: str = "default"
    name: str = ""
    """The name of the workload, for telemetry."""
    labels: tuple[tuple[str, str], ...] = attrs.field(default=(), converter=_sort_pairs)
    address: str = ""
    """The address at which other workloads reach this one; "" if it is unknown."""
    app_ports: tuple[int, ...] = ()
    app_host: str = "127.0.0.1"
    trust_domain: str = "cluster.local"
    group: str = ""
    """The WorkloadGroup that the proxy named; ``labels`` do not contain its labels yet."""
    reads: int = FORMAT
    """The newest snapshot format that the proxy's release supports."""
    envoy: bool = False
    """Whether an Envoy handles its traffic."""
    dns: bool = False
    """Whether it answers the DNS queries of its application."""
    packs: bool = False
    """Whether it wants the services of a large mesh in packs."""
    ambient: bool = False
    """Whether its workload runs in ambient mode. The compiler sets this."""
    topology: GatewayTopology | None = None
    protocols: tuple[tuple[int, str], ...] = ()
    """The protocols that it has declared for ``app_ports``."""
    listen_ports: tuple[tuple[int, int], ...] = ()
    """Ports of Gateways, each with the other port at which this gateway listens for it. The compiler ignores them."""
    has_upstream: bool = False
    """Whether it has ``--upstream``, and so forwards the connections to its own port to the application."""
    tunnel: bool = False
    """Whether it is a sidecar with a tunnel, or a gateway that takes tunnels."""
    machine: str | None = None
    """Of a registered gateway: the machine whose loopback and link-local addresses it may relay to; "" for none."""
    intercept: bool = False
    """Whether it is the sidecar of a ``meshd intercept``. Its ``labels`` and ``group`` are then those of an instance."""

    @property
    def identity(self) -> str:
        """Its SPIFFE ID."""
        return spiffe_id(self.trust_domain, self.namespace, self.service_account)


def spiffe_id(trust_domain: str, namespace: str, service_account: str) -> str:
    """The identity of a service account, in Istio's form."""
    return f"spiffe://{trust_domain}/ns/{namespace}/sa/{service_account}"


def peer_of(labels: Mapping[str, str], *, workload: str, namespace: str, principal: str) -> Peer:
    """The name and revision of a workload in telemetry, by Istio's rules for canonical names."""
    workload = labels.get(WORKLOAD_NAME) or workload
    canonical = (
        labels.get("service.istio.io/canonical-name")
        or labels.get("app.kubernetes.io/name")
        or labels.get("app")
        or workload
    )
    revision = (
        labels.get("service.istio.io/canonical-revision")
        or labels.get("app.kubernetes.io/version")
        or labels.get("version")
        or "latest"
    )
    return Peer(
        workload=workload,
        namespace=namespace,
        app=labels.get("app", ""),
        version=labels.get("version", ""),
        canonical_service=canonical,
        canonical_revision=revision,
        cluster=labels.get(CLUSTER, ""),
        principal=principal,
    )


GROUP: Final = "istio.io/autoRegistrationGroup"
"""Annotation of a registered workload: its group."""
TEST_ACCOUNT: Final = "tests"
"""The service account of the command in ``meshd up -- COMMAND``."""
SERVICE_LABEL: Final = "meshd.dev/service"
"""Label of every registered workload: the service that its sidecar named."""
LOCALITY_LABEL: Final = "istio-locality"
"""The locality label. Label values cannot contain ``/``, so ``.`` replaces it."""

PROBE_PERIOD, PROBE_TIMEOUT, PROBE_SUCCESSES, PROBE_FAILURES = 10, 1, 1, 3
"""The defaults of a probe, in seconds and counts; 0 means the default too. Source: Istio's ``workload_group.proto``, as
in Kubernetes."""

Groups = Mapping[tuple[str, str], WorkloadGroup]
"""WorkloadGroups by namespace and name."""


def with_workload_group_labels(scope: ProxyAttributes, groups: Groups) -> ProxyAttributes:
    """A proxy with the labels of its group.

    Raises:
        ConfigError: The group does not exist, or it is for another service account. Without its labels, policies
            would not apply.
    """
    if not scope.group:
        return scope
    name = f"WorkloadGroup {scope.namespace}/{scope.group}"
    group = groups.get((scope.namespace, scope.group))
    if group is None:
        raise ConfigError(f"there is no {name}, but the proxy names it; create it, or start the proxy without --group")
    account = group.template.serviceAccount
    if not _may_join(group, scope.service_account):
        raise ConfigError(
            f"{name} is for the service account {account}, but the proxy runs as {scope.service_account};"
            f" start it with --service-account {account}"
        )
    labels = labels_in_group(group, dict(scope.labels))
    if group.template.locality and not locality_of(labels):
        labels[LOCALITY_LABEL] = group.template.locality.replace("/", ".")
    return attrs.evolve(scope, labels=tuple(labels.items()))


def labels_in_group(group: WorkloadGroup, entry_labels: Mapping[str, str]) -> dict[str, str]:
    """The labels of a workload of a group; ``entry_labels`` are the labels of the workload itself."""
    metadata = group.metadata.labels if group.metadata is not None else Map()
    labels = {**group.template.labels, **metadata, **entry_labels}
    if SERVICE_LABEL in entry_labels:
        labels.setdefault("app", entry_labels[SERVICE_LABEL])
    return labels


def entry_in_group(entry: Document, group: WorkloadGroup) -> Document:
    """A registered workload (a ``WorkloadEntry``) with the settings of its group."""
    declared, template = entry.resource, group.template
    if not _may_join(group, declared.serviceAccount):
        return entry
    labels = Map(labels_in_group(group, entry.labels))
    annotations = group.metadata.annotations if group.metadata is not None else Map()
    resource = attrs.evolve(
        declared,
        ports=Map({**template.ports, **declared.ports}),
        labels=labels,
        network=template.network,
        # The workload's own locality is in its labels.
        locality="" if locality_of(entry.labels) else template.locality,
        weight=template.weight,
    )
    return attrs.evolve(entry, resource=resource, labels=labels, annotations=Map({**annotations, **entry.annotations}))


def _may_join(group: WorkloadGroup, account: str) -> bool:
    return group.template.serviceAccount in ("", account)


def probe_of(scope: ProxyAttributes, groups: Groups, default: ReadinessProbe | None) -> Probe | None:
    """How a sidecar probes its application: the settings of its group, else those of the mesh (``defaultConfig``)."""
    group = groups.get((scope.namespace, scope.group))
    probe = (group.probe if group is not None else None) or default
    # A captured sidecar knows no port. In a pod it has no group, and the kubelet probes.
    is_captured_machine = group is not None and scope.app_host == "0.0.0.0"  # noqa: S104 - never bound
    return None if probe is None or not (scope.app_ports or is_captured_machine) else compile_probe(probe)


def compile_probe(probe: ReadinessProbe) -> Probe:
    """A probe with all defaults filled in."""
    compiled = Probe(
        initial_delay=float(probe.initialDelaySeconds),
        timeout=float(probe.timeoutSeconds or PROBE_TIMEOUT),
        period=float(probe.periodSeconds or PROBE_PERIOD),
        successes=probe.successThreshold or PROBE_SUCCESSES,
        failures=probe.failureThreshold or PROBE_FAILURES,
    )
    if (http_get := probe.httpGet) is not None:
        headers = tuple((header.name, header.value) for header in http_get.httpHeaders)
        way = "https" if http_get.scheme == "HTTPS" else "http"
        return attrs.evolve(
            compiled, way=way, host=http_get.host, port=http_get.port, path=http_get.path or "/", headers=headers
        )
    if probe.grpc is not None:
        return attrs.evolve(compiled, way="grpc", port=probe.grpc.port, service=probe.grpc.service)
    if probe.exec is not None:
        return attrs.evolve(compiled, way="exec", command=probe.exec.command)
    socket = probe.tcpSocket
    return compiled if socket is None else attrs.evolve(compiled, host=socket.host, port=socket.port)
