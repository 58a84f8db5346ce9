"""Reports the callers whose connections are refused again and again: for lack of mutual TLS, by a policy, or for their user.

They send no request that could fail, and their own proxies see only a reset.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from ipaddress import ip_address
from typing import Final, NamedTuple

from meshd.errors import ProblemKind, RuntimeProblem
from meshd.net.timers import Timer, Timers
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import ConnectionInfo, Denial
from meshd.units import SECONDS

MIN_REFUSALS: Final = 3
"""Fewer come from a port scan, or from an operator who tests the policy."""
REFUSAL_TTL: Final = 75 * SECONDS
"""A caller is forgotten this long after its last attempt. Prometheus calls once a minute by default."""
MAX_REFUSED_CALLERS: Final = 64

_POLICY_DETAILS: Final = ("rbac_access_denied", "access_list_denied", "ext_authz_denied")
"""The outage of an authorizer has its own report."""
_POLICY_NAME: Final = re.compile(r"ns\[([^\]]*)\]-policy\[([^\]]*)\]")


class _Refusals(NamedTuple):
    number: int
    timer: Timer


class RefusedCallers:
    """The recently refused callers of one process. ``report_problem`` is that of ``EngineDependencies``."""

    def __init__(self, timers: Timers, report_problem: Callable[[RuntimeProblem], None]) -> None:
        self._timers = timers
        self._report_problem = report_problem
        self._callers: dict[RuntimeProblem, _Refusals] = {}
        """The keys have no text, so they end their problems."""

    def add(self, address: str, port: int) -> None:
        """Count a connection without mutual TLS from an address to a port of the application."""
        self._count(RuntimeProblem(ProblemKind.REFUSED_CALLER, address, f"{address} calls port {port}"))

    def add_denied(self, info: ConnectionInfo, denial: Denial, count: int = 1) -> None:
        """Count connections that a filter has refused."""
        if not denial.detail.startswith(_POLICY_DETAILS) or not _is_internal(info):
            return
        caller = info.principal or info.peer.host
        port = info.destination_port
        reason = _POLICY_NAME.sub(r"AuthorizationPolicy \1/\2", denial.reason)
        text = f"{caller} calls port {port}: {reason}"
        self._count(RuntimeProblem(ProblemKind.DENIED_CALLER, caller, text, str(port)), count)

    def add_local(self, client: str, reason: str) -> None:
        """Report a client of an outbound or bound port at once: an application may exit after its first failed call."""
        self._count(RuntimeProblem(ProblemKind.REFUSED_CLIENT, client, reason), MIN_REFUSALS)

    def forget_denied(self) -> None:
        """The policies have changed. A caller that is still denied is reported again after its next attempts."""
        for key in [key for key in self._callers if key.kind is ProblemKind.DENIED_CALLER]:
            self._forget(key)

    def _count(self, problem: RuntimeProblem, count: int = 1) -> None:
        key = problem._replace(text="")
        before = 0
        if key in self._callers:
            before, timer = self._callers[key]
            timer.cancel()
        elif len(self._callers) >= MAX_REFUSED_CALLERS:
            self._forget(min(self._callers, key=lambda each: self._callers[each].number))
        self._callers[key] = _Refusals(before + count, self._timers.after(REFUSAL_TTL, partial(self._forget, key)))
        if before < MIN_REFUSALS <= before + count:
            self._report_problem(problem)

    def _forget(self, key: RuntimeProblem) -> None:
        count, timer = self._callers.pop(key)
        timer.cancel()
        if count >= MIN_REFUSALS:
            self._report_problem(key)


def _is_internal(info: ConnectionInfo) -> bool:
    """Policies exist to deny strangers: the anonymous clients of a gateway, and those from the internet."""
    if info.principal:
        return True
    if info.direction is not Direction.INBOUND:
        return False
    try:
        return not ip_address(info.peer.host).is_global
    except ValueError:
        return False
