"""Settings of routes that have no effect or conflict: header edits, CORS, weights, mirrors, timeouts, retries and faults. Pure.

Each weight is a share of the sum, a single destination gets all requests, and a mirror of 0 % is ignored. Source:
Istio's ``route.go``, also for header edits (``TranslateHeadersOperations``, and the order in which the changes of a
route and its destinations apply).

The time of an attempt counts towards the route's timeout, the number of attempts is ``attempts + 1``, and faults are
injected before the first attempt. Source: Envoy's router.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.meshd.routes.regex import has_bare_dot, split_regex
from meshd.config.compiler.routes.http import HOST_HEADERS
from meshd.config.kinds.fields import Duration, Percent
from meshd.config.kinds.networking.destination_rule import ConnectionPoolSettings, DestinationRule
from meshd.config.kinds.networking.virtual_service import (
    CorsPolicy,
    Destination,
    HeaderOperations,
    Headers,
    HTTPRetry,
    HTTPRoute,
    HTTPRouteDestination,
    RouteDestination,
    VirtualService,
)
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.model import hosts
from meshd.config.model.codes import Code
from meshd.config.model.discovery.services import Source
from meshd.config.yaml.document import Document, Path
from meshd.durations import format_duration

RETRIES_OUTLAST_TIMEOUT: Final = Code(
    "MD0018",
    "RetriesOutlastTimeout",
    Level.WARNING,
    "The attempts of a route do not fit into its timeout. If a server does not respond, there is no time left for "
    "another attempt.",
    "Set a timeout longer than perTryTimeout times (attempts + 1), or reduce one of these.",
)
UNSAFE_RETRIES: Final = Code(
    "MD0019",
    "UnsafeRetries",
    Level.WARNING,
    "Failed POST or PATCH requests are retried, even if the server may already have processed them.",
    "Retry such requests only on connect-failure and refused-stream, or do not retry them.",
)
FAULT_FOR_EVERYONE: Final = Code(
    "MD0020",
    "FaultForEveryone",
    Level.WARNING,
    "Fault injection affects every request of a rule that applies to all callers.",
    "Reduce the percentage, or match a header that only test requests have.",
)
NOT_FOR_FAULTS: Final = Code(
    "MD0021",
    "FaultBeforeTimeouts",
    Level.WARNING,
    "The fault of a rule cannot test the timeout and retries of the same rule, because faults are injected before the "
    "first attempt.",
    "Inject the fault into the calls that the called service makes itself, or let the service fail.",
)
CONNECTING_OUTLASTS_TIMEOUT: Final = Code(
    "MD0022",
    "ConnectingOutlastsTimeout",
    Level.INFO,
    "Connecting to a server may take longer than the timeout of the whole request, so there is no time left to try "
    "another server.",
    "Set a connectTimeout in the DestinationRule that is much shorter than the route's timeout.",
)
WEIGHTS_NOT_PERCENT: Final = Code(
    "MD0023",
    "WeightsAreNoPercentages",
    Level.WARNING,
    "Weights look like percentages, but their sum is not 100. The real shares differ from the numbers.",
    "Correct the numbers. Each weight is a share of the sum of all weights.",
)
WEIGHT_WITHOUT_EFFECT: Final = Code(
    "MD0024",
    "WeightWithoutEffect",
    Level.WARNING,
    "The only destination of a route has a weight, which has no effect.",
    "Remove the weight, or add the other destination.",
)
MIRROR_WITHOUT_EFFECT: Final = Code(
    "MD0025",
    "MirrorWithoutEffect",
    Level.WARNING,
    "A mirror gets no requests, has no destination, or copies requests to the destination that gets them anyway.",
    "Set a percentage above 0, set the destination of the mirror, or remove the mirror.",
)
EDIT_WITHOUT_EFFECT: Final = Code(
    "MD0026",
    "HeaderEditWithoutEffect",
    Level.WARNING,
    "A header change has no effect, or another change overrides it.",
    "Remove the change, or make it where it has an effect.",
)
HOST_KEPT: Final = Code(
    "MD0027",
    "HostKept",
    Level.INFO,
    "Requests to a host outside the mesh keep the Host header of another host. Its servers usually reject them.",
    "Add rewrite.authority with the destination's host.",
)
CORS_TOO_OPEN: Final = Code(
    "MD0028",
    "CorsTooOpen",
    Level.WARNING,
    "More origins than intended may send requests with the user's cookies and read the responses.",
    "List the origins with exact, or remove allowCredentials.",
)


HOP_HEADERS: Final = frozenset(
    {"connection", "content-length", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"}
)
"""Headers that each proxy writes for its own connection."""


@analyzer(
    "meshd.RouteHeaders",
    "header changes have an effect, the Host is rewritten where necessary, and CORS allows only the intended origins",
    EDIT_WITHOUT_EFFECT,
    HOST_KEPT,
    CORS_TOO_OPEN,
)
@for_each(VirtualService)
def check_route_headers(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks header changes, host rewrites and CORS policies of VirtualServices."""
    service: VirtualService = document.resource
    for path, route in with_paths(service.http, "spec", "http"):
        yield from _check_edits(route, path)
        yield from _check_host_header(context, document, route, path)
        if route.corsPolicy is not None and route.corsPolicy.allowCredentials:
            yield from _check_cors(route.corsPolicy, (*path, "corsPolicy"))


