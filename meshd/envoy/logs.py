"""Access logs of requests and connections as Envoy's access loggers. Pure.

meshd's formats have Envoy's operators, and two operators that Envoy does not know. Envoy uses the most similar
operators for these.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.envoy.cel import STRING_FUNCTIONS, missing_attribute
from meshd.envoy.formats import formatters, log_format
from meshd.envoy.grpc import grpc_service
from meshd.envoy.unsupported import check_log
from meshd.envoy.values import Json, extension, non_empty
from meshd.masking import is_secret_name
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import LogCollector, LogForm, LogTarget, Telemetry
from meshd.telemetry.collectors.logs import sender_attributes
from meshd.telemetry.logs.formatter import json_shape

KINDS: Final = "envoy.extensions.access_loggers"
COLLECTOR_TIMEOUT: Final = 10.0
"""The timeout of a collector in seconds."""


@attrs.frozen
class LogOutput:
    """The path and default format of the process's own access log."""

    path: str
    """``-`` means standard output; "" means no log."""
    text_format: str
    json_format: Mapping[str, str]


def access_loggers(telemetry: Telemetry, defaults: LogOutput, report: ReportDifference) -> dict[Direction, list[Json]]:
    """The access loggers of each direction's listeners.

    Raises:
        ConfigError: A JSON format is invalid.
    """
    if telemetry.mixer is not None:
        report(Difference("Envoy does not support the metrics, log lines and reports of rules of Istio 1.4's Mixer"))
    if not telemetry.access_log.enabled:
        return {}
    targets = telemetry.access_logs
    if targets is None:
        default = [*_logger(LogTarget(), telemetry, defaults, report)]
        return dict.fromkeys(Direction, default)
    client = [result for each in targets.client for result in _logger(each, telemetry, defaults, report)]
    server = [result for each in targets.server for result in _logger(each, telemetry, defaults, report)]
    return {Direction.INBOUND: server, Direction.OUTBOUND: client, Direction.GATEWAY: client}


def _logger(target: LogTarget, telemetry: Telemetry, defaults: LogOutput, report: ReportDifference) -> Iterator[Json]:
    check_log(target, report)
    if target.collector is not None:
        result = _collector_logger(target.collector, target.layout or defaults.text_format, telemetry.node, report)
    else:
        path = target.path or defaults.path
        if not path:
            return
        default = telemetry.access_log
        encoding = target.encoding or default.encoding
        layout = target.layout if target.encoding else default.layout or default.format
        form = _format(encoding, layout, defaults, report) | {"omit_empty_values": target.omit_empty}
        if path in {"-", "/dev/stdout"}:
            result = extension("envoy.access_loggers.stdout", f"{KINDS}.stream.v3.StdoutAccessLog", log_format=form)
        else:
            result = extension(
                "envoy.access_loggers.file", f"{KINDS}.file.v3.FileAccessLog", path=path, log_format=form
            )
    if attribute := missing_attribute(target.condition):
        problem = f"Envoy has no attribute {attribute}, so the access log filter of a Telemetry cannot match it"
        report(Difference(problem, f"use another attribute, or {WITHOUT_ENVOY}"))
    if target.condition:
        kind = f"{KINDS}.filters.cel.v3.ExpressionFilter"
        condition = extension(
            "envoy.access_loggers.extension_filters.cel", kind, expression=target.condition, cel_config=STRING_FUNCTIONS
        )
        result["filter"] = {"extension_filter": condition}
    yield result


def _format(encoding: str, layout: str, defaults: LogOutput, report: ReportDifference) -> Json:
    """A ``SubstitutionFormatString``."""
    result: Json
    if encoding == "JSON":
        result = {"json_format": _json_format(json_shape(layout) if layout else dict(defaults.json_format), report)}
    else:
        text = log_format(layout or defaults.text_format, report)
        result = {"text_format_source": {"inline_string": text if text.endswith("\n") else f"{text}\n"}}
    return result | non_empty(formatters=formatters(layout))


def _json_format(shape: Any, report: ReportDifference) -> Any:
    if isinstance(shape, dict):
        return {name: _json_format(value, report) for name, value in shape.items()}
    if isinstance(shape, list):
        return [_json_format(value, report) for value in shape]
    return log_format(shape, report) if isinstance(shape, str) else shape


def _public(headers: Iterable[str]) -> list[str]:
    return [name for name in headers if not is_secret_name(name)]


def _key_values(pairs: Iterable[tuple[str, str]]) -> Json:
    return {"values": [{"key": name, "value": {"string_value": value}} for name, value in pairs]}


def _collector_logger(collector: LogCollector, layout: str, node: Peer, report: ReportDifference) -> Json:
    service = grpc_service(collector.cluster, collector.host, COLLECTOR_TIMEOUT)
    common = {"log_name": collector.log_name, "grpc_service": service, "transport_api_version": "V3"}
    if collector.form is LogForm.OTLP:
        kind = f"{KINDS}.open_telemetry.v3.OpenTelemetryAccessLogConfig"
        body, labels = (
            log_format(layout, report),
            [(name, log_format(value, report)) for name, value in collector.labels],
        )
        settings: Json = {
            "grpc_service": service,
            "log_name": collector.log_name,
            "attributes": _key_values(labels),
            "resource_attributes": _key_values(sender_attributes(collector, node).items()),
            "disable_builtin_labels": True,
        }
        settings |= non_empty(
            formatters=formatters(body, *(value for _, value in labels)), body=non_empty(string_value=body)
        )
        return extension("envoy.access_loggers.open_telemetry", kind, **settings)
    common["filter_state_objects_to_log"] = list(collector.states)
    if collector.form is LogForm.ENVOY_TCP:
        kind = f"{KINDS}.grpc.v3.TcpGrpcAccessLogConfig"
        return extension("envoy.access_loggers.tcp_grpc", kind, common_config=common)
    problem = f"Envoy cannot mask secrets in the paths and referers that it sends to the provider {collector.provider}"
    report(Difference(problem, f"use envoyOtelAls, or {WITHOUT_ENVOY}"))
    return extension(
        "envoy.access_loggers.http_grpc",
        f"{KINDS}.grpc.v3.HttpGrpcAccessLogConfig",
        common_config=common,
        additional_request_headers_to_log=_public(collector.request_headers),
        additional_response_headers_to_log=_public(collector.response_headers),
        additional_response_trailers_to_log=_public(collector.response_trailers),
    )
