"""Joins the registrations of sidecars that have tunnels with those of their gateways. Pure.

A gateway reports which tunnels work, because a sidecar whose link is dead cannot report anything.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Final
from zlib import crc32

import attrs

from meshd.config.model.discovery.tunnels import MeshTunnels, TunnelRoute
from meshd.config.model.hosts import SYSTEM_NAMESPACES
from meshd.config.yaml.document import Document
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.intercepts import serial_prefix
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.snapshot.tunnels import MAX_TUNNEL_GATEWAYS, TunnelGateway, TunnelPermit, Tunnels

NO_GATEWAY: Final = "it needs a tunnel, but no gateway takes tunnels"
CLOSED: Final = "its tunnel to the gateway is not open"


@attrs.define(eq=False)
class TunnelIndex:
    """The open tunnels. It reads ``workloads`` only in a mesh that has a sidecar with a tunnel."""

    workloads: Iterable[Workload]

    @cached_property
    def gateways(self) -> list[Workload]:
        """The gateways that sidecars use."""
        gateways = (each for each in self.workloads if each.takes_tunnels)
        return sorted(gateways, key=lambda each: (each.namespace, each.node))[:MAX_TUNNEL_GATEWAYS]

    @cached_property
    def _open(self) -> list[tuple[Workload, frozenset[str]]]:
        return [(each, frozenset(each.registration.open_tunnels or ())) for each in self.gateways]

    def is_open(self, workload: Workload) -> bool:
        """Whether any gateway has the tunnel of a workload."""
        return any(workload.address in hosts for _, hosts in self._open)

    def with_route(self, workload: Workload) -> Workload:
        """A workload with the way to it. It is not healthy while there is none."""
        registration = workload.registration
        if not registration.tunnel:
            return workload
        gateways = [gateway for gateway, hosts in self._open if workload.address in hosts]
        if not gateways and not registration.failure:
            problem = CLOSED if self.gateways else NO_GATEWAY
            kind = ApplicationFault.NO_TUNNEL.value
            registration = attrs.evolve(registration, healthy=False, problem=problem, problem_kind=kind)
        return attrs.evolve(workload, registration=registration, route=_route(gateways, registration.address))


def _route(gateways: Sequence[Workload], local_host: str = "") -> TunnelRoute:
    addresses = dict.fromkeys((each.address, each.registration.tunnel_port) for each in gateways)
    processes = ";".join(f"{each.node} {each.registration.process}" for each in gateways)
    return TunnelRoute(tuple(addresses), f"{crc32(processes.encode()):08x}", local_host)


def tunnel_documents(workloads: Sequence[Workload]) -> tuple[Document, ...]:
    """The resource from which the compiler configures both ends of each tunnel."""
    permits = {each.address: _permit(each) for each in workloads if each.registration.tunnel}
    if not permits:
        return ()
    gateways = TunnelIndex(workloads).gateways
    tunnels = Tunnels(tuple(map(_gateway, gateways)), tuple(permit for _, permit in sorted(permits.items())))
    return (MeshTunnels(tunnels, _route(gateways)).to_document(SYSTEM_NAMESPACES[-1]),)


def _gateway(workload: Workload) -> TunnelGateway:
    host, port = workload.registration.tunnel_host, workload.registration.tunnel_port
    return TunnelGateway(_identity_path(workload), host, port, workload.address, port, workload.node)


def _permit(workload: Workload) -> TunnelPermit:
    ports = {each.registration.inbound_port for each in workload.by_port()} - {0}
    permit = TunnelPermit(workload.address, _identity_path(workload), workload.node, tuple(sorted(ports)))
    if not workload.is_intercept:
        return permit
    return attrs.evolve(permit, namespace=workload.namespace, serial_prefix=serial_prefix(workload.node))


def _identity_path(workload: Workload) -> str:
    return f"/ns/{workload.namespace}/sa/{workload.service_account}"
