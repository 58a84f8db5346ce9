"""The way of a request from proxy to proxy, with the decision of each proxy. Pure.

``explain`` is the entry point of `meshd explain`.

The code that serves real traffic makes all decisions, from the compiled snapshot. ``config.py``
adds the file and line of each step afterwards.

A client's sidecar sends a request to a service. Behind the service are workloads, each with its own sidecar, or a
gateway, which forwards the request again. Each proxy gets the request as the previous one changed it.

The way splits at each weight, at an injected abort, and at workloads that differ. Each way is one ``Outcome``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Any, Final

import attrs

from meshd.analysis.explain.causes import accepts_mtls, plaintext_reason, with_responsible_resources
from meshd.analysis.explain.certs import assumed_certificate, with_unusable_certificates
from meshd.analysis.explain.config import (
    MeshConfiguration,
    account_of,
    address_of,
    find_cluster,
    named_ports,
    no_sidecar_reason,
)
from meshd.analysis.explain.decision import (
    SERVED_VERDICTS,
    ConnectionSecurity,
    Decision,
    RouteTaken,
    Server,
    Verdict,
)
from meshd.analysis.explain.endpoints import (
    endpoint_names,
    endpoint_weights,
    explain_blocked_host,
    refuse_denied_host,
    select_endpoints,
    send_to_application,
    send_to_named_host,
    with_excluded_localities,
    with_missing_mirrors,
    with_secret_headers,
)
from meshd.analysis.explain.first_hop import (
    DecidingProxy,
    find_proxies,
    gateway_behind_service,
    infer_call_addresses,
    is_gateway,
    map_gateway_service_port,
    map_listen_port,
)
from meshd.analysis.explain.hosts import plain_http_host, resolve_call_address, unknown_host
from meshd.analysis.explain.live_state import (
    reject_banned_client,
    unlisted_ejections_text,
    with_ejections,
    with_rollout,
)
from meshd.analysis.explain.names import printed_name
from meshd.analysis.explain.request import MESH_OFFERS, WEB_ALPN, Call, ExplainRequest, Protocol, Tls
from meshd.analysis.explain.routing import (
    AcceptedConnection,
    RouteSelector,
    accept_connection,
    decide_http_request,
    select_with_all_reasons,
    split_decision,
)
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.localities import NODE
from meshd.config.model.discovery.services import Port, Service, Source
from meshd.config.model.discovery.workloads import TLS_MODE, Backend
from meshd.config.model.proxy import ProxyAttributes, peer_of
from meshd.config.model.resource import NamedResource, selector_labels
from meshd.errors import ResponseFlag
from meshd.grouping import grouped
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Cluster, Peer, TlsMode
from meshd.protocol.snapshot.listener import TcpProxy
from meshd.protocol.snapshot.matches import Direction, Step
from meshd.protocol.snapshot.matching import host_of, text
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.http.replies import grpc_status_of
from meshd.unknown import Unknown


def decide_all(
    snapshot: Snapshot,
    mode: Direction,
    call: Call,
    endpoints_known: Callable[[Cluster], bool] = lambda _cluster: True,
    select: RouteSelector = select_with_all_reasons,
) -> tuple[Decision, ...]:
    """The decisions of a proxy about a call, each with its share. The largest forwarded share is the first.

    Args:
        snapshot: The snapshot of the proxy.
        mode: The direction from which the call reaches the proxy.
        call: The call.
        endpoints_known: Whether a cluster with an empty list has no endpoints. If False, its endpoints are unknown.
        select: Selects the route.
    """
    steps: list[Step] = []
    decision, accepted = accept_connection(snapshot, mode, call, Decision(), steps.append)
    decision = decision.with_steps(steps)
    if accepted is None:
        return (decision,)
    if accepted.chain.tcp is not None:
        decisions = _decide_tcp(accepted.chain.tcp, decision)
    else:
        decisions = _decide_http(snapshot, call, accepted, decision, select=select, endpoints_known=endpoints_known)
    return tuple(_with_endpoints(snapshot, call, accepted, each, endpoints_known) for each in decisions)


def _decide_http(
    snapshot: Snapshot,
    call: Call,
    accepted: AcceptedConnection,
    decision: Decision,
    *,
    select: RouteSelector,
    endpoints_known: Callable[[Cluster], bool],
) -> Iterator[Decision]:
    def is_empty(name: str) -> bool:
        cluster = find_cluster(snapshot, name)
        has_endpoints = any(group.endpoints for group in snapshot.endpoints if group.cluster == name)
        return cluster is None or (not has_endpoints and endpoints_known(cluster))

    for routed, head in decide_http_request(snapshot, call, accepted, decision, select=select, is_empty=is_empty):
        steps: list[Step] = []
        sent = send_to_application(snapshot, head, routed, steps.append) if accepted.http.route_by_port else routed
        sent = with_secret_headers(snapshot, head, sent, steps.append)
        yield explain_blocked_host(snapshot, head, sent).with_steps(steps)


def _decide_tcp(proxy: TcpProxy, decision: Decision) -> Iterator[Decision]:
    decision = attrs.evolve(decision, missing=proxy.missing)
    origin = proxy.origin
    if origin.resource:
        reason = "forwards this connection"
        step = Step(
            origin.section, origin.rule, matched=True, because=reason, resource=origin.resource, match=origin.match
        )
        route = RouteTaken("", origin.resource, origin.rule, origin.match, origin.section)
        decision = attrs.evolve(decision, route=route).with_steps([step])
    return (share for _, share in split_decision(decision, proxy.clusters))


def _with_endpoints(
    snapshot: Snapshot,
    call: Call,
    accepted: AcceptedConnection,
    decision: Decision,
    endpoints_known: Callable[[Cluster], bool],
) -> Decision:
    steps: list[Step] = []
    info = attrs.evolve(accepted.info, server_name=accepted.info.server_name or call.host)
    if decision.cluster and decision.verdict is Verdict.ALLOW:
        decision = refuse_denied_host(snapshot, info, decision, steps.append)
    if decision.cluster and decision.verdict is Verdict.ALLOW:
        decision = select_endpoints(snapshot, info, decision, steps.append, endpoints_known)
        decision = send_to_named_host(snapshot, info.direction, call, decision, steps.append)
        decision = with_missing_mirrors(snapshot, decision)
    forwards_tls = accepted.chain.tcp is not None and call.tls is not Tls.PLAINTEXT and accepted.chain.tls is None
    if forwards_tls and decision.mtls.mode == "disable":
        client_mode = "mutual" if call.tls is Tls.MTLS else "simple"
        decision = attrs.evolve(
            decision, mtls=ConnectionSecurity(client_mode, "the proxy forwards the client's own TLS unchanged")
        )
    return decision.with_steps(steps)


def with_endpoint_networks(config: MeshConfiguration, decision: Decision) -> Decision:
    """The decision with the networks behind its endpoints."""
    networks = {
        str(Address(*address)): network for network, addresses in config.mesh.networks.gateways for address in addresses
    }
    gateways = tuple((each, networks[each]) for each in decision.endpoints if each in networks)
    return attrs.evolve(decision, gateways=(*decision.gateways, *gateways)) if gateways else decision


MAX_HOPS: Final = 8
"""A usual path has at most four proxies, so a longer one than this is a loop."""
MAX_FORWARDS: Final = 256
"""The destinations that are followed for one call. A loop of weighted routes doubles them at each proxy."""
REAL_REQUEST_HINT: Final = "send the request, and see its result with `meshd tap`"


@attrs.frozen
class Hop:
    """One proxy and its decision.

    ``notes`` contains assumptions, and differences between the workloads of a service.
    """

    view: DecidingProxy
    call: Call
    decision: Decision
    notes: tuple[str, ...] = ()
    snapshot: Snapshot | None = attrs.field(default=None, eq=False, repr=False)
    """The snapshot that has decided."""
    unknown_next: Unknown | None = None
    """Why the call cannot be followed to its server."""

    @property
    def unknown(self) -> tuple[Unknown, ...]:
        """Why the call may fail here or later, although the decision serves it."""
        steps = (step for step in self.decision.steps if step.is_uncertain)
        reasons = (
            Unknown(f"{step.resource or step.name} can still refuse the request ({step.because})", REAL_REQUEST_HINT)
            for step in steps
        )
        return tuple(filter(None, (self.view.unknown, *reasons, self.unknown_next)))

    @property
    def note(self) -> str:
        """All notes in one line, "" if there are none."""
        return "; ".join(self.notes)

    def with_note(self, note: str) -> Hop:
        """The hop with one more note at the end."""
        return attrs.evolve(self, notes=(*self.notes, note))


RESET_STATUS = 503
"""The response of a client's sidecar if the server's sidecar resets the connection."""


@attrs.frozen
class Outcome:
    """One way that a call can take, beginning with the first proxy.

    Verdict, status and reason are those of the first hop that ends the call, else of the last one.
    """

    hops: tuple[Hop, ...]
    percent: float = 100.0
    """The share of such calls that take this way."""

    @property
    def deciding(self) -> Hop:
        """The hop whose decision is the result of the call."""
        return next((hop for hop in self.hops if hop.decision.verdict is not Verdict.ALLOW), self.hops[-1])

    @property
    def verdict(self) -> Verdict:
        """The result of the call."""
        return self.deciding.decision.verdict

    @property
    def http_status(self) -> int:
        """The status of meshd's own response to a client without gRPC; 0 if there is no such response."""
        decision = self.deciding.decision
        is_reset_later = decision.verdict is Verdict.RESET and self.deciding is not self.hops[0]
        return RESET_STATUS if is_reset_later and self.hops[0].decision.route_config else decision.status

    @property
    def grpc_status(self) -> int:
        """The status that a gRPC client gets from meshd; -1 for other clients, and if meshd does not respond."""
        if not self.http_status or not any(hop.decision.is_grpc for hop in self.hops):
            return -1
        own = self.deciding.decision.grpc_status
        return own if own >= 0 else grpc_status_of(self.http_status)

    @property
    def status(self) -> int:
        """The status that the client gets from meshd; 0 if a backend responds, or if there is no response."""
        return 200 if self.grpc_status >= 0 else self.http_status

    @property
    def destination(self) -> str:
        """The last cluster that a gateway or the caller's sidecar has selected; "" if there is none."""
        clusters = (hop.decision.cluster for hop in reversed(self.hops) if hop.view.mode is not Direction.INBOUND)
        return next(filter(None, clusters), "")

    @property
    def reason(self) -> str:
        """Why the call is not served; "" if it is."""
        decision = self.deciding.decision
        if self.deciding is self.hops[0] or not decision.reason:
            return decision.reason
        return f"at the {self.deciding.view}: {decision.reason}"

    @property
    def served(self) -> bool:
        """Whether the call is forwarded, or gets a configured redirect or response."""
        return self.verdict in SERVED_VERDICTS

    @property
    def is_injected(self) -> bool:
        """Whether an injected fault ends the call."""
        return ResponseFlag.FAULT_INJECTED in self.deciding.decision.flags

    @property
    def unknown(self) -> tuple[Unknown, ...]:
        """Why a call that is ``served`` may still fail. A refusal is certain, unless the caller is not."""
        if self.served:
            return tuple(dict.fromkeys(reason for hop in self.hops for reason in hop.unknown))
        first = self.hops[0]
        depends_on_identity = first.view.mode is Direction.GATEWAY and self.deciding is not first
        return (first.view.unknown,) if first.view.unknown and depends_on_identity else ()

    @property
    def result(self) -> str:
        """The verdict for users."""
        return "unknown" if self.unknown else self.verdict.value

    def summary(self) -> dict[str, Any]:
        """The result without its steps, for ``-o json``."""
        return {
            "verdict": self.result,
            "status": self.status,
            "grpc_status": self.grpc_status if self.grpc_status >= 0 else None,
            "reason": self.reason,
            "percent": round(self.percent, 4),
            "destination": self.destination,
            "decided_by": str(self.deciding.view),
        }


