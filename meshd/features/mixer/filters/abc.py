"""The interface of Mixer adapters: their arguments, calls and results. Pure."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import attrs

from meshd.features.mixer.language.values import EvaluationError, to_text
from meshd.net.grpc.wire import Code
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.mixer_rules import MixerAction, MixerLimit
from meshd.request.exchange import Exchange, Reply


@attrs.frozen
class Refusal:
    """A refusal with a gRPC code and a message."""

    code: int
    message: str
    reply: Reply | None = None
    """Another reply for the client; the status 0 stands for the default status of the code."""


@attrs.frozen(eq=False)
class Instance:
    """The data of one request for an adapter."""

    exchange: Exchange
    values: Mapping[str, Any]
    """The values of the instance's expressions by name."""
    amount: int = 0
    """The amount that the request uses of a quota."""
    now: float = 0.0
    """The current time in seconds since the epoch."""


@attrs.frozen(eq=False)
class AdapterContext:
    """The rule to which an adapter belongs, with its dependencies."""

    rule: str
    """The resource, such as ``rule default/checkversion``."""
    context: FilterContext


Handler = Callable[[Instance], Refusal | None]
AsyncHandler = Callable[[Instance], Awaitable[Refusal | None]]
"""May raise ``EvaluationError`` if there is no decision; the request is then refused with 503."""


@attrs.frozen
class Adapter:
    """The properties of one type of adapter."""

    make: Callable[[MixerAction, AdapterContext], Handler | AsyncHandler]
    """May raise ``ConfigError``."""
    counts: bool = False
    """Whether it counts a quota. Quotas are used only if no check refuses, and only for requests with an amount."""
    waits: bool = False
    """Whether ``make`` returns an ``AsyncHandler``."""


def list_refusal(action: MixerAction, text: str, *, listed: bool) -> Refusal | None:
    """The decision of a listchecker about a value."""
    if listed is not action.refuses_listed:
        return None
    return Refusal(Code.PERMISSION_DENIED, f"{text} is {'blacklisted' if listed else 'not whitelisted'}")


async def allow_unchecked(_: Instance) -> None:
    """The handler for explanations, which load no list and do not call Redis."""


def quota_exhausted(action: MixerAction) -> Refusal:
    """The refusal of a quota that is used up."""
    return Refusal(Code.RESOURCE_EXHAUSTED, f"Quota is exhausted for: {action.instance.partition('.')[0]}")


def limit_for(action: MixerAction, values: Mapping[str, str]) -> MixerLimit:
    """The limit for an instance: the first one whose dimensions match.

    Raises:
        EvaluationError: no limit matches.
    """
    for limit in action.limits:
        if all(values.get(name) == value for name, value in limit.dimensions):
            return limit
    raise EvaluationError(f"{action.handler} has no limit for {action.instance}")


def describe_quota_usage(action: MixerAction, instance: Instance) -> str:
    """The amount that a request uses of a quota, and its limit, as text. Raises as ``limit_for``."""
    values = {name: to_text(value) for name, value in instance.values.items()}
    dimensions = ", ".join(f"{name}={value}" for name, value in values.items())
    usage = f"uses {instance.amount} of {action.instance.partition('.')[0]}{f' for {dimensions}' if dimensions else ''}"
    if not action.limits:
        return f"{usage}; the limit is in {action.handler}"
    limit = limit_for(action, values)
    period = f" in {limit.seconds:g} s" if limit.seconds else ""
    where = f", counted in Redis at {action.redis}" if action.redis else ""
    return f"{usage}: the limit is {limit.amount}{period}{where}"
