"""``meshd check``, ``proxy-status``, ``proxy-config``, ``quota`` and ``forget``: commands for the state of the mesh and its proxies."""

from __future__ import annotations

import datetime
import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

import attrs
import typer

from meshd.cli.options import parsers, shared
from meshd.cli.options.parsers import chosen
from meshd.cli.output import FORMATS, OutputOption, age, coloured, emit, emit_data
from meshd.errors import MeshdError, StartError
from meshd.text import printable

if TYPE_CHECKING:
    from meshd.cli.check.mesh import Line


# ``meshd proxy-status``.

COLUMNS = ("name", "kind", "status", "health", "seen", "reason")


def proxy_status(
    proxies: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PROXY]...", help="Show only these services or workloads: reviews, reviews-v1.", show_default="all"
        ),
    ] = None,
    console: shared.ConsoleOption = "",
    control: shared.AskedControlOption = "",
    output: OutputOption = "table",
) -> None:
    """List the proxies and node agents of the mesh, and whether they run the current configuration.

    `meshd status` is a short form.

    SYNCED: the proxy runs the newest configuration. STALE: it does not run it yet. NEVER: it has not applied any
    configuration. REFUSED: it could not apply it and keeps the old one; the table shows the reason. UNHEALTHY: the
    service does not respond, or its health check fails. UNKNOWN: the proxy is not connected now. It may be restarting;
    after at most 30 seconds it is SILENT. SILENT: the proxy has ended without signing off, or cannot be reached.
    Callers avoid unhealthy and silent proxies if there are others. The table shows a silent proxy for one day, or
    until `meshd forget PROXY`. A proxy of an older release ignores settings that it does not know. If this would not
    be safe, it keeps its old configuration. The table shows both cases.
    """
    if console and control:
        raise typer.BadParameter("give --console or --control, not both", param_hint="--console")
    from meshd.cli.status.tables import proxy_rows

    rows, gone = proxy_rows(parsers.address(console) if console else None, control, proxies or ())
    if output == "table":
        now = time.time()  # noqa: TID251 - a one-shot command is its own composition root
        rows = [_shown(row, now) for row in rows]
    # Most meshes have only one cluster, or none.
    columns = (COLUMNS[0], "cluster", *COLUMNS[1:]) if any(row["cluster"] for row in rows) else COLUMNS
    emit(output, columns, rows, empty="meshd: no proxy is connected to the control plane")
    for host in gone if output == "table" else ():
        print(
            f"meshd: {host} has no proxy left: callers get status 503 (`meshd forget {host}` removes it)",
            file=sys.stderr,
        )


def _shown(row: dict[str, Any], now: float) -> dict[str, Any]:
    """A row of the table: ages instead of times, and a reason only where there is one."""
    seen = age(row["last_seen"], now) if row["last_seen"] else ""
    return {**row, "seen": seen, "reason": row["absent"] or _told(row, now)}


def _told(row: dict[str, Any], now: float) -> str:
    """One cell with all problems of a proxy: its service, the services that it calls, and its configuration."""
    count = row["ejected"]
    ejected = f"has ejected {count} endpoint{'s' * (count > 1)} (`meshd explain` shows which)" if count else ""
    without = f"ignores {', '.join(row['left_out'])}: its release does not know it" if row["left_out"] else ""
    held = f"keeps its old configuration: {row['held_back']}" if row["held_back"] else ""
    newer = f"{row['published']} is published" if row["published"] else "" if held else "nothing is published yet"
    stale = f"runs {row['version']}, {newer}" if newer and row["status"] == "STALE" else ""
    ended = row["certificate"] and datetime.datetime.fromisoformat(row["certificate"]).timestamp() <= now
    expired = f"its certificate expired at {row['certificate']}" if ended else ""
    served = "; ".join(row["served_certificates"])
    return "; ".join(filter(None, (row["trouble"], served, ejected, row["reason"], stale, held, without, expired)))


# ``meshd proxy-config``.

WORDS = ("listeners", "routes", "clusters", "endpoints", "secrets", "all")


def kind(text: str) -> str:
    """Parse one of ``WORDS``, also in the singular, as istioctl accepts it."""
    return parsers.chosen(f"{text}s" if f"{text}s" in WORDS else text, WORDS)


