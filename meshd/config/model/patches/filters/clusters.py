"""Translates the clusters that patches add, and the gRPC services that filters call. Pure.

Source: ``envoy/config/cluster/v3/cluster.proto`` and ``envoy/config/core/v3/grpc_service.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.hosts import is_ip, split_address
from meshd.config.model.patches.effects import AddedCluster, SettingsTranslator
from meshd.config.model.patches.filters.fields import header_value
from meshd.config.model.patches.values import Message
from meshd.protocol.snapshot.cluster import (
    Balancing,
    Cluster,
    ConnectionLimits,
    Discovery,
    Endpoint,
    EndpointGroup,
    TlsMode,
    UpstreamTls,
)

CONNECT_TIMEOUT: Final = 5.0
"""Envoy's default."""
MAX_PORT: Final = 65535
_HTTP_OPTIONS: Final = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
_TLS: Final = "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext"


def _read_cluster(value: Message) -> Iterator[AddedCluster]:
    name, kind = value.text("name"), value.choice("type", ("STRICT_DNS", "LOGICAL_DNS"), "STATIC")
    assignment = value.message("load_assignment")
    assignment.ignore("cluster_name")
    value.ignore("alt_stat_name")
    # meshd uses the addresses of both families, and the lifetimes that the DNS server returns.
    value.choice("dns_lookup_family", ("V4_ONLY", "V4_PREFERRED", "ALL"), "AUTO")
    value.flag("respect_dns_ttl")
    endpoints = tuple(
        _endpoint(each, static=kind == "STATIC")
        for group in assignment.messages("endpoints")
        for each in group.messages("lb_endpoints")
    )
    if not name or not endpoints:
        value.refuse("load_assignment" if name else "name", ", which must not be empty")
    cluster = Cluster(
        name,
        Discovery.ENDPOINTS if all(is_ip(each.host) for each in endpoints) else Discovery.DNS,
        port=endpoints[0].port,
        balancing=Balancing(value.choice("lb_policy", tuple(Balancing), Balancing.ROUND_ROBIN)),
        logical_dns=kind == "LOGICAL_DNS",
        dns_refresh=value.duration("dns_refresh_rate"),
        http2=_uses_http2(value),
        tls=_tls(value.message("transport_socket")) if value.has("transport_socket") else None,
        limits=ConnectionLimits(connect_timeout=value.duration("connect_timeout") or CONNECT_TIMEOUT),
        external=True,
    )
    yield AddedCluster(cluster, EndpointGroup(name, endpoints))


def _endpoint(message: Message, *, static: bool) -> Endpoint:
    address = message.message("endpoint").message("address").message("socket_address")
    address.only("protocol", "TCP")
    host, port = address.text("address"), address.integer("port_value", minimum=1, maximum=MAX_PORT)
    if not host or not port:
        message.refuse("endpoint", "without an address and a port")
    if static and not is_ip(host):
        address.refuse("address", "with a name in a cluster of the type STATIC")
    return Endpoint(host, port, message.integer("load_balancing_weight", 1, minimum=1))


def _uses_http2(value: Message) -> bool:
    value.only("protocol_selection", "USE_CONFIGURED_PROTOCOL")
    options = value.mapping("typed_extension_protocol_options")
    for name, each in options.items():
        if name != _HTTP_OPTIONS:
            value.refuse("typed_extension_protocol_options", f"with {name}")
        value = each.unpacked().message("explicit_http_config")
    value.message("http_protocol_options")
    return value.message("http2_protocol_options").present


def _tls(socket: Message) -> UpstreamTls:
    context = socket.typed()
    if (context.type or socket.text("name")) not in (_TLS, "envoy.transport_sockets.tls", "tls"):
        socket.refuse("name", "with a transport other than TLS")
    socket.ignore("name")
    roots = context.message("common_tls_context").message("validation_context").message("trusted_ca").text("filename")
    # Envoy verifies the server only if it has root certificates.
    return UpstreamTls(TlsMode.SIMPLE, context.text("sni"), ca_certificates=roots, insecure_skip_verify=not roots)


NEW_CLUSTER: Final = SettingsTranslator(
    _read_cluster, "`STATIC`, `STRICT_DNS` and `LOGICAL_DNS` clusters for filters, with HTTP/2 and TLS"
)


@attrs.frozen
class GrpcService:
    """The destination of a filter's gRPC calls."""

    cluster: str | AddedCluster
    authority: str = ""
    """"" for the host of the cluster."""


def grpc_service(message: Message) -> GrpcService:
    """A ``GrpcService``, except its ``timeout``."""
    if message.has("google_grpc"):
        return _direct_service(message.message("google_grpc"))
    service = message.message("envoy_grpc")
    return GrpcService(service.required("cluster_name"), service.text("authority"))


def initial_metadata(message: Message) -> tuple[tuple[str, str], ...]:
    """The headers of the calls to a ``GrpcService``."""
    headers = tuple(map(header_value, message.messages("initial_metadata")))
    if any("%" in value for _, value in headers):
        message.refuse("initial_metadata", "with an operator")
    return headers


def _direct_service(service: Message) -> GrpcService:
    """Google's client connects to the address itself, without a cluster and without mutual TLS."""
    service.ignore("stat_prefix")
    target = service.text("target_uri").removeprefix("dns:///")
    host, port = split_address(target)
    if not port or not (is_ip(host) or host.replace(".", "").replace("-", "").isalnum()):
        service.refuse("target_uri", "with a form other than HOST:PORT")
    name = f"grpc|{target}"
    discovery = Discovery.ENDPOINTS if is_ip(host) else Discovery.DNS
    cluster = Cluster(name, discovery, port=port, http2=True, external=True)
    return GrpcService(AddedCluster(cluster, EndpointGroup(name, (Endpoint(host, port),))), target)
