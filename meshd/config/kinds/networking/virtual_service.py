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
    """A service, optionally one of its subsets and one of its ports."""

    host: str = attrs.field(converter=full_name)
    subset: str = ""
    port: PortSelector | None = None


@attrs.frozen
class HeaderOperations:
    """Changes of headers, applied in this order: remove, set, add."""

    set: Labels = Map()
    add: Labels = Map()
    remove: tuple[str, ...] = ()


@attrs.frozen
class Headers:
    """Changes of the headers of the request and of the response."""

    request: HeaderOperations | None = None
    response: HeaderOperations | None = None


@attrs.frozen
class HTTPMatchRequest:
    """A condition on requests: all fields must match.

    ``sourceLabels``, ``sourceNamespace`` and ``gateways`` are conditions on the proxy, not on the request.
    """

    name: str = ""
    uri: StringMatch | None = None
    scheme: StringMatch | None = None
    method: StringMatch | None = None
    authority: StringMatch | None = None
    headers: Map[str, StringMatch] = Map()
    port: UInt32 = 0
    sourceLabels: Labels = Map()
    gateways: tuple[str, ...] = ()
    queryParams: Map[str, StringMatch] = Map()
    ignoreUriCase: bool = False
    withoutHeaders: Map[str, StringMatch] = Map()
    sourceNamespace: str = ""
    statPrefix: str = ""


_REMOVED_HEADER_FIELDS = dict.fromkeys(
    ("appendRequestHeaders", "appendResponseHeaders", "removeResponseHeaders"), "Istio has removed it; use headers"
)
"""An API server drops these fields. ``removeRequestHeaders`` stays an error, because it could remove a forged header."""


@attrs.frozen
class HTTPRouteDestination:
    """One destination of a route. If there are several, a destination with weight 0 gets no requests."""

    destination: Destination
    weight: Int32 = 0
    headers: Headers | None = None

    IRRELEVANT: ClassVar[Map[str, str]] = Map(_REMOVED_HEADER_FIELDS)


@attrs.frozen
class RouteDestination:
    """One destination of a TCP or TLS route."""

    destination: Destination
    weight: Int32 = 0


class RedirectPortSelection(StrEnum):
    """The source of the port in a redirect."""

    FROM_PROTOCOL_DEFAULT = "FROM_PROTOCOL_DEFAULT"
    FROM_REQUEST_PORT = "FROM_REQUEST_PORT"


@attrs.frozen
class HTTPRedirect:
    """Respond with a redirect. Fields that are not set keep the value of the request."""

    uri: str = ""
    authority: str = ""
    port: UInt32 | None = None
    derivePort: RedirectPortSelection | None = None
    scheme: str = ""
    redirectCode: UInt32 = 0
    prefixRewrite: str = ""


@attrs.frozen
class HTTPBody:
    """Exactly one of the two fields; ``bytes`` is base64."""

    string: str | None = None
    bytes: Base64 | None = None


@attrs.frozen
class HTTPDirectResponse:
    """Respond directly with this status and body."""

    status: UInt32
    body: HTTPBody | None = None
    reason: str = attrs.field(default="", metadata={"derived": True})
    """Why meshd refuses the requests of a rule. Only conversions of other kinds set this."""


@attrs.frozen
class Delegate:
    """Another VirtualService that has the routes for this match."""

    name: str = ""
    namespace: str = ""


@attrs.frozen
class RegexRewrite:
    r"""RE2 pattern and substitution (``\1``)."""

    match: str = ""
    rewrite: str = ""


@attrs.frozen
class HTTPRewrite:
    """Changes of path or authority before forwarding."""

    uri: str = ""
    authority: str = ""
    uriRegexRewrite: RegexRewrite | None = None


@attrs.frozen
class HTTPRetry:
    """Retries. ``attempts`` 0 or absent turns them off; an empty ``retryOn`` means the default list."""

    attempts: Int32 | None = None
    perTryTimeout: Duration | None = None
    retryOn: str = ""
    retryRemoteLocalities: bool | None = None
    retryIgnorePreviousHosts: bool | None = None
    backoff: Duration | None = None
    min_backoff: Duration | None = attrs.field(default=None, metadata={"derived": True})
    """Istio's ``backoff`` limits a random pause. That of the Gateway API is a minimum."""