def decide_hops(config: MeshConfiguration, proxy: DecidingProxy, call: Call) -> tuple[Hop, ...]:
    """The decisions of one proxy, in the order of ``decide_all``."""
    scope = proxy.scope
    if proxy.mode is Direction.INBOUND and config.has_upstream(scope.namespace, scope.labels, call.port):
        scope = attrs.evolve(scope, has_upstream=True, app_ports=scope.app_ports or (call.port,))
    decisions = decide_all(
        config.snapshot(scope),
        proxy.mode,
        call,
        lambda cluster: config.endpoints_known(cluster, scope),
        config.select_route,
    )
    return tuple(_hop_of(config, proxy, scope, call, decision) for decision in decisions)


def _hop_of(
    config: MeshConfiguration, proxy: DecidingProxy, scope: ProxyAttributes, call: Call, decision: Decision
) -> Hop:
    decision = with_excluded_localities(config, scope, with_unusable_certificates(config, scope, decision))
    decision = with_endpoint_networks(config, decision)
    decision = with_rollout(config, proxy.mode, scope, with_ejections(config, proxy.mode, scope, decision))
    missing = unknown_host(config, proxy, call, decision)
    assumed = assumed_certificate(config, scope, decision)
    notes = (*proxy.notes, *filter(None, (missing.reason, assumed, unlisted_ejections_text(config, scope))))
    decision = reject_banned_client(config, proxy, call, with_responsible_resources(config, proxy, call, decision))
    hop = Hop(proxy, call, decision, notes, config.snapshot(scope), unknown_next=missing.unknown)
    return hop if proxy.mode is Direction.INBOUND else _with_automatic_tls(config, hop)


