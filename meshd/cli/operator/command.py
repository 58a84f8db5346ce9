"""``meshd operator``: its flags and its output."""

from __future__ import annotations

from typing import Annotated

import typer

from meshd.cli.clock import format_time
from meshd.cli.options import parsers
from meshd.cli.options.state import StateOption, warn_if_local
from meshd.cli.output import OutputOption, emit, emit_data, print_message
from meshd.streams import require_delivery

app = typer.Typer(help="Manage operators: credentials and roles for remote access to the control plane.")

ROLES = ("viewer", "editor", "admin")
DEFAULT_TTL = 90 * 86400.0


@app.command("add")
def add(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The operator's name, as shown in the audit log.")],
    role: Annotated[
        str,
        parsers.choice_option(
            "--role",
            choices=ROLES,
            help="viewer: can read. editor: can also change the configuration. admin: can also manage join tokens and bans.",
        ),
    ] = "viewer",
    ttl: Annotated[
        float, parsers.duration_option("--ttl", help="How long the credential is valid.", show_default="90d")
    ] = DEFAULT_TTL,
    state: StateOption = None,
    output: OutputOption = "table",
) -> None:
    """Create a credential for an operator, or replace it and the role.

    The operator uses it with `meshd login` on another machine. On the control plane's machine, its own user needs no
    credential: a user who can read the state directory has full access. If systemd runs the control plane, a user with
    `sudo` also needs none.
    """
    from meshd.cli.operator.credentials import add_operator, has_credential

    is_replaced = has_credential(state, name)
    created = add_operator(state, name, role, ttl)
    if output == "table":
        warn_if_local(created["url"])
        if is_replaced:
            print_message(f"the previous credential of {name} no longer works")
        print_message(
            f"{name} has the role {role} until {format_time(created['expires'])}. Run this on the operator's machine:"
        )
        print_message(f"meshd login {created['url']} --ca-hash {created['ca_hash']}")
        print_message("and enter this credential:")
        print(created["credential"])
    else:
        emit_data(output, created)
    require_delivery(f"the new credential of {name} is lost: run this command again")


@app.command("list")
def list_(state: StateOption = None, output: OutputOption = "table") -> None:
    """List the operators, without their credentials."""
    from meshd.cli.operator.credentials import list_operators

    rows = list_operators(state)
    if output == "table":
        rows = [row | {"expires": format_time(row["expires"])} for row in rows]
    emit(
        output,
        ("name", "role", "expires", "state"),
        rows,
        empty="meshd: there are no operators except the control plane's own user",
    )


@app.command("remove")
def remove(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name, as in `meshd operator list`.")],
    state: StateOption = None,
) -> None:
    """Remove an operator. This revokes the credential immediately."""
    from meshd.cli.operator.credentials import remove_operator

    remove_operator(state, name)
    print_message(f"{name} is no longer an operator")
