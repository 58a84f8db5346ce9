"""Headers look like a list of pairs whatever is done to them."""

from __future__ import annotations

import re

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import UpstreamError
from meshd.net.http import headers
from meshd.net.http.abc import ClientConnection, ServerStream
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import (
    GRPC_PATTERN,
    MAX_CACHED_NAME_LENGTH,
    MAX_CACHED_NAMES,
    Headers,
    NameGroups,
    RequestHead,
    ResponseHead,
    is_grpc,
    is_grpc_or_web,
    read_grpc_status,
)
from meshd.net.timers import Timers
from tests.net.http.servers import Serve, send_back
from tests.support.fakes.connections import begin_request

NAMES = st.sampled_from([b"a", b"b", b"A", b"x-a", b"x-b"])
VALUES = st.sampled_from([b"", b"1", b"two words", b"A: b", b"x-a:"])
EDITS = st.one_of(
    st.tuples(st.just("add"), NAMES.map(bytes.lower), VALUES),
    st.tuples(st.just("set"), NAMES.map(bytes.lower), VALUES),
    st.tuples(st.just("remove"), NAMES.map(bytes.lower), st.just(b"")),
    st.tuples(st.just("append"), NAMES.map(bytes.lower), VALUES),
    st.tuples(st.just("extend"), NAMES.map(bytes.lower), VALUES),
    st.tuples(st.just("cut"), st.sampled_from([b"x-", b"x-a", b"b"]), st.just(b"")),
    st.tuples(st.just("sort"), st.sampled_from([b"a", b"x-a"]), st.just(b"")),
    st.tuples(st.just("look"), NAMES.map(bytes.lower), st.just(b"")),
)


@given(st.lists(st.tuples(NAMES, VALUES), max_size=6), st.lists(EDITS, max_size=8))
def test_edits_do_as_with_a_list(items: list[tuple[bytes, bytes]], edits: list[tuple[str, bytes, bytes]]) -> None:
    headers = Headers.of(items)
    model = [(name.lower(), value) for name, value in items]
    for what, name, value in edits:
        before = headers.copy()
        untouched = list(before.items())
        if what == "add":
            headers.add(name, value)
            model.append((name, value))
        elif what == "set":
            headers.set(name, value)
            model = [item for item in model if item[0] != name] + [(name, value)]
        elif what == "remove":
            headers.remove(name)
            model = [item for item in model if item[0] != name]
        elif what == "append":
            headers.append(b"%b: %b\r\n" % (name, value))
            model.append((name, value))
        elif what == "extend":
            headers.extend(Headers.of([(name.upper(), value)]))
            model.append((name, value))
        elif what == "sort":
            groups = {1: b"a", 2: b"x-a"}
            found = headers.sort(NameGroups(rb"(a)|(x-a)"))
            present = {at: [v for n, v in model if n == each] for at, each in groups.items()}
            assert found == {at: b",".join(filter(None, values)) for at, values in present.items() if values}
        elif what == "cut":
            starting = NameGroups(name + rb".*")
            assert headers.has_any(starting) == any(item[0].startswith(name) for item in model)
            headers.cut(starting)
            model = [item for item in model if not item[0].startswith(name)]
        wanted = [item[1] for item in model if item[0] == name]
        assert headers.get_all(name) == wanted
        assert headers.get(name) == (b",".join(wanted) if wanted else None)
        assert (name in headers) == headers.has(name) == bool(wanted)
        assert list(headers.items()) == model
        assert len(headers) == len(model)
        assert list(before.items()) == untouched


@pytest.mark.parametrize("value", [b"a\r\nx: y", b"a\nb", b"a\rb", b"a\0b"])
def test_a_value_cannot_become_a_line(value: bytes) -> None:
    with pytest.raises(ValueError, match="has an invalid"):
        Headers().add(b"x", value)
    with pytest.raises(ValueError, match="has an invalid"):
        Headers.of([(b"x", value)])


