"""The requests that one recorded kind of call may stand for, as far as the rules of a mesh treat them differently. Pure.

A record does not have query strings, variable parts of paths, and headers that no rule compared at that time. If the
result of a comparison depends on one of them, the comparison must say so and not guess.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

import attrs

from meshd.analysis.traffic.examples import ANY_TEXT
from meshd.analysis.traffic.fields import ISSUER, SUBJECT, ComparedParts
from meshd.masking import MASK, mask_header, mask_url
from meshd.protocol.messages.calls import ANY_PATH, CallKind, Pairs
from meshd.telemetry.calls.paths import PLACEHOLDER, fold_value

MAX_VARIANTS: Final = 40
"""The maximum number of different requests for one kind."""
EXAMPLE_VALUE: Final = "0"
"""Stands for a folded segment of a path, or a folded value."""


@attrs.frozen
class PossibleRequest:
    """One request. ``assumed`` describes what is not in the record, such as ``header end-user: jason``."""

    path: str
    headers: Pairs = ()
    claims: Pairs = ()
    assumed: str = ""


def possible_requests(kind: CallKind, parts: ComparedParts) -> tuple[PossibleRequest, ...]:
    """The requests of a kind. The first one has nothing that is not in the record."""
    # A masked value of an exported record says as little as a header that was not recorded.
    kind = attrs.evolve(kind, headers=tuple(pair for pair in kind.headers if pair[1] != MASK))
    headers = tuple((name, value.replace(PLACEHOLDER, EXAMPLE_VALUE)) for name, value in kind.headers if value)
    claims = tuple((name, value.replace(PLACEHOLDER, EXAMPLE_VALUE)) for name, value in kind.claims if value)
    first = PossibleRequest(_example_path(kind.path), headers, claims)
    if not kind.method:
        return (first,)
    requests = {first: None}
    for each in chain(_single_part_variants(kind, parts, first), _combined_variants(kind, parts, first)):
        if len(requests) >= MAX_VARIANTS:
            break
        requests.setdefault(each)
    return tuple(requests)


def _example_path(path: str) -> str:
    if path == ANY_PATH or not path:
        return "/"
    return "/".join(EXAMPLE_VALUE if segment == PLACEHOLDER else segment for segment in path.split("/"))


def _single_part_variants(kind: CallKind, parts: ComparedParts, first: PossibleRequest) -> Iterator[PossibleRequest]:
    for path in _matching_paths(kind.path, parts.paths):
        if path != first.path:
            yield attrs.evolve(first, path=path, assumed=f"path {path}")
    for name, value in _unrecorded_examples(kind.headers, parts.headers.items()):
        yield attrs.evolve(first, headers=(*first.headers, (name, value)), assumed=_header_text(name, value, parts))
    for name, values in parts.queries.items():
        for value in values:
            assumed = f"query parameter {name}={mask_header(name, value)}"
            yield attrs.evolve(first, path=f"{first.path}?{name}={value}", assumed=assumed)
    issuer = next(iter(parts.claims.get(ISSUER, ())), ANY_TEXT)
    for name, value in _unrecorded_examples(kind.claims, parts.claims.items()):
        claims = {ISSUER: issuer, SUBJECT: ANY_TEXT, **dict(first.claims), name: value}
        yield attrs.evolve(first, claims=tuple(claims.items()), assumed=f"claim {name}: {value}")


def _combined_variants(kind: CallKind, parts: ComparedParts, first: PossibleRequest) -> Iterator[PossibleRequest]:
    """Requests with all unknown parts, for rules that need several of them together."""
    headers = dict(reversed(list(_unrecorded_examples(kind.headers, parts.headers.items()))))
    claims = dict(reversed(list(_unrecorded_examples(kind.claims, parts.claims.items()))))
    query = "&".join(f"{name}={values[0]}" for name, values in parts.queries.items() if values)
    assumptions = [_header_text(name, value, parts) for name, value in reversed(headers.items())]
    assumptions += [f"claim {name}: {value}" for name, value in reversed(claims.items())]
    assumptions += [f"query {mask_url(f'?{query}')[1:]}"] if query else []
    all_claims = {ISSUER: ANY_TEXT, SUBJECT: ANY_TEXT, **dict(first.claims), **claims} if claims else dict(first.claims)
    for path in dict.fromkeys((first.path, *_matching_paths(kind.path, parts.paths))):
        assumed = assumptions if path == first.path else [f"path {path}", *assumptions]
        if len(assumed) > 1:
            target = f"{path}?{query}" if query else path
            all_headers = tuple({**dict(first.headers), **headers}.items())
            yield PossibleRequest(target, all_headers, tuple(all_claims.items()), " and ".join(assumed))


def _header_text(name: str, value: str, parts: ComparedParts) -> str:
    return f"header {name}: {mask_header(name, value, parts.secrets)}"


def _unrecorded_examples(recorded: Pairs, compared: Iterable[tuple[str, tuple[str, ...]]]) -> Iterator[tuple[str, str]]:
    """The examples for parts that are not in the record, or only as a folded value."""
    values = dict(recorded)
    for name, examples in compared:
        for example in examples:
            if name not in values or (values[name] == PLACEHOLDER and fold_value(example) == PLACEHOLDER):
                yield name, example


def _matching_paths(folded: str, examples: Iterable[str]) -> Iterator[str]:
    """The paths of a folded path that some rule mentions."""
    if folded == ANY_PATH:
        yield from examples
        return
    segments = folded.split("/")
    for example in examples if PLACEHOLDER in segments else ():
        parts = example.partition("?")[0].split("/")
        pairs = tuple(zip(segments, parts, strict=False))
        if all(recorded in {PLACEHOLDER, part} for recorded, part in pairs[:-1]):
            variables = [part for recorded, part in pairs if recorded == PLACEHOLDER]
            values = iter([each if fold_value(each) == PLACEHOLDER else EXAMPLE_VALUE for each in variables])
            yield "/".join(next(values, EXAMPLE_VALUE) if segment == PLACEHOLDER else segment for segment in segments)
