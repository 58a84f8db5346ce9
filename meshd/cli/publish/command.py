"""``meshd publish`` and ``meshd unpublish``: the flags. ``client.py`` does the work."""

from __future__ import annotations

import functools
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from meshd.cli.config.output import NOT_DONE, TimeoutOption
from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.output import output_option
from meshd.errors import ConfigError

if TYPE_CHECKING:
    from meshd.cli.publish.plan import SiteOptions
    from meshd.config.documents.passwords import SitePassword
    from meshd.config.documents.publish import Site

SITE_METAVAR = "HOST[:PORT][/PATH]"
SITE_HELP = "The host, or one path of it with all paths below. http:// or https:// before it sets the scheme."
ForceOption = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Continue even if the host has another service, other routes or edited resources, or if a protected path "
        "becomes public.",
    ),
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
    no_password: Annotated[
        bool,
        typer.Option(
            "--no-password", help="Remove the site's password, and exempt it from those of the service's other sites."
        ),
    ] = False


class SiteFlags(NamedTuple):
    """How the gateway serves a site. A site keeps these settings until a flag changes them."""

    redirect_www: Annotated[
        bool | None,
        typer.Option(
            "--redirect-www/--no-redirect-www",
            help="Redirect www.HOST to HOST, or the reverse if HOST begins with www.",
            show_default="as before",
        ),
    ] = None
    strip_prefix: Annotated[
        bool | None,
        typer.Option(
            "--strip-prefix/--no-strip-prefix",
            help="Remove PATH from each request, so that the service gets /users for /api/users.",
            show_default="as before",
        ),
    ] = None
    host_header: Annotated[
        str | None,
        typer.Option(
            "--host-header",
            metavar="HOST[:PORT]",
            help="Send this Host header to the service, as in localhost:5173. '' sends that of the client again.",
            show_default="as before",
        ),
    ] = None
    cert: Annotated[
        Path | None,
        typer.Option(
            "--cert",
            metavar="FILE",
            readable=False,
            help="Serve HTTPS with this certificate and its intermediates (PEM). The gateway reads the file, and "
            "reloads it after a change. In Compose, the control plane stores a copy instead.",
        ),
    ] = None
    key: Annotated[
        Path | None,
        typer.Option("--key", metavar="FILE", readable=False, help="Its private key.", show_default="in the same file"),
    ] = None
    no_cert: Annotated[
        bool, typer.Option("--no-cert", help="Replace the files of an earlier --cert with an automatic certificate.")
    ] = False

    def options(self, site: Site, port: int, *, force: bool, drops_password: bool = False) -> SiteOptions:
        """Check the flags and the files."""
        from meshd.cli.publish.client import read_certificate
        from meshd.cli.publish.plan import SiteOptions
        from meshd.config.documents.publish import parse_host_header, www_alias

        if self.key and not self.cert:
            raise typer.BadParameter("this needs --cert FILE", param_hint="--key")
        if self.cert and (self.no_cert or site.https is False):
            raise typer.BadParameter("a certificate contradicts http:// and --no-cert", param_hint="--cert")
        try:
            host_header = self.host_header and parse_host_header(self.host_header)
        except ConfigError as error:
            raise typer.BadParameter(error.message, param_hint="--host-header") from error
        files = content = None
        if self.cert:
            alias = www_alias(site.host) if self.redirect_www else ""
            hosts = [site.host, alias] if alias else [site.host]
            files, content = read_certificate(self.cert, self.key, hosts, force=force)
        return SiteOptions(
            port,
            self.redirect_www,
            self.strip_prefix,
            host_header,
            files,
            self.no_cert,
            drops_password,
            content=content,
        )


@expand_flag_groups
def publish(
    *,
    service: Annotated[
        str, typer.Argument(metavar="[SERVICE[:PORT]]", help="A service of the mesh.", show_default=False)
    ] = "",
    site: Annotated[str, typer.Argument(metavar=f"[{SITE_METAVAR}]", help=SITE_HELP, show_default=False)] = "",
    password_flags: PasswordFlags,
    site_flags: SiteFlags,
    namespace: Annotated[str, parsers.namespace_option(help="The namespace of the service.")] = "default",
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Print the resources, but do not apply them.")] = False,
    wait: Annotated[
        bool, typer.Option("--wait/--no-wait", help="Wait for the gateway and the certificate, and report problems.")
    ] = True,
    timeout: TimeoutOption = 60.0,
    force: ForceOption = False,
    output: Annotated[str, output_option(help="The format of the list of sites.")] = "table",
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Publish a service at a host of the ingress gateway, or list the sites.

    If the control plane has --acme, a public host gets HTTPS and a redirect to it. With https://, a name such as
    shop.localhost gets a certificate from meshd's local CA. The command writes resources for this host only, and `meshd
    unpublish` removes them. Exit code 1: nothing was changed, or the site is published but fails or is bypassed. The
    output says what is missing.

    Example: meshd publish shop shop.example.com --password admin --password-path /admin
    """
    from meshd.cli.clients.changes import after_change
    from meshd.cli.publish import client, plan

    if not site:
        if service or any(password_flags) or site_flags != SiteFlags():
            raise typer.BadParameter("give SERVICE and HOST, as in `meshd publish shop shop.localhost`, or neither")
        client.list_sites(control, output)
        return
    if output != "table":
        raise typer.BadParameter("this is for the list of sites; --dry-run prints the resources", param_hint="--output")
    parsed, port = client.read_site(site)
    if password_flags.password_path and not password_flags.password:
        raise typer.BadParameter("this needs --password USER", param_hint="--password-path")
    if password_flags.no_password and password_flags.password:
        raise typer.BadParameter("this contradicts --password", param_hint="--no-password")
    options = site_flags.options(parsed, port, force=force, drops_password=password_flags.no_password)
    change = client.Change.read(control, dry_run=dry_run, force=force)
    destination = plan.find_destination(service, namespace, change.planner.rows)

    @functools.cache
    def password() -> SitePassword:
        return client.read_site_password(password_flags.password or (), password_flags.password_path or (), parsed)

    def make_plan(planner: plan.Planner) -> plan.Plan:
        # Nobody should type a password for a command that fails anyway.
        planned = planner.publish(parsed, destination, None, options)
        return planner.publish(parsed, destination, password(), options) if password_flags.password else planned

    planned, version = change.send(make_plan)
    with after_change(not dry_run, "the site is stored"):
        works = client.report(change, planned, destination, version if wait else "", timeout)
    if not works:
        raise typer.Exit(NOT_DONE)


def unpublish(
    site: Annotated[str, typer.Argument(metavar=SITE_METAVAR, help=SITE_HELP)],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the changes, but do not apply them.")] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Continue even if the resources were edited, or if a protected path becomes public."
        ),
    ] = False,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Remove a host or path that `meshd publish` has published. Other paths of the host stay.

    Example: meshd unpublish shop.example.com
    """
    from meshd.cli.publish import client

    parsed, _ = client.read_site(site)
    change = client.Change.read(control, dry_run=dry_run, force=force)
    change.send(lambda planner: planner.unpublish(parsed))