def _is_kind(text: str) -> bool:
    return text in WORDS or f"{text}s" in WORDS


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
    control: shared.AskedControlOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the configuration that the control plane has created for a proxy.

    Example: meshd proxy-config routes reviews-v1.default

    `meshd pc` is a short form. `all` prints everything as JSON, or as YAML with --output yaml. To see how a proxy
    handles one request, and which line of which file is the reason, use `meshd explain`.
    """
    from meshd.cli.status.config import KINDS, configuration_of

    if not _is_kind(wanted) and _is_kind(proxy):
        wanted, proxy = proxy, wanted
    try:
        wanted = kind(wanted)
    except typer.BadParameter as error:
        raise typer.BadParameter(error.message, param_hint="KIND") from error
    snapshot, plain = configuration_of(proxy, control)
    if wanted == "all":
        emit_data("json" if output == "table" else output, plain)
        return
    rows, columns = KINDS[wanted]
    emit(output, columns, list(rows(snapshot)), empty=f"meshd: {proxy} has no {wanted}")


# ``meshd quota``.

QUOTAS = ("quota", "amount", "per", "ends", "consumers", "counted")
CONSUMERS = ("consumer", "used", "left")


def quota(
    name: Annotated[
        str, typer.Argument(metavar="[QUOTA]", help="A Quota as NAMESPACE/NAME. Without it all quotas are listed.")
    ] = "",
    consumer: Annotated[
        list[str] | None,
        typer.Option(
            "--consumer",
            metavar="VALUE",
            help="Show only this consumer: its header, principal, ..., in full or as the table shows it. Give one value for each attribute of the quota.",
            show_default=False,
        ),
    ] = None,
    *,
    everybody: Annotated[
        bool,
        typer.Option(
            "--all", envvar="MESHD_QUOTA_ALL", help="Show all consumers of the quota, for example for invoices."
        ),
    ] = False,
    reset: Annotated[
        bool,
        typer.Option(
            "--reset", help="Reset the usage of this consumer to zero. You must be an editor.", show_default=False
        ),
    ] = False,
    control: shared.AskedControlOption = "",
    output: OutputOption = "table",
) -> None:
    """Show how much of their quotas the consumers have used, in the whole mesh.

    With the name of a quota it shows the 100 consumers with the highest usage. It shows keys and tokens as their
    first four characters and a hash. To find the consumer of a key, give the full key with --consumer. The numbers
    are up to half a second old.
    """
    if (reset and not consumer) or (consumer and not name):
        wrong, needed = ("--reset", "--consumer") if reset and not consumer else ("--consumer", "the name of a quota")
        raise typer.BadParameter(f"it needs {needed}", param_hint=wrong)
    if everybody and (consumer or not name):
        raise typer.BadParameter("it needs the name of a quota, and no --consumer", param_hint="--all")
    from meshd.cli.status.tables import quota_rows
    from meshd.protocol.messages.quota import QuotaRequest

    rows = quota_rows(QuotaRequest(name, tuple(consumer or ()), everybody), reset=reset, control=control)
    if not name:
        empty = "meshd: there is no Quota; docs/traffic/quotas.md explains how to write one"
        emit(output, QUOTAS, rows, empty=empty)
        return
    _one(rows, output)
    if not consumer and (shown := len(rows[0]["used"])) < rows[0]["consumers"]:
        print(f"meshd: these are {shown} of {rows[0]['consumers']} consumers; --all shows all", file=sys.stderr)


def _one(rows: list[dict[str, Any]], output: str) -> None:
    """Print the consumers of one quota."""
    elsewhere = ""
    if output == "table":
        (row,) = rows
        elsewhere = row["counted"].removeprefix("here")
        print(f"meshd: {row['amount']} per {row['per']} for each consumer, until {row['ends']}", file=sys.stderr)
        rows = row["used"]
    empty = "meshd: there was no usage in this period"
    if elsewhere:
        empty = f"meshd: the usage is counted {elsewhere}, not in the control plane"
    emit(output, CONSUMERS, rows, empty=empty)


# ``meshd forget``.


def forget(
    names: Annotated[
        list[str],
        typer.Argument(
            metavar="SERVICE|PROXY...",
            help="Services as callers name them: hello, hello.default, or the full host name. Or names of silent proxies.",
        ),
    ],
    namespace: shared.NamespaceOption = "default",
    control: shared.AskedControlOption = "",
) -> None:
    """Remove services and silent proxies that will not return.

    The mesh remembers each service that used mutual TLS. If its last sidecar has stopped and no resource declares the
    service, callers get status 503, so that requests never leave the mesh as plain text. After this command the mesh
    treats the name like any unknown host. `meshd proxy-status` shows such services and the silent proxies. It shows a
    silent proxy for one day, or until this command. You must be an editor, or the control plane's user on its
    machine. If systemd runs it, write `sudo` before the command.
    """
    from meshd.cli.status.tables import forget

    unknown: list[str] = []
    for name in dict.fromkeys(names):
        try:
            answer = forget(name, namespace, control)
        except StartError:
            raise
        except MeshdError as error:
            # The other names are removed all the same.
            unknown.append(str(error))
            continue
        if answer.host:
            print(f"meshd: {answer.host} is removed: the mesh now treats it like any unknown host", file=sys.stderr)
        for proxy in answer.proxies:
            print(f"meshd: the silent proxy {proxy} is removed", file=sys.stderr)
    if unknown:
        raise MeshdError("; ".join(unknown))


# ``meshd check``.

UNWELL = 1
MARKS = {"ok": ("√", "32"), "warning": ("!", "33"), "error": ("×", "31")}  # noqa: RUF001 - as linkerd has them
PLAIN = {"ok": "+", "warning": "!", "error": "x"}
"""Replacements for terminals that do not support these characters."""


LEVELS = ("Warning", "Error")
NAGIOS = "nagios"
NAGIOS_STATES = {"ok": ("OK", 0), "warning": ("WARNING", 1), "error": ("CRITICAL", 2)}
"""The word and the exit code of each state. Source: Monitoring Plugins Development Guidelines, "Plugin Return Codes"."""
NAGIOS_UNKNOWN = 3


def check_format(text: str) -> str:
    """Parse the name of an output format of ``meshd check``."""
    return chosen("table" if text == "text" else text, (*FORMATS, NAGIOS))


def check_level(text: str) -> str:
    """Parse the name of a level, in upper or lower case."""
    return chosen(text.capitalize(), LEVELS)


def check(
    control: shared.AskedControlOption = "",
    failure_threshold: Annotated[
        str,
        typer.Option(
            "--failure-threshold",
            parser=check_level,
            metavar="|".join(LEVELS),
            help="Fail if there is a problem of this level or a higher one.",
        ),
    ] = "Error",
    output: Annotated[
        str,
        typer.Option(
            "--output",
            "-o",
            parser=check_format,
            metavar="|".join((*FORMATS, NAGIOS)),
            help="The format of the output. With nagios, the command is a plugin for Nagios, Icinga and similar "
            "programs: exit code 0 is OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.",
        ),
    ] = "table",
) -> None:
    """Check the health of a mesh: its control plane, configuration, certificate authority and proxies.

    For each problem it prints how to fix it. Exit code 0: there are no errors, but there may be warnings; 1: there
    are errors, or with --failure-threshold Warning also warnings, for example a certificate that expires soon.
    """
    from meshd.cli.check.mesh import check

    if output == NAGIOS:
        _check_for_nagios(control)
    lines: list[Line] = []
    for line in check(control, time.time()):  # noqa: TID251 - a one-shot command is its own composition root
        if output == "table":
            _show(line, first=not lines or lines[-1].part != line.part)
        lines.append(line)
    if output != "table":
        emit_data(output, [attrs.asdict(line) for line in lines])
    if any(line.state in ("error", failure_threshold.lower()) for line in lines):
        raise typer.Exit(UNWELL)


def _check_for_nagios(control: str) -> NoReturn:
    from meshd.cli.check.mesh import check

    try:
        lines = list(check(control, time.time()))  # noqa: TID251 - a one-shot command is its own composition root
    except MeshdError as error:
        print(f"MESHD UNKNOWN - {_for_nagios(str(error))}")
        raise typer.Exit(NAGIOS_UNKNOWN) from error
    text, code = nagios_report(lines)
    print(text)
    raise typer.Exit(code)


def nagios_report(lines: Sequence[Line]) -> tuple[str, int]:
    """The output and the exit code of a Nagios plugin.

    Messages and overviews contain only the first line. So it names all problems, the worst ones first. The next lines
    contain the solutions.
    """
    order = ("error", "warning")
    problems = sorted((line for line in lines if line.state in order), key=lambda line: order.index(line.state))
    word, code = NAGIOS_STATES[problems[0].state if problems else "ok"]
    texts = [f"{line.text} ({'; '.join(line.details)})" if line.details else line.text for line in problems]
    first = f"MESHD {word} - {'; '.join(texts) or 'no problems'}"
    solutions = [f"{line.text}: {line.mend}" for line in problems if line.mend]
    return "\n".join(_for_nagios(each) for each in (first, *solutions)), code


def _for_nagios(text: str) -> str:
    """One line. Nagios reads the text after ``|`` as numbers."""
    return printable(" ".join(text.split())).replace("|", "/")


def _show(line: Line, *, first: bool) -> None:
    if first:
        print(line.part)
    mark, colour = MARKS[line.state]
    if not (sys.stdout.encoding or "").lower().startswith("utf"):
        mark = PLAIN[line.state]
    if coloured(sys.stdout):
        mark = f"\x1b[{colour}m{mark}\x1b[0m"
    print(f"  {mark} {printable(line.text)}")
    for each in line.details:
        print(f"      {printable(each)}")
    if line.mend:
        print(f"      -> {line.mend}", flush=True)
