"""Converts the rules and filters of HTTPRoutes and GRPCRoutes to routes of VirtualServices. Pure.

Source: Istio's ``pilot/pkg/config/kube/gateway/conversion.go`` (``convertHTTPRoute`` and ``sortHTTPRoutes`` for
rules, ``createGRPCURIMatch`` for gRPC methods, and ``createRedirectFilter``, ``createRewriteFilter``,
``createHeadersFilter`` and ``createCorsFilter`` for filters).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.config.kinds.fields import Duration, Map, StringMatch
from meshd.config.kinds.gateway_api.references import HTTPHeader, HTTPHeaderFilter
from meshd.config.kinds.gateway_api.routes import (
    FilterType,
    GRPCBackendRef,
    GRPCMethodMatch,
    GRPCRoute,
    GRPCRouteFilter,
    GRPCRouteRule,
    HTTPBackendRef,
    HTTPCORSFilter,
    HTTPHeaderMatch,
    HTTPPathMatch,
    HTTPQueryParamMatch,
    HTTPRequestRedirectFilter,
    HTTPRoute,
    HTTPRouteFilter,
    HTTPRouteMatch,
    HTTPRouteRetry,
    HTTPRouteRule,
    HTTPURLRewriteFilter,
    MatchType,
    PathMatchType,
    PathModifierType,
)
from meshd.config.kinds.networking.virtual_service import (
    CorsPolicy,
    Destination,
    HeaderOperations,
    Headers,
    HTTPDirectResponse,
    HTTPMatchRequest,
    HTTPMirrorPolicy,
    HTTPRedirect,
    HTTPRetry,
    HTTPRewrite,
    HTTPRouteDestination,
    RedirectPortSelection,
    RegexRewrite,
    RouteAuthorizer,
    UnmatchedPreflights,
)
from meshd.config.kinds.networking.virtual_service import HTTPRoute as IstioHTTPRoute
from meshd.config.model.discovery.services import with_session_name
from meshd.config.model.gateway_api.backends import NOT_SUPPORTED, Backends
from meshd.config.model.unsupported.parts import UnsupportedPart, accepts_unenforced, refusal_reason
from meshd.config.yaml.document import Document, Key
from meshd.policy.ext_authz.headers import reserved_spellings

WHOLE_PATH: Final = "^/.*$"


@attrs.define
class RouteFilterSettings:
    """The settings from a list of filters. ``is_supported`` is False if one of them has an unknown type."""

    headers: Headers | None = None
    redirect: HTTPRedirect | None = None
    rewrite: HTTPRewrite | None = None
    mirrors: tuple[HTTPMirrorPolicy, ...] = ()
    cors: CorsPolicy | None = None
    authorizer: RouteAuthorizer | None = None
    is_supported: bool = True


def merge_route_filters(filters: Iterable[HTTPRouteFilter], backends: Backends, referrer: Key) -> RouteFilterSettings:
    """The settings from the filters of a rule."""
    settings = RouteFilterSettings()
    for each in filters:
        # Validation ensures that a filter has the field of its type.
        request, response = _operations(each.requestHeaderModifier), _operations(each.responseHeaderModifier)
        if request or response:
            before = settings.headers or Headers()
            settings.headers = Headers(request or before.request, response or before.response)
        elif each.requestRedirect is not None:
            settings.redirect = _redirect(each.requestRedirect)
        elif each.urlRewrite is not None:
            settings.rewrite = _rewrite(each.urlRewrite)
        elif each.cors is not None:
            settings.cors = _cors(each.cors)
        elif each.externalAuth is not None:
            # Earlier changes of the request belong to the check. Otherwise they could remove the authorizer's headers.
            before = settings.headers or Headers()
            destination = backends.destination(each.externalAuth.backendRef, referrer)
            settings.authorizer = RouteAuthorizer(destination, each.externalAuth, before.request)
            settings.headers = None if before.response is None else Headers(None, before.response)
        elif each.requestMirror is None:
            settings.is_supported = False
        elif mirror := backends.mirror(each.requestMirror, referrer):
            settings.mirrors += (mirror,)
    return settings


def _operations(edits: HTTPHeaderFilter | None) -> HeaderOperations | None:
    if edits is None:
        return None
    return HeaderOperations(_first_of_each_name(edits.set), _first_of_each_name(edits.add), edits.remove)


def _first_of_each_name(headers: Iterable[HTTPHeader]) -> Map[str, str]:
    """If several entries have the same name, whatever the case, the first one counts."""
    values: dict[str, str] = {}
    for header in headers:
        values.setdefault(header.name.lower(), header.value)
    return Map(values)


def _redirect(settings: HTTPRequestRedirectFilter) -> HTTPRedirect:
    port = RedirectPortSelection.FROM_REQUEST_PORT
    if settings.scheme is not None:
        port = RedirectPortSelection.FROM_PROTOCOL_DEFAULT
    full = prefix = ""
    if settings.path is not None:
        if settings.path.type is PathModifierType.REPLACE_FULL_PATH:
            full = settings.path.replaceFullPath or "/"
        else:
            prefix = settings.path.replacePrefixMatch or "/"
    return HTTPRedirect(
        uri=full,
        prefixRewrite=prefix,
        authority=settings.hostname or "",
        port=settings.port,
        derivePort=None if settings.port is not None else port,
        scheme="" if settings.scheme is None else settings.scheme.value,
        redirectCode=settings.statusCode,
    )


def _rewrite(settings: HTTPURLRewriteFilter) -> HTTPRewrite:
    host = settings.hostname or ""
    if settings.path is None:
        return HTTPRewrite(authority=host)
    if settings.path.type is PathModifierType.REPLACE_PREFIX_MATCH:
        return HTTPRewrite(uri=settings.path.replacePrefixMatch or "/", authority=host)
    # The whole path must be replaced, so this uses a pattern. For a prefix match, ``uri`` would only replace the
    # prefix.
    full_path = (settings.path.replaceFullPath or "/").replace("\\", "\\\\")
    return HTTPRewrite(authority=host, uriRegexRewrite=RegexRewrite(WHOLE_PATH, full_path))


def _cors(settings: HTTPCORSFilter) -> CorsPolicy:
    """A policy that also responds to preflights of other origins, as the Gateway API requires."""
    return CorsPolicy(
        allowOrigins=tuple(_origin(each) for each in settings.allowOrigins),
        allowCredentials=settings.allowCredentials,
        allowMethods=tuple(each.value for each in settings.allowMethods),
        allowHeaders=settings.allowHeaders,
        exposeHeaders=settings.exposeHeaders,
        maxAge=Duration(float(settings.maxAge)),
        unmatchedPreflights=UnmatchedPreflights.IGNORE,
    )


def _origin(origin: str) -> StringMatch:
    """An origin: exact, ``*``, or with a ``*`` for any names before a domain."""
    if "*" not in origin:
        return StringMatch(exact=origin)
    return StringMatch(regex=".*".join(escape_regex(part) for part in origin.split("*")))


def escape_regex(text: str) -> str:
    """Text with the special characters of regular expressions escaped."""
    return "".join(f"\\{each}" if each in "\\.+*?()|[]{}^$" else each for each in text)


# Conversion of a GRPCRoute to an HTTPRoute: gRPC calls are requests to ``/service/method``.

ANY_NAME: Final = "[^/]+"


def grpc_to_http_route(route: GRPCRoute) -> HTTPRoute:
    """The same rules for HTTP requests."""
    return HTTPRoute(route.parentRefs, route.hostnames, tuple(_rule(rule) for rule in route.rules))


def _rule(rule: GRPCRouteRule) -> HTTPRouteRule:
    return HTTPRouteRule(
        name=rule.name,
        matches=tuple(HTTPRouteMatch(path=_method_path(match.method), headers=match.headers) for match in rule.matches),
        filters=tuple(_filter(each) for each in rule.filters),
        backendRefs=tuple(_backend(each) for each in rule.backendRefs),
        sessionPersistence=rule.sessionPersistence,
    )


def _method_path(method: GRPCMethodMatch | None) -> HTTPPathMatch | None:
    if method is None or not (method.service or method.method):
        return None
    if method.type is MatchType.REGULAR_EXPRESSION:
        value = f"/{method.service or ANY_NAME}/{method.method or ANY_NAME}"
        return HTTPPathMatch(PathMatchType.REGULAR_EXPRESSION, value)
    if method.service and method.method:
        return HTTPPathMatch(PathMatchType.EXACT, f"/{method.service}/{method.method}")
    if method.service:
        return HTTPPathMatch(PathMatchType.PATH_PREFIX, f"/{method.service}")
    return HTTPPathMatch(PathMatchType.REGULAR_EXPRESSION, f"/{ANY_NAME}/{method.method}")


def _filter(each: GRPCRouteFilter) -> HTTPRouteFilter:
    return HTTPRouteFilter(
        FilterType(each.type.value),
        requestHeaderModifier=each.requestHeaderModifier,
        responseHeaderModifier=each.responseHeaderModifier,
        requestMirror=each.requestMirror,
        extensionRef=each.extensionRef,
    )


def _backend(backend: GRPCBackendRef) -> HTTPBackendRef:
    filters = tuple(_filter(item) for item in backend.filters)
    return HTTPBackendRef(
        backend.name, backend.group, backend.kind, backend.namespace, backend.port, backend.weight, filters
    )


# Conversion of an HTTPRoute's rules to routes of a VirtualService: one for each match.

RETRY_ON: Final = ("connect-failure", "refused-stream", "reset")
"""The Gateway API (GEP-1731) retries after each disconnect, reset and timeout. Istio's list lacks ``reset``, and
also repeats gRPC calls that the application has answered."""

HEADER_FILTERS: Final = frozenset({FilterType.REQUEST_HEADER_MODIFIER, FilterType.RESPONSE_HEADER_MODIFIER})
"""The changes that are possible for one of several destinations."""

UNSUPPORTED_FILTERS: Final = frozenset({"ExtensionRef"})
UNSUPPORTED_BACKEND_FILTERS: Final = UNSUPPORTED_FILTERS | {"ExternalAuth"}
"""The Gateway API defines ExternalAuth only for rules."""

NO_DESTINATION: Final = HTTPDirectResponse(500)
"""The response of a rule without destinations."""

DEFAULT_PATH: Final = HTTPPathMatch()
ANY_PATH: Final = StringMatch(prefix="/", segments=True)
NO_PATH_RANK: Final = 3
LAST_RANK: Final = 4


@attrs.frozen
class Rule:
    """One match of one rule, as a route of a VirtualService."""

    http: IstioHTTPRoute
    origin: tuple[str, int]
    """The document of the rule, and the index of the rule."""
    match: int
    """The index of the match in its rule; -1 if the rule has no matches."""


def http_rules(document: Document, backends: Backends) -> tuple[Rule, ...]:
    """The rules of an HTTPRoute or a GRPCRoute."""
    resource = document.resource
    route = grpc_to_http_route(resource) if isinstance(resource, GRPCRoute) else resource
    if accepts_unenforced(document):
        return rules_of(
            attrs.evolve(route, rules=tuple(map(_without_unsupported, route.rules))), document.key, backends
        )
    # The Gateway API requires the status 500 for a filter that an implementation does not support.
    refusals = {
        part.path[2]: attrs.evolve(NO_DESTINATION, reason=refusal_reason(document, part.what))
        for part in unsupported_route_filters(document)
    }
    return tuple(
        attrs.evolve(each, http=attrs.evolve(each.http, directResponse=refusals[each.origin[1]]))
        if each.http.directResponse is not None and each.origin[1] in refusals
        else each
        for each in rules_of(route, document.key, backends)
    )


def unsupported_route_filters(document: Document) -> Iterator[UnsupportedPart]:
    """The filters of an HTTPRoute or a GRPCRoute that meshd does not support."""
    for index, rule in enumerate(document.resource.rules):
        path, of_backends = ("spec", "rules", index), [item for each in rule.backendRefs for item in each.filters]
        for each in (*rule.filters, *of_backends):
            if each.type.value in UNSUPPORTED_FILTERS:
                alternative = "an AuthorizationPolicy or an external authorizer"
                yield UnsupportedPart(path, f"the filter {each.type.value}", alternative=alternative)
        if any(each.type is FilterType.EXTERNAL_AUTH for each in of_backends):
            yield UnsupportedPart(path, "the filter ExternalAuth of a backendRef", alternative="a filter of the rule")


def _without_unsupported(rule: HTTPRouteRule) -> HTTPRouteRule:
    def without(filters: Iterable[HTTPRouteFilter], types: frozenset[str]) -> tuple[HTTPRouteFilter, ...]:
        return tuple(each for each in filters if each.type.value not in types)

    references = tuple(
        attrs.evolve(each, filters=without(each.filters, UNSUPPORTED_BACKEND_FILTERS)) for each in rule.backendRefs
    )
    return attrs.evolve(rule, filters=without(rule.filters, UNSUPPORTED_FILTERS), backendRefs=references)


def rules_of(route: HTTPRoute, referrer: Key, backends: Backends) -> tuple[Rule, ...]:
    """All matches of all rules, in the order of the document."""
    rules: list[Rule] = []
    trusted = _authorizer_headers(route)
    for index, rule in enumerate(route.rules):
        http = _route(rule, index, referrer, backends)
        if trusted and all(each.externalAuth is None for each in rule.filters):
            http = _without_headers(http, trusted)
        for match_index, match in enumerate(rule.matches or (HTTPRouteMatch(),)):
            # Without a path, a match of an HTTPRoute means the prefix /; a match of a GRPCRoute has no condition on the
            # path.
            matches = (_match(match, None if referrer.kind == "GRPCRoute" else DEFAULT_PATH),)
            rules.append(
                Rule(attrs.evolve(http, match=matches), (str(referrer), index), match_index if rule.matches else -1)
            )
    return tuple(rules)


def _authorizer_headers(route: HTTPRoute) -> tuple[str, ...]:
    """The headers that the applications of a route expect only from its authorizers, in all spellings."""
    names: list[str] = []
    for rule in route.rules:
        for each in rule.filters:
            if each.externalAuth is not None and each.externalAuth.http is not None:
                names += each.externalAuth.http.allowedResponseHeaders
    return reserved_spellings(names)


def _without_headers(http: IstioHTTPRoute, names: tuple[str, ...]) -> IstioHTTPRoute:
    headers = http.headers or Headers()
    request = headers.request or HeaderOperations()
    request = attrs.evolve(request, remove=(*request.remove, *(name for name in names if name not in request.set)))
    return attrs.evolve(http, headers=attrs.evolve(headers, request=request))


def sort_by_precedence(rules: Iterable[Rule]) -> tuple[Rule, ...]:
    """The most specific routes first. Equally specific routes keep their order: older objects and earlier rules first."""
    return tuple(sorted(rules, key=_precedence))


def _precedence(rule: Rule) -> tuple[int, int, bool, int, int]:
    match = rule.http.match[0]
    rank, length = NO_PATH_RANK, 0
    if match.uri is not None:
        for position, text in enumerate((match.uri.exact, match.uri.prefix, match.uri.regex)):
            if text is not None:
                rank, length = position, -len(text)
    if match.uri in {None, ANY_PATH} and (match.method, match.headers, match.queryParams) == (None, Map(), Map()):
        rank = LAST_RANK  # Otherwise regular expressions would never match, because less specific prefixes come first.
    return (rank, length, match.method is None, -len(match.headers), -len(match.queryParams))


def restrict_to_port(rules: Iterable[Rule], port: int) -> Iterator[Rule]:
    """The same rules for requests to one port only."""
    for rule in rules:
        matches = tuple(attrs.evolve(match, port=port) for match in rule.http.match)
        yield attrs.evolve(rule, http=attrs.evolve(rule.http, match=matches))


def _match(match: HTTPRouteMatch, default_path: HTTPPathMatch | None) -> HTTPMatchRequest:
    path = match.path or default_path
    return HTTPMatchRequest(
        uri=None if path is None else _path(path),
        headers=_value_matches(match.headers, lower=True),
        queryParams=_value_matches(match.queryParams),
        method=None if match.method is None else StringMatch(exact=match.method.value),
    )


def _path(path: HTTPPathMatch) -> StringMatch:
    match path.type:
        case PathMatchType.EXACT:
            return StringMatch(exact=path.value)
        case PathMatchType.REGULAR_EXPRESSION:
            return StringMatch(regex=path.value)
        case PathMatchType.PATH_PREFIX:
            return StringMatch(prefix=path.value, segments=True)


def _value_matches(
    matches: Iterable[HTTPHeaderMatch | HTTPQueryParamMatch], *, lower: bool = False
) -> Map[str, StringMatch]:
    """If several conditions have the same name, the first one counts."""
    by_name: dict[str, StringMatch] = {}
    for each in matches:
        exact = each.type is MatchType.EXACT
        name = each.name.lower() if lower else each.name
        by_name.setdefault(name, StringMatch(exact=each.value) if exact else StringMatch(regex=each.value))
    return Map(by_name)


def _route(rule: HTTPRouteRule, index: int, referrer: Key, backends: Backends) -> IstioHTTPRoute:
    """The settings of a rule, without its match."""
    of_backend = _single_backend_filters(rule.backendRefs)
    settings = merge_route_filters((*rule.filters, *of_backend), backends, referrer)
    http = IstioHTTPRoute(
        name=rule.name or f"{referrer.namespace}.{referrer.name}.{index}",
        headers=settings.headers,
        corsPolicy=settings.cors,
    )
    if not settings.is_supported or any(each.type.value in UNSUPPORTED_BACKEND_FILTERS for each in of_backend):
        return attrs.evolve(http, directResponse=NO_DESTINATION)
    if settings.authorizer is not None:
        http = attrs.evolve(http, authorizer=settings.authorizer)
    if settings.redirect is not None:
        return attrs.evolve(http, redirect=settings.redirect)
    if not any(each.weight for each in rule.backendRefs):
        return attrs.evolve(http, directResponse=NO_DESTINATION)
    session = rule.sessionPersistence
    if session is not None:
        session = with_session_name(session, str(referrer), index)
    destinations = tuple(_destinations(rule.backendRefs, referrer, backends, with_zero_weights=session is not None))
    http = attrs.evolve(http, route=destinations, rewrite=settings.rewrite, mirrors=settings.mirrors, session=session)
    return _with_timeouts(http, rule)


def _single_backend_filters(references: Sequence[HTTPBackendRef]) -> tuple[HTTPRouteFilter, ...]:
    """The filters of the only destination that can be filters of the rule instead: all except header changes."""
    if len(references) != 1:
        return ()
    return tuple(each for each in references[0].filters if each.type not in HEADER_FILTERS)


def _destinations(
    references: Sequence[HTTPBackendRef], referrer: Key, backends: Backends, *, with_zero_weights: bool
) -> Iterator[HTTPRouteDestination]:
    """The destinations with a weight above 0.

    With ``with_zero_weights`` also the others, because existing sessions stay with them.
    """
    for each in references:
        if not each.weight and not with_zero_weights:
            continue
        filters = tuple(item for item in each.filters if len(references) > 1 or item.type in HEADER_FILTERS)
        settings = merge_route_filters(filters, backends, referrer)
        only_headers = settings == RouteFilterSettings(settings.headers)
        destination = backends.destination(each, referrer) if only_headers else Destination(NOT_SUPPORTED)
        yield HTTPRouteDestination(destination, each.weight, settings.headers)


def _with_timeouts(http: IstioHTTPRoute, rule: HTTPRouteRule) -> IstioHTTPRoute:
    """Timeouts and retries.

    The timeout of an attempt belongs to the retries; without retries it is the timeout of the only attempt.
    """
    retries = None if rule.retry is None else _retries(rule.retry)
    timeout = None
    if rule.timeouts is not None:
        timeout = rule.timeouts.request
        per_try = rule.timeouts.backendRequest
        if per_try is not None and retries is not None and retries.attempts:
            retries = attrs.evolve(retries, perTryTimeout=per_try)
        elif per_try is not None and per_try > 0:
            timeout = per_try
    return attrs.evolve(http, timeout=timeout, retries=retries)


def _retries(retry: HTTPRouteRetry) -> HTTPRetry:
    return HTTPRetry(
        attempts=retry.attempts,
        retryOn=",".join((*RETRY_ON, *(str(code) for code in retry.codes))),
        backoff=retry.backoff,
        min_backoff=retry.backoff,
    )
