"""A backend with a DNS name and a long TTL moves. ``tests/net/dns/test_resolver.py`` has the cache of other clients."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Discovery
from tests.robustness.silent_sources.network import FIRST, SECOND, holds_within
from tests.support.builders.snapshots import cluster, forward, gateway, route, tcp
from tests.support.fakes.backends import hang
from tests.support.fakes.connections import FakeNameService
from tests.support.mesh.engine import RunningProxy

pytestmark = pytest.mark.slow

FAULTS = ["refuses", "is switched off", "hangs", "has no name for a while"]


async def start_proxy(nursery, names, kind: str) -> RunningProxy:
    made = cluster("c", discovery=Discovery.DNS, logical_dns=kind == "logical")
    endpoints = {"c": ["api:9000"]}
    if kind == "tcp":
        return await RunningProxy.start(nursery, tcp(("c", 1), endpoints=endpoints, more=[made]), resolver=names)
    config = gateway(route(forward("c", timeout=2.0)), clusters=[made], endpoints=endpoints)
    return await RunningProxy.start(nursery, config, resolver=names)


async def request(proxy: RunningProxy) -> None:
    with trio.move_on_after(3), suppress(MeshdError):
        await proxy.get()


# A TCP proxy cannot know that a server hangs.
@pytest.mark.parametrize(
    ("kind", "fault"),
    [(kind, fault) for kind in ("strict", "logical", "tcp") for fault in FAULTS if (kind, fault) != ("tcp", "hangs")],
)
@pytest.mark.sample(4)
async def test_failures_cause_a_lookup(nursery, autojump_clock, kind, fault):
    names = FakeNameService(FIRST, ttl=600)
    proxy = await start_proxy(nursery, names, kind)
    old, new = [await proxy.upstream(str(Address(host, 9000))) for host in (FIRST, SECOND)]
    await request(proxy)
    assert old.requests
    if fault == "hangs":
        old.default = hang()
    else:
        old.stop()
    if fault == "is switched off":
        proxy.network.silent.add(FIRST)

    async def reaches_new() -> bool:
        await request(proxy)
        return bool(new.requests)

    if fault == "has no name for a while":
        names.answer = ()
        assert not await holds_within(70, reaches_new)
    names.answer = (SECOND,)
    assert await holds_within(15, reaches_new)


async def test_the_rate_of_lookups_is_limited(nursery, autojump_clock):
    names = FakeNameService(FIRST, ttl=600)
    proxy = await start_proxy(nursery, names, "strict")
    for _ in range(100):
        await request(proxy)
        await trio.sleep(0.2)
    backend = await proxy.upstream(f"{FIRST}:9000")
    for _ in range(20):
        await request(proxy)
        await trio.sleep(10)
    assert backend.requests
    assert names.asked == [0, 1, 3, 7, 12, 17, 22]
