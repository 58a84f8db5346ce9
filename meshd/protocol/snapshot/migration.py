"""Migrates a saved snapshot of a format before 8, which has no listeners of services. Pure.

Such a snapshot has the rules of only one service at each address and port. The others get their connections directly.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

import attrs

from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.addresses import is_service
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot


def with_service_listeners(snapshot: Snapshot) -> Snapshot:
    """A saved snapshot of any format with the listeners of its services. ``OnDemandStore.load`` unpacks old packs."""
    listeners = snapshot.listeners
    if snapshot.on_demand or any(each.service for each in listeners) or all(each.bound for each in listeners):
        return snapshot
    return attrs.evolve(snapshot, listeners=(*listeners, *_service_listeners(snapshot)))


def _service_listeners(snapshot: Snapshot) -> Iterator[Listener]:
    """One listener for each port of each service."""
    captured = [each for each in snapshot.listeners if not each.bound]
    tcp = _chains_by_cluster(chain for each in captured for chain in each.every_chain)
    http = {each.port: chain for each in captured for chain in each.chains if chain.http is not None}
    hosts = {host.name for table in snapshot.route_tables if table.name.isdecimal() for host in table.virtual_hosts}
    for cluster in filter(is_service, snapshot.clusters):
        port, chains = cluster.port, tcp[cluster.name]
        direct = FilterChain(cluster.name, tcp=TcpProxy.to(cluster.name, cluster.tcp_refusal))
        default, host = chains.pop(FilterChainMatch(), direct), names.virtual_host(cluster.service, port)
        if host in hosts and (chain := http.get(port)) is not None and chain.http is not None:
            chain = attrs.evolve(chain, http=attrs.evolve(chain.http, route_table=str(port), virtual_host=host))
            if cluster.client_protocol and chain.match.application_protocols:
                chains[chain.match] = chain
            else:
                default = attrs.evolve(chain, match=FilterChainMatch())
        yield Listener(
            names.service_listener(cluster.service, port),
            port,
            Direction.OUTBOUND,
            tuple(chains.values()) or (default,),
            bound=False,
            default_chain=default if chains else None,
            service=cluster.service,
        )


def _chains_by_cluster(chains: Iterable[FilterChain]) -> dict[str, dict[FilterChainMatch, FilterChain]]:
    """A chain has the name of its service's cluster. That of a ``tls`` rule also has a number."""
    by_cluster: dict[str, dict[FilterChainMatch, FilterChain]] = defaultdict(dict)
    for chain in chains:
        cluster, _, number = chain.name.rpartition("-tls-")
        if cluster and number.isdecimal():
            match = FilterChainMatch(server_names=chain.match.server_names)
        else:
            cluster, match = chain.name, FilterChainMatch()
        by_cluster[cluster].setdefault(match, attrs.evolve(chain, match=match))
    return by_cluster
