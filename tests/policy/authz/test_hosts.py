"""The index of hosts finds every rule that matches, however the rule and the client write the host."""

from __future__ import annotations

from itertools import product

import pytest

from meshd.config.compiler.policies.authz import string_match
from meshd.net.http.headers import RequestHead
from meshd.policy.authz.hosts import host_keys
from meshd.policy.authz.index import find_candidates
from meshd.policy.authz.rules import compile_rule, compile_scope
from meshd.protocol.snapshot.filters import AuthorizationRule, Operation
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import compile_string
from meshd.request.exchange import Exchange
from tests.support.builders.exchanges import connection

VALUES = "a.test A.test. a.test:80 a.test:* a.test: a.test* a.* a* *.test *.a.test *a.test *.test:80 *.test. *st * [::1] *.test]"
REGEXES = [
    r"a\.test",
    r"^a\.test(:\d+)?$",
    r"a\.test(:.*)?",
    r"a\.test(:\D+)?",
    "a.test",
    r"a\.test|b\.test",
    r"a\.test\.?",
]
AUTHORITIES = [
    "".join(parts).encode()
    for parts in product(
        ("", "b.", "b", "x:y.", "[x].", "[::", "b." * 130),
        ("a.test", "A.TEST", "b.test", "aXtest", "[::1]"),
        ("", ".", "..", ":", ":80", ".:80", ":x", ":x.b.test", "s", "]"),
    )
]


def requests():
    peer = connection()
    return [Exchange(peer, RequestHead(b"GET", b"/", authority), 0.0) for authority in AUTHORITIES]


def missed(tests, keys):
    candidates = find_candidates(keys)
    return [
        (request.request.authority, position)
        for request in requests()
        for position, test in enumerate(tests)
        if test(request) and position not in candidates(request)
    ]


@pytest.mark.parametrize(
    "compile_",
    [
        lambda rule: compile_rule(rule, "", 0, http=True, denies=True),
        lambda rule: compile_rule(rule, "", 0, http=True, denies=False),
        lambda rule: compile_scope(rule, "", 0),
    ],
    ids=["DENY", "ALLOW", "scope"],
)
def test_no_matching_rule_is_missed(compile_):
    operations = [Operation(hosts=(string_match(each, ignore_case=True),)) for each in VALUES.split()]
    rules = [compile_(AuthorizationRule(operations=(each,))) for each in operations]
    assert missed([rule.test for rule in rules], [rule.keys for rule in rules]) == []


def test_no_matching_authority_of_a_header_policy_is_missed():
    matches = [StringMatch(MatchKind.REGEX, each) for each in REGEXES]
    matches += [
        StringMatch(kind, value) for kind in (MatchKind.EXACT, MatchKind.PREFIX) for value in ("a.test", "a.test:8")
    ]
    tests = [lambda request, holds=compile_string(each): holds(request.request.authority) for each in matches]
    assert missed(tests, [host_keys((each,)) for each in matches]) == []


@pytest.mark.parametrize("pattern", ["s{}.test", "s{}.test:*", "*.s{}.test", "s{}.test*"])
def test_other_sites_are_skipped(pattern):
    candidates = find_candidates([host_keys((string_match(pattern.format(each)),)) for each in range(20)])
    authority = b"www.S7.test:80" if pattern.startswith("*") else b"S7.test:80"
    assert candidates(Exchange(connection(), RequestHead(b"GET", b"/", authority), 0.0)) == [7]
