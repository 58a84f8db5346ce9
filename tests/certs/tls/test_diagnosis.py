"""Each fault of a certificate by its name, and the handshake refuses exactly those that have one."""

from __future__ import annotations

import base64
import time
from collections.abc import Callable

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.certs.spiffe.federation import write_federated_roots
from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import mesh_context
from meshd.certs.tls.diagnosis import ExpectedCertificate, KnownAuthority, faults_of
from meshd.certs.tls.peers import verify_spiffe
from meshd.certs.x509.crypto import load_certificates
from meshd.certs.x509.roots import der
from meshd.errors import IdentityError
from meshd.net.tls.connection import TlsConnection
from tests.support.builders.pki import DAY, HOUR, RATINGS, REVIEWS, TestCa, make_ca, make_crl, to_pem
from tests.support.builders.tls import handshake, with_chains

CA = make_ca()
MIDDLE = CA.intermediate()
OTHER = make_ca("another mesh")
NAMESAKE = make_ca()
NOW = time.time()


def forged() -> Identity:
    """Signed with SHA-1, which no library offers any more: the algorithm's name differs by one byte."""
    ca = make_ca("rsa", key=rsa.generate_private_key(65537, 2048))
    issued = ca.issue(REVIEWS)
    sha256, sha1 = bytes.fromhex("2a864886f70d01010b"), bytes.fromhex("2a864886f70d010105")
    made = load_certificates(issued.chain_pem)[0]
    body = made.tbs_certificate_bytes.replace(sha256, sha1)
    assert isinstance(ca.key, rsa.RSAPrivateKey)
    signature = ca.key.sign(body, padding.PKCS1v15(), hashes.SHA1())
    whole = der(issued.chain_pem).replace(made.tbs_certificate_bytes, body).replace(sha256, sha1)
    text = base64.encodebytes(whole.replace(made.signature, signature)).decode()
    pem = f"-----BEGIN CERTIFICATE-----\n{text}-----END CERTIFICATE-----\n"
    return attrs.evolve(issued, chain_pem=pem)


def without_middle() -> Identity:
    whole = MIDDLE.issue(REVIEWS)
    return attrs.evolve(whole, chain_pem=to_pem(load_certificates(whole.chain_pem)[0]))


CASES: dict[str, tuple[Callable[[], Identity], str]] = {
    "good": (lambda: CA.issue(REVIEWS), ""),
    "good, under an intermediate": (lambda: MIDDLE.issue(REVIEWS), ""),
    "expired": (lambda: CA.issue(REVIEWS, not_before=NOW - DAY, not_after=NOW - 3 * HOUR - 1), "expired"),
    "not yet valid": (lambda: CA.issue(REVIEWS, not_before=NOW + 2 * HOUR + 60), "not-yet-valid"),
    "another root": (lambda: OTHER.issue(REVIEWS), "other-root"),
    "a root of the same name": (lambda: NAMESAKE.issue(REVIEWS), "other-root"),
    "an intermediate is missing": (without_middle, "missing-intermediate"),
    "no URI name": (lambda: CA.issue(dns=["reviews"]), "no-identity"),
    "two URI names": (lambda: CA.issue(REVIEWS, uris=[RATINGS]), "several-identities"),
    "no SPIFFE id": (lambda: CA.issue("https://cluster.local/x"), "no-spiffe-id"),
    "a trust domain": (lambda: CA.issue("spiffe://cluster.local"), "no-identity"),
    "another trust domain": (lambda: CA.issue("spiffe://elsewhere/ns/default/sa/x"), "other-trust-domain"),
    "an authority": (lambda: CA.issue(REVIEWS, is_ca=True, common_name="x"), "authority"),
    "for servers only": (lambda: CA.issue(REVIEWS, usages=[ExtendedKeyUsageOID.SERVER_AUTH]), "wrong-use"),
    "not for signatures": (lambda: CA.issue(REVIEWS, digital_signature=False), "wrong-use"),
    "a short key": (lambda: CA.issue(REVIEWS, key=rsa.generate_private_key(65537, 1024)), "weak-key"),
    "SHA-1": (forged, "weak-signature"),
    "revoked": (lambda: REVOKED, "revoked"),
}
REVOKED = CA.issue(REVIEWS)
LISTS = make_crl(CA, REVOKED)
WORDS = {
    "expired": "it expired 3 hours ago",
    "not yet valid": "2 hours from now by this host's clock",
    "another root": "'CN=another mesh', the CA of the mesh next door",
    "a root of the same name": "the trusted root with this name has a different key",
    "an intermediate is missing": "'CN=intermediate', which signed it, is missing in the chain",
    "no URI name": "it belongs to a web server, reviews",
    "two URI names": f"({REVIEWS}, {RATINGS})",
    "SHA-1": "SHA1, which can be forged",
}


