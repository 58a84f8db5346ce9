"""How one proxy processes a request up to its route: listener, filter chain, TLS, virtual host, route and filters. Pure.

The module calls the proxy's own functions. For a connection, their order is that of the acceptor
(``proxy/downstream/listeners.py``). A request follows the proxy's plan (``walk.py``). The steps show the rules that the
reference matcher (``protocol/snapshot/matching.py``) checked before it found the same route.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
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
from meshd.analysis.explain.request import Call, Protocol, Tls, split_authority
from meshd.analysis.explain.walk import Walk, build_dry_filters, new_context
from meshd.caches import put_or_reset
from meshd.errors import ProtocolError
from meshd.net.abc import TlsInfo
from meshd.net.address import Address
from meshd.net.http.h1.parser import parse_ordinary_request, parse_request_with_h11
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.paths import normalizer
from meshd.policy.chain import build_connection_filters
from meshd.policy.cors import ALLOW_ORIGIN, ORIGIN, CrossOrigin
from meshd.policy.plan import plan_chain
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
    Fault,
)
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, HeaderOperations, Recorder, Step
from meshd.protocol.snapshot.matching import (
    NoRoute,
    no_virtual_host_reason,
    select_route_in,
    select_table,
    select_virtual_host,
    text,
)
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND, service_listener
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteTable, VirtualHost
from meshd.proxy.downstream.detection import UPGRADE_REFUSED, allows_tunnel, select_tcp_chain
from meshd.proxy.downstream.plaintext import PlaintextClients
from meshd.proxy.http.headers import ForwardingHeaders
from meshd.proxy.http.router import CompiledVirtualHost, RouteEntry, Target, misdirected_reply
from meshd.request.exchange import (
    ConnectionInfo,
    Denial,
    Exchange,
    ListenerFacts,
    Reply,
    namespace_of,
)
from meshd.text import first_names


@attrs.frozen
class AcceptedConnection:
    """A connection with its filter chain."""

    listener: Listener
    chain: FilterChain
    info: ConnectionInfo

    @property
    def http(self) -> HttpManager:
        """Only for an HTTP filter chain."""
        assert self.chain.http is not None
        return self.chain.http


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
    for item in build_connection_filters(chain.filters, new_context()):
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
        chain=chain.kind,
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


@attrs.define
class _Router:
    """Selects routes for a walk, and keeps the reasons for the last one."""

    snapshot: Snapshot
    accepted: AcceptedConnection
    select: RouteSelector
    decision: Decision
    steps: list[Step] = attrs.field(factory=list)

    def __call__(self, head: RequestHead) -> RouteEntry | Reply:
        self.steps = []
        self.decision = attrs.evolve(self.decision, route_config="", virtual_host="", route=None)
        misdirected = misdirected_reply(self.accepted.listener, self.accepted.chain, head.authority)
        if misdirected is not None:
            self.steps.append(Step("connection", -1, matched=False, because=misdirected.reason))
            return misdirected
        entry, self.decision = _find_route(
            self.snapshot, self.accepted.http, head, self.decision, self.steps.append, select=self.select
        )
        return entry


def decide_http_request(
    snapshot: Snapshot,
    call: Call,
    accepted: AcceptedConnection,
    decision: Decision,
    *,
    select: RouteSelector,
    is_empty: Callable[[str], bool],
) -> Iterator[tuple[Decision, RequestHead]]:
    """The decisions about a request on an HTTP filter chain, each with the request as the proxy leaves it.

    ``cluster`` is set if the proxy forwards the request. ``is_empty``: whether a cluster has no endpoints.
    """
    router = _Router(snapshot, accepted, select, decision)
    exchange = Exchange(accepted.info, RequestHead(b"", b"", b""), 0.0)
    refusal = _receive_request(exchange, call, router)
    head = exchange.request
    if refusal is not None:
        step, response = refusal
        yield (
            _with_reply(attrs.evolve(decision, is_grpc=exchange.grpc).with_steps([step]), Verdict.DENY, response),
            head,
        )
        return
    walk = Walk(exchange, router)
    reply = walk.follow(plan_chain(accepted.http, build_dry_filters))

    def after(steps: list[Step], percent: float) -> Decision:
        # Routes may depend on claims of a token, and on the path that a policy normalized. So the output has these
        # steps first.
        position = walk.route_position
        if position is None:
            return attrs.evolve(decision, percent=percent, is_grpc=exchange.grpc).with_steps(steps)
        routed = attrs.evolve(router.decision, percent=percent, is_grpc=exchange.grpc)
        return routed.with_steps((*steps[:position], *router.steps, *steps[position:]))

    for each in _finish_walk(walk, reply, after(walk.steps, walk.percent), is_empty):
        yield _with_rewrite(each, call, exchange.request), exchange.request
    for abort in walk.aborts:
        yield next(_finish_walk(walk, abort.reply, after(abort.steps, abort.percent), is_empty)), head


def _with_rewrite(decision: Decision, call: Call, sent: RequestHead) -> Decision:
    """Adds all changes of the URL of a forwarded request, also those of the normalization and of filters."""
    if not decision.cluster:
        return decision
    path, host = _full_text(sent.target), _full_text(sent.authority)
    rewritten = RequestRewrite(path if path != call.target else "", host if host != call.authority else "")
    return attrs.evolve(decision, rewritten=rewritten)


def _receive_request(exchange: Exchange, call: Call, router: _Router) -> tuple[Step, Reply] | None:
    """Give the exchange its request, as the filters get it. Returns the refusal, if they do not get it."""
    accepted, info = router.accepted, exchange.connection

    def needs_http() -> bool:
        authority = exchange.request.authority
        clusters = {cluster.name: cluster for cluster in router.snapshot.clusters}
        return select_tcp_chain(accepted.listener, info, authority, lambda _chain: router, clusters.get) is None

    try:
        head = exchange.request = _parse_head(call, accepted)
    except ProtocolError as error:
        return _refusal_at("request", error)
    exchange.downstream_peer = call.caller
    called_port = next(iter(accepted.listener.server_ports), info.destination_port)
    exchange.set_state(ListenerFacts(called_port, has_policies=bool(accepted.http.filters)))
    *_, path_error = _forwarding_headers(call, accepted).prepare(exchange, normalizer(accepted.http.path_normalization))
    if path_error is not None and needs_http():
        return _refusal_at("path", path_error)
    is_tunnel = head.upgrade or (head.method == b"CONNECT" and not accepted.http.route_by_port)
    if is_tunnel and not allows_tunnel(head, accepted.http, router(head), info, needs_http):
        return Step("request", -1, matched=False, because=UPGRADE_REFUSED.reason), UPGRADE_REFUSED
    return None


def _refusal_at(place: str, error: ProtocolError) -> tuple[Step, Reply]:
    return Step(place, -1, matched=False, because=str(error)), Reply(error.status, reason=str(error))


def _parse_head(call: Call, accepted: AcceptedConnection) -> RequestHead:
    """The proxy's parser removes the headers that concern only the connection.

    Raises:
        ProtocolError: A proxy refuses this head.
    """
    target = call.target
    if call.method == "CONNECT":
        target = str(Address(call.host, split_authority(call.authority)[1] or call.port))
    lines = [f"{call.method} {target} HTTP/1.1", f"host: {call.authority}", *map(": ".join, call.headers), "", ""]
    raw = "\r\n".join(lines).encode()
    secure = accepted.info.tls
    underscores = accepted.http.limits is None or accepted.http.limits.underscores is not False
    ordinary = parse_ordinary_request(raw, secure=secure) if underscores else None
    head, _ = ordinary or parse_request_with_h11(raw, secure=secure, underscores=underscores, any_upgrade=True)
    head.raw = raw
    if call.protocol is Protocol.HTTP2:
        head.version = "HTTP/2"
        # The parser of HTTP/1.1 drops an upgrade to HTTP/2. That of HTTP/2 leaves it to the proxy to refuse it.
        head.upgrade = head.upgrade or dict(call.headers).get("upgrade", "").encode()
    return head


def _forwarding_headers(call: Call, accepted: AcceptedConnection) -> ForwardingHeaders:
    info = accepted.info
    peer = call.peer if call.tls is Tls.MTLS else ""
    is_inbound = info.direction is Direction.INBOUND
    return ForwardingHeaders(
        accepted.http,
        info.peer,
        TlsInfo("TLSv1.3", "", ",".join(call.alpn[:1]), call.sni, peer) if info.tls else None,
        request_id=lambda: NEW_REQUEST_ID,
        identifies_caller=is_inbound and accepted.chain.identifies_callers,
        is_from_mesh=is_inbound and info.mtls,
    )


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
        grpc_status=reply.grpc_status,
        reason=reply.reason,
        flags=tuple(str(flag) for flag in reply.flags),
        location=location.decode("utf-8", "backslashreplace"),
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


def _finish_walk(
    walk: Walk, reply: Reply | None, decision: Decision, is_empty: Callable[[str], bool]
) -> Iterator[Decision]:
    """The results of the route's action, or the ``reply`` of a filter."""
    entry, exchange = walk.entry, walk.exchange
    # Filters come before the missing route: a denied client must not learn which routes exist.
    if reply is not None and (isinstance(entry, Reply) or not walk.has_entered_route):
        yield _with_reply(decision, _verdict_of(reply), reply)
        return
    if isinstance(entry, Reply):
        yield _with_reply(decision, Verdict.REDIRECT if entry.status in REDIRECT_STATUSES else Verdict.NO_ROUTE, entry)
        return
    route = entry.route
    steps: list[Step] = []
    cors_headers = _cors_headers(route, exchange, reply, steps.append)
    fault = next((each for each in route.filters if isinstance(each, Fault)), None)
    decision = attrs.evolve(decision, fault=fault, response_headers=route.response_headers).with_steps(steps)
    if reply is None and entry.forward is None:
        yield _with_direct_reply(decision, route, entry.reply(exchange))
        return
    if reply is None:
        decisions = _forward(entry, exchange, decision, is_empty)
    else:
        decisions = iter([_with_reply(decision, _verdict_of(reply), reply)])
    for each in decisions:
        yield attrs.evolve(each, response_headers=_merge_operations(cors_headers, each.response_headers))


