"""Route tables as RouteConfigurations, and which of them a filter chain uses. Pure.

An explicit proxy (HTTP_PROXY) has one table for all ports, and CONNECT routes.

Envoy has one table for a listener, but domains can contain ports. So each domain of table ``9080`` becomes
``DOMAIN:9080``, and ``*`` becomes ``*:9080``. Hosts without a port appear once, with the table that applies to them.
The rules are those of ``select_table`` in ``protocol/snapshot/matching.py``.

A snapshot's domains have no ports, and requests match them only by their host. The route configuration ``by port``
has the tables of an explicit proxy, where the port selects one of them.

Most chains use one table unchanged. An explicit proxy uses all tables, and a port for one service uses a single
virtual host. A gateway's server responds with 421 to requests for hosts of other servers, as ``proxy/http/router.py``
does.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Final, TypeVar

import attrs

from meshd.envoy.context import TranslationContext
from meshd.envoy.filters.forward_proxy import (
    CLUSTER_SUFFIX,
    loop_protection_host,
    use_dynamic_forward_proxy_clusters,
)
from meshd.envoy.filters.reasons import reason_option
from meshd.envoy.routes.hosts import (
    NO_HASHING,
    WITHOUT_PORT,
    NameRoute,
    RouteContext,
    add_header_condition,
    configuration,
    virtual_host,
    without_domains,
)
from meshd.envoy.routes.servers import ServerNames
from meshd.envoy.routes.tunnels import WILDCARD, Targets, Tunnel, Tunnels, connect_routes, tunnel_targets, tunnels
from meshd.envoy.tls import has_mesh_tls
from meshd.envoy.values import Json
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Hashing
from meshd.protocol.snapshot.differences import ReportDifference
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction, MatchKind, StringMatch
from meshd.protocol.snapshot.matching import HTTP_PROXY_TABLE
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteMatch, RouteTable, VirtualHost

# The routes of an explicit proxy: the port selects the route table, the host selects the virtual host.

Found = TypeVar("Found")

NAME: Final = "by port"
"""The name of the ``RouteConfiguration``."""
DEFAULT_PORT: Final = 80
"""The port for a host without one, if several are possible."""
UNKNOWN_HOST: Final = VirtualHost("nobody", (), ())
"""The virtual host for unknown hosts: 404."""


class _Table:
    """The virtual hosts of a table by their domains. ``default`` is the one for ``*``, and ``domains`` has all others."""

    def __init__(self, table: RouteTable) -> None:
        self.exact: dict[str, VirtualHost] = {}
        self.wildcards: dict[str, VirtualHost] = {}
        for host in table.virtual_hosts:
            for domain in map(str.lower, host.domains):
                if domain.endswith("*") and domain != "*":
                    raise ConfigError(
                        f"Envoy cannot distinguish the ports of {domain}: use complete hosts, or start this proxy "
                        "without --envoy",
                        origin=f"route table {table.name}",
                    )
                (self.wildcards if domain.startswith("*") else self.exact).setdefault(domain, host)
        self.default = self.wildcards.pop("*", UNKNOWN_HOST)
        self.domains = self.exact | self.wildcards
        self._find = _host_finder(self.domains)

    def find(self, domain: str) -> VirtualHost | None:
        """The virtual host for a host or a wildcard, except the one for ``*``."""
        found = self._find(domain)
        return None if found is self.default else found


def explicit_proxy(
    tables: Sequence[RouteTable],
    report: ReportDifference,
    *,
    hashing: Mapping[str, Hashing] = NO_HASHING,
    listeners: Sequence[Listener] = (),
    mesh_clusters: Container[str] = (),
    namespace: str = "",
    own_port: int = 0,
    name_route: NameRoute | None = None,
) -> Json:
    """One ``RouteConfiguration`` for a listener with ``route_by_port``, named ``by port``.

    Args:
        tables: All tables of a snapshot. Those with a port as their name are used, and ``http_proxy`` for other
            ports.
        report: Called with each feature that is left out.
        hashing: The hash settings of the snapshot's clusters, by their names.
        listeners: The listeners of the snapshot, which are the destinations of tunnels (CONNECT).
        mesh_clusters: The names of the clusters with the mesh's mutual TLS.
        namespace: The namespace of the proxy, whose services also have short names.
        own_port: The port to which the proxy is bound.
        name_route: See ``RouteContext``.

    Raises:
        ConfigError: Envoy does not support a setting that changes the result of requests.
    """
    numbered = {int(table.name): _Table(table) for table in tables if table.name.isdigit()}
    named = next((table for table in tables if table.name == HTTP_PROXY_TABLE), RouteTable(HTTP_PROXY_TABLE, ()))
    other_ports = _Table(named)
    default = numbered.get(DEFAULT_PORT, other_ports)
    targets: Tunnels = {**{f"*:{port}": Tunnel() for port in numbered}, **tunnels(listeners, namespace)}
    tunnel_ports = {int(end): other_ports for domain in targets if (end := domain.rpartition(":")[2]).isdigit()}
    hosts: dict[str, VirtualHost] = {}
    for port, table in (tunnel_ports | numbered).items():
        hosts |= {f"{domain}:{port}": host for domain, host in table.domains.items()}
        hosts[f"*:{port}"] = table.default
    owner = _host_finder(hosts)
    hosts |= {domain: owner(domain) or UNKNOWN_HOST for domain in targets if domain != WILDCARD}
    all_domains = (domain for table in (*numbered.values(), other_ports) for domain in table.domains)
    hosts |= {domain: _without_port(domain, numbered, default) for domain in dict.fromkeys(all_domains)}
    hosts |= {f"{domain}:*": host for domain, host in other_ports.exact.items()}
    first = tuple(_authority_routes(default, other_ports))
    hosts["*"] = (
        attrs.evolve(other_ports.default, routes=(*first, *other_ports.default.routes))
        if first
        else other_ports.default
    )
    context = RouteContext(report, hashing, name_route=name_route)
    return configuration(NAME, _virtual_hosts(hosts, targets, mesh_clusters, context, own_port))


def _host_finder(by_domain: Mapping[str, Found]) -> Callable[[str], Found | None]:
    """The virtual host that Envoy would use for a domain: an exact one, else the one of the longest wildcard."""
    lengths = sorted({len(domain) - 1 for domain in by_domain if domain.startswith("*")}, reverse=True)

    def find(domain: str) -> Found | None:
        if domain in by_domain:
            return by_domain[domain]
        wider = (f"*{domain[len(domain) - length :]}" for length in lengths if length < len(domain))
        return next((by_domain[each] for each in wider if each in by_domain), None)

    return find


def _without_port(domain: str, numbered: Mapping[int, _Table], default: _Table) -> VirtualHost:
    """The virtual host for a domain without a port: that of port 80, else that of the only port that has the domain."""
    by_port = {port: host for port, table in numbered.items() if (host := table.find(domain)) is not None}
    if DEFAULT_PORT in by_port:
        return by_port[DEFAULT_PORT]
    if by_port:
        return next(iter(by_port.values())) if len(by_port) == 1 else UNKNOWN_HOST
    return default.find(domain) or default.default


def _virtual_hosts(
    hosts: Mapping[str, VirtualHost],
    targets: Tunnels,
    mesh_clusters: Container[str],
    context: RouteContext,
    own_port: int,
) -> list[Json]:
    """Each virtual host with all its domains. The tables share the one for unknown hosts."""
    domains: dict[tuple[VirtualHost, Targets], list[str]] = {}
    tunnel_to = _host_finder(targets)
    for domain, host in hosts.items():
        if ":" in domain or domain == WILDCARD:
            tunnel = tunnel_to(domain) or Tunnel()
        else:
            # CONNECT always has a port. This only lets a service's names with and without it share a virtual host.
            tunnel = Tunnel(has_http=bool(host.service))
        domains.setdefault((host, tunnel_targets(tunnel, host, own_port)), []).append(domain)
    by_name: dict[str, Json] = {}
    for (host, destinations), each in domains.items():
        # Another one with the same name belongs to another port or tunnel, and differs.
        name = f"{host.name}'{len(by_name)}" if host.name in by_name else host.name
        port = next((int(end) for domain in each if (end := domain.rpartition(":")[2]).isdigit()), 0)
        result: Json = virtual_host(host, each, attrs.evolve(context, port=port)) | {"name": name}
        result["routes"][:0] = connect_routes(destinations, mesh_clusters)
        by_name[name] = result
    return list(by_name.values())


def _authority_routes(default: _Table, other_ports: _Table) -> Iterator[Route]:
    """Routes for cases that domains cannot express: wildcards at any port, and unknown hosts without a port."""
    for domain in sorted(other_ports.wildcards, key=len, reverse=True):
        condition = StringMatch(MatchKind.REGEX, f".+{re.escape(domain[1:])}:[0-9]+")
        yield from _routes_only_for(condition, other_ports.wildcards[domain])
    if default.default != other_ports.default:
        yield from _routes_only_for(WITHOUT_PORT, default.default)


def _routes_only_for(authority: StringMatch, host: VirtualHost) -> Iterator[Route]:
    """The routes of a virtual host for these authorities, and 404 for all other requests."""
    for route in (*host.routes, Route("", RouteMatch(), DirectResponse(404))):
        yield add_header_condition(route, ":authority", authority)


# Route tables as Envoy's ``RouteConfiguration``s.


_INVALID_IN_DOMAIN: Final = re.compile(r"[\x00\n\r]")
_PORT: Final = re.compile(r"(?:^|https?\.|\||:)(\d+)(?:$|[.|])")
"""The port in names of route tables: ``9080``, ``http.8080``, ``https.443.web.shop.default``, ``inbound|8080||``."""


def route_configuration(
    table: RouteTable,
    report: ReportDifference,
    *,
    hashing: Mapping[str, Hashing] = NO_HASHING,
    name_route: NameRoute | None = None,
) -> Json:
    """A route table, with its own name.

    Raises:
        ConfigError: Envoy does not support a setting that changes the result of requests.
    """
    context = _route_context(table, report, hashing, name_route)
    taken: set[str] = set()
    hosts = []
    for host in table.virtual_hosts:
        # The first virtual host with a domain keeps it. Envoy rejects duplicates, and line breaks, which no request has.
        lower = dict.fromkeys(map(str.lower, host.domains))
        domains = [each for each in lower if each not in taken and not _INVALID_IN_DOMAIN.search(each)]
        taken.update(domains)
        if domains:
            hosts.append(virtual_host(host, domains, context))
    return configuration(table.name, hosts) | {"ignore_port_in_host_matching": True}


def single_virtual_host_configuration(
    table: RouteTable,
    virtual_host_name: str,
    report: ReportDifference,
    *,
    hashing: Mapping[str, Hashing] = NO_HASHING,
    name_route: NameRoute | None = None,
) -> Json:
    """One virtual host for requests with any host (``HttpManager.virtual_host``), named ``TABLE/VIRTUAL HOST``.

    Raises:
        ConfigError: As in ``route_configuration``, or if the table has no such virtual host.
    """
    host = next((each for each in table.virtual_hosts if each.name == virtual_host_name), None)
    if host is None:
        raise ConfigError(f"route table {table.name} has no virtual host {virtual_host_name!r}")
    context = _route_context(table, report, hashing, name_route)
    return configuration(f"{table.name}/{host.name}", [virtual_host(host, ["*"], context)])


def _route_context(
    table: RouteTable, report: ReportDifference, hashing: Mapping[str, Hashing], name_route: NameRoute | None
) -> RouteContext:
    scheme = "https" if table.name.startswith("https.") else "http"
    return RouteContext(report, hashing, port_of(table), scheme, name_route=name_route)


def port_of(table: RouteTable) -> int:
    """The port in a table's name; 0 if there is none."""
    match = _PORT.search(table.name)
    return int(match[1]) if match else 0


