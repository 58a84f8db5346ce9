"""Keys of tokens that an issuer publishes: fetched when they are needed, kept while it is away."""

from __future__ import annotations

import json
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from meshd.certs.jwt.keys import Key, read_keys
from meshd.errors import ProblemKind
from meshd.net.clients.http import ServiceClient
from meshd.policy.copies import SavedCopy
from meshd.policy.jwt.jwks import MAX_AGE, KeySource, matching_keys
from meshd.policy.outages import OUTAGE_DELAY
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.route import RouteMatch
from tests.support.builders.snapshots import forward, gateway, route
from tests.support.builders.tokens import Signer
from tests.support.fakes.backends import Behaviour, FakeUpstream, answer, hang
from tests.support.mesh import engine
from tests.support.mesh.engine import EPOCH, RunningProxy

A, B, ISSUER = "10.0.0.1:9080", "10.0.0.2:9080", "10.0.0.9:80"
FAILED = b"Jwks remote fetch is failed"
SIGNER = Signer()


def keys(*signers: Signer) -> Behaviour:
    return answer(200, b'{"keys":[%b]}' % b",".join(each.jwks.encode()[10:-2] for each in signers))


async def start(
    nursery: trio.Nursery, *, behaviour: Behaviour, url: str = "http://10.0.0.9/keys"
) -> tuple[RunningProxy, FakeUpstream]:
    rules = TokenRules(
        (TokenRule("http://10.0.0.9/", keys_url=url, headers=(("authorization", "Bearer "),)),), reroute=True
    )
    claims = (HeaderMatch("[groups]", StringMatch(MatchKind.EXACT, "admin")),)
    routes = (route(forward("b"), match=RouteMatch(claims=claims)), route(forward("a")))
    proxy = await RunningProxy.start(nursery, gateway(*routes, endpoints={"a": [A], "b": [B]}, filters=(rules,)))
    await proxy.upstream(A)
    await proxy.upstream(B)
    return proxy, await proxy.upstream(ISSUER, behaviour=behaviour)


async def ask(proxy: RunningProxy, signer: Signer, **claims: object) -> tuple[int, bytes]:
    token = signer.token(iss="http://10.0.0.9/", **claims)
    got = await proxy.get("/", headers=[(b"authorization", f"Bearer {token}".encode())])
    return got.status, got.body


async def test_keys_are_fetched_once_and_claims_choose_the_route(nursery, autojump_clock):
    proxy, issuer = await start(nursery, behaviour=keys(SIGNER))
    assert (await proxy.get()).status == 200
    answers: list[tuple[int, bytes]] = []

    async def one() -> None:
        answers.append(await ask(proxy, SIGNER))

    async with trio.open_nursery() as callers:
        for _ in range(5):
            callers.start_soon(one)
    assert answers == [(200, A.encode())] * 5
    assert await ask(proxy, SIGNER, groups=["x", "admin"]) == (200, B.encode())
    assert [request.target for request in issuer.requests] == [b"/keys"]


@pytest.mark.slow
async def test_keys_are_renewed_in_time_and_outlive_their_issuer(nursery, autojump_clock):
    proxy, issuer = await start(nursery, behaviour=keys(SIGNER))
    assert (await ask(proxy, SIGNER))[0] == 200
    issuer.default = hang()
    for minutes in range(1, 60):
        await trio.sleep(60)
        began = trio.current_time()
        assert (await ask(proxy, SIGNER, minutes=minutes))[0] == 200
        assert trio.current_time() - began < 1, "nobody waits for keys that are to be renewed"
    assert len(issuer.requests) > 10


@pytest.mark.parametrize("behaviour", [answer(500), answer(200, b"[]"), answer(200, b"<html>"), hang()])
async def test_without_keys_no_token_is_good(nursery, autojump_clock, behaviour):
    proxy, issuer = await start(nursery, behaviour=behaviour)
    began = trio.current_time()
    assert await ask(proxy, SIGNER) == (401, FAILED)
    assert trio.current_time() - began <= 5
    issuer.default = keys(SIGNER)
    await trio.sleep(2)
    assert (await ask(proxy, SIGNER))[0] == 200


KEYS_URL = {"jwks_uri": "http://10.0.0.9/there"}


