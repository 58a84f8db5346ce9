"""The rules of RFC 9113 (and RFC 7540's on priorities), case by case: what breaks which, and what may be.

The cases are those of the h2spec suite as far as they are about frames, streams
and settings; compression has its own in ``test_hpack.py``, header lists in
``test_h2_head.py``. Where h2spec takes an error of a stream or of the connection,
ours is always of the connection (``net/http/h2/reader.py`` says why).
"""

from __future__ import annotations

import pytest

from meshd.net.http.h2.codec import H2Codec
from meshd.net.http.h2.frames import (
    COMPRESSION_ERROR,
    CONTINUATION,
    DATA,
    ENHANCE_YOUR_CALM,
    FLOW_CONTROL_ERROR,
    FRAME_SIZE_ERROR,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    PRIORITY,
    PROTOCOL_ERROR,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    STREAM_CLOSED,
    WINDOW_UPDATE,
    H2Error,
    frame,
)
from meshd.net.http.h2.state import (
    DataReceived,
    Event,
    GoAway,
    HeadReceived,
    ResetReceived,
    SettingsReceived,
    WindowOpened,
)
from meshd.net.http.limits import HttpLimits
from tests.net.http.h2.codecs import HELLO, REQUEST_LINES, begun, head, listed

BLOCK = b"\x82\x84\x86\x41\x01h"
ONE = b"\0\0\0\1"
LARGEST = b"\x7f\xff\xff\xff"
OPEN = head(1, end=False)
HALF = head(1)
"""A request that is whole: its client's side is closed, ours is not."""


def setting(number: int, value: int) -> bytes:
    return number.to_bytes(2, "big") + value.to_bytes(4, "big")


