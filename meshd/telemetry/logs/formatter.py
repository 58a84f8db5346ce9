"""Formats one access log line for each request: Istio's default text, JSON, or a configured format. Pure, except for the writer.

A format is compiled to a renderer when a snapshot is prepared. The text renderer first renders a line and then checks
it: if it is printable and has the same number of quotes and backslashes as its format, no client can have forged it.
Otherwise it is rendered again with all values escaped.

``IstioLine`` is a fast renderer for Istio's default format. It renders successful requests without unusual values;
the general renderer renders all others. Both must give exactly the same result, which a property test checks.
``IstioLine`` works with bytes, and searches for unusual characters in all lines of a batch at once.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from json.encoder import encode_basestring_ascii
from math import trunc
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Final

from meshd.errors import ConfigError
from meshd.protocol.snapshot.root import AccessLog
from meshd.request.exchange import Exchange
from meshd.telemetry.logs.operators import (
    LOG_OPERATORS,
    Attribute,
    Scalar,
    Value,
    compile_format_parts,
    load_masking,
    parse_format,
)
from meshd.text import may_have_secret, parse_json

if TYPE_CHECKING:
    from meshd.telemetry.logs.writer import LogWriter


_SAFE_CHARACTERS: Final = bytes(character for character in range(0x20, 0x7F) if character not in b'"\\')
_LINE_DELIMITERS: Final = b'"' * 14 + b"\n"
"""The remaining characters of a line without unusual values, after the usual characters are removed."""


Renderer = Callable[[Exchange, float, float], bytes]
"""Renders an exchange as a line with its line feed. The numbers are trio's time and the wall clock at its end."""


class IstioLine:
    """Renders ``TEXT_FORMAT``.

    Args:
        general: Renders the same format for any exchange.
    """

    __slots__ = ("_general", "_second", "_stamp")

    def __init__(self, general: Renderer) -> None:
        self._second, self._stamp = -1, b""
        self._general = general

    def __call__(self, exchange: Exchange, now: float, wall: float) -> bytes:
        """A line with its line feed. The arguments are as for all renderers."""
        exchange.ended = now
        lines: list[bytes] = []
        self.add((exchange,), wall - now, lines)
        return lines[0]

    def add(self, exchanges: Iterable[Exchange], epoch: float, lines: list[bytes]) -> None:
        """Add the lines of finished exchanges.

        Args:
            exchanges: The exchanges.
            epoch: The wall clock when trio's clock was 0.
            lines: Receives the lines. An exchange whose rendering fails has none.
        """
        rendered, unchecked = list[Exchange](), list[bytes]()
        try:
            for exchange in exchanges:
                unchecked.append(self._render_fast(exchange, epoch))
                rendered.append(exchange)
        finally:
            unusual, expected = b"".join(unchecked).translate(None, _SAFE_CHARACTERS), _LINE_DELIMITERS * len(unchecked)
            _mask_targets(rendered, unchecked)
            if unusual == expected:
                lines += unchecked
            else:
                self._add_checked(rendered, unchecked, epoch, lines)

    def _add_checked(self, exchanges: list[Exchange], unchecked: list[bytes], epoch: float, lines: list[bytes]) -> None:
        for exchange, line in zip(exchanges, unchecked, strict=True):
            is_usual = line.translate(None, _SAFE_CHARACTERS) == _LINE_DELIMITERS
            lines.append(line if is_usual else self._general(exchange, exchange.ended, epoch + exchange.ended))

    def _render_fast(self, exchange: Exchange, epoch: float) -> bytes:
        """The line of an exchange without escapes."""
        request, route, ended = exchange.request, exchange.route, exchange.ended
        if (
            exchange.detail != "via_upstream" or exchange.upstream_service_time_ms < 0 or exchange.flags
            or exchange.upstream_failure or not exchange.request_id or not request.method
        ):  # fmt: skip
            return self._general(exchange, ended, epoch + ended)
        second = exchange.started + (epoch - self._second)
        if not 0.0 <= second < 0.9995:
            self._second = trunc(epoch + exchange.started + 0.0005)
            self._stamp = datetime.fromtimestamp(self._second, UTC).strftime("[%Y-%m-%dT%H:%M:%S.").encode()
            second = exchange.started + (epoch - self._second)
        moment, headers = int(second * 1000.0 + 0.5), request.headers
        return (
            b'%b%d%d%dZ] "%b %b %b" %d - via_upstream - "-" %d %d %d %d "%b" "%b" "%b" "%b" "%b" %b %b %b %b\n' % (
                self._stamp, moment // 100, moment // 10 % 10, moment % 10,
                request.method, exchange.original_path or request.target or b"-", request.version.encode(),
                exchange.status, exchange.bytes_received, exchange.bytes_sent,
                int((ended - exchange.started) * 1000.0), exchange.upstream_service_time_ms,
                headers.get(b"x-forwarded-for") or b"-", headers.get(b"user-agent") or b"-",
                exchange.request_id, request.authority or b"-",
                _encode_field(exchange.upstream_host), _encode_field(exchange.cluster), _encode_field(exchange.upstream_local),
                _addresses(exchange), b"-" if route is None else _encode_field(route.name),
            )
        )  # fmt: skip


