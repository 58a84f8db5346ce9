"""Keys, requests and chains with ``cryptography``: for the control plane, tests and the child process for keys.

A sidecar never imports this module, because the library needs 9 MB. Instead it runs
``python -m meshd.certs.x509.crypto`` for a short time (``certs/x509/keygen.py``). This process reads requests from
stdin and writes responses to stdout, one line of JSON each.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import signal
import sys
import warnings
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, TypeVar

import attrs
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import (
    CertificateIssuerPrivateKeyTypes,
    CertificatePublicKeyTypes,
    PrivateKeyTypes,
)

from meshd.certs.x509.parser import CertificateSummary, KeyAndRequest
from meshd.certs.x509.roots import split_pem
from meshd.errors import IdentityError
from meshd.text import json_object

if TYPE_CHECKING:
    # The child process runs this module and must not wait for the import of trio.
    from meshd.certs.x509.keygen import Keys

T = TypeVar("T", bound=x509.ExtensionType)

MAX_CHAIN_LENGTH = 8
"""Maximum number of certificates in a chain, including the leaf (x509pop of SPIRE: 4 intermediates; plug-in CAs add
some)."""
MAX_REQUEST_SIZE = 1024 * 1024
CURVE_NAMES = {"secp256r1": "P-256", "secp384r1": "P-384", "secp521r1": "P-521"}


def make_key_and_request() -> KeyAndRequest:
    """Create a new P-256 key and a request without names. The issuer decides the identity."""
    key = ec.generate_private_key(ec.SECP256R1())
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return KeyAndRequest(key_to_pem(key), request.public_bytes(serialization.Encoding.PEM).decode("ascii"))


def key_to_pem(key: CertificateIssuerPrivateKeyTypes) -> str:
    """Return a private key as unencrypted PKCS#8."""
    data = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return data.decode("ascii")


def start_certificate(
    subject: x509.Name,
    issuer: x509.Name,
    public: CertificatePublicKeyTypes,
    begin: float,
    end: float,
    *,
    serial_prefix: str = "",
) -> x509.CertificateBuilder:
    """Return a builder with a random serial number. The times are seconds since the epoch; fractions are dropped.

    ``serial_prefix`` replaces the first hexadecimal digits of the number.
    """
    serial = int(serial_prefix + f"{x509.random_serial_number():040x}"[len(serial_prefix) :], 16)
    first, last = (datetime.fromtimestamp(int(each), UTC) for each in (begin, end))
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(public)
    return builder.serial_number(serial).not_valid_before(first).not_valid_after(last)


def load_certificates(pem: str) -> list[x509.Certificate]:
    """Return every certificate of a PEM text.

    Raises:
        IdentityError: there is none, or one cannot be parsed.
    """
    try:
        return [x509.load_pem_x509_certificate(block.encode("ascii")) for block in split_pem(pem)]
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise IdentityError(f"a certificate cannot be read: {error}") from error


def load_der(data: bytes) -> x509.Certificate:
    """Parse a certificate from outside, and check that its names, key and extensions are readable.

    Raises:
        IdentityError: it is invalid, or has unknown parts.
    """
    with warnings.catch_warnings():
        # Old authorities may have serial numbers that are not allowed any more. Users need no warning about that.
        warnings.simplefilter("ignore")
        try:
            certificate = x509.load_der_x509_certificate(data)
        except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
            raise IdentityError(
                "a certificate cannot be read: it is incomplete, or the data is something else"
            ) from error
        try:
            # The library parses these parts only on access. An error must occur here, not later.
            summarize(certificate)
            _ = certificate.subject.rfc4514_string(), certificate.issuer.rfc4514_string(), certificate.extensions
        except (ValueError, TypeError, UnsupportedAlgorithm, x509.DuplicateExtension) as error:
            raise IdentityError(f"a certificate has a part that cannot be read: {error}") from error
    return certificate


def pin_of(public_der: bytes) -> str:
    """Return the pin of a SubjectPublicKeyInfo."""
    return "sha256:" + hashlib.sha256(public_der).hexdigest()


