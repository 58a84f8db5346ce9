"""Injected faults on virtual time."""

from __future__ import annotations

import math
import random

import pytest
import trio

from meshd.errors import ResponseFlag
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import ResponseHead
from meshd.policy.faults import Abort, Delay, sampler
from meshd.protocol.snapshot.filters import FaultAbort, FaultDelay
from meshd.protocol.snapshot.matches import Percent
from meshd.request.exchange import Exchange, Response
from tests.support.builders.exchanges import exchange

ALWAYS = Percent(1_000_000)
NEVER = Percent(0)


async def passed(made: Exchange) -> Response:
    return Response(ResponseHead(200), EMPTY_BODY)


async def test_a_delay_waits_then_goes_on(autojump_clock: object) -> None:
    made = exchange()
    start = trio.current_time()
    response = await Delay(FaultDelay(7.0, ALWAYS), random.Random(1))(made, passed)
    assert trio.current_time() - start == pytest.approx(7.0)
    assert response.head.status == 200
    assert made.flags == [ResponseFlag.DELAY_INJECTED]


@pytest.mark.slow
async def test_exponential_delays_have_their_mean(autojump_clock: object) -> None:
    delay = Delay(FaultDelay(2.0, ALWAYS, exponential=True), random.Random(5))
    taken = []
    for _ in range(2000):
        start = trio.current_time()
        await delay(exchange(), passed)
        taken.append(trio.current_time() - start)
    assert sum(taken) / len(taken) == pytest.approx(2.0, rel=0.1)
    assert sum(each > 2.0 for each in taken) / len(taken) == pytest.approx(1 / math.e, abs=0.05)


async def test_a_delay_that_does_not_strike_costs_nothing(autojump_clock: object) -> None:
    made = exchange()
    start = trio.current_time()
    await Delay(FaultDelay(7.0, NEVER), random.Random(1))(made, passed)
    assert trio.current_time() == start
    assert made.flags == []


def test_an_abort_answers() -> None:
    made = exchange()
    reply = Abort(FaultAbort(ALWAYS, http_status=503), random.Random(1)).request(made)
    assert reply is not None
    assert (reply.status, reply.body, reply.flags) == (503, b"fault filter abort", (ResponseFlag.FAULT_INJECTED,))
    assert (reply.detail, reply.grpc_status) == ("fault_filter_abort", -1)


def test_an_abort_that_does_not_strike_goes_on() -> None:
    made = exchange()
    assert Abort(FaultAbort(NEVER, http_status=503), random.Random(1)).request(made) is None


@pytest.mark.parametrize(("grpc", "http"), [(14, 503), (0, 200), (4, 504), (16, 401), (99, 500)])
def test_a_grpc_abort_has_an_http_status_for_others(grpc: int, http: int) -> None:
    reply = Abort(FaultAbort(ALWAYS, grpc_status=grpc), random.Random(1)).request(exchange())
    assert reply is not None
    assert (reply.status, reply.grpc_status) == (http, grpc)


def test_shares_are_kept() -> None:
    strikes = sampler(Percent(250_000), random.Random(3))
    assert 450 < sum(strikes() for _ in range(2000)) < 550