def _mask_targets(exchanges: list[Exchange], lines: list[bytes]) -> None:
    targets = [exchange.original_path or exchange.request.target for exchange in exchanges]
    if not may_have_secret(b" ".join(targets)):
        return
    mask_target = load_masking().mask_target
    for index, target in enumerate(targets):
        if (masked := mask_target(target)) is not target:
            lines[index] = lines[index].replace(b" %b " % target, b" %b " % masked, 1)


def _addresses(exchange: Exchange) -> bytes:
    """The local address, that of the client, and the server name."""
    logged, host = exchange.connection.logged, exchange.remote_host
    if not host:
        return logged
    parts = logged.split(b" ", 2)
    return b"%b %b:0 %b" % (parts[0], _encode_field(f"[{host}]" if ":" in host else host), parts[2])


def _encode_field(text: str) -> bytes:
    try:
        return text.encode() or b"-"
    except UnicodeEncodeError:
        # An unusual character, so that the general renderer is used.
        return b"\0"


# One access log line for each exchange: Istio's text or JSON format, or a custom one.


TEXT_FORMAT: Final = (
    '[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% '
    '%RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% "%UPSTREAM_TRANSPORT_FAILURE_REASON%" %BYTES_RECEIVED% '
    '%BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" '
    '"%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%" %UPSTREAM_CLUSTER_RAW% %UPSTREAM_LOCAL_ADDRESS% '
    "%DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%\n"
)
"""Istio's default (pilot/pkg/model/telemetry_logging.go)."""

JSON_FORMAT: Final = {
    "start_time": "%START_TIME%",
    "route_name": "%ROUTE_NAME%",
    "method": "%REQ(:METHOD)%",
    "path": "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%",
    "protocol": "%PROTOCOL%",
    "response_code": "%RESPONSE_CODE%",
    "response_flags": "%RESPONSE_FLAGS%",
    "response_code_details": "%RESPONSE_CODE_DETAILS%",
    "connection_termination_details": "%CONNECTION_TERMINATION_DETAILS%",
    "bytes_received": "%BYTES_RECEIVED%",
    "bytes_sent": "%BYTES_SENT%",
    "duration": "%DURATION%",
    "upstream_service_time": "%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%",
    "x_forwarded_for": "%REQ(X-FORWARDED-FOR)%",
    "user_agent": "%REQ(USER-AGENT)%",
    "request_id": "%REQ(X-REQUEST-ID)%",
    "authority": "%REQ(:AUTHORITY)%",
    "upstream_host": "%UPSTREAM_HOST%",
    "upstream_cluster": "%UPSTREAM_CLUSTER_RAW%",
    "upstream_local_address": "%UPSTREAM_LOCAL_ADDRESS%",
    "downstream_local_address": "%DOWNSTREAM_LOCAL_ADDRESS%",
    "downstream_remote_address": "%DOWNSTREAM_REMOTE_ADDRESS%",
    "requested_server_name": "%REQUESTED_SERVER_NAME%",
    "upstream_transport_failure_reason": "%UPSTREAM_TRANSPORT_FAILURE_REASON%",
}
"""The keys of Istio's JSON format, in its order."""

