"""An API server that works, but cannot send everything: unreadable types, too many requests, large objects."""

from __future__ import annotations

import json

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.control.sources.kubernetes import client, source
from meshd.control.sources.supervisor import State
from meshd.errors import ConfigError
from meshd.net.clients.service import Limits, Service
from tests.support.fakes.backends import answer
from tests.support.fakes.kubernetes import PATHS, SERVICE, RunningSource, make_source, routes

SECRET = "kubernetes://default/Secret/door"


@pytest.fixture
async def cluster(nursery: trio.Nursery) -> RunningSource:
    cluster = await make_source(nursery)
    cluster.server.put("VirtualService", "a")
    cluster.server.put("Secret", "door")
    return cluster


@pytest.mark.parametrize("status", [500, 503, 400])
async def test_a_mesh_starts_without_secrets_that_cannot_be_decrypted(
    cluster: RunningSource, status: int, autojump_clock: MockClock
) -> None:
    cluster.server.refuse["secrets"] = status
    await cluster.start()
    await trio.sleep(10)
    assert cluster.names == routes("a")
    state, problem = cluster.state
    assert state is State.WORKING
    assert f"the API server responded with status {status}: secrets: no" in problem
    cluster.server.put("VirtualService", "b")
    await trio.sleep(0.1)
    assert cluster.names == routes("a", "b")
    cluster.server.refuse.clear()
    await trio.sleep(client.BUSY_BACKOFF.maximum + 1)
    assert cluster.names == {*routes("a", "b"), SECRET}
    assert cluster.state == (State.WORKING, "")


async def test_a_server_with_such_secrets_never_becomes_ready(
    cluster: RunningSource, autojump_clock: MockClock
) -> None:
    cluster.server.refuse |= {"secrets": 500, "watch secrets": 429}
    cluster.server.failed_checks = ("informer-sync", "poststarthook/storage-readiness")
    await cluster.start()
    assert cluster.sets == [], "it may only be starting"
    await trio.sleep(30)
    assert cluster.names == routes("a")
    assert cluster.state[0] is State.WORKING


async def test_a_server_without_its_definitions_is_not_ready(cluster: RunningSource, autojump_clock: MockClock) -> None:
    cluster.server.failed_checks = ("poststarthook/crd-informer-synced",)
    await cluster.start()
    await trio.sleep(30)
    assert cluster.sets == []
    cluster.server.failed_checks = ()
    await trio.sleep(30)
    assert cluster.names == {*routes("a"), SECRET}


async def test_a_type_that_becomes_unreadable_stays_and_stops_no_other(
    cluster: RunningSource, autojump_clock: MockClock
) -> None:
    await cluster.start()
    cluster.server.refuse["secrets"] = 500
    cluster.server.end_watches("secrets")
    for name in "bcd":
        await trio.sleep(20)
        cluster.server.put("VirtualService", name)
        await trio.sleep(0.1)
        assert cluster.names == {*routes("a", *"bcd"[: "bcd".index(name) + 1]), SECRET}
    assert "The last known secrets stay in use" in cluster.state[1]
    assert cluster.status.failures == 0


@pytest.mark.parametrize("kind", ["Service", "AuthorizationPolicy"])
async def test_no_mesh_starts_without_its_services_and_policies(
    cluster: RunningSource, kind: str, autojump_clock: MockClock
) -> None:
    plural = PATHS[kind].rpartition("/")[2]
    cluster.server.refuse[plural] = 500
    await cluster.start()
    await trio.sleep(20)
    assert cluster.sets == []
    assert cluster.state == (State.FAILING, f"the API server responded with status 500: {plural}: no")
    cluster.server.refuse.clear()
    await trio.sleep(10)
    assert cluster.names == {*routes("a"), SECRET}


@pytest.mark.slow
async def test_a_server_that_sends_nothing_has_failed(cluster: RunningSource, autojump_clock: MockClock) -> None:
    await cluster.start()
    cluster.server.refuse |= {path.rpartition("/")[2]: 500 for path in PATHS.values()}
    cluster.server.end_watches("")
    await trio.sleep(40)
    assert cluster.state[0] is State.FAILING
    assert cluster.names == {*routes("a"), SECRET}


