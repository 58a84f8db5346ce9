"""How one proxy processes a request up to its route: listener, filter chain, TLS, virtual host, route and filters. Pure.

The module calls the proxy's own functions, in the proxy's order. For a connection, this is the order of the acceptor
(``proxy/downstream/listeners.py``). For a request, it is the order of ``proxy/downstream/http.py`` and
``proxy/compiler.py``: identity headers, path, route, filters of the chain, filters of the route, action. The
recorder shows the rules that the reference matcher (``protocol/snapshot/matching.py``) checked before it found
the same route.

Filters that decide are run. Filters that would wait (a delay, another server) are only described. Random decisions
are taken as negative, unless their probability is 100 %.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Final

import attrs

from meshd.analysis.explain.decision import (
    ConnectionSecurity,
    Decision,
    DestinationShare,
    RequestRewrite,
    RouteTaken,
    Verdict,
)
from meshd.analysis.explain.request import Call, Protocol, Tls
from meshd.caches import put_or_reset
from meshd.errors import ProtocolError
from meshd.features import load_part
from meshd.net.abc import TlsInfo
from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead, ResponseHead, is_grpc
from meshd.net.http.paths import normalizer
from meshd.policy.chain import build_connection_filters, build_filters, registrations_in_order
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.cors import ALLOW_ORIGIN, ORIGIN, CrossOrigin
from meshd.policy.https_redirect import MissingRoute
from meshd.policy.rewrites import REDIRECT_STATUSES
from meshd.protocol.snapshot.addresses import VIRTUAL_PREFIX, canonical_ip, virtual_addresses
from meshd.protocol.snapshot.chains import (
    ConnectionProperties,
    select_chain,
    select_listener,
    service_listeners_by_address,
    whole_port_owner,
)
from meshd.protocol.snapshot.filters import (
    Cors,
    ExternalAuthorization,
    Fault,
    FilterSpec,
    HeaderPolicies,
    HttpsRedirect,
    InsertedFilter,
    LocalSites,
    TokenRules,
)
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, HeaderOperations, Recorder, Step
from meshd.protocol.snapshot.matching import (
    NoRoute,
    no_virtual_host_reason,
    select_route_in,
    select_table,
    select_virtual_host,
    strip_trailing_dot,
    text,
)
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND, service_listener
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Forward, Route, RouteTable, VirtualHost, WeightedCluster
from meshd.proxy.downstream.plaintext import PlaintextClients
from meshd.proxy.http.headers import ForwardingHeaders
from meshd.proxy.http.router import CompiledVirtualHost, RouteEntry, Target, misdirected_reply
from meshd.request.exchange import (
    ConnectionInfo,
    Denial,
    Exchange,
    NamedFilter,
    Reply,
    is_async_filter,
    namespace_of,
    record_removed_headers,
)
from meshd.text import first_names

FAULT_FILTER: Final = "fault"
"""The filter that has its own line in every explanation."""


class _MaxRandom:
    """A random source that always returns its highest value."""

    def random(self) -> float:
        return 1.0 - 2**-53


FILTER_CONTEXT: Final = FilterContext(rng=_MaxRandom())
"""For filters without state."""


def first_filter_reply(specifications: Collection[FilterSpec], exchange: Exchange, record: Recorder) -> Reply | None:
    """The first response of one of the filters. They change the headers of the request as in a proxy."""
    for each in _filters_in_order(specifications, exchange, record):
        explain = getattr(each.item, "explain", None)
        if explain is None and is_async_filter(each.item):
            continue
        reply: Reply | None = explain(exchange, record) if explain is not None else each.item.request(exchange)  # type: ignore[union-attr]
        if reply is not None:
            if explain is None and each.name != FAULT_FILTER:
                reason = reply.reason or f"responds with {reply.status}"
                record(filter_step(each.name, reason))
            return reply
    return None


def _filters_in_order(
    specifications: Collection[FilterSpec], exchange: Exchange, record: Recorder
) -> Iterator[NamedFilter]:
    """The filters for the request's route. Each filter of an EnvoyFilter gets a step when the request reaches it."""
    context = FilterContext(rng=_MaxRandom())
    for _, each in registrations_in_order(specifications):
        if not isinstance(each, InsertedFilter):
            yield from build_filters((each,), context)
            continue
        key = dict(exchange.route.variants).get(each.name) if exchange.route is not None else None
        filters = next((variant.filters for variant in each.variants if variant.key == key), each.filters)
        reason = f"inserted by {each.resource}"
        if key is not None or not filters:
            reason += ", with the settings of this route" if filters else ", but not active on this route"
        record(
            Step("filter", each.patch, matched=bool(filters), because=reason, resource=each.resource, name=each.name)
        )
        yield from build_filters((attrs.evolve(each, filters=filters, variants=()),), context)


