"""A certificate that a machine has already, and the proof that it has the key too."""

from __future__ import annotations

import datetime
import time

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshd.certs.spiffe.x509pop import sign_challenge, verify
from meshd.certs.x509.crypto import key_to_pem
from meshd.errors import IdentityError
from tests.policy.signing import rsa_key
from tests.support.builders.pki import make_ca

NOW = time.time()


@attrs.frozen
class Issuer:
    """A certificate with its key; issues others."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(Encoding.PEM).decode()

    @property
    def key_pem(self) -> str:
        return key_to_pem(self.key)


def issue(name: str, by: Issuer | None = None, *, ca: bool = False, days: int = 1, **more: object) -> Issuer:
    key = more.get("key") or ec.generate_private_key(ec.SECP256R1())
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(by.certificate.subject if by else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.datetime.fromtimestamp(NOW - 9 * 86400, datetime.UTC))
        .not_valid_after(datetime.datetime.fromtimestamp(NOW + days * 86400, datetime.UTC))
        .add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
    )
    for dns in more.get("dns", ()):  # type: ignore[attr-defined]
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(dns)]), critical=False)
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
        builder = builder.add_extension(usage, critical=False)
    return Issuer(builder.sign(by.key if by else key, hashes.SHA256()), key)


ROOT = issue("machines", ca=True)


@pytest.mark.parametrize("kind", ["ecdsa", "rsa", "below an intermediate"])
def test_who_has_the_key_is_the_machine(kind: str) -> None:
    between = issue("between", ROOT, ca=True) if kind == "below an intermediate" else None
    key = rsa.generate_private_key(65537, 2048) if kind == "rsa" else None
    machine = issue("common", between or ROOT, key=key, dns=() if kind == "rsa" else ("web-1",))
    chain = machine.pem + (between.pem if between else "")
    proven = verify(chain, ROOT.pem, "c", sign_challenge(machine.key_pem, "c"), NOW)
    assert proven.names == (("common",) if kind == "rsa" else ("web-1",))
    assert proven.fingerprint == machine.certificate.fingerprint(hashes.SHA256()).hex()


OTHER = issue("machines", ca=True)
MACHINE = issue("web-1", ROOT)


@pytest.mark.parametrize(
    ("chain", "challenge", "signature", "words"),
    [
        (MACHINE.pem, "another", sign_challenge(MACHINE.key_pem, "c"), "signature of the challenge does not match"),
        (MACHINE.pem, "c", sign_challenge(OTHER.key_pem, "c"), "signature of the challenge does not match"),
        (MACHINE.pem, "c", "é", "signature of the challenge does not match"),
        ("", "c", "", "no certificate found"),
        (issue("x", OTHER).pem, "c", "", "not trusted here"),
        (issue("x", ROOT, days=-1).pem, "c", "", "not trusted here"),
        (issue("x", MACHINE).pem + MACHINE.pem, "c", "", "not trusted here"),
        (issue("x", ROOT, ca=True).pem, "c", "", "must not be used for signatures"),
        (MACHINE.pem * 9, "c", "", "the chain has 9 certificates; the limit is 8"),
    ],
    # Keys are others in each process that runs tests, and so would be the names.
    ids=range(9),
)
def test_what_proves_nothing(chain: str, challenge: str, signature: str, words: str) -> None:
    with pytest.raises(IdentityError, match=words):
        verify(chain, ROOT.pem, challenge, signature, NOW)


@pytest.mark.parametrize(("bits", "challenge", "words"), [(2048, "other", "does not match"), (1024, "c", "key type")])
def test_rsa_keys_that_prove_nothing(bits: int, challenge: str, words: str) -> None:
    machine = issue("web-1", ROOT, key=rsa_key(bits))
    with pytest.raises(IdentityError, match=words):
        verify(machine.pem, ROOT.pem, challenge, sign_challenge(machine.key_pem, "c"), NOW)


def test_a_key_that_must_not_sign_proves_nothing() -> None:
    ca = make_ca()
    machine = ca.issue(dns=["web-1"], digital_signature=False)
    with pytest.raises(IdentityError, match="must not be used for signatures"):
        verify(machine.chain_pem, ca.pem, "c", sign_challenge(machine.key_pem, "c"), time.time())


def test_keys_that_cannot_be_used_are_named() -> None:
    with pytest.raises(IdentityError, match="expected PEM without a passphrase"):
        sign_challenge("nonsense", "c")
    with pytest.raises(IdentityError, match="use a key for ECDSA or RSA"):
        sign_challenge(key_to_pem(ed25519.Ed25519PrivateKey.generate()), "c")


def test_a_certificate_with_another_type_of_key() -> None:
    ca = make_ca()
    machine = ca.issue(dns=["web-1"], key=ed25519.Ed25519PrivateKey.generate())
    with pytest.raises(IdentityError):
        verify(machine.chain_pem, ca.pem, "c", "", time.time())
