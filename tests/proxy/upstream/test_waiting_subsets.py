"""Calls wait for a service, although a release replaces its cluster with subsets."""

from __future__ import annotations

import pytest
import trio

from meshd.net.http.headers import RequestHead
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import A, B, cluster, forward, gateway, route
from tests.support.fakes.backends import read_answer
from tests.support.mesh.engine import RunningProxy

LIMITS = ProxyLimits(endpoint_wait=4.0)


def of_subset(subset, *endpoints):
    name = f"outbound|80|{subset}|shop"
    return gateway(route(forward(name)), clusters=[cluster(name)], endpoints={name: endpoints})


@pytest.mark.parametrize(("first", "second"), [("", "rollout_stable"), ("rollout_canary", "")])
async def test_a_call_waits_for_its_service_while_releases_begin_and_end(nursery, autojump_clock, first, second):
    proxy = await RunningProxy.start(nursery, of_subset(first, A), limits=LIMITS)
    proxy.apply(of_subset(second))
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"a", length=None), b"order", end=True)
    await trio.sleep(1)
    await proxy.upstream(B)
    proxy.apply(of_subset(first, B))
    assert (await read_answer(stream)).status == 200


async def test_a_call_that_waits_at_two_clusters_returns_its_slot(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, of_subset("rollout_stable", A), limits=LIMITS)
    stream = await proxy.begin(RequestHead(b"POST", b"/", b"a", length=None), b"order", end=True)
    await trio.sleep(1)
    proxy.apply(of_subset("", B))
    await trio.sleep(1)
    await proxy.upstream(B)
    assert (await read_answer(stream)).status == 200
