"""Each cause of a problem with a server certificate gets a line that is true for it, and a hint that helps."""

from __future__ import annotations

import pytest

from meshd.certs.spiffe.svid import utc_text
from meshd.certs.tls.served import ServedCertificate
from meshd.certs.x509.paths import first_warning
from meshd.control.api.served_certs import NamedCertificate, name_of_file, status_of_certificate, status_of_order
from meshd.control.health.certificates import check_served_certificates
from meshd.control.health.proxies import check_nodes
from meshd.protocol.messages.proxy import CertificateStatus, NodesResponse
from meshd.units import DAYS
from tests.support.builders.pki import make_ca

NOW = 1_800_000_000.0
HOST = "shop.example.com"
CA = make_ca("Example Root", not_before=NOW - 300 * DAYS, not_after=NOW + 3000 * DAYS)


def order(*, end: float | None = None, error: str = "", host: str = HOST) -> CertificateStatus:
    expires = "" if end is None else utc_text(NOW + end * DAYS)
    return status_of_order({"host": host, "expires": expires, "error": error}, ("gw",), NOW)


def served(name: str, *, begin: float = -30, end: float = 60, host: str = HOST, warning: str = "") -> CertificateStatus:
    chain = CA.issue(dns=(host,), not_before=NOW + begin * DAYS, not_after=NOW + end * DAYS).chain_pem
    certificate = ServedCertificate(chain=chain, hosts=(HOST,))
    return status_of_certificate(NamedCertificate(name, certificate, warning=warning), ("gw",), NOW)


@pytest.mark.parametrize(
    ("end", "error", "state", "text", "hint"),
    [
        (None, "", "warning", "has not been issued yet", "wait for the ACME order"),
        (None, "no DNS entry", "error", "could not be issued", "meshd cert retry"),
        (20, "no DNS entry", "warning", "has not been renewed", "meshd cert retry"),
        (-1, "no DNS entry", "error", "has expired without a renewal", "meshd cert retry"),
    ],
)
def test_automatic_certificates(end: float | None, error: str, state: str, text: str, hint: str) -> None:
    (line,) = check_served_certificates([order(end=end, error=error)], NOW)
    assert (line.state, line.text) == (state, f"1 of 1 server certificate {text}")
    assert hint in line.hint
    assert error in line.details[0]


@pytest.mark.parametrize("name", ["Secret edge/shop", name_of_file("shop.crt", "gw")])
@pytest.mark.parametrize(
    ("change", "state", "text", "fix"),
    [
        ({"end": -1}, "error", "has expired", "put a renewed certificate"),
        ({"end": 3}, "warning", "expires soon", "put a renewed certificate"),
        (
            {"begin": -1, "end": 3, "warning": "the key is empty"},
            "warning",
            "may cause TLS errors",
            "correct the files",
        ),
        ({"begin": 1}, "error", "causes TLS errors", "correct the clock"),
        ({"host": "other.example.com"}, "error", "causes TLS errors", "subjectAltName"),
        ({"warning": "the key is empty"}, "warning", "may cause TLS errors", "correct the files"),
    ],
)
def test_secrets_and_files(name: str, change: dict, state: str, text: str, fix: str) -> None:
    (line,) = check_served_certificates([served(name, **change)], NOW)
    assert (line.state, line.text) == (state, f"1 of 1 server certificate {text}")
    assert fix in f"{line.details} {line.hint}"
    assert "meshd cert" not in line.hint


def test_each_cause_has_its_own_line() -> None:
    missing = status_of_certificate(NamedCertificate("Secret edge/shop", ServedCertificate(chain="")), ("gw",), NOW)
    nodes = NodesResponse((), certificates=(missing, order(error="refused"), order(), order(host="b.example.com")))
    assert [(line.text, "proxy-status" in line.hint) for line in check_nodes(nodes, NOW, complete=False)] == [
        ("1 of 4 server certificates is missing or cannot be loaded", True),
        ("1 of 4 server certificates could not be issued", True),
        ("2 of 4 server certificates have not been issued yet", False),
    ]


@pytest.mark.parametrize("lifetime", [1, 160 / 24, 45, 90, 398])
@pytest.mark.parametrize("used", [0, 0.7, 0.79, 0.81, 0.9, 0.99])
def test_the_check_and_the_metric_warn_at_the_same_time(lifetime, used):
    begin, end = NOW - used * lifetime * DAYS, NOW + (1 - used) * lifetime * DAYS
    chain = CA.issue(dns=(HOST,), not_before=begin, not_after=end).chain_pem
    judge = status_of_certificate(NamedCertificate("Secret a/b", ServedCertificate(chain=chain)), ("gw",), NOW)
    warning = first_warning(chain, NOW)
    ordered = status_of_order({"host": HOST, "expires": utc_text(end), "warning": utc_text(warning)}, ("gw",), NOW)
    expected = used > 0.8 and end - NOW < 14 * DAYS
    assert (judge.state == "warning", ordered.state == "warning", warning < NOW) == (expected,) * 3
