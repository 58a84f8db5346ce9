"""The clusters of a service, one for each port and subset, with the settings of its DestinationRules. Pure.

For numbers of the outlier detection whose absence Istio cannot detect, 0 means the default here too.

Source: Istio's ``pilot/pkg/networking/core``: ``cluster_traffic_policy.go`` (``applyConnectionPool``,
``applyRetryBudget``, ``applyOutlierDetection``), ``cluster.go`` (``applyTCPKeepalive``) and ``cluster_builder.go``;
and ``pilot/pkg/networking/util`` (``MergeSubsetTrafficPolicy``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.config.compiler.http import TlsDefaults
from meshd.config.compiler.tls import AUTO_MTLS_DISABLED, TlsClientProperties, backend_tls, upstream_tls
from meshd.config.kinds.networking import destination_rule as api
from meshd.config.kinds.networking.destination_rule import (
    ConnectionPoolSettings,
    ConsistentHashLB,
    DestinationRule,
    H2UpgradePolicy,
    LoadBalancerSettings,
    OutlierDetection,
    PortTrafficPolicy,
    RetryBudget,
    SimpleLB,
    Subset,
    TcpKeepalive,
    TrafficPolicy,
    TunnelSettings,
)
from meshd.config.model.discovery.services import Port, Protocol, Service, Source
from meshd.config.model.hosts import is_ip
from meshd.config.model.resource import NamedResource
from meshd.config.model.unsupported.invalid import is_closed
from meshd.config.validation.destination_rule import MIN_WEIGHT_UPDATE_PERIOD
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import (
    BackendUtilization,
    Balancing,
    Cluster,
    ConnectionLimits,
    Discovery,
    EndpointGroup,
    HashCookie,
    Hashing,
    HashTable,
    TlsMode,
    Tunnel,
    UpstreamTls,
    Warmup,
)
from meshd.protocol.snapshot.cluster import OutlierDetection as ClusterOutlierDetection

_DEFAULT_LIMITS: Final = ConnectionLimits()
_DEFAULT_RETRY_BUDGET: Final = 20.0
"""The default of a retry budget: the maximum share of retries among the active requests, in percent (Envoy)."""


def connection_limits(
    pool: ConnectionPoolSettings | None,
    connect_timeout: float = _DEFAULT_LIMITS.connect_timeout,
    *,
    budget: RetryBudget | None = None,
) -> ConnectionLimits:
    """Limits and timeouts, with Istio's defaults. A duration of 0 turns a timeout off.

    Args:
        pool: The settings of the host.
        connect_timeout: The mesh's default.
        budget: Replaces ``maxRetries``.
    """
    limits: dict[str, int | float | None] = {"connect_timeout": connect_timeout}
    if pool is not None and pool.tcp is not None:
        limits |= {
            "max_connections": pool.tcp.maxConnections or None,
            "connect_timeout": pool.tcp.connectTimeout or connect_timeout,
            "max_connection_duration": pool.tcp.maxConnectionDuration,
            "tcp_idle_timeout": pool.tcp.idleTimeout,
            "names_default_idle_timeout": pool.tcp.idleTimeout == _DEFAULT_LIMITS.tcp_idle_timeout,
            "idle_timeout": pool.tcp.idleTimeout,
        }
    if pool is not None and pool.http is not None:
        limits |= {
            "max_pending_requests": pool.http.http1MaxPendingRequests or None,
            "max_requests": pool.http.http2MaxRequests or None,
            "max_retries": pool.http.maxRetries or None,
            "max_requests_per_connection": pool.http.maxRequestsPerConnection,
            "max_concurrent_streams": pool.http.maxConcurrentStreams,
        }
        if pool.http.idleTimeout is not None:
            limits["idle_timeout"] = pool.http.idleTimeout
    if budget is not None:
        limits |= {
            "retry_percent": _DEFAULT_RETRY_BUDGET if budget.percent is None else budget.percent,
            "least_retries": budget.minRetryConcurrency or None,
            "retry_interval": budget.budgetInterval,
        }
    return ConnectionLimits(**_without_none(**limits))


def _without_none(**fields: object) -> dict[str, Any]:
    """The fields that are set, so that the others keep their defaults."""
    return {name: value for name, value in fields.items() if value is not None}


def keepalive(pool: ConnectionPoolSettings | None, default: TcpKeepalive | None = None) -> tuple[int, int, int]:
    """The TCP keepalive settings. Each field of the pool has priority over that of the mesh."""
    of_pool = pool.tcp.tcpKeepalive if pool is not None and pool.tcp is not None else None
    settings = [each for each in (of_pool, default) if each is not None]
    # The kernel only supports whole seconds.
    return (
        int(next((each.time for each in settings if each.time), 0)),
        int(next((each.interval for each in settings if each.interval), 0)),
        next((each.probes for each in settings if each.probes), 0),
    )


def ping_settings(pool: ConnectionPoolSettings | None) -> tuple[float, float]:
    """The interval and the timeout of HTTP/2 pings; (0, 0) means never."""
    settings = pool.http.http2KeepAlive if pool is not None and pool.http is not None else None
    if settings is None or not settings.interval or not settings.timeout:
        return 0.0, 0.0
    return settings.interval, settings.timeout


# Conversion of a DestinationRule's outlier detection to Envoy's settings, as in Istio.

DEFAULT_OUTLIER_DETECTION: Final = ClusterOutlierDetection()
DEFAULT_LOCAL_ERRORS: Final = 5
"""The number of consecutive local errors, if they are counted separately and no number is set (Envoy)."""


def outlier_detection(settings: api.OutlierDetection) -> ClusterOutlierDetection:
    """The settings for the proxy; an empty block means the defaults."""
    errors, gateway_errors = settings.consecutive5xxErrors, settings.consecutiveGatewayErrors
    if errors is None and gateway_errors is None:
        # The deprecated field counts only gateway errors.
        gateway_errors = settings.consecutiveErrors
    split = settings.splitExternalLocalOriginErrors
    return ClusterOutlierDetection(
        consecutive_5xx=DEFAULT_OUTLIER_DETECTION.consecutive_5xx if errors is None else errors,
        consecutive_gateway_errors=max(0, gateway_errors or 0),
        consecutive_local_errors=(settings.consecutiveLocalOriginFailures or DEFAULT_LOCAL_ERRORS) if split else 0,
        error_codes=tuple(sorted(set(settings.outlierDetectionHttpErrorCodes))),
        interval=settings.interval or DEFAULT_OUTLIER_DETECTION.interval,
        base_ejection_time=settings.baseEjectionTime or DEFAULT_OUTLIER_DETECTION.base_ejection_time,
        max_ejection_percent=settings.maxEjectionPercent or DEFAULT_OUTLIER_DETECTION.max_ejection_percent,
        min_health_percent=settings.minHealthPercent or 0,
    )


# The clusters of a service: one for each port, and for each subset of its DestinationRules.

DISCOVERY: Final = {
    Source.WORKLOADS: Discovery.ENDPOINTS,
    Source.DNS: Discovery.DNS,
    Source.CLIENT: Discovery.ORIGINAL_DESTINATION,
}
_NO_LOCAL_WORKLOAD: Final = (
    "internalTrafficPolicy of its Service is Local, and none of its workloads runs on the caller's node"
)
BALANCING: Final = {
    SimpleLB.RANDOM: Balancing.RANDOM,
    SimpleLB.ROUND_ROBIN: Balancing.ROUND_ROBIN,
}

_NO_POLICY: Final = TrafficPolicy()
_NO_BALANCER: Final = LoadBalancerSettings()
DEFAULT_RING_SIZE: Final = 1024
DEFAULT_MAGLEV_SIZE: Final = 65537
"""The default sizes of a ring hash and of a Maglev table (Istio)."""


@attrs.frozen(cache_hash=True)
class Client:
    """The properties of the proxy and the mesh that a cluster depends on."""

    trust_domains: tuple[str, ...]
    gateway: bool
    auto_mtls: bool = True
    connect_timeout: float = ConnectionLimits().connect_timeout
    upgrade: bool = False
    """Whether to use HTTP/2 for HTTP, unless a rule sets this."""
    pool: ConnectionPoolSettings | None = None
    """The default for services without a rule."""
    outliers: OutlierDetection | None = None
    """The default for services without a rule."""
    keepalive: TcpKeepalive | None = None
    dns_refresh: float = 0.0
    """The interval of DNS queries in seconds, for answers without a TTL; 0.0 means the proxy's default."""
    tls_defaults: TlsDefaults = TlsDefaults()
    ambient: bool = False
    backend_certificate: str = ""
    """The certificate that a gateway sends if a BackendTLSPolicy requires TLS (``tls.backend`` of its Gateway)."""


