"""The kinds of a proxy's calls reach at least one control plane, each once."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.agent.call_sender import CallKindSender
from meshd.agent.client import ControlPlaneRequest, Unreachable
from meshd.protocol.messages.calls import CallKind, CallReport, RecordedCalls
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, read


class FakeChannel:
    """A control plane that keeps the reports, or does not respond."""

    def __init__(self) -> None:
        self.responds = True
        self.calls: list[RecordedCalls] = []

    async def request(self, exchange: ControlPlaneRequest) -> None:
        if not self.responds:
            raise Unreachable("it does not respond")
        assert len(exchange.body) <= MAX_MESSAGE_SIZE
        self.calls += read(CallReport, exchange.body).calls


def calls(count: int) -> list[RecordedCalls]:
    return [RecordedCalls(CallKind("reviews", 80, path=f"/{number}/{'x' * 400}"), 1) for number in range(count)]


async def test_calls_are_kept_until_a_control_plane_responds() -> None:
    new = calls(600)

    async def take() -> list[RecordedCalls]:
        taken = new[:]
        new.clear()
        return taken

    channels: Any = [FakeChannel(), FakeChannel()]
    sender = CallKindSender(take)
    for channel in channels:
        channel.responds = False
    with pytest.raises(Unreachable):
        await sender.send(channels)
    channels[1].responds = True
    await sender.send(channels)
    await sender.send(channels)
    assert (channels[0].calls, channels[1].calls) == ([], calls(600))