@pytest.mark.parametrize(
    ("document", "problem"),
    [
        (KEYS_URL, ""),
        ({**KEYS_URL, "issuer": "http://10.0.0.9/"}, ""),
        ({**KEYS_URL, "issuer": "http://10.0.0.9/other"}, "belongs to the issuer"),
        ({**KEYS_URL, "issuer": "http://10.0.0.9"}, "belongs to the issuer"),
        ({**KEYS_URL, "issuer": 7}, "belongs to the issuer"),
        ({"jwks_uri": 7}, "does not publish"),
        ([], "does not publish"),
    ],
)
async def test_the_document_of_the_issuer_names_its_keys(nursery, autojump_clock, caplog, document, problem):
    proxy, issuer = await start(nursery, behaviour=keys(SIGNER), url="")
    issuer.script(answer(200, json.dumps(document).encode()))
    assert (await ask(proxy, SIGNER))[0] == (401 if problem else 200)
    targets = [b"/.well-known/openid-configuration"] + ([] if problem else [b"/there"])
    assert [request.target for request in issuer.requests] == targets
    assert not problem or problem in [each.reason for each in caplog.records if each.name.endswith("jwks")][-1]


@pytest.mark.parametrize("works", [True, False])
async def test_metrics_show_the_outcome_and_no_connection_stays(nursery, autojump_clock, works):
    proxy, issuer = await start(nursery, behaviour=keys(SIGNER) if works else answer(200, b"[]"))
    await ask(proxy, SIGNER)
    await trio.sleep(OUTAGE_DELAY + 2)
    metrics = proxy.metrics()
    assert f'outcome="answered"}} {works:d}' in metrics
    assert works or 'outcome="failed"} 0' not in metrics
    assert ('meshd_dependency_down{dependency="the keys of http://10.0.0.9/"} 1' in metrics) != works
    assert issuer.open == 0


@pytest.mark.parametrize(
    ("behaviour", "slept", "status"),
    [(keys(Signer()), 3600, 401), (answer(500), MAX_AGE + 1, 401), (answer(500), 3600, 200)],
)
async def test_keys_also_age_while_the_machine_sleeps(nursery, autojump_clock, monkeypatch, behaviour, slept, status):
    proxy, issuer = await start(nursery, behaviour=keys(SIGNER))
    assert (await ask(proxy, SIGNER))[0] == 200
    issuer.default = behaviour
    monkeypatch.setattr(engine, "EPOCH", engine.EPOCH + slept)
    await ask(proxy, SIGNER, exp=10**10)
    await trio.sleep(10)
    assert (await ask(proxy, SIGNER, exp=10**10))[0] == status


@pytest.mark.parametrize("cluster", ["", "keys"])
async def test_keys_load_without_a_token_and_are_reported_until_then(nursery, autojump_clock, cluster):
    rules = TokenRules((TokenRule("me", keys_url="http://10.0.0.9:81/keys", keys_cluster=cluster),))
    snapshot = gateway(route(forward("a")), endpoints={"a": [A], "keys": ["10.0.0.9:81"]}, filters=(rules,))
    problems = []
    proxy = await RunningProxy.start(nursery, snapshot, report_problem=problems.append)
    issuer = await proxy.upstream("10.0.0.9:81", behaviour=answer(404))
    await trio.sleep(30)
    assert proxy.engine.ready
    assert {(each.kind, each.resource) for each in problems if each.text} == {(ProblemKind.MISSING_KEYS, "me")}
    problem = problems[0]
    issuer.default = keys(SIGNER)
    await trio.sleep(60)
    assert problem._replace(text="") in problems


