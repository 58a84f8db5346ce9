"""The filter that runs a Lua script for each request and response.

If a script fails, the request continues, as in Envoy. If meshd stops a script that Envoy would run, the client gets
the status 500, because the script might have refused the request.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from meshd.net.log_limit import LogLimit
from meshd.optional import LUA_LIBRARY, library_problem
from meshd.policy.context import FilterContext, NotRunInExplanations
from meshd.policy.lua.api import API
from meshd.policy.lua.chunks import ScriptedBody
from meshd.policy.lua.run import BodyState, Run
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


class ScriptFilter:
    """The filter for one function of a script. Every script may wait, because only its run shows what it calls."""

    def __init__(self, specification: LuaScript, script: Script, side: int) -> None:
        self._specification = specification
        self._script = script
        self._side = side
        self.identity = (script, side)

    @property
    def for_replies(self) -> ScriptFilter | None:
        """``envoy_on_response`` also gets the responses of earlier filters."""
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
            if response is not None and run.edited_body and run.data:
                exchange.reserve_memory(len(run.data))
            holds_response = response is not None and (run.state is BodyState.HELD or run.edited_body)
            if run.reply is None and (wait is not None or holds_response):
                body = ScriptedBody(run, wait, partial(_advance, script, sandbox, run), sandbox.forget)
                await (body.replace_request() if response is None else body.replace_response(response))
        except ScriptAborted as error:
            return script.handle_failure(error)
        return run.reply


def make_script(specification: LuaScript, context: FilterContext, side: int) -> HeadFilter | Filter | None:
    """Create the filter for ``envoy_on_request`` (side 0) or ``envoy_on_response`` (side 1).

    The second comes first in a chain, so that it also gets the responses of the script itself, as in Envoy.
    """
    if context.surroundings is None:
        reason = "its Lua script may change or refuse the request; `meshd explain` does not run it"
        return None if side else NotRunInExplanations("lua", specification.resource, reason)
    if problem := library_problem(LUA_LIBRARY):
        context.report_problem(specification.resource, "lua", f"requests are refused, because Lua {problem}")
    key = (LuaScript, specification.resource, specification.code)
    script = context.kept.find(key, lambda: Script(specification, context))
    if not script.needs_filter(side):
        return None
    return ScriptFilter(specification, script, side)