def test_a_value_that_looks_like_a_name_is_not_found() -> None:
    headers = Headers(b"A: x-b: 1\r\nX-B: 2\r\n")
    assert headers.get(b"x-b") == b"2"
    headers.remove(b"x-b")
    assert headers.render() == b"A: x-b: 1\r\n"


def test_spaces_around_values_are_not_part_of_them() -> None:
    headers = Headers(b"A: \t 1 2 \t\r\nB:3\r\n")
    assert headers.get(b"a") == b"1 2"
    assert list(headers.items()) == [(b"a", b"1 2"), (b"b", b"3")]


def test_a_request_knows_path_and_query_and_copies_alone() -> None:
    head = RequestHead(b"GET", b"/a/b?c=d?e", b"h", Headers(b"A: 1\r\n"), length=3, upgrade=b"websocket")
    assert (head.path, head.query) == (b"/a/b", b"c=d?e")
    twin = head.copy()
    twin.headers.set(b"a", b"2")
    twin.target = b"/other"
    assert head.headers.get(b"a") == b"1"
    assert (head.target, twin.length, twin.upgrade) == (b"/a/b?c=d?e", 3, b"websocket")
    assert "/a/b" in repr(head)
    assert "404" in repr(ResponseHead(404))


def test_groups_remember_few_and_short_names() -> None:
    groups = NameGroups(rb"x-.*")
    long = b"x-" + b"a" * MAX_CACHED_NAME_LENGTH
    assert [groups.group(b"x-%d" % number) for number in range(3 * MAX_CACHED_NAMES)] == [1] * 3 * MAX_CACHED_NAMES
    assert (groups.group(long), groups.group(b"ax-")) == (1, 0)
    assert len(groups.known) <= MAX_CACHED_NAMES
    assert long not in groups.known


def test_a_message_has_one_blank_line() -> None:
    assert Headers().message(b"HTTP/1.1 100 Continue", b"", b"") == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert Headers(b"A: 1\r\n").message(b"start", b"b: 2\r\n", b"body") == b"start\r\nA: 1\r\nb: 2\r\n\r\nbody"


# A WebSocket is asked for and granted in one form, whichever HTTP says it.


KEY, ANSWER = b"dGhlIHNhbXBsZSBub25jZQ==", b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
"""Of RFC 6455 section 1.3."""
ASKED = RequestHead(b"GET", b"/chat", b"h", Headers.of([(headers.KEY, KEY), (b"a", b"b")]), upgrade=b"websocket")


def test_the_answer_proves_the_question() -> None:
    assert headers.websocket_accept(KEY) == ANSWER
    asked, answered = Headers(), Headers.of([(headers.ACCEPT, ANSWER)])
    assert not headers.is_websocket_accept(asked, answered)
    headers.add_websocket_key(asked, b"the sample nonce")
    headers.add_websocket_key(asked, b"a later nonce...")
    assert asked.get(headers.KEY) == KEY
    assert headers.is_websocket_accept(asked, answered)
    assert not headers.is_websocket_accept(asked, Headers())


async def dial(serve: Serve, handler, nursery: trio.Nursery, timers: Timers, *, http2: bool, **more: object):
    served = serve(handler, **more)
    client: ClientConnection = H1ClientConnection(served.client)
    if http2:
        client = await connect_h2(served.client, nursery, timers=timers)
    return client, served


