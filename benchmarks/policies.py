"""What policies cost a request: a thousand exact rules against ten, a token that was verified before, and a script.

Everything happens in this process, by the filters that a proxy has. Requests are made beforehand; the quickest turns
count, since the work is the same each time, and what is more was taken by other programs.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from random import Random
from types import SimpleNamespace

from benchmarks.figures import Figure, Goal
from benchmarks.lab import Lab
from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.authz.attributes import account_pattern
from meshd.policy.authz.filter import RequestAuthorization
from meshd.policy.context import FilterContext
from meshd.policy.jwt.filter import TokenCheck
from meshd.policy.lua.filter import make_script
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    Operation,
    Source,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.lua import LuaScript
from meshd.protocol.snapshot.matches import Direction, MatchKind, StringMatch
from meshd.request.exchange import ConnectionInfo, Exchange, HeadFilter
from meshd.testing.cases.jwt import JWKS, sign_token

REQUESTS = 200
"""Of a turn: as many as a processor's nearest memory holds."""
HERE = Address("10.0.0.2", 9080)

Made = Callable[[int], AuthorizationRule]


def cost(lab: Lab) -> list[Figure]:
    """Microseconds of a request."""
    more = max(_more(lab, rule) for rule in (_by_path, _by_principal, _by_account, _by_both))
    checked = _quickest(lab, TokenCheck(TokenRules((_ISSUER,)), FilterContext(Random(1))), 0)
    scripted = _quickest(lab, _Script(), 0)
    return [
        Figure("1,000 exact rules of a policy instead of 10", max(more, 0.0), "µs/request", Goal(20, 2, least=True)),
        Figure("a token that was verified before", checked, "µs/request", Goal(5, 3, least=True)),
        Figure("a Lua script that sets one header", scripted, "µs/request", Goal(15, 10, least=True)),
    ]


class _Script:
    """The filter of a script, without an event loop. The script does not wait, so one step runs it."""

    def __init__(self) -> None:
        code = 'function envoy_on_request(handle) handle:headers():replace("x-region", "eu") end'
        # A script that does not fail writes no log, and so needs no timers.
        context = FilterContext(Random(1), surroundings=SimpleNamespace(timers=None))
        self._filter = make_script(LuaScript("EnvoyFilter shop/region", code), context, 0)

    def request(self, exchange: Exchange) -> object:
        try:
            return self._filter(exchange, _no_response).send(None)
        except StopIteration as end:
            return end.value


async def _no_response(_: Exchange) -> None:
    pass


def _more(lab: Lab, rule: Made) -> float:
    """What a thousand rules cost over ten, for requests that the last rule is for."""
    costs = []
    for count in (10, 1000):
        allow = AuthorizationPolicy("p", tuple(map(rule, range(count))))
        costs.append(_quickest(lab, RequestAuthorization(Authorization(allow=(allow,))), count - 1))
    lab.say(f"# {rule.__name__[1:]}: {costs[0]:.2f} µs with 10 rules, {costs[1]:.2f} µs with 1,000")
    return costs[1] - costs[0]


def _quickest(lab: Lab, decide: HeadFilter, number: int) -> float:
    """Microseconds for one of so many equal requests, each of which must pass."""
    client = ConnectionInfo(Direction.INBOUND, HERE, HERE, 9080, _account(number), "shop")
    best = float("inf")
    until = time.monotonic() + lab.terms.rounds * lab.terms.seconds / 4
    while time.monotonic() < until:
        exchanges = [Exchange(client, _request(number), 0.0) for _ in range(REQUESTS)]
        began = time.process_time()
        refused = [decide.request(exchange) for exchange in exchanges]
        best = min(best, time.process_time() - began)
        assert not any(refused)
    return best / REQUESTS * 1e6


def _request(number: int) -> RequestHead:
    headers = Headers(_LINES)
    return RequestHead(b"GET", b"/%d" % number, b"reviews:9080", headers)


def _account(number: object) -> str:
    return f"cluster.local/ns/shop/sa/client-{number}"


def _exactly(text: str) -> tuple[StringMatch, ...]:
    return (StringMatch(MatchKind.EXACT, text),)


def _by_path(number: int) -> AuthorizationRule:
    return AuthorizationRule(operations=(Operation(methods=_exactly("GET"), paths=_exactly(f"/{number}")),))


def _by_principal(number: int) -> AuthorizationRule:
    return AuthorizationRule(sources=(Source(principals=_exactly(_account(number))),))


def _by_account(number: int) -> AuthorizationRule:
    match = StringMatch(MatchKind.REGEX, account_pattern("shop", f"client-{number}"))
    return AuthorizationRule(sources=(Source(service_accounts=(match,)),))


def _by_both(number: int) -> AuthorizationRule:
    return AuthorizationRule(_by_principal(number).sources, _by_path(number).operations)


_ISSUER = TokenRule("https://issuer.example", keys=JWKS)
_TOKEN = f"Bearer {sign_token({'iss': _ISSUER.issuer, 'sub': 'anna', 'groups': ['members'], 'exp': 2**31})}".encode()
_LINES = (
    b"user-agent: curl/8.5.0\r\naccept: */*\r\nauthorization: %b\r\n"
    b"x-forwarded-proto: http\r\nx-request-id: 1e8f94c1-3b0c-4b0a-9d0e-3f0f6e2c7a11\r\n" % _TOKEN
)
