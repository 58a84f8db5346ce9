"""Meshes with several Kubernetes clusters: the services as each cluster sees them, and the remote clusters. Pure.

A service that exists in several clusters is one service with the endpoints of all of them. It has one address in each
cluster, and clients use the address of their own cluster. Cluster-local services (MeshConfig's ``serviceSettings``)
only use endpoints of the same cluster. Source: Istio's ``aggregate/controller.go``, ``GetAddressForProxy`` and
``cluster_local.go``.

The format of the Secrets with access to remote clusters is that of Istio's
``pkg/kube/multicluster/secretcontroller.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final
from zlib import crc32

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import ServiceSettings
from meshd.config.model.discovery.localities import CLUSTER, NETWORK
from meshd.config.model.discovery.networks import Networks
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import Backend, Backends, Workload
from meshd.config.model.hosts import DOMAIN, SYSTEM_NAMESPACES, covers, is_wildcard
from meshd.config.model.secrets import value_of
from meshd.config.yaml.document import Document
from meshd.incremental.persistent import SortedMap

# Meshes of several clusters: the cluster of each workload, and the differences between their views.

CLUSTER_LOCAL_HOSTS: Final = tuple(
    f"{name}.svc.{DOMAIN}"
    for name in ("*.kube-system", "kubernetes.default", "istiod.istio-system", "meshd-control.meshd-system")
)
"""Services that are cluster-local by default."""

Services = tuple[Service, ...]
Endpoints = Mapping[tuple[str, str], Backends]


def with_location(workload: Workload, networks: Networks, home: str) -> Workload:
    """A workload with the labels of its cluster and network. ``home``: the control plane's cluster, "" if it is in none."""
    # The cluster of a pod is known; a sidecar sends its cluster when it registers.
    cluster = workload.cluster or ("" if workload.pod else workload.labels.get(CLUSTER, "")) or home
    remote = "" if cluster == home else cluster
    has_networks = networks.clusters or networks.blocks
    network = networks.network_of(workload.labels, workload.address, remote) if has_networks else ""
    labels = {name: value for name, value in ((CLUSTER, cluster), (NETWORK, network)) if value}
    return attrs.evolve(workload, labels=Map({**workload.labels, **labels}), cluster=remote) if labels else workload


def is_local(host: str, settings: Iterable[ServiceSettings]) -> bool:
    """Whether each cluster only uses its own endpoints for a service: the most specific pattern that matches decides."""
    patterns = [
        (pattern, each.settings is not None and each.settings.clusterLocal)
        for each in settings
        for pattern in each.hosts
    ]
    global_patterns = [pattern for pattern, local in patterns if not local]
    defaults = [
        (each, True) for each in CLUSTER_LOCAL_HOSTS if not any(covers(each, pattern) for pattern in global_patterns)
    ]
    matches = [
        (not is_wildcard(pattern), len(pattern), local)
        for pattern, local in (*defaults, *patterns)
        if covers(pattern, host)
    ]
    return max(matches, default=(False, 0, False))[2]


def view_of_cluster(
    cluster: str, services: Services, backends: Endpoints, settings: tuple[ServiceSettings, ...]
) -> tuple[Services, SortedMap[tuple[str, str], Backends]]:
    """The services as one cluster sees them: with its own addresses, and without the cluster-local endpoints of others.

    A service that this cluster does not have keeps its address from another cluster. If that address belongs to
    another service here, the service gets an unused one, because a service without an address would match all traffic
    to its port.
    """
    local = {address for each in services for address in each.addresses_in(cluster)}
    seen = tuple(_with_cluster_addresses(each, cluster, local) for each in services)
    visible = {**backends}
    for service in services:
        key = (service.host, service.namespace)
        visible[key] = backends_in_cluster(cluster, service, backends[key], settings) or visible[key]
    return seen, SortedMap(visible)


def backends_in_cluster(
    cluster: str, service: Service, backends: Backends, settings: tuple[ServiceSettings, ...]
) -> Backends | None:
    """The endpoints of a service as one cluster sees them; None if all clusters see the same."""
    if service.registry and is_local(service.host, settings):
        return tuple((port, tuple(each for each in listed if each.cluster == cluster)) for port, listed in backends)
    return tuple((port, _unique_hostnames(listed, cluster)) for port, listed in backends) if service.headless else None


def _unique_hostnames(listed: tuple[Backend, ...], cluster: str) -> tuple[Backend, ...]:
    """Both clusters may have a ``db-0`` of a headless service; the name then means the one of the client's cluster."""
    local_hostnames = {each.hostname for each in listed if each.cluster == cluster} - {""}
    return tuple(
        attrs.evolve(each, hostname="") if each.cluster != cluster and each.hostname in local_hostnames else each
        for each in listed
    )


def _with_cluster_addresses(service: Service, cluster: str, local: set[str]) -> Service:
    if not service.cluster_addresses:
        return service
    addresses = service.addresses_in(cluster)
    if not addresses and service.addresses:
        addresses = tuple(each for each in service.addresses if each not in local) or (_unused_address(service.host),)
    return service if addresses == service.addresses else attrs.evolve(service, addresses=addresses)


def _unused_address(host: str) -> str:
    """An address besides those that the proxies' DNS allocates (``proxy/dns/records.py``).

    The same host always gets the same address.
    """
    digest = crc32(host.encode())
    return f"240.241.{digest >> 8 & 255}.{digest & 255}"


# Remote clusters from Secrets, as ``istioctl create-remote-secret`` writes them.

MULTI_CLUSTER_LABEL: Final = "istio/multiCluster"


@attrs.frozen
class RemoteCluster:
    """A remote cluster that has joined."""

    name: str
    secret: str
    """The name of the Secret, for messages."""
    kubeconfig: str = attrs.field(repr=False)


def is_remote_cluster_secret(kind: str, namespace: str, labels: object) -> bool:
    """Whether an object is such a Secret. It must be in a system namespace, because it can add workloads to the mesh."""
    return (
        kind == "Secret"
        and namespace in SYSTEM_NAMESPACES
        and isinstance(labels, Mapping)
        and labels.get(MULTI_CLUSTER_LABEL) == "true"
    )


def remote_clusters(documents: Iterable[Document], home: str) -> tuple[RemoteCluster, ...]:
    """All remote clusters, by name.

    Operators may apply the same Secrets in all clusters, so the function ignores that of the control plane's own
    cluster (``home``). If two Secrets name the same cluster, the older one counts.
    """
    secrets = [each for each in documents if is_remote_cluster_secret(each.kind, each.namespace, each.labels)]
    clusters: dict[str, RemoteCluster] = {}
    for secret in sorted(secrets, key=lambda each: each.age_key):
        for name in sorted({*secret.resource.data, *secret.resource.stringData}):
            if name != home and name not in clusters:
                clusters[name] = RemoteCluster(name, str(secret.key), value_of(secret.resource, name))
    return tuple(clusters[name] for name in sorted(clusters))
