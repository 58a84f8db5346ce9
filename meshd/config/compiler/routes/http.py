"""Compiles the `http` rules of VirtualServices to routes. Pure.

The routes of delegates are already in the VirtualServices that name them
(``config/model/routing/delegates.py``).

Source: Istio's ``pilot/pkg/networking/core/route/route.go`` (``TranslateHeadersOperations`` for headers,
``TranslateCORSPolicy`` for CORS) and ``retry/retry.go`` beside it.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.compiler.routes.authorizers import compile_route_authorization
from meshd.config.compiler.routes.matches import (
    ANY_PATH,
    MatchContext,
    catches_all,
    match_applies,
    route_match,
    string_match,
)
from meshd.config.compiler.routes.missing import INVALID_REFERENCES, KnownService, missing_reason
from meshd.config.compiler.routes.split import Splits, VersionCookie, split_route
from meshd.config.kinds.fields import Map
from meshd.config.kinds.fields import Percent as ApiPercent
from meshd.config.kinds.networking.virtual_service import (
    Abort,
    CorsPolicy,
    Delay,
    Destination,
    Headers,
    HTTPDirectResponse,
    HTTPFaultInjection,
    HTTPMatchRequest,
    HTTPRedirect,
    HTTPRetry,
    HTTPRoute,
    HTTPRouteDestination,
    RedirectPortSelection,
    RouteAuthorizer,
    RouteDestination,
    UnmatchedPreflights,
    VirtualService,
)
from meshd.config.kinds.networking.virtual_service import HeaderOperations as ApiOperations
from meshd.config.model.discovery.services import default_port, session_from_rule
from meshd.config.model.hosts import MESH, resolve
from meshd.config.model.resource import NamedResource, RuleAdditions
from meshd.config.model.unsupported.policies import enforceable_match
from meshd.config.validation.gateway_api import REDIRECT_CODES
from meshd.config.validation.virtual_service import GRPC_CODES, http2_error
from meshd.errors import ConfigError
from meshd.policy.headers.edits import check_operations
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.filters import Cors, Fault, FaultAbort, FaultDelay, FilterSpec
from meshd.protocol.snapshot.matches import HeaderOperations, MatchKind, Percent, StringMatch
from meshd.protocol.snapshot.names import is_editable_header
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Mirror,
    Origin,
    Redirect,
    RetryPolicy,
    Rewrite,
    Route,
    RouteMatch,
    Session,
    WeightedCluster,
    written_conditions,
)

HOST_HEADERS = frozenset({"host", ":authority"})


@attrs.frozen
class HeaderEdits:
    """The result for a ``headers`` block. ``host`` is a host rewrite, "" for none."""

    request: HeaderOperations = HeaderOperations()
    response: HeaderOperations = HeaderOperations()
    host: str = ""


def compile_header_edits(headers: Headers | None) -> HeaderEdits:
    """Translate a ``headers`` block."""
    if headers is None:
        return HeaderEdits()
    return HeaderEdits(_operations(headers.request), _operations(headers.response), _host_rewrite(headers.request))


def _operations(operations: ApiOperations | None) -> HeaderOperations:
    if operations is None:
        return HeaderOperations()
    return HeaderOperations(
        remove=tuple(name.lower() for name in operations.remove if is_editable_header(name)),
        set=_pairs(operations.set.items()),
        add=_pairs(operations.add.items()),
    )


def _pairs(items: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    return tuple(
        sorted(
            (name.lower(), value)
            for name, value in items
            if is_editable_header(name) and _is_supported_value(name, value)
        )
    )


def _is_supported_value(name: str, value: str) -> bool:
    """Whether the proxy supports all operators in a value.

    Otherwise the change is omitted, and validation warns about it.
    """
    if "%" not in value:
        return True
    try:
        check_operations(HeaderOperations(set=((name.lower(), value),)), request=True)
    except ConfigError:
        return False
    return True


def _host_rewrite(operations: ApiOperations | None) -> str:
    """The host rewrite from setting, or else adding, the Host or ``:authority`` header."""
    if operations is None:
        return ""
    for written in (operations.set, operations.add):
        values = {name.lower(): value for name, value in sorted(written.items()) if name.lower() in HOST_HEADERS}
        host = values.get(":authority") or values.get("host", "")
        if host:
            return host
    return ""


def combine_header_operations(first: HeaderOperations, second: HeaderOperations) -> HeaderOperations:
    """Both operations combined: values that ``second`` sets replace those that ``first`` set or added."""
    overwritten = {name for name, _ in second.set}
    return HeaderOperations(
        remove=tuple(dict.fromkeys((*first.remove, *second.remove))),
        set=(*(pair for pair in first.set if pair[0] not in overwritten), *second.set),
        add=(*(pair for pair in first.add if pair[0] not in overwritten), *second.add),
    )


# Conversion of a route's ``corsPolicy`` to a filter.


def compile_cors(policy: CorsPolicy | None) -> tuple[Cors, ...]:
    """The filter; () without a policy. ``allowOrigin`` only counts without ``allowOrigins``."""
    if policy is None:
        return ()
    origins = tuple(string_match(each) for each in policy.allowOrigins)
    if not origins:
        origins = tuple(StringMatch(MatchKind.EXACT, each) for each in policy.allowOrigin)
    return (
        Cors(
            origins=origins,
            allow_methods=",".join(policy.allowMethods),
            allow_headers=",".join(policy.allowHeaders),
            expose_headers=",".join(policy.exposeHeaders),
            max_age="" if policy.maxAge is None else str(int(policy.maxAge)),
            allow_credentials=bool(policy.allowCredentials),
            forward_unmatched_preflights=policy.unmatchedPreflights is not UnmatchedPreflights.IGNORE,
        ),
    )


# Retry policies.

RETRY_ON_STATUS: Final = "retriable-status-codes"
INBOUND_RETRY_ON: Final = ("reset-before-request",)
DEFAULT_RETRY_ATTEMPTS: Final = 2
DEFAULT_RETRY_BACKOFF: Final = 0.025
MAX_BACKOFF_FACTOR: Final = 10
"""The maximum pause, as a multiple of the first one (Envoy)."""

DEFAULT_OUTBOUND_RETRIES: Final = RetryPolicy(attempts=DEFAULT_RETRY_ATTEMPTS)
DEFAULT_INBOUND_RETRIES: Final = RetryPolicy(
    attempts=DEFAULT_RETRY_ATTEMPTS, on=INBOUND_RETRY_ON, ignore_previous_hosts=False
)


def outbound_retry_policy(retries: HTTPRetry | None, *, hashed: bool = False) -> RetryPolicy | None:
    """The retries of a route to another service: 2 unless the rule sets another number, None for no retries.

    A retry avoids the endpoints of the earlier attempts, unless a hash of the request selects the endpoint
    (``hashed``) or the rule disables this.
    """
    if retries is None:
        default = DEFAULT_OUTBOUND_RETRIES
        return attrs.evolve(default, ignore_previous_hosts=False) if hashed else default
    policy, avoids = _retry_policy(retries, DEFAULT_OUTBOUND_RETRIES), retries.retryIgnorePreviousHosts
    return policy and attrs.evolve(
        policy,
        per_try_timeout=retries.perTryTimeout or 0.0,
        min_interval=retries.min_backoff or 0.0,
        ignore_previous_hosts=not hashed if avoids is None else avoids,
        remote_localities=bool(retries.retryRemoteLocalities),
    )


def inbound_retry_policy(retries: HTTPRetry | None, *, grpc: bool = False) -> RetryPolicy | None:
    """The retries of a sidecar to its own application.

    There is one endpoint, so only attempts, conditions and backoff count.
    """
    if grpc:
        return None
    return DEFAULT_INBOUND_RETRIES if retries is None else _retry_policy(retries, DEFAULT_INBOUND_RETRIES)


def _retry_policy(retries: HTTPRetry, default: RetryPolicy) -> RetryPolicy | None:
    """The settings that both directions have; None for no retries, also for a block without attempts."""
    attempts = retries.attempts or 0
    if attempts <= 0:
        return None
    on, codes = _retry_conditions(retries.retryOn) if retries.retryOn else (default.on, ())
    base = retries.backoff or DEFAULT_RETRY_BACKOFF
    maximum = base * MAX_BACKOFF_FACTOR
    return attrs.evolve(default, attempts=attempts, on=on, status_codes=codes, base_interval=base, max_interval=maximum)


def _retry_conditions(text: str) -> tuple[tuple[str, ...], tuple[int, ...]]:
    """``retryOn``: names and status codes; a status code also needs ``retriable-status-codes``."""
    entries = [each.strip() for each in text.split(",")]
    codes = [each for each in entries if each.isascii() and each.isdigit()]
    conditions = [each for each in entries if each and not (each.isascii() and each.isdigit())]
    if codes and RETRY_ON_STATUS not in conditions:
        conditions.append(RETRY_ON_STATUS)
    return written_conditions(tuple(conditions)), tuple(map(int, codes))


# Conversion of a VirtualService's http rules to routes.

MILLIONTHS_PER_PERCENT = 10_000

NO_BACKEND_STATUS: Final = 500
"""The response of the Gateway API for destinations that do not exist or that a route may not refer to."""


@attrs.frozen
class Destinations:
    """The data about services and the mesh that a VirtualService's routes need.

    ``ports`` has the ``Service.default_ports`` of each host; ``aliases`` maps hosts to the hosts for which they
    stand; ``hashed`` are the clusters that select endpoints by a hash of the request.
    """

    ports: Map[str, tuple[int, ...]] = Map()
    aliases: Map[str, str] = Map()
    hashed: frozenset[str] = frozenset()
    retries: HTTPRetry | None = None
    """The mesh's ``defaultHttpRetryPolicy``."""
    sessions: Map[str, Session] = Map()
    """The hosts with session persistence."""
    known: Map[str, KnownService] = Map()
    """The services of destinations that may not exist."""
    unusable_authorizers: Map[str, str] = Map()
    """The hosts of authorizers that the proxy cannot call, each with the reason."""
    splits: Splits = Map()
    cookies: tuple[VersionCookie, ...] = ()


