"""A request as nginx sees it: the client's own headers, its address behind load balancers, and its variables. Pure.

A gateway removes the forwarding headers of clients before the policies run, and records them (``RemovedHeaders``).
They return to the request only for the application and for the service of ``auth-url``.

Source: nginx's ``ngx_http_realip_module``, and ``lua/lua_ingress.lua`` of ingress-nginx.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import unquote_to_bytes

from meshd.net.address import is_ip_literal
from meshd.net.http.headers import Headers, NameGroups
from meshd.policy.authz.attributes import remote_ip
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.filters import Authorization
from meshd.protocol.snapshot.matching import decoded_path
from meshd.protocol.snapshot.nginx import Forwarding, NginxLocation
from meshd.request.exchange import REPLACED_HEADERS, Exchange, RemovedHeaders

MAX_ADDRESSES: Final = 64
"""The number of entries that are read from the end of ``x-forwarded-for``. If all are trusted, more are refused."""

_RESERVED: Final = NameGroups(rb"x-(?:envoy-.*|meshd-.*|forwarded-client-cert)|.*[^a-z0-9-].*")
_HOST: Final = re.compile(rb"[A-Za-z0-9._~:\[\]-]+")
_WITH_PORT: Final = re.compile(r"\[(.+)\](?::[0-9]+)?|([0-9.]+):[0-9]+")

Blocks = Callable[[str], bool]


class NginxRequest:
    """The state of one request. It stays the same when a rewrite leads to another location."""

    __slots__ = (
        "_removed",
        "auth_cookies",
        "error_status",
        "exchange",
        "groups",
        "has_long_chain",
        "host",
        "http_host",
        "lookups",
        "needs_server_script",
        "peer",
        "port",
        "request_id",
        "request_uri",
        "rewrites",
        "scheme",
        "upstream_headers",
        "variables",
        "wall_clock",
    )

    def __init__(self, exchange: Exchange, location: NginxLocation, trusted: Blocks, context: FilterContext) -> None:
        head, connection, forwarding = exchange.request, exchange.connection, location.forwarding
        removed = exchange.get_state(RemovedHeaders)
        self.exchange = exchange
        self._removed = Headers() if removed is None else removed.headers
        if removed is not None and removed.target != head.target and _may_restore(removed.target, exchange):
            # Signatures, such as those of S3, cover the path as the client wrote it.
            head.target = removed.target
        self.request_uri = head.target
        self.http_host = head.authority
        self.peer = connection.peer.host
        self.groups: tuple[bytes, ...] = ()
        """The groups of the last regular expression."""
        self.variables: dict[str, bytes] = {}
        self.lookups: Mapping[str, Callable[[NginxRequest], bytes]] = {}
        self.wall_clock = context.wall_clock
        self.request_id = context.random_bytes(16).hex().encode()
        """Snippets use it as a nonce, so no client can choose or predict it."""
        self.needs_server_script = True
        self.error_status: int | None = None
        """After ``error_page``: the status for the client, or 0 for that of the page."""
        self.rewrites = 0
        """How often the route was selected again."""
        self.upstream_headers = Headers()
        """The last response, of the service of ``auth-url`` or of the application."""
        self.auth_cookies: list[bytes] = []
        # The application gets these three values.
        self.host = head.authority or b"_"
        self.scheme = head.scheme
        self.port = b"443" if head.scheme == b"https" else b"80"
        if forwarding.trusts_headers:
            self._read_forwarded_headers()
        if connection.direct is not None and connection.local.port == 443:
            # The load balancer that sent the PROXY protocol header has ended TLS.
            self.scheme, self.port = b"https", b"443"
        self.has_long_chain = False
        """Whether the address of the client comes before those that were read."""
        # The setting numTrustedProxies of the mesh has priority.
        if forwarding.trusted and not exchange.remote_host:
            exchange.remote_host = self._client_address(forwarding, trusted)
        client_id = self.header(b"x-request-id")
        if client_id or location.creates_request_id:
            exchange.request_id = client_id or self.request_id

    def _read_forwarded_headers(self) -> None:
        self.scheme = self.header(b"x-forwarded-proto") or self.scheme
        self.port = self.header(b"x-forwarded-port") or self.port
        host = self.header(b"x-forwarded-host").partition(b",")[0].strip()
        if _HOST.fullmatch(host):
            self.host = host

    def _client_address(self, forwarding: Forwarding, trusted: Blocks) -> str:
        """The last address of the chain that is not trusted, or else the first one."""
        direct, address = self.exchange.connection.direct, self.peer
        if direct is not None and not trusted(direct.host):
            return direct.host
        for name in forwarding.address_headers:
            entries = self.header(name.encode()).decode("latin-1").replace(",", " ").split()
            for entry in reversed(entries[-MAX_ADDRESSES if forwarding.recursive else -1 :]):
                found = _WITH_PORT.fullmatch(entry)
                host = found[1] or found[2] if found else entry
                if not trusted(address) or "%" in host or not is_ip_literal(host):
                    break
                address = host
            else:
                self.has_long_chain |= forwarding.recursive and len(entries) > MAX_ADDRESSES and trusted(address)
            if address != self.peer:
                break
        return address

    @property
    def address(self) -> str:
        """The address of the client."""
        return remote_ip(self.exchange)

    def variable(self, name: str) -> bytes:
        """The value of a variable of the snippets. As in nginx, a lookup runs at its first use."""
        if name not in self.variables and name in self.lookups:
            self.variables[name] = b""
            self.variables[name] = self.lookups[name](self)
        return self.variables.get(name, b"")

    def header(self, name: bytes) -> bytes:
        """The value of a header of the client; b"" if it is missing."""
        lines = () if name in REPLACED_HEADERS else self.exchange.request.headers.get_all(name)
        if not lines and not _RESERVED.group(name):
            lines = self._removed.get_all(name)
        return (b"; " if name == b"cookie" else b", ").join(lines)

    def replace_header(self, name: bytes, value: bytes) -> None:
        """Change a header as if the client had sent this value. An empty value removes it."""
        self._removed.remove(name)
        headers = self._removed if name in REPLACED_HEADERS else self.exchange.request.headers
        headers.remove(name)
        if value:
            headers.add(name, value)

    def restore_headers(self, headers: Headers) -> None:
        """Add the removed headers of the client, except those that a policy has set."""
        missing = [each for each in self._removed.items() if each[0] not in headers and not _RESERVED.group(each[0])]
        for name, value in missing:
            headers.add(name, value)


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
    """Whether the client's target selects the same route, and every policy decides equally for it."""
    head = exchange.request
    same_text = unquote_to_bytes(received) == unquote_to_bytes(head.target)
    if leaves_root(received) or (same_text and received.count(b"/") == head.target.count(b"/")):
        return True
    # An application may read /admin/../a as a path below /admin, but a policy has checked /a.
    route_filters = () if exchange.route is None else exchange.route.filters
    if exchange.has_policies() or any(isinstance(each, Authorization) for each in route_filters):
        return False
    return decoded_path(received.partition(b"?")[0]) == decoded_path(head.path)
