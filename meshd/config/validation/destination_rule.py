"""Validates DestinationRules with their subsets and traffic policies. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from math import isqrt

import attrs

from meshd.config.kinds.networking.destination_rule import (
    ClientTLSmode,
    ClientTLSSettings,
    ConnectionPoolSettings,
    ConsistentHashLB,
    DestinationRule,
    Failover,
    H2UpgradePolicy,
    HTTPCookie,
    HTTPSettings,
    LoadBalancerSettings,
    LocalityLoadBalancerSetting,
    OutlierDetection,
    PortTrafficPolicy,
    RetryBudget,
    SimpleLB,
    Subset,
    TCPSettings,
    TrafficPolicy,
    TunnelSettings,
    WarmupConfiguration,
    ZoneAwareLoadBalancerSetting,
)
from meshd.config.kinds.problems import LARGE_TABLE, SCHEMA_WARNING, Problem, error, no_effect, warning, with_paths
from meshd.config.model.gateway_api.annotations import CONFIG_MAP
from meshd.config.model.hosts import is_ip
from meshd.config.validation import fields, selectors
from meshd.config.validation.gateway import check_secret_owner
from meshd.config.validation.virtual_service import check_subset_name
from meshd.config.yaml.document import Document, Path
from meshd.grouping import first_positions

_SNI = re.compile(r"[A-Za-z0-9._*-]{1,255}")
_CREDENTIALS = ("credentialName", "caCertCredentialName")
_FILES = ("clientCertificate", "privateKey", "caCertificates", "caCrl")


def check_connection_pool(pool: ConnectionPoolSettings, path: Path) -> Iterator[Problem]:
    """Istio's rules for ConnectionPoolSettings."""
    if pool.tcp is None and pool.http is None:
        yield error(path, "the connection pool is empty: set tcp or http", at_value=False)
    yield from fields.check_optional(_check_tcp, pool.tcp, (*path, "tcp"))
    yield from fields.check_optional(_check_http, pool.http, (*path, "http"))


def _check_tcp(tcp: TCPSettings, path: Path) -> Iterator[Problem]:
    yield from fields.check_not_negative(tcp.maxConnections, (*path, "maxConnections"))
    yield from fields.check_duration(tcp.connectTimeout, (*path, "connectTimeout"))
    yield from fields.check_duration(tcp.maxConnectionDuration, (*path, "maxConnectionDuration"))
    # 0 disables the timeout.
    yield from fields.check_duration(tcp.idleTimeout, (*path, "idleTimeout"), minimum=0.0)
    if tcp.tcpKeepalive is not None:
        yield from fields.check_duration(tcp.tcpKeepalive.time, (*path, "tcpKeepalive", "time"))
        yield from fields.check_duration(tcp.tcpKeepalive.interval, (*path, "tcpKeepalive", "interval"))


def _check_http(http: HTTPSettings, path: Path) -> Iterator[Problem]:
    counts = ("http1MaxPendingRequests", "http2MaxRequests", "maxRequestsPerConnection", "maxRetries")
    for name in (*counts, "maxConcurrentStreams"):
        yield from fields.check_not_negative(getattr(http, name), (*path, name))
    yield from fields.check_duration(http.idleTimeout, (*path, "idleTimeout"))
    if http.h2UpgradePolicy is H2UpgradePolicy.UPGRADE and http.useClientProtocol:
        yield error((*path, "useClientProtocol"), "useClientProtocol contradicts h2UpgradePolicy UPGRADE: choose one")
    if http.http2KeepAlive is not None:
        for name in ("interval", "timeout"):
            field_path = (*path, "http2KeepAlive", name)
            if getattr(http.http2KeepAlive, name) is None:
                yield error((*path, "http2KeepAlive"), f"{name} is required", at_value=False)
            yield from fields.check_duration(getattr(http.http2KeepAlive, name), field_path)


