"""Header lists and heads: what passes means the same, what could mean two things does not pass."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ProtocolError
from meshd.net.http.h2.heads import (
    Field,
    read_request,
    read_response,
    read_trailers,
    write_request,
    write_response,
)
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits
from tests.support.builders.strategies import MODERATE

LIMITS = HttpLimits()
GET = RequestHead(b"GET", b"/", b"h")
Pair = tuple[bytes, bytes]


def looked_at(fields: list[Pair]) -> list[Field]:
    return [Field(*field) for field in fields]


def pseudo(**other: bytes) -> list[Pair]:
    fields = {"method": b"GET", "scheme": b"http", "authority": b"h", "path": b"/"} | other
    return [(b":" + name.encode(), value) for name, value in fields.items() if value]


def request(fields: list[Pair], *, ended: bool = True) -> RequestHead:
    return read_request(looked_at(fields), ended=ended, secure=False, limits=LIMITS)


def test_a_request() -> None:
    head = request(
        [*pseudo(path=b"/a?b", authority=b"H:1"), (b"a", b"b"), (b"te", b"trailers"), (b"content-length", b"5")],
        ended=False,
    )
    assert (head.method, head.target, head.authority, head.length) == (b"GET", b"/a?b", b"H:1", 5)
    assert (head.version, head.scheme) == ("HTTP/2", b"http")
    assert list(head.headers.items()) == [(b"a", b"b"), (b"te", b"trailers")]


def test_a_server_without_a_host_is_called_by_its_path() -> None:
    fields, limits = looked_at(pseudo(authority=b"run%2Fagent.sock")), HttpLimits(hostless=True)
    assert read_request(fields, ended=True, secure=False, limits=limits).authority == b"localhost"
    with pytest.raises(ProtocolError):
        read_request(fields, ended=True, secure=False, limits=LIMITS)


def test_host_stands_in_for_authority_and_is_never_a_header() -> None:
    head = request([*pseudo(authority=b""), (b"host", b"h")])
    assert head.authority == b"h"
    assert b"host" not in head.headers


def test_a_repeated_field_gets_its_regular_form_each_time() -> None:
    fields = looked_at(pseudo(path="/?é".encode(), authority=b"h:"))
    for _ in range(2):
        head = read_request(fields, ended=True, secure=False, limits=LIMITS)
        assert (head.authority, head.target) == (b"h", b"/?%C3%A9")


@pytest.mark.parametrize(("status", "length"), [(b"200", 5), (b"204", 0)])
def test_redundant_headers_of_a_response_are_removed(status: bytes, length: int) -> None:
    fields = [(b"connection", b"close"), (b"transfer-encoding", b"chunked"), *[(b"content-length", b"5")] * 2]
    head = read_response(looked_at([(b":status", status), *fields]), GET, ended=False, limits=LIMITS)
    assert (head.length, len(head.headers)) == (length, 0)


def test_expect() -> None:
    head = request([*pseudo(), (b"expect", b"100-continue")], ended=False)
    assert head.expect_continue
    assert head.length is None
    assert not request([*pseudo(), (b"expect", b"x")], ended=False).expect_continue
    with pytest.raises(ProtocolError) as refused:
        request([*pseudo(), (b"expect", b"x 100-continue")], ended=False)
    assert refused.value.status == 417


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        (pseudo(method=b"get"), 400),
        (pseudo(path=b"x"), 400),
        (pseudo(path=b"*"), 400),
        (pseudo(path=b"/a b"), 400),
        (pseudo(path=b"/a#b"), 400),
        (pseudo(path=b"/a\r\nb"), 400),
        (pseudo(path=b"/\xe9 "), 400),
        (pseudo(path=b"http://a/"), 400),
        (pseudo(path=b""), 400),
        (pseudo(path=b"/" + b"x" * 40_000), 414),
        (pseudo(scheme=b"ftp"), 400),
        (pseudo(authority=b"u@h"), 400),
        (pseudo(authority=b"a,b"), 400),
        (pseudo(authority=b""), 400),
        (pseudo(method=b"CONNECT", path=b"/", authority=b""), 400),
        (pseudo(protocol=b"websocket"), 400),
        ([*pseudo(), (b"a", b"b\r\nc: d")], 400),
        ([*pseudo(), (b"a", b"b\nc")], 400),
        ([*pseudo(), (b"a", b"\0")], 400),
        ([*pseudo(), (b"A", b"b")], 400),
        ([*pseudo(), (b"", b"b")], 400),
        ([*pseudo(), (b"Abc", b"b")], 400),
        ([*pseudo(), (b"abc", b"\x7f")], 400),
        ([*pseudo(), (b"abc", b"\rb")], 400),
        ([*pseudo(), (b"te", b"gzip")], 400),
        ([*pseudo(path=b""), (b"host", b"h"), (b":path", b"/")], 400),
        ([*pseudo(path=b""), (b"x_envoy_a", b"b"), (b":path", b"/")], 400),
        ([*pseudo(), (b"a b", b"c")], 400),
        ([*pseudo(), (b"a: b\r\nc", b"d")], 400),
        ([*pseudo(), (b"content_length", b"1")], 400),
        ([*pseudo(), (b"content-length", b"+1")], 400),
        ([*pseudo(), (b"content-length", b"1")], 400),
        ([*pseudo(), (b"content-length", b"0"), (b"content-length", b"0")], 400),
        ([*pseudo(), (b"content-length", b"0"), (b"content-length", b"0"), (b"a_b", b"c")], 400),
        ([*pseudo(), (b"host", b"h"), (b"host", b"h")], 400),
        ([*pseudo(), *[(b"a", b"b")] * 101], 431),
    ],
)
def test_refused(fields: list[Pair], status: int) -> None:
    with pytest.raises(ProtocolError) as refused:
        request(fields)
    assert refused.value.status == status


def test_spaces_around_a_value_are_no_part_of_it() -> None:
    """gRPC's messages may end with one."""
    assert list(request([*pseudo(), (b"a", b" b\t "), (b"c", b" ")]).headers.items()) == [(b"a", b"b"), (b"c", b"")]


