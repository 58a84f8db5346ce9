"""Flags and messages of the commands that change a control plane's state: tokens, operators, bans and the CA."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.options import parsers
from meshd.cli.output import print_message
from meshd.net.address import Address, is_loopback

StateOption = Annotated[
    Path | None,
    parsers.state_option(help="The control plane's state directory.", show_default="~/.local/state/meshd/control"),
]
ControlOption = Annotated[
    str,
    typer.Option(
        "--control",
        parser=parsers.control_url,
        metavar="URL",
        help="Use a control plane on another machine. You must be logged in as an admin (`meshd login`).",
        show_default="that of the `meshd up` project, else the state directory, else the last `meshd login`",
    ),
]


def remote_control_plane(state: Path | None, control: str) -> str:
    """The control plane to use, "" for a state directory."""
    if state is not None and control:
        raise typer.BadParameter("give --state or --control, not both", param_hint="--state")
    if control or state is not None:
        return control
    from meshd.cli.clients.state import last_login_url

    return last_login_url()


def is_local(url: str) -> bool:
    """Whether a control plane's URL works only on this machine."""
    return is_loopback(Address.parse(url.removeprefix("https://").partition("#")[0]).host)


def warn_if_local(url: str) -> None:
    """Say why other machines cannot use a URL."""
    from meshd.cli.clients.state import PUBLISHED_ADDRESS, UNKNOWN_HOST

    if url.startswith(f"https://{UNKNOWN_HOST}:"):
        hint = f"replace {UNKNOWN_HOST} with an address of the control plane's machine"
        if is_loopback(os.environ.get(PUBLISHED_ADDRESS, "")):
            hint = (
                "other machines cannot reach the control plane yet: add MESHD_ADDRESS with this machine's address to "
                f".env, or MESHD_TUNNEL_ADDRESS if they are behind NAT, run `docker compose up --detach`, and {hint}"
            )
        print_message(hint)
    elif is_local(url):
        print_message(
            "the control plane accepts connections only from this machine; start it with --listen :15012 for others"
        )