def check_outlier_detection(outlier: OutlierDetection, path: Path) -> Iterator[Problem]:
    """Istio's rules for an OutlierDetection."""
    yield from fields.check_duration(outlier.baseEjectionTime, (*path, "baseEjectionTime"))
    yield from fields.check_duration(outlier.interval, (*path, "interval"))
    if outlier.consecutiveErrors:
        yield warning(
            (*path, "consecutiveErrors"),
            "consecutiveErrors is deprecated: write consecutiveGatewayErrors or consecutive5xxErrors",
        )
    if outlier.consecutiveLocalOriginFailures and not outlier.splitExternalLocalOriginErrors:
        yield error(
            (*path, "consecutiveLocalOriginFailures"),
            "it has an effect only with splitExternalLocalOriginErrors: true; add that",
        )
    yield from fields.check_percent(outlier.maxEjectionPercent, (*path, "maxEjectionPercent"))
    yield from fields.check_percent(outlier.minHealthPercent, (*path, "minHealthPercent"))
    for index, code in enumerate(outlier.outlierDetectionHttpErrorCodes):
        if not 100 <= code <= 599:
            yield error(
                (*path, "outlierDetectionHttpErrorCodes", index), f"{code} is not an HTTP status: use 100 to 599"
            )


def check_client_tls(tls: ClientTLSSettings, path: Path, *, namespace: str, private: bool) -> Iterator[Problem]:
    """Istio's rules for ClientTLSSettings.

    Args:
        tls: The settings.
        path: Their position.
        namespace: The namespace of the document.
        private: Whether the rule has a selector, so that it is only for some workloads.
    """
    files = [name for name in _FILES if getattr(tls, name)]
    is_custom_tls = tls.mode in (ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL)
    credentials = [name for name in _CREDENTIALS if getattr(tls, name)]
    for name in credentials:
        yield from _check_credential(
            getattr(tls, name), namespace, (*path, name), is_ignored=is_custom_tls and not private
        )
    if is_custom_tls and tls.caCertCredentialName and tls.caCrl:
        yield error((*path, "caCrl"), "caCrl has no effect with caCertCredentialName: put the list there, as ca.crl")
    if is_custom_tls and tls.insecureSkipVerify:
        yield from _check_verification(tls, path)
    if is_custom_tls and tls.credentialName and files:
        yield error(
            (*path, "credentialName"), f"credentialName and {' and '.join(files)} cannot both be given: choose one"
        )
    elif tls.mode is ClientTLSmode.MUTUAL and not tls.credentialName:
        for name, description in (("clientCertificate", "client certificate"), ("privateKey", "private key")):
            if name not in files:
                yield error(
                    path, f"MUTUAL needs a {description}: set {name} (a file), or credentialName", at_value=False
                )
    if not is_custom_tls:
        reason = (
            "ISTIO_MUTUAL uses the certificate of the workload" if tls.mode is ClientTLSmode.ISTIO_MUTUAL else "no TLS"
        )
        for name in (*files, *credentials):
            yield no_effect((*path, name), f"{name} has no effect with {tls.mode}: {reason}")
    yield from fields.check_not_empty(tls.subjectAltNames, (*path, "subjectAltNames"), "name")
    if tls.sni and not _SNI.fullmatch(tls.sni):
        yield error((*path, "sni"), f'"{tls.sni}" is not a valid server name')


def _check_credential(name: str, namespace: str, path: Path, *, is_ignored: bool) -> Iterator[Problem]:
    """``is_ignored``: whether sidecars get no Secret for this rule."""
    yield from check_secret_owner(name, namespace, path)
    if name.startswith(CONFIG_MAP):
        yield from _check_config_map(name, namespace, path)
    elif is_ignored:
        reason = f"sidecars ignore {path[-1]} unless the DestinationRule has a workloadSelector; gateways use it"
        yield no_effect(path, reason)


def _check_verification(tls: ClientTLSSettings, path: Path) -> Iterator[Problem]:
    unused = ["caCertificates", "caCertCredentialName", "subjectAltNames"]
    if tls.mode is ClientTLSmode.SIMPLE:
        unused.append("credentialName")
    for name in unused:
        if getattr(tls, name):
            yield error((*path, name), f"{name} has no effect with insecureSkipVerify: choose one")


