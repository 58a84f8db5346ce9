"""The decision of an authorization service, and how it changes the request and the response. Pure.

The changes are those of Envoy's ``HeaderValueOption``. Headers that control the message format remain unchanged. An
invalid change makes the whole response of the authorizer invalid: ``ValueError``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any, Final

import attrs

from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.headers.edits import FRAMING
from meshd.request.exchange import Reply

_TARGET: Final = re.compile(rb"/[!-\"$-~]*")
_HOST: Final = re.compile(rb"[A-Za-z0-9\-._~%!$&'()*+,;=:\[\]]+")
_NAME: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_IMMUTABLE_HEADERS: Final = frozenset(name.encode() for name in FRAMING)


class HeaderAppendMode(Enum):
    """The treatment of a header that may already exist."""

    ADD = "add another line"
    ADD_IF_ABSENT = "add if it does not exist"
    SET = "replace"
    SET_IF_PRESENT = "replace if it exists"
    JOIN = "append to the existing value with a comma"


@attrs.frozen
class AuthorizerHeaderEdit:
    """The change of one header; its name is in lower case."""

    name: bytes
    value: bytes
    mode: HeaderAppendMode = HeaderAppendMode.SET


@attrs.frozen
class Verdict:
    """The decision: a denial (``reply``), an error (``failure``), or else the changes of an allowed request."""

    reply: Reply | None = None
    failure: str = ""
    request: tuple[AuthorizerHeaderEdit, ...] = ()
    removed: tuple[bytes, ...] = ()
    """Headers to remove before the application gets the request."""
    parameters: tuple[tuple[bytes, bytes], ...] = ()
    """Query parameters to set."""
    dropped: tuple[bytes, ...] = ()
    """Query parameters to remove."""
    response: tuple[AuthorizerHeaderEdit, ...] = ()
    metadata: Mapping[str, Any] = {}
    """Data for the access log."""

    @property
    def changes_request(self) -> bool:
        """Whether the verdict changes the request."""
        return bool(self.request or self.removed or self.parameters or self.dropped)


def edit_request(head: RequestHead, verdict: Verdict) -> None:
    """Apply the authorizer's changes to an allowed request.

    Raises:
        ValueError: a change is not valid in a request.
    """
    for edit in verdict.request:
        if edit.name == b":path":
            head.target = _require_match(_TARGET, edit.value)
        elif edit.name in (b"host", b":authority"):
            head.authority = _require_match(_HOST, edit.value)
        elif edit.name == b":method":
            head.method = _require_match(_NAME, edit.value)
        elif not edit.name.startswith(b":"):
            _edit(head.headers, edit)
    for name in verdict.removed:
        head.headers.remove(name)
    if verdict.parameters or verdict.dropped:
        head.target = _require_match(_TARGET, _with_parameters(head.target, verdict))


def edit_headers(headers: Headers, edits: Iterable[AuthorizerHeaderEdit]) -> None:
    """Apply the changes to a list of headers one after the other.

    Raises:
        ValueError: as ``edit_request``.
    """
    for edit in edits:
        _edit(headers, edit)


def _edit(headers: Headers, edit: AuthorizerHeaderEdit) -> None:
    name, value = _require_match(_NAME, edit.name), edit.value
    if name in _IMMUTABLE_HEADERS:
        return
    if edit.mode is HeaderAppendMode.SET or (edit.mode is HeaderAppendMode.SET_IF_PRESENT and name in headers):
        headers.set(name, value)
    elif edit.mode is HeaderAppendMode.ADD or (edit.mode is HeaderAppendMode.ADD_IF_ABSENT and name not in headers):
        headers.add(name, value)
    elif edit.mode is HeaderAppendMode.JOIN and name in headers:
        headers.set(name, b",".join((*headers.get_all(name), value)))


def _require_match(pattern: re.Pattern[bytes], value: bytes) -> bytes:
    if not pattern.fullmatch(value):
        raise ValueError(f"{value[:64]!r} is not valid in a request")
    return value


def _with_parameters(target: bytes, verdict: Verdict) -> bytes:
    """A target with changed parameters; the other parameters keep their order."""
    path, _, query = target.partition(b"?")
    changed = {*verdict.dropped, *(name for name, _ in verdict.parameters)}
    kept = [pair for pair in query.split(b"&") if pair and pair.partition(b"=")[0] not in changed]
    added = [b"%b=%b" % pair for pair in dict(verdict.parameters).items() if pair[0] not in verdict.dropped]
    query = b"&".join((*kept, *added))
    return b"%b?%b" % (path, query) if query else path
