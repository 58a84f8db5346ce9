"""Listeners with their filter chains, and the TCP proxy for connections that are not HTTP. Pure.

Envoy and meshd's own proxy select filter chains in the same way, with two exceptions. First, meshd treats a
connection to the proxy's own address as one for the application's port (``Listener.default_destination_port``), while
Envoy uses the port that is really bound. Second, connections that go on to their original address would loop if that
address is the proxy itself.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import product
from typing import Final

import attrs

from meshd.envoy.clusters import tunneling_config
from meshd.envoy.context import TranslationContext
from meshd.envoy.detection import checks_requests, detected_chain, may_carry_requests, report_only_http
from meshd.envoy.endpoints import workload_metadata_match
from meshd.envoy.filters.admission import Admission, plan_admission
from meshd.envoy.filters.chain import network_filters
from meshd.envoy.filters.delegation import is_delegated
from meshd.envoy.filters.forward_proxy import connection_filters
from meshd.envoy.filters.inbound import forgery_filters, plaintext_filters
from meshd.envoy.filters.outbound import user_filters
from meshd.envoy.filters.rbac import ConnectionOrigin, cidr
from meshd.envoy.filters.substitutes import resources_of
from meshd.envoy.http import FilterChainContext, http_manager
from meshd.envoy.routes.tables import routing
from meshd.envoy.sans import revoked_certificate_filters
from meshd.envoy.stats import COUNTER, denial_logger
from meshd.envoy.tls import downstream_socket, has_mesh_tls, opaque_alpn
from meshd.envoy.unsupported import check_listener
from meshd.envoy.values import MAX_PORT, METADATA_NAMESPACE, Json, any_match, duration, extension, non_empty
from meshd.envoy.withdrawals import client_state_filters
from meshd.errors import ConfigError
from meshd.protocol.snapshot.addresses import canonical_ip, virtual_addresses
from meshd.protocol.snapshot.chains import (
    ConnectionProperties,
    describe_match,
    is_any_address,
    kept_addresses,
    request_filters,
    select_chain,
    server_first_ports,
    service_listeners_by_address,
)
from meshd.protocol.snapshot.cluster import Cluster, Discovery
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.filters import Authorization, ExternalAuthorization, FilterSpec
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND, VIRTUAL_OUTBOUND, bound_host, parse_cluster_name
from meshd.protocol.snapshot.root import Snapshot

PLAIN: Final = "raw_buffer"
HTTP10: Final = "http/1.0"
SNIFFED: Final = frozenset(("http/1.1", "h2c"))


@attrs.frozen
class MatchedFilterChain:
    """A filter chain with its match in Envoy."""

    chain: FilterChain
    match: FilterChainMatch
    port: int = 0
    """The port that policies use for all its connections; 0: each connection has its own original port."""
    closed: bool = False
    """Whether its connections are closed at once."""
    replaces_tcp: bool = False
    """Whether the match is that of a chain for TCP (``detection.py``)."""


def addressed_listeners(snapshot: Snapshot) -> tuple[Listener, ...]:
    """The listeners that Envoy gets. It finds them only by address, so that of a service has a copy for each one."""
    listeners = snapshot.listeners
    kept = kept_addresses(listeners)
    virtual = {} if kept is None else virtual_addresses(snapshot.clusters) | kept
    others = [each for each in listeners if not each.service]
    taken = {(canonical_ip(each.host), each.port) for each in others if each.host}
    copies = (
        attrs.evolve(each, name=f"{host}_{port}", host=host)
        for (host, port), each in service_listeners_by_address(listeners, virtual).items()
        if (host, port) not in taken
    )
    # The original address of a captured connection has no IPv6 zone, and Envoy rejects an unknown one.
    return tuple(each for each in (*others, *copies) if each.bound or "%" not in each.host)


def is_capturing(listener: Listener) -> bool:
    """Whether the kernel may redirect connections with another original address to this listener."""
    if not listener.bound:
        return True
    explicit = any(chain.http is not None and chain.http.route_by_port for chain in listener.chains)
    return explicit or listener.name in {VIRTUAL_INBOUND, VIRTUAL_OUTBOUND}


def matched_chains(listener: Listener, port: int, clusters: Mapping[str, Cluster]) -> tuple[MatchedFilterChain, ...]:
    """The filter chains of a listener, without the default one.

    Args:
        listener: The listener.
        port: The port that is really bound; 0: none, because all connections are captured.
        clusters: All clusters by name.

    Raises:
        ConfigError: Two chains match the same connections. Envoy rejects such a listener.
    """
    policy_port = listener.default_destination_port or listener.port
    direct = _chains_for_port(listener.chains, policy_port)
    if not port:
        chains = [MatchedFilterChain(chain, chain.match) for chain in listener.chains]
    elif not is_capturing(listener):
        chains = [
            MatchedFilterChain(chain, attrs.evolve(chain.match, destination_port=0), policy_port) for chain in direct
        ]
    else:
        chains = [*_direct_chains(listener, direct, port, clusters)]
        chains += [
            MatchedFilterChain(chain, chain.match) for chain in listener.chains if chain.match.destination_port != port
        ]
    chains = [attrs.evolve(each, match=_with_http10(listener, each)) for each in chains]
    _reject_duplicates(listener, chains)
    return tuple(_without_bypass(listener, each) for each in chains)


def _without_bypass(listener: Listener, matched: MatchedFilterChain) -> MatchedFilterChain:
    http = detected_chain(listener, matched.chain)
    if http is None or not checks_requests(http):
        return matched
    return attrs.evolve(matched, chain=http, replaces_tcp=True)


def _chains_for_port(chains: Sequence[FilterChain], port: int) -> tuple[FilterChain, ...]:
    for_port = tuple(chain for chain in chains if chain.match.destination_port == port)
    return for_port or tuple(chain for chain in chains if not chain.match.destination_port)


def _direct_chains(
    listener: Listener, chains: tuple[FilterChain, ...], port: int, clusters: Mapping[str, Cluster]
) -> Iterator[MatchedFilterChain]:
    """The filter chains for connections to the proxy's own address.

    Connections without a chain are closed if they would loop.
    """
    covered: set[str] = set()
    transports = {""}
    for chain in chains:
        match = attrs.evolve(chain.match, destination_port=port)
        transports.add(match.transport_protocol)
        if not (match.server_names or match.application_protocols or match.prefix_ranges):
            covered.add(match.transport_protocol)
        policy_port = listener.default_destination_port or listener.port
        yield MatchedFilterChain(chain, match, policy_port, closed=_would_loop(chain, clusters))
    default_chain = listener.default_chain
    if default_chain is not None and _would_loop(default_chain, clusters):
        for transport in sorted(transports - covered):
            match = FilterChainMatch(destination_port=port, transport_protocol=transport)
            yield MatchedFilterChain(default_chain, match, closed=True)


def _would_loop(chain: FilterChain, clusters: Mapping[str, Cluster]) -> bool:
    """Whether opaque connections go on to their original address."""
    if chain.tcp is None:
        return False
    destinations = (clusters.get(name) for name, _ in chain.tcp.clusters)
    return any(
        each is not None and each.discovery is Discovery.ORIGINAL_DESTINATION and not each.captured_port
        for each in destinations
    )


def _with_http10(listener: Listener, matched: MatchedFilterChain) -> FilterChainMatch:
    """The match with HTTP/1.0 if that must be read as HTTP: otherwise it could bypass filters for requests.

    Authorization also works for opaque bytes. Without a service to which the bytes could go, the request needs a route.
    These are the rules of ``proxy/downstream/dispatch.py``.
    """
    chain, match = matched.chain, matched.match
    if chain.http is None or not SNIFFED.intersection(match.application_protocols):
        return match
    properties = ConnectionProperties(
        chain.match.destination_port, transport_protocol=match.transport_protocol or PLAIN
    )
    other = select_chain(listener, properties)
    leads_to_services = other is not None and other.tcp is not None and other.tcp.leads_to_services
    if chain.http.accept_http_10 or request_filters(chain.http) or not leads_to_services:
        return attrs.evolve(match, application_protocols=(*match.application_protocols, HTTP10))
    return match


def _reject_duplicates(listener: Listener, matched: Iterable[MatchedFilterChain]) -> None:
    seen: dict[tuple[object, ...], FilterChain] = {}
    for each in matched:
        match = each.match
        lists = (match.prefix_ranges, match.server_names, match.application_protocols)
        for key in product(*(values or ("",) for values in lists)):
            other = seen.setdefault((match.destination_port, match.transport_protocol, *key), each.chain)
            if other is not each.chain:
                raise ConfigError(
                    f"filter chains {other.name} and {each.chain.name} both match {describe_match(match)}, "
                    "which Envoy does not allow: remove one of the servers, or start this proxy without --envoy",
                    origin=f"listener {listener.name}",
                )


KIND: Final = "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy"
MAX_CONNECT_ATTEMPTS: Final = 3
"""Maximum number of endpoints that are tried for one client's connection, as in ``proxy/downstream/attempts.py``."""