def _with_automatic_tls(config: MeshConfiguration, hop: Hop) -> Hop:
    """Sets automatic TLS for endpoints that no resource lists, as their future workloads will accept it."""
    cluster, decision = config.cluster(hop.view.scope, hop.decision.cluster), hop.decision
    if cluster is None or cluster.tls is None or cluster.tls.mode is not TlsMode.AUTO or decision.endpoints:
        return hop
    service = config.service(cluster, hop.view.scope)
    servers = _servers(config, hop, cluster, service) if service is not None else []
    if not servers or any(accepts_mtls(config, each) for each in servers):
        return hop
    return attrs.evolve(hop, decision=attrs.evolve(decision, mtls=plaintext_reason(config, servers[0])))


def trace_call(
    config: MeshConfiguration,
    proxy: DecidingProxy,
    call: Call,
    *,
    further: bool = True,
    arrival: Mapping[str, Any] = MappingProxyType({}),
) -> tuple[Outcome, ...]:
    """All outcomes of a call, in the order of ``decide_all``.

    Args:
        config: The configuration.
        proxy: The first proxy.
        call: The call as it reaches that proxy.
        further: Whether to follow the call to the next proxies.
        arrival: Other values for fields of the call, when it reaches the sidecar of a server.
    """
    first_config = _without_rules(config) if proxy.absent else config
    first_hops = decide_hops(first_config, proxy, call)
    if proxy.absent:
        first_hops = tuple(map(_direct_hop, first_hops))
    pending = [Outcome((hop,), hop.decision.percent) for hop in reversed(first_hops)]
    outcomes = []
    forwards = 0
    while pending:
        way = pending.pop()
        *earlier, last = way.hops
        own_config = config if earlier else first_config
        destination = _destination(own_config, last) if further else None
        if destination is None:
            outcomes.append(way)
            continue
        forwards += 1
        for hops, share in reversed([*_next_hops(config, way, *destination, forwards=forwards, arrival=arrival)]):
            has_ended = len(hops) == 1
            (outcomes if has_ended else pending).append(Outcome((*earlier, *hops), way.percent * share))
    return tuple(outcomes)


