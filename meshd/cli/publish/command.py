"""``meshd publish`` and ``meshd unpublish``: the flags. ``client.py`` does the work."""

from __future__ import annotations

from typing import Annotated, NamedTuple

import typer

from meshd.cli.config.output import NOT_DONE, TimeoutOption
from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups

SiteArgument = Annotated[
    str,
    typer.Argument(
        metavar="HOST[/PATH]",
        help="The host, or one path of it with all paths below. http:// or https:// before it sets the scheme.",
    ),
]
ForceOption = Annotated[
    bool,
    typer.Option("--force", help="Continue even if the host has another service, other routes, or edited resources."),
]


class PasswordFlags(NamedTuple):
    """Basic authentication for a site."""

    password: Annotated[
        list[str] | None,
        typer.Option(
            "--password",
            metavar="USER[:HASH]",
            help="Require this user's password (repeatable). Without a hash from `meshd password`, it asks for the "
            "password, or reads it from stdin.",
        ),
    ] = None
    password_path: Annotated[
        list[str] | None,
        typer.Option(
            "--password-path",
            metavar="PATH",
            help="Require the password only for this path and all below it (repeatable).",
            show_default="the whole site",
        ),
    ] = None


@expand_flag_groups
def publish(
    *,
    service: Annotated[str, typer.Argument(metavar="SERVICE[:PORT]", help="A service of the mesh.")],
    site: SiteArgument,
    password_flags: PasswordFlags,
    redirect_www: Annotated[
        bool | None,
        typer.Option(
            "--redirect-www/--no-redirect-www",
            help="Redirect www.HOST to HOST, or the reverse if HOST begins with www.",
            show_default="as before",
        ),
    ] = None,
    namespace: Annotated[str, parsers.namespace_option(help="The namespace of the service.")] = "default",
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Print the resources, but do not apply them.")] = False,
    wait: Annotated[
        bool, typer.Option("--wait/--no-wait", help="Wait for the gateway and the certificate, and report problems.")
    ] = True,
    timeout: TimeoutOption = 60.0,
    force: ForceOption = False,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Publish a service at a host of the ingress gateway.

    If the control plane has --acme, a public host gets HTTPS and a redirect to it. The command writes a Gateway and a
    VirtualService for this host only, and `meshd unpublish` removes them. Exit code 1: nothing was changed, or the site
    is published but does not work yet. The output says what is missing.

    Example: meshd publish shop shop.example.com --password admin --password-path /admin
    """
    from meshd.cli.publish import client, plan

    parsed = client.read_site(site)
    if password_flags.password_path and not password_flags.password:
        raise typer.BadParameter("this needs --password USER", param_hint="--password-path")
    change = client.Change.read(control, dry_run=dry_run, force=force)
    destination = plan.find_destination(service, namespace, change.planner.rows)
    # Nobody should type a password for a command that fails anyway.
    planned = change.planner.publish(parsed, destination, redirect_www=redirect_www)
    if password_flags.password:
        password = client.read_site_password(password_flags.password, password_flags.password_path or (), parsed)
        planned = change.planner.publish(parsed, destination, password, redirect_www=redirect_www)
    version = change.send(planned)
    if not client.report(change, planned, destination, version if wait else "", timeout):
        raise typer.Exit(NOT_DONE)


def unpublish(
    site: SiteArgument,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the changes, but do not apply them.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Continue even if the resources were edited.")] = False,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Remove a host or path that `meshd publish` has published. Other paths of the host stay.

    Example: meshd unpublish shop.example.com
    """
    from meshd.cli.publish import client

    parsed = client.read_site(site)
    change = client.Change.read(control, dry_run=dry_run, force=force)
    change.send(change.planner.unpublish(parsed))
