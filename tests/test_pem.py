"""The analysis, the status and the proxy name the form of a certificate that is not PEM."""

from __future__ import annotations

import base64
import time

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, pkcs7, pkcs12

from meshd.analysis.analyzers.istio.gateways import secret_problem
from meshd.app.pem import read_pem
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.tls.served import ServedCertificate, problems_of_certificate
from meshd.certs.x509.crypto import make_key_and_request
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Secret
from meshd.config.model.secrets import value_of
from meshd.pem import CERTIFICATE, pem_problem
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from tests.support.builders.pki import make_ca, make_crl
from tests.support.builders.tls import IdentityHolder, proxy_tls

CA = make_ca()
PEM, KEY, DER = CA.pem.encode(), CA.key_pem.encode(), CA.certificate.public_bytes(Encoding.DER)
FORMS = [
    (b"\n", "is empty"),
    (DER, "DER: convert it with `openssl x509 -inform der`"),
    (pkcs12.serialize_key_and_certificates(b"a", CA.key, CA.certificate, None, NoEncryption()), "PKCS#12"),
    *((pkcs7.serialize_certificates([CA.certificate], each), "PKCS#7") for each in (Encoding.DER, Encoding.PEM)),
    (b"\xfe\xed\xfe\xed\0\0\0\2\0\0\0\1", "Java key store"),
    (base64.encodebytes(PEM), "base64-encoded twice"),
    (base64.b64encode(DER), "without the lines BEGIN and END"),
    (PEM.replace(b"\n", rb"\n"), "in place of line breaks"),
    (CA.pem.replace("-----", "\u2014\u2013").encode(), "typographic dashes"),
    (PEM[:200], "truncated"),
    (KEY, "the block PRIVATE KEY"),
    (make_key_and_request().csr_pem.encode(), "certificate request"),
    (b"/etc/ssl/shop.crt", "name of a file"),
    (b"<html>", "no line BEGIN CERTIFICATE"),
]


def secret(**values: bytes) -> Secret:
    data = {"tls.crt": PEM, "tls.key": KEY} | {name.replace("_", "."): each for name, each in values.items()}
    return Secret(data=Map({name: base64.b64encode(each).decode() for name, each in data.items()}))


def examine(given: Secret, tls=DownstreamTls("site", validation="")) -> str:
    texts = (value_of(given, each) for each in ("tls.crt", "tls.key", "ca.crt", "ca.crl"))
    return proxy_tls(IdentityHolder(None), {"site": SecretMaterial("site", "1", *texts)}, time.time).examine(tls)


@pytest.mark.parametrize(("content", "cause"), FORMS, ids=[cause[:20] for _, cause in FORMS])
def test_a_certificate(tmp_path, content: bytes, cause: str) -> None:
    given = secret(tls_crt=content)
    [problem] = problems_of_certificate(ServedCertificate(chain=value_of(given, "tls.crt")), None)
    (tmp_path / "file").write_bytes(content)
    of_file = pem_problem(read_pem(tmp_path / "file"), CERTIFICATE)
    for message in (secret_problem(given, None), problem.message, examine(given), of_file):
        assert cause in message


@pytest.mark.parametrize("content", [CA.pem.encode("utf-16"), b"friendlyName: \xe4\r\n" + PEM.replace(b"\n", b"\r\n")])
def test_other_encodings_work(content: bytes) -> None:
    assert secret_problem(secret(tls_crt=content), None) == examine(secret(tls_crt=content)) == ""


def test_an_empty_secret_is_not_missing() -> None:
    assert "tls.crt is empty" in examine(secret(tls_crt=b""))
    assert "key, because it is empty" in examine(secret(tls_key=b""))
    assert "ca.crt is empty" in examine(secret(), DownstreamTls("site", validation="site"))
    assert "is missing" in examine(secret(), DownstreamTls("other", validation=""))


@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
def test_a_key_in_der(form: PrivateFormat) -> None:
    given = secret(tls_key=CA.key.private_bytes(Encoding.DER, form, NoEncryption()))
    [problem] = problems_of_certificate(ServedCertificate(chain=CA.pem, key=value_of(given, "tls.key")), None)
    assert "openssl pkey -inform der" in problem.message
    assert "openssl pkey -inform der" in examine(given)


def test_roots_and_lists_in_der_are_not_ignored() -> None:
    tls = UpstreamTls(TlsMode.SIMPLE, validation="site")
    lists = base64.b64decode("".join(make_crl(CA).splitlines()[1:-1]))
    assert "openssl x509 -inform der" in examine(secret(ca_crt=DER), tls)
    assert "openssl crl -inform der" in examine(secret(ca_crt=PEM, ca_crl=lists), tls)
