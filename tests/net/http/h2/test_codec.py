"""Two codecs of ours talk: exchanges, windows, goodbyes, and what a connection says of itself."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random

import h2.config
import h2.connection
import h2.events
import h2.exceptions
import h2.settings
import pytest
from hyperframe.frame import FRAMES, SettingsFrame
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.errors import ProtocolError
from meshd.net.http.h2.codec import H2Codec
from meshd.net.http.h2.frames import CANCEL, GOAWAY, PREFACE, H2Error
from meshd.net.http.h2.heads import read_request, read_response, read_trailers
from meshd.net.http.h2.state import (
    DataReceived,
    Event,
    GoAway,
    HeadReceived,
    InformationalReceived,
    PingAcknowledged,
    ResetReceived,
    SettingsReceived,
    TrailersReceived,
    WindowOpened,
)
from meshd.net.http.headers import RequestHead
from meshd.net.http.limits import HttpLimits
from tests.net.http.h2.codecs import REQUEST_LINES, exchange, listed, pair, pairs
from tests.support.fakes.http2 import POST, REQUEST, GoAwayFilter


def test_a_request_and_its_answer() -> None:
    client, server = pair()
    stream_id = client.next_stream_id()
    client.send_head(stream_id, listed(REQUEST_LINES + b"A: b\r\n"), end=True)
    _, (head,) = exchange(client, server)
    assert isinstance(head, HeadReceived)
    assert head.ended
    assert pairs(head) == [*REQUEST[:3], (b":path", b"/"), (b"a", b"b")]
    server.send_head(stream_id, listed(b":status: 103\r\n"), end=False)
    server.send_head(stream_id, listed(b":status: 200\r\n"), end=False)
    server.send_data(stream_id, b"hello", end=False)
    server.send_head(stream_id, listed(b"x-sum: 1\r\n"), end=True)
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
    client.send_head(client.next_stream_id(), listed(REQUEST_LINES), end=True)
    exchange(client, server)
    server.go_away(1)
    server.send_head(1, listed(b":status: 200\r\n"), end=True)
    seen, _ = exchange(client, server)
    assert GoAway(1, 0) in seen
    assert any(isinstance(event, HeadReceived) for event in seen)


def test_resets_are_told_once_and_what_was_on_its_way_is_dropped() -> None:
    client, server = pair()
    client.send_head(client.next_stream_id(), listed(REQUEST_LINES), end=False)
    exchange(client, server)
    client.reset(1)
    client.reset(1)
    # The server does not know yet.
    server.send_head(1, listed(b":status: 200\r\n"), end=False)
    server.send_data(1, bytes(1000), end=True)
    assert client.receive(server.take_output()) == []
    _, seen = exchange(client, server)
    assert seen == [ResetReceived(1, CANCEL)]
    assert server.room(1) == server.stream_room(1) == server.room(99) == 0


def test_windows_shrink_by_what_is_sent_and_open_again_for_what_was_taken() -> None:
    client, server = pair(HttpLimits(h2_stream_window=1000, h2_connection_window=100_000))
    client.send_head(client.next_stream_id(), listed(REQUEST_LINES), end=False)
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
        client.send_head(client.next_stream_id(), listed(REQUEST_LINES), end=True)
    exchange(client, server)
    assert not server.send_message(1, listed(b":status: 200\r\n"), bytes(1001), end=True)
    assert server.take_output() == b""
    assert server.send_message(1, listed(b":status: 200\r\n"), bytes(1000), end=True)
    assert server.send_message(3, listed(b":status: 204\r\n"), b"", end=True)
    assert not server.send_message(3, listed(b":status: 200\r\n"), b"", end=True)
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
    seen, client_events = exchange(client, server)
    assert seen == [PingAcknowledged()]
    assert client_events == []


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
    client.send_head(client.next_stream_id(), listed(b":method: CONNECT\r\n:protocol: websocket\r\n"), end=False)
    _, (head,) = exchange(client, server)
    assert pairs(head) == [(b":method", b"CONNECT"), (b":protocol", b"websocket")]


# Our HTTP/2 codec agrees with the h2 library: on what a peer has said, and on what may be said.


LIMITS = HttpLimits(h2_idle_frames=10**6)
ANSWER = [(b":status", b"200"), (b"server", b"x")]
ASKED = RequestHead(b"GET", b"/x", b"h")
Said = tuple[object, ...]


def library(*, client: bool) -> h2.connection.H2Connection:
    """The library, as strict as it is by itself, with our limits."""
    config = h2.config.H2Configuration(client_side=client, header_encoding=None, normalize_inbound_headers=False)
    connection = h2.connection.H2Connection(config)
    connection.initiate_connection()
    return connection


def said_by_library(events: Iterable[h2.events.Event]) -> list[Said]:
    """What matters of the library's events."""
    values: list[Said] = []
    for event in events:
        if isinstance(event, h2.events.RequestReceived | h2.events.ResponseReceived):
            fields = [tuple(field) for field in event.headers]
            values.append(("head", event.stream_id, fields, event.stream_ended is not None))
        elif isinstance(event, h2.events.TrailersReceived):
            values.append(("trailers", event.stream_id, [tuple(field) for field in event.headers]))
        elif isinstance(event, h2.events.DataReceived):
            ended = event.stream_ended is not None
            if event.data or ended:
                values.append(("data", event.stream_id, bytes(event.data), ended))
        elif isinstance(event, h2.events.StreamReset):
            values.append(("reset", event.stream_id, int(event.error_code)))
    return values


