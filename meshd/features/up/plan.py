"""The settings of ``meshd up``, and the command lines of its processes. Pure."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from meshd.app.settings import ListenAddress
from meshd.errors import WRONG_USAGE, StartError
from meshd.features.up.procfile import Entry
from meshd.net.address import Address
from meshd.proxy.flags import Setting

Command = tuple[str, ...]

GATEWAY_PORT: Final = 15080
"""Applications use 8000 and 8080 themselves."""
GATEWAY_ADDRESS: Final = ListenAddress.default("127.0.0.1", GATEWAY_PORT)
CONSOLE_ADDRESS: Final = ListenAddress.default("127.0.0.1", 15081)
FIRST_PORT: Final = 21000
"""The first value of ``PORT``. foreman's 5000 is also the port of Flask, which ignores the variable."""
PORT_STEP: Final = 100
"""As in foreman."""
MAX_PORT: Final = 65535
GATEWAY_NAMESPACE: Final = "istio-system"
GATEWAY_SERVICE: Final = "istio-ingressgateway"
GATEWAY_LABELS: Final = {"istio": "ingressgateway"}
MAIN_SERVICE: Final = "web"
RELEASE_SERVICE: Final = "release"
"""Heroku's name for the command that prepares a release, such as the migrations of a database."""
COMMAND_SERVICE: Final = "tests"
"""The identity of the command after ``--``."""

FILES_PER_SIDECAR: Final = 16
"""The open files of a sidecar without requests, beside its port for each line (measured: 14)."""
OTHER_FILES: Final = 128
"""Those of the gateway and the process, and a few connections."""

PYTHON: Final = (sys.executable, "-P", "-m")
"""Without ``-P``, a file of the project could replace a module of meshd or Python."""
_LOADER: Final = "meshd.app.process.launcher"
_SHELL: Final = ("/bin/sh", "-c", 'read -r _ && exec /bin/sh -c "$0" 2>&1')
"""It waits for an empty line, which the launcher sends when all services can be called. The application's errors go to
its terminal, so that only the sidecar writes to the log."""


@attrs.frozen(kw_only=True)
class UpSettings:
    """The flags. Without files, the default ones apply."""

    procfile: Path | None = None
    env_files: tuple[Path, ...] = ()
    excluded: tuple[str, ...] = ()
    port: ListenAddress = GATEWAY_ADDRESS
    command: Command = ()
    limits: tuple[Setting, ...] = ()
    verbose: bool = False
    colour: bool = False

    @property
    def changes_mesh(self) -> bool:
        """Whether a flag is given that only a new mesh can follow."""
        return bool(self.procfile or self.env_files or self.excluded or self.limits or self.port.explicit)


@attrs.frozen
class Layout:
    """The processes of one run, and their addresses."""

    entries: tuple[Entry, ...]
    """Those that the launcher starts."""
    excluded: tuple[Entry, ...]
    runtime: Path
    gateway: Address
    console: Address
    notes: tuple[str, ...]
    """What the user must know about the variables."""
    contested: Mapping[str, str] = attrs.field(factory=dict)
    """The services that may need a port of another checkout, each with the error for that case. They start first."""


def host_of(service: str) -> str:
    """The host of a service at the gateway. Browsers resolve it without DNS (RFC 6761)."""
    return f"{service}.localhost"


def select_entries(entries: Sequence[Entry], excluded: Sequence[str]) -> tuple[Entry, ...]:
    """The entries to start.

    Raises:
        StartError: an excluded one does not exist.
    """
    for name in excluded:
        if not any(name in {entry.name, entry.service} for entry in entries):
            names = ", ".join(entry.name for entry in entries)
            raise StartError(f"--except {name}: the Procfile has only {names}", exit_code=WRONG_USAGE)
    return tuple(entry for entry in entries if {entry.name, entry.service}.isdisjoint(excluded))


def wanted_ports(entries: Sequence[Entry], variables: Mapping[str, str]) -> dict[str, int]:
    """The value of ``PORT`` for each service, if that port is free. The user's own value is for the main service.

    Raises:
        StartError: that value is not a port.
    """
    text = variables.get("PORT") or str(FIRST_PORT)
    if not (text.isascii() and text.isdigit() and len(text) <= len(str(MAX_PORT)) and 0 < int(text) <= MAX_PORT):
        raise StartError(f"PORT={text[:80]!r} is not a port: correct or remove it in .env, or in your environment")
    services = sorted((entry.service for entry in entries), key=lambda service: service != MAIN_SERVICE)
    ports = {}
    for index, service in enumerate(services):
        port = int(text) + index * PORT_STEP
        ports[service] = port if port <= MAX_PORT else FIRST_PORT
    return ports


def check_open_files(lines: int, sidecars: int, limit: int) -> None:
    """Refuse a Procfile whose sidecars do not fit into one process. Raises StartError."""
    needed = sidecars * (lines + FILES_PER_SIDECAR) + OTHER_FILES
    if needed > limit:
        raise StartError(
            f"the sidecars of {sidecars} lines need {needed} open files, but the hard limit is {limit}:"
            " raise it (`ulimit -Hn` shows it, and /etc/security/limits.conf sets it), or leave out lines with --except"
        )


def control_command(layout: Layout) -> Command:
    """The command line of the control plane."""
    return (*PYTHON, _LOADER, "--lazy", "meshd.features.up.control", str(layout.runtime), str(layout.console))


def proxies_command(layout: Layout) -> Command:
    """The command line of the process with the gateway and the sidecars."""
    arguments = (layout.runtime, layout.gateway, len(layout.entries))
    return (*PYTHON, _LOADER, "meshd.features.up.proxies", *map(str, arguments))


def application_command(entry: Entry) -> Command:
    """The command line of a Procfile's entry."""
    return (*_SHELL, entry.command)


def client_command(command: Command) -> Command:
    """The command line of the user's command with its sidecar."""
    flags = ("--service", COMMAND_SERVICE, "--log-level", "warning", "--access-log", "off")
    return (*PYTHON, "meshd", "run", *flags, "--", *command)
