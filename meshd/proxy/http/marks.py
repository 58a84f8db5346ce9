"""What each proxy does with a request that has a mark, before its filters and after them. Pure.

A mark lasts longer than its intercept, so this does not depend on the snapshot. ``intercepts.py`` has what does.

A gateway turns a link into a cookie, and the cookie into ``baggage``. The response says who has served it, and no cache
may store it: even that of a real service may contain what a developer's process has sent to it.
"""

from __future__ import annotations

from typing import Final

from meshd.net.http.headers import Headers, NameGroups
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import CLEAR_VALUE
from meshd.proxy.http.request import ProxyExchange
from meshd.request.exchange import Reply, Response
from meshd.request.marks import (
    BAGGAGE,
    NAME,
    ReceivedMarks,
    join_marks,
    marks_in,
    may_have_mark,
    set_marks,
    take_cookie,
    take_link,
)

INTERCEPTED_BY: Final = b"x-meshd-intercept"
"""Only in the response of a developer's process, with the name of the operator."""
SERVED_BY: Final = b"x-meshd-served-by"
REAL_SERVICE: Final = b"real service"

_CACHE_HEADERS: Final = NameGroups(rb".*cache-control|(?:surrogate|edge)-control|(?:x-accel-)?expires")
"""Many caches prefer a header of their own to ``cache-control`` (RFC 9213)."""
_NO_STORE: Final = (
    b"cache-control: private, no-store\r\n"
    b"cdn-cache-control: no-store\r\n"
    b"surrogate-control: no-store\r\n"
    b"x-accel-expires: 0\r\n"
)
"""A cache may be configured to ignore any one of these."""
_COOKIE_ATTRIBUTES: Final = b"Path=/; HttpOnly; SameSite=Lax"
_NO_REFERRER: Final = (b"referrer-policy", b"no-referrer")
_NOT_RUNNING: Final = Reply(
    410,
    b"No intercept with this mark is running. Start `meshd intercept`, and open the link that it prints.\n",
    (_NO_REFERRER,),
    detail="intercept_ended",
    reason="the link has the mark of no running intercept",
)


def read_marks(exchange: ProxyExchange) -> Reply | None:
    """Move all marks of a request into one member of ``baggage``. Returns the reply to a link."""
    request = exchange.request
    headers = request.headers
    in_cookie: list[bytes] = []
    if exchange.connection.direction is Direction.GATEWAY:
        in_cookie = take_cookie(headers)
        if may_have_mark(request.target) and request.method in (b"GET", b"HEAD"):
            mark, target = take_link(request.target)
            if mark is not None:
                return _open_link(exchange, mark, target, in_cookie)
    if not in_cookie and not headers.has(BAGGAGE):
        return None
    in_baggage = marks_in(headers)
    if in_cookie or in_baggage:
        of_cookie = _running(exchange, in_cookie)
        set_marks(headers, [*of_cookie, *in_baggage])
        exchange.set_state(ReceivedMarks(bool(of_cookie or _running(exchange, in_baggage)), of_cookie))
    return None


def _running(exchange: ProxyExchange, marks: list[bytes]) -> list[bytes]:
    intercepts = exchange.config.intercepts
    return [] if intercepts is None else list(filter(intercepts.is_running, marks))


def _open_link(exchange: ProxyExchange, mark: bytes, target: bytes, in_cookie: list[bytes]) -> Reply:
    is_running = bool(_running(exchange, [mark]))
    exchange.set_state(ReceivedMarks(is_running, []))
    if mark == CLEAR_VALUE.encode():
        cookie = b"%b=; Max-Age=0; %b" % (NAME, _COOKIE_ATTRIBUTES)
    elif is_running:
        exchange.mark()
        secure = b"; Secure" if exchange.request.scheme == b"https" else b""
        cookie = b"%b; %b%b" % (join_marks((mark, *in_cookie)), _COOKIE_ATTRIBUTES, secure)
    else:
        return _NOT_RUNNING
    # A browser would read two slashes as the beginning of another host.
    location = b"/" + target.lstrip(b"/\\")
    headers = ((b"location", location), (b"set-cookie", cookie), _NO_REFERRER)
    return Reply(302, headers=headers, detail="intercept_link", reason="the link of an intercept sets a cookie")


def label_response(exchange: ProxyExchange, response: Response) -> None:
    """The last change of a response, so that no route or filter can undo it. Others than a developer's stay as they are."""
    headers = response.head.headers
    received = exchange.get_state(ReceivedMarks)
    # The unmarked calls of a developer's process get the same responses as those of its service.
    is_marked = exchange.config.is_for_developers and not exchange.connection.is_intercept
    if received is None and not is_marked and not headers.has(INTERCEPTED_BY):
        return
    headers.set(SERVED_BY, _server(headers, received, is_local=response.local))
    headers.cut(_CACHE_HEADERS)
    headers.append(_NO_STORE)


def _server(headers: Headers, received: ReceivedMarks | None, *, is_local: bool) -> bytes:
    if operator := headers.get(INTERCEPTED_BY):
        return b"intercept of " + operator
    if named_before := headers.get(SERVED_BY):
        return named_before
    if is_local:
        return b"proxy"
    if received is not None and not received.is_running:
        return REAL_SERVICE + b", because no intercept with this mark is running"
    return REAL_SERVICE