def said_by_ours(events: Iterable[Event]) -> list[Said]:
    """What matters of ours."""
    values: list[Said] = []
    for event in events:
        if isinstance(event, HeadReceived):
            values.append(("head", event.stream_id, pairs(event), event.ended))
        elif isinstance(event, TrailersReceived):
            values.append(("trailers", event.stream_id, pairs(event)))
        elif isinstance(event, DataReceived):
            values.append(("data", event.stream_id, event.data, event.ended))
        elif isinstance(event, ResetReceived):
            values.append(("reset", event.stream_id, event.code))
    return values


def cut(wire: bytes, step: int) -> Iterable[bytes]:
    return (wire[at : at + step] for at in range(0, len(wire), step))


class RandomSender:
    """What one side does, at random but always by the rules; the same calls for the library and for our codec."""

    def __init__(self, rng: Random, *, client: bool) -> None:
        self.rng = rng
        self.client = client
        self.open: dict[int, int] = {}
        """Streams we may still send on; how much of the window is left."""
        self.next_id = 1

    def step(self, send: Callable[..., None]) -> None:
        rng = self.rng
        if self.client and (not self.open or rng.random() < 0.4):
            stream_id, self.next_id = self.next_id, self.next_id + 2
            end = rng.random() < 0.4
            extra = [(b"x-id", b"%d" % rng.randrange(5)), (b"cookie", b"c" * rng.randrange(40))]
            send("head", stream_id, [*(REQUEST if end else POST), *extra[: rng.randrange(3)]], end=end)
            if not end:
                self.open[stream_id] = 2000
            return
        if not self.open:
            return
        stream_id = rng.choice(list(self.open))
        chance = rng.random()
        if chance < 0.6:
            data = bytes(rng.randrange(min(300, self.open[stream_id])))
            self.open[stream_id] -= len(data)
            end = rng.random() < 0.3
            send("data", stream_id, data, end=end)
            if not end:
                return
        elif chance < 0.8:
            send("head", stream_id, [(b"x-sum", b"%d" % rng.randrange(3))], end=True)
        else:
            send("reset", stream_id)
        del self.open[stream_id]


