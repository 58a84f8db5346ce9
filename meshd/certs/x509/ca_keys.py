"""The certificate and key of a certificate authority, new root certificates, and the check of certificate signing requests (CSRs). Pure.

Only the control plane uses this module.

A CSR is read several times: before its token is marked as used, at that moment, and when the certificate is signed.
The latest results are cached, so that the signature is verified only once.
"""

from __future__ import annotations

from functools import lru_cache

import attrs
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import NameOID

from meshd.certs.x509.crypto import (
    extension,
    is_ca,
    is_valid,
    issued_by,
    key_to_pem,
    load_certificates,
    load_private_key,
    pin_of,
    spki,
    start_certificate,
    summarize,
    to_der,
)
from meshd.certs.x509.verifier import Refusal, find_path
from meshd.errors import IdentityError
from meshd.units import DAYS, KIB, MINUTES

MAX_CSR_SIZE = 16 * KIB
"""A P-256 request has 0.5 KiB, an RSA-8192 one 3 KiB."""
_KEY_ID_SIZE = 20


@attrs.frozen
class CheckedRequest:
    """A valid request: the key that has signed it, and the requested properties."""

    public: ec.EllipticCurvePublicKey | rsa.RSAPublicKey
    pin: str
    """``sha256:…`` of the key."""
    ca: bool
    uris: tuple[str, ...]

    @property
    def key_id(self) -> bytes:
        """The subject key identifier.

        Any digest of the key is allowed (RFC 5280, section 4.2.1.2), and this one already exists.
        """
        return bytes.fromhex(self.pin.removeprefix("sha256:"))[:_KEY_ID_SIZE]


def check_request(csr_pem: str, spiffe_id: str) -> CheckedRequest:
    """Reject an invalid request, or one for another identity.

    Requested DNS names and addresses are ignored. A request for a CA certificate or another SPIFFE ID is rejected,
    because its sender has a bug or is hostile.

    Raises:
        IdentityError: the reason, in one line.
    """
    request = _read(csr_pem)
    if request.ca:
        raise IdentityError("the certificate request is for a CA certificate, which is not allowed")
    if request.uris and request.uris != (spiffe_id,):
        raise IdentityError(f"the certificate request does not match its sender's identity, {spiffe_id}")
    return request


def request_pin(csr_pem: str) -> str:
    """Return the pin of a request's public key. A join token is valid for one pin.

    Raises:
        IdentityError: the request cannot be read, or its signature is invalid.
    """
    return _read(csr_pem).pin


def check_key(public: object) -> ec.EllipticCurvePublicKey | rsa.RSAPublicKey:
    """Reject a key that is too weak, or that some peers do not support.

    Raises:
        IdentityError: the message contains the allowed keys.
    """
    if isinstance(public, ec.EllipticCurvePublicKey) and isinstance(public.curve, ec.SECP256R1 | ec.SECP384R1):
        return public
    if isinstance(public, rsa.RSAPublicKey):
        if 2048 <= public.key_size <= 8192 and public.public_numbers().e >= 65537:
            return public
        raise IdentityError(f"an RSA key with {public.key_size} bits is not allowed: use 2048 to 8192 bits, or P-256")
    raise IdentityError("this type of key is not allowed: use P-256, P-384 or RSA with at least 2048 bits")


@lru_cache(maxsize=16)
def _read(csr_pem: str) -> CheckedRequest:
    if len(csr_pem) > MAX_CSR_SIZE:
        raise IdentityError(f"the certificate request has {len(csr_pem)} bytes; the limit is {MAX_CSR_SIZE}")
    try:
        request = x509.load_pem_x509_csr(csr_pem.encode("ascii"))
        public = request.public_key()
        valid = request.is_signature_valid
        weak = isinstance(request.signature_hash_algorithm, hashes.SHA1 | hashes.MD5)
        ca, uris = _requested_extensions(request)
    except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension) as error:
        raise IdentityError("the certificate request cannot be read: expected a PEM-encoded PKCS#10 request") from error
    key = check_key(public)
    if not valid or weak:
        raise IdentityError("the signature of the certificate request does not match its key")
    return CheckedRequest(key, pin_of(spki(request)), ca, tuple(uris))


def _requested_extensions(request: x509.CertificateSigningRequest) -> tuple[bool, list[str]]:
    """Return whether the request is for a CA certificate, and the requested URIs."""
    ca, uris = False, []
    for value in (each.value for each in request.extensions):
        if isinstance(value, x509.BasicConstraints):
            ca = ca or value.ca
        elif isinstance(value, x509.KeyUsage):
            ca = ca or value.key_cert_sign or value.crl_sign
        elif isinstance(value, x509.SubjectAlternativeName):
            uris += value.get_values_for_type(x509.UniformResourceIdentifier)
    return ca, uris


