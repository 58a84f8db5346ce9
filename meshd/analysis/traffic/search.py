"""Finds the results of all requests that a recorded kind of call may stand for, with two configurations. Pure.

The search starts with the plain request. Each proxy on its way has choices, which lead to further requests. These may
reach other proxies with more choices. The search ends when no request finds a new one.

A record has the headers after all changes by proxies. Where a rule changes one, the caller may have sent another value.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import product
from operator import attrgetter
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.explain.hops import Hop
from meshd.analysis.explain.request import Protocol, Tls, split_authority
from meshd.analysis.explain.routing import connection_facts, find_listener
from meshd.analysis.traffic.choices import (
    CLIENT,
    FORWARDED,
    SERVER_NAME,
    Branch,
    Check,
    Choice,
    Clause,
    address_choice,
    changes_requests,
    checks_of,
    filter_choices,
    route_choice,
)
from meshd.analysis.traffic.outcomes import CallOutcome
from meshd.analysis.traffic.simulation import CallConfiguration
from meshd.analysis.traffic.values import Classes, Condition, Coverage, Part, Place, Value, distinct_paths
from meshd.analysis.traffic.variants import (
    HOST,
    LABELS,
    MAX_VARIANTS,
    PATH,
    TOO_MANY,
    PossibleRequest,
    distinct_requests,
    plain_request,
)
from meshd.errors import ConfigError
from meshd.masking import MASK
from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.messages.calls import CallKind
from meshd.protocol.snapshot.chains import select_chain
from meshd.protocol.snapshot.filters import (
    FilterSpec,
    HeaderEdit,
    HeaderPolicies,
    HeaderRule,
    InsertedFilter,
    TokenRequirements,
    TokenRules,
)
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction, HeaderOperations, MatchKind, StringMatch
from meshd.protocol.snapshot.pcre import needs_pcre
from meshd.protocol.snapshot.route import Forward, Route
from meshd.request.exchange import ConnectionInfo, Exchange, namespace_of
from meshd.telemetry.calls.paths import PLACEHOLDER, fold_value

_LOOPBACK: Final = ("127.0.0.0/8", "::1/128")
_TOKEN_PARTS: Final = frozenset({Place.TOKEN, Place.CLAIM})


class TimeLimitReached(Exception):
    """The time was over before the search had ended."""


@attrs.frozen
class Variant:
    """One possible request with its results."""

    request: PossibleRequest
    before: CallOutcome
    after: CallOutcome
    new_checks: tuple[Check, ...]
    """The checks that it must pass with the change, and that do not follow from those without it."""
    old_arrivals: Sequence[_Arrival] = attrs.field(repr=False)
    new_arrivals: Sequence[_Arrival] = attrs.field(repr=False)

    def is_unchanged(self, key: Callable[[_Arrival], object]) -> bool:
        """Whether something is the same with both configurations, at each proxy on its way."""
        return list(map(key, self.old_arrivals)) == list(map(key, self.new_arrivals))


class Variants(NamedTuple):
    """At least one request for each pair of results that the calls of a kind may have."""

    found: list[Variant]
    unproven: Part | None
    """The part for which a value that was not tried may have another pair."""


@attrs.frozen(eq=False)
class _Rules:
    """The choices of one proxy for the calls of one filter chain and route."""

    chain: FilterChain | None
    routes: Sequence[Route]
    choices: tuple[Choice, ...]
    """Only those with a condition or a check."""
    paths: tuple[StringMatch, ...]
    hosts: tuple[StringMatch, ...]
    verifies_tokens: bool
    changes_requests: bool
    edited_headers: frozenset[str]
    """The headers that one of the routes or filters can set or remove."""

    @classmethod
    def of(
        cls, listener: Listener | None, chain: FilterChain | None, routes: Sequence[Route], route: Route | None
    ) -> _Rules:
        manager = chain.http if chain is not None else None
        filters = tuple(_active_filters(chain, route))
        choices = [route_choice(routes, filters)]
        choices += filter_choices(filters, http=manager is not None)
        if chain is not None and chain.local_only is not None:
            choices.append(address_choice(_LOOPBACK))
        if listener is not None and manager is None:
            choices += _server_name_choices(listener)
        clauses = [clause for choice in choices for branch in choice for clause in branch.clauses]
        paths = [match for each in clauses for match in each.paths]
        if pattern := _rewrite_pattern(route):
            # The paths without a match stay as they are.
            paths.append(StringMatch(MatchKind.REGEX, f".*(?:{pattern}).*", decoded=needs_pcre(pattern)))
        header_rules = [rule for each in filters if isinstance(each, HeaderPolicies) for rule in each.rules]
        return cls(
            chain,
            routes,
            tuple(filter(_can_matter, choices)),
            tuple(dict.fromkeys(paths)),
            tuple(dict.fromkeys(match for each in clauses for match in each.hosts)),
            any(isinstance(each, TokenRules | TokenRequirements) for each in filters),
            any(map(changes_requests, header_rules)),
            _edited_headers(routes, (*header_rules, *filters)),
        )


def _edited_headers(routes: Sequence[Route], rules: Iterable[object]) -> frozenset[str]:
    edits = [each.request for each in rules if isinstance(each, HeaderRule | HeaderEdit)]
    edits += (each.request_headers for each in routes)
    forwards = (each.action for each in routes if isinstance(each.action, Forward))
    edits += (target.request_headers for each in forwards for target in each.clusters)
    return frozenset(name.lower() for each in edits for name in _edited_names(each))


def _edited_names(edit: HeaderOperations) -> Iterator[str]:
    yield from edit.remove
    yield from (name for name, _ in (*edit.set, *edit.add, *edit.set_if_present, *edit.add_if_absent))


def _rewrite_pattern(route: Route | None) -> str:
    if route is None or not isinstance(route.action, Forward) or route.action.rewrite.regex is None:
        return ""
    return route.action.rewrite.regex[0]


def _routes_at(hop: Hop) -> tuple[Sequence[Route], Route | None]:
    """The routes of a call's virtual host, and the one that it takes."""
    assert hop.snapshot is not None
    decision, taken = hop.decision, hop.decision.route
    tables = (each for each in hop.snapshot.route_tables if each.name == decision.route_config)
    hosts = (host for table in tables for host in table.virtual_hosts if host.name == decision.virtual_host)
    routes = next((host.routes for host in hosts), ())
    key = taken and (taken.name, taken.resource, taken.rule)
    return routes, next((each for each in routes if (each.name, each.origin.resource, each.origin.rule) == key), None)