def by_library(connection: h2.connection.H2Connection, rng: Random) -> Callable[..., None]:
    def send(what: str, stream_id: int, content: object = None, *, end: bool = False) -> None:
        if what == "head":
            priority = {"priority_weight": 7, "priority_depends_on": 0} if connection.config.client_side else {}
            connection.send_headers(stream_id, content, end_stream=end, **(priority if rng.random() < 0.2 else {}))
        elif what == "data":
            connection.send_data(stream_id, content, end_stream=end, pad_length=rng.choice((None, 0, 9)))
        else:
            connection.reset_stream(stream_id, 8)
        if rng.random() < 0.2:
            connection.ping(bytes(8))
        if rng.random() < 0.1:
            connection.update_settings({h2.settings.SettingCodes.HEADER_TABLE_SIZE: rng.choice((0, 200, 4096))})

    return send


def by_ours(codec: H2Codec) -> Callable[..., None]:
    def send(what: str, stream_id: int, content: object = None, *, end: bool = False) -> None:
        if what == "head":
            if codec._state.client and stream_id == codec._state.next_id:
                codec.next_stream_id()
            codec.send_head(stream_id, listed(b"".join(b"%b: %b\r\n" % field for field in content)), end=end)
        elif what == "data":
            codec.send_data(stream_id, content, end=end)
        else:
            codec.reset(stream_id, 8)

    return send


@settings(max_examples=25, deadline=None)
@given(st.randoms(use_true_random=False), st.sampled_from([1, 7, 100, 65536]))
def test_a_client_of_theirs_says_the_same_to_both(rng: Random, step: int) -> None:
    theirs, reference, ours = library(client=True), library(client=False), H2Codec(client=False, limits=LIMITS)
    ours.start()
    talk = RandomSender(rng, client=True)
    for _ in range(15):
        talk.step(by_library(theirs, rng))
        wire = theirs.data_to_send()
        expected = said_by_library(reference.receive_data(wire))
        seen = [event for piece in cut(wire, step) for event in ours.receive(piece)]
        assert said_by_ours(seen) == expected
        theirs.receive_data(ours.take_output())


@settings(max_examples=25, deadline=None)
@given(st.randoms(use_true_random=False), st.sampled_from([1, 7, 100, 65536]))
def test_both_sides_of_ours_are_understood(rng: Random, step: int) -> None:
    """Our client and server talk; a library in the place of either hears what the other hears."""
    client, server = H2Codec(client=True, limits=LIMITS), H2Codec(client=False, limits=LIMITS)
    as_server, as_client = library(client=False), library(client=True)
    client.start()
    server.start()
    asking, answering = RandomSender(rng, client=True), RandomSender(rng, client=False)
    for _ in range(15):
        asking.step(by_ours(client))
        wire = client.take_output()
        heard = [event for piece in cut(wire, step) for event in server.receive(piece)]
        assert said_by_ours(heard) == said_by_library(as_server.receive_data(wire))
        for event in heard:
            if isinstance(event, HeadReceived):
                # The library in the client's place must have asked, too.
                as_client.send_headers(event.stream_id, REQUEST, end_stream=event.ended)
                server.send_head(
                    event.stream_id, listed(b"".join(b"%b: %b\r\n" % field for field in ANSWER)), end=False
                )
                answering.open[event.stream_id] = 2000
            elif isinstance(event, ResetReceived):
                answering.open.pop(event.stream_id, None)
                as_client.reset_stream(event.stream_id)
            elif isinstance(event, DataReceived | TrailersReceived) and (
                isinstance(event, TrailersReceived) or event.ended
            ):
                as_client.end_stream(event.stream_id)
        answering.step(by_ours(server))
        wire = server.take_output()
        heard = [event for piece in cut(wire, step) for event in client.receive(piece)]
        assert said_by_ours(heard) == said_by_library(as_client.receive_data(wire))
        for event in heard:
            if isinstance(event, ResetReceived):
                asking.open.pop(event.stream_id, None)


