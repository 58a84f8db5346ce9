"""Snapshots and their parts: a gateway, an outbound and an inbound sidecar."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

from meshd.protocol.snapshot.cluster import (
    Cluster,
    ConnectionLimits,
    Discovery,
    Endpoint,
    EndpointGroup,
    Peer,
)
from meshd.protocol.snapshot.filters import AuthorizationPolicy, AuthorizationRule, FilterSpec
from meshd.protocol.snapshot.listener import (
    DownstreamTls,
    FilterChain,
    FilterChainMatch,
    HttpManager,
    Listener,
    TcpProxy,
)
from meshd.protocol.snapshot.matches import Direction, MatchKind, Percent, StringMatch
from meshd.protocol.snapshot.root import AccessLog, Snapshot, Telemetry
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Redirect,
    Route,
    RouteMatch,
    RouteTable,
    VirtualHost,
    WeightedCluster,
)

A, B, C = "10.0.0.1:9080", "10.0.0.2:9080", "10.0.0.3:9080"
"""The usual addresses of backends."""
ALWAYS = Percent(1_000_000)
ISTIO_ALPN = ("istio", "istio-peer-exchange", "istio-http/1.0", "istio-http/1.1", "istio-h2")
NODE = Peer("gw", "istio-system", "gw", "1", "gw", "1", "Kubernetes")
OPEN_TLS = DownstreamTls("kubernetes://open", validation="", require_client_certificate=False)
LOCKED_TLS = DownstreamTls("kubernetes://locked", validation="kubernetes://locked")
PASSTHROUGH_CHAIN = FilterChain("passed", FilterChainMatch(server_names=("db.example.com",)), tcp=TcpProxy((("c", 1),)))


def forward(*clusters: str | WeightedCluster, **more: object) -> Forward:
    """To clusters, evenly."""
    targets = tuple(c if isinstance(c, WeightedCluster) else WeightedCluster(c) for c in clusters)
    return Forward(targets, **more)  # type: ignore[arg-type]


def route(action: Forward | Redirect | DirectResponse, prefix: str = "/", **more: object) -> Route:
    """By path prefix."""
    match = RouteMatch(path=StringMatch(MatchKind.PREFIX, prefix))
    return Route(str(more.pop("name", "r")), more.pop("match", match), action, **more)  # type: ignore[arg-type]


def table(*routes: Route, name: str = "http.80", domains: Sequence[str] = ("*",)) -> RouteTable:
    """One virtual host."""
    return RouteTable(name, (VirtualHost("vh", tuple(domains), routes),))


def cluster(name: str, **more: object) -> Cluster:
    """A cluster with endpoints; ``limits`` fields may be given as ``max_...``."""
    limits = {field.name: more.pop(field.name) for field in attrs.fields(ConnectionLimits) if field.name in more}
    return Cluster(name, limits=ConnectionLimits(**limits), **more)  # type: ignore[arg-type]


def service_cluster(host: str, port: int = 9080, subset: str = "", **more: object) -> Cluster:
    """The cluster of a Service or of another host, with the names that the compiler gives it."""
    name, namespace = host.split(".")[:2] if ".svc." in host else (host, "default")
    names = {"service": host, "service_name": name, "service_namespace": namespace}
    return Cluster(f"outbound|{port}|{subset}|{host}", port=port, subset=subset, **names, **more)


def endpoint(address: str, **more: object) -> Endpoint:
    """From ``ip:port``."""
    host, _, port = address.rpartition(":")
    return Endpoint(host, int(port), **more)  # type: ignore[arg-type]


def groups(endpoints: Mapping[str, Sequence[str | Endpoint]]) -> tuple[EndpointGroup, ...]:
    """Endpoints by cluster."""
    return tuple(
        EndpointGroup(name, tuple(e if isinstance(e, Endpoint) else endpoint(e) for e in members))
        for name, members in endpoints.items()
    )


def gateway(
    *routes: Route,
    clusters: Sequence[Cluster | str] = (),
    endpoints: Mapping[str, Sequence[str | Endpoint]] | None = None,
    filters: tuple[FilterSpec, ...] = (),
    tls: DownstreamTls | None = None,
    version: str = "1",
    port: int = 80,
    http: Mapping[str, object] | None = None,
) -> Snapshot:
    """A gateway on port 80 with one table."""
    manager = HttpManager(
        route_table="http.80",
        filters=filters,
        use_remote_address=True,
        forward_client_cert="sanitize_set",
        **(http or {}),  # type: ignore[arg-type]
    )
    listener = Listener(f"0.0.0.0_{port}", port, Direction.GATEWAY, (FilterChain("http", http=manager, tls=tls),))
    return assemble((listener,), (table(*routes),), clusters, endpoints, version=version)


def gateway_to(*addresses: str | Endpoint, **settings: object) -> Snapshot:
    """A gateway that sends all requests to the cluster ``c``. Each setting goes to the gateway, route or cluster."""
    of_gateway = {name: settings.pop(name) for name in ("filters", "tls", "version", "http") if name in settings}
    of_route = {name: settings.pop(name) for name in ("retry", "timeout", "session") if name in settings}
    everything = route(forward("c", **of_route))
    return gateway(everything, clusters=[cluster("c", **settings)], endpoints={"c": addresses}, **of_gateway)


def with_access_log(snapshot: Snapshot, log: AccessLog) -> Snapshot:
    return attrs.evolve(snapshot, telemetry=attrs.evolve(snapshot.telemetry, access_log=log))


def exact(*values: str, ignore_case: bool = False) -> tuple[StringMatch, ...]:
    return tuple(StringMatch(MatchKind.EXACT, value, ignore_case) for value in values)


def outbound(
    *routes: Route,
    clusters: Sequence[Cluster | str] = (),
    endpoints: Mapping[str, Sequence[str | Endpoint]] | None = None,
    version: str = "1",
    http: Mapping[str, object] | None = None,
) -> Snapshot:
    """A sidecar's outbound side on 15001, one table."""
    manager = HttpManager(route_table="80", forward_client_cert="always_forward", **(http or {}))  # type: ignore[arg-type]
    listener = Listener(
        "virtualOutbound", 15001, Direction.OUTBOUND, (FilterChain("http", http=manager),), host="127.0.0.1"
    )
    return assemble((listener,), (table(*routes, name="80"),), clusters, endpoints, version=version)