_MAX_DEPTH: Final = 16
"""Maximum nesting of a JSON format."""


class AccessLogger:
    """Passes exchanges to a log writer, which renders them later. There is one for each snapshot."""

    __slots__ = ("_render", "_wall_clock", "_writer")

    def __init__(self, render: Renderer, writer: LogWriter, wall_clock: Callable[[], float]) -> None:
        self._render = render
        self._writer = writer
        self._wall_clock = wall_clock

    def observe(self, exchange: Exchange, now: float) -> None:
        """Log a finished exchange."""
        self._writer.append_later(self._render, exchange, now, self._wall_clock())

    def read(self, exchanges: Iterator[Exchange], now: float) -> None:
        """Log finished exchanges."""
        epoch, render = self._wall_clock() - now, self._render
        lines: list[bytes] = []
        try:
            if isinstance(render, IstioLine):
                render.add(exchanges, epoch, lines)
            else:
                for exchange in exchanges:
                    ended = exchange.ended
                    lines.append(render(exchange, ended, epoch + ended))
        finally:
            self._writer.extend(lines)


def compile_format(settings: AccessLog, *, omit_empty: bool = False) -> Renderer:
    """The renderer for the settings of an access log.

    Args:
        settings: The encoding and the format.
        omit_empty: Write nothing for unknown values.

    Raises:
        ConfigError: the encoding or an operator is unknown, or the JSON format is not an object.
    """
    form = settings.layout or settings.format
    if settings.encoding == "JSON":
        return _compile_sparse(form) if omit_empty else _compile_json(form)
    if settings.encoding != "TEXT":
        raise ConfigError(f"access log encoding {settings.encoding!r} is not TEXT or JSON")
    if omit_empty:
        return _compile_text(form or TEXT_FORMAT, unknown="")
    return _compile_text(form) if form else IstioLine(_compile_text(TEXT_FORMAT))


def _compile_text(form: str, unknown: str = "-") -> Renderer:
    parts = parse_format(form if form.endswith("\n") else form + "\n", LOG_OPERATORS)
    literal = "".join(part for part in parts if isinstance(part, str))
    template = "".join([part.replace("%", "%%") if isinstance(part, str) else "%s" for part in parts])
    find = _finder(tuple(part for part in parts if not isinstance(part, str)))
    quotes, backslashes = literal.count('"'), literal.count("\\")
    clean = literal[:-1].isprintable()

    def render(exchange: Exchange, now: float, wall: float) -> bytes:
        # Unknown values are None or "". The number 0 is a known value.
        values = [value if value or value == 0 else unknown for value in find(exchange, now, wall)]
        line = template % tuple(values)
        if clean and line[:-1].isprintable() and line.count('"') == quotes and line.count("\\") == backslashes:
            return line.encode()
        return (template % tuple([escape(str(value)) for value in values])).encode()

    return render


def _finder(values: tuple[Value, ...]) -> Callable[[Exchange, float, float], Sequence[Scalar]]:
    """All values of a line, in order. Plain attributes are read in one call."""
    attributes = [value.path for value in values if isinstance(value, Attribute)]
    computed = tuple(value for value in values if not isinstance(value, Attribute))
    if len(attributes) <= 1:
        return lambda exchange, now, wall: [value(exchange, now, wall) for value in values]
    read = attrgetter(*attributes)
    first, second = iter(range(len(attributes))), iter(range(len(attributes), len(values)))
    arrange = itemgetter(*[next(first if isinstance(value, Attribute) else second) for value in values])
    return lambda exchange, now, wall: arrange([*read(exchange), *[value(exchange, now, wall) for value in computed]])


def escape(value: str) -> str:
    r"""Escape characters that could end a quoted field or a line.

    Quotes, backslashes and unprintable characters become ``\"``, ``\\``, ``\xNN``.
    """
    return "".join([_escape_character(character) for character in value])


