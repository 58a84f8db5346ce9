"""A request as nginx sees it: the client's own headers, and its variables. Pure.

A gateway removes the forwarding headers of clients before the policies run, and records them (``RemovedHeaders``).
They return to the request only for the application and for the service of ``auth-url``.

Source: ``lua/lua_ingress.lua`` of ingress-nginx.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

from meshd.features.nginx.filters.client import ClientSearch, has_policies
from meshd.net.http.headers import Headers, NameGroups
from meshd.net.http.validation import list_members
from meshd.policy.authz.attributes import remote_ip
from meshd.policy.context import FilterContext
from meshd.policy.headers.edits import FRAMING
from meshd.protocol.snapshot.matching import decoded_path
from meshd.protocol.snapshot.nginx import Forwarding, NginxLocation
from meshd.request.exchange import REPLACED_HEADERS, Exchange, RemovedHeaders, RouteRewrite

VISIBLE: Final = bytes(range(0x21, 0x7F))
"""The characters of a URL."""

_IN_PATH: Final = b"!$&'()*+,/:;=@[]"
_OF_GATEWAY: Final = NameGroups(b"|".join((*REPLACED_HEADERS, rb"x-(?:envoy-.*|meshd-.*|forwarded-client-cert)")))
"""The request has the gateway's values of these headers, and not those of the client."""
_NOT_RESTORED: Final = NameGroups(
    "|".join((*FRAMING, r"host|proxy|x-(?:envoy-.*|meshd-.*|forwarded-client-cert)|.*[^a-z0-9-].*")).encode()
)
# nginx drops names with _, because many applications read x_user as x-user.
_INVALID: Final = {False: NameGroups(rb".*[^a-z0-9-].*"), True: NameGroups(rb".*[^a-z0-9_-].*")}
CERTIFICATE_HEADERS: Final = NameGroups(rb"ssl.client..*")
_HOST: Final = re.compile(rb"[A-Za-z0-9._~:\[\]-]+")


