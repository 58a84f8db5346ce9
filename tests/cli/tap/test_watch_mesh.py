"""``meshd tap --mesh``: following what a control plane tells of requests."""

from __future__ import annotations

import attrs
import pytest

from meshd.cli.clients.proxy import AdminEndpoint
from meshd.cli.tap.watch import OVERFLOW_MESSAGE, MeshTapOutput
from meshd.errors import StartError
from meshd.protocol.messages.recorder import (
    IncompleteRecords,
    NotRecording,
    ProxyTapResult,
    RecordedRequest,
    RecordGap,
    TapResponse,
)
from tests.support.builders.exchanges import finished, recorded

RECORD = recorded(finished())


def seen(*numbers: int) -> tuple[RecordedRequest, ...]:
    return tuple(attrs.evolve(RECORD, number=number, ended=float(number), path=f"/{number}") for number in numbers)


def answer(more: bool = False, older: int = 0, **requests: tuple[RecordedRequest, ...]) -> TapResponse:
    proxies = (ProxyTapResult(f"{name}.vm.1", name, "default", "sidecar", found) for name, found in requests.items())
    return TapResponse(tuple(proxies), 2, 0, older, more)


class Screen:
    def __init__(self) -> None:
        self.lines: list[str] = []
        self.messages: list[str] = []
        self.output = MeshTapOutput(self.show, self.messages.append)

    def show(self, proxy: AdminEndpoint, record: RecordedRequest) -> None:
        self.lines.append(f"{proxy.name} {record.path} {proxy.node}")


def test_each_request_is_shown_once_in_the_order_of_their_ends() -> None:
    screen = Screen()
    screen.output.show_response(answer(a=seen(3, 1), b=seen(2)), first=True, live=True, filtered=True)
    screen.output.show_response(answer(a=seen(5, 4, 3), b=seen(2)), first=False, live=True, filtered=True)
    assert [line.split()[:2] for line in screen.lines] == [
        ["a", "/1"],
        ["b", "/2"],
        ["a", "/3"],
        ["a", "/4"],
        ["a", "/5"],
    ]
    assert screen.lines[0].endswith("a.vm.1")
    assert screen.messages == ["watching 2 proxies; Ctrl-C stops"]


@pytest.mark.parametrize(("filtered", "messages"), [(False, [OVERFLOW_MESSAGE]), (True, [])])
def test_what_cannot_be_shown_is_told_of_once(filtered: bool, messages: list[str]) -> None:
    """With filters, numbers are left out because they do not fit."""
    screen = Screen()
    screen.output.show_response(answer(a=seen(1)), first=True, live=True, filtered=filtered)
    screen.messages.clear()
    for number in (5, 9):
        screen.output.show_response(answer(a=seen(number)), first=False, live=True, filtered=filtered)
    assert screen.messages == messages


@pytest.mark.parametrize(
    ("response", "exit_code", "message"),
    [
        (answer(older=3), 4, "3 proxies of an older release cannot be queried"),
        (TapResponse((), 2, 2, 0, False), 4, "2 of 2 proxies did not respond"),
        (TapResponse((), 2, 1, 0, False), 4, "the records of 1 proxy are missing"),
        (TapResponse((), 1, 0, 0, False, (NotRecording("door", "--envoy"),)), 4, "door cannot record requests"),
        (TapResponse((), 0, 0, 0, False), 69, "no proxy is connected"),
    ],
)
def test_no_record_is_no_result_if_a_proxy_cannot_be_asked(response, exit_code, message) -> None:
    screen = Screen()
    with pytest.raises(StartError) as raised:
        screen.output.show_response(response, first=True, live=False, filtered=False)
    assert raised.value.exit_code == exit_code
    assert message in " ".join((*screen.messages, str(raised.value)))


def test_no_record_is_a_result_if_all_proxies_respond() -> None:
    screen = Screen()
    screen.output.show_response(answer(), first=True, live=False, filtered=False)
    assert screen.messages == ["the proxies have no record of such a request"]


def test_a_control_plane_that_is_away_is_told_of_once_each_time() -> None:
    screen = Screen()
    for _ in range(2):
        screen.output.report_error("gone")
    screen.output.show_response(answer(), first=False, live=True, filtered=False)
    screen.output.report_error("gone")
    assert screen.messages == ["gone; retrying"] * 2


def test_a_period_with_dropped_records_is_reported() -> None:
    gaps = (IncompleteRecords("busy", RecordGap(1.0, True)), IncompleteRecords("new", RecordGap(1.0, False)))
    screen = Screen()
    response = attrs.evolve(answer(a=seen(1)), incomplete=gaps)
    screen.output.show_response(response, first=True, live=False, filtered=False)
    assert screen.messages == ["this period is incomplete: busy had no space for some records; use the access log"]
