"""The kinds HTTPRoute, GRPCRoute, TLSRoute and TCPRoute of `gateway.networking.k8s.io`. Pure.

For a TLSRoute or a TCPRoute, the gateway forwards the bytes of the connections and does not interpret them.

Sources: ``apis/v1/{httproute,grpcroute,tlsroute,tcproute}_types.go`` of the Gateway API.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, ClassVar

import attrs

from meshd.config.kinds.fields import Duration, Int32, Map, Natural, Range
from meshd.config.kinds.gateway_api.references import (
    NO_EXTENSIONS,
    BackendRef,
    DefaultScope,
    HTTPExternalAuthFilter,
    HTTPHeaderFilter,
    HTTPRequestMirrorFilter,
    LocalObjectReference,
    ParentReference,
    SessionPersistence,
)


class PathMatchType(StrEnum):
    """``PathPrefix`` compares whole segments: ``/foo`` is a prefix of ``/foo/bar`` and not of ``/foobar``."""

    EXACT = "Exact"
    PATH_PREFIX = "PathPrefix"
    REGULAR_EXPRESSION = "RegularExpression"


class MatchType(StrEnum):
    """How to compare the value of a header or query parameter."""

    EXACT = "Exact"
    REGULAR_EXPRESSION = "RegularExpression"


class HTTPMethod(StrEnum):
    """The methods that a route can match."""

    GET = "GET"
    HEAD = "HEAD"
    POST = "POST"
    PUT = "PUT"
    DELETE = "DELETE"
    CONNECT = "CONNECT"
    OPTIONS = "OPTIONS"
    TRACE = "TRACE"
    PATCH = "PATCH"


class CORSMethod(StrEnum):
    """The methods that the response to a CORS preflight can allow; ``*`` allows all."""

    GET = "GET"
    HEAD = "HEAD"
    POST = "POST"
    PUT = "PUT"
    DELETE = "DELETE"
    CONNECT = "CONNECT"
    OPTIONS = "OPTIONS"
    TRACE = "TRACE"
    PATCH = "PATCH"
    ANY = "*"


class FilterType(StrEnum):
    """The type of a filter; it selects the field that has the settings."""

    REQUEST_HEADER_MODIFIER = "RequestHeaderModifier"
    RESPONSE_HEADER_MODIFIER = "ResponseHeaderModifier"
    REQUEST_MIRROR = "RequestMirror"
    REQUEST_REDIRECT = "RequestRedirect"
    URL_REWRITE = "URLRewrite"
    EXTENSION_REF = "ExtensionRef"
    EXTERNAL_AUTH = "ExternalAuth"
    CORS = "CORS"


class PathModifierType(StrEnum):
    """The part of a path that is replaced."""

    REPLACE_FULL_PATH = "ReplaceFullPath"
    REPLACE_PREFIX_MATCH = "ReplacePrefixMatch"


class RedirectScheme(StrEnum):
    """The scheme of a redirect."""

    HTTP = "http"
    HTTPS = "https"


@attrs.frozen
class HTTPPathMatch:
    """A condition on the path, without the query string."""

    type: PathMatchType = PathMatchType.PATH_PREFIX
    """How to compare the path. ``PathPrefix`` compares whole segments, so ``/api`` matches ``/api/users`` but not
    ``/apis``."""
    value: str = "/"
    """The path, the prefix, or an RE2 expression that must match the whole path."""


@attrs.frozen
class HTTPHeaderMatch:
    """A condition on a header."""

    name: str
    """The header's name, in any case. If several conditions have the same name, only the first counts."""
    value: str
    """The value that the header must have."""
    type: MatchType = MatchType.EXACT
    """With ``RegularExpression``, ``value`` is an RE2 expression that must match the whole header."""


@attrs.frozen
class HTTPQueryParamMatch:
    """A condition on a query parameter."""

    name: str
    """The parameter's name, which is case-sensitive. If several conditions have the same name, only the first counts.
    """
    value: str
    """The value that the parameter must have."""
    type: MatchType = MatchType.EXACT
    """With ``RegularExpression``, ``value`` is an RE2 expression that must match the parameter's whole value."""


