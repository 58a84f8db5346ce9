"""The parser gives the same result however its input is cut, and never mixes two streams."""

from __future__ import annotations

from itertools import cycle, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ProtocolError
from meshd.net.reuse.framing import MAX_PAYLOAD_SIZE, Framing

# Proxies of different releases must agree on these bytes.
OPEN, ACCEPTED, END, RESET = b"\1\0\0\0", b"\2\0\0\0", b"\3\0\0\0", b"\4\0\0\0"
TRANSITIONS = {
    ("server sends", END): "half-closed",
    ("server has ended", END): "server is idle",
    ("server is idle", OPEN): "server must accept",
    ("client sends", END): "half-closed",
    ("client has ended", END): "client is idle",
    ("client opens", ACCEPTED): "client sends",
}
STATES = [state for state, _ in TRANSITIONS]
TRANSITIONS |= {(state, RESET): after for (state, frame), after in TRANSITIONS.items() if frame == END}

payloads = st.binary(min_size=1, max_size=300) | st.sampled_from([OPEN, ACCEPTED, END, END + OPEN])
piece_sizes = st.lists(st.integers(1, 9) | st.just(5000), min_size=1, max_size=5)


def data_frame(payload):
    return len(payload).to_bytes(4) + payload


def feed(framing, data, sizes):
    payload, sizes = b"", cycle(sizes)
    while data:
        size = next(sizes)
        payload += framing.receive(data[:size])
        data = data[size:]
    return payload


def framing_in(state):
    framing = Framing(is_client=state.startswith("client"))
    if not state.endswith("sends"):
        framing.send_end()
    if state.endswith(("idle", "opens")):
        framing.receive(END)
    if state.endswith("opens"):
        framing.send_open()
    return framing


def check_against_model(state, data, sizes):
    framing, rest, payload = framing_in(state), data, b""
    while state and len(rest) >= 4:
        header, rest = rest[:4], rest[4:]
        size = int.from_bytes(header[1:])
        if header[0] == 0 and size and (state, END) in TRANSITIONS:
            payload, rest = payload + rest[:size], rest[size:]
        else:
            state = TRANSITIONS.get((state, header))
    if state:
        assert feed(framing, data, sizes) == payload
        assert framing.is_between_streams() == state.endswith(("idle", "opens", "accept"))
        return
    with pytest.raises(ProtocolError):
        feed(framing, data, sizes)
    assert not framing.is_between_streams()
    with pytest.raises(ProtocolError):
        framing.receive(data_frame(b"more"))


@given(
    st.sampled_from(STATES),
    st.lists(payloads.map(data_frame) | st.sampled_from([OPEN, ACCEPTED, END]) | st.binary(max_size=6), max_size=6),
    piece_sizes,
)
def test_any_bytes_agree_with_the_model(state, parts, sizes):
    check_against_model(state, b"".join(parts), sizes)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("state", STATES)
def test_every_order_of_three_frames(state):
    for frames in product([OPEN, ACCEPTED, END, RESET, data_frame(b"a"), bytes(4), b"\3\0\0\1", b""], repeat=3):
        check_against_model(state, b"".join(frames), [3])


@given(st.lists(st.lists(payloads, max_size=3), min_size=1, max_size=4), piece_sizes)
def test_each_stream_gets_its_own_bytes(streams, sizes):
    client, server = Framing(is_client=True), Framing(is_client=False)
    accepted = b""
    for messages in streams:
        response = b"".join(server.send_data_header(len(each)) + each for each in messages)
        assert feed(client, accepted + response + server.send_end(), sizes) == b"".join(messages)
        request = b"".join(client.send_data_header(len(each)) + each for each in messages)
        assert feed(server, request + client.send_end() + client.send_open(), sizes) == b"".join(messages)
        accepted = server.send_accepted()


@pytest.mark.parametrize(
    ("state", "send"),
    [
        ("client has ended", Framing.send_open),
        ("client opens", Framing.send_open),
        ("client opens", Framing.send_end),
        ("client opens", lambda framing: framing.send_data_header(1)),
        ("client sends", lambda framing: framing.send_data_header(MAX_PAYLOAD_SIZE + 1)),
        ("server is idle", Framing.send_open),
        ("server is idle", Framing.send_accepted),
    ],
)
def test_no_frame_is_sent_out_of_order(state, send):
    with pytest.raises(RuntimeError):
        send(framing_in(state))
