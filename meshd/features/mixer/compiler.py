"""Compiles the Mixer policies and telemetry rules of Istio 1.4, with adapters that run as separate programs. Pure.

Source: Istio 1.4, ``mixer/pkg/runtime`` and the quota adapters for policies, and ``mixer/adapter/prometheus`` and
``mixer/adapter/stdio`` for telemetry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import product
from typing import Final

import attrs

from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.view import ProxyView
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import DOMAIN, split_address
from meshd.config.model.resource import NamedResource
from meshd.features.mixer import kinds as api
from meshd.features.mixer.kinds import AdapterAuthentication, Connection, Fluentd, LogEntry, Metric, Prometheus, Stdio
from meshd.features.mixer.model.adapters import RemoteHandler, RemoteInstance
from meshd.features.mixer.model.descriptors import Variety
from meshd.features.mixer.model.metrics import (
    buckets_of,
    metric_name,
    metrics_of_instance,
    mixer_full_name,
    sanitize_name,
)
from meshd.features.mixer.model.rules import (
    PERMISSION_DENIED,
    HandlerOrInstance,
    Mixer,
    accepts_instance,
    find_part,
    is_invalid_check,
    mixer_of,
    with_known_values,
)
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup, TlsMode, UpstreamTls
from meshd.protocol.snapshot.mixer_reports import (
    MixerLine,
    MixerMetric,
    MixerRecord,
    MixerRemote,
    MixerReport,
    MixerReports,
    MixerTold,
)
from meshd.protocol.snapshot.mixer_rules import MixerAction, MixerCharge, MixerHeader, MixerLimit, MixerRule, MixerRules

REMOTE_CHECK, REMOTE_QUOTA = "program", "counting program"
"""The value of ``MixerAction.adapter`` for external adapters."""
ADAPTER_TIMEOUT: Final = 5.0
"""Seconds. The timeout of Istio 1.4's proxies for Mixer."""


def remote_action(
    handler: HandlerOrInstance, instance: HandlerOrInstance, charges: tuple[MixerCharge, ...], name: str
) -> MixerAction | None:
    """The request to an external adapter; None if it only gets reports, or if requests use none of its quota.

    Args:
        handler: A handler whose settings are a ``RemoteHandler``.
        instance: The instance.
        charges: The amounts that requests use of the quota with this name.
        name: The name of the action, for the adapter's output.
    """
    remote = remote_report(handler, instance, name)
    template = instance.settings
    if remote is None or template.variety not in {Variety.CHECK, Variety.CHECK_WITH_OUTPUT, Variety.QUOTA}:
        return None
    is_quota = template.variety is Variety.QUOTA
    if is_quota and not charges:
        return None
    return MixerAction(
        REMOTE_QUOTA if is_quota else REMOTE_CHECK,
        handler.istio_name,
        instance.istio_name,
        template.plan.values,
        charges=charges if is_quota else (),
        remote=remote,
    )


def remote_report(handler: HandlerOrInstance, instance: HandlerOrInstance, name: str = "") -> MixerRemote | None:
    """The report to an external adapter for an instance that it supports; None for built-in adapters."""
    adapter, template = handler.settings, instance.settings
    if not isinstance(adapter, RemoteHandler) or not isinstance(template, RemoteInstance):
        return None
    return MixerRemote(
        cluster=adapter_cluster_name(adapter),
        host=adapter.connection.address,
        method=template.method,
        parts=template.plan.parts,
        config=adapter.config,
        timeout=adapter.connection.timeout or ADAPTER_TIMEOUT,
        name=name,
        gives=template.variety is Variety.CHECK_WITH_OUTPUT,
        outputs=template.outputs if name else (),
    )


def adapter_of(handler: HandlerOrInstance) -> RemoteHandler | None:
    """The external adapter of a handler, with its connection."""
    settings = handler.settings
    if isinstance(settings, Fluentd):
        return RemoteHandler(Connection(address=settings.address), handler.namespace, "", ())
    return settings if isinstance(settings, RemoteHandler) else None


