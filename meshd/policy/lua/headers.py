"""Envoy's header object for scripts. Pure.

Envoy has the method, path, host, status and length among the headers, and meshd has them in fields of the head. The
proxy writes the headers for the length and the connection itself, so it does not send a script's values for them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from meshd.errors import ProtocolError
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.validation import HOP_BY_HOP, TOKEN, check_authority, check_method, refuse_trailers
from meshd.policy.authz.aliases import remember_url
from meshd.policy.lua.run import Run, as_number, as_table, as_text, is_table
from meshd.policy.lua.sandbox import ScriptAborted, ScriptError

_NAME: Final = re.compile(TOKEN + rb"+").fullmatch
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]").search
_PATH: Final = re.compile(rb"/[!-\"$-~]*+").fullmatch
_STATUS: Final = re.compile(rb"[2-5][0-9][0-9]").fullmatch
_FRAMING: Final = HOP_BY_HOP | {b"content-length", b"expect"}
_REQUEST_FIELDS: Final = {b":authority": "authority", b":path": "target", b":method": "method", b":scheme": "scheme"}
_SPECIAL: Final = _FRAMING | {b"host", b":status", *_REQUEST_FIELDS}

Message = RequestHead | ResponseHead | Headers
"""A head, or trailers."""


def _pseudo_headers(message: Message) -> dict[bytes, bytes]:
    """The headers that are fields of a head."""
    if isinstance(message, Headers):
        return {}
    if isinstance(message, RequestHead):
        headers = {name: getattr(message, field) for name, field in _REQUEST_FIELDS.items()}
        has_length = bool(message.length) or message.method in (b"POST", b"PUT", b"PATCH")
    else:
        headers = {b":status": b"%d" % message.status}
        has_length = message.status != 204
    if has_length and message.length is not None:
        headers[b"content-length"] = b"%d" % message.length
    if message.upgrade:
        headers |= {b"connection": b"upgrade", b"upgrade": message.upgrade}
    return headers


def _lines(message: Message) -> Headers:
    return message if isinstance(message, Headers) else message.headers


def all_headers(message: Message) -> list[tuple[bytes, bytes]]:
    """All names and values, as Envoy has them."""
    return [*_pseudo_headers(message).items(), *_lines(message).items()]


def _values(message: Message, name: bytes) -> list[bytes]:
    name = b":authority" if name == b"host" else name
    if name in _SPECIAL and (value := _pseudo_headers(message).get(name)) is not None:
        return [value]
    return _lines(message).get_all(name) if _NAME(name) else []


def _invalid_header(name: bytes) -> ScriptAborted:
    return ScriptAborted(f"it gives the header {name[:80].decode('ascii', 'replace')!r} an invalid name or value")


def _set_field(message: RequestHead | ResponseHead, name: bytes, value: bytes | None) -> None:
    """Change or remove a header that is a field of the head."""
    if name in _FRAMING:
        if name == b"upgrade" and message.upgrade and value != message.upgrade:
            raise ScriptAborted("it changes the header 'upgrade', which meshd does not allow")
        return
    name = b":authority" if name == b"host" else name
    if isinstance(message, ResponseHead):
        if name == b":status":
            if not _STATUS(value or b"") or message.status == 101:
                raise _invalid_header(name)
            message.status, message.reason = int(value or b""), b""
        return
    if name == b":status":
        return
    # A script may remove such a header and add it again. The filter checks that it has done so.
    if value is not None:
        try:
            if name == b":authority":
                check_authority(value)
            elif name == b":method":
                check_method(value)
        except ProtocolError:
            raise _invalid_header(name) from None
        if (name == b":path" and not _PATH(value)) or (name == b":scheme" and value not in (b"http", b"https")):
            raise _invalid_header(name)
        if name == b":method" and value in (b"HEAD", b"CONNECT") and value != message.method:
            raise ScriptAborted("it changes the method to HEAD or CONNECT, which meshd does not allow")
    setattr(message, _REQUEST_FIELDS[name], value or b"")


def put_header(run: Run, message: Message, name: bytes, value: bytes, *, replace: bool) -> None:
    """Add or replace a header.

    Raises:
        ScriptAborted: the header is invalid, or the script has written too much.
    """
    run.write(len(name) + len(value))
    if isinstance(message, Headers):
        try:
            refuse_trailers(name + b":")
        except ProtocolError:
            raise _invalid_header(name) from None
        lines = message
    elif name in _SPECIAL and (name, value) != (b"te", b"trailers"):
        _set_field(message, name, value)
        return
    else:
        lines = message.headers
    if not _NAME(name) or _CONTROL(value):
        raise _invalid_header(name)
    if replace:
        lines.remove(name)
    lines.add(name, value)


def table_headers(table: object) -> Iterator[tuple[bytes, bytes]]:
    """The headers in an argument of ``respond`` or ``httpCall``. A value may be a list."""
    for name, values in as_table(table).items():
        for value in as_table(values).values() if is_table(values) else (values,):
            yield as_text(name).lower(), as_text(value)


class HeaderObject:
    """The methods of a header object. ``select`` finds its headers."""

    def __init__(self, select: Callable[[Run], Message | None]) -> None:
        self._select = select

    def methods(self) -> dict[str, Callable[..., object]]:
        """The methods by their names in Lua."""
        return {
            "__pairs": lambda run, *_: [part for header in all_headers(self._read(run)) for part in header],
            "add": self._add,
            "get": self._get,
            "getAtIndex": self._get_at,
            "getNumValues": lambda run, name=None, *_: len(_values(self._read(run), as_text(name).lower())),
            "remove": self._remove,
            "replace": self._replace,
            "setHttp1ReasonPhrase": self._set_reason,
        }

    def _read(self, run: Run) -> Message:
        message = self._select(run)
        if message is None:
            raise ScriptError("object used outside of proper scope")
        return message

    def _change(self, run: Run, name: object = None) -> Message:
        message = self._read(run)
        if message is run.head:
            if run.streams:
                raise ScriptError("header map can no longer be modified")
            remember_url(run.exchange)
            if not run.side and run.script.reroute:
                run.exchange.reroute = True
            if type(name) is bytes and name.lower() == b"content-length":
                run.edited_length = True
        return message

    def _get(self, run: Run, name: object = None, *_: object) -> bytes | None:
        values = _values(self._read(run), as_text(name).lower())
        return b",".join(values) if values else None

    def _get_at(self, run: Run, name: object = None, index: object = None, *_: object) -> bytes | None:
        values, position = _values(self._read(run), as_text(name).lower()), int(as_number(index))
        return values[position] if 0 <= position < len(values) else None

    def _add(self, run: Run, name: object = None, value: object = None, *_: object) -> None:
        put_header(run, self._change(run, name), as_text(name).lower(), as_text(value), replace=False)

    def _replace(self, run: Run, name: object = None, value: object = None, *_: object) -> None:
        put_header(run, self._change(run, name), as_text(name).lower(), as_text(value), replace=True)

    def _remove(self, run: Run, name: object = None, *_: object) -> None:
        message, lower = self._change(run, name), as_text(name).lower()
        if lower in _SPECIAL and not isinstance(message, Headers):
            _set_field(message, lower, None)
        if _NAME(lower):
            _lines(message).remove(lower)

    def _set_reason(self, run: Run, phrase: object = None, *_: object) -> None:
        message, text = self._change(run), as_text(phrase)
        run.write(len(text))
        if _CONTROL(text):
            raise ScriptAborted("it sets an invalid reason phrase")
        if isinstance(message, ResponseHead):
            message.reason = text