class NginxRequest:
    """The state of one request. It stays the same when a rewrite leads to another location."""

    def __init__(self, exchange: Exchange, location: NginxLocation, context: FilterContext) -> None:
        head, connection, removed = exchange.request, exchange.connection, exchange.get_state(RemovedHeaders)
        self.exchange = exchange
        self.headers = head.headers
        """The application gets a changed copy of them."""
        self._removed = Headers() if removed is None else removed.headers
        self._replaced: dict[bytes, bytes] = {}
        self.longest_line = max(map(len, (*head.headers.lines, *self._removed.lines)), default=0)
        self._select_headers(location)
        self.routed_target: bytes | None = head.target
        """The target that has selected the route; None if nginx has selected another one."""
        routed_uri = decoded_path(head.path)
        if removed is not None and removed.target != head.target and _may_restore(removed.target, exchange):
            # Signatures, such as those of S3, cover the path as the client wrote it.
            head.target = removed.target
        self.request_uri = head.target
        self.uri, self.args = decoded_path(head.path), head.query
        self.needs_route = self.uri != routed_uri
        """The gateway has read ``/a//..`` as ``/a/``, but nginx joins the slashes first."""
        self.is_encoded = b"%" in head.path or b"+" in head.path
        """Only then does nginx encode the groups in a query, a redirect or a variable."""
        self.is_internal = False
        """Whether a rewrite or an error page has led here."""
        self.http_host = head.authority
        self.peer = connection.peer.host
        self.client = exchange.get_state(ClientSearch) or ClientSearch(exchange)
        self.groups: tuple[bytes, ...] = ()
        """The groups of the last regular expression."""
        self.variables: dict[str, bytes] = {}
        self.lookups: Mapping[str, Callable[[NginxRequest], bytes]] = {}
        self.wall_clock = context.wall_clock
        self.request_id = context.random_bytes(16).hex().encode()
        """Snippets use it as a nonce, so no client can choose or predict it."""
        self.default_id = self.request_id if location.creates_request_id else b""
        self.needs_server_script = True
        self.last_location: NginxLocation | None = None
        """The last location with a backend whose script has run."""
        self.error_status: int | None = None
        """After ``error_page``: the status for the client, or 0 for that of the page."""
        self.changes = 0
        """How often the request has got another location."""
        self.passed_limits: set[str] = set()
        """Each kind of limit counts a request once."""
        self.upstream_statuses: tuple[bytes, ...] = ()
        self.upstream_headers = Headers()
        """The last response, of the service of ``auth-url`` or of the application."""
        self.auth_cookies: list[bytes] = []
        self.response_headers = Headers()
        """The client gets these with any response."""
        self._forwarded: tuple[bytes | None, int | None] | None = None
        self.forwarded_variables = self._read_forwarded_headers(location.forwarding)
        """The values that the controller's Lua code sets after the script of a location."""
        exchange.request_id = self.header(b"x-request-id") or self.default_id or exchange.request_id

    def _select_headers(self, location: NginxLocation) -> None:
        head = self.exchange.request
        for headers in (self.headers, self._removed):
            if not location.keeps_invalid_names:
                headers.cut(_INVALID[location.keeps_underscores])
            if location.client_certificate or (location.server and location.server.client_certificate):
                headers.cut(CERTIFICATE_HEADERS)
        if has_policies(self.exchange):
            # No policy has seen the headers that Connection names, so they count as not sent.
            for name in list_members(b",".join(self._removed.get_all(b"connection"))):
                if name.decode("latin-1") not in FRAMING:
                    self._removed.remove(name)
        # Some applications would read it as the setting HTTP_PROXY.
        for value in self.headers.get_all(b"proxy"):
            self._removed.add(b"proxy", value)
        self.headers.remove(b"proxy")
        if head.version == "HTTP/2" and head.has_length:
            self._removed.set(b"content-length", b"%d" % (head.length or 0))
        if head.version == "HTTP/2" and head.expect_continue:
            self._removed.set(b"expect", b"100-continue")

    def connection_variables(self) -> dict[str, bytes]:
        """The values that the script of a location sees."""
        scheme = self.exchange.request.scheme
        return _passed(scheme, self.http_host or b"_", b"443" if scheme == b"https" else b"80")

    def _read_forwarded_headers(self, forwarding: Forwarding) -> dict[str, bytes]:
        connection, (scheme, host, port, _) = self.exchange.connection, self.connection_variables().values()
        if forwarding.trusts_headers:
            scheme, port = self.header(b"x-forwarded-proto") or scheme, self.header(b"x-forwarded-port") or port
            named = self.header(b"x-forwarded-host").partition(b",")[0].strip()
            host = named if _HOST.fullmatch(named) else host
        if connection.direct is not None and connection.local.port == 443:
            # The load balancer that sent the PROXY protocol header has ended TLS.
            scheme, port = b"https", b"443"
        return _passed(scheme, host, port)

    def find_client(self, forwarding: Forwarding, names: tuple[str, ...]) -> None:
        """Search these headers, unless the address of the client is already known."""
        self.client.run(self.exchange, forwarding, names, self.header_lines)

    @property
    def address(self) -> str:
        """The address of the client."""
        return remote_ip(self.exchange)

    @property
    def target(self) -> bytes:
        """The path and the query for the application."""
        if not self.is_internal:
            return self.request_uri
        query = f"?{quote_from_bytes(self.args, VISIBLE)}" if self.args else ""
        return (quote_from_bytes(self.uri, _IN_PATH) + query).encode()

    def variable(self, name: str) -> bytes:
        """The value of a variable of the snippets. As in nginx, a lookup runs at its first use."""
        if name not in self.variables and name in self.lookups:
            self.variables[name] = b""
            self.variables[name] = self.lookups[name](self)
        return self.variables.get(name, b"")

    def header_names(self) -> list[bytes]:
        """The names of the client's headers."""
        return list(dict.fromkeys((*self.headers.names, *self._removed.names)))

    def header_lines(self, name: bytes) -> list[bytes]:
        """The values of a header of the client."""
        if name in self._replaced:
            return [self._replaced[name]] if self._replaced[name] else []
        if name == b"te":
            return self._removed.get_all(name) or self.headers.get_all(name)
        return ([] if _OF_GATEWAY.group(name) else self.headers.get_all(name)) or self._removed.get_all(name)

    def header(self, name: bytes) -> bytes:
        """The same as ``header_lines`` in one line; b"" if the header is missing."""
        return (b"; " if name == b"cookie" else b", ").join(self.header_lines(name))

    def replace_header(self, name: bytes, value: bytes) -> None:
        """Change a header as if the client had sent this value. An empty value removes it."""
        self._replaced[name] = value
        self._removed.remove(name)
        headers = self._removed if name in REPLACED_HEADERS else self.headers
        headers.remove(name)
        if value:
            headers.add(name, value.strip(b" \t"))

    def outgoing_headers(self, added: list[tuple[bytes, bytes]]) -> Headers:
        """The headers for a service. Each of ``added`` replaces those of the client, also if its value is empty."""
        headers = self.headers.copy()
        for name in (*REPLACED_HEADERS, b"x-envoy-external-address"):
            headers.remove(name)
        # The values that a policy has set have priority.
        missing = [
            each for each in self._removed.items() if each[0] not in headers and not _NOT_RESTORED.group(each[0])
        ]
        for name, value in missing:
            headers.add(name, value)
        for name, _ in added:
            headers.remove(name)
        for name, value in added:
            if value:
                headers.add(name, value.strip(b" \t"))
        return headers

    def update_target(self) -> None:
        """Give the request of the exchange the current path and query."""
        exchange, target = self.exchange, self.target
        if target != exchange.request.target:
            exchange.original_path = exchange.original_path or exchange.request.target
            exchange.request.target = target

    def mark_forwarded(self) -> None:
        """Keep the body for ``take_back``, if it is in memory, and the URL for later filters that select a route."""
        exchange, head = self.exchange, self.exchange.request
        if head.target != self.routed_target or head.authority != self.http_host:
            exchange.set_state(RouteRewrite(self.http_host, self.routed_target, head.authority, head.target))
        self._forwarded = (exchange.body if exchange.has_whole_body() else None, exchange.request.length)

    def take_back(self) -> bool:
        """Discard the response of the application, so that another location can get the request. False during an upload."""
        exchange, head = self.exchange, self.exchange.request
        head.authority, head.headers = self.http_host, self.headers
        if self._forwarded is None:
            return True
        if not exchange.discard_response():
            return False
        (body, length), self._forwarded = self._forwarded, None
        head.upgrade, head.expect_continue = b"", False
        if body is None:
            head.method = b"GET"
        else:
            exchange.body, head.length = body, length
        return True

    def record_response(self, status: int, headers: Headers, attempts: int = 1) -> None:
        """Set the variables ``$upstream_*``."""
        self.upstream_statuses += (b"502, " * (attempts - 1) + b"%d" % status,)
        self.upstream_headers = headers.copy()

    @contextmanager
    def as_subrequest(self, path: bytes) -> Iterator[None]:
        """A request of nginx itself has its own path, query, groups and response. It shares all other variables."""
        before = self.uri, self.args, self.groups, self.is_encoded, self.is_internal
        response = self.upstream_statuses, self.upstream_headers
        self.uri, self.args, self.groups, self.is_encoded = path, b"", (), False
        self.upstream_statuses, self.upstream_headers = (), Headers()
        try:
            yield
        finally:
            self.uri, self.args, self.groups, self.is_encoded, self.is_internal = before
            self.upstream_statuses, self.upstream_headers = response


def _passed(scheme: bytes, host: bytes, port: bytes) -> dict[str, bytes]:
    return {"pass_access_scheme": scheme, "best_http_host": host, "pass_port": port, "pass_server_port": port}


def leaves_root(target: bytes) -> bool:
    """Whether a ``..`` of the path has no segment before it. nginx refuses such a request."""
    if b".." not in target and b"%" not in target:
        return False
    depth = 0
    for segment in unquote_to_bytes(target.partition(b"?")[0]).split(b"/"):
        depth += -1 if segment == b".." else segment not in (b"", b".")
        if depth < 0:
            return True
    return False


def _may_restore(received: bytes, exchange: Exchange) -> bool:
    """Whether every policy decides equally for the client's target."""
    head = exchange.request
    same_text = unquote_to_bytes(received) == unquote_to_bytes(head.target)
    if leaves_root(received) or (same_text and received.count(b"/") == head.target.count(b"/")):
        return True
    # An application may read /admin/../a as a path below /admin, but a policy has checked /a.
    return not has_policies(exchange)
