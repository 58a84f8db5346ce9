"""The options for notifications."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from meshd.cli.options import parsers
from meshd.control.health.notifications.settings import NotifySettings, parse_webhook_url
from meshd.errors import ConfigError


class NotifyFlags(NamedTuple):
    """The options of ``--notify``."""

    notify: Annotated[
        str,
        typer.Option(
            "--notify",
            metavar="URL",
            help="Post incidents and failed Rollouts to this incoming webhook of Slack, Mattermost, Discord, Google "
            "Chat or Teams. The URL is a secret, so prefer the environment variable or a file: other users can see a "
            "command line.",
        ),
    ] = ""
    notify_file: Annotated[
        Path | None,
        parsers.file_option(
            "--notify-file", readable=False, help="A file that holds this URL. meshd reads it again for each message."
        ),
    ] = None
    notify_ca: Annotated[
        Path | None,
        parsers.file_option(
            "--notify-ca",
            help="Root certificates to verify the webhook's certificate (PEM).",
            show_default="the system's roots",
        ),
    ] = None

    def settings(self) -> NotifySettings | None:
        """The settings of these flags; None without a webhook."""
        if self.notify and self.notify_file is not None:
            raise typer.BadParameter("give either this or --notify-file", param_hint="--notify")
        if not self.notify and self.notify_file is None:
            if self.notify_ca is not None:
                raise typer.BadParameter("this needs --notify or --notify-file", param_hint="--notify-ca")
            return None
        if self.notify_ca is not None and "BEGIN CERTIFICATE" not in parsers.read_file(self.notify_ca):
            raise typer.BadParameter(f"{self.notify_ca} contains no PEM certificate", param_hint="--notify-ca")
        if self.notify_file is not None:
            # Messages about the file have its name.
            if str(self.notify_file).startswith(("http:", "https:")):
                raise typer.BadParameter("expected a file; give a URL with --notify", param_hint="--notify-file")
            return NotifySettings(url_file=self.notify_file, roots=self.notify_ca)
        try:
            return NotifySettings(parse_webhook_url(self.notify), roots=self.notify_ca)
        except ConfigError as error:
            raise typer.BadParameter(str(error), param_hint="--notify") from None
