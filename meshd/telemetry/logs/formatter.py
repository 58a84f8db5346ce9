"""Formats one access log line for each request: Istio's default text, JSON, or a configured format. Pure, except for the writer.

A format is compiled to a renderer when a snapshot is prepared. The text renderer first renders a line and then checks
it: if it is printable and has the same number of quotes and backslashes as its format, no client can have broken it.
Otherwise it is rendered again with all values escaped.

``IstioLine`` is a fast renderer for Istio's default format. It renders successful requests without unusual values;
the general renderer renders all others. Both must give exactly the same result, which a property test checks.
``IstioLine`` is fast because it works with bytes, reuses rendered parts (for upstream connections, clients and
responses), and searches for unusual characters in all lines of a batch at once.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from json.encoder import encode_basestring_ascii
from math import trunc
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Final

from meshd.errors import ConfigError
from meshd.exchange import Exchange
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.root import AccessLog
from meshd.telemetry.logs.operators import LOG_OPERATORS, Attribute, Scalar, Value, compile_format_parts, parse_format

if TYPE_CHECKING:
    from meshd.telemetry.logs.writer import LogWriter
    from meshd.telemetry.observers import Observe, ObserverContext, Read, Reader


# A fast renderer for Istio's default access log format, which most proxies use for nearly all requests.

KEPT: Final = 4096
"""Maximum number of entries in each cache: for upstream connections, clients, routes and numbers."""
LONGEST: Final = 1024
"""Maximum bytes of the beginning of a client's head in the cache. All clients together use at most 8 MiB."""
SMALL: Final = 256
"""Smaller numbers, such as most durations in milliseconds, are in a list, which takes a fifth of the time of a
dictionary."""

_USUAL: Final = bytes(character for character in range(0x20, 0x7F) if character not in b'"\\')
_UNUSUAL: Final = b"\0"
_LEFT: Final = b'"' * 14 + b"\n"
"""The remaining characters of a line without unusual values, after the usual characters are removed."""

_FOR: Final = b"\r\nx-forwarded-for:"
_AGENT: Final = b"\r\nuser-agent:"
_ID: Final = b"\r\nx-request-id:"
_CHANGING: Final = (b"\0", 1, b"")
"""Matches no head. Used for clients whose headers differ each time, so that nothing is cached."""

General = Callable[[Exchange, float, float], bytes]
_Client = tuple[bytes, int, bytes]
"""The beginning of a client's heads, its length, and the resulting part of the log line."""