@pytest.mark.parametrize("http2", [False, True])
async def test_one_form(serve: Serve, nursery: trio.Nursery, timers: Timers, http2: bool) -> None:
    """What a handler sees and what a client gets do not tell the protocol between them."""
    seen: list[RequestHead] = []

    async def handler(stream: ServerStream) -> None:
        seen.append(stream.request)
        assert stream.body.ended, "there is no body before there is a tunnel"
        proof = [] if http2 else [(headers.ACCEPT, ANSWER)]
        await stream.respond(ResponseHead(101, Headers.of([*proof, (b"c", b"d")]), upgrade=b"websocket"), end=False)
        assert not stream.body.ended
        await send_back(stream, last=b"bye")

    client, served = await dial(serve, handler, nursery, timers, http2=http2, upgrades=True)
    stream = await begin_request(client, ASKED, end=False)
    head = await stream.receive_head()
    assert (head.status, head.upgrade, head.headers.get(b"c")) == (101, b"websocket", b"d")
    assert headers.is_websocket_accept(ASKED.headers, head.headers)
    await stream.send(b"hello")
    assert await stream.body.receive() == b"HELLO"
    await stream.send(b"", end=True)
    assert await stream.body.receive() == b"bye"
    assert not await stream.body.receive()
    stream.finish()
    (request,) = seen
    assert (request.method, request.target, request.upgrade) == (b"GET", b"/chat", b"websocket")
    assert (request.headers.get(b"a"), request.headers.get(headers.KEY)) == (b"b", KEY)
    assert not served.bugs


async def test_over_http2_a_refusal_is_never_a_yes(serve: Serve, nursery: trio.Nursery, timers: Timers) -> None:
    """A server that knows nothing of upgrades answers 200 with a page; any 2xx would open the tunnel here."""

    async def handler(stream: ServerStream) -> None:
        status = 200 if stream.request.target == b"/chat" else 403
        await stream.respond(ResponseHead(status, length=4), b"page", end=True)

    client, served = await dial(serve, handler, nursery, timers, http2=True, upgrades=True)
    for target, status in ((b"/chat", 501), (b"/no", 403)):
        stream = client.open()
        asked = ASKED.copy()
        asked.target = target
        await stream.send_head(asked, end=False)
        head = await stream.receive_head()
        assert (head.status, head.upgrade, await stream.body.receive()) == (status, b"", b"page")
        stream.finish()
    assert client.is_available()
    assert not served.bugs


async def test_what_was_not_offered_is_not_asked_for(serve: Serve, nursery: trio.Nursery, timers: Timers) -> None:
    client, served = await dial(serve, pytest.fail, nursery, timers, http2=True)
    stream = client.open()
    with pytest.raises(UpstreamError, match="RFC 8441"):
        await stream.send_head(ASKED, end=False)
    assert not stream.request_bytes_sent
    stream.finish()
    assert client.is_available()
    assert not served.bugs


@pytest.mark.parametrize(
    ("block", "status"),
    [
        (b"grpc-status: 0\r\n", 0),
        (b"Grpc-Status: 14 \r\n", 14),
        (b"grpc-status: -1\r\n", None),
        (b"grpc-status: 0\r\ngrpc-status: 0\r\n", None),
        pytest.param(b"grpc-status: %b\r\n" % (b"1" * 5000), None, id="too long for int"),
        (b"", None),
    ],
)
def test_the_status_of_a_grpc_call(block: bytes, status: int | None) -> None:
    assert read_grpc_status(Headers(block)) == status


def test_take_removes_the_headers_that_sort_finds() -> None:
    groups = NameGroups(rb"(a)|(b.*)")
    for _ in range(2):
        headers = Headers(b"a: 1\r\nc: 2\r\nA:\r\nb1:\r\na: 3\r\n")
        assert headers.copy().sort(groups) == headers.take(groups) == {1: b"1,3", 2: b""}
        assert list(headers.items()) == [(b"c", b"2")]


@pytest.mark.parametrize(
    ("content_type", "grpc", "grpc_or_web"),
    [
        (b"application/grpc", True, True),
        (b"application/grpc+proto", True, True),
        (b"application/grpc;charset=utf-8", True, True),
        (b"application/grpc-web", False, True),
        (b"application/grpc-web-text+proto", False, True),
        (b"application/json", False, False),
        (None, False, False),
    ],
)
def test_grpc_web_has_the_messages_of_grpc_but_not_its_status(content_type, grpc, grpc_or_web):
    assert is_grpc(content_type) is grpc
    assert bool(re.fullmatch(GRPC_PATTERN.encode(), content_type or b"")) is grpc
    assert is_grpc_or_web(content_type) is grpc_or_web