def is_refused(event: Event) -> bool:
    """Whether a message that the codec has passed on is refused by who reads it."""
    try:
        if isinstance(event, TrailersReceived):
            read_trailers(event.fields, LIMITS)
        elif isinstance(event, HeadReceived):
            if any(field.name == b":status" for field in event.fields or ()):
                read_response(event.fields, ASKED, ended=event.ended, limits=LIMITS)
            else:
                read_request(event.fields, ended=event.ended, secure=False, limits=LIMITS)
    except ProtocolError:
        return True
    return False


def from_client(rng: Random) -> tuple[bytes, h2.connection.H2Connection, H2Codec]:
    """What a client says, and who is to hear it: the library and ours."""
    theirs, talk = library(client=True), RandomSender(rng, client=True)
    for _ in range(rng.randrange(1, 8)):
        talk.step(by_library(theirs, rng))
    return theirs.data_to_send(), library(client=False), H2Codec(client=False, limits=LIMITS)


def from_server(rng: Random) -> tuple[bytes, h2.connection.H2Connection, H2Codec]:
    """What a server says to some requests that both have made."""
    theirs, reference, ours = library(client=False), library(client=True), H2Codec(client=True, limits=LIMITS)
    talk = RandomSender(rng, client=False)
    for stream_id in (1, 3, 5):
        reference.send_headers(stream_id, REQUEST, end_stream=True)
        ours.send_head(ours.next_stream_id(), listed(b"".join(b"%b: %b\r\n" % field for field in REQUEST)), end=True)
        talk.open[stream_id] = 2000
    theirs.receive_data(reference.data_to_send())
    for stream_id in (1, 3, 5):
        theirs.send_headers(stream_id, [*ANSWER, (b"x-id", b"%d" % rng.randrange(3))])
    for _ in range(rng.randrange(8)):
        talk.step(by_library(theirs, rng))
    return theirs.data_to_send(), reference, ours


def disagree(seed: int) -> bool:
    """Break a conversation somewhere; what the library then refuses must not pass here. True when it refused."""
    rng = Random(seed)
    values, reference, ours = (from_client, from_server)[seed % 2](rng)
    preface = 24 * (seed % 2 == 0)
    wire = bytearray(values)
    for _ in range(rng.choice((1, 1, 2, 5))):
        at = rng.randrange(preface, len(wire))
        wire[at] = rng.choice((rng.randrange(256), wire[at] ^ 1 << rng.randrange(8)))
    goodbyes = GoAwayFilter(preface=bool(preface))
    refused, expected = False, []
    try:
        expected = said_by_library(reference.receive_data(goodbyes.feed(bytes(wire))))
    except h2.exceptions.ProtocolError:
        refused = True
    try:
        seen = ours.receive(bytes(wire))
    except H2Error:
        return refused
    if refused:
        assert any(is_refused(event) for event in seen), bytes(wire)
    elif not any(isinstance(event, GoAway) for event in seen):
        assert said_by_ours(seen) == expected, bytes(wire)
    return refused


@pytest.mark.slow
def test_what_is_broken_passes_neither() -> None:
    assert sum(disagree(seed) for seed in range(500)) > 100


@pytest.mark.long
@pytest.mark.timeout(600)
def test_much_more_that_is_broken(monkeypatch) -> None:
    # Newer versions of hyperframe check a setting of RFC 9218, and the frames ORIGIN and PRIORITY_UPDATE.
    # A peer without these extensions must ignore them.
    monkeypatch.setattr(SettingsFrame, "NO_RFC7540_PRIORITIES", None, raising=False)
    for frame_type in (0xC, 0x10):
        monkeypatch.delitem(FRAMES, frame_type, raising=False)
    assert sum(disagree(seed) for seed in range(500, 10_000)) > 2_000


def test_unread_data_does_not_use_up_the_window_of_our_server() -> None:
    client, server = pair()
    stream_id = client.next_stream_id()
    assert client.send_message(stream_id, listed(REQUEST_LINES), b"abc", end=False)
    exchange(client, server)
    server.open_window()
    assert (exchange(client, server)[0], client.max_unread(3)) == ([WindowOpened(0)], 0)
