"""Reads certificates from DER and PEM without a crypto library, and sorts and checks chains. Pure.

The parser reads only a part of a certificate, because OpenSSL has already parsed and verified these bytes.
``cryptography`` would need 10 MB in every sidecar.

Text around the certificates, different line ends and a byte order mark are ignored.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import lru_cache

import attrs

from meshd.certs.spiffe.svid import Identity, utc_text
from meshd.errors import IdentityError
from meshd.pem import CERTIFICATE, pem_problem

SEQUENCE, INTEGER = 0x30, 0x02
BOOLEAN, BIT_STRING, OID, OCTETS = 0x01, 0x03, 0x06, 0x04
UTC_TIME, GENERALIZED_TIME = 0x17, 0x18
_VERSION, _EXTENSIONS = 0xA0, 0xA3

_KEY_USAGE = bytes([0x55, 0x1D, 0x0F])  # 2.5.29.15
_BASIC_CONSTRAINTS = bytes([0x55, 0x1D, 0x13])  # 2.5.29.19

DIGITAL_SIGNATURE = 0x80
CERT_SIGN = 0x04
CRL_SIGN = 0x02
"""Bits of the first byte of KeyUsage (RFC 5280, section 4.2.1.3)."""


@attrs.frozen
class CertificateFields:
    """The fields of one certificate. Times are seconds since the epoch; ``key_usage`` is None if it is missing."""

    not_before: float
    not_after: float
    is_ca: bool = False
    key_usage: int | None = None
    subject: bytes = b""
    issuer: bytes = b""
    """The encoded names. The issuer's certificate has this name as its subject."""
    serial: bytes = b""
    """The encoded serial number, which is unique among the certificates of one issuer."""

    @property
    def may_sign(self) -> bool:
        """Whether it belongs to an authority (RFC 5280, section 6.1.4 (k) and (n)). The key usage may be missing."""
        return self.is_ca and (self.key_usage is None or bool(self.key_usage & CERT_SIGN))

    @property
    def is_self_issued(self) -> bool:
        """Whether its issuer has the same name, as for a root."""
        return self.subject == self.issuer

    def is_valid(self, now: float) -> bool:
        """Whether a time is within its lifetime."""
        return self.not_before <= now <= self.not_after

    def validity_fault(self, now: float) -> str:
        """Return why it is not valid at this time, "" if it is."""
        if now > self.not_after:
            return f"expired at {utc_text(self.not_after)}: renew it"
        if now < self.not_before:
            return f"is not valid before {utc_text(self.not_before)}: check the clocks of the hosts"
        return ""


@lru_cache(maxsize=256)
def read_certificate(der: bytes) -> CertificateFields:
    """Read the fields. Cached, because a peer uses the same certificate and authorities on every connection.

    Raises:
        IdentityError: the bytes are not a certificate.
    """
    try:
        return _read(der)
    except (IndexError, ValueError) as error:
        raise IdentityError("a certificate cannot be read") from error


def signed_items(der: bytes) -> list[tuple[int, bytes]]:
    """Return the ``items`` in the signed part of a certificate or a revocation list (RFC 5280, sections 4.1 and 5.1)."""
    return items(expect(items(expect(items(der)[0], SEQUENCE))[0], SEQUENCE))


def _read(der: bytes) -> CertificateFields:
    fields = signed_items(der)
    index = 1 if fields[0][0] == _VERSION else 0
    # serial number, signature, issuer, validity, subject, public key, ...
    not_before, not_after = (read_time(*item) for item in items(expect(fields[index + 3], SEQUENCE)))
    is_ca, key_usage = False, None
    for tag, value in fields[index + 6 :]:
        if tag != _EXTENSIONS:
            continue
        for extension in items(expect(items(value)[0], SEQUENCE)):
            parts = items(expect(extension, SEQUENCE))
            kind, body = expect(parts[0], OID), expect(parts[-1], OCTETS)
            if kind == _BASIC_CONSTRAINTS:
                constraints = items(expect(items(body)[0], SEQUENCE))
                is_ca = bool(constraints) and constraints[0][0] == BOOLEAN and constraints[0][1] != b"\x00"
            elif kind == _KEY_USAGE:
                bits = expect(items(body)[0], BIT_STRING)
                key_usage = bits[1] if len(bits) > 1 else 0
    subject, issuer, serial = fields[index + 4][1], fields[index + 2][1], fields[index][1]
    return CertificateFields(not_before, not_after, is_ca, key_usage, subject, issuer, serial)


def items(data: bytes) -> list[tuple[int, bytes]]:
    """Return the (tag, content) pairs in ``data``."""
    elements: list[tuple[int, bytes]] = []
    offset = 0
    while offset < len(data):
        tag, length = data[offset], data[offset + 1]
        offset += 2
        if length & 0x80:
            size = length & 0x7F
            if not 0 < size <= 4 or offset + size > len(data):
                raise ValueError("bad length")
            length = int.from_bytes(data[offset : offset + size])
            offset += size
        if offset + length > len(data):
            raise ValueError("cut short")
        elements.append((tag, data[offset : offset + length]))
        offset += length
    return elements


