"""The kind VirtualService of `networking.istio.io`: routes for requests and connections to hosts. Pure values.

Source: Istio's ``networking/v1alpha3/virtual_service.proto``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar

import attrs

from meshd.config.kinds.fields import (
    Base64,
    Duration,
    Int32,
    Labels,
    Map,
    Percent,
    PortSelector,
    StringMatch,
    UInt32,
    full_name,
    full_names,
)
from meshd.config.kinds.gateway_api.references import HTTPExternalAuthFilter, SessionPersistence


@attrs.frozen
class Destination:
    """A service to which a proxy sends traffic."""

    host: str = attrs.field(converter=full_name)
    """The name of a service, or a host of a ServiceEntry. A short name such as ``reviews`` means a service of this
    resource's namespace."""
    subset: str = ""
    """A subset that the host's DestinationRule defines, such as ``v2``. Without it, all endpoints get traffic."""
    port: PortSelector | None = None
    """The service's port, as in ``{number: 9080}``. The default is its only port, or else the port that the client
    called."""


@attrs.frozen
class HeaderOperations:
    """Changes of headers, applied in this order: remove, set, add."""

    set: Labels = Map()
    """Headers and their values, which replace any existing ones. A value can contain operators of the access log, such
    as ``%REQ(x-user)%``."""
    add: Labels = Map()
    """Headers and their values, which are added after any existing ones."""
    remove: tuple[str, ...] = ()
    """The names of the headers to remove."""


@attrs.frozen
class Headers:
    """Changes the headers of requests and responses."""

    request: HeaderOperations | None = None
    """Changes the request before the proxy forwards it."""
    response: HeaderOperations | None = None
    """Changes the response before the client gets it."""


@attrs.frozen
class HTTPMatchRequest:
    """A condition on requests. All fields that you set must match."""

    name: str = ""
    """A name for access logs, where it follows the rule's name and a dot."""
    uri: StringMatch | None = None
    """Matches the path without the query string, as in ``{prefix: /api}``."""
    scheme: StringMatch | None = None
    """Matches ``http`` or ``https``."""
    method: StringMatch | None = None
    """Matches the method, as in ``{exact: GET}``."""
    authority: StringMatch | None = None
    """Matches the Host header, including its port if the client sends one."""
    headers: Map[str, StringMatch] = Map()
    """Matches headers by name, as in ``x-user: {exact: anna}``; ``{}`` requires only that the header exists. At a
    gateway, the name ``@request.auth.claims.NAME`` matches a claim of a verified token."""
    port: UInt32 = 0
    """Restricts the rule to requests for this port of the service or gateway. With 0, it applies to all ports."""
    sourceLabels: Labels = Map()
    """Restricts the rule to the proxies of calling workloads that have all these labels."""
    gateways: tuple[str, ...] = ()
    """Restricts the rule to these of the VirtualService's ``gateways``, where ``mesh`` means the sidecars. If you set
    it, ``sourceLabels`` and ``sourceNamespace`` are ignored."""
    queryParams: Map[str, StringMatch] = Map()
    """Matches query parameters by name, as in ``debug: {exact: "1"}``; ``{}`` requires only that the parameter exists.
    """
    ignoreUriCase: bool = False
    """Makes ``exact`` and ``prefix`` in ``uri`` case-insensitive."""
    withoutHeaders: Map[str, StringMatch] = Map()
    """Excludes the requests that have any of these headers with a matching value; ``{}`` excludes every value."""
    sourceNamespace: str = ""
    """Restricts the rule to the proxies of calling workloads in this namespace."""
    statPrefix: str = ""
    """Turns on separate metrics for these requests (``envoy_vhost_route_upstream_rq_*``), with this name in the label
    ``envoy_route``."""


_REMOVED_HEADER_FIELDS = dict.fromkeys(
    ("appendRequestHeaders", "appendResponseHeaders", "removeResponseHeaders"), "Istio has removed it; use headers"
)
"""An API server drops these fields. ``removeRequestHeaders`` stays an error, because it could remove a forged header."""


