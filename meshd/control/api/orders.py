"""The certificates that a control plane orders or signs itself for gateways, as rows for operators."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

import attrs

from meshd.certs.local.issuer import LocalCertificates

Rows = Sequence[Mapping[str, str]]


class AcmeOrders(Protocol):
    """The orders of ``--acme``."""

    def rows(self) -> Rows:
        """Return one row for each host."""
        ...

    def waiting_rows(self) -> Rows:
        """Return the same for the hosts of Gateways for which nothing is ordered."""
        ...

    def retry(self, hosts: Sequence[str]) -> tuple[str, ...]:
        """See ``AutomaticCertificates.retry_now``."""
        ...


@attrs.frozen
class CertificateOrders:
    """Both sources of such certificates."""

    local: LocalCertificates
    acme: AcmeOrders | None

    def all_rows(self) -> tuple[Mapping[str, str], ...]:
        return (*(self.acme.rows() if self.acme else ()), *self.local.rows())