@attrs.frozen
class AcceptedConnection:
    """A connection with its filter chain."""

    listener: Listener
    chain: FilterChain
    info: ConnectionInfo


def accept_connection(
    snapshot: Snapshot, direction: Direction, call: Call, decision: Decision, record: Recorder
) -> tuple[Decision, AcceptedConnection | None]:
    """The filter chain of the call's connection; None if there is none, and the decision contains the reason."""
    listener = find_listener(snapshot, direction, call)
    destination = f"{call.address or 'any address'} port {call.port}"
    if listener is None:
        reason = f"no listener accepts connections to {destination}{_other_listeners_hint(snapshot)}"
        record(Step("listener", -1, matched=False, because=reason))
        return end_decision(decision, Verdict.NO_LISTENER, reason), None
    record(Step("listener", -1, matched=True, because=_listener_reason(snapshot, listener, call), name=listener.name))
    decision = attrs.evolve(decision, listener=listener.name)
    chain = select_chain(listener, connection_facts(call), record)
    if chain is None:
        return end_decision(
            decision, Verdict.RESET, f"no filter chain of {listener.name} matches this connection"
        ), None
    decision = attrs.evolve(decision, filter_chain=chain.name)
    problem = _tls_error(chain.tls, call) or _protocol_error(chain, call)
    if problem:
        record(Step("tls" if chain.tls is not None else "chain", -1, matched=False, because=problem, name=chain.name))
        return end_decision(decision, Verdict.RESET, problem), None
    info = _connection_info(direction, listener, chain, call)
    if chain.local_only is not None and not PlaintextClients().admits(chain.local_only, info):
        problem = chain.local_only.describe(call.port)
        if not call.client:
            problem += "; for a client on that machine, add --client 127.0.0.1"
        record(Step("chain", -1, matched=False, because=problem, name=chain.name))
        return end_decision(decision, Verdict.RESET, problem), None
    for item in build_connection_filters(chain.filters, FILTER_CONTEXT):
        explain = getattr(item, "explain", None)
        denial: Denial | None = explain(info, record) if explain is not None else item.accept(info)  # type: ignore[union-attr]
        if denial is not None:
            return end_decision(decision, Verdict.DENY, denial.reason or denial.detail), None
    if direction is Direction.INBOUND:
        decision = attrs.evolve(decision, mtls=_inbound_tls(chain, call))
    return decision, AcceptedConnection(listener, chain, info)


def end_decision(decision: Decision, verdict: Verdict, reason: str, status: int = 0) -> Decision:
    """Ends the decision."""
    return attrs.evolve(decision, verdict=verdict, reason=reason, status=status)


def find_listener(snapshot: Snapshot, direction: Direction, call: Call) -> Listener | None:
    """The listener of a proxy that gets the call."""
    if direction is Direction.INBOUND:
        return next((each for each in snapshot.listeners if each.name == VIRTUAL_INBOUND), None)
    listeners = snapshot.listeners
    if call.address:
        by_address = _service_listeners(snapshot, with_virtual=call.address.startswith(VIRTUAL_PREFIX))
        of_service = by_address.get((canonical_ip(call.address), call.port))
    else:
        name = service_listener(call.service, call.port)
        of_service = next((each for each in listeners if each.name == name), None)
    shared = select_listener(listeners, call.address, call.port)
    # Users and their tests know Istio's names, so the listener of a service appears only where it makes a difference.
    if of_service is None or (shared and _target(snapshot, shared, call) == _target(snapshot, of_service, call)):
        return shared
    return select_listener(listeners, call.address, call.port, of_service)


