"""Outlier detection's arithmetic, as Envoy's: what makes a row, who may go, for how long, and when it comes back."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.proxy.upstream.endpoint import ConsecutiveErrors, NoResponse, Outcomes
from meshd.proxy.upstream.outliers.rules import Detector, Record


class Hosts:
    """Some hosts of a cluster, and a clock that is set by hand."""

    def __init__(self, count: int, *, start: float = 0.0, **settings: object) -> None:
        self.now = start
        self.judged: list[tuple[int, str, bool]] = []
        self.detector = Detector(OutlierDetection(**settings), lambda: self.now)
        self.records = [self.detector.add(Outcomes(), self._judge) for _ in range(count)]

    def _judge(self, record: Record, row: ConsecutiveErrors) -> None:
        ejected = self.detector.eject(record, row)
        if ejected is not None:
            self.judged.append((self.records.index(record), row.value, ejected))

    def fail(self, host: int = 0) -> None:
        """As often as it takes."""
        for _ in range(self.detector.settings.consecutive_5xx):
            self.records[host].answered(500)

    def pass_until(self, time: float) -> None:
        """Let time pass."""
        while (due := self.detector.due()) is not None and due <= time:
            self.now = due
            self.detector.check()
        self.now = time

    def wait_back(self) -> float:
        """Let time pass until a host comes back."""
        while True:
            due = self.detector.due()
            assert due is not None
            self.now = due
            if self.detector.check():
                return due


def happen(record: Record, event: str) -> None:
    """One try: a status, a gRPC status in a head (``grpc 14``) or at the end (``grpc last 14``), or what its name says."""
    if event not in ("unreachable", "refused", "opened"):
        record.requests += 1
    match event.split():
        case ["grpc", "last", status]:
            record.begun(200)
            record.ended(int(status))
        case ["grpc", status]:
            record.answered(200, int(status))
        case ["late"]:
            record.silent(NoResponse.TIMEOUT)
        case ["reset"]:
            record.silent(NoResponse.CUT)
        case ["cut"]:
            record.answered(200)
            record.aborted()
        case ["idle"]:
            record.missed(NoResponse.TIMEOUT)
        case ["unreachable"]:
            record.silent(NoResponse.UNREACHABLE)
        case ["refused"]:
            record.refused()
        case ["opened"]:
            record.opened()
        case [status]:
            record.answered(int(status))


SERVER, GATEWAY, LOCAL = ConsecutiveErrors.SERVER.value, ConsecutiveErrors.GATEWAY.value, ConsecutiveErrors.LOCAL.value
SPLIT = {"consecutive_5xx": 3, "consecutive_gateway_errors": 2, "consecutive_local_errors": 2}


@pytest.mark.parametrize(
    ("settings", "events", "expected"),
    [
        ({}, "500 501 502 503", []),
        ({}, "500 501 502 503 599", [SERVER]),
        ({}, "500 500 500 500 404 500", []),
        ({}, "500 500 500 500 600 500", []),
        ({"consecutive_5xx": 0}, "500 " * 9, []),
        ({"consecutive_5xx": 1}, "503", [SERVER]),
        # Whatever goes wrong on the way is a gateway error.
        ({"consecutive_5xx": 0, "consecutive_gateway_errors": 3}, "502 503 504", [GATEWAY]),
        ({"consecutive_5xx": 0, "consecutive_gateway_errors": 3}, "502 503 500 504", []),
        ({"consecutive_5xx": 0, "consecutive_gateway_errors": 5}, "late reset unreachable refused cut", []),
        ({"consecutive_5xx": 0, "consecutive_gateway_errors": 4}, "late reset unreachable refused", [GATEWAY]),
        ({"consecutive_5xx": 4}, "late reset 500 refused", [SERVER]),
        # Both rows are long enough with one answer: the narrower one is named.
        ({"consecutive_5xx": 2, "consecutive_gateway_errors": 2}, "503 503", [GATEWAY]),
        # An answer that is cut off has begun well.
        ({"consecutive_5xx": 2}, "cut cut cut", []),
        ({"consecutive_5xx": 2}, "cut 500", [SERVER]),
        ({"consecutive_5xx": 2}, "refused opened refused", []),
        ({"consecutive_5xx": 1}, "idle idle", []),
        # gRPC: what the head says counts, by the HTTP status it stands for.
        ({"consecutive_5xx": 2}, "grpc_2 grpc_13", [SERVER]),
        ({"consecutive_5xx": 2}, "grpc_5 grpc_7 grpc_8 grpc_16", []),
        ({"consecutive_5xx": 0, "consecutive_gateway_errors": 2}, "grpc_14 grpc_4", [GATEWAY]),
        ({"consecutive_5xx": 0, "consecutive_gateway_errors": 1}, "grpc_2 grpc_12 grpc_13 grpc_15", []),
        ({"consecutive_5xx": 2}, "grpc_14 grpc_last_14 grpc_14", []),
        # Codes take the place of "from 500 on".
        ({"consecutive_5xx": 2, "error_codes": (429, 503)}, "429 503", [SERVER]),
        ({"consecutive_5xx": 2, "error_codes": (429, 503)}, "429 500 429", []),
        ({"consecutive_5xx": 0, "consecutive_gateway_errors": 2, "error_codes": (429, 503)}, "503 429 503", []),
        ({"consecutive_5xx": 2, "error_codes": (429,)}, "late 429", [SERVER]),
        ({"consecutive_5xx": 2, "error_codes": (429,)}, "grpc_14 grpc_14", [SERVER]),
        ({"consecutive_5xx": 2, "error_codes": (200,)}, "grpc_5 grpc_last_14 grpc_5", []),
        # Local errors by themselves: a connection that was got ends their row, so that timeouts
        # make one only when several are under way.
        (SPLIT, "unreachable unreachable", [LOCAL]),
        (SPLIT, "unreachable 500 unreachable", []),
        (SPLIT, "500 unreachable 500 404 500", []),
        (SPLIT, "late late late", []),
        (SPLIT, "refused refused", [LOCAL]),
        (SPLIT, "refused opened refused", []),
        (SPLIT, "503 unreachable 503", [GATEWAY]),
        (SPLIT, "500 unreachable 501 503", [SERVER]),
    ],
)
def test_rows(settings: dict[str, object], events: str, expected: list[str]) -> None:
    hosts = Hosts(1, max_ejection_percent=100, **settings)
    for event in events.split():
        happen(hosts.records[0], event.replace("_", " "))
    assert [row for _, row, _ in hosts.judged] == expected


def test_local_errors_of_requests_that_were_under_way_together_are_a_row() -> None:
    hosts = Hosts(1, consecutive_local_errors=3, max_ejection_percent=100)
    record = hosts.records[0]
    record.requests += 3
    for _ in range(3):
        record.silent(NoResponse.TIMEOUT)
    assert hosts.judged == [(0, LOCAL, True)]
    assert (record.failures, record.timeouts) == (3, 3)


@pytest.mark.parametrize(
    ("count", "percent", "expected"),
    [(2, 10, 0), (2, 49, 0), (2, 50, 1), (3, 33, 0), (3, 34, 1), (9, 10, 0), (10, 10, 1), (20, 10, 2), (3, 100, 3)],
)
def test_how_many_may_go(count: int, percent: int, expected: int) -> None:
    hosts = Hosts(count, max_ejection_percent=percent)
    for host in range(count):
        hosts.fail(host)
    assert [ejected for _, _, ejected in hosts.judged] == [host < expected for host in range(count)]
    assert len(hosts.detector.ejected) == expected


def test_a_host_that_had_to_stay_goes_after_another_whole_row() -> None:
    hosts = Hosts(2, max_ejection_percent=50, consecutive_5xx=3)
    hosts.fail(0)
    hosts.fail(1)
    assert hosts.judged[-1] == (1, SERVER, False)
    hosts.pass_until(30)
    assert not hosts.detector.ejected
    happen(hosts.records[1], "500")
    happen(hosts.records[1], "500")
    assert not hosts.detector.ejected
    happen(hosts.records[1], "500")
    assert hosts.detector.ejected == {hosts.records[1]}
    hosts.detector.forget(hosts.records[1])
    assert not hosts.detector.ejected
    hosts.fail(1)
    assert len(hosts.judged) == 3, "it has left"


@pytest.mark.parametrize(
    ("settings", "at", "back"),
    [
        # At the end of the interval in which the time is over.
        ({}, 0, 30),
        ({}, 1, 40),
        ({}, 10, 40),
        ({"interval": 7.0}, 1, 35),
        ({"interval": 60.0}, 1, 60),
        ({"interval": 60.0}, 31, 120),
        ({"interval": 0.1, "base_ejection_time": 0.3}, 0, 0.3),
        ({"base_ejection_time": 600.0}, 0, 600),
    ],
)
def test_when_a_host_comes_back(settings: dict[str, object], at: float, back: float) -> None:
    hosts = Hosts(1, max_ejection_percent=100, **settings)
    hosts.now = at
    hosts.fail()
    ejection = hosts.records[0].ejection
    assert ejection is not None
    assert ejection.until == pytest.approx(back)
    assert hosts.wait_back() == ejection.until


def test_ejections_that_follow_closely_take_longer_and_longer() -> None:
    hosts = Hosts(1, max_ejection_percent=100)
    lengths = []
    for _ in range(12):
        began = hosts.now
        hosts.fail()
        lengths.append(hosts.wait_back() - began)
    assert lengths == [30, 60, 90, 120, 150, 180, 210, 240, 270, 300, 300, 300]


def test_every_interval_that_a_host_stays_takes_one_step_off() -> None:
    hosts = Hosts(1, max_ejection_percent=100)
    for _ in range(3):
        hosts.fail()
        hosts.wait_back()
    assert hosts.now == 180
    assert hosts.records[0].times == 3
    hosts.pass_until(200)
    assert hosts.records[0].times == 1
    hosts.fail()
    assert hosts.wait_back() == 260
    hosts.pass_until(280)
    assert hosts.records[0].times == 0
    assert hosts.detector.due() is None, "nothing is left to be looked at"


def test_what_was_counted_before_stays_and_outlives_the_detection() -> None:
    before = Outcomes()
    before.requests, before.successes, before.failures = 3, 2, 1
    record = Detector(OutlierDetection(), lambda: 0.0).add(before, lambda *_: None)
    record.requests += 1
    record.answered(200)
    assert record.plain().successes == 3
    assert type(record.plain()) is Outcomes


@given(began=st.floats(0, 1000), interval=st.sampled_from([0.1, 0.5, 1.0, 3.0, 10.0]))
def test_time_goes_on_whatever_rounding_does(began: float, interval: float) -> None:
    hosts = Hosts(1, interval=interval, base_ejection_time=2.5 * interval, max_ejection_percent=100, start=began)
    hosts.fail()
    for _ in range(3):
        due = hosts.detector.due()
        assert due is not None
        assert due > hosts.now + interval / 2
        hosts.now = due
        back = hosts.detector.check()
    assert back == hosts.records, "it comes back at the end of the third interval"
