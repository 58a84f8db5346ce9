"""Certificates as people have them in files: any order and spelling works, and what cannot work says why."""

from __future__ import annotations

import contextlib
import math
import ssl
import time

import pytest
from cryptography import x509
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.servers import gateway_server
from meshd.certs.x509.parser import (
    CERT_SIGN,
    DIGITAL_SIGNATURE,
    CertificateFields,
    fault_of_roots,
    leaf_first,
    read_certificate,
)
from meshd.certs.x509.paths import fault_of_leaf
from meshd.certs.x509.roots import der, split_pem
from meshd.errors import ConfigError, IdentityError
from tests.support.builders.pki import DAY, REVIEWS, key_to_pem, make_ca
from tests.support.builders.tls import IdentityHolder

NOW = time.time()
TOP = make_ca("top")
MIDDLE = TOP.intermediate()
WEB = MIDDLE.issue(dns=["shop.example"])
LEAF, ABOVE = split_pem(WEB.chain_pem)


def contexts() -> TlsContexts:
    return TlsContexts(IdentityHolder(), wall_clock=lambda: NOW)


@pytest.mark.parametrize(
    "chain",
    [
        LEAF + ABOVE,
        ABOVE + LEAF,
        TOP.pem + ABOVE + LEAF,
        ABOVE + "subject=é\n" + LEAF.replace("\n", "\r\n"),
        "\ufeff" + LEAF,
        LEAF,
    ],
)
def test_any_order_and_spelling_works(chain: str) -> None:
    assert split_pem(leaf_first(chain))[0] == LEAF
    assert contexts().fault_of(Credential(chain, WEB.key_pem)) == ""
    assert gateway_server(contexts(), Credential(chain, WEB.key_pem))


def test_what_is_in_order_stays_as_it_is() -> None:
    text = f"# ours\n{WEB.chain_pem}"
    assert leaf_first(text) is text
    assert leaf_first("") == ""


def test_a_credential_says_why_it_cannot_work() -> None:
    for credential, why in (
        (Credential(WEB.chain_pem, TOP.issue(dns=["x"]).key_pem), "the private key does not match the certificate"),
        (Credential("x", WEB.key_pem), "contains no PEM certificate"),
        (Credential(TOP.issue(not_before=NOW - 2 * DAY).chain_pem, ""), "not a PEM key"),
    ):
        assert why in contexts().fault_of(credential)
        with pytest.raises(ConfigError, match=why):
            gateway_server(contexts(), credential)
    old, early = [TOP.issue(dns=["x"], not_before=NOW + days * DAY) for days in (-3, 3)]
    assert "the certificate expired at" in contexts().fault_of(Credential(old.chain_pem, old.key_pem))
    assert "check the clocks of the hosts" in contexts().fault_of(Credential(early.chain_pem, early.key_pem))
    long = MIDDLE.issue(dns=["x"], not_after=NOW + 99 * DAY)
    assert "a certificate of the chain expired at" in fault_of_leaf(long.chain_pem, NOW + 40 * DAY)


def test_roots_say_why_they_cannot_be_used() -> None:
    old, new = make_ca(not_after=NOW - DAY, not_before=NOW - 2 * DAY), make_ca(not_before=NOW + DAY)
    assert fault_of_roots(TOP.pem, NOW) == ""
    assert fault_of_roots(LEAF + TOP.pem, NOW) == "", "one is enough"
    assert fault_of_roots(MIDDLE.pem, NOW) == "", "who signs may be trusted, whoever signed it"
    assert fault_of_roots(new.pem, NOW) == "", "clocks are often set only after the start"
    assert "the CA's certificate expired at" in fault_of_roots(old.pem, NOW)
    assert "not of a CA: use the certificate of the CA" in fault_of_roots(LEAF, NOW)
    assert "there is no certificate in it" in fault_of_roots(key_to_pem(TOP.key), NOW)
    assert contexts().fault_of_roots("-----BEGIN CERTIFICATE-----\nA\n-----END CERTIFICATE-----") != ""


def test_names_are_read() -> None:
    leaf, above = (read_certificate(der(each)) for each in (LEAF, ABOVE))
    assert leaf.issuer == above.subject != leaf.subject
    assert (leaf.may_sign, above.may_sign) == (False, True)


# Our reading of a certificate agrees with a real library's, and nothing makes it raise anything else.


CA = make_ca()
LEAF_DER = ssl.PEM_cert_to_DER_cert(CA.issue(REVIEWS).chain_pem)


@pytest.mark.parametrize(
    ("start", "end"),
    [
        (0.0, 2_000_000_000.0),
        (-600_000_000.0, 2_524_607_999.0),
        (1_700_000_000.0, 2_524_608_000.0),
        (1.0, 253402300799.0),
    ],
)
def test_agrees_with_cryptography(start, end):
    der = ssl.PEM_cert_to_DER_cert(CA.issue(REVIEWS, not_before=start, not_after=end).chain_pem)
    certificate = x509.load_der_x509_certificate(der)
    fields = read_certificate(der)
    assert fields.not_before == certificate.not_valid_before_utc.timestamp() == start
    assert fields.not_after == certificate.not_valid_after_utc.timestamp() == end
    assert not fields.is_ca
    assert fields.key_usage == DIGITAL_SIGNATURE


def test_an_authority_is_one():
    fields = read_certificate(ssl.PEM_cert_to_DER_cert(CA.pem))
    assert fields.is_ca
    assert fields.key_usage is not None
    assert fields.key_usage & CERT_SIGN


def test_a_certificate_without_extensions():
    fields = read_certificate(_without_extensions())
    assert fields == CertificateFields(fields.not_before, fields.not_after, is_ca=False, key_usage=None, serial=b"\x01")


def _without_extensions() -> bytes:
    def item(tag: int, value: bytes) -> bytes:
        return bytes([tag, len(value)]) + value if len(value) < 128 else bytes([tag, 0x81, len(value)]) + value

    times = item(0x30, item(0x17, b"250101000000Z") + item(0x18, b"20600101000000Z"))
    tbs = item(0x02, b"\x01") + item(0x30, b"") + item(0x30, b"") + times + item(0x30, b"") + item(0x30, b"")
    return item(0x30, item(0x30, tbs) + item(0x30, b"") + item(0x03, b"\x00"))


@settings(max_examples=300)
@given(st.data())
def test_damaged_bytes_raise_nothing_else(data):
    at = data.draw(st.integers(0, len(LEAF_DER) - 1))
    damaged = data.draw(
        st.sampled_from(
            [LEAF_DER[:at], LEAF_DER[:at] + bytes([data.draw(st.integers(0, 255))]) + LEAF_DER[at + 1 :], LEAF_DER[at:]]
        )
    )
    fields = None
    with contextlib.suppress(IdentityError):
        fields = read_certificate(damaged)
    # One byte can change what it says, and no part of it is a whole.
    assert fields is None or (len(damaged) == len(LEAF_DER) and math.isfinite(fields.not_before + fields.not_after))
