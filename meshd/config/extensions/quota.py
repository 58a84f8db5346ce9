"""Quota: how many requests each consumer may send in a day or a month. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Final

import attrs

from meshd.config.extensions.abc import CompiledFilters, Compiler, Extension
from meshd.config.extensions.rate_limit import validate_attributes, validate_redis
from meshd.config.extensions.scope import check_scope, scope_of
from meshd.config.kinds.fields import PolicyTargetReference, UInt32, WorkloadSelector
from meshd.config.kinds.problems import Problem, error
from meshd.config.kinds.security import Condition, From, To
from meshd.config.model.resource import NamedResource
from meshd.config.validation import fields
from meshd.config.validation.security import check_dry_run_value
from meshd.config.yaml.document import Document, Path
from meshd.protocol.messages.quota import zone_of
from meshd.protocol.snapshot import filters
from meshd.protocol.snapshot.limits import Allowance


class Period(StrEnum):
    """The length of a period."""

    HOUR = "hour"
    DAY = "day"
    WEEK = "week"
    MONTH = "month"


@attrs.frozen
class Quota:
    """An amount for each consumer and period. All proxies of the mesh count together.

    ``by`` names attributes of requests, as in a RateLimit: each combination of their values is one consumer. Without
    ``by``, all requests share the amount.

    ``from``, ``to`` and ``when`` are those of an AuthorizationPolicy's rule: the quota applies only to requests that
    match them.

    A period begins at midnight in ``timeZone`` (by default UTC); a week begins on Monday.

    A request uses ``cost`` of the amount. With ``costHeader``, it uses the number that the application sends in this
    response header.

    If the control plane does not answer, each proxy accepts requests up to the amount that was left, or the whole
    amount for a consumer that it does not know, and reports them later. With ``failureModeDeny``, the proxies answer
    such requests with 503.

    The control plane counts, unless ``redis`` names a Redis server as ``HOST:PORT``.

    With ``quotaHeaders``, every response contains the remaining amount, not only a rejection.
    """

    amount: UInt32
    per: Period
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    by: tuple[str, ...] = ()
    timeZone: str = ""
    cost: UInt32 = 1
    costHeader: str = ""
    failureModeDeny: bool = False
    quotaHeaders: bool = False
    redis: str = ""
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()


# Validation.


def _validate(document: Document) -> Iterator[Problem]:
    policy: Quota = document.resource
    path: Path = ("spec",)
    if not policy.amount:
        reason = "the amount must be at least 1; use an AuthorizationPolicy to reject all requests"
        yield error((*path, "amount"), reason)
    elif policy.cost > policy.amount:
        yield error(
            (*path, "cost"),
            f"the cost of a request is higher than the amount ({policy.amount}), so all requests would be rejected",
        )
    if not policy.cost:
        yield error((*path, "cost"), "the cost must be at least 1; only the application can report 0, with costHeader")
    yield from validate_attributes(policy.by, (*path, "by"))
    if policy.costHeader and any(fields.check_header_name(policy.costHeader, path)):
        yield error((*path, "costHeader"), f'"{policy.costHeader}" is not a valid header name; use for example x-cost')
    yield from validate_redis(policy.redis, (*path, "redis"))
    yield from fields.check_with(zone_of, policy.timeZone, (*path, "timeZone"))
    yield from check_scope(document)
    yield from check_dry_run_value(document)


# Compilation.


def _compile(policies: Sequence[NamedResource[Quota]], compiler: Compiler) -> CompiledFilters:
    quotas = (attrs.evolve(compile_quota(each), only=compiler.rule(each, scope_of(each.resource))) for each in policies)
    return CompiledFilters(http=(filters.Quotas(tuple(quotas)),))


def compile_quota(policy: NamedResource[Quota]) -> filters.Quota:
    """The quota of one resource without its scope, for proxies and for the control plane that counts it."""
    spec = policy.resource
    return filters.Quota(
        Allowance(str(policy), spec.amount, period=spec.per.value, time_zone=spec.timeZone),
        by=spec.by,
        cost=spec.cost,
        cost_header=spec.costHeader.lower(),
        failure_deny=spec.failureModeDeny,
        adds_headers=spec.quotaHeaders,
        redis=spec.redis,
        dry_run=policy.dry_run,
    )


EXTENSION: Final = Extension(Quota, _validate, _compile)
