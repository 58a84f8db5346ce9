"""Finds the rules of a filter whose result a rewrite can change. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.protocol.snapshot.filters import (
    AccessLists,
    Authorization,
    BodyLimit,
    ChallengeResponses,
    Cors,
    CredentialRemoval,
    ExternalAuthorization,
    Fault,
    FilterSpec,
    GrpcWeb,
    HeaderPolicies,
    HttpsRedirect,
    LocalSites,
    Password,
    Quotas,
    RateLimits,
    RateLimitService,
    ResponseCompression,
    ResponseDecompression,
    Scoped,
    TokenRules,
)
from meshd.protocol.snapshot.rules import AuthorizationRule
from meshd.protocol.snapshot.spellings import has_all_spellings
from meshd.protocol.snapshot.tracing import Tracing

_WITH_ONLY_RULES: Final = (
    *(Authorization, AccessLists, RateLimits, Quotas, Password, CredentialRemoval, TokenRules),
    *(HttpsRedirect, LocalSites),
    *(Tracing, Cors, Fault, BodyLimit, GrpcWeb, ChallengeResponses, ResponseCompression, ResponseDecompression),
)


def covers_route_rewrites(specification: FilterSpec) -> bool:
    """Whether a filter also tests the host or path that the route forwards."""
    if any(rule.reads_url for rule in _scopes(specification)):
        return True
    return any(
        has_all_spellings(rule) or any(operation.all_spellings for operation in rule.operations)
        for rule in _policy_rules(specification)
    )


def url_parts_of(specification: FilterSpec) -> set[str]:
    """The parts of a URL by which a filter may decide: "host" and "path". An unknown filter may use both."""
    if not _has_only_rules(specification):
        return {"host", "path"}
    parts = set()
    for rule in (*_scopes(specification), *_policy_rules(specification)):
        if rule.pseudo_headers or any(_names_url(each.key) for each in rule.conditions):
            return {"host", "path"}
        if any(each.hosts or each.not_hosts for each in rule.operations):
            parts.add("host")
        if any(each.paths or each.not_paths for each in rule.operations):
            parts.add("path")
    return parts


def _has_only_rules(specification: FilterSpec) -> bool:
    """Whether a filter compares the URL with nothing but its scopes and policies."""
    match specification:
        case Scoped():
            return not url_parts_of(specification.filter)
        case HeaderPolicies():
            return not any(rule.matches for rule in specification.rules)
        case _:
            return isinstance(specification, _WITH_ONLY_RULES)


def _names_url(attribute: str) -> bool:
    return "[:" in attribute or "[host]" in attribute.lower()


def _scopes(specification: FilterSpec) -> Iterator[AuthorizationRule]:
    match specification:
        case Scoped():
            yield specification.rule
        case RateLimits():
            yield from (each.only for each in specification.limits if each.only is not None)
        case Quotas():
            yield from (each.only for each in specification.quotas if each.only is not None)
        case RateLimitService():
            yield from (each.only for each in specification.descriptors if each.only is not None)


def _policy_rules(specification: FilterSpec) -> Iterator[AuthorizationRule]:
    match specification:
        case Authorization():
            watched = (each.policy for each in specification.watched)
            policies = (*specification.deny, *(specification.allow or ()), *watched)
        case ExternalAuthorization():
            policies = specification.policies
        case _:
            return
    for policy in policies:
        yield from policy.rules
