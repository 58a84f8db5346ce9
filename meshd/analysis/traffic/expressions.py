"""Finds one text for each combination of matches that any text can meet, also for regular expressions. Pure.

Two expressions may agree on all samples and still differ, and a route may hide all samples of a later one. So the
matches become one nondeterministic automaton, and a breadth-first search visits each set of its nodes that a text can
reach. RE2 tells which bytes each character class has, and the proxy's own matching decides about each found text.
"""

from __future__ import annotations

import re
import string
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum, auto
from functools import cache, lru_cache
from typing import Final, NamedTuple

from meshd.errors import ConfigError
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.regex import full_match

MAX_NODES: Final = 20_000
"""The size of an automaton. Each character of a match needs about one node."""
MAX_STATES: Final = 5_000
"""The states that one search visits, in about half a second. Each expression such as ``.*a.*`` doubles them."""
MAX_VISITS: Final = 100_000
"""The visits of one search, which take about a second. It returns to a state for each length up to a minimum one."""

_WORD: Final = (string.ascii_lowercase + string.digits + string.ascii_uppercase + "_").encode()
_BYTES: Final = bytes(dict.fromkeys((*_WORD, *b"-~@.", *range(255, -1, -1))))
"""A set of bytes has one bit for each, in this order. Texts use the first possible byte, which no proxy rewrites."""
_BITS: Final = {byte: 1 << index for index, byte in enumerate(_BYTES)}
_WORD_BITS: Final = (1 << len(_WORD)) - 1
_OTHER_BITS: Final = (1 << len(_BYTES)) - 1 - _WORD_BITS

