"""The requests that one recorded kind of call may stand for, as far as two configurations treat them differently. Pure.

Requests that take the same branch of every choice have the same result, so one of them is enough. The search assigns
one part after the other, and merges the partial requests that leave the same clauses open. It therefore does not try
each combination of values.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.analysis.explain.request import RequestOptions
from meshd.analysis.traffic.choices import BEARER, FORWARDED, TOKEN_PLACE, Choice
from meshd.analysis.traffic.fields import ISSUER, SUBJECT
from meshd.analysis.traffic.values import (
    ANY_TEXT,
    FOLDED_TEXT,
    LIST_SEPARATOR,
    TOKEN,
    Condition,
    Coverage,
    Part,
    Place,
    Value,
    distinct_values,
    failed_bits,
    plain_path,
    token_claims,
    token_of,
)
from meshd.certs.jwt.tokens import make_unsigned_token
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.masking import MASK
from meshd.protocol.messages.calls import CallKind
from meshd.telemetry.calls.paths import PLACEHOLDER

MAX_VARIANTS: Final = 2_000
"""The maximum number of different requests for one kind. Each takes about a millisecond."""
TOO_MANY: Final = "the rules compare too many values that were not recorded"
PATH: Final = Part(Place.PATH)
HOST: Final = Part(Place.HOST)
LABELS: Final = Part(Place.LABELS)
_FORWARDING_PROXIES: Final = 8
"""Proxies count trusted hops from the end of ``x-forwarded-for``, so an address is repeated this often."""


@attrs.frozen
class PossibleRequest:
    """One request of a kind."""

    values: Mapping[Part, Value]

    @property
    def path(self) -> str:
        """The path without a query."""
        return self.values.get(PATH) or "/"

    def value(self, place: Place) -> str:
        """The value of a part without a name; "" if the request has none."""
        return self.values.get(Part(place)) or ""

    @property
    def labels(self) -> tuple[tuple[str, str], ...] | None:
        """The labels of the caller; None for those of any workload with its identity."""
        labels = self.values.get(LABELS)
        return tuple(json.loads(labels).items()) if labels else None

    @property
    def target(self) -> str:
        """The path with the query."""
        parameters = self._named(Place.QUERY) | self._token_in("parameter")
        query = "&".join(f"{name}={value}" for name, value in parameters.items())
        return f"{self.path}?{query}" if query else self.path

    @property
    def options(self) -> RequestOptions:
        """The headers and the client."""
        headers = self._named(Place.HEADER) | self._token_in("header")
        for name, token in self._token_in("cookie").items():
            headers["cookie"] = "; ".join(filter(None, (headers.get("cookie"), f"{name}={token}")))
        if forwarded := self.values.get(FORWARDED):
            headers["x-forwarded-for"] = ",".join([forwarded] * _FORWARDING_PROXIES)
        return RequestOptions(tuple(headers.items()), client=self.value(Place.CLIENT))

    def _named(self, place: Place) -> dict[str, str]:
        return {part.name: value for part, value in self.values.items() if part.place is place and value is not None}

    def _token_in(self, place_type: str) -> dict[str, str]:
        token = self.values.get(TOKEN)
        used_type, name, prefix = (self.values.get(TOKEN_PLACE) or BEARER).split(" ", 2)
        if token is None or used_type != place_type:
            return {}
        claims: dict[str, Any] = dict(token_claims(token))
        for path, value in self._named(Place.CLAIM).items():
            *parents, last = path.split("][")
            inner = claims
            for parent in parents:
                if not isinstance(inner.get(parent), dict):
                    inner[parent] = {}
                inner = inner[parent]
            inner[last] = value.split(LIST_SEPARATOR) if LIST_SEPARATOR in value else value
        return {name: prefix + make_unsigned_token(claims)}


def plain_request(kind: CallKind) -> PossibleRequest:
    """The request that has nothing that is not in the record."""
    values: dict[Part, Value] = {PATH: plain_path(kind.path)}
    for place, pairs in ((Place.HEADER, kind.headers), (Place.CLAIM, kind.claims)):
        recorded = ((name, value) for name, value in pairs if value and MASK not in value)
        values |= {Part(place, name): FOLDED_TEXT if value == PLACEHOLDER else value for name, value in recorded}
    if any(value for _, value in kind.claims):
        issuer, subject = (values.pop(Part(Place.CLAIM, name), None) or ANY_TEXT for name in (ISSUER, SUBJECT))
        values[TOKEN] = token_of(issuer, subject)
    return PossibleRequest(values)


def recorded_values(kind: CallKind, part: Part, *, has_verified_tokens: bool) -> tuple[Value, ...]:
    """What the record says about a part, for ``distinct_values``."""
    claims = dict(kind.claims)
    if part == TOKEN:
        if any(claims.values()):
            return claims.get(ISSUER) or MASK, claims.get(SUBJECT)
        # Only a proxy that verifies tokens sees their claims.
        return claims.get(ISSUER) if has_verified_tokens else None, None
    if part.place is Place.CLAIM:
        # A claim that is a list is recorded like a missing one.
        return (claims.get(part.name) or None,)
    return (dict(kind.headers).get(part.name) if part.place is Place.HEADER else None,)


class _Clauses:
    """All clauses of some choices, each with one bit. A set of bits stands for the clauses that can still match.

    After the bits of a choice's clauses, each of its results has one. It is set when a branch with that result matches.
    """

    def __init__(self, choices: Iterable[Choice]) -> None:
        self.conditions: dict[int, Sequence[Condition]] = {}
        self._choices: list[int] = []
        self._if_matched: dict[int, tuple[int, int]] = {}
        """For each clause, the bits that no longer matter if it matches, and the bit of its result."""
        bit = 1
        for choice in choices:
            first_result = bit << sum(len(each.clauses) for each in choice)
            end = first_result << len(choice)
            self._choices.append(first_result - bit)
            results: dict[int, int] = {}
            for index, branch in enumerate(choice):
                own = first_result << index
                effect = end - bit, own if branch.result is None else results.setdefault(branch.result, own)
                for clause in branch.clauses:
                    self.conditions[bit], self._if_matched[bit] = clause.conditions, effect
                    bit <<= 1
            bit = end

    def settled(self, possible: int, undecided: int) -> int:
        """The same state without the clauses that no longer matter, because an earlier or equal branch is taken."""
        for bits in self._choices:
            if matched := possible & bits & ~undecided:
                dropped, result = self._if_matched[matched & -matched]
                possible = possible & ~dropped | result
        return possible


def distinct_requests(
    start: PossibleRequest, choices: Iterable[Choice], kind: CallKind, *, has_verified_tokens: bool
) -> tuple[list[PossibleRequest], dict[Part, Coverage]]:
    """One request for each possible combination of branches, and how well their values cover each part.

    Args:
        start: Has the values that no condition compares.
        choices: The rest of each clause must be known to match.
        kind: The record.
        has_verified_tokens: Whether the proxy that made the record has verified tokens.

    Raises:
        ConfigError: There are too many combinations.
    """
    clauses = _Clauses(choices)
    uses = grouped((each.part, (bit, each)) for bit, listed in clauses.conditions.items() for each in listed)
    if any(part.place is Place.CLAIM for part in uses):
        uses.setdefault(TOKEN, [])
    # The token comes first, because a request without one has no claims.
    parts = sorted(uses, key=lambda part: part != TOKEN)
    requests: dict[tuple[int, bool], dict[Part, Value]] = {(sum(clauses.conditions), False): dict(start.values)}
    last_parts = {bit: part for part in parts for bit, _ in uses[part]}
    undecided = sum(last_parts)
    coverages = {}
    for part in parts:
        undecided -= sum({bit for bit, _ in uses[part] if last_parts[bit] == part})
        conditions = tuple(dict.fromkeys(each for _, each in uses[part]))
        recorded = recorded_values(kind, part, has_verified_tokens=has_verified_tokens)
        values, coverages[part] = distinct_values(part, conditions, recorded)
        failed = dict(zip((None, *values), map(failed_bits(uses[part]), (None, *values)), strict=True))
        longer: dict[tuple[int, bool], dict[Part, Value]] = {}
        for (possible, has_token), request in requests.items():
            for value in values if has_token or part.place is not Place.CLAIM else (None,):
                state = clauses.settled(possible & ~failed[value], undecided)
                key = (state, value is not None if part == TOKEN else has_token)
                if key not in longer:
                    longer[key] = request if request.get(part) == value else request | {part: value}
            if len(longer) > MAX_VARIANTS:
                raise ConfigError(TOO_MANY)
        requests = longer
    return list(map(PossibleRequest, requests.values())), coverages
