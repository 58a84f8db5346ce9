"""Reads from compiled filters which resources they enforce, and for which traffic. Pure.

A new kind needs no code here if its filter contains the name of its resource, and has its scope in ``Scoped`` or in a
field ``only``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from enum import Enum, auto
from functools import cached_property
from typing import Any, Final

import attrs

from meshd.analysis.analyzers.meshd.authz_values import DOT_FILES, looks_like_pattern
from meshd.analysis.explain.config import POLICY_PATTERN
from meshd.analysis.protections.examples import match_examples
from meshd.config.kinds.security import CALLER_FIELDS, IDENTITY_FIELDS, IDENTITY_KEYS
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.policy.authz.index import NO_KEYS, Keys
from meshd.policy.authz.rules import Test, compile_rule, compile_scope
from meshd.policy.scopes import scoped_filter
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Authorization,
    AuthorizationPolicy,
    CredentialRemoval,
    ExternalAuthorization,
    Password,
    Quota,
    RateLimitService,
    RoutePasswords,
    Scoped,
    TokenRules,
)
from meshd.protocol.snapshot.matches import Direction, MatchKind, StringMatch
from meshd.protocol.snapshot.rules import AuthorizationRule, Operation, Source
from meshd.request.exchange import ConnectionInfo, Exchange, NamedFilter

ALL_TRAFFIC: Final = AuthorizationRule()
_CONNECTION_KEYS: Final = (*IDENTITY_KEYS, "destination.port")
"""The conditions that an anonymous client cannot choose, and that a sample request has."""
ANY_LABEL: Final = "any-name"
"""Replaces the wildcard of a host in a sample request."""
_STRANGER: Final = Address("11.22.33.44", 0)
"""The client of sample requests. Lists often have the private, reserved and example ranges, so it is in none."""
_DESTINATION_KEYS: Final = ("destination.port", "connection.sni")


class Matching(Enum):
    """How a proxy evaluates a rule."""

    SCOPE = auto()
    """In all spellings, and again after the rewrites of later filters."""
    LIMIT = auto()
    """In all spellings, once."""
    DENY = auto()
    ALLOW = auto()
    """The policy judges all traffic, and the rule names what passes."""


@attrs.frozen(eq=False)
class Effect:
    """One alternative of the scope of a resource. Its rule has at most one operation."""

    resource: str
    rule: AuthorizationRule = ALL_TRAFFIC
    matching: Matching = Matching.SCOPE
    index: int = -1
    """The number of the rule in an AuthorizationPolicy; -1 for other kinds, and for a policy without rules."""
    asks_for_login: bool = False
    """Whether its filter admits only known clients, whatever the rule says about callers."""

    @property
    def is_unconditional(self) -> bool:
        """Whether the resource judges all traffic of its filter chain."""
        return self.matching is Matching.ALLOW or self.rule == ALL_TRAFFIC

    @property
    def operation(self) -> Operation:
        """Its hosts, ports, methods and paths."""
        return self.rule.operations[0] if self.rule.operations else Operation()

    @cached_property
    def hosts(self) -> list[str]:
        """Examples of the hosts and server names that it names."""
        matches = [*self.operation.hosts]
        for condition in self.rule.conditions:
            matches += condition.values if condition.key == "connection.sni" else ()
        return [host.lower() for match in matches for host in match_examples(match, ANY_LABEL)[:1]]

    @cached_property
    def ports(self) -> list[int]:
        """The ports that it names."""
        conditions = (condition for condition in self.rule.conditions if condition.key == "destination.port")
        texts = (match.value for condition in conditions for match in condition.values)
        return [*filter(None, self.operation.ports), *(int(text) for text in texts if text.isdecimal())]

    @cached_property
    def has_valid_request(self) -> bool:
        """Whether a client can send one of its methods and one of its paths."""
        methods, paths = self.operation.methods, self.operation.paths
        if methods and not any(match.value == match.value.upper() for match in methods):
            return False
        return not paths or any(map(_is_possible_path, paths))

    @property
    def can_match(self) -> bool:
        """The same, but true for an AuthorizationPolicy, whose values have their own analyzer."""
        return self.matching in {Matching.ALLOW, Matching.DENY} or self.has_valid_request

    @property
    def denies_the_rest(self) -> bool:
        """Whether it denies all but some hosts or ports. It is correct even if the proxy serves no others."""
        has_exceptions = bool(self.operation.not_hosts or self.operation.not_ports)
        return self.matching is Matching.DENY and has_exceptions and not (self.hosts or self.ports)

    @cached_property
    def needs_identity(self) -> bool:
        """Whether it matches only callers with a certificate."""
        if any(condition.values and condition.key in IDENTITY_KEYS for condition in self.rule.conditions):
            return True
        return bool(self.rule.sources) and all(
            any(getattr(source, field.compiled) for field in IDENTITY_FIELDS) for source in self.rule.sources
        )

    @property
    def reads_token(self) -> bool:
        """Whether it has a condition for a verified token."""
        sources = self.rule.sources
        return bool(self.rule.claims or any(each.request_principals or each.not_request_principals for each in sources))

    @property
    def peer_addresses(self) -> list[tuple[str, ...]]:
        """Its lists of addresses that are compared with the other end of the connection."""
        lists = [blocks for source in self.rule.sources for blocks in (source.ip_blocks, source.not_ip_blocks)]
        for condition in (condition for condition in self.rule.conditions if condition.key == "source.ip"):
            lists += (tuple(match.value for match in each) for each in (condition.values, condition.not_values))
        return [blocks for blocks in lists if blocks]

    @cached_property
    def admits_everyone(self) -> bool:
        """Whether it is an ALLOW rule that depends only on what a request asks for."""
        rule = self.rule
        if (
            self.matching is not Matching.ALLOW
            or self.index < 0
            or rule.conditions
            or rule.claims
            or rule.pseudo_headers
        ):
            return False
        return not rule.sources or any(map(_is_everyone, rule.sources))

    @cached_property
    def has_all_requests(self) -> bool:
        """Whether its operation matches a request that nobody would name."""
        operation = self.operation
        if operation.not_hosts or operation.not_ports or operation.not_methods or operation.not_paths:
            return False
        return bool(self.matches_operation(sample_request(ANY_LABEL, 1, f"/{ANY_LABEL}", method=ANY_LABEL)))

    @property
    def requires_login(self) -> bool:
        """Whether it admits only known clients: by a password, an address, an authorizer, a token or a certificate."""
        sources = self.rule.sources
        if self.matching is Matching.ALLOW:
            return bool(self.rule.claims or (sources and all(map(names_clients, sources))))
        return self.asks_for_login or (self.matching is Matching.DENY and any(map(_excepts_clients, sources)))

    @cached_property
    def matches_operation(self) -> Test:
        """The proxy's test of the host, the port, the method and the path."""
        return self._compile(AuthorizationRule(operations=self.rule.operations))

    @cached_property
    def operation_keys(self) -> Keys:
        """The values by which an index finds the requests of ``matches_operation``."""
        return _keys_of(self.rule.operations)

    @cached_property
    def host_keys(self) -> Keys:
        """The same for its hosts alone."""
        return _keys_of((Operation(hosts=self.operation.hosts),)) if self.operation.hosts else NO_KEYS

    @cached_property
    def matches_url_of_rule(self) -> Test:
        """The same for any method."""
        return self._compile(AuthorizationRule(operations=(attrs.evolve(self.operation, methods=(), not_methods=()),)))

    @cached_property
    def matches_destination(self) -> Test:
        """The proxy's test of the port, the host and the server name."""
        operation = attrs.evolve(self.operation, paths=(), not_paths=(), methods=(), not_methods=())
        conditions = tuple(condition for condition in self.rule.conditions if condition.key in _DESTINATION_KEYS)
        return self._compile(AuthorizationRule(operations=(operation,), conditions=conditions))

    @cached_property
    def protected(self) -> Operation:
        """The URLs that it singles out. For an ALLOW rule, these are the paths that it excludes."""
        operation = attrs.evolve(self.operation, methods=(), not_methods=())
        if self.matching is Matching.ALLOW:
            return attrs.evolve(operation, paths=operation.not_paths, not_paths=())
        return operation

    @cached_property
    def probe(self) -> NamedFilter:
        """Takes the place of its filter in a dry run, and notes in ``Judged`` the requests for ``protected``."""
        rule = AuthorizationRule(operations=(self.protected,))
        if self.matching is not Matching.SCOPE:
            return NamedFilter("", _Probe(self, self._compile(rule)))
        # The plan of a filter chain repeats scopes after rewrites.
        return NamedFilter("", scoped_filter(Scoped((), rule, Authorization()), _Probe(self, bool)))

    @cached_property
    def matches_path(self) -> Test:
        """The proxy's test for ``protected`` at any host and port."""
        operation = attrs.evolve(self.protected, hosts=(), not_hosts=(), ports=(), not_ports=())
        return self._compile(AuthorizationRule(operations=(operation,)))

    def includes_callers(self, other: Effect) -> bool:
        """Whether it judges at least the callers that another effect judges."""
        if self.is_unconditional:
            return True
        has_sources = not self.rule.sources or self.rule.sources == other.rule.sources
        return has_sources and all(condition in other.rule.conditions for condition in self.rule.conditions)

    def includes_paths(self, other: Effect) -> bool:
        """Whether it judges an example of each path that another effect names."""
        if self.is_unconditional:
            return True
        paths = [path for match in other.operation.paths for path in match_examples(match, f"/{ANY_LABEL}")[:1]]
        return all(self.matches_path(sample_request("", 0, path)) for path in paths or [f"/{ANY_LABEL}"])

    def _compile(self, rule: AuthorizationRule) -> Test:
        if self.matching in {Matching.SCOPE, Matching.LIMIT}:
            return compile_scope(rule, self.resource, 0).test
        return compile_rule(rule, self.resource, 0, http=True, denies=True).test


