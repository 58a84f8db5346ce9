"""A certificate that a machine has already, and the proof that it has the key too."""

from __future__ import annotations

import time

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from meshd.certs.spiffe.x509pop import sign_challenge, verify
from meshd.errors import IdentityError
from tests.support.builders.pki import (
    MACHINE_ROOT,
    STARTED,
    key_to_pem,
    machine_certificate,
    make_ca,
)
from tests.support.builders.tokens import rsa_key


@pytest.mark.parametrize("kind", ["ecdsa", "rsa", "below an intermediate"])
def test_who_has_the_key_is_the_machine(kind: str) -> None:
    between = machine_certificate("between", MACHINE_ROOT, ca=True) if kind == "below an intermediate" else None
    key = rsa.generate_private_key(65537, 2048) if kind == "rsa" else None
    machine = machine_certificate("common", between or MACHINE_ROOT, key=key, dns=() if kind == "rsa" else ("web-1",))
    chain = machine.pem + (between.pem if between else "")
    proven = verify(chain, MACHINE_ROOT.pem, "c", sign_challenge(machine.key_pem, "c"), STARTED)
    assert proven.names == (("common",) if kind == "rsa" else ("web-1",))
    assert proven.fingerprint == machine.certificate.fingerprint(hashes.SHA256()).hex()


OTHER = machine_certificate("machines", ca=True)
MACHINE = machine_certificate("web-1", MACHINE_ROOT)


@pytest.mark.parametrize(
    ("chain", "challenge", "signature", "words"),
    [
        (MACHINE.pem, "another", sign_challenge(MACHINE.key_pem, "c"), "signature of the challenge does not match"),
        (MACHINE.pem, "c", sign_challenge(OTHER.key_pem, "c"), "signature of the challenge does not match"),
        (MACHINE.pem, "c", "é", "signature of the challenge does not match"),
        ("", "c", "", "no certificate found"),
        (machine_certificate("x", OTHER).pem, "c", "", "not trusted here"),
        (machine_certificate("x", MACHINE_ROOT, days=-1).pem, "c", "", "not trusted here"),
        (machine_certificate("x", MACHINE).pem + MACHINE.pem, "c", "", "not trusted here"),
        (machine_certificate("x", MACHINE_ROOT, ca=True).pem, "c", "", "is not valid for signatures"),
        (MACHINE.pem * 9, "c", "", "the chain has 9 certificates; the limit is 8"),
    ],
    # Keys are others in each process that runs tests, and so would be the names.
    ids=range(9),
)
def test_what_proves_nothing(chain: str, challenge: str, signature: str, words: str) -> None:
    with pytest.raises(IdentityError, match=words):
        verify(chain, MACHINE_ROOT.pem, challenge, signature, STARTED)


@pytest.mark.parametrize(("bits", "challenge", "words"), [(2048, "other", "does not match"), (1024, "c", "key type")])
def test_rsa_keys_that_prove_nothing(bits: int, challenge: str, words: str) -> None:
    machine = machine_certificate("web-1", MACHINE_ROOT, key=rsa_key(bits))
    with pytest.raises(IdentityError, match=words):
        verify(machine.pem, MACHINE_ROOT.pem, challenge, sign_challenge(machine.key_pem, "c"), STARTED)


def test_a_key_that_must_not_sign_proves_nothing() -> None:
    ca = make_ca()
    machine = ca.issue(dns=["web-1"], digital_signature=False)
    with pytest.raises(IdentityError, match="is not valid for signatures"):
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