# The route configuration of a filter chain, and its creation from the snapshot's tables.

EXPLICIT: Final = "explicit-proxy"


@attrs.frozen
class Routing:
    """A route configuration that is not created yet."""

    name: str
    http: HttpManager
    port: int = 0
    """The port to which an explicit proxy is bound."""
    server: tuple[str, FilterChain] | None = None
    """The listener and the server whose hosts are served, if there are hosts of other servers."""

    def make(self, context: TranslationContext, name_route: NameRoute | None = None) -> Json:
        """Envoy's ``RouteConfiguration``.

        Raises:
            ConfigError: Envoy does not support a setting that changes the result of requests.
        """
        http, hashing = self.http, context.hashing
        if http.route_by_port:
            listeners = context.listeners if context.limits.connect else ()
            result = explicit_proxy(
                tuple(context.tables.values()),
                context.report,
                hashing=hashing,
                listeners=listeners,
                mesh_clusters={name for name, each in context.clusters.items() if has_mesh_tls(each)},
                namespace=context.node.namespace,
                own_port=self.port if context.limits.connect else 0,
                name_route=name_route,
            )
            by_name_clusters = {
                name: name + CLUSTER_SUFFIX for name in context.clusters if name + CLUSTER_SUFFIX in context.caches
            }
            result = use_dynamic_forward_proxy_clusters(result, by_name_clusters)
            if self.port:
                loop_protection = loop_protection_host(self.port)
                result["virtual_hosts"] = [
                    *without_domains(result["virtual_hosts"], loop_protection["domains"]),
                    loop_protection,
                ]
        elif http.route_table not in context.tables:
            raise ConfigError(f"there is no route table {http.route_table!r}")
        elif http.virtual_host:
            result = single_virtual_host_configuration(
                context.route_table(http), http.virtual_host, context.report, hashing=hashing, name_route=name_route
            )
        else:
            table = context.tables[http.route_table]
            result = route_configuration(table, context.report, hashing=hashing, name_route=name_route)
        if self.server is not None:
            listener, chain = self.server
            result["virtual_hosts"] = [*_hosts_of_server(result["virtual_hosts"], context.servers[listener], chain)]
        return result | {"name": self.name}


