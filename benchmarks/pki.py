"""Certificates for everybody: P-256, as a mesh's own, from one root."""

from __future__ import annotations

import time
from pathlib import Path

from meshd.certs.authority import CertificateAuthority, Subject
from meshd.certs.x509.ca_keys import make_root
from meshd.certs.x509.crypto import make_key_and_request

TRUST_DOMAIN = "cluster.local"


class Pki:
    """Writes ``NAME.crt``, ``NAME.key`` and those of the root (``ca``) into a folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        root = make_root(TRUST_DOMAIN, time.time())
        self._authority = CertificateAuthority(root, TRUST_DOMAIN, time.time)
        (folder / "ca.crt").write_text(root.certificate_pem)
        (folder / "ca.key").write_text(root.key_pem)

    def issue(self, name: str) -> None:
        """For ``spiffe://cluster.local/ns/default/sa/NAME``, who is also called ``localhost``."""
        pair = make_key_and_request()
        subject = Subject(f"spiffe://{TRUST_DOMAIN}/ns/default/sa/{name}", dns=("localhost",))
        (self._folder / f"{name}.key").write_text(pair.key_pem)
        (self._folder / f"{name}.crt").write_text(self._authority.issue(pair.csr_pem, subject).chain_pem)
