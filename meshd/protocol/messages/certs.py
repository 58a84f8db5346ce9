"""The report of a proxy about the certificates that it serves to clients outside the mesh. Pure.

The control plane cannot read the files of a proxy. The proxy sends the certificates themselves, which every client can
see, and never the keys. So the control plane judges them in the same way as those in Secrets. The proxy also names each
Secret that it does not serve.

The report is a header of polls and registrations. It is also on the proxy's page
``/status``. It has its own module, because most proxies never need it.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.messages.validators import (
    at_most,
    line_of_at_most,
    list_of_at_most,
)

CERTIFICATES_HEADER: Final = b"meshd-certificates"
"""``CertificateReport`` as JSON in ASCII; absent if it has no rows."""
MAX_CERTIFICATES: Final = 32
MAX_CHAINS_LENGTH: Final = 16 * 1024
"""The maximum number of characters of all chains in a report. The head of a request may have 60 KiB."""
MAX_NAME_LENGTH: Final = 512
MAX_PROBLEM_LENGTH: Final = 300


@attrs.frozen
class ReportedCertificate:
    """A certificate by its name in the snapshot, such as ``file-cert:CERTIFICATE~KEY``."""

    name: str = attrs.field(validator=line_of_at_most(MAX_NAME_LENGTH))
    chain: str = attrs.field(default="", validator=at_most(MAX_CHAINS_LENGTH))
    """The certificate and its intermediate authorities, PEM; "" if it cannot be read or does not fit."""
    problem: str = attrs.field(default="", validator=line_of_at_most(MAX_NAME_LENGTH))
    """Why no TLS handshake can succeed, as the proxy sees it: another key, or a file that it cannot read."""
    warning: str = attrs.field(default="", validator=line_of_at_most(MAX_NAME_LENGTH))
    """Why the proxy still serves an earlier certificate."""
    hosts: tuple[str, ...] = ()
    routed: tuple[str, ...] = ()
    """Only on ``/status``: the first hosts of its ``ServerCertificates`` that are not among its DNS names."""


@attrs.frozen
class CertificateReport:
    """The certificates of a proxy, the worst first. ``more``: the number of those that did not fit."""

    rows: tuple[ReportedCertificate, ...] = attrs.field(
        default=(), validator=list_of_at_most(MAX_CERTIFICATES, "certificates")
    )
    more: int = 0
