"""Compiled route tables: finds the virtual host and the route of a request, and rejects misdirected ones. Pure.

The rules are the same as in ``protocol/snapshot/matching.py`` (a property test compares both). They
are prepared when a snapshot is applied: hosts are keys of dictionaries, matches are functions, and rewrites and
header changes are compiled. One ``Router`` belongs to one version of the configuration and never changes.

The ``Router`` creates a ``RouteEntry`` for each route. The selected ``Target`` edits the request head once; a retry
sends the same head again.

A ``Selector`` takes a request head and returns the route, or the reply when there is none. The target of the head is
normalised, and its scheme is that of the connection (or of a trusted ``x-forwarded-proto``). The reply is sent after
the filters of the chain have run, so that a denied client does not learn which routes exist.

The servers of a gateway may share an address; the server name in the ClientHello selects one. A server that requires
client certificates must not be reachable through a connection to a server that requires none. Such requests get the
status 421, and clients that share connections between hosts then open another connection (RFC 9110 section 15.5.20).
The allowed hosts are computed when a snapshot is applied. Only TLS chains with other chains beside them need this
check.
"""

from __future__ import annotations

import base64
from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from itertools import accumulate
from types import MappingProxyType
from typing import Final, TypeVar

import attrs

from meshd.caches import put_or_reset
from meshd.errors import ConfigError, ResponseFlag
from meshd.net.address import is_ip_literal
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.context import Randomness
from meshd.policy.headers.edits import check_host, compile_request, compile_response
from meshd.policy.matchers import RequestPredicate, compile_conditions
from meshd.policy.rewrites import compile_rewrite, https_location, redirector
from meshd.protocol.snapshot.chains import other_owner
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import (
    NoRoute,
    Predicate,
    compile_string,
    host_of,
    no_route_reason,
    no_virtual_host_reason,
    select_table,
    text,
)
from meshd.protocol.snapshot.regex import MatchLimitError
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Redirect,
    Route,
    RouteTable,
    VirtualHost,
    WeightedCluster,
)
from meshd.proxy.http.retries import RetryPlan
from meshd.request.exchange import Exchange, NamedFilter, Next, Reply, Response


@attrs.frozen(eq=False)
class RoutePlan:
    """The compiled behaviour of a route, stored in ``RouteEntry.plan``."""

    run: Next
    """Runs the filters of the route, and then its action."""
    timeout: float = 0.0
    retry: RetryPlan | None = None
    missing_cluster_status: int = 503
    kept: tuple[Hashable, ...] = ()
    """The state of its filters that later snapshots keep (``filter_state.py``)."""
    timeout_status: int = 504
    """The status of the response after the timeout."""
    filters: tuple[NamedFilter, ...] = ()
    action: Next | None = None
    """The two parts of ``run``, for filters that a chain inserts between them."""


async def _unplanned(exchange: Exchange) -> Response:
    raise AssertionError(f"route {exchange.route} was not compiled")


UNPLANNED: Final = RoutePlan(_unplanned)
"""The plan of a route while its snapshot is being compiled."""


# One compiled route: its destinations, its changes to requests, and its own responses.


_WITH_BACKENDS: Final = frozenset(("HTTPRoute", "GRPCRoute", "Ingress"))
PREFLIGHT: Final = "cors_response"
"""The detail of responses to preflight requests (``policy/cors.py``)."""