MIN_BACKDATE = 2 * MINUTES
"""Source: Istio's NotBefore - 2 min."""
MAX_BACKDATE = 120 * MINUTES
BACKDATE_FRACTION = 1 / 20
"""A fraction of a certificate's lifetime. A certificate for one day is also accepted by machines whose clocks are an
hour late, for example because of a wrong time zone. Source: Let's Encrypt sets the start of certificates back by an
hour."""
ROOT_LIFETIME = 3650 * DAYS
"""Source: Istio's CITADEL_SELF_SIGNED_CA_CERT_TTL."""


@attrs.frozen
class CaMaterial:
    """A CA certificate with its key, and the certificates above it."""

    certificate_pem: str
    key_pem: str = attrs.field(repr=False)
    chain_pem: str = ""
    """Intermediates above it, and roots, in any order; empty if it is itself a root."""


def backdate(lifetime: float) -> float:
    """Return how many seconds before now a certificate becomes valid."""
    return min(MAX_BACKDATE, max(MIN_BACKDATE, lifetime * BACKDATE_FRACTION))


def make_root(trust_domain: str, now: float, *, lifetime: float = ROOT_LIFETIME) -> CaMaterial:
    """Create a new self-signed P-256 root."""
    key = ec.generate_private_key(ec.SECP256R1())
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    # The roots of one mesh need different names, because the issuer is found by its name.
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, trust_domain[:64]),
            x509.NameAttribute(NameOID.COMMON_NAME, f"meshd root {identifier.digest.hex()[:12]}"),
        ]
    )
    certificate = (
        start_certificate(name, name, key.public_key(), now - backdate(lifetime), now + lifetime)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(usage(signs=True), critical=True)
        .add_extension(identifier, critical=False)
        .sign(key, hashes.SHA256())
    )
    return CaMaterial(to_pem(certificate), key_to_pem(key))


def backdate_root(material: CaMaterial, now: float) -> str:
    """Issue a root again, so that it is valid now. Its key, name and end stay the same."""
    key = load_key(material.key_pem)
    root, _ = load_certificate(material, spki(key), now)
    end = root.not_valid_after_utc.timestamp()
    builder = start_certificate(root.subject, root.subject, root.public_key(), now - MAX_BACKDATE, end)
    for each in root.extensions:
        builder = builder.add_extension(each.value, each.critical)
    return to_pem(builder.sign(key, hash_for(key)))


def cross_sign_root(signer: x509.Certificate, key: CertificateIssuerPrivateKeyTypes, root: x509.Certificate) -> str:
    """Cross-sign another root. Peers that trust this root then accept the other one (RFC 4210, section 4.4).

    The new certificate has the properties of the other root, including its restrictions, and expires with the first
    of the two.
    """
    begin = max(root.not_valid_before_utc, signer.not_valid_before_utc)
    end = min(root.not_valid_after_utc, signer.not_valid_after_utc)
    builder = start_certificate(root.subject, signer.subject, root.public_key(), begin.timestamp(), end.timestamp())
    replaced = (x509.AuthorityKeyIdentifier, x509.SubjectKeyIdentifier)
    for each in root.extensions:
        if not isinstance(each.value, replaced):
            # A root of another program may break RFC 5280, sections 4.2.1.3 and 4.2.1.9. This certificate must not.
            critical = each.critical or isinstance(each.value, x509.BasicConstraints | x509.KeyUsage)
            builder = builder.add_extension(each.value, critical)
    if extension(root, x509.KeyUsage) is None:
        builder = builder.add_extension(usage(signs=True), critical=True)
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id(signer))
    builder = builder.add_extension(key_id(root), critical=False).add_extension(issuer_id, critical=False)
    return to_pem(builder.sign(key, hash_for(key)))


def load_key(pem: str) -> CertificateIssuerPrivateKeyTypes:
    """Read the key of a CA.

    Raises:
        IdentityError: it cannot be used.
    """
    key = load_private_key(
        pem,
        encrypted="the CA's key is encrypted: provide it without a passphrase, in a file that only you can read",
        unreadable="the CA's key cannot be read: expected a PEM-encoded private key",
    )
    check_key(key.public_key())
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    return key


