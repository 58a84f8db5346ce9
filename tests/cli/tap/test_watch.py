"""``meshd tap`` and ``meshd why``: finding proxies, and following what they remember."""

from __future__ import annotations

import os
import random
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from meshd.app.hot_restart.program import Handover
from meshd.app.hot_restart.protocol import ProcessIdentity, create_handover_socket
from meshd.app.process.runtime import ProcessDependencies
from meshd.cli.clients.proxy import AdminEndpoint, client_of, find_proxies
from meshd.cli.tap.watch import TapOptions, TappedProxy, watch
from meshd.cli.why.hops import collect_request_hops
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.handover import TransferableResources
from meshd.net.memory import StaticResolver
from meshd.protocol.messages.recorder import RecordedRequest
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.admin.server import Admin
from meshd.telemetry.recorder.json import entries
from tests.support.builders.snapshots import gateway, route
from tests.support.mesh.engine import EPOCH, RunningProxy

ADMIN = Address("127.0.0.1", 15000)
PROXY = AdminEndpoint("door", "default", "gateway", ADMIN)


class Console:
    """A proxy with its admin interface, and a client of that."""

    async def start(self, nursery: trio.Nursery, stack: AsyncExitStack) -> Console:
        self.harness = await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "hi"))))
        wall = lambda: EPOCH + trio.current_time()  # noqa: E731
        admin = Admin(self.harness.engine, None, wall, lambda: None, lambda _: None, lambda: "")
        await nursery.start(admin.server(self.harness.timers).serve, self.harness.network.listen(ADMIN))
        world = ProcessDependencies(
            self.harness.network, self.harness.timers, random.Random(1), wall, StaticResolver({})
        )
        self.client = await stack.enter_async_context(client_of(world, PROXY))
        return self


async def test_what_comes_is_shown_once_and_in_order(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    async with AsyncExitStack() as stack:
        console = await Console().start(nursery, stack)
        await console.harness.get("/before")
        await trio.sleep(5)
        seen: list[str] = []
        told: list[str] = []

        def show(_proxy: AdminEndpoint, record: RecordedRequest) -> None:
            seen.append(record.path)

        live = partial(watch, [TappedProxy(PROXY, console.client)], TapOptions(()), show, told.append)
        nursery.start_soon(live)
        await trio.sleep(1)
        for path in ("/1", "/2", "/3"):
            await console.harness.get(path)
            await trio.sleep(0.1)
        await trio.sleep(2)
        assert seen == ["/1", "/2", "/3"]
        await watch(
            [TappedProxy(PROXY, console.client)],
            TapOptions((), {"path": "/b"}, since=60, follow=False),
            show,
            told.append,
        )
        assert seen[3:] == ["/before"]
        assert told == []
        nursery.cancel_scope.cancel()


async def test_a_proxy_that_begins_later_is_seen_and_a_silent_one_told_of_once(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    async with AsyncExitStack() as stack:
        console = await Console().start(nursery, stack)
        world = ProcessDependencies(
            console.harness.network, console.harness.timers, random.Random(1), lambda: EPOCH, StaticResolver({})
        )
        gone = AdminEndpoint("gone", "default", "sidecar", Address("127.0.0.1", 15001))
        client = await stack.enter_async_context(client_of(world, gone))
        seen: list[str] = []
        told: list[str] = []
        waiting = [[TappedProxy(PROXY, console.client)], []]

        async def join() -> list[TappedProxy]:
            return waiting.pop(0) if waiting else []

        def show(proxy: AdminEndpoint, record: RecordedRequest) -> None:
            seen.append(f"{proxy.name} {record.path}")

        # With a real clock, no two readings are equal.
        autojump_clock.rate = 1
        with pytest.raises(StartError, match="no proxy responds"):
            await watch([TappedProxy(gone, client)], TapOptions((), follow=False), show, told.append)
        autojump_clock.rate = 0
        for others, hanging in (([TappedProxy(gone, client)], 0), ([], 1)):
            proxies = [TappedProxy(PROXY, console.client), *others]
            with pytest.raises(StartError, match=r"unknown.*the records of 1 proxy are missing"):
                await watch(proxies, TapOptions((), follow=False), show, told.append, hanging=hanging)
        told.clear()
        silent = TappedProxy(gone, client)
        silent.due = trio.current_time() + 1
        nursery.start_soon(watch, [silent], TapOptions(()), show, told.append, join)
        await trio.sleep(10)
        await console.harness.get("/later")
        await trio.sleep(1)
        assert seen == ["door /later"]
        assert len(told) == 1
        assert "sidecar default/gone did not respond" in told[0]
        nursery.cancel_scope.cancel()


async def test_who_remembers_a_request_and_who_does_not_answer(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    async with AsyncExitStack() as stack:
        console = await Console().start(nursery, stack)
        await console.harness.get("/a")
        await console.harness.get("/b")
        first, second = (entry.request_id.decode() for entry in entries(console.harness.engine.deps.recorder))
        told: list[str] = []
        (hop,), _ = await collect_request_hops(first, {PROXY: console.client}, told.append)
        assert (hop.proxy, hop.record.path) == ("gateway default/door", "/b")
        with pytest.raises(StartError, match="no request 'zz' in the records of 1 proxy"):
            await collect_request_hops("zz", {PROXY: console.client}, told.append)
        with pytest.raises(StartError, match=f"2 request IDs have this prefix: ({first}, {second}|{second}, {first})"):
            await collect_request_hops("", {PROXY: console.client}, told.append)
        nursery.cancel_scope.cancel()


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("names", "found"),
    [
        ((), ["door", "reviews-v1"]),
        (("reviews",), ["reviews-v1"]),
        (("default/reviews-v1",), ["reviews-v1"]),
        (("reviews-v1.vm.15001.default",), ["reviews-v1"]),
        (("default/reviews-v1.vm.15001.reviews",), ["reviews-v1"]),
        ((":15000", "door"), ["127.0.0.1:15000", "door"]),
        (("http://127.0.0.1:15000/",), ["127.0.0.1:15000"]),
    ],
)
async def test_proxies_of_this_user_are_found(tmp_path: Path, names: tuple[str, ...], found: list[str]) -> None:
    async with trio.open_nursery() as nursery:
        for port, who in enumerate(
            (
                ProcessIdentity("gateway", "default", "door"),
                ProcessIdentity("sidecar", "default", "reviews-v1-127.0.0.1:9080"),
            ),
            15000,
        ):
            resources = TransferableResources()
            resources.named["admin"] = Address("", port)
            node = f"{who.name.partition('-127')[0]}.vm.{port}"
            nursery.start_soon(Handover(who, resources, lambda node=node: node).run, tmp_path)
        await trio.testing.wait_all_tasks_blocked()
        proxies = await find_proxies(names, tmp_path)
        assert [proxy.name for proxy in proxies] == found
        assert {proxy.admin.host for proxy in proxies} == {"127.0.0.1"}
        with pytest.raises(StartError, match=r"'ratings' on this machine, only default/door, default/reviews-v1"):
            await find_proxies(("ratings",), tmp_path)
        nursery.cancel_scope.cancel()


async def test_without_proxies_it_says_what_to_do(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="give the address of an admin interface"):
        await find_proxies((), tmp_path)


async def test_one_that_hangs_is_told_of_and_not_waited_for(tmp_path: Path) -> None:
    silent: list[int] = []
    _, sock = create_handover_socket(tmp_path)
    with sock, pytest.raises(StartError, match="give the address of an admin interface"):
        await find_proxies((), tmp_path, silent.append, seconds=0.01)
    assert silent == [os.getpid()]