def _check_config_map(name: str, namespace: str, path: Path) -> Iterator[Problem]:
    """``configmap://namespace/name``."""
    parts = name.removeprefix(CONFIG_MAP).split("/")
    if len(parts) != 2 or not all(parts):
        yield error(path, f'"{name}" is not the name of a ConfigMap: write configmap://{namespace}/NAME')
    elif parts[0] != namespace:
        yield error(path, f'"{name}" is in another namespace: it must be in {namespace}')


def check_tunnel(settings: TunnelSettings, path: Path) -> Iterator[Problem]:
    """Istio's rules for TunnelSettings."""
    if settings.protocol not in ("", "CONNECT", "POST"):
        yield error((*path, "protocol"), f'"{settings.protocol}" is not a tunnel protocol: use CONNECT or POST')
    if not is_ip(settings.targetHost):
        yield from fields.check_fqdn(settings.targetHost, (*path, "targetHost"))
    yield from fields.check_port(settings.targetPort, (*path, "targetPort"))


def check_retry_budget(budget: RetryBudget, path: Path) -> Iterator[Problem]:
    """The rules for a RetryBudget."""
    yield from fields.check_percent(budget.percent, (*path, "percent"))
    if budget.budgetInterval is not None and budget.budgetInterval < 0:
        yield error((*path, "budgetInterval"), "the interval is negative")


# Validation of LoadBalancerSettings: hashing, localities, warm-up.

MIN_WEIGHT_UPDATE_PERIOD = 0.1
"""Seconds between two computations of the weights for ``backendUtilization`` (Envoy)."""
MAX_MAGLEV_SIZE = 5_000_011
"""Envoy's limit for the size of a Maglev table (exclusive)."""

LARGE_TABLE_SIZE = 250_000
"""A larger hash table causes a warning, because the proxy needs some microseconds for each entry."""

_HASH_KEY_FIELDS = ("httpHeaderName", "httpCookie", "useSourceIp", "httpQueryParameterName")
_TOPOLOGY = ("topology.kubernetes.io/region", "topology.kubernetes.io/zone", "topology.istio.io/subzone")


def check_load_balancer(settings: LoadBalancerSettings, path: Path, *, ejects: bool) -> Iterator[Problem]:
    """Istio's rules for LoadBalancerSettings.

    Args:
        settings: The settings.
        path: Their position.
        ejects: Whether the policy has outlier detection, which failover needs.
    """
    yield from fields.check_exclusive(settings, path, "simple", "consistentHash", "backendUtilization")
    if settings.backendUtilization is not None:
        yield from _check_backend_utilization(settings, path)
    yield from fields.check_optional(_check_consistent_hash, settings.consistentHash, (*path, "consistentHash"))
    yield from fields.check_exclusive(settings, path, "localityLbSetting", "zoneAwareLbSetting")
    if settings.localityLbSetting is not None:
        yield from check_locality(settings.localityLbSetting, (*path, "localityLbSetting"), ejects=ejects)
    if settings.zoneAwareLbSetting is not None:
        yield from check_zone_aware(settings.zoneAwareLbSetting, (*path, "zoneAwareLbSetting"), ejects=ejects)
    yield from fields.check_duration(settings.warmupDurationSecs, (*path, "warmupDurationSecs"))
    if settings.warmup is not None:
        yield from _check_warmup(settings.warmup, (*path, "warmup"))
        if settings.simple in (SimpleLB.RANDOM, SimpleLB.PASSTHROUGH) or settings.consistentHash is not None:
            yield no_effect((*path, "warmup"), "only ROUND_ROBIN and LEAST_REQUEST support warm-up")


