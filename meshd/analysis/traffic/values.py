"""The parts of a call that a record may lack, the conditions on them, and values that tell conditions apart. Pure.

A part has endlessly many values, but a few conditions divide them into a few classes. One value stands for each class.
Samples find the classes of texts, prefixes and suffixes. Regular expressions need the search of ``expressions.py``.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum, StrEnum, auto
from functools import cached_property, lru_cache, reduce
from ipaddress import ip_address
from itertools import accumulate, chain, combinations, islice, product, starmap
from operator import or_
from typing import Final, NamedTuple

import attrs

from meshd.analysis.protections.examples import match_examples
from meshd.analysis.traffic.expressions import Texts, Variable, distinct_fillings
from meshd.analysis.traffic.fields import ISSUER, SUBJECT
from meshd.masking import MASK
from meshd.policy.cidr import read_block
from meshd.protocol.messages.calls import ANY_PATH
from meshd.protocol.snapshot.claims import SLASH
from meshd.protocol.snapshot.matches import PATH_CHARACTERS, MatchKind, StringMatch
from meshd.protocol.snapshot.matching import compile_any
from meshd.protocol.snapshot.regex import literal_prefix
from meshd.telemetry.calls.paths import MAX_SEGMENT_LENGTH, PLACEHOLDER, fold_path, fold_value

ANY_TEXT: Final = "x"
FOLDED_TEXT: Final = "0"
"""Stands for a folded segment of a path, or a folded value."""
LIST_SEPARATOR: Final = "\n"
"""Separates the members of a claim that is a list."""
MAX_PAIRS: Final = 500
"""The maximum number of values that are made to meet two conditions at once."""

_FILLERS: Final = (ANY_TEXT, "", "0", "Q_-.~")
_FOLDED_TEXTS: Final = (FOLDED_TEXT, "9876543210" * 7, "0a1b2c3d-0a1b-4c2d-8e3f-0a1b2c3d4e5f", "Q-1000", "q@q")
"""One for each form that ``fold_value`` replaces."""
_OTHER_ADDRESSES: Final = ("192.0.2.1", "2001:db8::1")
"""Source: RFC 5737 and RFC 3849 reserve them for examples."""


_HEADER_CHARACTER: Final = r"([ -~]|[\xc3-\xdf][\x80-\xbf]|[\xe1-\xec][\x80-\xbf]{2})"
_PADDED: Final = " .*|.* "
_ANY_HEADER: Final = (Texts(f"{_HEADER_CHARACTER}*", _PADDED),)
_MASKED_HEADER: Final = (Texts(f"{_HEADER_CHARACTER}+", _PADDED),)
_ANY_PARAMETER: Final = (Texts(f"[{PATH_CHARACTERS}/?]*", ".*&.*"),)
_ANY_PATH: Final = (Texts(f"/[{PATH_CHARACTERS}/]*", r".*/\.\.?(/.*)?"),)


def _folded_texts(character: str) -> Variable:
    """All texts that ``fold_value`` replaces, and a few more."""
    with_digits = r"\d+|\d[\d.,:_TZ+-]{2,}|[0-9a-fA-F-]{8,}|[A-Za-z]+[-_:.]?\d{3,}|[\w-]*(\d[\w-]*){4}"
    return (
        Texts(rf"({with_digits})(\.[A-Za-z]{{1,5}})?", r"\d{1,2}\.\d{1,2}(\.[A-Za-z]{1,5})?|\D*"),
        Texts(rf"{character}*", rf"{_PADDED}|[^@%;=,~$!*'()&+{{}}]*"),
        Texts(rf"{character}{{{MAX_SEGMENT_LENGTH + 1},}}", _PADDED),
    )


FOLDED_HEADER: Final = _folded_texts(_HEADER_CHARACTER)
FOLDED_SEGMENT: Final = _folded_texts(f"[{PATH_CHARACTERS}]")


class Place(StrEnum):
    """Where a call has a value. The texts are for messages."""

    TOKEN = "token"  # noqa: S105 - no secret
    """Its value is ``ISSUER/SUBJECT``."""
    TOKEN_PLACE = "place of the token"  # noqa: S105 - no secret
    CLAIM = "claim"
    HEADER = "header"
    QUERY = "query parameter"
    CLIENT = "client address"
    FORWARDED = "forwarded client address"
    DESTINATION = "destination address"
    SERVER_NAME = "server name"
    PATH = "path"
    HOST = "Host header"
    LABELS = "caller labels"


ADDRESSES: Final = frozenset({Place.CLIENT, Place.FORWARDED, Place.DESTINATION})


class Part(NamedTuple):
    """One value of a call, such as a header."""

    place: Place
    name: str = ""

    def __str__(self) -> str:
        return f"{self.place} {self.name}".rstrip()


TOKEN: Final = Part(Place.TOKEN)
Value = str | None
"""None: the call does not have the part."""


class Coverage(IntEnum):
    """Which classes have a value, the best last."""

    SOME = auto()
    EACH_MATCH = auto()
    """Each match has a value that meets no other one, but their combinations are missing."""
    ALL = auto()


class Classes(NamedTuple):
    """One value for each class that was found."""

    values: tuple[Value, ...]
    coverage: Coverage = Coverage.ALL


@attrs.frozen(cache_hash=True)
class Condition:
    """A part has one of some values. For addresses, ``values`` has blocks."""

    part: Part
    values: tuple[StringMatch, ...]
    is_negated: bool = False
    claim: str = ""
    """For the token: compare only its issuer or its subject."""
    missing: Value = None
    """The value that a missing part counts as."""

    @cached_property
    def _matches(self) -> Callable[[str], object]:
        if self.part.place in ADDRESSES:
            return _address_test(each.value for each in self.values)
        matches = compile_any(self.values)
        return lambda value: any(matches(each.encode()) for each in value.split(LIST_SEPARATOR))

    @property
    def is_exact(self) -> bool:
        """Whether it holds only for the texts in ``values``."""
        is_plain = not (self.is_negated or self.claim or self.missing is not None or self.part.place in ADDRESSES)
        return is_plain and self.values == exactly(each.value for each in self.values)

    def holds(self, value: Value) -> bool:
        """Whether a value meets the condition."""
        if value is not None and self.claim:
            value = token_claims(value)[self.claim]
        value = self.missing if value is None else value
        return (value is not None and bool(self._matches(value))) != self.is_negated


def _address_test(blocks: Iterable[str]) -> Callable[[str], bool]:
    """A binary search, because a list with thousands of blocks is tested with as many addresses."""
    networks = sorted(map(read_block, blocks), key=lambda each: (each.version, each.network_address))
    starts = [(each.version, int(each.network_address)) for each in networks]
    ends = list(accumulate(((each.version, int(each.broadcast_address)) for each in networks), max))

    def contains(text: str) -> bool:
        address = ip_address(text)
        position = (address.version, int(address))
        index = bisect_right(starts, position)
        return index > 0 and position <= ends[index - 1]

    return contains


def exactly(values: Iterable[str]) -> tuple[StringMatch, ...]:
    """The matches for these texts."""
    return tuple(StringMatch(MatchKind.EXACT, each) for each in values)


def token_claims(token: str) -> dict[str, str]:
    """The issuer and the subject in a value of ``TOKEN``."""
    issuer, _, subject = token.rpartition("/")
    return {ISSUER: issuer, SUBJECT: subject.replace(SLASH, "/")}


def token_of(issuer: str, subject: str) -> str:
    """The opposite of ``token_claims``."""
    return f"{issuer}/{subject.replace('/', SLASH)}"


@lru_cache(maxsize=256)
def distinct_values(part: Part, conditions: tuple[Condition, ...], recorded: tuple[Value, ...]) -> Classes:
    """One value for each class that agrees with the record. The first one assumes the least.

    Args:
        part: The part.
        conditions: All conditions on it.
        recorded: Its value in the record, None if there is none. For the token, those of the issuer and the subject.
    """
    matches = [match for each in conditions for match in each.values]
    candidates: Iterable[Value]
    coverage = Coverage.ALL
    if part.place in ADDRESSES:
        candidates = _addresses(each.value for each in matches)
    elif part == TOKEN:
        candidates, coverage = _tokens(conditions, *recorded)
    elif part.place is Place.TOKEN_PLACE:
        candidates = [each.value for each in matches]
    else:
        candidates, coverage = _texts(part.place, matches, recorded[0])
        if part.place is Place.CLAIM and recorded[0] is None:
            members = _one_of_each_class(candidates, conditions)[1:]
            pairs = islice(combinations(filter(None, members), 2), MAX_PAIRS)
            candidates = [*candidates, *map(LIST_SEPARATOR.join, pairs)]
    return Classes(_one_of_each_class(candidates, conditions), coverage)


def _one_of_each_class(candidates: Iterable[Value], conditions: Sequence[Condition]) -> tuple[Value, ...]:
    failed = failed_bits([(1 << index, each) for index, each in enumerate(conditions)])
    by_results: dict[object, Value] = {}
    for value in dict.fromkeys(candidates):
        by_results.setdefault((value is None, failed(value)), value)
    return tuple(by_results.values())


def failed_bits(conditions: Sequence[tuple[int, Condition]]) -> Callable[[Value], int]:
    """A function that returns the bits of the conditions that a value does not meet. They may share bits.

    Hundreds of rules that each compare one text need only one lookup.
    """
    by_text: dict[Value, int] = {}
    exact_bits = 0
    others = []
    for bit, each in conditions:
        if each.is_exact and not bit & exact_bits:
            exact_bits |= bit
            for match in each.values:
                by_text[match.value] = by_text.get(match.value, 0) | bit
        else:
            others.append((bit, each))

    def failed(value: Value) -> int:
        members = () if value is None else value.split(LIST_SEPARATOR)
        met = reduce(or_, (by_text.get(each, 0) for each in members), 0)
        return reduce(or_, (bit for bit, each in others if not each.holds(value)), exact_bits & ~met)

    return failed


def _addresses(blocks: Iterable[str]) -> Iterator[str]:
    """Each class begins at the start of a block, or just after the end of one."""
    yield from _OTHER_ADDRESSES
    for network in map(read_block, blocks):
        first, last = network.network_address, network.broadcast_address
        yield str(first)
        if int(first):
            yield str(first - 1)
        if int(last) + 1 < 2**network.max_prefixlen:
            yield str(last + 1)


def _tokens(conditions: Sequence[Condition], issuer: Value, subject: Value) -> Classes:
    if issuer == "":
        return Classes((None,))
    principals = [match for each in conditions if not each.claim for match in each.values]
    named = [token_claims(each) for each in examples(principals)]
    claims = []
    for claim, recorded in ((ISSUER, issuer), (SUBJECT, subject or None)):
        matches = [match for each in conditions if each.claim == claim for match in each.values]
        matches += exactly(dict.fromkeys(each[claim] for each in named))
        claims.append(_texts(Place.CLAIM, matches, recorded))
    issuers, subjects = (filter(None, each.values) for each in claims)
    tokens = tuple(starmap(token_of, product(issuers, subjects)))
    return Classes(tokens if issuer else (None, *tokens), min(each.coverage for each in claims))


def _texts(place: Place, matches: Sequence[StringMatch], recorded: Value) -> Classes:
    samples: list[Value]
    variable: Variable
    if recorded is None:
        samples = [None, ANY_TEXT, *examples(matches)]
        variable = _ANY_PARAMETER if place is Place.QUERY else _ANY_HEADER
    elif MASK in recorded:
        samples, variable = [ANY_TEXT, *filter(None, examples(matches))], _MASKED_HEADER
    elif recorded == PLACEHOLDER:
        samples = [*_FOLDED_TEXTS, *(folded for each in examples(matches) for folded in _folded_forms(each))]
        variable = FOLDED_HEADER
    else:
        return Classes((recorded or None,))
    fillings, coverage = _search_expressions(matches, [variable], filter(None, samples))
    return Classes((*samples, *(text for (text,) in fillings)), coverage)


def _search_expressions(
    matches: Sequence[StringMatch], pieces: Sequence[str | Variable], samples: Iterable[str]
) -> tuple[list[tuple[str, ...]], Coverage]:
    """The values for the variable pieces of a text that samples may miss, and which classes then have one."""
    distinct = tuple(dict.fromkeys(matches))
    if not any(match.kind is MatchKind.REGEX for match in distinct):
        return [], Coverage.ALL
    fillings = distinct_fillings(distinct, pieces)
    if fillings is not None:
        return fillings, Coverage.ALL
    tests = [_compiled(match) for match in distinct if match.kind is not MatchKind.EXACT]
    met = {frozenset(test for test in tests if test(sample.encode())) for sample in set(samples)}
    # A match such as the prefix "/" meets each sample.
    always = frozenset(tests).intersection(*met)
    has_each = always in met and all(always | {test} in met for test in tests)
    # Samples that all meet an expression say nothing about the texts that do not.
    is_constant = any(_compiled(match) in always for match in distinct if match.kind is MatchKind.REGEX)
    return [], Coverage.EACH_MATCH if has_each and not is_constant else Coverage.SOME


@lru_cache(maxsize=4096)
def _folded_forms(text: str) -> tuple[str, ...]:
    """Texts that a record shows as ``*``, and that equal, begin with or end with this one."""
    forms = (text, f"{text}0", f"0{text}", f"{text}000", f"{text}@q", f"q@{text}")
    return tuple(each for each in forms if fold_value(each) == PLACEHOLDER)


def examples(matches: Sequence[StringMatch]) -> Iterator[str]:
    """Texts that match, and texts that are close to them."""
    for match in matches:
        yield from _examples_of(match)
    prefixes, suffixes = (
        [each.value for each in matches if each.kind is kind] for kind in (MatchKind.PREFIX, MatchKind.SUFFIX)
    )
    for prefix, suffix in islice(product(prefixes, suffixes), MAX_PAIRS):
        yield f"{prefix}{FOLDED_TEXT}{suffix}"


@lru_cache(maxsize=4096)
def _examples_of(match: StringMatch) -> tuple[str, ...]:
    if match.kind is MatchKind.EXACT:
        return (match.value, match.value.swapcase()) if match.ignore_case else (match.value,)
    texts = dict.fromkeys(each for filler in _FILLERS for each in match_examples(match, filler))
    endings = ("", ANY_TEXT, _FILLERS[-1])
    tried = [text + ending for ending in endings for text in texts]
    if match.kind is MatchKind.REGEX:
        tried += [text + text[-1:] * count for text in texts for count in (1, 40)]
    return tuple(dict.fromkeys(tried))


def plain_path(folded: str) -> str:
    """A path that a record shows as ``folded``."""
    if folded == ANY_PATH or not folded:
        return "/"
    return "/".join(FOLDED_TEXT if segment == PLACEHOLDER else segment for segment in folded.split("/"))


@lru_cache(maxsize=1024)
def distinct_paths(folded: str, arrived: str, matches: tuple[StringMatch, ...]) -> Classes:
    """One path for each class that a record shows as ``folded``.

    Args:
        folded: The recorded path.
        arrived: What ``plain_path(folded)`` has become when it reaches the proxy with these matches.
        matches: The conditions on paths.
    """
    if folded == ANY_PATH:
        paths = [each for each in ("/", "/other", *examples(matches)) if each.startswith("/")]
        found, coverage = _search_expressions(matches, [_ANY_PATH], paths)
        pairs = [(each, each) for each in chain(paths, *found)]
    else:
        count = folded.count(PLACEHOLDER)
        template = _with_placeholders(arrived, count)
        matches = tuple(each for each in matches if may_match(template, each))
        samples = dict.fromkeys(_fillings(template.split("/"), count, matches))
        fillings = [each for each in samples if fold_path(_filled(folded, each)) == folded]
        pieces = [FOLDED_SEGMENT if each == PLACEHOLDER else each for each in re.split("(/)", template)]
        found, coverage = _search_expressions(matches, pieces, (_filled(template, each) for each in fillings))
        # A rewrite may have removed the first variable segments.
        fillings += [(FOLDED_TEXT,) * (count - len(each)) + each for each in found]
        pairs = [(_filled(folded, each), _filled(template, each)) for each in fillings]
    tests = list(map(_compiled, matches))
    by_results: dict[object, str] = {}
    for path, compared in pairs:
        by_results.setdefault(tuple(bool(test(compared.encode())) for test in tests), path)
    return Classes(tuple(by_results.values()), coverage)


@lru_cache(maxsize=4096)
def _compiled(match: StringMatch) -> Callable[[bytes], object]:
    return compile_any([match])


@lru_cache(maxsize=4096)
def _fixed_start(match: StringMatch) -> str:
    """The text with which all matching ones begin, in lower case."""
    if match.kind is MatchKind.SUFFIX:
        return ""
    return (literal_prefix(match.value) if match.kind is MatchKind.REGEX else match.value).lower()


def may_match(template: str, match: StringMatch) -> bool:
    """False if the text before the first placeholder of a path already prevents a match."""
    first, second = template.partition(PLACEHOLDER)[0].lower(), _fixed_start(match)
    return first.startswith(second) or second.startswith(first)


def _with_placeholders(path: str, count: int) -> str:
    """A rewrite usually keeps the end of a path, so the last variable segments are those of the record."""
    segments = path.split("/")
    indexes = [index for index, each in enumerate(segments) if each == FOLDED_TEXT]
    for index in indexes[::-1][:count]:
        segments[index] = PLACEHOLDER
    return "/".join(segments)


def _filled(template: str, filling: Sequence[str]) -> str:
    values = iter(filling[len(filling) - template.count(PLACEHOLDER) :])
    return "/".join(next(values, FOLDED_TEXT) if each == PLACEHOLDER else each for each in template.split("/"))


def _fillings(template: Sequence[str], count: int, matches: Sequence[StringMatch]) -> Iterator[tuple[str, ...]]:
    """Values for the variable segments of a path."""
    indexes = [index for index, each in enumerate(template) if each == PLACEHOLDER]
    options: list[dict[str, None]] = [dict.fromkeys(_FOLDED_TEXTS) for _ in range(count)]
    yield (FOLDED_TEXT,) * count
    for example in examples(matches):
        segments = example.split("/")
        padding = [""] * (len(template) - len(segments))
        for aligned in (segments + padding, (padding + segments)[-len(template) :]):
            forms = [_folded_forms(aligned[index]) for index in indexes]
            forms = [(FOLDED_TEXT,)] * (count - len(indexes)) + forms
            yield tuple(next(iter(each), FOLDED_TEXT) for each in forms)
            for known, more in zip(options, forms, strict=True):
                known.update(dict.fromkeys(more))
    for position, texts in enumerate(options):
        yield from ((FOLDED_TEXT,) * position + (each,) + (FOLDED_TEXT,) * (count - position - 1) for each in texts)
    yield from islice(product(*options), MAX_PAIRS)
