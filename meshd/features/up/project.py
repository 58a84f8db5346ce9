"""The files that ``meshd up`` writes about its project. With them, ``app/project.py`` finds the project's mesh."""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from meshd.app.project import FILE, MARK, USED_RUNTIME
from meshd.control import discovery
from meshd.disk import files
from meshd.disk.socket_paths import short_path
from meshd.errors import UNREACHABLE, StartError
from meshd.features.up.messages import SOCKET, Reply, Request, encode
from meshd.text import first_names
from meshd.units import SECONDS

LAUNCHER_TIMEOUT: Final = 30 * SECONDS


@attrs.frozen
class Project:
    """What a ``meshd run`` needs to be a part of the mesh."""

    ports: Mapping[str, int]
    """The services, each with the value of its variable ``PORT``."""
    gateway_port: int
    launcher_pid: int
    directory: str = "."
    env_files: Sequence[str] = ()
    """Those of ``--env-file``."""
    piped: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    """The texts of the ``.env`` files that can be read only once. Each start of an application reads the others."""
    limits: Mapping[str, float] = attrs.field(factory=dict)
    """Those of ``--limit``, for all proxies."""
    flags: str = ""
    """A text that is the same for two runs with the same flags."""


def write_project(runtime: Path, project: Project) -> None:
    """Store the description in the runtime directory of its mesh, without the texts of pipes.

    A password manager uses a pipe so that its secrets are on no disk.
    """
    stored = attrs.evolve(project, piped=dict.fromkeys(project.piped, ""))
    files.write(runtime / FILE, json.dumps(attrs.asdict(stored)).encode(), flush=False)


def read_project(runtime: Path) -> Project:
    """The description in the runtime directory of a mesh."""
    stored = json.loads((runtime / FILE).read_bytes())
    return Project(**{name: stored[name] for name in attrs.fields_dict(Project) if name in stored})


def fetch_project(runtime: Path) -> Project:
    """As ``read_project``, with the texts of pipes, which only the launcher has. Raises StartError."""
    project = read_project(runtime)
    if not project.piped:
        return project
    try:
        reply = ask_launcher(runtime, Request("pipes", []), LAUNCHER_TIMEOUT)
    except (OSError, ValueError) as error:
        problem = f"`meshd up` does not send the text of {first_names(list(project.piped))}"
        raise StartError(f"{problem} ({error}): start it again", exit_code=UNREACHABLE) from error
    return attrs.evolve(project, piped=json.loads(reply.output))


def ask_launcher(runtime: Path, request: Request, timeout: float | None) -> Reply:
    """Send a request that has one reply.

    Raises:
        OSError: the launcher cannot be reached, or does not reply in time.
        ValueError: it has ended.
    """
    with socket.socket(socket.AF_UNIX) as sock, short_path(runtime.resolve() / SOCKET) as path:
        sock.settimeout(timeout)
        sock.connect(str(path))
        sock.sendall(encode(request))
        with sock.makefile("rb") as replies:
            return Reply(**json.loads(replies.readline()))


def mark_project(directory: Path, environ: Mapping[str, str]) -> None:
    """Record that ``meshd up`` has run in a directory. It also runs in a read-only one, so errors are ignored."""
    with contextlib.suppress(OSError):
        (directory / MARK).mkdir(exist_ok=True)
        files.write_if_changed(directory / MARK / ".gitignore", b"*\n")
        files.write_if_changed(directory / USED_RUNTIME, os.fsencode(discovery.runtime_directory(environ)))
        # They have no secret, and other users copy the project, too.
        for file in (MARK / ".gitignore", USED_RUNTIME):
            (directory / file).chmod(0o644)
