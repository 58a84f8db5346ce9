"""The starts of an application, from the reports of its proxy. Pure.

Only the owner of an instance knows whether somebody has asked for a start. So these restarts count only for a process.
"""

from __future__ import annotations

import attrs

from meshd.control.instances.instance import MAX_CRASHES
from meshd.protocol.messages.graph import Starts


@attrs.frozen
class StartHistory:
    """Times are seconds since the epoch, and 0 if they are unknown."""

    last: Starts | None = None
    """Those of the last report that has changed anything."""
    started: float = 0.0
    restarts: int = 0
    restart_times: tuple[float, ...] = ()
    """The latest ones. Of several restarts between two reports, each has the time of the last."""
    exit_code: int = 0
    """With ``meshd run``, the code of the application's last failure; 0 if it was stopped after that."""
    failed_at: float = 0.0
    """When that failure was reported; 0 once the application has started again."""
    has_unregistered: bool = False
    """Whether the process of ``last`` has left the mesh itself."""


def record_starts(history: StartHistory, starts: Starts, now: float) -> StartHistory:
    """Return the history after a report."""
    before = history.last
    if before is not None and attrs.evolve(starts, seconds=before.seconds) == before:
        return history
    is_new_process = before is None or before.process != starts.process
    new_starts = starts.count
    if before is not None and not is_new_process:
        new_starts -= before.count
    restarts = new_starts - is_new_process
    if starts.runs_application:
        # The command still runs, so it has only replaced its sockets, as a development server does.
        restarts = 0
    moment = now - starts.seconds
    # The restarts before the first report may be spread over months.
    times = [moment] * min(restarts, 1 if before is None else MAX_CRASHES)
    if before is not None and is_new_process:
        if before.exit_code or not history.has_unregistered:
            restarts += 1
            times.insert(0, history.failed_at or moment)
        history = attrs.evolve(history, exit_code=before.exit_code, has_unregistered=False)
    return attrs.evolve(
        history,
        last=starts,
        started=max(history.started, moment) if new_starts > 0 else history.started,
        restarts=history.restarts + max(restarts, 0),
        restart_times=tuple(sorted((*history.restart_times, *times)))[-MAX_CRASHES:],
        exit_code=starts.exit_code or history.exit_code,
        failed_at=now if starts.exit_code else 0.0,
    )
