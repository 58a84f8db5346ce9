"""The access logs of a proxy by MeshConfig and Telemetry resources, and the collectors that receive them. Pure.

Each entry of ``accessLogging`` applies to its providers, else to those of the previous entry, else to the default
providers of the mesh. Of the Telemetry resources for a workload, the last one that names providers decides which ones
are used.

If neither a Telemetry nor ``defaultProviders`` names a provider, MeshConfig's ``accessLogFile`` counts. If that is
not set either, proxies write their own log, as ``--access-log`` says.

Source: Istio's ``pilot/pkg/model/telemetry.go`` (``mergeLogs``) and ``telemetry_logging.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.policies.selection import provider_named
from meshd.config.compiler.providers import find_collector_cluster
from meshd.config.compiler.view import ProxyView
from meshd.config.extensions.abc import ServiceCluster
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.providers import (
    EnvoyFileAccessLogProvider,
    EnvoyHttpGrpcV3LogProvider,
    EnvoyOpenTelemetryLogProvider,
    EnvoyTcpGrpcV3LogProvider,
    ExtensionProvider,
)
from meshd.config.kinds.telemetry import AccessLogging, Telemetry, WorkloadMode
from meshd.config.model.hosts import DOMAIN
from meshd.config.model.providers import PEER_FILTER_STATES, attributes_of, log_format_of
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.policy.checks import log_format_error, usable_layout
from meshd.protocol.snapshot.root import AccessLog, BothAccessLogs, LogCollector, LogForm, LogTarget

LogService = EnvoyHttpGrpcV3LogProvider | EnvoyTcpGrpcV3LogProvider | EnvoyOpenTelemetryLogProvider


def log_service_of(provider: ExtensionProvider) -> LogService | None:
    """The service of a provider, if the provider is one for access logs."""
    return provider.envoyOtelAls or provider.envoyHttpAls or provider.envoyTcpAls


def log_target_of_provider(provider: ExtensionProvider) -> LogTarget:
    """The settings for a file, or for an access log service without its address."""
    if provider.envoyFileAccessLog is not None:
        return file_log_target(provider.name, provider.envoyFileAccessLog)
    if (otel := provider.envoyOtelAls) is not None:
        text = (otel.logFormat.text if otel.logFormat is not None else "") or ""
        labels = tuple(
            (name, form) for name, form in attributes_of(otel.logFormat) if not log_format_error(AccessLog(layout=form))
        )
        collector = LogCollector(provider.name, LogForm.OTLP, otel.logName or "otel_envoy_accesslog", labels=labels)
        return LogTarget(layout=usable_layout(AccessLog(layout=text)), collector=collector)
    if (http := provider.envoyHttpAls) is not None:
        return LogTarget(
            collector=LogCollector(
                provider.name,
                LogForm.ENVOY_HTTP,
                http.logName or "http_envoy_accesslog",
                request_headers=http.additionalRequestHeadersToLog,
                response_headers=http.additionalResponseHeadersToLog,
                response_trailers=http.additionalResponseTrailersToLog,
                states=http.filterStateObjectsToLog or PEER_FILTER_STATES,
            )
        )
    tcp = provider.envoyTcpAls
    assert tcp is not None
    name, states = tcp.logName or "tcp_envoy_accesslog", tcp.filterStateObjectsToLog or PEER_FILTER_STATES
    return LogTarget(collector=LogCollector(provider.name, LogForm.ENVOY_TCP, name, states=states))


def resolve_collectors(view: ProxyView, logs: BothAccessLogs | None) -> tuple[BothAccessLogs | None, ExtraClusters]:
    """Resolve the access log services, and add their clusters."""
    if logs is None:
        return None, ExtraClusters((), ())
    clusters: dict[str, ServiceCluster] = {}

    def with_cluster(target: LogTarget) -> LogTarget:
        original = target.collector
        if original is None:
            return target
        service = log_service_of(provider_named(original.provider, view.config) or ExtensionProvider())
        assert service is not None
        cluster = clusters[original.provider] = find_collector_cluster(view, service.service, service.port, http2=True)
        collector = attrs.evolve(
            original,
            cluster=cluster.cluster,
            host=cluster.host,
            own_ports=cluster.own_ports,
            node=node_id(view.scope),
        )
        return attrs.evolve(target, collector=collector)

    resolved = BothAccessLogs(tuple(map(with_cluster, logs.client)), tuple(map(with_cluster, logs.server)))
    return resolved, ExtraClusters(
        tuple(item for each in clusters.values() for item in each.clusters),
        tuple(item for each in clusters.values() for item in each.endpoints),
    )


def node_id(scope: ProxyAttributes) -> str:
    """Istio's name for a proxy in Envoy's configuration, by which access log services and Kiali identify it."""
    kind = "router" if scope.kind == GATEWAY else "sidecar"
    return f"{kind}~{scope.address}~{scope.name}.{scope.namespace}~{scope.namespace}.svc.{DOMAIN}"


DEFAULT_LOG_PATH: Final = "/dev/stdout"
"""The usual file of Envoy's log. It means the proxy's own access log, whatever its file is."""
BUILT_IN_PROVIDER: Final = "envoy"
"""The provider to which MeshConfig's format applies."""


