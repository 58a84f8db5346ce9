"""Keeps a checkout away from the fixed ports of another one.

If its database could not listen, its other processes would use that of the other checkout. So each sidecar records the
port of its application, and a new ``meshd up`` reads the records of the user's other meshes.
"""

from __future__ import annotations

import contextlib
import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from meshd.app.paths import PROJECT_LINKS
from meshd.app.proxy.command import mesh_variable
from meshd.app.proxy.port_choice import PortReport
from meshd.control import discovery
from meshd.disk import files
from meshd.features.up.procfile import Entry
from meshd.features.up.runner.ports import bind_problem_at
from meshd.net.address import Address

_RECORD_PREFIX: Final = "port-of-"
_REFERENCE: Final = re.compile(r"\$(\w+)|\$\{(\w+)(?::?-([^}]*))?\}")
_COMMENT: Final = re.compile(r"\s#[^'\"]*$")


@attrs.frozen
class UsedPort:
    """The port of a line in a running checkout."""

    directory: str
    service: str
    command: str
    host: str
    port: int
    variables: Sequence[str]
    """The names of the line's variables that have this number."""

    def is_named_by(self, command: str, environ: Mapping[str, str]) -> bool:
        """Whether the same line of this checkout has the number, itself or in a variable that it inserts."""
        text = _COMMENT.sub("", command)
        expanded = _REFERENCE.sub(lambda match: environ.get(match[1] or match[2]) or match[3] or "", text)
        return _has_number(expanded, self.port)

    def may_be_needed_by(self, command: str, environ: Mapping[str, str]) -> bool:
        """Whether nothing gives that line another port. Only its start can tell, because some servers choose one."""
        if any(name in environ and not _has_number(environ[name], self.port) for name in self.variables):
            return False
        if command == self.command:
            return True
        has_moved = "PORT" in command or _has_number(self.command, self.port)
        return command.split()[:1] == self.command.split()[:1] and not has_moved

    def problem(self, entry: Entry) -> str:
        """The error for a line that needs this port, with the change to make."""
        changed = re.sub(_number(self.port), "$PORT", entry.command)
        variable = f"${{{mesh_variable(entry.service, 'PORT')}}}"
        if changed != entry.command and "${" not in entry.command:
            change = f"in the Procfile, write `{entry.name}: {changed}`"
        else:
            change = f"in the Procfile, make {entry.name} listen at $PORT, for example with `--port $PORT`"
        users = f" ({', '.join(self.variables)})" if self.variables else ""
        return (
            f"{entry.name} needs port {self.port}, which belongs to {entry.name} in {self.directory}, so this"
            f" checkout would use that one. Stop `meshd up` there, or give each checkout its own port:\n"
            f"  {change}\n"
            f"  in .env and in the other lines, write {variable} for {self.port}{users}"
        )


def record_port(
    report: PortReport,
    command: Sequence[str],
    environ: Mapping[str, str],
    *,
    runtime: Path,
    directory: str,
    service: str,
) -> None:
    """Store the port of an application in the runtime directory of its mesh. Errors are ignored: it may have ended."""
    address = report.address
    if address is None:
        return
    line = command[-1] if "-c" in command[:2] else shlex.join(command)
    variables = [name for name, value in environ.items() if _has_number(value, address.port)]
    used = UsedPort(directory, service, line, address.host, address.port, variables)
    with contextlib.suppress(OSError):
        files.write(runtime / f"{_RECORD_PREFIX}{service}", json.dumps(attrs.asdict(used)).encode(), flush=False)


def used_ports(environ: Mapping[str, str]) -> Iterator[UsedPort]:
    """The ports at which the lines of the user's running meshes listen now."""
    for link in (discovery.runtime_directory(environ) / PROJECT_LINKS).glob("*"):
        if discovery.find(link) is None:
            continue
        # The mesh may end at any time.
        with contextlib.suppress(OSError):
            for record in link.glob(f"{_RECORD_PREFIX}*"):
                used = UsedPort(**json.loads(record.read_bytes()))
                if bind_problem_at(Address(used.host, used.port)):
                    yield used


def _number(port: int) -> str:
    return rf"(?<![\w.]){port}(?![\w.])|(?<=-[A-Za-z]){port}\b"


def _has_number(text: str, port: int) -> bool:
    return re.search(_number(port), text) is not None
