"""Header compression against the hpack library, both ways, and what no peer may send."""

from __future__ import annotations

import hpack
import hpack.exceptions
import pytest
from hpack import HeaderTuple, NeverIndexedHeaderTuple
from hypothesis import given
from hypothesis import strategies as st

from meshd.net.http.h2.frames import COMPRESSION_ERROR, H2Error
from meshd.net.http.h2.heads import read_request, write_request
from meshd.net.http.h2.hpack import TABLE_SIZE, HpackDecoder, HpackEncoder, encode_integer
from meshd.net.http.headers import Headers
from meshd.net.http.limits import HttpLimits
from tests.net.http.h2.codecs import listed
from tests.support.builders.strategies import MODERATE

Pair = tuple[bytes, bytes]

NAMES = st.sampled_from([b":path", b"a", b"accept", b"cookie", b"authorization", b"x-request-id", b"x" * 200])
VALUES = st.sampled_from([b"", b"/", b"b", b"gzip, deflate", b"v" * 300, b"w" * 1500]) | st.text(
    "abcdefghij0123456789%/é", max_size=40
).map(str.encode)
LISTS = st.lists(st.tuples(NAMES, VALUES), min_size=1, max_size=8)
SIZES = st.sampled_from([0, 33, 100, 1000, TABLE_SIZE])


def pairs(decoder: HpackDecoder, block: bytes) -> list[Pair]:
    fields = decoder.decode(block)
    assert fields is not None
    return [(field.name, field.value) for field in fields]


def lines(fields: list[Pair]) -> Headers:
    return listed(b"".join(b"%b: %b\r\n" % field for field in fields))


@MODERATE
@given(st.lists(st.tuples(LISTS, st.none() | SIZES, st.booleans()), max_size=6))
def test_what_the_library_writes_we_read(lists: list[tuple[list[Pair], int | None, bool]]) -> None:
    theirs, ours = hpack.Encoder(), HpackDecoder(10**6)
    for fields, size, huffman in lists:
        if size is not None:
            theirs.header_table_size = size
        assert pairs(ours, theirs.encode(fields, huffman=huffman)) == fields


@MODERATE
@given(st.lists(st.tuples(LISTS, st.none() | SIZES), max_size=6))
def test_what_we_write_the_library_reads(lists: list[tuple[list[Pair], int | None]]) -> None:
    ours, theirs = HpackEncoder(), hpack.Decoder(10**6)
    back = HpackDecoder(10**6)
    for fields, size in lists:
        if size is not None:
            ours.resize(size)
            theirs.max_allowed_table_size = size
        # Twice more: what is sent again is sent in another way.
        for _ in range(3):
            block = ours.encode(lines(fields))
            assert [tuple(field) for field in theirs.decode(block, raw=True)] == fields
            assert pairs(back, block) == fields


@MODERATE
@given(st.binary(max_size=80))
def test_anything_means_the_same_to_both_or_nothing(block: bytes) -> None:
    theirs, ours = hpack.Decoder(10**6), HpackDecoder(10**6)
    for _ in range(2):
        try:
            expected = [tuple(field) for field in theirs.decode(block, raw=True)]
        except hpack.exceptions.HPACKDecodingError:
            with pytest.raises(H2Error):
                ours.decode(block)
            return
        assert pairs(ours, block) == expected


def test_lines_are_read_as_heads_mean_them() -> None:
    block = HpackEncoder().encode(listed(b":path: /a: b\r\nContent-Type:text/html \r\nX-A:\t b\r\n"))
    assert pairs(HpackDecoder(1000), block) == [(b":path", b"/a: b"), (b"content-type", b"text/html"), (b"x-a", b"b")]


def test_what_repeats_becomes_short_and_what_does_not_pushes_nothing_out() -> None:
    encoder = HpackEncoder()
    same = lines([(b":status", b"200"), (b"server", b"meshd"), (b"x-kind", b"k" * 100)])
    sizes = [len(encoder.encode(same)) for _ in range(4)]
    assert sizes[0] > 100
    assert sizes[2:] == [3, 3]
    for number in range(1000):
        encoder.encode(lines([(b"x-request-id", b"%d" % number)]))
    assert len(encoder.encode(same)) == 3


