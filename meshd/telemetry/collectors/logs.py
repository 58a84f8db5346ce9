"""Exports access logs to a collector, as OpenTelemetry log records or for Envoy's access log service.

*Envoy's access log service.* Envoy keeps one call open for all messages. Here each batch is a separate call, whose
status shows whether the service received it. For the service this makes no difference. Source:
``envoy/data/accesslog/v3/accesslog.proto``, ``envoy/service/accesslog/v3/als.proto``, and measurements with Envoy
1.40.

*OpenTelemetry.* Unlike in Envoy, each record contains the trace of its request, if there is one, and the
identity of the proxy. Source: ``opentelemetry/proto/logs/v1`` and Envoy's
``source/extensions/access_loggers/open_telemetry``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from typing import Final

from meshd.net.http.headers import Headers
from meshd.net.protobuf import field, fixed64, integer_field, struct
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.root import AccessLog, LogCollector, LogForm
from meshd.request.exchange import ConnectionInfo, Exchange, client_address, split_address
from meshd.telemetry.attributes import node_metadata, peer_state
from meshd.telemetry.collectors.otlp import attribute, encode_batch, encode_resource, export_request
from meshd.telemetry.collectors.sender import LOGS, Encode, MakeRequest, Sender
from meshd.telemetry.logs.formatter import Renderer, compile_format
from meshd.telemetry.logs.operators import LOG_OPERATORS, compile_format_parts, mask_value, parse_format
from meshd.telemetry.observers import ObserverContext
from meshd.telemetry.tracing.headers import B3_NAMES, read_b3, read_w3c

ENVOY_METHOD: Final = "/envoy.service.accesslog.v3.AccessLogService/StreamAccessLogs"

_METHODS: Final = {
    name: number
    for number, name in enumerate(
        (b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"CONNECT", b"OPTIONS", b"TRACE", b"PATCH"), 1
    )
}
_VERSIONS: Final = {"HTTP/1.0": 1, "HTTP/1.1": 2, "HTTP/2": 3}
_CONNECTION_ENDED, _REQUEST_ENDED = 3, 6
"""``AccessLogType``."""
_FLAGS: Final = {
    flag: number
    for number, flag in enumerate(
        (
            *("LH", "UH", "UT", "LR", "UR", "UF", "UC", "UO", "NR", "DI", "FI", "RL", "", "RLSE", "DC", "URX", "SI"),
            *("IH", "DPE", "UMSDR", "RFCF", "NFCF", "DT", "UPE", "NC", "OM", "DF", "DR"),
        ),
        1,
    )
}
"""The fields of ``ResponseFlags``. The field for ``UAEX`` is a message."""
_UNAUTHORIZED: Final = field(13, integer_field(1, 1))
_STRUCT: Final = field(1, b"type.googleapis.com/google.protobuf.Struct")
_STATES: Final[dict[str, Callable[[Exchange], Peer | None]]] = {
    "upstream_peer": lambda exchange: exchange.upstream_peer,
    "downstream_peer": lambda exchange: exchange.downstream_peer,
}


def envoy_batches(collector: LogCollector, node: Peer) -> MakeRequest:
    """The function that creates the request for a batch of entries. ``node``: the workload of the proxy."""
    node_message = (
        field(1, collector.node.encode())
        + field(2, f"{node.app or node.workload}.{node.namespace}".encode())
        + field(3, struct(node_metadata(node)))
        + field(6, b"meshd")
    )
    identifier = field(1, field(1, node_message) + field(2, collector.log_name.encode()))
    number = 3 if collector.form is LogForm.ENVOY_TCP else 2
    export = partial(export_request, collector.cluster, collector.host, ENVOY_METHOD)
    return lambda items: export(identifier + field(number, b"".join(items)))


def entry_of(collector: LogCollector, node: Peer) -> Renderer:
    """The function that creates the log entry of an exchange. ``node``: the workload of the proxy."""
    states = tuple((name, _STATES[name]) for name in collector.states if name in _STATES)
    is_tcp = collector.form is LogForm.ENVOY_TCP

    def encode(exchange: Exchange, now: float, wall: float) -> bytes:
        entry = field(1, _common_properties(exchange, now, wall, node.principal) + _filter_data(exchange, states))
        if is_tcp:
            entry += field(2, integer_field(1, exchange.bytes_received) + integer_field(2, exchange.bytes_sent))
        else:
            entry += integer_field(2, _VERSIONS.get(exchange.request.version, 0) if exchange.request.method else 0)
            entry += field(3, _request(exchange, collector.request_headers)) + field(4, _response(exchange, collector))
        return field(1, entry)

    return encode


def _common_properties(exchange: Exchange, now: float, wall: float, local_identity: str) -> bytes:
    """``AccessLogCommon``. ``local_identity``: the proxy's identity."""
    connection, route = exchange.connection, exchange.route
    remote = client_address(exchange)
    is_http = bool(exchange.request.method)
    parts = [
        field(2, _address(remote.host, remote.port)),
        field(3, _address(connection.local.host, connection.local.port)),
        _tls(connection, local_identity),
        field(5, _timestamp(wall - now + exchange.started)),
        _address_field(13, exchange.upstream_host),
        _address_field(14, exchange.upstream_local),
        _text(15, exchange.cluster),
        field(16, b"".join(map(_flag, exchange.flags))) if exchange.flags else b"",
        _text(18, exchange.upstream_failure),
        _text(19, route.name if route is not None else ""),
        field(20, _address(connection.peer.host, connection.peer.port)),
        field(23, _timestamp(now - exchange.started)),
        integer_field(24, exchange.attempts),
        b"" if is_http else _text(25, exchange.detail),
        _bytes(26, exchange.request_id),
        integer_field(33, _REQUEST_ENDED if is_http else _CONNECTION_ENDED),
    ]
    return b"".join(parts)


