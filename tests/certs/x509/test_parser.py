"""Certificates as people have them in files: any order and spelling works, and what cannot work says why."""

from __future__ import annotations

import time

import pytest

from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.servers import gateway_server
from meshd.certs.x509.parser import fault_of_leaf, fault_of_roots, leaf_first, read_certificate
from meshd.certs.x509.roots import der, split_pem
from meshd.errors import ConfigError
from tests.certs.pki import DAY, key_to_pem, make_ca

NOW = time.time()
TOP = make_ca("top")
MIDDLE = TOP.intermediate()
WEB = MIDDLE.issue(dns=["shop.example"])
LEAF, ABOVE = split_pem(WEB.chain_pem)


class Nobody:
    current = None


def contexts() -> TlsContexts:
    return TlsContexts(Nobody(), wall_clock=lambda: NOW)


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
    assert "check the clocks of the machines" in contexts().fault_of(Credential(early.chain_pem, early.key_pem))
    long = MIDDLE.issue(dns=["x"], not_after=NOW + 99 * DAY)
    assert "a certificate of the chain expired at" in fault_of_leaf(long.chain_pem, NOW + 40 * DAY)


def test_roots_say_why_they_cannot_be_used() -> None:
    old, new = make_ca(not_after=NOW - DAY, not_before=NOW - 2 * DAY), make_ca(not_before=NOW + DAY)
    assert fault_of_roots(TOP.pem, NOW) == ""
    assert fault_of_roots(LEAF + TOP.pem, NOW) == "", "one is enough"
    assert fault_of_roots(MIDDLE.pem, NOW) == "", "who signs may be trusted, whoever signed it"
    assert fault_of_roots(new.pem, NOW) == "", "clocks are often set only after the start"
    assert "the authority's certificate expired at" in fault_of_roots(old.pem, NOW)
    assert "not of an authority: use the certificate of the authority" in fault_of_roots(LEAF, NOW)
    assert "there is no certificate in it" in fault_of_roots(key_to_pem(TOP.key), NOW)
    assert contexts().fault_of_roots("-----BEGIN CERTIFICATE-----\nA\n-----END CERTIFICATE-----") != ""


def test_names_are_read() -> None:
    leaf, above = (read_certificate(der(each)) for each in (LEAF, ABOVE))
    assert leaf.issuer == above.subject != leaf.subject
    assert (leaf.may_sign, above.may_sign) == (False, True)
