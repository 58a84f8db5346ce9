"""Finds the certificates of a served chain that its clients use, without knowing their roots.

A client stops at the first authority that it trusts. Many files end with a cross-signed copy of a root, which only old
clients need, and which looks like an intermediate. So only the leaf and its issuer are known to be necessary.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshd.certs.expiry import warning_start
from meshd.certs.x509.parser import CertificateFields, decode_certificates, leaf_first, read_certificate
from meshd.certs.x509.verifier import MAX_CANDIDATES, verify_chain
from meshd.errors import IdentityError

_SUBJECTS: Final = ("the certificate", "a certificate of the chain")


def used_path(pem: str, now: float) -> list[bytes]:
    """The leaf and each issuer, in DER. Of several issuers with one name, a valid one has priority, as in OpenSSL.

    Raises:
        IdentityError, ValueError: as ``certificates_of``.
    """

    def priority(der: bytes) -> tuple[bool, bool, float]:
        fields = read_certificate(der)
        return fields.is_valid(now), fields.is_self_issued, fields.not_after

    certificates = [*dict.fromkeys(decode_certificates(leaf_first(pem)))][:MAX_CANDIDATES]
    path = certificates[:1]
    while path and not (top := read_certificate(path[-1])).is_self_issued:
        issuers = [each for each in certificates if each not in path and read_certificate(each).subject == top.issuer]
        if len(issuers) > 1:
            issuers = [each for each in issuers if leads_to(path, [each])]
        if not issuers:
            break
        path.append(max(issuers, key=priority))
    return path


def leads_to(chain: Sequence[bytes], roots: Sequence[bytes]) -> bool:
    """Whether OpenSSL finds a path for the certificate of a server or a client. Only messages may depend on this."""
    refusal = verify_chain(tuple(chain), tuple(roots)) if roots else None
    return bool(roots) and (refusal is None or refusal.is_only_for_clients)


def may_be_root(fields: CertificateFields) -> bool:
    """Whether a certificate belongs to a root, or has the name of one."""
    name = fields.subject.lower()
    return fields.is_self_issued or (b"root" in name and b"intermediate" not in name)


def is_necessary(fields: CertificateFields, depth: int) -> bool:
    """Whether every client needs this certificate of a path. The leaf has the depth 0."""
    return depth == 0 or (depth == 1 and not may_be_root(fields))


def fault_of_leaf(pem: str, now: float) -> str:
    """Return why all peers would reject this chain, "" if no reason is visible in it."""
    for depth, fields in enumerate(map(read_certificate, used_path(pem, now))):
        if is_necessary(fields, depth) and (reason := fields.validity_fault(now)):
            return f"{_SUBJECTS[depth]} {reason}"
    return ""


def first_expiry(pem: str, now: float) -> float:
    """When the first certificate of a chain expires, in seconds since the epoch; 0 if there is none."""
    return min((each.not_after for each in _expiring(pem, now)), default=0.0)


def first_warning(pem: str, now: float) -> float:
    """After which time a certificate of a chain expires soon, in seconds since the epoch; 0 if there is none."""
    return min((warning_start(each.not_before, each.not_after) for each in _expiring(pem, now)), default=0.0)


def _expiring(pem: str, now: float) -> list[CertificateFields]:
    """A root does not count, because clients use their own copy. Nor does an expired certificate that they may not need."""
    try:
        path = [read_certificate(each) for each in used_path(pem, now)]
    except (IdentityError, ValueError):
        return []
    return [
        each
        for depth, each in enumerate(path)
        if is_necessary(each, depth) or (not each.is_self_issued and each.not_after >= now)
    ]
