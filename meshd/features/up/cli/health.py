"""Adds the lines of the Procfile to ``meshd status`` and ``meshd check``.

Only the launcher knows them all: a process that has exited has no sidecar that the control plane could list.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from typing import Final

from meshd.app.project import find_project
from meshd.control import discovery
from meshd.control.health.lines import as_unknown
from meshd.features.up.messages import REPLY_TIMEOUT, Request
from meshd.features.up.project import ask_launcher
from meshd.protocol.messages.health import ERROR, OK, PROCFILE, WARNING, Line
from meshd.protocol.messages.processes import ProcessState
from meshd.unknown import Unknown, UnknownResult

_NO_REPLY: Final = Unknown(
    "`meshd up` does not report its processes", "if Ctrl-Z has suspended it, run `fg`; otherwise run `meshd down`"
)


def fetch_processes() -> Sequence[ProcessState]:
    """The lines of the project whose mesh runs; none if there is no such project.

    Raises:
        UnknownResult: the launcher does not respond.
    """
    place = find_project(os.environ)
    if place is None or place.is_overridden or discovery.find(place.runtime) is None:
        return ()
    try:
        reply = ask_launcher(place.runtime, Request("states", []), REPLY_TIMEOUT)
    except (OSError, ValueError) as error:
        raise UnknownResult([_NO_REPLY]) from error
    return [ProcessState(*each) for each in json.loads(reply.output)]


def check_processes() -> Iterator[Line]:
    """A line of ``meshd check`` for each line of the Procfile."""
    try:
        yield from map(check_process, fetch_processes())
    except UnknownResult:
        yield as_unknown(Line(PROCFILE, WARNING, _NO_REPLY.missing, hint=_NO_REPLY.hint))


def check_process(process: ProcessState) -> Line:
    """The line for one process."""
    name, text = process.name, f"{process.name} {process.reason}"
    if process.state == "failed":
        hint = f"read `meshd logs {name}`, and then run `meshd restart {name}`"
        return Line(PROCFILE, ERROR, text, hint=hint, service=process.service)
    if process.state == "starting":
        hint = f"it may still be starting: check again, or read `meshd logs {name}`"
        return as_unknown(Line(PROCFILE, WARNING, text, hint=hint, service=process.service))
    if process.state == "running":
        text = f"{name} runs, and {process.reason}"
    return Line(PROCFILE, OK, text, service=process.service, unobserved=process.state == "excluded")
