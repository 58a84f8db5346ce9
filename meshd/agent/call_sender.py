"""Sends the kinds of a proxy's calls to its control planes. Loaded when one of them wants them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from meshd.agent.client import Channel, ControlPlaneRequest, fill_message, request_all
from meshd.protocol.messages.calls import MAX_REPORTED_KINDS, CallReport, RecordedCalls

TIMEOUT: Final = 5.0
MAX_PENDING_ROWS: Final = 4_000
"""The maximum number of rows that are kept while no control plane responds. The latest ones are kept."""


class CallKindSender:
    """Created by the component that counts the calls.

    Args:
        take_calls: Returns the calls since the last time.
    """

    def __init__(self, take_calls: Callable[[], Awaitable[Sequence[RecordedCalls]]]) -> None:
        self._take_calls = take_calls
        self._pending: list[RecordedCalls] = []

    async def send(self, channels: Sequence[Channel]) -> None:
        """Send all calls to several control planes. One successful control plane is sufficient.

        Raises:
            Unreachable, ControlError: None of them responds. The calls are sent later.
        """
        self._pending = [*self._pending, *await self._take_calls()][-MAX_PENDING_ROWS:]
        while self._pending:
            count, body = fill_message(tuple(self._pending[:MAX_REPORTED_KINDS]), CallReport)
            await request_all(channels, ControlPlaneRequest(b"POST", "/v1/calls", body, timeout=TIMEOUT))
            del self._pending[:count]