@attrs.frozen
class HTTPRouteMatch:
    """A condition on requests. All fields that you set must match."""

    path: HTTPPathMatch | None = None
    """Matches the path. The default is the prefix ``/``, which matches all."""
    headers: tuple[HTTPHeaderMatch, ...] = ()
    """Conditions on headers, which must all match."""
    queryParams: tuple[HTTPQueryParamMatch, ...] = ()
    """Conditions on query parameters, which must all match."""
    method: HTTPMethod | None = None
    """Matches the method. Without it, all methods match."""


@attrs.frozen
class HTTPPathModifier:
    """Replaces the path, or its prefix."""

    type: PathModifierType
    """Selects which of the other two fields you set."""
    replaceFullPath: str | None = None
    """The new path, such as ``/new``."""
    replacePrefixMatch: str | None = None
    """Replaces the prefix that the rule matched, so ``/`` removes it. The rule's matches must have the type
    ``PathPrefix``."""


@attrs.frozen
class HTTPRequestRedirectFilter:
    """Responds with a redirect. The new URL keeps each part of the request's URL that you do not set."""

    scheme: RedirectScheme | None = None
    """Replaces the scheme."""
    hostname: str | None = None
    """Replaces the host, as in ``www.example.com``."""
    path: HTTPPathModifier | None = None
    port: Int32 | None = None
    """Replaces the port. The default is 80 or 443 if you set ``scheme``, and otherwise the port that the client called.
    """
    statusCode: Annotated[int, Range(301, 308)] = 302
    """The status: 301, 302, 303, 307 or 308."""


@attrs.frozen
class HTTPURLRewriteFilter:
    """Changes the path or the host of a request before the proxy forwards it."""

    hostname: str | None = None
    """The new Host header."""
    path: HTTPPathModifier | None = None


@attrs.frozen
class HTTPCORSFilter:
    """Lets web pages from other origins call this rule (CORS). The proxy answers all preflights itself."""

    allowOrigins: tuple[str, ...] = ()
    """The origins that may call, such as ``https://www.example.com``, ``https://*.example.com`` or ``*``."""
    allowCredentials: bool | None = None
    """With ``true``, pages may send cookies and other credentials."""
    allowMethods: tuple[CORSMethod, ...] = ()
    """The methods that pages may use; ``"*"`` allows all."""
    allowHeaders: tuple[str, ...] = ()
    """The request headers that pages may send, such as ``[authorization]``; ``"*"`` allows all."""
    exposeHeaders: tuple[str, ...] = ()
    """The response headers that scripts may read, in addition to the basic ones."""
    maxAge: Int32 = 5
    """The seconds for which a browser may cache the response to a preflight."""


@attrs.frozen
class HTTPRouteFilter:
    """One step that changes, copies, checks or answers a request."""

    type: FilterType
    """The kind of filter. Also set the field of the same name, such as ``urlRewrite`` for ``URLRewrite``."""
    requestHeaderModifier: HTTPHeaderFilter | None = None
    """Changes the request's headers before the proxy forwards it."""
    responseHeaderModifier: HTTPHeaderFilter | None = None
    """Changes the response's headers before the client gets it."""
    requestMirror: HTTPRequestMirrorFilter | None = None
    requestRedirect: HTTPRequestRedirectFilter | None = None
    """Responds with a redirect. The rule then cannot have ``backendRefs`` or ``urlRewrite``."""
    urlRewrite: HTTPURLRewriteFilter | None = None
    cors: HTTPCORSFilter | None = None
    extensionRef: LocalObjectReference | None = None
    """Names another product's filter, which meshd cannot run, so the rule's requests get 500."""
    externalAuth: HTTPExternalAuthFilter | None = None

    # A request without this filter could pass although the filter would have rejected it.
    PARTLY: ClassVar[Map[str, str]] = Map({"extensionRef": NO_EXTENSIONS})


@attrs.frozen
class HTTPBackendRef(BackendRef):
    """One destination of a rule, with its share of the requests."""

    filters: tuple[HTTPRouteFilter, ...] = ()
    """Filters only for the requests that go to this destination. If the rule has several destinations, they can only
    change headers."""