@attrs.frozen
class ExtraClusters:
    """Clusters that a proxy needs besides those of its routes, and their endpoints."""

    clusters: tuple[Cluster, ...]
    endpoints: tuple[EndpointGroup, ...]


@attrs.frozen
class MergedRules:
    """Several DestinationRules of one host as one: the first policy, and all subsets (the first one of each name)."""

    policy: TrafficPolicy | None
    subsets: tuple[Subset, ...]
    has_selector: bool
    """Whether they have a workload selector, so that they may name credentials."""


def rules_of(rules: tuple[NamedResource[DestinationRule], ...]) -> MergedRules:
    """Merge the DestinationRules of one host."""
    subsets: dict[str, Subset] = {}
    for rule in rules:
        for subset in rule.resource.subsets:
            subsets.setdefault(subset.name, subset)
    policies = (rule.resource.trafficPolicy for rule in rules if not rule.gateway_api)
    policy = next((each for each in policies if each is not None), None)
    return MergedRules(policy, tuple(subsets.values()), bool(rules and rules[0].resource.workloadSelector))


def compile_clusters(
    service: Service, rules: tuple[NamedResource[DestinationRule], ...], client: Client, plaintext_reason: str
) -> tuple[Cluster, ...]:
    """All clusters of a service for one client. ``plaintext_reason``: why its workloads cannot accept mTLS, or ""."""
    merged = rules_of(rules)
    istio_rules = [each for each in rules if not each.gateway_api]
    with_policy = [each for each in istio_rules if each.resource.trafficPolicy is not None]
    tls_client = TlsClientProperties(
        trust_domains=client.trust_domains,
        plaintext_reason=plaintext_reason if client.auto_mtls else AUTO_MTLS_DISABLED,
        credentials=client.gateway or merged.has_selector,
        rule=next(map(str, with_policy or istio_rules), ""),
        ambient=client.ambient,
        tls_defaults=client.tls_defaults,
    )
    versions = {subset.name: dict(subset.labels).get("version", "") for subset in merged.subsets}
    if service.split is not None and service.split.subsets:
        # The calls to all subsets count for the release.
        versions = dict.fromkeys(("", *versions), names.EITHER_VERSION) | service.split.subsets
    problems = {}
    if service.split is not None:
        problems = {subset.name: service.split.subset_problem(subset.labels) for subset in merged.subsets}
    builder = _ClusterBuilder(service, client, tls_client, _rules_by_subset(rules), versions, problems)
    clusters = tuple(builder.cluster(*each) for each in _cluster_policies(service, merged))
    closed = closed_clusters(service, rules)
    return tuple(closed_cluster(each, closed[each.name]) if each.name in closed else each for each in clusters)