def _filter_data(exchange: Exchange, states: Iterable[tuple[str, Callable[[Exchange], Peer | None]]]) -> bytes:
    """The part of ``AccessLogCommon`` with the data of filters and the workloads at both ends."""
    metadata = exchange.metadata
    parts = [field(17, _map(1, ((name, struct(each)) for name, each in metadata.items())))] if metadata else []
    for name, read in states:
        peer = read(exchange)
        if peer is not None:
            parts.append(field(21, field(1, name.encode()) + field(2, _state(peer))))
    return b"".join(parts)


@lru_cache(maxsize=1024)
def _state(peer: Peer) -> bytes:
    return _STRUCT + field(2, struct(peer_state(peer)))


def _request(exchange: Exchange, names: Iterable[str]) -> bytes:
    """``HTTPRequestProperties``. A TCP connection has only byte counts."""
    request, headers = exchange.request, exchange.request.headers
    if not request.method:
        return integer_field(12, exchange.bytes_received)
    size, referer = len(headers.render()), headers.get(b"referer")
    parts = [
        integer_field(1, _METHODS.get(request.method, 0)),
        _bytes(2, request.scheme),
        _bytes(3, request.authority),
        _bytes(5, mask_value(":path", request.target)),
        _bytes(6, headers.get(b"user-agent")),
        _bytes(7, mask_value("referer", referer) if referer else None),
        _bytes(8, headers.get(b"x-forwarded-for")),
        _bytes(9, exchange.request_id),
        _bytes(10, mask_value(":path", exchange.original_path)),
        integer_field(11, size),
        integer_field(12, exchange.bytes_received),
        _headers(13, headers, names),
    ]
    return b"".join(parts)


def _response(exchange: Exchange, collector: LogCollector) -> bytes:
    """``HTTPResponseProperties``."""
    headers, trailers = exchange.response_headers, exchange.response_trailers
    parts = [
        field(1, integer_field(1, exchange.status)) if exchange.status else b"",
        integer_field(2, len(headers.render()) if headers is not None else 0),
        integer_field(3, exchange.bytes_sent),
        _headers(4, headers, collector.response_headers),
        _headers(5, trailers, collector.response_trailers),
        _text(6, exchange.detail if exchange.request.method else ""),
    ]
    return b"".join(parts)


def _headers(number: int, headers: Headers | None, names: Iterable[str]) -> bytes:
    """The existing headers among these, by name in lower case."""
    if headers is None:
        return b""
    pairs = ((name.lower(), headers.get(name.lower().encode())) for name in names)
    return _map(number, ((name, _valid_utf8(mask_value(name, value))) for name, value in pairs if value is not None))


def _map(number: int, pairs: Iterable[tuple[str, bytes]]) -> bytes:
    return b"".join([field(number, field(1, name.encode()) + field(2, value)) for name, value in pairs])


def _tls(connection: ConnectionInfo, local_identity: str) -> bytes:
    if not connection.tls and not connection.server_name:
        return b""
    parts = [_text(3, connection.server_name)]
    if connection.mtls:
        parts += [field(4, _uri(local_identity)), field(5, _uri(f"spiffe://{connection.principal}"))]
    return field(4, b"".join(parts))


@lru_cache(maxsize=1024)
def _uri(identity: str) -> bytes:
    return field(1, field(1, identity.encode("utf-8", "replace")))


@lru_cache(maxsize=4096)
def _address(host: str, port: int) -> bytes:
    return field(1, field(2, host.encode()) + integer_field(3, port))