REFUSED = {
    "4.2 a frame larger than was offered": (OPEN + frame(DATA, 0, 1, bytes(16385)), FRAME_SIZE_ERROR),
    "4.2 a header frame larger than was offered": (frame(HEADERS, 5, 1, bytes(16385)), FRAME_SIZE_ERROR),
    "4.3 a block that cannot be decompressed": (head(1, b"\x00\x85\xf2\xb2\x4a\x84\xff\x84\x49\x50\x9f\xff"), COMPRESSION_ERROR),
    "4.3 another frame inside a block": (frame(HEADERS, 0, 1, BLOCK) + frame(PRIORITY, 0, 1, ONE + b"\1"), PROTOCOL_ERROR),
    "4.3 another stream's headers inside a block": (frame(HEADERS, 0, 1, BLOCK) + head(3), PROTOCOL_ERROR),
    "5.1 idle: data": (frame(DATA, 1, 1, b"x"), PROTOCOL_ERROR),
    "5.1 idle: a reset": (frame(RST_STREAM, 0, 1, bytes(4)), PROTOCOL_ERROR),
    "5.1 idle: a window": (frame(WINDOW_UPDATE, 0, 1, ONE), PROTOCOL_ERROR),
    "5.1 idle: a continuation": (frame(CONTINUATION, 4, 1, BLOCK), PROTOCOL_ERROR),
    "5.1 half closed: data": (HALF + frame(DATA, 1, 1, b"x"), STREAM_CLOSED),
    "5.1 half closed: headers": (HALF + head(1), STREAM_CLOSED),
    "5.1 half closed: a continuation": (HALF + frame(CONTINUATION, 4, 1, BLOCK), PROTOCOL_ERROR),
    "5.1 closed by its client: data": (OPEN + frame(RST_STREAM, 0, 1, bytes(4)) + frame(DATA, 1, 1, b"x"), STREAM_CLOSED),
    "5.1 closed by its client: headers": (OPEN + frame(RST_STREAM, 0, 1, bytes(4)) + head(1), STREAM_CLOSED),
    "5.1.1 an even number": (head(2), PROTOCOL_ERROR),
    "5.1.1 a number below the last": (head(5) + head(3), STREAM_CLOSED),
    "5.3.1 headers that depend on themselves": (frame(HEADERS, 0x25, 1, ONE + b"\xff" + BLOCK), PROTOCOL_ERROR),
    "5.3.1 a priority that depends on itself": (frame(PRIORITY, 0, 1, ONE + b"\xff"), PROTOCOL_ERROR),
    "5.5 an unknown frame inside a block": (frame(HEADERS, 0, 1, BLOCK) + frame(0x77, 0, 0), PROTOCOL_ERROR),
    "6.1 data of no stream": (frame(DATA, 1, 0, b"x"), PROTOCOL_ERROR),
    "6.1 more padding than data": (OPEN + frame(DATA, 9, 1, b"\6hello"), PROTOCOL_ERROR),
    "6.2 a HEADERS frame has no stream": (head(0), PROTOCOL_ERROR),
    "6.2 more padding than headers": (frame(HEADERS, 0xD, 1, b"\x7f" + BLOCK), PROTOCOL_ERROR),
    "6.2 a priority that ends early": (frame(HEADERS, 0x25, 1, b"\0\0\0"), FRAME_SIZE_ERROR),
    "6.3 a PRIORITY frame has no stream": (frame(PRIORITY, 0, 0, ONE + b"\1"), PROTOCOL_ERROR),
    "6.3 a priority of another size": (frame(PRIORITY, 0, 1, bytes(4)), FRAME_SIZE_ERROR),
    "6.4 the reset of no stream": (frame(RST_STREAM, 0, 0, bytes(4)), PROTOCOL_ERROR),
    "6.4 a reset of another size": (OPEN + frame(RST_STREAM, 0, 1, bytes(3)), FRAME_SIZE_ERROR),
    "6.5 an acknowledgement with settings": (frame(SETTINGS, 1, 0, setting(4, 1)), FRAME_SIZE_ERROR),
    "6.5 a SETTINGS frame names a stream": (frame(SETTINGS, 0, 1), PROTOCOL_ERROR),
    "6.5 a SETTINGS frame is incomplete": (frame(SETTINGS, 0, 0, bytes(3)), FRAME_SIZE_ERROR),
    "6.5.2 push that is neither on nor off": (frame(SETTINGS, 0, 0, setting(2, 2)), PROTOCOL_ERROR),
    "6.5.2 a window is too large": (frame(SETTINGS, 0, 0, setting(4, 2**31)), FLOW_CONTROL_ERROR),
    "6.5.2 frames too small": (frame(SETTINGS, 0, 0, setting(5, 16383)), PROTOCOL_ERROR),
    "6.5.2 frames too large": (frame(SETTINGS, 0, 0, setting(5, 2**24)), PROTOCOL_ERROR),
    "8441 3 extended CONNECT that is neither on nor off": (frame(SETTINGS, 0, 0, setting(8, 2)), PROTOCOL_ERROR),
    "6.6 a push from a client": (OPEN + frame(PUSH_PROMISE, 4, 1, b"\0\0\0\2" + BLOCK), PROTOCOL_ERROR),
    "6.7 a PING frame names a stream": (frame(PING, 0, 1, bytes(8)), PROTOCOL_ERROR),
    "6.7 a ping of another size": (frame(PING, 0, 0, bytes(6)), FRAME_SIZE_ERROR),
    "6.8 a GOAWAY frame names a stream": (frame(GOAWAY, 0, 1, bytes(8)), PROTOCOL_ERROR),
    "6.8 a GOAWAY frame is too short": (frame(GOAWAY, 0, 0, bytes(7)), FRAME_SIZE_ERROR),
    "6.9 a connection's window opened by nothing": (frame(WINDOW_UPDATE, 0, 0, bytes(4)), PROTOCOL_ERROR),
    "6.9 a stream's window opened by nothing": (OPEN + frame(WINDOW_UPDATE, 0, 1, bytes(4)), PROTOCOL_ERROR),
    "6.9 a window of another size": (frame(WINDOW_UPDATE, 0, 0, bytes(3)), FRAME_SIZE_ERROR),
    "6.9 more data than there is window": (OPEN + frame(DATA, 0, 1, bytes(16000)) * 2, FLOW_CONTROL_ERROR),
    "6.9.1 a connection's window beyond all windows": (frame(WINDOW_UPDATE, 0, 0, LARGEST), FLOW_CONTROL_ERROR),
    "6.9.1 a stream's window beyond all windows": (OPEN + frame(WINDOW_UPDATE, 0, 1, LARGEST), FLOW_CONTROL_ERROR),
    "6.9.2 the same by settings": (
        OPEN + frame(WINDOW_UPDATE, 0, 1, ONE) + frame(SETTINGS, 0, 0, setting(4, 2**31 - 1)),
        FLOW_CONTROL_ERROR,
    ),
    "6.10 a continuation of no stream": (frame(HEADERS, 0, 1, BLOCK) + frame(CONTINUATION, 4, 0), PROTOCOL_ERROR),
    "6.10 a continuation behind the end": (OPEN + frame(CONTINUATION, 4, 1, BLOCK), PROTOCOL_ERROR),
    "6.10 a block without end": (frame(HEADERS, 0, 1) + frame(CONTINUATION, 0, 1, bytes(16000)) * 9, ENHANCE_YOUR_CALM),
    "8.1 a second head that does not end": (OPEN + head(1, end=False), PROTOCOL_ERROR),
}  # fmt: skip


