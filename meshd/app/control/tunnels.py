"""Reports in ``meshd check`` the TLS settings with which callers cannot use a tunnel. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.policies.authn import mode_at
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds.security import MutualTLSMode
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.health.lines import report
from meshd.protocol.messages.health import ERROR, PROXIES, Line
from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from meshd.protocol.snapshot.instances import MESH_NAME_PREFIX


def check_tunnels(mesh: Mesh) -> Iterator[Line]:
    """Name the services whose calls lack the mutual TLS and the server name by which a gateway relays them."""
    text = "callers cannot reach the instances of some services, because a tunnel carries only the mesh's mutual TLS"
    hint = "remove the mode DISABLE from their PeerAuthentication, and `tls` from their DestinationRule"
    return report(PROXIES, ERROR, text, _find_blocked(mesh) if mesh.tunnels else (), hint)


def _find_blocked(mesh: Mesh) -> Iterator[str]:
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
