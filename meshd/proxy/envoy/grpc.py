"""Services that Envoy itself calls by gRPC (authorization, rate limits, telemetry), and their HTTP/2 clusters. Pure.

gRPC needs HTTP/2. A normal cluster uses HTTP/2 only if its port declares it, or if the client's request did. So each
service that Envoy calls over gRPC has an additional cluster, which differs only in this setting.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.filters import ExternalAuthorization, FilterSpec, RateLimitService, TokenRules
from meshd.protocol.snapshot.tracing import Form, Tracing
from meshd.proxy.envoy.filters.jwt import keys_cluster
from meshd.proxy.envoy.values import Json, duration

END: Final = "-by-grpc"
"""The suffix after the name of the service's cluster."""


def grpc_service(cluster: str, host: str, timeout: float) -> Json:
    """A ``GrpcService``."""
    return {"envoy_grpc": {"cluster_name": cluster + END, "authority": host}, "timeout": duration(timeout)}


def more_clusters(
    filters: Iterable[FilterSpec], clusters: Mapping[str, Cluster], groups: Mapping[str, EndpointGroup]
) -> Iterator[tuple[Cluster, EndpointGroup | None]]:
    """Clusters that filters need in addition to the snapshot's own, each once, with their endpoints.

    Args:
        filters: The filters of all chains.
        clusters: The clusters of the snapshot, by name.
        groups: Their endpoints, by cluster.

    Raises:
        ConfigError: The keys of an issuer are not reachable.
    """
    found: dict[str, tuple[Cluster, EndpointGroup | None]] = {}
    for each in filters:
        if isinstance(each, TokenRules):
            made = [keys_cluster(rule) for rule in each.rules if not rule.keys]
            found |= {cluster.name: (cluster, group) for cluster, group in made}
        name = _by_grpc(each)
        if name in clusters:
            asked, group = attrs.evolve(clusters[name], name=name + END, http2=True), groups.get(name)
            found[asked.name] = (asked, None if group is None else attrs.evolve(group, cluster=asked.name))
    return iter(found.values())


def _by_grpc(specification: FilterSpec) -> str:
    """The cluster that a filter calls over gRPC, "" if there is none."""
    if isinstance(specification, RateLimitService):
        return specification.cluster
    if isinstance(specification, Tracing):
        return specification.collector.cluster if specification.collector.form is Form.OTLP_GRPC else ""
    return specification.cluster if isinstance(specification, ExternalAuthorization) and specification.grpc else ""
