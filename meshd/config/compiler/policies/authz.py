"""Compiles AuthorizationPolicies, with trust domain aliases. ``ext_authz.py`` compiles the action CUSTOM. Pure.

A condition that the proxy cannot evaluate restricts access: an ALLOW rule with it never matches, and a DENY rule
matches as if the condition were missing. If no RequestAuthentication applies to a workload, no request has a verified
token, as in Istio, so conditions on tokens can be evaluated. Rules keep their original numbers, because logs contain
them. Source: Istio's ``pilot/pkg/security/authz/{builder,model}``.

After a change of the trust domain, policies for one of its names apply to the others too. Source: Istio's
``pilot/pkg/security/trustdomain`` (``ReplaceTrustDomainAliases``).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import partial
from operator import attrgetter
from typing import Any, Final

import attrs

from meshd.config.compiler.policies.selection import applies_to
from meshd.config.kinds import security as api
from meshd.config.kinds.fields import FALSE, TRUE
from meshd.config.model.replacement import (
    REPLACED_ACCOUNTS,
)
from meshd.config.model.resource import NamedResource
from meshd.policy.authz.attributes import account_pattern
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    Condition,
    Operation,
    Source,
    WatchedPolicy,
)
from meshd.protocol.snapshot.matches import PATH_CHARACTERS, MatchKind, StringMatch
from meshd.protocol.snapshot.spellings import with_all_spellings, with_target_expressions, without_other_spellings

MESH_DOMAIN_ALIAS: Final = "cluster.local"
"""This trust domain in a policy always means that of the mesh, whatever its name is (Istio)."""

PRINCIPAL_SLASHES: Final = 4
"""``cluster.local/ns/default/sa/reviews``. In any other form, the first part is not a trust domain."""


def expand_principals(principal: str, domains: tuple[str, ...]) -> tuple[str, ...]:
    """A principal in a policy: with each of the mesh's names if it belongs to the mesh, else unchanged.

    Args:
        principal: Without ``spiffe://``; may begin or end with ``*``.
        domains: The mesh's trust domain, then its aliases.
    """
    domain, _, path = principal.partition("/")
    if principal.count("/") != PRINCIPAL_SLASHES or not (
        domain == MESH_DOMAIN_ALIAS or any(_matches_domain(domain, each) for each in domains)
    ):
        return (principal,)
    # With a wildcard at the beginning, it already matches some of the names.
    found = (principal if _matches_suffix(domain, each) else f"{each}/{path}" for each in domains)
    return tuple(dict.fromkeys(found))


def expand_trust_domains(wanted: Iterable[str], local_domains: tuple[str, ...]) -> tuple[str, ...]:
    """Trust domains in a policy: one of the mesh's names stands for all of them (``ExpandTrustDomainAliases``)."""
    found = (each for domain in wanted for each in (local_domains if domain in local_domains else (domain,)))
    return tuple(dict.fromkeys(found))


def _matches_domain(pattern: str, domain: str) -> bool:
    prefix = pattern.endswith("*") and domain.startswith(pattern[:-1])
    return pattern == domain or _matches_suffix(pattern, domain) or prefix


def _matches_suffix(pattern: str, domain: str) -> bool:
    return pattern.startswith("*") and domain.endswith(pattern[1:])


# Conversion of AuthorizationPolicies to filters of a proxy.

NEVER_MATCHING_RULE: Final = AuthorizationRule(operations=(Operation(ports=(0,)),))
"""A rule that never matches, because no connection has port 0."""

JWT_KEY_PREFIX: Final = "request.auth."
_SHORT_KEYS: Final = {
    "request.auth.audiences": "request.auth.claims[aud]",
    "request.auth.presenter": "request.auth.claims[azp]",
}
"""The attributes of a token that have a name of their own."""
CONDITION_KEYS: Final = frozenset(
    {
        "source.ip",
        "remote.ip",
        "source.namespace",
        "source.principal",
        "source.serviceAccount",
        "source.trustDomain",
        "destination.ip",
        "destination.port",
        "connection.sni",
    }
)
"""The attributes that conditions can use, besides ``request.headers[...]``."""

PSEUDO_HEADERS: Final = {f"request.headers[{name}]": name for name in (":method", ":path", ":authority", ":scheme")}
"""Parts of the request that Envoy finds among the headers, under HTTP/2's names."""

