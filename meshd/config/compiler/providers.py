"""Clusters for the services that a proxy itself calls, such as collectors of traces and logs. Pure.

Source: Istio's ``pilot/pkg/networking/core/tracing.go``. Unlike in Istio, a service that the mesh does not know is an
address outside of the mesh.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.compiler import names
from meshd.config.compiler.cache import ResultCache
from meshd.config.compiler.tls import web_tls
from meshd.config.compiler.view import ProxyView, SharedView
from meshd.config.kinds.mesh.providers import ExtensionProvider, HttpHeader
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import is_ip, resolve
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, TlsMode, UpstreamTls
from meshd.protocol.snapshot.tracing import Collector, Form

# Clusters for services that the proxy itself calls, independent of its routes.


@attrs.frozen
class ServiceAccess:
    """A cluster for a port of a service."""

    meant: Service
    """The service whose endpoints it has."""
    port: int
    cluster: str
    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]

    def own_ports(self, world: ProxyView) -> tuple[int, ...]:
        """Whether the proxy's workload is the service itself.

        A request to it about its own requests would cause an endless loop.
        """
        return tuple(
            each.number
            for each in world.targets
            if (each.service.host, each.port.number) == (self.meant.host, self.port)
        )


def service_access(world: ProxyView, service: Service, port: int) -> ServiceAccess:
    """An alias has no endpoints of its own, so the cluster has those of its target."""
    return world.memo.call(_find, world.mesh, world.outlook, service, port, world.memo)


def _find(mesh: Mesh, outlook: SharedView, service: Service, port: int, memo: ResultCache) -> ServiceAccess:
    # This is a separate function for the cache, so that changes of other services do not affect the proxy's own part.
    world = ProxyView(mesh, outlook.scope, memo, outlook)
    meant = world.services.get(world.aliases.get(service.host, service.host), service)
    cluster = names.outbound_cluster(port, "", meant.host)
    return ServiceAccess(
        meant,
        port,
        cluster,
        tuple(each for each in world.clusters(meant) if each.name == cluster),
        tuple(each for each in world.endpoints(meant) if each.cluster == cluster),
    )


# Collectors of traces and logs, from extensionProviders and ProxyConfigs, with a cluster for each.

HOST_IP: Final = "$(HOST_IP)"
"""Istio's placeholder for the machine of the proxy."""


@attrs.frozen
class CollectorCluster:
    """A collector, and the clusters that the proxy needs for it in addition to those of its routes."""

    cluster: str
    host: str
    """The Host header of the requests to it."""
    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]
    own_ports: tuple[int, ...] = ()
    """The ports, if the proxy's own workload is the collector."""


@attrs.frozen
class TraceCollectorClusters:
    """A collector of traces, and the clusters that the proxy needs for it."""

    collector: Collector
    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]


def collector_of(world: ProxyView, provider: ExtensionProvider) -> TraceCollectorClusters | None:
    """The collector of a provider; None if meshd does not support the provider."""
    if (zipkin := provider.zipkin) is not None:
        reached = _reach(world, zipkin.service, zipkin.port, Form.ZIPKIN)
        return _told(reached, zipkin.headers, path=zipkin.path, timeout=zipkin.timeout)
    telemetry = provider.opentelemetry
    if telemetry is None:
        return None
    if (http := telemetry.http) is not None:
        reached = _reach(world, telemetry.service, telemetry.port, Form.OTLP_HTTP)
        return _told(reached, http.headers, path=http.path, timeout=http.timeout)
    reached = _reach(world, telemetry.service, telemetry.port, Form.OTLP_GRPC)
    grpc = telemetry.grpc
    return reached if grpc is None else _told(reached, grpc.initialMetadata, path="", timeout=grpc.timeout)


def collector_at(world: ProxyView, address: str, tls: ClientTLSSettings | None) -> TraceCollectorClusters | None:
    """The Zipkin collector at ``host:port``; None if it is not an address."""
    host, _, port = address.replace(HOST_IP, "127.0.0.1", 1).rpartition(":")
    if not host or not port.isascii() or not port.isdigit():
        return None
    return _reach(world, host.strip("[]"), int(port), Form.ZIPKIN, tls)


def _told(
    reached: TraceCollectorClusters, headers: Iterable[HttpHeader], *, path: str, timeout: float | None
) -> TraceCollectorClusters:
    """The collector with the provider's settings for requests."""
    if path and not path.startswith("/"):
        path = f"/{path}"
    collector = attrs.evolve(
        reached.collector,
        path=path,
        timeout=timeout or 0.0,
        headers=tuple((each.name, each.value) for each in headers if each.value is not None),
        headers_from_environment=tuple((each.name, each.envName) for each in headers if each.envName),
    )
    return attrs.evolve(reached, collector=collector)


def _reach(
    world: ProxyView, named: str, port: int, form: Form, tls: ClientTLSSettings | None = None
) -> TraceCollectorClusters:
    found = find_collector_cluster(world, named, port, http2=form is Form.OTLP_GRPC, tls=tls)
    return TraceCollectorClusters(Collector(form, found.cluster, found.host), found.clusters, found.endpoints)


def find_collector_cluster(
    world: ProxyView, named: str, port: int, *, http2: bool, tls: ClientTLSSettings | None = None
) -> CollectorCluster:
    """The collector at ``[namespace/]host`` and a port.

    Args:
        world: Has the services.
        named: The service as the provider names it.
        port: The port.
        http2: Use HTTP/2 for a collector outside of the mesh; services declare this themselves.
        tls: Use TLS for a collector outside of the mesh.
    """
    namespace, _, host = named.rpartition("/")
    service = _service(world, host, namespace)
    if service is None:
        return _outside(world, host, port, http2=http2, tls=tls)
    way = service_access(world, service, port)
    return CollectorCluster(way.cluster, service.host, way.clusters, way.endpoints, way.own_ports(world))


def _service(world: ProxyView, host: str, namespace: str) -> Service | None:
    """The service with this full name, or with the short name that the workload's DNS resolves."""
    domain, by_host = world.mesh.domain, world.mesh.by_host
    full = resolve(host, world.scope.namespace, domain)
    candidates = (each for name in (full, f"{full}.svc.{domain}", f"{full}.{domain}") for each in by_host.get(name, ()))
    return next((each for each in candidates if not namespace or each.namespace == namespace), None)


def _outside(world: ProxyView, host: str, port: int, *, http2: bool, tls: ClientTLSSettings | None) -> CollectorCluster:
    cluster = Cluster(
        names.outbound_cluster(port, "", host),
        Discovery.ENDPOINTS if is_ip(host) else Discovery.DNS,
        port=port,
        http2=http2,
        tls=_tls(world, tls),
        external=True,
    )
    authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    endpoints = EndpointGroup(cluster.name, (Endpoint(host, port),))
    return CollectorCluster(cluster.name, authority, (cluster,), (endpoints,))


def _tls(world: ProxyView, said: ClientTLSSettings | None) -> UpstreamTls | None:
    if said is None or said.mode is ClientTLSmode.DISABLE:
        return None
    if said.mode is ClientTLSmode.ISTIO_MUTUAL:
        domains = (world.scope.trust_domain, *world.config.trustDomainAliases)
        return UpstreamTls(TlsMode.ISTIO_MUTUAL, said.sni, said.subjectAltNames, trust_domains=domains)
    return web_tls(said, said.subjectAltNames, world.client.tls_defaults, credentials=False)
