"""Recognizes a name that differs from a known one only by a typo. Pure.

This is the only measure behind "did you mean" in findings about references. It decides whether a command fails, so it
is stricter than ``similar_names``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from meshd.grouping import grouped

MIN_WORD_LENGTH: Final = 4
"""A shorter word with another letter is usually another word."""
MAX_NAME_LENGTH: Final = 320

_WORD: Final = re.compile(r"[a-z0-9]+|.")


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


def misspelt_label(selector: Mapping[str, str], known_labels: Iterable[tuple[str, str]]) -> str:
    """The known label, as ``NAME=VALUE``, that a selector has with a typo; "" if there is none."""
    known = Names(f"{name}={value}" for name, value in known_labels)
    for name, value in sorted(selector.items()):
        if meant := known.misspelt_as(f"{name}={value}"):
            return meant
    return ""


def _folded(name: str) -> str:
    """A name of a Procfile or of Compose has this form in the mesh."""
    return name.lower().replace("_", "-")


def _variants(name: str) -> set[str]:
    """Two names that differ by one typo have one of these in common."""
    name = _folded(name)[:MAX_NAME_LENGTH]
    return {name, *(name[:index] + name[index + 1 :] for index in range(len(name)))}


def _is_typo(written: str, known: str) -> bool:
    """Whether one word has one typo, in two names that have one of their ``_variants`` in common.

    ``fronetnd`` and ``frontnd`` are typos of ``frontend``. These pairs are different names: ``api-v1`` and ``api-v2``,
    ``db-ro`` and ``db-rw``, ``auth`` and ``oauth``.
    """
    words, known_words = _WORD.findall(_folded(written)), _WORD.findall(_folded(known))
    if len(words) != len(known_words):
        return False
    different = [(word, other) for word, other in zip(words, known_words, strict=True) if word != other]
    if len(different) != 1:
        return not different
    word, other = different[0]
    if not (word.isalpha() and other.isalpha()):
        return False
    changed = sum(letter != other_letter for letter, other_letter in zip(word, other, strict=False))
    if changed == 2 and sorted(word) == sorted(other):
        return True
    is_one_letter = changed == 1 or len(word) != len(other)
    return is_one_letter and word[0] == other[0] and max(len(word), len(other)) >= MIN_WORD_LENGTH