def expected(**more: object) -> ExpectedCertificate:
    known = (KnownAuthority("the mesh next door", OTHER.certificate), KnownAuthority("this mesh", MIDDLE.certificate))
    settings = {"now": NOW, "roots": (CA.certificate,), "trust_domains": ("cluster.local",), "known": known}
    return ExpectedCertificate(**{**settings, "revocations": LISTS, "purpose": "client", **more})  # type: ignore[arg-type]


@pytest.mark.parametrize("name", with_chains(CASES, "good, under an intermediate"))
async def test_a_fault_has_its_name_and_ends_the_handshake(name: str) -> None:
    make, code = CASES[name]
    identity = make()
    found = faults_of(load_certificates(identity.chain_pem), expected())
    assert [each.code for each in found][:1] == [code] * bool(code)
    assert WORDS.get(name, "") in "".join(each.message for each in found)
    assert all(each.hint for each in found)

    server = attrs.evolve(CA.issue(RATINGS), crl_pem=LISTS)
    try:
        client = mesh_context(attrs.evolve(identity, bundle_pem=CA.root_pem), server=False)
    except IdentityError:
        # OpenSSL does not even take it for our own.
        assert code in {"weak-key", "weak-signature"}
        return
    _, served = await handshake(
        client,
        mesh_context(server, server=True, wall_clock=time.time),
        server_verify=verify_spiffe(trust_domains=["cluster.local"]),
    )
    assert isinstance(served, TlsConnection) is (not code), served


def test_an_authority_that_nobody_has_seen_may_be_an_intermediate() -> None:
    (found,) = faults_of(load_certificates(without_middle().chain_pem), expected(known=()))
    assert found.code == "unknown-signer"
    assert "if that is an intermediate CA" in found.hint


@pytest.mark.parametrize(
    ("host", "code"),
    [
        ("a.example.com", ""),
        ("b.example.org", ""),
        ("10.0.0.1", ""),
        ("x.y.example.org", "other-name"),
        ("b", "other-name"),
    ],
)
def test_a_web_servers_certificate_is_for_hosts(host: str, code: str) -> None:
    web = CA.issue(dns=["a.example.com", "*.example.org"], ips=["10.0.0.1"])
    found = faults_of(load_certificates(web.chain_pem), expected(host=host))
    assert [each.code for each in found] == [code] * bool(code)


@pytest.mark.parametrize(
    ("ca", "spiffe_id", "code"),
    [
        (OTHER, "spiffe://other.example/x", ""),
        (OTHER, REVIEWS, "other-root"),
        (CA, "spiffe://other.example/x", "other-root"),
        (OTHER, "spiffe://third.example/x", "other-root"),
    ],
)
def test_other_trust_domains_are_vouched_for_by_their_own_roots(ca: TestCa, spiffe_id: str, code: str) -> None:
    others = write_federated_roots({"other.example": OTHER.pem})
    known = (KnownAuthority("somebody", CA.certificate), KnownAuthority("somebody", OTHER.certificate))
    found = faults_of(load_certificates(ca.issue(spiffe_id).chain_pem), expected(foreign=others, known=known))
    assert [each.code for each in found][:1] == [code] * bool(code)


def test_an_identity_must_be_the_one_that_was_meant() -> None:
    chain: list[x509.Certificate] = load_certificates(CA.issue(REVIEWS).chain_pem)
    assert not faults_of(chain, expected(spiffe_id=REVIEWS))
    (found,) = faults_of(chain, expected(spiffe_id=RATINGS))
    assert (found.code, found.message) == ("other-identity", f"it is for {REVIEWS}, expected {RATINGS}")