def _without_rules(config: MeshConfiguration) -> MeshConfiguration:
    """The configuration in which a sidecar finds the same servers as an application without one."""
    rules: dict[str, Any] = dict.fromkeys(
        ("virtual_services", "destination_rules", "backend_tls", "sidecars", "refusals"), ()
    )
    return config.with_mesh(
        attrs.evolve(config.mesh, config=MeshConfig(rootNamespace=config.mesh.root_namespace), **rules)
    )


def _direct_hop(hop: Hop) -> Hop:
    """The connection of an application without a sidecar."""
    routed = hop.decision
    security = ConnectionSecurity("disable", "the caller has no sidecar")
    decision = Decision(verdict=routed.verdict, reason=routed.reason, cluster=routed.cluster, mtls=security)
    decision = attrs.evolve(decision, shares=routed.shares, endpoints=routed.endpoints, percent=routed.percent)
    return Hop(hop.view, hop.call, decision, hop.view.notes, hop.snapshot)


def _with_missing_sidecars(config: MeshConfiguration, last: Hop, service: Service, servers: list[Server]) -> Hop:
    """Add a note if the namespace has policies, but no proxy of some workloads could apply them."""
    without_sidecar = {each.name for each in servers if not each.sidecar}
    mesh = config.mesh
    guarded = {
        each.namespace for policies in (mesh.authorization_policies, mesh.peer_authentications) for each in policies
    }
    if not without_sidecar or guarded.isdisjoint((service.namespace, mesh.root_namespace)):
        return last
    reason = next(
        (no_sidecar_reason(config, each) for each in config.workloads_of(service) if each.name in without_sidecar), ""
    )
    note = f"no policy protects {service.namespace}/{min(without_sidecar)}, because it has no sidecar{f': {reason}' if reason else ''}"
    return last.with_note(note)


