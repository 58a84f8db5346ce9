"""Judges the services and networks of the configuration by their workloads. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.config.model.discovery.announcements import INSTANCE_ROUTING
from meshd.config.model.mesh import Mesh
from meshd.control.health.lines import report
from meshd.protocol.messages.health import PROXIES, WARNING, Line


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


def find_closed_services(mesh: Mesh | None) -> Iterator[str]:
    """Yield the TCP services whose address would refuse connections without the mesh."""
    if mesh is None:
        return
    for host, _ in mesh.health_problems:
        if any(each.addresses and not port.protocol.http for each in mesh.by_host.get(host, ()) for port in each.ports):
            yield host
