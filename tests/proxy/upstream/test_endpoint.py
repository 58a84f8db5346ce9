"""A host is told once of every try that says something of it."""

from __future__ import annotations

import contextlib

import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost, DeadlineExceeded, ResponseFlag, UpstreamError
from meshd.protocol.snapshot.cluster import Endpoint
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.http.replies import ClientGone
from meshd.proxy.upstream.endpoint import Host, NoResponse, Outcomes, no_response_reason
from tests.support.builders.snapshots import A, gateway_to, tcp
from tests.support.fakes.backends import GRPC, Behaviour, answer, hang, pieces, reset
from tests.support.mesh.engine import RunningProxy, with_backend


def counted(proxy: RunningProxy) -> list[tuple[int, int, int]]:
    """Successes, failures, timeouts, host by host."""
    hosts: list[Host] = list(proxy.engine.upstreams["c"].hosts.values())
    return [(host.outcomes.successes, host.outcomes.failures, host.outcomes.timeouts) for host in hosts]


@pytest.mark.parametrize(
    ("error", "meaning"),
    [
        (DeadlineExceeded("late"), NoResponse.TIMEOUT),
        (UpstreamError("x", ResponseFlag.UPSTREAM_CONNECTION_FAILURE), NoResponse.UNREACHABLE),
        (UpstreamError("x", ResponseFlag.UPSTREAM_TERMINATION), NoResponse.CUT),
        (UpstreamError("x", ResponseFlag.UPSTREAM_OVERFLOW), None),
        (UpstreamError("x", ResponseFlag.NO_HEALTHY_UPSTREAM), None),
        (ClientGone("bye"), None),
        (ConnectionLost("whose?"), None),
    ],
)
def test_what_an_error_says_of_the_host(error: Exception, meaning: NoResponse | None) -> None:
    assert no_response_reason(error) is meaning


def test_a_grpc_status_counts_as_the_http_status_it_stands_for() -> None:
    outcomes = Outcomes()
    for status in range(17):
        outcomes.answered(200, status)
    assert (outcomes.successes, outcomes.failures) == (11, 6)


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("behaviour", "expected"),
    [
        (answer(), (1, 0, 0)),
        (answer(404), (1, 0, 0)),
        (answer(500), (0, 1, 0)),
        (reset(), (0, 1, 0)),
        (hang(), (0, 1, 1)),
        # What is cut later was an answer.
        (pieces([b"a"], length=2, cut=True), (1, 0, 0)),
    ],
)
@pytest.mark.parametrize("http2", [False, True])
async def test_each_try_is_told_once(nursery, autojump_clock, behaviour: Behaviour, expected, http2: bool) -> None:
    proxy, _ = await with_backend(nursery, gateway_to(A, timeout=1.0, http2=http2), behaviour)
    with contextlib.suppress(ConnectionLost):
        await proxy.get()
    assert counted(proxy) == [expected]


async def test_tries_are_told_one_by_one(nursery, autojump_clock) -> None:
    retry = RetryPolicy(attempts=3, on=("5xx",), per_try_timeout=1.0)
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=retry))
    backend.script(answer(503), hang(), reset())
    assert (await proxy.get()).status == 200
    assert counted(proxy) == [(1, 3, 1)]


async def test_a_host_that_cannot_be_reached_has_failed_each_that_waited(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    assert (await proxy.get()).status == 503
    assert counted(proxy) == [(0, 1, 0)]


async def test_a_client_that_leaves_is_not_the_hosts_failure(nursery, autojump_clock) -> None:
    proxy, _ = await with_backend(nursery, gateway_to(A, timeout=9.0), hang())
    connection = await proxy.connect(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
    await trio.testing.wait_all_tasks_blocked()
    connection.close()
    await trio.testing.wait_all_tasks_blocked()
    assert counted(proxy) == [(0, 0, 0)]
    assert proxy.engine.upstreams["c"].usage.active == 0


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("behaviour", "expected"),
    [
        (answer(200, b"", [GRPC, (b"grpc-status", b"0")]), (1, 0, 0)),
        (answer(200, b"", [GRPC, (b"grpc-status", b"14")]), (0, 1, 0)),
        (answer(200, b"m", [GRPC], trailers=[(b"grpc-status", b"0")]), (1, 0, 0)),
        (answer(200, b"m", [GRPC], trailers=[(b"grpc-status", b"5")]), (1, 0, 0)),
        (answer(200, b"m", [GRPC], trailers=[(b"grpc-status", b"13")]), (0, 1, 0)),
        (answer(200, b"m", [GRPC]), (0, 1, 0)),
        (answer(503, b"", [GRPC]), (0, 1, 0)),
        (pieces([b"m"], cut=True), (0, 1, 0)),
        (pieces([b"m", b"m"], gap=9.0), (0, 1, 1)),
    ],
)
async def test_a_call_is_told_when_its_status_is_known(
    nursery, autojump_clock, behaviour: Behaviour, expected: tuple[int, int, int]
) -> None:
    proxy, _ = await with_backend(nursery, gateway_to(A, timeout=5.0, http2=True), behaviour)
    with contextlib.suppress(ConnectionLost, UpstreamError):
        await proxy.client.post(proxy.address(), "/s/m", b"x", headers=[GRPC], http2=True)
    assert counted(proxy) == [expected]


async def test_a_byte_stream_goes_well_when_it_is_opened(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": [A]}))
    connection = await proxy.connect()
    with pytest.raises(ConnectionLost):
        await connection.receive()
    assert counted(proxy) == [(0, 1, 0)]
    await proxy.upstream(A)
    connection = await proxy.connect()
    await trio.testing.wait_all_tasks_blocked()
    assert counted(proxy) == [(1, 1, 0)]
    outcomes = next(iter(proxy.engine.upstreams["c"].hosts.values())).outcomes
    assert (outcomes.requests, outcomes.connections, outcomes.connect_failures) == (2, 1, 1)


@pytest.mark.parametrize("change", [{"host": "10.0.0.2"}, {"port": 81}, {"mtls": True}, {"identity": "spiffe://a/b"}])
def test_connections_belong_to_one_address_and_identity(change):
    assert Host.key(Endpoint(**{"host": "10.0.0.1", "port": 80, **change})) != Host.key(Endpoint("10.0.0.1", 80))
