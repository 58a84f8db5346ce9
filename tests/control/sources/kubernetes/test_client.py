"""An API server that works, but cannot send everything: unreadable types, too many requests, large objects."""

from __future__ import annotations

import json
import time
from random import Random

import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents.source import SourceSet
from meshd.control.sources.kubernetes import client, source
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.control.sources.supervisor import State, Supervisor
from meshd.errors import ConfigError
from meshd.net.clients.service import Limits, Service
from tests.support.fakes.backends import answer
from tests.support.fakes.kubernetes import ADDRESS, PATHS, RunningSource, make_source, routes, serve

SECRET = "kubernetes://default/Secret/door"


@pytest.fixture
async def harness(nursery: trio.Nursery) -> RunningSource:
    harness = make_source(*await serve(nursery), nursery)
    harness.server.put("VirtualService", "a")
    harness.server.put("Secret", "door")
    return harness


@pytest.mark.parametrize("status", [500, 503, 400])
async def test_a_mesh_starts_without_secrets_that_cannot_be_decrypted(
    harness: RunningSource, status: int, autojump_clock: MockClock
) -> None:
    harness.server.refuse["secrets"] = status
    await harness.start()
    await trio.sleep(10)
    assert harness.names == routes("a")
    state, problem = harness.state
    assert state is State.WORKING
    assert f"the API server responded with status {status}: secrets: no" in problem
    harness.server.put("VirtualService", "b")
    await trio.sleep(0.1)
    assert harness.names == routes("a", "b")
    harness.server.refuse.clear()
    await trio.sleep(client.BUSY_BACKOFF.maximum + 1)
    assert harness.names == {*routes("a", "b"), SECRET}
    assert harness.state == (State.WORKING, "")


async def test_a_server_with_such_secrets_never_becomes_ready(
    harness: RunningSource, autojump_clock: MockClock
) -> None:
    harness.server.refuse |= {"secrets": 500, "watch secrets": 429}
    harness.server.failed_checks = ("informer-sync", "poststarthook/storage-readiness")
    await harness.start()
    assert harness.sets == [], "it may only be starting"
    await trio.sleep(30)
    assert harness.names == routes("a")
    assert harness.state[0] is State.WORKING


async def test_a_server_without_its_definitions_is_not_ready(harness: RunningSource, autojump_clock: MockClock) -> None:
    harness.server.failed_checks = ("poststarthook/crd-informer-synced",)
    await harness.start()
    await trio.sleep(30)
    assert harness.sets == []
    harness.server.failed_checks = ()
    await trio.sleep(30)
    assert harness.names == {*routes("a"), SECRET}


async def test_a_type_that_becomes_unreadable_stays_and_stops_no_other(
    harness: RunningSource, autojump_clock: MockClock
) -> None:
    await harness.start()
    harness.server.refuse["secrets"] = 500
    harness.server.end_watches("secrets")
    for name in "bcd":
        await trio.sleep(20)
        harness.server.put("VirtualService", name)
        await trio.sleep(0.1)
        assert harness.names == {*routes("a", *"bcd"[: "bcd".index(name) + 1]), SECRET}
    assert "The last known secrets stay in force" in harness.state[1]
    assert harness.supervisor.status["kubernetes"].failures == 0


@pytest.mark.parametrize("kind", ["Service", "AuthorizationPolicy"])
async def test_no_mesh_starts_without_its_services_and_policies(
    harness: RunningSource, kind: str, autojump_clock: MockClock
) -> None:
    plural = PATHS[kind].rpartition("/")[2]
    harness.server.refuse[plural] = 500
    await harness.start()
    await trio.sleep(20)
    assert harness.sets == []
    assert harness.state == (State.FAILING, f"the API server responded with status 500: {plural}: no")
    harness.server.refuse.clear()
    await trio.sleep(10)
    assert harness.names == {*routes("a"), SECRET}


async def test_a_server_that_sends_nothing_has_failed(harness: RunningSource, autojump_clock: MockClock) -> None:
    await harness.start()
    harness.server.refuse |= {path.rpartition("/")[2]: 500 for path in PATHS.values()}
    harness.server.end_watches("")
    await trio.sleep(40)
    assert harness.state[0] is State.FAILING
    assert harness.names == {*routes("a"), SECRET}