def test_names_with_underscores() -> None:
    named = [(b"a_b", b"1"), (b"content_type", b"x"), (b"x_forwarded_client_cert", b"URI=spiffe://x")]
    assert list(request([*pseudo(), *named]).headers.items()) == named[:2]
    with pytest.raises(ProtocolError, match="a_b"):
        read_request(looked_at([*pseudo(), *named]), ended=True, secure=False, limits=HttpLimits(underscores=False))
    answer = [(b":status", b"200"), *named, (b"content_length", b"1")]
    head = read_response(
        looked_at(answer), RequestHead(b"GET", b"/", b"h"), ended=True, limits=HttpLimits(underscores=False)
    )
    assert list(head.headers.items()) == answer[1:], "what a backend says is its own business"


def test_secrets_are_marked_for_the_next_hop() -> None:
    fields = [*looked_at(pseudo()), Field(b"x-key", b"k", secret=True), Field(b"cookie", b"c" * 30, secret=True)]
    head = read_request(fields, ended=True, secure=False, limits=LIMITS).copy()
    assert b"x-key: k\r\n" in head.headers.render(), "over HTTP/1.1 nothing is to be seen of it"
    assert write_request(head).render().endswith(b"x-key:\tk\r\ncookie:\t%b\r\n" % (b"c" * 30))


def test_connect() -> None:
    head = request([(b":method", b"CONNECT"), (b":authority", b"h:443")], ended=False)
    assert (head.target, head.authority, head.length) == (b"", b"h:443", 0)
    assert write_request(head).render() == b":method: CONNECT\r\n:authority: h:443\r\n"