_ListenersByAddress = dict[tuple[str, int], Listener]
_SERVICE_LISTENERS: Final[dict[tuple[int, int, bool], tuple[object, _ListenersByAddress]]] = {}
"""Each value keeps the listeners and clusters alive, whose IDs are the key."""
_MAX_INDEXED_SNAPSHOTS: Final = 4
"""A comparison sends each call through a sidecar and a gateway, before and after a change."""


def _service_listeners(snapshot: Snapshot, *, with_virtual: bool) -> _ListenersByAddress:
    parts = (snapshot.listeners, snapshot.clusters)
    key = (id(snapshot.listeners), id(snapshot.clusters), with_virtual)
    if (cached := _SERVICE_LISTENERS.get(key)) is None:
        virtual = virtual_addresses(snapshot.clusters) if with_virtual else {}
        by_address = service_listeners_by_address(snapshot.listeners, virtual)
        cached = put_or_reset(_SERVICE_LISTENERS, key, (parts, by_address), _MAX_INDEXED_SNAPSHOTS)
    return cached[1]


def _target(snapshot: Snapshot, listener: Listener, call: Call) -> TcpProxy | str | None:
    """The destination of a connection, or the name of a request's virtual host."""
    chain = select_chain(listener, connection_facts(call))
    if chain is None or chain.http is None:
        return chain.tcp if chain else None
    if chain.http.virtual_host:
        return chain.http.virtual_host
    table = next((each for each in snapshot.route_tables if each.name == chain.http.route_table), None)
    host = select_virtual_host(table, call.authority.encode(errors="surrogateescape")) if table else None
    return host.name if host else None


def connection_facts(call: Call) -> ConnectionProperties:
    """The properties that the first bytes of the call's connection would show."""
    return ConnectionProperties(
        destination_port=call.port,
        server_name=call.sni.lower() if call.tls is not Tls.PLAINTEXT else "",
        transport_protocol="raw_buffer" if call.tls is Tls.PLAINTEXT else "tls",
        application_protocols=call.application_protocols,
        destination_ip=call.address,
    )


def _other_listeners_hint(snapshot: Snapshot) -> str:
    ports = sorted({each.port for each in snapshot.listeners})
    if not ports:
        return ": this proxy has no listeners"
    return f"; there are listeners for port {first_names(map(str, ports), 10)}"


def _listener_reason(snapshot: Snapshot, listener: Listener, call: Call) -> str:
    if listener.direction is Direction.INBOUND:
        return f"all incoming connections, here for port {call.port}"
    if listener.port != call.port:
        return (
            f"there is no listener for {call.address or 'any address'} port {call.port}, so the default one "
            "accepts the connection"
        )
    reason = f"connections to {listener.service or listener.host or 'any address'} port {listener.port}"
    shared = select_listener(snapshot.listeners, "", call.port) if listener.service and not call.address else None
    if shared is not None and (owner := whole_port_owner(shared)) not in {"", listener.service}:
        reason += f"; but captured connections go to {owner} unless the sidecar has resolved the name (--dns)"
    return reason


def _tls_error(tls: DownstreamTls | None, call: Call) -> str:
    """Why a TLS handshake fails; "" if it succeeds or there is none."""
    if tls is None:
        return ""
    is_mesh = tls.of_the_mesh
    if call.tls is Tls.PLAINTEXT:
        return f"this filter chain requires {'mesh mTLS' if is_mesh else 'TLS'}, but the client uses plaintext"
    if tls.require_client_certificate and call.tls is not Tls.MTLS:
        qualifier = " of the mesh" if is_mesh else ""
        return f"this filter chain requires a client certificate{qualifier} (mTLS), but the client sends none"
    if not is_mesh and not tls.validation and call.tls is Tls.MTLS:
        return "the client requires mTLS, but this filter chain uses its own certificate and requests none from clients"
    return ""


