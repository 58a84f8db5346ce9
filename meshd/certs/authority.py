"""The certificate authority: signs certificates for public keys from requests, and tests with a TLS handshake that peers accept them.

Only the control plane uses this module, because it imports ``cryptography``.

A certificate request (CSR) provides only a public key, and proves that the sender has the private key. Names, usages
and times come from the caller, which knows the authenticated identity.

Rules for an issued certificate (X.509-SVID; Istio's Citadel): exactly one URI SAN, critical because the subject is
empty; not a CA; digitalSignature (and keyEncipherment for RSA); client and server authentication; subject and
authority key IDs; a start time that is earlier by a twentieth of its lifetime, in case clocks differ; an end that is
not later than the end of the CA certificates.

Peers may reject an authority for many reasons (short keys, old signature algorithms, limits for names or for the
length of a path, ...), and TLS checks all of them. Therefore one handshake at the start tests the authority. An error
there is better than an error at every handshake.
"""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Callable

import attrs
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.certs.spiffe.svid import Identity, utc_text
from meshd.certs.tls.contexts import mesh_context
from meshd.certs.tls.peers import verify_spiffe
from meshd.certs.x509.ca_keys import (
    CaMaterial,
    backdate,
    check_request,
    cross_sign_root,
    hash_for,
    key_id,
    load_certificate,
    load_key,
    path_above,
    to_pem,
    usage,
)
from meshd.certs.x509.crl import Revocations, list_blocks, read_lists
from meshd.certs.x509.crypto import is_valid, load_certificates, spki, start_certificate, summarize
from meshd.certs.x509.parser import CertificateSummary
from meshd.certs.x509.roots import TrustBundle
from meshd.errors import IdentityError, LinkFault
from meshd.units import DAYS, HOURS, SECONDS

_PURPOSES = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])


@attrs.frozen
class Lifetimes:
    """The lifetimes of certificates. Source: Istio's DEFAULT_WORKLOAD_CERT_TTL and MAX_WORKLOAD_CERT_TTL."""

    default: float = 24 * HOURS
    maximum: float = 90 * DAYS
    minimum: float = 1 * SECONDS


@attrs.frozen
class Subject:
    """The names in a certificate. ``dns`` and ``ips`` come only from the control plane itself."""

    spiffe_id: str
    dns: tuple[str, ...] = ()
    ips: tuple[str, ...] = ()
    serial_prefix: str = ""
    """The first hexadecimal digits of the serial number."""


@attrs.frozen
class IssuedChain:
    """A new certificate."""

    chain_pem: str
    """The certificate, then the intermediates, without the root."""
    summary: CertificateSummary


