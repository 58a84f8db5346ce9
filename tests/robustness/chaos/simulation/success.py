"""Decides which calls must succeed, and checks that each of them is counted once. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator

from tests.robustness.chaos.simulation.checks import has_succeeded
from tests.robustness.chaos.simulation.history import History, Side, Violation
from tests.robustness.chaos.simulation.scenario import Scenario

RECOVERY_TIME = 5.0
"""Seconds after a fault in which calls may still fail."""


def check_success(scenario: Scenario, history: History) -> Iterator[Violation]:
    """The rate limit and the quota allow each path once, so a call that they count twice gets the status 429."""
    for client in untouched_calls(scenario, history):
        call = client.call
        if not all(map(has_succeeded, (client, *history.sides_of(call, "app")))):
            flags = client.received.head.get("x-meshd-reason", "-").partition(";")[0]
            yield Violation("Success", f"a call failed without a fault: {flags}", client.name)
        for role in scenario.setup.chain if call.kind != "tcp" else ():
            if (count := history.observed[role, f"/{call.number}"]) != 1:
                yield Violation("Counted", f"the {role} did not count a call once", f"{client.name}: {count}")


def untouched_calls(scenario: Scenario, history: History) -> Iterator[Side]:
    """The clients of the calls that no limit and no fault concerns. A downtime within the wait is no fault."""
    for side in history.sides if scenario.has_wide_limits else ():
        if side.service == "client" and not side.call.has_fault:
            end = max(each.ended for each in history.sides if each.call is side.call)
            periods = _fault_periods(scenario, history, side)
            if not any(first <= end and side.created <= last + RECOVERY_TIME for first, last in periods):
                yield side


def _fault_periods(scenario: Scenario, history: History, client: Side) -> Iterator[tuple[float, float]]:
    yield history.denied_since, math.inf
    yield from history.fault_periods
    neighbours = next(each.calls for each in scenario.clients if client.call in each.calls)
    for side in history.sides:
        # All clients share the connections to a server, while the fault of a client concerns only its own.
        if side.call.has_server_fault or (side.call.has_fault and side.call in neighbours):
            yield side.created, side.ended
