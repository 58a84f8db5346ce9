"""Telemetries whose traces, metrics or access logs reach no provider. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.compiler.policies.selection import provider_named
from meshd.config.compiler.telemetry.logs import remote_of
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.providers import ExtensionProvider, all_providers
from meshd.config.kinds.problems import Problem
from meshd.config.kinds.telemetry import ProviderRef, Telemetry
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Path

# Finds traces that have no usable provider.

NO_TRACE_COLLECTOR: Final = "MD0106"


def collectors(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds tracing providers that are not defined, not supported, or whose service does not exist."""
    defaults = facts.mesh.config.defaultProviders.tracing
    telemetries = facts.all(Telemetry)
    somebody = bool(defaults) or any(entry.providers for each in telemetries for entry in each.resource.tracing)
    for document in telemetries:
        yield from findings_of(document, _of_telemetry(facts, document.resource, somebody=somebody))
    for document in facts.all(ConfigMap):
        if document.resource.mesh is facts.mesh.config:
            path = ("data", "mesh", "defaultProviders", "tracing")
            yield from findings_of(
                document, _without_collector(facts, [((*path, index), name) for index, name in enumerate(defaults)])
            )


def _of_telemetry(facts: AnalyzerContext, telemetry: Telemetry, *, somebody: bool) -> Iterator[Problem]:
    """``somebody``: some resource of the mesh has a tracing provider, which may also apply here."""
    for index, entry in enumerate(telemetry.tracing):
        path = ("spec", "tracing", index)
        named = [((*path, "providers", at, "name"), provider.name) for at, provider in enumerate(entry.providers)]
        yield from _without_collector(facts, named)
        if not somebody and not entry.disableSpanReporting:
            why = "no provider is set here or in MeshConfig's defaultProviders"
            if facts.mesh.config.defaultConfig.tracing is not None:
                why += "; if a Telemetry configures tracing, defaultConfig.tracing does not apply (as in Istio)"
            yield meshd_problem(NO_TRACE_COLLECTOR, path, f"these traces are not sent: {why}")


def _without_collector(facts: AnalyzerContext, named: Iterable[tuple[tuple[str | int, ...], str]]) -> Iterator[Problem]:
    for path, name in named:
        if name and (why := _why_no_collector(facts, name)):
            yield meshd_problem(NO_TRACE_COLLECTOR, path, f"these traces are not sent: {why}", at_value=True)


def _why_no_collector(facts: AnalyzerContext, name: str) -> str:
    config = facts.mesh.config
    provider = provider_named(name, config)
    if provider is None:
        known = [each.name for each in config.extensionProviders if each.opentelemetry or each.zipkin]
        others = f", or name {' or '.join(known)}" if known else ""
        return f"there is no provider {name}; define it in MeshConfig's extensionProviders{others}"
    collector = provider.opentelemetry or provider.zipkin
    if collector is None:
        return f"meshd does not support the provider {name} for traces; use opentelemetry or zipkin"
    return provider_host_problem(facts, collector.service)


def provider_host_problem(facts: AnalyzerContext, service: str) -> str:
    """The problem with a provider's ``[namespace/]host``; "" if there is none."""
    host = service.rpartition("/")[2]
    if host.endswith(f".{facts.mesh.domain}") and host not in facts.mesh.by_host:
        return f"its service {host} does not exist; for a collector outside the mesh, use its own hostname or address"
    return ""


# Finds Telemetries whose providers are not usable.

NO_PROVIDER: Final = "MD0120"
_METRICS: Final = ("prometheus",)
_LOGS: Final = ("envoyFileAccessLog", "envoyOtelAls", "envoyHttpAls", "envoyTcpAls")


def providers(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds providers of metrics and access logs that are not defined, not supported, or whose service does not exist."""
    for document in facts.all(Telemetry):
        spec: Telemetry = document.resource
        yield from findings_of(document, _useless(spec, facts))


def _useless(spec: Telemetry, facts: AnalyzerContext) -> Iterator[Problem]:
    for index, metrics in enumerate(spec.metrics):
        yield from _each(metrics.providers, ("spec", "metrics", index), facts, _METRICS)
    for index, logging in enumerate(spec.accessLogging):
        if not logging.disabled:
            yield from _each(logging.providers, ("spec", "accessLogging", index), facts, _LOGS)


def _each(named: Sequence[ProviderRef], path: Path, facts: AnalyzerContext, wanted: Sequence[str]) -> Iterator[Problem]:
    for index, reference in enumerate(named):
        provider = provider_named(reference.name, facts.mesh.config)
        why = _why_useless(reference.name, provider, facts.mesh.config, wanted)
        if not why and provider is not None and (remote := remote_of(provider)) is not None:
            why = provider_host_problem(facts, remote.service)
        if reference.name and why:
            yield meshd_problem(NO_PROVIDER, (*path, "providers", index, "name"), why, at_value=True)


def _why_useless(name: str, provider: ExtensionProvider | None, config: MeshConfig, wanted: Sequence[str]) -> str:
    if provider is None:
        known = [each.name for each in all_providers(config.extensionProviders) if _is_one(each, wanted)]
        return f"there is no provider {name}: define it in MeshConfig's extensionProviders, or use {' or '.join(known)}"
    if not _is_one(provider, wanted):
        return f"meshd does not support this provider here: use one with {' or '.join(wanted)}"
    return ""


def _is_one(provider: ExtensionProvider, wanted: Sequence[str]) -> bool:
    return any(getattr(provider, kind) is not None for kind in wanted)
