"""Counts of several processes on one page: nothing lost, nothing twice, nothing going back."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ConfigError
from meshd.telemetry.metrics.merge import SLICE_SERIES, Totals, WorkerMetrics
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.fakes.telemetry import page, send_reports

EVENTS = st.lists(
    st.tuples(st.integers(0, 2), st.sampled_from("abc"), st.integers(0, 2000), st.booleans()), max_size=40
)


@given(EVENTS)
def test_a_page_is_as_if_one_process_had_counted(events: list[tuple[int, str, int, bool]]) -> None:
    def count(registry: Registry, label: str, value: int) -> None:
        registry.counter("c_total", "C.", ("l",)).labels(label).inc(value)
        registry.histogram("h", "H.", ("l",), buckets=(1, 100)).labels(label).observe(value)

    alone, shown = Registry(), Registry()
    workers = [Registry() for _ in range(3)]
    tallies = [WorkerMetrics(registry) for registry in workers]
    totals = Totals(shown)
    for worker, label, value, report in events:
        count(alone, label, value)
        count(workers[worker], label, value)
        if report:
            send_reports(tallies[worker], totals, worker)
    for worker, tally in enumerate(tallies):
        send_reports(tally, totals, worker)
    assert sorted(page(shown).splitlines()) == sorted(page(alone).splitlines())


def test_counts_of_a_process_that_ended_stay_and_its_gauges_go() -> None:
    shown = Registry()
    totals = Totals(shown)
    for process in (1, 2):
        registry = Registry()
        registry.counter("c_total", "C.").labels().inc(process)
        registry.gauge("open", "Open.").labels().inc(10 * process)
        registry.gauge("meshd_overload_active", "Whether.").labels().set(1)
        send_reports(WorkerMetrics(registry), totals, process)
    assert {"c_total 3", "open 30", "meshd_overload_active 1"} <= set(page(shown).splitlines())
    totals.forget(1)
    assert {"c_total 3", "open 20", "meshd_overload_active 1"} <= set(page(shown).splitlines())
    totals.forget(2)
    assert {"c_total 3", "open 0", "meshd_overload_active 0"} <= set(page(shown).splitlines())
    successor = Registry()
    successor.counter("c_total", "C.").labels().inc()
    send_reports(WorkerMetrics(successor), totals, 1)
    assert "c_total 4" in page(shown).splitlines()


def test_what_was_told_is_not_told_again() -> None:
    registry = Registry(series_limit=0)
    registry.counter("c_total", "C.").labels().inc()
    followed = [5.0]
    registry.counter("f_total", "F.").labels().follow(lambda: followed[0])
    registry.gauge("g", "G.").labels().set(2)
    tally, shown = WorkerMetrics(registry), Registry()
    totals = Totals(shown)
    send_reports(tally, totals, 1)
    assert list(tally.reports()) == [b""]
    followed[0] = 7.0
    send_reports(tally, totals, 1)
    assert {"c_total 1", "f_total 7", "g 2"} <= set(page(shown).splitlines())


def test_many_series_come_in_slices(registry) -> None:
    family = registry.counter("c_total", "C.", ("l",))
    for number in range(2 * SLICE_SERIES):
        family.labels(str(number)).inc()
    reports = list(WorkerMetrics(registry).reports())
    assert len(reports) == 3
    shown = Registry()
    totals = Totals(shown)
    for report in filter(None, reports):
        totals.add(1, report)
    lines = page(shown).splitlines()
    assert [line for line in lines if line.startswith("c_total{")] == [
        f'c_total{{l="{number}"}} 1' for number in range(2 * SLICE_SERIES)
    ]


@pytest.mark.parametrize(
    "report",
    [
        b"",
        b"{}",
        b"[[],[],[[3,1]],[]]",
        b'[[["kind","a","b",[],[]]],[],[],[]]',
        b'[[["gauge","a","b",[],[]]],[[0,[]]],[],[[0,[1],1]]]',
    ],
)
def test_what_is_no_report_is_refused(report: bytes) -> None:
    with pytest.raises(ConfigError, match="the report of metrics is invalid"):
        Totals(Registry()).add(1, report)
