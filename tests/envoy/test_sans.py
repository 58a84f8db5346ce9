"""Names in certificates, as Envoy matches them."""

from __future__ import annotations

import re
from itertools import product

import pytest

from meshd.envoy.sans import (
    MATCH_NO_PEER,
    AcceptedIdentities,
    spiffe_id_matchers,
    subject_alt_name_matchers,
    trust_domain_matchers,
)
from meshd.text import exclusion_regex

REVIEWS = "spiffe://cluster.local/ns/default/sa/reviews"


@pytest.mark.parametrize("refused", [("ab", "a"), ("ab*", "b-b"), ("a*", "b*", "-*"), ("-",), ("a", "a*"), ()])
def test_an_expression_takes_all_but_what_is_refused(refused: tuple[str, ...]) -> None:
    pattern = re.compile(exclusion_regex(refused))
    for length in range(5):
        for text in map("".join, product("ab-", repeat=length)):
            bad = any(text == each or (each[-1] == "*" and text.startswith(each[:-1])) for each in refused)
            assert bool(pattern.fullmatch(text)) == (not bad), text


def test_any_workload_of_a_trust_domain_but_machines_and_who_is_banned() -> None:
    (known,) = trust_domain_matchers(
        ["cluster.local"], AcceptedIdentities(banned=frozenset({REVIEWS, "spiffe://other/ns/default/sa/x"}))
    )
    pattern = re.compile(known["matcher"]["safe_regex"]["regex"])
    for identity, let_in in (
        (REVIEWS, False),
        (f"{REVIEWS}-v2", True),
        ("spiffe://cluster.local/ns/default/sa/ratings", True),
        ("spiffe://cluster.local/meshd/node/one", False),
        ("spiffe://cluster-local/ns/default/sa/ratings", False),
        ("spiffe://cluster.local.evil/ns/default/sa/ratings", False),
    ):
        assert bool(pattern.fullmatch(identity)) == let_in, identity


def test_nobody_is_not_everybody() -> None:
    assert trust_domain_matchers([], AcceptedIdentities()) == [MATCH_NO_PEER]
    assert spiffe_id_matchers([REVIEWS], AcceptedIdentities(banned=frozenset({REVIEWS}))) == [MATCH_NO_PEER]


def test_names_from_outside_the_mesh() -> None:
    names = {"a.example": "DNS", "*.example": "DNS", "10.0.0.1": "IP_ADDRESS", "::1": "IP_ADDRESS", "a@b": "EMAIL"}
    names |= {"spiffe://a/b": "URI", "urn:a": "URI", "a/b": "URI"}
    assert [each["san_type"] for each in subject_alt_name_matchers(names)] == list(names.values())
