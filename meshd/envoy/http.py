"""The HTTP connection manager of a filter chain, and its filters for identity, timeout and retry headers. Pure.

Envoy reads identity, timeout and retry headers, but removes them from every request that is not internal. Envoy
cannot treat the application as internal without also changing the request for the server. So the headers are renamed
before Envoy checks them, and renamed back afterwards.

``proxy/http/headers.py`` has the rules for these headers. Envoy follows the rules only for the headers that it
sets itself, and would forward the others.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from meshd.envoy import endpoints
from meshd.envoy.context import EnvoyLimits, TranslationContext
from meshd.envoy.filters.chain import http_filters, session_filters
from meshd.envoy.filters.delegation import reads_source_workload
from meshd.envoy.filters.error_pages import local_reply_config, page_filters, page_mark_filters
from meshd.envoy.filters.ext_authz import route_authorizer_filters
from meshd.envoy.filters.forward_proxy import CLUSTER_SUFFIX, called_clusters, request_filters
from meshd.envoy.filters.localhost import CLAIMED_CLIENT
from meshd.envoy.filters.outbound import browser_filter, browser_mappers
from meshd.envoy.filters.predicates import created_if, header_input, skipped_if
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.filters.reasons import add_reasons, hide_forwarded_flags, hide_reasons
from meshd.envoy.formats import escape_format
from meshd.envoy.routes.actions import IDEMPOTENT
from meshd.envoy.routes.hosts import CORRECTIONS
from meshd.envoy.tls import HTTP_FILTER_STATE, tunnel_filter
from meshd.envoy.tracing import tracing
from meshd.envoy.unsupported import check_manager
from meshd.envoy.upgrades import WEBSOCKET_KEY
from meshd.envoy.values import (
    Json,
    duration,
    extension,
    header_option,
    non_empty,
    request_mutation_filter,
)
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, Peer
from meshd.protocol.snapshot.envoy import CLIENT_CERT_MODES
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import LOGIN_SCHEMES
from meshd.protocol.snapshot.names import CALLER_HEADER, EXTERNAL_ADDRESS_HEADER, MARK_NAME, OTHER_SPELLINGS, bound_host
from meshd.protocol.snapshot.route import CALLER_RETRIES_HEADER, RouteTable
from meshd.telemetry import peers
from meshd.text import exclusion_regex

OVERRIDE_HEADERS: Final = (
    "x-envoy-max-retries",
    "x-envoy-retriable-header-names",
    "x-envoy-retriable-status-codes",
    "x-envoy-retry-grpc-on",
    "x-envoy-retry-on",
    "x-envoy-upstream-rq-per-try-timeout-ms",
    "x-envoy-upstream-rq-timeout-alt-response",
    "x-envoy-upstream-rq-timeout-ms",
)
"""The headers with which an application sets timeouts and retries (``proxy/http/attempts.py``). Envoy's router does not forward them."""
SAVED_PREFIX: Final = "x-meshd-said-"
"""The prefix of the renamed headers.

Clients cannot send these names, because ``x-meshd-*`` is always removed.
"""


KEPT_HEADERS: Final = {Direction.OUTBOUND: OVERRIDE_HEADERS, Direction.INBOUND: ("x-envoy-expected-rq-timeout-ms",)}
"""The headers that a sidecar renames. The inbound one tells the application the timeout of its caller."""


def save_application_headers(direction: Direction) -> Json:
    """An early header mutation of a sidecar's requests, after the one that removes ``x-meshd-*``."""
    mutations = [_copy_header(_saved_name(name), name) for name in KEPT_HEADERS[direction]]
    return _early_mutation(mutations)


def restore_application_headers(direction: Direction) -> Json:
    """The first filter of those requests."""
    mutations = [_copy_header(name, _saved_name(name)) for name in KEPT_HEADERS[direction]]
    mutations.append({"remove_on_match": {"key_matcher": {"prefix": SAVED_PREFIX}}})
    return request_mutation_filter("meshd.heard", mutations)


def _early_mutation(mutations: list[Json]) -> Json:
    kind = "envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation"
    return extension("envoy.http.early_header_mutation.header_mutation", kind, mutations=mutations)


