"""Remembers which identities may publish which hosts, because the registration of a proxy proves no label."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final

import attrs

from meshd.disk import files

SITES_DIRECTORY: Final = "sites"


@attrs.frozen
class SitePermits:
    """Has one file for each host that a node agent has read in the label of a container."""

    directory: Path

    def add(self, namespace: str, service_account: str, site: str) -> None:
        """Allow an identity to publish a host.

        Raises:
            DirectoryError, OSError: the file cannot be written.
        """
        if not self.allows(namespace, service_account, site):
            files.ensure_directory(self.directory)
            text = _permit_text(namespace, service_account, site)
            files.write(self._path(text), text)

    def allows(self, namespace: str, service_account: str, site: str) -> bool:
        """Whether ``add`` was called with these values."""
        return self._path(_permit_text(namespace, service_account, site)).exists()

    def _path(self, text: bytes) -> Path:
        return self.directory / hashlib.sha256(text).hexdigest()


def _permit_text(namespace: str, service_account: str, site: str) -> bytes:
    return f"{namespace}/{service_account} {site!a}\n".encode()