def adapter_cluster_name(adapter: RemoteHandler) -> str:
    """The name of a cluster that only the proxy itself uses."""
    host, port = split_address(adapter.connection.address)
    return f"adapter|{port}||{host if '.' in host or ':' in host else f'{host}.{adapter.namespace}'}"


def compile_adapter_clusters(view: ProxyView) -> ExtraClusters:
    """A cluster for each external adapter in the rules of a workload."""
    adapters = {adapter_cluster_name(each): each for each in _remote_adapters(view)}
    clusters = [_adapter_cluster(view, each) for each in adapters.values()]
    return ExtraClusters(tuple(cluster for cluster, _ in clusters), tuple(group for _, group in clusters))


def adapter_ports(view: ProxyView) -> tuple[int, ...]:
    """The ports at which the workload itself is an external adapter. Requests to them must not cause more of these."""
    adapters = [each for each in map(adapter_of, mixer_of(view.mesh).handlers) if each is not None]
    if not adapters or view.is_gateway:
        return ()
    served = set()
    for each in adapters:
        host, port = split_address(each.connection.address)
        service = _find_service(view, host, each.namespace)
        served |= {(service.host, port)} if service is not None else set()
    return tuple(each.number for each in view.targets if (each.service.host, each.port.number) in served)


def _remote_adapters(view: ProxyView) -> Iterator[RemoteHandler]:
    mixer = mixer_of(view.mesh)
    for rule in mixer.rules:
        if rule.namespace in {view.scope.namespace, view.mesh.root_namespace}:
            for action in rule.resource.actions:
                handler = find_part(mixer.handlers, action.handler, rule.namespace)
                adapter = adapter_of(handler) if handler is not None else None
                if adapter is not None:
                    yield adapter


def _adapter_cluster(view: ProxyView, adapter: RemoteHandler) -> tuple[Cluster, EndpointGroup]:
    name, connection = adapter_cluster_name(adapter), adapter.connection
    host, port = split_address(connection.address)
    tls = _tls(connection, host, view.trust_domains)
    service = _find_service(view, host, adapter.namespace)
    if service is None:
        cluster = Cluster(name, discovery=Discovery.DNS, http2=True, tls=tls, external=True)
        return cluster, EndpointGroup(name, (Endpoint(host, port),))
    outbound = names.outbound_cluster(port, "", service.host)
    service_cluster = next((each for each in view.clusters(service) if each.name == outbound), Cluster(name))
    # The other settings of the cluster are for the application's calls, and the proxy makes these itself.
    service_cluster = attrs.evolve(
        service_cluster, name=name, service="", addresses=(), headless=False, http2=True, client_protocol=False
    )
    group = next((each for each in view.endpoints(service) if each.cluster == outbound), EndpointGroup(name, ()))
    return attrs.evolve(service_cluster, tls=tls or service_cluster.tls), attrs.evolve(group, cluster=name)


def _find_service(view: ProxyView, host: str, namespace: str) -> Service | None:
    """The service of the mesh with this name in the namespace of the handler."""
    for name in (host, f"{host}.{namespace}.svc.{DOMAIN}", f"{host}.svc.{DOMAIN}", f"{host}.{DOMAIN}"):
        if service := view.mesh.named_service(name, namespace):
            return service
    return None


def _tls(connection: Connection, host: str, trust_domains: tuple[str, ...]) -> UpstreamTls | None:
    """The settings in ``authentication``; None if there are none."""
    authentication: AdapterAuthentication | None = connection.authentication
    if authentication is None:
        return None
    if authentication.mutual is not None:
        mutual = authentication.mutual
        mode = TlsMode.MUTUAL if mutual.clientCertificate else TlsMode.ISTIO_MUTUAL
        return UpstreamTls(
            mode,
            trust_domains=() if mutual.clientCertificate else trust_domains,
            sni=mutual.serverName or host,
            ca_certificates=mutual.caCertificates,
            client_certificate=mutual.clientCertificate,
            private_key=mutual.privateKey,
        )
    if authentication.tls is not None:
        return UpstreamTls(
            TlsMode.SIMPLE, sni=authentication.tls.serverName or host, ca_certificates=authentication.tls.caCertificates
        )
    return None


