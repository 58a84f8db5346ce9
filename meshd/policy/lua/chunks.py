"""Passes a body through a script in chunks, and decides which length the head declares.

The head precedes the chunks, so a declared length must be decided before the script has seen them all. Envoy keeps the
length, and sends an invalid message if the script changes the size. Here the head waits for the first chunk, and for
``MAX_HEAD_DELAY`` if the body could be held. What the script has done until then decides:

=========================================  =====================================================================
the script                                 the head
=========================================  =====================================================================
changed or removed ``content-length``      has no length, and does not wait
reads no further chunk                     has the new length
changed a chunk                            has no length; a request that can be held waits, and gets its new length
changed nothing                            keeps its length; a later change of the size stops the script
=========================================  =====================================================================
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from meshd.errors import Denied, MeshdError, ProtocolError
from meshd.net.http.abc import Body
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import Headers
from meshd.policy.lua.bodies import BUFFER, END_OF_BODY, NEXT_CHUNK, TRAILERS, end_body
from meshd.policy.lua.run import MAX_BODY_SIZE, Run
from meshd.policy.lua.sandbox import ScriptAborted, Wait
from meshd.request.exchange import Response

MAX_HEAD_DELAY: Final = 0.2
"""Seconds after the first chunk in which a head waits for further chunks: one round trip between continents."""
_LATE_RESIZE: Final = (
    "it changes the size of a body whose length is already sent; remove the header content-length first"
)


class ScriptedBody:
    """A body after a script has begun to read it (``Body``).

    Args:
        run: The call of the script.
        wait: What the script waits for; None if it has ended.
        resume: Continues the script with a result, until its next wait for the body.
        forget: Ends a run that waits.
    """

    def __init__(
        self,
        run: Run,
        wait: Wait | None,
        resume: Callable[[object], Awaitable[Wait | None]],
        forget: Callable[[Run], None],
    ) -> None:
        self._run, self._wait, self._resume_script, self._forget = run, wait, resume, forget
        self._source: Body = EMPTY_BODY
        self._output: list[bytes] = []
        self._reserved = 0
        """The bytes that were read while the head waited."""
        self._growth = 0
        self._is_length_sent = False
        self._error: Exception | None = None
        self.ended = False
        self.trailers: Headers | None = None

    async def replace_response(self, response: Response) -> None:
        """Become the body of a response, and set its length.

        Raises:
            ScriptAborted: the script was stopped, and the head is not yet sent.
        """
        self._source, response.body = response.body, self
        await self._decide_length(self._run.data or b"")

    async def replace_request(self) -> None:
        """The same for the request."""
        run, exchange = self._run, self._run.exchange
        if self._is_length_open() and not run.edited_length:
            # This wait has the time limits for slow clients.
            await exchange.hold_body(1, part=True)
        first, can_hold = exchange.body, self._can_hold()
        if exchange.has_whole_body():
            await self._decide_length(first)
            exchange.replace_body(self.receive_nowait())
            return
        exchange.wrap_body(self._wrap)
        await self._decide_length(first)
        if can_hold and run.head.length is None and not run.edited_length:
            # Some servers cannot read a request without a length.
            whole = await exchange.hold_body(MAX_BODY_SIZE)
            if whole is not None and self.trailers is None:
                run.head.length = len(whole)

    def _wrap(self, _first: bytes, rest: Body) -> Body:
        self._source = rest
        return self

    def _is_length_open(self) -> bool:
        """Whether the script can still make the declared length wrong."""
        return self._wait is NEXT_CHUNK and self._run.head.length is not None

    def _can_hold(self) -> bool:
        length = self._run.head.length
        return length is not None and length <= self._run.max_body_size

    async def _decide_length(self, first: bytes) -> None:
        run, head = self._run, self._run.head
        if run.edited_length and self._wait is NEXT_CHUNK:
            head.length = None
        if first or self._source.ended:
            await self._pass_chunk(first)
        elif self._is_length_open():
            await self._read_ahead(math.inf)
        deadline = trio.current_time() + MAX_HEAD_DELAY
        while self._is_length_open() and self._can_hold() and not run.edited_body:
            if not await self._read_ahead(deadline):
                break
        if self._is_length_open() and run.edited_body:
            head.length = None
        elif head.length is not None:
            head.length += self._growth
            self._growth, self._is_length_sent = 0, True

    async def _read_ahead(self, deadline: float) -> bool:
        """Pass the next chunk through the script. Returns False if none arrives until the deadline."""
        chunk = None
        try:
            with trio.move_on_at(deadline):
                chunk = await self._source.receive() if self._error is None else None
        except (MeshdError, trio.ClosedResourceError, trio.BrokenResourceError) as error:
            # The reader of this body gets the error, as it does without a script.
            self._error = error
        if chunk is not None:
            self._run.exchange.reserve_memory(len(chunk))
            self._reserved += len(chunk)
            await self._pass_chunk(chunk)
        return chunk is not None

    async def _pass_chunk(self, chunk: bytes) -> None:
        run, ended, trailers = self._run, self._source.ended, self._source.trailers
        if ended and self._wait is not None:
            end_body(run, trailers)
        # As in Envoy, a body without trailers may end with an empty chunk, to which the script can add data.
        if self._wait is NEXT_CHUNK and (chunk or trailers is None):
            run.data = chunk
            await self._resume(BUFFER)
            self._growth += len(run.data) - len(chunk)
            chunk, run.data = run.data, None
        if ended and self._wait is not None:
            await self._resume(TRAILERS if self._wait is END_OF_BODY and trailers is not None else None)
        # A script may hold data back, and add it to a later chunk.
        if self._is_length_sent and (self._growth > 0 or (self._growth and self._wait is not NEXT_CHUNK)):
            raise ScriptAborted(_LATE_RESIZE)
        if chunk:
            self._output.append(chunk)

    async def _resume(self, result: object) -> None:
        # After a cancellation the script cannot continue, and no further data may pass without it.
        self._wait, self._error = None, self._stop_error()
        self._wait = await self._resume_script(result)
        self._error = None

    def _stop_error(self) -> MeshdError:
        if self._run.side:
            return Denied("lua_stopped", status=500)
        return ProtocolError("policy error", status=500, detail="lua_stopped")

    def receive_nowait(self) -> bytes:
        data, self._output = b"".join(self._output), []
        if self._source.ended and self._error is None:
            self.ended, self.trailers = True, self._source.trailers
        return data

    async def receive(self) -> bytes:
        if self._reserved and not self._output:
            self._run.exchange.release_memory(self._reserved)
            self._reserved = 0
        while not self._output and (self._error is not None or not self._source.ended):
            if self._error is not None:
                raise self._error
            try:
                await self._pass_chunk(await self._source.receive())
            except ScriptAborted as error:
                # The head is already sent, so the receiver gets an incomplete body.
                self._run.services.handle_failure(error)
                self._error = self._stop_error()
        return self.receive_nowait()

    def __del__(self) -> None:
        # No call tells a body that its client has left.
        if self._wait is not None:
            self._forget(self._run)