@attrs.frozen
class BoundVirtualService:
    """A VirtualService with the proxy and the port for which it is compiled."""

    rule: NamedResource[VirtualService]
    match_context: MatchContext
    destinations: Destinations
    refusal: str = ""
    """Why a sidecar closes the connections instead of applying the tls and tcp rules."""

    def host(self, destination: Destination) -> str:
        """The full host name of a destination."""
        host = resolve(destination.host, self.rule.namespace)
        return self.destinations.aliases.get(host, host)

    def cluster(self, destination: Destination) -> str:
        """The cluster of a destination."""
        return names.outbound_cluster(self._port(destination), destination.subset, self.host(destination))

    def _port(self, destination: Destination) -> int:
        """The given port, else the default port."""
        if destination.port and destination.port.number:
            return destination.port.number
        ports = self.destinations.ports.get(resolve(destination.host, self.rule.namespace), ())
        return default_port(ports, self.match_context.port)

    def missing(
        self, routed: Iterable[RouteDestination | HTTPRouteDestination | RouteAuthorizer]
    ) -> tuple[tuple[str, str], ...]:
        """The clusters of those destinations that do not exist although their hosts do, each with the reason."""
        services = self.destinations.known
        reasons: dict[str, str] = {}
        for each in (one.destination for one in routed):
            reason = INVALID_REFERENCES.get(each.host, "")
            service = services.get(self.host(each)) if services else None
            if service is not None:
                reason = missing_reason(service, each, self._port(each))
            if reason:
                reasons[self.cluster(each)] = reason
        return tuple(reasons.items())


