"""``meshd run``."""

from __future__ import annotations

from typing import Annotated, Final

import attrs
import typer

from meshd.app.settings import Application, Logging
from meshd.cli.options import shared
from meshd.cli.options.project import enter_project
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.sidecar import SidecarFlags, prepare_sidecar
from meshd.features import load_part

QUIET_LOGGING: Final = {"log_level": ("level", "warning"), "access_log": ("access_log", "off")}
"""In a project, these flags have other defaults. Each has its field in ``Logging``, and its value."""


@expand_flag_groups
def run_application(
    *,
    ctx: typer.Context,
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

    In a directory in which `meshd up` runs, the application joins that mesh. meshd then prints only
    warnings, unless you give --log-level or --access-log.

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
        settings, application = load_part("up", "run_settings")(settings, command, runtime)
        settings = attrs.evolve(settings, logging=_quiet_by_default(settings.logging, ctx))
    raise typer.Exit(run(settings, application))


def _quiet_by_default(logging: Logging, ctx: typer.Context) -> Logging:
    for flag, (field, value) in QUIET_LOGGING.items():
        source = ctx.get_parameter_source(flag)
        if source is not None and source.name == "DEFAULT":
            logging = attrs.evolve(logging, **{field: value})
    return logging
