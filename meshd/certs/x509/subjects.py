"""The subject and the issuer of a certificate as text for headers (RFC 4514). Pure."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from cryptography import x509

_NAMES: Final = {x509.NameOID.EMAIL_ADDRESS: "emailAddress", x509.NameOID.SERIAL_NUMBER: "serialNumber"}


def _text(name: x509.Name) -> bytes:
    """The form of OpenSSL, which escapes all bytes that are not printable ASCII."""
    text = name.rfc4514_string(_NAMES).encode()
    return b"".join(b"%c" % byte if 0x20 <= byte < 0x7F else b"\\%02X" % byte for byte in text)


@lru_cache(maxsize=256)
def subject_and_issuer(der: bytes) -> tuple[bytes, bytes]:
    """The subject and the issuer; both are empty if the certificate is unreadable."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        return _text(certificate.subject), _text(certificate.issuer)
    except (ValueError, TypeError, x509.InvalidVersion):
        return b"", b""
