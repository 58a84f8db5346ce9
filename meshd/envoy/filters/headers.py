"""HeaderPolicies as HTTP filters. Pure.

A rule with a match first marks its requests, and its filters skip all others. Responses pass filters from last to first,
so the changes of responses follow all marks, in reverse order.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from meshd.envoy.filters import rbac
from meshd.envoy.filters.compressor import compressors
from meshd.envoy.filters.predicates import has_mark, skipped_if
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.filters.rbac_matchers import ANY, PERMISSIONS
from meshd.envoy.formats import header_mutations, header_rule_mutations
from meshd.envoy.tls import HTTP_FILTER_STATE
from meshd.envoy.values import HEADER_MUTATION, Json, extension, header_matcher, request_mutation_filter, string_matcher
from meshd.errors import ConfigError
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.filters import HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, QueryMatch, RouteMatch

_NAME: Final = "header policies"


def header_policy_filters(spec: HeaderPolicies, origin: ConnectionOrigin) -> list[Json]:
    """The filters of all rules.

    Raises:
        ConfigError: A value has an operator that Envoy does not support.
    """
    for_requests: list[Json] = []
    for_responses: list[Json] = []
    # Adjacent rules without a match share their filters.
    for conditional, group in groupby(spec.rules, lambda rule: rule if rule.matches else None):
        rules = list(group)
        if conditional is not None:
            for_requests += [_mark_filter(conditional, match, origin) for match in conditional.matches]
        conditions = _conditions(rules[0])
        for_requests += [_only_if(conditions, _denial(rule, origin)) for rule in rules if _changes_url(rule)]
        request, response = _mutations(rules)
        if request:
            for_requests.append(_only_if(conditions, request_mutation_filter(_NAME, request)))
        if response:
            edit = extension(_NAME, HEADER_MUTATION, mutations={"response_mutations": response})
            for_responses.append(_only_if(conditions, edit))
    if spec.reroute and any(rule.request != HeaderOperations() for rule in spec.rules):
        for_requests.append(extension("meshd.reroute", HTTP_FILTER_STATE, clear_route_cache=True))
    return [*for_requests, *_compressors(spec.rules), *reversed(for_responses)]


def report_url_changes(spec: HeaderPolicies, report: ReportDifference) -> None:
    """Report the rules whose requests ``header_policy_filters`` denies."""
    for rule in filter(_changes_url, spec.rules):
        problem = f"Envoy cannot rewrite or redirect in spec.rules[{rule.rule}], so the requests that match it get 403"
        hint = f"move the rule to a VirtualService or HTTPRoute, or {WITHOUT_ENVOY}"
        report(Difference(problem, hint, rule.resource, refuses=True))


def log_conditions(rule: HeaderRule) -> list[Json]:
    """The ``AccessLogFilter`` values for the requests that match a rule."""
    if not rule.matches:
        return []
    matcher = {"filter": rbac.HTTP_FILTER, "path": _mark_path(rule), "value": {"present_match": True}}
    return [{"metadata_filter": {"matcher": matcher, "match_if_key_not_found": False}}]


def _changes_url(rule: HeaderRule) -> bool:
    return bool(rule.prefix or rule.path or rule.regex or rule.host or rule.redirect is not None)


def _denial(rule: HeaderRule, origin: ConnectionOrigin) -> Json:
    policies = {rule.resource: {"permissions": [ANY], "principals": [ANY]}}
    return rbac.rbac_filter(origin, rules={"action": "DENY", "policies": policies}) | {"name": _NAME}


def _mutations(rules: Sequence[HeaderRule]) -> tuple[list[Json], list[Json]]:
    request: list[Json] = []
    response: list[Json] = []
    for rule in rules:
        try:
            request += header_rule_mutations(rule.request)
            response += header_mutations(rule.response)
        except ConfigError as error:
            raise ConfigError(error.message, origin=rule.resource) from error
    return request, response


def _compressors(rules: Sequence[HeaderRule]) -> list[Json]:
    """The last matching rule with ``compression`` applies."""
    filters = []
    no_later_rule: list[Json] = []
    for rule in reversed(rules):
        if rule.compression is None:
            continue
        conditions = _conditions(rule)
        filters += [_only_if([*conditions, *no_later_rule], compressor) for compressor in compressors([rule])]
        if not conditions:
            break
        no_later_rule.append({"not_matcher": conditions[0]})
    return filters


def _mark_name(rule: HeaderRule) -> str:
    return f"{rule.resource} {rule.rule}"


def _mark_path(rule: HeaderRule) -> list[Json]:
    return [{"key": rbac.mark_key(_mark_name(rule))}]


def _mark_filter(rule: HeaderRule, match: RouteMatch, origin: ConnectionOrigin) -> Json:
    """RBAC cannot test a query parameter, and a predicate cannot test a path without its query. So this has both."""
    headers = list(match.headers)
    for name, value in ((":method", match.method), (":authority", match.authority), (":scheme", match.scheme)):
        if value is not None:
            headers.append(HeaderMatch(name, value))
    tests: list[Json] = [{"header": header_matcher(header)} for header in headers]
    if match.path is not None:
        tests.append({"url_path": {"path": string_matcher(match.path)}})
    policy = {"permissions": [PERMISSIONS.all_of(tests)], "principals": [ANY]}
    # With RBAC's own name, patches would take it for the position of the AuthorizationPolicies.
    mark = rbac.mark_filter(_mark_name(rule), [policy], origin) | {"name": _NAME}
    return _only_if([_has_parameter(parameter) for parameter in match.query], mark)


def _has_parameter(parameter: QueryMatch) -> Json:
    value = extension("query", "envoy.type.matcher.v3.HttpRequestQueryParamMatchInput", query_param=parameter.name)
    matcher = string_matcher(parameter.match)
    if "safe_regex" in matcher:
        matcher["safe_regex"]["google_re2"] = {}
    return {"single_predicate": {"input": value, "value_match": matcher}}


def _conditions(rule: HeaderRule) -> list[Json]:
    """The predicates for the requests that match a rule."""
    return [has_mark(_mark_name(rule))] if rule.matches else []


def _only_if(predicates: Sequence[Json], http_filter: Json) -> Json:
    for predicate in reversed(predicates):
        http_filter = skipped_if({"not_matcher": predicate}, http_filter)
    return http_filter
