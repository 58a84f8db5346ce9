"""What an Envoy hears when it asks."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import pairwise
from typing import cast

import pytest
import trio
from trio.testing import MockClock

from meshd.envoy.endpoints import encode_load_assignment
from meshd.envoy.resources import CLUSTERS, Key, Resource, discovery_response
from meshd.envoy.runtime.xds import HOLD_TIMEOUT, KIND, Endpoints, XdsServer
from meshd.net.address import Address
from meshd.net.grpc.calls import ServerCall
from meshd.net.http.client import HttpClient, connect_plain
from meshd.net.http.server import serve_connection
from meshd.net.memory import MemoryNetwork
from meshd.net.protobuf import field, read
from meshd.net.timers import Timers

HERE = Address("10.0.0.1", 80)


class Asker:
    """As Envoy asks."""

    def __init__(self, xds: XdsServer, client: HttpClient) -> None:
        self.xds = xds
        self._client = client

    async def ask(self, version: str = "", kind: str = "clusters", name: str = "") -> tuple[int, str]:
        """Status and version."""
        question = {"version_info": version, "node": {"id": "x"}, "resource_names": [name] if name else []}
        body = json.dumps(question).encode()
        found = await self._client.request(
            "POST", f"http://{HERE.host}/v3/discovery:{kind}", timeout=2 * HOLD_TIMEOUT, body=body
        )
        return found.status, json.loads(found.body)["version_info"] if found.body else ""


def saying(text: str) -> Resource:
    return discovery_response("clusters", [json.dumps({"name": text}).encode()])


@pytest.fixture
async def asker(nursery: trio.Nursery, timers: Timers) -> Asker:
    network, xds = MemoryNetwork(), XdsServer()
    listener = network.listen(HERE)

    async def accept() -> None:
        while True:
            nursery.start_soon(partial(serve_connection, await listener.accept(), xds.handle, timers=timers))

    nursery.start_soon(accept)
    return Asker(xds, HttpClient(partial(connect_plain, network), timers))


async def test_news_come_when_there_are_any(asker: Asker, autojump_clock: MockClock) -> None:
    one, two = saying("one"), saying("two")
    heard: list[tuple[int, str]] = []

    async def ask(version: str) -> None:
        heard.append(await asker.ask(version))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, "")
        await trio.sleep(5)
        assert heard == []
        asker.xds.show({CLUSTERS: one})
    assert heard == [(200, one.version)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, one.version)
        assert await asker.xds.wait_acknowledged(CLUSTERS), "its next question says what it has taken"
        asker.xds.show({CLUSTERS: two})
    assert heard[1:] == [(200, two.version)]
    assert await asker.ask(two.version) == (304, ""), "nobody waits for ever"


async def test_what_is_refused_is_said_again_ever_more_seldom(asker: Asker, autojump_clock: MockClock) -> None:
    bad, good = saying("bad"), saying("good")
    asker.xds.show({CLUSTERS: bad})
    times = []
    for _ in range(6):
        assert await asker.ask() == (200, bad.version)
        times.append(trio.current_time())
    assert not await asker.xds.wait_acknowledged(CLUSTERS)
    pauses = [after - before for before, after in pairwise(times)]
    assert pauses == pytest.approx([0.0, 0.1, 0.2, 0.4, 0.8], abs=0.01)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(asker.ask)
        await trio.sleep(0.01)
        asker.xds.show({CLUSTERS: good})
        began = trio.current_time()
    assert trio.current_time() - began < 0.01, "something better is said at once"


async def test_resources_are_asked_for_by_name(asker: Asker, autojump_clock: MockClock) -> None:
    a, b = saying("a"), saying("b")
    asker.xds.show({("routes", "a"): a, ("routes", "b"): b})
    assert await asker.ask(kind="routes", name="b") == (200, b.version)
    asker.xds.keep_only({("routes", "a"): a})
    assert await asker.ask(kind="routes", name="b") == (304, "")


@pytest.mark.parametrize("changes", [False, True], ids=["unchanged", "changed before the server notices"])
async def test_a_cancelled_request_ends_the_subscription(asker: Asker, autojump_clock: MockClock, changes) -> None:
    """Envoy cancels at the end of a drain. If the filter chain returns, a change must not wait for its old subscriber."""
    key, routes = ("routes", "a"), saying("a")
    asker.xds.show({key: routes})
    await asker.ask(kind="routes", name="a")
    assert await asker.ask(routes.version, "routes", "a") == (304, "")
    assert asker.xds.is_requested(key), "Envoy asks again after a response"
    with trio.move_on_after(1):
        await asker.ask(routes.version, "routes", "a")
    if changes:
        asker.xds.show({key: saying("b")})
    await trio.sleep(0.001)
    assert not asker.xds.is_requested(key)


class Envoy:
    """Its end of the call."""

    def __init__(self) -> None:
        self._say, self._hear = trio.open_memory_channel[bytes](10)
        self._answer, self.answers = trio.open_memory_channel[bytes](10)

    async def receive(self) -> bytes | None:
        try:
            return await self._hear.receive()
        except trio.EndOfChannel:
            return None

    async def send(self, message: bytes) -> None:
        await self._answer.send(message)

    def want(self, *names: str) -> None:
        self._say.send_nowait(b"".join(field(3, name.encode()) for name in names) + field(4, KIND))

    def leave(self) -> None:
        self._say.close()

    async def hear(self) -> list[str]:
        """The clusters that an answer is about, with their ports; [] when none comes."""
        with trio.move_on_after(1):
            answer = await self.answers.receive()
            packed = [{at: each for at, _, each in read(cast("bytes", one))} for at, _, one in read(answer) if at == 2]
            return [cast("bytes", each[2]).decode("latin-1") for each in packed]
        return []


def endpoint(cluster: str, port: int) -> tuple[Key, Resource]:
    at = {"endpoint": {"address": {"socket_address": {"address": "10.0.0.1", "port_value": port}}}}
    body = encode_load_assignment({"cluster_name": cluster, "endpoints": [{"lb_endpoints": [at], "priority": 1}]})
    return ("endpoints", cluster), Resource(str(port), body)


async def test_only_what_is_new_is_told(autojump_clock: MockClock) -> None:
    shown = dict([endpoint("a", 1), endpoint("b", 1), endpoint("c", 1)])
    endpoints, envoy = Endpoints(shown), Envoy()
    serve = cast("Callable[[ServerCall], Awaitable[None]]", endpoints.serve)

    def names(found: list[str]) -> list[str]:
        return [each[2] for each in found]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, cast("ServerCall", envoy))
        envoy.want("a", "b")
        assert names(await envoy.hear()) == ["a", "b"]
        envoy.want("a", "b")
        assert await envoy.hear() == [], "that was a thank-you"
        envoy.want("a", "b", "c", "nobody")
        assert names(await envoy.hear()) == ["c"]
        shown |= [endpoint("b", 2)]
        endpoints.wake()
        assert names(await envoy.hear()) == ["b"]
        endpoints.repeat(["a"])
        assert names(await envoy.hear()) == ["a"], "a cluster that was made anew"
        envoy.leave()


def test_a_load_assignment_in_bytes() -> None:
    made = encode_load_assignment(
        {
            "cluster_name": "a",
            "endpoints": [
                {
                    "locality": {"region": "r", "zone": "", "sub_zone": ""},
                    "lb_endpoints": [
                        {
                            "endpoint": {"address": {"socket_address": {"address": "::1", "port_value": 300}}},
                            "metadata": {"filter_metadata": {"m": {"k": "v"}}},
                            "load_balancing_weight": 2,
                        }
                    ],
                    "load_balancing_weight": 3,
                    "priority": 1,
                }
            ],
        }
    )
    # Read by Google's library, with Envoy's definitions, this is the same.
    assert made.hex() == (
        "0a016112360a070a017212001a0012250a0c0a0a0a0812033a3a3118ac02"
        "1a110a0f0a016d120a0a080a016b12031a0176220208021a0208032801"
    )


async def test_endpoints_count_as_applied_only_after_envoys_answer(autojump_clock, nursery):
    endpoints, envoy = Endpoints(dict([endpoint("a", 1)])), Envoy()
    nursery.start_soon(endpoints.serve, envoy)
    envoy.want("a")
    await envoy.hear()
    with pytest.raises(trio.TooSlowError), trio.fail_after(1):
        await endpoints.wait_acknowledged()
    envoy._say.send_nowait(field(3, b"a") + field(4, KIND) + field(5, b"1"))
    with trio.fail_after(1):
        await endpoints.wait_acknowledged()


@pytest.mark.parametrize("is_removed", [False, True])
async def test_rejected_endpoints_are_a_problem_until_they_are_corrected(autojump_clock, nursery, is_removed):
    shown = dict([endpoint("a", 1), endpoint("b", 1)])
    endpoints, envoy = Endpoints(shown), Envoy()
    rejection = field(6, field(2, b"endpoints {}\n: bad weight"))

    async def answer(nonce, error=b""):
        envoy._say.send_nowait(field(3, b"a") + field(3, b"b") + field(4, KIND) + field(5, nonce) + error)
        await trio.sleep(1)

    nursery.start_soon(endpoints.serve, envoy)
    await answer(b"")
    await answer(b"1", rejection)
    await answer(b"2", rejection)
    await answer(b"2")
    await answer(b"3")
    assert endpoints.problem == "Envoy rejects the new endpoints of a: bad weight"
    if is_removed:
        envoy.want("b")
        await trio.sleep(1)
    else:
        shown |= [endpoint("a", 2)]
        endpoints.wake()
        await trio.sleep(1)
        await answer(b"4")
    assert not endpoints.problem
