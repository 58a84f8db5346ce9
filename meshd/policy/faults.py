"""The fault injection filter: it delays requests or aborts them.

The delay comes before the abort, and each has its own probability (Istio). Both happen before the proxy forwards the
request. Therefore the timeout of the route does not include the delay, and retries do not repeat the abort. The
timeout and the retries still apply to the real requests.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from meshd.errors import ResponseFlag
from meshd.net.http.headers import ResponseHead
from meshd.policy.context import FilterContext, Randomness
from meshd.protocol.snapshot.filters import Fault, FaultAbort, FaultDelay
from meshd.protocol.snapshot.matches import Percent
from meshd.request.exchange import Exchange, Next, Reply, Response

_MILLION = 1_000_000


def sampler(percent: Percent, rng: Randomness) -> Callable[[], bool]:
    """A function that decides at random. For 0 % and 100 %, it needs no random numbers."""
    share = percent.per_million
    if share <= 0:
        return lambda: False
    if share >= _MILLION:
        return lambda: True
    return lambda: rng.random() * _MILLION < share


class Delay:
    """The filter that waits before the request continues."""

    __slots__ = ("_is_sampled", "_rng", "_seconds")

    def __init__(self, delay: FaultDelay, rng: Randomness) -> None:
        self._seconds = delay.seconds
        self._rng = rng if delay.exponential else None
        self._is_sampled = sampler(delay.percent, rng)

    async def __call__(self, exchange: Exchange, next: Next) -> Response:
        if self._is_sampled():
            # Every proxy has already loaded this library. Explanations import this module, but never wait.
            import trio

            exchange.flags.append(ResponseFlag.DELAY_INJECTED)
            # A value of the exponential distribution, computed with the inverse of the cumulative distribution
            # function.
            await trio.sleep(self._seconds * (1.0 if self._rng is None else -math.log(1.0 - self._rng.random())))
        return await next(exchange)


class Abort:
    """The head filter that responds instead of the service, or resets the request."""

    __slots__ = ("_grpc_status", "_is_sampled", "_reset", "_status", "share")

    def __init__(self, abort: FaultAbort, rng: Randomness) -> None:
        self._grpc_status = abort.grpc_status
        status = abort.status_for_http
        self._reset = abort.http2_error
        self._status = 0 if self._reset >= 0 else status
        self._is_sampled = sampler(abort.percent, rng)
        self.share = abort.percent.per_million / _MILLION

    def request(self, exchange: Exchange) -> Reply | None:  # noqa: ARG002 - required by HeadFilter
        return self.reply() if self._is_sampled() else None

    def reply(self) -> Reply:
        """The response to the requests in its share."""
        return Reply(
            self._status,
            body=b"fault filter abort",
            flags=(ResponseFlag.FAULT_INJECTED,),
            detail="fault_filter_abort",
            reason="the route's configuration injects this fault: to stop it, remove `fault` from the rule",
            grpc_status=self._grpc_status,
            reset=self._reset,
        )

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass


def make_delay(specification: Fault, context: FilterContext) -> Delay | None:
    """The delay of a fault; None if it has none."""
    return Delay(specification.delay, context.rng) if specification.delay is not None else None


def make_abort(specification: Fault, context: FilterContext) -> Abort | None:
    """The abort of a fault; None if it has none."""
    return Abort(specification.abort, context.rng) if specification.abort is not None else None
