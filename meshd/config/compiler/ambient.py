"""Mutual TLS from a sidecar in ambient mode to the addresses of other pods in ambient mode. Pure.

Istio's ztunnel uses mutual TLS for each connection between such pods, whether a service has the port or not. Without
it, the called pod would not know the caller, and a DENY rule for this caller would not match.
Source: Istio's ``architecture/ambient/ztunnel.md``.
"""

from __future__ import annotations

import attrs

from meshd.config.compiler.policies.authn import disables_mtls, peer_authentications_for
from meshd.config.kinds.fields import Map
from meshd.config.kinds.pods import has_ended
from meshd.config.kinds.security import Action
from meshd.config.model.discovery.kubernetes import from_pod
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes, spiffe_id
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup, TlsMode, UpstreamTls, by_cluster
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.encoder import SnapshotHalf


def knows_pod_addresses(scope: ProxyAttributes) -> bool:
    """Whether a proxy gets the addresses."""
    return scope.ambient and not (scope.envoy or scope.intercept)


def pod_address_differences(mesh: Mesh, scope: ProxyAttributes) -> set[Difference]:
    """The policies that are affected if a proxy in ambient mode does not get the addresses, because it runs Envoy."""
    if not (scope.ambient and scope.envoy):
        return set()
    problem = "with Envoy, calls to a pod IP have no mutual TLS, so rules for the caller's identity do not match them"
    differences = set()
    for policy in mesh.authorization_policies:
        if policy.resource.action is Action.DENY and any(rule.from_ for rule in policy.resource.rules):
            differences.add(Difference(problem, resource=str(policy)))
    return differences


def pod_addresses(mesh: Mesh, cluster: str, trust_domain: str) -> EndpointGroup:
    """The pods in ambient mode that have a sidecar, with the port 0. ``cluster`` is "" for the control plane's."""
    waypoints = mesh.waypoints
    assert waypoints is not None
    pods: dict[str, Document] = {}
    for pod in mesh.pods.values():
        if pod.cluster == cluster and not has_ended(pod.status):
            pod_ips = (each.get("ip") for each in pod.status.get("podIPs") or () if isinstance(each, Map))
            for address in map(str, filter(None, (pod.status.get("podIP"), *pod_ips))):
                # A new pod can get the address of one that is still listed.
                pods[address] = max(pods.get(address, pod), pod, key=lambda each: each.age_key)
    without_mtls = {
        namespace
        for namespace in {pod.namespace for pod in pods.values()}
        if not waypoints.is_ambient(namespace, {})
        and any(map(disables_mtls, peer_authentications_for(mesh.peer_authentications, namespace, mesh.root_namespace)))
    }
    endpoints = []
    for address, pod in sorted(pods.items()):
        if pod.namespace not in without_mtls and waypoints.is_ambient(pod.namespace, pod.labels):
            workload = from_pod(pod)
            if workload.mtls:
                identity = spiffe_id(trust_domain, pod.namespace, workload.service_account)
                endpoints.append(Endpoint(address, 0, mtls=True, identity=identity))
    return EndpointGroup(names.PASSTHROUGH, tuple(endpoints))


def with_pod_addresses(half: SnapshotHalf, group: EndpointGroup, trust_domains: tuple[str, ...]) -> SnapshotHalf:
    """A sidecar's own half, whose cluster for unknown destinations uses mutual TLS for these addresses."""

    def secured(cluster: Cluster) -> Cluster:
        if cluster.name != group.cluster:
            return cluster
        return attrs.evolve(cluster, tls=UpstreamTls(TlsMode.AUTO, trust_domains=trust_domains))

    snapshot = half.snapshot
    if not group.endpoints:
        return half
    return half.evolve(
        clusters=tuple(map(secured, snapshot.clusters)), endpoints=by_cluster((*snapshot.endpoints, group))
    )
