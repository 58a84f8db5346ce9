"""The methods with which a script reads and changes bodies and trailers.

``body`` holds the whole body. Chunks pass the script as they arrive (``filter.py``).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import attrs

from meshd.net.http.headers import ResponseHead
from meshd.policy.lua.run import Run, as_number, as_text
from meshd.policy.lua.sandbox import Object, ScriptAborted, ScriptError, Wait
from meshd.request.exchange import TOO_LARGE, Reply

BUFFER: Final = Object("buffer")
TRAILERS: Final = Object("trailers")
NEXT_CHUNK: Final = Wait(None)
END_OF_BODY: Final = Wait(None)


async def _buffer_body(run: Run) -> None:
    """Read the whole body, or set the reply for one that is too large."""
    if run.held:
        return
    max_size, body, data = run.max_body_size, run.body, None
    if body is None:
        data = await run.exchange.hold_body(max_size)
        run.trailers = run.exchange.request_trailers()
    elif body.ended or (run.head.length or 0) <= max_size:
        read = bytearray()
        while not body.ended and len(read) <= max_size:
            read += await body.receive()
        data, run.trailers = bytes(read) if len(read) <= max_size else None, body.trailers
    if data is None:
        reason = f"the Lua script of {run.script.resource} reads the body, which has more than {max_size} bytes"
        run.reply = (
            attrs.evolve(TOO_LARGE, reason=reason)
            if body is None
            else Reply(500, b"Internal Server Error", detail="response_payload_too_large", reason=reason)
        )
    run.held, run.data = True, data or None


def _is_empty(run: Run) -> bool:
    head = run.head
    if run.body is not None:
        return run.body.ended or bool(head.upgrade)
    if isinstance(head, ResponseHead):
        raise ScriptAborted("it reads a body through a computed name; write handle:body()")
    return head.length == 0 or bool(head.upgrade) or head.method == b"CONNECT"


def body(run: Run, always: object = None, *_: object) -> object:
    """``handle:body()``."""
    if run.streams:
        raise ScriptError("cannot call body() after body streaming has started")

    def buffer() -> Object | None:
        if always is True and run.data is None and not run.head.upgrade:
            run.data = b""
        return None if run.data is None else BUFFER

    async def read() -> Object | None:
        await _buffer_body(run)
        return buffer()

    return buffer() if run.held or _is_empty(run) else Wait(read)


def next_chunk(run: Run, begins: object = None, *_: object) -> object:
    """``handle:bodyChunks()`` if ``begins``, and then each call of its iterator."""
    if begins:
        if run.held or run.streams:
            raise ScriptError("cannot call bodyChunks after body processing has begun")
        return None
    if run.held or _is_empty(run):
        return None
    run.streams = True
    return NEXT_CHUNK if _is_streaming(run) else Wait(partial(_after_body, run, BUFFER))


def trailers(run: Run, *_: object) -> object:
    """``handle:trailers()``."""
    if run.held or _is_empty(run):
        return None if run.trailers is None else TRAILERS
    run.streams = True
    return END_OF_BODY if _is_streaming(run) else Wait(partial(_after_body, run, TRAILERS))


def _is_streaming(run: Run) -> bool:
    """Whether the body continues while the script reads it. Otherwise it is a request with one chunk."""
    if not run.side and not run.streams_request and not run.exchange.has_whole_body():
        # A changed body keeps a declared length if possible, because some servers cannot read one without it.
        length = run.head.length
        run.streams_request = length is None or length > run.max_body_size or "setBytes" not in run.script.code
    return bool(run.side) or run.streams_request


async def _after_body(run: Run, wanted: Object) -> Object | None:
    await _buffer_body(run)
    return None if (run.data if wanted is BUFFER else run.trailers) is None else wanted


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
    run.data, run.edited = as_text(data), True
    if not run.streams or not (run.side or run.streams_request):
        # With a length, HTTP/1.1 cannot send trailers.
        run.head.length = len(run.data) if run.trailers is None else None
    if not (run.side or run.streams_request):
        run.exchange.replace_body(run.data)
    return len(run.data)


BUFFER_METHODS: Final[dict[str, Callable[..., object]]] = {
    "length": lambda run, *_: len(_data(run)),
    "getBytes": _get_bytes,
    "setBytes": _set_bytes,
}