def _rules_by_subset(
    rules: Sequence[NamedResource[DestinationRule]],
) -> dict[str, Sequence[NamedResource[DestinationRule]]]:
    """The rules of each subset's clusters, with all rules for "". A subset has only those that define its settings."""
    with_policy = (index for index, rule in enumerate(rules) if rule.resource.trafficPolicy and not rule.gateway_api)
    shared = {0, next(with_policy, 0), *(index for index, rule in enumerate(rules) if rule.gateway_api)}
    by_subset = {"": rules}
    for index, rule in enumerate(rules):
        own = [rules[each] for each in sorted({*shared, index})]
        for subset in rule.resource.subsets:
            by_subset.setdefault(subset.name, own)
    return by_subset


def closed_clusters(service: Service, rules: tuple[NamedResource[DestinationRule], ...]) -> dict[str, str]:
    """The clusters that get no endpoints because the resource with their TLS settings is invalid, with the reason."""
    substitutes = [rule for rule in rules if rule.stands_in or rule.gateway_api]
    invalid = [rule for rule in substitutes if any(is_closed(policy.tls) for policy in policies_of((rule,)))]
    if not invalid:
        return {}
    reasons = {}
    for port, subset, policy, part in _cluster_policies(service, rules_of(rules)):
        tls, source = policy.tls, str(invalid[0])
        if tls is None:
            tls, source = backend_tls(rules, port.number) or (None, "")
        if is_closed(tls):
            name = names.with_rollout(names.outbound_cluster(port.number, subset, service.host), part)
            reasons[name] = f"{source} asks for TLS and is invalid, so meshd refuses these calls: correct it"
    return reasons


