"""Validates PeerAuthentications, RequestAuthentications and AuthorizationPolicies. Pure."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final
from urllib.parse import urlsplit

import attrs

from meshd.config.kinds.fields import FALSE, TRUE
from meshd.config.kinds.problems import Problem, error, no_effect, not_supported, warning, with_paths
from meshd.config.kinds.security import (
    ADDRESS_FIELDS,
    ALL_SPELLINGS,
    DRY_RUN,
    IDENTITY_FIELDS,
    IDENTITY_KEYS,
    PRINCIPALS,
    REQUEST_PRINCIPALS,
    SERVICE_ACCOUNTS,
    TRUST_DOMAINS,
    WWW_AUTHENTICATE,
    Action,
    AuthorizationPolicy,
    Condition,
    JWTRule,
    Operation,
    PeerAuthentication,
    Presence,
    RequestAuthentication,
    Rule,
    Source,
    field_names,
)
from meshd.config.validation import fields, selectors
from meshd.config.yaml.document import Document, Path
from meshd.policy.jwt.tokens import LocationKey, rule_token_locations
from meshd.protocol.snapshot.filters import TokenRule

MAX_URI_LENGTH = 2048
MAX_CLAIMS = 64
MAX_JWT_RULES = 4096


def validate_peer_authentication(document: Document) -> Iterator[Problem]:
    """Istio's rules for a PeerAuthentication."""
    policy: PeerAuthentication = document.resource
    path: Path = ("spec",)
    has_selector = policy.selector is not None and bool(policy.selector.matchLabels)
    yield from selectors.check_workload_selector(policy.selector, (*path, "selector"))
    ports_path = (*path, "portLevelMtls")
    if policy.portLevelMtls and not has_selector:
        yield error(ports_path, "portLevelMtls needs a selector", at_value=False)
    if not policy.portLevelMtls and document.has(ports_path):
        yield error(ports_path, "portLevelMtls is empty: remove it, or set at least one port", at_value=False)
    for number in policy.portLevelMtls:
        yield from fields.check_port_text(number, (*ports_path, number), at_value=False)


def validate_request_authentication(document: Document) -> Iterator[Problem]:
    """Istio's rules for a RequestAuthentication."""
    policy: RequestAuthentication = document.resource
    path: Path = ("spec",)
    yield from selectors.check_selector_or_target_refs(policy, path)
    yield from fields.check_count(policy.jwtRules, MAX_JWT_RULES, (*path, "jwtRules"), "rules")
    yield from fields.check_each(_check_jwt_rule, policy.jwtRules, (*path, "jwtRules"))
    yield from _check_shared_locations(policy.jwtRules, (*path, "jwtRules"))


def _check_shared_locations(rules: Sequence[JWTRule], path: Path) -> Iterator[Problem]:
    """Warnings for rules whose tokens no request can send, because a required rule uses the same places."""
    required = Counter(key for rule in rules if rule.presence is Presence.REQUIRED for key in _token_locations(rule))
    for index, rule in enumerate(rules):
        itself = int(rule.presence is Presence.REQUIRED)
        if all(required[key] > itself for key in _token_locations(rule)):
            reason = (
                "requests cannot have this token and also the required one of another rule, because both rules use the "
                "same places: set different fromHeaders, fromParams or fromCookies"
            )
            if rule.presence is Presence.REQUIRED:
                reason = f"no request can be allowed: {reason}"
            yield no_effect((*path, index), reason)


def _token_locations(rule: JWTRule) -> frozenset[LocationKey]:
    """The places where a request can have the token of a rule."""
    headers = tuple((header.name.lower(), header.prefix) for header in rule.fromHeaders)
    return frozenset(
        rule_token_locations(TokenRule(headers=headers, parameters=rule.fromParams, cookies=rule.fromCookies))
    )