def _saved_name(name: str) -> str:
    return SAVED_PREFIX + name.removeprefix("x-envoy-")


def _copy_header(name: str, source: str) -> Json:
    """Headers that do not exist are not written."""
    return {"append": header_option(name, f"%REQ({source})%")}


WITH_UNDERSCORES: Final = f"{OTHER_SPELLINGS}|script_name"
"""Many servers treat ``x_forwarded_for`` as ``x-forwarded-for``: see ``keeps_underscored``."""
MESH_HEADERS: Final = f"x-meshd-.*|{WITH_UNDERSCORES}"
"""Headers between meshd's own proxies."""
MESH_HEADERS_EXCEPT_PEER: Final = MESH_HEADERS.replace(
    "x-meshd-.*", f"x-meshd-{exclusion_regex({peers.HEADER.decode().removeprefix('x-meshd-')})}", 1
)
RESERVED_HEADERS: Final = f"x-(envoy|meshd)-.*|{WITH_UNDERSCORES}"
"""Headers that even a trusted proxy cannot set."""
CHECKED_BY_ENVOY: Final = frozenset(("for", "proto", "client-cert"))
"""The ``x-forwarded-*`` headers that Envoy itself checks."""
UNTRUSTED_HEADERS: Final = (
    f"forwarded|{RESERVED_HEADERS}|x[-_]real[-_]ip|x-forwarded-{exclusion_regex(CHECKED_BY_ENVOY)}"
)
CLIENT_HEADERS: Final = ("x-real-ip", "x_real_ip", "forwarded")
"""With these, an untrusted proxy says that it forwards for another machine."""


def remove_untrusted_headers(manager: HttpManager, *, is_from_mesh: bool = False) -> Json:
    """The extension of a chain's HTTP connection manager. ``is_from_mesh``: its clients are proxies of the mesh."""
    at_edge = RESERVED_HEADERS if manager.trusted_hops else UNTRUSTED_HEADERS
    # The supervisor reads and removes the header with the caller's workload.
    in_mesh = MESH_HEADERS_EXCEPT_PEER if reads_source_workload(manager.filters) else MESH_HEADERS
    if not is_from_mesh:
        in_mesh += f"|{EXTERNAL_ADDRESS_HEADER}"
    names = at_edge if manager.use_remote_address else in_mesh
    removal = {"remove_on_match": {"key_matcher": {"safe_regex": {"regex": names}}}}
    if not manager.use_remote_address or manager.trusted_hops:
        return _early_mutation([removal])
    # Open connections keep this, so they must already have it for a local site that is added later.
    claims = [header_option(CLAIMED_CLIENT, f"%REQ({name})%", "APPEND_IF_EXISTS_OR_ADD") for name in CLIENT_HEADERS]
    return _early_mutation([*({"append": claim} for claim in claims), removal])


def upstream_filter_options(cluster: Cluster, group: EndpointGroup | None, node: Peer) -> Json:
    """The options with which the servers of a cluster get the same headers as from meshd's own proxy."""
    filters = []
    # Servers can trust the caller's identity in a header only over the mesh's mutual TLS.
    if group is not None and group.endpoints and all(cluster.uses_mesh_mtls(each) for each in group.endpoints):
        mutation = {"append": header_option(peers.HEADER.decode(), escape_format(peers.encode(node).decode()))}
        filters.append(request_mutation_filter("envoy.filters.http.header_mutation", [mutation]))
    if cluster.is_outside:
        # Envoy cannot remove one member of a header.
        has_mark = {"single_predicate": {"input": header_input("baggage"), "value_match": {"contains": MARK_NAME}}}
        filters.append(created_if(has_mark, request_mutation_filter("meshd.marks", [{"remove": "baggage"}])))
    codec = extension(
        "envoy.filters.http.upstream_codec", "envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec"
    )
    return {"http_filters": [*filters, codec]} if filters else {}


_RETRY_ON: Final = {"append": header_option("x-envoy-retry-on", "reset", "ADD_IF_ABSENT")}