@attrs.frozen
class HTTPRouteDestination:
    """One destination of an HTTP rule, with its share of the requests."""

    destination: Destination
    """The service that gets the requests."""
    weight: Int32 = 0
    """This destination's share of the requests, relative to the sum of all weights. A single destination needs no
    weight, but among several, one with 0 gets no requests."""
    headers: Headers | None = None
    """Changes headers only for the requests that go to this destination."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(_REMOVED_HEADER_FIELDS)


@attrs.frozen
class RouteDestination:
    """One destination of a TCP or TLS rule, with its share of the connections."""

    destination: Destination
    """The service that gets the connections."""
    weight: Int32 = 0
    """This destination's share of the connections, relative to the sum of all weights. A single destination needs no
    weight, but among several, one with 0 gets no connections."""


class RedirectPortSelection(StrEnum):
    """The source of the port in a redirect."""

    FROM_PROTOCOL_DEFAULT = "FROM_PROTOCOL_DEFAULT"
    FROM_REQUEST_PORT = "FROM_REQUEST_PORT"


@attrs.frozen
class HTTPRedirect:
    """Responds with a redirect. The new URL keeps each part of the request's URL that you do not set."""

    uri: str = ""
    """Replaces the whole path, as in ``/new``."""
    authority: str = ""
    """Replaces the host, as in ``www.example.com``."""
    port: UInt32 | None = None
    """Replaces the port."""
    derivePort: RedirectPortSelection | None = None
    """Instead of ``port``: ``FROM_PROTOCOL_DEFAULT`` uses 80 or 443 according to ``scheme``, and ``FROM_REQUEST_PORT``
    uses the port that the client called."""
    scheme: str = ""
    """Replaces the scheme, as in ``https``."""
    redirectCode: UInt32 = 0
    """The status: 301, 302, 303, 307 or 308. 0 means 301."""
    prefixRewrite: str = ""
    """Instead of ``uri``: replaces only the prefix that the rule's ``match`` names, and keeps the rest of the path."""


@attrs.frozen
class HTTPBody:
    """The body of a fixed response, up to 1 MB. Set one of the two fields."""

    string: str | None = None
    """The body as text."""
    bytes: Base64 | None = None
    """A binary body, in base64."""


@attrs.frozen
class HTTPDirectResponse:
    """A fixed response that the proxy sends without calling a service."""

    status: UInt32
    """The HTTP status, such as 503."""
    body: HTTPBody | None = None
    """The body, which is empty by default. Set its ``content-type`` with the rule's ``headers``."""
    reason: str = attrs.field(default="", metadata={"derived": True})
    """Why meshd refuses the requests of a rule. Only conversions of other kinds set this."""


@attrs.frozen
class Delegate:
    """Another VirtualService, without ``hosts``, whose ``http`` rules handle the matching requests."""

    name: str = ""
    """The name of that VirtualService."""
    namespace: str = ""
    """Its namespace. The default is that of this resource."""


@attrs.frozen
class RegexRewrite:
    """Rewrites the path with a regular expression."""

    match: str = ""
    r"""The RE2 expression for the part of the path to replace, such as ``^/users/(\d+)$``."""
    rewrite: str = ""
    r"""The replacement, in which ``\1`` is the first group, such as ``/profiles/\1``."""


@attrs.frozen
class HTTPRewrite:
    """Changes the path or the host of a request before the proxy forwards it."""

    uri: str = ""
    """The new path. It replaces only the prefix if the rule matches by prefix (``/`` without a ``uri`` match), and
    otherwise the whole path."""
    authority: str = ""
    """The new Host header."""
    uriRegexRewrite: RegexRewrite | None = None
    """Instead of ``uri``: rewrites the path with a regular expression."""


@attrs.frozen
class HTTPRetry:
    """When and how often a proxy repeats a failed request."""

    attempts: Int32 | None = None
    """The maximum number of retries after the first attempt. 0 or no value turns retries off."""
    perTryTimeout: Duration | None = None
    """The time limit of each attempt, such as ``500ms``. Without it, only the rule's ``timeout`` applies."""
    retryOn: str = ""
    """The failures to retry, separated by commas, such as ``5xx``, ``gateway-error``, ``reset``, ``429`` or gRPC's
    ``unavailable``; the default is ``connect-failure,refused-stream``. After a reset or timeout, POST, PATCH and gRPC
    calls are repeated only if the service has not received them."""
    retryRemoteLocalities: bool | None = None
    """With ``true``, a retry can go to another locality after two failures."""
    retryIgnorePreviousHosts: bool | None = None
    """Whether a retry avoids the endpoints that were already tried. The default is ``true``, except with
    ``consistentHash``."""
    backoff: Duration | None = None
    """The longest random pause before the first retry, by default 25 ms. It doubles with each retry, up to ten times
    this value."""
    min_backoff: Duration | None = attrs.field(default=None, metadata={"derived": True})
    """Istio's ``backoff`` limits a random pause. That of the Gateway API is a minimum."""


@attrs.frozen
class Delay:
    """Delays a share of the requests before the proxy forwards them."""

    fixedDelay: Duration | None = None
    """The delay, such as ``2s``."""
    exponentialDelay: Duration | None = None
    """Instead of ``fixedDelay``: the mean of random, exponentially distributed delays."""
    percent: Int32 | None = None
    """The old form of ``percentage``, as a whole number."""
    percentage: Percent | None = None
    """The share of requests to delay, as in ``{value: 10}``. Without it or ``percent``, none is delayed."""


