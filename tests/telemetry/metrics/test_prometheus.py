"""Counters, gauges, histograms and their page, held to Prometheus's own parser."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from meshd.errors import ConfigError
from meshd.telemetry.metrics.merge import Totals, WorkerMetrics
from meshd.telemetry.metrics.prometheus import MILLISECOND_BUCKETS, SLICE_LINES, Registry, bound_text, number
from tests.support.fakes.telemetry import page, send_reports


def samples(registry: Registry) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    families = text_string_to_metric_families(page(registry))
    return {(s.name, tuple(sorted(s.labels.items()))): s.value for family in families for s in family.samples}


def test_a_counter_is_read_back(registry) -> None:
    family = registry.counter("requests_total", "Requests.", ("code",))
    family.labels("200").inc()
    family.labels("200").inc(2)
    assert samples(registry)["requests_total", (("code", "200"),)] == 3


def test_a_gauge_follows_its_source(registry) -> None:
    values = [7.5]
    registry.gauge("level", "Level.").labels().follow(lambda: values[0])
    assert samples(registry)["level", ()] == 7.5
    values[0] = float("inf")
    assert samples(registry)["level", ()] == float("inf")


def test_a_histogram_counts_cumulatively(registry) -> None:
    child = registry.histogram("took", "Took.", ("a",), buckets=(1, 2.5, 10)).labels("x")
    for value in (0.5, 1, 2, 11):
        child.observe(value)
    read = samples(registry)
    counts = {bound: read["took_bucket", (("a", "x"), ("le", bound))] for bound in ("1", "2.5", "10", "+Inf")}
    assert counts == {"1": 2, "2.5": 3, "10": 3, "+Inf": 4}
    assert read["took_sum", (("a", "x"),)] == 14.5
    assert child.count == read["took_count", (("a", "x"),)] == 4


@given(st.text())
def test_any_label_value_survives(value: str) -> None:
    value = value.encode("utf-8", "replace").decode().replace("\r", "").replace("\x00", "")
    registry = Registry()
    registry.counter("c_total", "Line one\nline \\ two.", ("l",)).labels(value).inc()
    text = page(registry)
    lines = [line for line in text.split("\n") if line.startswith("c_total{")]
    assert len(lines) == 1
    if not any(separator in value for separator in "\x0b\x0c\x1c\x1d\x1e\x85\u2028\u2029"):
        # The oracle splits lines where Prometheus does not.
        assert samples(registry)["c_total", (("l", value),)] == 1


def test_bounds_are_spelt_as_go_spells_them() -> None:
    spelt = [bound_text(bound) for bound in MILLISECOND_BUCKETS]
    assert spelt[0] == "0.5"
    assert spelt[-5:] == ["60000", "300000", "600000", "1.8e+06", "3.6e+06"]
    assert bound_text(0.00001) == "1e-05"
    assert [bound_text(each) for each in (0, -5, -2.5e6, 1.25e-7, 1e22)] == ["0", "-5", "-2.5e+06", "1.25e-07", "1e+22"]


@given(st.floats(allow_nan=False) | st.integers(-(2**53), 2**53))
def test_numbers_mean_what_they_were(value: float) -> None:
    assert float(number(value)) == value


def test_too_many_series_fold_into_one_and_are_counted() -> None:
    registry = Registry(series_limit=2)
    family = registry.counter("c_total", "C.", ("peer",))
    for peer in ("a", "b", "c", "d"):
        family.labels(peer).inc()
    read = samples(registry)
    assert read["c_total", (("peer", "overflow"),)] == 2
    assert read["meshd_metrics_series_overflow_total", (("metric", "c_total"),)] == 2
    assert sum(value for (name, _), value in read.items() if name == "c_total") == 4


@pytest.mark.parametrize("label", ["destination_service_name", "source_workload_namespace"])
def test_one_user_cannot_take_all_series(label) -> None:
    family = Registry(series_limit=16).counter("c_total", "C.", (label, "path"))
    for _ in range(2):
        for path in range(30):
            family.labels("large", str(path)).inc()
        assert family.is_full, "unused series expire early"
        family.labels("small", "").inc()
        assert [labels[0] for labels in family.children] == ["large"] * 16 + ["overflow", "small"]
        assert family.release(("large", "0"))
        family.clear()


def test_what_boards_divide_by_stays_true_beyond_the_limit() -> None:
    registry = Registry(series_limit=1)
    family = registry.counter("c_total", "C.", ("reporter", "response_code", "whom"))
    family.labels("source", "200", "a").inc()
    for peer in ("b", "c"):
        for code in ("500", "503", "5xx", "200", "0", "999"):
            family.labels("destination", code, peer).inc()
    family.named((("reporter", "mine"), ("own", "d"))).inc()
    found = {
        tuple(dict(labels).values()): value for (name, labels), value in samples(registry).items() if name == "c_total"
    }
    assert found == {
        ("source", "200", "a"): 1,
        ("destination", "5xx", "overflow"): 6,
        ("destination", "2xx", "overflow"): 2,
        ("destination", "overflow", "overflow"): 4,
        ("overflow", "overflow", "overflow"): 1,
    }


def test_the_page_comes_in_slices(registry) -> None:
    family = registry.counter("c_total", "C.", ("n",))
    for n in range(SLICE_LINES * 3):
        family.labels(str(n)).inc()
    slices = list(registry.render())
    assert len(slices) > 3
    assert max(piece.count(b"\n") for piece in slices) <= SLICE_LINES + 1


def test_a_histograms_lines_agree_though_it_moves_meanwhile(registry) -> None:
    """Observations come between any two slices; whoever reads the page sees each histogram at one moment."""
    family = registry.histogram("h", "H.", ("n",))
    children = [family.labels(str(n)) for n in range(50)]
    page = b""
    for piece in registry.render():
        page += piece
        for child in children:
            child.observe(1)
    lines = page.decode().splitlines()
    for n in range(50):
        values = {line.partition("{")[0]: line.rpartition(" ")[2] for line in lines if f'n="{n}"' in line}
        assert len(set(values.values())) == 1, "last bucket, sum and count are the same number"


def test_series_may_come_and_go_while_the_page_is_made(registry) -> None:
    family = registry.counter("c_total", "C.", ("n",))
    for n in range(SLICE_LINES * 2):
        family.labels(str(n)).inc()
    growing, rendering = registry.render(), registry.render()
    next(growing), next(rendering)
    family.labels("new").inc()
    assert list(growing)
    family.clear()
    assert b"".join(rendering).count(b"\n") < SLICE_LINES


def test_misuse_is_refused(registry) -> None:
    family = registry.counter("c_total", "C.", ("n",))
    with pytest.raises(ValueError, match="labels"):
        family.labels("a", "b")
    with pytest.raises(ValueError, match="already"):
        registry.gauge("c_total", "C.", ("n",))
    assert registry.counter("c_total", "C.", ("n",)) is family
    with pytest.raises(ConfigError):
        registry.histogram("h", "H.", buckets=(2, 1))


def test_labels_of_a_hostile_peer_do_not_break_the_page(registry) -> None:
    registry.counter("c", "C.", ("peer",)).labels('a\ud800"\n').inc()
    assert b'c{peer="a?\\"\\n"} 1\n' in b"".join(registry.render())


def test_finer_buckets_are_counted_and_not_shown() -> None:
    pages = []
    for finer in ((), (1.5, 5, 7.0)):
        registry = Registry()
        child = registry.histogram("h", "help", buckets=(1, 5), finer=finer).labels()
        for value in (0.5, 1.2, 1.7, 6.0, 8.0):
            child.observe(value)
        pages.append(b"".join(registry.render()))
    assert pages[0] == pages[1]
    assert (child.bounds, child.finer) == ((1.0, 5.0), (1.5, 7.0))
    assert child.counts == (1, 1, 1, 1, 1)


def istio_samples(registry: Registry) -> list[str]:
    """The samples, without those of the registry itself."""
    return [line for line in b"".join(registry.render()).decode().splitlines() if line.startswith("istio_")]


def test_another_shape_takes_the_place_of_the_last(registry) -> None:
    first = registry.define("counter", "istio_x", "X.", ("a",))
    first.labels("1")
    assert registry.define("counter", "istio_x", "X.", ("a",)) is first
    registry.define("histogram", "istio_x", "X.", ("a", "b"), (1.0, 2.0)).labels("1", "2")
    registry.remove("counter", "istio_x", ("a",))
    assert istio_samples(registry)[0] == 'istio_x_bucket{a="1",b="2",le="1"} 0'
    registry.remove("histogram", "istio_x", ("a", "b"), (1.0, 2.0))
    assert istio_samples(registry) == []


def test_the_programs_own_names_are_not_to_be_had(registry) -> None:
    registry.counter("istio_requests_total", "Requests.", ("a",)).labels("1").inc()
    with pytest.raises(ValueError, match="one of meshd's own metrics"):
        registry.define("counter", "istio_requests_total", "X.", ("a",))
    registry.remove("counter", "istio_requests_total", ("a",))
    assert istio_samples(registry) == ['istio_requests_total{a="1"} 1']


def test_workers_tell_of_another_shape() -> None:
    worker, shown = Registry(), Registry()
    tally, totals = WorkerMetrics(worker), Totals(shown)
    for labels in (("a",), ("b", "c")):
        worker.define("counter", "istio_x", "X.", labels).labels(*labels).inc(2)  # type: ignore[union-attr]
        send_reports(tally, totals)
    assert istio_samples(shown) == ['istio_x{b="b",c="c"} 2']
