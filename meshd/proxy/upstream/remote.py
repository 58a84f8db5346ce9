"""The caller's side of calls to other networks: chooses a gateway for each connection.

A gateway counts as working only when the TLS handshake with the instance has succeeded. One that hangs, or that does not
know the instance, still accepts TCP connections.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from meshd.caches import put_newest
from meshd.errors import ConnectionLost, ConnectionRefused, UpstreamError, strip_traceback, upstream_connection_error
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import RemoteNetwork

NEXT_GATEWAY_DELAY: Final = 0.5
"""Seconds until the next gateway is tried as well. It is below ``CONNECT_WAIT``, so a request keeps its instance."""
AVOID_PERIOD: Final = 30.0
"""Seconds in which a failed gateway is tried last (Istio's ``baseEjectionTime``)."""
MAX_KNOWN_GATEWAYS: Final = 1024

Dial = Callable[[Address], Awaitable[Connection]]


class GatewayDialer:
    """Uses the gateways of a network in turn. Created by the ``Connector``, so all clusters share what it learns."""

    def __init__(self, uniform: Callable[[], float]) -> None:
        self._uniform = uniform
        self._turn = 0
        self._last_turn: dict[Address, int] = {}
        self._avoided_until: dict[Address, float] = {}

    async def connect(self, network: RemoteNetwork, dial: Dial, time_limit: float) -> Connection:
        """The first connection that reaches the instance. The caller enforces ``time_limit``.

        Raises:
            UpstreamError: all gateways have failed; flag UF.
        """
        gateways = self._next_order(network)
        race = _Race(dial)
        await race.run(gateways, min(NEXT_GATEWAY_DELAY, time_limit / len(gateways)))
        if race.winner is None:
            raise _unreachable_error(network, race.errors)
        gateway, connection = race.winner
        # Only the success of another gateway shows that the instance was not the cause.
        for failed in gateways[: gateways.index(gateway)]:
            put_newest(self._avoided_until, failed, trio.current_time() + AVOID_PERIOD, MAX_KNOWN_GATEWAYS)
        self._avoided_until.pop(gateway, None)
        return connection

    def _next_order(self, network: RemoteNetwork) -> list[Address]:
        now = trio.current_time()

        def rank(gateway: Address) -> tuple[bool, int, float]:
            is_avoided = now < self._avoided_until.get(gateway, -math.inf)
            # Callers must not all begin with the same gateway.
            return is_avoided, self._last_turn.get(gateway, 0), self._uniform()

        gateways = sorted((Address(*each) for each in network.gateways), key=rank)
        self._turn += 1
        put_newest(self._last_turn, gateways[0], self._turn, MAX_KNOWN_GATEWAYS)
        return gateways


class _Race:
    """The attempts for one connection."""

    def __init__(self, dial: Dial) -> None:
        self._dial = dial
        self.winner: tuple[Address, Connection] | None = None
        self.errors: dict[Address, UpstreamError] = {}

    async def run(self, gateways: Sequence[Address], delay: float) -> None:
        try:
            # A failure concerns one gateway. The first success ends the other attempts.
            async with trio.open_nursery() as attempt_nursery:
                for gateway in gateways:
                    failed = trio.Event()
                    attempt_nursery.start_soon(self._attempt, gateway, failed, attempt_nursery.cancel_scope)
                    with trio.move_on_after(delay):
                        await failed.wait()
        except BaseException:
            if self.winner is not None:
                self.winner[1].close()
            raise

    async def _attempt(self, gateway: Address, failed: trio.Event, attempts: trio.CancelScope) -> None:
        try:
            connection = await self._dial(gateway)
        except UpstreamError as error:
            self.errors[gateway] = error
            strip_traceback(error)
            failed.set()
            return
        if self.winner is None:
            self.winner = gateway, connection
            attempts.cancel()
        else:
            connection.close()


def _unreachable_error(network: RemoteNetwork, errors: dict[Address, UpstreamError]) -> UpstreamError:
    causes = "; ".join(f"through {gateway}: {error.cause}" for gateway, error in errors.items())
    hint = "check that the gateway runs and exposes this service, and that it reaches the instance"
    failure = upstream_connection_error(f"in the network {network.name}, {causes}", hint)
    if any(type(error.__cause__) in (ConnectionLost, ConnectionRefused) for error in errors.values()):
        # A gateway can pass on a refused connection only by closing. The request then moves to another instance.
        failure.__cause__ = ConnectionRefused(causes)
    return failure
