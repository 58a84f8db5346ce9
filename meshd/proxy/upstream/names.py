"""Finds the workload that a request names, and explains why a cluster has no endpoint for it. Pure.

``meshd explain`` uses the same functions.
"""

from __future__ import annotations

from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matching import host_of


def workload_name(cluster: Cluster, authority: bytes) -> str:
    """The name ``db-0`` in ``db-0.db`` and its longer forms. "" when a request names the service itself or another host."""
    called = host_of(authority).decode("ascii", "replace").rstrip(".")
    # Each name of a service is the beginning of its full name.
    service = f"{cluster.service.lower()}."
    name, _, domain = called.partition(".")
    return name if domain and service.startswith(f"{domain}.") and not service.startswith(f"{called}.") else ""


def unknown_endpoint_reason(cluster: Cluster, name: str) -> str:
    """Why the workload that a client named does not exist."""
    return f"no endpoint of {cluster.service} is called {name}"


def no_endpoints_reason(cluster: Cluster) -> str:
    """Why a cluster has no endpoint, as far as the configuration shows."""
    if not cluster.service:
        return cluster.health_problem or f"{cluster.name} has no endpoint"
    if cluster.health_problem:
        return f"{cluster.service} has no healthy endpoint: {cluster.health_problem}"
    if cluster.external and not cluster.subset:
        return f"{cluster.service} has no endpoints: add `endpoints` to its ServiceEntry"
    if cluster.subset:
        return f"no endpoint of {cluster.service} has the labels of subset {cluster.subset}"
    return f"{cluster.service} has no endpoints: none of its workloads is running and healthy (`meshd proxy-status` shows the reasons)"
