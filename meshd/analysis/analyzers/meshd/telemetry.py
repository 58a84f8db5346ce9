"""Telemetries whose traces, metrics or access logs reach no provider. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, findings_of, for_each
from meshd.config.compiler.policies.selection import provider_named
from meshd.config.compiler.telemetry.logs import log_service_of
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.providers import ExtensionProvider, all_providers
from meshd.config.kinds.problems import ANY_RESOURCE, Level, MissingKind, MissingTarget, Problem, with_paths
from meshd.config.kinds.telemetry import ProviderRef, Telemetry
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import DOMAIN
from meshd.config.yaml.document import Document, Path

NO_TRACE_COLLECTOR: Final = Code(
    "MD0106",
    "NobodyHearsOfTraces",
    Level.WARNING,
    "Traces have no usable provider: none is set, or it is not defined, meshd does not support it, or its service "
    "does not exist.",
    "Define the provider in the extensionProviders of MeshConfig as opentelemetry or zipkin, with an existing service.",
    unsupported_phrase="meshd does not support",
)
NO_PROVIDER: Final = Code(
    "MD0120",
    "ProviderToldNothing",
    Level.WARNING,
    "The provider of a Telemetry is not defined, meshd does not support it, or its service does not exist. It gets no "
    "metrics or access logs.",
    "For metrics, use prometheus. For access logs, use a provider with envoyFileAccessLog (such as the built-in "
    "envoy), or with envoyOtelAls, envoyHttpAls or envoyTcpAls and an existing service.",
    unsupported_phrase="meshd does not support",
)


@analyzer("meshd.Collectors", "traces have a provider", NO_TRACE_COLLECTOR)
def check_collectors(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds tracing providers that are not defined, not supported, or whose service does not exist."""
    defaults = context.mesh.config.defaultProviders.tracing
    telemetries = context.all(Telemetry)
    has_provider = bool(defaults) or any(entry.providers for each in telemetries for entry in each.resource.tracing)
    for document in telemetries:
        yield from findings_of(document, _check_tracing(context, document.resource, has_provider=has_provider))
    for document in context.all(ConfigMap):
        if document.resource.mesh == context.mesh.config:
            providers = with_paths(defaults, "data", "mesh", "defaultProviders", "tracing")
            yield from findings_of(document, _missing_collector_problems(context, providers))


def _check_tracing(context: AnalyzerContext, telemetry: Telemetry, *, has_provider: bool) -> Iterator[Problem]:
    """``has_provider``: some resource of the mesh has a tracing provider, which may also apply here."""
    for path, entry in with_paths(telemetry.tracing, "spec", "tracing"):
        providers = [((*path, "providers", at, "name"), provider.name) for at, provider in enumerate(entry.providers)]
        yield from _missing_collector_problems(context, providers)
        if not has_provider and not entry.disableSpanReporting:
            reason = "no provider is set here or in MeshConfig's defaultProviders"
            if context.mesh.config.defaultConfig.tracing is not None:
                reason += "; if a Telemetry configures tracing, defaultConfig.tracing does not apply (as in Istio)"
            yield NO_TRACE_COLLECTOR.problem(path, f"these traces are not sent: {reason}", missing=ANY_RESOURCE)


def _missing_collector_problems(context: AnalyzerContext, providers: Iterable[tuple[Path, str]]) -> Iterator[Problem]:
    for path, name in providers:
        if name and (reason := _no_collector_reason(context, name)):
            yield NO_TRACE_COLLECTOR.problem(
                path, f"these traces are not sent: {reason}", at_value=True, missing=_missing_part(context, name)
            )


def _missing_part(context: AnalyzerContext, name: str) -> MissingTarget | None:
    """The provider if it is not defined, or its host if no service has it."""
    provider = provider_named(name, context.mesh.config)
    if provider is None:
        return MissingTarget(MissingKind.PROVIDER, name)
    remote = provider.opentelemetry or provider.zipkin or log_service_of(provider)
    if remote is None or not provider_host_problem(context, remote.service):
        return None
    return context.missing_host(remote.service.rpartition("/")[2])


def _no_collector_reason(context: AnalyzerContext, name: str) -> str:
    config = context.mesh.config
    provider = provider_named(name, config)
    if provider is None:
        names = [each.name for each in config.extensionProviders if each.opentelemetry or each.zipkin]
        others = f", or name {' or '.join(names)}" if names else ""
        return f"there is no provider {name}; define it in MeshConfig's extensionProviders{others}"
    collector = provider.opentelemetry or provider.zipkin
    if collector is None:
        return f"meshd does not support the provider {name} for traces; use opentelemetry or zipkin"
    return provider_host_problem(context, collector.service)


def provider_host_problem(context: AnalyzerContext, service: str) -> str:
    """The problem with a provider's ``[namespace/]host``; "" if there is none."""
    host = service.rpartition("/")[2]
    if host.endswith(f".{DOMAIN}") and host not in context.mesh.by_host:
        return f"its service {host} does not exist; for a collector outside the mesh, use its own hostname or address"
    return ""


_METRIC_PROVIDERS: Final = ("prometheus",)
_LOG_PROVIDERS: Final = ("envoyFileAccessLog", "envoyOtelAls", "envoyHttpAls", "envoyTcpAls")


@analyzer(
    "meshd.TelemetryProviders", "the providers of Telemetries exist, and meshd can send data to them", NO_PROVIDER
)
@for_each(Telemetry)
def check_providers(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds providers of metrics and access logs that are not defined, not supported, or whose service does not exist."""
    spec: Telemetry = document.resource
    for index, metrics in enumerate(spec.metrics):
        yield from _check_provider_refs(metrics.providers, ("spec", "metrics", index), context, _METRIC_PROVIDERS)
    for index, logging in enumerate(spec.accessLogging):
        if not logging.disabled:
            yield from _check_provider_refs(
                logging.providers, ("spec", "accessLogging", index), context, _LOG_PROVIDERS
            )


def _check_provider_refs(
    providers: Sequence[ProviderRef], path: Path, context: AnalyzerContext, kinds: Sequence[str]
) -> Iterator[Problem]:
    for index, reference in enumerate(providers):
        provider = provider_named(reference.name, context.mesh.config)
        reason = _unusable_reason(reference.name, provider, context.mesh.config, kinds)
        if not reason and provider is not None and (remote := log_service_of(provider)) is not None:
            reason = provider_host_problem(context, remote.service)
        if reference.name and reason:
            yield NO_PROVIDER.problem(
                (*path, "providers", index, "name"),
                reason,
                at_value=True,
                missing=_missing_part(context, reference.name),
            )


def _unusable_reason(name: str, provider: ExtensionProvider | None, config: MeshConfig, kinds: Sequence[str]) -> str:
    if provider is None:
        names = [each.name for each in all_providers(config.extensionProviders) if _has_kind(each, kinds)]
        return f"there is no provider {name}: define it in MeshConfig's extensionProviders, or use {' or '.join(names)}"
    if not _has_kind(provider, kinds):
        return f"meshd does not support this provider here: use one with {' or '.join(kinds)}"
    return ""


def _has_kind(provider: ExtensionProvider, kinds: Sequence[str]) -> bool:
    return any(getattr(provider, kind) is not None for kind in kinds)
