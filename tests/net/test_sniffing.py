from __future__ import annotations

import ssl

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.errors import ConnectionLost
from meshd.net.memory import memory_pair
from meshd.net.sniffing import (
    HTTP2,
    HTTP10,
    HTTP11,
    MAX_FRAGMENTS,
    MAX_HELLO_SIZE,
    MAX_LINE_SIZE,
    OPAQUE,
    PREFACE,
    ClientHello,
    SniffResult,
    classify,
    guess_protocol,
    inspect,
    inspect_nowait,
    relay_first_line,
)
from meshd.proxy.downstream.inspector import sends_within
from tests.support.builders.tls import openssl_hello
from tests.support.fakes.connections import receive_exactly


def look(data: bytes):
    found = classify(data, tls=True, http=True)
    return found and (found.hello or found)


def vector(size: int, data: bytes) -> bytes:
    return len(data).to_bytes(size) + data


def hello(extensions: bytes | None, *, tail: bytes = b"") -> bytes:
    """A handshake message."""
    body = b"\x03\x03" + bytes(32) + vector(1, b"") + vector(2, b"\x13\x01") + vector(1, b"\x00")
    if extensions is not None:
        body += vector(2, extensions)
    return b"\x01" + vector(3, body + tail)


def extension(kind: int, body: bytes) -> bytes:
    return kind.to_bytes(2) + vector(2, body)


def sni(name: bytes) -> bytes:
    return extension(0, vector(2, b"\x00" + vector(2, name)))


def records(message: bytes, size: int = 16384) -> bytes:
    pieces = [message[at : at + size] for at in range(0, len(message), size)]
    return b"".join(b"\x16\x03\x01" + vector(2, piece) for piece in pieces)


def test_openssl_s_hello_is_read():
    data = openssl_hello("Reviews.Default.svc", ("h2", "http/1.1"))
    assert look(data)[:2] == ("reviews.default.svc", ("h2", "http/1.1"))


def test_a_tls_1_2_hello_without_names():
    assert look(openssl_hello(maximum=ssl.TLSVersion.TLSv1_2))[:2] == ("", ())


def test_a_hello_needs_all_its_bytes():
    data = openssl_hello("reviews", ("h2",))
    for end in range(1, len(data)):
        assert look(data[:end]) is None, end
    assert isinstance(look(data), ClientHello)
    assert look(data + b"more") == look(data)


