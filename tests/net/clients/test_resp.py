"""Redis's protocol: answers in any pieces, and strangers where a Redis should be."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ProtocolError
from meshd.net.clients.resp import RedisErrorReply, RedisReply, ReplyReader, encode

SAID = b"+OK\r\n:-12\r\n$5\r\na\r\nbc\r\n$0\r\n\r\n$-1\r\n*-1\r\n*0\r\n*3\r\n:1\r\n*2\r\n+a\r\n$1\r\nb\r\n-ERR no\r\n-NOAUTH x\r\n"
MEANT: list[RedisReply] = [
    b"OK",
    -12,
    b"a\r\nbc",
    b"",
    None,
    None,
    (),
    (1, (b"a", b"b"), RedisErrorReply("ERR no")),
    RedisErrorReply("NOAUTH x"),
]


def test_commands() -> None:
    assert (
        encode([("SET", b"\xff", 12), ("PING",)])
        == b"*3\r\n$3\r\nSET\r\n$1\r\n\xff\r\n$2\r\n12\r\n*1\r\n$4\r\nPING\r\n"
    )


@pytest.mark.parametrize("step", [1, 2, 7, 1000])
def test_answers_in_pieces(step: int) -> None:
    reader, found = ReplyReader(), []
    for at in range(0, len(SAID), step):
        found += reader.feed(SAID[at : at + step])
    assert found == MEANT


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n", "responded like a web server"),
        (b"\x15\x03\x01", "responded with TLS; write its URL with rediss://"),
        (b"SSH-2.0\r\n", "data that is not the Redis protocol"),
        (b":--1\r\n", "a value that is not a number"),
        (b":12a\r\n", "a value that is not a number"),
        (b":" + b"1" * 30 + b"\r\n", "a value that is not a number"),
        (b"$1\r\nabc\r\n", "a string without a line end"),
        (b"*1\r\n" * 9, "too many nested arrays"),
        (b"+" + b"a" * 200, "a result of more than 100 bytes"),
        (b"$101\r\n", "a result of more than 100 bytes"),
        (b"*40\r\n", "a result of more than 100 bytes"),
        (b"*10\r\n" + b"$20\r\n" + b"a" * 20 + b"\r\n" + b"$90\r\n", "a result of more than 100 bytes"),
    ],
)
def test_what_is_no_answer(data: bytes, message: str) -> None:
    with pytest.raises(ProtocolError, match=message):
        ReplyReader(100).feed(data)
    with pytest.raises(ProtocolError, match=message):
        feed_singly(ReplyReader(100), data)


def feed_singly(reader: ReplyReader, data: bytes) -> None:
    for at in range(len(data)):
        reader.feed(data[at : at + 1])


@given(st.lists(st.binary(max_size=40) | st.sampled_from([b"*2\r\n", b"$3\r\n", b"abc\r\n", b":1\r\n", b"-E x\r\n"])))
def test_whatever_comes(pieces: list[bytes]) -> None:
    """It is an answer or a fault, the same in whatever pieces, and never more than was sent."""
    found: list[list[RedisReply]] = [[], []]
    faults = 0
    for answers, parts in zip(found, (pieces, [b"".join(pieces)]), strict=True):
        reader = ReplyReader(100)
        try:
            for part in parts:
                answers.extend(reader.feed(part))
        except ProtocolError:
            faults += 1
    assert faults in {0, 2}
    assert faults or found[0] == found[1]
