"""Envoy's configuration as JSON, and the patches of an EnvoyFilter."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from tests.support.builders.tokens import Signer

FILTERS = "type.googleapis.com/envoy.extensions.filters"
ROUTER = {"name": "envoy.filters.http.router", "typed_config": {"@type": f"{FILTERS}.http.router.v3.Router"}}
ANSWER = ({"match": {"prefix": "/"}, "direct_response": {"status": 200}},)
"""The routes of a listener that responds by itself."""
OPTIONS = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
HTTP2 = {OPTIONS: {"@type": f"type.googleapis.com/{OPTIONS}", "explicit_http_config": {"http2_protocol_options": {}}}}
"""The ``typed_extension_protocol_options`` of a cluster for gRPC."""
MANAGER = "envoy.filters.network.http_connection_manager"
TYPES = "type.googleapis.com/envoy.extensions"
Patch = dict[str, Any]
Json = dict[str, Any]
SIGNER, OTHER_SIGNER = Signer(), Signer(kid="k2")
ALWAYS = {"runtime_key": "key", "default_value": {"numerator": 100, "denominator": "HUNDRED"}}
GRPC_PORT = 7
"""The fixture replaces this number by the real port."""
AUTHZ_ROUTE, JWT_ROUTE = "ext_authz.v3.ExtAuthzPerRoute", "jwt_authn.v3.PerRouteConfig"
LOCAL, CORS, MUTATION = (
    "local_ratelimit.v3.LocalRateLimit",
    "envoy.filters.http.cors",
    "header_mutation.v3.HeaderMutation",
)
PREFLIGHT = {"origin": "https://shop.example", "access-control-request-method": "PUT"}
SHOP_POLICY = {"allow_origin_string_match": [{"suffix": "shop.example"}], "allow_methods": "PUT", "max_age": "60"}
GZIP: Json = {"@type": "type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip", "memory_level": 9}
RBAC, TOKENS = "envoy.filters.http.rbac", "envoy.filters.http.jwt_authn"


def listener(name: str, filter_name: str, settings: Mapping[str, object]) -> dict[str, object]:
    """One that has a single network filter, on a free port of loopback."""
    return {
        "name": name,
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 0}},
        "filter_chains": [{"filters": [{"name": f"envoy.filters.network.{filter_name}", "typed_config": settings}]}],
    }


def http_listener(name: str, routes: Sequence[Mapping[str, object]], **more: object) -> dict[str, object]:
    """An HTTP connection manager with one virtual host; ``more`` are fields of it."""
    manager = {
        "@type": f"{FILTERS}.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "route_config": {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes}]},
        "http_filters": [ROUTER],
        **more,
    }
    return listener(name, "http_connection_manager", manager)


def patch(part: str, operation: str, value: Any, context: str = "", **match: Any) -> Patch:
    match = {"context": context, **match} if context else match
    return {"applyTo": part, "match": match, "patch": {"operation": operation, "value": value}}


def manager(settings: Mapping[str, Any]) -> Patch:
    kind = f"{TYPES}.filters.network.http_connection_manager.v3.HttpConnectionManager"
    value = {"typed_config": {"@type": kind, **settings}}
    return patch("NETWORK_FILTER", "MERGE", value, listener={"filterChain": {"filter": {"name": MANAGER}}})


def http_filter(value: Any, operation: str = "INSERT_BEFORE", beside: str = "envoy.filters.http.router") -> Patch:
    named = {"name": MANAGER, "subFilter": {"name": beside}}
    return patch("HTTP_FILTER", operation, value, listener={"filterChain": {"filter": named}})


def route_patch(name: str, value: Any, operation: str = "MERGE") -> Patch:
    return patch("HTTP_ROUTE", operation, value, routeConfiguration={"vhost": {"route": {"name": name}}})


def typed(kind: str, **fields: object) -> Json:
    return {"@type": f"{FILTERS}.http.{kind}", **fields}


def per_filter(name: str, kind: str, /, **fields: object) -> Json:
    return {"typed_per_filter_config": {name: typed(kind, **fields)}}


def names(*patterns: str | Json) -> Json:
    return {"patterns": [{"exact": each} if isinstance(each, str) else each for each in patterns]}


def option(name: str, value: str, **more: object) -> Json:
    return {"header": {"key": name, "value": value}, **more}


def bearer(signer: Signer = SIGNER, **claims: object) -> dict[str, str]:
    return {"authorization": f"Bearer {signer.token(**claims)}"}


def bucket(tokens: int) -> Json:
    return {"token_bucket": {"max_tokens": tokens, "tokens_per_fill": tokens, "fill_interval": "86400s"}}


def local_limit(tokens: int, **more: object) -> Json:
    return {"stat_prefix": "limit", "filter_enabled": ALWAYS, "filter_enforced": ALWAYS, **bucket(tokens), **more}


def actions(*descriptors: Sequence[Json]) -> Json:
    return {"rate_limits": [{"actions": list(each)} for each in descriptors]}


def by_header(name: str, **more: object) -> Json:
    return {"request_headers": {"header_name": name, "descriptor_key": name, **more}}


def global_limit(**more: object) -> Json:
    service = {"grpc_service": {"envoy_grpc": {"cluster_name": "added"}}, "transport_api_version": "V3"}
    return typed("ratelimit.v3.RateLimit", domain="shop", timeout="60s", rate_limit_service=service, **more)


def status_is(operator: str, status: int) -> Json:
    return {
        "status_code_filter": {"comparison": {"op": operator, "value": {"default_value": status, "runtime_key": "k"}}}
    }


def static_cluster(name: str, port: int, **more: object) -> Json:
    endpoint = {"endpoint": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}}}
    return {
        "name": name,
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [endpoint]}]},
        **more,
    }


ADDED = static_cluster("added", GRPC_PORT, type="STRICT_DNS", connect_timeout="60s", http2_protocol_options={})


def named(name: str, config: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"name": name, "typed_config": config, **more}


def script(code: str) -> dict[str, str]:
    return {"inline_string": f"function envoy_on_request(h) {code} end"}


def policy(permission: Any = None, principal: Any = None) -> dict[str, Any]:
    return {"permissions": [permission or {"any": True}], "principals": [principal or {"any": True}]}


def access(action: str, **policies: Any) -> dict[str, Any]:
    return {"action": action, "policies": policies}


def path(**match: Any) -> dict[str, Any]:
    return {"url_path": {"path": match}}


def block(name: str, address: str, length: int = 32) -> dict[str, Any]:
    return {name: {"address_prefix": address, "prefix_len": length}}


def stored(name: str, *keys: str, **value: Any) -> dict[str, Any]:
    return {"filter": name, "path": [{"key": each} for each in keys], "value": value}


HAS_ROLE = {"metadata": stored(TOKENS, "claims", "roles", list_match={"one_of": {"string_match": {"exact": "admin"}}})}
OWN_TOKENS = typed(
    "jwt_authn.v3.JwtAuthentication",
    providers={"own": {"issuer": "me", "local_jwks": {"inline_string": SIGNER.jwks}, "from_headers": [{"name": "x-token"}], "payload_in_metadata": "claims"}},
    rules=[{"match": {"prefix": "/"}, "requires": {"allow_missing_or_failed": {}}}],
)  # fmt: skip


def tcp_listener(name: str, cluster: str, **more: object) -> Json:
    settings = {"@type": f"{FILTERS}.network.tcp_proxy.v3.TcpProxy", "stat_prefix": name, "cluster": cluster}
    return listener(name, "tcp_proxy", settings | more)


def with_tls(plain: Json, chain: str, key: str, roots: str) -> Json:
    """Give a listener TLS that asks clients for a certificate. The arguments are PEM."""
    common = {
        "tls_certificates": [{"certificate_chain": {"inline_string": chain}, "private_key": {"inline_string": key}}],
        "validation_context": {"trusted_ca": {"inline_string": roots}},
    }
    context = {"@type": f"{TYPES}.transport_sockets.tls.v3.DownstreamTlsContext", "common_tls_context": common}
    plain["filter_chains"][0]["transport_socket"] = named("tls", context)
    return plain | {"listener_filters": [named("tls", {"@type": f"{FILTERS}.listener.tls_inspector.v3.TlsInspector"})]}