def source_labels(rule: NamedResource[VirtualService]) -> tuple[str, ...]:
    """The names of the proxy's labels that its matches use. Without any, proxies can share the compiled routes."""
    spec = rule.resource
    matches = (match for routes in (spec.http, spec.tls, spec.tcp) for route in routes for match in route.match)
    return tuple(name for match in matches for name in match.sourceLabels)


def compile_routes(
    rule: NamedResource[VirtualService], context: MatchContext, destinations: Destinations
) -> tuple[Route, ...]:
    """The routes of a VirtualService for one port of one proxy, in order, up to the first that matches everything.

    The result is empty if none of its rules applies to this proxy and port: then the host is served as if it had no
    VirtualService (Istio).
    """
    bound = BoundVirtualService(rule, context, destinations)
    routes: list[Route] = []
    for index, http in enumerate(rule.resource.http):
        resource, number = rule.http_origins[index] if rule.http_origins else (str(rule), index)
        for match_index, match in enumerate(http.match or (None,)):
            if match is not None and not match_applies(match, rule.namespace, context):
                continue
            compared = match if rule.accepts_unsupported else enforceable_match(http, match)
            route = _route(http, compared, bound)
            if route is None:
                continue
            if http.authorizer is not None:
                route = _with_authorizer(route, http.authorizer, bound, resource)
            origin_match = match_index if http.match else -1
            if rule.gateway_api:
                origin_match = rule.http_matches[index]
                route = _with_missing_cluster_status(route)
            if rule.http_additions:
                route = _with_additions(route, rule.http_additions[index], destinations.splits)
            elif destinations.splits:
                route = split_route(route, destinations.splits)
            prefix = match.statPrefix if match is not None else ""
            routes.append(attrs.evolve(route, origin=Origin(resource, number, origin_match), stat_prefix=prefix))
            if catches_all(route.match):
                return tuple(routes)
        if not http.match:
            # A rule without a match would match everything, even if it has no valid action (Istio).
            break
    return tuple(routes)


