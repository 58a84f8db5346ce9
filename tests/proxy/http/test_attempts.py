"""An application says for one request how long to wait and how often to try."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.route import RetryPolicy
from tests.fakes import answer, hang
from tests.proxy.rig import Rig
from tests.proxy.snapshots import forward, gateway, outbound, route

A = "10.0.0.1:9080"
RETRIED = RetryPolicy(attempts=2, on=("5xx",))


async def sidecar(nursery, **forwarding: object) -> Rig:
    return await Rig.start(nursery, outbound(route(forward("c", **forwarding)), endpoints={"c": [A]}))


async def get(rig: Rig, **said: str):
    headers = [(f"x-envoy-{name.replace('_', '-')}".encode(), value.encode()) for name, value in said.items()]
    return await rig.client.get(rig.address("virtualOutbound"), "/", headers=headers)


@pytest.mark.parametrize(
    ("limit", "said", "status", "after"),
    [
        (0.0, {"upstream_rq_timeout_ms": "1500"}, 504, 1.5),
        (9.0, {"upstream_rq_timeout_ms": "1500"}, 504, 1.5),
        (9.0, {"upstream_rq_timeout_ms": "soon"}, 504, 9.0),
        (9.0, {"upstream_rq_timeout_ms": "0"}, 200, 20.0),
        (9.0, {"upstream_rq_per_try_timeout_ms": "500"}, 504, 0.5),
    ],
)
async def test_how_long(nursery, autojump_clock, limit, said, status, after) -> None:
    rig = await sidecar(nursery, timeout=limit)
    backend = await rig.upstream(A, behaviour=answer(delay=20.0))
    began = autojump_clock.current_time()
    got = await get(rig, **said)
    assert (got.status, got.at - began) == (status, pytest.approx(after, abs=0.1))
    assert not [name for name, _ in backend.requests[0].headers.items() if b"upstream-rq" in name]


@pytest.mark.parametrize(
    ("policy", "said", "tries", "exhausted"),
    [
        (None, {}, 1, False),
        (None, {"retry_on": "5xx"}, 2, True),
        (None, {"retry_on": "5xx", "max_retries": "3"}, 4, True),
        (None, {"retry_on": "retriable-status-codes", "retriable_status_codes": "400, 503"}, 2, True),
        (None, {"max_retries": "3"}, 1, False),
        (RETRIED, {}, 3, True),
        (RETRIED, {"max_retries": "0"}, 1, True),
        (RETRIED, {"retry_on": "gateway-error"}, 3, True),
        (None, {"retry_on": "retriable-headers", "retriable_header_names": "X-Full, x-busy"}, 2, True),
        (None, {"retry_on": "retriable-headers", "retriable_header_names": "x-full"}, 1, False),
        (None, {"retriable_header_names": "x-busy", "hedge_on_per_try_timeout": "true"}, 1, False),
    ],
)
async def test_how_often(nursery, autojump_clock, policy, said, tries, exhausted) -> None:
    rig = await sidecar(nursery, retry=policy)
    backend = await rig.upstream(A, behaviour=answer(503, headers=[(b"x-busy", b"1")]))
    assert (await get(rig, **said)).status == 503
    assert len(backend.requests) == tries
    assert ("URX" in (await rig.logs())[0]["response_flags"]) is exhausted
    assert {name for name, _ in backend.requests[0].headers.items() if name.startswith(b"x-envoy")} == {
        b"x-envoy-attempt-count"
    }


async def test_another_answer_when_the_time_is_over(nursery, autojump_clock) -> None:
    rig = await sidecar(nursery)
    await rig.upstream(A, behaviour=hang())
    got = await get(rig, upstream_rq_timeout_ms="500", upstream_rq_timeout_alt_response="1")
    assert (got.status, got.body) == (204, b"")
    assert (await rig.logs())[0]["response_flags"] == "UT"


async def test_strangers_are_not_heard(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c", timeout=3.0)), endpoints={"c": [A]}))
    backend = await rig.upstream(A, behaviour=hang())
    began = autojump_clock.current_time()
    got = await rig.get(headers=[(b"x-envoy-upstream-rq-timeout-ms", b"1000"), (b"x-envoy-max-retries", b"9")])
    assert (got.status, got.at - began) == (504, pytest.approx(3.0, abs=0.1))
    assert len(backend.requests) == 1


@pytest.mark.parametrize(("on", "tries"), [(("5xx",), 1), (("envoy-ratelimited",), 3)])
@pytest.mark.parametrize("status", [429, 503])
async def test_what_a_rate_limit_answers_is_tried_again_only_when_asked(nursery, autojump_clock, on, tries, status):
    rig = await sidecar(nursery, retry=RetryPolicy(attempts=2, on=on))
    backend = await rig.upstream(A, behaviour=answer(status, headers=[(b"x-envoy-ratelimited", b"true")]))
    assert (await get(rig)).status == status
    assert len(backend.requests) == tries
