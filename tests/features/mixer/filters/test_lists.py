"""Lists as Istio 1.4's listchecker took them."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.features.mixer.filters.lists import reader_of
from meshd.policy.lists.parser import run_all_steps

ADDRESSES = ("10.10.11.2", "9.9.9.1", "11.11.11.11", "120.10.11.2", "XYZ")


@pytest.mark.parametrize(
    "text",
    [
        'whitelist:\n- 10.10.11.2\n- 10.10.11.3\n- "9.9.9.9/28"\n',
        "whitelist: [10.10.11.2, 9.9.9.9/28]\n",
        '{"whitelist": ["10.10.11.2", "9.9.9.9/28"]}',
        "10.10.11.2\r\n9.9.9.9/28\r\n",
    ],
)
def test_addresses(text: str) -> None:
    found = run_all_steps(reader_of("IP_ADDRESSES", ("11.11.11.11",))(text.encode()))
    assert [bool(found.find(each)) for each in ADDRESSES] == [True, True, True, False, False]


def test_without_addresses_the_handlers_own_count() -> None:
    found = run_all_steps(reader_of("IP_ADDRESSES", ("11.11.11.11",))(b""))
    assert [bool(found.find(each)) for each in ADDRESSES] == [False, False, True, False, False]


@pytest.mark.parametrize("text", ["whitelist:\n- 10.10.11.2\n- X\n", "- JUNK\n", "<html>"])
def test_a_list_with_a_mistake_is_none(text: str) -> None:
    with pytest.raises(ConfigError):
        run_all_steps(reader_of("IP_ADDRESSES", ())(text.encode()))


@pytest.mark.parametrize(
    ("kind", "listed"),
    [
        ("STRINGS", ["ABC", "# x", "own"]),
        ("CASE_INSENSITIVE_STRINGS", ["ABC", "abc", "# x", "own", "OWN"]),
        ("REGEX", ["ABC", "xABCx", "# x", "own", "disowned"]),
    ],
)
def test_lines(kind: str, listed: list[str]) -> None:
    found = run_all_steps(reader_of(kind, ("own",))(b"ABC\n\n# x\n"))
    asked = ["ABC", "abc", "xABCx", "# x", "", "own", "OWN", "disowned"]
    assert [each for each in asked if found.find(each)] == listed


def test_an_expression_that_is_none_is_named() -> None:
    with pytest.raises(ConfigError, match="line 2 is not a valid RE2 regular expression"):
        run_all_steps(reader_of("REGEX", ())(b"a+\n(\n"))