def _with_direct_reply(decision: Decision, route: Route, reply: Reply) -> Decision:
    if isinstance(route.action, DirectResponse) and route.action.reason:
        return _with_reply(decision, Verdict.DENY, reply)
    is_redirect = any(name == b"location" for name, _ in reply.headers)
    # The steps show the rule that responds.
    reply = attrs.evolve(reply, reason="")
    return _with_reply(decision, Verdict.REDIRECT if is_redirect else Verdict.DIRECT_RESPONSE, reply)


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


def split_decision(decision: Decision, clusters: Sequence[tuple[str, int]]) -> Iterator[tuple[int, Decision]]:
    """A decision for each weighted cluster that gets calls, with its index. The largest share is the first."""
    # A single destination is used whatever its weight is.
    weights = [weight for _, weight in clusters] if len(clusters) > 1 else [1]
    total = sum(weights) or 1
    shares = tuple(DestinationShare(clusters[index][0], 100.0 * weight / total) for index, weight in enumerate(weights))
    ordered = sorted(enumerate(shares), key=lambda pair: -pair[1].percent)
    for index, share in ordered[: max(1, len(weights) - weights.count(0))]:
        percent = decision.percent * (share.percent or 100) / 100
        yield index, attrs.evolve(decision, cluster=share.cluster, shares=shares, percent=percent)


