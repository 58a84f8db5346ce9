"""Sends all requests of a session to the same endpoint. Only proxies with such routes load this module.

If a request names a host of its destination, it goes to this host. Other requests are balanced, and the response
names the selected host. A request is also balanced when its host no longer exists, is not healthy, or fails at the
first attempt. With ``by_visitor``, the proxy remembers the host of clients that name none.

Source: Envoy's ``stateful_session`` filter, not strict, as Istio configures it; the Gateway API's GEP-1619, by which
a session also selects among weighted destinations.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.protocol.snapshot.route import Session
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.http.attempts import UpstreamAttempts
from meshd.proxy.http.forwarder import (
    forward,
)
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.router import RouteEntry, RoutePlan, Target
from meshd.proxy.passthrough import wait_for_dns_resolution
from meshd.proxy.upstream.affinity import cookie_value, read_session_token, write_session_token
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.endpoint import Host
from meshd.proxy.upstream.visitors import VisitorHosts, first_host
from meshd.request.exchange import Exchange, Next, Response
from meshd.request.filter_state import FilterStateClaim
from meshd.request.tries import MovedSession
from meshd.request.visitor import visitor_of


def make_sticky_forwarder(session: Session, wall_clock: Callable[[], float], kept: FilterStateClaim) -> Next:
    """The last step of a route with sessions: the same as ``forward``, except for the selection of the host."""
    visitors = kept.find(("sticky visitors", session.cookie), VisitorHosts) if session.by_visitor else None
    sessions = _Sessions(session, wall_clock, visitors)

    def send(exchange: Exchange) -> Awaitable[Response]:
        assert isinstance(exchange, ProxyExchange)
        entry, config = exchange.entry, exchange.config
        assert entry is not None
        if not sessions.applies_to(exchange.request):
            return forward(exchange)
        session_host = sessions.host_of(exchange.request)
        target = entry.only or _target_with_host(entry, config, session_host or sessions.remembered_host(exchange))
        return forward(exchange, target, partial(_SessionAttempts, sessions=sessions, session_host=session_host))

    return send


class _Sessions:
    """The compiled sessions of one route."""

    __slots__ = ("_attributes", "_cookie", "_guarded", "_header", "_lifetime", "_path", "_wall_clock", "visitors")

    def __init__(self, session: Session, wall_clock: Callable[[], float], visitors: VisitorHosts | None) -> None:
        self.visitors = visitors
        self._cookie = session.cookie.encode()
        self._header = session.header.encode()
        self._path = session.path.encode()
        self._lifetime = session.lifetime
        self._wall_clock = wall_clock
        attributes = [b"Max-Age=%d" % max(1, session.lifetime)] if session.permanent and session.lifetime else []
        attributes += [b"Path=" + self._path, b"HttpOnly"]
        if session.guarded:
            # The Gateway API recommends Strict. But then a client that follows a link from another site would lose its
            # session.
            attributes.append(b"SameSite=Lax")
        self._guarded = session.guarded
        self._attributes = b"; ".join(attributes)

    def applies_to(self, request: RequestHead) -> bool:
        """Whether the client would send the cookie with this request."""
        if not self._cookie:
            return True
        path, requested = self._path, request.path
        return requested.startswith(path) and (path[-1:] == b"/" or requested[len(path) : len(path) + 1] in (b"", b"/"))

    def host_of(self, request: RequestHead) -> str:
        """The host in a request, or ""."""
        headers = request.headers
        token = cookie_value(headers, self._cookie) if self._cookie else headers.get(self._header)
        return read_session_token(token, self._wall_clock()) if token else ""

    def remembered_host(self, exchange: Exchange) -> str:
        """The last host of a request's visitor, or ""."""
        if self.visitors is None:
            return ""
        return self.visitors.host_of(visitor_of(exchange), self._wall_clock())

    def remember(self, exchange: Exchange, host: str) -> None:
        if self.visitors is not None:
            self.visitors.remember(visitor_of(exchange), host, self._wall_clock())

    def set_token(self, response: ResponseHead, host: str, *, tls: bool) -> None:
        """Add the host for the next requests of the client to a response."""
        expires = int(self._wall_clock() + self._lifetime) if self._lifetime else 0
        token = write_session_token(host, expires, bare=not self._cookie)
        if not self._cookie:
            response.headers.set(self._header, token)
            return
        secure = b"; Secure" if tls and self._guarded else b""
        response.headers.add(b"set-cookie", b'%b="%b"; %b%b' % (self._cookie, token, self._attributes, secure))


class _SessionAttempts(UpstreamAttempts):
    """The attempts of a request that belongs to a session. The first one goes to the host of the session."""

    def __init__(
        self, exchange: ProxyExchange, upstream: Upstream, plan: RoutePlan, sessions: _Sessions, session_host: str
    ) -> None:
        super().__init__(exchange, upstream, plan)
        self.is_simple = False
        self._sessions = sessions
        self._session_host = session_host

    async def _choose(self) -> Host:
        sessions, exchange = self._sessions, self.exchange
        remembered = sessions.remembered_host(exchange)
        host = None
        # An attempt that failed because its connection was closing says nothing about the host.
        if exchange.attempts - self.repeated == 1 and not self.avoid:
            host = await self._host_of_session(remembered)
        if host is None:
            host = await super()._choose()
        if (self._session_host or remembered) not in ("", host.name):
            exchange.set_state(MovedSession())
        sessions.remember(exchange, host.name)
        return host

    async def _host_of_session(self, remembered: str) -> Host | None:
        is_by_visitor = self._sessions.visitors is not None
        if not (self._session_host or is_by_visitor):
            return None
        if not self.upstream.known:
            await wait_for_dns_resolution(self.exchange, self.upstream)
        host = _host_at(self.upstream, self._session_host) or _host_at(self.upstream, remembered)
        if host is not None or not is_by_visitor:
            return host
        hosts = list(_usable_hosts(self.upstream))
        priority = min((host.endpoint.priority for host in hosts), default=0)
        return first_host(visitor_of(self.exchange), [host for host in hosts if host.endpoint.priority == priority])

    def _set_cookies(self, response: ResponseHead) -> None:
        super()._set_cookies(response)
        if self.host is not None and self.host.name != self._session_host:
            self._sessions.set_token(response, self.host.name, tls=self.exchange.connection.tls)


def _target_with_host(entry: RouteEntry, config: CompiledSnapshot, session_host: str) -> Target | None:
    """The destination of the host in a request. A session stays there, whatever the current weights are."""
    if not session_host:
        return None
    for target in entry.targets:
        upstream = config.upstream(target.cluster)
        if upstream is not None and _host_at(upstream, session_host) is not None:
            return target
    return None


def _host_at(upstream: Upstream, name: str) -> Host | None:
    """The host with this address, if it belongs to the cluster and is healthy."""
    if not name:
        return None
    return next((host for host in _usable_hosts(upstream) if host.name == name), None)


def _usable_hosts(upstream: Upstream) -> Iterator[Host]:
    if isinstance(upstream, PassthroughUpstream):
        # The hosts of this cluster are the original destinations of clients.
        return
    for host in upstream.hosts.values():
        # A view has the name of its host, but no health of its own.
        if host.base is None and host.healthy and not host.endpoint.unready:
            yield host
