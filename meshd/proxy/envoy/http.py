"""The HTTP connection manager of a filter chain, and its filters that remove or add identity, timeout and retry headers. Pure.

Envoy reads identity, timeout and retry headers, but removes them from every request that is not internal. Envoy
cannot treat the application as internal without also changing the request for the server. So the headers are renamed
before Envoy checks them, and renamed back afterwards.

``proxy/http/headers.py`` has the rules for these headers. Envoy follows the rules only for the headers that it
sets itself, and would forward the others.
"""

from __future__ import annotations

import math
from typing import Any, Final

import attrs

from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, Peer
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import RouteTable
from meshd.proxy.envoy import endpoints
from meshd.proxy.envoy.context import EnvoyLimits, TranslationContext
from meshd.proxy.envoy.endpoints import uses_mesh_mtls
from meshd.proxy.envoy.filters import chain
from meshd.proxy.envoy.filters.chain import http_filters
from meshd.proxy.envoy.filters.error_pages import local_reply_config
from meshd.proxy.envoy.filters.forward_proxy import END, called_clusters, request_filters
from meshd.proxy.envoy.filters.rbac import ConnectionOrigin
from meshd.proxy.envoy.filters.retry import retry_after_reset
from meshd.proxy.envoy.formats import escaped
from meshd.proxy.envoy.sans import none_of
from meshd.proxy.envoy.tracing import tracing
from meshd.proxy.envoy.values import Json, duration, extension
from meshd.telemetry import peers

# Timeouts and retries that an application sets for one request with headers.

SAID: Final = (
    "x-envoy-max-retries",
    "x-envoy-retriable-header-names",
    "x-envoy-retriable-status-codes",
    "x-envoy-retry-grpc-on",
    "x-envoy-retry-on",
    "x-envoy-upstream-rq-per-try-timeout-ms",
    "x-envoy-upstream-rq-timeout-alt-response",
    "x-envoy-upstream-rq-timeout-ms",
)
"""The headers (``proxy/http/retries.py``). Envoy's router does not forward them."""
ASIDE: Final = "x-meshd-said-"
"""The prefix of the renamed headers.

Clients cannot send these names, because ``x-meshd-*`` is always removed.
"""


def save_application_headers() -> Json:
    """An early header mutation of a sidecar's outbound requests, after the one that removes ``x-meshd-*``."""
    kind = "envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation"
    mutations = [_write(_aside(name), name) for name in SAID]
    return extension("envoy.http.early_header_mutation.header_mutation", kind, mutations=mutations)


def restore_application_headers() -> Json:
    """The first filter of those requests."""
    kind = "envoy.extensions.filters.http.header_mutation.v3.HeaderMutation"
    mutations = [_write(name, _aside(name)) for name in SAID]
    mutations.append({"remove_on_match": {"key_matcher": {"prefix": ASIDE}}})
    return extension("meshd.heard", kind, mutations={"request_mutations": mutations})


def _aside(name: str) -> str:
    return ASIDE + name.removeprefix("x-envoy-")


