"""``meshd run``."""

from __future__ import annotations

from typing import Annotated

import typer

from meshd.app.settings import Application
from meshd.cli.options import shared
from meshd.cli.options.project import enter_project
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.sidecar import SidecarFlags, prepare_sidecar


@expand_flag_groups
def run_application(
    *,
    command: Annotated[
        list[str],
        typer.Argument(metavar="-- COMMAND...", help="The application's command and arguments."),
    ],
    flags: SidecarFlags,
    proxy_flags: shared.ProxyFlags,
) -> None:
    """Run an application together with its sidecar.

    The sidecar runs in this process, and the application is its child process. The flags are those of `meshd sidecar`.
    The application starts when the mesh is ready. It reaches mesh services by name, because http_proxy is set. When it
    exits, this command drains the sidecar and returns the application's exit code. Standard output is only for the
    application: meshd's log and access log go to standard error.

    In a directory in which `meshd up` runs, the application joins that mesh.

    Example: meshd run --upstream :8080 --service reviews -- python app.py 8080
    """
    if proxy_flags.takeover:
        raise typer.BadParameter(
            "`meshd run` does not support this: the new process would start the application again",
            param_hint="--takeover",
        )
    settings = proxy_flags.apply_to(prepare_sidecar(flags))
    if settings.finds_upstream and (settings.workers != 1 or settings.envoy or settings.workload.group):
        raise typer.BadParameter(
            "`auto` does not work with --workers, --envoy or --group: give the port", param_hint="--upstream"
        )
    from meshd.app.proxy.run import run

    application = Application(tuple(command))
    names_mesh = settings.control.url or settings.is_standalone or settings.plain
    if not names_mesh and (runtime := enter_project(", with its .env variables")) is not None:
        from meshd.app.up.membership import join_project

        settings, application = join_project(settings, command, runtime)
    raise typer.Exit(run(settings, application))
