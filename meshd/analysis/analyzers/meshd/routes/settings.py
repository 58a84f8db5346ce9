"""Settings of routes that have no effect or conflict: header edits, CORS, weights, mirrors, timeouts, retries and faults. Pure.

Each weight is a share of the sum, a single destination gets all requests, and a mirror of 0 % is ignored. Source:
Istio's ``route.go``, also for header edits (``TranslateHeadersOperations``, and the order in which the changes of a
route and its destinations apply).

The time of an attempt counts towards the route's timeout, the number of attempts is ``attempts + 1``, and faults are
injected before the first attempt. Source: Envoy's router.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.meshd.routes.paths import has_bare_dot, split_regex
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
from meshd.config.kinds.problems import Problem
from meshd.config.model import hosts
from meshd.config.model.discovery.services import Source
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path
from meshd.durations import format_duration

# Checks the headers of routes: changes without effect, a wrong Host, and CORS that allows too many origins.

EDIT_WITHOUT_EFFECT: Final = "MD0026"
HOST_KEPT: Final = "MD0027"
CORS_TOO_OPEN: Final = "MD0028"

OF_THE_CONNECTION: Final = frozenset(
    {"connection", "content-length", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"}
)
"""Headers that each proxy writes for its own connection."""

HOST_NAMES: Final = frozenset({"host", ":authority"})


def route_headers(facts: AnalyzerContext) -> Iterable[Finding]:
    """Checks header changes, host rewrites and CORS policies of VirtualServices."""
    for document in facts.all(VirtualService):
        yield from findings_of(document, _of_service(facts, document))


def _of_service(facts: AnalyzerContext, document: Document) -> Iterator[Problem]:
    service: VirtualService = document.resource
    for index, route in enumerate(service.http):
        here: Path = ("spec", "http", index)
        yield from _edits(route, here)
        yield from _host_kept(facts, document, route, here)
        if route.corsPolicy is not None and route.corsPolicy.allowCredentials:
            yield from _cors(route.corsPolicy, (*here, "corsPolicy"))


def _edits(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    yield from _useless(route.headers, (*path, "headers"))
    for index, destination in enumerate(route.route):
        here = (*path, "route", index, "headers")
        yield from _useless(destination.headers, here)
        if len(route.route) > 1:
            yield from _overridden(route.headers, destination.headers, here)


def _useless(headers: Headers | None, path: Path) -> Iterator[Problem]:
    for side in ("request", "response"):
        operations: HeaderOperations | None = getattr(headers, side) if headers is not None else None
        if operations is None:
            continue
        for index, name in enumerate(operations.remove):
            if name.lower() in OF_THE_CONNECTION:
                yield meshd_problem(
                    EDIT_WITHOUT_EFFECT,
                    (*path, side, "remove", index),
                    f"removing {name} has no effect, because every proxy writes this header for its own connection; "
                    "remove the entry",
                )
        for name in operations.add:
            if name.lower() in HOST_NAMES and side == "request":
                yield meshd_problem(
                    EDIT_WITHOUT_EFFECT,
                    (*path, side, "add", name),
                    f"adding {name} has no effect, because a request has only one host; to replace it, use set or "
                    "rewrite.authority",
                )


def _overridden(route: Headers | None, destination: Headers | None, path: Path) -> Iterator[Problem]:
    """Finds changes of a destination that the route overrides.

    With several destinations, the route's changes apply last.
    """
    if destination is None:
        return
    for side in ("request", "response"):
        inner: HeaderOperations | None = getattr(destination, side)
        outer: HeaderOperations | None = getattr(route, side) if route is not None else None
        for name in inner.set if inner is not None else ():
            here = (*path, side, "set", name)
            if side == "request" and name.lower() in HOST_NAMES:
                yield meshd_problem(
                    EDIT_WITHOUT_EFFECT,
                    here,
                    f"setting {name} for one of several destinations has no effect: a route can only set one host "
                    "for all destinations, with rewrite.authority or its own headers; write a separate rule for "
                    "each host",
                )
            elif outer is not None and name.lower() in {each.lower() for each in outer.set}:
                yield meshd_problem(
                    EDIT_WITHOUT_EFFECT,
                    here,
                    f"the route also sets {name}, and with several destinations its value applies last: remove one "
                    "of the two",
                )


def _host_kept(facts: AnalyzerContext, document: Document, route: HTTPRoute, path: Path) -> Iterator[Problem]:
    """Finds external hosts that get requests with the Host header of another host."""
    service: VirtualService = document.resource
    if _rewrites(route) or route.delegate is not None:
        return
    for index, destination in enumerate(route.route):
        wanted = facts.hosts.resolve(destination.destination.host, document.namespace)
        if hosts.is_wildcard(wanted) or any(hosts.covers(host, wanted) for host in service.hosts):
            continue
        found = facts.mesh.by_host.get(wanted, ())
        if found and all(each.external and not each.registry and each.source is Source.DNS for each in found):
            yield meshd_problem(
                HOST_KEPT,
                (*path, "route", index, "destination", "host"),
                f"{wanted} gets requests with the Host header of the caller "
                f"({service.hosts[0] if service.hosts else '*'}), which servers outside the mesh usually reject; "
                f"add rewrite: {{authority: {wanted}}}",
                at_value=True,
            )
            return


def _rewrites(route: HTTPRoute) -> bool:
    if route.rewrite is not None and route.rewrite.authority:
        return True
    blocks = [route.headers, *(each.headers for each in route.route)]
    edits = [block.request for block in blocks if block is not None and block.request is not None]
    return any(name.lower() in HOST_NAMES for edit in edits for name in edit.set)


def _cors(policy: CorsPolicy, path: Path) -> Iterator[Problem]:
    """Finds policies that let more origins than intended read responses with the user's cookies."""
    for index, text in enumerate(policy.allowOrigin):
        if text == "*":
            yield _anybody((*path, "allowOrigin", index))
    for index, origin in enumerate(policy.allowOrigins):
        here = (*path, "allowOrigins", index)
        if origin.exact == "*" or origin.regex in {".*", ".+", "*"} or origin.prefix in {"http", "http://", "https://"}:
            yield _anybody(here)
        elif origin.prefix is not None and not _has_port(origin.prefix):
            yield meshd_problem(
                CORS_TOO_OPEN,
                (*here, "prefix"),
                f'the prefix "{origin.prefix}" also allows "{origin.prefix}.evil.example", with the user\'s '
                "cookies: use exact",
                at_value=True,
            )
        elif origin.regex and (has_bare_dot(origin.regex) or _open_at_left(origin.regex)):
            yield meshd_problem(
                CORS_TOO_OPEN,
                (*here, "regex"),
                f'"{origin.regex}" also matches similar hosts, with the user\'s cookies: '
                'write each dot as "\\.", and put one before the name that ".*" may precede',
                at_value=True,
            )