def _application_port(tcp: TcpProxy) -> int:
    """The port in the name of an inbound cluster; 0 for other clusters."""
    name = parse_cluster_name(tcp.clusters[0][0])
    return int(name.port) if name is not None and name.direction == "inbound" else 0


def tcp_filters(
    tcp: TcpProxy, chain_context: FilterChainContext, context: TranslationContext, admission: Admission
) -> list[Json]:
    """The last filters of an opaque chain."""
    settings: Json = {
        "stat_prefix": chain_context.name,
        "max_connect_attempts": MAX_CONNECT_ATTEMPTS,
        **admission.proxy_settings,
    }
    weighted = [(cluster, weight) for cluster, weight in tcp.clusters if weight]
    if len(weighted) == 1:
        settings["cluster"] = weighted[0][0]
    else:
        clusters = [{"name": cluster, "weight": weight} for cluster, weight in weighted]
        settings["weighted_clusters"] = {"clusters": clusters}
    # All destinations belong to one rule, and so to the same DestinationRule or none. Istio also uses the first one.
    first = context.clusters.get(tcp.clusters[0][0])
    idle = tcp.idle_timeout
    if first is not None:
        # As in ``proxy/``, only a gateway has a default.
        if first.limits.has_tcp_idle_timeout or chain_context.direction is Direction.GATEWAY:
            idle = idle or first.limits.tcp_idle_timeout
        if first.limits.max_connection_duration:
            settings["max_downstream_connection_duration"] = duration(first.limits.max_connection_duration)
        if first.hashing is not None and first.hashing.source:
            settings["hash_policy"] = [{"source_ip": {}}]
        settings |= tunneling_config(first) | workload_metadata_match(first, chain_context.host)
    settings["idle_timeout"] = duration(idle)
    settings["access_log"] = [*context.connection_logs.get(chain_context.direction, ())]
    if admission.connect_mode and chain_context.direction is not Direction.OUTBOUND:
        settings["access_log"].append(denial_logger(_application_port(tcp)))
    names = [name for name, _ in tcp.clusters]
    destinations = [context.clusters[name] for name in names if name in context.clusters]
    filters = [
        *admission.filters,
        *connection_filters(names, {each.name: each.port for each in destinations}, context.caches),
    ]
    if any(map(has_mesh_tls, destinations)):
        filters.append(opaque_alpn(is_remote=chain_context.direction is Direction.GATEWAY))
    return [*filters, extension("envoy.filters.network.tcp_proxy", KIND, **settings)]


