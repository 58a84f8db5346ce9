"""``meshd token``: join tokens, with which a proxy gets its first certificate."""

from __future__ import annotations

import shlex
import sys
from typing import Annotated

import typer

from meshd.cli.clock import format_time
from meshd.cli.join.command import is_gateway, upstream_address
from meshd.cli.options import parsers, shared
from meshd.cli.options.state import ControlOption, StateOption, is_local, remote_control_plane, warn_if_local
from meshd.cli.output import OutputOption, emit, emit_data, print_message
from meshd.net.address import Address
from meshd.streams import require_delivery

app = typer.Typer(help="Create, list and revoke join tokens.")
DEFAULT_TTL = 600.0
"""Seconds. SPIRE's join tokens have the same lifetime."""


def join_command(url: str, token: str, upstream: Address | None) -> str:
    """The line for the shell of the new machine."""
    command = f"meshd join {url} {token}"
    return command if upstream is None else f"sudo {command} --upstream {shlex.quote(str(upstream))}"


@app.command("create")
def create(
    account: Annotated[str, typer.Argument(metavar="[SERVICE-ACCOUNT]", help="The same as --service-account.")] = "",
    service_account: Annotated[
        str,
        parsers.name_option("--service-account", help="The service account of the proxy that uses the token."),
    ] = "",
    node: Annotated[
        str,
        parsers.name_option("--node", help="Create a token for the node agent of this machine (`meshd agent`)."),
    ] = "",
    upstream: Annotated[
        Address | None,
        typer.Option(
            "--upstream",
            parser=upstream_address,
            metavar="[HOST]:PORT",
            help="The application's address on the new machine. The printed command then also starts its sidecar, and "
            "exits when the service is in the mesh.",
        ),
    ] = None,
    namespace: shared.NamespaceOption = "default",
    ttl: Annotated[
        float, parsers.duration_option("--ttl", help="How long the token is valid.", show_default="10m")
    ] = DEFAULT_TTL,
    state: StateOption = None,
    control: ControlOption = "",
    output: OutputOption = "table",
) -> None:
    """Create a single-use join token for a proxy or a machine.

    For a machine (--node) the token is for its node agent.

    Example: meshd sidecar --control https://mesh:15012 --token "$(meshd token create --service-account reviews)" ...
    """
    from meshd.cli.token.store import create_token

    if account and service_account:
        raise typer.BadParameter("a token is for only one service account")
    service_account = service_account or account
    if bool(service_account) == bool(node):
        raise typer.BadParameter("give --service-account for a proxy, or --node for a machine's agent")
    if node and upstream is not None:
        raise typer.BadParameter("this needs --service-account", param_hint="--upstream")
    created = create_token(state, namespace, service_account, ttl, remote_control_plane(state, control), node=node)
    if upstream is not None:
        created["command"] = join_command(created["join"], created["token"], upstream)
    if output == "table":
        print_message(f"valid once until {format_time(created['expires'])} for {created['identity']}")
        print_message(f"use it with --ca-hash {created['ca_hash']}")
        if join := created.get("join"):
            # If the output goes to a file, the token must not appear on the screen.
            token = created["token"] if sys.stdout.isatty() else "TOKEN"
            where = "this machine" if is_local(join) else "another machine"
            print_message(f"on {where}: {join_command(join, token, upstream)}")
            if upstream is None and not is_gateway(namespace, service_account):
                print_message("with sudo and --upstream :PORT, that command also starts the sidecar")
            warn_if_local(join)
        else:
            print_message(f"and with --control {created['control']}")
            warn_if_local(created["control"])
        print(created["token"])
    else:
        emit_data(output, created)
    require_delivery("the new token is lost: create another one")


@app.command("list")
def list_(state: StateOption = None, control: ControlOption = "", output: OutputOption = "table") -> None:
    """List the join tokens, without their secrets."""
    from meshd.cli.token.store import list_tokens

    rows = list_tokens(state, remote_control_plane(state, control))
    if output == "table":
        rows = [row | {"expires": format_time(row["expires"])} for row in rows]
    emit(output, ("id", "identity", "expires", "state"), rows, empty="meshd: there are no tokens")


@app.command("revoke")
def revoke(
    token_id: Annotated[str, typer.Argument(metavar="ID", help="The ID, as in `meshd token list`.")],
    state: StateOption = None,
    control: ControlOption = "",
) -> None:
    """Revoke a join token."""
    from meshd.cli.token.store import revoke_token

    revoke_token(state, token_id, remote_control_plane(state, control))
    print_message(f"revoked {token_id}")
