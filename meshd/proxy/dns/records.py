"""The DNS names of the mesh with their addresses and ports, and the DNS answers for them. Pure.

A service with its own address keeps it. Other services, except headless ones, get a *virtual* address in
240.240.0.0/16. Only the proxy can receive connections to it; the address tells the proxy which service the client
means. It is computed from a hash of the name, so it is the same on every proxy and after every restart, unless two
names have the same hash.

Source: Istio's ``pkg/dns/client`` and its automatic allocation of addresses.

The resolver of the client may add search domains to a name before it sends a query. When a complete name of the mesh
arrives with a search domain, the response is an alias to the name. Otherwise every call would first send a query for
a name such as ``api.example.com.default.svc.cluster.local`` to the Internet. But ``vault.corp.example``
may be a real host, and not the service ``vault`` with a search domain. So the name servers are asked first, except for
the domain of a pod's namespace.

The proxy forwards requests for unknown hosts as plain text to the address of the name. A known service with a wrong
port must not be treated like this: the request would bypass mutual TLS and policies, and the client would get an
unclear error.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Protocol

import attrs

from meshd.caches import put_or_reset
from meshd.errors import ConfigError
from meshd.net.address import Address, is_ip_literal
from meshd.net.dns.message import IN, Code, Kind, Malformed, answer, make_error_response, read_question
from meshd.protocol.snapshot import packs
from meshd.protocol.snapshot.addresses import OUTBOUND, VIRTUAL_PREFIX, first_clusters, virtual_addresses
from meshd.protocol.snapshot.chains import kept_addresses
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.root import Snapshot

if TYPE_CHECKING:
    from meshd.protocol.snapshot.catalog import Catalog

MAX_CACHED_NAMES = 1024
"""The maximum number of remembered names from packs."""


class Names(Protocol):
    """The names of the mesh."""

    def find(self, name: str) -> tuple[str, ...] | None:
        """The addresses of a name. None when it is not a name of the mesh.

        Raises:
            ConfigError: the pack with this name cannot be read.
        """
        ...

    def owner(self, address: str) -> str:
        """The service with a virtual address; "" if there is none. Raises as ``find``."""
        ...


@attrs.frozen
class NameTable:
    """The names with their addresses. Names are in lower case; those of wildcards start with ``*.``."""

    names: Mapping[str, tuple[str, ...]] = attrs.field(factory=dict, repr=False)
    virtual: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    """The virtual addresses by host."""

    def find(self, name: str) -> tuple[str, ...] | None:
        """The addresses of a name. None when it is not a name of the mesh."""
        addresses = self.names.get(name)
        if addresses is not None:
            return addresses
        labels = name.split(".")
        for index in range(1, len(labels)):
            addresses = self.names.get("*." + ".".join(labels[index:]))
            if addresses is not None:
                return addresses
        return None

    def owner(self, address: str) -> str:
        """The service with a virtual address; "" if there is none."""
        return self._owners.get(address, "")

    @cached_property
    def _owners(self) -> Mapping[str, str]:
        return {address: host for host, address in self.virtual.items()}


@attrs.frozen
class PackedNames:
    """The names in the packs of a snapshot."""

    catalog: Catalog
    namespace: str
    _cache: dict[str, tuple[str, ...] | None] = attrs.field(factory=dict, init=False)
    """The last results, because many clients resolve a name for each call."""

    def find(self, name: str) -> tuple[str, ...] | None:
        if name not in self._cache:
            put_or_reset(self._cache, name, self._search(name), MAX_CACHED_NAMES)
        return self._cache[name]

    def _search(self, name: str) -> tuple[str, ...] | None:
        catalog = self.catalog
        # The name of a workload ends with that of its headless service.
        clusters = catalog.services((*packs.keys_for(name), *packs.suffixes(name)), self.namespace)
        groups = tuple(EndpointGroup(each.name, catalog.endpoints(each.name)) for each in clusters if each.headless)
        virtual = {each.service: address for each in clusters for address in catalog.get(packs.ADDRESS, each.service)}
        return table_of(Snapshot(clusters=clusters, endpoints=groups), self.namespace, virtual).find(name)

    def owner(self, address: str) -> str:
        return str(self.catalog.first(packs.OWNER, address) or "")


@attrs.frozen
class KeptNames:
    """Names of which some have another virtual address than the computed one."""

    names: Names
    kept: Mapping[str, str]
    """These addresses by host."""

    def find(self, name: str) -> tuple[str, ...] | None:
        found = self.names.find(name)
        if found and found[0].startswith(VIRTUAL_PREFIX) and (kept := self.kept.get(self.names.owner(found[0]))):
            return (kept,)
        return found

    def owner(self, address: str) -> str:
        return next((host for host, kept in self.kept.items() if kept == address), "") or self.names.owner(address)


def names_in(snapshot: Snapshot) -> Names:
    """The names for the proxy of a snapshot, with or without packs."""
    namespace = snapshot.telemetry.node.namespace
    kept = kept_addresses(snapshot.listeners)
    if snapshot.on_demand:
        from meshd.protocol.snapshot.catalog import catalog_of

        names: Names = PackedNames(catalog_of(snapshot), namespace)
    else:
        names = table_of(snapshot, namespace)
    return KeptNames(names, kept) if kept else names


def table_of(snapshot: Snapshot, namespace: str, virtual: Mapping[str, str] | None = None) -> NameTable:
    """The names for a proxy in this namespace.

    Short names of a Kubernetes service: ``reviews`` in its own namespace, ``reviews.default`` and
    ``reviews.default.svc`` in all. ``virtual``: the virtual addresses, if the snapshot has only some of the services.
    """
    services = first_clusters(snapshot.clusters)
    endpoints, workloads = _endpoints(snapshot, services)
    virtual = virtual_addresses(services.values()) if virtual is None else virtual
    names: dict[str, tuple[str, ...]] = {}
    for host, cluster in sorted(services.items()):
        addresses = cluster.addresses or endpoints.get(host, ())
        if host in virtual:
            addresses = (virtual[host],)
        if addresses:
            for name in names_of(cluster, namespace):
                names.setdefault(name, addresses)
                for workload, workload_addresses in workloads.get(host, {}).items():
                    names.setdefault(f"{workload}.{name}", workload_addresses)
    return NameTable(names, virtual)


def _endpoints(
    snapshot: Snapshot, services: Mapping[str, Cluster]
) -> tuple[dict[str, tuple[str, ...]], dict[str, dict[str, tuple[str, ...]]]]:
    """The addresses of headless services and of their workloads, by name."""
    headless = {cluster.name: host for host, cluster in services.items() if cluster.headless}
    addresses: dict[str, tuple[str, ...]] = {}
    workloads: dict[str, dict[str, tuple[str, ...]]] = {}
    for group in snapshot.endpoints:
        host = headless.get(group.cluster)
        if host is None:
            continue
        endpoints = [each for each in group.endpoints if is_ip_literal(each.host) and each.is_addressable]
        addresses[host] = tuple(dict.fromkeys(each.host for each in endpoints if not each.unready))
        named: dict[str, tuple[str, ...]] = {}
        workloads[host] = named
        for each in endpoints:
            if each.hostname:
                named[each.hostname] = tuple(dict.fromkeys((*named.get(each.hostname, ()), each.host)))
    return addresses, workloads


def names_of(cluster: Cluster, namespace: str) -> tuple[str, ...]:
    """The names, in lower case, of a service for clients in a namespace."""
    host = cluster.service.lower()
    short = f"{cluster.service_name}.{cluster.service_namespace}".lower()
    if not host.startswith(f"{short}.svc."):
        return (host,)
    short_names = (cluster.service_name.lower(),) if cluster.service_namespace == namespace else ()
    return (host, f"{short}.svc", short, *short_names)


# Decides about one DNS query: answer it from the names of the mesh, or forward it.

TTL = 30
"""Seconds for which clients may cache a response (Istio)."""


@attrs.frozen
class Reply:
    """The message to send, and its category for the metrics. With ``message`` b"", nothing is sent."""

    result: str
    message: bytes = attrs.field(default=b"", repr=False)
    tentative: bool = False
    """The message applies only if the name servers say that the name does not exist."""


def _find(name: str, table: Names, search: tuple[str, ...], ndots: int) -> tuple[tuple[str, ...] | None, str]:
    """The addresses of a name; and, when the query had a search domain, the name without it."""
    if not name.isascii() or "\\" in name:
        return None, ""
    addresses = table.find(name)
    alias = ""
    for domain in search:
        if addresses is not None:
            break
        if name.endswith(f".{domain}"):
            alias = name.removesuffix(f".{domain}")
            addresses = table.find(alias) if alias.count(".") < ndots else None
    return addresses, alias


def reply_to(
    message: bytes,
    table: Names | None,
    search: tuple[str, ...] = (),
    *,
    ndots: int = 15,
    turn: int = 0,
    udp: bool = True,
) -> Reply | None:
    """The response, if the names of the mesh suffice. None when the query must be forwarded.

    Args:
        message: A client's query.
        table: The names of the mesh. None while there is no configuration, because names of the mesh would then seem
            not to exist.
        search: The search domains of the machine.
        ndots: Clients send names with this number of dots without a search domain first. A longer name that looks
            completed is therefore another name (``shop.eu.example.com`` is not service ``shop`` of namespace ``eu``).
        turn: Number of the first address in the response. It changes each time, so that clients use all addresses.
        udp: The response must fit into one UDP packet.
    """
    try:
        question = read_question(message)
    except Malformed as error:
        return Reply("malformed", make_error_response(message, error.code) if error.code is not None else b"")
    if table is None:
        return Reply("not_ready", make_error_response(message, Code.SERVER_FAILURE))
    if question.record_class != IN or question.kind not in (Kind.A, Kind.AAAA):
        return None
    try:
        found, alias = _find(question.name, table, search, ndots)
    except ConfigError:
        # Another name server must not answer for a name that may belong to the mesh.
        return Reply("not_ready", make_error_response(message, Code.SERVER_FAILURE))
    if found is None:
        return None
    addresses = tuple(each for each in found if (":" in each) == (question.kind == Kind.AAAA))
    first = turn % len(addresses) if addresses else 0
    limit = question.size if udp else 0
    message = answer(question, addresses[first:] + addresses[:first], ttl=TTL, alias=alias, limit=limit)
    in_namespace = bool(alias) and ".svc." in search[0] and question.name == f"{alias}.{search[0]}"
    return Reply("mesh", message, tentative=bool(alias) and not in_namespace)


# Explains why a service of the mesh cannot be reached at a port or an address.

MAX_LISTED_PORTS = 10
"""Maximum number of ports in one message."""
MAX_SIMILAR_NAMES = 3
SIMILAR_PREFIX = 3
"""Number of first letters that similar names have in common."""


def unreachable_port_reason(
    clusters: Iterable[Cluster], host: str, port: int, namespace: str, *, external: bool = False
) -> str:
    """Why a host cannot be reached at a port. "" when it is not a service of the mesh.

    Args:
        clusters: All clusters of the proxy.
        host: The host in the request.
        port: The port, which has no route.
        namespace: The namespace of the client, where services have short names.
        external: Whether services outside the mesh (ServiceEntries) count, too.
    """
    host = host.lower().rstrip(".")
    # Each name of a service is the beginning of its full name. This quick test excludes most clusters.
    matching = [
        cluster
        for cluster in clusters
        if (external or not cluster.external)
        and not cluster.subset
        and cluster.service.lower().startswith(host)
        and cluster.name.startswith(OUTBOUND)
        and host in names_of(cluster, namespace)
    ]
    if not matching:
        return ""
    ports = sorted({cluster.port for cluster in matching})
    if port in ports:
        return (
            f"port {port} of {host} does not speak HTTP: connect to its own local port ($MESH_NAME_URL in `meshd up`,"
            f" or else --bind {host}:{port}=:PORT)"
        )
    return _missing_port_reason(host, port, ports)


def unreachable_address_reason(
    clusters: Iterable[Cluster], virtual: Mapping[str, str], address: Address, *, final: bool = True
) -> str:
    """Why the proxy cannot connect to an address. "" when it is not a virtual address.

    A virtual address stands for a service, but no machine has it. A connection to it would leave this machine through
    the default route.

    Args:
        clusters: All clusters of the proxy.
        virtual: The virtual addresses by host.
        address: The destination.
        final: Whether the address is all that is known. Otherwise a listener, which knows the ports of the service,
            will decide.
    """
    host = next((host for host, virtual_address in virtual.items() if virtual_address == address.host), "")
    if not host:
        return ""
    ports = sorted({each.port for each in clusters if each.service == host and each.name.startswith(OUTBOUND)})
    if address.port in ports:
        if not final:
            return ""
        return f"{address} is the address of {host}, but this port is only for HTTP, or a Sidecar resource excludes it"
    return _missing_port_reason(host, address.port, ports)


def is_other_port_of_external_host(clusters: Iterable[Cluster], host: str, port: int) -> bool:
    """Whether a host is outside the mesh, and its ServiceEntries say nothing about a port.

    Such a port is treated as if they did not exist, unless the policies of a waypoint restrict this caller.
    """
    own = [each for each in clusters if each.service == host and each.name.startswith(OUTBOUND)]
    return bool(own) and all(each.external and each.port != port and not each.tcp_refusal for each in own)


def _missing_port_reason(host: str, port: int, ports: Sequence[int]) -> str:
    return f"{host} is a mesh service, but has no port {port}; its ports are {format_ports(ports)}"


def format_ports(ports: Sequence[int]) -> str:
    """Ports for people: ``80, 8080``. A long list is shortened."""
    return ", ".join(map(str, ports[:MAX_LISTED_PORTS])) + (", ..." if len(ports) > MAX_LISTED_PORTS else "")


def similar_services_hint(clusters: Iterable[Cluster], host: str) -> str:
    """A hint with the services whose names start like an unknown name. "" when there are none."""
    start = host.lower()[:SIMILAR_PREFIX]
    names = dict.fromkeys(
        f"{each.service_name}.{each.service_namespace}"
        for each in clusters
        if not each.external and each.service_name.startswith(start) and each.name.startswith(OUTBOUND)
    )
    named = ", ".join(list(names)[:MAX_SIMILAR_NAMES])
    return f"; similar mesh services: {named}" if named else ""
