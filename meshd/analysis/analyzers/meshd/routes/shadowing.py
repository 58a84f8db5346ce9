"""Rules and matches of VirtualServices that no request reaches, because an earlier match covers them. Pure.

The comparison of two matches is cautious: True is certain, False means "not certain". The proxy checks the rule of
the first match earlier, so it never reaches a later match that is included. Source: Istio's
``pilot/pkg/networking/core/route/route.go``.

Istio's own codes report equal matches and rules without matches (``check_reachability``). This module also finds earlier
matches that are more general: a prefix includes longer paths, and a rule without a header includes rules with one.
The module does not repeat the findings of Istio's codes.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cached_property
from typing import Any, Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.istio.virtual_services import check_reachability
from meshd.analysis.analyzers.meshd.routes.regex import split_regex
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.networking.virtual_service import (
    HTTPMatchRequest,
    HTTPRoute,
    L4MatchAttributes,
    TCPRoute,
    TLSMatchAttributes,
    TLSRoute,
    VirtualService,
)
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model import hosts
from meshd.config.model.codes import Code
from meshd.config.model.hosts import MESH, gateway_name
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.protocol.snapshot.regex import full_match

SHADOWED_RULE: Final = Code(
    "MD0010",
    "ShadowedRule",
    Level.WARNING,
    "Earlier rules match every request that this rule matches, so it is never used.",
    "Put the more specific rule first. meshd uses the first rule that matches, in the order of the file.",
)
SHADOWED_MATCH: Final = Code(
    "MD0011",
    "ShadowedMatch",
    Level.INFO,
    "An earlier match includes every request of this match, so it has no effect.",
    "Remove the match, or put its rule before the other one.",
)


class MatcherKind(Enum):
    """How a text is compared."""

    ANY = "any"
    PRESENT = "present"
    EXACT = "exact"
    PREFIX = "prefix"
    REGEX = "regex"


@attrs.frozen
class TextMatcher:
    """One comparison. ``literal`` is the beginning of every text that matches."""

    kind: MatcherKind
    value: str = ""
    literal: str = ""
    ignore_case: bool = False

    @cached_property
    def matches(self) -> Callable[[bytes], object]:
        """The compiled regular expression; it matches nothing if it is invalid."""
        try:
            return full_match(self.value)
        except ConfigError:
            return lambda _text: False

    def covers(self, other: TextMatcher) -> bool:
        """Whether this comparison matches every text that ``other`` matches."""
        if self.kind is MatcherKind.ANY:
            return True
        if self.kind is MatcherKind.PRESENT or other.kind in {MatcherKind.ANY, MatcherKind.PRESENT}:
            return self.kind is MatcherKind.PRESENT and other.kind is not MatcherKind.ANY
        if self.kind is MatcherKind.REGEX:
            same = other.kind is MatcherKind.REGEX and other.value == self.value
            return same or (
                other.kind is MatcherKind.EXACT and not other.ignore_case and bool(self.matches(other.value.encode()))
            )
        value, literal = self.value, other.literal
        if other.ignore_case and not self.ignore_case and value.lower() != value.upper():
            return False
        if self.ignore_case:
            value, literal = value.lower(), literal.lower()
        if self.kind is MatcherKind.EXACT:
            return other.kind is MatcherKind.EXACT and value == literal
        return literal.startswith(value)


ANY = TextMatcher(MatcherKind.ANY)


def path_matcher(match: StringMatch | None, *, ignore_case: bool = False) -> TextMatcher:
    """A comparison of paths, which all begin with ``/``."""
    found = _text_matcher(match, ignore_case=ignore_case)
    matches_all = found.kind is MatcherKind.PRESENT or (found.kind is MatcherKind.PREFIX and found.value in {"", "/"})
    return ANY if matches_all else found


def header_matcher(match: StringMatch | None) -> TextMatcher:
    """A comparison of a header, a parameter or another text."""
    matcher = _text_matcher(match)
    return TextMatcher(MatcherKind.PRESENT) if matcher.kind is MatcherKind.PREFIX and not matcher.value else matcher


def _text_matcher(match: StringMatch | None, *, ignore_case: bool = False) -> TextMatcher:
    if match is None:
        return ANY
    if match.presence:
        return TextMatcher(MatcherKind.PRESENT)
    if match.exact is not None:
        return TextMatcher(MatcherKind.EXACT, match.exact, match.exact, ignore_case)
    if match.prefix is not None:
        return TextMatcher(MatcherKind.PREFIX, match.prefix, match.prefix, ignore_case)
    pattern = match.regex or ""
    parts = split_regex(pattern)
    if parts.exact:
        return TextMatcher(MatcherKind.EXACT, parts.literal, parts.literal)
    if parts.prefix:
        return TextMatcher(MatcherKind.PREFIX, parts.literal, parts.literal)
    return TextMatcher(MatcherKind.REGEX, pattern, parts.literal)


@attrs.frozen
class CoveredMatch:
    """The requests or connections that one match includes."""

    path: TextMatcher = ANY
    method: TextMatcher = ANY
    scheme: TextMatcher = ANY
    authority: TextMatcher = ANY
    headers: Mapping[str, TextMatcher] = attrs.field(factory=dict)
    without_headers: Mapping[str, TextMatcher] = attrs.field(factory=dict)
    query: Mapping[str, TextMatcher] = attrs.field(factory=dict)
    server_names: tuple[str, ...] = ()
    subnets: tuple[str, ...] = ()
    port: int = 0
    gateways: frozenset[str] = frozenset()
    labels: frozenset[tuple[str, str]] = frozenset()
    namespace: str = ""

    def covers(self, other: CoveredMatch) -> bool:
        """Whether this match includes everything that ``other`` includes."""
        return (
            self.port in {0, other.port}
            and self.path.covers(other.path)
            and self.method.covers(other.method)
            and self.scheme.covers(other.scheme)
            and self.authority.covers(other.authority)
            and self.gateways >= other.gateways
            and self.labels <= other.labels
            and self.namespace in {"", other.namespace}
            and _all_covered(self.headers, other.headers)
            and _all_covered(self.query, other.query)
            and _exclusions_covered(self.without_headers, other.without_headers)
            and _list_covers(self.server_names, other.server_names, hosts.covers)
            and _list_covers(self.subnets, other.subnets, _has_subnet)
        )

    @property
    def is_catch_all(self) -> bool:
        """Whether the match has no conditions on the request. It may have conditions on gateways and sidecars."""
        return (
            self.path is ANY
            and self.method is ANY
            and self.scheme is ANY
            and self.authority is ANY
            and not (
                self.headers or self.without_headers or self.query or self.port or self.server_names or self.subnets
            )
        )


def _all_covered(matchers: Mapping[str, TextMatcher], others: Mapping[str, TextMatcher]) -> bool:
    return all(text.covers(others.get(name, ANY)) for name, text in matchers.items())


def _exclusions_covered(matchers: Mapping[str, TextMatcher], others: Mapping[str, TextMatcher]) -> bool:
    """Compares exclusions: the exclusion of the other match must include this one."""
    return all(name in others and _excludes(others[name], text) for name, text in matchers.items())


def _excludes(wider: TextMatcher, text: TextMatcher) -> bool:
    # An absent header counts as empty, except where the exclusion concerns its presence.
    if text.kind is MatcherKind.PRESENT:
        return wider.kind is MatcherKind.PRESENT
    if wider.kind is MatcherKind.PRESENT:
        return not text.covers(TextMatcher(MatcherKind.EXACT))
    return wider.covers(text)


def _list_covers(values: Sequence[str], others: Sequence[str], covers: Callable[[str, str], bool]) -> bool:
    """Compares lists of names or subnets. An empty list includes everything."""
    return not values or (bool(others) and all(any(covers(value, other) for value in values) for other in others))


def _has_subnet(outer: str, inner: str) -> bool:
    try:
        small, large = ipaddress.ip_network(inner, strict=False), ipaddress.ip_network(outer, strict=False)
    except ValueError:
        return inner == outer
    return small.version == large.version and (small.network_address in large and small.broadcast_address in large)


def covered_http_match(match: HTTPMatchRequest, gateways: Sequence[str], namespace: str) -> CoveredMatch:
    """The requests that a match of an HTTP rule includes.

    Args:
        match: The match.
        gateways: The gateways of the VirtualService.
        namespace: The namespace of the VirtualService.
    """
    return CoveredMatch(
        path=path_matcher(match.uri, ignore_case=match.ignoreUriCase),
        method=header_matcher(match.method),
        scheme=header_matcher(match.scheme),
        authority=header_matcher(match.authority),
        headers={name.lower(): header_matcher(each) for name, each in match.headers.items()},
        without_headers={name.lower(): header_matcher(each) for name, each in match.withoutHeaders.items()},
        query={name: header_matcher(each) for name, each in match.queryParams.items()},
        port=match.port,
        **_proxy_conditions(match, gateways, namespace),
    )


def covered_connection_match(
    match: TLSMatchAttributes | L4MatchAttributes, gateways: Sequence[str], namespace: str
) -> CoveredMatch:
    """The connections that a match of a TLS or TCP rule includes."""
    return CoveredMatch(
        server_names=match.sniHosts if isinstance(match, TLSMatchAttributes) else (),
        subnets=match.destinationSubnets,
        port=match.port,
        **_proxy_conditions(match, gateways, namespace),
    )


def _proxy_conditions(
    match: HTTPMatchRequest | TLSMatchAttributes | L4MatchAttributes, gateways: Sequence[str], namespace: str
) -> dict[str, Any]:
    """The conditions on the proxy. If a match has gateways, its other conditions on the proxy do not apply."""
    names = frozenset(gateway_name(name, namespace) for name in match.gateways or gateways) or frozenset((MESH,))
    if match.gateways:
        return {"gateways": names}
    return {"gateways": names, "labels": frozenset(match.sourceLabels.items()), "namespace": match.sourceNamespace}


MAX_COMPARISONS: Final = 50_000
"""The maximum number of comparisons between the matches of one list of rules.

