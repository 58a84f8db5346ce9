"""Mixer's redisquota in a mesh: with a Redis in memory for what happens to requests, with a real one for how it counts."""

from __future__ import annotations

import logging
import random
from pathlib import Path

import pytest
import trio

from meshd.features.mixer.filters import redisquota
from meshd.features.mixer.filters.filter import make_mixer_filter
from meshd.net.abc import Connection
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.matches import Step
from meshd.protocol.snapshot.mixer_rules import MixerAction, MixerCharge, MixerLimit, MixerRule, MixerRules
from meshd.testing import Mesh
from tests.support.builders.corpus import corpus_path
from tests.support.builders.documents import problem_lines
from tests.support.builders.exchanges import exchange
from tests.support.builders.resources import document, joined, mixer_rule, resource
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.redis import bridge, fake_redis, redis_at
from tests.support.servers.redis import RealRedis, needs_redis, redis_client

__all__ = ["bridge"]

SAMPLES = "istio-1.4.0/samples/bookinfo/policy"

QUOTA = joined(
    """
apiVersion: config.istio.io/v1alpha2
kind: handler
metadata: {name: redis}
spec:
  compiledAdapter: redisquota
  params:
    redisServerUrl: redis-release-master:6379
    quotas: [{name: requests, maxAmount: 2, validDuration: 30s}]
""",
    resource("instance", "requests", "{compiledTemplate: quota, params: {dimensions: {path: request.path}}}"),
    resource("QuotaSpec", "requests", "{rules: [{quotas: [{quota: requests, charge: 1}]}]}"),
    resource("QuotaSpecBinding", "requests", "{quotaSpecs: [{name: requests}], services: [{name: ratings}]}"),
    mixer_rule("quota", "redis", "requests"),
)


async def statuses(mesh: Mesh, caller: str, count: int, path: str = "/") -> list[int]:
    return [(await mesh.call(caller, f"GET http://ratings{path}")).status for _ in range(count)]


@pytest.mark.slow
async def test_redis_decides(mesh: Mesh) -> None:
    asked: list[list[bytes]] = []

    async def behave(connection: Connection, command: list[bytes]) -> None:
        asked.append(command)
        if len(asked) <= 2:
            await connection.send(b"-NOSCRIPT No matching script.\r\n" if len(asked) == 1 else b"+hash\r\n")
        else:
            await connection.send(b":0\r\n" if b"/no" in command[3] else b":1\r\n")

    mesh.apply(QUOTA)
    mesh.service("reviews")
    mesh.service("ratings", v1=200, v2=200)
    async with redis_at(mesh, fake_redis(behave)):
        assert await statuses(mesh, "reviews", 2) == [200, 200]
        refused = await mesh.call("reviews", "GET http://ratings/no")
    assert (refused.status, refused.body) == (429, b"RESOURCE_EXHAUSTED:Quota is exhausted for: requests")
    assert [command[0] for command in asked] == [b"EVALSHA", b"SCRIPT", b"EVALSHA", b"EVALSHA", b"EVALSHA"]
    assert asked[0][2:] == [b"1", b"meshd:quota:requests.default:path=/:fixed", b"2", b"30000", b"1"]


@pytest.mark.slow
async def test_requests_go_on_without_redis(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    hangs = True

    async def behave(connection: Connection, _: list[bytes]) -> None:
        if hangs:
            await trio.sleep_forever()
        await connection.send(b":0\r\n")

    mesh.apply(QUOTA)
    mesh.service("reviews")
    mesh.service("ratings", v1=200)
    assert await statuses(mesh, "reviews", 1) == [200], "nobody knows the name"
    async with redis_at(mesh, fake_redis(behave)):
        await mesh.sleep(10)
        began = mesh.now()
        assert await statuses(mesh, "reviews", 50) == [200] * 50
        assert mesh.now() - began < 0.4, "one has waited"
        hangs = False
        await mesh.sleep(10)
        assert await statuses(mesh, "reviews", 1) == [429]
    assert await statuses(mesh, "reviews", 1) == [200]
    warnings = [record for record in caplog.records if "without counting it" in record.message]
    assert {(record.levelno, record.__dict__["rule"]) for record in warnings} == {
        (logging.WARNING, "rule default/quota")
    }
    assert len(warnings) <= 2, "they are bounded"
    _, page = await mesh.services["ratings"].sidecar.admin("/stats/prometheus")
    assert b'meshd_mixer_uncounted_total{rule="default/quota"} 52' in page


@pytest.mark.corpus
@needs_redis
@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["fixed", "rolling"])
async def test_istios_samples(mesh: Mesh, bridge: RawUpstream, algorithm: str) -> None:
    """50 calls of ratings for each version of reviews, 100 for others."""
    mesh.load(corpus_path(f"{SAMPLES}/mixer-rule-ratings-redis-quota-{algorithm}-window.yaml"))
    mesh.service("reviews", v2=200, v3=200)
    mesh.service("productpage", v1=200)
    mesh.service("ratings", v1=200)
    async with redis_at(mesh, bridge):
        assert await statuses(mesh, "reviews-v3", 52) == [200] * 50 + [429] * 2
        assert await statuses(mesh, "reviews-v2", 1) == [200], "another version is counted for itself"
        assert await statuses(mesh, "productpage", 102) == [200] * 100 + [429] * 2


