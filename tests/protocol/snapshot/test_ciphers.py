"""A list of cipher suites means the same in its findings, in meshd's own proxy and in Envoy."""

from __future__ import annotations

import pytest

from meshd.certs.tls.contexts import TlsSettings, new_context
from meshd.config.compiler.tls import with_cipher_suites
from meshd.config.validation.fields import check_cipher_suites
from meshd.protocol.snapshot import ciphers
from meshd.protocol.snapshot.ciphers import CIPHER_SUITES
from meshd.protocol.snapshot.listener import DownstreamTls

AES, CHACHA = "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305"
ONLY_OPENSSL = "ECDHE-ECDSA-AES256-SHA384"


def negotiable(texts):
    tls = with_cipher_suites(DownstreamTls(), tuple(texts))
    context = new_context(TlsSettings((), tls.minimum_version, cipher_suites=tls.cipher_suites), server=True)
    if context.minimum_version.name == "TLSv1_3":
        return []
    return [each["name"] for each in context.get_ciphers() if each["protocol"] != "TLSv1.3"]


def messages(texts):
    return [each.message for each in check_cipher_suites(((index,), text) for index, text in enumerate(texts))]


@pytest.mark.parametrize(
    "texts",
    [
        [AES, CHACHA],
        [f"[{AES}|{CHACHA}]"],
        [f"[{AES}]", f" {CHACHA} ", ""],
        [f"{AES}:{CHACHA}"],
        [f"{AES}, {CHACHA}"],
        [AES, "ECDHE+aECDSA+CHACHA20", "!MD5"],
        [AES, "AES128-SHA", CHACHA, "-AES128-SHA"],
    ],
)
def test_each_spelling_gives_the_same_suites(texts):
    assert (negotiable(texts), messages(texts)) == ([AES, CHACHA], [])


@pytest.mark.parametrize("other", [ONLY_OPENSSL, "TLS_AES_128_GCM_SHA256", "DHE", "nonsense", "@SECLEVEL=0"])
def test_what_the_warning_calls_ignored_is_not_negotiated(other):
    (message,) = messages([f"[{other}|{AES}]"])
    assert f'"{other}" and ignore it' in message
    assert negotiable([f"[{other}|{AES}]"]) == [AES]


@pytest.mark.parametrize("text", [ONLY_OPENSSL, "nonsense", "AES128-SHA:!SHA1", "!ECDHE:ECDHE+AESGCM", "AES:-AES"])
def test_a_list_without_a_supported_suite_leaves_tls_13(text):
    assert negotiable([text]) == []
    assert "refuse TLS 1.2" in messages([text])[-1]


def test_an_exclusion_alone_applies_to_the_default_suites():
    assert negotiable([f"-{AES}"]) == [each for each in negotiable([]) if each != AES]


def test_an_exclusion_that_envoy_would_miss_gets_a_warning():
    (message,) = messages(["ALL:!aNULL:!CBC"])
    assert 'Envoy does not know "!CBC"' in message


@pytest.mark.parametrize("selector", sorted(ciphers._SELECTORS.keys() - {"3DES", "FIPS"}))
def test_a_selector_has_the_suites_that_openssl_gives_it(selector):
    assert ciphers._selected_suites(selector) - {"DES-CBC3-SHA"} == CIPHER_SUITES.intersection(negotiable([selector]))


def test_openssl_knows_the_names_of_the_supported_suites():
    suites = sorted(CIPHER_SUITES - {"DES-CBC3-SHA"})
    assert negotiable(suites) == suites
