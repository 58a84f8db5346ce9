"""What a proxy chooses by the parts of a call, read from its snapshot: a route, a verdict, or a check. Pure.

This module only finds out which values matter. The code of `meshd explain` still computes each result.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import product
from typing import Any, Final

import attrs

from meshd.analysis.traffic.fields import ISSUER, SUBJECT
from meshd.analysis.traffic.values import TOKEN, Condition, Part, Place, Value, exactly
from meshd.config.model.mesh import Mesh
from meshd.config.model.secrets import secret_at, value_of
from meshd.policy.authz.rules import HEADER_KEY, compile_rule, compile_scope
from meshd.protocol.snapshot import filters, rules
from meshd.protocol.snapshot.claims import claim_path
from meshd.protocol.snapshot.lua import LuaScript
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.matching import HEAD_ATTRIBUTES, mismatch_reason
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.rbac import ConnectionRbac, RbacAttribute, RbacRules
from meshd.protocol.snapshot.route import Origin, Route
from meshd.request.exchange import Exchange

CLIENT: Final = Part(Place.CLIENT)
FORWARDED: Final = Part(Place.FORWARDED)
SERVER_NAME: Final = Part(Place.SERVER_NAME)
TOKEN_PLACE: Final = Part(Place.TOKEN_PLACE)
BEARER: Final = "header authorization Bearer "
"""A value of ``TOKEN_PLACE``: the type of the place, its name, and the text before the token."""
_PARTS_BY_KEY: Final = {
    "source.ip": CLIENT,
    "remote.ip": FORWARDED,
    "destination.ip": Part(Place.DESTINATION),
    "connection.sni": SERVER_NAME,
}
_HAS_PASSWORD: Final = Condition(Part(Place.HEADER, "authorization"), exactly(["Basic eDp4"]))
_ANY_VALUE: Final = (StringMatch(MatchKind.NON_EMPTY),)
_RATES: Final = "request rates"


@attrs.frozen
class _Secret:
    """The passwords or list entries that a snapshot only names."""

    name: str
    attribute: str = ""

    def entries(self, mesh: Mesh) -> list[object]:
        secret = secret_at(mesh.secrets, self.name, "")
        if secret is None:
            return [self]
        return [
            (self.attribute, line) for line in value_of(secret, "entries" if self.attribute else "auth").splitlines()
        ]


@attrs.frozen(cache_hash=True)
class Check:
    """A decision that meshd cannot repeat for a recorded call, such as that of an external authorizer."""

    needs: str
    """What it depends on, for messages."""
    settings: object = ()
    resource: str = attrs.field(default="", eq=False)
    limits: tuple[float, ...] = ()
    """Higher ones let more calls pass."""
    accepted: frozenset[object] = attrs.field(default=frozenset(), repr=False)
    """More of them let more calls pass."""
    refused: frozenset[object] = attrs.field(default=frozenset(), repr=False)

    def with_entries(self, mesh: Mesh) -> Check:
        """The check with the entries of its secrets in the place of their names."""
        accepted, refused = (
            frozenset(
                entry for each in listed for entry in (each.entries(mesh) if isinstance(each, _Secret) else [each])
            )
            for listed in (self.accepted, self.refused)
        )
        return attrs.evolve(self, accepted=accepted, refused=refused)

    def follows_from(self, passed: Check) -> bool:
        """Whether each call that has passed another check passes this one."""
        if (self.needs, self.settings) != (passed.needs, passed.settings):
            return False
        has_room = all(new >= old for new, old in zip(self.limits, passed.limits, strict=True))
        return has_room and self.accepted >= passed.accepted and self.refused <= passed.refused

    def has_room_for(self, count: float) -> bool:
        """Whether it is a limit that so many calls cannot reach, even if they come at once."""
        return self.needs == _RATES and bool(self.limits) and self.limits[0] >= count


@attrs.frozen
class Clause:
    """One way to match a rule."""

    conditions: tuple[Condition, ...] = ()
    """Those on the parts that a record may lack."""
    matches_rest: Callable[[Exchange], object] = attrs.field(default=lambda _exchange: True, eq=False)
    paths: tuple[StringMatch, ...] = attrs.field(default=(), eq=False)
    """What ``matches_rest`` compares with the path."""
    hosts: tuple[StringMatch, ...] = attrs.field(default=(), eq=False)


@attrs.frozen
class Branch:
    """A call takes it if one of the clauses matches."""

    clauses: tuple[Clause, ...] = (Clause(),)
    checks: tuple[Check, ...] = ()
    result: int | None = None
    """Branches of a choice with the same number treat a call alike. None: no other branch does."""


Choice = tuple[Branch, ...]
"""A call takes the first branch that matches, if there is one."""


def checks_of(choice: Choice, values: Mapping[Part, Value]) -> tuple[Check, ...]:
    """The checks of the branch that a call takes. The rest of each clause must be known to match."""
    for branch in choice:
        for clause in branch.clauses:
            if all(each.holds(values.get(each.part)) for each in clause.conditions):
                return branch.checks
    return ()


def route_choice(routes: Iterable[Route], specifications: Iterable[filters.FilterSpec]) -> Choice:
    """The choice of a route. ``specifications``: the filters of the proxy."""
    has_passwords = any(isinstance(each, filters.RoutePasswords) for each in specifications)
    results: dict[Route, int] = {}
    branches = []
    for route in routes:
        # Passwords belong to single rules, and a rewrite replaces the matched part of the path.
        origin = route.origin if has_passwords else Origin(route.origin.resource)
        treatment = attrs.evolve(route, name="", match=RouteMatch(route.match.path), origin=origin)
        branches.append(Branch((route_clause(route.match),), result=results.setdefault(treatment, len(results))))
    return tuple(branches)


def route_clause(match: RouteMatch) -> Clause:
    """The clause of a route's match."""
    head = tuple(each for each in match.headers if each.name in HEAD_ATTRIBUTES)
    conditions = [_header_condition(each) for each in match.headers if each not in head]
    conditions += [Condition(Part(Place.QUERY, each.name), (each.match,)) for each in match.query]
    conditions += [_claim_condition(each.name, (each.match,), is_negated=each.invert) for each in match.claims]
    rest = attrs.evolve(match, headers=head, query=(), claims=())
    paths = (match.path, *(each.match for each in head if each.name == ":path"))
    hosts = (match.authority, *(each.match for each in head if each.name in {":authority", "host"}))
    return Clause(
        tuple(conditions),
        lambda exchange: not mismatch_reason(rest, exchange.request),
        tuple(filter(None, paths)),
        tuple(filter(None, hosts)),
    )


