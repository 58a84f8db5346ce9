"""Small messages are held until the present round of tasks is over; nothing is lost, doubled or out of order."""

from __future__ import annotations

import itertools
import os
import socket
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from trio.testing import wait_all_tasks_blocked

from meshd.errors import ConnectionLost
from meshd.net.network import SocketNetwork, open_socket_network
from meshd.net.poller import MAX_DELAYED_SENDS, DelayedSends, EdgePoller
from meshd.net.send_buffer import MAX_HELD_SIZE, SendBuffer
from meshd.net.tcp import SocketConnection
from tests.support.fakes.connections import connected_pair, receive_all, receive_exactly
from tests.support.system.programs import needs_linux

MEGABYTE = 1 << 20


async def fill(connection: SocketConnection) -> int:
    """Send until the kernel takes no more; how much it took."""
    sent = 0
    while True:
        taken = connection.send_nowait(b"f" * MEGABYTE)
        sent += taken
        if taken < MEGABYTE:
            # Otherwise a delayed acknowledgement would make room again.
            connection._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, sent // 8)
            return sent


async def test_what_one_round_sends_leaves_in_one_go(socket_pair) -> None:
    one, other = await socket_pair()
    assert one.send_nowait(b"one ") == 4
    assert one.send_nowait(b"two") == 3
    assert other.receive_nowait() is None
    await trio.lowlevel.checkpoint()
    assert await other.receive() == b"one two"


async def test_a_send_that_waits_goes_behind_what_is_held(socket_pair) -> None:
    one, other = await socket_pair()
    one.send_nowait(b"first ")
    await one.send(b"second ")
    one.send_nowait(b"third")
    assert await receive_exactly(other, 18) == b"first second third"


async def test_more_than_is_held_goes_at_once(socket_pair) -> None:
    one, other = await socket_pair()
    assert one.send_nowait(b"a" * MAX_HELD_SIZE) == MAX_HELD_SIZE
    assert one.send_nowait(b"b") == 1
    # The second let the first go, without a round having ended.
    assert await receive_exactly(other, MAX_HELD_SIZE + 1) == b"a" * MAX_HELD_SIZE + b"b"


@pytest.mark.parametrize("how", ["close", "aclose", "send_eof"])
async def test_what_is_held_leaves_before_the_end(socket_pair, how) -> None:
    one, other = await socket_pair()
    one.send_nowait(b"last words")
    if how == "close":
        one.close()
    else:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(getattr(one, how))
            assert await receive_all(other) == b"last words"
            other.close()
        return
    assert await receive_all(other) == b"last words"


async def test_an_abort_takes_back_what_is_held(socket_pair) -> None:
    one, other = await socket_pair()
    one.send_nowait(b"never mind")
    one.abort(RuntimeError("given up"))
    with pytest.raises(ConnectionLost):
        await receive_all(other)
    with pytest.raises(RuntimeError, match="given up"):
        one.send_nowait(b"more")


async def test_a_reader_that_is_slow_gets_everything_in_order(socket_pair) -> None:
    one, other = await socket_pair()
    filled = await fill(one)
    assert one.send_nowait(b"small") == 5
    await wait_all_tasks_blocked()
    # The kernel had no room for it: it has to wait, and so has everybody behind it.
    assert one.send_nowait(b"more") == 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.send, b" and more")
        await wait_all_tasks_blocked()
        assert await receive_exactly(other, filled + 14) == b"f" * filled + b"small and more"
    assert one.send_nowait(b"!") == 1
    assert await other.receive() == b"!"


async def test_what_nobody_waits_for_follows_when_there_is_room(socket_pair) -> None:
    one, other = await socket_pair()
    filled = await fill(one)
    one.send_nowait(b"small")
    await wait_all_tasks_blocked()
    assert await receive_exactly(other, filled + 5) == b"f" * filled + b"small"
    assert one.send_nowait(b"again") == 5
    assert await other.receive() == b"again"


async def test_an_end_waits_for_what_the_kernel_has_not_taken(socket_pair) -> None:
    one, other = await socket_pair()
    filled = await fill(one)
    one.send_nowait(b"small")
    await wait_all_tasks_blocked()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.send_eof)
        assert len(await receive_all(other)) == filled + 5


async def test_what_is_cut_by_a_close_does_not_look_whole(socket_pair) -> None:
    one, other = await socket_pair()
    await fill(one)
    one.send_nowait(b"small")
    await wait_all_tasks_blocked()
    one.close()
    with pytest.raises(ConnectionLost):
        await receive_all(other)


async def test_a_failure_is_told_to_whoever_waits(socket_pair) -> None:
    one, other = await socket_pair()
    other.abort(RuntimeError("gone"))
    await wait_all_tasks_blocked()
    one.send_nowait(b"to nobody")
    with pytest.raises(ConnectionLost):
        await one.receive()
    with pytest.raises(ConnectionLost):
        await one.send(b"more")


async def test_after_its_end_nothing_can_be_sent(socket_pair) -> None:
    one, _ = await socket_pair()
    await one.send_eof()
    with pytest.raises(trio.ClosedResourceError):
        one.send_nowait(b"more")
    one.close()
    with pytest.raises(trio.ClosedResourceError):
        one.send_nowait(b"more")


