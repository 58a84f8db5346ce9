"""Decides which addresses the short name of a service of containers has.

Applications bind to this name, compare it with the address of a caller, and find their instances with it. So it has the
addresses of the containers, as without the mesh. A TCP connection to one of them reaches that container. The name
therefore keeps the virtual address if the sidecar must choose the destination.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import attrs

from meshd.app.docker.messages import Peer
from meshd.net.address import Address
from meshd.protocol.messages.docker import service_address
from meshd.protocol.snapshot.cluster import Cluster
from meshd.proxy.capture.records import Names
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.upstream.instances import DirectAddress


@attrs.frozen
class ContainerNames:
    """The ``Names`` of a sidecar in Docker."""

    names: Names
    find_containers: Callable[[str], tuple[str, ...]]
    """Returns the addresses that replace a virtual one, if any."""

    def find(self, name: str) -> tuple[str, ...] | None:
        found = self.names.find(name)
        return (self.find_containers(found[0]) or found) if found and "." not in name else found

    def owner(self, address: str) -> str:
        return self.names.owner(address)


def container_addresses(
    config: CompiledSnapshot, peers: Sequence[Peer], own_address: str, is_local: Callable[[Address], bool]
) -> tuple[str, ...]:
    """The addresses for the name of the service of ``peers``; () if it needs its virtual address.

    ``is_local`` tells whether an endpoint is a container of this engine, or was one.
    """
    service, endpoints = peers[0].service, set[Address]()
    # `docker compose run` starts a container that does not have the name of its service.
    named = [each for each in peers if each.addresses and (each.finds_ports or each.service_ports)]
    for cluster in config.clusters_like(service):
        if cluster.service == service and not cluster.subset and (upstream := config.upstream(cluster.name)):
            if _has_tcp_route(config, cluster) or (len(named) > 1 and (cluster.hashing or cluster.outlier_detection)):
                return ()
            endpoints.update(each.address for each in upstream.hosts.values())
    if not all(isinstance(each, DirectAddress) or is_local(each) for each in endpoints):
        return ()
    running = [each for each in named if not each.is_stopping] or named
    ready = [each for each in running if any(registered_address(each, port) in endpoints for port in each.ports)]
    own = [each for each in named if own_address in each.addresses]
    return tuple(dict.fromkeys(each.addresses[0] for each in (*(ready or running), *own)))


def registered_address(peer: Peer, port: int) -> Address:
    """The address of a container among the endpoints of one port of its service."""
    return Address(peer.registered_host, peer.tunnel_port or port)


def _has_tcp_route(config: CompiledSnapshot, cluster: Cluster) -> bool:
    compiled = config.listener_for(Address(service_address(cluster.service), cluster.port))
    if compiled is None or not compiled.listener.host:
        return False
    proxies = (each.tcp for each in compiled.listener.every_chain if each.tcp is not None)
    return any(name != cluster.name for each in proxies if each.leads_to_services for name, _ in each.clusters)
