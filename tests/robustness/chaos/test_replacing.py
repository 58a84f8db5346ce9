"""Servers are replaced under load, and nobody notices: versions that follow each other, a last server that leaves."""

from __future__ import annotations

from collections import Counter

import pytest
import trio

from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.cluster import Discovery
from meshd.protocol.snapshot.route import RetryPolicy
from tests.robustness.chaos.fleet import PROTOCOLS, Fleet, Server
from tests.support.builders.snapshots import gateway_to
from tests.support.mesh.engine import RunningProxy


async def replace(fleet: Fleet, old: Server, *, hasty: bool) -> None:
    """One server by a new one. ``hasty``: the old one ends before its callers hear of it."""
    await fleet.add()
    fleet.tell()
    await trio.sleep(0.2)
    fleet.servers.remove(old)
    if not hasty:
        fleet.tell()
    await old.proxy.engine.drain(5.0)
    old.kill_sidecar()
    old.kill_app()
    if hasty:
        await trio.sleep(1.0)
        fleet.tell()


@pytest.mark.slow
@pytest.mark.parametrize("hasty", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["", "hasty"])
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.sample(1)
async def test_three_versions_follow_each_other(nursery, autojump_clock, protocol, hasty) -> None:
    fleet = Fleet(nursery, protocol)
    await fleet.start(2 if hasty else 1)

    async def happening() -> None:
        for _ in range(3):
            for old in list(fleet.servers):
                await replace(fleet, old, hasty=hasty)

    tally = await fleet.under_load(happening, callers=2)
    assert tally.lost == {}
    assert tally.answered > 10
    assert len(fleet.caller.engine.upstreams["ratings"].leaving) == 0


@pytest.mark.slow
async def test_a_name_that_fails_and_changes_under_load(nursery, autojump_clock) -> None:
    names = StaticResolver({"api": ["10.0.0.1"]})
    snapshot = gateway_to("api:80", retry=RetryPolicy(), discovery=Discovery.DNS)
    proxy = await RunningProxy.start(nursery, snapshot, resolver=names)
    old, new = await proxy.upstream("10.0.0.1:80"), await proxy.upstream("10.0.0.2:80")
    answers = Counter()
    for now in (["10.0.0.1"], [], ["10.0.0.2"], ["10.0.0.2", "10.0.0.3"], []):
        names.names["api"] = now
        for _ in range(15):
            await trio.sleep(10)
            answers[(await proxy.get()).status] += 1
        if now == ["10.0.0.2"]:
            old.stop()
    assert answers == {200: 75}
    assert len(new.requests) > 30


async def test_the_last_server_leaves_and_another_comes(nursery, autojump_clock) -> None:
    fleet = Fleet(nursery, "HTTP/1.1")
    await fleet.start(1)
    (old,) = fleet.servers
    fleet.servers.clear()
    fleet.tell()
    got = await fleet.call()
    assert (got.status, (got.header("x-meshd-reason") or "")[:4]) == (503, "UH; ")
    await fleet.add()
    fleet.tell()
    old.kill_sidecar()
    assert (await fleet.call()).status == 200
