"""``meshd proxy-config``: its flags."""

from __future__ import annotations

from typing import Annotated, NamedTuple

import typer

from meshd.cli.options import shared
from meshd.cli.output import OutputOption, emit, emit_data

PAGES = {
    "log": "/logging",
    "stats": "/stats",
    "metrics": "/stats/prometheus",
    "hosts": "/clusters",
    "bootstrap": "/server_info",
}
"""The kinds that are admin pages of the proxy."""
KIND_NAMES = ("listeners", "routes", "clusters", "endpoints", "secrets", "all", *PAGES)
_SPELLINGS = {spelling: name for name in KIND_NAMES for spelling in (name, name.removesuffix("s"))}
"""istioctl also accepts the singular."""
_SHORT_NAMES = {"l": "listeners", "r": "routes", "c": "clusters", "ep": "endpoints", "s": "secrets", "a": "all"}


class Filters(NamedTuple):
    """The rows to show."""

    port: Annotated[str, typer.Option("--port", metavar="PORT", help="Only rows with this port.")] = ""
    address: Annotated[str, typer.Option("--address", metavar="IP", help="Only listeners or endpoints at this IP.")] = (
        ""
    )
    fqdn: Annotated[str, typer.Option("--fqdn", metavar="TEXT", help="Only clusters whose name contains this.")] = ""
    subset: Annotated[str, typer.Option("--subset", metavar="NAME", help="Only clusters of this subset.")] = ""
    direction: Annotated[
        str, typer.Option("--direction", metavar="WORD", help="Only `inbound` or `outbound` clusters or listeners.")
    ] = ""
    cluster: Annotated[str, typer.Option("--cluster", metavar="NAME", help="Only endpoints of this cluster.")] = ""
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="Only routes of this route configuration.")] = ""


LevelOption = Annotated[
    str,
    typer.Option("--level", metavar="LEVELS", help="With `log`: set levels, as in `debug` or `warning,rbac:debug`."),
]


@shared.expand_flag_groups
def proxy_config(
    *,
    wanted: Annotated[str, typer.Argument(metavar="KIND", help=f"One of {', '.join(KIND_NAMES)}.")],
    proxy: Annotated[
        str,
        typer.Argument(
            metavar="PROXY", help="POD, POD.NAMESPACE, deploy/NAME, or a prefix of a name in `meshd proxy-status`."
        ),
    ],
    namespace: shared.ProxyNamespaceOption = None,
    level: LevelOption = "",
    reset: Annotated[
        bool, typer.Option("--reset", "-r", help="With `log`: reset the levels to their startup values.")
    ] = False,
    filters: Filters,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Show a proxy's configuration, stats or log levels.

    Example: meshd proxy-config routes reviews-v1.default

    `meshd pc` is an alias. `all` prints the configuration as JSON, or as YAML with --output yaml. The kinds after it
    and the table of `secrets` query the running proxy, and need the editor role. To see how a proxy handles one request,
    and which line of which file is the reason, use `meshd explain`.
    """
    from meshd.cli.proxy_config.pages import print_page, print_secrets, scraping_rows
    from meshd.cli.proxy_config.tables import FILTERS, KINDS, fetch_configuration, for_table

    # A proxy may have the name of a page, as in `metrics routes`.
    if proxy in _SPELLINGS and (wanted not in _SPELLINGS or (_SPELLINGS[wanted] in PAGES and proxy not in PAGES)):
        wanted, proxy = proxy, wanted
    if (kind := (_SPELLINGS | _SHORT_NAMES).get(wanted)) is None:
        raise typer.BadParameter(f"{wanted!r} is not valid: expected {', '.join(KIND_NAMES)}", param_hint="KIND")
    proxy = shared.in_namespace(proxy, namespace)
    given = {flag: value for flag, value in {**filters._asdict(), "level": level, "reset": reset}.items() if value}
    for flag in given.keys() - ({"level", "reset"} if kind == "log" else FILTERS.get(kind, {}).keys()):
        raise typer.BadParameter(f"it does not apply to {kind}", param_hint=f"--{flag}")
    if kind in PAGES:
        query = ({"paths": level} if level else {}) | ({"reset": "true"} if reset else {})
        print_page(proxy, control, PAGES[kind], query, output)
        return
    snapshot, dump = fetch_configuration(proxy, control)
    if kind == "all":
        emit_data("json" if output == "table" else output, dump)
    elif not (kind == "secrets" and output == "table" and print_secrets(proxy, control)):
        rows, columns = KINDS[kind]
        found = [*rows(snapshot), *(scraping_rows(proxy, control) if (kind, output) == ("listeners", "table") else ())]
        shown = [row for row in found if all(FILTERS[kind][flag](row, str(given[flag])) for flag in given)]
        if output == "table":
            columns, shown = for_table(columns, shown)
        emit(output, columns, shown, empty=f"meshd: {proxy} has no {'matching ' * bool(given)}{kind}")