@pytest.mark.slow
async def test_a_busy_server_is_not_read_again(cluster: RunningSource, autojump_clock: MockClock) -> None:
    await cluster.start()
    lists = len(cluster.server.asked("limit="))
    cluster.server.refuse["virtualservices"] = 429
    cluster.server.end_watches("virtualservices")
    watches = len(cluster.server.asked("virtualservices?watch="))
    await trio.sleep(60)
    assert len(cluster.server.asked("virtualservices?watch=")) - watches < 10
    cluster.server.headers = ((b"retry-after", b"40"),)
    await trio.sleep(30)
    watches = len(cluster.server.asked("virtualservices?watch="))
    await trio.sleep(80)
    assert len(cluster.server.asked("virtualservices?watch=")) - watches <= 2, "the server has demanded 40 s"
    cluster.server.put("VirtualService", "b")
    cluster.server.refuse.clear()
    await trio.sleep(50)
    assert cluster.names == {*routes("a", "b"), SECRET}
    assert len(cluster.server.asked("limit=")) == lists, "its version is still valid"
    assert cluster.state == (State.WORKING, "")


async def test_a_credential_that_is_missing_for_a_moment(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    there = True

    def read() -> Service:
        if not there:
            raise ConfigError("the token file is empty")
        return SERVICE

    cluster = await make_source(nursery, read=read)
    cluster.server.put("VirtualService", "a")
    await cluster.start()
    there = False
    cluster.server.end_watches("virtualservices")
    await trio.sleep(5)
    there = True
    cluster.server.refuse["virtualservices"] = 401
    await trio.sleep(3)
    cluster.server.refuse.clear()
    cluster.server.put("VirtualService", "b")
    await trio.sleep(5)
    assert cluster.names == routes("a", "b")
    assert cluster.status.failures == 0


async def test_large_objects_come_in_smaller_pages(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    cluster = await make_source(nursery, read=lambda: attrs.evolve(SERVICE, limits=Limits(body=10_000)))
    cluster.server.page = 100
    for number in range(25):
        cluster.server.put("Secret", f"s{number}", data={"tls.crt": "YQ==", "tls.key": "Yg==" * 100})
    await cluster.start()
    assert len(cluster.sets[-1].entries) == 25
    assert [each.partition("limit=")[2].partition("&")[0] for each in cluster.server.asked("secrets?limit")] == [
        "100",
        *["10"] * 3,
    ]


@pytest.mark.parametrize("body", [{}, {"metadata": {"resourceVersion": "7"}}, {"metadata": {}, "items": []}])
async def test_an_incomplete_list_removes_nothing(
    cluster: RunningSource, body: object, autojump_clock: MockClock
) -> None:
    await cluster.start()
    whole = cluster.server.behave

    async def behave(stream: object, received: object) -> None:
        lists = b"virtualservices?limit" in received.target  # type: ignore[attr-defined]
        await (answer(200, json.dumps(body).encode()) if lists else whole)(stream, received)  # type: ignore[arg-type]

    cluster.server.upstream.default = behave
    cluster.server.oldest = cluster.server.version = 500
    cluster.server.wake()
    await trio.sleep(30)
    assert cluster.names == {*routes("a"), SECRET}
    assert "sends a list without" in cluster.state[1]


async def test_types_of_a_server_that_is_not_ready_stay(cluster: RunningSource, autojump_clock: MockClock) -> None:
    await cluster.start()
    del cluster.server.objects[PATHS["VirtualService"]]
    cluster.server.refuse["readyz"] = 500
    await trio.sleep(2 * source.KIND_REMOVAL_DELAY)
    assert cluster.names == {*routes("a"), SECRET}
    cluster.server.refuse.clear()
    await trio.sleep(2 * source.DISCOVERY_INTERVAL)
    assert cluster.names == {SECRET}
