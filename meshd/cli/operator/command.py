"""``meshd operator``, ``login`` and ``logout``: commands for the credentials of operators."""

from __future__ import annotations

import getpass
import sys
import warnings
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.join.command import StateOption, warn_if_local, when
from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit, emit_data
from meshd.errors import StartError

# ``meshd operator``.

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Manage who can use the control plane from other machines, and with which role.",
)

ROLES = ("viewer", "editor", "admin")
TTL = 90 * 86400.0


def role(text: str) -> str:
    """Parse the name of a role."""
    return parsers.chosen(text, ROLES)


@app.command("add")
def add(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the operator, as the audit log shows it.")],
    role: Annotated[
        str,
        typer.Option(
            "--role",
            parser=role,
            metavar="|".join(ROLES),
            help="viewer: can read. editor: can also change the configuration. admin: can also manage operators, tokens and bans.",
        ),
    ] = "viewer",
    ttl: Annotated[
        float,
        typer.Option(
            "--ttl",
            parser=parsers.seconds,
            metavar="DURATION",
            help="How long the credential is valid.",
            show_default="90d",
        ),
    ] = TTL,
    state: StateOption = None,
    output: OutputOption = "table",
) -> None:
    """Create a credential for an operator, or replace it and the role.

    The operator uses it with `meshd login` on another machine. On the control plane's machine, its own user needs no
    credential: a user who can read the state directory has all rights. If systemd runs the control plane, a user with
    `sudo` also needs none.
    """
    from meshd.cli.operator.credentials import add_operator

    made = add_operator(state, name, role, ttl)
    if output == "table":
        print(
            f"meshd: {name} is {role} until {when(made['expires'])}. Run this on the operator's machine:",
            file=sys.stderr,
        )
        print(f"meshd: meshd login {made['url']} --ca-hash {made['ca_hash']}", file=sys.stderr)
        warn_if_local(made["url"])
        print("meshd: and enter this credential:", file=sys.stderr)
        print(made["credential"])
    else:
        emit_data(output, made)


@app.command("list")
def list_(state: StateOption = None, output: OutputOption = "table") -> None:
    """List the operators, without their credentials."""
    from meshd.cli.operator.credentials import list_operators

    rows = list_operators(state)
    if output == "table":
        rows = [row | {"expires": when(row["expires"])} for row in rows]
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
    """Remove an operator. The credential becomes invalid at once."""
    from meshd.cli.operator.credentials import remove_operator

    remove_operator(state, name)
    print(f"meshd: {name} is no longer an operator", file=sys.stderr)


# ``meshd login``.

CredentialOption = Annotated[
    Path | None,
    typer.Option(
        "--credential-file",
        metavar="FILE",
        help="The file with the credential; `-` is standard input.",
        show_default="asked for",
    ),
]


def login(
    url: Annotated[
        str,
        typer.Argument(parser=parsers.control_url, metavar="URL", help="The control plane: https://HOST:15012."),
    ],
    ca_hash: shared.CaHashOption = "",
    trust_bundle: shared.TrustBundleOption = None,
    credential_file: CredentialOption = None,
) -> None:
    """Log in to a control plane on another machine.

    `meshd operator add` creates the credential on the control plane's machine. After the login, `proxy-status`,
    `explain`, `analyze`, `forget` and the commands that change the configuration, such as `apply`, use that control
    plane. A control plane of yours on this machine and the flag --control take precedence. `token` and `cert ban` use
    it only with --control.

    On the control plane's machine, you need no login if systemd runs it: write `sudo` before the commands.
    """
    from meshd.app.pem import read_pem
    from meshd.cli.operator.credentials import log_in

    if not ca_hash and trust_bundle is None:
        raise typer.BadParameter(
            "give --ca-hash or --trust-bundle, so that meshd can verify the control plane", param_hint="--ca-hash"
        )
    shared.control_access(url, "", None, None, ca_hash)
    try:
        roots = read_pem(trust_bundle) if trust_bundle is not None else ""
    except OSError as error:
        raise typer.BadParameter(f"{trust_bundle}: {error.strerror}", param_hint="--trust-bundle") from error
    if credential_file is None:
        credential = _ask()
    elif str(credential_file) == "-":
        credential = sys.stdin.read(4096)
    else:
        credential = parsers.read(credential_file)
    operator = log_in(url, credential, ca_hash=ca_hash, roots=roots)
    print(f"meshd: {operator.name} is {operator.role} at {url}", file=sys.stderr)


def _ask() -> str:
    """Read the credential from the terminal without echo, or else the first line of standard input."""
    with warnings.catch_warnings():
        warnings.simplefilter("error", getpass.GetPassWarning)
        try:
            return getpass.getpass("Credential: ")
        except getpass.GetPassWarning:
            found = sys.stdin.readline().strip()
        except EOFError:
            found = ""
    if not found:
        raise typer.BadParameter(
            "there is no terminal to enter the credential: give a file", param_hint="--credential-file"
        )
    return found


# ``meshd logout``.


def logout(
    url: Annotated[
        str,
        typer.Argument(
            parser=parsers.control_url,
            metavar="URL",
            help="The control plane.",
            show_default="the one of the last login",
        ),
    ] = "",
) -> None:
    """Delete the stored credential for a control plane."""
    from meshd.cli.clients.control import log_out

    if not log_out(url):
        raise StartError("you are not logged in", exit_code=1)
    print("meshd: forgotten", file=sys.stderr)
