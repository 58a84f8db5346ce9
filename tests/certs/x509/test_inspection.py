"""Files as people save them: each form gives its certificate, or its name and the way out; no key ever leaves."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, pkcs7, pkcs12
from hypothesis import given
from hypothesis import strategies as st

from meshd.certs.tls.diagnosis import ExpectedCertificate, faults_of
from meshd.certs.x509.crypto import load_certificates, make_key_and_request, spki
from meshd.certs.x509.inspection import describe_certificate, lines, read_certificate_file
from meshd.certs.x509.roots import der
from meshd.errors import IdentityError
from tests.support.builders.pki import REVIEWS, encrypted_key, make_ca, make_crl

CA = make_ca()
MINE = CA.issue(REVIEWS)
CERTIFICATE = load_certificates(MINE.chain_pem)[0]
KEY = serialization.load_pem_private_key(MINE.key_pem.encode(), None)
SECRET = "".join(MINE.key_pem.splitlines()[1:-1])
DER = der(MINE.chain_pem)
PEM = serialization.Encoding.PEM


GOOD: dict[str, tuple[bytes, str]] = {
    "PEM": (MINE.chain_pem.encode(), ""),
    "with words around": (f"Subject: réviews\n{MINE.chain_pem}\nthe end".encode("latin-1"), ""),
    "Windows": (b"\xef\xbb\xbf" + MINE.chain_pem.replace("\n", "\r\n").encode(), ""),
    "UTF-16": (MINE.chain_pem.encode("utf-16"), ""),
    "indented, as in YAML": (MINE.chain_pem.replace("\n", "\n    ").encode(), ""),
    "DER": (DER, ""),
    "PKCS#7": (pkcs7.serialize_certificates([CERTIFICATE], PEM), ""),
    "PKCS#7 in DER": (pkcs7.serialize_certificates([CERTIFICATE], serialization.Encoding.DER), ""),
    "trusted, as OpenSSL has it": (MINE.chain_pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE").encode(), ""),
    "a proxy's identity": (json.dumps({"chain_pem": MINE.chain_pem, "key_pem": MINE.key_pem}).encode(), ""),
    "a SPIFFE bundle": (json.dumps({"keys": [{"x5c": [base64.b64encode(DER).decode()]}]}).encode(), ""),
    "replaced the hyphens": (MINE.chain_pem.replace("-----", "\u2014\u2014").encode(), "word processor"),
    "an environment's line": (MINE.chain_pem.replace("\n", "\\n").encode(), r"\n"),
    "a Secret's data": (base64.b64encode(MINE.chain_pem.encode()), "base64 -d"),
    "its key beside": ((MINE.key_pem + MINE.chain_pem).encode(), ""),
    "an encrypted key beside": ((encrypted_key(MINE.key_pem) + MINE.chain_pem).encode(), "is encrypted"),
}
BAD: dict[str, tuple[Callable[[], bytes], str]] = {
    "nothing": (lambda: b"\n", "it is empty"),
    "words": (lambda: b"hello", "expected PEM text"),
    "a key": (MINE.key_pem.encode, "only a private key"),
    "a key in DER": (lambda: base64.b64decode(SECRET), "only a private key"),
    "a request": (make_key_and_request().csr_pem.encode, "a certificate request"),
    "a list": (lambda: make_crl(CA).encode(), "a revocation list"),
    "a store": (
        lambda: pkcs12.serialize_key_and_certificates(b"x", KEY, CERTIFICATE, None, BestAvailableEncryption(b"x")),  # type: ignore[arg-type]
        "openssl pkcs12",
    ),
    "a store of Java's": (lambda: b"\xfe\xed\xfe\xed\0\0\0\2", "keytool"),
    "without an end": (MINE.chain_pem[:-30].encode, "without a matching END line"),
    "a line is missing": (lambda: "\n".join([*MINE.chain_pem.splitlines()[:4:2], MINE.chain_pem[-27:]]).encode(), ""),
    "cut short": (lambda: DER[:100], "it is incomplete"),
    "a SPIFFE bundle that takes all back": (lambda: b'{"keys": []}', "a certificate container without a certificate"),
    "other JSON": (lambda: b'{"a": 1}', "neither a SPIFFE bundle"),
}


@pytest.mark.parametrize("name", GOOD)
def test_every_form_gives_the_certificate(name: str) -> None:
    source, note = GOOD[name]
    found = read_certificate_file(source)
    assert found.certificates == (CERTIFICATE,)
    assert note in "".join(found.notes)
    assert bool(found.notes) is bool(note)
    assert found.public_keys == ((spki(CERTIFICATE),) if name == "its key beside" else ())
    assert SECRET[:30] not in repr(found)


@pytest.mark.parametrize("name", BAD)
def test_what_is_none_is_named(name: str) -> None:
    make, message = BAD[name]
    with pytest.raises(IdentityError) as raised:
        read_certificate_file(make())
    assert message in str(raised.value)
    assert SECRET[:30] not in str(raised.value)


@pytest.mark.filterwarnings("ignore:Parsed a serial number")
@given(data=st.data(), source=st.sampled_from([DER, MINE.chain_pem.encode(), *(each for each, _ in GOOD.values())]))
def test_what_was_damaged_is_read_whole_or_refused(data: st.DataObject, source: bytes) -> None:
    """Strangers show certificates, too: whatever is taken can be shown and judged."""
    damaged = bytearray(source)
    for _ in range(data.draw(st.integers(1, 3))):
        damaged[data.draw(st.integers(0, len(source) - 1))] = data.draw(st.integers(0, 255))
    try:
        found = read_certificate_file(bytes(damaged))
    except IdentityError:
        return
    for each in found.certificates:
        assert dict(lines(describe_certificate(each), 0.0))
    faults_of(found.certificates, ExpectedCertificate(now=0.0, roots=(CA.certificate,), purpose="server"))
