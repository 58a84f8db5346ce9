"""The admin page ``/clusters``. Its text and its JSON are two forms of the same ``ClusterState``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from meshd.proxy.metrics import thresholds
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host

TEXT_NAMES: Final = {
    "connections": "cx_active",
    "connect_failures": "cx_connect_fail",
    "total_connections": "cx_total",
    "active": "rq_active",
    "failures": "rq_error",
    "successes": "rq_success",
    "timeouts": "rq_timeout",
    "requests": "rq_total",
    **{name: name for name in ("health_flags", "ejected_for", "ejected_until", "weight", "priority", "locality")},
}
"""The values of a host that the text has, with Envoy's names."""


class HostState(NamedTuple):
    """An endpoint: the reasons why it gets no requests, by Envoy's names, and its other values."""

    address: str
    health_flags: str
    values: Mapping[str, object]


class ClusterState(NamedTuple):
    """A cluster with its load, its limits and its endpoints."""

    name: str
    usage: Mapping[str, int]
    circuit_breakers: Mapping[str, int]
    hosts: tuple[HostState, ...]


def cluster_state(upstream: Upstream, ejection_of: Callable[[Host], dict[str, str]]) -> ClusterState:
    """The present state. A view of a host is not listed, and its connections count for that host."""
    usage, connections = upstream.usage, Counter[Host]()
    for host in upstream.hosts.values():
        connections[host.base or host] += host.pool.open
    load = {
        "connections": usage.connections,
        "active": usage.active,
        "pending": usage.pending,
        "retries": usage.retries,
        "overflows": usage.overflows,
    }
    hosts = (host for host in upstream.hosts.values() if host.base is None)
    states = tuple(_host_state(host, connections[host], ejection_of(host)) for host in hosts)
    return ClusterState(upstream.cluster.name, load, thresholds(upstream), states)


def _host_state(host: Host, connections: int, ejection: Mapping[str, str]) -> HostState:
    endpoint, outcomes = host.endpoint, host.outcomes
    values = {
        "ejected": host.ejection is not None,
        **ejection,
        "weight": host.weight,
        "priority": endpoint.priority,
        "active": host.active,
        "requests": outcomes.requests,
        "successes": outcomes.successes,
        "failures": outcomes.failures,
        "timeouts": outcomes.timeouts,
        "connections": connections,
        "total_connections": outcomes.connections,
        "connect_failures": outcomes.connect_failures,
        "identity": endpoint.identity,
        "mtls": endpoint.mtls,
        "locality": endpoint.locality,
    }
    if endpoint.via is not None:
        values["network"] = endpoint.via.name
    flags = "/failed_outlier_check" * (not host.healthy) + "/failed_eds_health" * endpoint.unready
    return HostState(host.name, flags, values)


def cluster_json(state: ClusterState) -> dict[str, object]:
    """One entry of ``?format=json``."""
    hosts = [{"address": host.address, "healthy": not host.health_flags, **host.values} for host in state.hosts]
    return {"name": state.name, **state.usage, "circuit_breakers": state.circuit_breakers, "hosts": hosts}


def cluster_text(state: ClusterState) -> bytes:
    """The lines in Envoy's format ``cluster::host::key::value``."""
    rows = [f"default_priority::{key}::{value}" for key, value in state.circuit_breakers.items()]
    for host in state.hosts:
        values = {"health_flags": host.health_flags or "healthy", **host.values}
        rows += (f"{host.address}::{name}::{values[key]}" for key, name in TEXT_NAMES.items() if key in values)
    return "".join(f"{state.name}::{row}\n" for row in (rows if state.hosts else (*rows, "no hosts"))).encode()
