"""The methods with which a script responds itself or calls a service."""

from __future__ import annotations

from typing import Any, Final

import trio

from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.lua.headers import all_headers, put_header, table_headers
from meshd.policy.lua.run import Run, as_number, as_table, as_text, is_table
from meshd.policy.lua.sandbox import ScriptAborted, ScriptError, Wait
from meshd.request.exchange import Reply, Subrequest, SubrequestResult
from meshd.units import MIB

MAX_CALLS: Final = 64
"""The requests to services for one request or response. The limit ends a loop that waits."""
MAX_RESPONSE_SIZE: Final = 4 * MIB
"""The body of a service's response: a quarter of the memory that a script may keep."""
BACKGROUND_TIMEOUT: Final = 60.0
"""Seconds for an asynchronous call without a timeout, as for the copy of a request to a mirror."""


def respond(run: Run, headers: object = None, body: object = None, *_: object) -> Wait:
    """``handle:respond()``. The script does not continue."""
    if run.side:
        raise ScriptError("respond not currently supported in the response path")
    if run.streams:
        raise ScriptError("respond() cannot be called if headers have been continued")
    head, data = ResponseHead(0), b"" if body is None else as_text(body)
    for name, value in table_headers(headers):
        if name != b":status" or (value.isdigit() and len(value) == 3 and 200 <= int(value) < 600):
            put_header(run, head, name, value, replace=False)
    if not head.status:
        raise ScriptError(":status must be between 200-599")
    reason = f"the Lua script of {run.script.resource} responded with {head.status}"
    run.reply = run.reply or Reply(head.status, data, tuple(head.headers.items()), detail="lua_response", reason=reason)
    return Wait(None)


def http_call(run: Run, *arguments: object) -> Wait | None:
    """``handle:httpCall()``, with a timeout and a flag, or with a table of options."""
    cluster, headers, body, timeout, asynchronous = (*arguments, *[None] * 5)[:5]
    options: dict[object, Any] = {b"timeout_ms": timeout, b"asynchronous": asynchronous}
    if is_table(timeout):
        options = {b"timeout_ms": 0, **dict(as_table(timeout).items())}
    seconds, is_asynchronous = as_number(options[b"timeout_ms"]) / 1000, options.get(b"asynchronous")
    if seconds < 0:
        raise ScriptError("http call timeout must be >= 0")
    if is_asynchronous is not None and not isinstance(is_asynchronous, bool):
        raise ScriptError("http call asynchronous flag must be 'true', 'false', or empty")
    name, data = as_text(cluster).decode("utf-8", "replace"), b"" if body is None else as_text(body)
    if not run.exchange.has_cluster(name):
        # Envoy may have this cluster, and the script would then decide.
        raise ScriptAborted(f"it calls the cluster {name[:200]!r}, which this proxy does not have")
    head = RequestHead(b"", b"", length=len(data))
    for key, value in table_headers(headers):
        if key == b":method" and value == b"HEAD":
            head.method = value
        put_header(run, head, key, value, replace=False)
    if not (head.method and head.target and head.authority):
        raise ScriptError("http call headers must include ':path', ':method', and ':authority'")
    run.calls += 1
    if run.calls > MAX_CALLS:
        raise ScriptAborted(f"it calls services more than {MAX_CALLS} times")
    if is_asynchronous:
        run.services.send_in_background(run.exchange, Subrequest(name, head, data, seconds or BACKGROUND_TIMEOUT))
        return None

    async def call() -> object:
        # A call that fails at once must also let other requests run.
        await trio.lowlevel.checkpoint()
        result = await run.exchange.send_subrequest(Subrequest(name, head, data, seconds, MAX_RESPONSE_SIZE))
        return _result(result, lists=bool(options.get(b"return_duplicate_headers")))

    return Wait(call)


def _result(result: SubrequestResult, *, lists: bool) -> tuple[object, bytes | None]:
    """The headers and the body for the script. Without a response, it gets Envoy's own response."""
    if result.head is None:
        if result.too_large:
            raise ScriptAborted(f"it calls a service, and {result.failure}")
        if result.timed_out:
            return {b":status": b"504"}, b"upstream request timeout"
        return {b":status": b"503"}, b"upstream connect error or disconnect/reset before headers"
    values: dict[bytes, list[bytes]] = {}
    for name, value in all_headers(result.head):
        values.setdefault(name, []).append(value)
    return {name: each if lists and len(each) > 1 else each[-1] for name, each in values.items()}, result.body or None