# A snapshot's listeners in Envoy's form.

WILDCARD_HOST: Final = "0.0.0.0"  # noqa: S104 - only a value in the configuration
FILTERS: Final = "envoy.extensions.filters.listener"
SNI: Final = "connection.sni"
ACCEPTED_CLIENTS: Final = "accepted_clients"
"""The key in the metadata of a chain with TLS. ``ecds.py`` reads it."""


def listener(spec: Listener, host: str, port: int, context: TranslationContext) -> Json:
    """One listener of Envoy.

    Args:
        spec: The listener of the snapshot.
        host: The IP address to which it is bound, "" for all addresses.
        port: The bound port; 0 if it is not bound: ``virtualOutbound`` forwards captured connections to it.
        context: The parameters of the translation.

    Raises:
        ConfigError: Envoy does not support a security feature of the listener.
    """
    check_listener(spec, context.report)
    matched = matched_chains(spec, port, context.clusters)
    for candidate in matched:
        if candidate.replaces_tcp:
            report_only_http(candidate.chain, context.report)
    result: Json = {
        "name": spec.name,
        "address": address(host or spec.host, port or spec.port, ipv6=context.ipv6),
        "traffic_direction": "INBOUND" if spec.direction is Direction.INBOUND else "OUTBOUND",
        "filter_chains": [_chain(spec, each.chain, context, port, matched=each) for each in matched],
        "listener_filters": [*_listener_filters(spec, matched)],
        "listener_filters_timeout": duration(spec.detection_timeout or _detection_timeout(spec, context)),
        # If the client sends nothing, the connection is opaque: its server may send first.
        "continue_on_listener_filters_timeout": not spec.proxy_protocol,
    }
    # As in Istio, connections without a filter chain have no other line in the access log.
    no_chain = {"response_flag_filter": {"flags": ["NR"]}}
    logs = context.connection_logs.get(spec.direction, ())
    result["access_log"] = [
        each | {"filter": no_chain} for each in logs if "filter" not in each and each["name"] != COUNTER
    ]
    if not port:
        result["bind_to_port"] = False
    if spec.default_chain is not None:
        result["default_filter_chain"] = _chain(spec, spec.default_chain, context, port)
    if spec.name == VIRTUAL_OUTBOUND:
        result["use_original_dst"] = True
    return result


