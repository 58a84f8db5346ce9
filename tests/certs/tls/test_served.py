"""Each problem of a served certificate is found, and a certificate that clients accept has none."""

from __future__ import annotations

import base64
import datetime
from collections.abc import Iterable

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.certs.tls.served import (
    CertificateFault,
    ServedCertificate,
    covers,
    expiry_of,
    problems_of_authorities,
    problems_of_certificate,
)
from meshd.errors import IdentityError
from meshd.units import DAYS
from tests.support.builders.pki import TestCa, encrypted_key, make_ca, rsa_keys, to_pem

NOW = 1_800_000_000.0
HOSTS = ("shop.example.com",)
ROOT = make_ca("Example Root", not_before=NOW - 300 * DAYS, not_after=NOW + 3000 * DAYS)


def served(
    ca: TestCa = ROOT,
    *,
    begin: float = -30 * DAYS,
    end: float = 60 * DAYS,
    dns: Iterable[str] = HOSTS,
    hosts: tuple[str, ...] = HOSTS,
) -> ServedCertificate:
    """A certificate with its key, valid from ``begin`` to ``end`` seconds relative to ``NOW``."""
    made = ca.issue(dns=tuple(dns), not_before=NOW + begin, not_after=NOW + end)
    return ServedCertificate(chain=made.chain_pem, key=made.key_pem, hosts=hosts)


def faults(certificate: ServedCertificate, now: float | None = NOW) -> list[str]:
    return [each.fault.value for each in problems_of_certificate(certificate, now)]


GOOD = served()


def test_a_certificate_that_clients_accept_has_no_problem() -> None:
    assert problems_of_certificate(GOOD, NOW) == ()


@pytest.mark.parametrize(
    ("begin", "end", "fault"),
    [
        (-90 * DAYS, -DAYS, ["expired"]),
        (DAYS, 60 * DAYS, ["not-yet-valid"]),
        (-80 * DAYS, 10 * DAYS, ["expires-soon"]),
        (0, 3 * DAYS, []),
        (-0.7 * DAYS, 0.3 * DAYS, []),
        (-0.9 * DAYS, 0.1 * DAYS, ["expires-soon"]),
        (-32 * DAYS, 13 * DAYS, []),
        (-290 * DAYS, 15 * DAYS, []),
        (-70 * DAYS, 20 * DAYS, []),
    ],
)
def test_times(begin: float, end: float, fault: list[str]) -> None:
    found = served(begin=begin, end=end)
    assert faults(found) == fault
    assert faults(found, None) == []
    assert all(each.fatal is (each.fault != "expires-soon") for each in problems_of_certificate(found, NOW))


SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


@pytest.mark.parametrize(
    ("usages", "signs", "as_server", "as_client"),
    [
        ((), True, "", ""),
        ((SERVER, CLIENT), True, "", ""),
        ((SERVER,), True, "", "clientAuth"),
        ((CLIENT,), True, "serverAuth", ""),
        ((), False, "digitalSignature", "digitalSignature"),
    ],
)
def test_the_usages_must_allow_its_side(usages, signs, as_server, as_client):
    chain = ROOT.issue(dns=HOSTS, usages=usages, digital_signature=signs).chain_pem
    for is_client, missing in ((False, as_server), (True, as_client)):
        problems = problems_of_certificate(ServedCertificate(chain=chain, is_client=is_client), None)
        assert [(each.fault, missing in each.message) for each in problems] == [("other-purpose", True)] * bool(missing)


def test_an_issuer_restricts_the_usages_below_it():
    issuer = ROOT.issue(common_name="Servers only", usages=(SERVER,), is_ca=True)
    certificate = x509.load_pem_x509_certificate(issuer.chain_pem.encode())
    key = load_pem_private_key(issuer.key_pem.encode(), None)
    chain = attrs.evolve(ROOT, certificate=certificate, key=key, chain_pem=issuer.chain_pem).issue(dns=HOSTS).chain_pem
    assert faults(ServedCertificate(chain=chain), None) == []
    (problem,) = problems_of_certificate(ServedCertificate(chain=chain, is_client=True), None)
    assert problem.message.startswith("the CA 'CN=Servers only' above it lacks the extended key usage clientAuth")


