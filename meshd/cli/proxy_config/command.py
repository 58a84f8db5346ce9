"""``meshd proxy-config``: its flags."""

from __future__ import annotations

from typing import Annotated

import typer

from meshd.cli.options import shared
from meshd.cli.output import OutputOption, emit, emit_data

KIND_NAMES = ("listeners", "routes", "clusters", "endpoints", "secrets", "all")
_SPELLINGS = {spelling: name for name in KIND_NAMES for spelling in (name, name.removesuffix("s"))}
"""istioctl also accepts the singular."""


def proxy_config(
    wanted: Annotated[
        str, typer.Argument(metavar="KIND", help="listeners, routes, clusters, endpoints, secrets; or all.")
    ],
    proxy: Annotated[
        str,
        typer.Argument(
            metavar="PROXY", help="The name of the proxy, or the beginning of it. `meshd proxy-status` shows the names."
        ),
    ],
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the configuration that the control plane has created for a proxy.

    Example: meshd proxy-config routes reviews-v1.default

    `meshd pc` is a short form. `all` prints everything as JSON, or as YAML with --output yaml. To see how a proxy
    handles one request, and which line of which file is the reason, use `meshd explain`.
    """
    from meshd.cli.proxy_config.tables import KINDS, fetch_configuration

    if wanted not in _SPELLINGS and proxy in _SPELLINGS:
        wanted, proxy = proxy, wanted
    if wanted not in _SPELLINGS:
        raise typer.BadParameter(f"{wanted!r} is not valid: expected {', '.join(KIND_NAMES)}", param_hint="KIND")
    wanted = _SPELLINGS[wanted]
    snapshot, dump = fetch_configuration(proxy, control)
    if wanted == "all":
        emit_data("json" if output == "table" else output, dump)
        return
    rows, columns = KINDS[wanted]
    emit(output, columns, list(rows(snapshot)), empty=f"meshd: {proxy} has no {wanted}")
