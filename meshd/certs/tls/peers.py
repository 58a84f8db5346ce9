"""Checks the names in a peer's certificate after a handshake. OpenSSL has already verified the chain.

Each function here returns a ``Verify`` of ``meshd.net.tls.connection``. If a function gets an empty list of names, it
allows no peer.
"""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from meshd.certs.spiffe.id import SpiffeId, peer_spiffe_id
from meshd.certs.x509.parser import CERT_SIGN, CRL_SIGN, DIGITAL_SIGNATURE, read_certificate
from meshd.errors import IdentityError, TlsFault
from meshd.internals.tls_chain import has_chains, verified_certificates
from meshd.net.tls.connection import Verify
from meshd.net.tls.context import NO_CHECK_TIME, VerifyingSslContext, decode_peer, resumed_chain

if TYPE_CHECKING:
    # Only few proxies have revocation lists.
    from meshd.certs.x509.crl import Revocations


def verify_spiffe(
    *, ids: Collection[str] = (), trust_domains: Collection[str] = (), optional: bool = False, machines: bool = False
) -> Verify:
    """Return a check that the peer has one of ``ids``, or, without them, is a workload of one of ``trust_domains``.

    Args:
        ids: SPIFFE IDs, compared exactly.
        trust_domains: Names such as ``cluster.local``.
        optional: Also accept a peer without a certificate, with the identity "".
        machines: Also accept node agents, which are not workloads.
    """
    allowed = frozenset(ids)
    domains = frozenset(trust_domains)

    def verify(tls: ssl.SSLObject) -> str:
        der = tls.getpeercert(binary_form=True) or b""
        certificate = decode_peer(tls, der)
        if optional and not certificate:
            return ""
        identity: SpiffeId = peer_spiffe_id(certificate)
        _check_leaf(der)
        name = str(identity)
        if allowed:
            if name not in allowed:
                raise IdentityError(f"the peer is {name}, expected {_format_names(allowed)}")
        elif identity.trust_domain not in domains:
            message = f"the peer is {name}, expected a workload of {_format_names(domains)}"
            raise IdentityError(message).with_tls_fault(TlsFault.TRUST_DOMAIN)
        elif identity.node and not machines:
            raise IdentityError(f"the peer is {name}, a node agent, expected a workload")
        return name

    return verify


def verify_names(names: Collection[str], *, optional: bool = False) -> Verify:
    """Return a check that the peer's certificate has one of ``names`` (DNS, URI, email or IP).

    Without names, any certificate is accepted.

    This is for certificates from outside the mesh. They prove no identity in the mesh, so the peer's SPIFFE ID is "".
    """
    expected = frozenset(names)

    def verify(tls: ssl.SSLObject) -> str:
        certificate = tls.getpeercert()
        if not certificate:
            if optional:
                return ""
            raise IdentityError("the peer sent no verified certificate")
        alt_names: tuple[tuple[str, str], ...] = certificate.get("subjectAltName", ())  # type: ignore[assignment]
        if expected and not any(_matches(kind, value, expected) for kind, value in alt_names):
            raise IdentityError(f"the peer's certificate has none of the names {_format_names(expected)}")
        return ""

    return verify


def verify_host_pattern(pattern: str) -> Verify:
    """Return a check that the peer's certificate has a name that matches a host pattern (``*.example.com``).

    It proves no identity.
    """
    suffix = pattern.lower().rstrip(".").removeprefix("*")

    def verify(tls: ssl.SSLObject) -> str:
        alt_names: tuple[tuple[str, str], ...] = (tls.getpeercert() or {}).get("subjectAltName", ())  # type: ignore[assignment]
        if not any(kind == "DNS" and name.lower().endswith(suffix) for kind, name in alt_names):
            raise IdentityError(f"the peer's certificate has no name that matches {pattern}")
        return ""

    return verify


