"""Decides the state of each line of the Procfile, for ``meshd up --detach``, ``status`` and ``check``. Pure.

A Procfile does not say which lines are servers, and a worker looks the same as a server that starts slowly. So a line
must respond only if the Procfile shows that it has a port, or once it has opened one. Any other line gets some time to
open a port or to fail, and then counts as a worker.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import attrs

from meshd.app.proxy.auto_upstream import LISTEN_TIMEOUT, MAX_WAIT
from meshd.app.proxy.command import mesh_variable
from meshd.app.proxy.port_choice import PortProtocol
from meshd.children import describe_exit
from meshd.features.up.lines import OwnAddress, url_of
from meshd.features.up.plan import MAIN_SERVICE, RELEASE_SERVICE
from meshd.features.up.procfile import Entry
from meshd.protocol.messages.processes import ProcessState
from meshd.units import SECONDS

WORKER_TIME: Final = 3 * SECONDS
"""How long a line with ``worker`` in its name can fail before it counts as started. Others get ``LISTEN_TIMEOUT``."""
_REFERENCE: Final = re.compile(r"\$\{?(\w+)")


@attrs.frozen
class Progress:
    """What is known about the present process of a line."""

    began: float | None = None
    """Trio's time; None until its command is released."""
    address: OwnAddress | None = None
    has_listened: bool = False
    lacks_port: bool = False
    """Whether the sidecar has said so. It reports a port only seconds later if its server does not answer."""
    is_silent: bool = False
    """Whether its address has not responded yet."""

    def with_address(self, own: OwnAddress | None, service: str) -> Progress:
        """The progress after a report of the sidecar. None means that there has been no port for some time."""
        protocol = own and own.protocol
        # The sidecar takes a long silence for plain TCP, but this line is an HTTP server by convention.
        stays_silent = self.is_silent and protocol is PortProtocol.TCP and service == MAIN_SERVICE
        is_silent = protocol is PortProtocol.UNKNOWN or stays_silent
        return Progress(
            self.began, own, self.has_listened or own is not None, lacks_port=own is None, is_silent=is_silent
        )


def is_server(entry: Entry, entries: Iterable[Entry]) -> bool:
    """Whether the Procfile shows that a line has a port."""
    if entry.service == RELEASE_SERVICE:
        return False
    if entry.service == MAIN_SERVICE or "PORT" in _REFERENCE.findall(entry.command):
        return True
    variables = {mesh_variable(entry.service, "URL"), mesh_variable(entry.service, "PORT")}
    return any(variables.intersection(_REFERENCE.findall(each.command)) for each in entries)


def exited_state(entry: Entry, code: int, *, must_listen: bool) -> ProcessState:
    """The state of a line whose command has ended."""
    reason = f"has exited ({describe_exit(code)})"
    if must_listen and not code:
        reason += ", but a server must keep running"
    return ProcessState(entry.name, entry.service, "failed" if code or must_listen else "done", reason, exit_code=code)


def running_state(
    entry: Entry, progress: Progress, now: float, *, must_listen: bool, gateway_port: int
) -> ProcessState:
    """The state of a line whose command has not ended."""
    process = ProcessState(entry.name, entry.service, "starting", "has not begun")
    if progress.began is None:
        return process
    age, own = now - progress.began, progress.address
    if entry.service == RELEASE_SERVICE:
        return process._replace(reason="has not finished")
    if own is not None and not progress.is_silent:
        url = url_of(entry.service, own, gateway_port)
        reason = f"is at {url}" if url else f"listens at {own.address}"
        return process._replace(state="serving", reason=reason, url=url)
    if own is None and progress.has_listened:
        return process._replace(state="failed", reason="has closed its port")
    if own is not None or must_listen:
        reason = f"listens at {own.address}, but does not respond" if own else "does not listen at any port"
        # After this time, its requests no longer wait.
        return process._replace(state="starting" if age < MAX_WAIT else "failed", reason=reason)
    is_worker = age >= WORKER_TIME if "worker" in entry.service else age >= LISTEN_TIMEOUT and progress.lacks_port
    return process._replace(state="running", reason="has no port", is_new=not is_worker)


def excluded_state(entry: Entry) -> ProcessState:
    """The state of a line that ``--except`` names."""
    return ProcessState(entry.name, entry.service, "excluded", "is left out with --except")
