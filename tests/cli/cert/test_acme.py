"""What `meshd cert list` and `meshd check` make of a gateway's page about its automatic certificates."""

from __future__ import annotations

import json

from meshd.cli.cert.acme import error_explanation, rows_of_page
from meshd.cli.check.certs import certificates_of_orders
from meshd.protocol.messages.certs import CertificateReport

EXPIRES = "2027-03-21T13:58:42Z"
FAILED = {"error": "no route", "cause": "open port 443", "next_attempt": "2026-12-21T14:00:00Z"}


def page(*rows: dict[str, str]) -> bytes:
    return json.dumps({"certificates": rows}).encode()


def test_states() -> None:
    found = page(
        {"host": "a", "expires": EXPIRES},
        {"host": "b", "expires": EXPIRES, **FAILED},
        {"host": "c", **FAILED},
        {"host": "d", "state": "ordering"},
    )
    states = [
        (each.state, each.problem, each.fix)
        for each in certificates_of_orders(found, CertificateReport(), "gateway", 1.8e9)
    ]
    assert states == [
        ("ok", "", ""),
        ("warning", "the renewal failed: no route", "open port 443"),
        ("error", "it has not been issued: no route", "open port 443"),
        ("warning", "it has not been issued yet; the order is in progress", ""),
    ]


def test_an_explanation() -> None:
    (row,) = rows_of_page(page({"host": "c", **FAILED}), "gateway")
    assert error_explanation(row) == (
        "c: no route\n  -> open port 443\n  -> the next attempt is at 2026-12-21T14:00:00Z"
    )


def test_other_pages() -> None:
    for text in (b"", b"[]", b'{"certificates": 3}', b'{"certificates": [1]}'):
        assert list(rows_of_page(text, "gateway")) == []