@attrs.frozen
class Delay:
    """``HTTPFaultInjection.Delay``. Without a percentage it has no effect.

    ``exponentialDelay`` is the mean of an exponential distribution of delays.
    """

    fixedDelay: Duration | None = None
    exponentialDelay: Duration | None = None
    percent: Int32 | None = None
    percentage: Percent | None = None


@attrs.frozen
class Abort:
    """``HTTPFaultInjection.Abort``. Without a percentage it has no effect.

    ``http2Error`` resets the stream with this error code, such as ``REFUSED_STREAM``; over HTTP/1.1 it closes the
    connection.
    """

    httpStatus: Int32 | None = None
    grpcStatus: str | None = None
    http2Error: str | None = None
    percentage: Percent | None = None


@attrs.frozen
class HTTPFaultInjection:
    """First the delay, then the abort; each has its own probability."""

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
    """The allowed origins. ``allowOrigin`` is the old form of ``allowOrigins``: exact values, or ``*``."""

    allowOrigin: tuple[str, ...] = ()
    allowOrigins: tuple[StringMatch, ...] = ()
    allowMethods: tuple[str, ...] = ()
    allowHeaders: tuple[str, ...] = ()
    exposeHeaders: tuple[str, ...] = ()
    maxAge: Duration | None = None
    allowCredentials: bool | None = None
    unmatchedPreflights: UnmatchedPreflights = UnmatchedPreflights.UNSPECIFIED


@attrs.frozen
class HTTPMirrorPolicy:
    """A mirror: copies a share of the requests; without a percentage, all requests."""

    destination: Destination
    percentage: Percent | None = None


@attrs.frozen
class RouteAuthorizer:
    """The filter ExternalAuth of a route of the Gateway API."""

    destination: Destination
    settings: HTTPExternalAuthFilter
    headers: HeaderOperations | None = None
    """The changes of the request before the check."""


@attrs.frozen
class HTTPRoute:
    """A route. The first route that matches applies. A route without ``match`` matches all requests."""

    name: str = ""
    match: tuple[HTTPMatchRequest, ...] = ()
    route: tuple[HTTPRouteDestination, ...] = ()
    redirect: HTTPRedirect | None = None
    directResponse: HTTPDirectResponse | None = None
    delegate: Delegate | None = None
    rewrite: HTTPRewrite | None = None
    timeout: Duration | None = None
    retries: HTTPRetry | None = None
    fault: HTTPFaultInjection | None = None
    mirror: Destination | None = None
    mirrors: tuple[HTTPMirrorPolicy, ...] = ()
    mirrorPercent: UInt32 | None = None
    mirrorPercentage: Percent | None = None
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
    """A condition on TLS connections that the proxy does not terminate: the SNI."""

    sniHosts: tuple[str, ...] = attrs.field(converter=full_names)
    destinationSubnets: tuple[str, ...] = ()
    port: UInt32 = 0
    sourceLabels: Labels = Map()
    gateways: tuple[str, ...] = ()
    sourceNamespace: str = ""


@attrs.frozen
class TLSRoute:
    """A route for TLS connections. The first route that matches applies."""

    match: tuple[TLSMatchAttributes, ...]
    route: tuple[RouteDestination, ...] = ()


@attrs.frozen
class L4MatchAttributes:
    """A condition on TCP connections."""

    destinationSubnets: tuple[str, ...] = ()
    port: UInt32 = 0
    sourceSubnet: str = ""
    sourceLabels: Labels = Map()
    gateways: tuple[str, ...] = ()
    sourceNamespace: str = ""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"sourceSubnet": "Istio does not read it either: use sourceLabels or sourceNamespace to match clients"}
    )


@attrs.frozen
class TCPRoute:
    """A route for TCP connections.

    The first route that matches applies. A route without ``match`` matches all connections.
    """

    match: tuple[L4MatchAttributes, ...] = ()
    route: tuple[RouteDestination, ...] = ()


@attrs.frozen
class VirtualService:
    """Routes for hosts. Empty ``gateways`` mean ``("mesh",)``, an empty ``exportTo`` means ``("*",)``."""

    hosts: tuple[str, ...] = attrs.field(default=(), converter=full_names)
    gateways: tuple[str, ...] = ()
    http: tuple[HTTPRoute, ...] = ()
    tls: tuple[TLSRoute, ...] = ()
    tcp: tuple[TCPRoute, ...] = ()
    exportTo: tuple[str, ...] = ()
