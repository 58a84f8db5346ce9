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
    """A condition on the path."""

    type: PathMatchType = PathMatchType.PATH_PREFIX
    value: str = "/"


@attrs.frozen
class HTTPHeaderMatch:
    """A condition on a header. If several conditions have the same name, only the first counts."""

    name: str
    value: str
    type: MatchType = MatchType.EXACT


@attrs.frozen
class HTTPQueryParamMatch:
    """A condition on a query parameter. If several conditions have the same name, only the first counts."""

    name: str
    value: str
    type: MatchType = MatchType.EXACT


@attrs.frozen
class HTTPRouteMatch:
    """A condition on requests: all fields must match. Without a path, the prefix is ``/``."""

    path: HTTPPathMatch | None = None
    headers: tuple[HTTPHeaderMatch, ...] = ()
    queryParams: tuple[HTTPQueryParamMatch, ...] = ()
    method: HTTPMethod | None = None


@attrs.frozen
class HTTPPathModifier:
    """The new path."""

    type: PathModifierType
    replaceFullPath: str | None = None
    replacePrefixMatch: str | None = None


@attrs.frozen
class HTTPRequestRedirectFilter:
    """Respond with a redirect. Fields that are not set keep the value of the request."""

    scheme: RedirectScheme | None = None
    hostname: str | None = None
    path: HTTPPathModifier | None = None
    port: Int32 | None = None
    statusCode: Annotated[int, Range(301, 308)] = 302


@attrs.frozen
class HTTPURLRewriteFilter:
    """Changes of path or host before forwarding."""

    hostname: str | None = None
    path: HTTPPathModifier | None = None


@attrs.frozen
class HTTPCORSFilter:
    """The origins that may send cross-origin requests (CORS)."""

    allowOrigins: tuple[str, ...] = ()
    allowCredentials: bool | None = None
    allowMethods: tuple[CORSMethod, ...] = ()
    allowHeaders: tuple[str, ...] = ()
    exposeHeaders: tuple[str, ...] = ()
    maxAge: Int32 = 5


@attrs.frozen
class HTTPRouteFilter:
    """One change of a request or its response; ``type`` selects the field that has the settings."""

    type: FilterType
    requestHeaderModifier: HTTPHeaderFilter | None = None
    responseHeaderModifier: HTTPHeaderFilter | None = None
    requestMirror: HTTPRequestMirrorFilter | None = None
    requestRedirect: HTTPRequestRedirectFilter | None = None
    urlRewrite: HTTPURLRewriteFilter | None = None
    cors: HTTPCORSFilter | None = None
    extensionRef: LocalObjectReference | None = None
    externalAuth: HTTPExternalAuthFilter | None = None

    # A request without this filter could pass although the filter would have rejected it.
    PARTLY: ClassVar[Map[str, str]] = Map({"extensionRef": NO_EXTENSIONS})


@attrs.frozen
class HTTPBackendRef(BackendRef):
    """One destination of a rule. It gets its weight's share of the sum of all weights."""

    filters: tuple[HTTPRouteFilter, ...] = ()


@attrs.frozen
class HTTPRouteTimeouts:
    """Timeouts of the whole request and of one attempt; 0 means no timeout."""

    request: Duration | None = None
    backendRequest: Duration | None = None


@attrs.frozen
class HTTPRouteRetry:
    """When to retry, and how often."""

    codes: tuple[Int32, ...] = ()
    attempts: Natural = 1
    backoff: Duration | None = None


@attrs.frozen
class HTTPRouteRule:
    """What to do with requests that match any of the matches; without matches, with all requests."""

    name: str | None = None
    matches: tuple[HTTPRouteMatch, ...] = ()
    filters: tuple[HTTPRouteFilter, ...] = ()
    backendRefs: tuple[HTTPBackendRef, ...] = ()
    timeouts: HTTPRouteTimeouts | None = None
    retry: HTTPRouteRetry | None = None
    sessionPersistence: SessionPersistence | None = None


