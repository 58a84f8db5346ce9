"""The parts of snapshots for tunnels: the way to an endpoint, and what both ends of a tunnel know. Pure.

For a caller, an instance with a tunnel is like one behind an east-west gateway (``networks.py``).
"""

from __future__ import annotations

import attrs

from meshd.config.compiler.networks import Instances
from meshd.config.model.discovery.tunnels import MeshTunnels, TunnelRoute
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.protocol.messages.docker import TUNNEL_MACHINE
from meshd.protocol.snapshot.tunnels import TUNNEL_NETWORK, Tunnels


@attrs.frozen(cache_hash=True)
class TunnelAccess:
    """The properties of a sidecar with a tunnel that its endpoints depend on."""

    route: TunnelRoute
    machine: str
    """Its ``TUNNEL_MACHINE``; "" if it has none."""


def tunnel_access(mesh: Mesh, scope: ProxyAttributes) -> TunnelAccess:
    """The value for a sidecar with a tunnel."""
    # An intercept has the labels of an instance, but does not run on its machine.
    machine = "" if scope.intercept else dict(scope.labels).get(TUNNEL_MACHINE, "")
    return TunnelAccess((mesh.tunnels or MeshTunnels()).route, machine)


def with_tunnelled_instances(instances: Instances, access: TunnelAccess | None) -> Instances:
    """The instances with the ways to those that have a tunnel. A gateway relays only mutual TLS."""
    reachable = []
    for backend, endpoint in instances:
        route = backend.tunnel
        if route is None:
            reachable.append((backend, endpoint))
        elif _is_neighbour(backend.labels.get(TUNNEL_MACHINE, ""), access):
            # A container of the gateway's machine may have the same address.
            reachable.append((backend, attrs.evolve(endpoint, host=route.local_host, address_scope="local")))
        elif route.gateways and endpoint.mtls:
            # With a scope, DNS does not answer with an address that no application can reach.
            reachable.append((backend, route.endpoint(attrs.evolve(endpoint, address_scope=TUNNEL_NETWORK))))
    return reachable


def through_own_tunnel(instances: Instances, access: TunnelAccess) -> Instances:
    """The endpoints for a sidecar with a tunnel. It reaches the instances that its gateways reach directly."""
    reachable = []
    for backend, endpoint in instances:
        is_network_gateway = not backend.namespace
        is_neighbour = _is_neighbour(backend.labels.get(TUNNEL_MACHINE, ""), access)
        if endpoint.via is not None or not endpoint.mtls or is_network_gateway or is_neighbour:
            reachable.append((backend, endpoint))
        elif access.route.gateways:
            reachable.append((backend, access.route.endpoint(endpoint)))
    return reachable


def _is_neighbour(machine: str, access: TunnelAccess | None) -> bool:
    return bool(machine) and access is not None and machine == access.machine


def compile_tunnels(mesh: Mesh, scope: ProxyAttributes) -> Tunnels:
    """The gateways, and for a gateway that takes tunnels also the permits."""
    tunnels, domain = (mesh.tunnels or MeshTunnels()).tunnels, f"spiffe://{scope.trust_domain}"
    gateways = tuple(attrs.evolve(each, identity=domain + each.identity) for each in tunnels.gateways)
    if scope.kind != GATEWAY:
        return Tunnels(gateways)
    return Tunnels(gateways, tuple(attrs.evolve(each, identity=domain + each.identity) for each in tunnels.permits))
