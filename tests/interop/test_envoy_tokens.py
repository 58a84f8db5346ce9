"""A real Envoy that verifies tokens as ``envoy/filters/jwt.py`` says, held against our own filter."""

from __future__ import annotations

import random
import socket
import time
from pathlib import Path

import attrs
import pytest

from meshd.config.compiler.policies.authz import principal_match
from meshd.envoy.filters.chain import http_filters
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.authz.filter import RequestAuthorization
from meshd.policy.context import FilterContext
from meshd.policy.jwt.filter import make_tokens
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    Condition,
    FilterSpec,
    Source,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.request.exchange import Exchange, HeadFilter
from tests.support.builders.envoy import ANSWER, ROUTER, http_listener
from tests.support.builders.exchanges import connection
from tests.support.builders.tokens import Signer
from tests.support.servers.envoy import raw_request, real_envoy

pytestmark = pytest.mark.slow

MINE, YOURS, NOBODYS = Signer(), Signer("RS256", "k2"), Signer()
LISTS = ("permission", "scope")
ONE = TokenRules((TokenRule("me", keys=MINE.jwks, lists=LISTS),))
TWO = TokenRules(
    (
        TokenRule("https://you.ex/a", ("shop",), YOURS.jwks, lists=LISTS),
        TokenRule("me", keys=MINE.jwks, headers=(("x-token", ""), ("authorization", "Bearer ")), lists=LISTS),
    )
)
REQUIRED = TokenRules((attrs.evolve(TWO.rules[1], required=True), TWO.rules[0]))
ALONE = TokenRules((attrs.evolve(ONE.rules[0], required=True),))


def when(key: str, *values: str) -> Condition:
    """As the compiler writes them."""
    principal = key == "request.auth.principal"
    kinds = {"*": StringMatch(MatchKind.NON_EMPTY)}
    plain = (kinds.get(each, StringMatch(MatchKind.EXACT, each)) for each in values)
    return Condition(key, tuple(map(principal_match, values)) if principal else tuple(plain))


def only(*claims: Condition, **source: tuple[StringMatch, ...]) -> Authorization:
    rule = AuthorizationRule(sources=(Source(**source),) if source else (), claims=claims)
    return Authorization(allow=(AuthorizationPolicy("ns[default]-policy[p]", (rule,)),))


CHAINS: tuple[tuple[FilterSpec, ...], ...] = (
    (ONE,),
    (TWO,),
    (REQUIRED,),
    (ALONE,),
    *(
        (TWO, only(when("request.auth.principal", each)))
        for each in ("me/anna", "me/an*", "*/anna", "me*", "*", "me/*")
    ),
    (TWO, only(request_principals=(principal_match("https://you.ex/a/anna"),))),
    (TWO, only(not_request_principals=(principal_match("me/anna"),))),
    (TWO, only(when("request.auth.claims[scope]", "read"))),
    (TWO, only(when("request.auth.claims[groups]", "a", "b"))),
    (TWO, only(when("request.auth.claims[deep][er]", "*"))),
    (TWO, only(when("request.auth.claims[aud]", "shop"))),
)


def asked() -> dict[str, tuple[str, bytes]]:
    """Targets and header lines."""
    tokens = {
        "good": MINE.token(scope="read write", groups=["b", "c"]),
        "deep": MINE.token(sub="an/na", deep={"er": "x"}, groups="a"),
        "theirs": YOURS.token(iss="https://you.ex/a", aud=["shop", "x"]),
        "for others": YOURS.token(iss="https://you.ex/a", aud="x"),
        "unknown": MINE.token(iss="x"),
        "forged": NOBODYS.token(),
        "old": MINE.token(exp=int(time.time()) - 100),
        "none": "abc",
    }
    found = {name: ("/", f"authorization: Bearer {token}\r\n".encode()) for name, token in tokens.items()}
    good, forged = tokens["good"], tokens["forged"]
    return found | {
        "nothing": ("/", b""),
        "a cookie": ("/", b"cookie: a=b; token=%b\r\n" % tokens["unknown"].encode()),
        "a password": ("/", b"authorization: Basic abc\r\n"),
        "in the query": (f"/?access_token={good}", b""),
        "forged in the query": (f"/?access_token={forged}", b""),
        "another in the query": (f"/?access_token={forged}", found["good"][1]),
        "another header": ("/", b"x-token: %b\r\n" % good.encode()),
        "forged in another header": ("/", found["good"][1] + b"x-token: %b\r\n" % forged.encode()),
    }


def ours(chain: tuple[FilterSpec, ...], target: str, lines: bytes) -> int:
    """What our own proxy answers."""
    exchange = Exchange(connection(), RequestHead(b"GET", target.encode(), b"h", Headers(lines)), 0.0)
    for each in chain:
        made: HeadFilter
        if isinstance(each, TokenRules):
            made = make_tokens(each, FilterContext(random.Random(1), wall_clock=time.time))  # type: ignore[assignment]
        else:
            assert isinstance(each, Authorization)
            made = RequestAuthorization(each)
        reply = made.request(exchange)
        if reply is not None:
            return reply.status
    return 200


def test_tokens_are_judged_as_by_our_own_proxy(tmp_path: Path) -> None:
    filters = [[*http_filters(each, (), lambda _: None), ROUTER] for each in CHAINS]
    listeners = [http_listener(str(number), ANSWER, http_filters=each) for number, each in enumerate(filters)]
    statuses = set()
    with real_envoy(tmp_path, {"listeners": listeners}) as ports:
        for number, chain in enumerate(CHAINS):
            for name, (target, lines) in asked().items():
                theirs = raw_request(ports[str(number)], target.encode(), *lines.splitlines(), host=b"h")[0]
                assert theirs == ours(chain, target, lines), (number, name)
                statuses.add(theirs)
    assert statuses == {200, 401, 403}


def test_nobody_says_for_the_proxy_what_a_token_has(tmp_path: Path) -> None:
    rules = TokenRules((TokenRule("me", keys=MINE.jwks, claim_headers=(("X-User-Id", "sub"),)),))
    seen = {"key": "x-seen", "value": "[%REQ(x-user-id)%|%REQ(x_user_id)%]"}
    answer = [{**ANSWER[0], "response_headers_to_add": [{"header": seen}]}]
    filters = [*http_filters((rules,), (), lambda _: None), ROUTER]
    with real_envoy(tmp_path, {"listeners": [http_listener("a", answer, http_filters=filters)]}) as ports:
        for token, said in ((f"authorization: Bearer {MINE.token()}\r\n", b"[anna|]"), ("", b"[|]")):
            with socket.create_connection(("127.0.0.1", ports["a"]), timeout=60) as client:
                client.sendall(f"GET / HTTP/1.1\r\nhost: h\r\nx-user-id: eve\r\nx_user_id: eve\r\n{token}\r\n".encode())
                assert b"x-seen: %b\r\n" % said in client.recv(65536)
