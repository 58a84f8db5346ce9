"""A request to a cluster and its answer back: the forwarder, over memory, on virtual time."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost, MeshdError, UpstreamError
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.protocol.snapshot.cluster import BackendUtilization, Balancing, Discovery
from meshd.protocol.snapshot.filters import Fault, FaultAbort
from meshd.protocol.snapshot.matches import HeaderOperations, Percent
from meshd.protocol.snapshot.route import DirectResponse, Redirect, RetryPolicy, Rewrite, RouteMatch, WeightedCluster
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import (
    PASSTHROUGH,
    A,
    B,
    C,
    assemble,
    cluster,
    forward,
    gateway,
    gateway_to,
    outbound,
    route,
)
from tests.support.fakes.backends import GRPC, answer, early, echo, hang, pieces, read_answer, reset
from tests.support.fakes.connections import begin_request, receive_all
from tests.support.mesh.engine import RunningProxy, active_requests, with_backend

RETRY = RetryPolicy(attempts=2, on=("5xx", "connect-failure", "refused-stream"))
RESET = b"upstream connect error or disconnect/reset before headers. "


async def test_a_request_goes_up_and_its_answer_comes_down(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    backend = await proxy.upstream(A, "v1", answer(201, b"made", [(b"x-app", b"yes")]))
    got = await proxy.get("/path?q=1", host="example.com:80", headers=[(b"x-custom", b"1")])
    assert (got.status, got.body, got.header("x-app")) == (201, b"made", "yes")
    seen = backend.requests[0]
    assert (seen.method, seen.target, seen.authority) == (b"GET", b"/path?q=1", b"example.com:80")
    assert seen.headers.get(b"x-custom") == b"1"
    assert seen.headers.get(b"x-envoy-attempt-count") == b"1"
    assert got.header("x-envoy-upstream-service-time") == "0"
    assert b"x-envoy-expected-rq-timeout-ms" not in seen.headers


@pytest.mark.parametrize("up", [False, True], ids=["to-h1", "to-h2"])
@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_all_four_combinations_of_protocols(nursery, autojump_clock, down, up):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=up), echo([(b"x-app", b"1")]))
    body = b"x" * 200_000
    for _ in range(3):
        got = await proxy.client.post(proxy.address(), "/p", body, http2=down)
        assert (got.status, got.body, got.header("x-app")) == (200, body, "1")
    assert {r.version for r in backend.requests} == {"HTTP/2" if up else "HTTP/1.1"}
    assert backend.connections == 1 or not up, "an HTTP/1.1 server that answers before it has the body closes"
    got = await proxy.get("/p", http2=down)
    assert (got.status, got.body) == (200, b"")


@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_trailers_pass_both_ways(nursery, autojump_clock, down):
    proxy = await RunningProxy.start(nursery, gateway_to(A, http2=True))
    backend = await proxy.upstream(A, behaviour=answer(200, b"data", trailers=[(b"x-sum", b"abc")]))
    got = await proxy.request("POST", "/", parts=[b"one", b"two"], trailers=[(b"x-check", b"1")], http2=down)
    assert (got.body, got.trailers and got.trailers.get(b"x-sum")) == (b"data", b"abc")
    seen = backend.requests[0]
    assert (seen.body, seen.trailers and seen.trailers.get(b"x-check")) == (b"onetwo", b"1")


@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_an_upload_loses_trailers_that_belong_into_the_head(nursery, autojump_clock, down):
    proxy, backend = await with_backend(nursery, gateway_to(A), answer(200, b"data"))
    names = (b"content-type", b"content-encoding", b"content-range", b"forwarded", b"x-forwarded-for", b"x-envoy-a")
    trailers = [(name, b"1") for name in (*names, b"content_type", b"x-real-ip", b"x-sum")]
    got = await proxy.request("POST", "/", parts=[b"one"], trailers=trailers, http2=down)
    [seen] = backend.requests
    assert (got.status, seen.body, list(seen.trailers.items())) == (200, b"one", [(b"x-sum", b"1")])


async def test_a_response_streams_as_it_is_made(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A), pieces([b"a", b"b", b"c"], gap=1.0))
    stream = await proxy.begin(RequestHead(b"GET", b"/", b"x"), end=True)
    await stream.receive_head()
    times = []
    while not stream.body.ended:
        piece = await stream.body.receive()
        if piece:
            times.append((piece, trio.current_time()))
    start = times[0][1]
    assert [(piece, at - start) for piece, at in times] == [(b"a", 0.0), (b"b", 1.0), (b"c", 2.0)]


async def test_a_slow_reader_holds_the_backend_back(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    sent = 0

    async def endless(stream, received):
        nonlocal sent
        await stream.respond(ResponseHead(200, length=None), end=False)
        while True:
            await stream.send(b"x" * 10_000)
            sent += 10_000

    await proxy.upstream(A, behaviour=endless)
    stream = await proxy.begin(RequestHead(b"GET", b"/", b"x"), end=True)
    await stream.receive_head()
    await trio.testing.wait_all_tasks_blocked()
    assert sent < 600_000
    stream.finish()


# Local answers.


async def test_no_route_is_404_without_a_body(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(forward("c"), "/only"), endpoints={"c": [A]}))
    got = await proxy.get("/other")
    assert (got.status, got.body, got.header("x-meshd-reason")) == (404, b"", "NR")
    (line,) = await proxy.logs()
    assert (line["response_code"], line["response_flags"]) == (404, "NR")


async def test_an_unknown_cluster_is_the_status_its_route_says(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, outbound(route(forward("nowhere", missing_cluster_status=500))))
    got = await proxy.client.get(proxy.address("virtualOutbound"))
    assert (got.status, got.body) == (500, b"")
    assert (got.header("x-meshd-reason") or "").startswith("NC; ")


async def test_no_endpoint_is_no_healthy_upstream(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(forward("c")), clusters=["c"]))
    got = await proxy.get()
    assert (got.status, got.body, got.header("x-meshd-reason")) == (503, b"no healthy upstream", "UH")


async def test_a_refused_connection_is_503_uf(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    got = await proxy.get()
    assert (got.status, got.body) == (503, RESET + b"reset reason: remote connection failure")
    (line,) = await proxy.logs()
    assert line["response_flags"] == "UF"
    assert "connection refused" in str(line["upstream_transport_failure_reason"])


async def test_a_connect_timeout_is_503_uf_in_time(nursery, autojump_clock):
    snapshot = gateway_to(A, connect_timeout=7.0)
    proxy = await RunningProxy.start(nursery, snapshot)
    proxy.network.silent.add("10.0.0.1")
    got = await proxy.get()
    assert (got.status, got.body) == (503, RESET + b"reset reason: connection timeout")
    assert got.took == 7.0


async def test_who_waits_long_for_a_connection_goes_where_there_are_some(nursery, autojump_clock):
    """A machine that does not answer holds nobody up for the whole connect timeout while others serve."""
    network = MemoryNetwork()
    network.silent.add("10.0.0.2")
    retry = RetryPolicy(ignore_previous_hosts=True)
    proxy = await RunningProxy.start(nursery, gateway_to(A, B, retry=retry), network=network, backends=[A])
    answers = [await proxy.get() for _ in range(12)]
    assert {each.status for each in answers} == {200}
    took = [each.took for each in answers]
    # Until the first connection is there, nobody could serve instead.
    assert max(took[2:]) < 1.5
    assert max(took) >= 1


async def test_direct_responses_and_redirects(nursery, autojump_clock):
    proxy = await RunningProxy.start(
        nursery,
        gateway(
            route(DirectResponse(418, "short and stout"), "/pot"),
            route(Redirect(302, host="other.example"), "/go"),
        ),
    )
    pot = await proxy.get("/pot")
    assert (pot.status, pot.body, pot.header("x-meshd-reason")) == (418, b"short and stout", None)
    go = await proxy.get("/go?x=1")
    assert (go.status, go.header("location"), go.body) == (302, "http://other.example/go?x=1", b"")


async def test_a_broken_answer_is_502(nursery, autojump_clock):
    async def nonsense(connection, raw):
        await raw.read_head(connection)
        await connection.send(b"HELLO?\r\n\r\n")

    proxy = await RunningProxy.start(nursery, gateway_to(A))
    await proxy.raw_upstream(A, nonsense)
    got = await proxy.get()
    assert (got.status, got.body) == (502, RESET + b"reset reason: protocol error")
    assert (await proxy.logs())[0]["response_flags"] == "UPE"


async def test_a_reset_before_the_answer_is_503_uc(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A), reset())
    got = await proxy.get()
    assert (got.status, got.body) == (503, RESET + b"reset reason: connection termination")
    assert (await proxy.logs())[0]["response_flags"] == "UC"


@pytest.mark.parametrize("length", [None, 100], ids=["chunked", "length"])
@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
@pytest.mark.parametrize(("up", "flag"), [(False, "UPE"), (True, "UR")], ids=["to-h1", "to-h2"])
async def test_a_cut_answer_never_looks_whole(nursery, autojump_clock, length, down, up, flag):
    proxy, _ = await with_backend(nursery, gateway_to(A, http2=up), pieces([b"half"], length=length, cut=True, gap=0.1))
    with pytest.raises(MeshdError):
        await proxy.get(http2=down)
    (line,) = await proxy.logs()
    assert line["response_code"] == 200
    assert line["response_flags"] == flag


async def test_what_a_proxy_further_inside_explains_is_not_for_strangers(nursery, autojump_clock):
    behaviour = answer(503, b"", [(b"x-meshd-reason", b"UH; outbound|80||x has no endpoint")])
    proxy, backend = await with_backend(nursery, gateway_to(A), behaviour)
    assert (await proxy.get()).header("x-meshd-reason") == "UH"
    backend.script(answer(403, b"", [(b"x-meshd-reason", b"-; no rule lets it in")]))
    assert (await proxy.get()).header("x-meshd-reason") is None
    inside = await RunningProxy.start(
        nursery, outbound(route(forward("c")), endpoints={"c": [A]}), network=proxy.network
    )
    got = await inside.client.get(inside.address("virtualOutbound"))
    assert got.header("x-meshd-reason") == "UH; outbound|80||x has no endpoint"


# Retries.


async def test_a_retry_goes_to_another_host(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A, B, retry=RETRY))
    bad, good = await proxy.upstream(A, "bad", answer(503)), await proxy.upstream(B, "good")
    for _ in range(20):
        got = await proxy.get()
        assert (got.status, got.body) == (200, b"good")
    assert len(good.requests) == 20
    assert len(bad.requests) > 0
    retried = [r for r in good.requests if r.headers.get(b"x-envoy-attempt-count") == b"2"]
    assert len(retried) == len(bad.requests)


async def test_retries_end_and_the_last_answer_is_passed_on_with_urx(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=RETRY), answer(503, b"no"))
    got = await proxy.get()
    assert (got.status, got.body) == (503, b"no")
    assert [r.headers.get(b"x-envoy-attempt-count") for r in backend.requests] == [b"1", b"2", b"3"]
    (line,) = await proxy.logs()
    assert line["response_flags"] == "URX"
    assert backend.connections == 1, "an answer that is thrown away whole leaves its connection usable"


async def test_connection_failures_are_retried_and_then_told(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A, retry=RETRY))
    got = await proxy.get()
    assert got.body == RESET + b"retried and the latest reset reason: remote connection failure"
    (line,) = await proxy.logs()
    assert set(str(line["response_flags"]).split(",")) == {"URX", "UF"}


async def test_a_post_that_may_have_been_executed_is_not_repeated(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=RETRY), reset())
    got = await proxy.client.post(proxy.address(), "/", b"order")
    assert got.status == 503
    assert len(backend.requests) == 1
    await proxy.get()
    assert len(backend.requests) == 4


@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_a_body_is_replayed(nursery, autojump_clock, down):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=RETRY))
    backend.script(answer(503), answer(503))
    parts = [b"one ", b"two ", b"three"]
    got = await proxy.request("PUT", "/", parts=parts, http2=down)
    assert got.status == 200
    assert [r.body for r in backend.requests] == [b"one two three"] * 3


async def test_past_the_bound_a_body_is_not_replayed(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=RETRY), limits=ProxyLimits(replay_bytes=10))
    backend.script(answer(503, b"no"))
    stream = await proxy.begin(RequestHead(b"PUT", b"/", b"x", length=11), b"12345", end=False)
    await trio.sleep(1)
    await stream.send(b"67890!", end=True)
    got = await read_answer(stream)
    stream.finish()
    assert (got.status, got.body) == (503, b"no")
    assert len(backend.requests) == 1


async def test_a_try_that_answers_early_leaves_the_rest_of_the_body_to_the_next(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=RETRY))
    backend.script(early(503))
    stream = await proxy.begin(RequestHead(b"PUT", b"/", b"x", length=None), b"first ", end=False)
    await trio.sleep(5)
    await stream.send(b"second", end=True)
    got = await read_answer(stream)
    stream.finish()
    assert got.status == 200
    assert backend.requests[1].body == b"first second"


@pytest.mark.parametrize(
    ("policy", "status", "calls"), [(RetryPolicy(), "14", 1), (RetryPolicy(on=("unavailable",)), "0", 2)]
)
async def test_grpc_statuses_in_headers_are_retried_only_if_asked_for(nursery, autojump_clock, policy, status, calls):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=policy))
    backend.script(answer(200, b"", [GRPC, (b"grpc-status", b"14")]), answer(200, b"", [GRPC, (b"grpc-status", b"0")]))
    got = await proxy.client.post(proxy.address(), "/s/m", b"x", headers=[GRPC])
    assert (got.header("grpc-status"), len(backend.requests)) == (status, calls)


@pytest.mark.parametrize(("status", "meaning"), [(200, 2), (404, 12), (503, 14)])
async def test_a_call_without_a_status_counts_as_its_client_understands_it(nursery, status, meaning):
    proxy, _ = await with_backend(nursery, gateway_to(A), answer(status, b"not gRPC"))
    await proxy.client.post(proxy.address(), "/s/m", b"x", headers=[(b"content-type", b"application/grpc")])
    assert f'grpc_response_status="{meaning}"' in proxy.metrics()


async def test_too_many_concurrent_retries_are_refused(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=RETRY, max_retries=0), answer(503, b"no"))
    got = await proxy.get()
    assert (got.status, got.body, len(backend.requests)) == (503, b"no", 1)
    assert (await proxy.logs())[0]["response_flags"] == "UO"


async def test_back_off_lies_between_tries(nursery, autojump_clock):
    policy = RetryPolicy(attempts=3, on=("5xx",), base_interval=10.0, max_interval=1000.0)
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=policy), answer(500))
    await proxy.get()
    times = [r.at for r in backend.requests]
    gaps = [b - a for a, b in pairwise(times)]
    assert all(0 <= gap <= bound for gap, bound in zip(gaps, (10, 30, 70), strict=True))
    assert sum(gaps) > 1


# Deadlines.


async def test_a_route_timeout_is_exact(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, timeout=3.0), hang())
    got = await proxy.get()
    assert (got.status, got.body) == (504, b"upstream request timeout")
    assert got.took == 3.0
    assert backend.requests[0].headers.get(b"x-envoy-expected-rq-timeout-ms") == b"3000"
    assert (await proxy.logs())[0]["response_flags"] == "UT"
    await trio.testing.wait_all_tasks_blocked()
    assert active_requests(proxy.engine) == 0


async def test_a_route_timeout_includes_retries(nursery, autojump_clock):
    policy = RetryPolicy(attempts=100, on=("5xx",), base_interval=0.001, max_interval=0.001)
    proxy, _ = await with_backend(nursery, gateway_to(A, timeout=3.0, retry=policy), answer(503, delay=0.7))
    got = await proxy.get()
    assert (got.status, got.took) == (504, 3.0)


async def test_a_route_timeout_ends_a_back_off(nursery, autojump_clock):
    policy = RetryPolicy(attempts=5, on=("5xx",), base_interval=1000.0, max_interval=1000.0)
    proxy, _ = await with_backend(nursery, gateway_to(A, timeout=3.0, retry=policy), answer(503))
    got = await proxy.get()
    assert (got.status, got.took) == (504, 3.0)


async def test_a_route_timeout_after_the_head_cuts_the_answer(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A, timeout=3.0), pieces([b"x"] * 100, gap=1.0))
    start = trio.current_time()
    with pytest.raises(MeshdError):
        await proxy.get()
    assert trio.current_time() - start == 3.0
    assert (await proxy.logs())[0]["response_flags"] == "UT"


async def test_a_route_timeout_begins_when_the_request_is_complete(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A, timeout=3.0), hang())
    start = trio.current_time()
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"x", length=None), b"a", end=False)
    await trio.sleep(10)
    await stream.send(b"b", end=True)
    got = await read_answer(stream)
    stream.finish()
    assert (got.status, got.at - start) == (504, 13.0)


async def test_a_per_try_timeout_leads_to_the_next_try(nursery, autojump_clock):
    policy = RetryPolicy(attempts=2, on=("5xx",), per_try_timeout=2.0)
    proxy = await RunningProxy.start(nursery, gateway_to(A, retry=policy))
    backend = await proxy.upstream(A, "ok")
    backend.script(hang())
    got = await proxy.get()
    assert (got.status, got.body) == (200, b"ok")
    assert 2.0 <= got.took <= 2.025
    assert backend.requests[0].headers.get(b"x-envoy-expected-rq-timeout-ms") == b"2000"


async def test_the_time_of_a_try_begins_when_the_request_is_complete(nursery, autojump_clock):
    policy = RetryPolicy(attempts=1, on=("5xx",), per_try_timeout=2.0)
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=policy), hang())
    stream = await proxy.begin(RequestHead(b"PUT", b"/", b"x", length=None), b"first ", end=False)
    await trio.sleep(5)
    await stream.send(b"second", end=True)
    start = trio.current_time()
    got = await read_answer(stream)
    stream.finish()
    assert (got.status, len(backend.requests)) == (504, 2)
    assert 4.0 <= got.at - start <= 4.025


async def test_a_per_try_timeout_of_the_last_try_is_504(nursery, autojump_clock):
    policy = RetryPolicy(attempts=1, on=("5xx",), per_try_timeout=2.0)
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=policy), hang())
    got = await proxy.get()
    assert (got.status, got.body, len(backend.requests)) == (504, b"upstream request timeout", 2)
    assert set(str((await proxy.logs())[0]["response_flags"]).split(",")) == {"URX", "UT"}


# What is said before the answer.

HINTS = ResponseHead(103, Headers.of([(b"link", b"</a.css>"), (b"x-inside", b"1")]))


def hinting(heads: Sequence[ResponseHead]):
    async def behave(stream, received) -> None:
        for head in heads:
            await stream.send_informational(head)
        await stream.respond(ResponseHead(200, length=2), b"ok", end=True)

    return behave


class InformationalLog:
    """Keeps the informational responses of a server."""

    def __init__(self) -> None:
        self.heard: list[tuple[int, list[tuple[bytes, bytes]]]] = []
        self.arrived = trio.Event()

    async def send_informational(self, head: ResponseHead) -> None:
        self.heard.append((head.status, list(head.headers.items())))
        self.arrived.set()


@pytest.mark.parametrize("method", [b"GET", b"POST"])
@pytest.mark.parametrize("up", [False, True], ids=["to-h1", "to-h2"])
@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_what_a_backend_says_before_its_answer_is_passed_on(nursery, autojump_clock, down, up, method):
    inside = attrs.evolve(route(forward("c")), response_headers=HeaderOperations(remove=("x-inside",)))
    proxy = await RunningProxy.start(nursery, gateway(inside, clusters=[cluster("c", http2=up)], endpoints={"c": [A]}))
    await proxy.upstream(A, behaviour=hinting([ResponseHead(100), HINTS]))
    client = await proxy.client.connection(proxy.address(), http2=down)
    for _ in range(2):
        stream, informed = client.open(), InformationalLog()
        await stream.send_head(
            RequestHead(method, b"/", b"x", length=None if method == b"POST" else 0), end=method == b"GET"
        )
        assert (await stream.receive_head(informed)).status == 200
        assert informed.heard == [(100, []), (103, [(b"link", b"</a.css>")])]
        if method == b"POST":
            break
        assert await stream.body.receive() == b"ok"
        stream.finish()


async def test_a_backend_that_never_comes_to_its_answer_is_given_up(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A), hinting([HINTS] * 17))
    assert (await proxy.get()).status == 502


# Uploads.


@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_an_early_answer_to_an_upload_arrives(nursery, autojump_clock, down):
    proxy, _ = await with_backend(nursery, gateway_to(A), early(413, b"too much"))
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"x", length=None), b"a" * 1000, end=False, http2=down)
    got = await read_answer(stream)
    stream.finish()
    assert (got.status, got.body) == (413, b"too much")
    got = await proxy.get()
    assert got.status == 413


async def test_an_early_answer_ends_an_upload_that_waits_for_its_backend(nursery, autojump_clock):
    """An HTTP/2 client throws an answer away that is followed by any code but NO_ERROR."""

    async def behave(connection, raw) -> None:
        await raw.read_head(connection)
        await trio.sleep(1)
        await connection.send(b"HTTP/1.1 413 No\r\ncontent-length: 2\r\n\r\nno")
        await trio.sleep_forever()

    proxy = await RunningProxy.start(nursery, gateway_to(A))
    await proxy.raw_upstream(A, behave)
    stream = await proxy.begin(RequestHead(b"PUT", b"/", b"x", length=9_000_000), end=False, http2=True)
    while trio.current_time() < 1:
        await stream.send(bytes(16_000))
    await trio.sleep(1)
    with pytest.raises(UpstreamError, match="code 0"):
        await stream.send(b"x")
    got = await read_answer(stream)
    stream.finish()
    assert (got.status, got.body) == (413, b"no")


@pytest.mark.parametrize("size", [0, 16_000, 500_000])
async def test_an_upload_ends_without_an_error_if_its_backend_answers_and_keeps_reading(nursery, autojump_clock, size):
    async def behave(connection, raw) -> None:
        await raw.read_head(connection)
        await connection.send(b"HTTP/1.1 413 No\r\ncontent-length: 2\r\n\r\nno")
        await receive_all(connection)

    proxy = await RunningProxy.start(nursery, gateway_to(A))
    await proxy.raw_upstream(A, behave)
    stream = await proxy.begin(RequestHead(b"PUT", b"/", b"x", length=9_000_000), bytes(size), end=False, http2=True)
    got = await read_answer(stream)
    assert (got.status, got.body) == (413, b"no")
    await trio.sleep(600)
    with pytest.raises(UpstreamError, match="code 0"):
        await stream.send(b"x")
    stream.finish()


async def test_both_directions_at_once(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, gateway_to(A, http2=True), echo())
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"x", length=None), b"1", end=False, http2=True)
    await stream.receive_head()
    values = []
    for word in (b"2", b"3", b"4"):
        values.append(await stream.body.receive())
        await stream.send(word, end=word == b"4")
    while not stream.body.ended:
        values.append(await stream.body.receive())
    stream.finish()
    assert b"".join(values) == b"1234"


async def test_a_client_that_breaks_off_its_upload_breaks_off_the_backend_s(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A))
    client = await proxy.client.connection(proxy.address())
    await begin_request(client, RequestHead(b"POST", b"/", b"x", length=1000), b"a" * 10, end=False)
    await trio.testing.wait_all_tasks_blocked()
    client.connection.abort(ConnectionLost("bye"))
    await trio.testing.wait_all_tasks_blocked()
    assert not backend.requests[0].whole
    assert backend.open == 0
    assert active_requests(proxy.engine) == 0
    (line,) = await proxy.logs()
    assert (line["response_code"], line["response_flags"]) == (0, "DC")


@pytest.mark.parametrize("later", [False, True], ids=["at once", "later"])
async def test_broken_chunks_are_answered_and_reach_no_backend_whole(nursery, autojump_clock, later):
    proxy, backend = await with_backend(nursery, gateway_to(A))
    connection = await proxy.connect()
    head = b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"
    if later:
        await connection.send(head + b"5\r\nhello\r\n")
        await trio.testing.wait_all_tasks_blocked()
        head = b""
    await connection.send(head + b"nonsense\r\n")
    got = await connection.receive()
    assert got.startswith(b"HTTP/1.1 400 ")
    await trio.testing.wait_all_tasks_blocked()
    assert not any(request.whole for request in backend.requests)
    lines = await proxy.logs()
    assert (lines[-1]["response_code"], lines[-1]["response_flags"]) == (400, "DPE")


@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
@pytest.mark.parametrize("up", [False, True], ids=["to-h1", "to-h2"])
async def test_a_client_that_leaves_frees_the_backend(nursery, autojump_clock, down, up):
    proxy = await RunningProxy.start(nursery, gateway_to(A, http2=up))
    gone = trio.Event()

    async def wait(stream, received):
        stream.on_abort = lambda error: gone.set()
        await gone.wait()
        raise ConnectionLost("gone")

    await proxy.upstream(A, behaviour=wait)
    stream = await proxy.begin(RequestHead(b"GET", b"/", b"x"), end=True, http2=down)
    await trio.testing.wait_all_tasks_blocked()
    stream.abort(ConnectionLost("bye"))
    with trio.fail_after(1):
        await gone.wait()
    await trio.testing.wait_all_tasks_blocked()
    assert active_requests(proxy.engine) == 0
    (line,) = await proxy.logs()
    assert (line["response_code"], line["response_flags"]) == (0, "DC")


async def test_a_client_that_leaves_while_a_connection_is_made(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A))
    proxy.network.silent.add("10.0.0.1")
    stream = await proxy.begin(RequestHead(b"GET", b"/", b"x"), end=True)
    await trio.testing.wait_all_tasks_blocked()
    stream.abort(ConnectionLost("bye"))
    await trio.testing.wait_all_tasks_blocked()
    assert (await proxy.logs())[0]["response_flags"] == "DC"
    upstream = proxy.engine.upstreams["c"]
    assert (upstream.usage.pending, upstream.usage.active) == (0, 0)


# Edits.


async def test_header_operations_of_cluster_and_route(nursery, autojump_clock):
    target = WeightedCluster(
        "c",
        request_headers=HeaderOperations(set=(("x-who", "cluster"),), add=(("x-list", "c"),)),
        response_headers=HeaderOperations(remove=("x-app",)),
    )
    r = route(
        forward(target),
        request_headers=HeaderOperations(set=(("x-who", "route"),), add=(("x-list", "r"),)),
        response_headers=HeaderOperations(add=(("x-route", "1"),)),
    )
    proxy, backend = await with_backend(nursery, gateway(r, endpoints={"c": [A]}), answer(200, b"", [(b"x-app", b"1")]))
    got = await proxy.get()
    seen = backend.requests[0].headers
    assert (seen.get(b"x-who"), seen.get_all(b"x-list")) == (b"route", [b"c", b"r"])
    assert (got.header("x-app"), got.header("x-route")) == (None, "1")


async def test_rewrites(nursery, autojump_clock):
    proxy, backend = await with_backend(
        nursery, gateway(route(forward("c", rewrite=Rewrite(prefix="/new/", host="other"))), endpoints={"c": [A]})
    )
    await proxy.get("/path?q=1")
    seen = backend.requests[0]
    assert (seen.target, seen.authority) == (b"/new/path?q=1", b"other")
    assert seen.headers.get(b"x-envoy-original-path") == b"/path?q=1"
    assert seen.headers.get(b"x-envoy-original-host") == b"example.com"
    assert (await proxy.logs())[0]["path"] == "/path?q=1"


async def test_weights(nursery, autojump_clock):
    action = forward(WeightedCluster("a", 9), WeightedCluster("b", 1))
    proxy = await RunningProxy.start(nursery, gateway(route(action), endpoints={"a": [A], "b": [B]}))
    a, b = await proxy.upstream(A), await proxy.upstream(B)
    for _ in range(200):
        await proxy.get()
    assert len(a.requests) + len(b.requests) == 200
    assert 5 <= len(b.requests) <= 40


async def test_round_robin_over_hosts(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A, B, C, balancing=Balancing.ROUND_ROBIN), backends=[A, B, C])
    names = [(await proxy.get()).body for _ in range(6)]
    assert names[:3] == names[3:]
    assert len(set(names)) == 3


# Destinations that come with the request, or by name.


async def test_an_unknown_host_is_passed_through_to_where_it_says(nursery, autojump_clock):
    snapshot = outbound(route(forward("PassthroughCluster")), clusters=[PASSTHROUGH])
    proxy = await RunningProxy.start(nursery, snapshot, resolver=StaticResolver({"example.com": ("10.0.0.1",)}))
    await proxy.upstream("10.0.0.1:8080", "far")
    at = proxy.address("virtualOutbound")
    assert (await proxy.client.get(at, host="example.com:8080")).body == b"far"
    assert (await proxy.client.get(at, host="10.0.0.1:8080")).body == b"far"
    unknown = await proxy.client.get(at, host="nowhere.example")
    assert unknown.status == 503
    assert (unknown.header("x-meshd-reason") or "").startswith("DF; ")
    circle = await proxy.client.get(at, host="127.0.0.1:15001")
    assert circle.status == 503
    assert "this proxy itself" in (circle.header("x-meshd-reason") or "")


async def test_dns_clusters_follow_their_names_and_keep_the_last_good_answer(nursery, autojump_clock):
    names = {"db.example": ("10.0.0.1",)}
    resolver = StaticResolver(names)
    snapshot = gateway_to("db.example:9080", discovery=Discovery.DNS)
    proxy = await RunningProxy.start(nursery, snapshot, resolver=resolver, limits=ProxyLimits(dns_refresh=60.0))
    await proxy.upstream(A, "a")
    await proxy.upstream(B, "b")
    assert (await proxy.get()).body == b"a"
    upstream = proxy.engine.upstreams["c"]
    upstream._resolver = StaticResolver({"db.example": ("10.0.0.2",)})
    await trio.sleep(61)
    assert (await proxy.get()).body == b"b"
    upstream._resolver = StaticResolver({})
    await trio.sleep(61)
    assert (await proxy.get()).body == b"b"


async def test_a_name_that_never_resolved_is_uh_and_says_why(nursery, autojump_clock):
    listener = outbound(
        route(forward("c")), clusters=[cluster("c", discovery=Discovery.DNS)], endpoints={"c": ["x.example:9080"]}
    )
    proxy = await RunningProxy.start(nursery, listener)
    got = await proxy.client.get(proxy.address("virtualOutbound"))
    assert got.status == 503
    assert "x.example" in (got.header("x-meshd-reason") or "")


# Websockets.


async def test_a_websocket_is_a_tunnel(nursery, autojump_clock):
    async def shake(connection, raw):
        head = await raw.read_head(connection)
        assert b"upgrade: websocket" in head.lower()
        await connection.send(
            b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nhello"
        )
        while data := await connection.receive():
            await connection.send(data.upper())
        await connection.send_eof()

    proxy = await RunningProxy.start(nursery, gateway_to(A, timeout=5.0))
    await proxy.raw_upstream(A, shake)
    connection = await proxy.connect(
        b"GET /ws HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n"
    )
    got = b""
    while not got.endswith(b"hello"):
        got += await connection.receive()
    assert got.startswith(b"HTTP/1.1 101 ")
    await trio.sleep(100)
    await connection.send(b"abc")
    assert await connection.receive() == b"ABC"
    await connection.send_eof()
    assert await connection.receive() == b""


async def test_an_upgrade_that_is_not_allowed_is_403(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway_to(A, http={"upgrades": ()}))
    client = H1ClientConnection(await proxy.connect())
    stream = await begin_request(client, RequestHead(b"GET", b"/", b"x", Headers(), upgrade=b"websocket"), end=False)
    got = await stream.receive_head()
    assert got.status == 403
    stream.finish()


async def test_listeners_without_routes_answer_404(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway())
    assert (await proxy.get()).status == 404
    assert assemble((), (), (), None).listeners == ()


async def test_destinations_are_bounded(nursery, autojump_clock):
    snapshot = outbound(route(forward("PassthroughCluster")), clusters=[PASSTHROUGH])
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(destinations=1))
    for address in (A, B):
        await proxy.upstream(address, address, answer(delay=1.0))
    at = proxy.address("virtualOutbound")
    for address in (A, B, A):
        assert (await proxy.client.get(at, host=address)).body == address.encode()
    assert len(proxy.engine.upstreams["PassthroughCluster"].hosts) == 1
    got = []

    async def ask(address: str) -> None:
        got.append(await proxy.client.get(at, host=address))

    async with trio.open_nursery() as asking:
        asking.start_soon(ask, A)
        await trio.sleep(0.1)
        asking.start_soon(ask, B)
    assert sorted(answered.status for answered in got) == [200, 503]
    refused = next(answered for answered in got if answered.status == 503)
    assert refused.header("x-envoy-overloaded") == "true"


async def test_a_port_at_the_limit_of_destinations_leaves_room_for_others(nursery, autojump_clock):
    snapshot = outbound(route(forward("PassthroughCluster")), clusters=[PASSTHROUGH])
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(destinations=9))
    statuses = {}

    async def get(address: str) -> None:
        statuses[address] = (await proxy.client.get(proxy.address("virtualOutbound"), host=address)).status

    for network in ("10.1.1", "10.1.2"):
        addresses = [*(f"{network}.{number}:80" for number in range(1, 11)), f"{network}.1:9200"]
        async with trio.open_nursery() as clients:
            for address in addresses:
                await proxy.upstream(address, address, answer(delay=5.0))
                clients.start_soon(get, address)
                await trio.sleep(0.1)
        assert [statuses[each] for each in addresses] == [200] * 9 + [503, 200]


async def test_a_name_is_looked_up_again_soon_after_a_failure(nursery, autojump_clock):
    snapshot = gateway_to("db.example:9080", discovery=Discovery.DNS)
    asked: list[float] = []

    class Broken:
        async def resolve(self, host: str) -> tuple[str, ...]:
            asked.append(trio.current_time())
            raise ConnectionLost("no answer")

    await RunningProxy.start(nursery, snapshot, resolver=Broken(), limits=ProxyLimits(dns_retry=2.0, dns_refresh=10.0))
    await trio.sleep(41)
    start = asked[0]
    assert [at - start for at in asked] == [0.0, 2.0, 6.0, 14.0, 24.0, 34.0]


@pytest.mark.parametrize(
    ("line", "status"),
    [(b"OPTIONS * HTTP/1.1", b"404"), (b"CONNECT example.com:443 HTTP/1.1", b"403"), (b"TRACE / HTTP/1.1", b"200")],
)
async def test_unusual_requests_are_answered(nursery, autojump_clock, line, status):
    proxy = await RunningProxy.start(nursery, gateway_to(A), backends=[A])
    connection = await proxy.connect(line + b"\r\nhost: example.com:443\r\n\r\n")
    assert (await connection.receive()).split()[1] == status
    assert "meshd_bugs_total 0" in proxy.metrics()


async def test_nobody_is_asked_to_connect_for_others_unless_it_is_allowed(nursery, autojump_clock):
    everything = route(forward("c"), match=RouteMatch())
    proxy, backend = await with_backend(nursery, gateway(everything, endpoints={"c": [A]}))
    connection = await proxy.connect(b"CONNECT example.com:443 HTTP/1.1\r\nhost: example.com:443\r\n\r\n")
    assert (await connection.receive()).split()[1] == b"403"
    assert not backend.requests


async def test_a_grpc_server_that_is_spoken_to_in_http1_is_suspected(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, outbound(route(forward("c")), endpoints={"c": [A]}), reset())
    for content_type, suspected in (b"application/grpc", True), (b"text/plain", False):
        got = await proxy.client.post(
            proxy.address("virtualOutbound"),
            "/hello.Greeter/SayHello",
            b"",
            headers=[(b"content-type", content_type)],
        )
        assert ("--protocol grpc" in got.header("x-meshd-reason")) is suspected


async def test_a_complete_name_is_the_same_name(nursery, autojump_clock):
    """Routes, policies and backends know one form of it."""
    proxy = await RunningProxy.start(nursery, gateway_to("10.0.0.1:80"))
    backend = await proxy.upstream("10.0.0.1:80")
    for host in ("shop.example", "shop.example.", "shop.example.:80"):
        assert (await proxy.get(host=host)).status == 200
    assert [each.authority for each in backend.requests] == [b"shop.example", b"shop.example", b"shop.example:80"]


@pytest.mark.parametrize("where", ["route", "cluster"])
async def test_refusals_of_filters_have_the_headers_of_the_route(nursery, autojump_clock, where):
    hsts = HeaderOperations(set=(("strict-transport-security", "max-age=1"),))
    target = WeightedCluster("c", response_headers=hsts) if where == "cluster" else "c"
    refusing = route(
        forward(target),
        filters=(Fault(abort=FaultAbort(Percent(1_000_000), http_status=403)),),
        response_headers=hsts if where == "route" else HeaderOperations(),
    )
    proxy = await RunningProxy.start(nursery, gateway(refusing, endpoints={"c": [A]}))
    got = await proxy.get()
    assert (got.status, got.header("strict-transport-security")) == (403, "max-age=1")


@pytest.mark.parametrize("trailers", [False, True], ids=["head", "trailers"])
async def test_the_proxy_keeps_the_load_that_an_endpoint_reports(nursery, autojump_clock, trailers):
    utilization = BackendUtilization(stabilization=0.0)
    proxy = await RunningProxy.start(nursery, gateway_to(A, http2=trailers, utilization=utilization))
    grpc, status = (b"content-type", b"application/grpc"), (b"grpc-status", b"0")
    report = (b"endpoint-load-metrics", b"TEXT application_utilization=0.5,rps_fractional=10")
    behaviour = answer(200, b"m", [grpc], trailers=[status, report]) if trailers else answer(200, b"", [report])
    await proxy.upstream(A, behaviour=behaviour)
    await proxy.client.post(proxy.address(), "/s/m", b"x", headers=[grpc] if trailers else [], http2=trailers)
    (host,) = proxy.engine.upstreams["c"].hosts.values()
    assert host.load is not None
    assert host.load.weight(trio.current_time())


WAITING = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n"


@pytest.mark.parametrize("up", [False, True], ids=["to-h1", "to-h2"])
@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
@pytest.mark.parametrize(("behaviour", "status", "before"), [(early(401), 401, []), (answer(201), 201, [100])])
async def test_the_server_decides(nursery, autojump_clock, down, up, behaviour, status, before):
    proxy, backend = await with_backend(nursery, gateway_to(A, http2=up), behaviour)
    client = await proxy.client.connection(proxy.address(), http2=down)
    stream, informed = client.open(), InformationalLog()
    await stream.send_head(
        RequestHead(b"POST", b"/", b"a", Headers.of([(b"expect", b"100-continue")]), length=5), end=False
    )
    if before:
        nursery.start_soon(send_after_continue, stream, informed)
    assert (await stream.receive_head(informed)).status == status
    assert [status for status, _ in informed.heard] == before
    assert backend.requests[0].headers.get(b"expect") is None, "the HTTP code has read it"
    assert bytes(backend.requests[0].body) == (b"hello" if before else b"")


async def send_after_continue(stream, informed) -> None:
    await informed.arrived.wait()
    await stream.send(b"hello", end=True)


async def test_a_client_that_does_not_wait_needs_no_permission(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A), answer(201))
    connection = await proxy.connect(WAITING + b"hello")
    assert (await connection.receive()).startswith(b"HTTP/1.1 201 ")
    assert bytes(backend.requests[0].body) == b"hello"


async def test_another_attempt_also_leaves_the_decision_to_the_server(nursery, autojump_clock):
    proxy, backend = await with_backend(nursery, gateway_to(A, retry=RetryPolicy(attempts=1, on=("5xx",))), answer(201))
    backend.script(early(503))
    connection = await proxy.connect(WAITING)
    assert await connection.receive() == b"HTTP/1.1 100 Continue\r\n\r\n"
    await connection.send(b"hello")
    assert (await connection.receive()).startswith(b"HTTP/1.1 201 ")
    assert [bytes(each.body) for each in backend.requests] == [b"", b"hello"]