# Conversion of the policies of Istio 1.4 to filters of a sidecar.

ROLLING: Final = api.RateLimitAlgorithm.ROLLING_WINDOW


def compile_mixer(view: ProxyView) -> MixerRules | None:
    """The rules of a workload, from its own namespace and the root namespace; None if there are none."""
    scope, mixer, root = view.scope, mixer_of(view.mesh), view.mesh.root_namespace
    services = tuple(_services(view))
    # Istio's gateways do not use quotas.
    charges = _charges(mixer, services) if not view.is_gateway else {}
    rules = [_rule(mixer, rule, charges) for rule in mixer.rules_in(scope.namespace, root)]
    rules = [rule for rule in rules if rule.actions or rule.request or rule.response]
    if not rules:
        return None
    service = services[0].host if services else ""
    mixer_rules = MixerRules(tuple(rules), scope.labels, scope.namespace, scope.name, scope.identity, service)
    return attrs.evolve(mixer_rules, fail_open=view.config.policyCheckFailOpen, adapter_ports=adapter_ports(view))


def _services(view: ProxyView) -> Iterator[Service]:
    labels = dict(view.scope.labels)
    for service in view.mesh.services:
        if service.namespace == view.scope.namespace and service.selector and selects(service.selector, labels):
            yield service


def _rule(mixer: Mixer, rule: NamedResource[api.Rule], charges: dict[str, tuple[MixerCharge, ...]]) -> MixerRule:
    resource = with_known_values(mixer, rule)
    return MixerRule(
        f"rule {rule.namespace}/{rule.name}",
        resource.match,
        tuple(_actions(mixer, rule, charges)),
        tuple(map(_header, resource.requestHeaderOperations)),
        tuple(map(_header, resource.responseHeaderOperations)),
    )


def _header(operation: api.HeaderOperation) -> MixerHeader:
    return MixerHeader(operation.name, operation.operation.value, operation.values)


def _actions(
    mixer: Mixer, rule: NamedResource[api.Rule], charges: dict[str, tuple[MixerCharge, ...]]
) -> Iterator[MixerAction]:
    for action in rule.resource.actions:
        handler = find_part(mixer.handlers, action.handler, rule.namespace)
        for reference in action.instances:
            instance = find_part(mixer.instances, reference, rule.namespace)
            if not rule.accepts_unsupported and is_invalid_check(mixer, action.handler, reference, rule.namespace):
                reason = f"meshd cannot enforce this check of {rule}: see `meshd analyze`"
                yield MixerAction("denier", action.handler, reference, code=PERMISSION_DENIED, message=reason)
            elif instance is not None and handler is not None and accepts_instance(handler, instance):
                compiled = _action(handler, instance, charges.get(instance.name.lower(), ()), action.name)
                if compiled is not None:
                    yield compiled


def _action(
    handler: HandlerOrInstance, instance: HandlerOrInstance, charges: tuple[MixerCharge, ...], name: str
) -> MixerAction | None:
    """The action for an instance; None if requests use no quota, or if the adapter only reports data."""
    template, settings = instance.settings, handler.settings
    if not isinstance(settings, api.Denier | api.ListChecker | api.MemQuota | api.RedisQuota):
        return remote_action(handler, instance, charges, name)
    values: tuple[tuple[str, str], ...] = ()
    if isinstance(template, api.ListEntry):
        values = (("value", template.value),)
    elif isinstance(template, api.QuotaInstance):
        values = tuple(sorted(template.dimensions.items()))
    action = MixerAction(handler.kind, handler.istio_name, f"{instance.name}.{instance.namespace}", values)
    if isinstance(settings, api.Denier):
        return attrs.evolve(action, code=settings.status.code, message=settings.status.message)
    if isinstance(settings, api.ListChecker):
        return _with_list(action, settings)
    if not charges:
        return None
    redis = settings.redisServerUrl if isinstance(settings, api.RedisQuota) else ""
    return attrs.evolve(action, limits=tuple(_limits(settings, instance)), charges=charges, redis=redis)


