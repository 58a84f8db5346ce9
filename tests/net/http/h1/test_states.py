"""The table of states is right, and the codecs live by it: beside h11, which has one of its own."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable
from functools import partial

import h11
import pytest
import trio
import trio.testing
from h11._events import EndOfMessage, InformationalResponse, Request, Response
from h11._state import _SWITCH_UPGRADE, ConnectionState
from hypothesis import given, settings
from hypothesis import strategies as st
from trio.testing import MockClock

from meshd.errors import ConnectionLost, MeshdError
from meshd.net.http.abc import ServerStream
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h1.server import H1ServerStream
from meshd.net.http.h1.states import (
    BEGUN,
    CLOSED,
    CUT,
    DONE,
    EARLY,
    IDLE,
    OFFERED,
    REQUESTED,
    REQUESTING,
    RESPONDED,
    RESPONDING,
    SWITCHED,
    TRANSITIONS,
    State,
)
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.memory import memory_pair
from meshd.net.timers import Timers

EVENTS = sorted({event for row in TRANSITIONS.values() for event in row} | {"closing", "release"})
HALVES = {
    IDLE: (h11.IDLE, h11.IDLE),
    BEGUN: (h11.IDLE, h11.IDLE),
    REQUESTING: (h11.SEND_BODY, h11.SEND_RESPONSE),
    REQUESTED: (h11.DONE, h11.SEND_RESPONSE),
    OFFERED: (h11.MIGHT_SWITCH_PROTOCOL, h11.SEND_RESPONSE),
    EARLY: (h11.SEND_BODY, h11.SEND_BODY),
    RESPONDING: (h11.DONE, h11.SEND_BODY),
    RESPONDED: (h11.SEND_BODY, h11.DONE),
    DONE: (h11.DONE, h11.DONE),
    SWITCHED: (h11.SWITCHED_PROTOCOL, h11.SWITCHED_PROTOCOL),
}
"""What h11 calls each state, request and response."""
for _state, (_request, _response) in list(HALVES.items()):
    if _state.closing is not _state:
        # Its word for a half that has ended on a connection that will carry no other exchange.
        HALVES[_state.closing] = (
            h11.MUST_CLOSE if _request is h11.DONE else _request,
            h11.MUST_CLOSE if _response is h11.DONE else _response,
        )


def in_h11(event: str, before: State, theirs: ConnectionState) -> None:
    """Let the same happen to h11's machine."""
    if event == "offer":
        theirs.process_client_switch_proposal(_SWITCH_UPGRADE)
    if event in ("request", "whole_request", "offer"):
        theirs.process_event(h11.CLIENT, Request)
    if event in ("whole_request", "offer", "end_request"):
        theirs.process_event(h11.CLIENT, EndOfMessage)
    if event == "switch":
        theirs.process_event(h11.SERVER, InformationalResponse, _SWITCH_UPGRADE)
    if event == "respond":
        theirs.process_event(h11.SERVER, Response)
        if before is OFFERED:
            # Here ours is the stricter one, and says so to the peer.
            theirs.process_keep_alive_disabled()
    if event == "end_response":
        theirs.process_event(h11.SERVER, EndOfMessage)
    if event == "closing":
        theirs.process_keep_alive_disabled()
    if event == "release":
        theirs.start_next_cycle()


def both_judge(event: str, state: State) -> bool:
    """Whether h11 has an opinion: not on what follows an offer, nor on answers to heads that could not be read."""
    if state in (IDLE, BEGUN):
        return event in ("request", "whole_request", "offer", "end_request", "end_response")
    return event not in ("begin", "closing") and not (state is OFFERED and event == "end_request")


