"""Protections with a scope as RBAC filters. If Envoy cannot enforce one, it denies the traffic in its scope. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from meshd.envoy.differences import Difference, ReportDifference
from meshd.envoy.filters import rbac
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.filters.rbac_matchers import ANY, PERMISSIONS, PRINCIPALS
from meshd.envoy.values import Json
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import AccessLists, FilterSpec, Scoped
from meshd.protocol.snapshot.spellings import with_all_spellings


def scoped_filters(spec: Scoped, origin: ConnectionOrigin) -> list[Json]:
    """The filters for requests or connections."""
    unscoped = _list_filters(spec, origin)
    if unscoped is None:
        return rbac.authorization_filters(spec.substitute, origin)
    scope = rbac.RuleWriter(origin, denies=True).policy(with_all_spellings(spec.rule))
    denials: Json = {}
    for rules in (each["typed_config"]["rules"] for each in unscoped):
        if rules["action"] == "DENY":
            denials |= rules["policies"]
        else:
            # The ALLOW lists that Envoy supports have only principals.
            listed = PRINCIPALS.any_of([one for each in rules["policies"].values() for one in each["principals"]])
            denials[", ".join(spec.resources)] = {"permissions": [ANY], "principals": [PRINCIPALS.negate(listed)]}
    policies = {name: _both(scope, each) for name, each in denials.items()}
    return [rbac.rbac_filter(origin, rules={"action": "DENY", "policies": policies})]


def report_closed_scopes(filters: Iterable[FilterSpec], report: ReportDifference) -> None:
    """Name the resources whose traffic Envoy denies."""
    for each in filters:
        if isinstance(each, Scoped) and _list_filters(each, ConnectionOrigin()) is None:
            for resource in each.resources:
                problem = "Envoy cannot enforce it, and denies all traffic in its scope"
                report(Difference(problem, resource=resource, refuses=True))


def _list_filters(spec: Scoped, origin: ConnectionOrigin) -> list[Json] | None:
    if isinstance(spec.filter, AccessLists) and not any(each.secret for each in spec.filter.lists):
        with suppress(ConfigError):
            return rbac.access_list_filters(spec.filter, origin)
    return None


def _both(first: Json, second: Json) -> Json:
    return {
        key: [matchers.all_of([matchers.any_of(first[key]), matchers.any_of(second[key])])]
        for key, matchers in (("permissions", PERMISSIONS), ("principals", PRINCIPALS))
    }