class Target:
    """One weighted cluster of a route with its header changes."""

    __slots__ = (
        "_host",
        "_path",
        "_request_edits",
        "_response_edits",
        "_route_host",
        "cluster",
        "edits_requests",
        "edits_responses",
    )

    def __init__(self, route: Route, forward: Forward, weighted: WeightedCluster) -> None:
        check_host(weighted.host_rewrite)
        check_host(forward.rewrite.host)
        self.cluster = weighted.cluster
        self._host = weighted.host_rewrite.encode()
        self._route_host = forward.rewrite.host.encode()
        self._path = compile_rewrite(route.match, forward.rewrite)
        requests = (compile_request(weighted.request_headers), compile_request(route.request_headers))
        self._request_edits = tuple(edit for edit in requests if edit is not None)
        responses = (compile_response(weighted.response_headers), compile_response(route.response_headers))
        self._response_edits = tuple(edit for edit in responses if edit is not None)
        # Whether the two methods change anything. For most routes they do not, and the calls can be omitted.
        self.edits_requests = bool(self._host or self._route_host or self._path or self._request_edits)
        self.edits_responses = bool(self._response_edits)

    def edit_request(self, exchange: Exchange, head: RequestHead) -> None:
        """Edit the request: headers of the cluster, headers of the route, then host and path.

        The original path and host are kept in ``x-envoy-original-path`` and ``x-envoy-original-host``. The new host
        is ``rewrite.host``, otherwise the host header of the route, otherwise that of the cluster.
        """
        authority = head.authority
        if self._host:
            head.authority = self._host
        for edit in self._request_edits:
            edit(exchange, head)
        if self._route_host:
            head.authority = self._route_host
        if head.authority != authority:
            head.headers.set(b"x-envoy-original-host", authority)
        if self._path is not None:
            original = head.target
            head.target = self._path(original)
            if head.target != original:
                head.headers.set(b"x-envoy-original-path", original)
                if not exchange.original_path:
                    exchange.original_path = original

    def edit_response(self, exchange: Exchange, head: ResponseHead) -> None:
        """Edit the response: headers of the cluster, then those of the route."""
        for edit in self._response_edits:
            edit(exchange, head)


class RouteEntry:
    """One compiled route.

    ``forward`` is None for redirects and direct responses. ``plan`` is set after the snapshot is compiled; an equal
    route of the next snapshot keeps it.
    """

    __slots__ = (
        "_bounds",
        "_edit",
        "_reply",
        "forward",
        "is_alone",
        "only",
        "plan",
        "route",
        "service",
        "targets",
        "virtual_host",
    )

    def __init__(self, virtual_host: VirtualHost, route: Route) -> None:
        self.route = route
        self.virtual_host = virtual_host.name
        self.service = virtual_host.service
        self.is_alone = len(virtual_host.routes) == 1
        self.plan = UNPLANNED
        self.forward: Forward | None = None
        self.targets: tuple[Target, ...] = ()
        self.only: Target | None = None
        """The only destination, when the route has one."""
        self._bounds: list[int] = []
        self._edit = compile_response(route.response_headers)
        self._reply: Callable[[Exchange], Reply] | None = None
        action = route.action
        match action:
            case Forward():
                self.forward = action
                self.targets = tuple(Target(route, action, weighted) for weighted in action.clusters)
                self._bounds = list(accumulate(weighted.weight for weighted in action.clusters))
                if not self.targets or (len(self.targets) > 1 and self._bounds[-1] <= 0):
                    raise ConfigError(
                        f"route {route.name} forwards requests, but has no destination with a weight above zero"
                    )
                self.only = self.targets[0] if len(self.targets) == 1 else None
            case Redirect():
                self._reply = redirector(route.match, action, f"{_describe_rule(route)} redirects this request")
            case DirectResponse():
                self._reply = _direct_responder(action, action.reason or _direct_reason(route))

    def pick(self, rng: Randomness) -> Target:
        """A destination, selected by weight. A single destination is used whatever its weight is."""
        if self.only is not None:
            return self.only
        return self.targets[bisect_right(self._bounds, int(rng.random() * self._bounds[-1]))]

    def edit_informational(self, exchange: Exchange, head: ResponseHead) -> None:
        """The header changes of the selected destination, for informational responses."""
        for target in self.targets:
            if target.cluster == exchange.cluster:
                target.edit_response(exchange, head)
                return

    def reply(self, exchange: Exchange) -> Reply:
        """The response of a redirect or a direct response. Only when ``forward`` is None."""
        assert self._reply is not None
        return self._reply(exchange)

    def edit_response(self, exchange: Exchange, head: ResponseHead) -> None:
        """The header changes of the route, for responses that no destination sent."""
        if self._edit is not None:
            self._edit(exchange, head)

    def edit_refusal(self, exchange: Exchange, head: ResponseHead, rng: Randomness) -> None:
        """Select the destination of a request that the proxy itself answers, and change the headers as for its responses.

        Envoy selects the destination together with the route. It does not change the responses to preflight requests.
        """
        if self.forward is None:
            return
        selected = (target for target in self.targets if target.cluster == exchange.cluster)
        target = self.only or next(selected, None) or self.pick(rng)
        exchange.cluster = target.cluster
        if exchange.detail != PREFLIGHT:
            target.edit_response(exchange, head)