def _active_filters(chain: FilterChain | None, route: Route | None) -> Iterator[FilterSpec]:
    holders = (chain, chain and chain.http, route)
    for each in (specification for holder in holders if holder is not None for specification in holder.filters):
        if isinstance(each, InsertedFilter):
            key = dict(route.variants).get(each.name) if route is not None else None
            yield from next((variant.filters for variant in each.variants if variant.key == key), each.filters)
        else:
            yield each


def _server_name_choices(listener: Listener) -> Iterator[Choice]:
    for name in dict.fromkeys(name for chain in listener.every_chain for name in chain.match.server_names):
        kind = MatchKind.SUFFIX if name.startswith("*") else MatchKind.EXACT
        yield (Branch((Clause((Condition(SERVER_NAME, (StringMatch(kind, name.lstrip("*")),)),)),)),)


def _can_matter(choice: Choice) -> bool:
    return any(branch.checks or any(each.conditions for each in branch.clauses) for branch in choice)


@attrs.frozen
class _Arrival:
    """What is known about a call at one proxy, whatever its unrecorded values are."""

    rules: _Rules
    method: str
    authority: str
    path: str
    port: int
    principal: str
    is_encrypted: bool
    server_name: Value
    """None if the client chooses it."""
    set_headers: frozenset[tuple[str, Value]]
    """The headers that earlier proxies have set or removed."""

    @cached_property
    def checking_choices(self) -> tuple[Choice, ...]:
        """The choices with a check."""
        return tuple(each for each in self.choices if any(branch.checks for branch in each))

    @cached_property
    def choices(self) -> tuple[Choice, ...]:
        """The choices of the proxy with only the clauses that can match this call."""
        if not self.rules.choices:
            return ()
        scheme = b"https" if self.is_encrypted else b"http"
        head = RequestHead(self.method.encode(), self.path.encode(), self.authority.encode(), Headers(), scheme=scheme)
        nowhere, namespace = Address("", 0), namespace_of(self.principal)
        connection = ConnectionInfo(
            Direction.INBOUND,
            nowhere,
            nowhere,
            destination_port=self.port,
            principal=self.principal,
            namespace=namespace,
        )
        exchange = Exchange(connection, head, 0.0)
        choices = [tuple(self._open_branches(each, exchange)) for each in self.rules.choices]
        if self.rules.changes_requests:
            # Later rules see another request, so each of their clauses may be the one that decides.
            clauses = (clause for choice in self.rules.choices for branch in choice for clause in branch.clauses)
            choices += [(Branch((each,)),) for each in map(self._open_clause, clauses) if each is not None]
        return tuple(filter(_can_matter, choices))

    def _open_branches(self, choice: Choice, exchange: Exchange) -> Iterator[Branch]:
        for branch in choice:
            reduced = (self._open_clause(each) for each in branch.clauses if each.matches_rest(exchange))
            clauses = tuple(dict.fromkeys(each for each in reduced if each is not None))
            if Clause() in clauses:
                yield attrs.evolve(branch, clauses=(Clause(),))
                return
            if clauses:
                yield attrs.evolve(branch, clauses=clauses)

    def _open_clause(self, clause: Clause) -> Clause | None:
        """The clause without the conditions whose result is known; None if one of them fails."""
        manager = self.rules.chain.http if self.rules.chain is not None else None
        known: dict[Part, Value] = {Part(Place.HEADER, name): value for name, value in self.set_headers}
        if self.server_name is not None:
            known[SERVER_NAME] = self.server_name or None
        conditions = []
        for each in clause.conditions:
            place = each.part.place
            if manager is None and (place is Place.HEADER or place in _TOKEN_PARTS):
                continue
            if each.part in known or (place in _TOKEN_PARTS and not self.rules.verifies_tokens):
                if not each.holds(known.get(each.part)):
                    return None
            elif each.part == FORWARDED and (not manager or (manager.use_remote_address and not manager.trusted_hops)):
                conditions.append(attrs.evolve(each, part=CLIENT))
            elif each.part == SERVER_NAME and manager is not None:
                conditions.append(attrs.evolve(each, missing=split_authority(self.authority)[0]))
            else:
                conditions.append(each)
        return Clause(tuple(conditions))