def routing(
    listener: Listener, chain: FilterChain, http: HttpManager, *, port: int = 0, refuse_misdirected: bool = True
) -> Routing:
    """The route configuration for the requests of a filter chain. ``port`` is the bound port of the listener."""
    if http.route_by_port:
        return Routing(f"{EXPLICIT}@{listener.name}", http, port)
    name = f"{http.route_table}/{http.virtual_host}" if http.virtual_host else http.route_table
    has_other_servers = any(other is not chain and other.match != chain.match for other in listener.every_chain)
    if not (
        refuse_misdirected and listener.direction is Direction.GATEWAY and chain.tls is not None and has_other_servers
    ):
        return Routing(name, http)
    # The name must not depend on other chains, because Envoy drains the connections of a changed chain.
    digest = hashlib.sha256(repr((chain.name, chain.match)).encode()).hexdigest()[:12]
    return Routing(f"{name}@{listener.name}/{digest}", http, server=(listener.name, chain))


def _hosts_of_server(virtual_hosts: list[Json], servers: ServerNames, chain: FilterChain) -> Iterator[Json]:
    """Virtual hosts without domains of other servers, and one for those."""
    routed = [domain for host in virtual_hosts if host.get("routes") for domain in host["domains"]]
    unrouted = [domain for host in virtual_hosts if not host.get("routes") for domain in host["domains"]]
    of_other_servers = servers.refused(chain, routed, unrouted)
    yield from without_domains(virtual_hosts, of_other_servers)
    if of_other_servers:
        refusal = {"status": 421, "body": {"inline_string": "Misdirected Request"}}
        route = {
            "name": "misdirected",
            "match": {"prefix": "/"},
            "direct_response": refusal,
            "response_headers_to_add": [reason_option("NR")],
        }
        yield {"name": "misdirected", "domains": sorted(of_other_servers), "routes": [route]}
