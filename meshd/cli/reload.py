"""``meshd reload``: SIGHUP with a result."""

from __future__ import annotations

import os
import signal
from typing import Annotated

import typer

from meshd.errors import StartError
from meshd.unknown import Unknown, UnknownResult


def reload(
    pid: Annotated[
        int,
        typer.Argument(metavar="PID", min=1, help="The PID of a gateway, control plane or other meshd process."),
    ],
) -> None:
    """Reload a running process's files, as SIGHUP does, and wait for the result.

    Exit code 1: a file has an error, so its last valid content stays in use. In `ExecReload=` of a systemd unit, the
    command also fails if the unit's environment variables have changed, because they need a restart. Exit code 4:
    the process reports no result.
    """
    import trio

    from meshd.app.process import journal
    from meshd.app.process.reload import request_reload

    # systemd gives the commands of a unit its present variables.
    errors = trio.run(request_reload, pid, os.environ if os.environ.get("MAINPID") == str(pid) else None)
    if errors is None:
        try:
            os.kill(pid, signal.SIGHUP)
        except OSError as error:
            raise StartError(f"the process {pid} cannot be reloaded: {error.strerror}", exit_code=1) from error
        raise UnknownResult([Unknown(f"the process {pid} received SIGHUP, but reported no result", "read its log")])
    for each in errors:
        journal.report(f"meshd: {each}", journal.ERROR)
    if errors:
        raise typer.Exit(1)