def _destination(config: MeshConfiguration, last: Hop) -> tuple[Cluster, Service] | None:
    """The cluster and the service of a call that is forwarded to workloads of the mesh."""
    if last.view.mode is Direction.INBOUND:
        return None
    cluster = config.cluster(last.view.scope, last.decision.cluster)
    if last.decision.verdict is not Verdict.ALLOW or cluster is None or cluster.external:
        return None
    service = config.service(cluster, last.view.scope)
    return (cluster, service) if service is not None and service.source is Source.WORKLOADS else None


def _with_unchecked_policies(config: MeshConfiguration, last: Hop, service: Service) -> Hop:
    """The hop to a service without a known workload. Its access policies may still deny the call."""
    if not any(_may_protect(config, policy, service) for policy in config.mesh.authorization_policies):
        return last
    unknown = Unknown(
        f"no workload of {service.host} is known, so its authorization policies are not checked",
        "add its Deployment, or a WorkloadEntry with labels",
    )
    return attrs.evolve(last, unknown_next=unknown)


def _may_protect(config: MeshConfiguration, policy: NamedResource[Any], service: Service) -> bool:
    """Whether a policy can select the workloads of a service, of which only the service's selector is known."""
    if policy.namespace not in (service.namespace, config.mesh.root_namespace):
        return False
    labels, known_labels = dict(selector_labels(policy.resource)), dict(service.selector)
    if is_gateway(config, labels):
        return False
    return all(known_labels.get(key, value) == value for key, value in labels.items())


def _next_hops(
    config: MeshConfiguration,
    way: Outcome,
    cluster: Cluster,
    service: Service,
    *,
    forwards: int,
    arrival: Mapping[str, Any],
) -> Iterator[tuple[tuple[Hop, ...], float]]:
    """The last hop of a way with each possible next one, if there is any, and the share of the way's calls."""
    last = way.hops[-1]
    servers = _servers(config, last, cluster, service)
    if not servers:
        yield (_with_unchecked_policies(config, last, service),), 1.0
        return
    last = _with_missing_sidecars(config, last, service, servers)
    total = sum(server.weight for server in servers)
    for group in _equal_servers(config, servers):
        share = sum(server.weight for server in group) / total
        if not group[0].sidecar:
            yield (last,), share
        elif len(way.hops) == MAX_HOPS or forwards > MAX_FORWARDS:
            limit = f"{MAX_HOPS} proxies" if len(way.hops) == MAX_HOPS else f"{MAX_FORWARDS} destinations"
            loop = Unknown(f"the call continues after {limit}", "check whether the routes form a loop")
            yield (attrs.evolve(last, unknown_next=loop),), share
        else:
            for hop in _server_hops(config, last, cluster, group[0], arrival):
                yield (last, hop), share * hop.decision.percent / 100