def _describe_rule(route: Route) -> str:
    """The rule of a route that responds itself, for the reason of its responses."""
    origin = route.origin
    return f"{origin.resource} rule {origin.rule}" if origin.resource else f"the route {route.name or 'without a name'}"


def _direct_reason(route: Route) -> str:
    if route.origin.resource.partition(" ")[0] in _WITH_BACKENDS:
        # These kinds have no direct responses.
        return f"{_describe_rule(route)} has no usable backend: add a backend, or correct its name and namespace"
    return f"{_describe_rule(route)} sends this response itself (directResponse)"


def _direct_responder(action: DirectResponse, reason: str) -> Callable[[Exchange], Reply]:
    body = base64.b64decode(action.binary_body) or action.body.encode()
    return lambda _exchange: Reply(action.status, body=body, detail="direct_response", reason=reason)


# Compiled route tables.


T = TypeVar("T")

_MAX_CACHED_AUTHORITIES: Final = 1024
"""Maximum number of remembered authorities per table or chain, so that a repeated Host header needs one look-up."""

_MAX_CACHED_AUTHORITY_LENGTH: Final = 255
"""Maximum bytes of a remembered authority. Host names are never longer (RFC 1035), but clients may send longer values."""

Selector = Callable[[RequestHead], RouteEntry | Reply]


class CompiledVirtualHost:
    """The routes of a virtual host in order: (path condition, other conditions, entry). None means "always true"."""

    __slots__ = ("_entries", "name", "require_tls", "virtual_host")

    def __init__(self, virtual_host: VirtualHost) -> None:
        self.virtual_host = virtual_host
        self.name = virtual_host.name
        self.require_tls = virtual_host.require_tls
        self._entries: list[tuple[Predicate | None, RequestPredicate | None, RouteEntry]] = []
        for index, route in enumerate(virtual_host.routes):
            try:
                match = route.match
                path = compile_string(match.path) if match.path is not None else None
                self._entries.append((path, compile_conditions(match), RouteEntry(virtual_host, route)))
            except ConfigError as error:
                origin = route.origin.resource or f"virtual host {virtual_host.name}"
                raise ConfigError(error.message, origin=origin, path=f"routes[{index}]") from error

    def select(self, request: RequestHead) -> RouteEntry | Reply:
        """The first route that matches, or the reply."""
        if self.require_tls and request.scheme != b"https":
            return _https_reply(request, self.virtual_host)
        path = request.target.partition(b"?")[0]
        try:
            for matches_path, matches_rest, entry in self._entries:
                if (matches_path is None or matches_path(path)) and (matches_rest is None or matches_rest(request)):
                    return entry
        except MatchLimitError as error:
            # A later route may lack the protection of this one.
            return Reply(500, b"Internal Server Error", detail="match_limit", reason=str(error))
        return not_found(f"{no_route_reason(len(self._entries), self.name)} {describe_request(request)}")

    def entries(self) -> Iterator[RouteEntry]:
        """All routes of the virtual host."""
        return (entry for _, _, entry in self._entries)


