"""A process with sidecars of the demo. Its arguments are the demo's directory, and their workloads as JSON.

Each sidecar has its own log file. Standard output is the user's terminal.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import trio

from meshd.app.process import runtime
from meshd.app.proxy.group import SidecarOutput
from meshd.app.proxy.sidecar import create_sidecar, with_hot_restart
from meshd.app.settings import Logging, SidecarSettings
from meshd.errors import StartError
from meshd.features.up.demo.plan import MIN_UPTIME, RESTART_DELAY, Workload, sidecar_settings
from meshd.features.up.runner.group import GroupProgram
from meshd.net.owners import run_job
from meshd.proxy.engine import FLUSH_TIMEOUT
from meshd.telemetry.logs.writer import LogWriter, open_sink


async def _run_sidecars(directory: Path, workloads: Sequence[Workload], group: GroupProgram) -> None:
    with closing(LogWriter(open_sink("-"), flush_interval=0.0)) as terminal:
        try:
            # If the process begins with a sidecar that cannot start, it ends, and the launcher reports the reason.
            async with trio.open_nursery() as sidecars_nursery:
                sidecars_nursery.start_soon(run_job, terminal.run)
                for workload in workloads:
                    settings = sidecar_settings(workload, directory)
                    sidecars_nursery.start_soon(_keep_sidecar, group, workload.sidecar_name, settings, terminal)
        finally:
            with trio.move_on_after(FLUSH_TIMEOUT, shield=True):
                await terminal.flush()


async def _keep_sidecar(group: GroupProgram, name: str, settings: SidecarSettings, terminal: LogWriter) -> None:
    """Run a sidecar, and start it again after each end."""
    token = trio.lowlevel.current_trio_token()
    log = terminal.for_file(settings.logging.access_log)
    output = SidecarOutput(settings.logging, partial(_write, token, log))
    started = trio.current_time()
    while True:
        error = await group.run_proxy(name, with_hot_restart(create_sidecar(settings)), output)
        if error is not None and trio.current_time() - started < MIN_UPTIME:
            raise StartError(f"{name}: {error}")
        _write(token, terminal, f"{name} exited ({error or 'it was asked to stop'}); restarting it\n")
        await trio.sleep(RESTART_DELAY)


def _write(token: trio.lowlevel.TrioToken, log: LogWriter, line: str) -> None:
    # Threads log, too.
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(log.append, line.encode(errors="backslashreplace"))


def main() -> None:
    """Run until a signal stops it."""
    workloads = [Workload(*fields) for fields in json.loads(sys.argv[2])]
    runtime.run(GroupProgram(partial(_run_sidecars, Path(sys.argv[1]), workloads)), Logging())
