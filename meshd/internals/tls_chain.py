"""Reads the peer's certificates with ``SSLObject._sslobj``. Python 3.13 has made the same methods public.

``certs/tls/chains.py`` is the replacement for older versions.
"""

from __future__ import annotations

import ssl
from typing import Any, Final

from meshd.internals.switch import Internal

IS_PUBLIC: Final = hasattr(ssl.SSLObject, "get_verified_chain")
_DER: Final = 2
"""``_ssl.ENCODING_DER``, which is OpenSSL's ``X509_FILETYPE_ASN1``."""


def has_chains() -> bool:
    """Whether Python reports more than the peer's own certificate."""
    return IS_PUBLIC or INTERNAL.is_active


def verified_certificates(tls: Any) -> list[bytes] | None:
    """The chain that OpenSSL has verified for an ``SSLObject``, in DER; None if Python does not report it."""
    if hasattr(tls, "get_verified_chain"):
        return list(tls.get_verified_chain())
    return _encode(tls._sslobj.get_verified_chain()) if INTERNAL.is_active else None


def received_certificates(tls: Any) -> list[bytes] | None:
    """The same for the certificates that the peer has sent."""
    if hasattr(tls, "get_unverified_chain"):
        return list(tls.get_unverified_chain())
    return _encode(tls._sslobj.get_unverified_chain()) if INTERNAL.is_active else None


def _encode(certificates: Any) -> list[bytes]:
    return [each.public_bytes(_DER) for each in certificates or ()]


def _probe() -> bool:
    tls: Any = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
    module = vars(ssl)["_ssl"]
    is_empty = not tls._sslobj.get_verified_chain() and not tls._sslobj.get_unverified_chain()
    return is_empty and module.ENCODING_DER == _DER and callable(module.Certificate.public_bytes)


INTERNAL: Final = Internal("tls_chain", _probe, is_needed=not IS_PUBLIC)
