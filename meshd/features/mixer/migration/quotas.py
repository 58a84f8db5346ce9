"""Converts Mixer's quotas into RateLimits. Pure.

A quota counts by dimensions, which are expressions. The first limit whose dimensions match an instance applies. The
value of a dimension at one service is either known (a label of the called workload) or differs for each request.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.features.mixer.kinds import BoundService, MemQuota, QuotaInstance, QuotaOverride
from meshd.features.mixer.language.parser import Call, Node, parse
from meshd.features.mixer.migration.conditions import rule_of
from meshd.features.mixer.migration.expressions import Clause, Clauses, Comparison, Condition, attribute_of, constant_of
from meshd.features.mixer.migration.results import NotConvertible
from meshd.features.mixer.migration.selectors import MeshWorkloads, SelectedWorkloads
from meshd.features.mixer.model.rules import HandlerOrInstance, Mixer

UNITS: Final = {"second": 1, "minute": 60, "hour": 3600}
COUNTING_ATTRIBUTES: Final = {
    "source.principal": "source.principal",
    "source.user": "source.principal",
    "source.ip": "source.ip",
    "origin.ip": "remote.ip",
    "request.url_path": "request.path",
}
"""The attributes by which a RateLimit counts, besides headers."""


@attrs.frozen
class Dimension:
    """The value of a dimension at a workload: one value, or an attribute of each request."""

    value: str | None = None
    """An empty text means an unknown value that is the same for all of its requests."""
    by: str = ""
    """The attribute's name in a RateLimit."""
    attribute: str = ""
    """Its name in Mixer."""


@attrs.frozen
class Rate:
    """The rate of a RateLimit. ``per`` is one of the ``UNITS``."""

    requests: int
    per: str
    burst: int

    @classmethod
    def of(cls, amount: int, seconds: float) -> Rate:
        """The rate in the shortest unit that gives a whole number of requests, else per hour and rounded down.

        Raises:
            NotConvertible: A RateLimit does not support the rate.
        """
        if not seconds:
            raise NotConvertible("its limit never recovers")
        if amount < 1:
            raise NotConvertible("it allows no requests: use an AuthorizationPolicy")
        for unit, length in UNITS.items():
            requests = amount * length / seconds
            if requests >= 1 and requests == int(requests):
                return cls(int(requests), unit, amount)
        requests = int(amount * UNITS["hour"] / seconds)
        if not requests:
            raise NotConvertible("it allows less than one request per hour")
        return cls(requests, "hour", amount)

    def to_spec(self) -> dict[str, Any]:
        """The fields of a limit, without a ``burst`` that is the default."""
        fields = {"requests": self.requests, "per": self.per}
        return fields if self.burst == self.requests else {**fields, "burst": self.burst}


@attrs.frozen
class QuotaTarget:
    """Workloads whose requests use a quota, and the amount for each request."""

    selection: SelectedWorkloads
    charge: int


def quota_targets(mixer: Mixer, quota: str, namespace: str, workloads: MeshWorkloads) -> tuple[QuotaTarget, ...]:
    """The workloads whose requests use a quota.

    Raises:
        NotConvertible: Only some of their requests do.
    """
    charges: dict[SelectedWorkloads, int] = {}
    for binding in mixer.bindings:
        amount = 0
        for spec in mixer.specs_of(binding):
            for rule in spec.resource.rules:
                taken = sum(each.charge for each in rule.quotas if each.quota.lower() == quota.lower())
                if taken and rule.match:
                    raise NotConvertible(f"QuotaSpec {spec.namespace}/{spec.name} charges only some requests")
                amount += taken
        for service in binding.resource.services if amount else ():
            selection = _bound_workloads(service, binding.namespace, namespace, workloads)
            charges[selection] = charges.get(selection, 0) + amount
    return tuple(QuotaTarget(selection, charge) for selection, charge in charges.items())


def _bound_workloads(
    service: BoundService, namespace: str, rule_namespace: str, workloads: MeshWorkloads
) -> SelectedWorkloads:
    if service.service == "*":
        return SelectedWorkloads(rule_namespace)
    name, _, domain = (service.service or service.name).partition(".")
    return workloads.of_service(name, domain.partition(".")[0] or service.namespace or namespace)


