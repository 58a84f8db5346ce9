"""The settings of ``--notify``. Pure."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.net.clients.service import origin_of

_URL: Final = re.compile(r"https?://[\x21-\x7e]+")


@attrs.frozen
class NotifySettings:
    """The URL of a webhook, or the file that has it."""

    url: str = attrs.field(default="", repr=False)
    url_file: Path | None = None
    roots: Path | None = None
    """The CAs for the certificate of the receiver; None for those of the system."""


def parse_webhook_url(text: str) -> str:
    """Return a URL without the white space around it. Raises ConfigError, which repeats no part of the text."""
    url = text.strip()
    problem = "expected https://HOST[:PORT]/PATH, in ASCII and without spaces, a user or a password"
    if not _URL.fullmatch(url):
        raise ConfigError(problem)
    try:
        origin_of(url)
    except ConfigError:
        raise ConfigError(problem) from None
    return url