def _forward(
    entry: RouteEntry, exchange: Exchange, decision: Decision, is_empty: Callable[[str], bool]
) -> Iterator[Decision]:
    """A decision for each destination. ``exchange.request`` is the request for the last one."""
    forward, targets, received = entry.forward, entry.targets, exchange.request
    assert forward is not None
    clusters = forward.clusters
    if forward.fallback is not None and is_empty(clusters[-1].cluster):
        clusters, targets = (forward.fallback,), (Target(entry.route, forward, forward.fallback),)
    for index, share in split_decision(decision, [(each.cluster, each.weight) for each in clusters]):
        head = exchange.request = received.copy()
        if hasattr(received, "claims"):
            head.claims = received.claims
        targets[index].edit_request(exchange, head)
        yield attrs.evolve(
            share,
            mirrors=tuple(
                DestinationShare(each.cluster, each.percent.per_million / 10_000) for each in forward.mirrors
            ),
            session=forward.session,
            missing_status=forward.missing_cluster_status,
            missing=forward.missing,
            timeout=forward.timeout,
            retry=forward.retry,
            headers=tuple((_full_text(name), _full_text(value)) for name, value in _header_fields(head)),
            response_headers=_merge_operations(clusters[index].response_headers, entry.route.response_headers),
        )


def _header_fields(head: RequestHead) -> Iterator[tuple[bytes, bytes]]:
    """The headers in their written form."""
    yield from head.headers.items()
    if head.has_length and head.length is not None:
        yield b"content-length", b"%d" % head.length
    if head.upgrade:
        yield b"connection", b"upgrade"
        yield b"upgrade", head.upgrade


def _merge_operations(first: HeaderOperations, second: HeaderOperations) -> HeaderOperations:
    """The operations of ``first``, followed by those of ``second``."""
    fields = zip(attrs.astuple(first, recurse=False), attrs.astuple(second, recurse=False), strict=True)
    return HeaderOperations(*((*values, *other) for values, other in fields))