def spki(owner: x509.Certificate | x509.CertificateSigningRequest | PrivateKeyTypes) -> bytes:
    """Return the DER SubjectPublicKeyInfo of a certificate, a request or a private key."""
    return owner.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def extension(certificate: x509.Certificate, kind: type[T]) -> T | None:
    """Return the value of an extension, None if it is missing or unreadable."""
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except (x509.ExtensionNotFound, x509.DuplicateExtension, ValueError):
        return None


def alt_names(certificate: x509.Certificate) -> x509.GeneralNames:
    """Return the subject alternative names, which are empty if they are missing or unreadable."""
    # RFC 5280 forbids an empty extension, so the library refuses to create one.
    return x509.GeneralNames(extension(certificate, x509.SubjectAlternativeName) or ())


def load_private_key(
    pem: str, *, encrypted: str = "", unreadable: str = "the private key cannot be read", signs: bool = True
) -> PrivateKeyTypes:
    """Read a private key without a passphrase.

    Args:
        pem: The key.
        encrypted: The message for an encrypted key.
        unreadable: The message for any other error.
        signs: False if the key is only compared. The primes of an RSA key are then not tested, which takes 55 ms.

    Raises:
        IdentityError: with one of the messages.
    """
    try:
        key = serialization.load_pem_private_key(
            pem.encode("ascii", "replace"), None, unsafe_skip_rsa_key_validation=not signs
        )
        if not signs and isinstance(key, rsa.RSAPrivateKey) and not _is_consistent(key.private_numbers()):
            raise IdentityError(unreadable)
    except TypeError as error:
        raise IdentityError(encrypted or unreadable) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise IdentityError(unreadable) from error
    return key


def _is_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    """Whether the private numbers belong to the public ones (RFC 8017, section 3.2), so that the key is not damaged."""
    p, q, public = key.p, key.q, key.public_numbers
    if min(p, q) < 3 or public.n % (p * q):
        return False
    exponents = ((key.dmp1, p - 1), (key.dmq1, q - 1))
    return key.iqmp * q % p == 1 and all(d == key.d % order and d * public.e % order == 1 for d, order in exponents)


def summarize(certificate: x509.Certificate) -> CertificateSummary:
    """Return the summary of a certificate."""
    uris = alt_names(certificate).get_values_for_type(x509.UniformResourceIdentifier)
    return CertificateSummary(
        spiffe_id=uris[0] if len(uris) == 1 else "",
        not_before=certificate.not_valid_before_utc.timestamp(),
        not_after=certificate.not_valid_after_utc.timestamp(),
        serial=format(certificate.serial_number, "x"),
        pin=pin_of(spki(certificate)),
        is_ca=is_ca(certificate),
        self_signed=certificate.subject == certificate.issuer and issued_by(certificate, certificate),
    )


def is_ca(certificate: x509.Certificate) -> bool:
    """Whether it may sign certificates.

    The basic constraints must contain CA, and the key usage (if any) keyCertSign.
    """
    try:
        basic = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
        if not basic.ca:
            return False
        usage = certificate.extensions.get_extension_for_class(x509.KeyUsage).value
    except x509.ExtensionNotFound as missing:
        return missing.oid == x509.KeyUsage.oid
    except ValueError:
        return False
    return usage.key_cert_sign


def is_valid(certificate: x509.Certificate, now: float) -> bool:
    """Whether a time, in seconds since the epoch, is within its lifetime."""
    return certificate.not_valid_before_utc.timestamp() <= now <= certificate.not_valid_after_utc.timestamp()


def to_der(certificate: x509.Certificate) -> bytes:
    """Return a certificate in DER."""
    return certificate.public_bytes(serialization.Encoding.DER)


def describe(pem: str) -> tuple[CertificateSummary, ...]:
    """Return a summary of every certificate in a PEM text."""
    try:
        return tuple(summarize(certificate) for certificate in load_certificates(pem))
    except (ValueError, UnsupportedAlgorithm) as error:
        raise IdentityError(f"a certificate cannot be read: {error}") from error


