"""The windows and buffers of HTTP/2 streams, without a connection."""

from __future__ import annotations

import math
from contextlib import nullcontext

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.http.body import LengthEncoder
from meshd.net.http.h2.connection import H2Engine, Side
from meshd.net.http.h2.frames import H2Error
from meshd.net.http.h2.server import H2ServerStream
from meshd.net.http.h2.state import Stream
from meshd.net.http.h2.streams import MAX_BODY_PIECES, MAX_PIECE_SIZE, H2Body
from meshd.net.http.h2.windows import MAX_CONNECTION_WINDOW, Distance
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.limits import HttpLimits, WindowBudget
from meshd.net.timers import Timers

GET = RequestHead(b"GET", b"/")
HEAD = Headers.of([(b"a", b"b")])
DATA, HEADERS, WINDOW_UPDATE, END, PADDED = 0, 1, 8, 1, 8


class FrameLog:
    """A connection that keeps the type and the end flag of each frame."""

    tls = None

    def __init__(self):
        self.frames = []

    def send_nowait(self, data):
        self.frames.append((data[3], data[4] & END))
        return len(data)


class Endpoint:
    """An engine with the open streams 1, 3 and 5."""

    def __init__(self):
        limits = HttpLimits(h2_send_buffer=100, h2_idle_frames=2)
        self.engine = H2Engine(FrameLog(), Side(), client=False, limits=limits, timers=Timers())
        self.state, self.frames = self.engine.codec._state, self.engine.connection.frames
        for number in (1, 3, 5):
            self.state.streams[number] = Stream(10, 10**6)
            self.engine.streams[number] = H2ServerStream(self.engine, number, GET, pytest.fail, ended=True)
        self.stream = self.engine.streams[1]

    def receive(self, number, payload, flags=0):
        self.engine.codec._reader._data(number, flags, payload, [])


@pytest.fixture
async def endpoint():
    return Endpoint()


@pytest.mark.parametrize(
    ("is_complete", "at_once", "kept"), [(True, False, b"a"), (False, False, b"a"), (True, True, b"")]
)
async def test_only_a_complete_body_ends_after_a_failure(endpoint, is_complete, at_once, kept):
    body = H2Body(endpoint.stream, expected=None, complete=False)
    body.feed(b"a", ended=is_complete)
    for reason in ("first", "second"):
        body.fail(ConnectionLost(reason), at_once=at_once)
    assert not kept or (await body.receive(), body.received, body.ended) == (kept, 1, is_complete)
    if not body.ended:
        with pytest.raises(ConnectionLost, match="first"):
            await body.receive()
        assert endpoint.state.streams[1].taken == 1


async def test_a_body_keeps_few_pieces_and_trailers_wake_its_reader(endpoint, nursery, autojump_clock):
    body = H2Body(endpoint.stream, expected=None, complete=False)
    for _ in range(MAX_BODY_PIECES):
        body.feed(b"a", ended=False)
    assert (len(body._pieces), len(body.receive_nowait())) == (1, MAX_BODY_PIECES)
    nursery.start_soon(body.receive)
    await trio.sleep(1)
    body.complete(HEAD)
    await trio.sleep(1)
    assert (body.trailers, endpoint.stream.read_deadline) == (HEAD, math.inf)


@pytest.mark.parametrize(
    ("data", "is_complete", "has_ended"), [(b"a", True, False), (b"", False, False), (b"", True, True)]
)
async def test_the_early_data_of_a_tunnel_stays(endpoint, data, is_complete, has_ended):
    body = H2Body(endpoint.stream, expected=0, complete=False)
    body.hold()
    body.feed(data, ended=is_complete)
    assert body.ended
    body.release()
    assert (body.ended, body.receive_nowait()) == (has_ended, data)