@needs_redis
@pytest.mark.slow
async def test_proxies_count_together(mesh: Mesh, bridge: RawUpstream) -> None:
    mesh.apply(QUOTA)
    mesh.service("reviews")
    ratings = mesh.service("ratings", v1=200, v2=200, v3=200)
    async with redis_at(mesh, bridge):
        assert await statuses(mesh, "reviews", 9) == [200] * 2 + [429] * 7
        assert await statuses(mesh, "reviews", 3, "/other") == [200, 200, 429]
    assert all(workload.sidecar.log for workload in ratings), "each was asked"


@needs_redis
@pytest.mark.slow
async def test_windows(tmp_path: Path) -> None:
    """A fixed window gives all back at once, a rolling one in steps."""
    with RealRedis(tmp_path) as redis:
        async with redis_client(f"127.0.0.1:{redis.port}") as client:

            async def take(limit: MixerLimit, amount: int = 1) -> bool:
                return await redisquota.consume_quota(client, b"key", limit, amount)

            async def let_pass(seconds: int) -> None:
                """What was counted was counted earlier."""
                (steps,) = await client.execute(("LRANGE", "key:rolling", 0, -1), within=1)
                assert isinstance(steps, tuple)
                for at, step in enumerate(steps):
                    assert isinstance(step, bytes)
                    began, _, rest = step.partition(b" ")
                    await client.execute(
                        ("LSET", "key:rolling", at, b"%d %b" % (int(began) - seconds * 1000, rest)), within=1
                    )

            fixed = MixerLimit(5, 60)
            assert [await take(fixed, amount) for amount in (6, 3, 3, 2, 1)] == [False, True, False, True, False]
            (left,) = await client.execute(("PTTL", "key:fixed"), within=1)
            assert isinstance(left, int)
            assert 0 < left <= 60_000
            await client.execute(("PEXPIRE", "key:fixed", 0), within=1)
            assert [await take(fixed, amount) for amount in (5, 1)] == [True, False]

            rolling = MixerLimit(5, 60, rolls_by=10)
            assert [await take(rolling, amount) for amount in (6, 2, 1)] == [False, True, True]
            await let_pass(30)
            assert [await take(rolling, amount) for amount in (3, 2, 1)] == [False, True, False]
            await let_pass(31)
            assert [await take(rolling, amount) for amount in (4, 3, 1)] == [False, True, False]
            await let_pass(30)
            assert [await take(rolling, amount) for amount in (3, 2, 1)] == [False, True, False]
            answers = await client.execute(("LLEN", "key:rolling"), ("PTTL", "key:rolling"), within=1)
            assert answers[0] == 2
            assert isinstance(answers[1], int)
            assert 0 < answers[1] <= 60_000


def test_an_explanation_tells_of_it_and_asks_nobody() -> None:
    limits = (MixerLimit(5, 30.0, (("path", "/a"),)), MixerLimit(50, 30.0))
    action = MixerAction(
        "redisquota",
        "redis.default",
        "requests.default",
        (("path", "request.path"),),
        limits=limits,
        charges=(MixerCharge(2),),
        redis="redis:6379",
    )
    rules = make_mixer_filter(
        MixerRules((MixerRule("rule default/quota", actions=(action,)),)), FilterContext(random.Random())
    )
    steps: list[Step] = []
    assert rules.explain(exchange(target="/a"), steps.append) is None
    assert steps[-1].because == "uses 2 of requests for path=/a: the limit is 5 in 30 s, counted in Redis at redis:6379"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("{quotas: [{name: a, maxAmount: 1, validDuration: 1s}]}", "is not a Redis address; expected HOST:PORT"),
        ("{redisServerUrl: redis}", "it has no quotas"),
        ("{redisServerUrl: redis, quotas: [{maxAmount: 1, validDuration: 1s}]}", "a quota needs a name"),
        ("{redisServerUrl: redis, quotas: [{name: a}]}", "needs a validDuration of more than 0s"),
        (
            "{redisServerUrl: redis, quotas: [{name: a, validDuration: 1s, rateLimitAlgorithm: ROLLING_WINDOW}]}",
            "ROLLING_WINDOW needs a bucketDuration",
        ),
        (
            "{redisServerUrl: redis, quotas: [{name: a, validDuration: 1s, overrides: [{maxAmount: 0}]}]}",
            "an override needs a maxAmount of more than 0",
        ),
        (
            "{redisServerUrl: redis, quotas: [{name: a, validDuration: 1s, overrides: [{maxAmount: 1}]}]}",
            "an override needs dimensions",
        ),
    ],
)
@pytest.mark.parametrize("handler", [False, True])
def test_what_is_refused(handler: bool, settings: str, message: str) -> None:
    kind, spec = "redisquota", settings
    if handler:
        kind, spec = "handler", f"{{compiledAdapter: redisquota, params: {settings}}}"
    text = document(kind, spec)
    assert any(message in each for each in problem_lines(text)), problem_lines(text)
