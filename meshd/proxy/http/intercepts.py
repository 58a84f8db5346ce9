"""Finds the requests with the mark of a ``meshd intercept``, for the forwarder. Pure.

The service's own sidecar sends them to the developer's machine, as its last step. So routes and policies apply as always,
callers need not know the intercept, and the real application is at hand when that machine does not respond.

All other proxies know the mark too. They lift their timeouts for it, because a request
may wait in a debugger, and they do not judge a service by the results of code under development.
Only proxies that know an intercept load this module.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.grouping import grouped
from meshd.net.http.headers import Headers
from meshd.protocol.messages.intercepts import CLEAR_VALUE, MARK_NAME, mark_digest
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import CALLER_HEADER
from meshd.protocol.snapshot.root import Intercept
from meshd.proxy.http.request import ProxyExchange
from meshd.request.exchange import Exchange, Reply

MAX_MARKS: Final = 8
"""The marks of one request that are checked. A browser has one for each link that it has opened."""

_NAME: Final = MARK_NAME.encode()
_BAGGAGE: Final = b"baggage"
_COOKIE: Final = b"cookie"
_CALLER: Final = CALLER_HEADER.encode()
_FIRST_CALLER: Final = b"x-meshd-intercepted-caller"
"""Carries ``CALLER_HEADER`` to the developer's sidecar, whose own caller is the service's sidecar."""
_MIRRORED: Final = b"x-envoy-internal"
_MEMBER: Final = re.compile(rb"(?:^|,)[ \t]*+%b[ \t]*+=[ \t]*+([\w-]{1,64}+)[ \t]*+(?=[;,]|$)" % _NAME)
"""A member of the list in ``baggage`` (W3C Baggage, section 3.3.1)."""
_COOKIE_ATTRIBUTES: Final = b"Path=/; HttpOnly; SameSite=Lax"
_NO_STORE: Final = ((b"cache-control", b"no-store"), (b"referrer-policy", b"no-referrer"))

_STRANGER: Final = Reply(
    403,
    detail="intercept_refused",
    reason="an intercept accepts only requests with its mark, and only from the sidecars of its service",
)
_ENDED: Final = Reply(
    410,
    b"This intercept has ended. Use the link that `meshd intercept` has printed last.\n",
    _NO_STORE,
    detail="intercept_ended",
    reason="the link has the mark of no running intercept",
)


class Intercepts:
    """The intercepts of one snapshot."""

    def __init__(self, intercepts: Sequence[Intercept]) -> None:
        self._by_digest = grouped((each.digest, each) for each in intercepts)
        self._operators = tuple({each.operator for each in intercepts})
        self._own = next((each for each in intercepts if each.callers), None)
        """Set in the developer's sidecar."""
        self.only_namespace = "" if self._own is None else self._own.namespace
        """The one namespace that the developer's sidecar can call; "" in other proxies."""

    def _of_marks(self, marks: Iterable[bytes]) -> Iterator[Intercept]:
        for mark in marks:
            for operator in self._operators:
                found = self._by_digest.get(mark_digest(operator, mark), ())
                yield from (each for each in found if each.operator == operator)

    def _of_request(self, headers: Headers) -> Iterator[Intercept]:
        marks = [mark for line in headers.get_all(_BAGGAGE) for mark in _MEMBER.findall(line)]
        return self._of_marks(marks[:MAX_MARKS])

    def diversion(self, headers: Headers, cluster: str) -> Intercept | None:
        """The intercept that gets a request in the place of this cluster."""
        if headers.has(_MIRRORED):
            # The developer's process would get the request twice. Envoy and older callers leave the mark in a copy.
            return None
        return next((each for each in self._of_request(headers) if cluster in each.diverted), None)

    def admit(self, exchange: ProxyExchange) -> Reply | None:
        """The first step for a request that is about to be forwarded. Returns the reply if it must not be."""
        direction = exchange.connection.direction
        if direction is Direction.GATEWAY:
            return self._read_browser(exchange)
        if direction is Direction.INBOUND and self._own is not None:
            return self._admit_own(exchange, self._own)
        return None

    def _admit_own(self, exchange: Exchange, own: Intercept) -> Reply | None:
        """Another caller would bypass the service's policies, and each service on a request's way sees the mark."""
        headers, connection = exchange.request.headers, exchange.connection
        account = connection.principal.partition("/")[2] if connection.mtls else ""
        if account not in own.callers or own not in self._of_request(headers):
            return _STRANGER
        self.restore(headers)
        return None

    def _read_browser(self, exchange: ProxyExchange) -> Reply | None:
        """A link sets a cookie, and the cookie becomes a member of ``baggage``."""
        request = exchange.request
        if _NAME not in request.target and not any(_NAME in line for line in request.headers.get_all(_COOKIE)):
            return None
        exchange.keep_head()
        marks = [mark for mark in _take_cookie(request.headers) if any(self._of_marks((mark,)))]
        parameters = request.query.split(b"&")
        link = next((each for each in parameters if each.startswith(_NAME + b"=")), None)
        if link is None or request.method != b"GET":
            if marks:
                members = [*(b"%b=%b" % (_NAME, mark) for mark in marks), *request.headers.get_all(_BAGGAGE)]
                request.headers.set(_BAGGAGE, b",".join(members))
            return None
        mark = link.partition(b"=")[2]
        if mark == CLEAR_VALUE.encode():
            cookie = b"%b=; Max-Age=0; %b" % (_NAME, _COOKIE_ATTRIBUTES)
        elif any(self._of_marks((mark,))):
            exchange.mark()
            kept = list(dict.fromkeys((mark, *marks)))[:MAX_MARKS]
            secure = b"; Secure" if request.scheme == b"https" else b""
            cookie = b"%b=%b; %b%b" % (_NAME, b".".join(kept), _COOKIE_ATTRIBUTES, secure)
        else:
            return _ENDED
        query = b"&".join(each for each in parameters if not each.startswith(_NAME + b"="))
        # A browser would read two slashes as the beginning of another host.
        location = b"/" + request.path.lstrip(b"/\\") + (b"?" + query if query else b"")
        headers = ((b"location", location), (b"set-cookie", cookie), *_NO_STORE)
        return Reply(302, headers=headers, detail="intercept_link", reason="the link of an intercept sets a cookie")

    def classify(self, exchange: ProxyExchange) -> None:
        """Decide whether a request is a developer's. It is called again after the filters, which may add a mark."""
        if not exchange.config.is_for_developers and any(self._of_request(exchange.request.headers)):
            exchange.mark()

    def divert(self, headers: Headers) -> None:
        """Prepare a request for the developer's sidecar."""
        _rename(headers, _CALLER, _FIRST_CALLER)

    def restore(self, headers: Headers) -> None:
        """Undo ``divert``."""
        _rename(headers, _FIRST_CALLER, _CALLER)


def _take_cookie(headers: Headers) -> list[bytes]:
    """Remove our cookie from a request, and return its marks."""
    marks: list[bytes] = []
    others = []
    for pair in (pair.strip() for line in headers.get_all(_COOKIE) for pair in line.split(b";")):
        name, _, value = pair.partition(b"=")
        if name == _NAME:
            marks += value.split(b".")
        elif pair:
            others.append(pair)
    if marks:
        headers.remove(_COOKIE)
    if marks and others:
        headers.add(_COOKIE, b"; ".join(others))
    return marks[:MAX_MARKS]


def _rename(headers: Headers, old: bytes, new: bytes) -> None:
    """No header with the new name stays, because a client may have sent it."""
    value = headers.get(old)
    headers.remove(old)
    headers.remove(new)
    if value is not None:
        headers.add(new, value)