def verify_times(
    wall_clock: Callable[[], float], revocations: Revocations | None = None
) -> Callable[[ssl.SSLObject], None]:
    """Return a check that every certificate of the peer's chain is valid now, and that every issuer is an authority.

    If there are revocation lists, none of the certificates may be revoked.

    OpenSSL's strict mode would also check the issuers, but it rejects authorities that other programs accept: for
    example those without key usage, or with basic constraints that are not critical (as in Istio's own samples).

    A peer without a certificate passes: OpenSSL decides whether a certificate is required.
    """

    def check(tls: ssl.SSLObject) -> None:
        leaf = tls.getpeercert(binary_form=True)
        if leaf is None:
            return
        now = wall_clock()
        is_checked = revocations is None and _has_openssl_checked_times(tls)
        chain = [leaf] if is_checked else verified_chain(tls)
        for depth, der in enumerate(chain):
            fields = read_certificate(der)
            if 0 < depth < len(chain) - 1 and not fields.may_sign:
                raise IdentityError("the peer's certificate is refused: its issuer is not a CA")
            if now > fields.not_after:
                message = "the peer's certificate is refused: certificate has expired"
                raise IdentityError(message).with_tls_fault(TlsFault.EXPIRED)
            if now < fields.not_before:
                raise IdentityError(
                    "the peer's certificate is refused: certificate is not yet valid: check the clocks of the hosts"
                ).with_tls_fault(TlsFault.NOT_YET_VALID)
        if revocations is not None:
            revocations.check(chain, now)

    return check


def _has_openssl_checked_times(tls: ssl.SSLObject) -> bool:
    return not has_chains() and not tls.context.verify_flags & NO_CHECK_TIME


def verified_chain(tls: ssl.SSLObject) -> list[bytes]:
    """Return the peer's chain as OpenSSL has verified it, leaf first, root last, in DER.

    For a resumed session, this is the chain of its full handshake.

    Raises:
        IdentityError: there is none, or it is unknown.
    """
    chain = list(resumed_chain(tls)) or verified_certificates(tls)
    if chain is None and isinstance(context := tls.context, VerifyingSslContext):
        from meshd.certs.tls.chains import rebuild_chain

        chain = [*rebuild_chain(tls.getpeercert(binary_form=True) or b"", context.roots_pem, context.chain_pem)]
    if not chain:
        raise IdentityError("the peer's certificate chain was not verified")
    return chain


def _check_leaf(der: bytes) -> None:
    """Check X509-SVID, sections 4.1 and 4.3: the certificate of a workload must not sign others."""
    fields = read_certificate(der)
    usage = fields.key_usage
    if fields.is_ca or (usage is not None and usage & (CERT_SIGN | CRL_SIGN)):
        raise IdentityError("the peer's certificate belongs to a CA, not to a workload")
    if usage is None or not usage & DIGITAL_SIGNATURE:
        raise IdentityError("the peer's certificate is not valid for digital signatures")


def _matches(kind: str, presented: str, expected: frozenset[str]) -> bool:
    if kind == "IP Address":
        # Python returns IPv6 addresses in an unusual form. Compare the octets (RFC 9525, section 6.4).
        octets = _octets(presented)
        return octets is not None and octets in map(_octets, expected)
    if kind != "DNS":
        return presented in expected
    return any(_dns_matches(presented.lower(), name.lower().removesuffix(".")) for name in expected)


def _octets(address: str) -> bytes | None:
    """Return the octets of an IP address, None if the text is something else."""
    try:
        return ipaddress.ip_address(address.strip().partition("%")[0]).packed
    except ValueError:
        return None


def _dns_matches(presented: str, expected: str) -> bool:
    """Compare DNS names. RFC 6125, section 6.4.3: an asterisk stands for one whole label."""
    if presented.startswith("*.") and "." in presented[2:]:
        return expected.partition(".")[2] == presented[2:]
    return presented == expected


def _format_names(names: frozenset[str]) -> str:
    return " or ".join(sorted(names)) or "no peer (the list is empty)"