def _header_condition(header: HeaderMatch) -> Condition:
    counts_as_empty = header.treat_missing_as_empty and header.match.kind is not MatchKind.PRESENT
    part = Part(Place.HEADER, header.name)
    return Condition(part, (header.match,), header.invert, missing="" if counts_as_empty else None)


def _claim_condition(written: str, values: tuple[StringMatch, ...], *, is_negated: bool) -> Condition:
    path = claim_path(written.removeprefix("request.auth.claims"))
    if path in {(), (ISSUER,), (SUBJECT,)}:
        return Condition(TOKEN, values, is_negated, "".join(path))
    return Condition(Part(Place.CLAIM, "][".join(path)), values, is_negated)


def _both(part: Part, values: tuple[StringMatch, ...], not_values: tuple[StringMatch, ...]) -> list[Condition]:
    pairs = ((values, False), (not_values, True))
    return [Condition(part, matches, is_negated) for matches, is_negated in pairs if matches]


def _rule_clauses(rule: rules.AuthorizationRule, compile_rest: Callable[..., Any]) -> Iterator[Clause]:
    conditions: list[Condition] = []
    recorded = []
    for each in rule.conditions:
        header = HEADER_KEY.fullmatch(each.key)
        if header is not None and header[1].lower() not in HEAD_ATTRIBUTES:
            conditions += _both(Part(Place.HEADER, header[1].lower()), each.values, each.not_values)
        elif each.key in _PARTS_BY_KEY:
            conditions += _both(_PARTS_BY_KEY[each.key], each.values, each.not_values)
        else:
            recorded.append(each)
    for each in rule.claims:
        pairs = ((each.values, False), (each.not_values, True))
        conditions += [_claim_condition(each.key, values, is_negated=negated) for values, negated in pairs if values]
    paths = [match for each in rule.operations for match in (*each.paths, *each.not_paths)]
    hosts = [match for each in rule.operations for match in (*each.hosts, *each.not_hosts)]
    for each in (*recorded, *rule.pseudo_headers):
        if ":path" in each.key:
            paths += (*each.values, *each.not_values)
        elif ":authority" in each.key or "[host]" in each.key.lower():
            hosts += (*each.values, *each.not_values)
    for source in rule.sources or (rules.Source(),):
        own = _both(CLIENT, exactly(source.ip_blocks), exactly(source.not_ip_blocks))
        own += _both(FORWARDED, exactly(source.remote_ip_blocks), exactly(source.not_remote_ip_blocks))
        own += _both(TOKEN, source.request_principals, source.not_request_principals)
        unrecorded = ("ip_blocks", "remote_ip_blocks", "request_principals")
        caller = attrs.evolve(source, **{prefix + name: () for prefix, name in product(("", "not_"), unrecorded)})
        rest = attrs.evolve(rule, sources=(caller,), conditions=tuple(recorded), claims=())
        yield Clause((*own, *conditions), compile_rest(rest, "", 0).test, tuple(paths), tuple(hosts))