class IstioLine:
    """Renders ``TEXT_FORMAT``.

    Args:
        general: Renders the same format for any exchange.
    """

    __slots__ = (
        "_answers",
        "_clients",
        "_general",
        "_moments",
        "_numbers",
        "_routes",
        "_second",
        "_small",
        "_stamp",
        "_upstreams",
    )

    def __init__(self, general: General) -> None:
        # The whole mutable state: the rendered parts for upstream connections, clients, responses, numbers,
        # milliseconds of a second and routes, and the last second.
        self._upstreams: dict[tuple[str, str, str], bytes] = {}
        self._clients: dict[bytes, _Client] = {}
        self._answers: dict[int, bytes] = {}
        self._small = [b"%d " % number for number in range(SMALL)]
        self._numbers: dict[int, bytes] = {}
        # One more entry, because of rounding up.
        self._moments = [b""] * 1001
        self._routes: dict[str, bytes] = {"": b" -\n"}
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
        first, seen, said, rests = len(lines), list[Exchange](), [b""], [b""]
        add, see, rest_is = lines.append, seen.append, rests.append
        small, numbers, moments, answers, upstreams, routes = (
            self._small, self._numbers, self._moments, self._answers, self._upstreams, self._routes,
        )  # fmt: skip
        stamp, since_second = self._stamp, epoch - self._second
        try:
            for exchange in exchanges:
                request, request_id = exchange.request, exchange.request_id
                service_time = exchange.upstream_service_time_ms
                started, ended, method = exchange.started, exchange.ended, request.method
                see(exchange)
                if (
                    exchange.detail != "via_upstream" or service_time < 0 or exchange.flags or exchange.remote_host
                    or exchange.upstream_failure or not request_id or not method
                ):  # fmt: skip
                    add(self._general(exchange, ended, epoch + ended))
                    continue
                headers, connection = request.headers, exchange.connection.logged
                client = self._clients.get(connection)
                # (A slice is faster here than ``startswith``.)
                if client is None or headers.block[: client[1]] != client[0]:
                    client = self._client(headers, connection, said, known=client is not None)
                else:
                    rest_is(headers.block[client[1] :])
                second = started + since_second
                if not 0.0 <= second < 0.9995:
                    stamp = self._turn(epoch + started)
                    since_second = epoch - self._second
                    second = started + since_second
                moment, duration = trunc(second * 1000.0 + 0.5), trunc((ended - started) * 1000.0)
                key = (exchange.upstream_host, exchange.cluster, exchange.upstream_local)
                status, sent, route = exchange.status, exchange.bytes_sent, exchange.route
                name = route.name if route is not None else ""
                target, authority = exchange.original_path or request.target or b"-", request.authority or b"-"
                usual = status in answers and not exchange.bytes_received and request.version == "HTTP/1.1"
                add(b"".join((
                    stamp, moments[moment] or self._moment(moment), method, b" ", target,
                    answers[status] if usual else self._answer(request.version, status, exchange.bytes_received),
                    numbers.get(sent) or self._number(sent),
                    small[duration] if 0 <= duration < SMALL else self._number(duration),
                    small[service_time] if service_time < SMALL else self._number(service_time),
                    client[2], request_id, b'" "', authority, upstreams.get(key) or self._upstream(key, said),
                    connection, routes.get(name) or self._route(name, said),
                )))  # fmt: skip
                said += (method, target, request_id, authority)
        finally:
            again = _names_client(rests)
            if again or b"".join(said).translate(None, _USUAL):
                self._look_again(seen, epoch, lines, first, again=again)

    def _look_again(
        self, exchanges: Iterable[Exchange], epoch: float, lines: list[bytes], first: int, *, again: bool
    ) -> None:
        """Some lines contain unusual characters: render these again with the general renderer.

        ``again``: the head of a request contains an address of the client, but earlier heads of the connection did
        not.
        """
        # (The last exchange has no line when its rendering failed.)
        for at, exchange in zip(range(first, len(lines)), exchanges, strict=False):
            if again or lines[at].translate(None, _USUAL) != _LEFT:
                lines[at] = b""
                lines[at] = self._general(exchange, exchange.ended, epoch + exchange.ended)
            if again:
                connection, block = exchange.connection.logged, exchange.request.headers.block
                opening, size, _ = self._clients.get(connection, _CHANGING)
                if block[:size] == opening and _names_client((b"", block[size:])):
                    self._clients[connection] = _CHANGING

    def _client(self, headers: Headers, connection: bytes, said: list[bytes], *, known: bool) -> _Client:
        """The beginning of a client's head, up to the request id, and the resulting part of the log line."""
        line_for, agent = headers.find(_FOR) or b"-", headers.find(_AGENT) or b"-"
        text = b'"%b" "%b" "' % (line_for, agent)
        if len(self._clients) >= KEPT:
            self._clients.clear()
        opening = b"" if known else headers.opening(_ID)
        usual = not (line_for + agent + connection).translate(None, _USUAL)
        size = len(opening)
        kept = usual and 0 < size <= LONGEST and not _names_client((b"", headers.block[size:]))
        self._clients[connection] = (opening, size, text) if kept else _CHANGING
        if not usual:
            said.append(_UNUSUAL)
        return opening, size, text

    def _turn(self, moment: float) -> bytes:
        self._second = trunc(moment + 0.0005)
        self._stamp = datetime.fromtimestamp(self._second, UTC).strftime("[%Y-%m-%dT%H:%M:%S.").encode()
        return self._stamp

    def _moment(self, milliseconds: int) -> bytes:
        text = self._moments[milliseconds] = b'%03dZ] "' % milliseconds
        return text

    def _number(self, number: int) -> bytes:
        if len(self._numbers) >= KEPT:
            self._numbers.clear()
        text = self._numbers[number] = b"%d " % number
        return text

    def _answer(self, version: str, status: int, received: int) -> bytes:
        text = b' %b" %d - via_upstream - "-" %d ' % (version.encode(), status, received)
        if not received and version == "HTTP/1.1" and 100 <= status < 1000:
            self._answers[status] = text
        return text

    def _upstream(self, key: tuple[str, str, str], said: list[bytes]) -> bytes:
        host, cluster, local = map(_encoded, key)
        text = b'" "%b" %b %b ' % (host, cluster, local)
        if (host + cluster + local).translate(None, _USUAL):
            said.append(_UNUSUAL)
            return text
        if len(self._upstreams) >= KEPT:
            self._upstreams.clear()
        self._upstreams[key] = text
        return text

    def _route(self, name: str, said: list[bytes]) -> bytes:
        text = b" %b\n" % _encoded(name)
        if text[:-1].translate(None, _USUAL):
            said.append(_UNUSUAL)
            return text
        if len(self._routes) >= KEPT:
            self._routes.clear()
        self._routes[name] = text
        return text


