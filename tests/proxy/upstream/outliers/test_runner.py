"""A host that keeps failing is left alone, and taken back: seen by clients, in the log, in the metrics."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.cluster import Discovery, OutlierDetection
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import A, B, C, cluster, gateway_to, tcp
from tests.support.fakes.backends import answer, hang, pieces, reset
from tests.support.mesh.engine import RunningProxy, with_backend


def watched(*addresses: str, more: Mapping[str, object] | None = None, **settings: object):
    given = {"max_ejection_percent": 100, "consecutive_5xx": 2, **settings}
    detection = OutlierDetection(**given)  # type: ignore[arg-type]
    return gateway_to(*addresses, timeout=1.0, outlier_detection=detection, **(more or {}))


def out(proxy: RunningProxy) -> list[str]:
    hosts = proxy.engine.upstreams["c"].hosts.values()
    return [host.name for host in hosts if host.base is None and not host.healthy]


async def ask(proxy: RunningProxy, count: int) -> list[int]:
    """Statuses of requests, one after the other."""
    return [(await proxy.get()).status for _ in range(count)]


async def test_traffic_goes_round_a_host_that_fails_until_its_time_is_over(nursery, autojump_clock) -> None:
    proxy, broken = await with_backend(nursery, watched(A, B, C), answer(500), backends=[B, C])
    assert (await ask(proxy, 30)).count(500) == 2
    assert out(proxy) == [A]
    assert 'meshd_outlier_ejections_total{cluster="c",reason="consecutive_5xx"} 1' in proxy.metrics()
    assert 'meshd_outlier_ejected_hosts{cluster="c"} 1' in proxy.metrics()
    await trio.sleep(29)
    assert await ask(proxy, 10) == [200] * 10
    broken.default = answer()
    await trio.sleep(1.5)
    assert out(proxy) == []
    before = len(broken.requests)
    assert await ask(proxy, 30) == [200] * 30
    assert len(broken.requests) > before
    assert 'meshd_outlier_ejected_hosts{cluster="c"} 0' in proxy.metrics()


async def test_when_all_are_out_the_answer_says_so(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, watched(A, B))
    assert await ask(proxy, 5) == [503] * 5
    await trio.sleep(0.5)
    refused = await proxy.get()
    assert refused.headers.get(b"x-meshd-reason") == b"UH"
    last = (await proxy.logs())[-1]
    assert last["response_flags"] == "UH"
    reason = str(last)
    assert "2 of 2 hosts are ejected: 10.0.0.1:9080 after 2 errors in a row, for 30 s more; 10.0.0.2:9080" in reason


async def test_too_few_healthy_hosts_are_no_reason_to_ask_them_alone(nursery, autojump_clock) -> None:
    proxy, _ = await with_backend(nursery, watched(A, B, min_health_percent=60), answer(500), backends=[B])
    statuses = await ask(proxy, 40)
    assert out(proxy) == [A]
    assert statuses.count(500) > 10


async def test_more_than_may_go_stay_and_are_counted(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, watched(A, B, max_ejection_percent=50))
    assert await ask(proxy, 8) == [503] * 8
    assert len(out(proxy)) == 1
    assert 'meshd_outlier_ejections_refused_total{cluster="c"} ' in proxy.metrics()


GRPC = b"application/grpc"


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("behaviour", "settings", "kind"),
    [
        (reset(), {"consecutive_gateway_errors": 2, "consecutive_5xx": 0}, GRPC),
        # What is cut off was an answer, and then an error.
        (pieces([b"a"], length=2, cut=True), {"consecutive_5xx": 1}, GRPC),
        (answer(429), {"error_codes": (429,)}, b"text/plain"),
        (answer(200, b"", [(b"grpc-status", b"14")]), {"consecutive_gateway_errors": 2, "consecutive_5xx": 0}, GRPC),
    ],
)
async def test_other_failures_count_too(nursery, autojump_clock, behaviour, settings, kind) -> None:
    proxy, _ = await with_backend(nursery, watched(A, **settings), behaviour)
    for _ in range(2):
        with contextlib.suppress(ConnectionLost):
            await proxy.client.post(proxy.address(), "/s/m", b"x", headers=[(b"content-type", kind)])
    assert out(proxy) == [A]


async def test_a_gateway_of_bytes_leaves_out_who_cannot_be_reached(nursery, autojump_clock) -> None:
    detection = OutlierDetection(consecutive_5xx=2, max_ejection_percent=100)
    snapshot = tcp(("c", 1), endpoints={"c": [A, B]}, more=[cluster("c", outlier_detection=detection)])
    proxy = await RunningProxy.start(nursery, snapshot, backends=[B])
    for _ in range(20):
        connection = await proxy.connect()
        await trio.testing.wait_all_tasks_blocked()
        connection.close()
    assert out(proxy) == [A]


async def test_a_new_configuration_keeps_what_is_known_unless_the_rule_is_another(nursery, autojump_clock) -> None:
    proxy, _ = await with_backend(nursery, watched(A, B), answer(500), backends=[B])
    await ask(proxy, 20)
    assert out(proxy) == [A]
    proxy.apply(watched(A, B, C, more={"max_retries": 7}))
    assert out(proxy) == [A]
    proxy.apply(watched(A, B, consecutive_5xx=3))
    assert out(proxy) == []
    assert 'meshd_outlier_ejected_hosts{cluster="c"} 0' in proxy.metrics()
    counted = sum(host.outcomes.requests for host in proxy.engine.upstreams["c"].hosts.values())
    proxy.apply(gateway_to(A, B))
    assert proxy.engine.upstreams["c"].outliers is None
    assert sum(host.outcomes.requests for host in proxy.engine.upstreams["c"].hosts.values()) == counted == 20


async def test_a_host_with_connections_of_each_client_is_judged_as_one(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, watched(A, more={"proxy_protocol": "V1"}))
    await ask(proxy, 2)
    assert out(proxy) == [A]


async def test_addresses_of_a_name_are_hosts_of_their_own(nursery, autojump_clock) -> None:
    snapshot = watched("web.example:9080", more={"discovery": Discovery.DNS})
    resolver = StaticResolver({"web.example": ("10.0.0.1", "10.0.0.2")})
    proxy, _ = await with_backend(nursery, snapshot, resolver=resolver, limits=ProxyLimits(dns_refresh=5))
    assert {*await ask(proxy, 20)} == {200, 503}
    assert out(proxy) == [B]
    await trio.sleep(12)
    assert out(proxy) == [B], "the name was looked up again"


@pytest.mark.parametrize(("cancelled_after", "ejected"), [(0.49, [A]), (0.3, [])])
async def test_a_grpc_client_that_cancels_at_its_deadline_has_timed_out(
    nursery, autojump_clock, cancelled_after, ejected
):
    proxy, _ = await with_backend(nursery, watched(A), hang())
    for _ in range(2):
        headers = Headers.of([(b"content-type", b"application/grpc"), (b"grpc-timeout", b"500m")])
        stream = await proxy.begin(RequestHead(b"POST", b"/a.B/C", b"example.com", headers), end=True, http2=True)
        await trio.sleep(cancelled_after)
        stream.abort(ConnectionLost("cancelled"))
        await trio.sleep(1)
    assert out(proxy) == ejected
