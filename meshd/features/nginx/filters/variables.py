"""Compiles texts with nginx's variables. Pure.

URLs and headers have their control characters encoded, so no client can add a line to a request or a response.

Source: https://nginx.org/en/docs/varindex.html, and the variables of ingress-nginx's template.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import ip_address
from typing import Final
from urllib.parse import quote_from_bytes

from meshd.errors import ConfigError
from meshd.features.nginx.filters.request import VISIBLE, NginxRequest
from meshd.protocol.snapshot.matching import host_of

Template = Callable[[NginxRequest], bytes]
Names = Container[str]
"""The further variables of a location."""

ABSOLUTE: Final = ("http://", "https://", "$scheme")
"""A rewrite whose target begins with one of these is a redirect."""

_VARIABLE: Final = re.compile(r"\$(?:([1-9])|\{([1-9])\}|\{(\w+)\}|(\w*))", re.ASCII)
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_IN_QUERY: Final = b"!$'()*,/:=@[]"
_EXACT_NAMES: Final = (b"user_agent", b"x_forwarded_for")
"""For these, nginx reads no header with underscores."""


def _append_forwarded_for(chain: bytes, address: str) -> bytes:
    return b", ".join(filter(None, (chain, address.encode())))


def _is_https(request: NginxRequest) -> bool:
    return request.exchange.request.scheme == b"https"


def _tls_field(name: str) -> Template:
    return lambda request: getattr(request.exchange.tls_info(), name, "").encode()


def _assigned(name: str) -> Template:
    return lambda request: request.variable(name)


def _cached(name: str, read: Template) -> Template:
    """Most variables keep their first value in nginx, also if a directive changes their source."""

    def value(request: NginxRequest) -> bytes:
        if name not in request.variables:
            request.variables[name] = read(request)
        return request.variables[name]

    return value


def _header(key: bytes) -> Template:
    def read(request: NginxRequest) -> bytes:
        if key in _EXACT_NAMES:
            return request.header(key.replace(b"_", b"-"))
        return b", ".join(request.header(each) for each in request.header_names() if each.replace(b"-", b"_") == key)

    return _cached(f"http_{key.decode()}", read)


def _cookie(key: bytes) -> Template:
    # A comma also begins a cookie, but only a semicolon ends a value.
    match = re.compile(rb"(?i)(?>(?:%b *+[^=])?+[^;,]*+[;,] *+)*?%b *+= *+([^;]*)" % (key, key)).match
    return _cached(
        f"cookie_{key.decode()}",
        lambda request: next((found[1] for found in map(match, request.header_lines(b"cookie")) if found), b""),
    )


def _argument(key: bytes) -> Template:
    search = re.compile(rb"(?i)(?:^|&)%b=([^&]*)" % key).search
    return lambda request: found[1] if (found := search(request.args)) else b""


def _upstream_header(key: bytes) -> Template:
    return lambda request: b", ".join(
        value for name, value in request.upstream_headers.items() if name.replace(b"-", b"_") == key
    )


def _upstream_cookie(key: bytes) -> Template:
    match = re.compile(rb"(?i)%b *= *([^;]*)" % key).match
    return lambda request: next(
        (found[1] for found in map(match, request.upstream_headers.get_all(b"set-cookie")) if found), b""
    )


_UPGRADE, _CLIENT_ID, _CHAIN = map(_header, (b"upgrade", b"x_request_id", b"x_forwarded_for"))
_CACHED_VARIABLES: Final[Mapping[str, Template]] = {
    "remote_addr": lambda request: request.address.encode(),
    "binary_remote_addr": lambda request: ip_address(request.address).packed if request.address else b"",
    "proxy_add_x_forwarded_for": lambda request: _append_forwarded_for(
        request.header(b"x-forwarded-for"), request.address
    ),
    "full_x_forwarded_for": lambda request: _append_forwarded_for(_CHAIN(request), request.peer),
    "req_id": lambda request: _CLIENT_ID(request) or request.default_id,
    "content_type": lambda request: request.header(b"content-type"),
}
VARIABLES: Final[Mapping[str, Template]] = {
    **{name: _cached(name, read) for name, read in _CACHED_VARIABLES.items()},
    # Only a location with a backend sets these.
    **{name: _assigned(name) for name in ("best_http_host", "pass_access_scheme", "pass_port", "pass_server_port")},
    "escaped_request_uri": _assigned("escaped_request_uri"),
    "host": lambda request: host_of(request.http_host),
    "http_host": lambda request: request.http_host,
    "scheme": lambda request: request.exchange.request.scheme,
    "https": lambda request: b"on" if _is_https(request) else b"",
    "server_port": lambda request: b"443" if _is_https(request) else b"80",
    "server_protocol": lambda request: request.exchange.request.version.replace("/2", "/2.0").encode(),
    "request_method": lambda request: request.exchange.request.method,
    "request_uri": lambda request: request.request_uri,
    **dict.fromkeys(("uri", "document_uri"), lambda request: request.uri),
    **dict.fromkeys(("args", "query_string"), lambda request: request.args),
    "is_args": lambda request: b"?" if request.args else b"",
    "realip_remote_addr": lambda request: (
        request.exchange.connection.direct or request.exchange.connection.peer
    ).host.encode(),
    "proxy_protocol_addr": lambda request: request.peer.encode() if request.exchange.connection.direct else b"",
    "request_id": lambda request: request.request_id,
    "ssl_server_name": lambda request: request.exchange.connection.server_name.encode(),
    "literal_dollar": lambda _request: b"$",
    "msec": lambda request: b"%.3f" % request.wall_clock(),
    "time_iso8601": lambda request: datetime.fromtimestamp(int(request.wall_clock()), UTC).isoformat().encode(),
    "remote_port": _cached("remote_port", lambda request: request.client.port),
    "upstream_status": lambda request: b" : ".join(request.upstream_statuses),
    "connection_upgrade": lambda request: b"upgrade" if _UPGRADE(request) else b"",
    "ssl_protocol": _tls_field("version"),
    "ssl_cipher": _tls_field("cipher"),
    # The check of the client certificate sets these.
    "ssl_client_verify": lambda request: (
        request.variable("ssl_client_verify") or (b"NONE" if request.exchange.connection.tls else b"")
    ),
    **{name: _assigned(name) for name in ("ssl_client_s_dn", "ssl_client_i_dn", "ssl_client_escaped_cert")},
}
FAMILIES: Final[Mapping[str, Callable[[bytes], Template]]] = {
    "http_": _header,
    "cookie_": _cookie,
    "arg_": _argument,
    "upstream_http_": _upstream_header,
    "upstream_cookie_": _upstream_cookie,
}


def is_builtin(name: str) -> bool:
    """Whether a variable has its value from the request or the response."""
    return name in VARIABLES or name.startswith(tuple(FAMILIES))


def normalize_variables(text: str) -> str:
    """The text with the names of its variables in lower case, because nginx ignores their case."""
    return _VARIABLE.sub(lambda found: f"${found[2]}" if found[2] else found[0].lower(), text)


def _variable(name: str) -> Template | None:
    """None for a variable that only a directive can define."""
    for prefix, compile_key in FAMILIES.items():
        if name.startswith(prefix) and name not in VARIABLES and (key := name.removeprefix(prefix)):
            return compile_key(key.lower().encode())
    return VARIABLES.get(name)


def _group(number: int, *, encodes: bool) -> Template:
    def read(request: NginxRequest) -> bytes:
        value = request.groups[number - 1] if number <= len(request.groups) else b""
        return quote_from_bytes(value, _IN_QUERY).encode() if encodes and request.is_encoded else value

    return read


def compile_text(text: str, names: Names = (), *, encodes_groups: bool = False) -> Template:
    """A function that replaces the variables. Its result can contain any byte.

    Raises:
        ConfigError: a variable is not supported.
    """
    template, own_names = _compile(text, encodes_groups=encodes_groups)
    for name in own_names:
        if name not in names:
            raise ConfigError(f"the variable ${name} is not supported")
    return template


@lru_cache(maxsize=4096)
def _compile(text: str, *, encodes_groups: bool) -> tuple[Template, tuple[str, ...]]:
    """The function, and the variables that are not built in. Most locations have the same texts."""
    parts: list[bytes | Template] = []
    own_names: list[str] = []
    end = 0
    for match in _VARIABLE.finditer(text):
        number, name = match[1] or match[2], match[3] or match[4]
        part = _group(int(number), encodes=encodes_groups) if number else _variable(name)
        own_names += [name] if part is None else []
        parts += (text[end : match.start()].encode(), part or _assigned(name))
        end = match.end()
    parts = [each for each in (*parts, text[end:].encode()) if each]

    def join(request: NginxRequest) -> bytes:
        return b"".join([each if isinstance(each, bytes) else each(request) for each in parts])

    return parts[0] if len(parts) == 1 and not isinstance(parts[0], bytes) else join, tuple(own_names)


def encode_controls(value: bytes) -> bytes:
    """The value in the form for a header."""
    return _CONTROL.sub(lambda match: b"%%%02X" % match[0][0], value)


def compile_header(text: str, names: Names = ()) -> Template:
    """The same as ``compile_text``, for the value of a header."""
    template = compile_text(text, names)
    return lambda request: encode_controls(template(request))


def compile_url(text: str, names: Names = ()) -> Template:
    """The same as ``compile_text``, for the host or the target of a request. The result has only visible characters."""
    template = compile_text(text, names)
    return lambda request: quote_from_bytes(template(request), VISIBLE).encode()
