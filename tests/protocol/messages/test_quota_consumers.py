"""What consumers are called, without giving away what they prove themselves with."""

from __future__ import annotations

import pytest

from meshd.protocol.messages.quota import consumer_name, value_name
from meshd.protocol.snapshot.limits import LONGEST_KEY, Ask

KEY = "request.headers[x-api-key]"


@pytest.mark.parametrize(
    ("attribute", "value", "shown"),
    [
        (KEY, b"gold", "gold"),
        (KEY, b"customer-117", "customer-117"),
        (KEY, b"", ""),
        ("source.principal", b"cluster.local/ns/default/sa/reviews", "cluster.local/ns/default/sa/reviews"),
    ],
)
def test_names_stay_as_they_are(attribute: str, value: bytes, shown: str) -> None:
    assert value_name(attribute, value) == shown


@pytest.mark.parametrize(
    ("attribute", "value", "begin"),
    [
        (KEY, b"sk_live_4eC39HqLyjWDarjtT1zdp7dc", "sk_l~"),
        ("request.headers[Authorization]", b"Basic YTpi", "~"),
        (KEY, b"M\xc3\xbcller", "~"),
        (KEY, b"a\x1b[2J", "~"),
        ("request.path", b"/" + b"a" * 500, "/aaa~"),
    ],
)
def test_secrets_long_and_strange_values_are_told_apart_by_a_hash(attribute: str, value: bytes, begin: str) -> None:
    name = value_name(attribute, value)
    assert name.startswith(begin)
    assert len(name) == len(begin) + 20
    assert name != value_name(attribute, value + b"x")


def test_any_number_of_values_fits_into_a_question() -> None:
    by = ["source.principal", "request.path", KEY] * 2
    name = consumer_name(by, [b"a" * 100] * 6)
    assert len(name) <= LONGEST_KEY
    assert Ask(name, "one").key == name
    assert consumer_name([KEY, KEY], [b"a", b"b, c"]) != consumer_name([KEY, KEY], [b"a, b", b"c"])
