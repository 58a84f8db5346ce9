"""Copies of requests: what they are like, and that nobody ever waits for one."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import Percent
from meshd.protocol.snapshot.route import Mirror, Rewrite
from meshd.proxy.http import subrequests
from tests.support.builders.snapshots import A, B, C, cluster, forward, gateway, route
from tests.support.fakes.backends import answer, early, hang, read_answer, reset
from tests.support.mesh.engine import RunningProxy, active_requests, with_backend

ALL = Percent(1_000_000)


def copying(*to: Mirror, clusters=(), **more: object):
    """Everything to ``a``, and copies."""
    action = forward("a", mirrors=to or (Mirror("b", ALL),), **more)
    return gateway(route(action), clusters=clusters, endpoints={"a": [A], "b": [B], "c": [C]})


def outcomes(proxy: RunningProxy) -> dict[str, int]:
    """What became of copies."""
    lines = [line for line in proxy.metrics().splitlines() if line.startswith("meshd_mirrored_requests_total{")]
    counted = {line.partition('outcome="')[2].partition('"')[0]: int(float(line.split()[-1])) for line in lines}
    return {outcome: count for outcome, count in counted.items() if count}


async def test_a_copy_goes_where_the_request_goes(nursery, autojump_clock):
    rewritten = {"rewrite": Rewrite(prefix="/new", host="shop")}
    proxy = await RunningProxy.start(nursery, copying(**rewritten))
    real, mirror = await proxy.upstream(A), await proxy.upstream(B, behaviour=answer(500, b"x" * 100_000))
    got = await proxy.client.post(Address("10.9.9.9", 80), "/old?q=1", b"body", headers=[(b"x-own", b"1")])
    assert (got.status, got.body) == (200, A.encode())
    await trio.testing.wait_all_tasks_blocked()
    (copied,), (seen,) = mirror.requests, real.requests
    for part in ("method", "target", "authority", "body"):
        assert getattr(copied, part) == getattr(seen, part), part
    assert (copied.target, copied.authority) == (b"/newold?q=1", b"shop")
    expected = dict(seen.headers.items()) | {b"x-envoy-internal": b"true", b"x-forwarded-for": b"127.0.0.1,10.9.9.9"}
    assert dict(copied.headers.items()) == expected
    assert outcomes(proxy) == {"answered": 1}
    assert len(await proxy.logs()) == 1
    assert 'response_code="500"' not in proxy.metrics()


async def test_a_missing_mirror_is_in_the_log(nursery, autojump_clock, caplog):
    proxy, _ = await with_backend(nursery, copying(Mirror("outbound|80||nobody.default.svc.cluster.local", ALL)))
    for _ in range(3):
        assert (await proxy.get()).status == 200
    [record] = [record for record in caplog.records if record.message == "mirrored requests are lost"]
    assert "nobody.default.svc.cluster.local does not exist" in record.reason
    assert outcomes(proxy) == {"failed": 3}


@pytest.mark.slow
async def test_several_mirrors_have_their_own_shares(nursery, autojump_clock):
    proxy, _ = await with_backend(nursery, copying(Mirror("b", Percent(500_000)), Mirror("c", Percent(100_000))))
    b, c = await proxy.upstream(B), await proxy.upstream(C)
    for _ in range(100):
        await proxy.get()
    await trio.testing.wait_all_tasks_blocked()
    assert 35 < len(b.requests) < 65
    assert 3 < len(c.requests) < 20


@pytest.mark.parametrize(
    ("behaviour", "outcome"), [(answer(delay=30), "answered"), (hang(), "failed"), (reset(), "failed")]
)
async def test_nobody_waits_for_a_copy(nursery, autojump_clock, behaviour, outcome):
    proxy = await RunningProxy.start(nursery, copying())
    real, mirror = await proxy.upstream(A), await proxy.upstream(B, behaviour=behaviour)
    for _ in range(3):
        got = await proxy.get()
        assert (got.status, got.at) == (200, 0.0)
    assert real.connections == 1
    await trio.sleep(subrequests.RESPONSE_TIMEOUT + 1)
    assert outcomes(proxy) == {outcome: 3}
    assert active_requests(proxy.engine) == 0
    assert len(mirror.requests) == 3


async def test_a_route_s_timeout_is_its_mirrors_too(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, copying(timeout=2.0), backends=[A])
    await proxy.upstream(B, behaviour=hang())
    await proxy.get()
    await trio.sleep(2.5)
    assert outcomes(proxy) == {"failed": 1}


@pytest.mark.parametrize("http2", [False, True])
async def test_a_body_is_copied_as_it_comes(nursery, autojump_clock, monkeypatch, http2):
    monkeypatch.setattr(subrequests, "MAX_COPY_BACKLOG", 500_000)
    proxy = await RunningProxy.start(nursery, copying(clusters=[cluster("b", http2=True)]))
    real, mirror = await proxy.upstream(A), await proxy.upstream(B)
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"x", length=None), b"one", end=False, http2=http2)
    await trio.sleep(1)
    assert [each.at for each in (*real.requests, *mirror.requests)] == [0.0, 0.0]
    for _ in range(12):
        await stream.send(b"x" * 100_000)
    await stream.send_trailers(Headers.of([(b"x-sum", b"1")]))
    assert (await read_answer(stream)).status == 200
    await trio.testing.wait_all_tasks_blocked()
    (seen,), (copied,) = real.requests, mirror.requests
    assert copied.whole
    assert copied.body == seen.body == b"one" + b"x" * 1_200_000
    assert copied.trailers is not None
    assert list(copied.trailers.items()) == [(b"x-sum", b"1")]
    assert outcomes(proxy) == {"answered": 1}


async def test_a_copy_that_cannot_keep_up_is_given_up(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr(subrequests, "MAX_COPY_BACKLOG", 500_000)

    async def deaf(stream, received):
        await trio.sleep_forever()

    proxy, real = await with_backend(nursery, copying())
    await proxy.upstream(B, behaviour=deaf)
    got = await proxy.client.post(proxy.address(), "/", b"x" * 2_000_000)
    assert (got.status, got.at, len(real.requests[0].body)) == (200, 0.0, 2_000_000)
    await trio.testing.wait_all_tasks_blocked()
    assert outcomes(proxy) == {"dropped": 1}
    assert active_requests(proxy.engine) == 0


async def test_a_request_that_breaks_off_is_no_whole_copy(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, copying(), backends=[A])
    mirror = await proxy.upstream(B)
    connection = await proxy.connect(b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
    await trio.sleep(1)
    connection.close()
    await trio.sleep(1)
    (copied,) = mirror.requests
    assert (copied.body, copied.whole) == (b"abc", False)
    assert outcomes(proxy) == {"dropped": 1}


async def test_an_early_answer_ends_the_copy_and_not_the_request(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, copying(), backends=[A])
    await proxy.upstream(B, behaviour=early())
    parts = [b"x" * 100_000] * 10
    assert (await proxy.request("POST", "/", parts=parts)).status == 200
    await trio.testing.wait_all_tasks_blocked()
    assert outcomes(proxy) == {"answered": 1}


async def test_limits_drop_copies_and_nothing_else(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr(subrequests, "MAX_MIRROR_COPIES", 3)
    to = (Mirror("b", ALL), Mirror("c", ALL), Mirror("nowhere", ALL))
    proxy, _ = await with_backend(nursery, copying(*to, clusters=[cluster("b", max_requests=1)]))
    b, c = await proxy.upstream(B, behaviour=hang()), await proxy.upstream(C, behaviour=hang())
    for _ in range(5):
        assert (await proxy.get()).status == 200
        await trio.testing.wait_all_tasks_blocked()
    assert (len(b.requests), len(c.requests)) == (1, 3)
    page = proxy.metrics()
    assert 'meshd_mirrored_requests_total{cluster="b",outcome="dropped"} 4' in page
    assert 'meshd_mirrored_requests_total{cluster="c",outcome="dropped"} 2' in page
    assert 'meshd_mirrored_requests_total{cluster="nowhere",outcome="failed"} 5' in page


async def test_a_drain_does_not_wait_for_copies(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, copying(), backends=[A])
    mirror = await proxy.upstream(B, behaviour=hang())
    await proxy.get(headers=[(b"connection", b"close")])
    await trio.testing.wait_all_tasks_blocked()
    assert mirror.open == 1
    await proxy.engine.drain()
    await trio.testing.wait_all_tasks_blocked()
    assert (trio.current_time(), mirror.open) == (0.0, 0)