_TOKEN: Final = re.compile(
    r"""
    \( (?: \?P?<\w+> | \?[imsU-]*[:)] )?                    # the start of a group, or flags
    | \[ \^? \]? (?: \[:\^?\w+:\] | \\. | [^]\\] )* \]      # a character class
    | \\[xpP]\{[^}]*\} | \\x\w\w | \\[pP]\w | \\[0-7]{1,3} | \\.
    | (?: [*+?] | \{\d+(?:,\d*)?\} ) \??                    # a repetition
    | .
    """,
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_FLAGS: Final = re.compile(r"\(\?(?P<set>[imsU]*)-?(?P<cleared>[imsU]*)[:)]")
_REPETITION: Final = re.compile(r"\{(\d+)(,?)(\d*)\}\??")
_REPETITIONS: Final = {"*": "{0,}", "+": "{1,}", "?": "{0,1}"}
_ASSERTIONS: Final = {"^": "^", r"\A": "^", "$": "$", r"\z": "$", r"\b": "b", r"\B": "B"}
_PATTERNS: Final = {
    MatchKind.EXACT: "{}",
    MatchKind.PREFIX: "{}.*",
    MatchKind.SUFFIX: ".*{}",
    MatchKind.PRESENT: ".*",
    MatchKind.NON_EMPTY: ".+",
    MatchKind.PATH_PREFIX: "{}(/.*)?",
}


class Texts(NamedTuple):
    """The texts that match one RE2 expression, but not another one. They must be UTF-8 without line breaks."""

    included: str
    excluded: str


Variable = tuple[Texts, ...]
"""A place for any of these texts. A search for each of them needs fewer states than one for all."""


def distinct_fillings(
    matches: tuple[StringMatch, ...], pieces: Sequence[str | Variable]
) -> list[tuple[str, ...]] | None:
    """Values for the variable pieces of a text, one set for each possible combination of matches.

    Returns:
        None if there are too many combinations, or if an expression has a syntax that only the proxy reads.
    """
    automaton = _automaton_of(matches)
    if automaton is None:
        return None
    fillings: dict[_State, tuple[str, ...]] = {automaton.start: ()}
    for piece in pieces:
        if isinstance(piece, str):
            fillings = {automaton.read(state, piece): filling for state, filling in fillings.items()}
            continue
        longer: dict[_State, tuple[str, ...]] = {}
        for texts in piece:
            reached = _search(automaton, tuple(fillings), texts)
            if reached is None:
                return None
            for state, (origin, text) in reached.items():
                longer.setdefault(state, (*fillings[origin], text))
        fillings = longer
    by_matches: dict[int, tuple[str, ...]] = {}
    for state, filling in fillings.items():
        by_matches.setdefault(automaton.matched(state), filling)
    return list(by_matches.values())


class _Unsupported(Exception):
    """An expression is too large, or has an unknown syntax."""


class _Group(NamedTuple):
    alternatives: list[list[_Term]]


class _Repetition(NamedTuple):
    term: _Term
    minimum: int
    maximum: int | None


_Term = int | str | _Group | _Repetition
"""A number is a set of bytes, and a text is a value of ``_ASSERTIONS``."""


def _pattern_of(match: StringMatch) -> str:
    """The expression for a match, with a code for each byte outside ASCII."""
    if match.kind is MatchKind.REGEX:
        return "".join(chr(byte) if byte < 128 else f"\\x{byte:02x}" for byte in match.value.encode())
    value = match.value.rstrip("/") if match.kind is MatchKind.PATH_PREFIX else match.value
    literal = "".join(f"\\x{byte:02x}" for byte in value.encode())
    return ("(?i)" if match.ignore_case else "") + _PATTERNS[match.kind].format(literal)


def _parse_group(tokens: deque[str], *, ignores_case: bool) -> _Group:
    """Consumes the tokens up to the end of the group."""
    alternatives: list[list[_Term]] = [[]]
    while tokens and (piece := tokens.popleft()) != ")":
        terms = alternatives[-1]
        if piece == "|":
            alternatives.append([])
        elif piece.startswith("("):
            inner_case = ignores_case
            if flags := _FLAGS.fullmatch(piece):
                inner_case = (ignores_case or "i" in flags["set"]) and "i" not in flags["cleared"]
            if piece.endswith(")"):
                ignores_case = inner_case
            else:
                terms.append(_parse_group(tokens, ignores_case=inner_case))
        elif counts := _REPETITION.fullmatch(_REPETITIONS.get(piece[0], piece)):
            if not terms:
                raise _Unsupported
            minimum, comma, maximum = counts.groups()
            terms[-1] = _Repetition(terms[-1], int(minimum), None if comma and not maximum else int(maximum or minimum))
        else:
            terms.append(_ASSERTIONS.get(piece) or _bytes_of(piece, ignores_case=ignores_case))
    return _Group(alternatives)


@lru_cache(maxsize=1024)
def _bytes_of(character: str, *, ignores_case: bool) -> int:
    matches = full_match(f"(?i){character}" if ignores_case else character)
    found = sum(bit for byte, bit in _BITS.items() if matches(bytes([byte])))
    if not found:
        raise _Unsupported
    return found


class _Side(IntEnum):
    """What is on one side of a position in a text."""

    EDGE = auto()
    WORD = auto()
    OTHER = auto()


class _State(NamedTuple):
    nodes: int
    """One bit for each node at which the text has arrived."""
    last: _Side


class _Node(NamedTuple):
    following: list[int]
    consumes: int = 0
    """The bytes with which a text goes on; 0 if it needs none."""
    assertion: str = ""


class _Automaton:
    """Its first nodes are the ends of its expressions."""

    def __init__(self, patterns: Sequence[str]) -> None:
        self._nodes = [_Node([]) for _ in patterns]
        self._ends = (1 << len(patterns)) - 1
        self._closures: dict[tuple[int, _Side, _Side], int] = {}
        groups = [_parse_group(deque(_TOKEN.findall(pattern)), ignores_case=False) for pattern in patterns]
        starts = [self._add_term(group, end) for end, group in enumerate(groups)]
        self.start = _State(1 << self._add_node(_Node(starts)), _Side.EDGE)

    def _add_node(self, node: _Node) -> int:
        if len(self._nodes) >= MAX_NODES:
            raise _Unsupported
        self._nodes.append(node)
        return len(self._nodes) - 1

    def _add_term(self, term: _Term, end: int) -> int:
        """The first node of a term that continues at ``end``."""
        if isinstance(term, int):
            return self._add_node(_Node([end], consumes=term))
        if isinstance(term, str):
            return self._add_node(_Node([end], assertion=term))
        if isinstance(term, _Group):
            return self._add_node(_Node([self._add_terms(terms, end) for terms in term.alternatives]))
        start = end
        if term.maximum is None:
            start = self._add_node(_Node([end]))
            self._nodes[start].following.append(self._add_term(term.term, start))
        else:
            for _ in range(term.maximum - term.minimum):
                start = self._add_node(_Node([end, self._add_term(term.term, start)]))
        return self._add_terms([term.term] * term.minimum, start)

    def _add_terms(self, terms: Sequence[_Term], end: int) -> int:
        for term in reversed(terms):
            end = self._add_term(term, end)
        return end

    def matched(self, state: _State) -> int:
        """One bit for each expression that matches a text which ends in this state."""
        return self._closure(state, _Side.EDGE) & self._ends

    def read(self, state: _State, text: str) -> _State:
        """The state after a text."""
        for byte in text.encode():
            side = _Side.WORD if byte in _WORD else _Side.OTHER
            nodes = (self._nodes[index] for index in _indexes(self._closure(state, side)))
            state = _State(sum({1 << node.following[0] for node in nodes if node.consumes & _BITS[byte]}), side)
        return state

    def moves(self, state: _State) -> list[tuple[int, _State]]:
        """All bytes in sets, each with the state after one of them."""
        moves: list[tuple[int, _State]] = []
        for side, possible in ((_Side.WORD, _WORD_BITS), (_Side.OTHER, _OTHER_BITS)):
            by_bytes: dict[int, int] = {}
            for index in _indexes(self._closure(state, side) & ~self._ends):
                node = self._nodes[index]
                if consumed := node.consumes & possible:
                    by_bytes[consumed] = by_bytes.get(consumed, 0) | 1 << node.following[0]
            moves += [(consumed, _State(nodes, side)) for consumed, nodes in _divide(possible, by_bytes.items())]
        return moves

    def _closure(self, state: _State, after: _Side) -> int:
        """The ends, and the nodes that consume a byte, which a state reaches without one."""
        reached = 0
        for index in _indexes(state.nodes):
            key = (index, state.last, after)
            if key not in self._closures:
                self._closures[key] = sum(1 << found for found in self._walk(*key))
            reached |= self._closures[key]
        return reached

    def _walk(self, start: int, before: _Side, after: _Side) -> Iterator[int]:
        is_boundary = (before is _Side.WORD) != (after is _Side.WORD)
        holds = {"": True, "^": before is _Side.EDGE, "$": after is _Side.EDGE, "b": is_boundary, "B": not is_boundary}
        pending, seen = [start], {start}
        while pending:
            index = pending.pop()
            node = self._nodes[index]
            if node.consumes or not node.following:
                yield index
            elif holds[node.assertion]:
                pending += set(node.following) - seen
                seen.update(node.following)


def _indexes(bits: int) -> Iterator[int]:
    while bits:
        index = bits.bit_length() - 1
        yield index
        bits ^= 1 << index


def _divide(possible: int, targets: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Divides bytes into sets that do not overlap, each with all nodes to which it leads."""
    sets = [(possible, 0)]
    for consumed, nodes in targets:
        inside = [(part & consumed, known | nodes) for part, known in sets if part & consumed]
        sets = inside + [(part & ~consumed, known) for part, known in sets if part & ~consumed]
    return sets


@lru_cache(maxsize=32)
def _automaton_of(matches: tuple[StringMatch, ...]) -> _Automaton | None:
    try:
        for match in matches:
            if match.kind is MatchKind.REGEX:
                # The parser relies on a valid expression, and nginx also has those of PCRE.
                full_match(match.value)
        return _Automaton([_pattern_of(match) for match in matches])
    except (_Unsupported, ConfigError, RecursionError):
        return None


@lru_cache(maxsize=128)
def _search(
    automaton: _Automaton, origins: tuple[_State, ...], texts: Texts
) -> dict[_State, tuple[_State, str]] | None:
    """The states after one of some texts, each with its origin and a shortest text. None if there are too many."""
    limits = _Automaton(texts)
    limit_moves, moves = cache(limits.moves), cache(automaton.moves)
    limits_matched = cache(limits.matched)
    paths = {(limits.start, origin): (origin, b"") for origin in origins}
    pending = deque(paths)
    reached: dict[_State, tuple[_State, str]] = {}
    while pending:
        limit, state = pair = pending.popleft()
        origin, text = paths[pair]
        if limits_matched(limit) == 1:
            reached.setdefault(state, (origin, text.decode()))
        steps = [
            ((common & -common).bit_length() - 1, (next_limit, next_state))
            for allowed, next_limit in limit_moves(limit)
            if next_limit.nodes
            for consumed, next_state in moves(state)
            if (common := allowed & consumed) and (next_limit, next_state) not in paths
        ]
        for index, following in sorted(steps):
            if following not in paths:
                paths[following] = origin, text + _BYTES[index : index + 1]
                pending.append(following)
        if len(paths) > MAX_VISITS or moves.cache_info().currsize > MAX_STATES:
            return None
    return reached
