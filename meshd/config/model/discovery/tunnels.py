"""The tunnels of a mesh, in the resources that the control plane generates for them. Pure.

The way to an instance is an annotation of its entry, so a tunnel that opens or closes changes only endpoints.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.yaml.document import Document, Origin
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.snapshot.cluster import Endpoint, RemoteNetwork
from meshd.protocol.snapshot.tunnels import TUNNEL_NETWORK, Tunnels

REGISTRATION: Final = Origin("registration")
"""The origin of the resources that come from registered proxies."""
TUNNEL_ROUTE: Final = "meshd.dev/tunnel"
"""Annotation of a registered workload: its ``TunnelRoute`` as JSON."""
_CONFIG_MAP: Final = "meshd-tunnels"


@attrs.frozen(cache_hash=True)
class TunnelRoute:
    """The gateways through which a call goes."""

    gateways: tuple[tuple[str, int], ...] = ()
    members: str = ""
    """As in ``Endpoint``."""
    local_host: str = ""
    """The address of the instance on its own machine."""

    def endpoint(self, endpoint: Endpoint) -> Endpoint:
        """The same endpoint behind these gateways."""
        return attrs.evolve(endpoint, via=RemoteNetwork(TUNNEL_NETWORK, self.gateways), members=self.members)


@attrs.frozen
class MeshTunnels:
    """All gateways and permits. Their identities lack ``spiffe://`` and the trust domain."""

    tunnels: Tunnels = Tunnels()
    route: TunnelRoute = TunnelRoute()
    """For the calls of a sidecar with a tunnel."""

    def to_document(self, namespace: str) -> Document:
        """The resource that ``mesh_tunnels`` reads."""
        resource = ConfigMap(Map({_CONFIG_MAP: write(self).decode()}))
        return attrs.evolve(Document.of(resource, _CONFIG_MAP, namespace=namespace, origin=REGISTRATION), derived=True)


def mesh_tunnels(config_maps: Iterable[Document]) -> MeshTunnels | None:
    """None in a mesh without tunnels."""
    document = next((each for each in config_maps if each.name == _CONFIG_MAP and each.origin == REGISTRATION), None)
    if document is None:
        return None
    data = document.resource.data[_CONFIG_MAP].encode()
    return read(MeshTunnels, data, limit=len(data))


def tunnel_route(entry: Document) -> TunnelRoute | None:
    """The way to the workload of a WorkloadEntry; None if it has no tunnel."""
    text = entry.annotations.get(TUNNEL_ROUTE)
    return read(TunnelRoute, text.encode()) if text and entry.origin == REGISTRATION else None