def _equal_servers(config: MeshConfiguration, servers: list[Server]) -> Iterable[list[Server]]:
    """The groups of workloads that decide in the same way."""
    mesh = config.mesh
    policies: tuple[NamedResource[Any], ...] = (
        *mesh.authorization_policies,
        *mesh.peer_authentications,
        *mesh.request_authentications,
    )
    # The replicas of a workload may be on hundreds of nodes, and each check compiles a snapshot.
    selects_nodes = len(servers) > 1 and any(NODE in selector_labels(each.resource) for each in policies)

    def key(server: Server) -> tuple[object, ...]:
        labels = tuple(each for each in server.labels if selects_nodes or each[0] != NODE)
        return (server.namespace, labels, server.account, server.port) if server.sidecar else ()

    return grouped((key(server), server) for server in servers).values()


def _servers(config: MeshConfiguration, last: Hop, cluster: Cluster, service: Service) -> list[Server]:
    """The workloads that get the calls to a cluster: those with an address, else those that templates will create."""
    port = service.port(cluster.port)
    assert last.snapshot is not None
    weights = endpoint_weights(last.snapshot, last.decision)
    listed = config.mesh.backends_at(service, cluster.port)
    weighted = ((each, max(weights.get(name, 0) for name in endpoint_names(each))) for each in listed)
    backends = [(backend, weight) for backend, weight in weighted if weight]
    if any(backend.labels or backend.mtls for backend, _ in backends):
        return [_backend_server(backend, weight) for backend, weight in backends]
    if port is None:
        return []
    labels = config.subset_labels(service, cluster.subset, last.view.scope) or ()
    servers = [_workload_server(config, each, port) for each in config.workloads_of(service, labels)]
    return servers or _gateways_behind(config, service, port)


def _gateways_behind(config: MeshConfiguration, service: Service, port: Port) -> list[Server]:
    """The gateway that a Service selects, if no resource describes its workload.

    Gateways are installed separately from the configuration.
    """
    if not service.selector or not is_gateway(config, dict(service.selector)):
        return []
    number = port.target_number
    proxies = gateway_behind_service(config, service)
    return [
        Server(service.name, service.namespace, proxies.labels, proxies.account, "", number, sidecar=True, gateway=True)
    ]


def _backend_server(backend: Backend, weight: float) -> Server:
    return Server(
        backend.name or str(Address(backend.host, backend.port)),
        backend.namespace,
        tuple(backend.labels.items()),
        backend.service_account,
        backend.host,
        backend.app_port,
        sidecar=backend.mtls,
        weight=weight,
    )


def _workload_server(config: MeshConfiguration, workload: KnownWorkload, port: Port) -> Server:
    number = port.target if isinstance(port.target, int) else next(named_ports(workload, port.target), port.number)
    return Server(
        workload.name,
        workload.namespace,
        tuple(workload.labels.items()),
        account_of(workload),
        address_of(workload),
        number,
        sidecar=is_gateway(config, dict(workload.labels)) or not no_sidecar_reason(config, workload),
        gateway=is_gateway(config, dict(workload.labels)) and workload.labels.get(TLS_MODE) != "istio",
        app_ports=(number,) if isinstance(port.target, str) else (),
    )


def _server_hops(
    config: MeshConfiguration, last: Hop, cluster: Cluster, server: Server, arrival: Mapping[str, Any]
) -> tuple[Hop, ...]:
    gateway = is_gateway(config, dict(server.labels))
    scope = ProxyAttributes(
        kind="gateway" if gateway else "sidecar",
        namespace=server.namespace,
        service_account=server.account or "default",
        name=server.name,
        labels=server.labels,
        address=server.address,
        app_ports=() if gateway else server.app_ports,
        trust_domain=last.view.scope.trust_domain,
    )
    mode = Direction.GATEWAY if gateway else Direction.INBOUND
    name = printed_name(server.name, server.namespace, server.account)
    call = _forwarded_call(config, last, cluster, server, mode)
    return decide_hops(config, DecidingProxy(mode, scope, name), call if gateway else attrs.evolve(call, **arrival))


