"""An answer that goes on: its lines, however they are cut, and its ends."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from trio.testing import MockClock

from meshd.net.clients import Limits, Service, ServiceError
from meshd.net.clients.http import StreamingServiceClient
from tests.fakes import answer, hang, pieces
from tests.net.clients.conftest import Place


def client(place: Place, **fields: Any) -> StreamingServiceClient:
    return StreamingServiceClient(Service("the service", "http://service/v1", **fields), place.world)


async def test_lines_come_one_by_one(place: Place, autojump_clock: MockClock) -> None:
    place.upstream.script(pieces([b"fir", b"st\n\nsec", b"ond\nthird\nla", b"st"], gap=20.0))
    heard: list[tuple[float, bytes]] = []
    began = trio.current_time()

    def hear(line: bytes) -> None:
        heard.append((round(trio.current_time() - began), line))

    await client(place).follow("/events", hear, lasts=100.0, answered=lambda: hear(b"(answered)"))
    assert heard == [(0, b"(answered)"), (20, b"first"), (40, b"second"), (40, b"third"), (80, b"last")]
    assert place.upstream.requests[0].target == b"/v1/events"


@pytest.mark.parametrize(
    ("behaviour", "words", "after"),
    [
        (hang(), "did not respond: timeout after 15 s", 15),
        (answer(403, b'{"message": "not you"}'), "responded with status 403: not you", 0),
        (pieces([b"a\n"] * 9, gap=20.0), "did not end its response within 100 s", 100),
        (pieces([b"a\n", b"b"], cut=True), "did not respond", 0),
        (pieces([b"x" * 600] * 2), "more than 1000 bytes", 0),
    ],
    ids=["silent", "refusing", "endless", "cut", "long line"],
)
async def test_how_it_may_end(
    place: Place, autojump_clock: MockClock, behaviour: Any, words: str, after: float
) -> None:
    place.upstream.script(behaviour)
    began = trio.current_time()
    with pytest.raises(ServiceError, match=words):
        await client(place, limits=Limits(body=1000)).follow("events", lambda _line: None, lasts=100.0)
    assert round(trio.current_time() - began) == after


async def test_who_listens_may_end_it(place: Place) -> None:
    place.upstream.script(pieces([b"a\n"] * 3))

    def enough(line: bytes) -> None:
        raise ServiceError("the service", f"says {line!r}", status=410)

    with pytest.raises(ServiceError, match="says b'a'") as caught:
        await client(place).follow("events", enough, lasts=100.0)
    assert caught.value.status == 410
