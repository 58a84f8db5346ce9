"""Judges the services and networks of the configuration by their workloads. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from meshd.config.model.discovery.announcements import INSTANCE_ROUTING
from meshd.config.model.mesh import Mesh
from meshd.control.health.lines import report
from meshd.protocol.messages.health import (
    PROXIES,
    WARNING,
    Line,
)


def check_east_west_gateways(mesh: Mesh) -> Iterator[Line]:
    """Name the networks in which one gateway turns the load balancing by instance off for all others."""
    text = (
        "callers cannot choose an instance in some networks, because only some of their east-west gateways support it"
    )
    hint = (
        f"upgrade the others, run them without --envoy, and label their pods {INSTANCE_ROUTING}=true; "
        "to keep balancing by gateway, set this label to false on all of them"
    )
    yield from report(PROXIES, WARNING, text, sorted(mesh.networks.partly_announced), hint)


def check_closed_services(mesh: Mesh, covered: Collection[str] = ()) -> Iterator[Line]:
    """Name the TCP services whose address would refuse connections without the mesh. ``covered`` have other lines."""
    closed = (
        f"{host}: {reason}"
        for (host, _), reason in sorted(mesh.health_problems.items())
        if host not in covered
        and any(each.addresses and not port.protocol.http for each in mesh.by_host.get(host, ()) for port in each.ports)
    )
    text = "some TCP services have no ready workload; `connect` still succeeds, so clients do not try their next host"
    hint = "repair the workloads; for failover, give clients one Service that selects all of them"
    yield from report(PROXIES, WARNING, text, closed, hint)