def closed_cluster(cluster: Cluster, reason: str) -> Cluster:
    """A cluster that finds no endpoints by itself."""
    plain = attrs.evolve(cluster, headless=False, logical_dns=False, dynamic_dns=False)
    return attrs.evolve(plain, discovery=Discovery.ENDPOINTS, health_problem=reason)


def mentions_hash(rules: tuple[NamedResource[DestinationRule], ...]) -> bool:
    """Whether any DestinationRule uses a consistent hash."""
    settings = (each.loadBalancer for each in policies_of(rules))
    return any(each is not None and each.consistentHash is not None for each in settings)


def uses_locality(rules: tuple[NamedResource[DestinationRule], ...]) -> bool:
    """Whether any DestinationRule depends on the locality of endpoints."""
    return any(
        each.outlierDetection
        or ((balancer := each.loadBalancer) and (balancer.localityLbSetting or balancer.zoneAwareLbSetting))
        for each in policies_of(rules)
    )


def policies_of(rules: Iterable[NamedResource[DestinationRule]]) -> Iterator[TrafficPolicy | PortTrafficPolicy]:
    """All traffic policies of DestinationRules, for hosts, ports and subsets."""
    for rule in rules:
        for policy in (rule.resource.trafficPolicy, *(subset.trafficPolicy for subset in rule.resource.subsets)):
            if policy is not None:
                yield policy
                yield from policy.portLevelSettings


def hashed_clusters(service: Service, rules: tuple[NamedResource[DestinationRule], ...]) -> tuple[str, ...]:
    """The clusters of a service that use a consistent hash."""
    return tuple(
        name
        for name, balancer in balancers(service, rules)
        if balancer is not None and balancer.consistentHash is not None
    )


def split_clusters(service: Service, rules: tuple[NamedResource[DestinationRule], ...]) -> tuple[tuple[str, int], ...]:
    """The clusters that routes replace with the subsets of a Rollout, each with the percentage of its canary."""
    if service.split is None or service.split.canary is None:
        return ()
    kept = {*hashed_clusters(service, rules), *passthrough_clusters(service, rules)}
    subsets = ["", *(each.name for each in rules_of(rules).subsets if service.split.subsets_within(each.labels))]
    clusters = (names.outbound_cluster(port.number, each, service.host) for port in service.ports for each in subsets)
    return tuple((name, service.split.percent) for name in clusters if name not in kept)


def passthrough_clusters(service: Service, rules: tuple[NamedResource[DestinationRule], ...]) -> tuple[str, ...]:
    """The clusters of a service that connect to the address which the client has chosen."""
    return tuple(
        name for name, each in balancers(service, rules) if each is not None and each.simple is SimpleLB.PASSTHROUGH
    )


def balancers(
    service: Service, rules: tuple[NamedResource[DestinationRule], ...]
) -> tuple[tuple[str, LoadBalancerSettings | None], ...]:
    """The names of a service's clusters, with their load balancer settings."""
    return tuple(
        (names.with_rollout(names.outbound_cluster(port.number, subset, service.host), part), policy.loadBalancer)
        for port, subset, policy, part in _cluster_policies(service, rules_of(rules))
    )


def _cluster_policies(service: Service, rules: MergedRules) -> Iterator[tuple[Port, str, TrafficPolicy, str]]:
    """The port, the subset and the policy of each cluster of a service, and the Rollout's subset within that subset."""
    split = service.split
    for port in service.ports:
        base = _with_affinity(_subset_policy(_NO_POLICY, rules.policy, port.number), service)
        yield port, "", base, ""
        for subset in rules.subsets:
            policy = _with_affinity(_subset_policy(base, subset.trafficPolicy, port.number), service)
            parts = () if split is None else split.subsets_within(subset.labels)
            yield from ((port, subset.name, policy, part) for part in ("", *parts))
        if split is not None:
            yield from ((port, name, base, "") for name in split.subsets)


def _with_affinity(policy: TrafficPolicy, service: Service) -> TrafficPolicy:
    """Calls bypass kube-proxy, so the proxy applies ``sessionAffinity``, unless the policy chooses an algorithm."""
    balancer = policy.loadBalancer or _NO_BALANCER
    is_simple = balancer.simple not in (None, SimpleLB.UNSPECIFIED)
    if not service.client_affinity or is_simple or balancer.consistentHash or balancer.backendUtilization:
        return policy
    by_address = attrs.evolve(balancer, consistentHash=ConsistentHashLB(useSourceIp=True))
    return attrs.evolve(policy, loadBalancer=by_address)