HEADER_KEY = re.compile(r"request\.headers\[[!#$%&'*+\-.^_`|~0-9A-Za-z]+\]")
"""The valid names of headers."""


class _UnmatchableRule(Exception):
    """The rule can never match."""


class _UnmatchableAlternative(Exception):
    """This alternative of the rule can never match; another one may."""


def policies_for(
    policies: Iterable[NamedResource[api.AuthorizationPolicy]],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    root_namespace: str,
) -> tuple[NamedResource[api.AuthorizationPolicy], ...]:
    """The policies for a workload."""
    workload_labels = dict(labels)
    return tuple(policy for policy in policies if applies_to(policy, namespace, workload_labels, root_namespace))


def compile_authorization(
    policies: tuple[NamedResource[api.AuthorizationPolicy], ...],
    trust_domains: tuple[str, ...],
    *,
    tcp: bool,
    tokens: bool = False,
) -> Authorization | None:
    """All policies of a workload as one filter; None if there is nothing to enforce or to log.

    Args:
        policies: The result of ``policies_for``.
        trust_domains: The mesh's trust domain, then its aliases.
        tcp: For TCP connections: ALLOW rules with conditions on
            requests never match, and DENY rules ignore these conditions.
        tokens: Whether a RequestAuthentication applies to the workload, so that requests can have verified tokens.
    """
    deny: list[AuthorizationPolicy] = []
    allow: list[AuthorizationPolicy] = []
    watched: list[WatchedPolicy] = []
    for policy in policies:
        action = policy.resource.action
        if action is api.Action.CUSTOM:
            continue
        allows = action is api.Action.ALLOW
        compiler = _RuleCompiler(policy.namespace, trust_domains, allow=allows, tcp=tcp, tokens=tokens)
        rules = compiler.rules(policy)
        challenge = "" if tcp or allows else policy.annotations.get(api.WWW_AUTHENTICATE, "")
        compiled = AuthorizationPolicy(
            names.policy(policy.namespace, policy.name), rules, policy.stands_in, challenge=challenge
        )
        if policy.dry_run or action is api.Action.AUDIT:
            watched.append(WatchedPolicy(action.value, compiled))
        else:
            (allow if allows else deny).append(compiled)
    if not deny and not allow and not watched:
        return None
    return Authorization(
        deny=tuple(sorted(deny, key=attrgetter("name"))),
        allow=tuple(sorted(allow, key=attrgetter("name"))) if allow else None,
        watched=tuple(sorted(watched, key=lambda each: each.policy.name)),
    )


def compile_custom_policy(
    policy: NamedResource[api.AuthorizationPolicy], trust_domains: tuple[str, ...], *, tcp: bool
) -> AuthorizationPolicy:
    """A policy that selects the requests for an external authorizer (CUSTOM). Unsupported conditions count as true."""
    compiler = _RuleCompiler(policy.namespace, trust_domains, allow=False, tcp=tcp, tokens=False)
    rules = compiler.rules(policy)
    return AuthorizationPolicy(names.policy(policy.namespace, policy.name), rules)


def string_match(text: str, *, ignore_case: bool = False) -> StringMatch:
    """A value of a policy.

    ``*`` matches any non-empty value, ``abc*`` a prefix, ``*abc`` a suffix, and all others are exact.
    """
    if text == "*":
        return StringMatch(MatchKind.NON_EMPTY)
    if text.startswith("*"):
        return StringMatch(MatchKind.SUFFIX, text[1:], ignore_case)
    if text.endswith("*"):
        return StringMatch(MatchKind.PREFIX, text[:-1], ignore_case)
    return StringMatch(MatchKind.EXACT, text, ignore_case)


def principal_match(text: str) -> StringMatch:
    """``ISSUER/SUBJECT`` in a policy, in the form in which ``protocol/snapshot/claims.py`` writes principals.

    The last ``/`` separates the two, and there may be one ``*`` at either end. It applies to the part before or after
    the slash, or, without a slash, to both.
    """
    if text.startswith("*") or not ("/" in text and text.endswith("*")):
        return string_match(text)
    # This is not a prefix match, because another issuer may begin in the same way.
    return StringMatch(MatchKind.REGEX, f"{re.escape(text[:-1])}[^/]*")


def glob_match(text: str) -> StringMatch:
    """A namespace, which may have ``*`` at any position."""
    if "*" in text[1:-1]:
        return StringMatch(MatchKind.REGEX, ".*".join(re.escape(part) for part in text.split("*")))
    return string_match(text)