async def test_keys_are_also_loaded_without_a_record_of_outages(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr("meshd.policy.jwt.filter.KeySource", lambda *arguments, **_: KeySource(*arguments))
    proxy, _ = await start(nursery, behaviour=keys(SIGNER))
    assert (await ask(proxy, SIGNER))[0] == 200


@pytest.mark.parametrize(
    "change", [{"issuer": "other"}, {"keys_url": "http://10.0.0.8/keys"}, {"keys_cluster": "b"}], ids=str
)
async def test_loaded_keys_belong_to_one_issuer_and_place(nursery, autojump_clock, change):
    proxy, issuer = await start(nursery, behaviour=keys(SIGNER))
    assert (await ask(proxy, SIGNER))[0] == 200
    issuer.stop()
    settings = {"issuer": "http://10.0.0.9/", "keys_url": "http://10.0.0.9/keys", **change}
    rules = TokenRules((TokenRule(**settings, headers=(("authorization", "Bearer "),)),))
    proxy.apply(gateway(route(forward("a")), endpoints={"a": [A], "b": [B]}, filters=(rules,), version="2"))
    token = SIGNER.token(iss=settings["issuer"])
    assert (await proxy.get("/", headers=[(b"authorization", f"Bearer {token}".encode())])).body == FAILED


def test_a_key_without_an_id_fits_each_token():
    keys = tuple(Key(name, {"ES256": None}) for name in ("", "a", "b"))
    assert [each.id for each in matching_keys(keys, "a", "ES256")] == ["", "a"]


@pytest.mark.parametrize(("age", "status"), [(60, 200), (MAX_AGE + 60, 401)])
async def test_saved_keys_serve_after_a_restart_until_they_are_too_old(nursery, autojump_clock, tmp_path, age, status):
    rule = TokenRule("http://10.0.0.9/", keys_url="http://10.0.0.9/keys", headers=(("authorization", "Bearer "),))
    copies = str(tmp_path / "copies")
    SavedCopy(copies, "keys", rule.issuer, rule.keys_url, "")._write(SIGNER.jwks.encode(), EPOCH - age)
    snapshot = gateway(route(forward("a")), endpoints={"a": [A]}, filters=(TokenRules((rule,)),))
    proxy = await RunningProxy.start(nursery, snapshot, copies=copies)
    await proxy.upstream(A)
    assert (await ask(proxy, SIGNER))[0] == status


async def test_keys_from_a_cluster_follow_a_redirect(nursery, autojump_clock):
    rule = TokenRule(
        "http://10.0.0.9/", keys_url="http://10.0.0.9/old", keys_cluster="keys", headers=(("authorization", "Bearer "),)
    )
    snapshot = gateway(route(forward("a")), endpoints={"a": [A], "keys": [ISSUER]}, filters=(TokenRules((rule,)),))
    responses = {b"/old": answer(302, headers=[(b"location", b"/new")]), b"/new": keys(SIGNER)}
    proxy = await RunningProxy.start(nursery, snapshot)
    await proxy.upstream(A)
    await proxy.upstream(ISSUER, behaviour=lambda stream, received: responses[received.target](stream, received))
    assert (await ask(proxy, SIGNER))[0] == 200


@pytest.mark.parametrize("server", ["login.test", "10.0.0.8"])
async def test_only_the_issuer_s_own_urls_use_its_cluster(nursery, autojump_clock, tmp_path, server):
    rule = TokenRule("http://login.test", keys_cluster="keys", headers=(("token", ""),))
    snapshot = gateway(route(forward("a")), endpoints={"a": [A], "keys": [ISSUER]}, filters=(TokenRules((rule,)),))
    proxy = await RunningProxy.start(nursery, snapshot, copies=str(tmp_path / "copies"))
    document, responses = answer(200, b'{"jwks_uri": "http://%b/keys"}' % server.encode()), {b"/keys": keys(SIGNER)}
    await proxy.upstream(A)
    await proxy.upstream(
        ISSUER, behaviour=lambda stream, received: responses.get(received.target, document)(stream, received)
    )
    other = await proxy.upstream("10.0.0.8:80", behaviour=keys(SIGNER))
    assert (await proxy.get("/", headers=[(b"token", SIGNER.token(iss=rule.issuer).encode())])).status == 200
    assert bool(other.requests) == (server == "10.0.0.8")
    assert any((tmp_path / "copies").iterdir())


async def test_the_server_of_keys_is_external_and_its_query_is_not_logged(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr("meshd.policy.jwt.jwks.ServiceClient", create := Mock(wraps=ServiceClient))
    proxy, _ = await start(nursery, behaviour=keys(SIGNER), url="http://10.0.0.9/keys?secret=a?b")
    await ask(proxy, SIGNER)
    service = create.call_args.args[0]
    assert (service.external, "secret" in service.name) == (True, False)


def test_an_unusable_key_is_left_out():
    assert read_keys({"keys": [{"kty": "unknown"}]}) == ()


async def test_another_verifier_gets_no_published_secret(autojump_clock, monkeypatch):
    public = json.loads(SIGNER.jwks)
    published = {"keys": [{"kty": "oct", "k": "c2VjcmV0"}, *public["keys"]]}
    monkeypatch.setattr(KeySource, "_get_json", AsyncMock(return_value=published))
    source = KeySource(
        "issuer", "http://10.0.0.9/keys", Mock(copies=None, wall_clock=lambda: EPOCH), Mock(), refresh=60
    )
    assert source.key_set == b""
    await source.fetch(1)
    assert (json.loads(source.key_set), source.next_fetch) == (public, trio.current_time() + 60)