def connection_pool(rules: tuple[NamedResource[DestinationRule], ...], port: int) -> ConnectionPoolSettings | None:
    """The limits for one port of a service."""
    return _subset_policy(_NO_POLICY, rules_of(rules).policy, port).connectionPool


def _subset_policy(base: TrafficPolicy, policy: TrafficPolicy | None, port: int) -> TrafficPolicy:
    """The policy of a subset.

    Each of its blocks replaces that of the host. Settings for a port replace everything except a tunnel. The
    result is for one port, so its own ``portLevelSettings`` do not count.
    """
    if policy is None:
        return base
    for setting in policy.portLevelSettings:
        if setting.port is not None and setting.port.number == port:
            return attrs.evolve(
                base,
                loadBalancer=setting.loadBalancer,
                connectionPool=setting.connectionPool,
                outlierDetection=setting.outlierDetection,
                tls=setting.tls,
                tunnel=policy.tunnel or base.tunnel,
            )
    blocks = attrs.asdict(policy, recurse=False)
    return attrs.evolve(base, **{name: block for name, block in blocks.items() if block is not None})


@attrs.frozen
class _ClusterBuilder:
    """Creates the clusters of one service for one client."""

    service: Service
    client: Client
    tls_client: TlsClientProperties
    rules: Mapping[str, Sequence[NamedResource[DestinationRule]]]
    """By subset."""
    versions: Mapping[str, str]
    """The label ``version`` of each subset."""
    problems: Mapping[str, str]
    """Why a Rollout may leave each subset without endpoints."""

    def cluster(self, port: Port, subset: str, policy: TrafficPolicy, part: str) -> Cluster:
        service = self.service
        balancer = policy.loadBalancer or _NO_BALANCER
        simple, consistent = balancer.simple, balancer.consistentHash
        pool = policy.connectionPool or self.client.pool
        discovery = Discovery.ORIGINAL_DESTINATION if simple is SimpleLB.PASSTHROUGH else DISCOVERY[service.source]
        # With the original destination as endpoint, there is nothing to balance.
        balances = discovery is not Discovery.ORIGINAL_DESTINATION
        outliers = policy.outlierDetection or self.client.outliers if balances else None
        # The server name has the subset, and the gateway of another network may not know those of a Rollout.
        is_of_rollout = subset in (names.STABLE_SUBSET, names.CANARY_SUBSET)
        tls, reason = self._tls(port.number, "" if is_of_rollout else subset, policy)
        http2 = port.http2 or self._upgrades_to_http2(port, pool)
        client_protocol = keeps_protocol(pool) or (self._uses_client_version(port) and not http2)
        return Cluster(
            name=names.with_rollout(names.outbound_cluster(port.number, subset, service.host), part),
            discovery=discovery,
            service=service.host,
            service_name=service.name,
            service_namespace=service.namespace,
            port=port.number,
            addresses=() if subset else tuple(each for each in service.addresses if is_ip(each)),
            headless=service.headless,
            subset=subset,
            version=self.versions.get(subset, ""),
            balancing=BALANCING.get(simple, Balancing.LEAST_REQUEST) if simple else Balancing.LEAST_REQUEST,
            hashing=_hashing(consistent) if consistent is not None else None,
            utilization=_utilization(balancer),
            http2=http2 and not client_protocol,
            client_protocol=client_protocol,
            is_upgraded=http2 and not (port.http2 or client_protocol),
            opaque=not (port.protocol.may_be_http or service.external),
            tls=tls,
            limits=connection_limits(pool, self.client.connect_timeout, budget=policy.retryBudget),
            keepalive=keepalive(pool, self.client.keepalive),
            pings=ping_settings(pool),
            proxy_protocol=policy.proxyProtocol.version.value if policy.proxyProtocol is not None else "",
            tunnel=_tunnel(policy.tunnel) if policy.tunnel is not None else None,
            outlier_detection=outlier_detection(outliers) if outliers is not None else None,
            warmup=_warmup(balancer),
            external=service.external,
            logical_dns=service.logical,
            dynamic_dns=service.dynamic and simple is not SimpleLB.PASSTHROUGH,
            dns_refresh=self.client.dns_refresh if service.source is Source.DNS else 0.0,
            tls_reason=reason,
            rules=tuple(str(rule) for rule in self._rules_of(subset)),
            health_problem=_NO_LOCAL_WORKLOAD if service.same_node else self.problems.get(subset, ""),
        )

    def _rules_of(self, subset: str) -> Sequence[NamedResource[DestinationRule]]:
        return self.rules.get(subset, self.rules[""])

    def _tls(self, port: int, subset: str, policy: TrafficPolicy) -> tuple[UpstreamTls | None, str]:
        if policy.tls is not None or (of_backend := backend_tls(self._rules_of(subset), port)) is None:
            return upstream_tls(self.service, port, subset, policy.tls, self.tls_client)
        settings, rule = of_backend
        tls, reason = upstream_tls(self.service, port, subset, settings, attrs.evolve(self.tls_client, rule=rule))
        if tls is not None and self.client.backend_certificate:
            tls = attrs.evolve(tls, mode=TlsMode.MUTUAL, credential=self.client.backend_certificate)
        return tls, reason

    def _upgrades_to_http2(self, port: Port, pool: ConnectionPoolSettings | None) -> bool:
        """A rule's setting applies to all ports that may be HTTP, the mesh's setting only to ports that declare it."""
        upgrade = pool.http.h2UpgradePolicy if pool is not None and pool.http is not None else H2UpgradePolicy.DEFAULT
        if upgrade is H2UpgradePolicy.DEFAULT:
            return self.client.upgrade and port.protocol.http
        # A sidecar uses the version of the client for an application that declares none (Istio does not upgrade these
        # either).
        client_version = self._uses_client_version(port) and not self.service.external
        return upgrade is H2UpgradePolicy.UPGRADE and not port.protocol.tls and not client_version

    def _uses_client_version(self, port: Port) -> bool:
        """Whether the proxy uses the version of the client. A gateway's client may use HTTP/2 for any server (Istio)."""
        return (port.protocol is Protocol.AUTO or port.any_version) and not self.client.gateway