def encode_item(tag: int, content: bytes) -> bytes:
    """Return one of ``items`` in its DER encoding."""
    size = len(content)
    if size < 0x80:
        return bytes((tag, size)) + content
    length = size.to_bytes((size.bit_length() + 7) // 8)
    return bytes((tag, 0x80 | len(length))) + length + content


def expect(item: tuple[int, bytes], tag: int) -> bytes:
    """Return the content of an item, which must have this tag; otherwise raise ValueError."""
    if item[0] != tag:
        raise ValueError("unexpected tag")
    return item[1]


def read_time(tag: int, value: bytes) -> float:
    """Read a time. RFC 5280, section 4.1.2.5: always with seconds and Z."""
    text = value.decode("ascii")
    if tag == UTC_TIME:
        text = ("19" if text >= "5" else "20") + text
    elif tag != GENERALIZED_TIME:
        raise ValueError("no time")
    if len(text) != len("YYYYMMDDHHMMSSZ") or not (text[:-1].isdecimal() and text.endswith("Z")):
        raise ValueError("no time")
    year, rest = int(text[:4]), text[4:]
    month, day, hour, minute, second = (int(rest[offset : offset + 2]) for offset in range(0, 10, 2))
    return datetime(year, month, day, hour, minute, second, tzinfo=UTC).timestamp()


PEM_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----", re.DOTALL)


def certificates_of(pem: str) -> list[tuple[str, CertificateFields]]:
    """Return every certificate of a text with its fields, in the same order.

    Raises:
        IdentityError: one cannot be read.
        ValueError: its base64 text cannot be decoded.
    """
    return [(each[0], read_certificate(_decode(each[1]))) for each in PEM_CERTIFICATE.finditer(pem)]


def decode_certificates(pem: str) -> list[bytes]:
    """Return every certificate of a text in DER. Raises ValueError for invalid base64."""
    return [_decode(each) for each in PEM_CERTIFICATE.findall(pem)]


def _decode(block: str) -> bytes:
    return base64.b64decode("".join(block.split()))


def leaf_first(pem: str) -> str:
    """Return a chain in the order for TLS: the leaf first, then the issuer of each certificate.

    Source: RFC 8446, section 4.4.2.

    Raises:
        IdentityError, ValueError: as ``certificates_of``.
    """
    certificates = certificates_of(pem)
    ordered: list[tuple[str, CertificateFields]] = []
    leaves = (each for each in certificates if not _signs_another(each[1], certificates))
    # A file may also have authorities that have signed none of its certificates.
    current = min(leaves, key=lambda each: each[1].is_ca or each[1].is_self_issued, default=None)
    while current is not None:
        ordered.append(current)
        issuer = current[1].issuer
        current = next((each for each in certificates if each not in ordered and each[1].subject == issuer), None)
    if ordered == certificates[: len(ordered)]:
        return pem
    return "\n".join(text for text, _ in (*ordered, *(each for each in certificates if each not in ordered)))


def _signs_another(fields: CertificateFields, certificates: Iterable[tuple[str, CertificateFields]]) -> bool:
    return any(other is not fields and other.issuer == fields.subject != other.subject for _, other in certificates)


def fault_of_roots(pem: str, now: float, *, pinned: bool = False) -> str:
    """Return why none of these roots can be used, "" if one can.

    A root that is not valid yet can be used, because the clock of a machine is often set only after its start. With
    ``pinned``, a self-signed server certificate can be used, too; it proves only this one server.
    """
    reason = f"there is no certificate in it, because it {pem_problem(pem, CERTIFICATE) or 'is damaged'}"
    for _, fields in certificates_of(pem):
        if not fields.may_sign and not (pinned and fields.is_self_issued):
            reason = (
                "it is the certificate of a server or workload, not of a CA: use the certificate of the "
                "CA that signed it"
            )
        elif now > fields.not_after:
            reason = f"the CA's certificate {fields.validity_fault(now)}"
        else:
            return ""
    return reason


@attrs.frozen
class CertificateSummary:
    """One certificate. Times are seconds since the epoch."""

    spiffe_id: str
    """Its only URI SAN, "" if it has none or several."""
    not_before: float
    not_after: float
    serial: str
    """Hexadecimal, lower case."""
    pin: str
    """``sha256:`` and the hexadecimal SHA-256 of its SubjectPublicKeyInfo (RFC 7469 section 2.4)."""
    is_ca: bool
    self_signed: bool

    def identity(self, chain_pem: str, key_pem: str, bundle_pem: str = "") -> Identity:
        """The identity whose leaf is this certificate."""
        return Identity(self.spiffe_id, chain_pem, key_pem, bundle_pem, self.not_before, self.not_after, self.serial)


@attrs.frozen
class KeyAndRequest:
    """A new private key, and a certificate signing request that it has signed."""

    key_pem: str = attrs.field(repr=False)
    csr_pem: str
