"""Finds the resource of a listener that a proxy cannot bind. Snapshots do not name it. Pure."""

from __future__ import annotations

from meshd.config.compiler.servers import servers_of
from meshd.config.compiler.view import targets_of
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME, GATEWAY_NAMESPACE
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.protocol.snapshot import names


def resource_of(part: str, mesh: Mesh | None, scope: ProxyAttributes) -> str:
    """The oldest Gateway of a part that a proxy reports as ``listener NAME``. Other parts keep their names."""
    if mesh is None or scope.kind != GATEWAY or not part.startswith("listener "):
        return part
    for each in servers_of(mesh.gateways, scope, targets_of(mesh, scope)):
        if part in {f"listener {names.listener(bind, each.port)}" for bind in (each.server.bind, each.address[0])}:
            gateway = each.gateway
            if GATEWAY_NAME not in gateway.annotations:
                return str(gateway)
            namespace = gateway.annotations.get(GATEWAY_NAMESPACE, gateway.namespace)
            return f"Gateway {namespace}/{gateway.annotations[GATEWAY_NAME]}"
    return part
