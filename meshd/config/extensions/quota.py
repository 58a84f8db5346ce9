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
    """Limits what each consumer may use in an hour, day, week or month. All proxies of the mesh count together.

    ``from``, ``to`` and ``when`` limit it to some requests.
    """

    amount: UInt32
    """What a consumer may use in one period."""
    per: Period
    """The period. A week begins on Monday."""
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    by: tuple[str, ...] = ()
    """Attributes of requests, as in a RateLimit: each combination of their values is one consumer, and a missing value
    counts as empty. Without them, all requests share the amount."""
    timeZone: str = ""
    """The zone in which a period begins at midnight, such as ``Europe/Paris``: UTC by default."""
    cost: UInt32 = 1
    """What one request uses."""
    costHeader: str = ""
    """A response header in which the application states the cost instead."""
    failureModeDeny: bool = False
    """Whether requests get 503 once a proxy has used its reserve and the control plane or Redis does not respond.
    Otherwise each proxy admits what was left, or the whole amount for an unknown consumer, and reports it later."""
    quotaHeaders: bool = False
    """Whether every response states the remaining amount, not only a rejection."""
    redis: str = ""
    """A Redis server that counts instead of the control plane, as ``HOST:PORT``."""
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