def _write(name: str, read: str) -> Json:
    """Headers that do not exist are not written."""
    header = {"key": name, "value": f"%REQ({read})%"}
    return {"append": {"header": header, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"}}


# Headers that identify the caller: untrusted ones are removed, and servers of the mesh get additional ones.

SPELT: Final = "x(_(forwarded|envoy|meshd)[-_]|-(forwarded|envoy|meshd)(_|-.*_)).*"
"""Many servers treat ``x_forwarded_for`` as ``x-forwarded-for`` (``net/http/validation.py``)."""
NEIGHBOURS: Final = f"x-meshd-.*|{SPELT}"
"""Headers between meshd's own proxies."""
PROXYS: Final = f"x-(envoy|meshd)-.*|{SPELT}"
"""Headers that even a trusted proxy cannot set."""
JUDGED: Final = frozenset(("for", "proto", "client-cert"))
"""The ``x-forwarded-*`` headers that Envoy itself checks."""
STRANGERS: Final = f"forwarded|{PROXYS}|x-real-ip|x-forwarded-{none_of(JUDGED)}"


def remove_untrusted_headers(given: HttpManager) -> Json:
    """The extension of a chain's HTTP connection manager."""
    names = NEIGHBOURS if not given.use_remote_address else PROXYS if given.trusted_hops else STRANGERS
    kind = "envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation"
    removal = {"remove_on_match": {"key_matcher": {"safe_regex": {"regex": names}}}}
    return extension("envoy.http.early_header_mutation.header_mutation", kind, mutations=[removal])


def identity_header_options(cluster: Cluster, group: EndpointGroup | None, node: Peer) -> Json:
    """Options of a cluster whose servers get the caller's identity in headers, as from meshd's own proxy.

    {} if the proxy does not reach all of them over the mesh's mutual TLS: such servers cannot trust the headers.
    """
    if group is None or not group.endpoints or not all(uses_mesh_mtls(cluster, each) for each in group.endpoints):
        return {}
    header = {"key": peers.HEADER.decode(), "value": escaped(peers.encode(node).decode())}
    told = {"append": {"header": header, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"}}
    kind = "envoy.extensions.filters.http.header_mutation.v3.HeaderMutation"
    return {
        "http_filters": [
            extension("envoy.filters.http.header_mutation", kind, mutations={"request_mutations": [told]}),
            extension(
                "envoy.filters.http.upstream_codec", "envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec"
            ),
        ]
    }


# The HTTP settings of a filter chain, as Envoy's HTTP connection manager.

KIND: Final = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
ROUTER: Final = extension("envoy.filters.http.router", "envoy.extensions.filters.http.router.v3.Router")

CERTIFICATES: Final = {
    "append_forward": "APPEND_FORWARD",
    "sanitize_set": "SANITIZE_SET",
    "sanitize": "SANITIZE",
    "always_forward": "ALWAYS_FORWARD_ONLY",
    "forward_only": "FORWARD_ONLY",
}
PATHS: Final[dict[str, Json]] = {
    "NONE": {"normalize_path": False},
    "BASE": {"normalize_path": True},
    "MERGE_SLASHES": {"normalize_path": True, "merge_slashes": True},
    "DECODE_AND_MERGE_SLASHES": {
        "normalize_path": True,
        "merge_slashes": True,
        "path_with_escaped_slashes_action": "UNESCAPE_AND_FORWARD",
    },
}


@attrs.frozen
class FilterChainContext:
    """The origin of a filter chain's connections."""

    name: str
    """The prefix in statistics."""
    direction: Direction
    arrival: ConnectionOrigin
    host: str = ""
    """The original address of all of them, "" if there are several."""


_IGNORED_UPGRADES: Final = [{"prefix": name, "ignore_case": True} for name in ("tls/", "http/", "h2c")]
"""Offers to encrypt a connection, or to use HTTP/2. Some clients send them in every request, and a server may ignore them
(RFC 9110, section 7.8)."""


def http_manager(given: HttpManager, routes: str, way: FilterChainContext, terms: TranslationContext) -> Json:
    """The last filter of a chain for HTTP.

    Args:
        given: The HTTP settings.
        routes: The name of Envoy's route configuration.
        way: The origin of its connections.
        terms: The parameters of the translation.
    """
    tables = _tables(given, terms)
    upgrades = [*given.upgrades, *(["CONNECT"] if given.route_by_port and terms.bounds.connect else [])]
    heard = way.direction is Direction.OUTBOUND
    settings: Json = {
        "stat_prefix": way.name,
        "rds": {"config_source": terms.places.source("rds", routes), "route_config_name": routes},
        "http_filters": [
            *([restore_application_headers()] if heard else []),
            *http_filters(given.filters, tables, terms.leave, arrival=way.arrival, by_table=True),
            *_finding(called_clusters(tables), terms, by_name=given.route_by_port),
            *chain.chain_filters(tables),
            retry_after_reset(),
            ROUTER,
        ],
        "use_remote_address": given.use_remote_address,
        "xff_num_trusted_hops": given.trusted_hops,
        "forward_client_cert_details": CERTIFICATES[given.forward_client_cert],
        "set_current_client_cert_details": {
            "subject": True,
            "dns": True,
            "uri": True,
            # Istio's gateways also send the certificate itself.
            **({"cert": True} if given.use_remote_address else {}),
        },
        # The server decides whether a client sends its body.
        "proxy_100_continue": True,
        "early_header_mutation_extensions": [
            remove_untrusted_headers(given),
            *([save_application_headers()] if heard else []),
        ],
        "strip_trailing_host_dot": True,
        # Envoy forwards the server header of the upstream, and does not add its own.
        "server_header_transformation": "PASS_THROUGH",
        "upgrade_configs": [{"upgrade_type": each} for each in upgrades],
        **PATHS[given.path_normalization],
        **_protocols(given, terms.bounds),
    }
    traced = tracing(given.filters, terms.leave, node=terms.node, environment=terms.environment)
    if traced is not None:
        settings["tracing"] = traced
    pages = local_reply_config(given.filters, terms.leave)
    if pages:
        settings["local_reply_config"] = pages
    settings["access_log"] = [*terms.request_logs.get(way.direction, ())]
    return extension("envoy.filters.network.http_connection_manager", KIND, **settings)


def _finding(clusters: set[str], terms: TranslationContext, *, by_name: bool) -> list[Json]:
    """The filters that determine the destination before the route: a selected workload, or an unknown host."""
    workloads = endpoints.request_filters(terms.clusters[name] for name in clusters if name in terms.clusters)
    twins = {name + END for name in clusters} if by_name else set()
    return [*workloads, *request_filters(clusters | twins, terms.caches)]


def _tables(given: HttpManager, terms: TranslationContext) -> tuple[RouteTable, ...]:
    if given.route_by_port:
        return tuple(terms.tables.values())
    return (terms.tables[given.route_table],)


def _protocols(given: HttpManager, bounds: EnvoyLimits) -> Json:
    """Timeouts and sizes: those of the configuration for this chain, else those of the process."""
    common: dict[str, Any] = {
        "idle_timeout": duration(_least(given.idle_timeout, bounds.idle_timeout)),
        "max_headers_count": bounds.max_headers,
        "headers_with_underscores_action": "ALLOW" if bounds.underscores else "REJECT_REQUEST",
    }
    if bounds.connection_age:
        common["max_connection_duration"] = duration(bounds.connection_age)
    return {
        "common_http_protocol_options": common,
        "http_protocol_options": {"accept_http_10": given.accept_http_10, "ignore_http_11_upgrade": _IGNORED_UPGRADES},
        "http2_protocol_options": {
            "max_concurrent_streams": bounds.h2_max_streams,
            "allow_connect": bool(given.upgrades),
        },
        "stream_idle_timeout": duration(given.stream_idle_timeout or bounds.stream_idle_timeout),
        "request_headers_timeout": duration(given.request_headers_timeout or bounds.header_timeout),
        "max_request_headers_kb": max(1, bounds.max_head // 1024),
    }


def _least(one: float, other: float) -> float:
    """The shorter of two times, where 0 means none."""
    shorter = min(one or math.inf, other or math.inf)
    return 0.0 if math.isinf(shorter) else shorter
