"""The metrics for the end of the certificates that a proxy serves to clients outside the mesh.

Only proxies that serve such certificates load this module.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from meshd.certs.x509.paths import first_expiry, first_warning
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, ACME_CHALLENGE, FILE_CERTIFICATE
from meshd.telemetry.metrics.prometheus import Registry


class ServedCertificateMetrics:
    """One series for each served certificate. Its value is read again for each page, so it follows renewed files."""

    def __init__(self, registry: Registry, chain_of: Callable[[str], str], wall_clock: Callable[[], float]) -> None:
        """``chain_of`` returns the PEM text for the name of a certificate, or ""."""
        self._chain_of = chain_of
        self._wall_clock = wall_clock
        self._names: Sequence[str] = ()
        self._expiry = registry.gauge(
            "meshd_served_certificate_expiry_timestamp_seconds",
            "When a certificate for clients outside the mesh expires, in seconds since the epoch. 0 if it is missing.",
            ("certificate",),
        )
        self._warning = registry.gauge(
            "meshd_served_certificate_warning_timestamp_seconds",
            "When meshd begins to warn that this certificate expires, in seconds since the epoch. 0 if it is missing.",
            ("certificate",),
        )

    def adopt(self, names: Sequence[str]) -> None:
        """The proxy now serves the certificates with these names (``Snapshot.served_certificates``)."""
        if names == self._names:
            return
        self._names = names
        # Only the authority sees the certificate of a challenge, and only for some seconds.
        served = {display_name(each): each for each in names if not each.startswith(ACME_CHALLENGE)}
        for gauge, time_of in ((self._expiry, first_expiry), (self._warning, first_warning)):
            gauge.forget(lambda labels: labels[0] not in served)
            for shown, name in served.items():
                gauge.labels(shown).follow(partial(self._read, time_of, name))

    def _read(self, time_of: Callable[[str, float], float], name: str) -> float:
        return time_of(self._chain_of(name), self._wall_clock())


def display_name(name: str) -> str:
    """The name for operators: the path of a file, ``NAMESPACE/NAME`` of a Secret, or the host of an ACME certificate."""
    if name.startswith(FILE_CERTIFICATE):
        return name.removeprefix(FILE_CERTIFICATE).partition("~")[0]
    return name.removeprefix(ACME_CERTIFICATE).rpartition("://")[2]