def narrow_conditions(clauses: Clauses, selection: SelectedWorkloads) -> Clauses:
    """The remaining conditions of a rule's match for a known called workload.

    Raises:
        NotConvertible: A condition needs unknown data of the workload.
    """
    labels = dict(selection.labels)
    narrowed = []
    for clause in clauses:
        remaining = []
        for condition in clause:
            result = _evaluate_at_server(condition, labels, selection.namespace)
            if result is None:
                remaining.append(condition)
            elif not result:
                break
        else:
            narrowed.append(frozenset(remaining))
    return tuple(narrowed)


def _evaluate_at_server(condition: Condition, labels: Mapping[str, str], namespace: str) -> bool | None:
    """Whether a condition about the server is true; None for conditions about requests."""
    if not condition.attribute.startswith("destination.") or condition.attribute == "destination.port":
        return None
    key = condition.attribute.removeprefix("destination.labels[").removesuffix("]")
    value = namespace if condition.attribute == "destination.namespace" else labels.get(key)
    if value is None:
        raise NotConvertible(
            f"it has a condition on {condition.attribute}, which the selector of a service does not contain"
        )
    tests = {Comparison.EQUAL: value in condition.values, Comparison.PRESENT: True}
    tests[Comparison.PREFIX] = value.startswith(condition.values)
    tests[Comparison.SUFFIX] = value.endswith(condition.values)
    return tests[condition.comparison] is condition.holds


def dimension_of(node: Node, selection: SelectedWorkloads) -> Dimension:
    """The value of an expression at a workload.

    Raises:
        NotConvertible: A RateLimit cannot count by it.
    """
    constant = constant_of(node)
    if constant is not None:
        return Dimension(constant)
    if isinstance(node, Call) and node.name == "|":
        # Requests without a value share one limit, whatever their default value is.
        return dimension_of(node.arguments[0], selection)
    name = attribute_of(node)
    if name.startswith("destination."):
        key = name.removeprefix("destination.labels[").removesuffix("]")
        return Dimension(dict(selection.labels).get(key, ""))
    if name.startswith("request.headers["):
        return Dimension(by=name, attribute=name)
    if name in COUNTING_ATTRIBUTES:
        return Dimension(by=COUNTING_ATTRIBUTES[name], attribute=name)
    raise NotConvertible(f"a RateLimit cannot count by {name or 'the result of a function'}")


def limits_of(
    settings: MemQuota, instance: HandlerOrInstance, target: QuotaTarget, clause: Clause
) -> list[dict[str, Any]]:
    """The ``limits`` for one workload.

    Raises:
        NotConvertible: A RateLimit cannot express them.
    """
    assert isinstance(instance.settings, QuotaInstance)
    expressions = instance.settings.dimensions
    dimensions = {name: dimension_of(parse(text), target.selection) for name, text in expressions.items()}
    by = sorted({each.by for each in dimensions.values() if each.by})
    limits = []
    not_earlier_limits: list[Condition] = []
    for quota in _limits(settings, instance):
        conditions = _request_conditions(dimensions, sorted(quota.dimensions.items()))
        if conditions is None:
            continue
        if quota.maxAmount % target.charge:
            raise NotConvertible("each request uses several units, and the amount is not a multiple of that")
        limit = Rate.of(quota.maxAmount // target.charge, quota.validDuration).to_spec()
        if by:
            limit["by"] = [*by]
        limits.append({**limit, **rule_of([*sorted(clause, key=str), *conditions, *not_earlier_limits])})
        if not conditions:
            return limits
        if len(conditions) > 1:
            raise NotConvertible("a limit for two dimensions of requests cannot be separated from the limits after it")
        not_earlier_limits.append(~conditions[0])
    raise NotConvertible(f"it has no limit for {instance.name}")


def _request_conditions(
    dimensions: Mapping[str, Dimension], wanted: Iterable[tuple[str, str]]
) -> list[Condition] | None:
    """The conditions on requests for a limit; None if it never applies."""
    conditions = []
    for name, value in wanted:
        dimension = dimensions.get(name, Dimension(""))
        if dimension.by:
            conditions.append(Condition(dimension.attribute, Comparison.EQUAL, (value,)))
        elif dimension.value == "":
            raise NotConvertible(f"it has a limit for {name} {value}, but the workload with this value is unknown")
        elif dimension.value != value:
            return None
    return conditions


def _limits(settings: MemQuota, instance: HandlerOrInstance) -> Iterator[QuotaOverride]:
    """The limits of an instance in their order. The default limit has no dimensions."""
    for limit in settings.quotas:
        if limit.name in instance.quota_names:
            yield from limit.overrides
            yield QuotaOverride(maxAmount=limit.maxAmount, validDuration=limit.validDuration)