def _policy_clauses(policies: Iterable[filters.AuthorizationPolicy], *, http: bool, denies: bool) -> tuple[Clause, ...]:
    compile_rest = partial(compile_rule, http=http, denies=denies)
    return tuple(clause for each in policies for rule in each.rules for clause in _rule_clauses(rule, compile_rest))


def _within(scope: rules.AuthorizationRule | None, choices: Iterable[Choice]) -> Iterator[Choice]:
    """Choices that are made only for the calls in a scope."""
    if scope is None:
        yield from choices
        return
    outer = tuple(_rule_clauses(scope, compile_scope))
    yield (Branch(outer),)
    for choice in choices:
        yield tuple(Branch(tuple(map(_joined, product(outer, each.clauses))), each.checks) for each in choice)


def _joined(pair: tuple[Clause, Clause]) -> Clause:
    first, second = pair
    return Clause(
        first.conditions + second.conditions,
        lambda exchange: first.matches_rest(exchange) and second.matches_rest(exchange),
    )


def _always(*checks: Check) -> Choice:
    return (Branch(checks=checks),)


def _if(*conditions: Condition, checks: tuple[Check, ...] = ()) -> Choice:
    return (Branch((Clause(conditions),), checks),)


def address_choice(blocks: Iterable[str], part: Part = CLIENT) -> Choice:
    """Whether an address is in one of some blocks."""
    return _if(Condition(part, exactly(blocks)))


def filter_choices(specifications: Iterable[filters.FilterSpec], *, http: bool) -> Iterator[Choice]:
    """The choices of filters."""
    for each in specifications:
        yield from _nested_choices(each, http=http)
        yield from _rule_choices(each, http=http)
        yield from _limit_choices(each)
        yield from _program_choices(each)


def _nested_choices(specification: filters.FilterSpec, *, http: bool) -> Iterator[Choice]:
    if isinstance(specification, filters.Scoped):
        yield from _within(specification.rule, filter_choices([specification.filter], http=http))
    elif isinstance(specification, filters.RoutePasswords):
        for each in specification.passwords:
            yield from _within(each.rule, filter_choices([each.password], http=http))
    elif isinstance(specification, filters.RouteAuthorization):
        yield from filter_choices([specification.authorization], http=http)
    elif isinstance(specification, ConnectionRbac):
        yield from filter_choices([specification.rules], http=http)


