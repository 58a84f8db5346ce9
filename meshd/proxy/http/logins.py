"""Private connections for clients that log in with NTLM or Negotiate.

These schemes authenticate a connection: the server treats all later requests on it as those of the same user. So a
request with such credentials never uses the shared pool. It gets a view of its host (``proxy/upstream/views.py``), and the later
requests of its client use the same host and view. The view closes when the client disconnects.

A client is a downstream connection, unless the peer is a proxy, which may send the requests of many clients:

- A proxy of meshd names the login in a header with a random value. Only requests with this value get the view.
- The clients of any other proxy cannot be told apart. The view then stays only from a challenge to the next request
  with credentials. It closes after any other response, so these clients log in again for each request.

Source: RFC 4559 section 6; the private connections of HAProxy (``http-reuse``).
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from functools import partial
from typing import Final, Protocol

from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.timers import Timer, Timers
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import LOGIN_SCHEMES
from meshd.proxy.http.headers import FORWARDED_FOR, LOGIN_HEADER, has_login
from meshd.proxy.http.router import RouteEntry, Target
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host, HostView
from meshd.request.exchange import ConnectionInfo

MAX_LOGINS: Final = 32
"""Logins of one downstream connection. Above it, the oldest one ends, and its client logs in again."""
CHALLENGE_TIMEOUT: Final = 60.0
"""Seconds in which an unknown client must respond to a challenge."""

ClientKey = tuple[bool, bytes]
"""Whether the client of a request is known, and what separates it from other clients of its connection."""

_CHALLENGE: Final = re.compile(rb"(?:\A|,)[ \t]*+(?:%b) ++[^ ,]" % LOGIN_SCHEMES.encode(), re.IGNORECASE)


def is_challenge(request: Headers, status: int, response: Headers) -> bool:
    """Whether the server waits for the next step of the login, so that the connection is not authenticated yet."""
    is_for_proxy = has_login(request, b"proxy-authorization")
    expected, name = (407, b"proxy-authenticate") if is_for_proxy else (401, b"www-authenticate")
    return status == expected and any(map(_CHALLENGE.search, response.get_all(name)))


class Login:
    """The private connections of one client to one host."""

    __slots__ = ("_key", "client", "is_challenged", "timer", "token", "upstream", "view")

    def __init__(self, upstream: Upstream, host: Host, client: ClientKey) -> None:
        """``host`` is the host or view that the request would share with others."""
        self.upstream = upstream
        self.client = client
        # The random numbers of the proxy are predictable, and this value is a secret.
        self.token = os.urandom(16).hex()
        self.is_challenged = False
        self.timer: Timer | None = None
        base = host.base or host
        self.view = HostView(base, self.token, host.proxy_header, host.server_name, http2=host.http2, http1=host.http1)
        self.view.source = host.source
        self._key = (base.endpoint.host, base.endpoint.port, base.endpoint.mtls, f"login {self.token}")
        upstream.hosts[self._key] = self.view

    def replaces(self, host: Host) -> bool:
        """Whether the view has the same kind of connections as this host or view."""
        view = self.view
        has_same_version = (view.http1, view.http2) == (host.http1, host.http2)
        return view.base is (host.base or host) and view.server_name == host.server_name and has_same_version

    def stop_timer(self) -> None:
        """The login no longer waits for the response to a challenge."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def close(self) -> None:
        """Close the connections. A running request finishes first."""
        self.stop_timer()
        if self.upstream.hosts.pop(self._key, None) is not None:
            self.upstream.retire_host(self.view)


class Logins:
    """The logins of all downstream connections of an engine."""

    __slots__ = ("by_connection",)

    def __init__(self) -> None:
        self.by_connection: dict[int, tuple[ConnectionInfo, list[Login]]] = {}
        """By the ``id`` of the connection, because two connections can have equal addresses. The entry contains the
        connection, so that no other object gets this ``id``. The most recently used login is the last one."""

    def find(self, connection: ConnectionInfo, client: ClientKey) -> list[Login]:
        """The usable logins of a client, beginning with the most recently used one."""
        entry = self.by_connection.get(id(connection))
        logins = entry[1] if entry is not None else []
        return [login for login in reversed(logins) if login.client == client and not login.view.retired]

    def add(self, connection: ConnectionInfo, login: Login) -> None:
        """Keep a login for the next requests on this connection."""
        self.remove(connection, login)
        logins = self.by_connection.setdefault(id(connection), (connection, []))[1]
        logins.append(login)
        if len(logins) > MAX_LOGINS:
            logins.pop(0).close()

    def remove(self, connection: ConnectionInfo, login: Login) -> None:
        """Give a login to no further request."""
        entry = self.by_connection.get(id(connection))
        if entry is not None and login in entry[1]:
            entry[1].remove(login)
            if not entry[1]:
                del self.by_connection[id(connection)]

    def end(self, connection: ConnectionInfo, login: Login) -> None:
        """Remove a login, and close its connections."""
        self.remove(connection, login)
        login.close()

    def disconnect(self, connection: ConnectionInfo) -> None:
        """A downstream connection has ended."""
        entry = self.by_connection.pop(id(connection), None)
        for login in entry[1] if entry is not None else ():
            login.close()