async def test_a_busy_server_is_not_read_again(harness: RunningSource, autojump_clock: MockClock) -> None:
    await harness.start()
    lists = len(harness.server.asked("limit="))
    harness.server.refuse["virtualservices"] = 429
    harness.server.end_watches("virtualservices")
    watches = len(harness.server.asked("virtualservices?watch="))
    await trio.sleep(60)
    assert len(harness.server.asked("virtualservices?watch=")) - watches < 10
    harness.server.headers = ((b"retry-after", b"40"),)
    await trio.sleep(30)
    watches = len(harness.server.asked("virtualservices?watch="))
    await trio.sleep(80)
    assert len(harness.server.asked("virtualservices?watch=")) - watches <= 2, "the server has demanded 40 s"
    harness.server.put("VirtualService", "b")
    harness.server.refuse.clear()
    await trio.sleep(50)
    assert harness.names == {*routes("a", "b"), SECRET}
    assert len(harness.server.asked("limit=")) == lists, "its version is still valid"
    assert harness.state == (State.WORKING, "")


async def test_a_credential_that_is_missing_for_a_moment(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    server, context = await serve(nursery)
    server.put("VirtualService", "a")
    there = True

    def read() -> Service:
        if not there:
            raise ConfigError("the token file is empty")
        return Service("the API server", f"http://{ADDRESS}")

    sets: list[SourceSet] = []
    supervisor = Supervisor([KubernetesSource(read, context)], sets.append, wall_clock=time.time, rng=Random(2))
    nursery.start_soon(supervisor.run)
    await trio.sleep(1)
    there = False
    server.end_watches("virtualservices")
    await trio.sleep(5)
    there = True
    server.refuse["virtualservices"] = 401
    await trio.sleep(3)
    server.refuse.clear()
    server.put("VirtualService", "b")
    await trio.sleep(5)
    assert {entry.file for entry in sets[-1].entries} == routes("a", "b")
    assert supervisor.status["kubernetes"].failures == 0


async def test_large_objects_come_in_smaller_pages(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    server, context = await serve(nursery)
    server.page = 100
    for number in range(25):
        server.put("Secret", f"s{number}", data={"tls.crt": "YQ==", "tls.key": "Yg==" * 100})
    service = Service("the API server", f"http://{ADDRESS}", limits=Limits(body=10_000))
    sets: list[SourceSet] = []
    nursery.start_soon(KubernetesSource(lambda: service, context).run, sets.append)
    await trio.sleep(1)
    assert len(sets[-1].entries) == 25
    assert [each.partition("limit=")[2].partition("&")[0] for each in server.asked("secrets?limit")] == [
        "100",
        *["10"] * 3,
    ]


@pytest.mark.parametrize("body", [{}, {"metadata": {"resourceVersion": "7"}}, {"metadata": {}, "items": []}])
async def test_an_incomplete_list_removes_nothing(
    harness: RunningSource, body: object, autojump_clock: MockClock
) -> None:
    await harness.start()
    whole = harness.server.behave

    async def behave(stream: object, received: object) -> None:
        lists = b"virtualservices?limit" in received.target  # type: ignore[attr-defined]
        await (answer(200, json.dumps(body).encode()) if lists else whole)(stream, received)  # type: ignore[arg-type]

    harness.server.upstream.default = behave
    harness.server.oldest = harness.server.version = 500
    harness.server.wake()
    await trio.sleep(30)
    assert harness.names == {*routes("a"), SECRET}
    assert "sends a list without" in harness.state[1]


async def test_types_of_a_server_that_is_not_ready_stay(harness: RunningSource, autojump_clock: MockClock) -> None:
    await harness.start()
    del harness.server.objects[PATHS["VirtualService"]]
    harness.server.refuse["readyz"] = 500
    await trio.sleep(2 * source.KIND_REMOVAL_DELAY)
    assert harness.names == {*routes("a"), SECRET}
    harness.server.refuse.clear()
    await trio.sleep(2 * source.DISCOVERY_INTERVAL)
    assert harness.names == {SECRET}
