"""The names of clusters: their parts, and their text for people. Pure.

Metrics and JSON have Istio's names, such as ``outbound|9080|v2|reviews.default.svc.cluster.local``. Most people do not
know these.
"""

from __future__ import annotations

from typing import Final, NamedTuple

BLACK_HOLE: Final = "BlackHoleCluster"
"""The cluster without endpoints, for connections that the proxy closes."""
SPECIAL: Final = {
    BLACK_HOLE: "no destination",
    "PassthroughCluster": "the original address of the call, which the mesh does not know",
    "InboundPassthroughCluster": "the original port of the application",
    "AllowAnyDynamicDNSCluster": "the host of the call, resolved with DNS",
}


class ClusterName(NamedTuple):
    """The parts of a name."""

    direction: str
    """``outbound`` or ``inbound``."""
    port: str
    subset: str
    host: str
    """The service; "" for the application of an inbound cluster."""


def parse_cluster_name(name: str) -> ClusterName | None:
    """The parts of a cluster's name or of its server name (``outbound_.9080_.v2_.reviews.default.svc.cluster.local``).

    None for a name in another form, such as ``PassthroughCluster``.
    """
    parts = (name.replace("_.", "|") if name.startswith("outbound_.") else name).split("|")
    return ClusterName(*parts) if len(parts) == 4 else None


def cluster_text(name: str) -> str:
    """``outbound|9080|v2|reviews.default.svc.cluster.local`` in a readable form."""
    parts = parse_cluster_name(name)
    if parts is None:
        return SPECIAL.get(name, name)
    if parts.direction == "inbound":
        return f"the application at port {parts.port}"
    return f"{parts.host} port {parts.port}{f', subset {parts.subset}' if parts.subset else ''}"


def is_editable_header(name: str) -> bool:
    """Request line and host are not normal headers: Envoy rejects changes of them."""
    return not name.startswith(":") and name.lower() != "host"
