"""Envoy's rate limit service: what it is asked, and what its answers do; through a proxy, to a fake of it."""

from __future__ import annotations

import json
import random
from typing import Any

import attrs
import pytest
import trio

from meshd.net.grpc.wire import frame
from meshd.policy.context import FilterContext
from meshd.policy.limits.service import MESSAGES as M
from meshd.policy.limits.service import ServiceLimiter
from meshd.protocol.snapshot.filters import (
    AuthorizationRule,
    DescriptorEntry,
    Operation,
    RateLimitDescriptor,
    RateLimitService,
)
from meshd.protocol.snapshot.matches import MatchKind, Step, StringMatch
from meshd.protocol.snapshot.root import AccessLog
from tests.support.builders.exchanges import exchange_at
from tests.support.fakes.backends import GRPC, Behaviour, FakeUpstream, answer, grpc_answer, hang
from tests.support.mesh.filters import ProxyWithService, with_service

POSTS = AuthorizationRule(operations=(Operation(methods=(StringMatch(MatchKind.EXACT, "POST"),)),))
SETTINGS = RateLimitService(
    "RateLimit default/shop",
    "shop",
    (
        RateLimitDescriptor((DescriptorEntry("generic_key", "all"), DescriptorEntry("path", by="request.path"))),
        RateLimitDescriptor((DescriptorEntry("plan", by="request.headers[x-plan]"),)),
        RateLimitDescriptor((DescriptorEntry("remote_address", by="remote.ip"),), POSTS),
    ),
    cluster="counter",
    host="counter.test",
)


def say(code: int, *statuses: Any, **more: Any) -> Behaviour:
    """An answer: 1 is OK, 2 OVER_LIMIT."""
    return grpc_answer(M.RateLimitResponse(overall_code=code, statuses=statuses, **more).SerializeToString())


def status(code: int, requests: int, unit: int, left: int, reset: int = 0, name: str = "") -> Any:
    """What is said of one descriptor."""
    made = M.DescriptorStatus(code=code, limit_remaining=left)
    made.current_limit.requests_per_unit, made.current_limit.unit, made.current_limit.name = requests, unit, name
    made.duration_until_reset.seconds = reset
    return made


def descriptors(service: FakeUpstream) -> list[list[tuple[str, str]]]:
    """The descriptors of the last request."""
    message = M.RateLimitRequest.FromString(service.requests[-1].body[5:])
    assert message.domain == "shop"
    return [[(entry.key, entry.value) for entry in each.entries] for each in message.descriptors]


async def start(nursery: Any, specification: RateLimitService, *script: Behaviour) -> ProxyWithService:
    told = "%DYNAMIC_METADATA(envoy.filters.http.ratelimit)%"
    form = json.dumps({"flags": "%RESPONSE_FLAGS%", "detail": "%RESPONSE_CODE_DETAILS%", "told": told})
    return await with_service(nursery, specification, *script, log=AccessLog(encoding="JSON", format=form))


async def test_what_is_asked(nursery, autojump_clock) -> None:
    at = await start(nursery, SETTINGS, say(1), say(1))
    assert (await at.call()).body == b"app"
    (question,) = at.service.requests
    expected = (b"/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", b"counter.test")
    assert (question.target, question.authority) == expected
    assert question.headers.get(b"grpc-timeout") == b"20m"
    assert descriptors(at.service) == [[("generic_key", "all"), ("path", "/a")]]
    assert (await at.call("POST", headers=[(b"x-plan", b"gold")])).status == 200
    assert descriptors(at.service)[1:] == [[("plan", "gold")], [("remote_address", "127.0.0.1")]]


async def test_nothing_to_ask_about_is_not_asked(nursery, autojump_clock) -> None:
    at = await start(nursery, attrs.evolve(SETTINGS, descriptors=SETTINGS.descriptors[1:]), say(2))
    assert (await at.call()).status == 200
    assert at.service.requests == []
    assert (await at.call(headers=[(b"x-plan", b"free")])).status == 429


async def test_too_many(nursery, autojump_clock) -> None:
    headers = [M.HeaderValue(key=key, value=value) for key, value in (("X-Why", "plan"), ("content-type", "a/b"))]
    over = say(2, status(2, 10, 2, 0, 33), raw_body=b"slow down", response_headers_to_add=headers)
    at = await start(nursery, SETTINGS, over)
    got = await at.call()
    assert (got.status, got.body, at.app.requests) == (429, b"slow down", [])
    told = {name: got.headers.get_all(name.encode()) for name in ("x-why", "content-type", "x-envoy-ratelimited")}
    assert told == {"x-why": [b"plan"], "content-type": [b"a/b"], "x-envoy-ratelimited": [b"true"]}
    assert (got.header("retry-after"), got.header("x-ratelimit-limit")) == ("33", None)
    assert got.header("x-meshd-reason") == (
        "RL; RateLimit default/shop: the rate limit service at counter.test reported that a limit is exceeded"
    )
    assert (await at.proxy.logs())[0]["detail"] == "request_rate_limited"
    metrics = at.proxy.metrics()
    assert 'envoy_cluster_ratelimit_over_limit{cluster_name="app"} 1' in metrics
    assert 'meshd_rate_limited_requests_total{policy="default/shop"} 1' in metrics