Usual lists need some hundreds. The rest is not checked, and a warning says so.
"""

Route = HTTPRoute | TLSRoute | TCPRoute


@attrs.frozen
class MatchPosition:
    """A match: the index of its rule, and its own index (-1: the rule has no match and includes everything)."""

    rule: int
    match: int = -1
    owner: str = ""
    """The name of the VirtualService, if the rule belongs to another one."""


class EarlierMatchIndex:
    """An index of earlier matches, to find one that includes another without comparing all.

    Each match is stored under one property that every included match must have: a literal beginning of the path, a
    header, a method, a port. Only ``add`` changes the index.
    """

    def __init__(self) -> None:
        self._by_key: dict[object, list[tuple[CoveredMatch, MatchPosition]]] = {}
        self.comparisons = 0

    def add(self, covered: CoveredMatch, position: MatchPosition) -> None:
        """Adds a match."""
        key = min(_index_keys(covered), key=lambda each: len(self._by_key.get(each, ())))
        self._by_key.setdefault(key, []).append((covered, position))

    def covering(self, covered: CoveredMatch) -> MatchPosition | None:
        """An earlier match that includes everything of this one."""
        for key in _lookup_keys(covered):
            for other, position in self._by_key.get(key, ()):
                if self.comparisons >= MAX_COMPARISONS:
                    return None
                self.comparisons += 1
                if other.covers(covered):
                    return position
        return None


def _index_keys(covered: CoveredMatch) -> list[object]:
    """The properties that every match included in this one must have.

    Each of them is a possible key of the index.
    """
    keys: list[object] = []
    if covered.path.kind is not MatcherKind.ANY:
        literal = covered.path.literal
        exact = covered.path.kind is MatcherKind.EXACT
        keys.append(("path", literal.lower()) if exact else ("begins", literal.lower()))
    for kind, texts in (("header", covered.headers), ("query", covered.query)):
        for name, text in texts.items():
            keys.append((kind, name, text.literal) if text.kind is MatcherKind.EXACT else (kind, name))
    if covered.method.kind is MatcherKind.EXACT:
        keys.append(("method", covered.method.value))
    if covered.port:
        keys.append(("port", covered.port))
    keys += [("name", name) for name in covered.server_names[:1] if len(covered.server_names) == 1 and name[0] != "*"]
    return keys or [()]


def _lookup_keys(covered: CoveredMatch) -> Iterator[object]:
    """All keys under which a match that includes this one may be stored."""
    literal = covered.path.literal.lower()
    if covered.path.kind is MatcherKind.EXACT:
        yield ("path", literal)
    if covered.path.kind is not MatcherKind.ANY:
        yield from (("begins", literal[:length]) for length in range(len(literal) + 1))
    for kind, texts in (("header", covered.headers), ("query", covered.query)):
        for name, text in texts.items():
            yield (kind, name)
            if text.kind is MatcherKind.EXACT:
                yield (kind, name, text.literal)
    if covered.method.kind is MatcherKind.EXACT:
        yield ("method", covered.method.value)
    if covered.port:
        yield ("port", covered.port)
    yield from (("name", name) for name in covered.server_names)
    yield ()


@analyzer(
    "meshd.Shadowed",
    "no rule or match of a VirtualService is unused because earlier ones include it",
    SHADOWED_RULE,
    SHADOWED_MATCH,
)
@for_each(VirtualService)
def shadowed_rules(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds rules and matches of VirtualServices that earlier ones include."""
    service: VirtualService = document.resource
    lists: tuple[tuple[str, Sequence[Route]], ...] = (
        ("http", service.http),
        ("tls", service.tls),
        ("tcp", service.tcp),
    )
    if not any(len(routes) > 1 or any(len(route.match) > 1 for route in routes) for _, routes in lists):
        return
    problems = [problem for kind, routes in lists for problem in _check_rule_list(document, routes, ("spec", kind))]
    if problems:
        # Istio's codes are computed last, because mostly there is nothing to report.
        reported = {problem.path for problem in check_reachability(document)}
        yield from (
            problem for problem in problems if problem.path not in reported and problem.path[:3] not in reported
        )