def _anybody(path: Path) -> Problem:
    return meshd_problem(
        CORS_TOO_OPEN,
        path,
        "every website may send requests with the user's cookies and read the responses, because of "
        "allowCredentials: list the intended origins",
    )


def _has_port(prefix: str) -> bool:
    return prefix.rpartition(":")[2].isdigit() or "/" in prefix.partition("://")[2]


def _open_at_left(pattern: str) -> bool:
    """``https://.*example`` also matches ``https://notexample``."""
    rest = split_regex(pattern).rest
    return any(rest.startswith(each) and rest[2:3].isalnum() for each in (".*", ".+"))


# Finds weights and mirrors of routes whose effect differs from their numbers.

WEIGHTS_ARE_NO_PERCENT: Final = "MD0023"
WEIGHT_WITHOUT_EFFECT: Final = "MD0024"
MIRROR_WITHOUT_EFFECT: Final = "MD0025"

LEAST_SUM: Final = 50
"""Larger sums were probably meant as percentages; smaller ones as proportions such as 3 to 1."""


def route_shares(facts: AnalyzerContext) -> Iterable[Finding]:
    """Checks weights and mirrors of VirtualServices."""
    for document in facts.all(VirtualService):
        yield from findings_of(document, _weights_and_mirrors(document))


def _weights_and_mirrors(document: Document) -> Iterator[Problem]:
    service: VirtualService = document.resource
    for index, route in enumerate(service.http):
        here: Path = ("spec", "http", index)
        yield from _weights(document, route.route, (*here, "route"))
        yield from _mirrors(route, here)
    for index, tls in enumerate(service.tls):
        yield from _weights(document, tls.route, ("spec", "tls", index, "route"))
    for index, tcp in enumerate(service.tcp):
        yield from _weights(document, tcp.route, ("spec", "tcp", index, "route"))