def _protocol_error(chain: FilterChain, call: Call) -> str:
    """Why the filter chain cannot parse the client's data."""
    if chain.http is None:
        return ""
    if chain.tls is None and call.tls is not Tls.PLAINTEXT:
        return "protocol error: this filter chain expects plaintext HTTP, but the client sends TLS"
    if call.protocol is Protocol.TCP:
        return "protocol error: this filter chain expects HTTP, but the client sends another protocol"
    return ""


def _connection_info(direction: Direction, listener: Listener, chain: FilterChain, call: Call) -> ConnectionInfo:
    terminated = chain.tls is not None
    proven = terminated and call.tls is Tls.MTLS
    principal = call.peer.removeprefix("spiffe://") if proven else ""
    return ConnectionInfo(
        direction=direction,
        peer=Address(call.client, 0),
        local=Address(call.address, call.port),
        destination_port=call.port,
        principal=principal,
        namespace=namespace_of(principal),
        server_name=call.sni.lower() if call.tls is not Tls.PLAINTEXT else "",
        tls=terminated,
        mtls=proven,
        listener=listener.name,
        chain=chain.name,
    )


def _inbound_tls(chain: FilterChain, call: Call) -> ConnectionSecurity:
    if chain.tls is None:
        if call.tls is Tls.PLAINTEXT:
            return ConnectionSecurity("disable", "the client uses plaintext, and this port accepts it")
        return ConnectionSecurity("disable", "the proxy forwards the TLS of the application unchanged")
    if call.tls is Tls.MTLS:
        return ConnectionSecurity("mutual", f"the client proved its identity {call.peer}" if call.peer else "mesh mTLS")
    return ConnectionSecurity("simple", "the proxy terminates TLS")


NEW_REQUEST_ID = b"(a new one)"


RouteSelector = Callable[[VirtualHost, RequestHead, Recorder], RouteEntry | Reply]
"""Selects the route of a request, and records the reasons."""


def decide_http_request(
    snapshot: Snapshot,
    call: Call,
    accepted: AcceptedConnection,
    decision: Decision,
    record: Recorder,
    *,
    select: RouteSelector,
) -> tuple[Decision, Exchange]:
    """Decides a request on an HTTP filter chain.

    ``decision.cluster`` is set if the proxy forwards the request.
    """
    manager = accepted.chain.http
    assert manager is not None
    exchange = _create_exchange(call, accepted.info, manager)
    head = exchange.request
    try:
        head.target = normalizer(manager.path_normalization)(head.target)
    except ProtocolError as error:
        record(Step("path", -1, matched=False, because=str(error)))
        return end_decision(decision, Verdict.DENY, str(error), error.status), exchange
    # Routes may depend on claims of a token, and on the path that a policy normalized. So these steps come first, also
    # in the output.
    early = tuple(filter(_precedes_routing, manager.filters))
    late = tuple(each for each in manager.filters if isinstance(each, InsertedFilter) and each.before == "router")
    reply = _early_reply(snapshot, manager, exchange, decision, record, select=select)
    if reply is not None:
        return _with_reply(decision, _verdict_of(reply), reply), exchange
    entry: RouteEntry | Reply
    misdirected = misdirected_reply(accepted.listener, accepted.chain, head.authority)
    if misdirected is not None:
        record(Step("connection", -1, matched=False, because=misdirected.reason))
        entry = misdirected
    else:
        entry, decision = _find_route(snapshot, manager, head, decision, record, select=select)
    if isinstance(entry, RouteEntry):
        exchange.virtual_host = entry.virtual_host
    _set_route(exchange, entry)
    # Filters come before the missing route: a denied client must not learn which routes exist.
    excluded = (*early, *(late if isinstance(entry, RouteEntry) else ()))
    reply = first_filter_reply([each for each in manager.filters if each not in excluded], exchange, record)
    if reply is not None:
        return _with_reply(decision, _verdict_of(reply), reply), exchange
    if isinstance(entry, Reply):
        verdict = Verdict.REDIRECT if entry.status in REDIRECT_STATUSES else Verdict.NO_ROUTE
        return _with_reply(decision, verdict, entry), exchange
    return _apply_route(entry, late, exchange, decision, record), exchange