def test_an_expired_intermediate_is_named() -> None:
    old = make_ca("Old CA", parent=ROOT, not_before=NOW - 90 * DAYS, not_after=NOW - DAYS)
    found = served(attrs.evolve(old, chain_pem=old.pem))
    (problem,) = problems_of_certificate(found, NOW)
    assert problem.fault is CertificateFault.EXPIRED
    assert "the intermediate CA 'CN=Old CA' above it has expired (at" in problem.message


def test_keys() -> None:
    other = served()
    (problem,) = problems_of_certificate(attrs.evolve(GOOD, key=other.key), NOW)
    assert (problem.fault, problem.message) == ("other-key", "its private key belongs to another certificate")
    assert faults(attrs.evolve(GOOD, key="-----BEGIN PRIVATE KEY-----\nx\n-----END PRIVATE KEY-----")) == ["other-key"]
    assert faults(attrs.evolve(GOOD, key="")) == []
    (problem,) = problems_of_certificate(attrs.evolve(GOOD, key=encrypted_key(GOOD.key)), NOW)
    assert "is encrypted" in problem.message


@pytest.mark.parametrize(
    ("names", "hosts", "missing"),
    [
        (["shop.example.com"], ("SHOP.example.com.", "istio-system/shop.example.com", "*"), ""),
        (["*.example.com"], ("shop.example.com", "*.example.com"), ""),
        (["shop.example.com"], ("*.example.com",), ""),
        (["*.example.com"], ("example.com",), "not valid for example.com"),
        (["*.example.com"], ("a.b.example.com",), "not valid for a.b.example.com"),
        (["shop.example.com"], ("shop.example.com", "./www.example.com"), "not valid for www.example.com"),
        (["shop.example.org"], ("*.example.com",), "not valid for *.example.com"),
        ([], ("shop.example.com",), "it has no host name: it is not valid for shop.example.com"),
    ],
)
def test_hosts(names: list[str], hosts: tuple[str, ...], missing: str) -> None:
    found = problems_of_certificate(served(dns=names, hosts=hosts), NOW)
    assert [each.fault.value for each in found] == (["other-host"] if missing else [])
    assert missing in "".join(each.message for each in found)


def test_some_clients_accept_the_common_name() -> None:
    made = ROOT.issue(common_name="Shop.example.com", not_before=NOW, not_after=NOW + 90 * DAYS)
    assert faults(ServedCertificate(chain=made.chain_pem, hosts=HOSTS)) == []
    assert faults(ServedCertificate(chain=made.chain_pem, hosts=("www.example.com",))) == ["other-host"]


def test_another_certificate_of_the_server_may_have_the_host() -> None:
    both = attrs.evolve(GOOD, hosts=("shop.example.com", "www.example.com"))
    assert faults(both) == ["other-host"]
    assert faults(attrs.evolve(both, others=(served(dns=["www.example.com"]).chain,))) == []
    assert faults(attrs.evolve(both, others=("damaged",))) == ["other-host"]


def test_an_address_is_a_host() -> None:
    made = ROOT.issue(ips=["192.0.2.1"], not_before=NOW, not_after=NOW + 90 * DAYS)
    assert faults(ServedCertificate(chain=made.chain_pem, hosts=("192.0.2.1",))) == []
    assert covers(["192.0.2.1"], "192.0.2.1")


def only_leaf(found: ServedCertificate) -> ServedCertificate:
    end = "-----END CERTIFICATE-----\n"
    return attrs.evolve(found, chain=found.chain.partition(end)[0] + end)


def test_chains() -> None:
    middle = make_ca("Example Issuing CA", parent=ROOT, not_before=NOW - DAYS, not_after=NOW + 900 * DAYS)
    whole = served(attrs.evolve(middle, chain_pem=middle.pem))
    assert faults(whole) == []
    short = only_leaf(whole)
    # The issuer may be a root, which a chain does not contain.
    assert faults(short) == []
    assert faults(attrs.evolve(short, known=(ROOT.pem, middle.pem))) == ["incomplete-chain"]
    assert faults(attrs.evolve(GOOD, known=(ROOT.pem, middle.pem))) == []


