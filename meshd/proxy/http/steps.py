"""Decides what follows an attempt. Pure."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

import attrs

from meshd.errors import NoResponseError, ResponseFlag
from meshd.net.http.headers import ResponseHead
from meshd.proxy.http.retries import IDEMPOTENT, RetryPlan

MAX_REPEATS: Final = 3
"""Attempts that one request may repeat without a retry policy."""
CLOSE_RACE_WINDOW: Final = 1.0
"""Seconds in which a server closes a connection that was already ending. A slower one has worked on the request."""


class Step(Enum):
    """``REPEAT`` and ``SWITCH`` (to another host) follow at once, ``RETRY`` after a pause, ``WAIT`` after an outage."""

    RESPOND = auto()
    FAIL = auto()
    REPEAT = auto()
    SWITCH = auto()
    RETRY = auto()
    WAIT = auto()


@attrs.frozen
class Facts:
    """A finished attempt, and the state of its request. ``UpstreamAttempts._facts`` defines each value."""

    outcome: ResponseHead | Exception
    method: bytes
    is_grpc: bool = False
    is_repeatable: bool = False
    is_unexecuted: bool = False
    is_unreachable: bool = False
    is_cluster_empty: bool = False
    is_sidecar_closed: bool = False
    may_be_close_race: bool = False
    caller_retries: bool = False
    can_resend: bool = True
    can_wait: bool = False
    has_waited: bool = False
    is_host_awaited: bool = False
    has_other_host: bool = False
    has_retry_budget: bool = True
    retries: int = 0
    repeats: int = 0


@attrs.frozen
class Decision:
    """The step, whether it counts as one of the policy's retries, and why a wanted retry does not happen."""

    step: Step
    uses_retry: bool = False
    flags: tuple[ResponseFlag, ...] = ()
    is_probe: bool = False
    """Whether the attempt is part of a wait, so that nothing counts it."""


def next_step(facts: Facts, retry: RetryPlan | None) -> Decision:
    """The first rule that applies decides."""
    if facts.can_resend and (repeat := _repeat(facts, retry)) is not None:
        return repeat
    waits = facts.is_unreachable and facts.can_wait and facts.can_resend
    if waits and (facts.has_waited or not facts.has_other_host):
        return Decision(Step.SWITCH if facts.has_other_host else Step.WAIT, is_probe=True)
    flags: tuple[ResponseFlag, ...] = ()
    if retry is not None and _is_retry_wanted(facts, retry):
        if facts.retries >= retry.policy.attempts:
            flags = (ResponseFlag.RETRY_LIMIT_EXCEEDED,)
        elif not facts.has_retry_budget:
            flags = (ResponseFlag.UPSTREAM_OVERFLOW,)
        elif facts.can_resend:
            return Decision(Step.RETRY, uses_retry=True)
    # A sidecar that stops closes its port before its callers get the new endpoints.
    if waits or (facts.is_sidecar_closed and facts.has_other_host and facts.can_resend):
        return Decision(Step.SWITCH)
    last = Step.RESPOND if isinstance(facts.outcome, ResponseHead) else Step.FAIL
    # UH explains the result better than URX.
    return Decision(last, flags=() if facts.is_cluster_empty else flags)


def counts_for_host(facts: Facts, decision: Decision) -> bool:
    """Whether outlier detection and the figures of the host get the outcome."""
    return not (decision.is_probe or decision.step is Step.REPEAT or facts.is_host_awaited)


def _repeat(facts: Facts, retry: RetryPlan | None) -> Decision | None:
    """A server may close an idle connection while a request is on its way (RFC 9112 section 9.3.1)."""
    if not isinstance(facts.outcome, NoResponseError) or facts.repeats >= MAX_REPEATS:
        return None
    if facts.is_unexecuted:
        return Decision(Step.REPEAT)
    is_safe = facts.may_be_close_race and (facts.is_repeatable or facts.method in IDEMPOTENT)
    if not is_safe or facts.caller_retries or (retry is not None and retry.is_exclusive):
        return None
    # The server may have seen the request, so this counts as a retry, except for nginx.
    if retry is None or retry.policy.read_timeout or not retry.policy.attempts:
        return Decision(Step.REPEAT)
    return Decision(Step.REPEAT, uses_retry=True) if facts.retries < retry.policy.attempts else None


def _is_retry_wanted(facts: Facts, retry: RetryPlan) -> bool:
    if facts.has_waited and facts.is_unreachable and retry.policy.is_default and not facts.has_other_host:
        return False
    if isinstance(facts.outcome, ResponseHead):
        return retry.wants(facts.outcome, grpc=facts.is_grpc, method=facts.method, unexecuted=facts.is_unexecuted)
    if facts.is_cluster_empty:
        return retry.wants_missing_endpoint()
    return retry.wants_failure(facts.outcome, method=facts.method, unexecuted=facts.is_unexecuted)