def _escape_character(character: str) -> str:
    if character in {'"', "\\"}:
        return "\\" + character
    if character.isprintable():
        return character
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code - 0xDC00:02x}"
    return f"\\x{code:02x}" if code <= 0xFF else f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"


JsonPart = str | Value
_SURROGATE: Final = "\\ud"
"""The first part of a surrogate in a line: an invalid byte, or half of a valid pair."""


def json_shape(form: str) -> dict[str, object]:
    """Parse a JSON format; "" means Istio's.

    Raises:
        ConfigError: it is not an object.
    """
    shape: object = JSON_FORMAT
    if form:
        shape = parse_json(form, "the JSON access log format is not valid JSON: {}")
    if not isinstance(shape, dict):
        raise ConfigError('the JSON access log format must be an object, such as {"path": "%REQ(:PATH)%"}')
    return shape


def _compile_sparse(form: str) -> Renderer:
    """A JSON line without the members whose values are unknown."""
    shape = json_shape(form)
    _json_parts(shape, 0)
    render = _sparse(shape)
    return lambda exchange, now, wall: render(exchange, now, wall) + b"\n"


def _sparse(shape: dict[str, object]) -> Renderer:
    members = tuple(
        (json.dumps(key).encode(), _sparse(value) if isinstance(value, dict) else _compile_parts(_json_parts(value, 0)))
        for key, value in shape.items()
    )

    def render(exchange: Exchange, now: float, wall: float) -> bytes:
        pairs = [(key, member(exchange, now, wall)) for key, member in members]
        return b"{%b}" % b",".join([b"%b:%b" % pair for pair in pairs if pair[1] != b"null"])

    return render


def _compile_json(form: str) -> Renderer:
    return _compile_parts([*_json_parts(json_shape(form), 0), "\n"])


def _compile_parts(parts: list[JsonPart]) -> Renderer:
    template = "".join([part.replace("%", "%%") if isinstance(part, str) else "%s" for part in parts])
    find = _finder(tuple(part for part in parts if not isinstance(part, str)))

    def render(exchange: Exchange, now: float, wall: float) -> bytes:
        values = [
            encode_basestring_ascii(value) if value.__class__ is str and value else _json_scalar(value)
            for value in find(exchange, now, wall)
        ]
        line = template % tuple(values)
        if _SURROGATE in line:
            line = template % tuple([_json_scalar(value) for value in find(exchange, now, wall)])
        return line.encode()

    return render


def _json_parts(shape: object, depth: int) -> list[JsonPart]:
    """Split a JSON value into literal text and values. The results of the values must still be encoded as JSON."""
    if depth > _MAX_DEPTH:
        raise ConfigError(f"the JSON access log format is nested more than {_MAX_DEPTH} deep")
    if isinstance(shape, str):
        parts = parse_format(shape, LOG_OPERATORS)
        if len(parts) == 1 and not isinstance(parts[0], str):
            return [parts[0]]
        return (
            [compile_format_parts(parts)]
            if any(callable(part) for part in parts)
            else [json.dumps("".join(map(str, parts)))]
        )
    if isinstance(shape, dict):
        pieces: list[JsonPart] = ["{"]
        for index, (key, value) in enumerate(shape.items()):
            pieces += [f"{',' if index else ''}{json.dumps(key)}:", *_json_parts(value, depth + 1)]
        return [*pieces, "}"]
    if isinstance(shape, list):
        pieces = ["["]
        for index, value in enumerate(shape):
            pieces += ["," if index else "", *_json_parts(value, depth + 1)]
        return [*pieces, "]"]
    return [json.dumps(shape)]


def _json_scalar(value: Scalar) -> str:
    if value is None or value == "":
        return "null"
    if isinstance(value, int):
        return str(value)
    # A byte that is not valid UTF-8 is a lone surrogate here. Many JSON parsers refuse these.
    clean = [_escape_character(character) if 0xD800 <= ord(character) <= 0xDFFF else character for character in value]
    encoded: str = encode_basestring_ascii("".join(clean))
    return encoded