def test_tables_stay_in_step_while_lines_come_and_go() -> None:
    encoder, theirs, ours = HpackEncoder(), hpack.Decoder(), HpackDecoder(10**6)
    for number in range(700):
        fields = [(b"a", b"b"), (b"grpc-timeout", b"%dm" % (number // 3)), (b"c", b"%d" % (number % 7))]
        block = encoder.encode(lines(fields))
        assert theirs.decode(block, raw=True) == pairs(ours, block) == fields


@pytest.mark.parametrize(
    ("name", "value", "secret"),
    [
        (b"authorization", b"Bearer x", True),
        (b"proxy-authorization", b"Basic x", True),
        (b"cookie", b"a=b", True),
        (b"cookie", b"a" * 100, False),
        (b"x-other", b"a", False),
    ],
)
def test_secrets_are_never_kept(name: bytes, value: bytes, secret: bool) -> None:
    encoder, decoder = HpackEncoder(), hpack.Decoder()
    for _ in range(3):
        (field,) = decoder.decode(encoder.encode(lines([(name, value)])), raw=True)
        assert field == (name, value)
        assert not secret or type(field) is NeverIndexedHeaderTuple
    assert type(field) is (NeverIndexedHeaderTuple if secret else HeaderTuple)


LITERAL = b"\x00\x01a\x01b"


@pytest.mark.parametrize(
    "block",
    [
        b"\x80",  # number 0
        b"\xbe",  # the first of an empty table
        b"\x7e\x01a",  # a name out of an empty table
        b"\xff",  # a number that ends early
        b"\xff" * 8,  # a number without end
        b"\xff\x80\x80\x80\x80\x80\x00",  # the same, adding nothing
        b"\x00\x05abc",  # a name that ends early
        b"\x00\x01a\x7f\xff\xff\xff\x7f",  # a value that never comes
        b"\x00\x01a",  # no value
        b"\x00\x01a\x81\xff",  # padding of a whole byte
        b"\x00\x01a\x84\xff\xff\xff\xff",  # EOS
        LITERAL + b"\x20",  # a table size behind a field
        b"\x3f\xe2\x1f",  # a table of 4097 bytes
    ],
)
def test_refused(block: bytes) -> None:
    with pytest.raises(H2Error) as refused:
        HpackDecoder(1000).decode(block)
    assert refused.value.code == COMPRESSION_ERROR


def test_the_table_is_bounded_and_evicts_the_oldest() -> None:
    decoder = HpackDecoder(10**6)
    for number in range(1000):
        assert len(pairs(decoder, b"\x40\x03%03d\x01x" % number)) == 1
    kept = TABLE_SIZE // 36
    assert pairs(decoder, encode_integer(61 + kept, 0x80, 0x7F)) == [(b"%03d" % (1000 - kept), b"x")]
    with pytest.raises(H2Error):
        decoder.decode(encode_integer(62 + kept, 0x80, 0x7F))


def test_a_field_larger_than_the_table_empties_it() -> None:
    decoder = HpackDecoder(10**6)
    decoder.decode(b"\x40\x01a\x01b")
    decoder.decode(b"\x40\x01a" + encode_integer(5000, 0, 0x7F) + bytes(5000))
    with pytest.raises(H2Error):
        decoder.decode(b"\xbe")


def test_a_list_that_is_too_long_keeps_the_table_in_step() -> None:
    decoder = HpackDecoder(200)
    assert decoder.decode(b"\x40\x01a\x01b" + b"\xbe" * 50_000) is None
    assert decoder.decode(LITERAL * 10 + b"\x40\x01c\x01d") is None
    assert pairs(decoder, b"\xbe\xbf") == [(b"c", b"d"), (b"a", b"b")]


def test_a_literal_takes_its_name_from_the_present_table() -> None:
    decoder = HpackDecoder(10**6)
    decoder.decode(b"\x40\x01x\x01y")
    assert pairs(decoder, b"\x0f\x2f\x01v") == [(b"x", b"v")]
    decoder.decode(b"\x40\x01z\x01y")
    assert pairs(decoder, b"\x0f\x2f\x01v") == [(b"z", b"v")]


def test_a_block_that_repeats_follows_the_table() -> None:
    decoder = HpackDecoder(10**6)
    decoder.decode(b"\x40\x01a\x01b")
    assert pairs(decoder, b"\xbe\x82") == [(b"a", b"b"), (b":method", b"GET")]
    decoder.decode(b"\x40\x01c\x01d")
    assert pairs(decoder, b"\xbe\x82") == [(b"c", b"d"), (b":method", b"GET")]
    decoder.decode(b"\x20")
    with pytest.raises(H2Error):
        decoder.decode(b"\xbe\x82")


def test_a_peers_secret_stays_one_on_the_next_hop() -> None:
    theirs, ours, encoder, decoder = hpack.Encoder(), HpackDecoder(10**6), HpackEncoder(), hpack.Decoder()
    start = [(b":method", b"GET"), (b":authority", b"h"), (b":scheme", b"http"), (b":path", b"/")]
    for _ in range(3):
        fields = ours.decode(theirs.encode([*start, NeverIndexedHeaderTuple(b"x-key", b"k" * 40), (b"a", b"b")]))
        head = read_request(fields, ended=True, secure=False, limits=HttpLimits())
        *_, secret, plain = decoder.decode(encoder.encode(write_request(head)), raw=True)
        assert (type(secret), type(plain)) == (NeverIndexedHeaderTuple, HeaderTuple)
        assert secret == (b"x-key", b"k" * 40)
