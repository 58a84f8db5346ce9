"""``meshd prometheus``: its flags and its output."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.options import parsers
from meshd.cli.output import print_message
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.text import format_count

SYSTEM_DIRECTORY = Path("/etc/prometheus")


def prometheus(
    directory: Annotated[
        Path, typer.Argument(metavar="[DIR]", help="The directory of prometheus.yml.", file_okay=False)
    ] = SYSTEM_DIRECTORY,
    console: Annotated[
        Address | None,
        typer.Option(
            "--console",
            parser=parsers.address,
            metavar="HOST:PORT",
            help="The address at which Prometheus reaches the control plane's console.",
            show_default="the console of the control plane on this machine",
        ),
    ] = None,
    credential_file: Annotated[
        Path | None,
        typer.Option(
            "--credential-file",
            metavar="FILE",
            help="A credential from `meshd operator add`, if the control plane runs on another machine.",
        ),
    ] = None,
) -> None:
    """Configure Prometheus to scrape all proxies and control planes, with meshd's alert rules.

    It adds the job `meshd` and the rules to DIR/prometheus.yml, or creates this file. Other settings stay, and the
    previous file is kept as a backup. If the console needs a credential, it creates a viewer for this DIR. With
    `sudo` and the default DIR, it also reloads the systemd unit of Prometheus. Run it again after an upgrade.
    """
    from meshd.cli.prometheus import setup

    if directory == SYSTEM_DIRECTORY and not directory.is_dir():
        # The package manager would later ask which prometheus.yml to keep.
        raise StartError(f"{directory} does not exist: install Prometheus first, or give another directory")
    access = setup.find_access(console, credential_file, directory)
    backup = setup.write_files(directory, access)
    file = directory / setup.CONFIG_FILE
    print_message(
        f"{file} has the job meshd and the alert rules; the control plane lists {format_count(access.targets, 'target')}"
    )
    if backup is not None:
        print_message(f"the previous file is {backup}")
    if directory == SYSTEM_DIRECTORY and setup.reload_unit():
        print_message("reloaded Prometheus")
    else:
        print_message(f"reload Prometheus, or start it: prometheus --config.file {shlex.quote(str(file))}")