@attrs.frozen
class HTTPRouteTimeouts:
    """Time limits for requests, which get 504 if they exceed one. By default, or with ``0s``, there is none."""

    request: Duration | None = None
    """The time limit for the whole response, including retries, such as ``10s``."""
    backendRequest: Duration | None = None
    """The time limit of each attempt, which cannot be longer than ``request``. If the rule has no ``retry``, it limits
    all attempts together."""


@attrs.frozen
class HTTPRouteRetry:
    """Repeats a request after a connection failure, a reset or a ``backendRequest`` timeout.

    In these cases, POST, PATCH and gRPC calls are repeated only if the service has not received them.
    """

    codes: tuple[Int32, ...] = ()
    """Statuses from 400 to 599 that also cause a retry, for all methods."""
    attempts: Natural = 1
    """The maximum number of retries after the first attempt."""
    backoff: Duration | None = None
    """The minimum pause before a retry, such as ``100ms``. Without it, the first pause is random, and at most 25 ms."""


@attrs.frozen
class HTTPRouteRule:
    """Selects requests, and says where they go."""

    name: str | None = None
    """A name for the rule, which appears in access logs. The default is ``NAMESPACE.ROUTE.INDEX``."""
    matches: tuple[HTTPRouteMatch, ...] = ()
    """The rule applies if any of these conditions matches. Without conditions, it applies to all requests."""
    filters: tuple[HTTPRouteFilter, ...] = ()
    """Header changes, redirects, rewrites, mirrors, CORS and authorization for these requests."""
    backendRefs: tuple[HTTPBackendRef, ...] = ()
    """The services that get the requests, with their shares. Without them or a redirect, the response is 500."""
    timeouts: HTTPRouteTimeouts | None = None
    retry: HTTPRouteRetry | None = None
    """When and how often to repeat a failed request. The default is MeshConfig's ``defaultHttpRetryPolicy``, or else
    two retries after connection errors."""
    sessionPersistence: SessionPersistence | None = None


@attrs.frozen
class HTTPRoute:
    """Routes HTTP requests by host, path or header, at a Gateway or between services."""

    parentRefs: tuple[ParentReference, ...] = ()
    """The Gateways that use this route, or the services to whose callers it applies."""
    hostnames: tuple[str, ...] = ()
    """The hosts to route at a Gateway, such as ``shop.example.com`` or ``*.example.com``. The default is all hosts of
    the listener."""
    rules: tuple[HTTPRouteRule, ...] = (HTTPRouteRule(),)
    """The rules, of which the most specific match applies: an exact path, the longest prefix, a regular expression, and
    last the prefix ``/`` without other conditions. Ties go to a match with a method, then with more headers, then with
    more query parameters, then to the first."""
    useDefaultGateways: DefaultScope = DefaultScope.NONE
    """With ``All``, the route also attaches to each Gateway with ``defaultScope: All`` that accepts it."""


# ``gateway.networking.k8s.io`` GRPCRoute: routes for the calls of gRPC services and methods.


class GRPCFilterType(StrEnum):
    """The type of a filter; it selects the field that has the settings."""

    REQUEST_HEADER_MODIFIER = "RequestHeaderModifier"
    RESPONSE_HEADER_MODIFIER = "ResponseHeaderModifier"
    REQUEST_MIRROR = "RequestMirror"
    EXTENSION_REF = "ExtensionRef"


@attrs.frozen
class GRPCMethodMatch:
    """Matches a gRPC service, one of its methods, or a method of any service."""

    type: MatchType = MatchType.EXACT
    """With ``RegularExpression``, ``service`` and ``method`` are RE2 expressions."""
    service: str | None = None
    """The service with its package, such as ``shop.Orders``. Without it, all services match."""
    method: str | None = None
    """The method, such as ``Create``. Without it, all methods match."""


@attrs.frozen
class GRPCRouteMatch:
    """A condition on gRPC calls. All fields that you set must match."""

    method: GRPCMethodMatch | None = None
    """Matches the service and method. Without it, all calls match."""
    headers: tuple[HTTPHeaderMatch, ...] = ()
    """Conditions on the call's metadata, which must all match."""