def _names_client(rests: Iterable[bytes]) -> bool:
    """Whether some header lines (after b"") contain values for the client's part of a log line."""
    lines = b"\r\n".join(rests).lower()
    # ``partition`` is faster here than ``in``.
    return bool(lines.partition(_FOR)[1] or lines.partition(_AGENT)[1])


def _encoded(text: str) -> bytes:
    # A surrogate becomes an unusual character, so that the general renderer is used.
    return text.encode("utf-8", "surrogatepass") or b"-"


# One access log line for each exchange: Istio's text or JSON format, or a custom one.

Renderer = Callable[[Exchange, float, float], bytes]
"""Renders an exchange as a line with its line feed. The numbers are trio's time and the wall clock at its end."""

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


def log_exchanges(context: ObserverContext) -> Observe | Reader | None:
    """See ``telemetry/registry.py``."""
    settings, writer = context.telemetry.access_log, context.log_writer
    if not settings.enabled:
        return None
    if context.telemetry.access_logs is not None:
        # Loaded here because most meshes log all requests in the same way.
        from meshd.telemetry.logs.providers import make_configured_log_observer

        return make_configured_log_observer(
            context.telemetry.access_logs, context, writer, compile_format, make_log_reader
        )
    if writer is None:
        return None
    # Commands that only check formats need no observers, and no event loop.
    from meshd.telemetry.observers import Reader

    # The writer has caches of upstream connections, and most snapshots do not change the format.
    render = context.kept.find(("access-log", settings), partial(compile_format, settings))
    logger = AccessLogger(render, writer, context.wall_clock)
    # Lines of a rule of Istio 1.4 (Mixer) follow those of their requests.
    return Reader(logger.read) if context.telemetry.mixer is None else logger.observe


def make_log_reader(render: Renderer, writer: LogWriter, wall_clock: Callable[[], float]) -> Read:
    """The writer of lines with one format."""
    return AccessLogger(render, writer, wall_clock).read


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
        found = [value if value or value == 0 else unknown for value in find(exchange, now, wall)]
        line = template % tuple(found)
        if clean and line[:-1].isprintable() and line.count('"') == quotes and line.count("\\") == backslashes:
            return line.encode()
        return (template % tuple([escape(str(value)) for value in found])).encode()

    return render


def _finder(values: tuple[Value, ...]) -> Callable[[Exchange, float, float], Sequence[Scalar]]:
    """All values of a line, in order. Plain attributes are read in one call."""
    attributes = [value.path for value in values if isinstance(value, Attribute)]
    others = tuple(value for value in values if not isinstance(value, Attribute))
    if len(attributes) <= 1:
        return lambda exchange, now, wall: [value(exchange, now, wall) for value in values]
    read = attrgetter(*attributes)
    first, second = iter(range(len(attributes))), iter(range(len(attributes), len(values)))
    arrange = itemgetter(*[next(first if isinstance(value, Attribute) else second) for value in values])
    return lambda exchange, now, wall: arrange([*read(exchange), *[value(exchange, now, wall) for value in others]])


def escape(value: str) -> str:
    r"""Escape characters that could end a quoted field or a line.

    Quotes, backslashes and unprintable characters become ``\"``, ``\\``, ``\xNN``.
    """
    return "".join([_escaped(character) for character in value])


def _escaped(character: str) -> str:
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
        try:
            shape = json.loads(form)
        except (ValueError, RecursionError) as error:
            raise ConfigError(f"the JSON access log format is not valid JSON: {error}") from error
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
        found = [(key, member(exchange, now, wall)) for key, member in members]
        return b"{%b}" % b",".join([b"%b:%b" % pair for pair in found if pair[1] != b"null"])

    return render


def _compile_json(form: str) -> Renderer:
    return _compile_parts([*_json_parts(json_shape(form), 0), "\n"])


def _compile_parts(parts: list[JsonPart]) -> Renderer:
    template = "".join([part.replace("%", "%%") if isinstance(part, str) else "%s" for part in parts])
    find = _finder(tuple(part for part in parts if not isinstance(part, str)))

    def render(exchange: Exchange, now: float, wall: float) -> bytes:
        found = [
            encode_basestring_ascii(value) if value.__class__ is str and value else _json_scalar(value)
            for value in find(exchange, now, wall)
        ]
        line = template % tuple(found)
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
    clean = [_escaped(character) if 0xD800 <= ord(character) <= 0xDFFF else character for character in value]
    encoded: str = encode_basestring_ascii("".join(clean))
    return encoded
