"""Our HTTP/2 codec agrees with the h2 library: on what a peer has said, and on what may be said."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random

import h2.config
import h2.connection
import h2.events
import h2.exceptions
import h2.settings
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.errors import ProtocolError
from meshd.net.http.h2.codec import H2Codec
from meshd.net.http.h2.frames import H2Error
from meshd.net.http.h2.heads import read_request, read_response, read_trailers
from meshd.net.http.h2.state import DataReceived, Event, GoAway, HeadReceived, ResetReceived, TrailersReceived
from meshd.net.http.headers import RequestHead
from meshd.net.http.limits import HttpLimits
from tests.net.http.h2.codecs import pairs
from tests.net.http.h2.peers import POST, REQUEST, GoAwayFilter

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
    said: list[Said] = []
    for event in events:
        if isinstance(event, h2.events.RequestReceived | h2.events.ResponseReceived):
            fields = [tuple(field) for field in event.headers]
            said.append(("head", event.stream_id, fields, event.stream_ended is not None))
        elif isinstance(event, h2.events.TrailersReceived):
            said.append(("trailers", event.stream_id, [tuple(field) for field in event.headers]))
        elif isinstance(event, h2.events.DataReceived):
            ended = event.stream_ended is not None
            if event.data or ended:
                said.append(("data", event.stream_id, bytes(event.data), ended))
        elif isinstance(event, h2.events.StreamReset):
            said.append(("reset", event.stream_id, int(event.error_code)))
    return said


def said_by_ours(events: Iterable[Event]) -> list[Said]:
    """What matters of ours."""
    said: list[Said] = []
    for event in events:
        if isinstance(event, HeadReceived):
            said.append(("head", event.stream_id, pairs(event), event.ended))
        elif isinstance(event, TrailersReceived):
            said.append(("trailers", event.stream_id, pairs(event)))
        elif isinstance(event, DataReceived):
            said.append(("data", event.stream_id, event.data, event.ended))
        elif isinstance(event, ResetReceived):
            said.append(("reset", event.stream_id, event.code))
    return said


def cut(wire: bytes, step: int) -> Iterable[bytes]:
    return (wire[at : at + step] for at in range(0, len(wire), step))


class Talk:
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
            codec.send_head(stream_id, b"".join(b"%b: %b\r\n" % field for field in content), end=end)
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
    talk = Talk(rng, client=True)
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
    asking, answering = Talk(rng, client=True), Talk(rng, client=False)
    for _ in range(15):
        asking.step(by_ours(client))
        wire = client.take_output()
        heard = [event for piece in cut(wire, step) for event in server.receive(piece)]
        assert said_by_ours(heard) == said_by_library(as_server.receive_data(wire))
        for event in heard:
            if isinstance(event, HeadReceived):
                # The library in the client's place must have asked, too.
                as_client.send_headers(event.stream_id, REQUEST, end_stream=event.ended)
                server.send_head(event.stream_id, b"".join(b"%b: %b\r\n" % field for field in ANSWER), end=False)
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
    theirs, talk = library(client=True), Talk(rng, client=True)
    for _ in range(rng.randrange(1, 8)):
        talk.step(by_library(theirs, rng))
    return theirs.data_to_send(), library(client=False), H2Codec(client=False, limits=LIMITS)


def from_server(rng: Random) -> tuple[bytes, h2.connection.H2Connection, H2Codec]:
    """What a server says to some requests that both have made."""
    theirs, reference, ours = library(client=False), library(client=True), H2Codec(client=True, limits=LIMITS)
    talk = Talk(rng, client=False)
    for stream_id in (1, 3, 5):
        reference.send_headers(stream_id, REQUEST, end_stream=True)
        ours.send_head(ours.next_stream_id(), b"".join(b"%b: %b\r\n" % field for field in REQUEST), end=True)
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
    said, reference, ours = (from_client, from_server)[seed % 2](rng)
    preface = 24 * (seed % 2 == 0)
    wire = bytearray(said)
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
def test_much_more_that_is_broken() -> None:
    assert sum(disagree(seed) for seed in range(500, 10_000)) > 2_000
