"""Reads, writes and removes the marks of ``meshd intercept`` in the head of a request. Pure.

All marks are in one member of ``baggage``, with dots between them, in the header's only line. OpenTelemetry keeps one
member for each key, its older releases read only the first line, and it drops the last members of a long list.

Source: W3C Baggage, section 3.3; the propagators of OpenTelemetry for Go and Python.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from meshd.net.http.headers import Headers, NameGroups, RequestHead
from meshd.protocol.snapshot.names import MARK_NAME

MAX_MARKS: Final = 8
"""The marks of one request that count. A browser has one for each link that it has opened."""
NAME: Final = MARK_NAME.encode()
BAGGAGE: Final = b"baggage"
COOKIE: Final = b"cookie"
_MARK: Final = re.compile(rb"[\w-]{1,64}")
_NAMED_AFTER_MARK: Final = NameGroups(rb".*%b.*" % NAME)


class ReceivedMarks(NamedTuple):
    """The state of a request that has arrived with a mark, which may be that of no running intercept."""

    is_running: bool
    of_cookie: list[bytes]
    """The marks of running intercepts that a browser has sent."""


def may_have_mark(text: bytes) -> bool:
    """Whether a text has the name of a mark. ``in`` would first try it as a number, and format an error each time."""
    return text.find(NAME) >= 0


def join_marks(marks: Iterable[bytes]) -> bytes:
    """The member of ``baggage``, or the cookie, with these marks."""
    return b"%b=%b" % (NAME, b".".join(_first_marks(marks)))


def _first_marks(marks: Iterable[bytes]) -> list[bytes]:
    return list(dict.fromkeys(filter(_MARK.fullmatch, marks)))[:MAX_MARKS]


def _split(pairs: Iterable[bytes]) -> tuple[list[bytes], list[bytes]]:
    """The marks in a list of ``name=value``, and the pairs with other names."""
    marks: list[bytes] = []
    others = []
    for pair in pairs:
        name, _, value = pair.partition(b"=")
        if name.strip() == NAME:
            # A member of `baggage` may have properties.
            marks += value.partition(b";")[0].strip().split(b".")
        elif name.strip():
            others.append(pair.strip())
    return _first_marks(marks), others


def _replace(headers: Headers, name: bytes, value: bytes) -> None:
    headers.remove(name)
    if value:
        headers.add(name, value)


def marks_in(headers: Headers) -> list[bytes]:
    """The marks in ``baggage``. A client may send them in several members and lines."""
    baggage = headers.get(BAGGAGE)
    if baggage is None or not may_have_mark(baggage):
        return []
    return _split(baggage.split(b","))[0]


def set_marks(headers: Headers, marks: list[bytes]) -> None:
    """Replace the marks in ``baggage``, and keep its other members."""
    _, members = _split((headers.get(BAGGAGE) or b"").split(b","))
    if marks:
        members.insert(0, join_marks(marks))
    _replace(headers, BAGGAGE, b",".join(members))


def take_cookie(headers: Headers) -> list[bytes]:
    """Remove the cookie with the marks of a browser, and return these."""
    cookies = headers.get(COOKIE)
    if cookies is None or not may_have_mark(cookies):
        return []
    marks, others = _split(b";".join(headers.get_all(COOKIE)).split(b";"))
    _replace(headers, COOKIE, b"; ".join(others))
    return marks


def take_link(target: bytes) -> tuple[bytes | None, bytes]:
    """The mark in the query of a link, or None, and the target without it."""
    path, _, query = target.partition(b"?")
    mark = None
    others = []
    for parameter in query.split(b"&"):
        if not parameter.startswith(NAME + b"="):
            others.append(parameter)
        elif mark is None:
            mark = parameter.partition(b"=")[2]
    if mark is None:
        return None, target
    return mark, b"%b?%b" % (path, b"&".join(others)) if others else path


def without_marks(head: RequestHead) -> RequestHead:
    """The head for a host outside the mesh. It is the same object if it has no mark."""
    headers = head.headers
    in_headers = headers.has_any(_NAMED_AFTER_MARK) or may_have_mark(b"".join(headers.lines))
    if not in_headers and not may_have_mark(head.target):
        return head
    head = head.copy()
    headers = head.headers
    head.target = take_link(head.target)[1]
    take_cookie(headers)
    set_marks(headers, [])
    # Routes copy headers and URLs, and other propagators have a header for each member, such as `uberctx-NAME`.
    for name, value in headers.items():
        if NAME in name or NAME in value:
            headers.remove(name)
    return head
