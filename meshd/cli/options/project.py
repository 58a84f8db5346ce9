"""How a proxy or an agent without ``--control`` joins the mesh of a ``meshd up`` project."""

from __future__ import annotations

import os
from pathlib import Path

from meshd.app.process import journal
from meshd.app.project import RUNTIME_VARIABLE, find_runtime
from meshd.cli.options.shared import Settings
from meshd.features import load_part


def enter_project(detail: str = "") -> Path | None:
    """Make this process a part of its project's mesh. Returns and raises as ``find_runtime``."""
    runtime = find_runtime(os.environ)
    if runtime is not None and os.environ.get(RUNTIME_VARIABLE) != str(runtime):
        journal.report(f"meshd: using the `meshd up` mesh of this directory{detail}", journal.INFO)
        # The process publishes its own sockets there, so that commands find it.
        os.environ[RUNTIME_VARIABLE] = str(runtime)
    return runtime


def with_project_mesh(settings: Settings) -> Settings:
    """The settings for the project's mesh, if this is a project and --control names no other."""
    runtime = None if settings.control.url else enter_project()
    if runtime is None:
        return settings
    in_project: Settings = load_part("up", "proxy_settings")(settings, runtime)
    return in_project
