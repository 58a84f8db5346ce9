"""Tracing settings of the HTTP connection manager. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from meshd.envoy.formats import escape_format, tag_format
from meshd.envoy.grpc import grpc_service
from meshd.envoy.masks import masked_expression
from meshd.envoy.values import Json, duration, extension, header_option, non_empty
from meshd.errors import ConfigError
from meshd.masking import MASK, is_secret_name
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.filters import FilterSpec
from meshd.protocol.snapshot.tracing import Collector, Form, Naming, Propagation, Tag, TagKind, Tracing
from meshd.telemetry.collectors.otlp import TIMEOUT
from meshd.telemetry.tracing import encoding
from meshd.telemetry.tracing.spans import DRY_RUN, proxy_span_tags, resource_of

_DETECTORS: Final = "envoy.extensions.tracers.opentelemetry.resource_detectors.v3"
_PATHS: Final = {Form.OTLP_HTTP: encoding.OTLP_PATH, Form.ZIPKIN: encoding.ZIPKIN_PATH}


def tracing(
    filters: Iterable[FilterSpec],
    report: ReportDifference,
    *,
    node: Peer = Peer(),
    node_id: str = "",
    environment: Mapping[str, str] = {},
) -> Json | None:
    """The connection manager's ``tracing``; None if there is no tracing provider."""
    spec = next((each for each in filters if isinstance(each, Tracing)), None)
    if spec is None:
        return None
    # Without sampling by request ID, every request is sampled unless its trace says otherwise.
    percent = spec.per_ten_thousand / 100 if spec.by_request_id else 100.0
    result: Json = {
        "client_sampling": {"value": 100.0},
        "random_sampling": {"value": percent},
        "overall_sampling": {"value": 100.0},
        "max_path_tag_length": spec.longest_path,
        "custom_tags": sorted(_tags(spec, report, node, node_id), key=lambda each: each["tag"]),
        "spawn_upstream_span": spec.tries,
        "provider": _provider(spec, report, resource_of(spec, node, environment, node_id), environment),
    }
    return result | non_empty(operation=escape_format(spec.operation), no_context_propagation=not spec.propagates)


def _provider(
    spec: Tracing, report: ReportDifference, resource: dict[str, str], environment: Mapping[str, str]
) -> Json:
    collector = spec.collector
    name = resource.pop("service.name")
    from_environment = (
        (header, environment.get(variable, "")) for header, variable in collector.headers_from_environment
    )
    headers = {header: value for header, value in (*collector.headers, *from_environment) if value}
    if collector.form is Form.ZIPKIN:
        if spec.service or spec.naming is not Naming.APP_AND_NAMESPACE:
            problem = "for Zipkin, Envoy always names a service by its label app and its namespace"
            report(Difference(problem, "remove tracingServiceName, or use an opentelemetry provider"))
        both = spec.propagation is Propagation.B3_AND_W3C
        return extension(
            "envoy.tracers.zipkin",
            "envoy.config.trace.v3.ZipkinConfig",
            collector_endpoint_version="HTTP_JSON",
            trace_id_128bit=spec.long_ids,
            shared_span_context=False,
            trace_context_option="USE_B3_WITH_W3C_PROPAGATION" if both else "USE_B3",
            collector_service=_http_service(collector, headers),
        )
    settings: Json = {"service_name": name}
    if collector.form is Form.OTLP_GRPC:
        service = grpc_service(collector.cluster, collector.host, collector.timeout or TIMEOUT)
        if any("%" in value for value in headers.values()):
            # Envoy parses the value as a format, but sends it unchanged, so no escape works.
            problem = f"Envoy sends no spans to the provider {spec.provider}, because a gRPC header contains %"
            report(Difference(problem, "use OTLP over HTTP"))
        service["initial_metadata"] = [{"key": key, "value": value} for key, value in headers.items()]
        settings["grpc_service"] = service
    else:
        settings["http_service"] = _http_service(collector, headers)
    if resource:
        kind = f"{_DETECTORS}.StaticConfigResourceDetectorConfig"
        settings["resource_detectors"] = [extension("environment", kind, attributes=resource)]
    return extension("envoy.tracers.opentelemetry", "envoy.config.trace.v3.OpenTelemetryConfig", **settings)


def _http_service(collector: Collector, headers: Mapping[str, str]) -> Json:
    uri = f"http://{collector.host}{collector.path or _PATHS[collector.form]}"
    edits = [header_option(key, escape_format(value)) for key, value in headers.items()]
    http_uri = {"uri": uri, "cluster": collector.cluster, "timeout": duration(collector.timeout or TIMEOUT)}
    return non_empty(http_uri=http_uri, request_headers_to_add=edits)


def _tags(spec: Tracing, report: ReportDifference, node: Peer, node_id: str) -> Iterator[Json]:
    """Istio's tags, and those of users."""
    if node_id and all(each.name != "node_id" for each in spec.tags):
        # Envoy's own ID is set at its start, when the address and the tracing settings may still change.
        yield {"tag": "node_id", "literal": {"value": node_id}}
    if all(each.name != "http.url" for each in spec.tags):
        # Envoy's own tag has the whole query.
        url = f"%REQ(:scheme)%://%REQ(:authority)%%REQ(x-envoy-original-path?:path):{spec.longest_path}%"
        yield {"tag": "http.url", "value": tag_format(url)}
    if spec.istio_tags:
        yield from ({"tag": name, "literal": {"value": value}} for name, value in proxy_span_tags(spec, node).items())
        for name, key in DRY_RUN.items():
            path = {"key": "envoy.filters.http.rbac", "path": [{"key": key}]}
            yield {"tag": name, "metadata": {"kind": {"request": {}}, "metadata_key": path}}
    # Envoy rejects a tag without a value. meshd's own proxy omits it.
    for each in spec.tags:
        if each.value:
            try:
                yield _tag(each)
            except ConfigError as error:
                report(Difference(f"Envoy's spans lack the tag {each.name}: {error}", ""))


def _tag(tag: Tag) -> Json:
    default = non_empty(default_value=tag.default)
    match tag.kind:
        case TagKind.LITERAL:
            return {"tag": tag.name, "literal": {"value": tag.value}}
        case TagKind.ENVIRONMENT if is_secret_name(tag.value):
            return {"tag": tag.name, "literal": {"value": MASK}}
        case TagKind.ENVIRONMENT:
            return {"tag": tag.name, "environment": {"name": tag.value, **default}}
        case TagKind.HEADER if masked := masked_expression("REQ", tag.value):
            # A percent sign would end the operator.
            otherwise = json.dumps(tag.default, ensure_ascii=False).replace("%", r"\x25")
            return {
                "tag": tag.name,
                "value": f"%CEL('{tag.value.lower()}' in request.headers ? ({masked}) : {otherwise})%",
            }
        case TagKind.HEADER:
            return {"tag": tag.name, "request_header": {"name": tag.value, **default}}
    return {"tag": tag.name, "value": tag_format(tag.value)}