def test_extended_connect_is_an_upgrade() -> None:
    head = request(pseudo(method=b"CONNECT", path=b"/x", protocol=b"WebSocket"), ended=False)
    assert (head.method, head.target, head.upgrade, head.length) == (b"GET", b"/x", b"websocket", 0)
    assert write_request(head).render() == (
        b":method: CONNECT\r\n:authority: h\r\n:scheme: http\r\n:path: /x\r\n:protocol: websocket\r\n"
    )


@pytest.mark.parametrize(
    ("fields", "ended", "method", "length"),
    [
        ([(b":status", b"200")], True, b"GET", 0),
        ([(b":status", b"200")], False, b"GET", None),
        ([(b":status", b"200"), (b"content-length", b"5")], False, b"GET", 5),
        ([(b":status", b"200"), (b"content-length", b"5")], True, b"HEAD", 5),
        ([(b":status", b"200")], True, b"HEAD", None),
        ([(b":status", b"304"), (b"content-length", b"5")], True, b"GET", 5),
        ([(b":status", b"204")], True, b"GET", 0),
    ],
)
def test_responses(fields: list[Pair], ended: bool, method: bytes, length: int | None) -> None:
    head = read_response(looked_at(fields), RequestHead(method, b"/", b"h"), ended=ended, limits=LIMITS)
    assert head.length == length
    assert head.version == "HTTP/2"


@pytest.mark.parametrize(
    ("fields", "ended"),
    [
        ([(b":status", b"101")], False),
        ([(b":status", b"1000")], True),
        ([(b":status", b"20")], True),
        ([(b":status", b"+20")], True),
        ([], True),
        ([(b":status", b"200"), (b"content-length", b"5")], True),
        ([(b":status", b"200"), (b"content-length", b"5"), (b"content-length", b"6")], False),
        ([(b":status", b"200"), (b"transfer-encoding", b"gzip")], False),
        ([(b":status", b"200"), (b"a", b"b\r\nc")], False),
    ],
)
def test_bad_responses(fields: list[Pair], ended: bool) -> None:
    with pytest.raises(ProtocolError) as refused:
        read_response(looked_at(fields), GET, ended=ended, limits=LIMITS)
    assert refused.value.status == 502


def test_trailers() -> None:
    assert list(read_trailers(looked_at([(b"grpc-status", b"0")]), LIMITS).items()) == [(b"grpc-status", b"0")]
    for fields in ([(b":path", b"/")], [(b"content-length", b"1")], [(b"host", b"h")]):
        with pytest.raises(ProtocolError):
            read_trailers(looked_at(fields), LIMITS)


@pytest.mark.parametrize("name", [b"content-length", b"connection", b"upgrade", b"te", b"transfer-encoding", b"host"])
def test_a_response_loses_trailers_about_its_framing(name: bytes) -> None:
    fields = looked_at([(name, b"17"), (b"grpc-status", b"0")])
    assert list(read_trailers(fields, LIMITS, is_request=False).items()) == [(b"grpc-status", b"0")]
    with pytest.raises(ProtocolError):
        read_trailers(fields, LIMITS)


def test_a_request_loses_trailers_that_no_policy_has_checked() -> None:
    fields = looked_at([(name, b"") for name in (b"cookie", b"x_forwarded_for", b"x-meshd-login", b"content_length")])
    assert len(read_trailers(fields, LIMITS, is_request=False)) == len(fields)
    assert not read_trailers(fields, LIMITS).lines


def test_a_field_that_was_accepted_in_one_place_is_still_checked_in_another() -> None:
    star, kind = Field(b":path", b"*"), Field(b"content-type", b"text/plain")
    options = [*looked_at(pseudo(method=b"OPTIONS", path=b"")), star, kind]
    assert read_request(options, ended=True, secure=False, limits=LIMITS).target == b"*"
    for _ in range(2):
        with pytest.raises(ProtocolError, match="target"):
            read_request([*looked_at(pseudo(path=b"")), star], ended=True, secure=False, limits=LIMITS)
        assert list(read_trailers([Field(b"a", b"b"), kind], LIMITS).items()) == [(b"a", b"b")]


