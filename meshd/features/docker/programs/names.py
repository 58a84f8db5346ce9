"""Decides which addresses the short name of a service of containers has.

Applications bind to this name, compare it with the address of a caller, and find their instances with it. So it has the
addresses of the containers, as without the mesh. A TCP connection to one of them reaches that container. The name
therefore keeps the virtual address if the sidecar must choose the destination.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import attrs

from meshd.features.docker.capture.messages import Peer
from meshd.net.address import Address
from meshd.protocol.messages.docker import service_address
from meshd.protocol.snapshot.cluster import Cluster
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.dns.records import Names
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.instances import DirectAddress


@attrs.frozen
class ContainerNames:
    """The ``Names`` of a sidecar in Docker."""

    names: Names
    find_containers: Callable[[str], tuple[str, ...]]
    """Returns the addresses that replace a virtual one, if any."""
    is_absent: Callable[[str, str], bool]
    """Takes a name and its virtual address. Docker's name server answers for an absent service."""

    def find(self, name: str) -> tuple[str, ...] | None:
        addresses = self.names.find(name)
        if not addresses:
            return addresses
        if self.is_absent(name, addresses[0]):
            return None
        return addresses if "." in name else self.find_containers(addresses[0]) or addresses

    def owner(self, address: str) -> str:
        return self.names.owner(address)


def container_addresses(
    config: CompiledSnapshot, peers: Sequence[Peer], caller_address: str, is_local: Callable[[Address], bool]
) -> tuple[str, ...]:
    """The addresses for the name of the service of ``peers``; () if it needs its virtual address.

    ``is_local`` tells whether an endpoint is a container of this engine, or was one.
    """
    service, endpoints = peers[0].service, set[Address]()
    # `docker compose run` starts a container that does not have the name of its service.
    named = [each for each in peers if each.addresses and (each.finds_ports or each.service_ports)]
    caller = [each for each in named if caller_address in each.addresses]
    if not caller and any(each.has_rollout for each in named):
        # Each release has new addresses, and clients such as nginx resolve a name only once.
        return ()
    for cluster in config.clusters_like(service):
        if cluster.service == service and not cluster.subset and (upstream := config.upstream(cluster.name)):
            if _has_tcp_route(config, cluster) or (len(named) > 1 and (cluster.hashing or cluster.outlier_detection)):
                return ()
            if _has_remote_host(upstream):
                return ()
            endpoints.update(each.address for each in upstream.hosts.values())
    if not all(isinstance(each, DirectAddress) or is_local(each) for each in endpoints):
        return ()
    running = [each for each in named if not each.is_stopping] or named
    ready = [each for each in running if any(registered_address(each, port) in endpoints for port in each.ports)]
    # Monitoring must still find these containers. Other clients get a refusal, and try the next address.
    closed = [each for each in running if each.has_closed_ports]
    return tuple(dict.fromkeys(each.addresses[0] for each in (*(ready or running), *closed, *caller)))


def has_destination(
    config: CompiledSnapshot, name: str, virtual_address: str, has_ended: Callable[[Address], bool]
) -> bool:
    """Whether a service without a container on this engine has other instances, or the user has configured it.

    Raises:
        Denied: its listener cannot be loaded.
        ConfigError: its routes cannot be read.
    """
    clusters = [each for each in config.clusters_like(name) if virtual_address in each.addresses and not each.subset]
    if not clusters or service_address(clusters[0].service) != virtual_address:
        return True
    for cluster in clusters:
        upstream = config.upstream(cluster.name)
        if upstream is None or _has_tcp_route(config, cluster) or _has_remote_host(upstream):
            return True
        if not all(
            isinstance(each.address, DirectAddress) or has_ended(each.address) for each in upstream.hosts.values()
        ):
            return True
    return _has_http_route(config, clusters[0].service)


def _has_remote_host(upstream: Upstream) -> bool:
    """A container behind a gateway can have the address of a local one."""
    return any(each.endpoint.via is not None for each in upstream.hosts.values())


def _has_http_route(config: CompiledSnapshot, service: str) -> bool:
    tables = list(config.snapshot.route_tables)
    if config.services is not None:
        catalog = config.services.untracked
        tables.extend(filter(None, (catalog.table(key[0], (key,)) for key in catalog.hosts_for(service))))
    hosts = (each for table in tables for each in table.virtual_hosts if service in each.domains)
    return any(route.origin.resource for each in hosts for route in each.routes)


def registered_address(peer: Peer, port: int) -> Address:
    """The address of a container among the endpoints of one port of its service."""
    return Address(peer.registered_host, peer.tunnel_port or port)


def _has_tcp_route(config: CompiledSnapshot, cluster: Cluster) -> bool:
    compiled = config.listener_for(Address(service_address(cluster.service), cluster.port))
    if compiled is None or not compiled.listener.host:
        return False
    proxies = (each.tcp for each in compiled.listener.every_chain if each.tcp is not None)
    return any(name != cluster.name for each in proxies if each.leads_to_services for name, _ in each.clusters)
