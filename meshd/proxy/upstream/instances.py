"""Calls to one instance of a service: the client has connected to the address of a container.

Such a connection uses the listener of the service, with its routes and its DestinationRule. But it reaches this instance,
even if the control plane does not list the instance or the port. The name of a service may resolve to the same address,
so an HTTP request that names the service is still balanced.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import attrs

from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, TlsMode, UpstreamTls
from meshd.protocol.snapshot.matching import host_of
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host


class DirectAddress(Address):
    """An address that the network must use as it is, also while its container stops."""

    __slots__ = ()


class InstanceHost(NamedTuple):
    """The host of an instance, and the upstream that opens its connections."""

    upstream: Upstream
    host: Host


@attrs.define(eq=False, kw_only=True)
class Instance:
    """One port of one workload."""

    service: str
    identity: str
    names: frozenset[str]
    """Its own names and addresses."""
    address: Address
    registered: Address
    """Its address among the endpoints of the service."""
    is_stopping: bool = False
    accepts_mtls: bool = True
    _last_host: InstanceHost | None = attrs.field(default=None, init=False)
    _service_authority: bytes | None = attrs.field(default=None, init=False)

    def is_meant(self, authority: bytes, routed: Cluster) -> bool:
        """Whether a request must go to this instance, although its route leads to ``routed``."""
        if not routed.service:
            return True
        if authority == self._service_authority:
            return False
        name = host_of(authority).decode("ascii", "replace").strip("[]")
        # Each name of a service is the beginning of its full name. Compose also allows underscores.
        if f"{self.service}.".startswith(f"{name.replace('_', '-')}."):
            self._service_authority = authority
            return False
        # A reverse proxy sends the host of its own client. A VirtualService can still choose another destination then.
        return name in self.names or (routed.service == self.service and not routed.subset)

    def find_host(self, find_upstream: Callable[[str], Upstream | None], routed: Upstream) -> InstanceHost:
        """The host for a call whose route leads to ``routed``."""
        name = f"outbound|{self.address.port}||{self.service}"
        upstream, last = find_upstream(name), self._last_host
        if upstream is None:
            return self._host_without_cluster(name, routed)
        if last is None or last.upstream is not upstream or last.host.retired:
            last = self._last_host = InstanceHost(upstream, self._host_in(upstream))
        return last

    def _host_in(self, upstream: Upstream) -> Host:
        members = [each for each in upstream.hosts.values() if each.base is None and type(each.address) is Address]
        # An endpoint with another identity belongs to an earlier container with this address.
        members = [each for each in members if each.endpoint.identity == self.identity and each.endpoint.via is None]
        member = next((each for each in members if each.address == self.registered), None)
        if member is not None and self.address == self.registered and not self.is_stopping:
            return member
        if member is not None:
            host = self._new_host(member.endpoint)
        else:
            # A PeerAuthentication may disable mutual TLS for the whole service.
            mtls = any(each.endpoint.mtls for each in members) if members else self.accepts_mtls
            host = self._new_host(Endpoint("", 0, mtls=mtls, identity=self.identity))
        host.retired = upstream.retired
        # The balancer does not get this host, and the next change of the endpoints removes it.
        return upstream.hosts.setdefault((*Host.key(host.endpoint)[:3], f"instance {self.identity}"), host)

    def _host_without_cluster(self, name: str, routed: Upstream) -> InstanceHost:
        short_name, namespace, *_ = self.service.split(".")
        cluster = Cluster(
            name,
            service=self.service,
            service_name=short_name,
            service_namespace=namespace,
            port=self.address.port,
            client_protocol=True,
            tls=UpstreamTls(TlsMode.ISTIO_MUTUAL) if self.accepts_mtls else None,
        )
        upstream = Upstream(cluster, routed.connector, lambda: 0.0)
        host = self._new_host(Endpoint("", 0, mtls=self.accepts_mtls, identity=self.identity))
        # No configuration has this upstream, so its connections must end with their call.
        upstream.retired = host.retired = True
        return InstanceHost(upstream, host)

    def _new_host(self, endpoint: Endpoint) -> Host:
        host = Host(attrs.evolve(endpoint, host=self.address.host, port=self.address.port))
        host.address = DirectAddress(self.address.host, self.address.port)
        return host


@attrs.frozen
class InstanceDestination(Address):
    """The destination of a captured connection to an instance. ``host`` and ``port`` select the listener."""

    instance: Instance


@attrs.frozen
class OutsideDestination(Address):
    """The destination of a captured connection to a host outside the mesh."""

    names: frozenset[str]
    """The hosts in requests that mean this address, although a service has the same name."""

    def is_meant(self, authority: bytes) -> bool:
        """Whether the address selects the route of a request, and not its host."""
        return host_of(authority).decode("ascii", "replace").removesuffix(".") in self.names
