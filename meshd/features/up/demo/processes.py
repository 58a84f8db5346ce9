"""Runs the demo's processes with their log files, and restarts them."""

from __future__ import annotations

import sys
from pathlib import Path

import trio

from meshd.children import describe_exit, wait_exit
from meshd.errors import StartError
from meshd.features.up.demo.plan import MIN_UPTIME, RESTART_DELAY, Member, Plan
from meshd.features.up.runner.children import Children, Streams
from meshd.features.up.runner.session import Report, wait_control_plane

MAX_FAILED_STARTS = 3
"""Failed starts in a row before the demo gives up."""
LOG_LINES = 3
"""Lines of a failed process's log to show."""


async def supervise(member: Member, plan: Plan, children: Children, report: Report) -> None:
    """Run a process until cancelled.

    Raises:
        StartError: it fails again and again.
    """
    if member.needs_control:
        await wait_control_plane(plan.runtime)
    log = plan.logs / f"{member.name}.log"
    failures = 0
    while True:
        started = trio.current_time()
        with log.open("ab") as file:
            command = (sys.executable, "-m", *member.command)
            stdout = None if member.reports else file
            process = children.start(member.name, command, Streams(stdout=stdout, stderr=file))
        code = await wait_exit(process)
        failures = failures + 1 if trio.current_time() - started < MIN_UPTIME else 0
        if failures >= MAX_FAILED_STARTS:
            raise StartError(f"{member.name} failed to start ({describe_exit(code)}): {_log_tail(log)}", exit_code=1)
        report(f"{member.name} exited ({describe_exit(code)}); restarting it")
        await trio.sleep(RESTART_DELAY)


def _log_tail(log: Path) -> str:
    lines = log.read_text(encoding="utf-8", errors="replace").splitlines()
    # The report of a crash names the cause in its first line, and the log is removed with the demo.
    messages = [line for line in lines if line.startswith("meshd: ")]
    return " | ".join(dict.fromkeys([*messages[-1:], *lines[-LOG_LINES:]])) or f"its log is empty; see {log}"
