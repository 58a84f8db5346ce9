"""The methods with which a script reads and changes bodies and trailers, as a state machine.

Only the calls of a running script change the state; its text has no influence. A script gets a body in one of two
ways, and cannot change between them:

* ``body`` holds the head until the whole body has arrived (``HELD``).
* ``bodyChunks`` and ``trailers`` let the body continue (``STREAMING``). ``chunks.py`` then gives each chunk to the script,
  and reports the last one with ``end_body`` (``PASSED``).

``TRANSITIONS`` has the next state and the action for each call in each state. ``tests/interop/test_envoy_lua.py``
compares sequences of calls with a real Envoy.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Final

import attrs

from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.lua.run import BodyState, Run, as_number, as_text
from meshd.policy.lua.sandbox import Object, ScriptError, Wait
from meshd.request.exchange import TOO_LARGE, Reply

BUFFER: Final = Object("buffer")
TRAILERS: Final = Object("trailers")
NEXT_CHUNK: Final = Wait(None)
END_OF_BODY: Final = Wait(None)


class Call(Enum):
    """A call of a script that concerns the body."""

    BODY = auto()
    CHUNKS = auto()
    """``bodyChunks``, which returns an iterator."""
    NEXT = auto()
    """A call of this iterator."""
    TRAILERS = auto()


Action = Callable[[Run], object]
"""Returns the result of a call, or a ``Wait`` for it."""


def _nothing(_: Run) -> None:
    pass


def _buffer(run: Run) -> Object | None:
    return None if run.data is None else BUFFER


def _trailers(run: Run) -> Object | None:
    return None if run.trailers is None else TRAILERS


def _wait_for_chunk(_: Run) -> Wait:
    return NEXT_CHUNK


def _wait_for_end(_: Run) -> Wait:
    return END_OF_BODY


def _wait_for_body(run: Run) -> Wait:
    async def hold() -> Object | None:
        await _hold_body(run)
        return _buffer(run)

    return Wait(hold)


def _error(message: str) -> Action:
    def fail(_: Run) -> None:
        raise ScriptError(message)

    return fail


_LATE_CHUNKS: Final = _error("cannot call bodyChunks after body processing has begun")

TRANSITIONS: Final[Mapping[BodyState, Mapping[Call, tuple[BodyState, Action]]]] = {
    BodyState.UNTOUCHED: {
        Call.BODY: (BodyState.HELD, _wait_for_body),
        Call.CHUNKS: (BodyState.UNTOUCHED, _nothing),
        Call.NEXT: (BodyState.STREAMING, _wait_for_chunk),
        Call.TRAILERS: (BodyState.STREAMING, _wait_for_end),
    },
    BodyState.EMPTY: {
        Call.BODY: (BodyState.EMPTY, _buffer),
        Call.CHUNKS: (BodyState.EMPTY, _nothing),
        Call.NEXT: (BodyState.EMPTY, _nothing),
        Call.TRAILERS: (BodyState.EMPTY, _trailers),
    },
    BodyState.HELD: {
        Call.BODY: (BodyState.HELD, _buffer),
        Call.CHUNKS: (BodyState.HELD, _LATE_CHUNKS),
        Call.NEXT: (BodyState.HELD, _nothing),
        Call.TRAILERS: (BodyState.HELD, _trailers),
    },
    BodyState.STREAMING: {
        Call.BODY: (BodyState.STREAMING, _error("cannot call body() after body streaming has started")),
        Call.CHUNKS: (BodyState.STREAMING, _LATE_CHUNKS),
        Call.NEXT: (BodyState.STREAMING, _wait_for_chunk),
        Call.TRAILERS: (BodyState.STREAMING, _wait_for_end),
    },
    BodyState.PASSED: {
        Call.BODY: (BodyState.PASSED, _error("cannot call body() after body has been streamed")),
        Call.CHUNKS: (BodyState.PASSED, _LATE_CHUNKS),
        Call.NEXT: (BodyState.PASSED, _nothing),
        Call.TRAILERS: (BodyState.PASSED, _trailers),
    },
}
"""Two transitions do not come from a call: a message without a body is ``EMPTY`` from its first call, and the end of
the body leads from ``STREAMING`` to ``PASSED``."""


def _step(run: Run, call: Call) -> object:
    if run.state is BodyState.UNTOUCHED and _is_empty(run):
        run.state, run.trailers = BodyState.EMPTY, None if run.body is None else run.body.trailers
    run.state, action = TRANSITIONS[run.state][call]
    return action(run)


def end_body(run: Run, trailers: Headers | None) -> None:
    """Report that the last chunk of a streaming body has arrived."""
    run.state, run.trailers = BodyState.PASSED, trailers


def _is_tunnel(run: Run) -> bool:
    return bool(run.head.upgrade) or (isinstance(run.head, RequestHead) and run.head.method == b"CONNECT")


def _is_empty(run: Run) -> bool:
    return _is_tunnel(run) or (run.head.length == 0 if run.body is None else run.body.ended)


async def _hold_body(run: Run) -> None:
    """Read the whole body, or set the reply for one that is too large."""
    max_size, body, data = run.max_body_size, run.body, None
    if body is None:
        data = await run.exchange.hold_body(max_size)
        run.trailers = run.exchange.request_trailers()
    elif (run.head.length or 0) <= max_size:
        buffer = io.BytesIO()
        while not body.ended and buffer.tell() <= max_size:
            piece = await body.receive()
            run.exchange.reserve_memory(len(piece))
            buffer.write(piece)
        if buffer.tell() <= max_size:
            data = buffer.getvalue()
        run.trailers = body.trailers
    if data is None:
        reason = f"the Lua script of {run.script.resource} reads the body, which has more than {max_size} bytes"
        run.reply = (
            attrs.evolve(TOO_LARGE, reason=reason)
            if body is None
            else Reply(500, b"Internal Server Error", detail="response_payload_too_large", reason=reason)
        )
    run.data = data or run.data


def body(run: Run, always: object = None, *_: object) -> object:
    """``handle:body()``. With ``always``, a message without a body has an empty buffer."""
    if always is True and run.data is None and not run.streams and not _is_tunnel(run):
        run.data = b""
    return _step(run, Call.BODY)


def next_chunk(run: Run, begins: object = None, *_: object) -> object:
    """``handle:bodyChunks()`` if ``begins``, and then each call of its iterator."""
    return _step(run, Call.CHUNKS if begins else Call.NEXT)


def trailers(run: Run, *_: object) -> object:
    """``handle:trailers()``."""
    return _step(run, Call.TRAILERS)


def _data(run: Run) -> bytes:
    if run.data is None:
        raise ScriptError("object used outside of proper scope")
    return run.data


def _get_bytes(run: Run, index: object = None, length: object = None, *_: object) -> bytes:
    data, start, size = _data(run), int(as_number(index)), int(as_number(length))
    if start < 0 or size < 0 or start + size > len(data):
        raise ScriptError("index/length must be >= 0 and (index + length) must be <= buffer size")
    return data[start : start + size]


def _set_bytes(run: Run, data: object = None, *_: object) -> int:
    _data(run)
    run.data, run.edited_body = as_text(data), True
    if not run.streams:
        # With a length, HTTP/1.1 cannot send trailers.
        run.head.length = len(run.data) if run.trailers is None else None
        if not run.side:
            run.exchange.replace_body(run.data)
    return len(run.data)


BUFFER_METHODS: Final[dict[str, Callable[..., object]]] = {
    "length": lambda run, *_: len(_data(run)),
    "getBytes": _get_bytes,
    "setBytes": _set_bytes,
}
