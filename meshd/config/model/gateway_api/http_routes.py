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
    UnmatchedPreflights,
)
from meshd.config.kinds.networking.virtual_service import HTTPRoute as Http
from meshd.config.model.discovery.services import named
from meshd.config.model.gateway_api.backends import NOT_SUPPORTED, Backends, Referrer
from meshd.config.model.losses.loss import Loss, accepts, closure_reason
from meshd.config.yaml.document import Document

# Conversion of the filters of a rule to settings of a VirtualService's route.

WHOLE_PATH: Final = "^/.*$"


@attrs.frozen
class RouteFilterSettings:
    """The settings from a list of filters. ``usable`` is False if one of them has an unsupported type."""

    headers: Headers | None = None
    redirect: HTTPRedirect | None = None
    rewrite: HTTPRewrite | None = None
    mirrors: tuple[HTTPMirrorPolicy, ...] = ()
    cors: CorsPolicy | None = None
    usable: bool = True


def merge_route_filters(
    filters: Iterable[HTTPRouteFilter], backends: Backends, referrer: Referrer
) -> RouteFilterSettings:
    """The settings from the filters of a rule."""
    found = RouteFilterSettings()
    for each in filters:
        found = _with_filter(found, each, backends, referrer)
    return found


def _with_filter(
    found: RouteFilterSettings, each: HTTPRouteFilter, backends: Backends, referrer: Referrer
) -> RouteFilterSettings:
    # Validation ensures that a filter has the field of its type.
    if each.requestHeaderModifier is not None or each.responseHeaderModifier is not None:
        before = found.headers or Headers()
        request = before.request if each.requestHeaderModifier is None else _operations(each.requestHeaderModifier)
        response = before.response if each.responseHeaderModifier is None else _operations(each.responseHeaderModifier)
        return attrs.evolve(found, headers=Headers(request, response))
    if each.requestRedirect is not None:
        return attrs.evolve(found, redirect=_redirect(each.requestRedirect))
    if each.urlRewrite is not None:
        return attrs.evolve(found, rewrite=_rewrite(each.urlRewrite))
    if each.cors is not None:
        return attrs.evolve(found, cors=_cors(each.cors))
    if each.requestMirror is not None:
        mirror = backends.mirror(each.requestMirror, referrer)
        return found if mirror is None else attrs.evolve(found, mirrors=(*found.mirrors, mirror))
    return attrs.evolve(found, usable=False)


def backend_header_changes(
    filters: Iterable[HTTPRouteFilter], backends: Backends, referrer: Referrer
) -> tuple[Headers | None, bool]:
    """The header changes from the filters of a destination, and whether these are all its filters."""
    found = merge_route_filters(filters, backends, referrer)
    others = (found.redirect, found.rewrite, found.cors)
    return found.headers, found.usable and not found.mirrors and all(each is None for each in others)


def _operations(edits: HTTPHeaderFilter) -> HeaderOperations:
    return HeaderOperations(_by_name(edits.set), _by_name(edits.add), edits.remove)


def _by_name(headers: Iterable[HTTPHeader]) -> Map[str, str]:
    """If several entries have the same name, whatever the case, the first one counts."""
    found: dict[str, str] = {}
    for header in headers:
        found.setdefault(header.name.lower(), header.value)
    return Map(found)


def _redirect(asked: HTTPRequestRedirectFilter) -> HTTPRedirect:
    port = RedirectPortSelection.FROM_REQUEST_PORT
    if asked.scheme is not None:
        port = RedirectPortSelection.FROM_PROTOCOL_DEFAULT
    full = prefix = ""
    if asked.path is not None:
        if asked.path.type is PathModifierType.REPLACE_FULL_PATH:
            full = asked.path.replaceFullPath or "/"
        else:
            prefix = asked.path.replacePrefixMatch or "/"
    return HTTPRedirect(
        uri=full,
        prefixRewrite=prefix,
        authority=asked.hostname or "",
        port=asked.port,
        derivePort=None if asked.port is not None else port,
        scheme="" if asked.scheme is None else asked.scheme.value,
        redirectCode=asked.statusCode,
    )


def _rewrite(asked: HTTPURLRewriteFilter) -> HTTPRewrite:
    host = asked.hostname or ""
    if asked.path is None:
        return HTTPRewrite(authority=host)
    if asked.path.type is PathModifierType.REPLACE_PREFIX_MATCH:
        return HTTPRewrite(uri=asked.path.replacePrefixMatch or "/", authority=host)
    # The whole path must be replaced, so this uses a pattern. For a prefix match, ``uri`` would only replace the
    # prefix.
    whole = (asked.path.replaceFullPath or "/").replace("\\", "\\\\")
    return HTTPRewrite(authority=host, uriRegexRewrite=RegexRewrite(WHOLE_PATH, whole))


