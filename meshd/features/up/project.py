"""The files that ``meshd up`` writes about its project. With them, ``app/project.py`` finds the project's mesh."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from meshd.app.project import FILE, MARK, USED_RUNTIME
from meshd.control import discovery
from meshd.disk import files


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


def write_project(runtime: Path, project: Project) -> None:
    """Store the description in the runtime directory of its mesh."""
    files.write(runtime / FILE, json.dumps(attrs.asdict(project)).encode(), flush=False)


def read_project(runtime: Path) -> Project:
    """The description in the runtime directory of a mesh."""
    stored = json.loads((runtime / FILE).read_bytes())
    return Project(**{name: stored[name] for name in attrs.fields_dict(Project) if name in stored})


def mark_project(directory: Path, environ: Mapping[str, str]) -> None:
    """Record that ``meshd up`` has run in a directory. It also runs in a read-only one, so errors are ignored."""
    with contextlib.suppress(OSError):
        (directory / MARK).mkdir(exist_ok=True)
        files.write_if_changed(directory / MARK / ".gitignore", b"*\n")
        files.write_if_changed(directory / USED_RUNTIME, os.fsencode(discovery.runtime_directory(environ)))
        # They have no secret, and other users copy the project, too.
        for file in (MARK / ".gitignore", USED_RUNTIME):
            (directory / file).chmod(0o644)