def _with_list(action: MixerAction, settings: api.ListChecker) -> MixerAction:
    kind = settings.entryType.value
    action = attrs.evolve(action, entries=settings.overrides, entry_type=kind, refuses_listed=settings.blacklist)
    if not settings.providerUrl:
        return action
    url, refresh = settings.providerUrl, settings.refreshInterval
    return attrs.evolve(action, adapter="listchecker by URL", provider=url, refresh=refresh, ttl=settings.ttl)


def _limits(settings: api.MemQuota | api.RedisQuota, instance: HandlerOrInstance) -> Iterator[MixerLimit]:
    for limit in settings.quotas:
        if limit.name not in instance.quota_names:
            continue
        rolls_by = 0.0
        if isinstance(limit, api.RedisQuotaLimit) and limit.rateLimitAlgorithm is ROLLING:
            rolls_by = limit.bucketDuration
        for override in limit.overrides:
            seconds = override.validDuration if isinstance(override, api.QuotaOverride) else limit.validDuration
            yield MixerLimit(override.maxAmount, seconds, tuple(sorted(override.dimensions.items())), rolls_by)
        yield MixerLimit(limit.maxAmount, limit.validDuration, rolls_by=rolls_by)


def _charges(mixer: Mixer, services: tuple[Service, ...]) -> dict[str, tuple[MixerCharge, ...]]:
    """The amounts that requests for these services use, by the name of the quota."""
    charges: dict[str, tuple[MixerCharge, ...]] = {}
    for binding in mixer.bindings:
        pairs = product(binding.resource.services, services)
        if not any(_binds_service(bound, binding.namespace, service) for bound, service in pairs):
            continue
        for spec in mixer.specs_of(binding):
            for name, charge in _spec_charges(spec.resource):
                charges[name] = (*charges.get(name, ()), charge)
    return charges


def _spec_charges(spec: api.QuotaSpec) -> Iterator[tuple[str, MixerCharge]]:
    for rule in spec.rules:
        when = " || ".join(f"({_clause_expression(each)})" for each in rule.match if each.clause)
        for each in rule.quotas:
            yield each.quota.lower(), MixerCharge(each.charge, when)


def _clause_expression(clause: api.Clause) -> str:
    return " && ".join(_match_expression(name, matching) for name, matching in clause.clause.items())


def _match_expression(attribute: str, matching: api.Matching) -> str:
    if matching.exact is not None:
        return f'{attribute} == "{_quote(matching.exact)}"'
    if matching.prefix is not None:
        return f'{attribute}.startsWith("{_quote(matching.prefix)}")'
    return f'"{_quote(matching.regex or "")}".matches({attribute})'


