"""The report of a proxy about the certificates that it serves from files on its own machine. Pure.

The control plane cannot read these files. The proxy sends the certificates themselves, which every client can see, and
never the keys. So the control plane judges them in the same way as those in Secrets.

The report is a header of polls and registrations; older control planes ignore it. It has its own module, because most
proxies never need it.
"""

from __future__ import annotations

from typing import Any, Final

import attrs

from meshd.errors import ConfigError

CERTIFICATES_HEADER: Final = b"meshd-certificates"
"""``FileCertificates`` as JSON in ASCII; absent if the proxy serves none from files."""
MOST_CERTIFICATES: Final = 32
MOST_CHAINS: Final = 16 * 1024
"""The maximum number of characters of all chains in a report. The head of a request may have 60 KiB."""
LONGEST_NAME: Final = 512
LONGEST_PROBLEM: Final = 300


def _check_line(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
    if len(value) > LONGEST_NAME or not value.isprintable():
        raise ConfigError(f"expected one line of at most {LONGEST_NAME} printable characters", path=attribute.name)


def _check_chain(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
    if len(value) > MOST_CHAINS:
        raise ConfigError(f"has a size of {len(value)}; the limit is {MOST_CHAINS}", path=attribute.name)


def _check_count(_: Any, attribute: attrs.Attribute[Any], value: tuple[FileCertificate, ...]) -> None:
    if len(value) > MOST_CERTIFICATES:
        raise ConfigError(f"{len(value)} certificates; the limit is {MOST_CERTIFICATES}", path=attribute.name)


@attrs.frozen
class FileCertificate:
    """A certificate by its name in the snapshot (``file-cert:CERTIFICATE~KEY``)."""

    name: str = attrs.field(validator=_check_line)
    chain: str = attrs.field(default="", validator=_check_chain)
    """The certificate and its intermediate authorities, PEM; "" if the file cannot be read or is too large."""
    problem: str = attrs.field(default="", validator=_check_line)
    """Why no TLS handshake can succeed, as the proxy sees it: another key, or a file that it cannot read."""


@attrs.frozen
class FileCertificates:
    """All certificates that a proxy serves from files. ``more``: the number of those that did not fit."""

    rows: tuple[FileCertificate, ...] = attrs.field(default=(), validator=_check_count)
    more: int = 0