def keeps_protocol(pool: ConnectionPoolSettings | None) -> bool:
    """Whether a rule sets ``useClientProtocol``."""
    return pool is not None and pool.http is not None and pool.http.useClientProtocol


def _hashing(settings: ConsistentHashLB) -> Hashing:
    cookie = settings.httpCookie
    size = (settings.ringHash or settings).minimumRingSize or DEFAULT_RING_SIZE
    if settings.maglev is not None:
        size = settings.maglev.tableSize or DEFAULT_MAGLEV_SIZE
    return Hashing(
        header=settings.httpHeaderName or "",
        cookie=HashCookie(
            cookie.name,
            cookie.path,
            int(cookie.ttl) if cookie.ttl is not None else None,
            tuple((each.name, each.value) for each in cookie.attributes),
        )
        if cookie is not None
        else None,
        query=settings.httpQueryParameterName or "",
        source=bool(settings.useSourceIp),
        table=HashTable.MAGLEV if settings.maglev is not None else HashTable.RING,
        size=size,
    )


def _utilization(settings: LoadBalancerSettings) -> BackendUtilization | None:
    utilization = settings.backendUtilization
    if utilization is None:
        return None
    interval = utilization.weightUpdatePeriod
    return BackendUtilization(
        **_without_none(
            stabilization=utilization.weightStabilizationPeriod,
            expiration=utilization.weightExpirationPeriod,
            interval=None if interval is None else max(MIN_WEIGHT_UPDATE_PERIOD, interval),
        ),
        error_penalty=utilization.errorUtilizationPenaltyPercent / 100,
        metrics=utilization.metricNamesForComputingUtilization,
    )


def _warmup(settings: LoadBalancerSettings) -> Warmup | None:
    if settings.backendUtilization is not None:
        return None
    if settings.warmup is None:
        return Warmup(settings.warmupDurationSecs) if settings.warmupDurationSecs else None
    warmup = settings.warmup
    return Warmup(warmup.duration, **_without_none(minimum_percent=warmup.minimumPercent, aggression=warmup.aggression))


def _tunnel(settings: TunnelSettings) -> Tunnel:
    host = f"[{settings.targetHost}]" if ":" in settings.targetHost else settings.targetHost
    return Tunnel(f"{host}:{settings.targetPort}", post=settings.protocol == "POST")