def _detection_timeout(spec: Listener, context: TranslationContext) -> float:
    """Envoy has one timeout for all ports. A short one would treat slow HTTP clients of a port without a protocol as TCP."""
    detects_http = any(
        chain.match.destination_port and SNIFFED.intersection(chain.match.application_protocols)
        for chain in spec.chains
    )
    if detects_http or not server_first_ports(spec):
        return context.limits.sniff_timeout
    return min(context.limits.sniff_timeout, context.limits.server_first_timeout)


def address(host: str, port: int, *, ipv6: bool) -> Json:
    """The address of a socket. "All addresses" includes IPv6 if the machine has it."""
    if not host or is_any_address(host):
        if ipv6 and host != WILDCARD_HOST:
            return {"socket_address": {"address": "::", "port_value": port, "ipv4_compat": True}}
        host = WILDCARD_HOST
    return {"socket_address": {"address": host, "port_value": port}}


def _chain(
    spec: Listener,
    chain: FilterChain,
    context: TranslationContext,
    bound_port: int,
    *,
    matched: MatchedFilterChain | None = None,
) -> Json:
    result: Json = {"name": chain.name}
    if matched is not None:
        result["filter_chain_match"] = _match(matched.match)
        if chain.local_only is not None and chain.http is None:
            result["filter_chain_match"]["source_type"] = "SAME_IP_OR_LOOPBACK"
        if matched.closed:
            # Envoy closes connections of a filter chain without filters.
            return result | {"filters": []}
    port = (
        matched.port if matched is not None else 0 if is_capturing(spec) else spec.default_destination_port or spec.port
    )
    origin = ConnectionOrigin(
        port,
        verified=chain.tls is None or not chain.tls.trust_anyone,
        rewrites=spec.direction is Direction.GATEWAY,
        listener=spec.name,
        chain=chain.kind,
        trusted_hops=chain.http.trusted_hops if chain.http else 0,
    )
    is_mesh_tls = chain.tls is not None and chain.tls.of_the_mesh
    chain_context = FilterChainContext(
        f"{spec.direction}_{spec.name};",
        spec.direction,
        origin,
        "" if is_any_address(spec.host) else spec.host,
        identifies_callers=chain.identifies_callers,
        is_from_mesh=is_mesh_tls and spec.direction is Direction.INBOUND,
        bound_port=bound_port,
    )
    filters = [
        *(revoked_certificate_filters(context.peers) if is_mesh_tls else ()),
        *(plaintext_filters(chain.local_only, origin) if chain.local_only and chain.http is not None else ()),
        *client_state_filters(chain, context.peers),
        *network_filters(chain.filters, context.report, origin=origin),
    ]
    if chain.http is not None:
        routes = routing(spec, chain, chain.http, refuse_misdirected=context.limits.refuse_misdirected)
        filters.append(http_manager(chain.http, routes.name, chain_context, context))
    elif chain.tcp is not None:
        admission = _admission(spec, chain, filters, origin, context.report)
        if may_carry_requests(spec, chain):
            filters += forgery_filters(origin)
        filters += tcp_filters(chain.tcp, chain_context, context, admission)
    result["filters"] = [*_user_check(spec, chain, bound_port, context, matched), *filters]
    if chain.tls is not None:
        result["transport_socket"] = downstream_socket(chain.tls, context.sockets, context.peers)
        result["transport_socket_connect_timeout"] = duration(context.limits.handshake_timeout)
        result["metadata"] = {"filter_metadata": {METADATA_NAMESPACE: {ACCEPTED_CLIENTS: _accepted_clients(chain.tls)}}}
    return result


