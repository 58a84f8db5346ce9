"""``meshd login`` and ``meshd logout``: their flags and their output."""

from __future__ import annotations

import getpass
import sys
import warnings
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.options import parsers, shared
from meshd.cli.output import print_message
from meshd.errors import StartError
from meshd.streams import wait_for_readers

CredentialOption = Annotated[
    Path | None,
    parsers.file_option(
        "--credential-file",
        help="The file with the credential; `-` is standard input.",
        show_default="a prompt on the terminal",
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

    `meshd operator add` creates the credential on the control plane's machine. After the login, commands such as
    `proxy-status`, `explain`, `apply`, `token` and `cert ban` use that control plane. The flag --control, a project of
    `meshd up` and your own control plane on this machine take precedence. For `token` and `cert ban`, so does the state
    directory of a stopped one.

    On the control plane's machine, you need no login if systemd runs it: use `sudo`.
    """
    from meshd.app.pem import read_pem
    from meshd.cli.login.verify import log_in

    if not ca_hash and trust_bundle is None:
        raise typer.BadParameter(
            "give --ca-hash or --trust-bundle, so that meshd can verify the control plane", param_hint="--ca-hash"
        )
    shared.ControlFlags(url, "", None, None, ca_hash).access()
    try:
        roots = read_pem(trust_bundle) if trust_bundle is not None else ""
    except OSError as error:
        raise typer.BadParameter(f"{trust_bundle}: {error.strerror}", param_hint="--trust-bundle") from error
    if credential_file is None:
        credential = _read_credential()
    elif str(credential_file) == "-":
        credential = sys.stdin.read(4096)
    else:
        credential = parsers.read_file(credential_file)
    operator = log_in(url, credential, ca_hash=ca_hash, roots=roots)
    print_message(f"logged in to {url} as {operator.name}, with the role {operator.role}")


def _read_credential() -> str:
    """Read the credential from the terminal without echo, or else the first line of standard input."""
    wait_for_readers()
    with warnings.catch_warnings():
        warnings.simplefilter("error", getpass.GetPassWarning)
        try:
            return getpass.getpass("Credential: ")
        except getpass.GetPassWarning:
            credential = sys.stdin.readline(4096).strip()
        except EOFError:
            credential = ""
    if not credential:
        raise typer.BadParameter(
            "there is no terminal to enter the credential: give a file", param_hint="--credential-file"
        )
    return credential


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
    from meshd.cli.clients.logins import find_login, log_out

    left = log_out(url)
    if not left:
        raise StartError("you are not logged in", exit_code=1)
    print_message(f"logged out of {left}")
    if (remaining := find_login()) is not None:
        print_message(f"your last login is now {remaining.url}")
