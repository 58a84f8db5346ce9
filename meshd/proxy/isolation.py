"""Replaces the parts of a snapshot that a data plane cannot run by parts that refuse their traffic.

All other parts are then applied. A failed part never keeps its older version, whose policies may be more open. It also
keeps its conditions, so that no less specific route or filter chain gets its traffic.
"""

from __future__ import annotations

import logging
import re
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, TypeVar

import attrs

from meshd.errors import ConfigError, ProblemKind, RuntimeProblem
from meshd.net.owners import Contained, Owner
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction, MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.regex import literal_prefix
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Route, RouteTable, VirtualHost

_log = logging.getLogger(__name__)

NOT_APPLIED: Final = "not applied, so its traffic is refused"
MAX_CONFLICTS: Final = 16
"""For one listener. Each needs a search, so after this number, all newer filter chains are left out."""
_RESOURCE: Final = re.compile(r"[A-Za-z]+ [^\s/]+/[^\s/]+")
"""``Kind namespace/name``. Other origins are parts of a snapshot."""

T = TypeVar("T")
Check = Callable[[T], object]
"""Raises if the data plane cannot run a part."""


class Isolation:
    """Collects the replacements for one snapshot, and their reasons."""

    def __init__(self) -> None:
        self.errors: list[ConfigError] = []
        self._tables: dict[str, RouteTable] = {}
        self._listeners: dict[str, Listener] = {}
        self._clusters: set[str] = set()

    def apply(self, snapshot: Snapshot) -> Snapshot:
        """The snapshot with all replacements."""
        if not self.errors:
            return snapshot
        return attrs.evolve(
            snapshot,
            route_tables=tuple(self._tables.get(each.name, each) for each in snapshot.route_tables),
            listeners=tuple(self._listeners.get(each.name, each) for each in snapshot.listeners),
            clusters=tuple(each for each in snapshot.clusters if each.name not in self._clusters),
        )

    def check_tables(self, tables: Iterable[RouteTable], check: Check[VirtualHost]) -> None:
        """Replace the routes that fail."""
        for table in tables:
            results = [isolate_routes(host, check) for host in table.virtual_hosts]
            self._tables[table.name] = attrs.evolve(table, virtual_hosts=tuple(host for host, _ in results))
            self.errors += (error for _, errors in results for error in errors)

    def check_clusters(self, clusters: Iterable[Cluster], check: Check[Cluster]) -> None:
        """Remove the clusters that fail. Their routes then respond with an error."""
        for cluster in clusters:
            if (error := _attempt(check, cluster)) is not None:
                self._clusters.add(cluster.name)
                self.errors.append(ConfigError(str(error), origin=f"cluster {cluster.name}", path=cluster.name))

    def check_listener(self, listener: Listener, check: Check[Listener]) -> Listener:
        """Replace the filter chains that fail, and return the resulting listener."""
        if _attempt(check, listener) is None:
            return listener

        def attempt(*chains: FilterChain) -> ConfigError | None:
            return _attempt(check, attrs.evolve(listener, chains=chains, default_chain=None))

        def report(error: ConfigError | None, chain: FilterChain) -> None:
            resource = chain.tcp.origin.resource if chain.tcp and not chain.tls else ""
            self.errors.append(ConfigError(str(error), origin=resource or f"filter chain {chain.name}"))

        def replace(chain: FilterChain) -> FilterChain:
            if (error := attempt(chain)) is None:
                return chain
            if _RESOURCE.fullmatch(error.origin):
                self.errors.append(ConfigError(error.message, origin=error.origin, path=error.path))
            else:
                report(error if error.origin else ConfigError(error.message, origin=chain.name), chain)
            reason = f"the proxy cannot load this filter chain: {error}"
            return next((each for each in _denying(chain, reason) if attempt(each) is None), chain.closed(reason))

        isolated = listener.map_chains(replace)
        chains = list(isolated.chains)
        for remaining in reversed(range(MAX_CONFLICTS)):
            if not chains or (conflict := attempt(*chains)) is None:
                break
            # Of two chains with the same conditions, the first one gets the connections.
            index = bisect_left(range(len(chains)), 1, key=lambda last: attempt(*chains[: last + 1]) is not None)
            report(conflict, chains[index])
            del chains[index : index + 1 if remaining else None]
        isolated = attrs.evolve(isolated, chains=tuple(chains))
        if (error := _attempt(check, isolated)) is not None:
            return self.close_listener(listener, str(error))
        self._listeners[listener.name] = isolated
        return isolated

    def close_listener(self, listener: Listener, problem: str, tables: Collection[str] = ()) -> Listener:
        """Close all connections of a listener, or those that use one of these route tables."""
        self.errors.append(ConfigError(problem, origin=f"listener {listener.name}"))
        reason = f"the proxy cannot load this listener: {problem}"

        def close(chain: FilterChain) -> FilterChain:
            is_user = chain.http is not None and (chain.http.route_by_port or chain.http.route_table in tables)
            return chain.closed(reason) if is_user else chain

        if tables:
            closed = self._listeners.get(listener.name, listener).map_chains(close)
        else:
            chains = (FilterChain(listener.name).closed(reason),)
            closed = attrs.evolve(listener, chains=chains, default_chain=None, proxy_senders=None)
        self._listeners[listener.name] = closed
        return closed


