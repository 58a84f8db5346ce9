"""Checks the certificates that a proxy of this machine serves to clients, from its admin interface.

`meshd check` uses this for proxies without a control plane. The control plane checks those of its own proxies.
"""

from __future__ import annotations

from collections.abc import Iterator

from meshd.certs.tls.served import ServedCertificate
from meshd.cli.cert.acme import rows_of_page
from meshd.control.api.served_certs import (
    NamedCertificate,
    name_of_file,
    status_of_certificate,
    status_of_order,
)
from meshd.protocol.messages.certs import CertificateReport
from meshd.protocol.messages.proxy import CertificateStatus
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, FILE_CERTIFICATE


def certificates_of_report(
    report: CertificateReport, proxy: str, namespace: str, now: float
) -> Iterator[CertificateStatus]:
    """The state of each certificate in a proxy's report. ``proxy``: its name for operators."""
    for row in report.rows:
        if not row.name.startswith(ACME_CERTIFICATE):
            certificate = ServedCertificate(chain=row.chain, hosts=row.hosts)
            name = _shown_name(row.name, proxy, namespace)
            yield status_of_certificate(
                NamedCertificate(name, certificate, row.problem, row.warning, row.routed), (proxy,), now
            )


def certificates_of_orders(
    page: bytes, report: CertificateReport, proxy: str, now: float
) -> Iterator[CertificateStatus]:
    """The state of each certificate that a gateway orders itself. ``page``: its page ``/acme``."""
    problems = {row.name: row.problem for row in report.rows}
    for order in rows_of_page(page, proxy):
        yield status_of_order(order, (proxy,), now, problems.get(f"{ACME_CERTIFICATE}{order['host']}", ""))


def _shown_name(secret: str, proxy: str, namespace: str) -> str:
    if secret.startswith(FILE_CERTIFICATE):
        return name_of_file(secret, proxy)
    # This module loads the configuration language, and most proxies of a machine serve no Secrets.
    from meshd.config.model.secrets import split_secret_name

    parts = split_secret_name(secret, namespace)
    return f"Secret {'/'.join(parts) if parts else secret}"