class CompiledTable:
    """A route table.

    Order of the hosts: exact, then the longest ``*.suffix``, then the longest ``prefix.*``, then ``*``. When two
    virtual hosts have the same domain, the first one gets it.
    """

    __slots__ = ("_cache", "_default", "_exact", "_prefixes", "_suffixes", "_table", "name", "virtual_hosts")

    def __init__(self, table: RouteTable, before: Mapping[str, CompiledVirtualHost] = MappingProxyType({})) -> None:
        self._table = table
        self.name = table.name
        self.virtual_hosts: dict[str, CompiledVirtualHost] = {}
        for virtual_host in reversed(table.virtual_hosts):
            previous = before.get(virtual_host.name)
            same = previous is not None and previous.virtual_host == virtual_host
            self.virtual_hosts[virtual_host.name] = previous if previous and same else CompiledVirtualHost(virtual_host)
        self._exact: dict[bytes, CompiledVirtualHost] = {}
        self._suffixes: dict[int, dict[bytes, CompiledVirtualHost]] = {}
        self._prefixes: dict[int, dict[bytes, CompiledVirtualHost]] = {}
        self._default: CompiledVirtualHost | None = None
        self._cache: dict[bytes, CompiledVirtualHost | None] = {}
        for virtual_host in table.virtual_hosts:
            for domain in virtual_host.domains:
                self._add_domain(domain.lower().encode(), self.virtual_hosts[virtual_host.name])
        self._suffixes = dict(sorted(self._suffixes.items(), reverse=True))
        self._prefixes = dict(sorted(self._prefixes.items(), reverse=True))

    def _add_domain(self, domain: bytes, virtual_host: CompiledVirtualHost) -> None:
        if domain == b"*":
            self._default = self._default or virtual_host
        elif domain.startswith(b"*"):
            self._suffixes.setdefault(len(domain) - 1, {}).setdefault(domain[1:], virtual_host)
        elif domain.endswith(b"*"):
            self._prefixes.setdefault(len(domain) - 1, {}).setdefault(domain[:-1], virtual_host)
        else:
            self._exact.setdefault(domain, virtual_host)

    def find(self, authority: bytes) -> CompiledVirtualHost | None:
        """The virtual host for an authority."""
        remembered = self._cache
        if authority in remembered:
            return remembered[authority]
        host = self._find(host_of(authority))
        _remember(remembered, authority, host)
        return host

    def _find(self, host: bytes) -> CompiledVirtualHost | None:
        found = self._exact.get(host)
        if found is not None:
            return found
        for length, suffixes in self._suffixes.items():
            if length < len(host) and (found := suffixes.get(host[-length:])) is not None:
                return found
        for length, prefixes in self._prefixes.items():
            if length < len(host) and (found := prefixes.get(host[:length])) is not None:
                return found
        return self._default

    def select(self, request: RequestHead) -> RouteEntry | Reply:
        """Find the virtual host, then its route."""
        host = self.find(request.authority)
        if host is None:
            return not_found(no_virtual_host_reason(self._table, request.authority))
        return host.select(request)


class Router:
    """All route tables of a snapshot. Created by ``compile``."""

    def __init__(self, tables: Mapping[str, RouteTable], compiled: Mapping[str, CompiledTable]) -> None:
        self._tables = tables
        self._compiled = compiled
        self._tables_by_authority: dict[bytes, CompiledTable | NoRoute] = {}

    @classmethod
    def compile(cls, tables: Iterable[RouteTable], before: Router | None = None) -> Router:
        """Compile route tables.

        Args:
            tables: The tables to compile.
            before: The router of the previous version. Equal virtual hosts are reused with everything that was
                compiled for them.

        Raises:
            ConfigError: a regular expression, rewrite or header change is invalid; the error names the route.
        """
        named: dict[str, RouteTable] = {}
        for table in tables:
            if table.name in named:
                raise ConfigError("two route tables have the same name", origin=f"route table {table.name}")
            named[table.name] = table
        compiled: dict[str, CompiledTable] = {}
        for name, table in named.items():
            previous = before._compiled.get(name) if before is not None else None
            compiled[name] = CompiledTable(table, previous.virtual_hosts if previous is not None else {})
        return cls(named, compiled)

    def entries(self) -> Iterator[RouteEntry]:
        """All routes of all tables."""
        for table in self._compiled.values():
            for virtual_host in table.virtual_hosts.values():
                yield from virtual_host.entries()

    def selector(self, manager: HttpManager) -> Selector:
        """The function that finds the routes for the requests of one filter chain.

        Raises:
            ConfigError: the chain names a table or virtual host that does not exist.
        """
        if manager.route_by_port:
            return self._select_by_port
        table = self._compiled.get(manager.route_table)
        if table is None:
            raise ConfigError(f"the route table {manager.route_table!r} does not exist")
        if not manager.virtual_host:
            return table.select
        virtual_host = table.virtual_hosts.get(manager.virtual_host)
        if virtual_host is None:
            raise ConfigError(f"the route table {table.name} has no virtual host {manager.virtual_host!r}")
        return virtual_host.select

    def _select_by_port(self, request: RequestHead) -> RouteEntry | Reply:
        authority = request.authority
        table = self._tables_by_authority.get(authority)
        if table is None:
            chosen = select_table(self._tables, _BY_PORT, authority)
            table = chosen if isinstance(chosen, NoRoute) else self._compiled[chosen.name]
            _remember(self._tables_by_authority, authority, table)
        return not_found(table.reason, has_hint=table.has_hint) if isinstance(table, NoRoute) else table.select(request)


