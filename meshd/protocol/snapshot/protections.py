"""Finds the rules of a filter whose result a rewrite can change. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.protocol.snapshot.filters import (
    Authorization,
    ExternalAuthorization,
    FilterSpec,
    Quotas,
    RateLimits,
    RateLimitService,
    Scoped,
)
from meshd.protocol.snapshot.rules import AuthorizationRule
from meshd.protocol.snapshot.spellings import has_all_spellings


def covers_route_rewrites(specification: FilterSpec) -> bool:
    """Whether a filter also tests the host or path that the route forwards."""
    if any(rule.reads_url for rule in _scopes(specification)):
        return True
    return any(
        has_all_spellings(rule) or any(operation.all_spellings for operation in rule.operations)
        for rule in _policy_rules(specification)
    )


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