def accept(key_pem: str, chain_pem: str, bundle_pem: str) -> CertificateSummary:
    """Check an issued chain before its use.

    The leaf must be for our key, and the chain must lead to a root of the bundle.

    Returns:
        The summary of the leaf. The caller must check its times and identity.

    Raises:
        IdentityError: the key is different, or no trusted root has signed the chain.
    """
    chain = load_certificates(chain_pem)
    if len(chain) > MAX_CHAIN_LENGTH:
        raise IdentityError(f"the chain has {len(chain)} certificates; the limit is {MAX_CHAIN_LENGTH}")
    key = load_private_key(key_pem)
    leaf = chain[0]
    if spki(leaf) != spki(key):
        raise IdentityError("the certificate does not belong to the key in the request")
    if is_ca(leaf):
        raise IdentityError("the certificate belongs to a CA, not to a workload")
    verify_path(chain, load_certificates(bundle_pem))
    return summarize(leaf)


def verify_path(chain: list[x509.Certificate], roots: list[x509.Certificate]) -> x509.Certificate:
    """Follow the signatures from a leaf to a root, through the other certificates of the chain in order.

    Returns:
        The root.

    Raises:
        IdentityError: a certificate is missing, or a signature is invalid.
    """
    current = chain[0]
    for following in [*chain[1:], None]:
        for root in roots:
            if current == root or (is_ca(root) and issued_by(current, root)):
                return root
        if following is None or not is_ca(following) or not issued_by(current, following):
            break
        current = following
    raise IdentityError("the certificate does not chain to a trusted root: it belongs to another CA")


def issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether this authority has signed that certificate."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def sign_text(key_pem: str, text: str) -> str:
    """Sign a text with a key of ``make_key_and_request``. Return base64. Raises IdentityError."""
    key = load_private_key(key_pem)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise IdentityError("the stored key is not one for ECDSA")
    return base64.b64encode(key.sign(text.encode(), ec.ECDSA(hashes.SHA256()))).decode()


def check_signed_text(certificate: x509.Certificate, text: str, signature: str) -> None:
    """Raise IdentityError unless the key of this certificate has made a result of ``sign_text``."""
    key = certificate.public_key()
    with contextlib.suppress(InvalidSignature, ValueError):
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(base64.b64decode(signature, validate=True), text.encode(), ec.ECDSA(hashes.SHA256()))
            return
    raise IdentityError("the signature does not match the certificate")


class LocalKeyMaker:
    """A ``KeyMaker`` within this process: for the control plane, and for tests on virtual time.

    It is its own session.
    """

    @contextlib.asynccontextmanager
    async def session(self) -> AsyncIterator[Keys]:
        yield self

    async def make(self) -> KeyAndRequest:
        return make_key_and_request()

    async def describe(self, pem: str) -> tuple[CertificateSummary, ...]:
        return describe(pem)

    async def accept(self, key_pem: str, chain_pem: str, bundle_pem: str) -> CertificateSummary:
        return accept(key_pem, chain_pem, bundle_pem)

    async def sign(self, key_pem: str, text: str) -> str:
        return sign_text(key_pem, text)


def handle_request(request: dict[str, Any]) -> dict[str, Any]:
    """Respond to one request of the parent process."""
    try:
        match request:
            case {"do": "make"}:
                return attrs.asdict(make_key_and_request())
            case {"do": "describe", "pem": str(pem)}:
                return {"facts": [attrs.asdict(summary) for summary in describe(pem)]}
            case {"do": "accept", "key": str(key), "chain": str(chain), "bundle": str(bundle)}:
                return {"facts": [attrs.asdict(accept(key, chain, bundle))]}
            case {"do": "sign", "key": str(key), "text": str(text)}:
                return {"signature": sign_text(key, text)}
    except IdentityError as error:
        return {"refused": str(error)}
    return {"refused": "the child process for keys does not know this request"}


def main() -> int:
    """Respond to requests until the input ends."""
    # Some tools send this signal to all processes of a service, so that they open their log files again. This one has none.
    signal.signal(signal.SIGUSR1, lambda _number, _frame: None)
    while line := sys.stdin.buffer.readline(MAX_REQUEST_SIZE):
        reply = handle_request(json_object(line) or {})
        sys.stdout.write(json.dumps(reply) + "\n")
        sys.stdout.flush()
    return 0


if __name__ == "__main__":
    sys.exit(main())
