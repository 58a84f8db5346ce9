"""Compiles nginx's variables in annotations, and its directive ``rewrite``. Pure.

Results contain only visible ASCII characters, so no client can add a line to a header or a request.

Source: https://nginx.org/en/docs/varindex.html, and the variables of ingress-nginx's template.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import quote_from_bytes

from meshd.errors import ConfigError
from meshd.exchange import Exchange
from meshd.policy.authz.attributes import remote_ip
from meshd.protocol.snapshot.matching import decoded_path, host_of, query_value
from meshd.protocol.snapshot.regex import captures

Template = Callable[[Exchange], bytes]

_VARIABLE: Final = re.compile(r"\$(?:([1-9])|\{(\w+)\}|(\w*))", re.ASCII)
_VISIBLE: Final = bytes(range(0x21, 0x7F))
_IN_PATH: Final = b"!$&'()*+,/:;=@[]"
_IN_QUERY: Final = b"!$'()*,/:=@[]"


def _port(exchange: Exchange) -> bytes:
    return b"443" if exchange.request.scheme == b"https" else b"80"


_VARIABLES: Final[Mapping[str, Template]] = {
    "host": lambda exchange: host_of(exchange.request.authority).lower(),
    **dict.fromkeys(("http_host", "best_http_host"), lambda exchange: exchange.request.authority),
    **dict.fromkeys(("scheme", "pass_access_scheme"), lambda exchange: exchange.request.scheme),
    **dict.fromkeys(("server_port", "pass_port"), _port),
    "request_method": lambda exchange: exchange.request.method,
    "request_uri": lambda exchange: exchange.request.target,
    "escaped_request_uri": lambda exchange: quote_from_bytes(exchange.request.target, "").encode(),
    "uri": lambda exchange: quote_from_bytes(decoded_path(exchange.request.path), _IN_PATH).encode(),
    **dict.fromkeys(("args", "query_string"), lambda exchange: exchange.request.query),
    "is_args": lambda exchange: b"?" if exchange.request.query else b"",
    **dict.fromkeys(("remote_addr", "binary_remote_addr"), lambda exchange: remote_ip(exchange).encode()),
    **dict.fromkeys(("req_id", "request_id"), lambda exchange: exchange.request_id),
}


def _cookie(exchange: Exchange, name: bytes) -> bytes:
    pairs = (
        each.strip().partition(b"=")
        for line in exchange.request.headers.get_all(b"cookie")
        for each in line.split(b";")
    )
    return next((value for key, _, value in pairs if key.lower() == name.lower()), b"")


def _variable(name: str) -> Template:
    if name in _VARIABLES:
        return _VARIABLES[name]
    family, _, rest = name.partition("_")
    key = rest.encode()
    if family == "http" and key:
        header = key.lower().replace(b"_", b"-")
        return lambda exchange: exchange.request.headers.get(header) or b""
    if family == "cookie" and key:
        return lambda exchange: _cookie(exchange, key)
    if family == "arg" and key:
        return lambda exchange: query_value(exchange.request.query, key) or b""
    raise ConfigError(f"the variable ${name} is not supported")


def _parts(text: str) -> list[bytes | int | Template]:
    parts: list[bytes | int | Template] = []
    end = 0
    for found in _VARIABLE.finditer(text):
        parts += (text[end : found.start()].encode(), int(found[1]) if found[1] else _variable(found[2] or found[3]))
        end = found.end()
    return [*parts, text[end:].encode()]


def _render(parts: list[bytes | int | Template], exchange: Exchange, groups: tuple[bytes, ...], safe: bytes) -> bytes:
    pieces: list[bytes] = []
    for part in parts:
        if isinstance(part, int):
            pieces.append(quote_from_bytes(groups[part - 1], safe).encode() if part <= len(groups) else b"")
        else:
            pieces.append(part if isinstance(part, bytes) else part(exchange))
    return quote_from_bytes(b"".join(pieces), _VISIBLE).encode()


def compile_template(text: str, pattern: str = "") -> Template:
    """A function that replaces the variables. ``$1`` to ``$9`` are the groups of ``pattern`` in the path.

    Raises:
        ConfigError: a variable is not supported, or the pattern is not valid RE2.
    """
    parts = _parts(text)
    if not pattern or not any(isinstance(part, int) for part in parts):
        return lambda exchange: _render(parts, exchange, (), _IN_PATH)
    find = captures(pattern)
    return lambda exchange: _render(parts, exchange, find(decoded_path(exchange.request.path)) or (), _IN_PATH)


def compile_rewrite(pattern: str, target: str) -> Callable[[Exchange], bytes | None]:
    """A function that returns the new path with its query; None if the pattern does not occur in the path.

    The query of the request follows that of the target, unless the target ends with ``?``.

    Raises:
        ConfigError: as ``compile_template``.
    """
    find = captures(pattern)
    keeps_query = not target.endswith("?")
    path, _, query = target.removesuffix("?").partition("?")
    path_parts, query_parts = _parts(path), _parts(query)

    def rewrite(exchange: Exchange) -> bytes | None:
        request = exchange.request
        groups = find(decoded_path(request.path))
        if groups is None:
            return None
        queries = (_render(query_parts, exchange, groups, _IN_QUERY), request.query if keeps_query else b"")
        joined = b"&".join(filter(None, queries))
        return _render(path_parts, exchange, groups, _IN_PATH) + (b"?" + joined if joined else b"")

    return rewrite
