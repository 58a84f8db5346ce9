"""Routes with statistics of their own."""

from __future__ import annotations

import re

import attrs

from meshd.protocol.snapshot.route import RetryPolicy
from tests.support.builders.snapshots import A, forward, gateway, route
from tests.support.fakes.backends import answer, hang
from tests.support.mesh.engine import RunningProxy, with_backend


def numbers(proxy: RunningProxy) -> dict[str, float]:
    """The series of ``pay``, by their names and codes."""
    found = {}
    for line in proxy.metrics().splitlines():
        series = re.fullmatch(r'envoy_vhost_route_(\w+)\{envoy_virtual_host="vh",envoy_route="pay"(.*)\} (\S+)', line)
        if series and "bucket" not in series[1]:
            found[series[1] + "".join(re.findall(r'code(?:_class)?="(\d+)"', series[2]))] = float(series[3])
    return found


async def test_a_route_that_asks_is_counted_by_itself(nursery, autojump_clock):
    retry = RetryPolicy(attempts=1, on=("5xx",))
    critical = attrs.evolve(route(forward("a", retry=retry, timeout=2.0), "/pay"), stat_prefix="pay")
    proxy, backend = await with_backend(nursery, gateway(critical, route(forward("a")), endpoints={"a": [A]}))
    backend.script(answer(503), answer(delay=0.5), answer(404), hang())
    assert [(await proxy.get("/pay")).status for _ in range(3)] == [200, 404, 504]
    await proxy.get("/other")
    found = numbers(proxy)
    assert found.pop("upstream_rq_time_sum") > 2500
    assert found == {
        "upstream_rq_total": 4,
        "upstream_rq_retry": 1,
        "upstream_rq_timeout": 1,
        "upstream_rq_time_count": 3,
        "upstream_rq_xx2": 1,
        "upstream_rq_xx4": 1,
        "upstream_rq_xx5": 1,
        "upstream_rq200": 1,
        "upstream_rq404": 1,
        "upstream_rq504": 1,
    }


async def test_where_no_route_asks_there_are_none(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, gateway(route(forward("a")), endpoints={"a": [A]}))
    assert "envoy_vhost" not in proxy.metrics()