def _remember(cache: dict[bytes, T], authority: bytes, value: T) -> None:
    if len(authority) <= _MAX_CACHED_AUTHORITY_LENGTH:
        put_or_reset(cache, authority, value, _MAX_CACHED_AUTHORITIES)


class HostFinder:
    """Selects routes from virtual hosts that are compiled at their first request (``proxy/services.py``)."""

    __slots__ = ("_cache", "_find")

    def __init__(self, find: Callable[[bytes], CompiledVirtualHost | Reply]) -> None:
        self._find = find
        self._cache: dict[bytes, CompiledVirtualHost] = {}

    def select(self, request: RequestHead) -> RouteEntry | Reply:
        """Find the virtual host, then its route."""
        authority = request.authority
        cached = self._cache.get(authority)
        if cached is not None:
            return cached.select(request)
        host = self._find(authority)
        if isinstance(host, Reply):
            return host
        _remember(self._cache, authority, host)
        return host.select(request)


_BY_PORT: Final = HttpManager(route_by_port=True)


def describe_request(request: RequestHead) -> str:
    """A short description of a request, for reasons."""
    return f"{text(request.method)} {text(request.target.partition(b'?')[0])}"


def not_found(reason: str, *, has_hint: bool = False) -> Reply:
    """The response to a request without a route."""
    return Reply(404, flags=(ResponseFlag.NO_ROUTE,), detail="route_not_found", reason=reason, has_hint=has_hint)


def _https_reply(request: RequestHead, host: VirtualHost) -> Reply:
    location = https_location(request, host.tls_ports)
    return Reply(
        host.tls_status,
        headers=((b"location", location),),
        detail="direct_response",
        reason="this gateway server redirects plaintext requests to https",
    )


# Refuses requests for another server than the one of their TLS connection.


def is_shared(listener: Listener, chain: FilterChain) -> bool:
    """Whether the listener has other servers, so that a request could be for one of them."""
    gateway = listener.direction is Direction.GATEWAY
    has_other_servers = any(other is not chain and other.match != chain.match for other in listener.every_chain)
    return gateway and chain.tls is not None and has_other_servers


def reject_misdirected_requests(
    select: Selector, listener: Listener, chain: FilterChain, on_reject: Callable[[], None]
) -> Selector:
    """A selector that responds with 421 to requests for hosts of other servers, and calls ``on_reject`` for each."""
    remembered: dict[bytes, Reply | None] = {}

    def find(request: RequestHead) -> RouteEntry | Reply:
        authority = request.authority
        try:
            refusal = remembered[authority]
        except KeyError:
            refusal = misdirected_reply(listener, chain, authority)
            _remember(remembered, authority, refusal)
        if refusal is None:
            return select(request)
        on_reject()
        return refusal

    return find


def _share_hosts(chain: FilterChain, owner: FilterChain) -> bool:
    """Whether both are servers of one controller of ingress-nginx, and the owner requests no client certificate."""
    if chain.http is None or owner.http is None or owner.tls is None or owner.tls.validation:
        return False
    return chain.http.shares_hosts and owner.http.shares_hosts and chain.http.route_table == owner.http.route_table


def misdirected_reply(listener: Listener, chain: FilterChain, authority: bytes) -> Reply | None:
    """The response to a request for a host of another server. None when the host belongs to this one."""
    host = text(host_of(authority))
    if not is_shared(listener, chain):
        return None
    owner = other_owner(listener, chain, host)
    if owner is None or _share_hosts(chain, owner):
        return None
    hint = "open a connection with that server name"
    if owner.match.server_names and is_ip_literal(host.strip("[]")):
        hint = "clients send no server name for an IP address, so list it in the server of this connection"
    return Reply(
        421,
        b"Misdirected Request",
        flags=(ResponseFlag.NO_ROUTE,),
        detail="misdirected_request",
        reason=f"{host!r} belongs to {owner.name}, but this connection was made to {chain.name}: {hint}",
    )