def _with_authorizer(route: Route, authorizer: RouteAuthorizer, bound: BoundVirtualService, resource: str) -> Route:
    """A route with the filter ExternalAuth. It refuses all requests if the proxy cannot call the authorizer."""
    host, cluster = bound.host(authorizer.destination), bound.cluster(authorizer.destination)
    problem = dict(bound.missing((authorizer,))).get(cluster) or bound.destinations.unusable_authorizers.get(host)
    if problem:
        reason = f"the authorizer of {resource} (ExternalAuth) cannot be called: {problem}"
        return attrs.evolve(route, action=DirectResponse(NO_BACKEND_STATUS, reason=reason))
    edits = _operations(authorizer.headers)
    check = compile_route_authorization(authorizer.settings, edits, resource=resource, host=host, cluster=cluster)
    action, new_host = route.action, _host_rewrite(authorizer.headers)
    if new_host and isinstance(action, Forward) and not action.rewrite.host:
        action = attrs.evolve(action, rewrite=attrs.evolve(action.rewrite, host=new_host))
    return attrs.evolve(route, action=action, filters=(*route.filters, check))


def _with_additions(route: Route, additions: RuleAdditions, splits: Splits) -> Route:
    """A route of ingress-nginx. It compares the decoded path, and has clusters of its own (``features/nginx/compiler.py``)."""
    match, action, subset = route.match, route.action, f"|{additions.subset}|"
    if match.path is not None:
        match = attrs.evolve(match, path=attrs.evolve(match.path, decoded=True))
    own_splits = {}
    if isinstance(action, Forward):
        clusters = (each.cluster for each in action.clusters)
        own_splits = {name.replace("||", subset): splits[name] for name in clusters if name in splits}
        retry = action.retry
        action = attrs.evolve(
            action,
            clusters=tuple(attrs.evolve(each, cluster=each.cluster.replace("||", subset)) for each in action.clusters),
            missing=tuple((name.replace("||", subset), reason) for name, reason in action.missing),
            fallback=additions.fallback,
            retry=retry and attrs.evolve(retry, per_try_timeout=0.0, read_timeout=retry.per_try_timeout),
        )
    route = attrs.evolve(route, match=match, action=action, filters=additions.filters, any_upgrade=True)
    if not own_splits or additions.is_hashed:
        return route
    return split_route(route, Map(own_splits))


