"""Changes the responses of one location, and gets error pages from the default backend. Pure.

The order is that of nginx: hidden headers and replacements, HSTS, ``more_set_headers``, CORS, and then ``add_header``.
"""

from __future__ import annotations

from collections.abc import Iterable
from email.utils import formatdate
from typing import Final

from meshd.errors import ResponseFlag
from meshd.net.http.headers import Headers, NameGroups, RequestHead
from meshd.policy.nginx.request import NginxRequest
from meshd.policy.nginx.variables import Names, Template, compile_header
from meshd.protocol.snapshot.nginx import HeaderChange, NginxLocation
from meshd.protocol.snapshot.pcre import find_groups
from meshd.protocol.snapshot.regex import full_match
from meshd.request.exchange import Reply, Response, Subrequest

ERROR_PAGE_TIMEOUT: Final = 60.0
"""Seconds (nginx's ``proxy_read_timeout``)."""

_HIDDEN: Final = NameGroups(
    rb"x-(?:pad|accel-(?:expires|redirect|limit-rate|buffering|charset)|envoy-upstream-service-time)"
)
_BAD_GATEWAY: Final = frozenset((ResponseFlag.UPSTREAM_CONNECTION_FAILURE, ResponseFlag.UPSTREAM_TERMINATION))
_FOR_ERROR_PAGE: Final = {
    b"x-format": "$http_accept",
    b"x-original-uri": "$request_uri",
    b"x-namespace": "$namespace",
    b"x-ingress-name": "$ingress_name",
    b"x-service-name": "$service_name",
    b"x-service-port": "$service_port",
    b"x-request-id": "$req_id",
    b"x-forwarded-for": "$remote_addr",
}

_Changes = tuple[tuple[HeaderChange, Template], ...]


class ResponseHeaders:
    """The changes of one location.

    Raises (when created):
        ConfigError: a pattern or a template is invalid.
    """

    def __init__(self, location: NginxLocation, names: Names) -> None:
        def compile_changes(changes: Iterable[HeaderChange]) -> _Changes:
            return tuple((each, compile_header(each.value, names)) for each in changes)

        self._location = location
        self._origins = full_match(location.cors_origins) if location.cors_origins not in ("", "*") else None
        self._hidden = tuple(name.encode() for name in location.hidden_headers)
        self._changes = compile_changes(location.response_headers)
        self._branch_changes = tuple(compile_changes(each.response_headers) for each in location.script)
        self._replacements = tuple(
            (each.header.encode(), find_groups(each.pattern), compile_header(each.value, names))
            for each in location.replacements
        )

    def allows(self, origin: bytes) -> bool:
        """Whether CORS is enabled for this origin."""
        return self._location.cors_origins == "*" or (self._origins is not None and bool(self._origins(origin)))

    def edit_upstream(self, request: NginxRequest, response: Response) -> None:
        """The changes for a response of the application, or for the failure to get one."""
        head, headers = response.head, response.head.headers
        if response.local and head.status == 503 and not _BAD_GATEWAY.isdisjoint(request.exchange.flags):
            head.status = 502
        if self._changes or self._branch_changes or self._location.error_redirects:
            request.variables["upstream_status"] = b"%d" % head.status
            request.upstream_headers = headers.copy()
        headers.cut(_HIDDEN)
        for name in self._hidden:
            headers.remove(name)
        for name, find, template in self._replacements:
            values = headers.get_all(name)
            headers.remove(name)
            for value in values:
                groups = find(value)
                request.groups = groups or ()
                headers.add(name, value if groups is None else template(request))
        if self._location.cookie is not None:
            _set_attributes(headers, *self._location.cookie, secure=request.exchange.request.scheme == b"https")

    def edit_reply(self, request: NginxRequest, reply: Reply, origin: bytes, branch: int) -> Reply:
        """The same as ``edit``, for a response of the gateway."""
        headers = Headers.of(reply.headers)
        self.edit(request, reply.status, headers, origin, branch)
        reply.headers = tuple(headers.items())
        return reply

    def edit(self, request: NginxRequest, status: int, headers: Headers, origin: bytes, branch: int) -> None:
        """The changes for every response. ``branch`` is that of the script's ``Outcome``."""
        location = self._location
        edits = self._branch_changes[branch] if branch >= 0 else ()
        if location.hsts and request.exchange.connection.tls:
            headers.set(b"strict-transport-security", location.hsts.encode())
        _apply((*self._changes, *edits), "set", request, status, headers)
        if self._origins is not None:
            headers.add(b"vary", b"origin")
        if self.allows(origin):
            headers.set(b"access-control-allow-origin", b"*" if self._origins is None else origin)
            for name, value in location.cors_headers:
                headers.set(name.encode(), value.encode())
        if location.auth is not None and (status < 400 or location.auth.always_set_cookie):
            for cookie in request.auth_cookies:
                headers.add(b"set-cookie", cookie)
        # A block inherits add_header only if it has none of its own.
        additions = edits if any(each.action == "add" for each, _ in edits) else self._changes
        _apply(additions, "add", request, status, headers)


def _apply(changes: _Changes, action: str, request: NginxRequest, status: int, headers: Headers) -> None:
    for change, template in changes:
        if change.action != action or (change.statuses and status not in change.statuses):
            continue
        name, value = change.name.encode(), template(request)
        if change.date_offset is not None:
            value = formatdate(request.wall_clock() + change.date_offset, usegmt=True).encode()
        if name.endswith(b"*"):
            for each in {each for each in headers.names if each.startswith(name[:-1])}:
                headers.remove(each)
            continue
        if action == "set":
            headers.remove(name)
        if value:
            headers.add(name, value)


def _set_attributes(headers: Headers, name: str, attributes: str, *, secure: bool) -> None:
    """Replace the attributes of the cookie that the route has set for a new session."""
    cookies, start = headers.get_all(b"set-cookie"), name.encode() + b"="
    if not cookies or not cookies[-1].startswith(start):
        return
    ending = b"; Secure" if secure and "; Secure" not in attributes else b""
    headers.remove(b"set-cookie")
    for cookie in (*cookies[:-1], cookies[-1].partition(b";")[0] + attributes.encode() + ending):
        headers.add(b"set-cookie", cookie)


class ErrorPages:
    """The default backend of a location with ``custom-http-errors``."""

    def __init__(self, cluster: str, resource: str, names: Names) -> None:
        self._cluster = cluster
        self._resource = resource
        self._headers = tuple((name, compile_header(value, names)) for name, value in _FOR_ERROR_PAGE.items())

    async def fetch(self, request: NginxRequest, status: int) -> Reply | None:
        """The response that replaces one with this status. None if the backend fails, so that the status remains."""
        if not self._cluster:
            reason = (
                f"{self._resource} replaces the status {status} (custom-http-errors): set ingressNginx.defaultBackend"
            )
            return Reply(404, b"Not Found", detail="error_page", reason=reason)
        headers = request.exchange.request.headers.copy()
        headers.set(b"x-code", b"%d" % status)
        for name, template in self._headers:
            headers.set(name, template(request))
        head = RequestHead(b"GET", b"/", request.host, headers, length=0)
        result = await request.exchange.send_subrequest(Subrequest(self._cluster, head, timeout=ERROR_PAGE_TIMEOUT))
        if result.head is None:
            return None
        result.head.headers.cut(_HIDDEN)
        result.head.headers.remove(b"server")
        reason = f"{self._resource} replaces the status {status} by a page of its default backend (custom-http-errors)"
        return Reply(
            result.head.status, result.body, tuple(result.head.headers.items()), detail="error_page", reason=reason
        )