@attrs.define(eq=False)
class VariantSearch:
    """Evaluates the calls to some hosts. Their kinds share what is read from the snapshots."""

    before: CallConfiguration
    after: CallConfiguration
    is_expired: Callable[[], bool] = lambda: False
    _rules: dict[object, tuple[Hop, _Rules]] = attrs.field(factory=dict, init=False)
    """The hop keeps its snapshot alive, whose parts have their IDs in the key."""
    _arrivals: dict[_Arrival, _Arrival] = attrs.field(factory=dict, init=False)
    """Equal ones share their cached properties."""
    _complete_checks: dict[object, Check] = attrs.field(factory=dict, init=False)

    def variants(self, kind: CallKind) -> Variants:
        """The requests of a kind, with their results.

        Raises:
            ConfigError: A configuration has too little data about them, or there are too many requests.
            TimeLimitReached: The time is over.
        """
        self._arrivals.clear()
        variants, coverages = self._search(kind)
        rules = {arrival.rules for variant in variants for arrival in variant.old_arrivals}
        edited = {name: value for name, value in kind.headers if any(name in each.edited_headers for each in rules)}
        if edited:
            unedited = tuple(pair for pair in kind.headers if pair[0] not in edited)
            others, other_coverages = self._search(attrs.evolve(kind, headers=unedited))
            if others := [each for each in others if _is_edited_to(each, edited)]:
                variants += others
                coverages |= other_coverages
        return Variants(variants, _unproven_part(variants, coverages))

    def _search(self, kind: CallKind) -> tuple[list[Variant], set[tuple[Part, Coverage]]]:
        """The requests that a caller sends with the headers of a kind."""
        plain = plain_request(kind)
        options: dict[Part, dict[Value, None]] = {
            PATH: {plain.path: None},
            HOST: {None: None},
            LABELS: dict.fromkeys(self._caller_labels(kind)),
        }
        variants: list[Variant] = []
        coverages: set[tuple[Part, Coverage]] = set()
        done: set[tuple[Value, ...]] = set()
        while pending := [each for each in product(*options.values()) if each not in done]:
            for values in pending:
                done.add(values)
                start = PossibleRequest({**plain.values, **dict(zip(options, values, strict=True))})
                found, arrivals, covered = self._variants_of(kind, start)
                coverages.update(covered.items())
                variants += found
                if len(variants) > MAX_VARIANTS:
                    raise ConfigError(TOO_MANY)
                for paths, coverage in _paths(kind, arrivals) if start.path == plain.path else ():
                    options[PATH] |= dict.fromkeys(paths)
                    coverages.add((PATH, coverage))
                options[HOST] |= dict.fromkeys(_hosts(kind, arrivals))
        return variants, coverages

    def _variants_of(
        self, kind: CallKind, start: PossibleRequest
    ) -> tuple[list[Variant], list[_Arrival], dict[Part, Coverage]]:
        """The requests with one path, host and caller."""
        evaluated: dict[object, Variant] = {}
        arrivals: dict[_Arrival, None] = {}
        choices: dict[Choice, None] = {}
        has_verified_tokens = False
        requests = [start]
        coverages: dict[Part, Coverage] = {}
        while True:
            variants = []
            for request in requests:
                key = frozenset(pair for pair in request.values.items() if pair[1] is not None)
                if key not in evaluated:
                    variant = evaluated[key] = self._evaluate(kind, request)
                    has_verified_tokens |= any(each.rules.verifies_tokens for each in variant.old_arrivals)
                    arrivals |= dict.fromkeys((*variant.old_arrivals, *variant.new_arrivals))
                variants.append(attrs.evolve(evaluated[key], request=request))
            count = len(choices)
            choices |= dict.fromkeys(choice for each in arrivals for choice in each.choices)
            if len(choices) == count:
                return variants, list(arrivals), coverages
            requests, coverages = distinct_requests(start, choices, kind, has_verified_tokens=has_verified_tokens)

    def _evaluate(self, kind: CallKind, request: PossibleRequest) -> Variant:
        # The caller checks the time before the first request of a kind.
        if self._arrivals and self.is_expired():
            raise TimeLimitReached
        sides = (self.before, self.after)
        before, after = (side.outcome(kind, request, self.before) for side in sides)
        if kind.gateway and after.served and _forwarded(before) != _forwarded(after):
            # The services have recorded the gateway's calls only as it sends them now.
            further = [side.outcome(kind, request, further=True) for side in sides]
            before, after = further if further[0].served == before.served else (before, after)
        old, new = ([self._arrival(hop, request) for hop in each.hops if hop.snapshot] for each in (before, after))
        passed, needed = self._checks(self.before, old, request.values), self._checks(self.after, new, request.values)
        new_checks = tuple(each for each in needed if not any(map(each.follows_from, passed)))
        return Variant(request, before, after, new_checks, old, new)

    def _checks(
        self, side: CallConfiguration, arrivals: Iterable[_Arrival], values: Mapping[Part, Value]
    ) -> list[Check]:
        choices = (choice for each in arrivals for choice in each.checking_choices)
        checks = [check for each in choices for check in checks_of(each, values)]
        for check in checks:
            if (side, check, check.resource) not in self._complete_checks:
                self._complete_checks[side, check, check.resource] = check.with_entries(side.config.mesh)
        return [self._complete_checks[side, each, each.resource] for each in checks]

    def _arrival(self, hop: Hop, request: PossibleRequest) -> _Arrival:
        call = hop.call
        routes, route = _routes_at(hop)
        assert hop.snapshot is not None
        listener = find_listener(hop.snapshot, hop.view.mode, call)
        chain = select_chain(listener, connection_facts(call)) if listener is not None else None
        key = (id(listener), id(chain), id(routes), route and (route.filters, route.variants), _rewrite_pattern(route))
        if key not in self._rules:
            self._rules[key] = hop, _Rules.of(listener, chain, routes, route)
        sent, received = dict(request.options.headers), dict(call.headers)
        changed = ((name, received.get(name)) for name in {*sent, *received} if sent.get(name) != received.get(name))
        is_chosen = call.tls is Tls.TLS or (call.tls is Tls.PLAINTEXT and call.protocol is Protocol.TCP)
        arrival = _Arrival(
            self._rules[key][1],
            call.method,
            call.authority,
            call.target.partition("?")[0],
            call.port,
            call.peer.removeprefix("spiffe://"),
            call.tls is not Tls.PLAINTEXT,
            None if is_chosen else call.sni,
            frozenset(changed),
        )
        return self._arrivals.setdefault(arrival, arrival)

    @cached_property
    def _source_labels(self) -> list[dict[str, str]]:
        services = (each.resource for side in (self.before, self.after) for each in side.config.mesh.virtual_services)
        rules: Iterable[Any] = (rule for each in services for rule in (*each.http, *each.tls, *each.tcp))
        return [dict(match.sourceLabels) for rule in rules for match in rule.match if match.sourceLabels]

    def _caller_labels(self, kind: CallKind) -> list[Value]:
        """The record has the identity of a caller, which workloads with different labels may share."""
        compared = self._source_labels
        if not compared or not kind.caller:
            return [None]
        by_matches: dict[object, Value] = {}
        for labels in self.before.callers.labels_of(kind.caller) or [{}, *compared]:
            by_matches.setdefault(tuple(each.items() <= labels.items() for each in compared), json.dumps(labels))
        return list(by_matches.values())