@attrs.frozen
class Abort:
    """Fails a share of the requests instead of forwarding them. Set one kind of error."""

    httpStatus: Int32 | None = None
    """The HTTP status of the response, such as 503."""
    grpcStatus: str | None = None
    """The gRPC status of the response, such as ``UNAVAILABLE``."""
    http2Error: str | None = None
    """Resets the stream with this HTTP/2 error, such as ``REFUSED_STREAM``. Over HTTP/1.1, the proxy closes the
    connection."""
    percentage: Percent | None = None
    """The share of requests to fail, as in ``{value: 10}``. Without it, none fails."""


@attrs.frozen
class HTTPFaultInjection:
    """Injects delays and errors, to test how callers handle them.

    The delay comes first, and each fault selects its requests independently.
    """

    delay: Delay | None = None
    abort: Abort | None = None


class UnmatchedPreflights(StrEnum):
    """``CorsPolicy.UnmatchedPreflights``: what the proxy does with a preflight from another origin.

    UNSPECIFIED is FORWARD.
    """

    UNSPECIFIED = "UNSPECIFIED"
    FORWARD = "FORWARD"
    IGNORE = "IGNORE"


@attrs.frozen
class CorsPolicy:
    """Lets web pages from other origins call these routes (CORS)."""

    allowOrigin: tuple[str, ...] = ()
    """The old form of ``allowOrigins``: exact origins, or ``*``. It is ignored if you set both."""
    allowOrigins: tuple[StringMatch, ...] = ()
    """The origins that may call, as in ``[{exact: "https://www.example.com"}]``."""
    allowMethods: tuple[str, ...] = ()
    """The methods that pages may use, such as ``[GET, POST]``; ``"*"`` allows all."""
    allowHeaders: tuple[str, ...] = ()
    """The request headers that pages may send, such as ``[authorization]``; ``"*"`` allows all."""
    exposeHeaders: tuple[str, ...] = ()
    """The response headers that scripts may read, in addition to the basic ones."""
    maxAge: Duration | None = None
    """How long a browser may cache the response to a preflight, in whole seconds, such as ``1h``. Without it, the
    browser decides."""
    allowCredentials: bool | None = None
    """With ``true``, pages may send cookies and other credentials."""
    unmatchedPreflights: UnmatchedPreflights = UnmatchedPreflights.UNSPECIFIED
    """With ``IGNORE``, the proxy itself answers a preflight from an origin that is not allowed. Otherwise it forwards
    it to the service."""


@attrs.frozen
class HTTPMirrorPolicy:
    """Sends copies of requests to another service, and discards its responses."""

    destination: Destination
    """The service that gets the copies."""
    percentage: Percent | None = None
    """The share of requests to copy, as in ``{value: 10}``. The default is all."""


@attrs.frozen
class RouteAuthorizer:
    """The filter ExternalAuth of a route of the Gateway API."""

    destination: Destination
    settings: HTTPExternalAuthFilter
    headers: HeaderOperations | None = None
    """The changes of the request before the check."""


@attrs.frozen
class HTTPRoute:
    """A rule for HTTP requests. Set one of ``route``, ``redirect``, ``directResponse`` and ``delegate``."""

    name: str = ""
    """A name for the rule, which appears in access logs."""
    match: tuple[HTTPMatchRequest, ...] = ()
    """The rule applies if any of these conditions matches. Without conditions, it applies to all requests."""
    route: tuple[HTTPRouteDestination, ...] = ()
    """The services that get the requests, with their shares."""
    redirect: HTTPRedirect | None = None
    """Responds with a redirect instead of forwarding the request."""
    directResponse: HTTPDirectResponse | None = None
    """Responds with a fixed status and body instead of forwarding the request."""
    delegate: Delegate | None = None
    """Passes the matching requests to the rules of another VirtualService."""
    rewrite: HTTPRewrite | None = None
    timeout: Duration | None = None
    """The time limit for the whole response, including retries, such as ``5s``; a request that exceeds it gets 504. By
    default, there is none."""
    retries: HTTPRetry | None = None
    """When and how often to repeat a failed request. The default is MeshConfig's ``defaultHttpRetryPolicy``, or else
    two retries after connection errors."""
    fault: HTTPFaultInjection | None = None
    mirror: Destination | None = None
    """One service that gets copies of the requests, and whose responses are discarded."""
    mirrors: tuple[HTTPMirrorPolicy, ...] = ()
    """Instead of ``mirror``: several services that get copies, each with its own share."""
    mirrorPercent: UInt32 | None = None
    """The old form of ``mirrorPercentage``, as a whole number."""
    mirrorPercentage: Percent | None = None
    """The share of requests that ``mirror`` gets, as in ``{value: 10}``. The default is all."""
    corsPolicy: CorsPolicy | None = None
    headers: Headers | None = None
    session: SessionPersistence | None = attrs.field(default=None, metadata={"derived": True})
    """Session persistence: all requests of a session go to the same endpoint. Only the Gateway API can set this for a
    route."""
    authorizer: RouteAuthorizer | None = attrs.field(default=None, metadata={"derived": True})

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {
            **_REMOVED_HEADER_FIELDS,
            "appendHeaders": "Istio has removed it; use headers",
            "websocketUpgrade": "Istio has removed it, because WebSockets always work",
        }
    )
    OLD_NAMES: ClassVar[Map[str, str]] = Map({"mirror_percent": "mirrorPercent"})
    NULL_ITEMS: ClassVar[frozenset[str]] = frozenset({"match"})


