"""The tracing settings of a proxy, from Telemetry resources, MeshConfig and ProxyConfig. Pure.

Source: Istio's ``pilot/pkg/model/telemetry.go`` (``Tracing``) and ``pilot/pkg/networking/core/tracing.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from meshd.config.compiler.policies.selection import provider_named
from meshd.config.compiler.policies.waypoints import telemetries_of
from meshd.config.compiler.providers import TraceCollectorClusters, collector_at, collector_of
from meshd.config.compiler.telemetry.logs import node_id
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds.mesh.providers import ServiceAttributeEnrichment, TraceContextOption
from meshd.config.kinds.mesh.proxy_config import CustomTag as ProxyTag
from meshd.config.kinds.mesh.proxy_config import ProxyConfig, TracingServiceName
from meshd.config.kinds.mesh.proxy_config import Tracing as ProxyTracing
from meshd.config.kinds.telemetry import CustomTag, WorkloadMode
from meshd.config.kinds.telemetry import Tracing as TelemetryTracing
from meshd.policy.checks import log_format_error
from meshd.protocol.snapshot.cluster import by_cluster, by_name
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import AccessLog, Snapshot
from meshd.protocol.snapshot.tracing import Naming, Propagation, Tag, TagKind, Tracing


def with_tracing(listener: Listener, specification: Tracing, operations: tuple[tuple[str, str], ...]) -> Listener:
    """A listener with tracing; ``operations`` are the names of spans, by route table."""
    by_table = dict(operations)

    def chain(each: FilterChain) -> FilterChain:
        if each.http is None:
            return each
        with_operation = attrs.evolve(specification, operation=by_table.get(each.http.route_table, ""))
        return attrs.evolve(each, http=attrs.evolve(each.http, filters=(with_operation, *each.http.filters)))

    return listener.map_chains(chain)


DEFAULT_SAMPLING_PERCENT: Final = 1.0
"""The default share of new traces, in percent (Istio's ``PILOT_TRACE_SAMPLING``)."""
DEFAULT_MAX_PATH_LENGTH: Final = 256
"""The maximum length of a path in a span, in characters (Envoy)."""
PROXY_CONFIG_PROVIDER: Final = "zipkin"
"""The name of the collector from a ProxyConfig, which has none of its own."""

_NAMINGS: Final = {
    None: Naming.APP_AND_NAMESPACE,
    TracingServiceName.APP_LABEL_AND_NAMESPACE: Naming.APP_AND_NAMESPACE,
    TracingServiceName.CANONICAL_NAME_ONLY: Naming.CANONICAL,
    TracingServiceName.CANONICAL_NAME_AND_NAMESPACE: Naming.CANONICAL_AND_NAMESPACE,
}


@attrs.frozen
class SideTracing:
    """The trace settings of a proxy for one direction of requests."""

    specification: Tracing
    target: TraceCollectorClusters


def add_tracing_to_snapshot(
    view: ProxyView, snapshot: Snapshot, sending: SideTracing | None, receiving: SideTracing | None
) -> Snapshot:
    """The proxy's own part of the snapshot, with tracing according to ``tracing_by_side``.

    The shared part gets its tracing when it is compiled.
    """
    used = [each.target for each in (sending, receiving) if each is not None]
    if not used:
        return snapshot
    operations = tuple(
        (table.name, f"{host.service}:{host.name.rpartition('|')[2]}/*")
        for table in snapshot.route_tables
        for host in table.virtual_hosts[:1]
        if host.service and table.name.startswith("inbound|")
    )

    def traced(listener: Listener) -> Listener:
        inbound = listener.direction is Direction.INBOUND
        side = receiving if inbound else sending
        if side is None:
            return listener
        return view.flow.call(with_tracing, listener, side.specification, operations if inbound else ())

    return attrs.evolve(
        snapshot,
        listeners=tuple(map(traced, snapshot.listeners)),
        telemetry=attrs.evolve(snapshot.telemetry, node_id=node_id(view.scope)),
        clusters=by_name((*snapshot.clusters, *(item for each in used for item in each.clusters))),
        endpoints=by_cluster((*snapshot.endpoints, *(item for each in used for item in each.endpoints))),
    )


def tracing_by_side(view: ProxyView) -> tuple[SideTracing | None, SideTracing | None]:
    """The settings for requests that a proxy sends, and for those that it receives.

    None means no tracing. For a gateway, the first setting applies to all requests.
    """
    entries = [each for telemetry in telemetries_of(view) for each in telemetry.resource.tracing]
    if entries or view.config.defaultProviders.tracing:
        return _side_from_provider(view, entries, client=True), _side_from_provider(view, entries, client=False)
    if not view.config.enableTracing:
        return None, None
    return _side_from_proxy_config(view, client=True), _side_from_proxy_config(view, client=False)


def merge_tracing(entries: Iterable[TelemetryTracing], *, client: bool) -> TelemetryTracing:
    """The settings for one side: each field has the value of the last entry that sets it."""
    other = WorkloadMode.SERVER if client else WorkloadMode.CLIENT
    merged = TelemetryTracing()
    for each in entries:
        if each.match is None or each.match.mode is not other:
            values = attrs.asdict(each, recurse=False)
            present = {name: value for name, value in values.items() if value or value in (False, 0.0)}
            merged = attrs.evolve(merged, **present)
    return merged


def _side_from_provider(view: ProxyView, entries: Iterable[TelemetryTracing], *, client: bool) -> SideTracing | None:
    """The settings with a provider and Telemetries."""
    settings = merge_tracing(entries, client=client)
    names = [each.name for each in settings.providers] or list(view.config.defaultProviders.tracing)
    provider = provider_named(names[0], view.config) if names and not settings.disableSpanReporting else None
    target = collector_of(view, provider) if provider is not None else None
    if provider is None or target is None:
        return None
    share, gateway = settings.randomSamplingPercentage, view.is_gateway
    tracing = _base_settings(view, target, provider.name, settings.customTags)
    tracing = attrs.evolve(
        tracing,
        client=client and not gateway,
        tries=gateway,
        propagates=not settings.disableContextPropagation,
        per_ten_thousand=tracing.per_ten_thousand if share is None else round(share * 100),
        by_request_id=settings.useRequestIdForTraceSampling is not False,
        istio_tags=settings.enableIstioTags is not False,
    )
    if (zipkin := provider.zipkin) is not None:
        with_w3c = zipkin.traceContextOption is TraceContextOption.USE_B3_WITH_W3C_PROPAGATION
        tracing = attrs.evolve(
            tracing,
            propagation=Propagation.B3_AND_W3C if with_w3c else Propagation.B3,
            long_ids=not zipkin.enable64bitTraceId,
            longest_path=zipkin.maxTagLength or tracing.longest_path,
        )
    elif (telemetry := provider.opentelemetry) is not None:
        detectors = telemetry.resourceDetectors
        conventional = telemetry.serviceAttributeEnrichment is ServiceAttributeEnrichment.OTEL_SEMANTIC_CONVENTIONS
        tracing = attrs.evolve(
            tracing,
            longest_path=telemetry.maxTagLength or tracing.longest_path,
            service=_conventional_name(view) if conventional else "",
            environment=conventional or (detectors is not None and detectors.environment is not None),
        )
    return SideTracing(tracing, target)


def _side_from_proxy_config(view: ProxyView, *, client: bool) -> SideTracing | None:
    """The settings with only a ProxyConfig: its Zipkin gets spans for requests, but not for attempts."""
    proxy_tracing = view.own_config.defaultConfig.tracing
    if proxy_tracing is None or proxy_tracing.zipkin is None:
        return None
    target = collector_at(view, proxy_tracing.zipkin.address, proxy_tracing.tlsSettings)
    if target is None:
        return None
    tracing = _base_settings(view, target, PROXY_CONFIG_PROVIDER, {})
    istio_tags = proxy_tracing.enableIstioTags is not False
    return SideTracing(attrs.evolve(tracing, client=client, propagation=Propagation.B3, istio_tags=istio_tags), target)


def _base_settings(
    view: ProxyView, target: TraceCollectorClusters, provider: str, tags: Mapping[str, CustomTag]
) -> Tracing:
    """The settings of a ProxyConfig that apply to all tracing."""
    proxy_config = view.own_config.defaultConfig
    proxy_tracing = proxy_config.tracing or ProxyTracing()
    # Istio treats 0, and values that are not a percentage, as unset.
    sampling = proxy_tracing.sampling or 0.0
    share = sampling if 0 < sampling <= 100 else DEFAULT_SAMPLING_PERCENT
    return Tracing(
        provider,
        target.collector,
        per_ten_thousand=round(share * 100),
        tags=_tags(tags or proxy_tracing.customTags, proxy_config),
        longest_path=proxy_tracing.maxPathTagLength or DEFAULT_MAX_PATH_LENGTH,
        mesh=proxy_config.meshId,
        naming=_NAMINGS[proxy_config.tracingServiceName],
    )


def _tags(tags: Mapping[str, CustomTag | ProxyTag], proxy_config: ProxyConfig) -> tuple[Tag, ...]:
    """Sorted by name. A tag with an invalid format is omitted, and validation warns about it."""
    found = (_tag(name, each, proxy_config.proxyMetadata) for name, each in sorted(tags.items()))
    return tuple(each for each in found if each is not None)


def _tag(name: str, tag: CustomTag | ProxyTag, metadata: Mapping[str, str]) -> Tag | None:
    if tag.literal is not None:
        return Tag(name, TagKind.LITERAL, tag.literal.value)
    if (variable := tag.environment) is not None:
        if variable.name in metadata:
            # Istio starts proxies with their metadata as environment variables.
            return Tag(name, TagKind.LITERAL, metadata[variable.name])
        return Tag(name, TagKind.ENVIRONMENT, variable.name, variable.defaultValue)
    if tag.header is not None:
        return Tag(name, TagKind.HEADER, tag.header.name, tag.header.defaultValue)
    formatter = tag.formatter if isinstance(tag, CustomTag) else None
    form = "" if formatter is None else formatter.value
    return Tag(name, TagKind.FORMAT, form) if form and not log_format_error(AccessLog(layout=form)) else None


def _conventional_name(view: ProxyView) -> str:
    """The name of the service, by OpenTelemetry's conventions for Kubernetes."""
    labels = dict(view.scope.labels)
    name = labels.get("app.kubernetes.io/instance") or labels.get("app.kubernetes.io/name")
    return name or view.scope.name or "unknown_service"
