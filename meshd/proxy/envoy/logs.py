"""Access logs of requests and connections as Envoy's access loggers. Pure.

meshd's formats have Envoy's operators, and two operators that Envoy does not know. Envoy uses the most similar
operators for these.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import LogCollector, LogForm, LogTarget, Telemetry
from meshd.proxy.envoy.formats import formatters, log_format
from meshd.proxy.envoy.grpc import END, grpc_service
from meshd.proxy.envoy.values import Json, ReportOmission, extension
from meshd.telemetry.logs.formatter import json_shape

KINDS: Final = "envoy.extensions.access_loggers"
PATIENCE: Final = 10.0
"""The timeout of a collector in seconds."""


@attrs.frozen
class LogPlace:
    """The path and default format of the process's own access log."""

    path: str
    """``-`` means standard output; "" means no log."""
    text_format: str
    json_format: Mapping[str, str]


def access_loggers(telemetry: Telemetry, place: LogPlace, leave: ReportOmission) -> dict[Direction, list[Json]]:
    """The access loggers of each direction's listeners.

    Raises:
        ConfigError: A JSON format is invalid.
    """
    if not telemetry.access_log.enabled:
        return {}
    both = telemetry.access_logs
    if both is None:
        usual = [*_logger(LogTarget(), telemetry, place, leave)]
        return dict.fromkeys(Direction, usual)
    client = [made for each in both.client for made in _logger(each, telemetry, place, leave)]
    server = [made for each in both.server for made in _logger(each, telemetry, place, leave)]
    return {Direction.INBOUND: server, Direction.OUTBOUND: client, Direction.GATEWAY: client}


def collectors(
    telemetry: Telemetry, clusters: Mapping[str, Cluster], groups: Mapping[str, EndpointGroup]
) -> Iterator[tuple[Cluster, EndpointGroup | None]]:
    """The clusters of collectors that Envoy calls over gRPC, and their endpoints."""
    both = telemetry.access_logs
    targets = () if both is None else (*both.client, *both.server)
    for name in {each.collector.cluster for each in targets if each.collector is not None} & set(clusters):
        group = groups.get(name)
        yield (
            attrs.evolve(clusters[name], name=name + END, http2=True),
            None if group is None else attrs.evolve(group, cluster=name + END),
        )


def _logger(target: LogTarget, telemetry: Telemetry, place: LogPlace, leave: ReportOmission) -> Iterator[Json]:
    if target.collector is not None:
        made = _collected(target.collector, target.layout, leave)
    else:
        path = target.path or place.path
        if not path:
            return
        usual = telemetry.access_log
        encoding = target.encoding or usual.encoding
        layout = target.layout if target.encoding else usual.layout or usual.format
        form = _format(encoding, layout, place, leave) | {"omit_empty_values": target.omit_empty}
        if path in {"-", "/dev/stdout"}:
            made = extension("envoy.access_loggers.stdout", f"{KINDS}.stream.v3.StdoutAccessLog", log_format=form)
        else:
            made = extension("envoy.access_loggers.file", f"{KINDS}.file.v3.FileAccessLog", path=path, log_format=form)
    if target.condition:
        kind = f"{KINDS}.filters.cel.v3.ExpressionFilter"
        wanted = extension("envoy.access_loggers.extension_filters.cel", kind, expression=target.condition)
        made["filter"] = {"extension_filter": wanted}
    yield made


def _format(encoding: str, layout: str, place: LogPlace, leave: ReportOmission) -> Json:
    """A ``SubstitutionFormatString``."""
    layout = log_format(layout, leave)
    made: Json
    if encoding == "JSON":
        made = {"json_format": json_shape(layout) if layout else dict(place.json_format)}
    else:
        text = layout or place.text_format
        made = {"text_format_source": {"inline_string": text if text.endswith("\n") else f"{text}\n"}}
    return made | _extensions(layout)


def _extensions(*layouts: str) -> Json:
    used = formatters(*layouts)
    return {"formatters": used} if used else {}


def _collected(collector: LogCollector, layout: str, leave: ReportOmission) -> Json:
    """A logger that sends its entries to a service."""
    service = grpc_service(collector.cluster, collector.host, PATIENCE)
    common = {"log_name": collector.log_name, "grpc_service": service, "transport_api_version": "V3"}
    if collector.form is LogForm.OTLP:
        kind = f"{KINDS}.open_telemetry.v3.OpenTelemetryAccessLogConfig"
        body, labels = log_format(layout, leave), [(name, log_format(value, leave)) for name, value in collector.labels]
        attributes = [{"key": name, "value": {"string_value": value}} for name, value in labels]
        settings: Json = {"common_config": common, "attributes": {"values": attributes}}
        settings |= _extensions(body, *(value for _, value in labels))
        if body:
            settings["body"] = {"string_value": body}
        return extension("envoy.access_loggers.open_telemetry", kind, **settings)
    common["filter_state_objects_to_log"] = list(collector.states)
    if collector.form is LogForm.ENVOY_TCP:
        kind = f"{KINDS}.grpc.v3.TcpGrpcAccessLogConfig"
        return extension("envoy.access_loggers.tcp_grpc", kind, common_config=common)
    return extension(
        "envoy.access_loggers.http_grpc",
        f"{KINDS}.grpc.v3.HttpGrpcAccessLogConfig",
        common_config=common,
        additional_request_headers_to_log=list(collector.request_headers),
        additional_response_headers_to_log=list(collector.response_headers),
        additional_response_trailers_to_log=list(collector.response_trailers),
    )