def _user_check(
    spec: Listener, chain: FilterChain, port: int, context: TranslationContext, matched: MatchedFilterChain | None
) -> list[Json]:
    may_be_direct = port and (matched is None or matched.port)
    if not (context.checks_users and may_be_direct) or spec.direction is not Direction.OUTBOUND:
        return []
    if chain.tcp is not None and chain.tcp.leads_to_services and (service := bound_host(spec.name)):
        problem = f"every user of this machine can read what {service} sends over TCP before a client's first byte"
        hint = f"if that is only a greeting, hide this finding; otherwise {WITHOUT_ENVOY}"
        context.report(Difference(problem, hint, f"listener {spec.name}"))
    return user_filters(port)


def _accepted_clients(tls: DownstreamTls) -> str:
    """A digest of the settings that decide which clients can connect."""
    roots = tls.validation, tls.revocations, tls.trust_domains, tls.trust_anyone
    certificates = tls.require_client_certificate, tls.subject_alt_names, tls.certificate_hashes, tls.key_hashes
    return hashlib.sha256(repr((roots, certificates)).encode(errors="replace")).hexdigest()[:12]


def _admission(
    spec: Listener, chain: FilterChain, guards: Sequence[Json], origin: ConnectionOrigin, report: ReportDifference
) -> Admission:
    """The admission of a TCP chain."""
    match = chain.match
    port = origin.port or match.destination_port
    forwards_tls = chain.tls is None and bool(match.server_names or match.transport_protocol == "tls")
    admission = plan_admission(guards, port=port, tls=chain.tls is not None, client_sends_first=forwards_tls)
    is_passthrough = spec.direction is not Direction.GATEWAY and not match.destination_port
    if not admission.waits_for_client or forwards_tls or is_passthrough:
        return admission
    reason, hint = "has too many or too long rules to decide earlier", "merge or shorten the rules"
    if admission.calls_authorizer:
        reason, hint = "calls an authorizer or meshd only then", "exclude the port with notPorts"
    problem = f"Envoy waits for the client's first byte at port {port}, because it {reason}. A server that sends first, such as MySQL, stalls"
    for guard in _stalling_filters(chain, origin, port):
        is_call = isinstance(guard, ExternalAuthorization) or is_delegated(guard, http=False)
        if is_call is admission.calls_authorizer:
            for resource in resources_of(guard):
                report(Difference(problem, f"{hint}, or {WITHOUT_ENVOY}", resource))
    return admission


