"""What EgressPolicies mean for one proxy: the hosts that it refuses, and the headers that it adds for the others. Pure.

Only the identity in the proxy's certificate counts. A proxy that cannot add the headers refuses the host, with parts
that every proxy supports.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.compiler.clusters import closed_cluster
from meshd.config.compiler.refusals import with_chains, with_http_10
from meshd.config.compiler.routes.hosts import LEGACY_PORT
from meshd.config.compiler.services import SNIFFED_HTTP
from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.kinds.kubernetes import Secret
from meshd.config.model.hosts import is_visible
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.model.secrets import credential_name, credential_ref
from meshd.config.model.unsupported.parts import REFUSAL_BODY, REFUSAL_STATUS
from meshd.grouping import grouped
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, SecretHeader, SecretHeaders, TlsMode
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, RouteMatch
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteTable, VirtualHost

Secrets = Mapping[tuple[str, str], Secret]
HTTPS_PORT: Final = 443
_FIRST_FORMAT_WITH_HEADERS: Final = 15


@attrs.frozen
class HostHeaders:
    """The headers of one policy that names a proxy."""

    host: str
    namespace: str
    policy: str
    headers: tuple[SecretHeader, ...]


@attrs.frozen
class EgressAccess:
    """The result of all EgressPolicies for one proxy."""

    denied: tuple[tuple[str, str], ...] = ()
    """Each host with the reason."""
    headers: tuple[HostHeaders, ...] = ()
    differences: tuple[Difference, ...] = ()


def egress_access(mesh: Mesh, scope: ProxyAttributes) -> EgressAccess:
    """Decide about each host that has a policy."""
    account = f"{scope.namespace}/{scope.service_account}"
    applying = (policy for policy in mesh.egress_policies if _applies(policy, mesh, scope.namespace))
    denied: list[tuple[str, str]] = []
    headers: list[HostHeaders] = []
    differences: list[Difference] = []
    for host, policies in grouped((policy.resource.host, policy) for policy in applying).items():
        naming = [policy for policy in policies if account in policy.resource.accounts(policy.namespace)]
        with_headers = [policy for policy in naming if policy.resource.keys]
        if not naming:
            denied.append((host, _unnamed_reason(policies[0])))
        elif reason := _withheld_reason(with_headers, scope):
            denied.append((host, reason))
            if scope.envoy:
                problem = f"Envoy cannot add headers from Secrets, so it refuses the calls to {host}"
                differences.append(Difference(problem, resource=str(with_headers[0]), refuses=True))
        else:
            headers += map(_host_headers, with_headers)
    return EgressAccess(tuple(denied), tuple(headers), tuple(differences))


def _applies(policy: NamedResource[EgressPolicy], mesh: Mesh, namespace: str) -> bool:
    """A policy reaches as far as its ServiceEntry, even if a Sidecar hides that, and so makes the host an unknown one."""
    if policy.namespace in (namespace, mesh.root_namespace):
        return True
    entries = (
        service for service in mesh.by_host.get(policy.resource.host, ()) if service.namespace == policy.namespace
    )
    return any(is_visible(service.export_to, service.namespace, namespace) for service in entries)


def _unnamed_reason(policy: NamedResource[EgressPolicy]) -> str:
    """It names no caller, so that all denied sidecars share their outbound side."""
    host = policy.resource.host
    if policy.stands_in:
        return f"{policy} is invalid, so meshd refuses all calls to {host}: correct it"
    return f"{policy} does not allow this service to call {host}: add it with `meshd external add`"


def _withheld_reason(policies: Sequence[NamedResource[EgressPolicy]], scope: ProxyAttributes) -> str:
    """Why a named proxy does not get the headers of these policies; "" if it does."""
    proxy = "gateway" if scope.kind == GATEWAY else "sidecar"
    for policy in policies:
        if scope.intercept and not policy.resource.allowIntercepts:
            return f"an intercept does not get the key of {policy}: see `meshd external add --allow-intercepts`"
        if scope.envoy:
            return f"Envoy cannot add the key of {policy}: start this {proxy} without --envoy"
        if scope.reads < _FIRST_FORMAT_WITH_HEADERS:
            # COMPAT(0.9.0): the gate alone would stop all changes for such a proxy.
            return f"this {proxy} is too old to add the key of {policy}: upgrade it"
    return ""


def _host_headers(policy: NamedResource[EgressPolicy]) -> HostHeaders:
    headers = (
        SecretHeader(key.header.lower(), credential_name(policy.namespace, key.secret), key.prefix)
        for key in policy.resource.keys
    )
    return HostHeaders(policy.resource.host, policy.namespace, str(policy), tuple(headers))


def unsafe_cluster_reason(cluster: Cluster, namespace: str) -> str:
    """Why another server than the host could get what a policy of this namespace sends to a cluster; "" if none can."""
    host, tls = cluster.service, cluster.tls
    if cluster.service_namespace != namespace:
        # The DestinationRules of that namespace could name any CA.
        return f"the ServiceEntry for {host} must be in the namespace {namespace}, not in {cluster.service_namespace}"
    if tls is None or tls.mode not in (TlsMode.SIMPLE, TlsMode.MUTUAL):
        return f"port {cluster.port} of {host} has no TLS: set tls.mode to SIMPLE in its DestinationRule"
    if tls.insecure_skip_verify:
        return f"the certificate of {host} is not verified: remove insecureSkipVerify from its DestinationRule"
    if tls.sni not in ("", host) or tls.subject_alt_names not in ((), (host,)):
        return f"the certificate of another name than {host} would be accepted: remove sni and subjectAltNames"
    return ""


def with_secret_headers(snapshot: Snapshot, granted: Iterable[HostHeaders], secrets: Secrets) -> Snapshot:
    """The outbound side of a sidecar, or a gateway, with the headers. No later step may change the TLS of a cluster."""
    by_host = grouped((each.host, each) for each in granted)
    clusters = tuple(
        attrs.evolve(cluster, secret_headers=_secret_headers(cluster, by_host[cluster.service]))
        if cluster.service in by_host
        else cluster
        for cluster in snapshot.clusters
    )
    used = (header.secret for each in clusters if each.secret_headers for header in each.secret_headers.headers)
    refs = sorted((*snapshot.secrets, *(credential_ref(secrets, name) for name in set(used))), key=lambda ref: ref.name)
    return attrs.evolve(snapshot, clusters=clusters, secrets=tuple(refs))


def _secret_headers(cluster: Cluster, granted: Sequence[HostHeaders]) -> SecretHeaders:
    """Of two headers with one name, that of the older policy counts."""
    headers: dict[str, SecretHeader] = {}
    for each in granted:
        if reason := unsafe_cluster_reason(cluster, each.namespace):
            return SecretHeaders(each.policy, refusal=f"the key of {each.policy} is not sent, because {reason}")
        for header in each.headers:
            headers.setdefault(header.name, header)
    return SecretHeaders(granted[0].policy, tuple(headers.values()))


# The refusals. ``refuse_traffic`` would read the whole snapshot again for each host.


def denied_clusters(snapshot: Snapshot, denied: Iterable[tuple[str, str]]) -> frozenset[str]:
    """The names of the clusters that must have no endpoints."""
    hosts = dict(denied)
    if not hosts:
        return frozenset()
    return frozenset(cluster.name for cluster in snapshot.clusters if cluster.service in hosts)


def with_closed_clusters(snapshot: Snapshot, denied: Iterable[tuple[str, str]]) -> Snapshot:
    """No route or filter then reaches a denied host under another name."""
    reasons = dict(denied)
    closed = denied_clusters(snapshot, reasons.items())
    clusters = (
        closed_cluster(each, reasons[each.service]) if each.name in closed else each for each in snapshot.clusters
    )
    groups = (EndpointGroup(each.cluster, ()) if each.cluster in closed else each for each in snapshot.endpoints)
    return attrs.evolve(snapshot, clusters=tuple(clusters), endpoints=tuple(groups))


def with_outbound_access(snapshot: Snapshot, access: EgressAccess, secrets: Secrets) -> Snapshot:
    """The outbound side of a sidecar."""
    snapshot = with_secret_headers(snapshot, access.headers, secrets)
    snapshot = _with_name_listeners(with_closed_clusters(snapshot, access.denied), access.denied)
    reasons = dict(access.denied)
    known = {cluster.service for cluster in snapshot.clusters}
    for each in access.headers:
        if each.host not in known:
            # Its requests would pass as plaintext.
            reasons[each.host] = f"the key of {each.policy} needs a ServiceEntry for {each.host} that this sidecar sees"
    if not reasons:
        return snapshot
    snapshot = with_chains(snapshot, lambda _listener, chain: with_http_10(chain))
    return attrs.evolve(snapshot, route_tables=tuple(_refuse_hosts(table, reasons) for table in snapshot.route_tables))


def _refusal_name(host: str) -> str:
    return f"{names.EGRESS_POLICY_PREFIX}{host}]"


def _refuse_hosts(table: RouteTable, reasons: Mapping[str, str]) -> RouteTable:
    def refusal(host: str) -> tuple[Route]:
        return (Route(_refusal_name(host), RouteMatch(), DirectResponse(REFUSAL_STATUS, REFUSAL_BODY, reasons[host])),)

    hosts = []
    for host in table.virtual_hosts:
        name = host.service or host.domains[0]
        hosts.append(attrs.evolve(host, routes=refusal(name)) if name in reasons else host)
    # The table of one service sends no request to another host.
    if ":" not in table.name:
        domains = {domain for host in hosts for domain in host.domains}
        hosts += (VirtualHost(_refusal_name(name), (name,), refusal(name)) for name in reasons if name not in domains)
    return RouteTable(table.name, tuple(sorted(hosts, key=lambda host: host.name)))


def _with_name_listeners(snapshot: Snapshot, denied: Iterable[tuple[str, str]]) -> Snapshot:
    """The outbound side of a sidecar, which reads the hosts of captured web calls even if a Sidecar hides them all."""
    listeners = {listener.name: listener for listener in snapshot.listeners}
    virtual = listeners[names.VIRTUAL_OUTBOUND]

    def listener_at(port: int, *chains: FilterChain) -> Listener:
        name = names.listener("", port)
        new = Listener(name, port, Direction.OUTBOUND, chains, bound=False, default_chain=virtual.default_chain)
        return listeners.get(name, new)

    manager = attrs.evolve(next(chain.http for chain in virtual.chains if chain.http), route_by_port=False)
    http = listener_at(LEGACY_PORT, FilterChain(names.listener("", LEGACY_PORT), SNIFFED_HTTP, http=manager))
    listeners[http.name] = http

    https = listener_at(HTTPS_PORT)
    known = {server_name for chain in https.chains for server_name in chain.match.server_names}
    refusing = tuple(
        FilterChain(_refusal_name(host), FilterChainMatch(server_names=(host,)), tcp=TcpProxy.to("", reason))
        for host, reason in denied
        if host not in known
    )
    if refusing:
        listeners[https.name] = attrs.evolve(https, chains=(*https.chains, *refusing))
    return attrs.evolve(snapshot, listeners=tuple(listeners[name] for name in sorted(listeners)))