def _cors(asked: HTTPCORSFilter) -> CorsPolicy:
    """A policy that also responds to preflights of other origins, as the Gateway API requires."""
    return CorsPolicy(
        allowOrigins=tuple(_origin(each) for each in asked.allowOrigins),
        allowCredentials=asked.allowCredentials,
        allowMethods=tuple(each.value for each in asked.allowMethods),
        allowHeaders=asked.allowHeaders,
        exposeHeaders=asked.exposeHeaders,
        maxAge=Duration(float(asked.maxAge)),
        unmatchedPreflights=UnmatchedPreflights.IGNORE,
    )


def _origin(origin: str) -> StringMatch:
    """An origin: exact, ``*``, or with a ``*`` for any names before a domain."""
    if "*" not in origin:
        return StringMatch(exact=origin)
    return StringMatch(regex=".*".join(quoted(part) for part in origin.split("*")))


def quoted(text: str) -> str:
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


def _backend(each: GRPCBackendRef) -> HTTPBackendRef:
    filters = tuple(_filter(one) for one in each.filters)
    return HTTPBackendRef(each.name, each.group, each.kind, each.namespace, each.port, each.weight, filters)


# Conversion of an HTTPRoute's rules to routes of a VirtualService: one for each match.

RETRY_ON: Final = ("connect-failure", "refused-stream", "unavailable", "cancelled")
RETRY_ATTEMPTS: Final = 2
"""The number of attempts of a ``retry`` without a number (Istio)."""

HEADER_FILTERS: Final = frozenset({FilterType.REQUEST_HEADER_MODIFIER, FilterType.RESPONSE_HEADER_MODIFIER})
"""The changes that are possible for one of several destinations."""

LOST_FILTERS: Final = frozenset({"ExtensionRef", "ExternalAuth"})

NOBODY: Final = HTTPDirectResponse(500)
"""The response of a rule without destinations."""

EVERYTHING: Final = HTTPPathMatch()
ANY_PATH: Final = StringMatch(prefix="/", segments=True)
OF_ANY_PATH: Final = 3
LAST: Final = 4


@attrs.frozen
class Rule:
    """One match of one rule, as a route of a VirtualService."""

    http: Http
    origin: tuple[str, int]
    """The document of the rule, and the index of the rule."""
    match: int
    """The index of the match in its rule; -1 if the rule has no matches."""


def http_rules(document: Document, backends: Backends) -> tuple[Rule, ...]:
    """The rules of an HTTPRoute or a GRPCRoute."""
    resource = document.resource
    route = grpc_to_http_route(resource) if isinstance(resource, GRPCRoute) else resource
    referrer = Referrer(document.kind, document.namespace, document.name)
    if accepts(document):
        return rules_of(attrs.evolve(route, rules=tuple(map(_without_lost, route.rules))), referrer, backends)
    # The Gateway API requires the status 500 for a filter that an implementation does not support.
    refusals = {
        loss.path[2]: attrs.evolve(NOBODY, reason=closure_reason(document, loss.what))
        for loss in route_losses(document)
    }
    return tuple(
        attrs.evolve(each, http=attrs.evolve(each.http, directResponse=refusals[each.origin[1]]))
        if each.http.directResponse is not None and each.origin[1] in refusals
        else each
        for each in rules_of(route, referrer, backends)
    )


def route_losses(document: Document) -> Iterator[Loss]:
    """The filters of an HTTPRoute or a GRPCRoute that meshd does not support."""
    for index, rule in enumerate(document.resource.rules):
        for each in (*rule.filters, *(one for backend in rule.backendRefs for one in backend.filters)):
            if each.type.value in LOST_FILTERS:
                what = f"the filter {each.type.value}"
                yield Loss(("spec", "rules", index), what, instead="an AuthorizationPolicy or an external authorizer")


def _without_lost(rule: HTTPRouteRule) -> HTTPRouteRule:
    def supported(filters: Iterable[HTTPRouteFilter]) -> tuple[HTTPRouteFilter, ...]:
        return tuple(each for each in filters if each.type.value not in LOST_FILTERS)

    references = tuple(attrs.evolve(each, filters=supported(each.filters)) for each in rule.backendRefs)
    return attrs.evolve(rule, filters=supported(rule.filters), backendRefs=references)


def rules_of(route: HTTPRoute, referrer: Referrer, backends: Backends) -> tuple[Rule, ...]:
    """All matches of all rules, in the order of the document."""
    found: list[Rule] = []
    for index, rule in enumerate(route.rules):
        http = _route(rule, index, referrer, backends)
        for at, match in enumerate(rule.matches or (HTTPRouteMatch(),)):
            # Without a path, a match of an HTTPRoute means the prefix /; a match of a GRPCRoute has no condition on the
            # path.
            asked = (_match(match, None if referrer.kind == "GRPCRoute" else EVERYTHING),)
            found.append(Rule(attrs.evolve(http, match=asked), (str(referrer), index), at if rule.matches else -1))
    return tuple(found)


def in_order(rules: Iterable[Rule]) -> tuple[Rule, ...]:
    """The most specific routes first. Equally specific routes keep their order: older objects and earlier rules first."""
    return tuple(sorted(rules, key=_precedence))


