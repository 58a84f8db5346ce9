"""Bytes to text: whichever way a file was saved, it says the same at the same places."""

from __future__ import annotations

import pytest

from meshd.config.yaml.parser import parse
from meshd.errors import ConfigError
from meshd.text import NotText, json_object, parse_json, read_text, similar_names, to_utf8, wrap_text

CLEAN = "# Grüße\na: 1\nb:\n- c: 'ü'\n"


@pytest.mark.parametrize(
    "saved",
    [
        CLEAN.encode(),
        CLEAN.encode("utf-8-sig"),
        CLEAN.encode("utf-16"),
        ("\ufeff" + CLEAN).encode("utf-16-be"),
        CLEAN.encode("utf-32"),
        ("\ufeff" + CLEAN).encode("utf-32-be"),
        CLEAN.encode("utf-16-le"),
        CLEAN.encode("utf-16-be"),
        CLEAN.encode("utf-32-le"),
        CLEAN.encode("utf-32-be"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("\n", "\r\n").encode("utf-16"),
        CLEAN.replace("\n", "\r").encode(),
        CLEAN.replace("\n", "\r\n", 2).encode(),
    ],
)
def test_the_same_text(saved: bytes) -> None:
    assert read_text(saved) == CLEAN
    assert to_utf8(saved).splitlines() == CLEAN.encode().splitlines()
    assert parse(saved) == parse(CLEAN)


def test_texts_that_were_put_together() -> None:
    joined = "a: 1\n".encode("utf-8-sig") + "---\nb: 2\n".encode("utf-8-sig")
    assert [tree.value for tree in parse(joined).trees] == [{"a": 1}, {"b": 2}]
    assert read_text("a: '\ufeff'\n") == "a: '\ufeff'\n", "within a line it is text"


@pytest.mark.parametrize(
    ("saved", "place", "said"),
    [
        ("a: 1\nb: grün\n".encode("cp1252"), (2, 6), "the file is not UTF-8 text: the byte 0xFC is not valid"),
        ("ü: 'ü\n".encode() + b"\xe9", (2, 1), "byte 0xE9"),
        (b"\xef\xbb\xbfa: \xe9", (1, 4), "byte 0xE9"),
        ("a".encode("utf-16") + b"\x00", (1, 2), "the file is not valid UTF-16-LE text"),
        ("a: 1\nb".encode("utf-16") + b"\x00", (2, 2), "the file is not valid UTF-16-LE text"),
    ],
)
def test_no_text(saved: bytes, place: tuple[int, int], said: str) -> None:
    with pytest.raises(NotText, match=said) as caught:
        read_text(saved)
    assert caught.value.position == place


def test_wrapping_keeps_names_with_hyphens() -> None:
    assert wrap_text("use --no-color", 13, "> ", "  ") == ["> use", "  --no-color"]
    assert wrap_text("abcdef", 5, "", " ") == ["abcde", " f"]
    assert wrap_text("abcdef", 5, "", " ", split_words=False) == ["abcdef"]


def test_nothing() -> None:
    assert read_text(b"") == read_text("") == ""


def test_similar_names_are_sorted_and_limited() -> None:
    known = ["reviews", "ratings", "review-db"]
    assert similar_names("reviwes", known) == ["reviews"]
    assert similar_names("review", known, limit=3) == ["reviews", "review-db"]
    assert similar_names("x" * 1_000_000, known) == []


@pytest.mark.parametrize("data", [b"", b"{", b"\xff", b"[" * 100_000])
def test_invalid_json_is_a_config_error_or_no_object(data: bytes) -> None:
    assert json_object(data) is None
    with pytest.raises(ConfigError, match=r"^no JSON: ."):
        parse_json(data, "no JSON: {}")
