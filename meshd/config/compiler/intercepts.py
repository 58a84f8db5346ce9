"""The parts of snapshots for ``meshd intercept``. ``proxy/http/intercepts.py`` says what the proxies do with them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.config.compiler.dataflow import backends_of
from meshd.config.compiler.inbound import InboundPolicies, SnapshotPart, compile_inbound
from meshd.config.compiler.view import ProxyView
from meshd.config.model.discovery.tunnels import TunnelRoute
from meshd.config.model.hosts import service_host
from meshd.config.model.intercepts import InterceptLease, allows_intercepts
from meshd.config.model.proxy import spiffe_id
from meshd.protocol.messages.intercepts import InterceptName
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import (
    Cluster,
    ConnectionLimits,
    Endpoint,
    EndpointGroup,
    TlsMode,
    UpstreamTls,
    by_cluster,
    by_name,
)
from meshd.protocol.snapshot.encoder import SnapshotHalf
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.root import Intercept, ProcessSettings
from meshd.protocol.snapshot.tunnels import TUNNEL_NETWORK
from meshd.units import SECONDS

TUNNEL_LIMITS: Final = ConnectionLimits(connect_timeout=3 * SECONDS, idle_timeout=2 * SECONDS)
"""A dead link fails the handshake of a new connection, so that even a POST can go to the real application instead."""


def with_intercepts(half: SnapshotHalf, view: ProxyView, own_labels: Iterable[tuple[str, str]]) -> SnapshotHalf:
    """A proxy's own part with the intercepts that it must know. ``own_labels`` lacks those of its WorkloadGroup."""
    scope, snapshot = view.scope, half.snapshot
    may_divert = allows_intercepts(own_labels) or scope.namespace in view.mesh.intercept_namespaces
    intercepts = list(_own_intercept(view))
    clusters: list[Cluster] = []
    groups: list[EndpointGroup] = []
    for lease in () if scope.envoy else view.mesh.intercepts:
        # A mark passes through the services of all namespaces. A developer learns only of the intercepts in their own.
        if lease.host == scope.address or (scope.intercept and lease.namespace != scope.namespace):
            continue
        intercept = Intercept(lease.namespace, lease.operator, lease.digest)
        if lease.paths:
            service = service_host(lease.service, lease.namespace)
            intercept = attrs.evolve(intercept, paths=lease.paths, service=service, port=lease.service_port)
        diverted = _diverted_clusters(lease, view) if may_divert else ()
        if diverted and (tunnels := view.mesh.tunnels) is not None:
            cluster, group = _tunnel_cluster(lease, tunnels.route, view)
            clusters.append(cluster)
            groups.append(group)
            intercept = attrs.evolve(intercept, diverted=diverted, cluster=cluster.name)
        intercepts.append(intercept)
    if not intercepts:
        return half
    return half.evolve(
        process=attrs.evolve(snapshot.process or ProcessSettings(), intercepts=tuple(intercepts)),
        clusters=by_name((*snapshot.clusters, *clusters)),
        endpoints=by_cluster((*snapshot.endpoints, *groups)),
    )


def _diverted_clusters(lease: InterceptLease, view: ProxyView) -> tuple[str, ...]:
    if view.is_gateway or view.scope.intercept or view.scope.namespace != lease.namespace:
        return ()
    host = service_host(lease.service, lease.namespace)
    targets = (each for each in view.targets if each.service.host == host)
    ports = {each.number for each in targets if lease.service_port in {0, each.port.number}}
    return tuple(names.inbound_cluster(port) for port in sorted(ports))


def _tunnel_cluster(lease: InterceptLease, route: TunnelRoute, view: ProxyView) -> tuple[Cluster, EndpointGroup]:
    server_name = names.server_name(lease.port, "", service_host(lease.service, lease.namespace))
    tls = UpstreamTls(TlsMode.ISTIO_MUTUAL, server_name, trust_domains=view.trust_domains)
    cluster = Cluster(f"intercept|{lease.host}", port=lease.port, tls=tls, limits=TUNNEL_LIMITS)
    identity = spiffe_id(view.scope.trust_domain, lease.namespace, lease.service_account)
    endpoint = Endpoint(lease.host, lease.port, mtls=True, identity=identity, address_scope=TUNNEL_NETWORK)
    return cluster, EndpointGroup(cluster.name, (route.endpoint(endpoint),) if route.gateways else ())


def _own_intercept(view: ProxyView) -> Iterator[Intercept]:
    """It does not depend on the lease, so that no configuration of a developer's sidecar lacks it."""
    scope = view.scope
    if not scope.intercept or (name := InterceptName.parse(scope.name)) is None:
        return
    service = view.mesh.service(service_host(name.service, scope.namespace), scope.namespace)
    backends = () if service is None else backends_of(view.mesh, service)
    accounts = {scope.service_account, *(each.service_account for _, listed in backends for each in listed)}
    callers = tuple(f"ns/{scope.namespace}/sa/{account}" for account in sorted(accounts - {""}))
    yield Intercept(scope.namespace, name.operator, name.digest, callers=callers)


def compile_developer_inbound(view: ProxyView) -> SnapshotPart:
    """The inbound side of a developer's sidecar: only HTTP with mutual TLS, and only for the application's port.

    It has no policies, because the service's sidecar has applied them, and their secrets stay there.
    """
    inbound = compile_inbound(view, InboundPolicies((), (), ()))
    listeners = (attrs.evolve(each, chains=tuple(_mesh_http_chains(each.chains))) for each in inbound.listeners)
    return attrs.evolve(inbound, listeners=tuple(listeners))


def _mesh_http_chains(chains: tuple[FilterChain, ...]) -> Iterator[FilterChain]:
    for chain in chains:
        if chain.http is not None and chain.tls is not None and chain.match.destination_port:
            # The application sees the certificate of the first caller, as it does in the mesh.
            yield attrs.evolve(chain, http=attrs.evolve(chain.http, forward_client_cert="always_forward"))
