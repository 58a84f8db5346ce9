"""The cluster and endpoints to which a proxy sends a request, and why it prefers some endpoints (priority, locality, zone). Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration, find_cluster
from meshd.analysis.explain.decision import ConnectionSecurity, Decision, LocalityPreference, Verdict
from meshd.analysis.explain.request import Call
from meshd.analysis.explain.routing import end_decision
from meshd.config.model.discovery.localities import NETWORK
from meshd.config.model.discovery.workloads import Backend, selects
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import ConfigError, Denied
from meshd.grouping import grouped
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.cluster import (
    OVERPROVISIONING,
    Balancing,
    Cluster,
    Discovery,
    Endpoint,
    Hashing,
    OutlierDetection,
    TlsMode,
    UpstreamTls,
)
from meshd.protocol.snapshot.matches import Direction, Recorder, Step
from meshd.protocol.snapshot.names import BLACK_HOLE, BLOCK_ALL
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.tunnels import TUNNEL_NETWORK
from meshd.proxy.addresses import parse_authority_address
from meshd.proxy.dns.records import unreachable_port_reason
from meshd.proxy.http.credentials import secret_values
from meshd.proxy.reasons import blocked_host_reason, closed_connection_reason, missing_destination_reason
from meshd.proxy.upstream.names import no_endpoints_reason, unknown_endpoint_reason, workload_name
from meshd.request.exchange import ConnectionInfo
from meshd.text import format_count

MIN_HEALTHY_PERCENT: Final = math.ceil(100 * 100 / OVERPROVISIONING)
"""The percentage of healthy endpoints that is enough for the whole load: 72."""
_LOCALITY_PARTS: Final = ("region", "zone", "subzone")


def locality_preferences(cluster: Cluster, endpoints: Sequence[Endpoint]) -> tuple[LocalityPreference, ...]:
    """The role of each group of endpoints; nothing if all have the same."""
    if cluster.zones is None and not any(each.priority or each.locality_weight for each in endpoints):
        return ()
    groups = grouped(((each.priority, each.locality), each) for each in endpoints)
    _, first = min(groups)
    detection = cluster.outlier_detection
    # With few endpoints, a small maxEjectionPercent never allows an ejection.
    ejects = detection is not None and len(endpoints) * detection.max_ejection_percent >= 100
    preferences = []
    for (priority, locality), members in sorted(groups.items()):
        total = sum(group[0].locality_weight for (other, _), group in groups.items() if other == priority)
        reasons = [_failover_text(priority, _locality_difference(first, locality), ejects=ejects)] if priority else []
        if members[0].locality_weight:
            reasons.append(
                f"{100 * members[0].locality_weight / total:.3g} % of the requests {'then' if priority else ''}"
            )
        elif not priority and cluster.zones is not None:
            is_local = locality == cluster.zones.here
            reasons.append(
                "the caller's own zone"
                if is_local
                else "gets the requests that exceed the capacity of the callers' own zones"
            )
        addresses = tuple(each.name for each in members)
        detail = ", ".join(reason.strip() for reason in reasons) or "preferred"
        preferences.append(LocalityPreference(addresses, locality, used=not priority, because=detail))
    return tuple(preferences)


def with_excluded_localities(config: MeshConfiguration, scope: ProxyAttributes, decision: Decision) -> Decision:
    """A decision that also shows the endpoints that the proxy did not get, because their localities get no share."""
    cluster = config.cluster(scope, decision.cluster)
    service = config.service(cluster, scope) if cluster is not None else None
    if cluster is None or service is None:
        return decision
    view = config.view(scope)
    proxy = dict(view.localities(service)).get(cluster.name)
    if proxy is None or not proxy.shares:
        return decision
    labels = config.subset_labels(service, cluster.subset, scope) or ()
    by_locality: dict[str, list[str]] = {}
    for backend in dict(config.mesh.backends[service.host, service.namespace]).get(cluster.port, ()):
        address = str(Address(backend.host, backend.port))
        if (
            set(endpoint_names(backend)).isdisjoint(decision.endpoints)
            and not backend.unready
            and selects(labels, backend.labels)
        ):
            by_locality.setdefault(backend.locality, []).append(address)
    excluded = tuple(
        LocalityPreference(tuple(addresses), locality, used=False, because="no share: distribute has other localities")
        for locality, addresses in sorted(by_locality.items())
    )
    if excluded and not decision.endpoints:
        reason = f"distribute sends all requests to localities where {service.host} has no endpoint"
        return attrs.evolve(decision, reason=reason, preferences=excluded)
    return attrs.evolve(decision, preferences=(*decision.preferences, *excluded))


def endpoint_names(backend: Backend) -> tuple[str, ...]:
    """The names that the endpoint of a backend can have."""
    scopes = ("", backend.labels.get(NETWORK, "") if backend.tunnel is None else TUNNEL_NETWORK)
    return tuple(Endpoint(backend.host, backend.port, address_scope=each).name for each in scopes)


def endpoint_weights(snapshot: Snapshot, decision: Decision) -> dict[str, float]:
    """The endpoints that get the calls of a decision now, by name, each with its relative share."""
    ejected = {each.endpoint for each in decision.ejected if each.by}
    # If all are ejected, the proxy may use any of them again.
    names = set(decision.endpoints) - ejected or set(decision.endpoints)
    listed = next((group.endpoints for group in snapshot.endpoints if group.cluster == decision.cluster), ())
    usable = [endpoint for endpoint in listed if endpoint.name in names]
    priority = min((endpoint.priority for endpoint in usable), default=0)
    weights = {}
    for members in grouped((each.locality, each) for each in usable if each.priority == priority).values():
        total = sum(endpoint.weight for endpoint in members)
        for endpoint in members:
            weights[endpoint.name] = endpoint.weight * (endpoint.locality_weight or total) / (total or 1)
    return weights


def _failover_text(priority: int, difference: str, *, ejects: bool) -> str:
    if not ejects:
        # Unhealthy endpoints count until they are removed.
        return f"{difference}, used if no earlier endpoint is left"
    if priority > 1:
        return f"{difference}, used if the earlier endpoints cannot handle the load"
    return f"{difference}, used if fewer than {MIN_HEALTHY_PERCENT} % of the preferred endpoints are healthy"


def _locality_difference(first: str, locality: str) -> str:
    """The difference to the locality of the preferred endpoints."""
    one, other = ((*each.split("/"), "", "")[:3] for each in (first, locality))
    differing = (name for name, part, other_part in zip(_LOCALITY_PARTS, one, other, strict=True) if part != other_part)
    return f"another {name}" if (name := next(differing, "")) else "fewer labels in common with the caller"


UNAVAILABLE: Final = 503
MASKED_VALUE: Final = "***"


def select_endpoints(
    snapshot: Snapshot,
    info: ConnectionInfo,
    decision: Decision,
    record: Recorder,
    endpoints_known: Callable[[Cluster], bool],
) -> Decision:
    """Adds endpoints and TLS mode, or the reason why no endpoint can respond."""
    name = decision.cluster
    cluster = find_cluster(snapshot, name)
    status = UNAVAILABLE if decision.route_config else 0
    if cluster is None:
        status = status and (decision.missing_status or status)
        reason = missing_destination_reason(snapshot.clusters, name, decision.missing)
        return _fail_decision(decision, record, reason, status, "NC")
    endpoints = next((group.endpoints for group in snapshot.endpoints if group.cluster == name), ())
    addresses = tuple(each.name for each in endpoints)
    preferred = locality_preferences(cluster, [each for each in endpoints if not each.unready])
    decision = attrs.evolve(
        decision, endpoints=addresses, limits=cluster.limits, preferences=preferred, gateways=_gateways_of(endpoints)
    )
    if info.direction is not Direction.INBOUND:
        decision = attrs.evolve(
            decision, mtls=upstream_connection_security(cluster, endpoints, by_requests=bool(decision.route_config))
        )
    if name == BLACK_HOLE:
        reason = closed_connection_reason(snapshot.clusters, info, snapshot.telemetry.node.namespace)
        return attrs.evolve(_fail_decision(decision, record, reason, status), verdict=Verdict.RESET)
    if cluster.discovery is not Discovery.ORIGINAL_DESTINATION and not endpoints and endpoints_known(cluster):
        return _fail_decision(decision, record, no_endpoints_reason(cluster), status)
    detail = _endpoints_text(cluster, addresses)
    if cluster.outlier_detection is not None:
        detail += f"; {_outlier_detection_text(cluster.outlier_detection, 0 if cluster.discovery is Discovery.DNS else len(addresses))}"
    record(Step("cluster", -1, matched=True, because=detail, name=name))
    return decision


def _gateways_of(endpoints: Sequence[Endpoint]) -> tuple[tuple[str, str], ...]:
    networks = dict.fromkeys(each.via for each in endpoints if each.via is not None)
    return tuple((str(Address(*gateway)), network.name) for network in networks for gateway in network.gateways)


def _fail_decision(decision: Decision, record: Recorder, reason: str, status: int, flag: str = "UH") -> Decision:
    """Ends a decision at its cluster."""
    record(Step("cluster", -1, matched=False, because=reason, name=decision.cluster))
    return attrs.evolve(end_decision(decision, Verdict.NO_HEALTHY_UPSTREAM, reason, status), flags=(flag,))


def with_missing_mirrors(snapshot: Snapshot, decision: Decision) -> Decision:
    """The decision, with the reason for each mirror that does not exist. The proxy ignores such mirrors."""
    mirrors = (
        each
        if find_cluster(snapshot, each.cluster) is not None
        else attrs.evolve(each, missing=missing_destination_reason(snapshot.clusters, each.cluster, decision.missing))
        for each in decision.mirrors
    )
    return attrs.evolve(decision, mirrors=tuple(mirrors))


def send_to_named_host(
    snapshot: Snapshot, mode: Direction, call: Call, decision: Decision, record: Recorder
) -> Decision:
    """Selects one workload of a headless service, if the client did, as ``proxy/upstream/discovery.py`` does."""
    cluster = find_cluster(snapshot, decision.cluster)
    if cluster is None or not cluster.headless or mode is not Direction.OUTBOUND or not decision.endpoints:
        return decision
    endpoints = next(group.endpoints for group in snapshot.endpoints if group.cluster == cluster.name)
    authority = (decision.rewritten.host or call.authority) if decision.route_config else ""
    name = workload_name(cluster, authority.encode())
    selected = [each for each in endpoints if name and each.hostname == name]
    selected = selected or [each for each in endpoints if each.is_addressable and each.host == call.address]
    if not selected and name:
        reason = unknown_endpoint_reason(cluster, name)
        return _fail_decision(decision, record, reason, UNAVAILABLE)
    if len(selected) != 1:
        ready = tuple(each.name for each in endpoints if not each.unready)
        decision = attrs.evolve(decision, endpoints=ready)
        status = UNAVAILABLE if decision.route_config else 0
        return decision if ready else _fail_decision(decision, record, no_endpoints_reason(cluster), status)
    record(Step("cluster", -1, matched=True, because="the workload that the client selected", name=cluster.name))
    return attrs.evolve(decision, endpoints=(selected[0].name,))


def send_to_application(snapshot: Snapshot, request: RequestHead, decision: Decision, record: Recorder) -> Decision:
    """Refuses calls to unknown hosts with a name of the mesh, as the proxy does (``proxy/dns/records.py``)."""
    cluster = find_cluster(snapshot, decision.cluster)
    if cluster is None or cluster.discovery is not Discovery.ORIGINAL_DESTINATION:
        return decision
    try:
        target = parse_authority_address(request)
    except ConfigError:
        return decision
    reason = unreachable_port_reason(snapshot.clusters, target.host, target.port, snapshot.telemetry.node.namespace)
    if not reason:
        return decision
    return _fail_decision(decision, record, reason, UNAVAILABLE)


def with_secret_headers(snapshot: Snapshot, request: RequestHead, decision: Decision, record: Recorder) -> Decision:
    """Adds the headers of an EgressPolicy without their values, or refuses as ``proxy/http/credentials.py`` does."""
    cluster = find_cluster(snapshot, decision.cluster)
    if cluster is None or cluster.secret_headers is None or decision.verdict is not Verdict.ALLOW:
        return decision
    sent = RequestHead(request.method, request.target, decision.rewritten.host.encode() or request.authority)
    versions = {secret.name: secret.version for secret in snapshot.secrets}
    try:
        values = secret_values(cluster, sent, lambda name: MASKED_VALUE if versions.get(name) else "")
    except Denied as error:
        record(Step("cluster", -1, matched=False, because=error.detail, name=cluster.name))
        return end_decision(decision, Verdict.DENY, error.detail, error.status)
    added = {name.decode(): MASKED_VALUE for name, _ in values}
    kept = (pair for pair in decision.headers if pair[0] not in added)
    return attrs.evolve(decision, headers=(*kept, *added.items()))


def refuse_denied_host(snapshot: Snapshot, info: ConnectionInfo, decision: Decision, record: Recorder) -> Decision:
    """Ends an outbound TCP connection that an EgressPolicy forbids, as ``proxy/downstream/tcp.py`` does."""
    if snapshot.process is None or info.direction is not Direction.OUTBOUND or decision.route_config:
        return decision
    reason = snapshot.process.denial_of(info.server_name)
    if not reason:
        return decision
    record(Step("cluster", -1, matched=False, because=reason, name=decision.cluster))
    return end_decision(decision, Verdict.DENY, reason)


def explain_blocked_host(snapshot: Snapshot, request: RequestHead, decision: Decision) -> Decision:
    """Adds why the proxy refuses an unknown host (``REGISTRY_ONLY``), as ``proxy/compiler.py`` does."""
    if decision.virtual_host != BLOCK_ALL:
        return decision
    reason = blocked_host_reason(snapshot.clusters, request, snapshot.telemetry.node.namespace)
    return attrs.evolve(decision, reason=reason)


def _endpoints_text(cluster: Cluster, endpoints: tuple[str, ...]) -> str:
    if cluster.discovery is Discovery.ORIGINAL_DESTINATION:
        return "the host of the call, resolved with DNS" if cluster.dynamic_dns else "the original address of the call"
    if len(endpoints) == 1 and cluster.discovery is not Discovery.DNS:
        return "one endpoint"
    text = "this configuration does not contain its endpoints"
    if endpoints:
        text = f"{len(endpoints)} endpoints" if len(endpoints) > 1 else "one endpoint"
        text += " by name" if cluster.discovery is Discovery.DNS else ""
        text += ", an address for each connection" if cluster.logical_dns else ""
    hashed = _hash_input(cluster.hashing) if cluster.hashing is not None else ""
    warmup = cluster.warmup if cluster.hashing is None and cluster.balancing is not Balancing.RANDOM else None
    warming = f"; a new endpoint gets its full share after {warmup.duration:g} s" if warmup is not None else ""
    return f"{text}; a hash of {hashed} selects one" if hashed else f"{text}{warming}"


def _outlier_detection_text(detection: OutlierDetection, count: int) -> str:
    """What ejects one of ``count`` endpoints (0: unknown).

    ``live_state.py`` adds the endpoints that are ejected now.
    """
    thresholds = {
        ("error", "errors"): detection.consecutive_5xx,
        ("gateway error", "gateway errors"): detection.consecutive_gateway_errors,
        ("failed connection or timeout", "failed connections or timeouts"): detection.consecutive_local_errors,
    }
    text = " or ".join(format_count(number, *nouns) for nouns, number in thresholds.items() if number)
    if not text:
        return "no endpoint is ever ejected, because no errors are counted"
    if 0 < count * detection.max_ejection_percent < 100:
        subject = "the only endpoint is never" if count == 1 else f"none of the {count} endpoints is ever"
        return f"{subject} ejected: maxEjectionPercent is {detection.max_ejection_percent}"
    if max(thresholds.values()) == 1:
        return f"{text} ejects an endpoint"
    return f"{text} in a row eject an endpoint"


def _hash_input(hashing: Hashing) -> str:
    """The input of the hash that selects an endpoint; "" if there is none."""
    if hashing.cookie is not None:
        return f"the cookie {hashing.cookie.name}"
    if hashing.header or hashing.query:
        return f"the header {hashing.header}" if hashing.header else f"the query parameter {hashing.query}"
    return "the client's address" if hashing.source else ""


def _server_name_text(tls: UpstreamTls, service: str, *, by_requests: bool) -> str:
    """The server name for a server outside the mesh, and whether the proxy verifies it.

    Opaque connections have no name.
    """
    name = tls.sni or ("" if by_requests or service.startswith("*") else service)
    sni_text = f"as {name}" if name else "the name of the call as server name" if by_requests else "no server name"
    name = f"the proxy sends {sni_text}"
    return f"{name}, and accepts any server certificate" if tls.insecure_skip_verify else name


def upstream_connection_security(
    cluster: Cluster, endpoints: tuple[Endpoint, ...], *, by_requests: bool
) -> ConnectionSecurity:
    """The TLS mode for the cluster's endpoints. ``by_requests``: the proxy sends requests, not bytes."""
    tls = cluster.tls
    reason = cluster.tls_reason
    if tls is None or tls.mode is TlsMode.DISABLE:
        is_passthrough = cluster.discovery is Discovery.ORIGINAL_DESTINATION and not cluster.service
        return ConnectionSecurity("disable", reason or ("forwarded unchanged" if is_passthrough else "TLS is disabled"))
    if tls.mode in {TlsMode.SIMPLE, TlsMode.MUTUAL}:
        mode, name = ("simple", "TLS") if tls.mode is TlsMode.SIMPLE else ("mutual", "mTLS")
        server_name = _server_name_text(tls, cluster.service, by_requests=by_requests)
        return ConnectionSecurity(mode, f"{reason or f'a DestinationRule sets {name}'}; {server_name}")
    if tls.mode is not TlsMode.AUTO:
        return ConnectionSecurity("mutual", reason or "a DestinationRule sets mTLS")
    if not endpoints:
        return ConnectionSecurity("mutual", "automatic: mTLS to endpoints of the mesh")
    with_mtls = sum(each.mtls for each in endpoints)
    if with_mtls == len(endpoints):
        return ConnectionSecurity("mutual", "automatic: every endpoint accepts mesh mTLS")
    if with_mtls:
        return ConnectionSecurity(
            "mutual", f"automatic: {with_mtls} of {len(endpoints)} endpoints accept mesh mTLS, the others get plaintext"
        )
    return ConnectionSecurity("disable", "automatic: no endpoint is known to accept mesh mTLS")