@attrs.frozen
class TLSMatchAttributes:
    """A condition on TLS connections. All fields that you set must match."""

    sniHosts: tuple[str, ...] = attrs.field(converter=full_names)
    """The server names (SNI) to match, such as ``api.example.com`` or ``*.example.com``. They must be among the
    VirtualService's ``hosts``."""
    destinationSubnets: tuple[str, ...] = ()
    """At a sidecar, matches the address that the client called, as in ``10.1.0.0/16``. Gateways ignore it."""
    port: UInt32 = 0
    """Restricts the rule to connections to this port of the service or gateway. With 0, it applies to all ports."""
    sourceLabels: Labels = Map()
    """Restricts the rule to the sidecars of calling workloads that have all these labels. Gateways ignore it."""
    gateways: tuple[str, ...] = ()
    """Restricts the rule to these of the VirtualService's ``gateways``, where ``mesh`` means the sidecars."""
    sourceNamespace: str = ""
    """Restricts the rule to the sidecars of calling workloads in this namespace. Gateways ignore it."""


@attrs.frozen
class TLSRoute:
    """A rule for TLS connections, which the proxy routes by server name without decrypting them."""

    match: tuple[TLSMatchAttributes, ...]
    """The rule applies if any of these conditions matches."""
    route: tuple[RouteDestination, ...] = ()
    """The services that get the connections, with their shares."""


@attrs.frozen
class L4MatchAttributes:
    """A condition on TCP connections. All fields that you set must match."""

    destinationSubnets: tuple[str, ...] = ()
    """At a sidecar, matches the address that the client called, as in ``10.1.0.0/16``. Gateways ignore it."""
    port: UInt32 = 0
    """Restricts the rule to connections to this port of the service or gateway. With 0, it applies to all ports."""
    sourceSubnet: str = ""
    sourceLabels: Labels = Map()
    """Restricts the rule to the sidecars of calling workloads that have all these labels. Gateways ignore it."""
    gateways: tuple[str, ...] = ()
    """Restricts the rule to these of the VirtualService's ``gateways``, where ``mesh`` means the sidecars."""
    sourceNamespace: str = ""
    """Restricts the rule to the sidecars of calling workloads in this namespace. Gateways ignore it."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"sourceSubnet": "Istio does not read it either: use sourceLabels or sourceNamespace to match clients"}
    )


@attrs.frozen
class TCPRoute:
    """A rule for TCP connections."""

    match: tuple[L4MatchAttributes, ...] = ()
    """The rule applies if any of these conditions matches. Without conditions, it applies to all connections."""
    route: tuple[RouteDestination, ...] = ()
    """The services that get the connections, with their shares."""


@attrs.frozen
class VirtualService:
    """Routes the requests and connections for a host, and sets their timeouts, retries and headers."""

    hosts: tuple[str, ...] = attrs.field(default=(), converter=full_names)
    """The hosts that clients call, such as ``reviews``, ``shop.example.com`` or ``*.example.com``; a short name means a
    service of this namespace. Leave it out only in a delegate."""
    gateways: tuple[str, ...] = ()
    """The Gateways that use these routes, as ``NAME`` or ``NAMESPACE/NAME``, and ``mesh`` for all sidecars. The default
    is ``[mesh]``."""
    http: tuple[HTTPRoute, ...] = ()
    """The rules for HTTP and gRPC requests. The first one that matches applies, and if none does, the response is 404.
    """
    tls: tuple[TLSRoute, ...] = ()
    """The rules for TLS connections that the proxy forwards without decrypting them. The most specific match applies,
    such as an exact server name before a wildcard, and among equal ones the first."""
    tcp: tuple[TCPRoute, ...] = ()
    """The rules for other TCP connections. The first one that matches applies, except that a narrower
    ``destinationSubnets`` takes precedence over a wider one."""
    exportTo: tuple[str, ...] = ()
    """The namespaces whose proxies use these routes: names, ``.`` for this one, or ``*`` for all. The default is
    MeshConfig's ``defaultVirtualServiceExportTo``, which is all."""
