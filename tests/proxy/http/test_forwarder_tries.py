"""Requests that need not be lost: their connection was ending when they came, or nobody has looked at them yet."""

from __future__ import annotations

from collections.abc import Callable

import h2.events
import pytest
import trio
import trio.testing

from meshd.net.address import Address
from meshd.net.http.h2.frames import goaway_frame
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.limits import ProxyLimits
from tests.fakes import RawUpstream, answer, echo, hang, read_answer
from tests.net.http.h2.peers import Peer
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, forward, gateway, route

A, B = "10.0.0.1:9080", "10.0.0.2:9080"
OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


async def serving(rig: Rig, behave) -> RawUpstream:
    backend = RawUpstream(behave)
    await rig.nursery.start(backend.run, rig.network, Address.parse(A))
    return backend


def closing_after(answers: int, after: float = 0.0):
    """Answer so many requests of a connection, and end it when the next one comes."""

    async def behave(connection, backend: RawUpstream) -> None:
        for _ in range(answers):
            await backend.read_head(connection)
            await connection.send(OK)
        await backend.read_head(connection)
        await trio.sleep(after)

    return behave


@pytest.mark.parametrize(
    ("method", "answers", "after", "statuses", "connections"),
    [
        ("GET", 1, 0.1, [200, 200, 200], 3),
        ("GET", 1, 2.0, [200, 503, 200], 2),
        ("POST", 1, 0.1, [200, 503, 200], 2),
        ("GET", 0, 0.1, [503, 503, 503], 3),
    ],
    ids=["saved", "it was worked on", "it may have been executed", "a first request is answered or has failed"],
)
async def test_a_connection_that_ends_between_two_requests(
    nursery, autojump_clock, method, answers, after, statuses, connections
):
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))
    backend = await serving(rig, closing_after(answers, after))
    assert [(await rig.client.request(rig.address(), method, "/")).status for _ in range(3)] == statuses
    assert backend.connections == connections
    assert rig.engine.upstreams["c"].usage.connections <= 1


async def test_a_stream_beyond_the_server_s_last_is_sent_again(nursery, autojump_clock):
    async def behave(connection, _backend: RawUpstream) -> None:
        peer = Peer(connection, client=False)
        async with trio.open_nursery() as running:
            running.start_soon(peer.run)
            await peer.start()
            await peer.wait_for(h2.events.RequestReceived, 1)
            peer.h2.send_headers(1, [(b":status", b"200")], end_stream=True)
            await peer.flush()
            await peer.wait_for(h2.events.RequestReceived, 3)
            await connection.send(goaway_frame(1, 0))

    snapshot = gateway(route(forward("c")), clusters=[cluster("c", http2=True)], endpoints={"c": [A]})
    rig = await Rig.start(nursery, snapshot)
    backend = await serving(rig, behave)
    assert [(await rig.client.post(rig.address(), "/", b"order")).status for _ in range(3)] == [200, 200, 200]
    assert backend.connections == 3


def gone(rig: Rig) -> None:
    rig.apply(gateway(route(forward("c")), endpoints={"c": [B]}, version="2"))


def left_alone(rig: Rig) -> None:
    upstream = rig.engine.upstreams["c"]
    next(host for host in upstream.hosts.values() if host.name == A).healthy = False
    upstream.review()


@pytest.mark.parametrize("leave", [gone, left_alone])
async def test_who_stands_in_line_at_a_host_that_leaves_goes_to_another(
    nursery, autojump_clock, leave: Callable[[Rig], None]
):
    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}))
    rig.network.silent.add("10.0.0.1")
    await rig.upstream(B)
    answers = []

    async def ask() -> None:
        answers.append(await rig.client.post(rig.address(), "/", b"order"))

    async with trio.open_nursery() as asking:
        asking.start_soon(ask)
        asking.start_soon(ask)
        await trio.sleep(1)
        rig.apply(gateway(route(forward("c")), endpoints={"c": [A, B]}, version="1b"))
        leave(rig)
    assert [got.status for got in answers] == [200, 200]
    assert answers[1].at < 1.1
    assert rig.engine.upstreams["c"].usage.pending == 0


