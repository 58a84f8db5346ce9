"""What happened in a run, as the peers saw it."""

from __future__ import annotations

import math
from collections import Counter

import attrs
import trio

from tests.robustness.chaos.simulation.scenario import Call

OPEN, CLEAN = "open", "clean"
CHECKS = ("Alive", "Whole", "Once", "Current", "Progress", "Success", "Counted", "Released")
"""The most serious first."""


@attrs.define
class Message:
    """A message as it was sent or received."""

    head: dict[str, str] = attrs.field(factory=dict)
    body: bytearray = attrs.field(factory=bytearray)
    trailers: dict[str, str] | None = None
    end: str = OPEN
    """``OPEN``, ``CLEAN``, or the error."""


@attrs.define(eq=False)
class Side:
    """The part of a client in a call, or that of a server in one arrival of the call."""

    call: Call
    service: str
    """``client``, ``app``, or the feature that calls the server."""
    attempt: int = 0
    is_http2: bool = False
    started: float = attrs.field(factory=trio.current_time)
    created: float = attrs.field(factory=trio.current_time)
    ended: float = attrs.field(factory=trio.current_time)
    sent: Message = attrs.field(factory=Message)
    received: Message = attrs.field(factory=Message)
    is_refused: bool = False
    """Whether the server has promised that it did not execute the request."""

    @property
    def name(self) -> str:
        return f"call {self.call.number} {self.service} {self.attempt}"


@attrs.frozen
class Violation:
    check: str
    problem: str
    """The same text for all violations of one kind."""
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.check}: {self.problem} ({self.detail})"


@attrs.define
class History:
    sides: list[Side] = attrs.field(factory=list)
    denied_since: float = math.inf
    fault_periods: list[tuple[float, float]] = attrs.field(factory=list)
    observed: Counter[tuple[str, str]] = attrs.field(factory=Counter)
    """How often the proxies of a role have passed a path to their metrics, logs and traces."""
    violations: list[Violation] = attrs.field(factory=list)
    events: list[tuple[float, str, str]] = attrs.field(factory=list)

    def note(self, actor: str, event: str) -> None:
        self.events.append((trio.current_time(), actor, event))

    def sides_of(self, call: Call, service: str) -> list[Side]:
        return [side for side in self.sides if side.call is call and side.service == service]

    def add_side(self, call: Call, service: str, *, is_http2: bool) -> Side:
        self.sides.append(Side(call, service, len(self.sides_of(call, service)), is_http2))
        return self.sides[-1]