class Judged(set[Effect]):
    """The state of a sample request: the effects that have judged it."""


@attrs.frozen
class _Probe:
    effect: Effect
    matches: Test

    def request(self, exchange: Exchange) -> None:
        judged = exchange.get_state(Judged)
        if judged is not None and self.matches(exchange):
            judged.add(self.effect)

    def response(self, exchange: Exchange, response: object) -> None:
        pass

    def explain(self, exchange: Exchange, _record: object) -> None:
        self.request(exchange)


def _is_possible_path(match: StringMatch) -> bool:
    if match.kind not in {MatchKind.EXACT, MatchKind.PREFIX}:
        return True
    written = match.value + ("*" if match.kind is MatchKind.PREFIX else "")
    return written[:1] == "/" and "?" not in written and (written == DOT_FILES or not looks_like_pattern(written))


def _is_everyone(source: Source) -> bool:
    blocks = (*source.ip_blocks, *source.remote_ip_blocks)
    has_other_fields = attrs.evolve(source, ip_blocks=(), remote_ip_blocks=()) != Source()
    is_one_list = not (source.ip_blocks and source.remote_ip_blocks)
    return not has_other_fields and is_one_list and (not blocks or "0.0.0.0/0" in blocks)


def judges_strangers(rule: AuthorizationRule) -> bool:
    """Whether an unknown client cannot avoid a rule with other headers or another address."""
    return rule == without_headers(rule) and not (rule.sources and all(map(names_clients, rule.sources)))