def _forwarded_call(config: MeshConfiguration, last: Hop, cluster: Cluster, server: Server, mode: Direction) -> Call:
    """The call as the last proxy forwards it."""
    call, decision, tls = last.call, last.decision, cluster.tls
    automatic = tls is not None and tls.mode is TlsMode.AUTO
    uses_mesh_tls = (
        decision.mtls.mode == "mutual" and tls is not None and tls.mode in {TlsMode.AUTO, TlsMode.ISTIO_MUTUAL}
    )
    uses_mesh_tls = uses_mesh_tls and (not automatic or accepts_mtls(config, server))
    is_plaintext = tls is None or automatic or decision.mtls.mode == "disable"
    security = Tls.MTLS if uses_mesh_tls else Tls.PLAINTEXT if is_plaintext else Tls.TLS
    keeps_http2 = cluster.follows_clients and call.protocol is Protocol.HTTP2
    http_version = Protocol.HTTP2 if cluster.http2 or keeps_http2 else Protocol.HTTP
    protocol = Protocol.TCP if call.protocol is Protocol.TCP else http_version
    offered = () if security is Tls.PLAINTEXT else (MESH_OFFERS if uses_mesh_tls else WEB_ALPN)[protocol]
    forwards_tls = not decision.route_config and call.tls is not Tls.PLAINTEXT and security is Tls.PLAINTEXT
    if forwards_tls:
        # The proxy only forwards the client's own TLS, so the server sees the client's handshake.
        security, offered = call.tls, call.alpn
    return attrs.evolve(
        call,
        authority=decision.rewritten.host or call.authority,
        target=decision.rewritten.path or call.target,
        headers=decision.headers or call.headers,
        address=server.address,
        port=server.port if mode is Direction.INBOUND else server.port or cluster.port,
        protocol=protocol,
        tls=security,
        sni=call.sni if forwards_tls else "" if security is Tls.PLAINTEXT else _server_name(cluster, call, decision),
        alpn=offered,
        peer=last.view.scope.identity if uses_mesh_tls else call.peer if forwards_tls else "",
        client=last.view.scope.address,
        caller=_peer_metadata(last.view.scope) if uses_mesh_tls else None,
    )


def _peer_metadata(caller: ProxyAttributes) -> Peer:
    """The data that a sidecar sends about its workload."""
    peer = peer_of(dict(caller.labels), workload=caller.name, namespace=caller.namespace, principal=caller.identity)
    return attrs.evolve(peer, labels=caller.labels)


def _server_name(cluster: Cluster, call: Call, decision: Decision) -> str:
    """The server name that the proxy sends if it starts TLS."""
    if cluster.named_by_calls and call.protocol is not Protocol.TCP:
        return text(host_of((decision.rewritten.host or call.authority).encode())).rstrip(".")
    if cluster.tls is None:
        return ""
    return cluster.tls.sni or ("" if cluster.service.startswith("*") else cluster.service)


@attrs.frozen(kw_only=True)
class Explanation(Outcome):
    """The worst outcome of a call, and all others. So it is ``served`` only if all are."""

    request: ExplainRequest
    others: tuple[Outcome, ...] = ()

    @classmethod
    def of(cls, request: ExplainRequest, outcomes: Iterable[Outcome]) -> Explanation:
        """The explanation of a call with these outcomes."""
        worst, *others = sorted(outcomes, key=_severity)
        return cls(hops=worst.hops, percent=worst.percent, request=request, others=tuple(others))

    @property
    def outcomes(self) -> tuple[Outcome, ...]:
        """All outcomes, beginning with the worst."""
        return (Outcome(self.hops, self.percent), *self.others)

    @property
    def all_hops(self) -> list[Hop]:
        """The hops of all outcomes."""
        return [hop for outcome in self.outcomes for hop in outcome.hops]

    def with_hops(self, change: Callable[[Hop], Hop]) -> Explanation:
        """The same outcomes with a change of each hop."""
        return self.of(self.request, (Outcome(tuple(map(change, each.hops)), each.percent) for each in self.outcomes))

    def to_json(self) -> dict[str, Any]:
        """The form for ``-o json``: the first proxy's decision, the worst result, its other hops, and all results."""
        first = self.hops[0]
        return {
            **first.decision.to_json(),
            **self.summary(),
            "unknown": [attrs.asdict(reason) for reason in self.unknown],
            "proxy": str(first.view),
            "note": first.note,
            "next": [{"proxy": str(hop.view), "note": hop.note, **hop.decision.to_json()} for hop in self.hops[1:]],
            "outcomes": [outcome.summary() for outcome in self.outcomes],
        }