def _address_field(number: int, address: str) -> bytes:
    host, port = split_address(address)
    return b"" if port is None else field(number, _address(host, port))


def _timestamp(seconds: float) -> bytes:
    """A ``Timestamp`` or a ``Duration``."""
    # A float is not precise enough for nanoseconds of a current time.
    whole_seconds, micros = divmod(max(0, round(seconds * 1e6)), 10**6)
    return integer_field(1, whole_seconds) + integer_field(2, micros * 1000)


def _flag(flag: str) -> bytes:
    return _UNAUTHORIZED if flag == "UAEX" else integer_field(_FLAGS[flag], 1)


def _text(number: int, text: str) -> bytes:
    return field(number, text.encode("utf-8", "replace")) if text else b""


def _bytes(number: int, text: bytes | None) -> bytes:
    return field(number, _valid_utf8(text)) if text else b""


def _valid_utf8(text: bytes) -> bytes:
    """Data of a peer as valid text, which this format requires."""
    return text if text.isascii() else text.decode("utf-8", "replace").encode()


# Access logs in OpenTelemetry's protocol, in the format of Envoy's OpenTelemetry logger.

OTLP_METHOD: Final = "/opentelemetry.proto.collector.logs.v1.LogsService/Export"


def sender_attributes(collector: LogCollector, node: Peer) -> dict[str, str]:
    """OpenTelemetry's resource attributes for the logs of a workload."""
    service = node.canonical_service or node.workload
    attributes = {"service.name": service, "service.namespace": node.namespace, "log_name": collector.log_name}
    return {name: value for name, value in attributes.items() if value}


def otlp_batches(collector: LogCollector, node: Peer) -> MakeRequest:
    """The function that creates the request for a batch of records. ``node``: the workload of the proxy."""
    resource = encode_resource(sender_attributes(collector, node))
    return lambda items: export_request(collector.cluster, collector.host, OTLP_METHOD, encode_batch(resource, items))


def record_of(collector: LogCollector, body: Renderer, *, line_feed: bool) -> Renderer:
    """The function that creates the log record of an exchange.

    Args:
        collector: The settings with the attributes.
        body: Renders the log line.
        line_feed: Whether the line feed belongs to the body.

    Raises:
        ConfigError: the format of an attribute is invalid.
    """
    attributes = tuple(
        (name, compile_format_parts(parse_format(form, LOG_OPERATORS))) for name, form in collector.labels
    )

    def encode(exchange: Exchange, now: float, wall: float) -> bytes:
        line = body(exchange, now, wall)
        parts = [
            fixed64(1, round((wall - now + exchange.started) * 1e6) * 1000),
            field(5, field(1, line if line_feed else line[:-1])),
            *[attribute(6, name, value(exchange, now, wall)) for name, value in attributes],
        ]
        headers = exchange.request.headers
        trace = read_w3c(headers) or (read_b3(headers) if headers.has_any(B3_NAMES) else None)
        if trace is not None and trace.trace:
            # A proxy with tracing has written the id of its own span into the headers for the next host.
            parts.append(field(9, bytes.fromhex(trace.trace.decode()).rjust(16, b"\0")))
            parts.append(field(10, bytes.fromhex(trace.span.decode())))
        return field(2, b"".join(parts))

    return encode


# A collector as the destination of an access log: the format of its entries and their sender.

AddLater = Callable[[Encode, Exchange, float, float], None]


def export_access_logs(collector: LogCollector, layout: str, context: ObserverContext) -> tuple[Renderer, AddLater]:
    """The encoder of log entries and the sender for a collector.

    Args:
        collector: The settings of the collector.
        layout: The format of the lines in OTLP; "" means Istio's.
        context: The values for observers.

    Raises:
        ConfigError: a format is invalid.
    """
    node, otlp = context.telemetry.node, collector.form is LogForm.OTLP
    if otlp:
        render = compile_format(AccessLog(layout=layout))
        encode, batches = record_of(collector, render, line_feed=not layout or layout.endswith("\n")), otlp_batches
    else:
        encode, batches = entry_of(collector, node), envoy_batches
    make = partial(Sender, batches(collector, node), collector.provider, context.registry, LOGS, otlp=otlp)
    sender = context.kept.find(("logs", collector, node), make)
    add_later = sender.add_later
    return encode, _skip_own_requests(add_later, collector.own_ports) if collector.own_ports else add_later


def _skip_own_requests(add_later: AddLater, ports: tuple[int, ...]) -> AddLater:
    """Excludes the requests to the collector itself, because logging them would cause an endless loop."""

    def add(encode: Encode, exchange: Exchange, now: float, wall: float) -> None:
        if exchange.connection.destination_port not in ports:
            add_later(encode, exchange, now, wall)

    return add