def _keys_of(operations: tuple[Operation, ...]) -> Keys:
    return compile_rule(AuthorizationRule(operations=operations), "", 0, http=True, denies=True).keys


def without_headers(rule: AuthorizationRule) -> AuthorizationRule:
    """A rule with only the conditions that a client cannot meet by choosing its headers."""
    conditions = tuple(condition for condition in rule.conditions if condition.key in _CONNECTION_KEYS)
    return attrs.evolve(rule, conditions=conditions, pseudo_headers=())


def names_clients(source: Source) -> bool:
    """Whether a source matches only the clients that it lists."""
    return any(getattr(source, field.compiled) for field in CALLER_FIELDS) and not _is_everyone(source)


def _excepts_clients(source: Source) -> bool:
    return any(getattr(source, f"not_{field.compiled}") for field in CALLER_FIELDS)


def admits_only_known(part: Any) -> bool:
    """Whether a filter is a Password, or a list of allowed clients."""
    if isinstance(part, AccessLists):
        return any(map(admits_only_known, part.lists))
    return isinstance(part, Password) or (isinstance(part, AccessList) and part.allows)


def sample_request(host: str, port: int, path: str = "/", *, method: str = "GET", is_tls: bool = False) -> Exchange:
    """A request as the filters of a proxy get it."""
    connection = ConnectionInfo(
        direction=Direction.GATEWAY,
        peer=_STRANGER,
        local=Address("", port),
        destination_port=port,
        server_name=host.partition(":")[0] if is_tls else "",
        tls=is_tls,
    )
    head = RequestHead(method.encode(), path.encode(), host.encode(), scheme=b"https" if is_tls else b"http")
    return Exchange(connection, head, 0.0)


