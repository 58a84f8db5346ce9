"""Reads root certificates from files: those that a setting names, and those of the operating system.

As in OpenSSL, the system's roots are those of one file and of some directories. ``SSL_CERT_FILE`` replaces the file,
and ``SSL_CERT_DIR`` the directories.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

from meshd.certs.tls.trust import TrustMaterial, read_trust
from meshd.certs.x509.parser import PEM_CERTIFICATE
from meshd.errors import ConfigError, IdentityError
from meshd.pem import MAX_PEM_SIZE, REVOCATION_LIST, decode_pem

BUNDLES: Final = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem")
"""The files of Debian, Red Hat and Alpine, for a Python whose OpenSSL was built for another system."""
_HASHED_NAME: Final = "[0-9a-f]" * 8
"""The names that ``openssl rehash`` creates. Certificates end in ``.0``, and revocation lists in ``.r0``."""


def read_roots_file(path: Path) -> str:
    """The text of a file. Raises ConfigError if it is unreadable or too large."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_PEM_SIZE + 1)
    except OSError as error:
        raise ConfigError(f"cannot read the trusted root certificates: {error.strerror}", origin=str(path)) from error
    if len(data) > MAX_PEM_SIZE:
        raise ConfigError(f"the trusted root certificates have more than {MAX_PEM_SIZE} bytes", origin=str(path))
    return decode_pem(data)


def environment_trust() -> TrustMaterial:
    """The roots and lists of ``SSL_CERT_FILE``, and the lists in ``SSL_CERT_DIR``. OpenSSL would ignore the lists.

    As in OpenSSL, a file without usable roots adds none. A proxy reports this when it starts.

    Raises:
        ConfigError: a revocation list is unreadable or invalid.
    """
    text = roots = ""
    with suppress(ConfigError, IdentityError):
        text = read_roots_file(Path(os.environ.get("SSL_CERT_FILE") or os.devnull))
        roots = read_trust(text).roots
    lists = [read_roots_file(each) for each in _hashed_files(os.environ.get("SSL_CERT_DIR", ""), ".r[0-9]")]
    if f"BEGIN {REVOCATION_LIST}" in text:
        lists.append(text)
    try:
        return TrustMaterial(roots, read_trust(None, "\n".join(lists)).lists)
    except IdentityError as error:
        raise ConfigError(str(error), origin="SSL_CERT_FILE or SSL_CERT_DIR") from error


def system_trust() -> TrustMaterial:
    """All that a client of this process trusts by default, for Envoy. Raises as ``environment_trust``."""
    environment = environment_trust()
    defaults = ssl.get_default_verify_paths()
    files = _hashed_files(os.environ.get("SSL_CERT_DIR", defaults.openssl_capath), ".[0-9]")
    if not os.environ.get("SSL_CERT_FILE"):
        bundles = [Path(each) for each in (defaults.openssl_cafile, *BUNDLES) if os.access(each, os.R_OK)]
        files += bundles[:1]
    texts = [environment.roots]
    for file in files:
        # OpenSSL also skips a link whose certificate was removed.
        with suppress(ConfigError):
            texts.append(read_roots_file(file))
    roots = dict.fromkeys(match[0] for match in PEM_CERTIFICATE.finditer("\n".join(texts)))
    return TrustMaterial("\n".join(roots), environment.lists)


def _hashed_files(directories: str, suffix: str) -> list[Path]:
    files: list[Path] = []
    for directory in filter(None, directories.split(os.pathsep)):
        files += sorted(Path(directory).glob(_HASHED_NAME + suffix))
    return files