def _early_reply(
    snapshot: Snapshot,
    manager: HttpManager,
    exchange: Exchange,
    decision: Decision,
    record: Recorder,
    *,
    select: RouteSelector,
) -> Reply | None:
    """Run the filters that precede the final selection of the route."""
    if manager.records_headers and manager.filters:
        first, _ = _find_route(snapshot, manager, exchange.request, decision, lambda _step: None, select=select)
        _set_route(exchange, first)
        load_part("nginx", "client_finder")().request(exchange)
    early = list(filter(_precedes_routing, manager.filters))
    reply = None
    first_group = [each for each in early if isinstance(each, LocalSites | HeaderPolicies)]
    for group in (first_group, [each for each in early if each not in first_group]):
        if group and reply is None:
            # Filters read the settings and the rewrite of the route.
            first, _ = _find_route(snapshot, manager, exchange.request, decision, lambda _step: None, select=select)
            _set_route(exchange, first)
            reply = first_filter_reply(group, exchange, record)
    if reply is None:
        exchange.route = None
    return reply


def _set_route(exchange: Exchange, found: RouteEntry | Reply) -> None:
    if isinstance(found, RouteEntry):
        exchange.route = found.route
    else:
        exchange.route = None
        exchange.set_state(MissingRoute(found))


def _precedes_routing(specification: FilterSpec) -> bool:
    if isinstance(specification, InsertedFilter):
        return specification.before in ("external-authorization", "tokens", "authorization")
    return isinstance(specification, LocalSites | HeaderPolicies | HttpsRedirect | TokenRules | ExternalAuthorization)


def _create_exchange(call: Call, info: ConnectionInfo, manager: HttpManager) -> Exchange:
    """The exchange as the downstream side creates it: the request headers, with the identity headers."""
    headers = Headers.of((name.encode(), value.encode()) for name, value in call.headers)
    upgrade = headers.get(b"upgrade") or b""
    headers.remove(b"upgrade")
    head = RequestHead(
        call.method.encode(),
        call.target.encode(),
        strip_trailing_dot(call.authority.encode()),
        headers,
        scheme=b"https" if info.tls else b"http",
        version="HTTP/2" if call.protocol is Protocol.HTTP2 else "HTTP/1.1",
        upgrade=upgrade,
    )
    exchange = Exchange(info, head, 0.0)
    exchange.downstream_peer = call.caller
    exchange.grpc = call.method == "POST" and is_grpc(headers.get(b"content-type"))
    tls = None
    if info.tls:
        peer = call.peer if call.tls is Tls.MTLS else ""
        tls = TlsInfo("TLSv1.3", "", ",".join(call.alpn[:1]), call.sni, peer)
    received = headers.copy()
    is_from_mesh = info.mtls and info.direction is Direction.INBOUND
    ForwardingHeaders(manager, info.peer, tls, request_id=lambda: NEW_REQUEST_ID, is_from_mesh=is_from_mesh).apply(
        exchange
    )
    if manager.records_headers:
        record_removed_headers(exchange, received)
    return exchange


