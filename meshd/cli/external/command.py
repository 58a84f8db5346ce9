"""``meshd external``: the flags."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from meshd.cli.config.output import STORED, DryRunOption, TimeoutOption
from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.output import OutputOption, emit

if TYPE_CHECKING:
    from meshd.cli.external.plan import ApiOptions, Plan

app = typer.Typer(help="Let some services call an external API, with a key that they never see.")

HostArgument = Annotated[
    str, typer.Argument(metavar="HOST[:PORT]", help="The API's host, and its port for HTTPS if that is not 443.")
]
NamespaceOption = Annotated[str, parsers.namespace_option(help="The namespace of the resources and of the services.")]
WaitOption = Annotated[bool, typer.Option("--wait/--no-wait", help="Wait until the proxies run the change.")]


class ApiFlags(NamedTuple):
    """How the sidecars call an API. It keeps these settings until a flag changes them."""

    bearer_file: Annotated[
        Path | None,
        typer.Option(
            "--bearer-file",
            metavar="FILE",
            readable=False,
            help="Send the key in this file as `Authorization: Bearer KEY`. `-` is standard input.",
        ),
    ] = None
    header_file: Annotated[
        list[str] | None,
        typer.Option(
            "--header-file",
            metavar="NAME=FILE",
            help="Send the content of this file in the header NAME, as in x-api-key=key.txt (repeatable).",
        ),
    ] = None
    remove_header: Annotated[
        list[str] | None,
        typer.Option("--remove-header", metavar="NAME", help="Stop sending a header, and delete its key (repeatable)."),
    ] = None
    ca_file: Annotated[
        Path | None,
        typer.Option(
            "--ca-file",
            metavar="FILE",
            readable=False,
            help="Verify the API's certificate with these CA certificates (PEM).",
            show_default="the system's CAs",
        ),
    ] = None
    allow_intercepts: Annotated[
        bool | None,
        typer.Option(
            "--allow-intercepts/--no-allow-intercepts",
            help="Give the keys to the machine of everyone who runs `meshd intercept` for these services.",
            show_default="as before, at first no",
        ),
    ] = None

    def options(self, port: int) -> ApiOptions:
        """Check the flags, and read the files."""
        from meshd.cli.external import client, plan

        keys = client.read_keys(self.bearer_file, self.header_file or ())
        removed = tuple(dict.fromkeys(name.lower() for name in self.remove_header or ()))
        if any(key.header in removed for key in keys):
            raise typer.BadParameter("another flag gives this header a key", param_hint="--remove-header")
        ca_certificates = "" if self.ca_file is None else client.read_ca_certificates(self.ca_file)
        return plan.ApiOptions(port, (), keys, removed, ca_certificates, self.allow_intercepts)


@app.command("add")
@expand_flag_groups
def add(
    *,
    host: HostArgument,
    services: Annotated[
        list[str] | None,
        typer.Option(
            "--for",
            envvar="MESHD_EXTERNAL_ADD_FOR",
            metavar="SERVICE",
            help="A service that may call the host: NAME, NAME.NAMESPACE, or the service account NAMESPACE/ACCOUNT "
            "(repeatable). It replaces the earlier services.",
            show_default="as before",
        ),
    ] = None,
    flags: ApiFlags,
    namespace: NamespaceOption = "default",
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print the resources without the keys, but do not apply them.")
    ] = False,
    print_keys: Annotated[
        bool, typer.Option("--print-keys", help="With --dry-run, also print the Secrets, with the keys in clear text.")
    ] = False,
    force: Annotated[bool, typer.Option("--force", help="Continue even if other resources have this host.")] = False,
    wait: WaitOption = True,
    timeout: TimeoutOption = 60.0,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Let these services, and no others, call a host. Repeat it to change the services or a key.

    The applications call http://HOST without a key. Their sidecars add TLS and the key.

    Example: meshd external add api.pay.example.com --for worker --bearer-file key.txt
    """
    from meshd.cli.clients.changes import after_change
    from meshd.cli.external import client

    if print_keys and not dry_run:
        raise typer.BadParameter("this needs --dry-run", param_hint="--print-keys")
    name, port = client.parse_host(host)
    options = flags.options(port)
    configuration = client.Configuration.read(control)

    def make_plan(present: client.Configuration, is_forced: bool) -> Plan:
        return present.plan_addition(name, namespace, services or (), options, force=is_forced)

    if dry_run:
        client.print_resources(make_plan(configuration, force), with_keys=print_keys)
        return
    plan = configuration.send(make_plan, force=force, dry_run=False, wait=wait, timeout=timeout)
    if wait:
        with after_change(bool(plan.writes), STORED):
            configuration.check_calls(plan)


@app.command("list")
def list_hosts(output: OutputOption = "table", control: shared.ControlOrConsoleOption = "") -> None:
    """List the external hosts that only some services may call, and the headers that carry their keys."""
    from meshd.cli.external import client, plan

    rows = plan.api_rows(client.Configuration.read(control).rows)
    emit(output, plan.COLUMNS, rows, empty="meshd: there is no external API; add one with `meshd external add`")


@app.command("remove")
def remove(
    host: HostArgument,
    *,
    namespace: NamespaceOption = "default",
    dry_run: DryRunOption = False,
    force: Annotated[bool, typer.Option("--force", help="Continue even if other resources need this host.")] = False,
    wait: WaitOption = True,
    timeout: TimeoutOption = 60.0,
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Delete the resources and the keys of a host.

    Example: meshd external remove api.pay.example.com
    """
    from meshd.cli.external import client, plan

    name, _ = client.parse_host(host)

    def make_plan(present: client.Configuration, _is_forced: bool) -> Plan:
        return plan.ExternalApi(name, namespace, present.rows).remove()

    client.Configuration.read(control).send(make_plan, force=force, dry_run=dry_run, wait=wait, timeout=timeout)
