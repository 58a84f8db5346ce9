"""``meshd demo``."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from meshd.app.settings import ListenAddress
from meshd.cli.options import parsers
from meshd.features.up.demo.plan import DemoSettings


def demo(
    check: Annotated[bool, typer.Option("--check", help="Send test requests, print the results, and stop.")] = False,
    keep: Annotated[bool, typer.Option("--keep", help="Keep the directory with the configuration and logs.")] = False,
    dir: Annotated[
        Path | None,
        parsers.directory_option(
            "--dir",
            help="The directory for configuration and logs.",
            show_default="a new one, removed at the end",
        ),
    ] = None,
    port: Annotated[
        ListenAddress | None,
        typer.Option(
            "--port",
            parser=parsers.listen_address,
            metavar="[HOST]:PORT",
            help="The gateway's listen address.",
            show_default="127.0.0.1:8080, or the next free port",
        ),
    ] = None,
    visits: Annotated[
        float,
        parsers.duration_option(
            "--visits",
            help="How long to generate traffic, at one request per second; 0 for none.",
            show_default="3m",
        ),
    ] = DemoSettings().visits,
) -> None:
    """Run the Bookinfo application in a mesh: a control plane, a gateway, and four services.

    Some services run in several versions, each with its own sidecar. All of them listen on 127.0.0.1.
    Ctrl-C stops them.
    """
    settings = DemoSettings(directory=dir, port=port or DemoSettings().port, keep=keep, check=check, visits=visits)
    from meshd.features.up.demo.launcher import run

    sys.exit(run(settings))
