"""RBAC filters for AuthorizationPolicies, and shadow rules that mark requests for other filters. Pure.

The RBAC filters have the same meaning as the rules in ``policy/authz/rules.py``. Envoy compares identities
that begin with ``spiffe://``.

A shadow RBAC filter denies no requests, but writes the name of the matching policy into a request's metadata. That
name contains the mark for other filters.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import attrs

from meshd.certs.spiffe.id import SCHEME
from meshd.envoy.filters import aliases, rbac_matchers
from meshd.envoy.filters.rbac_matchers import ANY, PERMISSIONS, PRINCIPALS
from meshd.envoy.formats import escape_format
from meshd.envoy.values import MAX_PORT, Json, extension, header_option, string_match_regex, string_matcher
from meshd.errors import ConfigError
from meshd.policy.authz.rules import is_http_key, needs_http
from meshd.policy.cidr import read_block
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    Condition,
    Operation,
    Source,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.spellings import has_all_spellings, with_path_expressions

_HEADER_KEY: Final = re.compile(r"request\.headers\[(.+)\]")
_CEL_FILTER: Final = "envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter"
_ADDRESSES: Final = ("source.ip", "remote.ip")


@attrs.frozen
class ConnectionOrigin:
    """The known properties of a chain's connections when its filters are created."""

    port: int = 0
    """The port that policies use for all of them; 0: the original port of each connection, which Envoy knows."""
    verified: bool = True
    """Whether client certificates are verified. Without verification, no caller has an identity."""
    http: bool = True
    """Whether the filters see requests, and not only opaque bytes."""
    rewrites: bool = False
    """Whether routes can rewrite the requests, and ``aliases.new_path_filters`` precede the filters."""
    listener: str = ""
    chain: str = ""
    """The name of the listener and the ``FilterChain.kind``, with which the supervisor finds the routes."""
    trusted_hops: int = 0
    """See ``HttpManager.trusted_hops``."""