def _with_missing_cluster_status(route: Route) -> Route:
    """A route of the Gateway API, which has its own response for destinations that do not exist."""
    if not isinstance(route.action, Forward):
        return route
    return attrs.evolve(route, action=attrs.evolve(route.action, missing_cluster_status=NO_BACKEND_STATUS))


def _route(http: HTTPRoute, match: HTTPMatchRequest | None, bound: BoundVirtualService) -> Route | None:
    compiled = RouteMatch() if match is None else route_match(match, tokens=bound.match_context.gateways != (MESH,))
    if compiled is None:
        return None
    name = ".".join(part for part in (http.name, match.name if match else "") if part)
    edits = compile_header_edits(http.headers)
    filters: tuple[FilterSpec, ...] = (
        *(() if http.fault is None else _fault(http.fault)),
        *compile_cors(http.corsPolicy),
    )
    action: Forward | Redirect | DirectResponse | None = None
    if http.redirect is not None:
        action = compile_redirect(http.redirect, _gateway_port(bound.match_context))
    elif http.directResponse is not None:
        action = _direct_response(http.directResponse)
    elif http.route:
        if len(http.route) == 1:
            # With a single destination, its headers and host belong to the route and apply after those of the route.
            single = compile_header_edits(http.route[0].headers)
            edits = HeaderEdits(
                combine_header_operations(edits.request, single.request),
                combine_header_operations(edits.response, single.response),
                edits.host or single.host,
            )
        rewrite, compiled = _rewrite(http, compiled, edits.host)
        action = _forward(http, rewrite, bound)
    if action is None:
        return None
    return Route(name, compiled, action, filters, request_headers=edits.request, response_headers=edits.response)


def _forward(http: HTTPRoute, rewrite: Rewrite, bound: BoundVirtualService) -> Forward:
    clusters = _clusters(http, bound)
    hashed = len(clusters) == 1 and clusters[0].cluster in bound.destinations.hashed
    return Forward(
        clusters=clusters,
        rewrite=rewrite,
        timeout=http.timeout or 0.0,
        retry=outbound_retry_policy(http.retries or bound.destinations.retries, hashed=hashed),
        mirrors=_mirrors(http, bound),
        session=_session(http, bound),
        missing=bound.missing(http.route),
    )


def _session(http: HTTPRoute, bound: BoundVirtualService) -> Session | None:
    """The session settings of the route, else those of the first destination that has any (Istio)."""
    if http.session is not None:
        return session_from_rule(http.session)
    sessions = bound.destinations.sessions
    hosts = (bound.host(each.destination) for each in http.route) if sessions else ()
    return next((sessions[host] for host in hosts if host in sessions), None)


def _clusters(http: HTTPRoute, bound: BoundVirtualService) -> tuple[WeightedCluster, ...]:
    routed = http.route
    if len(routed) == 1:
        return (WeightedCluster(bound.cluster(routed[0].destination)),)
    weighted = [each for each in routed if each.weight > 0]
    # Existing sessions stay with their destination even if its weight is 0 (Gateway API).
    chosen = routed if http.session is not None else tuple(weighted) or routed
    clusters = []
    for each in chosen:
        edits = compile_header_edits(each.headers)
        cluster = bound.cluster(each.destination)
        weight = each.weight if weighted else 1
        clusters.append(WeightedCluster(cluster, weight, edits.request, edits.response, edits.host))
    return tuple(clusters)


def _mirrors(http: HTTPRoute, bound: BoundVirtualService) -> tuple[Mirror, ...]:
    shares = [(each.destination, to_millionths(each.percentage, absent=100.0)) for each in http.mirrors]
    if http.mirror is not None:
        deprecated = 100.0 if http.mirrorPercent is None else http.mirrorPercent
        shares.insert(0, (http.mirror, to_millionths(http.mirrorPercentage, absent=deprecated)))
    return tuple(Mirror(bound.cluster(destination), share) for destination, share in shares if share.per_million)


