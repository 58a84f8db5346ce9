"""``meshd bug-report``."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.clock import wall_clock
from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit, print_message


def bug_report(
    file: Annotated[
        Path | None,
        parsers.file_option("--file", "-f", help="The archive to write.", show_default="meshd-bug-report-TIME.tar.gz"),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the contents, but write no file.")] = False,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Collect diagnostics for a bug report in one archive.

    It contains versions and platform, the control plane's proxies and findings, and for each of your proxies on this
    machine its configuration, endpoints, metrics and last log lines. Keys, tokens, passwords and credentials are
    replaced by ***. Check the archive before you share it: it shows names, addresses and the paths of logged
    requests.
    """
    from meshd.cli.bug_report.archive import collect_report, listing, write_archive

    now = wall_clock()
    report = collect_report(control)
    if not dry_run:
        path = file or Path(f"meshd-bug-report-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime(now))}.tar.gz")
        write_archive(report, path, now)
        print_message(f"written to {path}, with this content:")
    emit(output, ("file", "bytes", "missing"), list(listing(report)), empty="")