@attrs.frozen
class RuleWriter:
    """Translates the rules of policies with one action."""

    origin: ConnectionOrigin
    denies: bool
    """Whether matching requests are denied, so that the rules must match all spellings."""

    def policies(self, policies: Iterable[AuthorizationPolicy]) -> Json:
        """All rules, by the names that appear in responses and logs."""
        return {
            f"{policy.name}-rule[{index}]": self.policy(rule)
            for policy in policies
            for index, rule in enumerate(policy.rules)
            if self.origin.http or self.denies or not needs_http(rule)
        }

    def policy(self, rule: AuthorizationRule) -> Json:
        """One rule: any source, any operation, and every condition.

        Raises:
            ConfigError: A condition has an unknown key.
        """
        permissions, principals = [], []
        if rule.operations:
            permissions.append(PERMISSIONS.any_of([PERMISSIONS.all_of([*tests]) for tests in self._operations(rule)]))
        if rule.sources:
            principals.append(PRINCIPALS.any_of([PRINCIPALS.all_of([*self._source(each)]) for each in rule.sources]))
        for each in rule.conditions:
            if self.origin.http or not is_http_key(each.key):
                permissions += self._permissions(each)
                principals += self._principals(each)
        if self.origin.http:
            for each in rule.pseudo_headers:
                permissions += PERMISSIONS.field_tests(
                    rbac_matchers.header(each.key), each.values, each.not_values, denies=self.denies
                )
            for each in rule.claims:
                test = PRINCIPALS.any_value(partial(rbac_matchers.condition, each.key))
                principals += PRINCIPALS.field_tests(test, each.values, each.not_values, denies=self.denies)
        return {"permissions": [PERMISSIONS.all_of(permissions)], "principals": [PRINCIPALS.all_of(principals)]}

    def _source(self, source: Source) -> Iterator[Json]:
        field_tests = partial(PRINCIPALS.field_tests, denies=self.denies)
        identity, any_value = PRINCIPALS.any_value(self._identity), PRINCIPALS.any_value
        yield from field_tests(identity, source.principals, source.not_principals)
        yield from field_tests(identity, source.service_accounts, source.not_service_accounts)
        yield from field_tests(identity, source.trust_domains, source.not_trust_domains)
        yield from field_tests(any_value(self._namespace), source.namespaces, source.not_namespaces)
        yield from field_tests(any_value(_direct_remote_ip), source.ip_blocks, source.not_ip_blocks)
        yield from field_tests(any_value(_remote_ip), source.remote_ip_blocks, source.not_remote_ip_blocks)
        if self.origin.http:
            test = any_value(rbac_matchers.request_principal)
            yield from field_tests(test, source.request_principals, source.not_request_principals)

    def _operations(self, rule: AuthorizationRule) -> Iterator[Iterator[Json]]:
        """The tests of each alternative."""
        has_expressions = has_all_spellings(rule)
        for operation in rule.operations:
            sees_rewrites = self.origin.rewrites and (has_expressions or operation.all_spellings)
            write = self._operation_with_aliases if sees_rewrites else self._operation
            yield from map(write, with_path_expressions(operation, denies=self.denies))

    def _operation(self, operation: Operation) -> Iterator[Json]:
        field_tests = partial(PERMISSIONS.field_tests, denies=self.denies)
        yield from field_tests(PERMISSIONS.any_value(self._port), operation.ports, operation.not_ports)
        if self.origin.http:
            yield from field_tests(rbac_matchers.hosts, operation.hosts, operation.not_hosts)
            yield from field_tests(rbac_matchers.methods, operation.methods, operation.not_methods)
            yield from field_tests(rbac_matchers.paths, operation.paths, operation.not_paths)

    def _operation_with_aliases(self, operation: Operation) -> Iterator[Json]:
        yield from self._operation(attrs.evolve(operation, hosts=(), not_hosts=(), paths=(), not_paths=()))
        for test, test_alias, values, not_values in (
            (rbac_matchers.hosts, aliases.new_host_matches, operation.hosts, operation.not_hosts),
            (rbac_matchers.paths, aliases.new_path_matches, operation.paths, operation.not_paths),
        ):
            tests = [*PERMISSIONS.field_tests(test, values, not_values, denies=self.denies)]
            if operation.all_spellings and test is rbac_matchers.hosts:
                # The flag concerns only paths.
                yield from tests
            elif not self.denies:
                yield from tests
                if not_values:
                    yield PERMISSIONS.negate(test_alias(not_values, ()))
            elif tests:
                yield PERMISSIONS.any_of([PERMISSIONS.all_of(tests), test_alias(values, not_values)])

    def _principals(self, condition: Condition) -> Iterator[Json]:
        """A condition on the caller."""
        key = condition.key
        if key == "source.principal":
            test = self._identity
        elif key == "source.namespace":
            test = self._namespace
        elif key in _ADDRESSES:
            test = partial(_address_principal, key)
        else:
            return iter(())
        return PRINCIPALS.field_tests(
            PRINCIPALS.any_value(test), condition.values, condition.not_values, denies=self.denies
        )

    def _permissions(self, condition: Condition) -> Iterator[Json]:
        """A condition on other attributes."""
        key = condition.key
        header = _HEADER_KEY.fullmatch(key)
        if header is not None:
            test = rbac_matchers.header(header[1].lower())
        elif key == "destination.ip":
            test = PERMISSIONS.any_value(lambda value: {"destination_ip": cidr(value.value)})
        elif key == "destination.port":
            # A value that is not a number matches no port.
            test = PERMISSIONS.any_value(lambda value: self._port(int(value.value) if value.value.isdecimal() else 0))
        elif key == "connection.sni":
            test = PERMISSIONS.any_value(lambda value: {"requested_server_name": string_matcher(value)})
        elif key in {"source.principal", "source.namespace", *_ADDRESSES}:
            return iter(())
        else:
            raise ConfigError(f"condition key {key!r} is not supported", path="when.key")
        return PERMISSIONS.field_tests(test, condition.values, condition.not_values, denies=self.denies)

    def _port(self, port: int) -> Json:
        if self.origin.port or port > MAX_PORT:
            return ANY if port == self.origin.port else PERMISSIONS.never
        return {"destination_port": port}

    def _identity(self, match: StringMatch) -> Json:
        """The peer's SPIFFE ID. A pattern with any beginning matches only SPIFFE IDs, not other names."""
        if not self.origin.verified:
            return PRINCIPALS.never
        if match.kind is MatchKind.EXACT:
            return _authenticated_principal({"exact": f"{SCHEME}{match.value}"})
        if match.kind is MatchKind.PREFIX:
            return _authenticated_principal({"prefix": f"{SCHEME}{match.value}"})
        return _authenticated_principal({"safe_regex": {"regex": f"{SCHEME}{string_match_regex(match)}"}})

    def _namespace(self, match: StringMatch) -> Json:
        """A star matches only within its own part of the SPIFFE ID."""
        if not self.origin.verified:
            return PRINCIPALS.never
        namespace = string_match_regex(match).replace(".*", "[^/]*").replace(".+", "[^/]+")
        return _authenticated_principal({"safe_regex": {"regex": f"{SCHEME}[^/]+/ns/{namespace}/[^/]*/.*"}})


def _authenticated_principal(matcher: Json) -> Json:
    # Envoy's mtls_authenticated is false after a resumed TLS session, so a DENY rule with it would not apply.
    return {"authenticated": {"principal_name": matcher}}


