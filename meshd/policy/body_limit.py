"""Refuses requests whose body is larger than a limit (status 413). Pure.

A declared length decides at once. A body of unknown length is counted while it is forwarded, so a large limit needs no
memory; the server of a longer body never gets its end.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from meshd.errors import ProtocolError
from meshd.policy.context import filter_step
from meshd.protocol.snapshot.filters import BodyLimit
from meshd.protocol.snapshot.matches import Recorder
from meshd.request.exchange import TOO_LARGE, Exchange, Next, Reply, Response


@attrs.frozen
class HeldBody:
    """The state of a request whose body a filter holds in memory. Later filters may read a body of this size."""

    max_size: int


class BodyLimiter:
    """The filter. It waits only if it must hold the body."""

    __slots__ = ("_limit", "_reason")

    def __init__(self, limit: BodyLimit) -> None:
        self._limit = limit
        self._reason = f"the request body is larger than the {limit.max_size} bytes that {limit.resource} allows"

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        request, limit = exchange.request, self._limit
        if reply := self.check_length(exchange):
            return reply
        if request.length == 0 or request.upgrade or request.method == b"CONNECT":
            return await next(exchange)
        if limit.hold:
            if await exchange.hold_body(limit.max_size) is None:
                return self._refusal()
            exchange.set_state(HeldBody(limit.max_size))
        elif request.length is None:
            try:
                exchange.watch_body(self._counter())
            except ProtocolError:
                return self._refusal()
        return await next(exchange)

    def check_length(self, exchange: Exchange) -> Reply | None:
        """The refusal of a request that declares too many bytes."""
        return self._refusal() if (exchange.request.length or 0) > self._limit.max_size else None

    def _refusal(self) -> Reply:
        return attrs.evolve(TOO_LARGE, reason=self._reason)

    def _counter(self) -> Callable[[bytes], bytes]:
        left = self._limit.max_size

        def count(data: bytes) -> bytes:
            nonlocal left
            left -= len(data)
            if left < 0:
                raise ProtocolError(self._reason, status=TOO_LARGE.status, detail=TOO_LARGE.detail)
            return data

        return count

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report the limit to a recorder."""
        limit = self._limit
        reason = f"the request body may have at most {limit.max_size} bytes"
        record(filter_step("body-limit", reason, limit.resource))
        return self.check_length(exchange)
