"""Reports the certificates that a proxy serves from files of its machine to the control plane.

Only proxies whose snapshot names such files load this module.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import attrs
import trio

from meshd.protocol.messages.certs import (
    CERTIFICATES_HEADER,
    MAX_CERTIFICATES,
    MAX_CHAINS_LENGTH,
    MAX_NAME_LENGTH,
    MAX_PROBLEM_LENGTH,
    FileCertificate,
    FileCertificates,
)
from meshd.protocol.messages.proxy import write
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.root import FILE_CERTIFICATE, Snapshot
from meshd.proxy.tls.provider import TlsProvider
from meshd.text import mask_unprintable

REFRESH_INTERVAL = 10.0
"""Seconds after which the files are examined again. Polls may be more frequent."""


@attrs.define(eq=False)
class FileCertificateReport:
    """Keeps the last report for ``REFRESH_INTERVAL``, or until the snapshot changes."""

    _tls: TlsProvider
    _headers: tuple[tuple[bytes, bytes], ...] = attrs.field(default=(), init=False)
    _snapshot: Snapshot | None = attrs.field(default=None, init=False)
    _until: float = attrs.field(default=0.0, init=False)

    def headers(self, snapshot: Snapshot) -> tuple[tuple[bytes, bytes], ...]:
        """The headers for a request to the control plane; empty if the snapshot names no such files."""
        now = trio.current_time()
        if snapshot is not self._snapshot or now >= self._until:
            certificates = file_certificates(snapshot, self._tls)
            self._headers = ((CERTIFICATES_HEADER, write(certificates)),) if certificates.rows else ()
            self._snapshot, self._until = snapshot, now + REFRESH_INTERVAL
        return self._headers


def file_certificates(snapshot: Snapshot, tls: TlsProvider) -> FileCertificates:
    """The certificates from files in the listeners of a snapshot."""
    named = tuple(_single_certificates(snapshot))
    rows, remaining = [], MAX_CHAINS_LENGTH
    for name, settings in islice(named, MAX_CERTIFICATES):
        chain = tls.chain(name)
        if len(chain) > remaining:
            chain = ""
        remaining -= len(chain)
        rows.append(FileCertificate(name, chain, mask_unprintable(tls.examine(settings)[:MAX_PROBLEM_LENGTH])))
    return FileCertificates(tuple(rows), max(0, len(named) - MAX_CERTIFICATES))


def _single_certificates(snapshot: Snapshot) -> Iterator[tuple[str, DownstreamTls]]:
    """Each certificate once, with settings that have only this certificate."""
    seen: set[str] = set()
    for listener in snapshot.listeners:
        for chain in listener.every_chain:
            for name in () if chain.tls is None else (chain.tls.certificate, *chain.tls.certificates):
                if name.startswith(FILE_CERTIFICATE) and len(name) <= MAX_NAME_LENGTH and name not in seen:
                    seen.add(name)
                    yield name, DownstreamTls(certificate=name, validation="")