async def test_nobody_waits_behind_many() -> None:
    delayed_sends = DelayedSends()
    gone: list[int] = []
    for number in range(MAX_DELAYED_SENDS):
        assert not gone
        delayed_sends.add(lambda number=number: gone.append(number))  # type: ignore[misc]
    assert gone == list(range(MAX_DELAYED_SENDS))


@needs_linux
async def test_without_the_poller_everything_goes_at_once(nursery) -> None:
    poller = EdgePoller()
    one, other = await connected_pair(SocketNetwork(poller))
    with closing(one), closing(other):
        assert one.send_nowait(b"now") == 3
        await nursery.start(poller.run)
        assert await other.receive() == b"now"


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["nowait", "nowait", "send", "turn", "read"]),
        st.sampled_from([1, 10, 1000, MAX_HELD_SIZE - 1, MAX_HELD_SIZE, MAX_HELD_SIZE + 1, MEGABYTE]),
    ),
    max_size=25,
)


@settings(max_examples=60, deadline=None)
@given(STEPS)
def test_bytes_come_once_and_in_order(steps: list[tuple[str, int]]) -> None:
    async def main() -> None:
        async with open_socket_network() as network:
            one, other = await connected_pair(network)
            sent, got = bytearray(), bytearray()

            async def read_all() -> None:
                got.extend(await receive_all(other))

            for number, (step, size) in enumerate(steps):
                data = bytes([number]) * size
                if step == "nowait":
                    sent += data[: one.send_nowait(data)]
                elif step == "turn":
                    await trio.lowlevel.checkpoint()
                elif step == "read":
                    got.extend(other.receive_nowait() or b"")
                else:
                    sent += data
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(one.send, data)
                        while len(got) < len(sent):
                            got.extend(await other.receive())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_all)
                await one.send_eof()
            one.close()
            other.close()
            assert got == sent

    trio.run(main)


class FakePoller:
    """Its round of tasks never ends, and it reports no events."""

    edge_triggered = False

    def __init__(self):
        self.rearms = 0
        self.delayed_sends = DelayedSends()
        self.delayed_sends.open = True

    def rearm(self, sock, events):
        self.rearms += 1


@pytest.mark.parametrize("step", ["send", pytest.param("splice", marks=needs_linux), "eof"])
async def test_held_data_leaves_first_through_a_full_socket(nursery, autojump_clock, monkeypatch, step) -> None:
    def send(data):
        if next(is_full):
            raise BlockingIOError
        sent.append(bytes(data[:1]))
        return 1

    sent, is_full, poller = [], itertools.cycle((False, True)), FakePoller()
    if step == "send":
        next(is_full)
    monkeypatch.setattr(os, "splice", lambda *_, **__: send(b"d"), raising=False)
    buffer = SendBuffer(Mock(send=send, fileno=int, shutdown=lambda _: sent.append(b"d")), poller, None)
    buffer.send_nowait(b"abc")
    nursery.start_soon(
        *{"send": (buffer.send, b"d"), "splice": (buffer.splice_from, 0, 1), "eof": (buffer.send_eof,)}[step]
    )
    await trio.sleep(1)
    with pytest.raises(trio.BusyResourceError):
        buffer.send_nowait(b"x")
    for other in (buffer.send(b"x"), buffer.send_eof()):
        with trio.fail_after(1), pytest.raises(trio.BusyResourceError):
            await other
    assert not buffer.holds(1)
    while buffer.busy:
        buffer.on_writable()
        await trio.sleep(1)
    assert (b"".join(sent), poller.rearms) == (b"abcd", {"send": 8, "splice": 6, "eof": 5}[step])


async def test_a_failed_or_ended_connection_accepts_no_data(nursery, autojump_clock) -> None:
    sock, poller, losses = Mock(), FakePoller(), []
    connection = SimpleNamespace(explain=lambda error: error, lose=losses.append)
    buffer, sock.send.side_effect = SendBuffer(sock, poller, connection), OSError
    poller.delayed_sends.open = False
    with pytest.raises(OSError):
        buffer.holds(1) or buffer.send_nowait(b"a")
    poller.delayed_sends.open = True
    buffer.send_nowait(b"a")
    buffer.flush()
    assert (len(losses), buffer.holds(1)) == (1, False)
    sock.shutdown.side_effect, sock.send.side_effect = [None, OSError], [ConnectionResetError, 0, 0, OSError]
    for _ in range(2):
        await buffer.send_eof()
    with pytest.raises(ConnectionResetError):
        await buffer.send(b"a")
    with trio.move_on_after(1):
        await buffer.send(b"a")
    trio.lowlevel.current_trio_token().run_sync_soon(buffer.end, ConnectionLost("ended"))
    for step in (buffer.send(b"a"), buffer.send_eof()):
        with trio.fail_after(1), pytest.raises(ConnectionLost):
            await step


async def test_a_failure_while_data_is_held_resets_the_connection(socket_pair) -> None:
    one, other = await socket_pair()
    for _ in range(2):
        one._outgoing.abort(RuntimeError())
    with pytest.raises(ConnectionLost):
        await other.receive()