def access_log(config: MeshConfig) -> AccessLog:
    """The access log with ``accessLogEncoding`` and ``accessLogFormat``.

    If they are not valid, it has a minimal format, and validation warns about them.
    """
    log = AccessLog(encoding=config.accessLogEncoding.value, layout=config.accessLogFormat)
    return attrs.evolve(log, layout=usable_layout(log)) if log.layout else log


def compile_access_logs(telemetries: Iterable[NamedResource[Telemetry]], config: MeshConfig) -> BothAccessLogs | None:
    """The access logs of a workload; None if it writes only its own log, of all requests.

    Args:
        telemetries: The Telemetries for the workload, the most general first.
        config: The mesh's settings.
    """
    levels = [each.resource.accessLogging for each in telemetries if each.resource.accessLogging]
    by_file = (LogTarget(_log_path(config.accessLogFile)),) if config.accessLogFile else ()
    if not levels and not config.defaultProviders.accessLogging:
        logs = BothAccessLogs(by_file or (LogTarget(),), by_file or (LogTarget(),))
    else:
        logs = BothAccessLogs(
            *(_log_targets(levels, config, side, by_file) for side in (WorkloadMode.CLIENT, WorkloadMode.SERVER))
        )
    return None if logs == BothAccessLogs((LogTarget(),), (LogTarget(),)) else logs


def _log_path(path: str) -> str:
    return "" if path == DEFAULT_LOG_PATH else path


def _log_targets(
    levels: Sequence[Sequence[AccessLogging]],
    config: MeshConfig,
    side: WorkloadMode,
    default: tuple[LogTarget, ...],
) -> tuple[LogTarget, ...]:
    """The logs of one side; ``default`` is the result if no provider for access logs is configured."""
    merged = merge_logs(levels, config.defaultProviders.accessLogging, side)
    listed = [(provider_named(name, config), merged[name]) for name in sorted(merged)]
    providers = [(each, condition) for each, condition in listed if each is not None and is_log_provider(each)]
    if not providers:
        return default
    return tuple(
        attrs.evolve(log_target_of_provider(provider), condition=condition)
        for provider, condition in providers
        if condition is not None
    )


def is_log_provider(provider: ExtensionProvider) -> bool:
    """Whether a provider is for access logs."""
    return provider.envoyFileAccessLog is not None or log_service_of(provider) is not None


def file_log_target(name: str, provider: EnvoyFileAccessLogProvider) -> LogTarget:
    """The file and format of a provider; a minimal format if its own is not valid (validation warns about it)."""
    path, form, omit = _log_path(provider.path or DEFAULT_LOG_PATH), provider.logFormat, provider.omitEmptyValues
    if form is None and name == BUILT_IN_PROVIDER and not omit:
        return LogTarget(path)
    log_format = log_format_of(form)
    return LogTarget(path, log_format.encoding, usable_layout(log_format), omit)


def merge_logs(
    levels: Sequence[Sequence[AccessLogging]], default: tuple[str, ...], side: WorkloadMode
) -> dict[str, str | None]:
    """The filter of each provider for one side, by its name: "" for all requests, and None if it is disabled.

    Args:
        levels: The entries of each document that has any, the most general first.
        default: The mesh's ``defaultProviders``.
        side: CLIENT or SERVER.
    """
    if not levels:
        return dict.fromkeys(default, "")
    active = set(default)
    # A filter applies to the providers of the same entry. If the entry inherits them, the filter has no effect (Istio).
    conditions: dict[str, str] = {}
    for level in levels:
        entries = [entry for entry in level if _applies_to_side(entry, side)]
        conditions |= {
            provider.name: entry.filter.expression if entry.filter is not None else ""
            for entry in entries
            for provider in entry.providers
        }
        active = {provider.name for entry in entries for provider in entry.providers} or active
    logs: dict[str, str | None] = {}
    provider_names = default
    for entry in (entry for level in levels for entry in level):
        provider_names = tuple(provider.name for provider in entry.providers) or provider_names
        if _applies_to_side(entry, side):
            logs |= {
                name: None if entry.disabled else conditions.get(name, "") for name in provider_names if name in active
            }
    return logs


def _applies_to_side(entry: AccessLogging, side: WorkloadMode) -> bool:
    return entry.match is None or entry.match.mode in {side, WorkloadMode.CLIENT_AND_SERVER}