def _direct_remote_ip(block: str) -> Json:
    return {"direct_remote_ip": cidr(block)}


def _address_principal(key: str, match: StringMatch) -> Json:
    return _remote_ip(match.value) if key == "remote.ip" else _direct_remote_ip(match.value)


def _remote_ip(block: str) -> Json:
    """The client's address from trusted proxies. Some write IPv4 addresses as IPv6 (``::ffff:10.0.0.1``)."""
    prefix = cidr(block)
    if ":" in prefix["address_prefix"]:
        return {"remote_ip": prefix}
    mapped = {"address_prefix": f"::ffff:{prefix['address_prefix']}", "prefix_len": 96 + prefix["prefix_len"]}
    return PRINCIPALS.any_of([{"remote_ip": prefix}, {"remote_ip": mapped}])


def cidr(block: str) -> Json:
    """A ``CidrRange``: an address range, or a single address.

    Raises:
        ConfigError: The text is neither.
    """
    network = read_block(block)
    return {"address_prefix": str(network.network_address), "prefix_len": network.prefixlen}


# Authorization as Envoy's RBAC filters: first AUDIT, then DENY, then ALLOW policies (Istio).

HTTP_FILTER: Final = "envoy.filters.http.rbac"
NETWORK_FILTER: Final = "envoy.filters.network.rbac"
_HTTP: Final = "envoy.extensions.filters.http.rbac.v3.RBAC"
_TCP: Final = "envoy.extensions.filters.network.rbac.v3.RBAC"


def rbac_filter(origin: ConnectionOrigin, **settings: Any) -> Json:
    """One RBAC filter for requests, or for connections."""
    if origin.http:
        return extension(HTTP_FILTER, _HTTP, **settings)
    return extension(NETWORK_FILTER, _TCP, stat_prefix="tcp.", **settings)


def authorization_filters(spec: Authorization, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filters, or the network filters for chains with opaque bytes."""
    watched: dict[str, list[AuthorizationPolicy]] = {"AUDIT": [], "DENY": [], "ALLOW": []}
    for each in spec.watched:
        watched[each.action].append(each.policy)

    def rules(action: str, policies: Sequence[AuthorizationPolicy]) -> Json:
        writer = RuleWriter(origin, denies=action != "ALLOW")
        return {"action": "LOG" if action == "AUDIT" else action, "policies": writer.policies(policies)}

    result = [{"rules": rules("AUDIT", watched["AUDIT"])}] if watched["AUDIT"] else []
    for action, policies in (("DENY", spec.deny or None), ("ALLOW", spec.allow)):
        settings: Json = {}
        if policies is not None:
            settings["rules"] = rules(action, policies)
        if watched[action]:
            settings["shadow_rules"] = rules(action, watched[action])
            settings["shadow_rules_stat_prefix"] = f"istio_dry_run_{action.lower()}_"
        if settings:
            result.append(settings)
    return [rbac_filter(origin, **settings) for settings in result]


def denied_by(policy_prefix: str) -> Json:
    """The ``AccessLogFilter`` for the denials of policies whose names have this beginning."""
    # Envoy writes the metadata of a denial only after the response, but its details before.
    details = json.dumps(f"rbac_access_denied_matched_policy[{policy_prefix}")
    expression = f"response.code_details.startsWith({details})"
    return {
        "extension_filter": extension("envoy.access_loggers.extension_filters.cel", _CEL_FILTER, expression=expression)
    }


def challenge_mappers(spec: Authorization) -> Iterator[Json]:
    """The entries of a ``local_reply_config`` that change the denials of some policies to 401."""
    for policy in (each for each in spec.deny if each.challenge):
        yield {
            "filter": denied_by(f"{policy.name}-rule["),
            "status_code": 401,
            "headers_to_add": [header_option("www-authenticate", escape_format(policy.challenge))],
        }


def request_mark_filter(name: str, rules: Sequence[AuthorizationRule], origin: ConnectionOrigin) -> Json:
    """The filter that sets a mark, whose value is the index of a matching rule.

    The rules are compared like DENY rules, so that another spelling of a request cannot avoid the mark.
    """
    writer = RuleWriter(origin, denies=True)
    return mark_filter(name, [writer.policy(rule) for rule in rules], origin)


def mark_filter(name: str, policies: Sequence[Json], origin: ConnectionOrigin) -> Json:
    """The same for rules in Envoy's form."""
    shadow = {"action": "DENY", "policies": {str(index): policy for index, policy in enumerate(policies)}}
    return rbac_filter(origin, shadow_rules=shadow, shadow_rules_stat_prefix=f"{name} ")


def mark_key(name: str) -> str:
    """The key of a mark in the metadata of ``HTTP_FILTER``."""
    return f"{name} shadow_effective_policy_id"