class ClientExchange(Protocol):
    """The part of ``ProxyExchange`` that identifies a client."""

    connection: ConnectionInfo
    request: RequestHead
    client_id: bytes | None


def _client_of(exchange: ClientExchange) -> ClientKey:
    client_id, connection, headers = exchange.client_id, exchange.connection, exchange.request.headers
    if client_id:
        return True, client_id
    is_sidecar = connection.mtls and connection.direction is Direction.INBOUND
    if client_id is None or is_sidecar or headers.has(b"via"):
        # Clients with the same address may still be different users.
        return False, headers.get(FORWARDED_FOR) or b""
    return True, b""


def target_with_login(logins: Logins, exchange: ClientExchange, entry: RouteEntry) -> Target | None:
    """The destination of a route at which the client has logged in. None when the weights select the destination."""
    if id(exchange.connection) not in logins.by_connection or entry.forward is None:
        return None
    for login in logins.find(exchange.connection, _client_of(exchange)):
        for target, weighted in zip(entry.targets, entry.forward.clusters, strict=True):
            if weighted.weight and target.cluster == login.upstream.cluster.name:
                return target
    return None


class LoginAttempts:
    """Selects the connections for the attempts of a request that has credentials, or whose client has logged in."""

    __slots__ = ("_client", "_exchange", "_has_credentials", "_is_known", "_login", "_logins", "_timers", "_upstream")

    def __init__(self, exchange: ClientExchange, upstream: Upstream, logins: Logins, timers: Timers) -> None:
        headers = exchange.request.headers
        self._exchange = exchange
        self._upstream = upstream
        self._logins = logins
        self._timers = timers
        self._client = _client_of(exchange)
        self._is_known = self._client[0]
        self._has_credentials = has_login(headers, b"authorization") or has_login(headers, b"proxy-authorization")
        self._login: Login | None = None

    def _candidates(self) -> list[Login]:
        if not (self._is_known or self._has_credentials):
            return []
        logins = self._logins.find(self._exchange.connection, self._client)
        return [login for login in logins if login.upstream is self._upstream]

    def preferred_host(self, avoid: Collection[Host]) -> Host | None:
        """The host at which the client has logged in. None when load balancing selects the host."""
        for login in self._candidates():
            host = login.view.base
            # A hash may distribute the requests of one client on purpose. Only the steps of a login must stay together.
            is_needed = login.is_challenged or self._upstream.cluster.hashing is None
            if is_needed and host is not None and host.healthy and host not in avoid:
                return host
        return None

    def view(self, host: Host) -> Host:
        """The private view that replaces a host or a shared view. The host itself if the request needs none."""
        self.release()
        exchange = self._exchange
        login = next((each for each in self._candidates() if each.replaces(host)), None)
        if login is None:
            if not self._has_credentials:
                return host
            login = Login(self._upstream, host, self._client)
        self._login = login
        if not self._is_known:
            login.stop_timer()
            self._logins.remove(exchange.connection, login)
            return login.view
        self._logins.add(exchange.connection, login)
        if exchange.connection.direction is not Direction.INBOUND:
            exchange.request.headers.set(LOGIN_HEADER, login.token.encode())
        return login.view

    def responded(self, response: ResponseHead) -> None:
        """The current attempt has its response head."""
        login, connection = self._login, self._exchange.connection
        if login is None:
            return
        login.is_challenged = is_challenge(self._exchange.request.headers, response.status, response.headers)
        if login.is_challenged and not self._is_known:
            self._login = None
            self._logins.add(connection, login)
            login.timer = self._timers.after(CHALLENGE_TIMEOUT, partial(self._logins.end, connection, login))

    def release(self) -> None:
        """The current attempt needs no further connection."""
        login, self._login = self._login, None
        if login is not None and not self._is_known:
            login.close()
