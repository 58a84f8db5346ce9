"""Judges the services and networks of the configuration by their workloads. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.policies.authn import mode_at
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds.security import MutualTLSMode
from meshd.config.model.discovery.announcements import INSTANCE_ROUTING
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.health.lines import report
from meshd.protocol.messages.health import ERROR, PROXIES, WARNING, Line
from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from meshd.protocol.snapshot.instances import MESH_NAME_PREFIX


def check_east_west_gateways(mesh: Mesh) -> Iterator[Line]:
    """Name the services that cannot use their tunnels, and the networks without load balancing by instance."""
    text = "callers cannot reach the instances of some services, because a tunnel carries only the mesh's mutual TLS"
    hint = "remove the mode DISABLE from their PeerAuthentication, and `tls` from their DestinationRule"
    yield from report(PROXIES, ERROR, text, _find_blocked_tunnels(mesh) if mesh.tunnels else (), hint)
    text = (
        "callers cannot choose an instance in some networks, because only some of their east-west gateways support it"
    )
    hint = (
        f"upgrade the others, run them without --envoy, and label their pods {INSTANCE_ROUTING}=true; "
        "to keep balancing by gateway, set this label to false on all of them"
    )
    yield from report(PROXIES, WARNING, text, sorted(mesh.networks.partly_announced), hint)


def _find_blocked_tunnels(mesh: Mesh) -> Iterator[str]:
    flow = MeshDataflow()
    for service in mesh.services:
        if backends := [each for each in mesh.backends_at(service) if each.tunnel is not None]:
            view = ProxyView(mesh, ProxyAttributes(namespace=service.namespace), flow)
            policies = view.policies(service.namespace)
            modes = (mode_at(policies, each.namespace, tuple(each.labels.items()), each.app_port) for each in backends)
            if MutualTLSMode.DISABLE in modes or not all(map(_names_instances, view.clusters(service))):
                yield service.host


def _names_instances(cluster: Cluster) -> bool:
    tls = cluster.tls
    return tls is not None and tls.mode in {TlsMode.AUTO, TlsMode.ISTIO_MUTUAL} and tls.sni.startswith(MESH_NAME_PREFIX)


def find_closed_services(mesh: Mesh | None) -> Iterator[str]:
    """Yield the TCP services whose address would refuse connections without the mesh."""
    if mesh is None:
        return
    for host, _ in mesh.health_problems:
        if any(each.addresses and not port.protocol.http for each in mesh.by_host.get(host, ()) for port in each.ports):
            yield host