@attrs.frozen
class HTTPRoute:
    """The rules of one or several hosts. If several rules match a request, the most specific one applies."""

    parentRefs: tuple[ParentReference, ...] = ()
    hostnames: tuple[str, ...] = ()
    rules: tuple[HTTPRouteRule, ...] = (HTTPRouteRule(),)
    useDefaultGateways: DefaultScope = DefaultScope.NONE


# ``gateway.networking.k8s.io`` GRPCRoute: routes for the calls of gRPC services and methods.


class GRPCFilterType(StrEnum):
    """The type of a filter; it selects the field that has the settings."""

    REQUEST_HEADER_MODIFIER = "RequestHeaderModifier"
    RESPONSE_HEADER_MODIFIER = "ResponseHeaderModifier"
    REQUEST_MIRROR = "RequestMirror"
    EXTENSION_REF = "ExtensionRef"


@attrs.frozen
class GRPCMethodMatch:
    """A gRPC service, one of its methods, or one method name of any service."""

    type: MatchType = MatchType.EXACT
    service: str | None = None
    method: str | None = None


@attrs.frozen
class GRPCRouteMatch:
    """A condition on calls: all fields must match. Without a method, all methods match."""

    method: GRPCMethodMatch | None = None
    headers: tuple[HTTPHeaderMatch, ...] = ()


@attrs.frozen
class GRPCRouteFilter:
    """One change of a call or its response; ``type`` selects the field that has the settings."""

    type: GRPCFilterType
    requestHeaderModifier: HTTPHeaderFilter | None = None
    responseHeaderModifier: HTTPHeaderFilter | None = None
    requestMirror: HTTPRequestMirrorFilter | None = None
    extensionRef: LocalObjectReference | None = None

    PARTLY: ClassVar[Map[str, str]] = Map({"extensionRef": NO_EXTENSIONS})


@attrs.frozen
class GRPCBackendRef(BackendRef):
    """One destination of a rule. It gets its weight's share of the sum of all weights."""

    filters: tuple[GRPCRouteFilter, ...] = ()


@attrs.frozen
class GRPCRouteRule:
    """What to do with calls that match any of the matches; without matches, with all calls."""

    name: str | None = None
    matches: tuple[GRPCRouteMatch, ...] = ()
    filters: tuple[GRPCRouteFilter, ...] = ()
    backendRefs: tuple[GRPCBackendRef, ...] = ()
    sessionPersistence: SessionPersistence | None = None


@attrs.frozen
class GRPCRoute:
    """The rules of one or several hosts."""

    parentRefs: tuple[ParentReference, ...] = ()
    hostnames: tuple[str, ...] = ()
    rules: tuple[GRPCRouteRule, ...] = ()
    useDefaultGateways: DefaultScope = DefaultScope.NONE


# ``gateway.networking.k8s.io`` TLSRoute and TCPRoute: routes for TLS and TCP connections.


@attrs.frozen
class TLSRouteRule:
    """The destinations of connections."""

    backendRefs: tuple[BackendRef, ...]
    name: str | None = None


@attrs.frozen
class TLSRoute:
    """Routes TLS connections by server name (SNI). It has exactly one rule."""

    rules: tuple[TLSRouteRule, ...]
    parentRefs: tuple[ParentReference, ...] = ()
    hostnames: tuple[str, ...] = ()
    useDefaultGateways: DefaultScope = DefaultScope.NONE


@attrs.frozen
class TCPRouteRule:
    """The destinations of connections."""

    backendRefs: tuple[BackendRef, ...]
    name: str | None = None


@attrs.frozen
class TCPRoute:
    """Routes all connections to a port. It has exactly one rule."""

    rules: tuple[TCPRouteRule, ...]
    parentRefs: tuple[ParentReference, ...] = ()
    useDefaultGateways: DefaultScope = DefaultScope.NONE