@settings(max_examples=500, deadline=None)
@given(events=st.lists(st.sampled_from(EVENTS), max_size=30))
def test_the_table_is_h11s(events: list[str]) -> None:
    state, theirs = IDLE, ConnectionState()
    for event in events:
        after = getattr(state, event, None)
        if event == "release" and after is CLOSED:
            after = None
        judged = copy.deepcopy(theirs)
        try:
            in_h11(event, state, judged)
        except h11.LocalProtocolError:
            assert after is None or not both_judge(event, state), f"h11 refuses {event} when {state}"
            continue
        assert after is not None or not both_judge(event, state), f"h11 allows {event} when {state}"
        if after is not None and after is not state:
            state, theirs = after, judged
            assert HALVES[state] == (theirs.states[h11.CLIENT], theirs.states[h11.SERVER])
            if state is SWITCHED:
                return


def test_a_whole_request_is_its_head_and_its_end() -> None:
    for state in (IDLE, BEGUN):
        assert state.whole_request is state.request.end_request


@pytest.mark.parametrize("state", [each for each in HALVES if each not in (IDLE, BEGUN)], ids=repr)
def test_letting_go_closes_and_closing_cuts(state: State) -> None:
    assert state.release is (IDLE if state is DONE else CLOSED)
    assert state.close is CUT
    assert state.closing.last
    for event in EVENTS:
        assert getattr(CUT, event) is (CLOSED if event == "release" else CUT), "the connection tells it"


GET = h11.Request(method="GET", target="/", headers=[("host", "h")])
POST = h11.Request(method="POST", target="/", headers=[("host", "h"), ("transfer-encoding", "chunked")])
UPGRADE = h11.Request(
    method="GET", target="/", headers=[("host", "h"), ("connection", "upgrade"), ("upgrade", "websocket")]
)
LAST_GET = h11.Request(method="GET", target="/", headers=[("host", "h"), ("connection", "close")])
SERVER_ACTS: dict[str, tuple[str, Callable[[ServerStream], Awaitable[None]]]] = {
    "inform": ("respond", lambda stream: stream.send_informational(ResponseHead(103))),
    "respond": ("respond", lambda stream: stream.respond(ResponseHead(200, length=None), b"a", end=False)),
    "answer": ("respond", lambda stream: stream.respond(ResponseHead(200, length=1), b"a", end=True)),
    "answer in chunks": ("respond", lambda stream: stream.respond(ResponseHead(200, length=None), b"a", end=True)),
    "more": ("end_response", lambda stream: stream.send(b"b")),
    "end": ("end_response", lambda stream: stream.send(b"", end=True)),
    "switch": ("switch", lambda stream: stream.respond(ResponseHead(101, upgrade=b"websocket"), end=False)),
}
"""What a handler may do, by an event that is in turn when it is."""


def drain(peer: h11.Connection) -> None:
    """Have h11 look at what it was given."""
    while peer.next_event() not in (h11.NEED_DATA, h11.PAUSED) and peer.their_state is not h11.CLOSED:
        pass