def _rule_choices(specification: filters.FilterSpec, *, http: bool) -> Iterator[Choice]:
    if isinstance(specification, filters.Authorization):
        denying = _policy_clauses(specification.deny, http=http, denies=True)
        yield Branch(denying), Branch(_policy_clauses(specification.allow or (), http=http, denies=False))
    elif isinstance(specification, filters.AccessLists):
        yield from _list_choices(specification.lists)
    elif isinstance(specification, filters.TokenRules):
        yield from _token_choices(specification.rules)
    elif isinstance(specification, filters.TokenRequirements):
        yield from _token_choices([each.rule for each in specification.providers])
        yield tuple(Branch((route_clause(match),)) for match, _ in specification.rules)
    elif isinstance(specification, filters.HeaderPolicies):
        for rule in filter(changes_requests, specification.rules):
            yield (Branch(tuple(map(route_clause, rule.matches))),)
    elif isinstance(specification, filters.LocalSites):
        yield address_choice(specification.clients)
    elif isinstance(specification, RbacRules) and not specification.shadow:
        yield from _rbac_choices(specification)
    elif isinstance(specification, NginxLocation):
        yield from _nginx_choices(specification)


def changes_requests(rule: filters.HeaderRule) -> bool:
    """Whether a rule of a HeaderPolicy can change what later rules compare."""
    changes_url = rule.prefix or rule.path or rule.regex or rule.host or rule.redirect
    return bool(changes_url) or rule.request != HeaderOperations()


def _limit_choices(specification: filters.FilterSpec) -> Iterator[Choice]:
    if isinstance(specification, filters.RateLimits):
        for limit in specification.limits:
            amounts = (float(limit.burst), limit.requests / limit.seconds)
            if not limit.dry_run:
                check = Check(_RATES, (limit.by, limit.shared), limit.resource, amounts)
                yield from _within(limit.only, [_always(check)])
    elif isinstance(specification, filters.Quotas):
        for quota in specification.quotas:
            allowance = quota.allowance
            if not quota.dry_run:
                settings = (quota.by, quota.cost_header, allowance.period)
                amounts = (allowance.amount / max(1, quota.cost), allowance.per_second)
                check = Check("the usage of each consumer", settings, allowance.name, amounts)
                yield from _within(quota.only, [_always(check)])
    elif isinstance(specification, filters.LocalRateLimit) and specification.enforced.per_million:
        for bucket in specification.buckets:
            amounts = (bucket.max_tokens, bucket.tokens_per_fill / (bucket.seconds or 1))
            yield _always(Check(_RATES, (bucket.entries, specification.actions), specification.resource, amounts))
    elif isinstance(specification, filters.GlobalRateLimit):
        yield _always(_opaque("the responses of the rate limit service", specification.service, specification.actions))
    elif isinstance(specification, filters.RateLimitService) and not specification.dry_run:
        yield _always(_opaque("the responses of the rate limit service", specification))
    elif isinstance(specification, filters.BodyLimit) and not specification.superseded:
        yield _always(Check("the sizes of bodies", (), specification.resource, (specification.max_size,)))


def _program_choices(specification: filters.FilterSpec) -> Iterator[Choice]:
    if isinstance(specification, filters.ExternalAuthorization):
        settings = attrs.evolve(specification, policies=(), reroute=False, unrouted=False, identity="", resource="")
        name = specification.resource or f"the provider {specification.provider}"
        check = Check("the responses of the authorizer", settings, name)
        clauses = _policy_clauses(specification.policies, http=True, denies=True)
        yield _always(check) if specification.resource else (Branch(clauses, (check,)),)
    elif isinstance(specification, filters.Password):
        users = frozenset([specification.file or _Secret(specification.secret)])
        check = Check("the passwords of callers", (), specification.resource, accepted=users)
        yield _if(_HAS_PASSWORD, checks=(check,))
    elif isinstance(specification, filters.Adapter):
        yield _always(_opaque("the decisions of its code", specification))
    elif isinstance(specification, LuaScript) and "respond" in specification.code:
        # A script has no other way to refuse a request.
        yield _always(_opaque("the decisions of its code", specification))
    elif isinstance(specification, MixerRules):
        for rule in specification.rules:
            yield _always(_opaque("the decisions of its handlers", rule))


def _opaque(needs: str, specification: Any, *more: object) -> Check:
    """A check that is the same only with the same settings."""
    return Check(needs, (attrs.evolve(specification, resource=""), *more), specification.resource)


