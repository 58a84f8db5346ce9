"""Messages are counted by their heads, however a body is cut."""

from __future__ import annotations

import pytest

from meshd.net.grpc.wire import frame
from meshd.telemetry.metrics.istio import MessageCounter
from meshd.telemetry.metrics.prometheus import Counter

BODY = frame(b"one") + frame(b"") + frame(b"x" * 300) + frame(b"last")


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 6, 7, 13, 300, len(BODY)])
def test_pieces_of_any_size(size: int) -> None:
    messages = MessageCounter()
    for at in range(0, len(BODY), size):
        piece = BODY[at : at + size]
        assert messages.pass_on(piece) == piece
    assert messages.count == 4


def test_a_message_counts_when_it_begins() -> None:
    messages = MessageCounter()
    messages.pass_on(frame(b"x" * 100)[:5])
    assert messages.count == 1


def test_what_came_before_the_series_is_added_to_it() -> None:
    messages, series = MessageCounter(), Counter()
    series.inc(10)
    messages.pass_on(BODY)
    messages.count_with(series)
    messages.pass_on(BODY)
    assert series.value == 18
