"""Checks the URL or file name from which a list is loaded. Pure."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import urlsplit

from meshd.errors import ConfigError

FILE: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*\.(?:txt|csv|tsv|list|conf|netset|ipset|zone)")
"""A file directly in the proxy's directory. The extensions exclude keys and programs."""
HTPASSWD_FILE: Final = re.compile(r"[A-Za-z0-9_.-]*htpasswd")
"""No AccessList can name such a file, so its errors cannot reveal a hash."""


def check_url(url: str) -> None:
    """Check the URL of a list.

    Raises:
        ConfigError: the URL is invalid. The error does not repeat a password.
    """
    quoted = repr(url.rpartition("@")[2].partition("?")[0])
    try:
        parts = urlsplit(url)
        usable = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError as error:
        raise ConfigError(f"{quoted} is not a URL: {error}") from error
    if not usable or not url.isascii() or not url.isprintable() or " " in url:
        raise ConfigError(f"{quoted} is not a URL of a list; expected https://HOST[:PORT]/PATH")
    if parts.username is not None:
        raise ConfigError(
            f"the URL of {quoted} contains credentials, which anyone with access to the configuration can read"
        )
