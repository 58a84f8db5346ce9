"""``meshd proxy-status``: its flags and its table."""

from __future__ import annotations

import datetime
from typing import Annotated, Any

import typer

from meshd.cli.clock import age, wall_clock
from meshd.cli.options import shared
from meshd.cli.output import OutputOption, emit, print_message
from meshd.text import format_count
from meshd.unknown import UnknownResult

COLUMNS = ("name", "kind", "status", "health", "seen", "reason")


def proxy_status(
    proxies: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PROXY]...",
            help="Show only these services, workloads or pods: reviews, deploy/reviews-v1.",
            show_default="all",
        ),
    ] = None,
    namespace: shared.ProxyNamespaceOption = None,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """List the proxies and node agents of the mesh, and whether they run the current configuration.

    `meshd status` is an alias. In a project of `meshd up`, it lists each line of the Procfile with its state.

    SYNCED: the proxy runs the newest configuration. STALE: it does not run it yet. NEVER: it has not applied any
    configuration. REFUSED: it could not apply it and keeps the old one; the table shows the reason. NONE: a pod
    or container has no proxy, because it has not started or has exited. UNHEALTHY: the instance cannot serve; the table
    shows its state and the reason. UNKNOWN: the proxy is not connected now. It may be restarting;
    after at most 30 seconds it is SILENT. SILENT: the proxy exited without deregistering, or is unreachable. Callers
    avoid unhealthy and silent proxies if there are others. The table shows a silent proxy for one day, or until `meshd
    forget PROXY`. A proxy of an older release ignores settings that it does not know. If this would not be safe, it
    keeps its old configuration. The table shows both cases.
    """
    from meshd.cli.proxy_status.rows import proxy_rows

    names = [shared.in_namespace(each, namespace) for each in proxies or ()]
    rows, hosts_without_proxy, unknown = proxy_rows(control, names, namespace or "")
    if output == "table":
        now = wall_clock()
        rows = [_table_row(row, now) for row in rows]
    # Most meshes have only one cluster, or none.
    columns = (COLUMNS[0], "cluster", *COLUMNS[1:]) if any(row["cluster"] for row in rows) else COLUMNS
    emit(output, columns, rows, empty="meshd: no proxy is connected to the control plane")
    for host in hosts_without_proxy if output == "table" else ():
        print_message(f"{host} has no proxy left: callers get status 503 (`meshd forget {host}` removes it)")
    if unknown:
        raise UnknownResult(unknown)


def _table_row(row: dict[str, Any], now: float) -> dict[str, Any]:
    """A row of the table: ages instead of times, and a reason only where there is one."""
    seen = age(row["last_seen"], now) if row["last_seen"] else ""
    # A node agent is no instance.
    instance = row["absent"] or row["trouble"]
    if row["state"]:
        instance = f"{row['state']}: {row['state_reason']}" if row["state_reason"] else row["state"]
    restarts = format_count(row["restarts"], "restart")
    parts = (
        "" if instance == "serving" else instance,
        # The control plane may refuse the endpoint of an instance that works.
        row["trouble"] if row["trouble"] not in instance and not row["absent"] else "",
        restarts if row["restarts"] and restarts not in instance else "",
        _problems_cell(row, now) if not row["absent"] else "",
    )
    return {**row, "seen": seen, "reason": "; ".join(filter(None, parts))}


def _problems_cell(row: dict[str, Any], now: float) -> str:
    """One cell with all problems of a proxy: its certificates, the services that it calls, and its configuration."""
    count = row["ejected"]
    ejected = f"has ejected {count} endpoint{'s' * (count > 1)} (`meshd explain` shows which)" if count else ""
    ignored = f"ignores {', '.join(row['left_out'])}: not supported by its release" if row["left_out"] else ""
    held_back = f"keeps its old configuration: {row['held_back']}" if row["held_back"] else ""
    newer = f"{row['published']} is published" if row["published"] else "" if held_back else "nothing is published yet"
    stale = f"runs {row['version']}, {newer}" if newer and row["status"] == "STALE" else ""
    is_expired = row["certificate"] and datetime.datetime.fromisoformat(row["certificate"]).timestamp() <= now
    expired = f"its certificate expired at {row['certificate']}" if is_expired else ""
    served = "; ".join(row["served_certificates"])
    return "; ".join(filter(None, (served, ejected, row["reason"], stale, held_back, ignored, expired)))