def retry_after_reset() -> Json:
    """The HTTP filter that retries safe requests after a reset. It must be directly before the router.

    A server may close an idle connection at the moment in which a proxy uses it again. meshd then uses another
    connection if the request is safe to repeat (``proxy/http/retries.py``), with any retry policy of the route. Envoy
    would respond with 503, but a header, which it does not forward, can enable the retry.
    """
    edit = request_mutation_filter("again", [_RETRY_ON])
    methods = {
        "input": header_input(":method"),
        "value_match": {"safe_regex": {"google_re2": {}, "regex": "|".join(IDEMPOTENT)}},
    }
    caller_retries = {"input": header_input(CALLER_RETRIES_HEADER), "value_match": {"exact": "1"}}
    exceptions = [{"not_matcher": {"single_predicate": methods}}, {"single_predicate": caller_retries}]
    return skipped_if({"or_matcher": {"predicate": exceptions}}, edit)


def add_websocket_key() -> Json:
    """The HTTP filter for the WebSockets that browsers open with HTTP/2."""
    key = {"append": WEBSOCKET_KEY}
    upgrade = {"input": header_input("upgrade"), "value_match": {"exact": "websocket"}}
    edit = request_mutation_filter("meshd.websocket", [key])
    return skipped_if({"not_matcher": {"single_predicate": upgrade}}, edit)


def private_connections() -> Json:
    """The HTTP filter that keeps logins with NTLM or Negotiate out of the shared pool (``proxy/http/logins.py``).

    Envoy has a pool for each value of a hashable filter state. An HTTP filter cannot keep a state for the next request,
    so requests without credentials use the shared pool, and their client logs in again.
    """
    entry = {
        "object_key": "meshd.login",
        "factory_key": "envoy.hashable_string",
        "format_string": {"text_format_source": {"inline_string": "%CONNECTION_ID% %REQ(x-forwarded-for)%"}},
        "shared_with_upstream": "ONCE",
    }
    # Envoy joins repeated headers with commas. Unlike a dot, \C also matches bytes that are not UTF-8.
    credentials = {"safe_regex": {"google_re2": {}, "regex": rf"(?i)(\C*,)?({LOGIN_SCHEMES})\C*"}}
    logins = [
        {"single_predicate": {"input": header_input(name), "value_match": credentials}}
        for name in ("authorization", "proxy-authorization")
    ]
    state = extension("meshd.login", HTTP_FILTER_STATE, on_request_headers=[entry])
    return skipped_if({"not_matcher": {"or_matcher": {"predicate": logins}}}, state)


KIND: Final = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
ROUTER: Final = extension("envoy.filters.http.router", "envoy.extensions.filters.http.router.v3.Router")