def _check_backend_utilization(settings: LoadBalancerSettings, path: Path) -> Iterator[Problem]:
    utilization, field_path = settings.backendUtilization, (*path, "backendUtilization")
    assert utilization is not None
    for name in ("weightStabilizationPeriod", "weightExpirationPeriod", "weightUpdatePeriod"):
        period = getattr(utilization, name)
        if period is not None and period < 0:
            yield error((*field_path, name), "the time must not be negative")
    if utilization.weightUpdatePeriod is not None and 0 <= utilization.weightUpdatePeriod < MIN_WEIGHT_UPDATE_PERIOD:
        yield warning((*field_path, "weightUpdatePeriod"), "the minimum is 100ms, so proxies use 100ms")
    metrics = utilization.metricNamesForComputingUtilization
    yield from fields.check_not_empty(
        metrics, (*field_path, "metricNamesForComputingUtilization"), "name of the metric"
    )
    unused = {
        "zoneAwareLbSetting": "zones have no effect with backendUtilization; only failover applies",
        "warmup": "warm-up has no effect with backendUtilization",
        "warmupDurationSecs": "warm-up has no effect with backendUtilization",
    }
    for name, reason in unused.items():
        if getattr(settings, name) is not None:
            yield no_effect((*path, name), reason)
    if settings.localityLbSetting is not None and settings.localityLbSetting.distribute:
        reason = (
            "the percentages have no effect with backendUtilization; localities without a percentage get no requests"
        )
        yield no_effect((*path, "localityLbSetting", "distribute"), reason)


def _check_warmup(warmup: WarmupConfiguration, path: Path) -> Iterator[Problem]:
    yield from fields.check_duration(warmup.duration, (*path, "duration"))
    yield from fields.check_percent(warmup.minimumPercent, (*path, "minimumPercent"))
    if warmup.aggression is not None and warmup.aggression <= 0:
        reason = f"{warmup.aggression:g} is not above 0: 1 is linear, higher values are slower"
        yield error((*path, "aggression"), reason)


def _check_consistent_hash(settings: ConsistentHashLB, path: Path) -> Iterator[Problem]:
    yield from fields.check_exclusive(settings, path, *_HASH_KEY_FIELDS)
    yield from fields.check_optional(_check_cookie, settings.httpCookie, (*path, "httpCookie"))
    algorithms = fields.given_fields(settings, ("ringHash", "maglev"))
    yield from fields.check_at_most_one(algorithms, path)
    if settings.minimumRingSize:
        size_path = (*path, "minimumRingSize")
        yield warning(size_path, "minimumRingSize is deprecated: write ringHash: {minimumRingSize: ...}")
        if algorithms:
            yield error(size_path, f"minimumRingSize and {algorithms[0]} cannot both be given: choose one")
    if settings.maglev is not None:
        yield from _check_table(settings.maglev.tableSize or 0, (*path, "maglev", "tableSize"))
    yield from _large_table_warnings(settings, path)


def _large_table_warnings(settings: ConsistentHashLB, path: Path) -> Iterator[Problem]:
    sizes = {
        ("maglev", "tableSize"): settings.maglev.tableSize if settings.maglev is not None else None,
        ("ringHash", "minimumRingSize"): settings.ringHash.minimumRingSize if settings.ringHash is not None else None,
        ("minimumRingSize",): settings.minimumRingSize,
    }
    for steps, size in sizes.items():
        if size is not None and size > LARGE_TABLE_SIZE:
            yield warning(
                (*path, *steps),
                f"a proxy needs a second or longer to build a table of size {size}, and serves no requests meanwhile: "
                "65537 is enough for hundreds of endpoints",
                code=LARGE_TABLE,
            )


def _check_cookie(cookie: HTTPCookie, path: Path) -> Iterator[Problem]:
    if not cookie.name:
        yield error((*path, "name"), "the cookie's name is empty")
    if (cookie.ttl or 0) < 0:
        yield error((*path, "ttl"), "the cookie's time to live is negative")
    names = [attribute.name for attribute in cookie.attributes]
    first = first_positions(names)
    for index, name in enumerate(names):
        name_path = (*path, "attributes", index, "name")
        if not name:
            yield error(name_path, "the attribute's name is empty")
        elif first[name] < index:
            yield error(name_path, f'the attribute "{name}" appears twice')


def _check_table(size: int, path: Path) -> Iterator[Problem]:
    if not size:
        yield error(path, "set tableSize to a prime such as 65537", at_value=False)
    elif size >= MAX_MAGLEV_SIZE:
        yield error(path, f"{size} is too large: it must be less than {MAX_MAGLEV_SIZE}")
    elif not _is_prime(size):
        yield error(path, f"{size} is not a prime: use one such as 65537")


def _is_prime(number: int) -> bool:
    """Whether a size above 0 is a prime. As in Envoy, 1 counts as one."""
    return number < 4 or all(number % factor for factor in range(2, isqrt(number) + 1))


