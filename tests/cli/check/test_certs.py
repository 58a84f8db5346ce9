"""`meshd check` judges the certificates of proxies without a control plane."""

from __future__ import annotations

import pytest

from meshd.cli.check.certs import certificates_of_orders, certificates_of_report
from meshd.protocol.messages.certs import CertificateReport, ReportedCertificate
from tests.support.builders.pki import DAY
from tests.support.builders.tls import CA
from tests.support.mesh.engine import EPOCH

CHAIN = CA.issue(dns=["shop.example.com"], not_before=EPOCH - 30 * DAY, not_after=EPOCH + 60 * DAY).chain_pem
PROXY = "gateway default/door"


@pytest.mark.parametrize(
    ("secret", "name"),
    [("file-cert:/a.pem~/a.key", f"file /a.pem of {PROXY}"), ("kubernetes://shop", "Secret default/shop")],
)
def test_the_name_of_a_certificate(secret: str, name: str) -> None:
    (found,) = certificates_of_report(CertificateReport((ReportedCertificate(secret, CHAIN),)), PROXY, "default", EPOCH)
    assert found.name == name


@pytest.mark.parametrize(
    ("fields", "state"),
    [
        ({}, "ok"),
        ({"hosts": ("blog.example.com",)}, "error"),
        ({"routed": ("blog.example.com",)}, "warning"),
        ({"problem": "Envoy has not loaded it"}, "error"),
        ({"warning": "the key is wrong"}, "warning"),
    ],
)
def test_the_report_of_a_proxy(fields: dict, state: str) -> None:
    report = CertificateReport((ReportedCertificate("file-cert:/a.pem~/a.key", CHAIN, **fields),))
    (found,) = certificates_of_report(report, PROXY, "default", EPOCH)
    assert (found.state, bool(found.fix)) == (state, state != "ok")


def test_an_expired_certificate_is_an_error() -> None:
    report = CertificateReport((ReportedCertificate("kubernetes://shop", CHAIN),))
    (found,) = certificates_of_report(report, PROXY, "default", EPOCH + 1e9)
    assert (found.state, "expired" in found.problem) == ("error", True)


@pytest.mark.parametrize("other", [b"", b"[]", b"{}", b'{"certificates": 1}', b'{"certificates": [1]}'])
def test_another_page_has_no_certificates(other: bytes) -> None:
    assert list(certificates_of_orders(other, CertificateReport(), PROXY, EPOCH)) == []
