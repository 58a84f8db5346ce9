"""Route tables: virtual hosts, routes and the actions of routes. Pure values."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import attrs

from meshd.protocol.snapshot.matches import HeaderOperations, MatchKind, Percent, QueryMatch, Redirect, RouteMatch
from meshd.protocol.snapshot.names import parse_cluster_name

if TYPE_CHECKING:
    # Only proxies with filters import the classes of their specifications.
    from meshd.protocol.snapshot.filters import FilterSpec

__all__ = [
    "DirectResponse",
    "Forward",
    "Mirror",
    "Origin",
    "QueryMatch",
    "Redirect",
    "RetryPolicy",
    "Rewrite",
    "Route",
    "RouteMatch",
    "RouteTable",
    "Session",
    "VirtualHost",
    "WeightedCluster",
]


@attrs.frozen
class WeightedCluster:
    """One destination of a route."""

    cluster: str
    weight: int = 1
    request_headers: HeaderOperations = HeaderOperations()
    response_headers: HeaderOperations = HeaderOperations()
    host_rewrite: str = ""


@attrs.frozen
class RetryPolicy:
    """The conditions for retries, with Envoy's names.

    ``on``: ``connect-failure``, ``refused-stream``, ``unavailable``, ``cancelled``, ``reset``,
    ``reset-before-request``, ``5xx``, ``gateway-error``, ``retriable-4xx``, ``retriable-status-codes``,
    ``deadline-exceeded``, ``internal``, ``resource-exhausted``.
    """

    attempts: int = 2
    on: tuple[str, ...] = ("connect-failure", "refused-stream", "unavailable", "cancelled", "retriable-status-codes")
    status_codes: tuple[int, ...] = ()
    per_try_timeout: float = 0.0
    base_interval: float = 0.025
    max_interval: float = 0.250
    ignore_previous_hosts: bool = True
    host_selection_attempts: int = 5
    remote_localities: bool = False
    """A retry prefers priorities that were not used yet (Envoy's previous_priorities)."""
    read_timeout: float = 0.0
    """The idle timeout of the request. An attempt that can be repeated ends just before it (ingress-nginx)."""
    min_interval: float = 0.0
    """No retry begins earlier (``backoff`` of the Gateway API)."""

    @property
    def conditions(self) -> tuple[str, ...]:
        """The conditions in force.

        The default of ``on`` is Istio's list, and stands for a policy that names none. It does not ask to repeat a gRPC
        call that the application has answered.
        """
        return _DEFAULT_CONDITIONS if self.on == _DEFAULT_RETRIES.on else self.on

    @property
    def is_default(self) -> bool:
        """Whether these are the retries of a route without a policy of the user."""
        return (self.attempts, self.on) == (_DEFAULT_RETRIES.attempts, _DEFAULT_RETRIES.on)

    @property
    def is_exclusive(self) -> bool:
        """Whether only this policy repeats a request whose connection has ended, and not also the server's sidecar.

        Otherwise their attempts would multiply. The default policy does without this, because it costs a header.
        """
        covers_resets = not {"connect-failure", *RESET_CONDITIONS}.isdisjoint(self.on)
        return self.attempts > 0 and covers_resets and not self.is_default and not self.read_timeout


def written_conditions(on: tuple[str, ...]) -> tuple[str, ...]:
    """The value of ``RetryPolicy.on`` for a user's list. Another order tells Istio's list from the default."""
    return tuple(sorted(on)) if on == _DEFAULT_RETRIES.on else on


_DEFAULT_RETRIES: Final = RetryPolicy()
_DEFAULT_CONDITIONS: Final = ("connect-failure", "refused-stream", "retriable-status-codes")
RESET_CONDITIONS: Final = frozenset(("reset", "5xx", "gateway-error"))
"""The conditions that include each attempt without a response, also one that has timed out."""
CALLER_RETRIES_HEADER: Final = "x-envoy-retry-by-caller"
"""Tells a sidecar that the caller has an exclusive policy. Gateways of all releases remove names with this prefix."""


@attrs.frozen
class Rewrite:
    r"""Changes of the path and the host before the request is forwarded.

    At most one form for the path is set: ``prefix`` replaces the matched prefix, ``full`` the whole path, and
    ``regex`` (an RE2 pattern, and a replacement with ``\1``) every match. The query always remains.
    """

    prefix: str | None = None
    full: str | None = None
    regex: tuple[str, str] | None = None
    host: str = ""

    @property
    def changes_path(self) -> bool:
        """Whether one of the forms for the path is set."""
        return self.prefix is not None or self.full is not None or self.regex is not None


@attrs.frozen
class Mirror:
    """Send a copy of some requests to another cluster and ignore the responses."""

    cluster: str
    percent: Percent


@attrs.frozen
class Session:
    """All requests of one session go to one endpoint while it exists. The client sends the endpoint with each request.

    The client gets the endpoint in a response, either as a cookie or as a header (Envoy's ``stateful_session``).
    """

    cookie: str = ""
    header: str = ""
    path: str = "/"
    """The path of the cookie; requests for other paths belong to no session."""
    lifetime: float = 0.0
    """Seconds until a session ends; 0 for no limit."""
    permanent: bool = False
    """The client keeps the cookie for its ``lifetime``, not only until the browser closes."""
    guarded: bool = False
    """Browsers send the cookie only with requests of the same site, and only over TLS if they got it over TLS."""
    by_visitor: bool = False
    """A client without the cookie also stays with one endpoint, by its address and user agent."""


@attrs.frozen
class Forward:
    """Forward the request to a cluster."""

    clusters: tuple[WeightedCluster, ...]
    rewrite: Rewrite = Rewrite()
    timeout: float = 0.0
    """The timeout in seconds from the end of the request, including all retries; 0 for none."""
    retry: RetryPolicy | None = None
    mirrors: tuple[Mirror, ...] = ()
    missing_cluster_status: int = 503
    session: Session | None = None
    missing: tuple[tuple[str, str], ...] = ()
    """The clusters that do not exist although their hosts do, each with the reason (a wrong port or subset)."""
    fallback: WeightedCluster | None = None
    """Gets all requests while the last of ``clusters`` has no endpoints."""

    @property
    def new_hosts(self) -> list[str]:
        """The hosts that the destinations get instead of the request's."""
        if self.rewrite.host:
            return [self.rewrite.host]
        return [each.host_rewrite for each in self.clusters if each.host_rewrite]


@attrs.frozen
class DirectResponse:
    """Respond with this text (``body`` is sent as UTF-8)."""

    status: int
    body: str = ""
    reason: str = ""
    """Why the route refuses requests that its rule would serve; "" if the rule itself has this response."""
    binary_body: str = ""
    """A body that is not UTF-8, in base64. It replaces ``body``."""


@attrs.frozen
class Origin:
    """The resource and the index of the rule from which a part was compiled.

    An example of ``resource`` is ``VirtualService default/reviews``. The file and the line are missing on purpose:
    they depend on the place of the store, and equal configuration must have equal bytes everywhere. ``explain`` finds
    them when it needs them.
    """

    resource: str = ""
    rule: int = -1
    match: int = -1
    """The index of the match block in the rule; -1 if the rule has none."""
    section: str = "http"
    """The list of the rule: ``http``, ``tls`` or ``tcp``."""


@attrs.frozen(cache_hash=True)
class Route:
    """A route. The first one that matches applies. Its hash is cached, because many tables contain the same routes."""

    name: str
    match: RouteMatch
    action: Forward | Redirect | DirectResponse
    filters: tuple[FilterSpec, ...] = ()
    """The filters of this route, which run after those of the filter chain: fault, cors."""
    request_headers: HeaderOperations = HeaderOperations()
    response_headers: HeaderOperations = HeaderOperations()
    origin: Origin = Origin()
    stat_prefix: str = ""
    """An additional name for the metrics of this route."""
    variants: tuple[tuple[str, str], ...] = ()
    """The names of inserted filters for which this route has settings, each with the key of its ``FilterVariant``."""
    any_upgrade: bool = False
    """The route accepts every protocol in ``Upgrade``, and not only those of ``HttpManager.upgrades``."""
    operation: str = ""
    """The name of its spans; "" for Istio's name."""
    upgrades: tuple[str, ...] = ()
    disabled_upgrades: tuple[str, ...] = ()
    """As in ``HttpManager``, whose settings for these protocols they replace."""
    sampling: tuple[int, int, int] | None = None
    """How many of ten thousand requests without a trace are sampled: at random, with ``x-client-trace-id``, and at
    most. None for the setting of the proxy."""

    def refusing(self, reason: str, *, everything: bool = False) -> Route:
        """A replacement that refuses the requests of this route, or also those of all later routes."""
        name, match = ("", RouteMatch()) if everything else (self.name, self.match)
        return Route(name, match, DirectResponse(503, reason=reason), origin=self.origin)


def operation_name(route: Route, virtual_host: str) -> str:
    """The operation name in traces for requests of a route: ``reviews.default.svc.cluster.local:9080/*``."""
    forward, path = route.action, route.match.path
    only = forward.clusters[0].cluster if isinstance(forward, Forward) and len(forward.clusters) == 1 else ""
    parts = parse_cluster_name(only)
    authority = f"{parts.host}:{parts.port}" if parts is not None and parts.host else virtual_host
    if path is None:
        return f"{authority}/*"
    return f"{authority}{path.value}{'*' if path.kind in {MatchKind.PREFIX, MatchKind.PATH_PREFIX} else ''}"


def first_cluster(route: Route | None) -> str:
    """The first destination of a route; "" if it does not forward."""
    action = route.action if route is not None else None
    return action.clusters[0].cluster if isinstance(action, Forward) and action.clusters else ""


@attrs.frozen
class VirtualHost:
    """Hosts with the same routes. ``domains``: exact, ``*.suffix``, ``prefix.*`` or ``*``; without ports, in lower case."""

    name: str
    domains: tuple[str, ...]
    routes: tuple[Route, ...]
    require_tls: bool = False
    """Redirect every plaintext request to https (``httpsRedirect``)."""
    service: str = ""
    """The host name of the service; "" at gateways."""
    tls_ports: tuple[int, int] | None = None
    """For ``require_tls``: a URL with the first port is redirected to the second one."""
    tls_status: int = 301
    """For ``require_tls``: the status of the redirect."""


@attrs.frozen
class RouteTable:
    """A set of virtual hosts with a name. The names follow Istio (``9080``, ``http.8080``, ``inbound|8080||``)."""

    name: str
    virtual_hosts: tuple[VirtualHost, ...]