def check_locality(setting: LocalityLoadBalancerSetting, path: Path, *, ejects: bool) -> Iterator[Problem]:
    """Istio's rules for a LocalityLoadBalancerSetting."""
    if setting.distribute and setting.failover:
        yield error(path, "distribute and failover cannot both be given: choose one", at_value=False)
        return
    if setting.failover:
        for index, label in enumerate(setting.failoverPriority):
            if label in _TOPOLOGY:
                yield error((*path, "failoverPriority", index), f"{label} cannot be combined with failover: choose one")
    yield from _check_overlaps([each.from_ for each in setting.distribute], (*path, "distribute"))
    for index, share in enumerate(setting.distribute):
        shares_path = (*path, "distribute", index, "to")
        for locality, weight in share.to.items():
            if not 1 <= weight <= 100:
                yield error((*shares_path, locality), f"the weight of a locality must be 1 to 100, not {weight}")
        total = sum(share.to.values())
        if total != 100:
            yield error(shares_path, f"the sum of the weights is {total}, not 100", at_value=False)
        yield from _check_overlaps(list(share.to), shares_path)
    yield from _check_failover(setting.failover, setting.failoverPriority, path, ejects=ejects)


def check_zone_aware(setting: ZoneAwareLoadBalancerSetting, path: Path, *, ejects: bool) -> Iterator[Problem]:
    """The rules for a ZoneAwareLoadBalancerSetting."""
    if setting.minClusterSize == 0:
        yield error((*path, "minClusterSize"), "minClusterSize must be at least 1")
    for index, label in enumerate(setting.failoverPriority):
        if label in _TOPOLOGY:
            reason = f"{label} cannot be set: regions and zones are already taken into account"
            yield error((*path, "failoverPriority", index), reason)
    yield from _check_failover(setting.failover, setting.failoverPriority, path, ejects=ejects)


def _check_failover(
    failover: Sequence[Failover], priority: Sequence[str], path: Path, *, ejects: bool
) -> Iterator[Problem]:
    if (failover or priority) and not ejects:
        name = "failover" if failover else "failoverPriority"
        yield warning((*path, name), "failover has no effect without outlierDetection: add it to the same policy")
    for step_path, step in with_paths(failover, *path, "failover"):
        if step.from_ == step.to:
            yield error(step_path, "from and to are the same region", at_value=False)
        for name, region in (("from", step.from_), ("to", step.to)):
            if "/" in region:
                yield error((*step_path, name), f'"{region}" is more than a region: write only the region')
            if "*" in region:
                yield error((*step_path, name), f'"{region}" has a wildcard: write one region')


def _check_overlaps(localities: Sequence[str], path: Path) -> Iterator[Problem]:
    """``region/zone/subzone`` with ``*`` only at the end; localities must not overlap."""
    seen: set[tuple[str, ...]] = set()
    first_within: dict[tuple[str, ...], tuple[str, ...]] = {}
    for text in localities:
        parts = tuple(text.split("/", 2))
        if "*" in text[:-1]:
            yield error(path, f'"{text}": only the last character of a locality can be "*"', at_value=False)
            return
        if not all(parts):
            yield error(
                path, f'"{text}" is not a locality: write region/zone/subzone without empty parts', at_value=False
            )
            return
        prefix = parts[:-1] if parts[-1] == "*" else parts
        areas = [prefix[:length] for length in range(len(prefix) + 1)]
        other = next((area for area in areas if area in seen), first_within.get(prefix))
        if other is not None:
            yield error(
                path,
                f'"{text}" and "{"/".join(other) or "*"}" overlap: remove one, or make it more specific',
                at_value=False,
            )
            return
        seen.add(prefix)
        for area in areas:
            first_within.setdefault(area, prefix)


# Validation of a single DestinationRule: hosts, subsets, policies.

MAX_PORTS = 4096