def effects_of(part: Any, resources: Collection[str]) -> Iterator[Effect]:
    """The effects of some filters, or of a part of one. ``resources`` are those that select the proxy."""
    match part:
        case tuple():
            for member in part:
                yield from effects_of(member, resources)
        case Scoped():
            for resource in part.resources:
                yield from _alternatives(
                    resource, part.rule, Matching.SCOPE, asks_for_login=admits_only_known(part.filter)
                )
        case Authorization():
            yield from _policy_effects(part.deny, Matching.DENY)
            yield from _policy_effects(part.allow or (), Matching.ALLOW)
        case ExternalAuthorization():
            yield from (
                attrs.evolve(each, asks_for_login=True) for each in _policy_effects(part.policies, Matching.DENY)
            )
        case RoutePasswords() | CredentialRemoval():
            # They repeat a Password that has a ``Scoped`` of its own.
            return
        case Password() | AccessList():
            yield Effect(part.resource, matching=Matching.LIMIT, asks_for_login=admits_only_known(part))
        case TokenRules():
            # The compiler merges all these resources into one filter.
            yield from (Effect(resource) for resource in resources if resource.startswith("RequestAuthentication "))
        case RateLimitService():
            for descriptor in part.descriptors:
                yield from _alternatives(part.resource, descriptor.only or ALL_TRAFFIC, Matching.LIMIT)
        case _ if attrs.has(type(part)):
            yield from _effects_by_name(part, resources)


def _effects_by_name(part: Any, resources: Collection[str]) -> Iterator[Effect]:
    values = (part.allowance.name,) if isinstance(part, Quota) else attrs.astuple(part, recurse=False)
    if resource := next((value for value in values if isinstance(value, str) and value in resources), ""):
        yield from _alternatives(resource, getattr(part, "only", None) or ALL_TRAFFIC, Matching.LIMIT)
    else:
        yield from effects_of(values, resources)


def _policy_effects(policies: Iterable[AuthorizationPolicy], matching: Matching) -> Iterator[Effect]:
    for policy in policies:
        name = POLICY_PATTERN.fullmatch(policy.name)
        if name is None:
            continue
        resource = f"AuthorizationPolicy {name[1]}/{name[2]}"
        if matching is Matching.ALLOW and not policy.rules:
            yield Effect(resource, matching=matching)
        for index, rule in enumerate(policy.rules):
            yield from _alternatives(resource, rule, matching, index=index)


def _alternatives(resource: str, rule: AuthorizationRule, matching: Matching, **fields: Any) -> list[Effect]:
    if len(rule.operations) <= 1:
        return [Effect(resource, rule, matching, **fields)]
    return [
        Effect(resource, attrs.evolve(rule, operations=(operation,)), matching, **fields)
        for operation in rule.operations
    ]
