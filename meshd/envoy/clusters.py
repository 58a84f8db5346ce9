"""Clusters: discovery, load balancing, circuit breakers, outlier detection and HTTP protocol options. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.envoy.context import EnvoySockets
from meshd.envoy.endpoints import (
    MTLS_MATCH,
    UNKNOWN_IDENTITY_MATCH,
    load_assignment,
    subsets,
    weighs_localities,
)
from meshd.envoy.filters.forward_proxy import CLUSTER_SUFFIX
from meshd.envoy.sans import AcceptedIdentities
from meshd.envoy.tls import mesh_client_socket, web_client_socket
from meshd.envoy.unsupported import check_cluster
from meshd.envoy.values import Json, any_match, duration, extension, non_empty, typed
from meshd.protocol.snapshot.cluster import (
    THRESHOLDS,
    BackendUtilization,
    Balancing,
    Cluster,
    Discovery,
    Endpoint,
    EndpointGroup,
    HashTable,
    OutlierDetection,
    TlsMode,
    Warmup,
    names_of,
)
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.names import ANY_HTTP_OFFER, H2_OFFER, HTTP1_OFFER, HTTP1_SUFFIX

HTTP_OPTIONS: Final = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"


def protocol_options(cluster: Cluster) -> Json:
    """``HttpProtocolOptions``. They do not apply to opaque bytes."""
    limits = cluster.limits
    common: Json = {"idle_timeout": duration(limits.idle_timeout)}
    if limits.max_requests_per_connection:
        common["max_requests_per_connection"] = limits.max_requests_per_connection
    if limits.max_connection_duration:
        common["max_connection_duration"] = duration(limits.max_connection_duration)
    result: Json = {"common_http_protocol_options": common}
    http1: Json = {"enable_trailers": True}
    if cluster.follows_clients:
        result["use_downstream_protocol_config"] = {
            "http_protocol_options": http1,
            "http2_protocol_options": _http2_options(cluster),
        }
    elif cluster.http2:
        result["explicit_http_config"] = {"http2_protocol_options": _http2_options(cluster)}
    else:
        result["explicit_http_config"] = {"http_protocol_options": http1}
    if cluster.named_by_calls:
        result["upstream_http_protocol_options"] = _auto_sni(cluster)
    detection = cluster.outlier_detection
    if detection is not None and detection.error_codes:
        result["outlier_detection"] = {"error_matcher": _error_matcher(detection)}
    return typed(HTTP_OPTIONS, **result)


def _http2_options(cluster: Cluster) -> Json:
    # An invalid response ends only its own stream.
    result: Json = {"override_stream_error_on_invalid_http_message": True}
    if cluster.limits.max_concurrent_streams:
        result["max_concurrent_streams"] = cluster.limits.max_concurrent_streams
    interval, timeout = cluster.pings
    if interval or timeout:
        result["connection_keepalive"] = {"interval": duration(interval), "timeout": duration(timeout)}
    return result


def _auto_sni(cluster: Cluster) -> Json:
    """The server name is the host of the request.

    Envoy verifies the certificate against this name (``auto_sni_san_validation``), if the service has a name for
    requests without a host. Otherwise it verifies the host of the request.
    """
    tls = cluster.tls
    assert tls is not None
    result: Json = {"auto_sni": True}
    nameless = not cluster.service or cluster.service.startswith("*")
    if nameless and not tls.subject_alt_names and not tls.insecure_skip_verify:
        result["auto_san_validation"] = True
    return result


def _error_matcher(detection: OutlierDetection) -> Json:
    rules = [
        {"http_response_headers_match": {"headers": [{"name": ":status", "string_match": {"exact": str(code)}}]}}
        for code in detection.error_codes
    ]
    return any_match(rules)


INBOUND_SOURCES: Final = ("127.0.0.6", "::6")
"""The source addresses of connections that the kernel must not capture again (Istio)."""
DNS_REFRESH: Final = 60.0
"""Seconds between two DNS lookups, if neither the configuration nor the response sets a time."""
DNS_INTERVAL: Final = 10.0
"""Seconds between two DNS lookups of a cluster, unless the configuration sets a time. Envoy does not look a name up after
a failed connection, so it would use a dead address until a long TTL ends."""
DNS_RETRY: Final = 2.0
"""Seconds until the next lookup after a failed one."""
KEEPALIVE: Final = (60, 10, 3)
"""The defaults for TCP keepalive: idle seconds, seconds between probes, and number of probes."""
MAX_DNS_CACHE_HOSTS: Final = 1024
"""Maximum number of names in the DNS cache for unknown hosts."""
PLAIN: Final = extension(
    "envoy.transport_sockets.raw_buffer", "envoy.extensions.transport_sockets.raw_buffer.v3.RawBuffer"
)


def cluster(
    cluster: Cluster,
    group: EndpointGroup | None,
    sockets: EnvoySockets,
    report: ReportDifference,
    peers: AcceptedIdentities = AcceptedIdentities(),
) -> Json:
    """A ``Cluster``. With ``uses_eds``, Envoy loads the endpoints in ``group`` separately."""
    check_cluster(cluster, report)
    limits = cluster.limits
    result: Json = {
        "name": cluster.name,
        # Dots separate the parts of statistics' names. "cluster_name" is the part before ";" (Istio).
        "alt_stat_name": f"{cluster.name};",
        "connect_timeout": duration(limits.connect_timeout),
        **_discovery(cluster, group, sockets, report),
        "circuit_breakers": {"thresholds": [_thresholds(cluster)]},
        "typed_extension_protocol_options": {HTTP_OPTIONS: protocol_options(cluster)},
        "upstream_connection_options": {"tcp_keepalive": _keepalive(cluster)},
        **_transport_sockets(cluster, group, sockets, peers),
    }
    if cluster.discovery is Discovery.ORIGINAL_DESTINATION:
        return result | {"lb_policy": "CLUSTER_PROVIDED"}
    if cluster.source_address:
        result["upstream_bind_config"] = {"source_address": {"address": cluster.source_address, "port_value": 0}}
    detection = cluster.outlier_detection
    if detection is not None:
        result["outlier_detection"] = _outlier_detection(detection)
    return (
        result | _balancer(cluster, group) | subsets(cluster) | {"common_lb_config": _common_balancing(cluster, group)}
    )


def uses_eds(cluster: Cluster, group: EndpointGroup | None) -> bool:
    """Whether Envoy loads the endpoints as a separate resource (``eds``), so that they can change without the cluster."""
    return cluster.discovery is Discovery.ENDPOINTS and group is not None


# The source of endpoints.


def _discovery(cluster: Cluster, group: EndpointGroup | None, sockets: EnvoySockets, report: ReportDifference) -> Json:
    if cluster.discovery is Discovery.ORIGINAL_DESTINATION:
        return _forward_proxy(cluster) if cluster.dynamic_dns else _original_destination(cluster)
    if uses_eds(cluster, group):
        return {"type": "EDS", "eds_cluster_config": {"eds_config": sockets.source("eds", cluster.name)}}
    assignment = load_assignment(cluster, group or EndpointGroup(cluster.name, ()))
    if cluster.discovery is Discovery.ENDPOINTS or not assignment["endpoints"]:
        return {"type": "STATIC", "load_assignment": assignment}
    single = cluster.logical_dns and group is not None and len(group.endpoints) == 1
    if cluster.logical_dns and not single:
        problem = "with DNS_ROUND_ROBIN and several endpoints, Envoy balances by address, and not by name"
        report(Difference(problem, "set resolution to DNS", f"cluster {cluster.name}"))
    kind = "envoy.extensions.clusters.dns.v3.DnsCluster"
    refresh = cluster.dns_refresh or DNS_INTERVAL
    settings = {
        "dns_refresh_rate": duration(refresh),
        "dns_failure_refresh_rate": {
            "base_interval": duration(min(DNS_RETRY, refresh)),
            "max_interval": duration(refresh),
        },
        "dns_jitter": "0.1s",
        "respect_dns_ttl": bool(cluster.dns_refresh),
        "dns_lookup_family": "ALL" if single else "V4_PREFERRED",
        "all_addresses_in_single_endpoint": single,
    }
    return {"cluster_type": extension("envoy.clusters.dns", kind, **settings), "load_assignment": assignment}


def _original_destination(cluster: Cluster) -> Json:
    result: Json = {"type": "ORIGINAL_DST"}
    if cluster.captured_port:
        result["original_dst_lb_config"] = {"upstream_port_override": cluster.port}
    if cluster.inbound:
        first, second = ({"address": each, "port_value": 0} for each in INBOUND_SOURCES)
        result["upstream_bind_config"] = {"source_address": first, "extra_source_addresses": [{"address": second}]}
    return result


def _forward_proxy(cluster: Cluster) -> Json:
    """Uses the host of the request as its destination."""
    refresh = cluster.dns_refresh or DNS_REFRESH
    name = cluster.name.removesuffix(HTTP1_SUFFIX)
    cache = {
        # Each cache needs a filter, which all requests pass. So the copies for an explicit proxy share one.
        "name": f"hosts-{duration(refresh)}" if name.endswith(CLUSTER_SUFFIX) else name,
        "dns_lookup_family": "ALL",
        "dns_refresh_rate": duration(refresh),
        "max_hosts": MAX_DNS_CACHE_HOSTS,
    }
    kind = "envoy.extensions.clusters.dynamic_forward_proxy.v3.ClusterConfig"
    # With TLS, names are verified. Without TLS, or with another verification, Envoy requires this option.
    settings = {"dns_cache_config": cache, "allow_insecure_cluster_options": True}
    return {"cluster_type": extension("envoy.clusters.dynamic_forward_proxy", kind, **settings)}


# Load balancing.


def _balancer(cluster: Cluster, group: EndpointGroup | None) -> Json:
    hashing = cluster.hashing
    if hashing is not None:
        if hashing.table is HashTable.MAGLEV:
            return {"lb_policy": "MAGLEV", "maglev_lb_config": {"table_size": hashing.size}}
        return {"lb_policy": "RING_HASH", "ring_hash_lb_config": {"minimum_ring_size": hashing.size}}
    if (
        cluster.balancing is Balancing.RANDOM
        and group is not None
        and len({each.weight for each in group.endpoints}) > 1
    ):
        # Envoy's RANDOM ignores weights, but the configuration promises them. Weighted round robin starts at a random
        # endpoint, too.
        return {"lb_policy": "ROUND_ROBIN"}
    if cluster.utilization is not None and not cluster.headless:
        return _utilization_balancer(cluster.utilization)
    result: Json = {"lb_policy": cluster.balancing.value}
    if cluster.warmup is not None and cluster.balancing is not Balancing.RANDOM:
        result[f"{cluster.balancing.value.lower()}_lb_config"] = {"slow_start_config": _slow_start(cluster.warmup)}
    return result


def _utilization_balancer(settings: BackendUtilization) -> Json:
    policy = extension(
        "envoy.load_balancing_policies.client_side_weighted_round_robin",
        "envoy.extensions.load_balancing_policies.client_side_weighted_round_robin.v3.ClientSideWeightedRoundRobin",
        blackout_period=duration(settings.stabilization),
        weight_expiration_period=duration(settings.expiration),
        weight_update_period=duration(settings.interval),
        # Envoy's own default is 1.0.
        error_utilization_penalty=settings.error_penalty,
        metric_names_for_computing_utilization=list(settings.metrics),
    )
    return {"load_balancing_policy": {"policies": [{"typed_extension_config": policy}]}}


def _slow_start(warmup: Warmup) -> Json:
    return {
        "slow_start_window": duration(warmup.duration),
        "aggression": {"default_value": warmup.aggression, "runtime_key": "meshd.slow_start.aggression"},
        "min_weight_percent": {"value": warmup.minimum_percent},
    }


def _common_balancing(cluster: Cluster, group: EndpointGroup | None) -> Json:
    detection = cluster.outlier_detection
    result: Json = {"healthy_panic_threshold": {"value": detection.min_health_percent if detection is not None else 0}}
    if detection is not None:
        # An ejected endpoint gets no more requests from that moment on, instead of a second later.
        result["update_merge_window"] = "0s"
    if weighs_localities(cluster, group):
        result["locality_weighted_lb_config"] = {}
    return result


def _outlier_detection(detection: OutlierDetection) -> Json:
    result: Json = {
        "consecutive_5xx": detection.consecutive_5xx,
        "enforcing_consecutive_5xx": 100 if detection.consecutive_5xx else 0,
        "consecutive_gateway_failure": detection.consecutive_gateway_errors,
        "enforcing_consecutive_gateway_failure": 100 if detection.consecutive_gateway_errors else 0,
        "interval": duration(detection.interval),
        "base_ejection_time": duration(detection.base_ejection_time),
        "max_ejection_percent": detection.max_ejection_percent,
        "enforcing_success_rate": 0,
    }
    if detection.consecutive_local_errors:
        result |= {
            "split_external_local_origin_errors": True,
            "consecutive_local_origin_failure": detection.consecutive_local_errors,
            "enforcing_consecutive_local_origin_failure": 100,
            "enforcing_local_origin_success_rate": 0,
        }
    return result


def _thresholds(cluster: Cluster) -> Json:
    limits = cluster.limits
    result: Json = {name: getattr(limits, name) for name in THRESHOLDS}
    if limits.retry_percent is not None:
        result["retry_budget"] = {
            "budget_percent": {"value": limits.retry_percent},
            "min_retry_concurrency": limits.least_retries,
        }
        if limits.retry_interval:
            result["retry_budget"]["budget_interval"] = duration(limits.retry_interval)
    return result


def _keepalive(cluster: Cluster) -> Json:
    values = (value or default for value, default in zip(cluster.keepalive, KEEPALIVE, strict=True))
    return dict(zip(("keepalive_time", "keepalive_interval", "keepalive_probes"), values, strict=True))


# Transport sockets.


def _transport_sockets(
    cluster: Cluster, group: EndpointGroup | None, sockets: EnvoySockets, peers: AcceptedIdentities
) -> Json:
    """One transport socket for all endpoints, or one for each type of endpoint."""
    tls = cluster.tls
    if tls is None or tls.mode is TlsMode.DISABLE:
        return {"transport_socket": _with_proxy_protocol(cluster, PLAIN)} if cluster.proxy_protocol else {}
    if tls.mode in {TlsMode.SIMPLE, TlsMode.MUTUAL}:
        web_socket = web_client_socket(tls, cluster.service, sockets, peers)
        return {"transport_socket": _with_proxy_protocol(cluster, web_socket)}
    tls = attrs.evolve(tls, sni=tls.sni or cluster.service)
    alpn = ANY_HTTP_OFFER if cluster.follows_clients else H2_OFFER if cluster.http2 else HTTP1_OFFER
    endpoints = [each for each in group.endpoints if cluster.uses_mesh_mtls(each)] if group is not None else []
    expected_ids = tls.subject_alt_names or tuple(
        dict.fromkeys(
            name for each in endpoints if each.identity for name in names_of(each.identity, tls.trust_domains)
        )
    )
    socket = _for_endpoints(cluster, endpoints, mesh_client_socket(tls, expected_ids, alpn, sockets, peers))
    matches = []
    if expected_ids and not tls.subject_alt_names and not all(each.identity for each in endpoints):
        unnamed = _for_endpoints(cluster, endpoints, mesh_client_socket(tls, (), alpn, sockets, peers))
        matches.append({"name": "tlsMode-istio-unnamed", "match": UNKNOWN_IDENTITY_MATCH, "transport_socket": unnamed})
    # For the client's original address, no endpoint is known. The compiler sets mTLS only if all support it.
    if tls.mode is TlsMode.ISTIO_MUTUAL or cluster.discovery is Discovery.ORIGINAL_DESTINATION:
        return non_empty(transport_socket=socket, transport_socket_matches=matches)
    matches.append({"name": "tlsMode-istio", "match": MTLS_MATCH, "transport_socket": socket})
    matches.append({"name": "tlsMode-disabled", "match": {}, "transport_socket": _with_proxy_protocol(cluster, PLAIN)})
    return {"transport_socket_matches": matches}


def _for_endpoints(cluster: Cluster, endpoints: list[Endpoint], mesh_socket: Json) -> Json:
    """The socket of the mesh's mutual TLS. Each instance in another network has its own server name."""
    if any(each.via is not None for each in endpoints):
        mesh_socket["typed_config"]["auto_host_sni"] = True
    return _with_proxy_protocol(cluster, mesh_socket)


def _with_proxy_protocol(cluster: Cluster, socket: Json) -> Json:
    """The socket, with the PROXY protocol before it if the servers need the client's address."""
    if not cluster.proxy_protocol:
        return socket
    kind = "envoy.extensions.transport_sockets.proxy_protocol.v3.ProxyProtocolUpstreamTransport"
    config = {"version": cluster.proxy_protocol}
    return extension("envoy.transport_sockets.upstream_proxy_protocol", kind, config=config, transport_socket=socket)


def tunneling_config(cluster: Cluster) -> Json:
    """``tunneling_config`` of the TCP proxies for a cluster; {} if it uses no tunnel."""
    tunnel = cluster.tunnel
    return {"tunneling_config": {"hostname": tunnel.target, "use_post": tunnel.post}} if tunnel is not None else {}