_CLIENT_CERT_NAMES: Final = {mode: name for name, mode in CLIENT_CERT_MODES.items()}
_PATH_NORMALIZATIONS: Final[dict[str, Json]] = {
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
    origin: ConnectionOrigin
    host: str = ""
    """The original address of all of them, "" if there are several."""
    identifies_callers: bool = False
    """See ``FilterChain.identifies_callers``."""
    is_from_mesh: bool = False
    """Whether it is inbound, and has the mesh's mutual TLS."""
    bound_port: int = 0
    """The port of its listener's socket; 0 if it has none."""


def _remove_client_port(hops: int) -> Json:
    """Remove the port of the entry ``hops`` before the last one in x-forwarded-for, or Envoy would ignore its address."""
    header = "request.headers['x-forwarded-for']"
    # Without brackets, only a port with five digits cannot be a part of an IPv6 address.
    entry = r"(?:([0-9.]+):[0-9]+|([0-9A-Fa-f:.]+):[0-9]{5}|\[([0-9A-Fa-f:.]+)\](?::[0-9]+)?)"
    # Unlike a dot, \C also matches the bytes that are not UTF-8, which a client may put into the first entries.
    pattern = rf"r'^(\C*,)?\s*{entry}\s*((?:,[^,]*){{{hops}}})$'"
    has_port = f"'x-forwarded-for' in request.headers && {header}.contains(':') && {header}.matches({pattern})"
    # An empty value leaves the header as it is.
    value = rf"%CEL({has_port} ? re.extract({header}, {pattern}, r'\1\2\3\4\5') : '')%"
    return _early_mutation([{"append": header_option("x-forwarded-for", value, "OVERWRITE_IF_EXISTS")}])


def _early_mutations(manager: HttpManager, chain: FilterChainContext) -> list[Json]:
    mutations = [remove_untrusted_headers(manager, is_from_mesh=chain.is_from_mesh)]
    if manager.use_remote_address and manager.trusted_hops:
        mutations.append(_remove_client_port(manager.trusted_hops - 1))
    elif not manager.use_remote_address and chain.direction is not Direction.OUTBOUND:
        mutations.append(_remove_client_port(manager.trusted_hops))
    if chain.direction in KEPT_HEADERS:
        mutations.append(save_application_headers(chain.direction))
    if chain.direction is Direction.INBOUND and chain.identifies_callers:
        mutations.append(_early_mutation([{"append": header_option(CALLER_HEADER, "%DOWNSTREAM_PEER_URI_SAN%")}]))
    return mutations


def follow_trusted_hops(settings: Json) -> None:
    """Keep the headers of the trusted proxies that a patch has given to a gateway's connection manager."""
    hops, mutations = settings.get("xff_num_trusted_hops"), settings.get("early_header_mutation_extensions")
    at_edge = HttpManager("", use_remote_address=True)
    if (
        isinstance(hops, int)
        and hops > 0
        and isinstance(mutations, list)
        and mutations[:1] == [remove_untrusted_headers(at_edge)]
    ):
        mutations[:1] = [
            remove_untrusted_headers(attrs.evolve(at_edge, trusted_hops=hops)),
            _remove_client_port(hops - 1),
        ]


_IGNORED_UPGRADES: Final = [{"prefix": name, "ignore_case": True} for name in ("tls/", "http/", "h2c")]
"""Offers to encrypt a connection, or to use HTTP/2. Some clients send them in every request, and a server may ignore them
(RFC 9110, section 7.8)."""


def http_manager(manager: HttpManager, routes: str, chain: FilterChainContext, context: TranslationContext) -> Json:
    """The last filter of a chain for HTTP."""
    check_manager(manager, context.report)
    tables = _tables(manager, context)
    opens_tunnels = manager.route_by_port and context.limits.connect
    upgrades = [*manager.upgrades, *(["CONNECT"] if opens_tunnels else [])]
    is_inbound = chain.direction is Direction.INBOUND
    route_edits, route_authorizer = route_authorizer_filters()
    settings: Json = {
        "stat_prefix": chain.name,
        "rds": {"config_source": context.sockets.source("rds", routes), "route_config_name": routes},
        "http_filters": [
            *([restore_application_headers(chain.direction)] if chain.direction in KEPT_HEADERS else []),
            *page_filters(manager.filters),
            *http_filters(manager.filters, tables, context.report, origin=chain.origin),
            *_destination_filters(called_clusters(tables), context, chain.direction, by_name=manager.route_by_port),
            *session_filters(tables),
            *page_mark_filters(manager.filters),
            # Patches leave the rest in this order (``patches/anchors.py``), so open connections get a first patch too.
            *([] if is_inbound else [route_edits]),
            CORRECTIONS,
            *([hide_reasons()] if chain.direction is Direction.GATEWAY else []),
            *([hide_forwarded_flags()] if is_inbound else []),
            *([] if is_inbound else [route_authorizer]),
            *([add_websocket_key()] if chain.direction is Direction.GATEWAY and "websocket" in upgrades else []),
            private_connections(),
            *([tunnel_filter()] if opens_tunnels else []),
            retry_after_reset(),
            ROUTER,
        ],
        "use_remote_address": manager.use_remote_address,
        "xff_num_trusted_hops": manager.trusted_hops,
        "forward_client_cert_details": _CLIENT_CERT_NAMES[manager.forward_client_cert],
        "set_current_client_cert_details": {
            "subject": True,
            "dns": True,
            "uri": True,
            # Istio's gateways also send the certificate itself.
            **({"cert": True} if manager.use_remote_address else {}),
        },
        # The server decides whether a client sends its body.
        "proxy_100_continue": True,
        "early_header_mutation_extensions": _early_mutations(manager, chain),
        "strip_trailing_host_dot": True,
        # Envoy forwards the server header of the upstream, and does not add its own.
        "server_header_transformation": "PASS_THROUGH",
        "upgrade_configs": [{"upgrade_type": each} for each in upgrades],
        **_PATH_NORMALIZATIONS[manager.path_normalization],
        **_protocol_options(manager, context.limits),
    }
    settings |= non_empty(
        tracing=tracing(
            manager.filters, context.report, node=context.node, node_id=context.node_id, environment=context.environment
        ),
        local_reply_config=local_reply_config(
            manager.filters, context.report, is_outbound=chain.direction is Direction.OUTBOUND
        ),
    )
    _refuse_other_sites(settings, chain)
    add_reasons(settings, chain.direction)
    settings["access_log"] = [*context.request_logs.get(chain.direction, ())]
    return extension("envoy.filters.network.http_connection_manager", KIND, **settings)


def _refuse_other_sites(settings: Json, chain: FilterChainContext) -> None:
    """Add the check of browsers to the connection manager of a ``--bind``."""
    if service := bound_host(chain.origin.listener).lower():
        # The first filter restores the application's headers.
        settings["http_filters"].insert(1, browser_filter(service, chain.bound_port))
        settings.setdefault("local_reply_config", {}).setdefault("mappers", []).extend(browser_mappers(service))


def _destination_filters(
    clusters: set[str], context: TranslationContext, direction: Direction, *, by_name: bool
) -> list[Json]:
    """The filters that determine the destination before the route: a selected workload, or an unknown host."""
    known = (context.clusters[name] for name in clusters if name in context.clusters)
    workloads = endpoints.request_filters(known, by_address=direction is Direction.OUTBOUND)
    by_name_clusters = {name + CLUSTER_SUFFIX for name in clusters} if by_name else set()
    return [*workloads, *request_filters(clusters | by_name_clusters, context.caches)]


def _tables(manager: HttpManager, context: TranslationContext) -> tuple[RouteTable, ...]:
    if manager.route_by_port:
        return tuple(context.tables.values())
    return (context.route_table(manager),)


def _protocol_options(manager: HttpManager, limits: EnvoyLimits) -> Json:
    """Timeouts and sizes: those of the configuration for this chain, else those of the process."""
    overrides = (
        {} if manager.limits is None else {k: v for k, v in attrs.asdict(manager.limits).items() if v is not None}
    )
    limits = attrs.evolve(
        limits, **{name: overrides[name] for name in overrides.keys() & attrs.fields_dict(EnvoyLimits).keys()}
    )
    windows = {
        "initial_stream_window_size": "h2_stream_window",
        "initial_connection_window_size": "h2_connection_window",
    }
    idle_timeout = min(filter(None, (manager.idle_timeout, limits.idle_timeout)), default=0.0)
    common: Json = {
        "idle_timeout": duration(overrides.get("idle_timeout", idle_timeout if idle_timeout < math.inf else 0.0)),
        "max_headers_count": limits.max_headers,
        "headers_with_underscores_action": "ALLOW" if limits.underscores else "REJECT_REQUEST",
    }
    if limits.connection_age:
        common["max_connection_duration"] = duration(limits.connection_age)
    common |= non_empty(max_requests_per_connection=overrides.get("max_requests"))
    return {
        **({"request_timeout": duration(manager.request_timeout)} if manager.request_timeout else {}),
        "common_http_protocol_options": common,
        "http_protocol_options": {
            "accept_http_10": True,
            "ignore_http_11_upgrade": _IGNORED_UPGRADES,
        },
        "http2_protocol_options": {
            "max_concurrent_streams": limits.h2_max_streams,
            "allow_connect": bool(manager.upgrades),
            **{field: overrides[name] for field, name in windows.items() if name in overrides},
        },
        "stream_idle_timeout": duration(manager.stream_idle_timeout or limits.stream_idle_timeout),
        "request_headers_timeout": duration(manager.request_headers_timeout or limits.header_timeout),
        "max_request_headers_kb": max(1, limits.max_head // 1024),
    }