def _check_edits(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    yield from _ineffective_edits(route.headers, (*path, "headers"))
    for index, destination in enumerate(route.route):
        item_path = (*path, "route", index, "headers")
        yield from _ineffective_edits(destination.headers, item_path)
        if len(route.route) > 1:
            yield from _overridden_edits(route.headers, destination.headers, item_path)


def _ineffective_edits(headers: Headers | None, path: Path) -> Iterator[Problem]:
    for side in ("request", "response"):
        operations: HeaderOperations | None = getattr(headers, side) if headers is not None else None
        if operations is None:
            continue
        for index, name in enumerate(operations.remove):
            if name.lower() in HOP_HEADERS:
                yield EDIT_WITHOUT_EFFECT.problem(
                    (*path, side, "remove", index),
                    f"removing {name} has no effect, because every proxy writes this header for its own connection; "
                    "remove the entry",
                )
        for name in operations.add:
            if name.lower() in HOST_HEADERS and side == "request":
                yield EDIT_WITHOUT_EFFECT.problem(
                    (*path, side, "add", name),
                    f"adding {name} has no effect, because a request has only one host; to replace it, use set or "
                    "rewrite.authority",
                )


def _overridden_edits(route: Headers | None, destination: Headers | None, path: Path) -> Iterator[Problem]:
    """Finds changes of a destination that the route overrides.

    With several destinations, the route's changes apply last.
    """
    if destination is None:
        return
    for side in ("request", "response"):
        inner: HeaderOperations | None = getattr(destination, side)
        outer: HeaderOperations | None = getattr(route, side) if route is not None else None
        for name in inner.set if inner is not None else ():
            item_path = (*path, side, "set", name)
            if side == "request" and name.lower() in HOST_HEADERS:
                yield EDIT_WITHOUT_EFFECT.problem(
                    item_path,
                    f"setting {name} for one of several destinations has no effect: a route can only set one host "
                    "for all destinations, with rewrite.authority or its own headers; write a separate rule for "
                    "each host",
                )
            elif outer is not None and name.lower() in {each.lower() for each in outer.set}:
                yield EDIT_WITHOUT_EFFECT.problem(
                    item_path,
                    f"the route also sets {name}, and with several destinations its value applies last: remove one "
                    "of the two",
                )


def _check_host_header(context: AnalyzerContext, document: Document, route: HTTPRoute, path: Path) -> Iterator[Problem]:
    """Finds external hosts that get requests with the Host header of another host."""
    service: VirtualService = document.resource
    if _rewrites_host(route) or route.delegate is not None:
        return
    for index, destination in enumerate(route.route):
        target = hosts.resolve(destination.destination.host, document.namespace)
        if hosts.is_wildcard(target) or any(hosts.covers(host, target) for host in service.hosts):
            continue
        services = context.mesh.by_host.get(target, ())
        if services and all(each.external and not each.registry and each.source is Source.DNS for each in services):
            yield HOST_KEPT.problem(
                (*path, "route", index, "destination", "host"),
                f"{target} gets requests with the Host header of the caller "
                f"({service.hosts[0] if service.hosts else '*'}), which servers outside the mesh usually reject; "
                f"add rewrite: {{authority: {target}}}",
                at_value=True,
            )
            return


def _rewrites_host(route: HTTPRoute) -> bool:
    if route.rewrite is not None and route.rewrite.authority:
        return True
    blocks = [route.headers, *(each.headers for each in route.route)]
    edits = [block.request for block in blocks if block is not None and block.request is not None]
    return any(name.lower() in HOST_HEADERS for edit in edits for name in edit.set)


def _check_cors(policy: CorsPolicy, path: Path) -> Iterator[Problem]:
    """Finds policies that let more origins than intended read responses with the user's cookies."""
    for index, text in enumerate(policy.allowOrigin):
        if text == "*":
            yield _any_origin_problem((*path, "allowOrigin", index))
    for index, origin in enumerate(policy.allowOrigins):
        item_path = (*path, "allowOrigins", index)
        if origin.exact == "*" or origin.regex in {".*", ".+", "*"} or origin.prefix in {"http", "http://", "https://"}:
            yield _any_origin_problem(item_path)
        elif origin.prefix is not None and not _has_port(origin.prefix):
            yield CORS_TOO_OPEN.problem(
                (*item_path, "prefix"),
                f'the prefix "{origin.prefix}" also allows "{origin.prefix}.evil.example", with the user\'s '
                "cookies: use exact",
                at_value=True,
            )
        elif origin.regex and (has_bare_dot(origin.regex) or _has_leading_wildcard(origin.regex)):
            yield CORS_TOO_OPEN.problem(
                (*item_path, "regex"),
                f'"{origin.regex}" also matches similar hosts, with the user\'s cookies: '
                'write each dot as "\\.", and put one before the name that ".*" may precede',
                at_value=True,
            )


def _any_origin_problem(path: Path) -> Problem:
    return CORS_TOO_OPEN.problem(
        path,
        "every website may send requests with the user's cookies and read the responses, because of "
        "allowCredentials: list the intended origins",
    )


def _has_port(prefix: str) -> bool:
    return prefix.rpartition(":")[2].isdigit() or "/" in prefix.partition("://")[2]


def _has_leading_wildcard(pattern: str) -> bool:
    """``https://.*example`` also matches ``https://notexample``."""
    rest = split_regex(pattern).rest
    return any(rest.startswith(each) and rest[2:3].isalnum() for each in (".*", ".+"))


MIN_PERCENT_SUM: Final = 50
"""Larger sums were probably meant as percentages; smaller ones as proportions such as 3 to 1."""


@analyzer(
    "meshd.RouteShares",
    "weights and mirrors have the effect that their numbers suggest",
    WEIGHTS_NOT_PERCENT,
    WEIGHT_WITHOUT_EFFECT,
    MIRROR_WITHOUT_EFFECT,
)
@for_each(VirtualService)
def check_route_shares(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks weights and mirrors of VirtualServices."""
    service: VirtualService = document.resource
    for path, route in with_paths(service.http, "spec", "http"):
        yield from _check_weights(document, route.route, (*path, "route"))
        yield from _check_mirrors(route, path)
    for index, tls in enumerate(service.tls):
        yield from _check_weights(document, tls.route, ("spec", "tls", index, "route"))
    for index, tcp in enumerate(service.tcp):
        yield from _check_weights(document, tcp.route, ("spec", "tcp", index, "route"))


def _check_weights(
    document: Document, destinations: Sequence[HTTPRouteDestination | RouteDestination], path: Path
) -> Iterator[Problem]:
    total = sum(each.weight for each in destinations)
    if len(destinations) == 1:
        item_path = (*path, 0, "weight")
        if document.has(item_path) and total != 100:
            yield WEIGHT_WITHOUT_EFFECT.problem(
                item_path,
                f"the only destination gets all requests, whatever its weight ({total}): remove the weight, or "
                "add the other destination",
                at_value=True,
            )
    elif total >= MIN_PERCENT_SUM and total != 100 and all(each.weight >= 0 for each in destinations):
        shares = ", ".join(f"{each.weight / total:.1%}" for each in destinations)
        yield WEIGHTS_NOT_PERCENT.problem(
            path, f"the sum of the weights is {total}, not 100; the real shares are {shares}"
        )


def _check_mirrors(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    percents = [name for name in ("mirrorPercentage", "mirrorPercent") if getattr(route, name) is not None]
    if percents and route.mirror is None:
        yield MIRROR_WITHOUT_EFFECT.problem(
            (*path, percents[0]),
            f"{percents[0]} has no effect without mirror"
            + ("; in mirrors, each entry has its own percentage" if route.mirrors else ""),
        )
    mirrors: list[tuple[Path, Destination, float | None]] = []
    if route.mirror is not None:
        percent = route.mirrorPercentage.value if route.mirrorPercentage is not None else route.mirrorPercent
        mirrors.append(((*path, "mirror"), route.mirror, percent))
    for index, policy in enumerate(route.mirrors):
        share = policy.percentage.value if policy.percentage is not None else None
        mirrors.append(((*path, "mirrors", index), policy.destination, share))
    for item_path, target, percent in mirrors:
        if percent == 0:
            yield MIRROR_WITHOUT_EFFECT.problem(
                item_path,
                "this mirrors 0 % of the requests, so it has no effect; increase the percentage or remove the mirror",
            )
        elif (percent is None or percent > 0) and len(route.route) == 1 and route.route[0].destination == target:
            yield MIRROR_WITHOUT_EFFECT.problem(
                item_path,
                f"the mirror has the same destination as the requests ({target.host}), which gets each request "
                "twice; use another host or subset",
            )


UNSAFE_METHODS: Final = frozenset({"POST", "PATCH"})
"""A repeated request may take effect twice (RFC 9110, section 9.2.2)."""

UNSAFE_CONDITIONS: Final = frozenset(
    {
        "5xx",
        "gateway-error",
        "reset",
        "retriable-4xx",
        "500",
        "502",
        "503",
        "504",
        "cancelled",
        "deadline-exceeded",
        "internal",
        "resource-exhausted",
    }
)
"""Conditions that are also true if the server may already have processed the request."""


@analyzer(
    "meshd.RouteTimes",
    "timeouts, retries and faults of a route fit together",
    RETRIES_OUTLAST_TIMEOUT,
    UNSAFE_RETRIES,
    FAULT_FOR_EVERYONE,
    NOT_FOR_FAULTS,
    CONNECTING_OUTLASTS_TIMEOUT,
)
@for_each(VirtualService)
def check_route_timing(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks timeouts, retries and faults of VirtualServices."""
    service: VirtualService = document.resource
    for path, route in with_paths(service.http, "spec", "http"):
        yield from _check_faults(route, path)
        yield from _check_retries(route, path)
        yield from _check_connect_timeout(context, document, route, path)


def _check_retries(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    retries = route.retries
    if retries is None or not retries.attempts:
        return
    yield from _retries_beyond_timeout(retries, retries.attempts, route.timeout, (*path, "retries"))
    methods = {match.method.exact or "" for match in route.match if match.method is not None}
    unsafe = methods & UNSAFE_METHODS
    if not route.match or any(match.method is None for match in route.match) or methods != unsafe:
        return
    conditions = [word.strip() for word in retries.retryOn.split(",")]
    risky = [word for word in conditions if word in UNSAFE_CONDITIONS]
    if risky and unsafe:
        yield UNSAFE_RETRIES.problem(
            (*path, "retries", "retryOn"),
            f"a {' or '.join(sorted(unsafe))} that failed with {', '.join(risky)} may have taken effect, but is retried: "
            'retry only on "connect-failure,refused-stream", or set attempts: 0',
            at_value=True,
        )


def _retries_beyond_timeout(
    retries: HTTPRetry, attempts: int, timeout: Duration | None, path: Path
) -> Iterator[Problem]:
    """Finds attempts that can never begin, because earlier ones use up the route's timeout."""
    per_try = retries.perTryTimeout
    if not timeout or not per_try:
        return
    if per_try >= timeout:
        yield RETRIES_OUTLAST_TIMEOUT.problem(
            (*path, "perTryTimeout"),
            f"perTryTimeout {format_duration(per_try)} is not shorter than the route's timeout "
            f"{format_duration(timeout)}, so there is never a second attempt after a timeout; set a timeout "
            f"longer than {format_duration(Duration(per_try * (attempts + 1)))}",
            at_value=True,
        )
    elif attempts * per_try >= timeout:
        fit = int(timeout / per_try - 1e-9)
        yield RETRIES_OUTLAST_TIMEOUT.problem(
            (*path, "attempts"),
            f"{attempts} retries of {format_duration(per_try)} each do not fit into the route's timeout "
            f"{format_duration(timeout)}: if attempts time out, only {fit} can begin; set a timeout of "
            f"{format_duration(Duration(per_try * (attempts + 1)))}, or fewer attempts",
            at_value=True,
        )


def _check_faults(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    fault = route.fault
    if fault is None:
        return
    for_all_callers = not route.match or any(
        not (match.headers or match.withoutHeaders or match.queryParams or match.sourceLabels or match.sourceNamespace)
        for match in route.match
    )
    if fault.abort is not None and for_all_callers and _percent_of(fault.abort.percentage) >= 100:
        status = fault.abort.httpStatus if fault.abort.httpStatus is not None else fault.abort.grpcStatus
        yield FAULT_FOR_EVERYONE.problem(
            (*path, "fault", "abort"),
            f"every request of this rule gets {status} and reaches no server: reduce the percentage, or "
            "match the intended requests by a header",
        )
    delay = fault.delay
    if delay is not None and delay.fixedDelay and for_all_callers:
        share = _percent_of(delay.percentage) if delay.percentage is not None else float(delay.percent or 0)
        if share >= 100:
            yield FAULT_FOR_EVERYONE.problem(
                (*path, "fault", "delay"),
                f"every request of this rule waits {format_duration(delay.fixedDelay)}: reduce the percentage, "
                "or match the intended requests by a header",
            )
    if route.timeout and delay is not None and (delay.fixedDelay or 0.0) >= route.timeout:
        yield NOT_FOR_FAULTS.problem(
            (*path, "timeout"),
            "the timeout does not include the rule's own delay of "
            f"{format_duration(delay.fixedDelay or Duration(0))}, because it starts after the delay; to test "
            "the timeout, use a slow server",
        )
    if route.retries is not None and route.retries.attempts and fault.abort is not None:
        yield NOT_FOR_FAULTS.problem(
            (*path, "retries"),
            "aborts of the same rule are not retried, only responses of servers; to test retries, use a failing server",
        )


def _percent_of(percentage: Percent | None) -> float:
    return percentage.value if percentage is not None else 0.0


def _connect_timeout(context: AnalyzerContext, namespace: str, host: str) -> Duration | None:
    """The connect timeout that a DestinationRule of a namespace sets for a complete host."""
    for document in context.hosts.rules(namespace, host):
        rule: DestinationRule = document.resource
        policy = rule.trafficPolicy
        pool: ConnectionPoolSettings | None = policy.connectionPool if policy is not None else None
        if policy is None or pool is None or pool.tcp is None or not pool.tcp.connectTimeout:
            continue
        if rule.workloadSelector is None and not policy.portLevelSettings:
            return pool.tcp.connectTimeout
    return None


def _check_connect_timeout(
    context: AnalyzerContext, document: Document, route: HTTPRoute, path: Path
) -> Iterator[Problem]:
    """Finds connect timeouts that use up the whole timeout of the route, so that no other server is tried."""
    retries = route.retries
    if not route.timeout or (retries is not None and (not retries.attempts or retries.perTryTimeout)):
        return
    for index, destination in enumerate(route.route):
        host = hosts.resolve(destination.destination.host, document.namespace)
        timeout = _connect_timeout(context, document.namespace, host)
        if timeout is not None and timeout >= route.timeout:
            yield CONNECTING_OUTLASTS_TIMEOUT.problem(
                (*path, "route", index, "destination"),
                f"connecting to {host} may take {format_duration(timeout)} (connectTimeout of its "
                f"DestinationRule), but the route's timeout is {format_duration(route.timeout)}: if a server "
                "does not respond, there is no time to try another one; reduce connectTimeout",
            )
            return
