"""Compiles texts with nginx's variables, and the target of its directive ``rewrite``. Pure.

URLs and headers have their control characters encoded, so no client can add a line to a request or a response.

Source: https://nginx.org/en/docs/varindex.html, and the variables of ingress-nginx's template.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Mapping
from datetime import UTC, datetime
from typing import Final
from urllib.parse import quote_from_bytes

from meshd.errors import ConfigError
from meshd.policy.nginx.request import NginxRequest
from meshd.protocol.snapshot.matching import decoded_path, host_of, query_value

Template = Callable[[NginxRequest], bytes]
Names = Container[str]
"""The further variables of a location."""

ABSOLUTE: Final = ("http://", "https://", "$scheme")
"""A rewrite whose target begins with one of these is a redirect."""

_VARIABLE: Final = re.compile(r"\$(?:([1-9])|\{([1-9])\}|\{(\w+)\}|(\w*))", re.ASCII)
_VISIBLE: Final = bytes(range(0x21, 0x7F))
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_IN_PATH: Final = b"!$&'()*+,/:;=@[]"
_IN_QUERY: Final = b"!$'()*,/:=@[]"


def _append_forwarded_for(request: NginxRequest, address: str) -> bytes:
    return b", ".join(filter(None, (request.header(b"x-forwarded-for"), address.encode())))


def _is_https(request: NginxRequest) -> bool:
    return request.exchange.request.scheme == b"https"


def _uri(request: NginxRequest) -> bytes:
    return decoded_path(request.exchange.request.path)


def _tls_field(name: str) -> Template:
    return lambda request: getattr(request.exchange.tls_info(), name, "").encode()


EXTENDED_VARIABLES: Final[Mapping[str, Template]] = {
    "msec": lambda request: b"%.3f" % request.wall_clock(),
    "time_iso8601": lambda request: datetime.fromtimestamp(int(request.wall_clock()), UTC).isoformat().encode(),
    "remote_port": lambda request: (
        b"%d" % request.exchange.connection.peer.port if request.address == request.peer else b""
    ),
    "upstream_status": lambda request: request.variable("upstream_status"),
    "connection_upgrade": lambda request: b"upgrade" if request.exchange.request.upgrade else b"",
    "ssl_protocol": _tls_field("version"),
    "ssl_cipher": _tls_field("cipher"),
    # The check of the client certificate sets these.
    "ssl_client_verify": lambda request: (
        request.variable("ssl_client_verify") or (b"NONE" if request.exchange.connection.tls else b"")
    ),
    "ssl_client_s_dn": lambda request: request.variable("ssl_client_s_dn"),
    "ssl_client_i_dn": lambda request: request.variable("ssl_client_i_dn"),
    "ssl_client_escaped_cert": lambda request: request.variable("ssl_client_escaped_cert"),
}
"""These need ``NginxLocation.extended_syntax``."""
_VARIABLES: Final[Mapping[str, Template]] = {
    **EXTENDED_VARIABLES,
    "host": lambda request: host_of(request.http_host),
    "http_host": lambda request: request.http_host,
    "best_http_host": lambda request: request.host,
    "scheme": lambda request: request.exchange.request.scheme,
    "https": lambda request: b"on" if _is_https(request) else b"",
    "pass_access_scheme": lambda request: request.scheme,
    "server_port": lambda request: b"443" if _is_https(request) else b"80",
    **dict.fromkeys(("pass_port", "pass_server_port"), lambda request: request.port),
    "server_protocol": lambda request: request.exchange.request.version.replace("/2", "/2.0").encode(),
    "request_method": lambda request: request.exchange.request.method,
    "request_uri": lambda request: request.request_uri,
    "escaped_request_uri": lambda request: quote_from_bytes(request.request_uri, "").encode(),
    **dict.fromkeys(("uri", "document_uri"), _uri),
    **dict.fromkeys(("args", "query_string"), lambda request: request.exchange.request.query),
    "is_args": lambda request: b"?" if request.exchange.request.query else b"",
    **dict.fromkeys(("remote_addr", "binary_remote_addr"), lambda request: request.address.encode()),
    "realip_remote_addr": lambda request: (
        request.exchange.connection.direct or request.exchange.connection.peer
    ).host.encode(),
    "proxy_protocol_addr": lambda request: request.peer.encode() if request.exchange.connection.direct else b"",
    "proxy_add_x_forwarded_for": lambda request: _append_forwarded_for(request, request.address),
    "full_x_forwarded_for": lambda request: _append_forwarded_for(request, request.peer),
    **dict.fromkeys(("req_id", "request_id"), lambda request: request.exchange.request_id),
    "http_upgrade": lambda request: request.exchange.request.upgrade,
    "content_type": lambda request: request.header(b"content-type"),
    "ssl_server_name": lambda request: request.exchange.connection.server_name.encode(),
    "literal_dollar": lambda _request: b"$",
}


def _cookie(lines: Iterable[bytes], name: bytes) -> bytes:
    pairs = (each.strip().partition(b"=") for each in lines)
    return next((value for key, _, value in pairs if key.lower() == name.lower()), b"")


def _set_cookie(request: NginxRequest, name: bytes) -> bytes:
    return _cookie((each.partition(b";")[0] for each in request.upstream_headers.get_all(b"set-cookie")), name)


def _header_name(key: bytes) -> bytes:
    return key.lower().replace(b"_", b"-")


_FAMILIES: Final[Mapping[str, Callable[[NginxRequest, bytes], bytes]]] = {
    "http_": lambda request, key: request.header(_header_name(key)),
    "cookie_": lambda request, key: _cookie(request.header(b"cookie").split(b";"), key),
    "arg_": lambda request, key: query_value(request.exchange.request.query, key) or b"",
    "upstream_http_": lambda request, key: b", ".join(request.upstream_headers.get_all(_header_name(key))),
    "upstream_cookie_": _set_cookie,
}


def is_builtin(name: str) -> bool:
    """Whether a variable has its value from the request or the response."""
    return name in _VARIABLES or name.startswith(tuple(_FAMILIES))


def _variable(name: str, names: Names) -> Template:
    if name in _VARIABLES:
        return _VARIABLES[name]
    if name in names:
        return lambda request: request.variable(name)
    for prefix, read in _FAMILIES.items():
        if name.startswith(prefix) and (key := name.removeprefix(prefix).encode()):
            return lambda request: read(request, key)
    raise ConfigError(f"the variable ${name} is not supported")


def _group(number: int) -> Template:
    return lambda request: request.groups[number - 1] if number <= len(request.groups) else b""


def _quote_template(template: Template, safe: bytes) -> Template:
    return lambda request: quote_from_bytes(template(request), safe).encode()


def compile_text(text: str, names: Names = (), safe: bytes = b"", *, decoded: bool = False) -> Template:
    """A function that replaces the variables. Its result can contain any byte.

    With ``safe``, the parts of the decoded path are encoded again. With ``decoded``, all variables are.

    Raises:
        ConfigError: a variable is not supported.
    """
    parts: list[bytes | Template] = []
    end = 0
    for match in _VARIABLE.finditer(text):
        number = match[1] or match[2]
        part = _group(int(number)) if number else _variable(match[3] or match[4], names)
        encodes = safe and (number or decoded or part is _uri)
        parts += (text[end : match.start()].encode(), _quote_template(part, safe) if encodes else part)
        end = match.end()
    parts = [each for each in (*parts, text[end:].encode()) if each]
    if len(parts) == 1 and not isinstance(parts[0], bytes):
        return parts[0]
    return lambda request: b"".join([each if isinstance(each, bytes) else each(request) for each in parts])


def compile_header(text: str, names: Names = ()) -> Template:
    """The same as ``compile_text``, for the value of a header."""
    template = compile_text(text, names)
    return lambda request: _CONTROL.sub(lambda match: b"%%%02X" % match[0][0], template(request)).strip(b" \t")


def compile_url(text: str, names: Names = ()) -> Template:
    """The same as ``compile_text``, for a URL. The result has only visible ASCII characters."""
    return _quote_template(compile_text(text, names, _IN_PATH), _VISIBLE)


def compile_target(target: str, names: Names = (), *, redirects: bool = False) -> Template:
    """The new path or URL of a rewrite. The query of the request follows its own, unless it ends with ``?``."""
    keeps_query = not target.endswith("?")
    path, _, query = target.removesuffix("?").partition("?")
    # nginx treats the new path as decoded, so a variable cannot begin the query.
    new_path, new_query = (
        compile_text(path, names, _IN_PATH, decoded=not redirects),
        compile_text(query, names, _IN_QUERY),
    )

    def render(request: NginxRequest) -> bytes:
        joined = b"&".join(filter(None, (new_query(request), request.exchange.request.query if keeps_query else b"")))
        return new_path(request) + (b"?" + joined if joined else b"")

    return _quote_template(render, _VISIBLE)