def feed(codec: H2Codec, wire: bytes, step: int) -> None:
    for at in range(0, len(wire), step):
        codec.receive(wire[at : at + step])


def error_code(codec: H2Codec, wire: bytes, step: int = 10**6) -> int:
    with pytest.raises(H2Error) as refused:
        feed(codec, wire, step)
    return refused.value.code


@pytest.mark.parametrize("case", REFUSED)
@pytest.mark.parametrize("step", [1, 10**6])
def test_refused(case: str, step: int) -> None:
    wire, code = REFUSED[case]
    codec = begun(client=False, limits=HttpLimits(h2_stream_window=20_000))
    assert error_code(codec, wire, step) == code
    goodbye = codec.take_output()[-17:]
    assert goodbye[3] == GOAWAY
    assert goodbye[-1] == code


def read(wire: bytes) -> list[Event]:
    return begun(client=False).receive(wire)


ALLOWED = {
    "4.1 unknown flags": (frame(PING, 0x16, 0, bytes(8)), []),
    "4.1 the reserved bit": (b"\0\0\x08\6\0\x80\0\0\0" + bytes(8), []),
    "4.3 a block in many frames": (
        frame(HEADERS, 1, 1) + frame(CONTINUATION, 0, 1, BLOCK[:3]) + frame(CONTINUATION, 4, 1, BLOCK[3:]),
        [HeadReceived],
    ),
    "5.1 idle: a priority": (frame(PRIORITY, 0, 9, bytes(5)), []),
    "5.1 half closed: windows and priorities": (
        HALF + frame(WINDOW_UPDATE, 0, 1, ONE) + frame(PRIORITY, 0, 1, bytes(5)),
        [HeadReceived, WindowOpened],
    ),
    "5.1 closed: windows, resets and priorities": (
        HALF + frame(RST_STREAM, 0, 1, bytes(4)) * 2 + frame(WINDOW_UPDATE, 0, 1, ONE) + frame(PRIORITY, 0, 1, bytes(5)),
        [HeadReceived, ResetReceived],
    ),
    "5.1.1 numbers left out": (head(1) + head(99), [HeadReceived, HeadReceived]),
    "5.5 unknown frames": (frame(0x77, 0xFF, 5, b"x" * 50), []),
    "6.1 padding": (OPEN + frame(DATA, 9, 1, b"\2hello\0\0"), [HeadReceived, DataReceived]),
    "6.1 padding alone": (OPEN + frame(DATA, 8, 1, b"\2\0\0"), [HeadReceived]),
    "6.2 padding and priority": (frame(HEADERS, 0x2D, 1, b"\2" + bytes(5) + BLOCK + b"\0\0"), [HeadReceived]),
    "6.5.2 unknown settings": (frame(SETTINGS, 0, 0, setting(0x99, 5)), [SettingsReceived]),
    "6.5.3 a setting twice": (frame(SETTINGS, 0, 0, setting(4, 100) + setting(4, 1)), [SettingsReceived]),
    "6.8 a goodbye with debug data": (frame(GOAWAY, 0, 0, b"\x80\0\0\5\0\0\0\2why"), [GoAway]),
    "6.9.1 the largest window": (frame(WINDOW_UPDATE, 0, 0, (2**31 - 1 - 65535).to_bytes(4, "big")), [WindowOpened]),
}  # fmt: skip


