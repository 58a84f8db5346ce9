"""Every copy of remote state, with every fault of its source."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from meshd.net.clients.etcd import WatchBatch
from meshd.policy.jwt import jwks
from tests.robustness.silent_sources.copies import (
    COPIES,
    ControlPlaneName,
    ControlPlanes,
    EtcdMembers,
    KeySet,
    Kubernetes,
    start_copy,
)
from tests.robustness.silent_sources.network import FIRST, SECOND, SERVERS, holds_within

pytestmark = pytest.mark.slow

FAULTS = {
    "the first server hangs": lambda sources: sources.hang(FIRST),
    "the connections are lost": lambda sources: sources.lose_connections(),
    "the source moves": lambda sources: sources.move(FIRST, SECOND),
}
RECOVERY = 90.0
"""Longer than the longest pause after failures."""


@pytest.fixture(params=COPIES, ids=lambda kind: kind.__name__)
async def copy(request, sources):
    return await start_copy(request.param, sources)


async def test_a_quiet_source_is_no_failure_and_its_changes_arrive(copy, autojump_clock):
    assert not await holds_within(20, copy.is_reported)
    copy.change()
    assert await holds_within(copy.interval + 1, copy.is_current)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.sample(12)
async def test_a_silent_server_is_replaced(copy, sources, fault, autojump_clock):
    FAULTS[fault](sources)
    copy.change()
    assert await holds_within(copy.interval + copy.timeout, copy.is_current)


@pytest.mark.parametrize("fault", ["all servers hang", "the responses are damaged"])
@pytest.mark.sample(8)
async def test_a_failed_source_is_reported_and_its_copy_stays(copy, sources, fault, autojump_clock):
    if fault == "all servers hang":
        sources.hang(*SERVERS)
    else:
        await sources.send_garbage()
    copy.change()
    assert await holds_within(copy.interval + copy.timeout, copy.is_reported)
    assert await copy.read_version() == 1
    sources.repair()
    assert await holds_within(RECOVERY, copy.is_current)


async def test_an_etcd_member_without_a_leader_is_left(sources, autojump_clock):
    copy = await start_copy(EtcdMembers, sources)
    copy.etcd.leaderless = {FIRST}
    copy.change()
    assert await holds_within(copy.timeout, copy.is_current)
    sources.hang(SECOND)
    assert await copy.connect().probe_members() == {
        "etcd at first": "etcd at first responded with status 503: etcdserver: no leader",
        "etcd at second": "etcd at second did not respond: no response within 5 s",
    }


@pytest.mark.parametrize("change", ["put", "delete", "restore", "another prefix"])
async def test_an_etcd_watch_whose_connection_alone_is_lost(sources, nursery, change, autojump_clock):
    copy = await start_copy(EtcdMembers, sources)
    copy.etcd.put("state/a", b"1")
    revision, batches = len(copy.etcd.history), []

    async def watch() -> None:
        batches.append(await copy.connect().wait_events("state/", revision))

    nursery.start_soon(watch)
    await trio.sleep(1)
    sources.wires(FIRST)[-1].stall()
    {
        "put": partial(copy.etcd.put, "state/a", b"2"),
        "delete": partial(copy.etcd.put, "state/a", None),
        "restore": copy.etcd.history.pop,
        "another prefix": partial(copy.etcd.put, "other", b""),
    }[change]()
    await trio.sleep(copy.timeout)
    assert batches == ([] if change == "another prefix" else [WatchBatch(None, revision)])


async def test_a_load_balancer_leads_the_watches_of_kubernetes_to_a_hung_server(sources, autojump_clock):
    copy = await start_copy(Kubernetes, sources)
    await trio.sleep(5)
    requests = [each for each in copy.upstreams[0].requests if b"watch=" in each.target]
    assert {each.version for each in requests} == {"HTTP/2"}
    # The other connections, which are older, still work.
    sources.wires(FIRST)[-1].stall()
    copy.change()
    await trio.sleep(1)
    assert not await copy.is_current()
    assert await holds_within(copy.timeout - 1, copy.is_current)
    assert not await copy.is_reported()


@pytest.mark.parametrize(("check", "reported"), [("etcd", True), ("shutdown", False)])
async def test_an_api_server_that_is_not_ready(sources, check, reported, autojump_clock):
    copy = await start_copy(Kubernetes, sources)
    copy.server.failed_checks = (check,)
    assert await holds_within(copy.timeout, copy.is_reported) is reported


@pytest.mark.parametrize("kind", [ControlPlanes, ControlPlaneName])
async def test_a_certificate_is_renewed_while_a_control_plane_hangs(sources, kind, autojump_clock):
    copy = await start_copy(kind, sources)
    expiry = copy.proxy.agent.status.certificate_expiry
    sources.hang(FIRST)
    autojump_clock.jump(0.7 * (expiry - sources.clock()))
    await trio.sleep(copy.timeout)
    assert copy.proxy.agent.status.certificate_expiry > expiry


async def test_keys_that_cannot_be_confirmed_for_a_week_are_removed(sources, autojump_clock):
    copy = await start_copy(KeySet, sources)
    sources.hang(*SERVERS)
    autojump_clock.jump(jwks.MAX_AGE - 60)
    assert await copy.read_version() == 1
    autojump_clock.jump(120)
    assert await copy.read_version() == 0
