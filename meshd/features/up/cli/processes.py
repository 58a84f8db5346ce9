"""``meshd restart``, ``meshd logs`` and ``meshd attach``."""

from __future__ import annotations

import os
import select
import sys
from collections import deque
from typing import Annotated, Final

import typer

from meshd import streams
from meshd.app.project import find_project
from meshd.cli.output import use_colour
from meshd.errors import UNREACHABLE, StartError
from meshd.features.up.cli.attachment import Attachment
from meshd.features.up.cli.connection import Connection, send_request
from meshd.features.up.logfile import log_path, read_lines
from meshd.features.up.messages import Request
from meshd.features.up.procfile import Entry
from meshd.units import SECONDS
from meshd.unknown import Unknown, UnknownResult

READER_INTERVAL: Final = 0.2 * SECONDS
"""Between two checks whether the output still has a reader."""


def restart(
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="Processes of the Procfile.")],
) -> None:
    """Restart processes of the `meshd up` that runs in this project.

    It reads the Procfile and the files with variables again. If one is invalid, the old process continues. Requests
    wait until the new process listens. A process that has exited is started again.

    Exit code 1: the new process has failed at once. Exit code 4: it does not listen yet.

    Example: meshd restart api worker
    """
    with send_request(Request("restart", names)) as connection:
        code = _show_replies(connection, needs_reader=False)
    if code is None:
        raise UnknownResult([Unknown("`meshd up` has ended during the restart", "read its output")])
    raise typer.Exit(code)


def logs(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME]...", help="Processes of the Procfile. The default is all of them."),
    ] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Also print new lines, until Ctrl-C.")] = False,
    tail: Annotated[
        int | None,
        typer.Option("--tail", metavar="N", min=0, help="Only the last N of the earlier lines.", show_default="all"),
    ] = None,
) -> None:
    """Print the output of the `meshd up` that runs in this project.

    It has the last 5,000 lines of each process, also of one that has exited. After the end of a run with --detach, it
    prints the log of that run.

    Example: meshd logs api -f
    """
    is_piped = not sys.stdout.isatty()
    request = Request(
        "logs",
        names or [],
        follow,
        tail and min(tail, sys.maxsize),
        colour=use_colour(sys.stdout),
        is_plain=is_piped and len(names or ()) == 1,
        is_whole=is_piped,
    )
    try:
        with send_request(request) as connection:
            code = _show_replies(connection, needs_reader=True)
    except StartError:
        if not _show_ended_run(request):
            raise
        return
    if code is None and not follow:
        raise StartError("`meshd up` has ended", exit_code=UNREACHABLE)
    raise typer.Exit(code or 0)


def attach(name: Annotated[str, typer.Argument(metavar="NAME", help="A process of the Procfile.")]) -> None:
    """Type into a process of the `meshd up` that runs in this project.

    Use it for a debugger or a question. It shows the last lines of the process, and its prompt. Ctrl-C detaches, and
    the process continues.

    Example: meshd attach api
    """
    with send_request(Request("attach", [name], colour=use_colour(sys.stdout))) as connection:
        end = Attachment(connection).run()
    if end.note:
        print(f"meshd: {end.note}", file=sys.stderr)
    raise typer.Exit(end.code or 0)


def _show_ended_run(request: Request) -> bool:
    """Print the log of a detached run that has ended. Returns False if there is none."""
    place = find_project(os.environ)
    if place is None or place.directory is None or not (path := log_path(place.directory, os.environ)).exists():
        return False
    print(f"meshd: `meshd up` has ended, so these lines are from {path}", file=sys.stderr)
    services = {Entry(name, "").service for name in request.names}
    selected: deque[str] = deque(maxlen=request.tail)
    for line in read_lines(path):
        author, _, text = line.partition(" |")
        if not services or Entry(author.rstrip(), "").service in services:
            selected.append(text.removeprefix(" ") if request.is_plain else line)
    sys.stdout.writelines(selected)
    return True


def _show_replies(connection: Connection, *, needs_reader: bool) -> int | None:
    """The exit code; None if ``meshd up`` has ended before."""
    has_reply = False
    while not (needs_reader and has_reply and streams.is_closed()):
        if not select.select([connection.sock], [], [], READER_INTERVAL)[0]:
            continue
        if (replies := connection.receive()) is None:
            return None
        for reply in replies:
            has_reply = True
            print(reply.output, end="", flush=True)
            if reply.note:
                print(f"meshd: {reply.note}", file=sys.stderr, flush=True)
            if reply.code is not None:
                return reply.code
    return 0