@pytest.mark.parametrize("case", ALLOWED)
def test_allowed(case: str) -> None:
    wire, events = ALLOWED[case]
    assert [type(event) for event in read(wire)] == events


def test_the_reserved_bit_of_a_goodbye_is_ignored() -> None:
    assert read(frame(GOAWAY, 0, 0, b"\x80\0\0\5\0\0\0\2why")) == [GoAway(5, 2)]


def test_settings_and_pings_are_acknowledged_in_order() -> None:
    codec = begun(client=False)
    codec.receive(HELLO + frame(PING, 0, 0, b"12345678") + frame(PING, 1, 0, b"87654321"))
    assert codec.take_output() == frame(SETTINGS, 1, 0) + frame(PING, 1, 0, b"12345678")


def test_a_window_may_become_negative() -> None:
    codec = begun(client=False)
    codec.receive(HALF)
    codec.send_head(1, listed(b":status: 200\r\n"), end=False)
    codec.send_data(1, bytes(100), end=False)
    codec.receive(frame(SETTINGS, 0, 0, setting(4, 50)))
    assert codec.room(1) == -50
    codec.receive(frame(WINDOW_UPDATE, 0, 1, b"\0\0\0\x33"))
    assert codec.room(1) == 1


@pytest.mark.parametrize(
    ("most", "sizes"), [(16384, [16384, 16384, 7232]), (20_000, [20_000, 20_000]), (50_000, [40_000])]
)
def test_a_body_goes_in_frames_that_the_peer_takes(most: int, sizes: list[int]) -> None:
    codec = begun(client=False)
    codec.receive(HALF + frame(SETTINGS, 0, 0, setting(5, most)))
    codec.take_output()
    codec.send_data(1, bytes(40_000), end=True)
    wire, seen = codec.take_output(), []
    while wire:
        length = int.from_bytes(wire[:3], "big")
        seen.append((length, wire[3], wire[4]))
        wire = wire[9 + length :]
    last = len(sizes) - 1
    assert seen == [(size, DATA, int(number == last)) for number, size in enumerate(sizes)]


def test_what_a_reset_stream_still_brings_is_dropped_and_its_window_given_back() -> None:
    codec = begun(client=False, limits=HttpLimits(h2_connection_window=80_000, h2_stream_window=10**6))
    codec.receive(OPEN)
    codec.reset(1)
    codec.take_output()
    data = frame(DATA, 0, 1, bytes(10_000))
    assert codec.receive(data * 20 + head(1, b"\x40\1a\1b") + head(3, BLOCK + b"\xbe")) != []
    assert codec.take_output().count(frame(WINDOW_UPDATE, 0, 0, (40_000).to_bytes(4, "big"))) == 5


def test_resets_are_remembered_as_far_as_a_peer_can_not_know_of_them() -> None:
    codec = begun(client=False, limits=HttpLimits(h2_max_streams=10))
    for stream_id in range(1, 200, 2):
        codec.receive(head(stream_id, end=False))
        codec.reset(stream_id)
    for stream_id in range(181, 200, 2):
        assert codec.receive(frame(DATA, 0, stream_id, b"x")) == []
    with pytest.raises(H2Error):
        codec.receive(frame(DATA, 0, 1, b"x"))


# What only a client's codec sees.

ANSWER = head(1, b"\x88", end=False)
FROM_SERVER = {
    "5.1 idle: an answer to nothing": (head(3, b"\x88"), PROTOCOL_ERROR),
    "5.1.1 a stream of the server's": (head(2, b"\x88"), PROTOCOL_ERROR),
    "5.1 half closed: data": (head(1, b"\x88") + frame(DATA, 0, 1, b"x"), STREAM_CLOSED),
    "6.5.2 push allowed by the server": (frame(SETTINGS, 0, 0, setting(2, 1)), PROTOCOL_ERROR),
    "6.6 a push": (frame(PUSH_PROMISE, 4, 1, b"\0\0\0\2" + BLOCK), PROTOCOL_ERROR),
    "8.1 data before the head": (frame(DATA, 0, 1, b"x"), PROTOCOL_ERROR),
    "8.1 a 103 that ends": (head(1, b"\x48\x03103"), PROTOCOL_ERROR),
    "8.1 a second head": (ANSWER + ANSWER, PROTOCOL_ERROR),
}


