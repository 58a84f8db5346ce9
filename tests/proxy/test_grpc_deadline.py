"""How long a gRPC client waits is heeded, and told to the server."""

from __future__ import annotations

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.http.headers import GRPC_TIMEOUT, Headers, read_grpc_timeout, write_grpc_timeout
from meshd.protocol.snapshot.route import RetryPolicy
from tests.fakes import answer, hang, pieces
from tests.proxy.rig import Rig
from tests.proxy.snapshots import forward, gateway, route

A = "10.0.0.1:9080"
GRPC = (b"content-type", b"application/grpc")


@pytest.mark.parametrize(
    ("value", "seconds"),
    [(b"2H", 7200), (b"3M", 180), (b"10S", 10), (b"250m", 0.25), (b"500000u", 0.5), (b"99999999n", 0.099999999)],
)
def test_units(value: bytes, seconds: float) -> None:
    assert read_grpc_timeout(Headers.of([(GRPC_TIMEOUT, value)])) == pytest.approx(seconds)


@pytest.mark.parametrize("value", [b"", b"S", b"1", b"123456789S", b"-1S", b"1.5S", b"1 S", b"1s"])
def test_what_is_no_timeout_is_none(value: bytes) -> None:
    assert read_grpc_timeout(Headers.of([(GRPC_TIMEOUT, value)])) is None
    assert read_grpc_timeout(Headers()) is None


@pytest.mark.parametrize(
    ("milliseconds", "value"),
    [(1, b"1m"), (99_999_999, b"99999999m"), (100_000_000, b"100000S"), (10**15, b"99999999S")],
)
def test_what_a_server_is_told_fits(milliseconds: int, value: bytes) -> None:
    headers = Headers.of([(GRPC_TIMEOUT, b"1H")])
    write_grpc_timeout(headers, milliseconds)
    assert headers.get_all(GRPC_TIMEOUT) == [value]


async def call(rig: Rig, given: bytes):
    return await rig.client.post(rig.address(), "/s/m", b"x", headers=[GRPC, (GRPC_TIMEOUT, given)])


async def test_the_callers_deadline_is_its_status(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c", timeout=9.0)), endpoints={"c": [A]}))
    backend = await rig.upstream(A, behaviour=hang())
    start = trio.current_time()
    got = await call(rig, b"2S")
    assert trio.current_time() - start == pytest.approx(2.0)
    assert (got.status, got.header("grpc-status"), got.header("grpc-message")) == (200, "4", "upstream request timeout")
    assert backend.requests[0].headers.get(GRPC_TIMEOUT) == b"2000m"
    # The route's own time is up: Envoy calls that UNAVAILABLE.
    start = trio.current_time()
    got = await call(rig, b"1H")
    assert trio.current_time() - start == pytest.approx(9.0)
    assert got.header("grpc-status") == "14"
    assert backend.requests[1].headers.get(GRPC_TIMEOUT) == b"9000m"


async def test_a_further_try_has_what_is_left(nursery, autojump_clock) -> None:
    policy = RetryPolicy(attempts=1, on=("unavailable",), base_interval=0.0)
    rig = await Rig.start(nursery, gateway(route(forward("c", retry=policy)), endpoints={"c": [A]}))
    backend = await rig.upstream(A)
    unavailable = answer(200, b"", [GRPC, (b"grpc-status", b"14")])

    async def late(stream, received) -> None:
        await trio.sleep(3)
        await unavailable(stream, received)

    backend.script(late, answer(200, b"", [GRPC, (b"grpc-status", b"0")]))
    assert (await call(rig, b"10S")).header("grpc-status") == "0"
    told = [seen.headers.get(GRPC_TIMEOUT) for seen in backend.requests]
    assert told[0] == b"10000m"
    assert 6900 <= int(told[1][:-1]) <= 7000


async def test_a_deadline_cuts_an_answer_that_has_begun(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))
    await rig.upstream(A, behaviour=pieces([b"a"] * 10, gap=1.0))
    with pytest.raises(ConnectionLost):
        await call(rig, b"3S")


async def test_others_are_not_asked_how_long_they_wait(nursery, autojump_clock) -> None:
    rig = await Rig.start(nursery, gateway(route(forward("c", timeout=5.0)), endpoints={"c": [A]}))
    backend = await rig.upstream(A)
    got = await rig.get(headers=[(GRPC_TIMEOUT, b"1m")])
    assert got.status == 200
    assert backend.requests[0].headers.get(GRPC_TIMEOUT) == b"1m"
