"""The stream by which an Envoy hears of its endpoints."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import cast

import trio
from trio.testing import MockClock

from meshd.app.envoy.xds import KIND, Endpoints
from meshd.net.grpc.calls import ServerCall
from meshd.net.protobuf import field, read
from meshd.proxy.envoy.endpoints import encode_load_assignment
from meshd.proxy.envoy.resources import Key, Resource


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
        endpoints.look()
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