def _stalling_filters(chain: FilterChain, origin: ConnectionOrigin, port: int) -> list[FilterSpec]:
    """The policies that make Envoy wait even on their own. All of them, if only their sum is too long."""
    parts: list[FilterSpec] = []
    for spec in chain.filters:
        if isinstance(spec, Authorization):
            parts += [Authorization(deny=(policy,)) for policy in spec.deny]
            parts += [Authorization(allow=(policy,)) for policy in spec.allow or ()]
        else:
            parts.append(spec)
    stalling = []
    for part in parts:
        guards = network_filters([part], lambda _difference: None, origin=origin)
        if plan_admission(guards, port=port, tls=chain.tls is not None).waits_for_client:
            stalling.append(part)
    return stalling or parts


def _match(match: FilterChainMatch) -> Json:
    return non_empty(
        destination_port=match.destination_port,
        prefix_ranges=[cidr(each) for each in match.prefix_ranges],
        server_names=[] if "*" in match.server_names else list(match.server_names),
        transport_protocol=match.transport_protocol,
        application_protocols=list(match.application_protocols),
    )


def _listener_filters(spec: Listener, matched: Sequence[MatchedFilterChain]) -> Iterable[Json]:
    """The listener filters, which inspect a connection before its filter chain is selected."""
    if spec.proxy_senders is not None:
        raise ConfigError(
            f"Envoy accepts the PROXY protocol from all senders on port {spec.port}: start this gateway without "
            "--envoy, or remove this port from tcp-services"
        )
    if spec.proxy_protocol:
        yield extension("envoy.filters.listener.proxy_protocol", f"{FILTERS}.proxy_protocol.v3.ProxyProtocol")
    if spec.bound and is_capturing(spec):
        yield extension("envoy.filters.listener.original_dst", f"{FILTERS}.original_dst.v3.OriginalDst")
    tls = [each for each in matched if _needs_tls_inspector(each)]
    if tls or (spec.default_chain is not None and spec.default_chain.tls is not None):
        inspector = extension("envoy.filters.listener.tls_inspector", f"{FILTERS}.tls_inspector.v3.TlsInspector")
        yield inspector | _disabled_except(tls, matched)
    http = [each for each in matched if SNIFFED.intersection(each.match.application_protocols)]
    if http:
        inspector = extension("envoy.filters.listener.http_inspector", f"{FILTERS}.http_inspector.v3.HttpInspector")
        yield inspector | _disabled_except(http, matched)


def _needs_tls_inspector(matched: MatchedFilterChain) -> bool:
    match, chain = matched.match, matched.chain
    depends_on_tls = bool(match.server_names or match.application_protocols or match.transport_protocol)
    return depends_on_tls or chain.tls is not None or _uses_server_name(chain)


def _uses_server_name(chain: FilterChain) -> bool:
    """Whether a policy uses the server name of opaque connections."""
    policies = (
        policy
        for each in chain.filters
        if isinstance(each, Authorization)
        for policy in (*each.deny, *(each.allow or ()), *(watched.policy for watched in each.watched))
    )
    return any(condition.key == SNI for policy in policies for rule in policy.rules for condition in rule.conditions)


def _disabled_except(inspected: Iterable[MatchedFilterChain], matched: Iterable[MatchedFilterChain]) -> Json:
    """The setting that disables an inspector at other ports, so that servers that send first need not wait."""
    ports = {each.match.destination_port for each in inspected}
    others = {each.match.destination_port for each in matched} - ports - {0}
    if 0 in ports:
        uninspected = sorted(others)
        return {"filter_disabled": _any_of(uninspected)} if uninspected else {}
    return {"filter_disabled": {"not_match": _any_of(sorted(ports))}} if ports else {}


def _any_of(ports: list[int]) -> Json:
    return any_match([{"destination_port_range": {"start": port, "end": min(port + 1, MAX_PORT)}} for port in ports])