def _severity(outcome: Outcome) -> tuple[bool, ...]:
    """A certain refusal is the first. An injected abort is the last, because the route's usual result says more."""
    is_certain = not outcome.unknown
    return outcome.served, is_certain if outcome.served else not is_certain, outcome.is_injected


def explain(config: MeshConfiguration, request: ExplainRequest, *, needs_positions: bool = True) -> Explanation:
    """Explains what happens to a call.

    With ``mode``, it is the decision of exactly one proxy. Otherwise the result follows the call to the server.
    If the caller's name means several workloads, it is the worst of their results.
    Without ``needs_positions``, the step of a virtual host may have another index than in the whole route table. That
    saves a look at each service.

    Raises:
        InvalidRequestSpec: The call is invalid, or its proxy is unknown.
        ConfigError: The configuration is not usable.
    """
    call = request.call()
    explanations = [
        _explain_from(config, request, proxy, call, needs_positions=needs_positions)
        for proxy in find_proxies(config, request, call)
    ]
    worst = min(explanations, key=_severity)
    if all(each.result == worst.result for each in explanations):
        return worst
    first = worst.hops[0].with_note("other workloads with this name get another result")
    return attrs.evolve(worst, hops=(first, *worst.hops[1:]))


def _explain_from(
    config: MeshConfiguration,
    request: ExplainRequest,
    proxy: DecidingProxy,
    call_as_written: Call,
    *,
    needs_positions: bool,
) -> Explanation:
    proxy = attrs.evolve(proxy, scope=attrs.evolve(proxy.scope, trust_domain=config.trust_domain))
    call = resolve_call_address(config, proxy, infer_call_addresses(call_as_written, proxy))
    if not request.mode:
        proxy, call = map_listen_port(config, proxy, call)
        proxy, call = map_gateway_service_port(config, proxy, call)
    if host := plain_http_host(config, proxy, call):
        explanation = Explanation.of(request, trace_call(config.for_host(host), proxy, call, further=not request.mode))
        first = explanation.hops[0]
        if first.decision.virtual_host == f"{host}:{call.port}" and all(map(_has_its_clusters, explanation.all_hops)):
            first = _with_host_position(config, first) if needs_positions else first
            return attrs.evolve(explanation, hops=(first, *explanation.hops[1:]))
    return Explanation.of(request, trace_call(config, proxy, call, further=not request.mode))


def _with_host_position(config: MeshConfiguration, hop: Hop) -> Hop:
    """The hop with the index that its virtual host has in the whole route table."""
    decision = hop.decision
    # Only a whole snapshot has a version.
    if hop.snapshot is None or hop.snapshot.version:
        return hop
    names = config.cached(MeshConfiguration.host_names, hop.view.scope, hop.call.port)
    index = names.index(decision.virtual_host)
    steps = (
        attrs.evolve(step, rule=index) if step.at == "virtual_host" and step.rule >= 0 else step
        for step in decision.steps
    )
    return attrs.evolve(hop, decision=attrs.evolve(decision, steps=tuple(steps)))


def _has_its_clusters(hop: Hop) -> bool:
    """The reason for a missing cluster depends on all others."""
    decision = hop.decision
    return not (decision.missing or "NC" in decision.flags or any(each.missing for each in decision.mirrors))
