"""Recognizes a name that differs from a known one only by a typo. Pure.

A suggestion may be wrong, but this decides whether a command fails. So it is stricter than ``similar_names``: ``api-v1``
and ``api-v2``, or ``db-ro`` and ``db-rw``, are different names.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from meshd.grouping import grouped

MIN_WORD_LENGTH: Final = 4
"""A shorter word with another letter is usually another word."""
MIN_LONG_WORD: Final = 6
MAX_NAME_LENGTH: Final = 320

_SEPARATOR: Final = re.compile(r"[-_./=:]")


class Names:
    """Known names. A search takes the same time for any number of them."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._names = dict.fromkeys(sorted(names))
        self._by_variant: dict[str, list[str]] | None = None

    def __contains__(self, name: str) -> bool:
        return name in self._names

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def misspelt_as(self, name: str) -> str:
        """The known name of which this is a misspelling; "" if there is none, or if the name itself is known."""
        if not name or name in self._names:
            return ""
        if self._by_variant is None:
            self._by_variant = grouped((variant, known) for known in self._names for variant in _variants(known))
        candidates = {known for variant in _variants(name) for known in self._by_variant.get(variant, ())}
        return next((known for known in sorted(candidates) if _is_typo(name, known)), "")


def _variants(name: str) -> set[str]:
    """Two names that differ by one typo have one of these in common."""
    name = name.lower()[:MAX_NAME_LENGTH]
    return {name, *(name[:index] + name[index + 1 :] for index in range(len(name)))}


def _is_typo(written: str, known: str) -> bool:
    words, known_words = _SEPARATOR.split(written.lower()), _SEPARATOR.split(known.lower())
    if "".join(words) == "".join(known_words):
        return True
    if len(words) != len(known_words):
        return False
    different = [pair for pair in zip(words, known_words, strict=True) if pair[0] != pair[1]]
    if len(different) != 1:
        return False
    word, known_word = different[0]
    if re.sub(r"\d", "", word) == re.sub(r"\d", "", known_word):
        return False
    if sorted(word) == sorted(known_word):
        return True
    # Short words often differ on purpose in their first letter or beside a number: auth and oauth, use1 and usw1.
    if len(known_word) < MIN_LONG_WORD and (word[:1] != known_word[:1] or not known_word.isalpha()):
        return False
    changed = sum(letter != known_letter for letter, known_letter in zip(word, known_word, strict=False))
    is_one_edit = len(word) != len(known_word) or changed == 1
    return is_one_edit and max(len(word), len(known_word)) >= MIN_WORD_LENGTH