def path_match(text: str, *, lax: bool) -> StringMatch:
    """A path: as other values, or a template with ``{*}`` for one segment and ``{**}`` for any number.

    Args:
        text: The value in the policy.
        lax: Let the operators match every character. Envoy's operators only match those that RFC 3986 allows in
            paths. With other characters (such as ``[``), a path could otherwise bypass a DENY rule.

    Source: Envoy's ``source/extensions/path/uri_template_lib``.
    """
    if "{*}" not in text and "{**}" not in text:
        return string_match(text)
    segment, rest = ("[^/]+", ".*") if lax else (f"[{PATH_CHARACTERS}]+", f"[{PATH_CHARACTERS}/]*")
    pattern = re.escape(text).replace(re.escape("{**}"), rest).replace(re.escape("{*}"), segment)
    return StringMatch(MatchKind.REGEX, pattern)


_CALLER_FIELDS: Final = {
    "source.principal": ("principals", "notPrincipals", "{2}/ns/{0}/sa/{1}"),
    "source.serviceAccount": ("serviceAccounts", "notServiceAccounts", "{0}/{1}"),
    "source.namespace": ("namespaces", "notNamespaces", "{0}"),
}
"""The fields of a source for each key of a condition, and their format for a namespace, an account and a trust domain."""


def _names_account(
    key: str, values: tuple[str, ...], account: tuple[str, str], owner: str, domains: tuple[str, ...]
) -> bool:
    """Whether a value of a policy in the namespace ``owner`` matches a service account."""
    texts = [_CALLER_FIELDS[key][2].format(*account, each) for each in (MESH_DOMAIN_ALIAS, *domains)]
    if key == "source.serviceAccount" and account[0] == owner:
        texts.append(account[1])
    return any(_matches_domain(value.removeprefix("spiffe://"), text) for value in values for text in texts)


def _with_replacements(key: str, values: tuple[str, ...], owner: str, domains: tuple[str, ...]) -> tuple[str, ...]:
    """The callers that a rule refuses, with the replacements of Istio's gateways among them."""
    for replaced, replacement in (
        REPLACED_ACCOUNTS if any("istio" in each or "gateway" in each for each in values) else ()
    ):
        is_named = partial(_names_account, key, values, owner=owner, domains=domains)
        if is_named(replaced) and not is_named(replacement):
            values += (_CALLER_FIELDS[key][2].format(*replacement, MESH_DOMAIN_ALIAS),)
    return values


def _restrict_replacements(source: api.Source, owner: str, domains: tuple[str, ...], *, allow: bool) -> api.Source:
    """What is denied to a gateway of Istio is also denied to its replacement. No identity gains a permission."""
    fields = {fields[allow]: key for key, fields in _CALLER_FIELDS.items()}
    values: dict[str, Any] = {
        name: _with_replacements(key, getattr(source, name), owner, domains) for name, key in fields.items()
    }
    return attrs.evolve(source, **values)


