"""What an Envoy hears when it asks."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from functools import partial
from itertools import pairwise

import pytest
import trio
from trio.testing import MockClock

from meshd.app.envoy.xds import HOLD, XdsServer
from meshd.net.address import Address
from meshd.net.http.client import HttpClient
from meshd.net.http.server import serve_connection
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.proxy.envoy.resources import CLUSTERS, Resource, answer

HERE = Address("10.0.0.1", 80)


class Asker:
    """As Envoy asks."""

    def __init__(self, desk: XdsServer, client: HttpClient) -> None:
        self.desk = desk
        self._client = client

    async def ask(self, version: str = "", kind: str = "clusters", name: str = "") -> tuple[int, str]:
        """Status and version."""
        question = {"version_info": version, "node": {"id": "x"}, "resource_names": [name] if name else []}
        body = json.dumps(question).encode()
        found = await self._client.request("POST", f"http://desk/v3/discovery:{kind}", timeout=2 * HOLD, body=body)
        return found.status, json.loads(found.body)["version_info"] if found.body else ""


def saying(text: str) -> Resource:
    return answer("clusters", [json.dumps({"name": text}).encode()])


@pytest.fixture
async def asker() -> AsyncIterator[Asker]:
    timers, network, desk = Timers(), MemoryNetwork(), XdsServer()
    listener = network.listen(HERE)
    client = HttpClient(network, StaticResolver({"desk": (HERE.host,)}), timers)

    async def accept(nursery: trio.Nursery) -> None:
        while True:
            nursery.start_soon(partial(serve_connection, await listener.accept(), desk.handle, timers=timers))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(timers.run)
        nursery.start_soon(accept, nursery)
        yield Asker(desk, client)
        nursery.cancel_scope.cancel()


async def test_news_come_when_there_are_any(asker: Asker, autojump_clock: MockClock) -> None:
    one, two = saying("one"), saying("two")
    heard: list[tuple[int, str]] = []

    async def ask(version: str) -> None:
        heard.append(await asker.ask(version))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, "")
        await trio.sleep(5)
        assert heard == []
        asker.desk.show({CLUSTERS: one})
    assert heard == [(200, one.version)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, one.version)
        assert await asker.desk.wait_heard(CLUSTERS), "its next question says what it has taken"
        asker.desk.show({CLUSTERS: two})
    assert heard[1:] == [(200, two.version)]
    assert await asker.ask(two.version) == (304, ""), "nobody waits for ever"


async def test_what_is_refused_is_said_again_ever_more_seldom(asker: Asker, autojump_clock: MockClock) -> None:
    bad, good = saying("bad"), saying("good")
    asker.desk.show({CLUSTERS: bad})
    times = []
    for _ in range(6):
        assert await asker.ask() == (200, bad.version)
        times.append(trio.current_time())
    assert not await asker.desk.wait_heard(CLUSTERS)
    pauses = [after - before for before, after in pairwise(times)]
    assert pauses == pytest.approx([0.0, 0.1, 0.2, 0.4, 0.8], abs=0.01)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(asker.ask)
        await trio.sleep(0.01)
        asker.desk.show({CLUSTERS: good})
        began = trio.current_time()
    assert trio.current_time() - began < 0.01, "something better is said at once"


async def test_resources_are_asked_for_by_name(asker: Asker, autojump_clock: MockClock) -> None:
    a, b = saying("a"), saying("b")
    asker.desk.show({("routes", "a"): a, ("routes", "b"): b})
    assert await asker.ask(kind="routes", name="b") == (200, b.version)
    asker.desk.keep_only({("routes", "a"): a})
    assert await asker.ask(kind="routes", name="b") == (304, "")
