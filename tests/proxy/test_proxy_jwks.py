"""Keys of tokens that an issuer publishes: fetched when they are needed, kept while it is away."""

from __future__ import annotations

import pytest
import trio

from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.route import RouteMatch
from tests.fakes import Behaviour, FakeUpstream, answer, hang
from tests.policy.signing import Signer
from tests.proxy.harness import Harness
from tests.proxy.snapshots import forward, gateway, route

A, B, ISSUER = "10.0.0.1:9080", "10.0.0.2:9080", "10.0.0.9:80"
FAILED = b"Jwks remote fetch is failed"


def keys(*signers: Signer) -> Behaviour:
    return answer(200, b'{"keys":[%b]}' % b",".join(each.jwks.encode()[10:-2] for each in signers))


async def start(
    nursery: trio.Nursery, *, behaviour: Behaviour, url: str = "http://10.0.0.9/keys"
) -> tuple[Harness, FakeUpstream]:
    rules = TokenRules((TokenRule("http://10.0.0.9/", keys_url=url),), reroute=True)
    claims = (HeaderMatch("[groups]", StringMatch(MatchKind.EXACT, "admin")),)
    routes = (route(forward("b"), match=RouteMatch(claims=claims)), route(forward("a")))
    harness = await Harness.start(nursery, gateway(*routes, endpoints={"a": [A], "b": [B]}, filters=(rules,)))
    await harness.upstream(A)
    await harness.upstream(B)
    return harness, await harness.upstream(ISSUER, behaviour=behaviour)


async def ask(harness: Harness, signer: Signer, **claims: object) -> tuple[int, bytes]:
    token = signer.token(iss="http://10.0.0.9/", **claims)
    got = await harness.get("/", headers=[(b"authorization", f"Bearer {token}".encode())])
    return got.status, got.body


async def test_keys_are_fetched_once_and_claims_choose_the_route(nursery, autojump_clock):
    signer = Signer()
    harness, issuer = await start(nursery, behaviour=keys(signer))
    assert (await harness.get()).status == 200
    assert not issuer.requests, "nobody had a token yet"
    answers: list[tuple[int, bytes]] = []

    async def one() -> None:
        answers.append(await ask(harness, signer))

    async with trio.open_nursery() as callers:
        for _ in range(5):
            callers.start_soon(one)
    assert answers == [(200, A.encode())] * 5
    assert await ask(harness, signer, groups=["x", "admin"]) == (200, B.encode())
    assert [request.target for request in issuer.requests] == [b"/keys"]


async def test_a_new_key_is_asked_for_at_once_but_not_for_everybody_who_names_one(nursery, autojump_clock):
    old, new = Signer(kid="old"), Signer(kid="new")
    harness, issuer = await start(nursery, behaviour=keys(old))
    assert (await ask(harness, old))[0] == 200
    await trio.sleep(11)
    issuer.default = keys(new)
    assert (await ask(harness, new))[0] == 200
    assert len(issuer.requests) == 2
    for number in range(5):
        assert (await ask(harness, Signer(kid=f"made up {number}")))[0] == 401
    assert len(issuer.requests) == 2
    assert (await ask(harness, old))[0] == 401, "its key is no longer there"


@pytest.mark.slow
async def test_keys_are_renewed_in_time_and_outlive_their_issuer(nursery, autojump_clock):
    signer = Signer()
    harness, issuer = await start(nursery, behaviour=keys(signer))
    assert (await ask(harness, signer))[0] == 200
    issuer.default = hang()
    for minutes in range(1, 60):
        await trio.sleep(60)
        began = trio.current_time()
        assert (await ask(harness, signer, minutes=minutes))[0] == 200
        assert trio.current_time() - began < 1, "nobody waits for keys that are to be renewed"
    assert len(issuer.requests) > 10


async def test_after_a_long_silence_keys_are_looked_at_first(nursery, autojump_clock):
    old = Signer(kid="old")
    harness, issuer = await start(nursery, behaviour=keys(old))
    assert (await ask(harness, old))[0] == 200
    issuer.default = keys(Signer(kid="new"))
    await trio.sleep(3000)
    assert (await ask(harness, old))[0] == 401
    assert 'meshd_token_keys_fetched_total{issuer="http://10.0.0.9/",outcome="answered"} 2' in harness.metrics()


@pytest.mark.parametrize("behaviour", [answer(500), answer(200, b"[]"), answer(200, b"<html>"), hang()])
async def test_without_keys_no_token_is_good(nursery, autojump_clock, behaviour):
    signer = Signer()
    harness, issuer = await start(nursery, behaviour=behaviour)
    began = trio.current_time()
    assert await ask(harness, signer) == (401, FAILED)
    assert trio.current_time() - began <= 5
    issuer.default = keys(signer)
    await trio.sleep(2)
    assert (await ask(harness, signer))[0] == 200


async def test_the_issuer_itself_says_where_its_keys_are(nursery, autojump_clock):
    signer = Signer()
    harness, issuer = await start(nursery, behaviour=keys(signer), url="")
    issuer.script(answer(200, b'{"jwks_uri": "http://10.0.0.9/there"}'))
    assert (await ask(harness, signer))[0] == 200
    assert [request.target for request in issuer.requests] == [b"/.well-known/openid-configuration", b"/there"]