class CertificateAuthority:
    """Signs certificates with one CA certificate. Created by the owner of the key. It has no other state."""

    def __init__(
        self,
        material: CaMaterial,
        trust_domain: str,
        wall_clock: Callable[[], float],
        lifetimes: Lifetimes | None = None,
        earlier: str = "",
    ) -> None:
        """Check the CA's files, and prepare to sign.

        Args:
            material: The CA's certificate, chain and key.
            trust_domain: The trust domain of the mesh.
            wall_clock: Seconds since the epoch.
            lifetimes: The lifetimes of certificates.
            earlier: Former signing roots (PEM). Their revocation lists are also valid.

        Raises:
            IdentityError: the key does not belong to the certificate, the certificate does not belong to a CA, or the
                chain contains no root.
        """
        self.material = material
        self._wall_clock = wall_clock
        self._lifetimes = lifetimes or Lifetimes()
        self._key, now = load_key(material.key_pem), wall_clock()
        self._certificate, chain = load_certificate(material, spki(self._key), now)
        roots, intermediates = path_above(self._certificate, self._key, chain, now)
        self._path = [self._certificate, *intermediates, *roots[:1]]
        self._former_roots = load_certificates(earlier) if earlier else []
        self.bundle = TrustBundle.of(trust_domain, *[to_pem(root) for root in roots])
        """The root above this CA."""
        self.summary = summarize(self._certificate)
        self.not_after = self._check_times(self._path)
        """When the first CA certificate that the issued ones depend on expires."""
        self.validities = tuple(
            (each.not_valid_before_utc.timestamp(), each.not_valid_after_utc.timestamp()) for each in self._path
        )
        """The start and the end of each certificate, from this CA's to the root."""
        # Other programs may trust only the authority that has cross-signed the root.
        copies = [each for each in chain if each.subject == roots[0].subject != each.issuer and is_valid(each, now)]
        sent = [] if self.summary.self_signed else dict.fromkeys([self._certificate, *intermediates, *copies])
        self._chain_pem = "".join(to_pem(each) for each in sent)
        self._issuer_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id(self._certificate))

    def _check_times(self, path: list[x509.Certificate]) -> float:
        """Check the validity, and return when the first certificate expires."""
        end = min(each.not_valid_after_utc.timestamp() for each in path)
        begin = max(each.not_valid_before_utc.timestamp() for each in path)
        if begin > self._wall_clock():
            raise IdentityError(
                f"the CA's certificate, or one above it, is not valid before {utc_text(begin)}: check the clocks "
                "of the hosts"
            ).with_link_fault(LinkFault.NOT_YET_VALID)
        if end <= self._wall_clock():
            raise IdentityError("the CA's certificate, or one above it, has expired: replace it").with_link_fault(
                LinkFault.EXPIRED
            )
        return end

    def check_lists(self, pem: str) -> None:
        """Check that this CA or one above it has signed the revocation lists, and that they do not revoke this CA.

        Raises:
            IdentityError: they cannot be used.
        """
        for block in list_blocks(pem):
            name = _unknown_signer(block, [*self._path, *self._former_roots])
            if name:
                raise IdentityError(f"the revocation list of {name!r} is signed neither by this CA nor by one above it")
        self.check_unrevoked(pem)

    def check_unrevoked(self, pem: str) -> None:
        """Raises IdentityError if the lists revoke the CA's own chain, on which all new certificates depend."""
        chain = [each.public_bytes(serialization.Encoding.DER) for each in self._path]
        Revocations(read_lists(pem), strict=False).check(chain, self._wall_clock())

    def cross_sign(self, root: str) -> str:
        """Cross-sign another root (PEM), for proxies that only trust this one. Return "" if this CA is not a root."""
        if not self.summary.self_signed:
            return ""
        return cross_sign_root(self._certificate, self._key, load_certificates(root)[0])

    def signs_as(self, other: CertificateAuthority) -> bool:
        """Whether another CA would sign with the same certificate and chain."""
        return (self.summary, self.bundle, self._chain_pem) == (other.summary, other.bundle, other._chain_pem)

    def issue(self, csr_pem: str, subject: Subject, ttl: float = 0.0) -> IssuedChain:
        """Issue a certificate for the public key in a request.

        Args:
            csr_pem: The request. Only its key is used.
            subject: The identity, which the caller has authenticated.
            ttl: The requested lifetime in seconds; 0 is the default. The limits and the CA's own end apply.

        Raises:
            IdentityError: the request is rejected. The message contains the reason.
        """
        request = check_request(csr_pem, subject.spiffe_id)
        now = self._wall_clock()
        lifetime = min(self._lifetimes.maximum, max(self._lifetimes.minimum, ttl or self._lifetimes.default))
        end = min(now + lifetime, self.not_after)
        if end <= now:
            raise IdentityError(
                "the CA's own certificate has expired: give the control plane a new one"
            ).with_link_fault(LinkFault.EXPIRED)
        not_before, not_after = int(now - backdate(end - now)), int(end)
        leaf = (
            start_certificate(
                x509.Name([]),
                self._certificate.subject,
                request.public,
                not_before,
                not_after,
                serial_prefix=subject.serial_prefix,
            )
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(usage(signs=False, encipher=isinstance(request.public, rsa.RSAPublicKey)), critical=True)
            .add_extension(_PURPOSES, critical=False)
            .add_extension(self._issuer_id, critical=False)
            .add_extension(_names(subject), critical=True)
            .add_extension(x509.SubjectKeyIdentifier(request.key_id), critical=False)
            .sign(self._key, hash_for(self._key))
        )
        serial = leaf.serial_number
        summary = CertificateSummary(
            subject.spiffe_id,
            float(not_before),
            float(not_after),
            f"{serial:x}",
            request.pin,
            is_ca=False,
            self_signed=False,
        )
        return IssuedChain(to_pem(leaf) + self._chain_pem, summary)


def _unknown_signer(pem: str, signers: list[x509.Certificate]) -> str:
    """Return the name of a revocation list's issuer if none of these certificates has signed it; otherwise ""."""
    try:
        crl = x509.load_pem_x509_crl(pem.encode("ascii"))
        signed = any(_has_signed(each, crl) for each in signers)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise IdentityError(f"a revocation list cannot be read: {error}") from error
    return "" if signed else crl.issuer.rfc4514_string()


def _has_signed(signer: x509.Certificate, crl: x509.CertificateRevocationList) -> bool:
    key = signer.public_key()
    return isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey) and crl.is_signature_valid(key)


def _names(subject: Subject) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName(
        [
            x509.UniformResourceIdentifier(subject.spiffe_id),
            *[x509.DNSName(name) for name in subject.dns],
            *[x509.IPAddress(ipaddress.ip_address(ip)) for ip in subject.ips],
        ]
    )


_MAX_FLIGHTS = 8
"""TLS 1.3 needs three."""


def verify_mtls_handshake(identity: Identity, wall_clock: Callable[[], float]) -> None:
    """Perform a mutual TLS handshake within this process, as proxies of the mesh do.

    Raises:
        IdentityError: the certificate would be rejected. The message contains the reason.
    """
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_context = mesh_context(identity, server=False, wall_clock=wall_clock)
    server_context = mesh_context(identity, server=True, wall_clock=wall_clock)
    client = client_context.wrap_bio(to_client, to_server, server_side=False)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    waiting = [client, server]
    try:
        for _ in range(_MAX_FLIGHTS):
            waiting = [side for side in waiting if not _step_handshake(side)]
    except ssl.SSLCertVerificationError as error:
        raise IdentityError(f"TLS rejects its certificates: {error.verify_message}") from error
    except ssl.SSLError as error:
        reason = (error.reason or str(error)).replace("_", " ").lower()
        raise IdentityError(f"TLS rejects its certificates: {reason}") from error
    for side, context in ((client, client_context), (server, server_context)):
        if context.check_peer is not None:
            context.check_peer(side)
        verify_spiffe(ids=(identity.spiffe_id,))(side)


def _step_handshake(side: ssl.SSLObject) -> bool:
    try:
        side.do_handshake()
    except ssl.SSLWantReadError:
        return False
    return True
