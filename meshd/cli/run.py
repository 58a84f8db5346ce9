"""``meshd run``."""

from __future__ import annotations

from typing import Annotated

import typer

from meshd.cli.options import shared
from meshd.cli.options.shared import grouped
from meshd.cli.sidecar import Application, Beyond, Places, settings_of, workload_of


@grouped
def run_application(
    *,
    command: Annotated[
        list[str],
        typer.Argument(
            metavar="-- COMMAND...", help="The application, with the command that starts it without a mesh."
        ),
    ],
    application: Application,
    places: Places,
    beyond: Beyond,
    reaching: shared.Reaching,
    namespace: shared.NamespaceOption = "default",
    service_account: shared.ServiceAccountOption = "",
    label: shared.LabelsOption = None,
    config: shared.ConfigOption = None,
    running: shared.Running,
) -> None:
    """Run an application together with its sidecar.

    The sidecar runs in this process, and the application is its child process. The flags are those of `meshd
    sidecar`. The application starts when the mesh is ready. It finds the services of the mesh by name, because
    http_proxy is set. When it ends, this command drains the sidecar and returns the exit code of the application.
    Standard output is only for the application: the log and the access log of meshd go to standard error.

    Example: meshd run --upstream :8080 --service reviews -- python app.py 8080
    """
    if running.takeover:
        raise typer.BadParameter(
            "`meshd run` does not support this: the new process would start the application again",
            param_hint="--takeover",
        )
    workload = workload_of(application, beyond, namespace, service_account, label)
    settings = settings_of(application, places, beyond, reaching, workload=workload, config=config)
    from meshd.app.proxy.run import run

    raise typer.Exit(run(running.told(settings), command))