def _check_jwt_rule(rule: JWTRule, path: Path) -> Iterator[Problem]:
    if not rule.issuer and not rule.jwksUri:
        yield error(
            path, "the issuer is missing: set it, or set jwksUri, so that the proxy can find the keys", at_value=False
        )
    lists = ("audiences", "fromParams", "fromCookies", "spaceDelimitedClaims")
    yield from _check_not_empty({name: getattr(rule, name) for name in lists}, path)
    yield from fields.check_count(rule.spaceDelimitedClaims, MAX_CLAIMS, (*path, "spaceDelimitedClaims"), "claims")
    yield from _check_keys(rule, path)
    for index, header in enumerate(rule.fromHeaders):
        if not header.name:
            yield error((*path, "fromHeaders", index, "name"), "the header name is empty")
    for output_path, output in with_paths(rule.outputClaimToHeaders, *path, "outputClaimToHeaders"):
        if not output.claim:
            yield error((*output_path, "claim"), "the claim name is empty")
        for problem in fields.check_header_name(output.header, (*output_path, "header"), plain=True):
            yield error(problem.path, problem.message)
    yield from fields.check_duration(rule.timeout, (*path, "timeout"))


def _check_keys(rule: JWTRule, path: Path) -> Iterator[Problem]:
    """Where the proxy gets the keys of the issuer."""
    if rule.jwks and rule.jwksUri:
        yield error((*path, "jwks"), "only one of jwks or jwksUri can be set", at_value=False)
    if rule.jwksUri:
        uri_path = (*path, "jwksUri")
        if len(rule.jwksUri) > MAX_URI_LENGTH:
            yield error(uri_path, f"the URL is longer than {MAX_URI_LENGTH}")
        elif reason := _url_problem(rule.jwksUri):
            yield error(uri_path, f'"{rule.jwksUri}" is not a valid URL for keys: {reason}')
        elif rule.jwksUri.startswith("http://"):
            yield no_effect(uri_path, "an attacker on the network can replace the keys: use https://")
    if rule.jwks and (reason := _keys_problem(rule.jwks)):
        yield error((*path, "jwks"), f"this is not a JSON Web Key Set: {reason}")
    elif rule.jwks and any(key["kty"] == "oct" or "d" in key for key in _keys_of(rule.jwks)):
        yield warning((*path, "jwks"), "it contains a private key, which can sign tokens: write only public keys here")


def _url_problem(text: str) -> str:
    try:
        parts = urlsplit(text)
        parts.port  # noqa: B018  raises when it is not a number within range
    except ValueError as caught:
        return str(caught)
    if parts.scheme not in ("http", "https"):
        return "its scheme must be http:// or https://"
    return "its host has a space" if " " in parts.netloc else ""


def _keys_problem(text: str) -> str:
    """The error in an inline JWKS, or in a single key, as JSON; "" if it is valid."""
    try:
        keys = _keys_of(text)
    except (ValueError, RecursionError):
        return "it is not JSON"
    if not isinstance(keys, list):
        return 'it has no list "keys"'
    for key in keys:
        kind = key.get("kty") if isinstance(key, dict) else None
        if not isinstance(kind, str):
            return 'a key has no "kty"'
        if kind not in _KEY_MEMBERS:
            return f'"{kind}" is not a key type: use one of {", ".join(_KEY_MEMBERS)}'
        missing = [name for name in _KEY_MEMBERS[kind] if not key.get(name)]
        if missing:
            return f"a key of type {kind} has no {' and '.join(missing)}"
    return ""


def _keys_of(text: str) -> Any:
    value = json.loads(text)
    return value.get("keys", [value]) if isinstance(value, dict) else None


_KEY_MEMBERS: Final = {"RSA": ("n", "e"), "EC": ("crv", "x", "y"), "OKP": ("crv", "x"), "oct": ("k",)}
"""The required members of a key, by its type (RFC 7518)."""


# Validation of a single AuthorizationPolicy.

CONDITION_KEYS = (
    *("source.ip", "remote.ip", "source.namespace", "source.serviceAccount", "source.trustDomain"),
    *("source.principal", "request.auth.principal", "request.auth.audiences", "request.auth.presenter"),
    *("destination.ip", "destination.port", "connection.sni"),
)
"""The keys of ``when`` without brackets."""