def test_the_order_of_a_chain_does_not_matter() -> None:
    middle = make_ca("Example Issuing CA", parent=ROOT, not_before=NOW - DAYS, not_after=NOW + 900 * DAYS)
    found = served(middle)
    assert faults(attrs.evolve(found, chain=middle.pem + ROOT.pem + found.chain)) == []


def test_an_issuer_with_the_name_of_an_intermediate() -> None:
    named = make_ca("Example Intermediate CA", parent=ROOT, not_before=NOW - DAYS, not_after=NOW + 900 * DAYS)
    (problem,) = problems_of_certificate(served(named), NOW)
    assert "the certificate of the intermediate CA 'CN=Example Intermediate CA'" in problem.message


def test_public_authorities_never_sign_with_their_root() -> None:
    leaf = x509.load_pem_x509_certificate(GOOD.chain.encode())
    policy = x509.PolicyInformation(x509.ObjectIdentifier("2.23.140.1.2.1"), None)
    builder = x509.CertificateBuilder(
        leaf.issuer, leaf.subject, leaf.public_key(), 7, leaf.not_valid_before_utc, leaf.not_valid_after_utc
    )
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    builder = builder.add_extension(names, critical=False)
    builder = builder.add_extension(x509.CertificatePolicies([policy]), critical=False)
    public = to_pem(builder.sign(ROOT.key, hashes.SHA256()))
    assert faults(attrs.evolve(GOOD, chain=public)) == ["incomplete-chain"]


def test_text_that_is_no_certificate() -> None:
    (problem,) = problems_of_certificate(ServedCertificate(chain="hello"), NOW)
    assert problem.fault is CertificateFault.UNREADABLE
    assert problem.fatal


def test_bundles_of_authorities() -> None:
    old = make_ca("Old", not_before=NOW - 90 * DAYS, not_after=NOW - DAYS)
    assert [each.fault for each in problems_of_authorities(old.pem, NOW)] == [CertificateFault.EXPIRED]
    assert problems_of_authorities(old.pem + ROOT.pem, NOW) == ()
    assert problems_of_authorities(old.pem, None) == ()
    assert [each.fault for each in problems_of_authorities("", NOW)] == [CertificateFault.UNREADABLE]


def test_the_first_end_of_a_chain() -> None:
    assert expiry_of(GOOD.chain, NOW) == NOW + 60 * DAYS
    assert datetime.datetime.fromtimestamp(expiry_of(GOOD.chain, NOW), datetime.UTC).year == 2027
    with pytest.raises(IdentityError):
        expiry_of("", NOW)


def test_an_rsa_key_is_checked_without_a_test_of_its_primes(monkeypatch: pytest.MonkeyPatch) -> None:
    keys, load, skipped = rsa_keys(), serialization.load_pem_private_key, []

    def counting(*arguments, unsafe_skip_rsa_key_validation=False):
        skipped.append(unsafe_skip_rsa_key_validation)
        return load(*arguments, unsafe_skip_rsa_key_validation=unsafe_skip_rsa_key_validation)

    monkeypatch.setattr(serialization, "load_pem_private_key", counting)
    key = next(keys)
    own, other = (ROOT.issue(dns=HOSTS, key=each) for each in (key, next(keys)))
    assert faults(ServedCertificate(chain=own.chain_pem, key=own.key_pem), None) == []
    assert faults(ServedCertificate(chain=own.chain_pem, key=other.key_pem), None) == ["other-key"]
    numbers, (begin, *lines, end) = key.private_numbers(), own.key_pem.splitlines()
    for name in ("p", "q", "d", "dmp1", "dmq1", "iqmp"):
        value = getattr(numbers, name) % 2**64
        damaged = base64.b64decode("".join(lines)).replace(value.to_bytes(8), (value ^ 2).to_bytes(8))
        pem = f"{begin}\n{base64.encodebytes(damaged).decode()}{end}\n"
        assert faults(ServedCertificate(chain=own.chain_pem, key=pem), None) == ["other-key"], name
    assert skipped == [True] * 8
