"""Compares the history of a run with docs/concepts/guarantees.md. Pure."""

from __future__ import annotations

import zlib
from collections.abc import Iterator

from tests.robustness.chaos.simulation.configuration import MAX_CHECKED_SIZE
from tests.robustness.chaos.simulation.history import CLEAN, OPEN, History, Message, Side, Violation
from tests.robustness.chaos.simulation.scenario import Scenario, Setup

MAX_CLOSE_DELAY = 2.0
"""Seconds after the drain timeout in which a proxy closes a connection that its configuration no longer accepts."""


def check_safety(scenario: Scenario, history: History) -> list[Violation]:
    """What must never happen, whatever fails."""
    return [*check_whole(history), *check_once(scenario, history), *check_current(scenario, history)]


def _kind(side: Side) -> str:
    kind = side.call.kind if side.call.kind.islower() else "http"
    return f"{kind} {side.service}"


def check_whole(history: History) -> Iterator[Violation]:
    """The receiver gets the beginning of what was sent, and a clean end only after all of it."""
    for side in history.sides:
        if problem := _whole_problem(history, side):
            yield Violation("Whole", f"{_kind(side)} {problem}", side.name)


def _whole_problem(history: History, side: Side) -> str:
    received = side.received
    if side.service == "lua_call":
        return ""
    sender = _sender(history, side)
    if sender is None:
        # A TCP connection that ends before a proxy forwards it can look like an empty stream.
        is_failure = received.end != CLEAN or _is_error(received) or not (received.head or received.body)
        return "" if is_failure else "got a success that no server sent"
    if sender.call is not side.call:
        return "got the response of another call"
    sent, body = sender.sent, received.body
    if received.head.get("content-encoding") == "gzip":
        decompressor = zlib.decompressobj(wbits=31)
        body = decompressor.decompress(body)
        if received.end == CLEAN and not decompressor.eof:
            return "got a clean end within gzip"
    if not sent.body.startswith(body):
        return "got other bytes than were sent"
    if received.end != CLEAN or (side.service == "client" and _grpc_status(received) not in {None, "0"}):
        return ""
    if side.service == "authorizer" and (len(body) == MAX_CHECKED_SIZE or side.call.kind == "websocket"):
        return ""
    if (
        side.call.kind == "websocket"
        and side.service != "client"
        and side.sent.head.get(":status") not in {"101", "200"}
    ):
        return ""
    if body != sent.body or not _is_complete(sent):
        return "got a part with a clean end"
    if (received.trailers or side.call.kind == "grpc") and (received.trailers or None) != sent.trailers:
        return "got other trailers than were sent"
    return ""


def _sender(history: History, side: Side) -> Side | None:
    if side.service != "client":
        return history.sides_of(side.call, "client")[0]
    if side.call.kind == "tcp":
        return next(iter(history.sides_of(side.call, "app")), None)
    name = side.received.head.get("x-sender")
    return next((each for each in history.sides if each.name == name and each.service == "app"), None)


def _is_complete(message: Message) -> bool:
    return message.end == CLEAN or message.head.get("content-length") == str(len(message.body))


def _grpc_status(response: Message) -> str | None:
    return (response.head | (response.trailers or {})).get("grpc-status")


def _is_error(response: Message) -> bool:
    return int(response.head.get(":status", 0)) >= 400 or _grpc_status(response) not in {None, "0"}


def check_once(scenario: Scenario, history: History) -> Iterator[Violation]:
    """A request that is not idempotent arrives again only after a refusal, or if the retry policy asks for it."""
    setup = scenario.setup
    # The filters of a later proxy run again for each attempt of an earlier one. An authorizer's check is idempotent.
    services = ("app", "mirror", "lua_call") if setup.filters_at == setup.chain[0] else ("app", "mirror")
    for call in scenario.calls.values():
        for service in services:
            executed = [
                side
                for side in history.sides_of(call, service)
                if side.received.head.get(":method", "POST") == "POST"
                and not side.is_refused
                and not _policy_repeats(setup, side)
            ]
            if len(executed) > 1 or (executed and executed[0] is not history.sides_of(call, service)[-1]):
                yield Violation("Once", f"{_kind(executed[0])} got a request again", executed[0].name)


def _policy_repeats(setup: Setup, side: Side) -> bool:
    if setup.retry_on != "5xx" or side.service != "app" or side.call.kind == "tcp":
        return False
    # A later proxy turns every failure into a response with such a status.
    return len(setup.chain) > 1 or side.sent.head.get(":status", "").startswith("5")


def check_current(scenario: Scenario, history: History) -> Iterator[Violation]:
    """No call that begins after a denial reaches the application."""
    delay = scenario.limits.drain_timeout + MAX_CLOSE_DELAY if scenario.setup.denial in {"strict", "listener"} else 0
    for side in history.sides:
        is_late = side.service == "client" and side.started > history.denied_since + delay
        if is_late and history.sides_of(side.call, "app"):
            yield Violation("Current", f"a call passed the denial by {scenario.setup.denial}", side.name)


def check_progress(history: History) -> Iterator[Violation]:
    """Nobody waits for ever."""
    for side in history.sides:
        if side.received.end == OPEN:
            yield Violation("Progress", f"{_kind(side)} got neither an end nor an error", side.name)


def has_succeeded(side: Side) -> bool:
    return (
        side.received.end == CLEAN and bool(side.received.head or side.received.body) and not _is_error(side.received)
    )