def test_heads_become_header_lists() -> None:
    head = RequestHead(b"POST", b"/x", b"h", Headers(b"A: b\r\n"), length=0, scheme=b"https")
    assert write_request(head).render() == (
        b":method: POST\r\n:authority: h\r\n:scheme: https\r\n:path: /x\r\nA: b\r\ncontent-length: 0\r\n"
    )
    with pytest.raises(ProtocolError):
        write_request(RequestHead(b"GET", b"/", b"h", upgrade=b"a, b"))
    assert write_response(ResponseHead(200, length=5)).render() == b":status: 200\r\ncontent-length: 5\r\n"
    assert write_response(ResponseHead(304, length=0), bodiless=True).render() == b":status: 304\r\n"
    assert write_response(ResponseHead(103)).render() == b":status: 103\r\n"


@pytest.mark.parametrize(
    "head",
    [
        RequestHead(b"GET", b"/\r\n:path: /other", b"h"),
        RequestHead(b"GET", b"/a b", b"h"),
        RequestHead(b"GET", b"", b"h"),
        RequestHead(b"GET", b"/", b"h\r\nx: y"),
        RequestHead(b"GET\0", b"/", b"h"),
    ],
)
def test_what_would_be_read_as_another_request_is_not_written(head: RequestHead) -> None:
    with pytest.raises(ProtocolError):
        write_request(head)


# A field of an earlier request means the same as a new one.


READER_LIMITS = HttpLimits(max_uri=50)
# As a decoder gives them: a field that repeats is the same object.
FIELDS = [
    Field(name, value)
    for name, value in [
        (b":method", b"GET"),
        (b":method", b"OPTIONS"),
        (b":method", b"CONNECT"),
        (b":scheme", b"http"),
        (b":authority", b"h"),
        (b"a", b"b"),
        (b"cookie", b"c=d"),
        (b"content-length", b"5"),
        (b"expect", b"100-continue"),
        (b"A", b"wrong"),
    ]
]
PATHS = [Field(b":path", path) for path in (b"/", b"/a?b", b"*", b"", b"/a b", b"http://h/", b"/" + b"x" * 60)]
USUAL = [FIELDS[0], FIELDS[3], FIELDS[4], PATHS[0], FIELDS[5], FIELDS[6]]
ORDINARY = st.sampled_from(PATHS).map(lambda path: [path if field.name == b":path" else field for field in USUAL])
LISTS = ORDINARY | st.lists(st.sampled_from(FIELDS + PATHS), max_size=7) | st.none()


def parts(head: RequestHead) -> tuple[object, ...]:
    values = (head.method, head.target, head.authority, head.length, head.scheme, head.version, head.expect_continue)
    return (*values, head.headers.render(), b"a" in head.headers)


def outcome(read: Callable[[], RequestHead]) -> RequestHead | int:
    """A head, or the status it is refused with."""
    try:
        return read()
    except ProtocolError as error:
        return error.status


@MODERATE
@given(st.lists(st.tuples(LISTS, st.booleans()), max_size=20))
def test_fields_that_repeat_mean_the_same(lists: list[tuple[list[Field] | None, bool]]) -> None:
    for fields, ended in lists:
        new = fields and [Field(field.name, field.value) for field in fields]
        expected = outcome(partial(read_request, new, ended=ended, secure=True, limits=READER_LIMITS))
        head = outcome(partial(read_request, fields, ended=ended, secure=True, limits=READER_LIMITS))
        if isinstance(head, int):
            assert head == expected
            continue
        assert parts(head) == parts(expected)
        # Whoever has it may do with it what it likes.
        head.headers.add(b"x", b"y")
        head.method, head.target = b"PUT", b"/other"
