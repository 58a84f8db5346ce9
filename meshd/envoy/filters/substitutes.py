"""Replaces the protections that Envoy cannot enforce by ones that deny the traffic they cover, and reports them. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import attrs

from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    BodyLimit,
    ExternalAuthorization,
    FilterSpec,
    HeaderPolicies,
    Quotas,
    RateLimits,
    Scoped,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.protocol.snapshot.mixer_rules import MixerRules

_POLICY_NAME: Final = re.compile(r"ns\[(.*)\]-policy\[(.*)\]")


def with_substitutes(filters: Iterable[FilterSpec], report: ReportDifference) -> list[FilterSpec]:
    """The filters of a chain, without the parts that neither Envoy nor its supervisor can enforce."""
    result: list[FilterSpec] = []
    for spec in filters:
        match spec:
            case BodyLimit():
                problem = "Envoy cannot apply this limit for request bodies, so all requests that it covers get 403"
                report(Difference(problem, f"remove it, or {WITHOUT_ENVOY}", spec.resource, refuses=True))
                result.append(Scoped((spec.resource,), AuthorizationRule(), spec).substitute)
            case TokenRules():
                result.append(attrs.evolve(spec, rules=tuple(_token_rule(rule, report) for rule in spec.rules)))
            case _:
                result.append(spec)
    return result


def resources_of(spec: FilterSpec) -> Iterable[str]:
    """The resources for which a filter checks traffic. The control plane finds that of an ``issuer NAME``."""
    match spec:
        case Scoped():
            return spec.resources
        case Authorization():
            return map(_policy_resource, (*spec.deny, *(spec.allow or ())))
        case ExternalAuthorization():
            return map(_policy_resource, spec.policies)
        case AccessLists(parts) | RateLimits(parts) | MixerRules(rules=parts):
            return [part.resource for part in parts]
        case HeaderPolicies():
            return [rule.resource for rule in spec.rules if rule.request != HeaderOperations()]
        case Quotas():
            return [quota.allowance.name for quota in spec.quotas]
        case TokenRules():
            return [f"issuer {rule.issuer}" for rule in spec.rules]
    return [getattr(spec, "resource", "")]


def _policy_resource(policy: AuthorizationPolicy) -> str:
    return _POLICY_NAME.sub(r"AuthorizationPolicy \1/\2", policy.name)


def _token_rule(rule: TokenRule, report: ReportDifference) -> TokenRule:
    if rule.keys or rule.keys_url or not rule.keys_cluster:
        return rule
    problem = f"Envoy cannot discover the keys of {rule.issuer} inside of the mesh, so its tokens get 401"
    report(Difference(problem, "set jwksUri", f"issuer {rule.issuer}", refuses=True))
    return attrs.evolve(rule, keys='{"keys":[]}')
