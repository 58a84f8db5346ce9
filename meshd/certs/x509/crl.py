"""Reads certificate revocation lists (CRLs), and finds revoked certificates. Pure.

OpenSSL could check revocation lists, but it only uses the machine's clock, and as soon as one authority has a list,
it rejects all certificates of authorities without one. The signature of a list is not checked here, because the list
and the roots come from the same source, and the control plane has verified the mesh's lists
(``certs/authority.py``).

Source: RFC 5280, section 5.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

import attrs

from meshd.certs.expiry import warning_start
from meshd.certs.spiffe.svid import utc_text
from meshd.certs.x509.parser import (
    GENERALIZED_TIME,
    INTEGER,
    SEQUENCE,
    UTC_TIME,
    expect,
    items,
    read_certificate,
    read_time,
    signed_items,
)
from meshd.errors import IdentityError, TlsFault
from meshd.pem import MAX_PEM_SIZE, REVOCATION_LIST, pem_problem

_BEGIN = "-----BEGIN X509 CRL-----"
_BLOCK = re.compile(rf"{_BEGIN}([A-Za-z0-9+/=\s]+)-----END X509 CRL-----")
_CERTIFICATE_ISSUER = bytes([0x06, 0x03, 0x55, 0x1D, 0x1D])
"""The extension ``certificateIssuer`` of an entry (2.5.29.29). It means that the list contains certificates of other
issuers."""


class CertificateRefused(IdentityError):
    """The revocation lists do not allow a certificate."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the peer's certificate is refused: {reason}")
        self.reason = reason


@attrs.frozen
class RevocationList:
    """The list of one authority."""

    issuer: bytes
    """The authority's name, as it is encoded in the certificates that it signs."""
    serials: frozenset[bytes] = attrs.field(repr=False)
    next_update: float = float("inf")
    """When a newer list should exist (seconds since the epoch)."""
    this_update: float = 0.0

    @property
    def warns_at(self) -> float:
        """When its renewal seems to have failed."""
        return warning_start(self.this_update, self.next_update)


class ListExpiry(NamedTuple):
    """When the first CA is left without a current list, and when the warning begins (seconds since the epoch)."""

    expires_at: float = float("inf")
    warns_at: float = float("inf")

    def describe(self, now: float) -> str:
        """The end of a sentence about the list; "" if it is valid for long enough."""
        if now > self.expires_at:
            return f"has expired (at {utc_text(self.expires_at)})"
        return f"expires at {utc_text(self.expires_at)}" if now > self.warns_at else ""


def expiry_of_lists(lists: Sequence[RevocationList]) -> ListExpiry:
    """Only the newest list of each CA counts."""
    newest = {crl.issuer: crl for crl in sorted(lists, key=lambda crl: crl.next_update)}.values()
    return ListExpiry(min(crl.next_update for crl in newest), min(crl.warns_at for crl in newest))


@attrs.frozen
class Revocations:
    """The lists for checking the certificates of peers.

    ``strict`` applies to an operator's own lists, as in Envoy: every authority in the peer's chain must have a list,
    and the list must not be outdated. The mesh's own lists only revoke the certificates that they contain, at any
    age. An outdated list must not end every connection of a mesh.
    """

    lists: tuple[RevocationList, ...]
    strict: bool = True

    def check(self, chain: Sequence[bytes], now: float) -> None:
        """Check a verified chain: DER, leaf first, the trusted root last.

        Raises:
            IdentityError: one of its certificates is revoked, or a required list is missing or outdated.
        """
        fields = [read_certificate(der) for der in chain]
        for depth, each in enumerate(fields):
            # A list cannot revoke a root. But the chain ends at an intermediate if that is trusted, too.
            is_trusted_itself = 0 < depth == len(fields) - 1
            if is_trusted_itself and each.is_self_issued:
                break
            signer = fields[depth + 1].subject if depth + 1 < len(fields) else each.issuer
            lists = [crl for crl in self.lists if crl.issuer in (each.issuer, signer)]
            if any(each.serial in crl.serials for crl in lists):
                which = "certificate" if depth == 0 else "the certificate of a CA above it"
                raise CertificateRefused(f"{which} has been revoked").with_tls_fault(TlsFault.REVOKED)
            if self.strict and not is_trusted_itself:
                _require_current(lists, now)


def _require_current(lists: Sequence[RevocationList], now: float) -> None:
    if not lists:
        raise CertificateRefused(
            "there is no revocation list from the CA that signed it. Add the lists of all CAs up to the root"
        )
    newest = max(crl.next_update for crl in lists)
    if now > newest:
        raise CertificateRefused(f"the revocation list has been outdated since {utc_text(newest)}")


def list_blocks(pem: str) -> list[str]:
    """Return the lists of a PEM text without the text around them."""
    return [match[0] for match in _BLOCK.finditer(pem)]


@lru_cache(maxsize=16)
def read_lists(pem: str) -> tuple[RevocationList, ...]:
    """Return every list of a PEM text. Cached, because every new context uses the same text.

    Raises:
        IdentityError: there is none, one cannot be read, or the text is too long.
    """
    if len(pem) > MAX_PEM_SIZE:
        raise IdentityError(f"the revocation lists have {len(pem)} characters; the limit is {MAX_PEM_SIZE}")
    blocks = _BLOCK.findall(pem)
    if not blocks or len(blocks) != pem.count(_BEGIN):
        problem = pem_problem(pem, REVOCATION_LIST) or "is damaged"
        raise IdentityError(f"there is no revocation list in PEM format, because the text {problem}")
    try:
        return tuple(_read(base64.b64decode("".join(block.split()), validate=True)) for block in blocks)
    except (IndexError, ValueError) as error:
        raise IdentityError("a revocation list cannot be read") from error


def _read(der: bytes) -> RevocationList:
    fields = signed_items(der)
    # version (optional), signature, issuer, this update, next update (optional), certificates (optional), ...
    index = 1 if fields[0][0] == INTEGER else 0
    issuer = expect(fields[index + 1], SEQUENCE)
    rest = fields[index + 3 :]
    next_update = float("inf")
    if rest and rest[0][0] in (UTC_TIME, GENERALIZED_TIME):
        next_update = read_time(*rest.pop(0))
    entries = items(rest[0][1]) if rest and rest[0][0] == SEQUENCE else []
    serials = set()
    for entry in entries:
        body = expect(entry, SEQUENCE)
        if _CERTIFICATE_ISSUER in body:
            raise ValueError("an indirect list")
        # The serial number is first; its length fits in one byte (RFC 5280, section 4.1.2.2).
        if body[0] != INTEGER or body[1] & 0x80:
            raise ValueError("no serial number")
        serials.add(body[2 : 2 + body[1]])
    return RevocationList(issuer, frozenset(serials), next_update, read_time(*fields[index + 2]))