def _find_route(
    snapshot: Snapshot,
    manager: HttpManager,
    head: RequestHead,
    decision: Decision,
    record: Recorder,
    *,
    select: RouteSelector,
) -> tuple[RouteEntry | Reply, Decision]:
    """The route from the router, with the reasons from the reference matcher."""
    tables = {table.name: table for table in snapshot.route_tables}
    table = select_table(tables, manager, head.authority)
    decision = attrs.evolve(
        decision, route_config=manager.route_table or (table.name if isinstance(table, RouteTable) else "")
    )
    if isinstance(table, NoRoute):
        record(Step("route_config", -1, matched=False, because=table.reason))
        return Reply(404, reason=table.reason, flags=()), decision
    pinned = next((each for each in table.virtual_hosts if manager.virtual_host == each.name), None)
    host = pinned or select_virtual_host(table, head.authority, record)
    if host is None:
        return Reply(404, reason=no_virtual_host_reason(table, head.authority)), decision
    decision = attrs.evolve(decision, virtual_host=host.name)
    if host.require_tls and head.scheme != b"https":
        record(Step("virtual_host", -1, matched=True, because="plaintext is redirected to https", name=host.name))
        return select(host, head, lambda _step: None), decision
    entry = select(host, head, record)
    if isinstance(entry, RouteEntry):
        origin = entry.route.origin
        route = RouteTaken(entry.route.name, origin.resource, origin.rule, origin.match)
        decision = attrs.evolve(decision, route=route)
    return entry, decision


def select_with_all_reasons(host: VirtualHost, head: RequestHead, record: Recorder) -> RouteEntry | Reply:
    """The ``RouteSelector`` that records each checked route."""
    entry = CompiledVirtualHost(host).select(head)
    _record_routes(host, head, record)
    return entry


class BriefSelector:
    """The ``RouteSelector`` for many requests. It compiles each host once, and records one route of each resource."""

    def __init__(self) -> None:
        # A compiled host keeps the host alive, whose ID is the key.
        self._hosts: dict[int, tuple[CompiledVirtualHost, list[int], dict[int, int]]] = {}

    def __call__(self, host: VirtualHost, head: RequestHead, record: Recorder) -> RouteEntry | Reply:
        if id(host) not in self._hosts:
            indexed = list(enumerate(host.routes))
            starts = {route.origin.resource: index for index, route in reversed(indexed)}
            indexes = {id(route): index for index, route in indexed}
            self._hosts[id(host)] = CompiledVirtualHost(host), list(starts.values()), indexes
        compiled, first_indexes, indexes = self._hosts[id(host)]
        entry = compiled.select(head)
        taken = [indexes[id(entry.route)]] if isinstance(entry, RouteEntry) else []
        routes = tuple(host.routes[index] for index in sorted({*first_indexes, *taken}))
        _record_routes(attrs.evolve(host, routes=routes), head, record)
        return entry


def _record_routes(host: VirtualHost, head: RequestHead, record: Recorder) -> None:
    """The checked routes, each with the index of its rule in its resource."""

    def record_with_origin(step: Step) -> None:
        origin = host.routes[step.rule].origin
        located = attrs.evolve(step, rule=origin.rule, match=origin.match) if origin.resource else step
        record(located)

    select_route_in(host, head, record_with_origin)


def _with_reply(decision: Decision, verdict: Verdict, reply: Reply) -> Decision:
    location = next((value for name, value in reply.headers if name == b"location"), b"")
    return attrs.evolve(
        decision,
        verdict=verdict,
        status=reply.status,
        reason=reply.reason,
        flags=tuple(str(flag) for flag in reply.flags),
        location=text(location),
        body=text(reply.body),
    )


def _verdict_of(reply: Reply) -> Verdict:
    """The type of a filter's response.

    It is a refusal, or a response that the configuration intends (CORS, an injected fault).
    """
    if any(name == b"location" for name, _ in reply.headers):
        return Verdict.REDIRECT
    intended = reply.status < 400 or reply.detail == "fault_filter_abort"
    return Verdict.DIRECT_RESPONSE if intended else Verdict.DENY


