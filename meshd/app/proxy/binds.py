"""``--bind SERVICE:PORT=ADDR``: adds listeners on local ports, each for one service of the mesh. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import attrs

from meshd.app.settings import ServiceBind
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import BLACK_HOLE, outbound_cluster
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RouteTable, VirtualHost

HTTP_MATCH = FilterChainMatch(transport_protocol="raw_buffer", application_protocols=("http/1.1", "h2c"))


def listener_name(bind: ServiceBind) -> str:
    """The name of a listener, as in ``bind_reviews_9080``."""
    return f"bind_{bind.host}_{bind.port}"


def with_binds(snapshot: Snapshot, binds: Iterable[ServiceBind]) -> Snapshot:
    """The snapshot with a listener for each bind.

    Requests for an unknown service get status 404, and the connection is closed.
    """
    binds = tuple(binds)
    extended = with_bound_services(snapshot, binds)
    by_name = {cluster.name: (cluster, group) for bind in binds for cluster, group in _workload_cluster(extended, bind)}
    if by_name:
        clusters, groups = zip(*by_name.values(), strict=True)
        snapshot = attrs.evolve(snapshot, clusters=snapshot.clusters + clusters, endpoints=snapshot.endpoints + groups)
        extended = attrs.evolve(extended, clusters=extended.clusters + clusters)
    added = tuple(_listener(extended, bind) for bind in binds)
    return attrs.evolve(snapshot, listeners=snapshot.listeners + added) if added else snapshot


def with_bound_services(snapshot: Snapshot, binds: Sequence[ServiceBind], *, similar: bool = False) -> Snapshot:
    """The snapshot with the values of its packs that can matter for these binds. It is only for searches.

    ``similar``: also with some other services, for the explanation of an error.

    Raises:
        ConfigError: a pack cannot be read.
    """
    if not (snapshot.packs and binds):
        return snapshot
    # Only sidecars in large meshes get packs.
    from meshd.protocol.snapshot import packs
    from meshd.protocol.snapshot.catalog import catalog_of

    catalog, namespace = catalog_of(snapshot), snapshot.telemetry.node.namespace
    names: list[str] = []
    tables: list[RouteTable | None] = []
    for bind in binds:
        host = bind.host.lower()
        for name in filter(None, (host, host.partition(".")[2])):
            names += (each.name for each in catalog.services((name,), namespace))
            # Many namespaces may have a service with this name.
            others = catalog.get(packs.SHORT, name)
            names += [each for each in others if each.startswith(f"outbound|{bind.port}|")][:1] or others[:1]
        names += (
            (*catalog.get(packs.LIKE, ""), *catalog.get(packs.LIKE, host[: packs.PREFIX_LENGTH])) if similar else ()
        )
        tables.append(catalog.table(str(bind.port), catalog.hosts_for(host)))
    clusters = catalog.clusters(names)
    rules = (rule for each in clusters for rule in catalog.get(packs.RULE, each.name)[:1])
    return attrs.evolve(
        snapshot,
        listeners=(*(Listener(name, 0, Direction.OUTBOUND, (chain,)) for name, chain in rules), *snapshot.listeners),
        route_tables=(*filter(None, tables), *snapshot.route_tables),
        clusters=(*clusters, *snapshot.clusters),
        endpoints=tuple(EndpointGroup(each.name, catalog.endpoints(each.name)) for each in clusters if each.headless),
    )


def unresolved_binds(snapshot: Snapshot, binds: Iterable[ServiceBind]) -> tuple[ServiceBind, ...]:
    """The binds whose service does not exist, or does not have the port. ``snapshot`` has the listeners of all binds."""
    unrouted_names = {
        listener.name
        for listener in snapshot.listeners
        if all(chain.tcp is not None and chain.tcp.clusters == ((BLACK_HOLE, 1),) for chain in listener.every_chain)
    }
    return tuple(bind for bind in binds if listener_name(bind) in unrouted_names)


def _workload_cluster(snapshot: Snapshot, bind: ServiceBind) -> Iterator[tuple[Cluster, EndpointGroup]]:
    """A cluster for one workload of a headless service, as in ``db-0.db``.

    A TCP client cannot name a workload later.
    """
    workload, _, service = bind.host.lower().partition(".")
    if _service_cluster(snapshot, bind) is not None:
        return
    cluster = _service_cluster(snapshot, attrs.evolve(bind, host=service))
    if cluster is not None and cluster.headless:
        name = outbound_cluster(cluster.port, "", f"{workload}.{cluster.service}")
        members = (each for group in snapshot.endpoints if group.cluster == cluster.name for each in group.endpoints)
        yield (
            attrs.evolve(cluster, name=name, service_name=f"{workload}.{cluster.service_name}", headless=False),
            EndpointGroup(
                name, tuple(attrs.evolve(each, unready=False) for each in members if each.hostname == workload)
            ),
        )


def _listener(snapshot: Snapshot, bind: ServiceBind) -> Listener:
    name = listener_name(bind)
    cluster = _service_cluster(snapshot, bind)
    http = _http_chain(snapshot, bind)
    fallback = _tcp_chain(snapshot, cluster, name)
    if http is None or cluster is None or not cluster.client_protocol:
        return Listener(name, bind.port, Direction.OUTBOUND, (http or fallback,))
    # The protocol is unknown, so it is detected from the first bytes.
    return Listener(
        name, bind.port, Direction.OUTBOUND, (attrs.evolve(http, match=HTTP_MATCH),), default_chain=fallback
    )


def _http_chain(snapshot: Snapshot, bind: ServiceBind) -> FilterChain | None:
    for table in snapshot.route_tables:
        host = _virtual_host(table, bind) if table.name == str(bind.port) else None
        if host is not None:
            manager = HttpManager(route_table=table.name, virtual_host=host.name)
            return FilterChain(listener_name(bind), http=manager)
    return None


def _virtual_host(table: RouteTable, bind: ServiceBind) -> VirtualHost | None:
    wanted = bind.host.lower()
    return next((host for host in table.virtual_hosts if wanted in host.domains), None)


def _service_cluster(snapshot: Snapshot, bind: ServiceBind) -> Cluster | None:
    """The service's own cluster. A short name first means a service in the same namespace."""
    wanted = bind.host.lower()
    clusters = [
        cluster
        for cluster in snapshot.clusters
        if cluster.port == bind.port
        and not cluster.subset
        and cluster.name.startswith("outbound|")
        and wanted in names_of_service(cluster)
    ]
    proxy_namespace = snapshot.telemetry.node.namespace
    return next(
        (each for each in clusters if each.service_namespace == proxy_namespace), clusters[0] if clusters else None
    )


def names_of_service(cluster: Cluster) -> tuple[str, ...]:
    """The accepted names of a service, or of one of its workloads, whose cluster has the full name."""
    short = cluster.service_name
    return (cluster.service, short, f"{short}.{cluster.service_namespace}", cluster.name.rpartition("|")[2])


def _tcp_chain(snapshot: Snapshot, cluster: Cluster | None, name: str) -> FilterChain:
    cluster_name = BLACK_HOLE if cluster is None else cluster.name
    direct = TcpProxy.to(cluster_name, "" if cluster is None else cluster.tcp_refusal)
    return FilterChain(name, tcp=_rule_for(snapshot, cluster_name) or direct)


def _rule_for(snapshot: Snapshot, cluster: str) -> TcpProxy | None:
    """The destination of captured connections for a service, according to its ``tcp`` rules.

    Their filter chain has the name of the cluster.
    """
    chains = (chain for listener in snapshot.listeners for chain in listener.every_chain if chain.name == cluster)
    return next((chain.tcp for chain in chains if chain.tcp is not None), None)
