"""The two proxies: meshd on virtual time with connections in memory, and a real Envoy with real sockets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs
import trio
import trio.testing

from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from tests.interop.local_replies.calls import FULL, Answered, Request, application, by_http1, by_http2, with_logs
from tests.interop.local_replies.configuration import snapshots
from tests.interop.runs import dead_address, in_trio, read_log
from tests.support.fakes.backends import FakeClient, RawUpstream
from tests.support.fakes.connections import open_sockets
from tests.support.mesh.engine import RunningProxy
from tests.support.servers.envoy import merged_resources, real_envoy

APP, CLOSED = Address("127.0.0.1", 8080), Address("127.0.0.1", 8081)
LISTENERS = {"gateway": "0.0.0.0_80", "inbound": "virtualInbound", "outbound": "virtualOutbound"}
"""The listener for each way through a proxy."""
AT_ONCE = 8
LONGEST = 10.0
"""Seconds after which a call has no response."""


@attrs.frozen
class Call:
    """A request at one listener, over one version of HTTP."""

    name: str
    way: str
    request: Request
    http2: bool = False


async def _play(network: Network, proxies: Mapping[str, Address], calls: Sequence[Call]) -> dict[str, Answered]:
    seen: dict[str, Answered] = {}
    limit = trio.CapacityLimiter(AT_ONCE)
    async with trio.open_nursery() as nursery:
        client = FakeClient(network, nursery)
        for way in ("gateway", "inbound"):
            # The rate limit accepts one request.
            await by_http1(network, proxies[way], Request("/limited"), "")
        for way in ("gateway", "outbound"):
            nursery.start_soon(by_http1, network, proxies[way], Request(FULL), "")

        async def play(call: Call) -> None:
            seen[call.name] = Answered(0)
            async with limit:
                with trio.move_on_after(LONGEST):
                    if call.http2:
                        seen[call.name] = await by_http2(client, proxies[call.way], call.request, call.name)
                    else:
                        seen[call.name] = await by_http1(network, proxies[call.way], call.request, call.name)

        # The destination of the last calls is full by then.
        for last in (False, True):
            async with trio.open_nursery() as playing:
                for each in calls:
                    if last == (each.request.path == FULL):
                        playing.start_soon(play, each)
        nursery.cancel_scope.cancel()
    return seen


@in_trio(virtual_time=True)
async def by_meshd(nursery, calls: Sequence[Call], keys: str) -> dict[str, Answered]:
    """What meshd's own proxy answers, by call."""
    network = MemoryNetwork()
    await nursery.start(RawUpstream(application).run, network, APP)
    proxies = [await RunningProxy.start(nursery, each, network=network) for each in snapshots(APP, CLOSED, keys)]
    bound = {name: proxy.address(name) for proxy in proxies for name in proxy.engine.addresses}
    seen = await _play(network, {way: bound[name] for way, name in LISTENERS.items()}, calls)
    lines = [line for proxy in proxies for line in await proxy.logs()]
    return with_logs(seen, lines)


@in_trio(virtual_time=False)
async def by_envoy(nursery, calls: Sequence[Call], keys: str, folder: Path) -> dict[str, Answered]:
    """What Envoy answers with the same snapshots."""
    log = folder / "access.log"
    with dead_address() as closed:
        network = await open_sockets(nursery)
        app = await nursery.start(RawUpstream(application).run, network, Address("127.0.0.1", 0))
        resources = merged_resources(snapshots(app, closed, keys), log)
        with real_envoy(folder, resources, "--file-flush-interval-msec", "20") as ports:
            proxies = {way: Address("127.0.0.1", ports[name]) for way, name in LISTENERS.items()}
            seen = await _play(network, proxies, calls)
            lines = await read_log(log, lambda entries: len(entries) >= len(seen))
    return with_logs(seen, lines)
