"""Converts rules of Mixer to AuthorizationPolicies, AccessLists, RateLimits and HeaderPolicies. Pure."""

from __future__ import annotations

from typing import Any, Final

from meshd.config.model.resource import NamedResource
from meshd.durations import format_duration
from meshd.features.mixer import kinds as api
from meshd.features.mixer.migration.conditions import ADDRESSES, SECURITY, exclude_tcp_ports, needs_http, rule_of
from meshd.features.mixer.migration.expressions import (
    Clause,
    Clauses,
    Comparison,
    Condition,
    disjunction,
    match_clauses,
    membership_condition,
)
from meshd.features.mixer.migration.headers import edits_of, matches_of, rewrite_of
from meshd.features.mixer.migration.quotas import COUNTING_ATTRIBUTES, limits_of, narrow_conditions, quota_targets
from meshd.features.mixer.migration.results import ConversionEffect, ConvertedResources, NotConvertible
from meshd.features.mixer.migration.selectors import (
    ACCOUNT,
    MeshWorkloads,
    SelectedWorkloads,
    convert_caller_labels,
    selected_workloads,
)
from meshd.features.mixer.model.rules import HandlerOrInstance, Mixer, find_part
from meshd.net.grpc.wire import Code

MESHD: Final = "meshd.dev/v1"
TCP_PORTS_NOTE: Final = (
    "on ports without HTTP, every connection is refused: add these ports to notPorts, or also pass the Services"
)
DENIAL_TEXT_NOTE: Final = "refused callers get the text `RBAC: access denied` instead of {}"


