"""Two codecs of ours talk: exchanges, windows, goodbyes, and what a connection says of itself."""

from __future__ import annotations

import pytest

from meshd.net.http.h2.codec import H2Codec
from meshd.net.http.h2.frames import CANCEL, GOAWAY, PREFACE, H2Error
from meshd.net.http.h2.state import (
    DataReceived,
    GoAway,
    HeadReceived,
    InformationalReceived,
    PingAcknowledged,
    ResetReceived,
    SettingsReceived,
    TrailersReceived,
    WindowOpened,
)
from meshd.net.http.limits import HttpLimits
from tests.net.http.h2.codecs import REQUEST, exchange, pair, pairs


def test_a_request_and_its_answer() -> None:
    client, server = pair()
    stream_id = client.next_stream_id()
    client.send_head(stream_id, REQUEST + b"A: b\r\n", end=True)
    _, (head,) = exchange(client, server)
    assert isinstance(head, HeadReceived)
    assert head.ended
    assert pairs(head) == [
        (b":method", b"GET"),
        (b":scheme", b"http"),
        (b":authority", b"h"),
        (b":path", b"/"),
        (b"a", b"b"),
    ]
    server.send_head(stream_id, b":status: 103\r\n", end=False)
    server.send_head(stream_id, b":status: 200\r\n", end=False)
    server.send_data(stream_id, b"hello", end=False)
    server.send_head(stream_id, b"x-sum: 1\r\n", end=True)
    (early, answer, data, trailers), _ = exchange(client, server)
    assert isinstance(early, InformationalReceived)
    assert pairs(early) == [(b":status", b"103")]
    assert isinstance(answer, HeadReceived)
    assert isinstance(data, DataReceived)
    assert (data.stream_id, data.data, data.ended) == (1, b"hello", False)
    assert isinstance(trailers, TrailersReceived)
    assert pairs(trailers) == [(b"x-sum", b"1")]
    assert not client.is_open(1)
    assert not server.is_open(1)


def test_settings_are_seen_once() -> None:
    client = H2Codec(client=True, limits=HttpLimits())
    server = H2Codec(client=False, limits=HttpLimits(h2_max_streams=7))
    client.start()
    server.start()
    seen, _ = exchange(client, server)
    assert [event for event in seen if isinstance(event, SettingsReceived)] == [SettingsReceived()]
    assert client.peer_max_streams == 7


def test_a_wrong_preface_is_told_goodbye() -> None:
    server = H2Codec(client=False, limits=HttpLimits())
    server.start()
    with pytest.raises(H2Error):
        server.receive(b"x" * len(PREFACE))
    assert server.take_output()[-14] == GOAWAY
    server.reset(1)
    server.acknowledge(1, 5)
    assert server.take_output() == b""


def test_streams_below_a_goaway_go_on() -> None:
    client, server = pair()
    client.send_head(client.next_stream_id(), REQUEST, end=True)
    exchange(client, server)
    server.go_away(1)
    server.send_head(1, b":status: 200\r\n", end=True)
    seen, _ = exchange(client, server)
    assert GoAway(1, 0) in seen
    assert any(isinstance(event, HeadReceived) for event in seen)


def test_resets_are_told_once_and_what_was_on_its_way_is_dropped() -> None:
    client, server = pair()
    client.send_head(client.next_stream_id(), REQUEST, end=False)
    exchange(client, server)
    client.reset(1)
    client.reset(1)
    # The server does not know yet.
    server.send_head(1, b":status: 200\r\n", end=False)
    server.send_data(1, bytes(1000), end=True)
    assert client.receive(server.take_output()) == []
    _, seen = exchange(client, server)
    assert seen == [ResetReceived(1, CANCEL)]
    assert server.room(1) == server.stream_room(1) == server.room(99) == 0


def test_windows_shrink_by_what_is_sent_and_open_again_for_what_was_taken() -> None:
    client, server = pair(HttpLimits(h2_stream_window=1000, h2_connection_window=100_000))
    client.send_head(client.next_stream_id(), REQUEST, end=False)
    assert client.room(1) == client.stream_room(1) == 1000
    client.send_data(1, bytes(400), end=False)
    assert client.stream_room(1) == 600
    assert client.pending > 400
    exchange(client, server)
    server.acknowledge(1, 400)
    assert server.take_output() == b"", "not worth a frame yet"
    client.send_data(1, bytes(600), end=False)
    assert client.room(1) == 0
    exchange(client, server)
    server.acknowledge(1, 600)
    seen, _ = exchange(client, server)
    assert seen == [WindowOpened(1)]
    assert client.stream_room(1) == 1000


def test_a_whole_message_is_sent_at_once_or_not_at_all() -> None:
    client, server = pair(HttpLimits(h2_stream_window=1000))
    for _ in range(2):
        client.send_head(client.next_stream_id(), REQUEST, end=True)
    exchange(client, server)
    assert not server.send_message(1, b":status: 200\r\n", bytes(1001), end=True)
    assert server.take_output() == b""
    assert server.send_message(1, b":status: 200\r\n", bytes(1000), end=True)
    assert server.send_message(3, b":status: 204\r\n", b"", end=True)
    assert not server.send_message(3, b":status: 200\r\n", b"", end=True)
    (head, data, bare), _ = exchange(client, server)
    assert isinstance(head, HeadReceived)
    assert not head.ended
    assert isinstance(data, DataReceived)
    assert (data.stream_id, data.data, data.ended) == (1, bytes(1000), True)
    assert isinstance(bare, HeadReceived)
    assert bare.ended


def test_a_ping_comes_back() -> None:
    client, server = pair()
    client.ping()
    seen, told = exchange(client, server)
    assert seen == [PingAcknowledged()]
    assert told == []


def test_stream_ids_run_out() -> None:
    client, _ = pair()
    client._state.next_id = 2**31 - 1
    assert client.next_stream_id() == 2**31 - 1
    assert client.next_stream_id() == 0


@pytest.mark.parametrize("offered", [True, False])
def test_extended_connect_is_offered_and_its_protocol_let_through(offered: bool) -> None:
    client = H2Codec(client=True, limits=HttpLimits())
    server = H2Codec(client=False, limits=HttpLimits(), extended_connect=offered)
    assert not client.peer_extended_connect
    client.start()
    server.start()
    exchange(client, server)
    assert client.peer_extended_connect is offered
    assert not server.peer_extended_connect
    client.send_head(client.next_stream_id(), b":method: CONNECT\r\n:protocol: websocket\r\n", end=False)
    _, (head,) = exchange(client, server)
    assert pairs(head) == [(b":method", b"CONNECT"), (b":protocol", b"websocket")]
