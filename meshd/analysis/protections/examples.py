"""Proposes texts for a match. They are only candidates: the proxy's own matching decides about each. Pure."""

from __future__ import annotations

import re
import string
from collections import deque
from functools import lru_cache
from itertools import islice, product
from typing import Final

from meshd.errors import ConfigError
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import compile_string

ANY_TEXT: Final = "\0"
"""Stands for ``.*`` and ``.+`` in the examples of an expression."""
MAX_EXAMPLES: Final = 12
_MAX_LENGTH: Final = 256
_MAX_DEPTH: Final = 32
_ALPHABET: Final = "x1234567890" + string.ascii_letters + "/-_." + string.punctuation
_TOKEN: Final = re.compile(
    r"\(\?[a-zA-Z-]+\)|\((?:\?P?<\w+>|\?[a-zA-Z-]*:)?|\[\^?\]?(?:\[:\w+:\]|\\.|[^]\\])*\]|\\x\w\w|\\.|\.[*+]\??"
    r"|(?:[*+?]|\{\d{1,4}(?:,\d*)?\})[?+]?|.",
    re.DOTALL,
)
_QUANTIFIER: Final = re.compile(r"[*+?]|\{(\d+)")
_WITHOUT_TEXT: Final = re.compile(r"[$^]|\\[AbBzZ]|\(\?.*\)")


def match_examples(match: StringMatch, any_text: str) -> list[str]:
    """Texts with ``any_text`` in the place of a leading wildcard, or of those in an expression."""
    if match.kind is MatchKind.REGEX:
        return [example.replace(ANY_TEXT, any_text) for example in regex_examples(match.value)]
    if match.kind in {MatchKind.SUFFIX, MatchKind.NON_EMPTY, MatchKind.PRESENT}:
        return [any_text + match.value]
    return [match.value]


@lru_cache(maxsize=1024)
def regex_examples(pattern: str) -> tuple[str, ...]:
    """Short texts for the alternatives and the character classes of an expression."""
    return tuple(_group_examples(deque(_TOKEN.findall(pattern)), 0))


def _group_examples(tokens: deque[str], depth: int) -> list[str]:
    """Consumes the tokens up to the end of the group."""
    finished: list[str] = []
    texts = [""]
    while tokens and (token := tokens.popleft()) != ")":
        if token == "|":  # noqa: S105 - no secret
            finished, texts = finished + texts, [""]
            continue
        if _WITHOUT_TEXT.fullmatch(token):
            continue
        is_group = token.startswith("(") and depth < _MAX_DEPTH
        endings = _group_examples(tokens, depth + 1) if is_group else _atom_examples(token)
        if tokens and (quantifier := _QUANTIFIER.match(tokens[0])):
            minimum = int(quantifier[1] or quantifier[0] == "+")
            endings = [ending * minimum for ending in endings] if minimum else ["", *endings]
            tokens.popleft()
        pairs = islice(product(endings, texts), MAX_EXAMPLES)
        texts = [(text + ending)[:_MAX_LENGTH] for ending, text in pairs]
    return [*dict.fromkeys(finished + texts)][:MAX_EXAMPLES]


def _atom_examples(atom: str) -> list[str]:
    if atom.startswith((".*", ".+")):
        return [ANY_TEXT]
    if len(atom) == 1:
        return [atom]
    try:
        matches = compile_string(StringMatch(MatchKind.REGEX, atom))
    except ConfigError:
        return []
    return [character for character in dict.fromkeys(_ALPHABET) if matches(character.encode())][:MAX_EXAMPLES]
