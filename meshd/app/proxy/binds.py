"""``--bind SERVICE:PORT=ADDR``: adds listeners on local ports, each for one service of the mesh. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import attrs

from meshd.app.settings import ServiceBind
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import BLACK_HOLE, PASSTHROUGH_CHAIN, outbound_cluster, service_listener
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RouteTable, VirtualHost

_FULL_NAME, _SHORT_NAME, _OTHER_NAMESPACE = range(3)


def listener_name(bind: ServiceBind) -> str:
    """The name of a listener, as in ``bind_reviews_9080``."""
    return f"bind_{bind.host}_{bind.port}"


def with_binds(snapshot: Snapshot, binds: Iterable[ServiceBind]) -> Snapshot:
    """The snapshot with a listener for each bind.

    Requests for an unknown service get status 404, and the connection is closed.
    """
    binds = tuple(binds)
    if not binds:
        return snapshot
    extended = with_bound_services(snapshot, binds)
    by_name = {cluster.name: (cluster, group) for bind in binds for cluster, group in _workload_cluster(extended, bind)}
    if by_name:
        clusters, groups = zip(*by_name.values(), strict=True)
        snapshot = attrs.evolve(snapshot, clusters=snapshot.clusters + clusters, endpoints=snapshot.endpoints + groups)
        extended = attrs.evolve(extended, clusters=extended.clusters + clusters)
    added = tuple(_listener(extended, bind) for bind in binds)
    return attrs.evolve(snapshot, listeners=snapshot.listeners + added)


def with_bound_services(snapshot: Snapshot, binds: Sequence[ServiceBind], *, similar: bool = False) -> Snapshot:
    """The snapshot with those of its on-demand services that can matter for these binds. It is only for searches.

    ``similar``: also with some other services, for the explanation of an error.

    Raises:
        ConfigError: one of them cannot be read.
    """
    if not (snapshot.on_demand and binds):
        return snapshot
    # Only sidecars in large meshes have on-demand services.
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
        tables.append(table := catalog.table(str(bind.port), catalog.hosts_for(host)))
        names += (outbound_cluster(bind.port, "", each.service) for each in (table.virtual_hosts if table else ()))
    clusters = catalog.clusters(names)
    listeners = (catalog.service_listener(each.service, each.port) for each in clusters)
    return attrs.evolve(
        snapshot,
        listeners=(*filter(None, listeners), *snapshot.listeners),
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
    """The listener of the bind's service, with a socket."""
    name, cluster, host = listener_name(bind), _service_cluster(snapshot, bind), _virtual_host(snapshot, bind)
    service = "" if cluster is None else cluster.name.rpartition("|")[2]
    if host is not None and (cluster is None or _distance(snapshot, bind, cluster) == _OTHER_NAMESPACE):
        # Aliases and addresses are only in route tables.
        service = host.service
    wanted = service_listener(service, bind.port)
    listener = next((each for each in snapshot.listeners if each.name == wanted), None)
    if listener is None:
        return Listener(name, bind.port, Direction.OUTBOUND, (_direct_chain(bind, host, cluster),))
    chains, default = tuple(_with_virtual_host(each, host) for each in listener.chains), listener.default_chain
    if default is not None and default.name == PASSTHROUGH_CHAIN:
        # A port for HTTP has no other destination here, and so needs no detection.
        chains, default = (attrs.evolve(chains[0], match=FilterChainMatch()),), None
    return Listener(name, bind.port, Direction.OUTBOUND, chains, default_chain=default)


def _with_virtual_host(chain: FilterChain, host: VirtualHost | None) -> FilterChain:
    """If the name of a service selects its routes, that of the bind counts. The Host header has a local address."""
    if host is None or chain.http is None or chain.http.virtual_host:
        return chain
    return attrs.evolve(chain, http=attrs.evolve(chain.http, virtual_host=host.name))


def _direct_chain(bind: ServiceBind, host: VirtualHost | None, cluster: Cluster | None) -> FilterChain:
    """For a name that is no imported service: the host of a VirtualService, its destination, or one workload."""
    if host is not None:
        return FilterChain(listener_name(bind), http=HttpManager(route_table=str(bind.port), virtual_host=host.name))
    tcp = TcpProxy.to(BLACK_HOLE) if cluster is None else TcpProxy.to(cluster.name, cluster.tcp_refusal)
    return FilterChain(listener_name(bind), tcp=tcp)


def _virtual_host(snapshot: Snapshot, bind: ServiceBind) -> VirtualHost | None:
    hosts = (host for table in snapshot.route_tables if table.name == str(bind.port) for host in table.virtual_hosts)
    return next((host for host in hosts if bind.host.lower() in host.domains), None)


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
    own = [each for each in clusters if each.service_namespace == snapshot.telemetry.node.namespace]
    return min(own or clusters, key=lambda each: _distance(snapshot, bind, each), default=None)


def _distance(snapshot: Snapshot, bind: ServiceBind, cluster: Cluster) -> int:
    """The priority of a service among those with the name of a bind. As in DNS, a full name comes first."""
    if cluster.service == bind.host.lower():
        return _FULL_NAME
    is_near = "." in bind.host or cluster.service_namespace == snapshot.telemetry.node.namespace
    return _SHORT_NAME if is_near and cluster.service != cluster.service_name else _OTHER_NAMESPACE


def names_of_service(cluster: Cluster) -> tuple[str, ...]:
    """The accepted names of a service, or of one of its workloads, whose cluster has the full name."""
    short = cluster.service_name
    return (cluster.service, short, f"{short}.{cluster.service_namespace}", cluster.name.rpartition("|")[2])
