"""Replaces the protections that Envoy cannot enforce by ones that deny the traffic they cover, and reports them. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import attrs

from meshd.policy.lists.filter import kind_of
from meshd.policy.lists.parser import EntryType
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Adapter,
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    BodyLimit,
    ExternalAuthorization,
    FilterSpec,
    HeaderPolicies,
    Password,
    Quotas,
    RateLimits,
    Scoped,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.protocol.snapshot.mixer_rules import MixerRules

MAX_LIST_ENTRIES: Final = 1_000
"""Envoy compares the entries of a list one by one. This many take about 10 µs of each request."""
_POLICY_NAME: Final = re.compile(r"ns\[(.*)\]-policy\[(.*)\]")
_UNSUPPORTED: Final[dict[type, str]] = {
    Password: "verify passwords",
    Adapter: "run Python filters",
    MixerRules: "run the rules of Mixer",
    BodyLimit: "apply this limit for request bodies",
}


def with_substitutes(filters: Iterable[FilterSpec], report: ReportDifference, *, http: bool) -> list[FilterSpec]:
    """The filters of a chain for requests, or for connections, without the parts that Envoy cannot enforce."""
    result: list[FilterSpec] = []
    for spec in filters:
        match spec:
            case AccessLists():
                result.append(_lists(spec, report, http=http))
            case Scoped(filter=AccessLists() as lists):
                result.append(attrs.evolve(spec, filter=_lists(lists, report, http=http)))
            case Scoped():
                result += _deny(
                    spec, spec.resources, _UNSUPPORTED.get(type(spec.filter), "enforce it"), report, spec.rule
                )
            case Adapter() | MixerRules() | BodyLimit():
                result += _deny(spec, resources_of(spec), _UNSUPPORTED[type(spec)], report)
            case Quotas():
                result += _quotas(spec, report)
            case RateLimits():
                result += _rate_limits(spec, report)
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


def _deny(
    spec: FilterSpec,
    resources: Iterable[str],
    task: str,
    report: ReportDifference,
    scope: AuthorizationRule | None = None,
) -> list[FilterSpec]:
    names = tuple(dict.fromkeys(resources))
    for resource in names:
        problem = f"Envoy cannot {task}, so all requests that it covers get 403"
        report(Difference(problem, f"remove it, or {WITHOUT_ENVOY}", resource, refuses=True))
    return [Scoped(names, scope or AuthorizationRule(), spec).substitute]


def _quotas(spec: Quotas, report: ReportDifference) -> list[FilterSpec]:
    result: list[FilterSpec] = []
    for quota in spec.quotas:
        if quota.dry_run:
            report(Difference("Envoy cannot count quotas, so its dry run has no result", resource=quota.allowance.name))
        else:
            result += _deny(spec, [quota.allowance.name], "count quotas", report)
    return result


def _rate_limits(spec: RateLimits, report: ReportDifference) -> list[FilterSpec]:
    result: list[FilterSpec] = [RateLimits(tuple(limit for limit in spec.limits if not limit.shared))]
    for limit in spec.limits:
        if not limit.shared:
            continue
        effect = "its dry run has no result"
        if not limit.dry_run:
            effect = "all requests that it covers get 403"
            result.append(Scoped((limit.resource,), limit.only or AuthorizationRule(), spec).substitute)
        problem = f"Envoy cannot count together with other proxies, so {effect}"
        hint = f"remove shared, use a rate limit service, or {WITHOUT_ENVOY}"
        report(Difference(problem, hint, limit.resource, refuses=not limit.dry_run))
    return result


def _lists(spec: AccessLists, report: ReportDifference, *, http: bool) -> AccessLists:
    return AccessLists(tuple(_list(access_list, report, http=http) for access_list in spec.lists))


def _list(access_list: AccessList, report: ReportDifference, *, http: bool) -> AccessList:
    """Without some of its entries, an ALLOW list contains only the others, and a DENY list contains everybody."""
    kind = kind_of(access_list.by)
    if kind is EntryType.VALUES and not http:
        return access_list
    if access_list.file or access_list.url or access_list.secret:
        reason, hint = "cannot load a file, URL or Secret", "use only entries"
        missing = "that are listed only there"
    elif len(access_list.entries) > MAX_LIST_ENTRIES:
        reason, hint = f"supports {MAX_LIST_ENTRIES} entries in a list", "split the list"
        missing = "in later entries"
    else:
        return access_list
    if access_list.allows:
        entries, denied = access_list.entries[:MAX_LIST_ENTRIES], f"the callers {missing}"
    elif kind is EntryType.ADDRESSES:
        entries, denied = ("0.0.0.0/0", "::/0"), "all traffic that the list covers"
    else:
        entries, denied = ("*",), f"all covered traffic with any {access_list.by}"
    report(
        Difference(
            f"Envoy {reason}, so it denies {denied}", f"{hint}, or {WITHOUT_ENVOY}", access_list.resource, refuses=True
        )
    )
    return attrs.evolve(access_list, entries=entries)


def _token_rule(rule: TokenRule, report: ReportDifference) -> TokenRule:
    if rule.keys or rule.keys_url or not rule.keys_cluster:
        return rule
    problem = f"Envoy cannot discover the keys of {rule.issuer} inside of the mesh, so its tokens get 401"
    report(Difference(problem, "set jwksUri", f"issuer {rule.issuer}", refuses=True))
    return attrs.evolve(rule, keys='{"keys":[]}')
