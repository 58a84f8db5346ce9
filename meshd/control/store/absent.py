"""Decides whether a proxy without a connection to its control plane keeps a change from being in force. Pure.

Such a proxy may be dead, or may serve with its old configuration. It counts only if a resource that has changed since
its last contact applies to it, and if it may still carry calls.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from typing import Final

import attrs

from meshd.config.model.hosts import covers
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.graph.builder import ERRORS, GIVEN_UP, REQUESTS, Account, Window
from meshd.protocol.messages.graph import LOST, SERVER
from meshd.protocol.messages.operator import GraphNode

COUNTING_ERROR: Final = 0.1
"""Both ends report at different times, so their counts for a period differ by up to this share."""
MIN_COUNTING_ERROR: Final = 3
"""The same in calls."""


@attrs.frozen
class Effect:
    """The calls of one proxy that a resource can change."""

    inbound: bool = False
    hosts: tuple[str, ...] = ()
    """The hosts of its outbound calls, perhaps with wildcards."""


NO_EFFECT: Final = Effect()
EVERY_EFFECT: Final = Effect(inbound=True, hosts=("*",))
EffectOnProxy = Callable[[ProxyAttributes], Effect]
"""Returns the effect of one resource on a proxy."""


class Life(Enum):
    """What the control plane knows of a proxy's process."""

    RUNS = auto()
    ENDED = auto()
    UNCERTAIN = auto()


@attrs.frozen
class AbsentProxy:
    """A proxy that has not unregistered, and is not connected."""

    name: str
    workload: GraphNode
    scope: ProxyAttributes | None
    """None if only its workload is known."""
    last_seen: float
    current_until: float
    """It has all changes before this time. Both times are seconds since the epoch."""
    is_endpoint: bool
    """Whether callers choose it. A silent sidecar is only their last choice."""
    local_place: tuple[str, int] | None = None
    """Where it accepts calls, if that is on the control plane's machine."""


@attrs.frozen
class Traffic:
    """What the other proxies have reported about the workload of an absent one."""

    has_unreported_calls: bool = False
    """Whether they have seen calls since its last contact that no connected proxy of the workload has reported."""
    is_unreachable: bool = False
    """Whether callers have tried to connect since then, and none has succeeded."""
    called_hosts: frozenset[str] = frozenset()
    """The hosts that it has called recently."""


def traffic_of(workload: GraphNode, accounts: Iterable[Account], since_contact: Window, recent: Window) -> Traffic:
    """Compare both ends of a workload's calls."""
    own: Counter[tuple[str, str]] = Counter()
    others: Counter[tuple[str, str]] = Counter()
    reached = lost = 0
    called: set[str] = set()
    for account in accounts:
        key = account.key
        is_to_service = bool(workload.service) and key.service == workload.service
        if workload.id not in (key.source, key.target) and not is_to_service:
            continue
        if key.source == workload.id and account.within(recent).get(REQUESTS):
            called.update((key.service, key.target))
        counters = account.within(since_contact)
        if key.way == LOST:
            lost += counters.get(REQUESTS, 0) if key.source != workload.id else 0
        elif workload.id in (key.source, key.target):
            # A failed call may have ended at the caller, or have had several attempts.
            answered = max(0, counters.get(REQUESTS, 0) - counters.get(ERRORS, 0) - counters.get(GIVEN_UP, 0))
            (own if key.reporter == workload.id else others)[key.source, key.target] += answered
            reached += answered if key.target == workload.id and key.way != SERVER else 0
    has_unreported_calls = any(count > _with_counting_error(own[edge]) for edge, count in others.items())
    return Traffic(has_unreported_calls, lost > 0 and not reached, frozenset(called - {""}))


def _with_counting_error(count: int) -> float:
    return count + max(MIN_COUNTING_ERROR, count * COUNTING_ERROR) if count else 0


@attrs.frozen
class Situation:
    """All that decides which calls an absent proxy may handle. ``has_replicas``: others of its workload are connected."""

    is_gateway: bool
    is_endpoint: bool
    has_replicas: bool
    traffic: Traffic
    life: Life

    def may_carry_calls(self, effect: Effect) -> bool:
        """Whether the proxy may handle calls that a resource changes."""
        if not (effect.inbound or effect.hosts) or self.life is Life.ENDED:
            return False
        if self.is_gateway:
            # Nobody reports the clients that reach it.
            return True
        traffic = self.traffic
        is_running = traffic.has_unreported_calls or self.life is Life.RUNS
        if effect.inbound and (is_running or (self.is_endpoint and not traffic.is_unreachable)):
            return True
        # The recent calls of a workload with replicas may be theirs.
        is_caller = is_running or not (self.has_replicas or traffic.is_unreachable)
        return is_caller and bool(traffic.called_hosts) and _has_any(effect.hosts, traffic.called_hosts)


def _has_any(patterns: Sequence[str], hosts: Iterable[str]) -> bool:
    return any(covers(pattern, host) for host in hosts for pattern in patterns)