@pytest.mark.parametrize("size", [40, 64, 100, 200])
def test_a_hello_may_be_spread_over_records(size):
    message = hello(sni(b"reviews") + extension(16, vector(2, vector(1, b"h2"))))
    data = records(message, max(size, len(message) // MAX_FRAGMENTS + 1))
    for end in range(1, len(data)):
        assert look(data[:end]) is None, end
    assert look(data) == ClientHello("reviews", ("h2",))


def test_a_hello_in_too_many_records_is_opaque():
    message = hello(sni(b"reviews"))
    assert len(message) > MAX_FRAGMENTS
    assert look(records(message, 1)) == OPAQUE


def test_a_hello_without_extensions():
    assert look(records(hello(None))) == ClientHello("", ())


@pytest.mark.parametrize(("body", "curves"), [(b"", b""), (b"\x00", b""), (vector(2, b"\x00\x17"), b"\x00\x17")])
def test_curves_are_not_checked(body, curves):
    assert look(records(hello(extension(10, body) + sni(b"a")))) == ClientHello("a", (), curves)


def test_grease_is_left_out():
    body = extension(16, vector(2, vector(1, b"\x8a\x8a") + vector(1, b"h2")))
    body += extension(43, vector(1, b"\x7a\x7a\x03\x04"))
    body += extension(0x3A3A, b"\x00")
    assert look(records(hello(body))) == ClientHello("", ("h2",))


@pytest.mark.parametrize(
    "message",
    [
        hello(sni(b"a\x00b")),
        hello(sni(b"")),
        hello(sni("münchen".encode())),
        hello(sni(b"x" * 256)),
        hello(sni(b"a") + sni(b"b")),
        hello(extension(0, vector(2, (b"\x00" + vector(2, b"a")) * 2))),
        hello(extension(16, vector(2, vector(1, b"")))),
        hello(extension(16, b"\x00\x05\x02h")),
        # The lengths reach into the next extension.
        hello(extension(16, b"\x00\x05\x02h2") + extension(0x0161, b"")),
        hello(extension(0, b"") + extension(1, b"")),
        hello(extension(43, vector(1, b"\x03"))),
        hello(b"\x00\x00\x00\x10a"),
        hello(b"\x00"),
        hello(b"", tail=b"x"),
        b"\x01" + vector(3, b"\x03\x03"),
        b"\x02" + vector(3, bytes(40)),
        b"\x01" + (MAX_HELLO_SIZE + 1).to_bytes(3) + bytes(100),
    ],
)
def test_what_is_no_proper_hello_is_opaque(message):
    assert look(records(message)) == OPAQUE


@pytest.mark.parametrize(
    "line",
    [
        b"GET / HTTP/1.1\r\n",
        b"GET / HTTP/1.0\n",
        b"get /x?y=z HTTP/1.1\r\nhost: x\r\n\r\n",
        b"FOO-bar /x HTTP/9.9\r\n",
        b"GET /\r\n",
        b"OPTIONS * HTTP/1.1\r\n",
        b"GET http://reviews:9080/ HTTP/1.1\r\n",
        b"CONNECT reviews:9080 HTTP/1.1\r\n",
        b"\r\nGET / HTTP/1.1\r\n",
        b"PRI /x HTTP/1.1\r\n",
        b"P / HTTP/1.1\r\n",
        # Python's http.server, nginx or Express serves each of these.
        b"\xa0GET /x HTTP/1.1\r\n",
        b"GET\x1c/x\x85HTTP/1.1\r\n",
        b"PURGE\x1f/x\xa0HTTP/1.1\r\n",
        b"PURGE /\xc3\xa0x HTTP/1.1\r\n",
        b"GET /x HTTP/+1.1\r\n",
        b"GET ftp://a/x\r\n",
        b"GET rtsp://a/x RTSP/1.0\r\n",
        b"OPTIONS /x RTSP/1.0\r\n",
        b"SOURCE /x ICE/1.0\r\n",
    ],
)
def test_request_lines_are_http(line):
    assert look(line) == (HTTP10 if b"HTTP/1.0" in line else HTTP11)
    for end in range(1, line.index(b"\n", 2)):
        assert look(line[:end]) is None, end


@pytest.mark.parametrize(
    "data",
    [
        b"hello\r\n",
        b"*1\r\n$4\r\nPING\r\n",
        b"PING\r\n",
        b"SET key value\r\n",
        b"SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n",
        b"EHLO mail.example.com\r\n",
        b"\x00\x00\x00\x08\x04\xd2\x16\x2f",
        b"GET /a b\r\n",
        b"PRI * HTTP/2.0\r\n\r\nXX",
        b"{}\n",
        b'CONNECT {"echo":true,"verbose":false}\r\n',
        b"CONNECT\r\n",
        b"POST\r\n",
        b"GET key\r\n",
        b"KEYS *\r\n",
        b"get /page\r\n",
        b"OPTIONS * RTSP/1.0\r\n",
        b"DESCRIBE rtsp://a/x RTSP/1.0\r\n",
        b"OPTIONS sip:a@example.com SIP/2.0\r\n",
        b"OPTIONS icap://example.com/scan ICAP/1.0\r\n",
        b"SCAN /var/mail\r\n",
        b"INFO served GET / HTTP/1.1\r\n",
        # These only begin like a handshake record.
        b"\x16\x02\x01\x00\x10",
        b"\x16\x03\x01\x00\x00",
        b"\x16\x03\x01\xff\xff\x01",
        b"\x16\x16",
        b"\x16\x03\x01\x00\x01\x02",
    ],
)
def test_other_greetings_are_opaque(data):
    assert look(data) == OPAQUE


def test_the_preface_of_http_2():
    for end in range(1, len(PREFACE)):
        assert look(PREFACE[:end]) is None, end
    assert look(PREFACE + b"\x00") == HTTP2


def test_an_overlong_request_line_is_left_to_the_codec():
    assert look(b"GET /" + b"x" * (MAX_LINE_SIZE - 6)) is None
    assert look(b"GET /" + b"x" * MAX_LINE_SIZE) == HTTP11
    assert look(b"X" * MAX_LINE_SIZE) == OPAQUE
    assert look(b"SET x " + b"x" * MAX_LINE_SIZE) == OPAQUE


@pytest.mark.parametrize(
    ("start", "padding", "end"), [(b"", b"\n", b"GE"), (b"GET", b" ", b""), (b"PURGE", b" ", b""), (b"GET ", b"x", b"")]
)
def test_padding_does_not_hide_a_request(start, padding, end):
    assert look(start + padding * MAX_LINE_SIZE + end) == HTTP11


def test_only_what_is_looked_for_is_found():
    request, preface, tls = b"GET / HTTP/1.1\r\n", PREFACE, openssl_hello("x")
    assert classify(request, tls=True, http=False) == OPAQUE
    assert classify(preface, tls=True, http=False) == OPAQUE
    assert classify(tls, tls=False, http=True) == OPAQUE
    assert classify(b"", tls=False, http=False) == OPAQUE
    assert classify(b"", tls=True, http=False) is None


@settings(max_examples=300, deadline=None)
@given(st.data())
def test_nothing_raises_and_a_verdict_never_changes(data):
    """More bytes turn None into a verdict, and no verdict into another."""
    whole = data.draw(
        st.one_of(
            st.binary(max_size=200),
            st.binary(max_size=200).map(lambda tail: b"\x16\x03\x01" + vector(2, tail) + tail),
            st.binary(max_size=100).map(lambda body: records(hello(body), 50)),
            st.tuples(st.sampled_from([b"GET /", b"PRI * HTTP/2.0\r\n", b"\r\n"]), st.binary(max_size=60)).map(
                b"".join
            ),
        )
    )
    verdict = None
    for end in range(len(whole) + 1):
        now = look(whole[:end])
        assert verdict is None or now == verdict, end
        verdict = now


def test_a_server_name_is_without_the_root_s_dot() -> None:
    verdict = classify(openssl_hello("Shop.Example."), tls=True, http=False)
    assert verdict.server_name == "shop.example"


# Reading from a connection.

UNKNOWN = ("raw_buffer", ())


def summary(sniffed):
    return sniffed.transport_protocol, sniffed.application_protocols


async def test_everything_is_put_back():
    client, server = memory_pair()
    client.wire.chunk = 7
    data = openssl_hello("reviews", ("istio", "h2"))
    await client.send(data + b"rest")
    sniffed = await inspect(server, tls=True, http=True)
    assert sniffed.transport_protocol == "tls"
    assert sniffed.application_protocols == ("istio", "h2")
    assert sniffed.server_name == "reviews"
    assert await receive_exactly(server, len(data) + 4) == data + b"rest"


@pytest.mark.parametrize(
    ("data", "protocols"),
    [(b"GET / HTTP/1.1\r\n\r\n", ("http/1.1",)), (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", ("h2c",)), (b"\x00\x01", ())],
)
async def test_plain_protocols(data, protocols):
    client, server = memory_pair()
    await client.send(data)
    sniffed = await inspect(server, tls=True, http=True)
    assert sniffed.transport_protocol == "raw_buffer"
    assert sniffed.application_protocols == protocols
    assert sniffed.server_name == ""
    assert await server.receive() == data


async def test_nothing_is_read_when_nothing_is_looked_for():
    _, server = memory_pair()
    assert summary(await inspect(server, tls=False, http=False)) == UNKNOWN


async def test_a_peer_that_ends_too_early():
    client, server = memory_pair()
    await client.send(b"GET")
    await client.send_eof()
    assert summary(await inspect(server, tls=True, http=True)) == UNKNOWN
    assert await server.receive() == b"GET"
    assert await server.receive() == b""


async def test_too_many_bytes_are_opaque():
    client, server = memory_pair()
    await client.send(b"\x16\x03\x01\x3f\xff\x01\x00\x3f\x00" + bytes(200))
    assert summary(await inspect(server, tls=True, http=True, max_bytes=100)) == UNKNOWN
    assert len(await server.receive()) == 209


async def test_a_deadline_loses_nothing(autojump_clock):
    client, server = memory_pair()
    await client.send(b"GET /")
    with trio.move_on_after(1) as scope:
        await inspect(server, tls=True, http=True)
    assert scope.cancelled_caught
    assert await server.receive() == b"GET /"


async def test_a_reset_is_a_loss():
    client, server = memory_pair()
    client.wire.cut()
    with pytest.raises(ConnectionLost):
        await inspect(server, tls=True, http=True)


async def test_data_that_has_arrived_needs_no_wait():
    client, server = memory_pair()
    data = openssl_hello("reviews", ("h2",))
    assert inspect_nowait(server, tls=True, http=True) is None
    await client.send(data[:20])
    assert inspect_nowait(server, tls=True, http=True) is None
    await client.send(data[20:])
    assert (await inspect(server, tls=True, http=True)).server_name == "reviews"
    assert inspect_nowait(server, tls=True, http=True).application_protocols == ("h2",)
    assert await server.receive() == data


async def test_the_end_of_the_stream_is_left_to_inspect():
    client, server = memory_pair()
    await client.send_eof()
    assert inspect_nowait(server, tls=True, http=True) is None
    assert await inspect(server, tls=True, http=True) is OPAQUE


@pytest.mark.parametrize(
    "line",
    [
        b"GET /admin",
        b" GET / HTTP/1.1",
        b"GET /\x00 HTTP/1.1",
        b"GET  / HTTP/1.1",
        b"GET / HTTP/1.1 more",
        b"POST  /admin ",
        b" GET  /admin  HTTP/1.1 ",
        b"PURGE\t/admin\tHTTP/1.1",
        b"GET admin http/1.1",
        b"GET /admin?a b\x01 HTTP/01.1",
    ],
)
def test_a_line_that_a_lenient_server_accepts_is_http_in_any_pieces(line: bytes) -> None:
    assert {classify(line[:size], tls=True, http=True) for size in range(len(line) + 1)} == {None}
    assert classify(line + b"\r\n", tls=True, http=True) is HTTP11


def test_no_other_bytes_count_as_a_name():
    first, name = records(hello(sni(b"a"))[:9]), extension(0, vector(2, b"\1" + vector(2, b"a")))
    assert (
        look(first + b"\x17" + records(hello(sni(b"a"))[9:])[1:]) is look(records(hello(b"", tail=sni(b"a")))) is OPAQUE
    )
    assert look(records(hello(name))).server_name == OPAQUE.server_name == ""
    assert (SniffResult().transport_protocol, SniffResult().is_http10) == ("raw_buffer", False)


async def test_a_request_without_its_line_end_is_http():
    line = b"get * HTTP/1.1"
    assert guess_protocol(line) is classify(line + b"\n", tls=False, http=True) is HTTP11
    client, server = memory_pair()
    await client.send(PREFACE[:-1])
    with pytest.raises(ConnectionLost):
        await relay_first_line(server, server.send)


@pytest.mark.parametrize("method", [b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"PATCH", b"OPTIONS", b"TRACE"])
def test_a_usual_method_without_a_version_is_http(method: bytes) -> None:
    assert guess_protocol(method) is classify(method + b" /\r\n", tls=True, http=True) is HTTP11


async def test_the_wait_for_first_bytes_leaves_them_unread(socket_pair):
    client, server = await socket_pair()
    await client.send(b"first")
    await client.send_eof()
    assert await sends_within(server, 30)
    assert await server.receive() == b"first"
