"""Reads an operator's root certificates and revocation lists, from any source and for both data planes. Pure.

A revocation list applies wherever it stands: in its own file or key, or among the roots, as in Envoy.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

import attrs

from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.tls.pinning import read_leaf
from meshd.certs.x509.crl import CertificateRefused, Revocations, list_blocks, read_lists
from meshd.certs.x509.parser import decode_certificates, read_certificate
from meshd.certs.x509.roots import to_pem
from meshd.errors import IdentityError
from meshd.pem import CERTIFICATE, REVOCATION_LIST, pem_problem
from meshd.protocol.snapshot.cluster import UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MESH_ROOTS, single_secrets
from meshd.protocol.snapshot.root import FILE_ROOT, revocation_list_file, root_file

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


class TrustSource(NamedTuple):
    """The names of secrets, which may be files. Several names are separated by commas."""

    roots: str = ""
    """"" for the roots of the mesh or of the system. Revocation lists in these secrets apply, too."""
    lists: str = ""
    """Secrets that must have revocation lists."""
    is_for_servers: bool = False

    @classmethod
    def of_clients(cls, tls: DownstreamTls) -> TrustSource:
        roots = "" if tls.validation == MESH_ROOTS else tls.validation
        # Only older proxies must be told that the secret with the roots has lists.
        lists = "" if tls.revocations == roots else tls.revocations
        return cls(roots, lists)

    @classmethod
    def of_servers(cls, tls: UpstreamTls) -> TrustSource:
        if tls.validation:
            return cls(tls.validation, is_for_servers=True)
        # "system" is Istio's name for the CAs of this machine.
        roots = "" if tls.ca_certificates in {"", "system"} else root_file(tls.ca_certificates)
        lists = revocation_list_file(tls.revocations) if tls.revocations else ""
        return cls(roots, lists, is_for_servers=True)

    def read(self, secrets: Mapping[str, SecretMaterial]) -> TrustMaterial:
        """The present content.

        Raises:
            IdentityError: it is missing or invalid, so that no peer can be verified.
        """
        with_roots = _find_secrets(self.roots, secrets)
        with_lists = _find_secrets(self.lists, secrets)
        if self.lists and not any(each.crl_pem.strip() for each in with_lists):
            raise IdentityError(f"the secret {self.lists} has no revocation lists")
        lists = "\n".join(each.crl_pem for each in (*with_roots, *with_lists) if each.crl_pem)
        roots = "\n".join(each.ca_pem for each in with_roots if each.ca_pem)
        if roots:
            return read_trust(roots, lists)
        # A Secret may contain only a certificate for the client. Then the system's CAs verify the server.
        uses_system_roots = self.is_for_servers and any(each.certificate_pem for each in with_roots)
        if self.roots and not uses_system_roots:
            place = "its file is empty" if self.roots.startswith(FILE_ROOT) else "ca.crt is empty or absent"
            raise IdentityError(f"the secret {self.roots} has no CA certificates: {place}")
        return read_trust(None, lists)


def _find_secrets(names: str, secrets: Mapping[str, SecretMaterial]) -> list[SecretMaterial]:
    """Those of the named secrets that exist. Raises IdentityError if none does."""
    if not names:
        return []
    found = []
    problem = f"the secret {names} is missing"
    for name in single_secrets(names):
        try:
            found.append(secrets[name])
        except KeyError as error:
            if isinstance(cause := error.__cause__, OSError):
                problem = f"{cause.filename} cannot be read: {cause.strerror or cause}"
    if not found:
        raise IdentityError(problem)
    return found