async def test_headers_both_ways_and_what_is_left(nursery, autojump_clock) -> None:
    statuses = [status(1, 10, 1, 7, 1, "per-ip"), status(1, 1000, 3, 4, 1800), M.DescriptorStatus(code=1)]
    up, down = (M.HeaderValue(key="x-plan", value=value) for value in ("told", "down"))
    answered = say(1, *statuses, request_headers_to_add=[up], response_headers_to_add=[down])
    with_metadata = M.RateLimitResponse(overall_code=1)
    with_metadata.dynamic_metadata.update({"tier": "gold"})
    at = await start(
        nursery,
        attrs.evolve(SETTINGS, adds_headers=True),
        answered,
        say(1, dynamic_metadata=with_metadata.dynamic_metadata),
    )
    got = await at.call(headers=[(b"x-plan", b"mine")])
    assert at.app.requests[0].headers.get_all(b"x-plan") == [b"mine", b"told"]
    assert got.header("x-plan") == "down"
    left = [got.header(f"x-ratelimit-{name}") for name in ("limit", "remaining", "reset")]
    assert left == ['1000, 10;w=1;name="per-ip", 1000;w=3600', "4", "1800"]
    assert (await at.call()).status == 200
    assert [each["told"] for each in await at.proxy.logs()] == [None, '{"tier":"gold"}']


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize(
    "behaviour",
    [
        hang(),
        answer(503),
        answer(200, b"", [GRPC], trailers=[(b"grpc-status", b"14")]),
        answer(200, b"", [GRPC], trailers=[(b"grpc-status", b"0")]),
        answer(200, frame(b"\xff"), [GRPC], trailers=[(b"grpc-status", b"0")]),
        say(1, request_headers_to_add=[M.HeaderValue(key="x", value="a\r\nb: c")]),
    ],
)
@pytest.mark.parametrize(("deny", "expected"), [(False, (200, b"app", "-")), (True, (500, b"", "RLSE"))])
async def test_without_an_answer_requests_go_on_or_not(
    nursery, autojump_clock, behaviour: Behaviour, deny: bool, expected: tuple[int, bytes, str]
) -> None:
    at = await start(nursery, attrs.evolve(SETTINGS, failure_deny=deny), behaviour)
    began = trio.current_time()
    got = await at.call()
    (logged,) = await at.proxy.logs()
    assert (got.status, got.body, logged["flags"]) == expected
    assert trio.current_time() - began < 0.05
    metrics = at.proxy.metrics()
    assert 'envoy_cluster_ratelimit_error{cluster_name="app"} 1' in metrics
    assert ('envoy_cluster_ratelimit_failure_mode_allowed{cluster_name="app"} 1' in metrics) is not deny


@pytest.mark.parametrize(
    ("changes", "hint"),
    [
        ({}, "check the service, or remove failureModeDeny"),
        ({"problem": "there is no service"}, "correct the resource, or remove failureModeDeny"),
        ({"resource": "EnvoyFilter default/shop"}, "check the service, or remove failure_mode_deny"),
    ],
)
async def test_the_hint_for_a_failure_fits_its_cause(nursery, autojump_clock, changes, hint) -> None:
    at = await start(nursery, attrs.evolve(SETTINGS, failure_deny=True, **changes), answer(503))
    assert str((await at.call()).header("x-meshd-reason")).endswith(hint)


async def test_a_dry_run_asks_and_refuses_nobody(nursery, autojump_clock) -> None:
    added = [M.HeaderValue(key="x-new", value="1")]
    at = await start(
        nursery, attrs.evolve(SETTINGS, dry_run=True), say(2), say(1, response_headers_to_add=added), answer(503)
    )
    got = [await at.call() for _ in range(3)]
    assert [(each.status, each.header("x-new")) for each in got] == [(200, None)] * 3
    told = [json.loads(str(each["told"] or "null")) for each in await at.proxy.logs()]
    assert told == [{"dry_run_result": "denied", "dry_run_policy": "default/shop"}, {"dry_run_result": "allowed"}, None]
    assert 'dry_run_requests_total{policy="default/shop",result="denied"} 1' in at.proxy.metrics()


def test_an_explanation_says_what_would_be_asked() -> None:
    def told(specification: RateLimitService, **of: str) -> list[tuple[bool, str]]:
        steps: list[Step] = []
        ServiceLimiter(specification, FilterContext(random.Random(1))).explain(exchange_at(0.0, **of), steps.append)
        return [(step.matched, step.because) for step in steps]

    first, second, third = told(SETTINGS, path="/a", x_plan="gold")
    asked = (
        "counter.test checks generic_key 'all', path '/a'; if it does not respond within 0.02 s, the request is allowed"
    )
    assert first == (True, asked)
    assert second[1].startswith("counter.test checks plan 'gold'")
    assert third == (False, "method: exact 'POST' != 'GET'")
    assert told(SETTINGS)[1] == (False, "the request lacks one of its values")
    without_service = attrs.evolve(SETTINGS, problem="there is no service x", dry_run=True)
    assert told(without_service)[0] == (
        True,
        "in dry run, the rate limit service cannot be called: there is no service x",
    )
    own = "this workload is the rate limit service itself, so its own requests are not checked"
    assert told(attrs.evolve(SETTINGS, own_ports=(80,)))[0] == (False, own)