def _weights(
    document: Document, destinations: Sequence[HTTPRouteDestination | RouteDestination], path: Path
) -> Iterator[Problem]:
    total = sum(each.weight for each in destinations)
    if len(destinations) == 1:
        here = (*path, 0, "weight")
        if document.has(here) and total != 100:
            yield meshd_problem(
                WEIGHT_WITHOUT_EFFECT,
                here,
                f"the only destination gets all requests, whatever its weight ({total}): remove the weight, or "
                "add the other destination",
                at_value=True,
            )
    elif total >= LEAST_SUM and total != 100 and all(each.weight >= 0 for each in destinations):
        shares = ", ".join(f"{each.weight / total:.1%}" for each in destinations)
        yield meshd_problem(
            WEIGHTS_ARE_NO_PERCENT,
            path,
            f"the sum of the weights is {total}, not 100; the real shares are {shares}",
        )


def _mirrors(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    percents = [name for name in ("mirrorPercentage", "mirrorPercent") if getattr(route, name) is not None]
    if percents and route.mirror is None:
        yield meshd_problem(
            MIRROR_WITHOUT_EFFECT,
            (*path, percents[0]),
            f"{percents[0]} has no effect without mirror"
            + ("; in mirrors, each entry has its own percentage" if route.mirrors else ""),
        )
    found: list[tuple[Path, Destination, float | None]] = []
    if route.mirror is not None:
        percent = route.mirrorPercentage.value if route.mirrorPercentage is not None else route.mirrorPercent
        found.append(((*path, "mirror"), route.mirror, percent))
    for index, policy in enumerate(route.mirrors):
        share = policy.percentage.value if policy.percentage is not None else None
        found.append(((*path, "mirrors", index), policy.destination, share))
    for here, target, percent in found:
        if percent == 0:
            yield meshd_problem(
                MIRROR_WITHOUT_EFFECT,
                here,
                "this mirrors 0 % of the requests, so it has no effect; increase the percentage or remove the mirror",
            )
        elif percent is None or percent > 0:
            yield from _to_itself(route, target, here)


def _to_itself(route: HTTPRoute, target: Destination, path: Path) -> Iterator[Problem]:
    if len(route.route) == 1 and route.route[0].destination == target:
        yield meshd_problem(
            MIRROR_WITHOUT_EFFECT,
            path,
            f"the mirror has the same destination as the requests ({target.host}), which gets each request "
            "twice; use another host or subset",
        )


# Finds timeouts, retries and faults of routes that do not fit together.

RETRIES_OUTLAST_TIMEOUT: Final = "MD0018"
UNSAFE_RETRIES: Final = "MD0019"
FAULT_FOR_EVERYONE: Final = "MD0020"
NOT_FOR_FAULTS: Final = "MD0021"
CONNECTING_OUTLASTS_TIMEOUT: Final = "MD0022"

UNSAFE_METHODS: Final = frozenset({"POST", "PATCH"})
"""A repeated request may take effect twice (RFC 9110, section 9.2.2)."""

AFTER_THE_FACT: Final = frozenset(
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


def route_times(facts: AnalyzerContext) -> Iterable[Finding]:
    """Checks timeouts, retries and faults of VirtualServices."""
    connecting = _connect_timeouts(facts)
    for document in facts.all(VirtualService):
        service: VirtualService = document.resource
        problems: list[Problem] = []
        for index, route in enumerate(service.http):
            here: Path = ("spec", "http", index)
            problems += _faults(route, here)
            problems += _retries(route, here)
            problems += _connecting(facts, document, route, here, connecting)
        yield from findings_of(document, problems)


def _retries(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    retries = route.retries
    if retries is None or not retries.attempts:
        return
    yield from _outlasting(retries, retries.attempts, route.timeout, (*path, "retries"))
    methods = {_method(match.method.exact) for match in route.match if match.method is not None}
    unsafe = methods & UNSAFE_METHODS
    if not route.match or any(match.method is None for match in route.match) or methods != unsafe:
        return
    conditions = [word.strip() for word in re.split(",", retries.retryOn)]
    risky = [word for word in conditions if word in AFTER_THE_FACT]
    if risky and unsafe:
        yield meshd_problem(
            UNSAFE_RETRIES,
            (*path, "retries", "retryOn"),
            f"a {' or '.join(sorted(unsafe))} that failed with {', '.join(risky)} may have taken effect, and is repeated: "
            'retry only on "connect-failure,refused-stream", or set attempts: 0',
            at_value=True,
        )


def _method(exact: str | None) -> str:
    return exact or ""


def _outlasting(retries: HTTPRetry, attempts: int, timeout: Duration | None, path: Path) -> Iterator[Problem]:
    """Finds attempts that can never begin, because earlier ones use up the route's timeout."""
    each = retries.perTryTimeout
    if not timeout or not each:
        return
    if each >= timeout:
        yield meshd_problem(
            RETRIES_OUTLAST_TIMEOUT,
            (*path, "perTryTimeout"),
            f"perTryTimeout {format_duration(each)} is not shorter than the route's timeout "
            f"{format_duration(timeout)}, so there is never a second attempt after a timeout; set a timeout "
            f"longer than {format_duration(Duration(each * (attempts + 1)))}",
            at_value=True,
        )
    elif attempts * each >= timeout:
        fit = int(timeout / each - 1e-9)
        yield meshd_problem(
            RETRIES_OUTLAST_TIMEOUT,
            (*path, "attempts"),
            f"{attempts} retries of {format_duration(each)} each do not fit into the route's timeout "
            f"{format_duration(timeout)}: if attempts time out, only {fit} can begin; set a timeout of "
            f"{format_duration(Duration(each * (attempts + 1)))}, or fewer attempts",
            at_value=True,
        )


def _faults(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    fault = route.fault
    if fault is None:
        return
    everyone = not route.match or any(
        not (match.headers or match.withoutHeaders or match.queryParams or match.sourceLabels or match.sourceNamespace)
        for match in route.match
    )
    if fault.abort is not None and everyone and _share(fault.abort.percentage) >= 100:
        answer = fault.abort.httpStatus if fault.abort.httpStatus is not None else fault.abort.grpcStatus
        yield meshd_problem(
            FAULT_FOR_EVERYONE,
            (*path, "fault", "abort"),
            f"every request of this rule gets {answer} and reaches no server: reduce the percentage, or "
            "match the intended requests by a header",
        )
    delay = fault.delay
    if delay is not None and delay.fixedDelay and everyone:
        share = _share(delay.percentage) if delay.percentage is not None else float(delay.percent or 0)
        if share >= 100:
            yield meshd_problem(
                FAULT_FOR_EVERYONE,
                (*path, "fault", "delay"),
                f"every request of this rule waits {format_duration(delay.fixedDelay)}: reduce the percentage, "
                "or match the intended requests by a header",
            )
    if route.timeout and delay is not None and (delay.fixedDelay or 0.0) >= route.timeout:
        yield meshd_problem(
            NOT_FOR_FAULTS,
            (*path, "timeout"),
            "the timeout does not include the rule's own delay of "
            f"{format_duration(delay.fixedDelay or Duration(0))}, because it starts after the delay; to test "
            "the timeout, use a slow server",
        )
    if route.retries is not None and route.retries.attempts and fault.abort is not None:
        yield meshd_problem(
            NOT_FOR_FAULTS,
            (*path, "retries"),
            "aborts of the same rule are not retried, only responses of servers; to test retries, use a failing server",
        )


def _share(percentage: Percent | None) -> float:
    return percentage.value if percentage is not None else 0.0


def _connect_timeouts(facts: AnalyzerContext) -> dict[tuple[str, str], Duration]:
    """The connect timeouts of DestinationRules for complete hosts, by namespace and host."""
    found: dict[tuple[str, str], Duration] = {}
    for document in facts.all(DestinationRule):
        rule: DestinationRule = document.resource
        policy = rule.trafficPolicy
        pool: ConnectionPoolSettings | None = policy.connectionPool if policy is not None else None
        if policy is None or pool is None or pool.tcp is None or not pool.tcp.connectTimeout:
            continue
        if rule.workloadSelector is None and not policy.portLevelSettings:
            host = facts.hosts.resolve(rule.host, document.namespace)
            found.setdefault((document.namespace, host), pool.tcp.connectTimeout)
    return found


def _connecting(
    facts: AnalyzerContext,
    document: Document,
    route: HTTPRoute,
    path: Path,
    connecting: dict[tuple[str, str], Duration],
) -> Iterator[Problem]:
    """Finds connect timeouts that use up the whole timeout of the route, so that no other server is tried."""
    retries = route.retries
    if not route.timeout or (retries is not None and (not retries.attempts or retries.perTryTimeout)):
        return
    for index, destination in enumerate(route.route):
        host = facts.hosts.resolve(destination.destination.host, document.namespace)
        found = connecting.get((document.namespace, host))
        if found is not None and found >= route.timeout:
            yield meshd_problem(
                CONNECTING_OUTLASTS_TIMEOUT,
                (*path, "route", index, "destination"),
                f"connecting to {host} may take {format_duration(found)} (connectTimeout of its "
                f"DestinationRule), but the route's timeout is {format_duration(route.timeout)}: if a server "
                "does not respond, there is no time to try another one; reduce connectTimeout",
            )
            return
