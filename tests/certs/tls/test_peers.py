"""The checks of a peer's names, for certificates that OpenSSL has accepted."""

from __future__ import annotations

import ssl
from typing import Any

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from meshd.certs.spiffe.federation import verify_federation, write_banned, write_federated_roots
from meshd.certs.tls.contexts import Credential
from meshd.certs.tls.peers import verify_host_pattern, verify_names, verify_spiffe
from meshd.certs.tls.pinning import read_leaf
from meshd.certs.tls.servers import select_certificates
from meshd.errors import IdentityError
from tests.support.builders.pki import RATINGS, REVIEWS, _builder, key_usage, make_ca

CA = make_ca()
NODE = "spiffe://cluster.local/meshd/node/one"


def certificate(*usages: str, is_ca: bool = False) -> bytes:
    """A certificate with the serial number 7 and these key usages."""
    builder = _builder(x509.Name([]), CA.certificate.subject, CA.key, 0, 4e9, 7)
    builder = builder.add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
    if usages:
        builder = builder.add_extension(key_usage(*usages), True)
    return builder.sign(CA.key, hashes.SHA256()).public_bytes(Encoding.DER)


@attrs.frozen
class Peer:
    """An ``ssl.SSLObject`` after a handshake."""

    names: list[tuple[str, str]] | None
    der: bytes | None = certificate("digital_signature")
    context = None

    def getpeercert(self, binary_form: bool = False) -> Any:
        return self.der if binary_form else self.der and {"subjectAltName": self.names}

    def get_verified_chain(self) -> list[bytes]:
        return [self.der, ssl.PEM_cert_to_DER_cert(CA.pem)]


ANONYMOUS = Peer(None, None)


def accepts(verify: Any, peer: Peer) -> bool:
    try:
        verify(peer)
    except IdentityError:
        return False
    return True


@pytest.mark.parametrize(
    ("settings", "accepted"),
    [
        ({}, []),
        ({"ids": [RATINGS], "trust_domains": ["cluster.local"]}, [RATINGS]),
        ({"trust_domains": ["cluster.local"]}, [RATINGS, REVIEWS]),
        ({"trust_domains": ["cluster.local"], "machines": True}, [RATINGS, REVIEWS, NODE]),
        ({"ids": [RATINGS], "optional": True}, [RATINGS, None]),
    ],
)
def test_identities(settings: dict[str, Any], accepted: list[str | None]) -> None:
    peers = {each: Peer([("URI", each)]) for each in (RATINGS, REVIEWS, NODE, "spiffe://other/a")} | {None: ANONYMOUS}
    assert [name for name, peer in peers.items() if accepts(verify_spiffe(**settings), peer)] == accepted


@pytest.mark.parametrize(
    "der",
    [
        certificate("digital_signature", is_ca=True),
        certificate("digital_signature", "key_cert_sign"),
        certificate("digital_signature", "crl_sign"),
        certificate("key_agreement"),
        certificate(),
    ],
    ids=["authority", "signs certificates", "signs lists", "does not sign", "no usage"],
)
def test_only_the_certificate_of_a_workload_has_an_identity(der: bytes) -> None:
    assert not accepts(verify_spiffe(ids=[RATINGS]), Peer([("URI", RATINGS)], der))


def test_without_names_any_certificate_is_accepted_but_one_is_required() -> None:
    assert [accepts(verify_names(()), each) for each in (Peer([]), ANONYMOUS)] == [True, False]


def test_a_host_pattern_needs_one_matching_dns_name() -> None:
    peers = [Peer([("DNS", "b.test"), ("DNS", "A.shop.test")]), Peer([("DNS", "ashop.test")])]
    peers += [Peer([("email", "a@b.shop.test")]), ANONYMOUS]
    assert [accepts(verify_host_pattern("*.Shop.test."), each) for each in peers] == [True, False, False, False]


def test_the_hosts_of_a_certificate() -> None:
    leaf = read_leaf(ssl.PEM_cert_to_DER_cert(CA.issue(dns=["a.test", "*.b.test", "c.y.b.test"]).chain_pem))
    assert [leaf.covers(each) for each in ("a.test", "x.b.test", "b.test", "x.y.b.test")] == [True, True, False, False]


def test_the_server_name_selects_a_certificate() -> None:
    credentials = [Credential(CA.issue(dns=[each]).chain_pem, "") for each in ("x.b.test", "a.b.test")]
    assert select_certificates(credentials, "A.b.test.") == (credentials[1],)


@pytest.mark.parametrize(
    ("identities", "serials", "accepted"), [([RATINGS], [], False), ([], [7], False), ([REVIEWS], [8], True)]
)
def test_bans(identities: list[str], serials: list[int], accepted: bool) -> None:
    check = verify_federation(CA.pem, "", write_banned(identities, serials), None)
    assert [accepts(check, each) for each in (Peer([("URI", RATINGS)]), ANONYMOUS)] == [accepted, True]


def test_the_uri_chooses_the_roots_and_earlier_checks_still_apply() -> None:
    foreign = write_federated_roots({"other": CA.pem})
    check = verify_federation(make_ca("own").pem, foreign, "", None)
    peers = [Peer([("DNS", "a.test"), ("URI", "spiffe://other/a")]), Peer([("DNS", "other")]), ANONYMOUS]
    assert [accepts(check, each) for each in peers] == [True, False, True]
    assert not accepts(verify_federation(CA.pem, foreign, "", verify_names(["b.test"])), peers[0])
