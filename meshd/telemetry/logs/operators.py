"""Envoy's %OPERATOR% format strings, which access logs and header edits use to insert values of a request. Pure.

A format is parsed once into literals and values. A value is a function of the exchange, trio's time and the wall
clock at its end. None or "" means "unknown": ``-`` in a log line, ``null`` in JSON, nothing in a header. Invalid
bytes from peers become surrogates in the text, so that the code that writes it can escape them.

Only operators that an exchange can really answer are supported. All others cause a ``ConfigError``.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import cache, partial
from operator import attrgetter
from types import ModuleType
from typing import Any, NamedTuple

import attrs

from meshd.errors import ConfigError, ResponseFlag
from meshd.net.address import Address
from meshd.request.exchange import Exchange, client_address
from meshd.text import may_have_secret


def clock() -> Callable[[float], str]:
    """A function that converts seconds since the epoch to UTC with milliseconds, ``2016-04-15T20:17:00.310Z``."""
    # Many lines have the same second, so the last rendered one is kept.
    second, rendered = -1, ""

    def show(moment: float) -> str:
        nonlocal second, rendered
        milliseconds = int(moment * 1000 + 0.5)
        whole = milliseconds // 1000
        if whole != second:
            second, rendered = whole, datetime.fromtimestamp(whole, UTC).strftime("%Y-%m-%dT%H:%M:%S.")
        return f"{rendered}{milliseconds % 1000:03}Z"

    return show


def start_time(argument: str) -> Callable[[Exchange, float, float], str]:
    """UTC with milliseconds, or a ``strftime`` format (``%s`` epoch, ``%f`` and ``%3f`` fractions)."""
    if argument:
        return _custom_time(argument)
    show = clock()
    return lambda exchange, now, wall: show(wall - now + exchange.started)


_TIME_FIELD = re.compile(r"%(?:%|(E?)([1-9]?)([a-zA-Z]))")
_TIME_FIELDS = frozenset("aAbBcdDeFHIjmMnpRSTuUVwWxXyYzZGgCh")


def _custom_time(form: str) -> Callable[[Exchange, float, float], str]:
    for match in _TIME_FIELD.finditer(form):
        extended, digits, letter = match.groups()
        is_known = letter is None or (letter in _TIME_FIELDS and not digits and not extended)
        if not (is_known or letter in {"s", "f"} or (extended and digits and letter == "S")):
            raise ConfigError(f"%START_TIME({form})% uses {match.group()}, which is not supported")

    def value(exchange: Exchange, now: float, wall: float) -> str:
        start = wall - now + exchange.started
        moment = datetime.fromtimestamp(start, UTC)
        nanoseconds = f"{moment.microsecond * 1000:09}"

        def field(match: re.Match[str]) -> str:
            extended, digits, letter = match.groups()
            if letter == "f":
                return nanoseconds[: int(digits or 9)]
            if letter == "s":
                return str(int(start))
            if extended:
                return moment.strftime("%S.") + nanoseconds[: int(digits)]
            return moment.strftime(match.group())

        return _TIME_FIELD.sub(field, form)

    return value


# Envoy's ``%OPERATOR%`` formats for access logs and header changes.

Scalar = str | int | None
Value = Callable[[Exchange, float, float], Scalar]
Factory = Callable[[str], Value]

OPERATOR = re.compile(r"%(?:%|([A-Z][A-Z0-9_]*)(?:\((.*?)\))?(?::([0-9]+))?%)")
"""One operator with its name, argument and length, or ``%%``."""


def parse_format(text: str, operators: Mapping[str, Factory]) -> tuple[str | Value, ...]:
    """Split a format into literals and values.

    Raises:
        ConfigError: an operator is unknown, or a ``%`` has no operator.
    """
    parts: list[str | Value] = []
    literal = ""
    end = 0
    for match in OPERATOR.finditer(text):
        literal += _literal(text[end : match.start()], text)
        end = match.end()
        name, argument, length = match.groups()
        if name is None:
            literal += "%"
            continue
        if literal:
            parts.append(literal)
            literal = ""
        parts.append(_value(name, argument or "", length, operators))
    literal += _literal(text[end:], text)
    if literal:
        parts.append(literal)
    return tuple(parts)


def compile_format_parts(parts: tuple[str | Value, ...]) -> Callable[[Exchange, float, float], str]:
    """Combine the parts of a format; ``-`` stands for unknown values."""

    def join(exchange: Exchange, now: float, wall: float) -> str:
        values = [part if isinstance(part, str) else part(exchange, now, wall) for part in parts]
        return "".join([str(piece) if piece or piece == 0 else "-" for piece in values])

    return join


def _literal(piece: str, text: str) -> str:
    if "%" in piece:
        raise ConfigError(f"the format {text!r} has a % without an operator: write %% for a percent sign")
    return piece


def _value(name: str, argument: str, length: str | None, operators: Mapping[str, Factory]) -> Value:
    factory = operators.get(name)
    if factory is None:
        if operators is LOG_OPERATORS:
            raise ConfigError(f"%{name}% is not supported: docs/observe/access-logs.md lists the operators")
        raise ConfigError(f"%{name}% is not supported: expected one of {', '.join(sorted(operators))}")
    value = factory(argument)
    return value if length is None else _truncate(value, int(length))


def _truncate(value: Value, length: int) -> Value:
    def cut(exchange: Exchange, now: float, wall: float) -> Scalar:
        whole = value(exchange, now, wall)
        return None if whole is None else str(whole)[:length]

    return cut


@attrs.frozen
class Attribute:
    """A value that is one attribute of the exchange (``connection.server_name``).

    Renderers read several in one call.
    """

    path: str
    read: Callable[[Exchange], Scalar] = attrs.field(init=False, eq=False)

    def __attrs_post_init__(self) -> None:
        object.__setattr__(self, "read", attrgetter(self.path))

    def __call__(self, exchange: Exchange, _now: float, _wall: float) -> Scalar:
        return self.read(exchange)


def _plain_operator(value: Value) -> Factory:
    """An operator without an argument."""

    def factory(argument: str) -> Value:
        if argument:
            raise ConfigError(f"the operator accepts no argument, but has ({argument})")
        return value

    return factory


def _attribute(path: str) -> Factory:
    return _plain_operator(Attribute(path))


def _address(read: Callable[[Exchange], Address], part: Callable[[Address], Scalar] = str) -> Factory:
    return _plain_operator(lambda exchange, _now, _wall: part(read(exchange)))


Bytes = Callable[[Exchange], bytes | None]

_REQUEST_PSEUDO: Mapping[str, Bytes] = {
    ":method": attrgetter("request.method"),
    ":path": attrgetter("request.target"),
    ":authority": attrgetter("request.authority"),
    "host": attrgetter("request.authority"),
    ":scheme": lambda exchange: exchange.request.scheme if exchange.request.method else None,
    "x-envoy-original-path": attrgetter("original_path"),
    "x-request-id": lambda exchange: exchange.request_id or exchange.request.headers.get(b"x-request-id"),
}


def _request_header(name: str) -> Bytes:
    pseudo = _REQUEST_PSEUDO.get(name)
    if pseudo is not None:
        return pseudo
    encoded = name.encode()
    return lambda exchange: exchange.request.headers.get(encoded)


def _response_header(name: str) -> Bytes:
    encoded = name.encode()
    if name == "x-envoy-upstream-service-time":
        return _service_time
    return lambda exchange: exchange.response_headers.get(encoded) if exchange.response_headers is not None else None


def _response_trailer(name: str) -> Bytes:
    encoded = name.encode()
    return lambda exchange: found.get(encoded) if (found := exchange.response_trailers) else None


def _service_time(exchange: Exchange) -> bytes | None:
    time = exchange.upstream_service_time_ms
    return b"%d" % time if time >= 0 else None


@cache
def load_masking() -> ModuleType:
    """The module ``masking``. A sidecar needs it only for unusual targets, or for a format with further headers."""
    from meshd import masking

    return masking


PATH_HEADERS = frozenset({":path", "x-envoy-original-path"})
PUBLIC_HEADERS = frozenset(
    {":method", ":authority", ":scheme", "host", "user-agent", "x-forwarded-for", "x-request-id"}
    | {"x-envoy-upstream-service-time"}
)
"""The other headers of the default formats."""


def mask_value(name: str, value: bytes) -> bytes:
    """The value of a header, or a path, for a log or a trace. ``name`` is in lower case."""
    if name in PATH_HEADERS:
        masked: bytes = load_masking().mask_target(value) if may_have_secret(value) else value
        return masked
    if name in PUBLIC_HEADERS:
        return value
    return str(load_masking().mask_header(name, value.decode("latin-1"))).encode("latin-1")


def _masked(read: Callable[[str], Bytes], name: str) -> Bytes:
    plain = read(name)
    if name in PUBLIC_HEADERS:
        return plain
    return lambda exchange: mask_value(name, found) if (found := plain(exchange)) else found


def _logged_header(read: Callable[[str], Bytes]) -> Factory:
    """The same as ``_header``, without secrets."""
    masked = _header(partial(_masked, read))

    def factory(argument: str) -> Value:
        if not PATH_HEADERS.issuperset(argument.lower().split("?")):
            return masked(argument)
        # Every default format has the path, so it gets the shortest way.
        return _header(read, is_target=True)(argument)

    return factory


def _header(read: Callable[[str], Bytes], *, is_target: bool = False) -> Factory:
    """``REQ(NAME)`` or ``REQ(NAME?OTHER)``."""

    def factory(argument: str) -> Value:
        first, _, second = argument.lower().partition("?")
        if not first:
            raise ConfigError("an operator for a header needs its name, such as %REQ(USER-AGENT)%")
        main = read(first)
        other = read(second) if second else _no_value

        def value(exchange: Exchange, _now: float, _wall: float) -> Scalar:
            found = main(exchange) or other(exchange)
            if is_target and found and may_have_secret(found):
                found = load_masking().mask_target(found)
            return found.decode("utf-8", "surrogateescape") if found else None

        return value

    return factory


def _without_query(header: Callable[[Callable[[str], Bytes]], Factory], argument: str) -> Value:
    """``REQ_WITHOUT_QUERY(NAME?OTHER)``: a path without its query, which may contain private data."""
    whole = header(_request_header)(argument)

    def value(exchange: Exchange, now: float, wall: float) -> Scalar:
        found = whole(exchange, now, wall)
        return found.partition("?")[0] if isinstance(found, str) else None

    return value


def _cel(argument: str) -> Value:
    # Loaded here because very few formats have one.
    from meshd.telemetry.attributes import cel_value

    return cel_value(argument)


def _no_value(_exchange: Exchange) -> None:
    return None


def _flags(exchange: Exchange, _now: float, _wall: float) -> str:
    return ",".join(exchange.flags) if exchange.flags else "-"


def _detail(exchange: Exchange, _now: float, _wall: float) -> str | None:
    if not exchange.request.method:
        return exchange.detail if ResponseFlag.NO_ROUTE in exchange.flags else None
    if exchange.detail:
        return exchange.detail.replace(" ", "_")
    return "via_upstream" if exchange.upstream_host and exchange.status else None


def _reason(exchange: Exchange, _now: float, _wall: float) -> str:
    """A reason may quote a header, for example the consumer of a quota."""
    if not exchange.reason:
        return ""
    masking = load_masking()
    headers = ((name.decode("latin-1"), value.decode("latin-1")) for name, value in exchange.request.headers.items())
    secrets = [value for name, value in headers if masking.is_secret_name(name)]
    return str(masking.mask_request_url(masking.mask_quotes(exchange.reason, secrets)))


def _grpc_status(argument: str) -> Value:
    form = argument or "CAMEL_STRING"
    if form not in {"CAMEL_STRING", "SNAKE_STRING", "NUMBER"}:
        raise ConfigError(f"%GRPC_STATUS({argument})% is not supported: expected CAMEL_STRING, SNAKE_STRING or NUMBER")
    # Loaded here because the default format does not need it.
    from meshd.net.grpc.wire import Code

    names: dict[int, str] = {code: code.name for code in Code}
    if form == "CAMEL_STRING":
        names = {code: name.title().replace("_", "") for code, name in names.items()}
        names |= {Code.OK: "OK", Code.CANCELLED: "Canceled"}

    def value(exchange: Exchange, _now: float, _wall: float) -> Scalar:
        number = exchange.grpc_status
        if number < 0:
            return None
        return number if form == "NUMBER" else names.get(number) or str(number)

    return value


def _peer_uri(exchange: Exchange, _now: float, _wall: float) -> str:
    principal = exchange.connection.principal
    return f"spiffe://{principal}" if principal else ""


def _chain_name(exchange: Exchange, _now: float, _wall: float) -> str:
    # The part after the name distinguishes the filter chains of one port (``FilterChain.kind``).
    return exchange.connection.chain.partition(" ")[0]


def _protocol(exchange: Exchange, _now: float, _wall: float) -> str:
    request = exchange.request
    return request.version if request.method else ""


def _route_name(exchange: Exchange, _now: float, _wall: float) -> str:
    route = exchange.route
    return route.name if route is not None else ""


def _termination(exchange: Exchange, _now: float, _wall: float) -> str:
    # A connection without a filter chain has no termination details (Envoy).
    return "" if exchange.request.method or ResponseFlag.NO_ROUTE in exchange.flags else exchange.detail


def _metadata(argument: str) -> Value:
    """``NAMESPACE:KEY:KEY``: the data of a filter, such as an external authorizer."""
    namespace, *keys = argument.split(":")

    def read(exchange: Exchange, _now: float, _wall: float) -> Scalar:
        value: Any = exchange.metadata.get(namespace)
        for key in keys:
            value = value.get(key) if isinstance(value, Mapping) else None
        return value if value is None or isinstance(value, str) else json.dumps(value, separators=(",", ":"))

    return read


def _trace_id(exchange: Exchange, _now: float, _wall: float) -> str | None:
    """The trace id of a request, from the headers for the next host."""
    headers = exchange.request.headers
    found = (headers.get(b"traceparent") or b"")[3:35] or headers.get(b"x-b3-traceid")
    return (found or (headers.get(b"b3") or b"").partition(b"-")[0]).decode("ascii", "replace") or None


def _detail_operator(name: str, argument: str) -> Value:
    # Loaded here because the default formats have none of them.
    from meshd.telemetry.logs.details import OPERATORS as DETAILS

    return DETAILS[name](argument)


def _emit_time(argument: str) -> Value:
    show = start_time(argument)
    return lambda exchange, _now, wall: show(exchange, exchange.started, wall)


def _path(argument: str) -> Value:
    query, _, source = argument.partition(":")
    headers = {"ORIG": "x-envoy-original-path", "PATH": ":path", "ORIG_OR_PATH": "x-envoy-original-path?:path"}
    if query not in ("", "WQ", "NQ") or (source and source not in headers):
        raise ConfigError(f"%PATH({argument})% is not supported: expected WQ or NQ, then one of {', '.join(headers)}")
    return (partial(_without_query, _logged_header) if query == "NQ" else _logged_header(_request_header))(
        headers[source or "ORIG_OR_PATH"]
    )


class Operator(NamedTuple):
    """One row of ``OPERATORS``."""

    factory: Factory | None = None
    """None if it is in ``details.py``."""
    in_headers: bool = False
    """Whether header values can use it. Its value must be known before the end of the exchange."""


OPERATORS: Mapping[str, Operator] = {
    "BYTES_RECEIVED": Operator(_attribute("bytes_received"), in_headers=True),
    "BYTES_SENT": Operator(_attribute("bytes_sent"), in_headers=True),
    "CEL": Operator(_cel),
    "COMMON_DURATION": Operator(),
    "CONNECTION_ID": Operator(),
    "CONNECTION_TERMINATION_DETAILS": Operator(_plain_operator(_termination)),
    "DOWNSTREAM_DIRECT_REMOTE_ADDRESS": Operator(_address(lambda exchange: exchange.connection.peer), in_headers=True),
    "DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT": Operator(_attribute("connection.peer.host"), in_headers=True),
    "DOWNSTREAM_DIRECT_REMOTE_PORT": Operator(),
    "DOWNSTREAM_LOCAL_ADDRESS": Operator(_address(lambda exchange: exchange.connection.local), in_headers=True),
    "DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT": Operator(_attribute("connection.local.host"), in_headers=True),
    "DOWNSTREAM_LOCAL_PORT": Operator(_attribute("connection.local.port"), in_headers=True),
    "DOWNSTREAM_LOCAL_URI_SAN": Operator(),
    "DOWNSTREAM_PEER_CERT": Operator(),
    "DOWNSTREAM_PEER_CERT_V_END": Operator(),
    "DOWNSTREAM_PEER_CERT_V_START": Operator(),
    "DOWNSTREAM_PEER_DNS_SAN": Operator(),
    "DOWNSTREAM_PEER_FINGERPRINT_256": Operator(),
    "DOWNSTREAM_PEER_ISSUER": Operator(),
    "DOWNSTREAM_PEER_SERIAL": Operator(),
    "DOWNSTREAM_PEER_SUBJECT": Operator(),
    "DOWNSTREAM_PEER_URI_SAN": Operator(_plain_operator(_peer_uri), in_headers=True),
    "DOWNSTREAM_REMOTE_ADDRESS": Operator(_address(client_address), in_headers=True),
    "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT": Operator(_address(client_address, attrgetter("host")), in_headers=True),
    "DOWNSTREAM_REMOTE_PORT": Operator(_address(client_address, attrgetter("port")), in_headers=True),
    "DOWNSTREAM_TLS_CIPHER": Operator(),
    "DOWNSTREAM_TLS_VERSION": Operator(),
    "DURATION": Operator(_plain_operator(lambda exchange, now, _wall: int((now - exchange.started) * 1000))),
    "DYNAMIC_METADATA": Operator(_metadata),
    "EMIT_TIME": Operator(_emit_time),
    "ENVIRONMENT": Operator(),
    "FILTER_CHAIN_NAME": Operator(_plain_operator(_chain_name), in_headers=True),
    "GRPC_STATUS": Operator(_grpc_status),
    "GRPC_STATUS_NUMBER": Operator(_plain_operator(_grpc_status("NUMBER"))),
    "HOSTNAME": Operator(),
    "MESHD_FILTER": Operator(_attribute("answered_by")),
    "MESHD_REASON": Operator(_plain_operator(_reason)),
    "PATH": Operator(_path),
    "PROTOCOL": Operator(_plain_operator(_protocol), in_headers=True),
    "QUERY_PARAM": Operator(),
    "REQ": Operator(_logged_header(_request_header), in_headers=True),
    "REQUESTED_SERVER_NAME": Operator(_attribute("connection.server_name"), in_headers=True),
    "REQUEST_DURATION": Operator(),
    "REQUEST_HEADER": Operator(_logged_header(_request_header)),
    "REQUEST_HEADERS_BYTES": Operator(),
    "REQUEST_TX_DURATION": Operator(),
    "REQ_WITHOUT_QUERY": Operator(partial(_without_query, _logged_header), in_headers=True),
    "RESP": Operator(_logged_header(_response_header), in_headers=True),
    "RESPONSE_CODE": Operator(_attribute("status"), in_headers=True),
    "RESPONSE_CODE_DETAILS": Operator(_plain_operator(_detail), in_headers=True),
    "RESPONSE_DURATION": Operator(),
    "RESPONSE_FLAGS": Operator(_plain_operator(_flags), in_headers=True),
    "RESPONSE_FLAGS_LONG": Operator(),
    "RESPONSE_HEADER": Operator(_logged_header(_response_header)),
    "RESPONSE_HEADERS_BYTES": Operator(),
    "RESPONSE_TRAILER": Operator(_logged_header(_response_trailer)),
    "RESPONSE_TRAILERS_BYTES": Operator(),
    "RESPONSE_TX_DURATION": Operator(),
    "ROUTE_NAME": Operator(_plain_operator(_route_name), in_headers=True),
    "START_TIME": Operator(start_time),
    "STREAM_ID": Operator(_plain_operator(_header(_request_header)("x-request-id"))),
    "TRACE_ID": Operator(_plain_operator(_trace_id), in_headers=True),
    "TRAILER": Operator(_logged_header(_response_trailer)),
    "UNIQUE_ID": Operator(),
    "UPSTREAM_CLUSTER": Operator(_attribute("cluster"), in_headers=True),
    "UPSTREAM_CLUSTER_RAW": Operator(_attribute("cluster"), in_headers=True),
    "UPSTREAM_HOST": Operator(_attribute("upstream_host"), in_headers=True),
    "UPSTREAM_HOST_NAME": Operator(_attribute("upstream_host")),
    "UPSTREAM_LOCAL_ADDRESS": Operator(_attribute("upstream_local"), in_headers=True),
    "UPSTREAM_LOCAL_ADDRESS_WITHOUT_PORT": Operator(),
    "UPSTREAM_LOCAL_PORT": Operator(),
    "UPSTREAM_LOCAL_URI_SAN": Operator(),
    "UPSTREAM_PEER_CERT": Operator(),
    "UPSTREAM_PEER_CERT_V_END": Operator(),
    "UPSTREAM_PEER_CERT_V_START": Operator(),
    "UPSTREAM_PEER_DNS_SAN": Operator(),
    "UPSTREAM_PEER_ISSUER": Operator(),
    "UPSTREAM_PEER_SUBJECT": Operator(),
    "UPSTREAM_PEER_URI_SAN": Operator(),
    "UPSTREAM_PROTOCOL": Operator(),
    "UPSTREAM_REMOTE_ADDRESS": Operator(_attribute("upstream_host")),
    "UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT": Operator(),
    "UPSTREAM_REMOTE_PORT": Operator(),
    "UPSTREAM_REQUEST_ATTEMPT_COUNT": Operator(_attribute("attempts"), in_headers=True),
    "UPSTREAM_TLS_CIPHER": Operator(),
    "UPSTREAM_TLS_VERSION": Operator(),
    "UPSTREAM_TRANSPORT_FAILURE_REASON": Operator(_attribute("upstream_failure")),
    "VIRTUAL_HOST_NAME": Operator(_attribute("virtual_host"), in_headers=True),
}
"""meshd adds ``%MESHD_REASON%``, the sentence in ``x-meshd-reason``, and ``%MESHD_FILTER%``, the filter that sent the
response (with its name in ``policy/chain.py``)."""

LOG_OPERATORS: Mapping[str, Factory] = {
    name: each.factory or partial(_detail_operator, name) for name, each in OPERATORS.items()
}
HEADER_OPERATORS: Mapping[str, Factory] = {
    name: LOG_OPERATORS[name] for name, each in OPERATORS.items() if each.in_headers
} | {
    "REQ": _header(_request_header),
    "RESP": _header(_response_header),
    "REQ_WITHOUT_QUERY": partial(_without_query, _header),
}
"""A header gets the true values, and a log gets no secrets."""