def _apply_route(
    entry: RouteEntry, late: tuple[FilterSpec, ...], exchange: Exchange, decision: Decision, record: Recorder
) -> Decision:
    """``late``: the filters of the chain that follow those of the route."""
    route = entry.route
    fault = next((each for each in route.filters if isinstance(each, Fault)), None)
    decision = attrs.evolve(decision, fault=fault, response_headers=route.response_headers)
    reply = first_filter_reply((*route.filters, *late), exchange, record)
    cors_headers = _cors_headers(route, exchange, reply, record)
    if reply is not None:
        replied = _with_reply(decision, _verdict_of(reply), reply)
        return attrs.evolve(replied, response_headers=_merge_operations(cors_headers, replied.response_headers))
    if isinstance(route.action, DirectResponse) and route.action.reason:
        return _with_reply(decision, Verdict.DENY, entry.reply(exchange))
    if entry.forward is None:
        # The steps show the rule that responds.
        reply = attrs.evolve(entry.reply(exchange), reason="")
        redirect = any(name == b"location" for name, _ in reply.headers)
        return _with_reply(decision, Verdict.REDIRECT if redirect else Verdict.DIRECT_RESPONSE, reply)
    decision = _apply_forward(entry, entry.forward, exchange, decision)
    return attrs.evolve(decision, response_headers=_merge_operations(cors_headers, decision.response_headers))


def _cors_headers(route: Route, exchange: Exchange, reply: Reply | None, record: Recorder) -> HeaderOperations:
    """The CORS headers of the response, if the request has an origin and the policy allows it."""
    policy = next((each for each in route.filters if isinstance(each, Cors)), None)
    origin = exchange.request.headers.get(ORIGIN)
    if policy is None or not origin:
        return HeaderOperations()
    response = ResponseHead(200, Headers.of(reply.headers if reply is not None else ()))
    CrossOrigin(policy).response(exchange, response)
    if reply is None and ALLOW_ORIGIN not in response.headers:
        reason = f"origin {text(origin)!r} is not allowed, so the browser blocks the response"
        record(Step("filter", -1, matched=False, because=reason, name="cors"))
    return HeaderOperations(set=tuple((text(name), text(value)) for name, value in response.headers.items()))


def _full_text(value: bytes) -> str:
    """The complete text for the next hop; ``text`` would shorten long values."""
    return value.decode("utf-8", "backslashreplace")


def _apply_forward(entry: RouteEntry, forward: Forward, exchange: Exchange, decision: Decision) -> Decision:
    target, weighted = main_destination(entry, forward)
    head = exchange.request
    path, authority = head.target, head.authority
    target.edit_request(exchange, head)
    total = sum(each.weight for each in forward.clusters)
    shares = (DestinationShare(each.cluster, 100.0 * each.weight / total) for each in forward.clusters)
    return attrs.evolve(
        decision,
        cluster=target.cluster,
        shares=tuple(shares) if len(forward.clusters) > 1 else (DestinationShare(target.cluster, 100.0),),
        mirrors=tuple(DestinationShare(each.cluster, each.percent.per_million / 10_000) for each in forward.mirrors),
        session=forward.session,
        missing_status=forward.missing_cluster_status,
        missing=forward.missing,
        timeout=forward.timeout,
        retry=forward.retry,
        rewritten=RequestRewrite(
            path=_full_text(head.target) if head.target != path else "",
            host=_full_text(head.authority) if head.authority != authority else "",
        ),
        headers=tuple((_full_text(name), _full_text(value)) for name, value in _header_fields(head)),
        response_headers=_merge_operations(weighted.response_headers, entry.route.response_headers),
    )


def _header_fields(head: RequestHead) -> Iterator[tuple[bytes, bytes]]:
    """The headers in their written form."""
    yield from head.headers.items()
    if head.upgrade:
        yield b"upgrade", head.upgrade


def main_destination(entry: RouteEntry, forward: Forward) -> tuple[Target, WeightedCluster]:
    """The destination with the largest share of requests; the first of several with the same share."""
    largest = max(range(len(forward.clusters)), key=lambda index: (forward.clusters[index].weight, -index))
    return entry.targets[largest], forward.clusters[largest]


def _merge_operations(first: HeaderOperations, second: HeaderOperations) -> HeaderOperations:
    """The operations of ``first``, followed by those of ``second``."""
    fields = zip(attrs.astuple(first, recurse=False), attrs.astuple(second, recurse=False), strict=True)
    return HeaderOperations(*((*values, *other) for values, other in fields))