_BRACKETED_KEY = re.compile(
    r"request\.headers\[[^\[\]]+\]|(?:request\.auth\.claims|experimental\.envoy\.filters\.[^\[]+)(?:\[[^\[\]]+\])+"
)
_HEADER_KEY = "request.headers["
_PSEUDO_HEADERS = (":method", ":path", ":authority", ":scheme")
_IP_KEYS = ("source.ip", "remote.ip", "destination.ip")
_NOT_CUSTOM_FIELDS = field_names(*IDENTITY_FIELDS, REQUEST_PRINCIPALS)
"""Fields of a source that an external authorizer cannot use."""
_TEMPLATE = re.compile(r"\{\*\*?\}")
_UNESCAPED = "letters, digits and -._~!$&'()+,;=:@%"
_LITERAL = re.compile(r"[A-Za-z0-9\-._~!$&'()+,;=:@%/]*")
"""The characters that are allowed around the operators of a template."""


MAX_SERVICE_ACCOUNTS = 16
MAX_SERVICE_ACCOUNT_LENGTH = 320
MAX_RULES = 512


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for an AuthorizationPolicy."""
    policy: AuthorizationPolicy = document.resource
    path: Path = ("spec",)
    yield from selectors.check_selector_or_target_refs(policy, path)
    yield from _check_action(document, policy, path)
    yield from _check_dry_run(document, policy)
    yield from _check_challenge(document, policy)
    yield from _check_boolean(document, ALL_SPELLINGS)
    yield from fields.check_count(policy.rules, MAX_RULES, (*path, "rules"), "rules")
    for rule_path, rule in with_paths(policy.rules, *path, "rules"):
        yield from check_rule_conditions(document, rule, rule_path)
        if policy.action is Action.CUSTOM:
            yield from _check_custom_action(rule, rule_path)


def _check_action(document: Document, policy: AuthorizationPolicy, path: Path) -> Iterator[Problem]:
    if policy.action is Action.CUSTOM:
        if policy.provider is None or not policy.provider.name:
            yield error(path, "CUSTOM needs provider.name", at_value=False)
    elif policy.provider is not None:
        yield error((*path, "provider"), "a provider needs action CUSTOM", at_value=False)
    if policy.action in (Action.DENY, Action.CUSTOM) and not policy.rules:
        yield error(
            path, f"{policy.action} without rules never applies; rules: [{{}}] matches everything", at_value=False
        )
    elif policy.action is Action.AUDIT and not document.has((*path, "rules")):
        yield no_effect(path, "AUDIT without rules never applies")


_DRY_RUN_PATH: Final = ("metadata", "annotations", DRY_RUN)


def check_dry_run_value(document: Document) -> Iterator[Problem]:
    """The annotation for a dry run, which other kinds have too."""
    return _check_boolean(document, DRY_RUN)


def _check_boolean(document: Document, annotation: str) -> Iterator[Problem]:
    value = document.annotations.get(annotation, "true")
    if value not in TRUE | FALSE:
        yield error(("metadata", "annotations", annotation), f'"{value}" is neither "true" nor "false"')


def _check_dry_run(document: Document, policy: AuthorizationPolicy) -> Iterator[Problem]:
    if DRY_RUN in document.annotations and policy.action not in (Action.ALLOW, Action.DENY):
        yield error(_DRY_RUN_PATH, f"dry run does not support {policy.action}: only ALLOW and DENY")
    else:
        yield from check_dry_run_value(document)


MAX_CHALLENGE_LENGTH: Final = 2048
"""The maximum length of ``meshd.dev/www-authenticate``. Proxies such as nginx accept 4 KiB for all response headers."""
_CHALLENGE: Final = re.compile(r"[A-Za-z][-A-Za-z0-9]*(?: [ -~]*[!-~])?")
"""A scheme and its parameters (RFC 9110, section 11.3)."""


def _check_challenge(document: Document, policy: AuthorizationPolicy) -> Iterator[Problem]:
    value, path = document.annotations.get(WWW_AUTHENTICATE), ("metadata", "annotations", WWW_AUTHENTICATE)
    if value is None:
        return
    if policy.action is not Action.DENY:
        yield warning(path, "this has no effect: only a policy with action DENY responds with 401")
    if len(value) > MAX_CHALLENGE_LENGTH or not _CHALLENGE.fullmatch(value):
        example = 'Bearer realm="shop"'
        yield error(path, f"write one line of at most {MAX_CHALLENGE_LENGTH} ASCII characters, such as {example}")


def _check_custom_action(rule: Rule, path: Path) -> Iterator[Problem]:
    for index, each in enumerate(rule.from_):
        for name in _NOT_CUSTOM_FIELDS:
            if each.source is not None and getattr(each.source, name):
                yield error((*path, "from", index, "source", name), f"{name} is not supported with action CUSTOM")
    for index, condition in enumerate(rule.when):
        if condition.key in IDENTITY_KEYS or condition.key.startswith("request.auth."):
            yield error((*path, "when", index, "key"), f"{condition.key} is not supported with action CUSTOM")


def check_rule_conditions(document: Document, rule: Rule, path: Path) -> Iterator[Problem]:
    """The fields ``from``, ``to`` and ``when``, which other kinds have too."""
    for name, entries in (("from", rule.from_), ("to", rule.to)):
        if not entries and document.has((*path, name)):
            yield error((*path, name), f"{name} is empty: remove it to match everything", at_value=False)
        yield from fields.check_count(entries, MAX_RULES, (*path, name), "entries")
    for item_path, each in with_paths(rule.from_, *path, "from"):
        if each.source is None:
            yield error(item_path, "source is missing", at_value=False)
        else:
            yield from _check_source(each.source, (*item_path, "source"))
    for entry_path, entry in with_paths(rule.to, *path, "to"):
        if entry.operation is None:
            yield error(entry_path, "operation is missing", at_value=False)
        else:
            yield from _check_operation(entry.operation, (*entry_path, "operation"))
    yield from fields.check_each(_check_condition, rule.when, (*path, "when"))


def _check_source(source: Source, path: Path) -> Iterator[Problem]:
    values = attrs.asdict(source, recurse=False)
    if not any(values.values()):
        yield error(path, "the source is empty: it needs at least one field", at_value=False)
    yield from _check_not_empty(values, path)
    for name in field_names(*ADDRESS_FIELDS):
        yield from fields.check_each(fields.check_subnet, values[name], (*path, name))
    if (source.serviceAccounts or source.notServiceAccounts) and (
        source.principals or source.notPrincipals or source.namespaces or source.notNamespaces
    ):
        yield error(
            path,
            "serviceAccounts already identify the caller: remove namespaces and principals, or add another source",
            at_value=False,
        )
    for name in field_names(SERVICE_ACCOUNTS):
        yield from _check_service_accounts(values[name], (*path, name))
    for name in field_names(TRUST_DOMAINS):
        yield from fields.check_each(_check_trust_domain, values[name], (*path, name))
    for name in field_names(PRINCIPALS):
        for index, principal in enumerate(values[name]):
            if principal.startswith("spiffe://"):
                yield no_effect(
                    (*path, name, index),
                    "write principals without spiffe://, because Istio does not match them otherwise",
                )
            yield from _check_inner_wildcard(principal, (*path, name, index))


def _check_trust_domain(text: str, path: Path) -> Iterator[Problem]:
    if "/" in text:
        yield error(path, f'"{text}" is not a trust domain: it cannot contain "/"')
    yield from _check_one_wildcard(text, path)


def _check_one_wildcard(text: str, path: Path) -> Iterator[Problem]:
    """A value that may have one ``*``, at the beginning or at the end."""
    if "*" in text[1:-1] or text.count("*") > 1:
        yield error(path, f'"{text}" may have only one "*", at the beginning or at the end')


def _check_service_accounts(accounts: Sequence[str], path: Path) -> Iterator[Problem]:
    if len(accounts) > MAX_SERVICE_ACCOUNTS:
        yield error(
            path,
            f"there are {len(accounts)} service accounts, but the limit is {MAX_SERVICE_ACCOUNTS}",
            at_value=False,
        )
    for index, account in enumerate(accounts):
        parts = account.split("/")
        if len(account) > MAX_SERVICE_ACCOUNT_LENGTH:
            yield error((*path, index), f"the service account is longer than {MAX_SERVICE_ACCOUNT_LENGTH}")
        elif len(parts) > 2 or not all(parts) or "*" in account:
            yield error((*path, index), f'"{account}" is not a service account: write name or namespace/name')


def _check_operation(operation: Operation, path: Path) -> Iterator[Problem]:
    values = attrs.asdict(operation, recurse=False)
    if not any(values.values()):
        yield error(path, "the operation is empty: it needs at least one field", at_value=False)
    yield from _check_not_empty(values, path)
    for name in ("ports", "notPorts"):
        for index, text in enumerate(values[name]):
            if text:
                yield from fields.check_port_text(text, (*path, name, index), minimum=0)
    for name in ("paths", "notPaths"):
        yield from fields.check_each(_check_path, values[name], (*path, name))
    for name in ("methods", "notMethods", "hosts", "notHosts"):
        yield from fields.check_each(_check_inner_wildcard, values[name], (*path, name))


def _check_path(text: str, path: Path) -> Iterator[Problem]:
    """The pattern of a path: exact, ``/a*``, ``*.html``, ``*``, or a template with ``{*}`` and ``{**}``."""
    if _TEMPLATE.search(text) is None:
        yield from _check_inner_wildcard(text, path)
        if "{" in text or "}" in text:
            yield error(path, f'"{text}" has braces, but they are only for {{*}} (one segment) and {{**}} (the rest)')
    elif reason := _template_problem(text):
        yield error(path, f'"{text}" is not a path template: {reason}')


def _template_problem(text: str) -> str:
    operators = _TEMPLATE.findall(text)
    literal = _TEMPLATE.sub("", text)
    if "*" in literal or "{" in literal or "}" in literal:
        return 'it may only contain {*} (one segment) and {**} (the rest), no other "*" or braces'
    if "{**}" in operators[:-1]:
        return "{**} must be the last operator"
    if any(_TEMPLATE.search(segment) and not _TEMPLATE.fullmatch(segment) for segment in text.split("/")):
        return "{*} and {**} must be whole segments"
    if "//" in text.strip("/"):
        return "it has an empty segment"
    if not _LITERAL.fullmatch(literal):
        return f"the path of a request can only contain {_UNESCAPED}; write other characters as %XX"
    return ""


def _check_inner_wildcard(text: str, path: Path) -> Iterator[Problem]:
    if "*" in text[1:-1] or (len(text) > 1 and text.startswith("*") and text.endswith("*")):
        yield no_effect(path, f'in "{text}" a "*" is a wildcard only at the beginning or at the end')


def _check_not_empty(values_by_name: dict[str, tuple[str, ...]], path: Path) -> Iterator[Problem]:
    for name, values in values_by_name.items():
        yield from fields.check_not_empty(values, (*path, name), "value")


def _check_condition(condition: Condition, path: Path) -> Iterator[Problem]:
    if not condition.values and not condition.notValues:
        yield error(path, "set values or notValues", at_value=False)
    yield from _check_not_empty({"values": condition.values, "notValues": condition.notValues}, path)
    key = condition.key
    if key not in CONDITION_KEYS and not _BRACKETED_KEY.fullmatch(key):
        keys = ", ".join((*CONDITION_KEYS, "request.headers[name]", "request.auth.claims[name]"))
        yield error((*path, "key"), f'"{key}" is not an attribute of a request; known: {keys}')
        return
    header = key[len(_HEADER_KEY) : -1] if key.startswith(_HEADER_KEY) else ""
    if header and header not in _PSEUDO_HEADERS and any(fields.check_header_name(header, ())):
        reason = f'requests cannot have a header with the name "{header}"'
        yield no_effect((*path, "key"), reason)
    for name in ("values", "notValues"):
        if key == "source.serviceAccount":
            yield from _check_service_accounts(getattr(condition, name), (*path, name))
        for value_path, value in with_paths(getattr(condition, name), *path, name):
            if key in _IP_KEYS:
                yield from fields.check_subnet(value, value_path)
            elif key == "destination.port":
                yield from fields.check_port_text(value, value_path, minimum=0)
            elif key == "source.trustDomain":
                yield from _check_one_wildcard(value, value_path)
    if key.startswith("experimental."):
        reason = "meshd does not support this attribute: it never matches"
        yield not_supported((*path, "key"), reason)