@attrs.frozen
class _RuleCompiler:
    """Converts the rules of one policy."""

    namespace: str
    trust_domains: tuple[str, ...]
    allow: bool
    tcp: bool
    tokens: bool

    def rules(self, policy: NamedResource[api.AuthorizationPolicy]) -> tuple[AuthorizationRule, ...]:
        rules = tuple(map(self.rule, policy.resource.rules))
        annotation = policy.annotations.get(api.ALL_SPELLINGS)
        if annotation in FALSE:
            return rules
        rules = tuple(map(self._cover_targets, rules))
        if annotation in TRUE:
            return tuple(map(without_other_spellings if self.allow else with_all_spellings, rules))
        return tuple(
            attrs.evolve(rule, operations=tuple(map(self._cover_spellings, rule.operations))) for rule in rules
        )

    def _cover_targets(self, rule: AuthorizationRule) -> AuthorizationRule:
        conditions = (
            with_target_expressions(condition, denies=not self.allow) if condition.key == ":path" else condition
            for condition in rule.pseudo_headers
        )
        return attrs.evolve(rule, pseudo_headers=tuple(conditions))

    def _cover_spellings(self, operation: Operation) -> Operation:
        denies_paths = operation.not_paths or (operation.paths and not self.allow)
        allows_patterns = self.allow and any(map(_is_pattern, operation.paths))
        return attrs.evolve(operation, all_spellings=bool(denies_paths), confines_paths=allows_patterns)

    def rule(self, rule: api.Rule) -> AuthorizationRule:
        try:
            return AuthorizationRule(
                sources=self._sources(rule.from_),
                operations=self._operations(rule.to),
                conditions=self._conditions(rule.when),
                claims=self._claims(rule.when),
                pseudo_headers=self._pseudo_headers(rule.when),
            )
        except _UnmatchableRule:
            return NEVER_MATCHING_RULE

    def _handle_unsupported(self) -> None:
        """Handle a condition that the proxy cannot evaluate.

        An ALLOW rule with it never matches, and a DENY rule ignores it.
        """
        if self.allow:
            raise _UnmatchableRule

    def _sources(self, entries: tuple[api.From, ...]) -> tuple[Source, ...]:
        found = []
        for entry in entries:
            try:
                source = self._source(entry.source or api.Source())
            except _UnmatchableAlternative:
                continue
            if source == Source():
                return ()
            found.append(source)
        if entries and not found:
            raise _UnmatchableRule
        return tuple(found)

    def _source(self, source: api.Source) -> Source:
        if source == api.Source():
            self._handle_unsupported()
        has_token = self._evaluates_token(
            source.requestPrincipals, source.notRequestPrincipals, _UnmatchableAlternative
        )
        source = _restrict_replacements(source, self.namespace, self.trust_domains, allow=self.allow)
        return Source(
            request_principals=tuple(map(principal_match, source.requestPrincipals)) if has_token else (),
            not_request_principals=tuple(map(principal_match, source.notRequestPrincipals)) if has_token else (),
            principals=self._principals(source.principals),
            not_principals=self._principals(source.notPrincipals),
            service_accounts=tuple(map(self._account, source.serviceAccounts)),
            not_service_accounts=tuple(map(self._account, source.notServiceAccounts)),
            trust_domains=self._domains(source.trustDomains),
            not_trust_domains=self._domains(source.notTrustDomains),
            namespaces=tuple(map(glob_match, source.namespaces)),
            not_namespaces=tuple(map(glob_match, source.notNamespaces)),
            ip_blocks=source.ipBlocks,
            not_ip_blocks=source.notIpBlocks,
            remote_ip_blocks=source.remoteIpBlocks,
            not_remote_ip_blocks=source.notRemoteIpBlocks,
        )

    def _evaluates_token(
        self, values: tuple[str, ...], not_values: tuple[str, ...], unmatchable: type[Exception]
    ) -> bool:
        """Whether to evaluate a field about a verified token. Raises ``unmatchable`` if it cannot match.

        If the proxy verifies no tokens, every value is absent: it never equals, and a negative condition always
        matches.
        """
        if not values and not not_values:
            return False
        if self.tcp:
            self._handle_unsupported()
        elif values and not self.tokens:
            raise unmatchable
        return self.tokens and not self.tcp

    def _account(self, text: str) -> StringMatch:
        namespace, slash, account = text.rpartition("/")
        return StringMatch(MatchKind.REGEX, account_pattern(namespace if slash else self.namespace, account))

    def _domains(self, texts: Iterable[str]) -> tuple[StringMatch, ...]:
        return tuple(map(_trust_domain_match, expand_trust_domains(texts, self.trust_domains)))

    def _principals(self, texts: Iterable[str]) -> tuple[StringMatch, ...]:
        named = (expand_principals(text.removeprefix("spiffe://"), self.trust_domains) for text in texts)
        return tuple(string_match(each) for names_of_one in named for each in names_of_one)

    def _operations(self, entries: tuple[api.To, ...]) -> tuple[Operation, ...]:
        found = []
        for entry in entries:
            operation = self._operation(entry.operation or api.Operation())
            if operation == Operation():
                return ()
            found.append(operation)
        return tuple(found)

    def _operation(self, operation: api.Operation) -> Operation:
        if operation == api.Operation():
            self._handle_unsupported()
        ports, not_ports = _ports(operation.ports), _ports(operation.notPorts)
        if self.tcp:
            if attrs.evolve(operation, ports=(), notPorts=()) != api.Operation():
                self._handle_unsupported()
            return Operation(ports=ports, not_ports=not_ports)
        return Operation(
            hosts=tuple(string_match(each, ignore_case=True) for each in operation.hosts),
            not_hosts=tuple(string_match(each, ignore_case=True) for each in operation.notHosts),
            ports=ports,
            not_ports=not_ports,
            methods=tuple(map(string_match, operation.methods)),
            not_methods=tuple(map(string_match, operation.notMethods)),
            paths=tuple(path_match(each, lax=not self.allow) for each in operation.paths),
            not_paths=tuple(path_match(each, lax=self.allow) for each in operation.notPaths),
        )

    def _conditions(self, conditions: tuple[api.Condition, ...]) -> tuple[Condition, ...]:
        found = []
        for condition in conditions:
            key = condition.key
            if key.startswith(JWT_KEY_PREFIX) or (key in PSEUDO_HEADERS and not self.tcp):
                continue
            if key in CONDITION_KEYS or (HEADER_KEY.fullmatch(key) and not self.tcp):
                found.append(self._condition(condition))
            elif key.startswith("request.headers[") and not self.tcp:
                # No request can have a header with this name: it never equals, and a negative condition always matches.
                if condition.values:
                    raise _UnmatchableRule
            else:
                self._handle_unsupported()
        return tuple(found)

    def _claims(self, conditions: tuple[api.Condition, ...]) -> tuple[Condition, ...]:
        """The conditions on a verified token."""
        found = []
        for condition in conditions:
            key = condition.key
            if not key.startswith(JWT_KEY_PREFIX) or not self._evaluates_token(
                condition.values, condition.notValues, _UnmatchableRule
            ):
                continue
            key = _SHORT_KEYS.get(key, key)
            compare = principal_match if key == "request.auth.principal" else string_match
            values, not_values = (tuple(map(compare, texts)) for texts in (condition.values, condition.notValues))
            found.append(Condition(key, values, not_values))
        return tuple(found)

    def _pseudo_headers(self, conditions: tuple[api.Condition, ...]) -> tuple[Condition, ...]:
        found = (each for each in conditions if each.key in PSEUDO_HEADERS and not self.tcp)
        return tuple(
            Condition(
                PSEUDO_HEADERS[each.key], *(tuple(map(string_match, texts)) for texts in (each.values, each.notValues))
            )
            for each in found
        )

    def _condition(self, condition: api.Condition) -> Condition:
        key = condition.key
        compare = self._comparison(key)
        if key in _CALLER_FIELDS:
            field = "notValues" if self.allow else "values"
            values = _with_replacements(key, getattr(condition, field), self.namespace, self.trust_domains)
            condition = (
                attrs.evolve(condition, notValues=values) if self.allow else attrs.evolve(condition, values=values)
            )
        # Service accounts and trust domains are parts of the principal.
        key = "source.principal" if key in {"source.serviceAccount", "source.trustDomain"} else key
        return Condition(key, compare(condition.values), compare(condition.notValues))

    def _comparison(self, key: str) -> Callable[[tuple[str, ...]], tuple[StringMatch, ...]]:
        if key == "source.principal":
            return self._principals
        if key == "source.trustDomain":
            return self._domains
        match_of: Callable[[str], StringMatch] = string_match
        if key == "source.serviceAccount":
            match_of = self._account
        elif key == "source.namespace":
            match_of = glob_match
        elif key not in CONDITION_KEYS:
            match_of = _header_match
        return lambda values: tuple(map(match_of, values))


def _header_match(text: str) -> StringMatch:
    """As other values, but ``*`` matches every header that is present, even an empty one (Istio's ``HeaderMatcher``)."""
    return StringMatch(MatchKind.PRESENT) if text == "*" else string_match(text)


def _trust_domain_match(text: str) -> StringMatch:
    """A trust domain, as the beginning of a principal; ``*.example`` needs a pattern."""
    if "*" in text:
        # The wildcard must not match beyond the trust domain, where a namespace could look like one.
        return StringMatch(MatchKind.REGEX, "[^/]*".join(re.escape(part) for part in text.split("*")) + "/.*")
    return StringMatch(MatchKind.PREFIX, f"{text}/")


def _ports(texts: Iterable[str]) -> tuple[int, ...]:
    """Port numbers. A value that is not a number never matches."""
    return tuple(int(text) if text.isascii() and text.isdigit() else 0 for text in texts)


def _is_pattern(path: StringMatch) -> bool:
    """Whether a value matches several paths, but not all."""
    return path.kind in (MatchKind.PREFIX, MatchKind.SUFFIX, MatchKind.REGEX) and path.value != "/"