class RuleConverter:
    """Converts the rules of one mesh."""

    def __init__(self, mixer: Mixer, workloads: MeshWorkloads) -> None:
        self._mixer = mixer
        self._workloads = workloads

    def convert(self, rule: NamedResource[api.Rule]) -> ConvertedResources:
        """The current resources for one rule.

        Raises:
            NotConvertible: No current kind has the same effect.
        """
        resource = rule.resource
        clauses = tuple(clause for clause in match_clauses(resource.match) if _is_inbound(clause))
        converted = ConvertedResources()
        for action in resource.actions:
            handler = find_part(self._mixer.handlers, action.handler, rule.namespace)
            if handler is None:
                raise NotConvertible(
                    f"the handler {action.handler} does not exist, or its adapter does not decide about requests"
                )
            for reference in action.instances:
                instance = find_part(self._mixer.instances, reference, rule.namespace)
                if instance is None:
                    raise NotConvertible(f"its instance {reference} does not exist")
                converted += self._action(rule, clauses, handler, instance)
        if resource.requestHeaderOperations or resource.responseHeaderOperations:
            converted += self._headers(rule, clauses)
        return converted

    def _action(
        self, rule: NamedResource[api.Rule], clauses: Clauses, handler: HandlerOrInstance, instance: HandlerOrInstance
    ) -> ConvertedResources:
        settings = handler.settings
        if isinstance(settings, api.Denier):
            code = settings.status.code
            if not code:
                reason = f"{handler.istio_name} refuses no requests, because its status is OK"
                return ConvertedResources(notes=((ConversionEffect.NOTE, reason),))
            if code != Code.PERMISSION_DENIED:
                raise NotConvertible(
                    f"it refuses requests with gRPC's code {code}, but an AuthorizationPolicy with "
                    f"{Code.PERMISSION_DENIED:d} (403)"
                )
            old_text = f"`{settings.status.message}`" if settings.status.message else "the adapter's text"
            return self._denials(rule, clauses, old_text)
        if isinstance(settings, api.ListChecker) and settings.providerUrl:
            return self._access_list(rule, clauses, settings, instance)
        if isinstance(settings, api.ListChecker):
            listed = _list_condition(settings, instance)
            refused = listed if settings.blacklist else ~listed
            return self._denials(rule, tuple(clause | {refused} for clause in clauses), "the compared value")
        if isinstance(settings, api.MemQuota):
            return self._limits(rule, clauses, settings, instance)
        if isinstance(settings, api.RedisQuota):
            raise NotConvertible(
                "its counter in Redis applies to all proxies together, but each proxy counts a RateLimit separately"
            )
        raise NotConvertible(f"{handler.istio_name} only reports requests and decides nothing")

    def _denials(self, rule: NamedResource[api.Rule], clauses: Clauses, old_text: str) -> ConvertedResources:
        """Refuses every matching request."""
        rules: dict[SelectedWorkloads, list[dict[str, Any]]] = {}
        notes = [(ConversionEffect.NOTE, DENIAL_TEXT_NOTE.format(old_text))]
        for clause in sorted(clauses, key=lambda each: sorted(map(str, each))):
            selection, conditions = selected_workloads(sorted(clause, key=str), rule.namespace, self._workloads)
            selection, conditions = convert_caller_labels(conditions, selection, self._workloads)
            denial = rule_of(conditions)
            accounts = [", ".join(condition.values) for condition in conditions if condition.attribute == ACCOUNT]
            notes += [
                (ConversionEffect.NOTE, f"callers are identified by their service account: {each}") for each in accounts
            ]
            if needs_http(conditions) and not _is_gateway(selection):
                ports = self._workloads.opaque_ports(selection)
                if ports is None:
                    notes.append((ConversionEffect.DIFFERS, TCP_PORTS_NOTE))
                denial = exclude_tcp_ports(denial, ports or ())
            if selection.reason:
                notes.append((ConversionEffect.DIFFERS, selection.reason))
            rules.setdefault(selection, []).append(denial)
        documents = tuple(
            selection.policy(SECURITY, "AuthorizationPolicy", rule.name, {"action": "DENY", "rules": each})
            for selection, each in rules.items()
        )
        if any(_is_gateway(selection) for selection in rules):
            notes.append((ConversionEffect.NOTE, "the gateway itself refuses the requests, not the workload behind it"))
        return ConvertedResources(documents, tuple(notes))

    def _access_list(
        self, rule: NamedResource[api.Rule], clauses: Clauses, settings: api.ListChecker, instance: HandlerOrInstance
    ) -> ConvertedResources:
        """Converts a list that proxies load to an AccessList, which applies to every request of a workload."""
        condition = membership_condition(instance.settings.value, settings.overrides)
        by = COUNTING_ATTRIBUTES.get(
            condition.attribute, condition.attribute if condition.attribute.startswith("request.headers[") else ""
        )
        if not by or settings.entryType not in {api.EntryType.STRINGS, api.EntryType.IP_ADDRESSES}:
            raise NotConvertible(
                f"an AccessList does not support {condition.attribute} for entries of type {settings.entryType}"
            )
        spec: dict[str, Any] = {"action": "DENY" if settings.blacklist else "ALLOW", "by": by}
        if settings.overrides:
            spec["entries"] = [*settings.overrides]
        spec |= {"url": settings.providerUrl, "refresh": format_duration(settings.refreshInterval)}
        policies = []
        for clause in clauses:
            selection, conditions = selected_workloads(sorted(clause, key=str), rule.namespace, self._workloads)
            if conditions:
                raise NotConvertible(
                    "its list is loaded from a URL, and an AccessList with a URL applies to every request of a workload"
                )
            policies.append(selection.policy(MESHD, "AccessList", rule.name, spec))
        differences = [
            "before the list is loaded, an AccessList refuses requests with 403 or allows them, instead of 503"
        ]
        if not settings.blacklist:
            differences.append("if a workload has several such lists, a caller needs to be on only one of them")
        return ConvertedResources(tuple(policies), tuple((ConversionEffect.DIFFERS, each) for each in differences))

    def _limits(
        self, rule: NamedResource[api.Rule], clauses: Clauses, settings: api.MemQuota, instance: HandlerOrInstance
    ) -> ConvertedResources:
        notes: list[tuple[ConversionEffect, str]] = []
        policies = []
        targets = quota_targets(self._mixer, instance.name, rule.namespace, self._workloads)
        if not targets:
            reason = f"no QuotaSpecBinding charges requests for {instance.name}, so it limits nothing"
            return ConvertedResources(notes=((ConversionEffect.NOTE, reason),))
        for target in targets:
            remaining = narrow_conditions(clauses, target.selection)
            if not remaining:
                continue
            if len(remaining) > 1:
                raise NotConvertible("its match has alternatives, and each would have a separate limit")
            limits = limits_of(settings, instance, target, remaining[0])
            policies.append(target.selection.policy(MESHD, "RateLimit", rule.name, {"limits": limits}))
            if target.selection.reason:
                notes.append((ConversionEffect.DIFFERS, target.selection.reason))
        difference = "the limit recovers continuously, request by request, instead of completely after its duration"
        return ConvertedResources(tuple(policies), (*notes, (ConversionEffect.DIFFERS, difference)) if policies else ())

    def _headers(self, rule: NamedResource[api.Rule], clauses: Clauses) -> ConvertedResources:
        resource = rule.resource
        edits = {
            "request": edits_of(resource.requestHeaderOperations, request=True),
            "response": edits_of(resource.responseHeaderOperations, request=False),
        }
        changes = {"headers": {side: each for side, each in edits.items() if each}}
        changes["rewrite"] = rewrite_of(resource.requestHeaderOperations)
        selections: dict[SelectedWorkloads, list[Clause]] = {}
        for clause in clauses:
            selection, conditions = selected_workloads(sorted(clause, key=str), rule.namespace, self._workloads)
            selections.setdefault(selection, []).append(frozenset(conditions))
        policies = []
        for selection, remaining in selections.items():
            match = matches_of(disjunction(tuple(remaining)))
            header_rule = {name: each for name, each in {"match": match, **changes}.items() if each}
            spec = {"rules": [header_rule]}
            policies.append(selection.policy(MESHD, "HeaderPolicy", rule.name, spec))
        order_note = "policies see the changed headers; Mixer changed them after all policies"
        notes = [(ConversionEffect.NOTE, order_note)] if edits["request"] or changes["rewrite"] else []
        if "uriRegexRewrite" in changes["rewrite"]:
            notes.append((ConversionEffect.DIFFERS, "the new path keeps the query of the request"))
        return ConvertedResources(tuple(policies), tuple(notes))


def _is_inbound(clause: Clause) -> bool:
    """Whether it can be true at the server, where meshd applies the rules."""
    kinds = [condition for condition in clause if condition.attribute == "context.reporter.kind"]
    return all(("inbound" in each.values) is each.holds for each in kinds if each.comparison is Comparison.EQUAL)


def _is_gateway(selection: SelectedWorkloads) -> bool:
    return any(key == "istio" for key, _ in selection.labels)


def _list_condition(settings: api.ListChecker, instance: HandlerOrInstance) -> Condition:
    """The condition that a list contains a value."""
    assert isinstance(instance.settings, api.ListEntry)
    if settings.entryType is api.EntryType.REGEX:
        raise NotConvertible("its list has regular expressions, which current policies do not support")
    condition = membership_condition(instance.settings.value, settings.overrides)
    if (condition.attribute in ADDRESSES) is not (settings.entryType is api.EntryType.IP_ADDRESSES):
        raise NotConvertible(f"it compares {condition.attribute} with entries of type {settings.entryType}")
    if settings.entryType is api.EntryType.CASE_INSENSITIVE_STRINGS:
        raise NotConvertible("its list ignores case")
    if not condition.values:
        raise NotConvertible("its list is empty")
    return condition