def _precedence(rule: Rule) -> tuple[int, int, bool, int, int]:
    match = rule.http.match[0]
    rank, length = OF_ANY_PATH, 0
    if match.uri is not None:
        for place, text in enumerate((match.uri.exact, match.uri.prefix, match.uri.regex)):
            if text is not None:
                rank, length = place, -len(text)
    if match.uri in {None, ANY_PATH} and (match.method, match.headers, match.queryParams) == (None, Map(), Map()):
        rank = LAST  # Otherwise regular expressions would never match, because less specific prefixes come first.
    return (rank, length, match.method is None, -len(match.headers), -len(match.queryParams))


def at_port(rules: Iterable[Rule], port: int) -> Iterator[Rule]:
    """The same rules for requests to one port only."""
    for rule in rules:
        matches = tuple(attrs.evolve(match, port=port) for match in rule.http.match)
        yield attrs.evolve(rule, http=attrs.evolve(rule.http, match=matches))


def _match(match: HTTPRouteMatch, unsaid: HTTPPathMatch | None) -> HTTPMatchRequest:
    path = match.path or unsaid
    return HTTPMatchRequest(
        uri=None if path is None else _path(path),
        headers=_values(match.headers, lower=True),
        queryParams=_values(match.queryParams),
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


def _values(matches: Iterable[HTTPHeaderMatch | HTTPQueryParamMatch], *, lower: bool = False) -> Map[str, StringMatch]:
    """If several conditions have the same name, the first one counts."""
    found: dict[str, StringMatch] = {}
    for each in matches:
        exact = each.type is MatchType.EXACT
        name = each.name.lower() if lower else each.name
        found.setdefault(name, StringMatch(exact=each.value) if exact else StringMatch(regex=each.value))
    return Map(found)


def _route(rule: HTTPRouteRule, index: int, referrer: Referrer, backends: Backends) -> Http:
    """The settings of a rule, without its match."""
    effects = merge_route_filters((*rule.filters, *_of_the_only(rule.backendRefs)), backends, referrer)
    http = Http(
        name=rule.name or f"{referrer.namespace}.{referrer.name}.{index}",
        headers=effects.headers,
        corsPolicy=effects.cors,
    )
    if not effects.usable:
        return attrs.evolve(http, directResponse=NOBODY)
    if effects.redirect is not None:
        return attrs.evolve(http, redirect=effects.redirect)
    if not any(each.weight for each in rule.backendRefs):
        return attrs.evolve(http, directResponse=NOBODY)
    session = rule.sessionPersistence
    if session is not None:
        session = named(session, str(referrer), index)
    destinations = tuple(_destinations(rule.backendRefs, referrer, backends, all_of_them=session is not None))
    http = attrs.evolve(http, route=destinations, rewrite=effects.rewrite, mirrors=effects.mirrors, session=session)
    return _with_times(http, rule)


def _of_the_only(references: Sequence[HTTPBackendRef]) -> tuple[HTTPRouteFilter, ...]:
    """The filters of the only destination that can be filters of the rule instead: all except header changes."""
    if len(references) != 1:
        return ()
    return tuple(each for each in references[0].filters if each.type not in HEADER_FILTERS)


def _destinations(
    references: Sequence[HTTPBackendRef], referrer: Referrer, backends: Backends, *, all_of_them: bool
) -> Iterator[HTTPRouteDestination]:
    """The destinations with a weight above 0.

    With ``all_of_them`` also the others, because existing sessions stay with them.
    """
    for each in references:
        if not each.weight and not all_of_them:
            continue
        filters = tuple(one for one in each.filters if len(references) > 1 or one.type in HEADER_FILTERS)
        headers, usable = backend_header_changes(filters, backends, referrer)
        destination = backends.destination(each.object, referrer) if usable else Destination(NOT_SUPPORTED)
        yield HTTPRouteDestination(destination, each.weight, headers)


def _with_times(http: Http, rule: HTTPRouteRule) -> Http:
    """Timeouts and retries.

    The timeout of an attempt belongs to the retries; without retries it is the timeout of the only attempt.
    """
    retries = None if rule.retry is None else _retries(rule.retry)
    timeout = None
    if rule.timeouts is not None:
        timeout = rule.timeouts.request
        each_try = rule.timeouts.backendRequest
        if each_try is not None and retries is not None:
            retries = attrs.evolve(retries, perTryTimeout=each_try)
        elif each_try is not None and each_try > 0:
            timeout = each_try
    return attrs.evolve(http, timeout=timeout, retries=retries)


def _retries(retry: HTTPRouteRetry) -> HTTPRetry:
    return HTTPRetry(
        attempts=RETRY_ATTEMPTS if retry.attempts is None else retry.attempts,
        retryOn=",".join((*RETRY_ON, *(str(code) for code in retry.codes))),
        backoff=retry.backoff,
    )