def inbound(
    *routes: Route,
    clusters: Sequence[Cluster | str] = (),
    endpoints: Mapping[str, Sequence[str | Endpoint]] | None = None,
    permissive: bool = False,
    filters: tuple[FilterSpec, ...] = (),
    app_port: int = 9080,
    version: str = "1",
    http: Mapping[str, object] | None = None,
) -> Snapshot:
    """A sidecar's inbound side on 15006 for an application on ``app_port``: STRICT or PERMISSIVE."""
    manager = HttpManager(route_table="inbound|9080||", filters=filters, **(http or {}))  # type: ignore[arg-type]
    tls = DownstreamTls(trust_domains=("cluster.local",))
    match = FilterChainMatch(
        destination_port=app_port,
        transport_protocol="tls",
        application_protocols=ISTIO_ALPN if permissive else (),
    )
    chains = [FilterChain("mtls", match, tls, http=manager)]
    if permissive:
        plain = FilterChainMatch(destination_port=app_port, transport_protocol="raw_buffer")
        chains.append(FilterChain("plain", plain, http=manager))
    listener = Listener("virtualInbound", 15006, Direction.INBOUND, tuple(chains), default_destination_port=app_port)
    return assemble((listener,), (table(*routes, name="inbound|9080||"),), clusters, endpoints, version=version)


def tcp(
    *clusters: tuple[str, int],
    endpoints: Mapping[str, Sequence[str | Endpoint]],
    idle_timeout: float = 3600.0,
    more: Sequence[Cluster] = (),
) -> Snapshot:
    """A gateway that relays bytes on port 80."""
    chain = FilterChain("tcp", tcp=TcpProxy(clusters, idle_timeout))
    listener = Listener("0.0.0.0_80", 80, Direction.GATEWAY, (chain,))
    known = {c.name for c in more}
    names = [name for name, _ in clusters if name not in known]
    return assemble((listener,), (), [*names, *more], endpoints)


def assemble(
    listeners: Sequence[Listener],
    tables: Sequence[RouteTable],
    clusters: Sequence[Cluster | str],
    endpoints: Mapping[str, Sequence[str | Endpoint]] | None,
    *,
    version: str = "1",
) -> Snapshot:
    """The parts together; clusters named only are plain ones; so are those that only endpoints name."""
    made = [c if isinstance(c, Cluster) else Cluster(c) for c in clusters]
    known = {c.name for c in made}
    made += [Cluster(name) for name in endpoints or {} if name not in known]
    return Snapshot(
        version=version,
        listeners=tuple(listeners),
        route_tables=tuple(tables),
        clusters=tuple(made),
        endpoints=groups(endpoints or {}),
        telemetry=Telemetry(node=NODE, access_log=AccessLog(encoding="JSON")),
    )


HELLO = gateway(route(DirectResponse(200, "hi")))
MUTUAL = DownstreamTls(trust_domains=("cluster.local",))
PASSTHROUGH = Cluster("PassthroughCluster", Discovery.ORIGINAL_DESTINATION)


def https_chain(name: str, *hosts: str, tls: DownstreamTls | None = OPEN_TLS) -> FilterChain:
    return FilterChain(
        name, FilterChainMatch(server_names=hosts), tls, http=HttpManager(route_table="t", use_remote_address=True)
    )


OPEN_CHAIN = https_chain("open", "*.example.com", "shop.example.org")
LOCKED_CHAIN = https_chain("locked", "admin.example.com", tls=LOCKED_TLS)
HTTPS_LISTENER = Listener("0.0.0.0_443", 443, Direction.GATEWAY, (OPEN_CHAIN, LOCKED_CHAIN, PASSTHROUGH_CHAIN))


def policy(*rules: AuthorizationRule, name: str = "ns[default]-policy[p]") -> AuthorizationPolicy:
    return AuthorizationPolicy(name, rules)