def _denying(chain: FilterChain, reason: str) -> Iterator[FilterChain]:
    """An HTTP chain that denies all requests. It also applies to open connections at once."""
    # Many proxies have no filters.
    from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule

    if chain.http is not None:
        deny = Authorization((AuthorizationPolicy("not-applied", (AuthorizationRule(),), reason=reason),))
        yield attrs.evolve(chain, filters=(), http=attrs.evolve(chain.http, filters=(deny,)))


def isolate_routes(host: VirtualHost, check: Check[VirtualHost]) -> tuple[VirtualHost, tuple[ConfigError, ...]]:
    """The virtual host with a refusal in place of each route that fails, and the errors."""
    routes: list[Route] = []
    errors: list[ConfigError] = []
    for route in host.routes:
        error = _attempt(check, attrs.evolve(host, routes=(route,)))
        if error is None:
            routes.append(route)
            continue
        resource = route.origin.resource
        path = f"rule {route.origin.rule}" if resource else ""
        errors.append(ConfigError(error.message, origin=resource or f"virtual host {host.name}", path=path))
        reason = f"the proxy cannot load this route: {errors[-1]}"
        refusals = (attrs.evolve(route.refusing(reason), match=match) for match in wider_matches(route.match))
        valid = (each for each in refusals if _attempt(check, attrs.evolve(host, routes=(each,))) is None)
        routes.append(next(valid, route.refusing(reason, everything=True)))
    return attrs.evolve(host, routes=tuple(routes)) if errors else host, tuple(errors)


def wider_matches(match: RouteMatch) -> Iterator[RouteMatch]:
    """A match, and then others with fewer conditions, for the case that the match is the invalid part of its route.

    Each one covers all its requests, because later routes must not get them.
    """
    conditions = dict.fromkeys((match, _without_expressions(match), RouteMatch(match.path)))
    yield from conditions
    if match.path is None:
        return
    is_re2 = match.path.kind is MatchKind.REGEX and not match.path.decoded
    if is_re2 and (prefix := literal_prefix(match.path.value)):
        beginning = StringMatch(MatchKind.PREFIX, prefix)
        yield from (attrs.evolve(each, path=beginning) for each in conditions)
    yield from (attrs.evolve(each, path=None) for each in conditions)


def _without_expressions(match: RouteMatch) -> RouteMatch:
    """The path stays, even if it is a regular expression."""

    def if_plain(condition: StringMatch | None) -> StringMatch | None:
        return None if condition is None or condition.kind is MatchKind.REGEX else condition

    return RouteMatch(
        match.path,
        method=if_plain(match.method),
        authority=if_plain(match.authority),
        scheme=if_plain(match.scheme),
        headers=tuple(header for header in match.headers if if_plain(header.match)),
        query=tuple(parameter for parameter in match.query if if_plain(parameter.match)),
        claims=tuple(claim for claim in match.claims if if_plain(claim.match)),
    )


def _attempt(check: Check[T], part: T) -> ConfigError | None:
    with Contained(Owner.RESOURCE, type(part).__name__) as contained:
        try:
            check(part)
        except ConfigError as error:
            return error
        return None
    return ConfigError(f"internal error: {type(contained.error).__name__}")


def without_sockets(snapshot: Snapshot, names: Collection[str]) -> Snapshot:
    """The snapshot in which these listeners are not bound. Those of a sidecar still get captured connections."""
    if not names:
        return snapshot
    kept = (each for each in snapshot.listeners if each.name not in names or each.direction is not Direction.GATEWAY)
    listeners = tuple(attrs.evolve(each, bound=False) if each.name in names else each for each in kept)
    return attrs.evolve(snapshot, listeners=listeners)


class FailedParts:
    """Logs and reports each failed part once, and withdraws the report when the part works or is gone."""

    def __init__(self, report_problem: Callable[[RuntimeProblem], None]) -> None:
        self._report_problem = report_problem
        self._reported: set[tuple[str, str]] = set()

    def update(self, errors: Iterable[ConfigError]) -> None:
        """Take all current errors."""
        before = self._reported
        self._reported = {(each.origin, str(ConfigError(each.message, path=each.path))) for each in errors}
        for origin, problem in sorted(before - self._reported):
            self._report_problem(RuntimeProblem(ProblemKind.NOT_APPLIED, origin, "", part=problem))
        for origin, problem in sorted(self._reported - before):
            _log.error("%s is %s: %s", origin, NOT_APPLIED, problem)
            self._report_problem(
                RuntimeProblem(ProblemKind.NOT_APPLIED, origin, f"{NOT_APPLIED}: {problem}", part=problem)
            )