@pytest.mark.parametrize("case", FROM_SERVER)
def test_refused_from_a_server(case: str) -> None:
    wire, code = FROM_SERVER[case]
    codec = begun(client=True)
    codec.send_head(codec.next_stream_id(), listed(REQUEST_LINES), end=False)
    assert error_code(codec, wire) == code


# The beginning.


@pytest.mark.parametrize(
    "first", [b"HTTP/1.1 400 Bad Request", frame(DATA, 0, 1), frame(PING, 0, 0, bytes(8)), frame(SETTINGS, 1, 0)]
)
def test_the_first_frame_must_be_settings(first: bytes) -> None:
    codec = begun(client=True)
    codec._reader._has_settings = False
    with pytest.raises(H2Error, match="not HTTP/2"):
        codec.receive(first)


def test_a_frame_beyond_the_limit_is_refused_before_it_has_come() -> None:
    assert error_code(begun(client=False), b"\0\x40\1\0\0\0\0\0\1") == FRAME_SIZE_ERROR


def test_a_preface_in_pieces() -> None:
    codec = begun(client=False)
    codec._reader._preface, codec._reader._has_settings = PREFACE, False
    events = [event for byte in PREFACE + HELLO for event in codec.receive(bytes([byte]))]
    assert events == [SettingsReceived()]


# Frames that do nothing.


@pytest.mark.parametrize(
    "idle",
    [
        frame(PRIORITY, 0, 9, bytes(5)),
        HELLO,
        frame(SETTINGS, 1, 0),
        frame(PING, 0, 0, bytes(8)),
        frame(WINDOW_UPDATE, 0, 0, ONE),
        frame(DATA, 0, 1),
        frame(DATA, 8, 1, b"\5" + bytes(5)),
        frame(0x77, 0, 0),
    ],
)
def test_idle_frames_are_counted(idle: bytes) -> None:
    codec = begun(client=False, limits=HttpLimits(h2_idle_frames=10))
    codec.receive(OPEN)
    codec.receive(idle * 10)
    assert error_code(codec, idle) == ENHANCE_YOUR_CALM


def test_what_the_peer_has_reason_for_is_credited() -> None:
    codec = begun(client=False, limits=HttpLimits(h2_idle_frames=2))
    window = frame(WINDOW_UPDATE, 0, 0, ONE)
    codec.receive(HALF)
    codec.send_head(1, listed(b":status: 200\r\n"), end=False)
    for _ in range(10):
        codec.receive(window * 2)
        codec.send_data(1, bytes(1000), end=False)
    for _ in range(10):
        codec.receive(window * 2)
        codec.reset_idle_count()
    codec.receive(window * 2 + head(3) + window * 2)


def test_reactions_to_many_streams_may_arrive_together() -> None:
    codec = begun(client=False, limits=HttpLimits(h2_idle_frames=10))
    streams = range(1, 40, 2)
    for stream_id in streams:
        codec.receive(head(stream_id))
        assert codec.send_message(stream_id, listed(b":status: 200\r\n"), bytes(3072), end=False)
    codec.reset_idle_count()
    read = (1024).to_bytes(4, "big")
    for stream_id in streams:
        codec.receive((frame(WINDOW_UPDATE, 0, stream_id, read) + frame(WINDOW_UPDATE, 0, 0, read)) * 3)
        codec.receive(frame(PING, 0, 0, bytes(8)))
    with pytest.raises(H2Error, match="without effect"):
        codec.receive(frame(PING, 0, 0, bytes(8)) * 100)


def test_late_data_is_dropped_however_many_streams_were_reset() -> None:
    codec = begun(client=True, limits=HttpLimits(h2_max_streams=2))
    for stream_id in range(1, 40, 2):
        codec.send_head(codec.next_stream_id(), listed(REQUEST_LINES), end=True)
        codec.reset(stream_id)
    assert codec.receive(b"".join(frame(DATA, 0, stream_id, b"x") for stream_id in range(1, 40, 2))) == []