def _check_rule_list(document: Document, routes: Sequence[Route], path: Path) -> Iterator[Problem]:
    earlier = EarlierMatchIndex()
    for index, route in enumerate(routes):
        rule_path = (*path, index)
        matches = covered_matches_of_route(route, document)
        covers = [earlier.covering(covered) for covered in matches]
        if earlier.comparisons >= MAX_COMPARISONS:
            message = (
                f"rule {index} and later ones may be unused: they are too many to compare; use prefixes or delegates"
            )
            yield SHADOWED_RULE.problem(rule_path, message)
            return
        if all(covers):
            yield _shadowed_rule_problem(rule_path, route, routes, [each for each in covers if each is not None])
        elif route.match:
            yield from _shadowed_match_problems(rule_path, routes, matches, covers)
        if isinstance(route, HTTPRoute) and route.delegate is not None:
            continue  # It includes only the requests of its delegate, and that may be none.
        for number, covered in enumerate(matches):
            earlier.add(covered, MatchPosition(index, number if route.match else -1))


def covered_matches_of_route(route: Route, document: Document) -> list[CoveredMatch]:
    """The requests that each match of a rule includes. A rule without matches includes everything."""
    service: VirtualService = document.resource
    if isinstance(route, HTTPRoute):
        matches = route.match or (HTTPMatchRequest(),)
        return [covered_http_match(match, service.gateways, document.namespace) for match in matches]
    if not route.match:
        return [covered_http_match(HTTPMatchRequest(), service.gateways, document.namespace)]
    return [covered_connection_match(match, service.gateways, document.namespace) for match in route.match]