@attrs.frozen
class GRPCRouteFilter:
    """One step that changes or copies a call."""

    type: GRPCFilterType
    """The kind of filter. Also set the field of the same name, such as ``requestMirror`` for ``RequestMirror``."""
    requestHeaderModifier: HTTPHeaderFilter | None = None
    """Changes the call's metadata before the proxy forwards it."""
    responseHeaderModifier: HTTPHeaderFilter | None = None
    """Changes the response's headers before the client gets it."""
    requestMirror: HTTPRequestMirrorFilter | None = None
    extensionRef: LocalObjectReference | None = None
    """Names another product's filter, which meshd cannot run, so the rule's calls fail."""

    PARTLY: ClassVar[Map[str, str]] = Map({"extensionRef": NO_EXTENSIONS})


@attrs.frozen
class GRPCBackendRef(BackendRef):
    """One destination of a rule, with its share of the calls."""

    filters: tuple[GRPCRouteFilter, ...] = ()
    """Filters only for the calls that go to this destination. If the rule has several destinations, they can only
    change headers."""


@attrs.frozen
class GRPCRouteRule:
    """Selects gRPC calls, and says where they go."""

    name: str | None = None
    """A name for the rule, which appears in access logs. The default is ``NAMESPACE.ROUTE.INDEX``."""
    matches: tuple[GRPCRouteMatch, ...] = ()
    """The rule applies if any of these conditions matches. Without conditions, it applies to all calls."""
    filters: tuple[GRPCRouteFilter, ...] = ()
    """Header changes and mirrors for these calls."""
    backendRefs: tuple[GRPCBackendRef, ...] = ()
    """The services that get the calls, with their shares. Without them, the calls fail."""
    sessionPersistence: SessionPersistence | None = None


@attrs.frozen
class GRPCRoute:
    """Routes gRPC calls by service, method or metadata, at a Gateway or between services."""

    parentRefs: tuple[ParentReference, ...] = ()
    """The Gateways that use this route, or the services to whose callers it applies."""
    hostnames: tuple[str, ...] = ()
    """The hosts to route at a Gateway, such as ``api.example.com`` or ``*.example.com``. The default is all hosts of
    the listener."""
    rules: tuple[GRPCRouteRule, ...] = ()
    """The rules, of which the most specific match applies. Among equal ones, the first applies."""
    useDefaultGateways: DefaultScope = DefaultScope.NONE
    """With ``All``, the route also attaches to each Gateway with ``defaultScope: All`` that accepts it."""


# ``gateway.networking.k8s.io`` TLSRoute and TCPRoute: routes for TLS and TCP connections.


@attrs.frozen
class TLSRouteRule:
    """Says where the connections of a TLSRoute go."""

    backendRefs: tuple[BackendRef, ...]
    """The services that get the connections, with their shares."""
    name: str | None = None
    """A name for the rule, for your own reference."""


@attrs.frozen
class TLSRoute:
    """Routes TLS connections by their server name (SNI), without reading the requests inside."""

    rules: tuple[TLSRouteRule, ...]
    """Exactly one rule, with the destinations."""
    parentRefs: tuple[ParentReference, ...] = ()
    """The Gateways whose ``TLS`` listeners use this route, or the services to whose callers it applies."""
    hostnames: tuple[str, ...] = ()
    """The server names to route, such as ``db.example.com`` or ``*.example.com``. The default is all hosts of the
    listener."""
    useDefaultGateways: DefaultScope = DefaultScope.NONE
    """With ``All``, the route also attaches to each Gateway with ``defaultScope: All`` that accepts it."""


@attrs.frozen
class TCPRouteRule:
    """Says where the connections of a TCPRoute go."""

    backendRefs: tuple[BackendRef, ...]
    """The services that get the connections, with their shares."""
    name: str | None = None
    """A name for the rule, for your own reference."""


@attrs.frozen
class TCPRoute:
    """Forwards all TCP connections of a port to a service, such as a database."""

    rules: tuple[TCPRouteRule, ...]
    """Exactly one rule, with the destinations."""
    parentRefs: tuple[ParentReference, ...] = ()
    """The Gateways whose ``TCP`` listeners use this route, or the services to whose callers it applies."""
    useDefaultGateways: DefaultScope = DefaultScope.NONE
    """With ``All``, the route also attaches to each Gateway with ``defaultScope: All`` that accepts it."""
