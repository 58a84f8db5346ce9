"""Compiles the header, query and claim conditions of a route or a rule to one function. Pure.

The rules are the same as in ``protocol/snapshot/matching.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter

from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.matches import HeaderMatch
from meshd.protocol.snapshot.matching import (
    HEAD_ATTRIBUTES,
    Predicate,
    compile_header,
    compile_string,
    headers_for,
    query_value,
)
from meshd.protocol.snapshot.route import QueryMatch, RouteMatch

RequestPredicate = Callable[[RequestHead], object]


def compile_conditions(match: RouteMatch) -> RequestPredicate | None:
    """All conditions except that for the path as one predicate; None if there are none."""
    tests = [
        _attribute_predicate(attribute, compile_string(expected))
        for attribute, expected in (("method", match.method), ("authority", match.authority), ("scheme", match.scheme))
        if expected is not None
    ]
    tests += [_header_predicate(header) for header in match.headers]
    tests += [_query_predicate(parameter) for parameter in match.query]
    tests += [_claim_predicate(claim) for claim in match.claims]
    if len(tests) <= 1:
        return tests[0] if tests else None
    return lambda request: all(holds(request) for holds in tests)


def _attribute_predicate(attribute: str, holds: Predicate) -> RequestPredicate:
    read = attrgetter(attribute)
    return lambda request: holds(read(request))


def _header_predicate(header: HeaderMatch) -> RequestPredicate:
    holds = compile_header(header)
    if header.name not in HEAD_ATTRIBUTES:
        return lambda request: holds(request.headers)
    headers = headers_for(header.name)
    return lambda request: holds(headers(request))


def _query_predicate(parameter: QueryMatch) -> RequestPredicate:
    name = parameter.name.encode()
    holds = compile_string(parameter.match)

    def test(request: RequestHead) -> object:
        value = query_value(request.target.partition(b"?")[2], name)
        return value is not None and holds(value)

    return test


def _claim_predicate(claim: HeaderMatch) -> RequestPredicate:
    # Only few proxies choose routes by tokens.
    from meshd.protocol.snapshot.claims import claim_path, claims_of, texts

    path = claim_path(claim.name)
    holds = compile_string(claim.match)
    return lambda request: any(map(holds, texts(claims_of(request), path))) != claim.invert
