"""Metrics that a configuration defines: they change their shape, go with it, and never take the place of the program's own."""

from __future__ import annotations

import pytest

from meshd.telemetry.metrics.merge import Totals, WorkerMetrics
from meshd.telemetry.metrics.prometheus import Registry


def page(registry: Registry) -> list[str]:
    """The samples, without those of the registry itself."""
    return [line for line in b"".join(registry.render()).decode().splitlines() if line.startswith("istio_")]


def test_another_shape_takes_the_place_of_the_last() -> None:
    registry = Registry()
    first = registry.lend("counter", "istio_x", "X.", ("a",))
    first.labels("1")
    assert registry.lend("counter", "istio_x", "X.", ("a",)) is first
    registry.lend("histogram", "istio_x", "X.", ("a", "b"), (1.0, 2.0)).labels("1", "2")
    registry.withdraw("counter", "istio_x", ("a",))
    assert page(registry)[0] == 'istio_x_bucket{a="1",b="2",le="1"} 0'
    registry.withdraw("histogram", "istio_x", ("a", "b"), (1.0, 2.0))
    assert page(registry) == []


def test_the_programs_own_names_are_not_to_be_had() -> None:
    registry = Registry()
    registry.counter("istio_requests_total", "Requests.", ("a",)).labels("1").inc()
    with pytest.raises(ValueError, match="one of meshd's own metrics"):
        registry.lend("counter", "istio_requests_total", "X.", ("a",))
    registry.withdraw("counter", "istio_requests_total", ("a",))
    assert page(registry) == ['istio_requests_total{a="1"} 1']


def test_workers_tell_of_another_shape() -> None:
    worker, shown = Registry(), Registry()
    tally, totals = WorkerMetrics(worker), Totals(shown)
    for labels in (("a",), ("b", "c")):
        worker.lend("counter", "istio_x", "X.", labels).labels(*labels).inc(2)  # type: ignore[union-attr]
        for report in tally.reports():
            if report:
                totals.add(1, report)
    assert page(shown) == ['istio_x{b="b",c="c"} 2']
