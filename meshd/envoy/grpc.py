"""Services that Envoy itself calls by gRPC (authorization, rate limits, telemetry), and their HTTP/2 clusters. Pure.

gRPC needs HTTP/2. A normal cluster uses HTTP/2 only if its port declares it, or if the client's request did. So each
service that Envoy calls over gRPC has an additional cluster, which differs only in this setting.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.envoy.values import Json, duration
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.filters import (
    ExternalAuthorization,
    FilterSpec,
    RateLimitService,
    RouteAuthorization,
)
from meshd.protocol.snapshot.root import LogTarget
from meshd.protocol.snapshot.tracing import Form, Tracing

CLUSTER_SUFFIX: Final = "-by-grpc"
"""The suffix after the name of the service's cluster."""


def grpc_service(cluster: str, host: str, timeout: float) -> Json:
    """A ``GrpcService``."""
    return {"envoy_grpc": {"cluster_name": cluster + CLUSTER_SUFFIX, "authority": host}, "timeout": duration(timeout)}


def extra_clusters(
    filters: Sequence[FilterSpec],
    clusters: Mapping[str, Cluster],
    groups: Mapping[str, EndpointGroup],
    log_targets: Iterable[LogTarget] = (),
) -> Iterator[tuple[Cluster, EndpointGroup | None]]:
    """Clusters that filters and log collectors need in addition to the snapshot's own, each once, with their endpoints."""
    collectors = (each.collector.cluster for each in log_targets if each.collector is not None)
    for name in dict.fromkeys((*map(_grpc_cluster_name, filters), *collectors)):
        if name in clusters:
            copy = attrs.evolve(clusters[name], name=name + CLUSTER_SUFFIX, http2=True)
            yield copy, attrs.evolve(groups[name], cluster=copy.name) if name in groups else None


def _grpc_cluster_name(spec: FilterSpec) -> str:
    """The cluster that a filter calls over gRPC, "" if there is none."""
    if isinstance(spec, RateLimitService):
        return spec.cluster
    if isinstance(spec, Tracing):
        return spec.collector.cluster if spec.collector.form is Form.OTLP_GRPC else ""
    if isinstance(spec, RouteAuthorization):
        spec = spec.authorization
    return spec.cluster if isinstance(spec, ExternalAuthorization) and spec.grpc else ""