async def play_server(request: h11.Request, acts: list[str], *, read: bool) -> None:
    """One exchange between h11 and the server codec; whatever is out of turn must change nothing."""
    ours, theirs = memory_pair()
    peer = h11.Connection(h11.CLIENT)
    seen: list[State] = []

    async def handler(stream: ServerStream) -> None:
        assert isinstance(stream, H1ServerStream)
        line = stream._transport
        if seen:
            seen.append(line.state)
            return
        while read and not stream.body.ended:
            await stream.body.receive()
        for act in acts:
            event, run = SERVER_ACTS[act]
            before = line.state
            if not hasattr(before, event):
                with pytest.raises((AssertionError, ValueError)):
                    await run(stream)
                assert line.state is before
                continue
            await run(stream)
            peer.receive_data(theirs.receive_nowait() or b"")
            drain(peer)
            assert peer.their_state is HALVES[line.state][1], act
            assert (stream.response_started, stream.ended) == (
                act != "inform",
                HALVES[line.state][1] in (h11.DONE, h11.MUST_CLOSE),
            )
            if line.state is SWITCHED:
                break
        seen.append(line.state)
        if not stream.ended:
            stream.abort(ConnectionLost("enough"))

    bugs: list[BaseException] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: serve_connection(ours, handler, timers=Timers(), on_bug=bugs.append))
        await theirs.send(peer.send(request) or b"")
        if request is POST:
            await theirs.send(peer.send(h11.Data(data=b"body")) or b"")
        await theirs.send(peer.send(h11.EndOfMessage()) or b"")
        await trio.testing.wait_all_tasks_blocked()
        if bugs:
            raise bugs[0]
        again = (peer.our_state, peer.their_state) == (h11.DONE, h11.DONE)
        if again:
            await theirs.send(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
            await trio.testing.wait_all_tasks_blocked()
        assert len(seen) == 1 + again, "another exchange follows exactly when h11 says so"
        theirs.close()


@settings(max_examples=150, deadline=None)
@given(
    request=st.sampled_from([GET, POST, UPGRADE, LAST_GET]),
    acts=st.lists(st.sampled_from(sorted(SERVER_ACTS)), max_size=6),
    read=st.booleans(),
)
def test_the_server_codec_lives_by_it(request: h11.Request, acts: list[str], *, read: bool) -> None:
    trio.run(partial(play_server, request, acts, read=read), clock=MockClock(autojump_threshold=0))


END = h11.EndOfMessage()
CHUNKED = h11.Response(status_code=200, headers=[("transfer-encoding", "chunked")])
ANSWERS: list[list[h11.Event]] = [
    [h11.Response(status_code=200, headers=[("content-length", "1")]), h11.Data(data=b"a"), END],
    [CHUNKED, h11.Data(data=b"a"), END],
    [CHUNKED, h11.Data(data=b"a")],
    [h11.Response(status_code=204, headers=[]), END],
    [h11.Response(status_code=200, headers=[("content-length", "0"), ("connection", "close")]), END],
    [h11.Response(status_code=200, headers=[("connection", "close")]), h11.Data(data=b"a"), END],
    [h11.InformationalResponse(status_code=103, headers=[]), h11.Response(status_code=204, headers=[]), END],
]


async def play_client(answer: list[h11.Event], acts: list[str], *, upgrade: bool) -> None:
    """One exchange between the client codec and h11."""
    ours, theirs = memory_pair()
    client = H1ClientConnection(ours)
    line = client._transport
    peer = h11.Connection(h11.SERVER)

    def hear() -> None:
        peer.receive_data(theirs.receive_nowait() or b"")
        drain(peer)
        if not upgrade:
            assert peer.their_state is HALVES[line.state][0]

    stream = client.open()
    head = RequestHead(b"GET" if upgrade else b"POST", b"/", b"h", length=0 if upgrade else None)
    head.upgrade = b"x" if upgrade else b""
    await stream.send_head(head, end=upgrade)
    hear()
    for act in acts:
        if act == "respond" and peer.our_state is h11.SEND_RESPONSE:
            for event in answer:
                await theirs.send(peer.send(event) or b"")
            await stream.receive_head()
            stream.body.receive_nowait()
        elif act in ("more", "end"):
            before = line.state
            if not before.requesting:
                with pytest.raises(AssertionError):
                    await stream.send(b"b", end=act == "end")
                assert line.state is before
            elif not upgrade:
                await stream.send(b"b", end=act == "end")
                hear()
    stream.finish()
    again = peer.our_state is h11.DONE and peer.their_state is h11.DONE and not upgrade
    assert client.is_available() == again
    assert line.state is (IDLE if again else CLOSED)
    with pytest.raises((MeshdError, trio.ClosedResourceError)) if not again else trio.CancelScope():
        await ours.send(b"x")


@settings(max_examples=150, deadline=None)
@given(
    answer=st.sampled_from(ANSWERS),
    acts=st.lists(st.sampled_from(["respond", "more", "end"]), max_size=6),
    upgrade=st.booleans(),
)
def test_the_client_codec_lives_by_it(answer: list[h11.Event], acts: list[str], *, upgrade: bool) -> None:
    trio.run(partial(play_client, answer, acts, upgrade=upgrade), clock=MockClock(autojump_threshold=0))
