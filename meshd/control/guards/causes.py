"""Follows the service graph from a change of the configuration to the calls that can fail because of it. Pure.

A caller can hide how its own calls fare, as with a TCP connection that the server closes. So the calls to the callers
are watched too, up to the gateway. But these can fail for many other reasons, which must not undo the change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

import attrs

from meshd.control.graph.builder import CallReports
from meshd.control.guards.rises import RATE_PERIOD, UNROUTED, Accounts, CallerView, Scope, accounts_by_caller
from meshd.control.guards.verdict import Sample, Verdict, compare_outcomes
from meshd.grouping import grouped
from meshd.protocol.messages.operator import GraphNode

MIN_FAILURES: Final = 3
"""The fewest failed calls to another service that explain the failures of its caller."""

Edge = tuple[str, str]
"""The ID of a caller, and the called service."""


@attrs.frozen
class CallGraph:
    """Who calls which service."""

    accounts: Mapping[str, Accounts]
    """By caller."""
    nodes: Mapping[str, GraphNode]

    @classmethod
    def of(cls, reports: CallReports) -> CallGraph:
        return cls(accounts_by_caller(reports.accounts, reports.nodes), reports.nodes)

    @property
    def edges(self) -> list[Edge]:
        return [(caller, service) for caller, own in self.accounts.items() for service in own]

    def services_above(self, edges: Iterable[Edge]) -> set[str]:
        """Return the services that make these calls, and all services that depend on those."""
        callers = grouped((service, caller) for caller, service in self.edges)
        found: set[str] = set()
        waiting = [caller for caller, _ in edges]
        while waiting:
            node = self.nodes.get(waiting.pop())
            if node is not None and (service := node.service or node.id) not in found:
                found.add(service)
                waiting += callers.get(service, ())
        return found & callers.keys()

    def callers_of(self, host: str) -> set[str]:
        """Return the services that call a service, also through others."""
        return self.services_above(edge for edge in self.edges if edge[1] == host)

    def with_dependents(self, scope: Scope) -> Scope:
        """Return the scope with the services whose own calls a change can affect."""
        if scope.everything:
            return scope
        selected = (edge for edge in self.edges if edge[1] != UNROUTED and scope.selects(*edge))
        return attrs.evolve(scope, dependents=tuple(sorted(self.services_above(selected))))

    def excused_services(
        self, scope: Scope, watched: Collection[str], changed_at: float, now: float, interval: float
    ) -> frozenset[str]:
        """Return those of the watched services whose 5xx responses have another cause than the change."""
        denied: list[Edge] = []
        failing_elsewhere: list[Edge] = []
        for caller, service in self.edges:
            node = self.nodes.get(caller)
            if node is None or service == UNROUTED or (node.service or node.id) not in watched:
                continue
            view = CallerView(caller, self.accounts[caller], now, interval)
            if not scope.includes(caller, service):
                if _has_begun_to_fail(view, service, changed_at):
                    failing_elsewhere.append((caller, service))
            elif scope.selects(caller, service) and _may_be_denied(view, service, changed_at):
                denied.append((caller, service))
        excused = set(watched) if scope.only_denies else self.services_above(failing_elsewhere)
        for caller, service in self.edges if scope.changes_mtls else ():
            view = CallerView(caller, self.accounts[caller], now, interval)
            if scope.selects(caller, service) and view.fails_without_mtls(service, changed_at):
                denied.append((caller, service))
                excused.discard(service)
        return frozenset(excused - self.services_above(denied))


def _before_and_after(view: CallerView, service: str, changed_at: float) -> tuple[Sample, Sample]:
    both, after = view.calls(service, changed_at - RATE_PERIOD), view.calls(service, changed_at)
    failed, rejected = max(0.0, both.failed - after.failed), max(0.0, both.rejected - after.rejected)
    return Sample(max(both.requests - after.requests, failed + rejected), failed, rejected), after.sample


def _has_begun_to_fail(view: CallerView, service: str, changed_at: float) -> bool:
    before, after = _before_and_after(view, service, changed_at)
    is_worse = compare_outcomes(before.failures(), after.failures()).verdict >= Verdict.SUSPECT
    return is_worse and after.failed >= MIN_FAILURES


def _may_be_denied(view: CallerView, service: str, changed_at: float) -> bool:
    # The caller's proxy cannot tell whether the server has denied a connection.
    if any(each.key.protocol == "tcp" for each in view.accounts[service]):
        return True
    before, after = _before_and_after(view, service, changed_at)
    return after.scaled(1.0).rejected > 2 * before.scaled(1.0).rejected
