"""Clusters for the services that a proxy itself calls, such as collectors of traces and logs. Pure.

Source: Istio's ``pilot/pkg/networking/core/tracing.go``. Unlike in Istio, a service that the mesh does not know is an
address outside of the mesh.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.tls import web_tls
from meshd.config.compiler.view import ProxyView, SharedView
from meshd.config.extensions.abc import ServiceCluster
from meshd.config.kinds.mesh.providers import ExtensionProvider, GrpcService, HttpHeader
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import DOMAIN, is_ip, is_visible, resolve
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, TlsMode, UpstreamTls
from meshd.protocol.snapshot.tracing import Collector, Form


def service_cluster(view: ProxyView, service: Service, port: int, subset: str = "") -> ServiceCluster:
    """The cluster for a filter or a collector, whose requests have the host of the service."""
    cluster = view.flow.call(_target_cluster, view.mesh, view.shared_view, (service, port, subset), view.flow)
    # If the proxy's workload is the service itself, a request to it about its own requests would cause an endless loop.
    own_ports = tuple(
        each.number for each in view.targets if (each.service.host, each.port.number) == (cluster.host, port)
    )
    return attrs.evolve(cluster, host=service.host, own_ports=own_ports)


def _target_cluster(
    mesh: Mesh, shared_view: SharedView, destination: tuple[Service, int, str], flow: MeshDataflow
) -> ServiceCluster:
    """An alias has no endpoints of its own, so the cluster has those of its target."""
    # This is a separate function for the cache, so that changes of other services do not affect the proxy's own part.
    view = ProxyView(mesh, shared_view.scope, flow, shared_view)
    service, port, subset = destination
    target = view.services.get(view.aliases.get(service.host, service.host), service)
    name = names.outbound_cluster(port, subset, target.host)
    clusters = tuple(each for each in view.clusters(target) if each.name == name)
    endpoints = tuple(each for each in view.endpoints(target) if each.cluster == name)
    return ServiceCluster(target.host, name, (), clusters, endpoints)


HOST_IP: Final = "$(HOST_IP)"
"""Istio's placeholder for the machine of the proxy."""


@attrs.frozen
class TraceCollectorClusters:
    """A collector of traces, and the clusters that the proxy needs for it."""

    collector: Collector
    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]


def collector_of(view: ProxyView, provider: ExtensionProvider) -> TraceCollectorClusters | None:
    """The collector of a provider; None if meshd does not support the provider."""
    if (zipkin := provider.zipkin) is not None:
        target = _trace_collector(view, zipkin.service, zipkin.port, Form.ZIPKIN)
        return _with_request_settings(target, zipkin.headers, path=zipkin.path, timeout=zipkin.timeout)
    if (telemetry := provider.opentelemetry) is None:
        return None
    http, grpc = telemetry.http, telemetry.grpc or GrpcService()
    target = _trace_collector(view, telemetry.service, telemetry.port, Form.OTLP_HTTP if http else Form.OTLP_GRPC)
    if http is not None:
        return _with_request_settings(target, http.headers, path=http.path, timeout=http.timeout)
    return _with_request_settings(target, grpc.initialMetadata, path="", timeout=grpc.timeout)


def collector_at(view: ProxyView, address: str, tls: ClientTLSSettings | None) -> TraceCollectorClusters | None:
    """The Zipkin collector at ``host:port``; None if it is not an address."""
    host, _, port = address.replace(HOST_IP, "127.0.0.1", 1).rpartition(":")
    if not host or not port.isascii() or not port.isdigit():
        return None
    return _trace_collector(view, host.strip("[]"), int(port), Form.ZIPKIN, tls)


def _with_request_settings(
    target: TraceCollectorClusters, headers: Iterable[HttpHeader], *, path: str, timeout: float | None
) -> TraceCollectorClusters:
    """The collector with the provider's settings for requests."""
    if path and not path.startswith("/"):
        path = f"/{path}"
    collector = attrs.evolve(
        target.collector,
        path=path,
        timeout=timeout or 0.0,
        headers=tuple((each.name, each.value) for each in headers if each.value is not None),
        headers_from_environment=tuple((each.name, each.envName) for each in headers if each.envName),
    )
    return attrs.evolve(target, collector=collector)


def _trace_collector(
    view: ProxyView, reference: str, port: int, form: Form, tls: ClientTLSSettings | None = None
) -> TraceCollectorClusters:
    cluster = find_collector_cluster(view, reference, port, http2=form is Form.OTLP_GRPC, tls=tls)
    return TraceCollectorClusters(Collector(form, cluster.cluster, cluster.host), cluster.clusters, cluster.endpoints)


def find_collector_cluster(
    view: ProxyView, reference: str, port: int, *, http2: bool, tls: ClientTLSSettings | None = None
) -> ServiceCluster:
    """The collector at ``[namespace/]host`` and a port.

    Args:
        view: Has the services.
        reference: The service as the provider names it.
        port: The port.
        http2: Use HTTP/2 for a collector outside of the mesh; services declare this themselves.
        tls: Use TLS for a collector outside of the mesh.
    """
    namespace, _, host = reference.rpartition("/")
    service = _service(view, host, namespace)
    if service is not None:
        return service_cluster(view, service, port)
    cluster = Cluster(
        names.outbound_cluster(port, "", host),
        Discovery.ENDPOINTS if is_ip(host) else Discovery.DNS,
        port=port,
        http2=http2,
        tls=_tls(view, tls),
        external=True,
    )
    authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    endpoints = EndpointGroup(cluster.name, (Endpoint(host, port),))
    return ServiceCluster(authority, cluster.name, (), (cluster,), (endpoints,))


def _service(view: ProxyView, host: str, namespace: str) -> Service | None:
    """The service with this full name, or with the short name that the workload's DNS resolves."""
    by_host, full = view.mesh.by_host, resolve(host, view.scope.namespace)
    candidates = (each for name in (full, f"{full}.svc.{DOMAIN}", f"{full}.{DOMAIN}") for each in by_host.get(name, ()))
    services = [each for each in candidates if not namespace or each.namespace == namespace]
    usable = (
        each for each in services if each.registry or is_visible(each.export_to, each.namespace, view.scope.namespace)
    )
    return next(usable, next(iter(services), None))


def _tls(view: ProxyView, settings: ClientTLSSettings | None) -> UpstreamTls | None:
    if settings is None or settings.mode is ClientTLSmode.DISABLE:
        return None
    if settings.mode is ClientTLSmode.ISTIO_MUTUAL:
        domains = view.trust_domains
        return UpstreamTls(TlsMode.ISTIO_MUTUAL, settings.sni, settings.subjectAltNames, trust_domains=domains)
    return web_tls(settings, settings.subjectAltNames, view.client.tls_defaults, credentials=False)
