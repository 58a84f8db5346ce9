"""``meshd why``: the ID of a request, as users copy it."""

from __future__ import annotations

import pytest

from meshd.cli.observe.why import id_of


@pytest.mark.parametrize(
    ("copied", "meant"),
    [
        ("88875c58", "88875c58"),
        ("88875C58-8D1E", "88875c58-8d1e"),
        ("x-request-id: 88875c58\r\n", "88875c58"),
        ('"Order-7"', "Order-7"),
        (f"traceparent: 00-{'ab' * 16}-{'01' * 8}-01", "ab" * 16),
    ],
)
def test_an_id_as_it_was_copied(copied: str, meant: str) -> None:
    assert id_of(copied) == meant