async def test_a_long_body_that_no_server_has_been_given_can_go_to_another(nursery, autojump_clock):
    retry = RetryPolicy(attempts=5, on=("connect-failure",))
    snapshot = gateway(route(forward("c", retry=retry)), endpoints={"c": [A, B]})
    rig = await Rig.start(nursery, snapshot, limits=ProxyLimits(replay_bytes=4))
    backend = await rig.upstream(B)
    for _ in range(5):
        client = await rig.client.connection(rig.address())
        stream = client.open()
        await stream.send_head(RequestHead(b"POST", b"/", b"x", length=10), b"12345", end=False)
        await trio.sleep(1)
        await stream.send(b"67890", end=True)
        assert (await read_answer(stream)).status == 200
        stream.finish()
    assert [got.body for got in backend.requests] == [b"1234567890"] * 5


@pytest.mark.parametrize(
    ("budget", "under_way", "tries"),
    [
        ({"retry_percent": 20.0}, 0, 3),
        ({"retry_percent": 20.0, "least_retries": 0}, 3, 1),
        ({"retry_percent": 20.0, "least_retries": 0}, 5, 3),
        ({"retry_percent": 0.0, "least_retries": 0, "max_retries": 9}, 5, 1),
        ({"retry_percent": 20.0, "least_retries": 0, "retry_interval": 10.0}, 0, 1),
    ],
)
async def test_retries_are_a_share_of_what_is_under_way(nursery, autojump_clock, budget, under_way, tries):
    retry = RetryPolicy(attempts=2, on=("5xx",))
    snapshot = gateway(route(forward("c", retry=retry)), clusters=[cluster("c", **budget)], endpoints={"c": [A]})
    rig = await Rig.start(nursery, snapshot)
    backend = await rig.upstream(A, behaviour=hang())
    async with trio.open_nursery() as others:
        for _ in range(under_way):
            others.start_soon(rig.get)
        await trio.testing.wait_all_tasks_blocked()
        backend.script(*[answer(503)] * 3)
        assert (await rig.get()).status == 503
        assert len(backend.requests) - under_way == tries
        others.cancel_scope.cancel()
    if tries == 1:
        assert "UO" in str((await rig.logs())[0]["response_flags"])


async def test_a_budget_may_look_back(nursery, autojump_clock):
    retry = RetryPolicy(attempts=1, on=("5xx",))
    budget = cluster("c", retry_percent=20.0, least_retries=0, retry_interval=10.0)
    rig = await Rig.start(nursery, gateway(route(forward("c", retry=retry)), clusters=[budget], endpoints={"c": [A]}))
    backend = await rig.upstream(A)
    for _ in range(5):
        await rig.get()
        await trio.sleep(1)
    backend.script(answer(503))
    assert (await rig.get()).status == 200
    await trio.sleep(11)
    backend.script(answer(503))
    assert (await rig.get()).status == 503


@pytest.mark.parametrize(
    ("reason", "statuses"),
    [(b"URX,UF; the application is not there", {200}), (b"UC; it broke off", {200, 503}), (b"UO", {200, 503})],
)
async def test_a_proxy_that_does_not_reach_its_application_is_as_good_as_unreachable(
    nursery, autojump_clock, reason, statuses
):
    snapshot = gateway(route(forward("c", retry=RetryPolicy())), endpoints={"c": [A, B]})
    rig = await Rig.start(nursery, snapshot)
    await rig.upstream(A, behaviour=answer(503, headers=[(b"x-meshd-reason", reason)]))
    await rig.upstream(B)
    assert {(await rig.client.post(rig.address(), "/", b"order")).status for _ in range(20)} == statuses
    # What may be done twice is asked of another one, too, when an application was told to end and did so at once.
    if b"UC" in reason:
        assert {(await rig.get()).status for _ in range(20)} == {200}


async def test_a_body_is_sent_again_to_a_server_that_answers_while_it_reads(nursery, autojump_clock):
    retry = RetryPolicy(attempts=1, on=("5xx",))
    rig = await Rig.start(nursery, gateway(route(forward("c", retry=retry)), endpoints={"c": [A]}))
    backend = await rig.upstream(A, behaviour=echo())
    backend.script(answer(503))
    sent = bytes(range(256)) * 1000
    with trio.fail_after(5):
        assert (await rig.client.post(rig.address(), "/", sent)).body == sent
