"""``meshd accept-loss``: removes the resources that stay in force although their source has lost them."""

from __future__ import annotations

import os
from typing import Annotated
from urllib.parse import urlencode

import typer

from meshd.cli.options import shared
from meshd.cli.output import print_message
from meshd.errors import MeshdError


def accept_loss(
    source: Annotated[
        str, typer.Argument(metavar="SOURCE", help="The source as `meshd check` names it, such as files or etcd.")
    ],
    proxy: Annotated[
        str,
        typer.Option(
            metavar="NAME",
            help="A proxy with --config on this machine, instead of the control plane: its name, PID or admin address.",
        ),
    ] = "",
    control: shared.ControlOrConsoleOption = "",
) -> None:
    """Accept that a store or registry has lost its content.

    If a directory is gone or unmounted, or a store or registry has lost its data, its last resources stay active, and
    `meshd check` fails. Restore the content if you can. Otherwise, this command applies what the source contains
    now. That removes the lost resources, including policies that deny requests. You must be an editor, or the
    control plane's user on its machine. Exit code 1: the source has lost nothing.
    """
    from meshd.cli.clients.control import send_operator_request
    from meshd.cli.clients.runner import run_async
    from meshd.protocol.messages.operator import LostSource

    if proxy:
        run_async(_accept_at_proxy, proxy, source)
    else:
        send_operator_request(control, LostSource, "accept-loss", LostSource(source))
    print_message(f"the loss is accepted: only the present content of {source} stays active")


async def _accept_at_proxy(name: str, source: str) -> None:

    from meshd.app.process.runtime import open_dependencies
    from meshd.cli.clients.changes import is_outcome_lost, unconfirmed_change
    from meshd.cli.clients.meshes import hot_restart_directory
    from meshd.cli.clients.proxy import client_of, find_proxies

    async with open_dependencies() as deps:
        for proxy in await find_proxies([name], hot_restart_directory(os.environ)):
            async with client_of(deps, proxy) as client:
                try:
                    await client.request("POST", f"accept_loss?{urlencode({'source': source})}")
                except MeshdError as error:
                    if is_outcome_lost(error):
                        raise unconfirmed_change(str(error), "`meshd check` shows the present state") from error
                    raise