@pytest.mark.parametrize("end", ["head", "data", "empty", "trailers"])
async def test_a_message_ends_once(endpoint, end):
    stream = endpoint.stream
    assert not stream.send_nowait(b"a")
    stream._encoder = LengthEncoder(2)
    await stream.begin(HEAD, b"", end=end == "head")
    assert stream.send_nowait(b"a") == (end != "head")
    if end == "trailers":
        stream.write_trailers(Headers())
    elif end != "head":
        await stream.write(b"b" * (end == "data"), end=True)
    assert endpoint.frames == ([(HEADERS, END)] if end == "head" else [(HEADERS, 0), (DATA, 0), (DATA, END)])
    assert (stream.send_ended, stream.send_nowait(b"a"), stream.read_deadline) == (True, False, math.inf)


async def test_a_failed_stream_and_a_full_or_closed_connection_send_nothing(endpoint):
    stream, engine = endpoint.stream, endpoint.engine
    stream._encoder = LengthEncoder(2)
    for reason in ("first", "second"):
        stream.fail_sending(ConnectionLost(reason))
    with pytest.raises(ConnectionLost, match="first"):
        stream.write_trailers(HEAD)
    assert (stream.has_failed, stream.send_nowait(b"a"), engine.has_room_for(101)) == (True, False, False)
    engine.closed = True
    assert (engine.has_room_for(1), engine.room(3)) == (False, 0)
    endpoint.state.put(bytes(400))
    assert engine._is_output_full()


async def test_all_streams_get_the_window_of_the_connection(endpoint, nursery, autojump_clock):
    engine, endpoint.state.window = endpoint.engine, 0
    for stream, size in zip(engine.streams.values(), (11, 1, 1), strict=True):
        nursery.start_soon(lambda stream=stream, size=size: stream.write(bytes(size), end=True))
        await trio.sleep(1)
    endpoint.state.window = 100
    for number in (0, 7):
        engine.window_opened(number)
    await trio.sleep(1)
    expected = [(10, engine.send_timeout), (1, math.inf), (1, math.inf)]
    assert [(each.bytes_sent, each.write_deadline) for each in engine.streams.values()] == expected
    with trio.move_on_after(1):
        await engine.streams[3].write(bytes(10), end=False)
    assert engine.streams[3].write_deadline == math.inf


async def test_the_peer_gets_back_exactly_the_window_that_it_has_used(endpoint):
    state, stream = endpoint.state, endpoint.state.streams[1]
    endpoint.receive(1, b"\2abc", PADDED)
    for size in (40_000, 1):
        state.acknowledge(1, size)
    state.change_credit(state.stream_credit + 5)
    assert (stream.credit, stream.taken) == (10**6 - 4 + 40_003 + 5, 1)
    endpoint.receive(1, b"", END)
    state.acknowledge(1, 40_000)
    state.ended = True
    state.acknowledge(3, 40_000)
    state.count_arrived(10**9)
    assert [each[3] for each in state.out] == [WINDOW_UPDATE]
    with pytest.raises(H2Error, match="than the window allows"):
        endpoint.receive(3, bytes(65_535))


@pytest.mark.parametrize("is_client", [False, True])
async def test_only_a_server_limits_empty_frames_for_a_reset_stream(endpoint, is_client):
    endpoint.state.client, endpoint.state.dropped, endpoint.state.streams[1].answered = is_client, {7: None}, True
    for number, data in [(7, b"a"), (7, b""), (1, b"a")] * 3 + [(7, b"")] * 2:
        endpoint.receive(number, data)
    with nullcontext() if is_client else pytest.raises(H2Error, match="without effect"):
        endpoint.receive(7, b"")


async def test_a_failure_wakes_the_reader_and_leaves_a_read_body_complete(endpoint, autojump_clock):
    body, read = (H2Body(endpoint.stream, expected=None, complete=False) for _ in range(2))
    trio.lowlevel.current_trio_token().run_sync_soon(lambda: body.fail(ConnectionLost(""), at_once=False))
    with trio.fail_after(1), pytest.raises(ConnectionLost):
        await body.receive()
    read.complete(None)
    read.fail(ConnectionLost(""), at_once=True)
    assert await read.receive() == b""