def load_certificate(
    material: CaMaterial, public: bytes, now: float
) -> tuple[x509.Certificate, list[x509.Certificate]]:
    """Find the certificate of the key among the given ones, if possible a valid one. Return it and the others.

    Raises:
        IdentityError: there is none that may sign.
    """
    certificates = load_certificates(material.certificate_pem)
    others = certificates + (load_certificates(material.chain_pem) if material.chain_pem.strip() else [])
    matching = (item for item in certificates if spki(item) == public)
    certificate = max(matching, key=lambda item: is_valid(item, now), default=None)
    if certificate is None:
        raise IdentityError(
            "the CA's key does not match its certificate: provide the key and the certificate of the same pair"
        )
    if not is_ca(certificate):
        raise IdentityError(
            "the CA's certificate cannot sign other certificates, because it lacks CA:TRUE or keyCertSign"
        )
    return certificate, [item for item in others if item != certificate]


def path_above(
    certificate: x509.Certificate, key: CertificateIssuerPrivateKeyTypes, issuers: list[x509.Certificate], now: float
) -> tuple[list[x509.Certificate], list[x509.Certificate]]:
    """Sort the certificates above a CA into roots (its own first) and intermediates (from the CA upwards).

    OpenSSL selects the path for a certificate that the CA signs. A path of valid certificates has priority.

    Raises:
        IdentityError: a certificate between the CA and its root is missing, or the chain forbids such certificates.
    """
    if summarize(certificate).self_signed:
        return [certificate], []
    roots = [item for item in issuers if summarize(item).self_signed]
    if not roots:
        raise IdentityError(
            "the CA's certificate is not a root, and no root was provided: add its chain, including the root"
        )
    sample = start_certificate(x509.Name([]), certificate.subject, key.public_key(), now, now)
    name = x509.SubjectAlternativeName([x509.RegisteredID(NameOID.COMMON_NAME)])
    below = [to_der(sample.add_extension(name, critical=True).sign(key, hash_for(key))), to_der(certificate)]
    by_der = {to_der(item): item for item in issuers}
    for usable in ([item for item in issuers if is_valid(item, now)], issuers):
        trusted = [item for item in usable if item in roots]
        found = find_path([*below, *map(to_der, _below_roots(usable, trusted))], [to_der(item) for item in trusted])
        if not isinstance(found, Refusal):
            *chain, root = (by_der[each] for each in found if each not in below)
            return [root, *[item for item in roots if item != root]], chain
        reason = found.message
    raise IdentityError(_chain_problem(certificate, issuers, reason))


def _below_roots(issuers: list[x509.Certificate], roots: list[x509.Certificate]) -> list[x509.Certificate]:
    """The intermediates whose names lead to a root. OpenSSL would not try a second path after one without a root."""
    names = {item.subject for item in roots}
    while added := {item.subject for item in issuers if item.issuer in names} - names:
        names |= added
    return [item for item in issuers if item.issuer in names and item not in roots]


def _chain_problem(certificate: x509.Certificate, issuers: list[x509.Certificate], reason: str) -> str:
    path = [certificate]
    while issuer := next((item for item in issuers if item not in path and issued_by(path[-1], item)), None):
        path.append(issuer)
    if summarize(path[-1]).self_signed:
        return f"proxies would refuse the certificates of this CA, because its chain violates a rule: {reason}"
    return (
        f"the CA's chain is incomplete: {path[-1].subject.rfc4514_string()!r} was signed by "
        f"{path[-1].issuer.rfc4514_string()!r}, whose certificate is missing"
    )


def key_id(certificate: x509.Certificate) -> x509.SubjectKeyIdentifier:
    """Return the ID by which issued certificates refer to the key."""
    identifier = extension(certificate, x509.SubjectKeyIdentifier)
    return identifier or x509.SubjectKeyIdentifier.from_public_key(certificate.public_key())


def usage(*, signs: bool, encipher: bool = False) -> x509.KeyUsage:
    """Return the allowed uses of a key: signing for a CA, handshakes for others."""
    return x509.KeyUsage(
        digital_signature=not signs,
        content_commitment=False,
        key_encipherment=encipher,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def hash_for(key: CertificateIssuerPrivateKeyTypes) -> hashes.SHA256 | hashes.SHA384:
    """Return the hash algorithm for a key."""
    return hashes.SHA384() if isinstance(key, ec.EllipticCurvePrivateKey) and key.key_size == 384 else hashes.SHA256()


def to_pem(certificate: x509.Certificate) -> str:
    """Return a certificate as PEM text."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode("ascii")
