"""Reads an operator's root certificates and revocation lists, from any source and for both data planes. Pure.

A revocation list applies wherever it stands: in its own file or key, or among the roots, as in Envoy.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from functools import lru_cache

import attrs

from meshd.certs.tls.pinning import read_leaf
from meshd.certs.x509.crl import CertificateRefused, Revocations, list_blocks, read_lists
from meshd.certs.x509.parser import decode_certificates, read_certificate
from meshd.certs.x509.roots import to_pem
from meshd.errors import IdentityError
from meshd.pem import CERTIFICATE, REVOCATION_LIST, pem_problem

MAX_CACHED_ROOTS = 256
"""Each handshake reads its texts again, and each server of a gateway can have other roots."""
MAX_CACHED_LISTS = 32
"""Fewer, because a list can have megabytes, and is replaced often."""


@attrs.frozen
class TrustMaterial:
    """The data that verifies a peer, as canonical PEM without other text."""

    roots: str = attrs.field(default="", repr=False)
    """"" if the roots of the mesh or of the system apply."""
    lists: str = attrs.field(default="", repr=False)

    def check(self, chain: Sequence[bytes], now: float) -> None:
        """Check a chain that a handshake has verified with earlier material: DER, leaf first.

        Raises:
            IdentityError: its CA was removed, or the lists refuse it.
        """
        if self.roots and _authorities(self.roots).isdisjoint(map(_authority_of, chain)):
            raise CertificateRefused("its CA is no longer trusted")
        if self.lists:
            Revocations(read_lists(self.lists)).check(chain, now)

    def refuses_more_than(self, earlier: TrustMaterial) -> bool:
        """Whether a CA was removed or a certificate was revoked since the earlier material."""
        return bool(self.removed_since(earlier) or self.revoked_since(earlier))

    def removed_since(self, earlier: TrustMaterial) -> frozenset[bytes]:
        """The encoded names of the CAs that only the earlier material trusts."""
        return frozenset(name for name, _ in _authorities(earlier.roots) - _authorities(self.roots))

    def revoked_since(self, earlier: TrustMaterial) -> frozenset[int]:
        """The serial numbers that the earlier material does not revoke."""
        return frozenset(int.from_bytes(serial) for _, serial in _revoked(self.lists) - _revoked(earlier.lists))


def read_trust(roots_text: str | None, lists_text: str = "") -> TrustMaterial:
    """Read a text with roots, and one with revocation lists. Certificates in the second one are not trusted.

    Raises:
        IdentityError: a text has none of the expected blocks, or a damaged one.
    """
    if roots_text is None:
        return TrustMaterial("", _canonical_lists(lists_text))
    if f"BEGIN {REVOCATION_LIST}" in roots_text:
        return _read_combined(roots_text, lists_text)
    return TrustMaterial(_canonical_roots(roots_text), _canonical_lists(lists_text))


@lru_cache(maxsize=MAX_CACHED_LISTS)
def _read_combined(roots_text: str, lists_text: str) -> TrustMaterial:
    lists = _canonical_lists(roots_text) + _canonical_lists(lists_text)
    # The larger cache of the roots must not keep old lists.
    return TrustMaterial(_canonical_roots.__wrapped__(roots_text), lists)


@lru_cache(maxsize=MAX_CACHED_ROOTS)
def _canonical_roots(roots_text: str) -> str:
    try:
        roots = decode_certificates(roots_text)
        for root in roots:
            _authority_of(root)
    except (IdentityError, ValueError) as error:
        raise IdentityError("the trusted roots are not PEM certificates") from error
    if not roots:
        problem = pem_problem(roots_text, CERTIFICATE) or "is damaged"
        raise IdentityError(f"there is no certificate among the trusted roots, whose text {problem}")
    return "".join(map(to_pem, roots))


@lru_cache(maxsize=MAX_CACHED_LISTS)
def _canonical_lists(text: str) -> str:
    """Envoy reads fewer forms of PEM than meshd, such as none with indented lines."""
    if not text:
        return ""
    read_lists(text)
    bodies = (block.split("-----")[2] for block in list_blocks(text))
    return "".join(to_pem(base64.b64decode("".join(body.split())), REVOCATION_LIST) for body in bodies)


def _authority_of(certificate: bytes) -> tuple[bytes, str]:
    """The name and the key, which stay the same if a CA's certificate is renewed."""
    return read_certificate(certificate).subject, read_leaf(certificate).key_hash


@lru_cache(maxsize=MAX_CACHED_ROOTS)
def _authorities(roots: str) -> frozenset[tuple[bytes, str]]:
    return frozenset(map(_authority_of, decode_certificates(roots)))


def _revoked(lists: str) -> set[tuple[bytes, bytes]]:
    if not lists:
        return set()
    return {(each.issuer, serial) for each in read_lists(lists) for serial in each.serials}


# The secrets that a listener or a cluster names.
