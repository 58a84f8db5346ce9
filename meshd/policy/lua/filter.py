"""The filter that runs a Lua script for each request and response.

If a script fails, the request continues, as in Envoy. If meshd stops a script that Envoy would run, the client gets
the status 500, because the script might have refused the request.
"""

from __future__ import annotations

import logging
import re
from typing import Final

from meshd.errors import Denied, ProtocolError
from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.log_limit import LogLimit
from meshd.policy.context import FilterContext, NotRunInExplanations
from meshd.policy.lua.api import API
from meshd.policy.lua.bodies import BUFFER, END_OF_BODY, NEXT_CHUNK, TRAILERS
from meshd.policy.lua.run import Run
from meshd.policy.lua.sandbox import Sandbox, ScriptAborted, ScriptError, Wait
from meshd.protocol.snapshot.lua import LuaScript
from meshd.request.exchange import Exchange, Filter, HeadFilter, Next, Reply, Response, Subrequest

log = logging.getLogger(__name__)

MAX_LOG_LINES: Final = 6000
"""The lines that a script logs in a minute; the others are counted."""
MAX_LINE_LENGTH: Final = 4096
MAX_BACKGROUND_CALLS: Final = 1024
"""The running asynchronous calls of a script (Envoy's default for the requests of a cluster); others are dropped."""
MAX_BACKGROUND_BYTES: Final = 32 * 1024 * 1024
"""The bytes of their bodies, as for the copies of a mirror."""
_WAITING_METHODS: Final = re.compile(r"\b(?:body|bodyChunks|trailers|httpCall)\b")


class Script:
    """A loaded script. It keeps its global variables when other parts of the configuration change."""

    def __init__(self, specification: LuaScript, context: FilterContext) -> None:
        assert context.surroundings is not None
        self.wall_clock = context.wall_clock
        self._code, self._resource, self._rng = specification.code, specification.resource, context.rng
        self._script_log = LogLimit(context.surroundings.timers, first=MAX_LOG_LINES)
        self._error_log = LogLimit(context.surroundings.timers)
        failures = context.registry.counter(
            "meshd_lua_failures_total",
            "Calls of Lua scripts that failed (the request continued) or were stopped (it was refused).",
            ("resource", "outcome"),
        )
        self._failed, self._stopped = (failures.labels(self._resource, each) for each in ("failed", "stopped"))
        self._background_calls = self._background_bytes = 0
        self._problem = ""
        self._sandbox = self._load()

    def _load(self) -> Sandbox | None:
        try:
            return Sandbox(self._code, API, self._rng.random())
        except (ScriptError, ScriptAborted) as error:
            self._problem = f"it cannot be loaded: {error}"
            log.error("cannot load a Lua script", extra={"resource": self._resource, "error": str(error)})  # noqa: TRY400 - no bug
            return None

    def needs_filter(self, side: int) -> bool:
        """Whether this side needs a filter. A script that cannot be loaded refuses all requests."""
        return not side if self._sandbox is None else bool(self._sandbox.sides[side])

    def sandbox(self, side: int) -> Sandbox | None:
        """The sandbox, if the script has a function for this side.

        Raises:
            ScriptAborted: the script cannot be loaded.
        """
        sandbox = self._sandbox
        if sandbox is not None and sandbox.full:
            sandbox = self._sandbox = self._load()
        if sandbox is None:
            if side:
                return None
            raise ScriptAborted(self._problem)
        return sandbox if sandbox.sides[side] else None

    def log(self, level: int, message: bytes) -> None:
        text = message[:MAX_LINE_LENGTH].decode("utf-8", "replace")
        self._script_log.log(log, level, "script log", kind={"resource": self._resource}, extra={"text": text})

    def send_in_background(self, exchange: Exchange, subrequest: Subrequest) -> None:
        size = len(subrequest.body)
        if self._background_calls >= MAX_BACKGROUND_CALLS or self._background_bytes + size > MAX_BACKGROUND_BYTES:
            self._report("an asynchronous call of a Lua script was dropped", "too many calls are running")
            return

        async def send() -> None:
            try:
                await exchange.send_subrequest(subrequest)
            finally:
                self._background_calls -= 1
                self._background_bytes -= size

        self._background_calls += 1
        self._background_bytes += size
        exchange.start_task(send)

    def handle_failure(self, error: ScriptError | ScriptAborted) -> Reply | None:
        """Record the early end of a call, and return the response if the request must be refused."""
        if isinstance(error, ScriptError):
            self._failed.inc()
            self._report("a Lua script failed", str(error))
            return None
        self._stopped.inc()
        self._report("a Lua script was stopped", str(error))
        reason = f"the Lua script of {self._resource} was stopped, because {error}"
        return Reply(500, b"policy error", detail="lua_stopped", reason=reason)

    def _report(self, message: str, reason: str) -> None:
        self._error_log.log(log, logging.ERROR, message, kind={"resource": self._resource}, extra={"error": reason})


def _check_request(run: Run) -> None:
    request = run.exchange.request
    if not run.side and not (request.method and request.scheme and (request.target or request.method == b"CONNECT")):
        raise ScriptAborted("it removes the header ':method', ':scheme' or ':path'")