@attrs.frozen
class _RuleContext:
    """Properties of the rule that the checks of its blocks need."""

    namespace: str
    private: bool
    """Whether the rule has a selector, so that it is only for some workloads."""


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for a DestinationRule."""
    rule: DestinationRule = document.resource
    path: Path = ("spec",)
    yield from fields.check_wildcard_host(rule.host, (*path, "host"))
    context = _RuleContext(
        document.namespace, rule.workloadSelector is not None and bool(rule.workloadSelector.matchLabels)
    )
    if rule.trafficPolicy is not None:
        yield from _check_policy(rule.trafficPolicy, (*path, "trafficPolicy"), context)
    seen: set[str] = set()
    for subset_path, subset in with_paths(rule.subsets, *path, "subsets"):
        yield from _check_subset(subset, subset_path, context)
        if subset.name in seen:
            yield error(
                (*subset_path, "name"), f'the subset "{subset.name}" appears twice: use a different name for each'
            )
        seen.add(subset.name)
    yield from selectors.check_workload_selector(rule.workloadSelector, (*path, "workloadSelector"))
    yield from selectors.check_export_to(rule.exportTo, (*path, "exportTo"), document.namespace)
    if rule.workloadSelector is not None:
        yield from selectors.check_private_export(rule.exportTo, (*path, "exportTo"), document.namespace)


def _check_subset(subset: Subset, path: Path, context: _RuleContext) -> Iterator[Problem]:
    yield from check_subset_name(subset.name, (*path, "name"))
    yield from fields.check_labels(subset.labels, (*path, "labels"))
    if subset.trafficPolicy is not None:
        yield from _soften_warnings(_check_policy(subset.trafficPolicy, (*path, "trafficPolicy"), context))


def _soften_warnings(problems: Iterable[Problem]) -> Iterator[Problem]:
    """Findings about an unwise policy.

    Istio reports them only for the whole host; meshd also reports them for its parts.
    """
    for problem in problems:
        yield from fields.as_warnings((problem,)) if problem.code == SCHEMA_WARNING else (problem,)


def _check_policy(policy: TrafficPolicy, path: Path, context: _RuleContext) -> Iterator[Problem]:
    if policy == TrafficPolicy():
        yield error(path, "the traffic policy is empty: it needs at least one field", at_value=False)
    yield from _check_blocks(policy, path, context)
    yield from fields.check_exclusive(policy, path, "tunnel", "proxyProtocol")
    yield from fields.check_optional(check_tunnel, policy.tunnel, (*path, "tunnel"))
    yield from fields.check_optional(check_retry_budget, policy.retryBudget, (*path, "retryBudget"))
    yield from _check_ports(policy.portLevelSettings, (*path, "portLevelSettings"), context)


def _check_ports(policies: tuple[PortTrafficPolicy, ...], path: Path, context: _RuleContext) -> Iterator[Problem]:
    yield from fields.check_count(policies, MAX_PORTS, path, "ports")
    seen: set[int] = set()
    for settings_path, settings in with_paths(policies, *path):
        if settings.port is None:
            yield error(settings_path, 'the field "port.number" is missing', at_value=False)
        elif not settings.port.number:
            yield no_effect((*settings_path, "port"), "it has no effect without a port number")
        else:
            yield from fields.check_port(settings.port.number, (*settings_path, "port", "number"))
            if settings.port.number in seen:
                yield no_effect(
                    (*settings_path, "port"), f"port {settings.port.number} appears twice: only the first one applies"
                )
            seen.add(settings.port.number)
        if settings == PortTrafficPolicy(port=settings.port):
            yield error(settings_path, "the port's policy is empty: it needs at least one field", at_value=False)
        yield from _soften_warnings(_check_blocks(settings, settings_path, context))


def _check_blocks(policy: TrafficPolicy | PortTrafficPolicy, path: Path, context: _RuleContext) -> Iterator[Problem]:
    yield from fields.check_optional(check_outlier_detection, policy.outlierDetection, (*path, "outlierDetection"))
    yield from fields.check_optional(check_connection_pool, policy.connectionPool, (*path, "connectionPool"))
    if policy.loadBalancer is not None:
        ejects = policy.outlierDetection is not None
        yield from check_load_balancer(policy.loadBalancer, (*path, "loadBalancer"), ejects=ejects)
    if policy.tls is not None:
        yield from check_client_tls(policy.tls, (*path, "tls"), namespace=context.namespace, private=context.private)