def _is_edited_to(variant: Variant, recorded: Mapping[str, str]) -> bool:
    """Whether the present configuration changes some headers of a request to their recorded values."""

    def are_recorded(headers: Mapping[str, str]) -> bool:
        values = ((headers.get(name, ""), value) for name, value in recorded.items())
        return all(real if MASK in value else fold_value(real) == value for real, value in values)

    sent = dict(variant.request.options.headers)
    seen = (dict(hop.decision.headers or hop.call.headers) for hop in variant.before.hops)
    return any(are_recorded(each) and any(each.get(name) != sent.get(name) for name in recorded) for each in seen)


def _forwarded(outcome: CallOutcome) -> list[object]:
    return [
        (each.cluster, each.percent, each.rewritten, each.headers) for each in map(attrgetter("decision"), outcome.hops)
    ]


def _unproven_part(variants: Sequence[Variant], coverages: Iterable[tuple[Part, Coverage]]) -> Part | None:
    """A part whose missing classes may have another result with the change."""
    coverage, part = min(((coverage, part) for part, coverage in coverages), default=(Coverage.ALL, None))
    if coverage is Coverage.ALL:
        return None
    if all(variant.is_unchanged(attrgetter("rules.chain", "rules.routes")) for variant in variants):
        return None
    if coverage is Coverage.SOME:
        return part
    # A value that meets several matches takes the branch of one of them, which was tried.
    takes_same_branch = all(variant.is_unchanged(attrgetter("choices", "rules.paths")) for variant in variants)
    has_failure = any(variant.after.has_failure for variant in variants)
    return part if has_failure and not takes_same_branch else None


def _paths(kind: CallKind, arrivals: Sequence[_Arrival]) -> Iterator[Classes]:
    for path in dict.fromkeys(each.path for each in arrivals) if PLACEHOLDER in kind.path else ():
        matches = dict.fromkeys(match for each in arrivals if each.path == path for match in each.rules.paths)
        if matches:
            yield distinct_paths(kind.path, path, tuple(matches))


def _hosts(kind: CallKind, arrivals: Sequence[_Arrival]) -> Iterator[str]:
    """The record has no port, and does not tell the names of a service apart."""
    matches = [match for each in arrivals for match in each.rules.hosts]
    if not matches or not kind.method:
        return
    name = kind.host or kind.service
    names = [name]
    if not (kind.host or kind.gateway) and ".svc." in name:
        names += [".".join(name.split(".")[:count]) for count in (1, 2, 3)]
    yield from (host for each in names for host in (each, f"{each}:{kind.port}"))
    yield from (
        each.value for each in matches if each.kind is MatchKind.EXACT and split_authority(each.value)[0] in names
    )