class HeadScript:
    """The filter for one function of a script that reads no body and calls no service."""

    def __init__(self, specification: LuaScript, script: Script, side: int) -> None:
        self._specification = specification
        self._script = script
        self.decides_only = not side
        self.identity = (script, side)

    @property
    def for_replies(self) -> HeadScript | None:
        """``envoy_on_response`` also gets the responses of earlier filters."""
        return None if self.decides_only else self

    def request(self, exchange: Exchange) -> Reply | None:
        return self._call(exchange, None) if self.decides_only else None

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        if not self.decides_only and (reply := self._call(exchange, response)) is not None:
            # A head filter cannot replace the response.
            raise Denied(reply.detail, status=reply.status)

    def _call(self, exchange: Exchange, response: ResponseHead | None) -> Reply | None:
        script = self._script
        try:
            sandbox = script.sandbox(response is not None)
            if sandbox is None:
                return None
            run = Run(self._specification, script, exchange, response)
            try:
                if sandbox.start(run) is not None:
                    sandbox.forget(run)
                    if run.reply is None:
                        raise ScriptAborted("it calls a method through a computed name; write handle:body()")
            except ScriptError as error:
                script.handle_failure(error)
            if run.reply is None:
                _check_request(run)
        except ScriptAborted as error:
            return script.handle_failure(error)
        return run.reply


class ScriptedBody:
    """A body after a script has begun to read it (``Body``). ``first`` and each further chunk pass the script."""

    def __init__(
        self, script: Script, sandbox: Sandbox, run: Run, wait: Wait | None, source: Body, *, first: bytes = b""
    ) -> None:
        self._script, self._sandbox, self._run, self._source = script, sandbox, run, source
        self._wait = wait
        self._first = first
        self._data = run.data or b""
        self.ended = False
        self.trailers: Headers | None = None

    def receive_nowait(self) -> bytes:
        if self._wait is not None or self._first or not self._source.ended:
            return b""
        data, self._data = self._data, b""
        self.ended, self.trailers = True, self._source.trailers
        return data

    async def receive(self) -> bytes:
        run, source = self._run, self._source
        while not self._data and (self._first or not source.ended):
            self._data, self._first = self._first or await source.receive(), b""
            run.trailers, run.held = source.trailers, source.ended
            if self._wait is NEXT_CHUNK and self._data:
                run.data = self._data
                await self._resume(BUFFER)
                self._data, run.data = run.data, None
        if self._wait is not None and source.ended:
            await self._resume(TRAILERS if self._wait is END_OF_BODY and run.trailers is not None else None)
        data, self._data = self._data, b""
        self.ended, self.trailers = source.ended, source.trailers
        return data

    async def _resume(self, result: object) -> None:
        self._wait = None
        try:
            self._wait = await _advance(self._script, self._sandbox, self._run, result)
        except ScriptAborted as error:
            self._script.handle_failure(error)
            # The head is already sent, so the receiver gets an incomplete body.
            if not self._run.side:
                raise ProtocolError("policy error", status=500, detail="lua_stopped") from None
            raise Denied("lua_stopped", status=500) from None

    def __del__(self) -> None:
        # No call tells a body that its client has left.
        if self._wait is not None:
            self._sandbox.forget(self._run)


_START: Final = object()


async def _advance(script: Script, sandbox: Sandbox, run: Run, result: object = _START) -> Wait | None:
    """Run a script until it ends (None) or waits for a chunk that passes it.

    Raises:
        ScriptAborted: the request must be refused.
    """
    wait = None
    try:
        wait = sandbox.start(run) if result is _START else sandbox.resume(run, result)
        while wait is not None and wait.result is not None:
            result = await wait.result()
            # A body that is too large ends the script.
            wait = None if run.reply else sandbox.resume(run, result)
    except ScriptError as error:
        script.handle_failure(error)
        wait = None
    except BaseException:
        sandbox.forget(run)
        raise
    if run.reply is not None:
        sandbox.forget(run)
        return None
    _check_request(run)
    return wait


class WaitingScript:
    """The filter for one function of a script that may read a body or call a service."""

    def __init__(self, specification: LuaScript, script: Script, side: int) -> None:
        self._specification = specification
        self._script = script
        self._side = side
        self.identity = (script, side)

    @property
    def for_replies(self) -> WaitingScript | None:
        """As in ``HeadScript``."""
        return self if self._side else None

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        if not self._side:
            return await self._call(exchange, None) or await next(exchange)
        response = await next(exchange)
        return await self._call(exchange, response) or response

    async def _call(self, exchange: Exchange, response: Response | None) -> Reply | None:
        script = self._script
        run = Run(self._specification, script, exchange, None if response is None else response.head)
        run.body = None if response is None else response.body
        try:
            if (sandbox := script.sandbox(run.side)) is None:
                return None
            wait = await _advance(script, sandbox, run)
        except ScriptAborted as error:
            return script.handle_failure(error)
        if wait is not None and "setBytes" in self._specification.code:
            run.head.length = None
        if response is not None and (wait is not None or run.held or run.edited):
            response.body = ScriptedBody(script, sandbox, run, wait, response.body)
        elif wait is not None:
            exchange.wrap_body(lambda first, rest: ScriptedBody(script, sandbox, run, wait, rest, first=first))
        return run.reply


def make_script(specification: LuaScript, context: FilterContext, side: int) -> HeadFilter | Filter | None:
    """Create the filter for ``envoy_on_request`` (side 0) or ``envoy_on_response`` (side 1).

    The second comes first in a chain, so that it also gets the responses of the script itself, as in Envoy.
    """
    if context.surroundings is None:
        reason = "its Lua script may change or refuse the request; explanations do not run it"
        return None if side else NotRunInExplanations("lua", specification.resource, reason)
    key = (LuaScript, specification.resource, specification.code)
    script = context.kept.find(key, lambda: Script(specification, context))
    if not script.needs_filter(side):
        return None
    return (WaitingScript if _WAITING_METHODS.search(specification.code) else HeadScript)(specification, script, side)