def _quote(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def _binds_service(bound: api.BoundService, namespace: str, service: Service) -> bool:
    if bound.service:
        return bound.service in {"*", service.host}
    return (bound.name, bound.namespace or namespace) == (service.name, service.namespace)


# The metrics and logs in the rules of Istio 1.4 for a proxy.

LEVELS: Final = ("info", "warn", "error")
"""The levels by their numbers in ``severityLevels``, with their names in log lines."""
_LEVEL_NAMES: Final[Mapping[str, str]] = {"INFO": "info", "WARNING": "warn", "ERROR": "error"}
_SEVERITIES: Final[Mapping[str, str]] = {
    word: level
    for level, words in (
        ("info", "INFORMATIONAL informational INFO info"),
        ("warn", "WARNING warning WARN warn"),
        ("error", "ERROR error ERR err FATAL fatal"),
    )
    for word in words.split()
}
"""The default levels of ``stdio``."""


def compile_reports(view: ProxyView) -> MixerReports | None:
    """The reports for a workload, from its own namespace and the root namespace; None if there are none."""
    # All workloads of a namespace have the same reports.
    reports = view.flow.call(_reports, mixer_of(view.mesh), view.scope.namespace, view.mesh.root_namespace)
    service = next((each.host for each in _services(view)), "") if reports else ""
    return MixerReports(reports, service, adapter_ports(view)) if reports else None


def _reports(mixer: Mixer, *namespaces: str) -> tuple[MixerReport, ...]:
    compiled = (_report(mixer, each) for each in mixer.rules_in(*namespaces))
    return tuple(each for each in compiled if each.metrics or each.lines or each.remote_reports or each.records)


def _report(mixer: Mixer, rule: NamedResource[api.Rule]) -> MixerReport:
    pairs = [pair for action in rule.resource.actions for pair in mixer.instances_of(action, rule.namespace)]
    return MixerReport(
        f"rule {rule.namespace}/{rule.name}",
        rule.resource.match,
        tuple(_metrics(pairs)),
        tuple(_log_lines(pairs)),
        tuple(_remote_reports(pairs)),
        tuple(_fluentd_records(pairs)),
    )


def _metrics(pairs: Iterable[tuple[HandlerOrInstance, HandlerOrInstance]]) -> Iterator[MixerMetric]:
    for handler, instance in pairs:
        settings, template = handler.settings, instance.settings
        if not isinstance(settings, Prometheus) or not isinstance(template, Metric):
            continue
        for each in metrics_of_instance(settings, instance):
            yield MixerMetric(
                metric_name(each),
                each.kind.value,
                str(template.value),
                tuple((sanitize_name(name), str(template.dimensions.get(name, '""'))) for name in each.labelNames),
                each.description,
                buckets_of(each),
            )


def _log_lines(pairs: Iterable[tuple[HandlerOrInstance, HandlerOrInstance]]) -> Iterator[MixerLine]:
    for handler, instance in pairs:
        settings, template = handler.settings, instance.settings
        if not isinstance(settings, Stdio):
            continue
        line = MixerLine(
            mixer_full_name(instance, "instance"),
            min_level=_level(settings.outputLevel),
            json=settings.outputAsJson,
        )
        if isinstance(template, LogEntry):
            levels = {**_SEVERITIES, **{word: _level(level) for word, level in settings.severityLevels.items()}}
            yield attrs.evolve(
                line,
                severity=template.severity,
                timestamp=template.timestamp,
                variables=tuple(sorted((name, str(text)) for name, text in template.variables.items())),
                levels=tuple(sorted(levels.items())),
            )
        elif isinstance(template, Metric):
            dimensions = sorted((name, str(text)) for name, text in template.dimensions.items())
            values = (("value", str(template.value)), *dimensions)
            yield attrs.evolve(line, level=_level(settings.metricLevel), variables=values)


def _fluentd_records(pairs: Iterable[tuple[HandlerOrInstance, HandlerOrInstance]]) -> Iterator[MixerRecord]:
    for handler, instance in pairs:
        settings, template, adapter = handler.settings, instance.settings, adapter_of(handler)
        if isinstance(settings, Fluentd) and isinstance(template, LogEntry) and adapter is not None:
            record = MixerRecord(
                adapter_cluster_name(adapter),
                handler.istio_name,
                mixer_full_name(instance, "instance"),
                template.severity,
                template.timestamp,
                tuple(sorted((name, str(text)) for name, text in template.variables.items())),
                settings.integerDuration,
            )
            yield attrs.evolve(
                record,
                held=settings.instanceBufferSize or record.held,
                batch=settings.maxBatchSizeBytes or record.batch,
                interval=settings.pushIntervalDuration or record.interval,
                timeout=settings.pushTimeoutDuration or record.timeout,
            )


def _level(level: int | str) -> str:
    """A level by its number or name; any other value is the lowest level."""
    if isinstance(level, int):
        return LEVELS[level] if 0 <= level < len(LEVELS) else LEVELS[0]
    return _LEVEL_NAMES.get(level, LEVELS[0])


def _remote_reports(pairs: Iterable[tuple[HandlerOrInstance, HandlerOrInstance]]) -> Iterator[MixerTold]:
    for handler, instance in pairs:
        template, remote = instance.settings, remote_report(handler, instance)
        if remote is not None and template.variety is Variety.REPORT:
            yield MixerTold(remote, handler.istio_name, template.plan.values)
