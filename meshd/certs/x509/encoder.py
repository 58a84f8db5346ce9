"""Encodes workload certificates for signing, from a template with the parts that they have in common. Pure.

Only the control plane uses this module.

The builder of a library checks and encodes the same extensions again for each certificate, which takes longer than
signing it. Therefore the constant parts come from one certificate that the library has built, and only the others are
encoded here: serial number, times, key and names. A test compares both results byte by byte. Source: RFC 5280,
section 4.1.
"""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.certs.x509.ca_keys import at_second, hash_for, key_id, usage
from meshd.certs.x509.parser import (
    BIT_STRING,
    BOOLEAN,
    GENERALIZED_TIME,
    INTEGER,
    OCTETS,
    OID,
    SEQUENCE,
    UTC_TIME,
    items,
)

_EXTENSIONS = 0xA3
_TRUE = bytes((BOOLEAN, 1, 0xFF))
_ALT_NAMES = bytes((OID, 3, 0x55, 0x1D, 0x11)) + _TRUE  # 2.5.29.17, critical as the subject is empty
_KEY_ID = bytes((OID, 3, 0x55, 0x1D, 0x0E))  # 2.5.29.14


def encode(tag: int, *parts: bytes) -> bytes:
    """Encode an item with this content."""
    content = b"".join(parts)
    size = len(content)
    if size < 0x80:
        return bytes((tag, size)) + content
    length = size.to_bytes((size.bit_length() + 7) // 8)
    return bytes((tag, 0x80 | len(length))) + length + content


class LeafWriter:
    """Writes certificates for one authority."""

    def __init__(self, certificate: x509.Certificate, key: CertificateIssuerPrivateKeyTypes) -> None:
        self._key = key
        self._hash = hash_for(key)
        self._common = {rsa_key: self._common_of(certificate, rsa_key=rsa_key) for rsa_key in (False, True)}

    def write(
        self, public: bytes, names: bytes, identifier: bytes, serial: int, life: tuple[int, int], *, rsa_key: bool
    ) -> bytes:
        """Return a signed certificate, DER.

        Args:
            public: Its key, as SubjectPublicKeyInfo.
            names: Its subject alternative names, encoded.
            identifier: The ID of its key.
            serial: Its serial number.
            life: The beginning and end of its validity.
            rsa_key: Whether its key is RSA.
        """
        version, algorithm, issuer, extensions = self._common[rsa_key]
        number = encode(INTEGER, serial.to_bytes(serial.bit_length() // 8 + 1))
        own = (
            encode(SEQUENCE, _ALT_NAMES, encode(OCTETS, names)),
            encode(SEQUENCE, _KEY_ID, encode(OCTETS, encode(OCTETS, identifier))),
        )
        every = encode(_EXTENSIONS, encode(SEQUENCE, extensions, *own))
        # The empty subject is between the validity and the key.
        body = encode(SEQUENCE, version, number, algorithm, issuer, _validity(*life), encode(SEQUENCE), public, every)
        return encode(SEQUENCE, body, algorithm, encode(BIT_STRING, b"\0", self._sign(body)))

    def _sign(self, body: bytes) -> bytes:
        if isinstance(self._key, rsa.RSAPrivateKey):
            return self._key.sign(body, padding.PKCS1v15(), self._hash)
        assert isinstance(self._key, ec.EllipticCurvePrivateKey)
        return self._key.sign(body, ec.ECDSA(self._hash))

    def _common_of(self, certificate: x509.Certificate, *, rsa_key: bool) -> tuple[bytes, bytes, bytes, bytes]:
        """Return the version, algorithm, issuer and first extensions, each in its encoding."""
        leaf = template(certificate, rsa_key=rsa_key)
        leaf = leaf.public_key(self._key.public_key()).serial_number(1)
        built = leaf.not_valid_before(at_second(0)).not_valid_after(at_second(1)).sign(self._key, self._hash)
        fields = items(items(built.tbs_certificate_bytes)[0][1])
        version, _, algorithm, issuer = (encode(*each) for each in fields[:4])
        return version, algorithm, issuer, items(fields[-1][1])[0][1]


def template(certificate: x509.Certificate, *, rsa_key: bool) -> x509.CertificateBuilder:
    """Return a builder with the common parts of all certificates of an authority."""
    purposes = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id(certificate))
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([]))
        .issuer_name(certificate.subject)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(usage(signs=False, encipher=rsa_key), critical=True)
        .add_extension(purposes, critical=False)
        .add_extension(issuer_id, critical=False)
    )


@lru_cache(maxsize=8)
def _validity(begins: int, ends: int) -> bytes:
    """Encode the validity. Cached, because certificates from the same second usually have the same validity."""
    return encode(SEQUENCE, _time(begins), _time(ends))


def _time(second: int) -> bytes:
    """Encode a time. RFC 5280, section 4.1.2.5: years until 2049 have two digits."""
    at = datetime.fromtimestamp(second, UTC)
    if at.year < 2050:
        return encode(UTC_TIME, f"{at:%y%m%d%H%M%SZ}".encode())
    return encode(GENERALIZED_TIME, f"{at:%Y%m%d%H%M%SZ}".encode())
