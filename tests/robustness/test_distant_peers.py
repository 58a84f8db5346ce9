"""HTTP/2 bodies of distant peers are fast, and paused ones hold little memory. The time is virtual."""

from __future__ import annotations

import math
from contextlib import suppress

import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.h2.streams import MAX_PIECE_SIZE
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits
from meshd.net.memory import WINDOW, MemoryNetwork, Wire
from meshd.proxy.limits import Memory, ProxyLimits
from meshd.units import KIB, MIB
from tests.support.builders.snapshots import A, gateway_to
from tests.support.mesh.engine import RunningProxy

PIECE = bytes(256 * KIB)
FIXED_WINDOW = HttpLimits().h2_stream_window
MAX_HELD = FIXED_WINDOW + MAX_PIECE_SIZE + 2 * WINDOW
"""The bytes of a paused body whose window has not grown, in the proxy and on the way to its receiver."""
both_ways = pytest.mark.parametrize("is_upload", [True, False], ids=["upload", "response"])


class Transfer:
    """One body. Its receiver reads ``fast`` bytes at once, and the rest with ``rate`` bytes a second."""

    def __init__(self, size: int, *, fast: float = math.inf, rate: float = 0) -> None:
        self.size, self.fast, self.rate, self.read = size, fast, rate, 0
        self.sender = None

    @property
    def held(self) -> int:
        return self.sender.bytes_sent - self.read

    async def send(self, stream) -> None:
        self.sender = stream
        for left in reversed(range(self.size // len(PIECE))):
            await stream.send(PIECE, end=not left)

    async def receive(self, stream) -> None:
        while not stream.body.ended:
            if self.read >= self.fast:
                await trio.sleep(WINDOW / self.rate if self.rate else math.inf)
            piece = await stream.body.receive()
            self.read += len(piece)


class Route:
    """A proxy between a distant sender with HTTP/2, and a near receiver with HTTP/1.1."""

    async def start(self, nursery, is_upload: bool, round_trip: float = 0.1, **deps) -> Route:
        self.is_upload, self.round_trip, self.transfers, self.client = is_upload, round_trip, [], None
        self.network = MemoryNetwork()
        self.network.on_wire = self._set_distance
        self.proxy = await RunningProxy.start(nursery, gateway_to(A, http2=not is_upload), network=self.network, **deps)
        self.budget = self.proxy.engine.deps.window_budget
        await self.proxy.upstream(A, behaviour=self._serve)
        if is_upload:
            self.client = await connect_h2(await self.proxy.connect(), nursery, timers=self.proxy.timers)
        return self

    def _set_distance(self, wire: Wire) -> None:
        if (wire.server.local.port == 80) == self.is_upload:
            wire.latency, wire.window = self.round_trip / 2, 64 * MIB

    async def _serve(self, stream, _received) -> None:
        transfer = self.transfers[int(stream.request.target[1:])]
        if self.is_upload:
            await transfer.receive(stream)
        await stream.respond(ResponseHead(200, length=None), end=self.is_upload)
        if not self.is_upload:
            await transfer.send(stream)

    async def run(self, transfer: Transfer) -> float:
        """Returns the bytes per second."""
        began, target = trio.current_time(), b"/%d" % len(self.transfers)
        self.transfers.append(transfer)
        stream = (self.client or H1ClientConnection(await self.proxy.connect())).open()
        try:
            await stream.send_head(
                RequestHead(b"POST", target, b"shop", length=None if self.is_upload else 0), end=not self.is_upload
            )
            if self.is_upload:
                await transfer.send(stream)
            assert (await stream.receive_head()).status == 200
            if not self.is_upload:
                await transfer.receive(stream)
        finally:
            stream.finish()
        assert transfer.read == transfer.size
        return transfer.size / (trio.current_time() - began)

    async def begin(self, *transfers: Transfer) -> None:
        """Run them in the background for some seconds."""

        async def run(transfer: Transfer) -> None:
            with suppress(MeshdError):
                await self.run(transfer)

        for transfer in transfers:
            self.proxy.nursery.start_soon(run, transfer)
        await trio.sleep(5)


@both_ways
async def test_a_body_from_100_ms_away_is_as_fast_as_with_envoy(nursery, autojump_clock, is_upload):
    route = await Route().start(nursery, is_upload)
    assert await route.run(Transfer(24 * MIB)) > 31e6
    assert route.budget.taken == 0


@pytest.mark.long
@both_ways
async def test_a_long_body_sends_the_largest_window_in_each_round_trip(nursery, autojump_clock, is_upload):
    route = await Route().start(nursery, is_upload)
    assert await route.run(Transfer(160 * MIB)) > 100e6


@pytest.mark.slow
@both_ways
@pytest.mark.sample(1)
async def test_the_window_of_the_connection_does_not_limit_many_short_bodies(nursery, autojump_clock, is_upload):
    route = await Route().start(nursery, is_upload)
    await route.run(Transfer(4 * MIB))
    with trio.fail_after(0.15):
        async with trio.open_nursery() as calls:
            for _ in range(40):
                calls.start_soon(route.run, Transfer(len(PIECE)))


@both_ways
async def test_a_receiver_that_never_reads_gets_no_larger_window(nursery, autojump_clock, is_upload):
    route, transfer = await Route().start(nursery, is_upload), Transfer(4 * MIB, fast=0)
    await route.begin(transfer)
    assert transfer.held <= MAX_HELD


@both_ways
@pytest.mark.parametrize(
    "settings",
    [
        {"round_trip": 0.002},
        {"limits": ProxyLimits(h2_window_budget=0)},
        {"http_limits": HttpLimits(h2_stream_window=FIXED_WINDOW - 1)},
        {"limits": ProxyLimits(memory=MIB), "memory": Memory(lambda: 9 * MIB // 10 - 1, lambda: None)},
    ],
    ids=["near", "no budget", "small window", "little memory"],
)
async def test_windows_that_keep_their_size(nursery, autojump_clock, is_upload, settings):
    route, transfer = await Route().start(nursery, is_upload, **settings), Transfer(4 * MIB, fast=MIB)
    await route.begin(transfer)
    assert transfer.held <= MAX_HELD


@both_ways
async def test_a_late_acknowledgement_of_a_near_peer_is_corrected(nursery, autojump_clock, is_upload):
    route = await Route().start(nursery, is_upload)
    await route.run(Transfer(len(PIECE)))
    for wire in route.network.wires:
        wire.latency = min(wire.latency, 0.001)
    transfer = Transfer(16 * MIB, fast=8 * MIB)
    await route.begin(transfer)
    assert transfer.held <= MAX_HELD


@pytest.mark.slow
@both_ways
@pytest.mark.sample(1)
async def test_bodies_that_pause_at_full_speed_stay_within_the_budget(nursery, autojump_clock, is_upload):
    route = await Route().start(nursery, is_upload, limits=ProxyLimits(h2_window_budget=8 * MIB))
    transfers = [Transfer(32 * MIB, fast=3 * MIB) for _ in range(8)]
    await route.begin(*transfers)
    assert 4 * MIB < sum(each.held - MAX_HELD for each in transfers) <= 8 * MIB
    assert await route.run(Transfer(2 * MIB)) > 1.5e6
    for wire in route.network.wires:
        wire.cut()
    await trio.sleep(1)
    assert route.budget.taken == 0


@pytest.mark.slow
@both_ways
@pytest.mark.sample(1)
async def test_the_window_shrinks_for_a_receiver_that_gets_slow(nursery, autojump_clock, is_upload):
    route, transfer = await Route().start(nursery, is_upload), Transfer(64 * MIB, fast=4 * MIB, rate=MIB)
    await route.begin(transfer)
    assert transfer.held > 8 * MIB
    await trio.sleep(20)
    assert route.budget.taken < MIB
    assert transfer.held < 2 * MIB
    assert transfer.read >= 28 * MIB