def to_millionths(percent: ApiPercent | None, *, absent: float) -> Percent:
    """A percentage in millionths; ``absent`` is the default, in percent."""
    value = absent if percent is None else percent.value
    return Percent(min(1_000_000, max(0, round(value * MILLIONTHS_PER_PERCENT))))


def _rewrite(http: HTTPRoute, match: RouteMatch, header_host: str) -> tuple[Rewrite, RouteMatch]:
    """The rewrite, and the match that belongs to it.

    A prefix rewrite without a match on the path replaces the prefix ``/``.
    """
    rewrite = http.rewrite
    if rewrite is None:
        return Rewrite(host=header_host), match
    host = rewrite.authority or header_host
    if rewrite.uriRegexRewrite is not None and rewrite.uriRegexRewrite.match:
        regex = (rewrite.uriRegexRewrite.match, rewrite.uriRegexRewrite.rewrite)
        return Rewrite(regex=regex, host=host), match
    if not rewrite.uri:
        return Rewrite(host=host), match
    if match.path is None:
        match = attrs.evolve(match, path=ANY_PATH)
    if match.path is not None and match.path.kind in {MatchKind.PREFIX, MatchKind.PATH_PREFIX}:
        return Rewrite(prefix=rewrite.uri, host=host), match
    return Rewrite(full=rewrite.uri, host=host), match


def _gateway_port(context: MatchContext) -> int:
    return 0 if context.gateways == (MESH,) else context.port


def compile_redirect(redirect: HTTPRedirect, gateway_port: int = 0) -> Redirect | None:
    """A redirect; None if its status is not valid.

    ``gateway_port``: the port that clients call. The proxy knows only the ``targetPort`` at which they arrive.
    """
    status = redirect.redirectCode or 301
    if status not in REDIRECT_CODES:
        return None
    port = redirect.port or 0
    if redirect.derivePort is RedirectPortSelection.FROM_PROTOCOL_DEFAULT:
        port = {"http": 80, "https": 443}.get(redirect.scheme, 0)
    keeps_port = redirect.derivePort is RedirectPortSelection.FROM_REQUEST_PORT
    return Redirect(
        status=status,
        scheme=redirect.scheme,
        host=redirect.authority,
        port=gateway_port if keeps_port else port,
        port_from_request=keeps_port and not gateway_port,
        path=redirect.uri,
        prefix=redirect.prefixRewrite or None,
    )


def _direct_response(response: HTTPDirectResponse) -> DirectResponse:
    body = response.body
    if body is None:
        return DirectResponse(response.status, reason=response.reason)
    if body.bytes is not None:
        data = base64.b64decode(body.bytes)
        text = data.decode("utf-8", "replace")
        binary_body = "" if text.encode() == data else base64.b64encode(data).decode()
        return DirectResponse(response.status, text, binary_body=binary_body)
    return DirectResponse(response.status, body.string or "", response.reason)


def _fault(fault: HTTPFaultInjection) -> tuple[Fault, ...]:
    delay = None if fault.delay is None else _delay(fault.delay)
    abort = None if fault.abort is None else _abort(fault.abort)
    return () if delay is None and abort is None else (Fault(delay, abort),)


def _delay(delay: Delay) -> FaultDelay | None:
    percent = to_millionths(delay.percentage, absent=delay.percent or 0.0)
    seconds = delay.fixedDelay or delay.exponentialDelay
    if not seconds or not percent.per_million:
        return None
    return FaultDelay(seconds, percent, exponential=not delay.fixedDelay)


def _abort(abort: Abort) -> FaultAbort | None:
    percent = to_millionths(abort.percentage, absent=0.0)
    if not percent.per_million:
        return None
    if abort.httpStatus is not None:
        return FaultAbort(percent, http_status=abort.httpStatus)
    if abort.http2Error is not None:
        code = http2_error(abort.http2Error)
        return FaultAbort(percent, http2_error=code) if code >= 0 else None
    status = (abort.grpcStatus or "").upper()
    return FaultAbort(percent, grpc_status=GRPC_CODES.index(status)) if status in GRPC_CODES else None
