"""Joins the registrations of sidecars that have tunnels with those of their gateways. Pure.

A gateway reports which tunnels work, because a sidecar whose link is dead cannot report anything. For a silent
gateway, the sidecars report them: it may have crashed, but it may also have lost only the control plane.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final
from zlib import crc32

import attrs

from meshd.config.model.discovery.tunnels import MeshTunnels, TunnelRoute
from meshd.config.model.hosts import SYSTEM_NAMESPACES
from meshd.config.yaml.document import Document
from meshd.control.sources.sidecars.workloads import Workload
from meshd.net.address import Address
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
        ends = sorted((each for each in self.workloads if each.takes_tunnels or each.registration.tunnel), key=_name)
        connected = [each for each in ends if each.takes_tunnels and not each.silent]
        taken = set(map(_place, connected))
        silent = [each for each in ends if each.takes_tunnels and _place(each) not in taken]
        if connected and silent:
            # Sidecars must not report for a day that they have no tunnel to a gateway that was replaced.
            sidecars = (each for each in ends if each.registration.tunnel and not each.silent)
            used = {place for each in sidecars for place in each.registration.open_tunnels or ()}
            silent = [each for each in silent if _place(each) in used]
        return sorted([*connected, *silent][:MAX_TUNNEL_GATEWAYS], key=_name)

    @cached_property
    def _open(self) -> list[tuple[Workload, frozenset[str]]]:
        return [(each, frozenset(each.registration.open_tunnels or ())) for each in self.gateways]

    def is_open(self, workload: Workload) -> bool:
        """Whether any gateway has the tunnel of a workload."""
        return any(self._gateways_of(workload))

    def _gateways_of(self, workload: Workload) -> Iterator[Workload]:
        for gateway, hosts in self._open:
            # An intercept reports no tunnels. If its tunnel has closed, callers use the real service.
            if gateway.silent and not workload.is_intercept:
                if _place(gateway) in (workload.registration.open_tunnels or ()):
                    yield gateway
            elif workload.address in hosts:
                yield gateway

    def with_route(self, workload: Workload) -> Workload:
        """A workload with the way to it. It is not healthy while there is none."""
        registration = workload.registration
        if not registration.tunnel:
            return workload
        gateways = list(self._gateways_of(workload))
        if not gateways and not registration.failure:
            problem = CLOSED if self.gateways else NO_GATEWAY
            kind = ApplicationFault.NO_TUNNEL.value
            registration = attrs.evolve(registration, healthy=False, problem=problem, problem_kind=kind)
        return attrs.evolve(workload, registration=registration, route=_route(gateways, registration.address))


def _name(workload: Workload) -> tuple[str, str]:
    return workload.namespace, workload.node


def _place(gateway: Workload) -> str:
    """A gateway in the ``open_tunnels`` of a sidecar."""
    return str(Address(gateway.address, gateway.registration.tunnel_port))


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