async def test_a_cancelled_sender_takes_no_turn_and_no_update_is_empty(endpoint, autojump_clock):
    with trio.move_on_after(1):
        await endpoint.engine.wait_room(endpoint.stream)
    endpoint.state.open_window()
    endpoint.engine.codec._reader._window_update(0, 0, (1).to_bytes(4), [])
    assert (endpoint.engine._queue, endpoint.state.out, endpoint.state.peak_window) == ({}, [], 65_536)


async def test_nothing_continues_a_body_after_it_has_lost_data(endpoint):
    body = H2Body(endpoint.stream, expected=None, complete=False)
    body.feed(b"a", ended=False)
    body.discard()
    body.feed(b"b", ended=False)
    body.complete(HEAD)
    with pytest.raises(ConnectionLost):
        await body.receive()


async def test_a_full_window_is_read_in_pieces_of_a_limited_size(endpoint):
    body = H2Body(endpoint.stream, expected=None, complete=False)
    pieces = [b"%d" % each * (MAX_PIECE_SIZE // 2) for each in range(5)]
    for piece in pieces:
        body.feed(piece, ended=False)
    assert list(iter(body.receive_nowait, b"")) == [pieces[0] + pieces[1], pieces[2] + pieces[3], pieces[4]]


@pytest.mark.parametrize("is_read", [True, False])
async def test_the_end_of_a_body_returns_the_growth_of_its_window(endpoint, autojump_clock, is_read):
    budget, body = WindowBudget(10**8, lambda: 10**8), H2Body(endpoint.stream, expected=None, complete=False)
    endpoint.state.distance = Distance(HttpLimits(), budget, trio.current_time)
    endpoint.state.distance.round_trip = 1.0
    body.feed(bytes(HttpLimits().h2_stream_window), ended=False)
    with trio.move_on_after(1):
        while await body.receive():
            pass
    assert budget.taken > 0
    body.complete(None)
    (body.receive_nowait if is_read else body.discard)()
    assert budget.taken == 0


async def test_the_first_read_returns_what_arrives_during_its_callback(endpoint):
    async def send_continue():
        body.feed(b"a", ended=False)

    body = H2Body(endpoint.stream, expected=None, complete=False)
    body.before_first_read(send_continue)
    assert await body.receive() == b"a"


@pytest.mark.parametrize(
    ("size", "window", "end", "is_expected"),
    [(1, 1, False, False), (1, 2, False, True), (1, 1, True, True), (200, 200, False, True)],
)
async def test_a_peer_that_opens_its_window_byte_by_byte_earns_no_idle_frames(endpoint, size, window, end, is_expected):
    endpoint.state.streams[1].window = window
    endpoint.engine.codec.send_data(1, bytes(size), end=end)
    with nullcontext() if is_expected else pytest.raises(H2Error, match="without effect"):
        for _ in range(3):
            endpoint.state.count_idle()


async def test_a_closed_stream_has_no_room_and_sends_nothing(endpoint):
    codec = endpoint.engine.codec
    codec.send_data(7, b"a", end=True)
    assert not codec.send_message(7, HEAD, b"a", end=True)
    assert (codec.room(7), codec.stream_room(7), codec.pending) == (0, 0, 0)


async def test_the_last_data_closes_a_stream_whose_peer_has_ended(endpoint):
    endpoint.receive(1, b"a", END)
    endpoint.engine.codec.send_data(1, b"b", end=True)
    assert not endpoint.engine.codec.is_open(1)


async def test_the_window_of_a_distant_connection_grows_only_once(endpoint):
    state, initial = endpoint.state, HttpLimits().h2_connection_window
    state.distance = Distance(HttpLimits(), WindowBudget(1, int), trio.current_time)
    state.distance.round_trip, state.credit = 1.0, initial
    for _ in range(2):
        size, state.credit = state.credit, 0
        state.count_arrived(size)
        assert state.credit == MAX_CONNECTION_WINDOW


async def test_a_message_must_fit_into_the_window_of_the_connection(endpoint):
    endpoint.state.window = 1
    assert [endpoint.engine.codec.send_message(1, HEAD, each, end=True) for each in (b"ab", b"a")] == [False, True]