def _list_choices(lists: Sequence[filters.AccessList]) -> Iterator[Choice]:
    needs = "the entries of the list"
    listed: list[Clause] = []
    loaded: list[filters.AccessList] = []
    for each in lists:
        header = HEADER_KEY.fullmatch(each.by)
        part = Part(Place.HEADER, header[1].lower()) if header else _PARTS_BY_KEY.get(each.by)
        lines = (line.partition("#")[0].strip() for line in each.content.splitlines())
        entries = exactly(filter(None, (*each.entries, *lines)))
        clause = Clause((Condition(part, entries),)) if part else Clause((), partial(_is_caller_in, entries))
        sources = _list_sources(each)
        has_key = [Condition(part, _ANY_VALUE)] if header and part else []
        if sources:
            checks = () if each.allows else (Check(needs, (), each.resource, refused=sources),)
            yield _if(*has_key, checks=checks)
        if each.allows:
            listed.append(clause)
            loaded += [each] if sources else []
        else:
            yield (Branch((clause,)),)
    accepted = frozenset().union(*map(_list_sources, loaded))
    yield Branch(tuple(listed)), Branch(checks=tuple(Check(needs, (), each.resource, (), accepted) for each in loaded))


def _list_sources(access_list: filters.AccessList) -> frozenset[object]:
    """The places of the entries that an explanation does not read."""
    places = filter(None, ("" if access_list.content else access_list.file, access_list.url))
    secrets = [_Secret(access_list.secret, access_list.by)] if access_list.secret else []
    return frozenset([*((access_list.by, each) for each in places), *secrets])


def _is_caller_in(entries: Iterable[StringMatch], exchange: Exchange) -> bool:
    return any(each.value.removeprefix("spiffe://") == exchange.connection.principal for each in entries)


def _token_choices(token_rules: Sequence[filters.TokenRule]) -> Iterator[Choice]:
    branches = []
    for rule in token_rules:
        places = [f"header {name} {prefix}" for name, prefix in rule.headers]
        places += [f"parameter {name} " for name in rule.parameters] + [f"cookie {name} " for name in rule.cookies]
        places = places or [BEARER]
        # A proxy refuses each text in such a place that is not a valid token.
        yield _always(*(Check("the validity of tokens", each, "a RequestAuthentication") for each in places))
        issuers = exactly([rule.issuer]) if rule.issuer else _ANY_VALUE
        conditions = [Condition(TOKEN, issuers, claim=ISSUER), Condition(TOKEN_PLACE, exactly(places))]
        conditions += _both(Part(Place.CLAIM, "aud"), exactly(rule.audiences), ())
        check = Check("the signatures of tokens", rule.keys_url, "a RequestAuthentication", (), _keys_of(rule.keys))
        branches.append(Branch((Clause(tuple(conditions)),), (check,)))
    yield tuple(branches)


def _keys_of(key_set: str) -> frozenset[object]:
    try:
        return frozenset(json.dumps(each, sort_keys=True) for each in json.loads(key_set)["keys"])
    except (ValueError, KeyError, TypeError):
        return frozenset([key_set])


def _rbac_choices(specification: RbacRules) -> Iterator[Choice]:
    for each in specification.conditions:
        path = each.text if each.attribute is RbacAttribute.PATH else None
        yield (Branch((route_clause(RouteMatch(path, headers=each.headers)),)),)
        if each.block:
            yield address_choice([each.block], FORWARDED if each.attribute is RbacAttribute.REMOTE_IP else CLIENT)
        elif each.attribute is RbacAttribute.SERVER_NAME and each.text is not None:
            yield _if(Condition(SERVER_NAME, (each.text,)))


def _nginx_choices(location: NginxLocation) -> Iterator[Choice]:
    ordered = [[block] for pair in location.address_rules for block in pair if any(map(str.isdigit, block))]
    yield from map(address_choice, filter(None, (location.allowed, location.denied, *ordered)))
    settings = {
        "the certificates of clients": location.client_certificate,
        "the passwords of callers": location.passwords,
        "the responses of the authorizer": location.auth,
        _RATES: location.rates or location.max_running,
        "the variables of its snippet": location.server_script + location.script,
    }
    checks = [Check(needs, value, location.resource) for needs, value in settings.items() if value]
    if location.max_body:
        checks.append(Check("the sizes of bodies", (), location.resource, (location.max_body,)))
    yield _always(*checks)
