"""Compiles the configured header operations (set, add, remove) to functions that edit a request or a response. Pure.

The order is Envoy's: remove, then set (overwrite), then add (append). Changes with a condition come before add.
Values without ``%`` are computed once. The others are Envoy's ``%OPERATOR%`` formats; all of them are evaluated before
any header changes. Empty results are not written.

Setting ``host`` or ``:authority`` of a request changes its host; other names that begin with ``:`` are ignored, as in
Istio. If the new host is not valid, the old one remains. The configuration cannot change headers that control the
message format or the connection.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from meshd.errors import ConfigError
from meshd.net.http.headers import Headers, NameGroups, RequestHead, ResponseHead
from meshd.net.http.validation import HOP_BY_HOP
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.protocol.snapshot.matching import compile_header
from meshd.protocol.snapshot.names import is_editable_header
from meshd.request.exchange import Exchange, Reply
from meshd.telemetry.logs.operators import HEADER_OPERATORS, Value, parse_format

if TYPE_CHECKING:
    from meshd.protocol.snapshot.filters import HeaderEdit

RequestEdit = Callable[[Exchange, RequestHead], None]
ResponseEdit = Callable[[Exchange, ResponseHead], None]

_HOST = frozenset(("host", ":authority"))
FRAMING = frozenset(name.decode() for name in HOP_BY_HOP) | {"content-length", "expect", "trailer"}
"""Headers that control the message format or the connection."""
_AUTHORITY = re.compile(rb"[A-Za-z0-9\-._~%!$&'()*+,;=:\[\]]+")
_MAX_LINEAR_SCAN = 2
"""Up to this number, headers are searched one by one; more are found in one search."""
_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")


class ResponseEdits(list[ResponseEdit]):
    """The state of a request (``Exchange.set_state``): the changes of its response by header policies."""

    __slots__ = ()


class SelectedPages(dict[int, bytes]):
    """The state of a request: the error pages of the header policies that match it, by status."""

    __slots__ = ()


def check_host(host: str) -> None:
    """Check a host for a rewrite or a redirect.

    Raises:
        ConfigError: the text contains a space, a slash or another character that is not valid in a host.
    """
    if host and not _AUTHORITY.fullmatch(host.encode()):
        raise ConfigError(f"{host!r} is not a host; expected a name or an address, with or without a port")


def check_operations(operations: HeaderOperations, *, request: bool) -> None:
    """Check header changes for the validation of resources.

    Raises:
        ConfigError: a change is invalid. The text names it and the reason.
    """
    _Edits(operations, request=request)


def compile_request(operations: HeaderOperations, *, also_removed: str = "") -> RequestEdit | None:
    """Compile changes of a request; None if there are none. ``also_removed`` is an expression for further names.

    Raises:
        ConfigError: a name or a format is invalid.
    """
    edits = _Edits(operations, request=True, also_removed=also_removed)
    host = edits.host
    if host is None:
        if edits.empty:
            return None
        apply = edits.apply
        return lambda exchange, head: apply(exchange, head.headers)

    def edit(exchange: Exchange, head: RequestHead) -> None:
        authority = host(exchange)
        edits.apply(exchange, head.headers)
        if _AUTHORITY.fullmatch(authority):
            head.authority = authority

    return edit


def underscored_pattern(names: Iterable[str]) -> str:
    """An expression for the spellings of header names with ``_`` for any ``-``; "" if there are none."""
    split = (list(map(re.escape, name.lower().split("-"))) for name in names)
    return "|".join(
        f"{'-'.join(parts[:index])}_{'[-_]'.join(parts[index:])}" for parts in split for index in range(1, len(parts))
    )


def compile_request_policy(operations: HeaderOperations) -> RequestEdit | None:
    """As ``compile_request``, but a removal of ``x-user`` includes ``x_user``, which many servers read in its place."""
    return compile_request(operations, also_removed=underscored_pattern(operations.remove))


def compile_response(operations: HeaderOperations) -> ResponseEdit | None:
    """Compile changes of a response; None if there are none.

    Raises:
        ConfigError: a name or a format is invalid.
    """
    edits = _Edits(operations, request=False)
    if edits.empty:
        return None
    apply = edits.apply

    def edit(exchange: Exchange, head: ResponseHead) -> None:
        # A value can contain the status (%RESPONSE_CODE%).
        exchange.status = head.status
        apply(exchange, head.headers)

    return edit


class _Edits:
    """One compiled ``HeaderOperations``. Constant lines are prepared in advance."""

    __slots__ = ("_conditional", "_dynamic", "_names", "_removed", "_static", "empty", "host")

    def __init__(self, operations: HeaderOperations, *, request: bool, also_removed: str = "") -> None:
        self.host: Callable[[Exchange], bytes] | None = None
        removed = [name.lower().encode() for name in operations.remove if is_editable_header(name)]
        constants: dict[bytes, bytes] = {}
        dynamic: list[tuple[bool, bytes, Callable[[Exchange], bytes]]] = []
        for name, template in _compile_items(operations.set):
            if request and name in _HOST:
                if isinstance(template, bytes):
                    check_host(template.decode())
                self.host = _constant(template) if isinstance(template, bytes) else template
            elif not is_editable_header(name):
                continue
            elif not isinstance(template, bytes):
                dynamic.append((True, name.encode(), template))
            elif template:
                constants.pop(name.encode(), None)
                constants[name.encode()] = template
                removed.append(name.encode())
        self._conditional = tuple(_conditional_edits(operations))
        static = list(constants.items())
        per_request = {name for _, name, _ in (*self._conditional, *dynamic)}
        for name, template in _compile_items(operations.add):
            if not is_editable_header(name):
                continue
            if not isinstance(template, bytes):
                dynamic.append((False, name.encode(), template))
                per_request.add(name.encode())
            elif template and name.encode() in per_request:
                # This line must come after the values that are set for each request, because they would replace it.
                dynamic.append((False, name.encode(), _constant(template)))
            elif template:
                static.append((name.encode(), template))
        self._removed = tuple(dict.fromkeys(removed))
        self._names = _name_groups(self._removed, also_removed)
        self._dynamic = tuple(dynamic)
        self._static = Headers.of(static) if static else None
        self.empty = not (removed or static or dynamic or self._conditional)

    def apply(self, exchange: Exchange, headers: Headers) -> None:
        if self._dynamic or self._conditional:
            self._apply_dynamic(exchange, headers)
            return
        self._remove(headers)
        if self._static is not None:
            headers.extend(self._static)

    def _remove(self, headers: Headers) -> None:
        if self._names is not None:
            headers.cut(self._names)
            return
        for name in self._removed:
            headers.remove(name)

    def _apply_dynamic(self, exchange: Exchange, headers: Headers) -> None:
        rendered = [(overwrite, name, value(exchange)) for overwrite, name, value in self._dynamic]
        conditional = [(needs_header, name, value(exchange)) for needs_header, name, value in self._conditional]
        self._remove(headers)
        if self._static is not None:
            headers.extend(self._static)
        for overwrite, name, value in rendered:
            if value and overwrite:
                headers.set(name, value)
        for needs_header, name, value in conditional:
            if value and (name in headers) == needs_header:
                headers.set(name, value)
        for overwrite, name, value in rendered:
            if value and not overwrite:
                headers.add(name, value)


def _name_groups(names: tuple[bytes, ...], pattern: str) -> NameGroups | None:
    if len(names) <= _MAX_LINEAR_SCAN and not pattern:
        return None
    return NameGroups(b"|".join([*map(re.escape, names), pattern.encode()]))


def _conditional_edits(operations: HeaderOperations) -> Iterator[tuple[bool, bytes, Callable[[Exchange], bytes]]]:
    """The changes with a condition, each with whether it needs the header to be present."""
    for needs_header, lines in ((True, operations.set_if_present), (False, operations.add_if_absent)):
        for name, template in _compile_items(lines):
            if is_editable_header(name):
                yield needs_header, name.encode(), _constant(template) if isinstance(template, bytes) else template


def _constant(value: bytes) -> Callable[[Exchange], bytes]:
    return lambda _exchange: value


def _compile_items(items: tuple[tuple[str, str], ...]) -> Iterator[tuple[str, bytes | Callable[[Exchange], bytes]]]:
    for configured_name, value in items:
        name = configured_name.strip().lower()
        if name in FRAMING:
            raise ConfigError(
                f"header {configured_name!r} controls the message format or the connection and cannot be changed; remove this change"
            )
        if not _TOKEN.fullmatch(name.removeprefix(":")):
            raise ConfigError(f"{configured_name!r} is not a valid header name")
        yield name, _template(name, value)


def _template(name: str, value: str) -> bytes | Callable[[Exchange], bytes]:
    if any(character in value for character in "\r\n\0"):
        raise ConfigError(f"the value of header {name!r} contains a line break or NUL")
    try:
        parts = parse_format(value, HEADER_OPERATORS)
    except ConfigError as error:
        raise ConfigError(f"header {name!r}: {error.message}") from error
    if not parts or (len(parts) == 1 and isinstance(parts[0], str)):
        return "".join(part for part in parts if isinstance(part, str)).strip().encode()
    return lambda exchange: _render_value(parts, exchange)


def _render_value(parts: tuple[str | Value, ...], exchange: Exchange) -> bytes:
    pieces = [part if isinstance(part, str) else part(exchange, 0.0, 0.0) for part in parts]
    text = "".join(["" if piece is None else str(piece) for piece in pieces]).strip()
    return text.encode("utf-8", "surrogateescape").translate(None, b"\r\n\0")


class HeaderEdits:
    """The head filter for the header changes of a filter chain (``HeaderEdit``).

    ``when`` tests the headers of the request: once before it is edited, and again when its response arrives.
    """

    __slots__ = ("_request", "_response", "_when")

    def __init__(self, specification: HeaderEdit) -> None:
        self._request = compile_request_policy(specification.request)
        self._response = compile_response(specification.response)
        self._when = tuple(compile_header(match) for match in specification.when)

    def request(self, exchange: Exchange) -> Reply | None:
        if self._request is not None and self._applies(exchange):
            self._request(exchange, exchange.request)
        return None

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        if self._response is not None and self._applies(exchange):
            self._response(exchange, response)

    def _applies(self, exchange: Exchange) -> bool:
        headers = exchange.request.headers
        return all(holds(headers) for holds in self._when)