def _shadowed_rule_problem(
    path: Path, route: Route, routes: Sequence[Route], positions: Sequence[MatchPosition]
) -> Problem:
    rules = sorted({position.rule for position in positions})
    index = path[-1]
    names = " and ".join(f"rule {number}{_name_suffix(routes[number])}" for number in rules)
    verb = "matches" if len(rules) == 1 else "match"
    hint = _word_boundary_hint(route, routes, positions)
    return SHADOWED_RULE.problem(
        path,
        f"rule {index}{_name_suffix(route)} is never used: {names} before it {verb} all its requests{hint}; "
        f"put it before {'that one' if len(rules) == 1 else 'those'}, or remove it",
    )


def _shadowed_match_problems(
    path: Path,
    routes: Sequence[Route],
    matches: Sequence[CoveredMatch],
    covers: Sequence[MatchPosition | None],
) -> Iterator[Problem]:
    route = routes[int(path[-1])]
    earlier_in_rule = EarlierMatchIndex()
    if len(matches) == 1 and covers[0] is None:
        return
    for number, (covered, position) in enumerate(zip(matches, covers, strict=True)):
        match_path = (*path, "match", number)
        covering = position or earlier_in_rule.covering(covered)
        earlier_in_rule.add(covered, MatchPosition(int(path[-1]), number))
        if covering is None:
            continue
        if covering.rule == path[-1]:
            reason = f"match {covering.match} of the same rule includes all its requests; remove one of the two"
        else:
            hint = _word_boundary_hint(route, routes, [covering], number)
            reason = (
                f"the earlier rule {covering.rule}{_name_suffix(routes[covering.rule])} matches all its requests{hint}; put "
                "this rule before that one, or remove the match"
            )
        yield SHADOWED_MATCH.problem(match_path, f"match {number} of rule {path[-1]} is never used: {reason}")


def _name_suffix(route: Route) -> str:
    return f' "{route.name}"' if isinstance(route, HTTPRoute) and route.name else ""


def _word_boundary_hint(
    route: Route, routes: Sequence[Route], positions: Sequence[MatchPosition], only: int | None = None
) -> str:
    """An explanation if a prefix includes a path only because of the same first letters: ``/foo`` includes ``/foobar``."""
    if not isinstance(route, HTTPRoute):
        return ""
    for position in positions:
        other = routes[position.rule]
        if not isinstance(other, HTTPRoute) or position.match < 0 or position.match >= len(other.match):
            continue
        uri = other.match[position.match].uri
        prefix = uri.prefix if uri is not None else None
        for index, match in enumerate(route.match):
            path = (match.uri.exact or match.uri.prefix) if match.uri is not None else None
            wanted = only is None or index == only
            if wanted and prefix and path and path.startswith(prefix) and not _ends_at_boundary(prefix, path):
                return f' (the prefix "{prefix}" also matches "{path}", because a prefix need not end at a slash)'
    return ""


def _ends_at_boundary(prefix: str, path: str) -> bool:
    return prefix.endswith("/") or len(path) == len(prefix) or path[len(prefix)] in "/?"
