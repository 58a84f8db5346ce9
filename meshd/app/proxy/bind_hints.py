"""The reasons why ``--bind SERVICE:PORT=ADDR`` has no effect, with the services or ports that exist. Pure.

Only sidecars with such an error load this module.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.app.proxy.binds import names_of_service, with_bound_services
from meshd.app.settings import ServiceBind
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.root import Snapshot
from meshd.text import similar_names

MAX_LISTED_SERVICES: Final = 10
MAX_SUGGESTIONS: Final = 3


@attrs.frozen
class BindProblem:
    """Why a bind has no destination."""

    bind: ServiceBind
    ports: frozenset[int]
    """The ports of its service; empty if the service does not exist."""
    message: str


def bind_problems(snapshot: Snapshot, binds: Iterable[ServiceBind]) -> Iterator[BindProblem]:
    """The error in each of these binds, which have no destination in the snapshot."""
    binds = tuple(binds)
    snapshot = with_bound_services(snapshot, binds, similar=True)
    proxy_namespace = snapshot.telemetry.node.namespace
    ports: dict[str, set[int]] = {}
    ports_by_name: dict[str, set[int]] = {}
    for cluster in snapshot.clusters:
        if cluster.port and not cluster.subset and cluster.name.startswith("outbound|"):
            ports.setdefault(_short_name(cluster, proxy_namespace), set()).add(cluster.port)
            for name in names_of_service(cluster):
                ports_by_name.setdefault(name, set()).add(cluster.port)
    for bind in binds:
        wanted = bind.host.lower()
        # db-0.db is one workload of a headless service.
        service_ports = ports_by_name.get(wanted)
        if not service_ports and "." in wanted:
            service_ports = ports_by_name.get(wanted.partition(".")[2])
        problem = _problem_message(bind, service_ports, ports)
        if bind.variable:
            message = f"${bind.variable} does not work, because {problem}: add port {bind.port} to its Service"
        else:
            message = f"--bind {bind.host}:{bind.port}={bind.address}: {problem}; connections to it fail"
        yield BindProblem(bind, frozenset(service_ports or ()), message)


def _problem_message(bind: ServiceBind, service_ports: set[int] | None, services: dict[str, set[int]]) -> str:
    if service_ports:
        listed = ", ".join(map(str, sorted(service_ports)))
        return f"the service {bind.host} has no port {bind.port}, only {listed}"
    unknown = f"the mesh has no service {bind.host}"
    if not services:
        return f"{unknown}, and no other service that this sidecar can call"
    similar = similar_names(bind.host.lower(), services, limit=MAX_SUGGESTIONS)
    if similar:
        return f"{unknown} (did you mean {' or '.join(similar)}?)"
    more = ", ..." if len(services) > MAX_LISTED_SERVICES else ""
    return f"{unknown}; the services are {', '.join(sorted(services)[:MAX_LISTED_SERVICES])}{more}"


def _short_name(cluster: Cluster, local_namespace: str) -> str:
    """The shortest name with which this sidecar can call a service."""
    if not cluster.service_name or not cluster.service.startswith(f"{cluster.service_name}."):
        return cluster.service
    if cluster.service_namespace == local_namespace:
        return cluster.service_name
    return f"{cluster.service_name}.{cluster.service_namespace}"
