"""What ``meshd apply`` does for the calls of the mesh: it replays recent ones, and follows the guard of a change."""

from __future__ import annotations

import time
from typing import Final

import attrs
import typer

from meshd.cli.clients.control import CONTROL_LIMITS, query_control_plane, resolve_control_plane
from meshd.cli.config.client import LONG_POLL_TIMEOUT, RequestRejected, send_request
from meshd.cli.config.output import MAX_LISTED_PROBLEMS, NOT_DONE
from meshd.cli.options.traffic import WOULD_FAIL
from meshd.cli.output import print_message
from meshd.errors import MeshdError, StartError
from meshd.net.clients.service import ServiceError
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.operator import (
    MAX_GUARD_TIME,
    MIN_GUARD_TIME,
    ChangeRequest,
    ChangeResponse,
    GuardRequest,
    GuardResponse,
    GuardState,
)
from meshd.text import printable
from meshd.units import KIB
from meshd.unknown import Unknown, UnknownResult

REPLAY_PERIOD: Final = 3600
REPLAY_TIME: Final = 1.0
"""Seconds for the evaluation. The most frequent calls come first."""
REPLAY_LIMITS: Final = attrs.evolve(CONTROL_LIMITS, answer=4.0, total=4.0, tries=1)
"""A busy control plane must not delay the change for long."""
MAX_REPLAY_SIZE: Final = 256 * KIB
"""The control plane needs more than the time of a replay to read larger files."""
NOT_REPLAYED: Final = TrafficResponse(
    unknown=(Unknown("the recent calls were not replayed in time", "--traffic 1h has a longer time limit"),)
)
SERVER_ERROR: Final = 500
RETRY_DELAY: Final = 2.0
MAX_RETRIES: Final = 30
"""A restart of the control plane takes less time than these retries."""


def guard_seconds(duration: float) -> int:
    """Check the value of ``--guard``."""
    if duration and not MIN_GUARD_TIME <= duration <= MAX_GUARD_TIME:
        raise typer.BadParameter("expected a duration from 10s to 30m, as in 2m", param_hint="--guard")
    return round(duration)


def replay_recent_calls(request: ChangeRequest, control: str) -> TrafficResponse:
    """What a change would do to the calls of the last hour. A replay that fails or is late is unknown."""
    # The control plane replays the calls for a guard itself.
    if not request.texts or (request.guard and not request.dry_run):
        return TrafficResponse()
    if sum(len(each.text) for each in request.texts) > MAX_REPLAY_SIZE:
        return NOT_REPLAYED
    replay = TrafficRequest(REPLAY_PERIOD, request.texts, request.namespace, time_limit=REPLAY_TIME)
    try:
        service = resolve_control_plane(control, fallback_hint="", limits=REPLAY_LIMITS)
        return query_control_plane(service, TrafficResponse, "traffic", replay)
    except MeshdError as error:
        # The change itself reports invalid files, and a control plane that is missing or too old.
        cause = error.__cause__
        has_failed = isinstance(cause, ServiceError) and (not cause.status or cause.status >= SERVER_ERROR)
        return NOT_REPLAYED if has_failed else TrafficResponse()


def warn_of_failing_calls(replay: TrafficResponse, response: ChangeResponse, *, dry_run: bool) -> None:
    """Print the recent calls that fail with a change, and how to undo it."""
    if all(change.action == "unchanged" for change in response.changes):
        return
    if replay.failing:
        print_message("warning: with this change, calls that succeeded in the last hour would fail:")
        for line in replay.text.splitlines():
            print_message(f"  {printable(line)}")
        if not dry_run:
            print_message(f"to undo the change: meshd rollback {response.previous}".rstrip())
    elif replay.unknown:
        print_message("warning: meshd cannot tell whether recent calls would fail:")
        for reason in replay.unknown[:MAX_LISTED_PROBLEMS]:
            print_message(f"  {printable(str(reason))}")
    elif replay.left_out:
        print_message("not all recent calls were replayed in time; --traffic 1h has a longer time limit")


def follow_guard(response: ChangeResponse, control: str) -> None:
    """Wait for the end of a guard, and exit with its result."""
    result = _wait_for_end(response, control)
    reason = printable(result.reason)
    if result.is_resumed:
        print_message("the control plane has restarted, and the guard has continued")
    if result.state == GuardState.PASSED:
        print_message(f"the change stays: {reason}")
    elif result.state == GuardState.UNCERTAIN:
        hint = f"test it with more calls, or undo it with `meshd rollback {response.previous}`"
        raise UnknownResult([Unknown(reason, hint)], "the change stays")
    elif result.state == GuardState.TAKEN_BACK:
        print_message(f"the change was rolled back: {reason}")
        print_message("if the change is meant to refuse these calls, apply it without --guard")
        raise typer.Exit(WOULD_FAIL)
    else:
        print_message(f"the guard has {'ended early' if result.state == GuardState.REPLACED else 'failed'}: {reason}")
        raise typer.Exit(NOT_DONE)


def _wait_for_end(response: ChangeResponse, control: str) -> GuardResponse:
    failures = 0
    while True:
        try:
            result = send_request(control, GuardResponse, "guard", GuardRequest(response.guard, LONG_POLL_TIMEOUT))
        except StartError as error:
            failures += 1
            if failures > MAX_RETRIES:
                raise _lost_guard(error, response) from error
            if failures == 1:
                print_message(f"trying again for {MAX_RETRIES * RETRY_DELAY:g} s: {error}")
            time.sleep(RETRY_DELAY)  # noqa: TID251 - a one-shot command has no event loop here
            continue
        if result.state != GuardState.WATCHING:
            return result
        failures = 0


def _lost_guard(error: StartError, response: ChangeResponse) -> UnknownResult:
    hint = f"run `meshd check`; to undo the change: meshd rollback {response.previous}"
    if isinstance(error, RequestRejected):
        problem = "the change is no longer guarded, because its control plane has stopped or was replaced"
        return UnknownResult([Unknown(problem, hint)], "the change stays")
    return UnknownResult([Unknown(f"the guard cannot be asked: {error}", hint)])
