"""Istio's metrics as Telemetries change them."""

from __future__ import annotations

import pytest
from prometheus_client.parser import text_string_to_metric_families

from meshd.protocol.snapshot.root import BothMeasures, Measures, MetricChange, Tag, Telemetry
from meshd.request.filter_state import FilterStateStore
from meshd.telemetry.metrics.istio import TcpMetrics, count_requests
from meshd.telemetry.metrics.labels import REQUEST_LABELS
from meshd.telemetry.metrics.merge import Totals, WorkerMetrics
from meshd.telemetry.metrics.overrides import MAX_LABEL_LENGTH, label_name
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import ObserverContext
from tests.support.builders.exchanges import finished, opaque, received, tell
from tests.support.fakes.telemetry import send_reports

TOTAL, OPENED = "istio_requests_total", "istio_tcp_connections_opened_total"
CHANGED = Measures(
    changes=(
        MetricChange(
            TOTAL, tags=(Tag("host", "request.host"), Tag("reporter"), Tag("response_code", "'x'"), Tag("no"))
        ),
        MetricChange("istio_request_bytes", disabled=True),
    )
)


def count(measures: BothMeasures | None, registry: Registry, store: FilterStateStore | None = None) -> ObserverContext:
    """Count a request out, one in and a connection out."""
    context = ObserverContext(
        Telemetry(measures=measures),
        (),
        registry,
        None,
        lambda: 1_700_000_000.0,
        (store or FilterStateStore()).claim(),
    )
    observe = count_requests(context)
    if observe is not None:
        tell(observe, finished(), 100.25)
        tell(observe, received(finished()), 100.25)
    TcpMetrics(registry, context.telemetry, ()).series(opaque()).opened.inc()
    return context


def samples(registry: Registry) -> dict[str, list[dict[str, str]]]:
    found: dict[str, list[dict[str, str]]] = {}
    for family in text_string_to_metric_families(b"".join(registry.render()).decode()):
        for sample in family.samples:
            found.setdefault(sample.name, []).append(sample.labels)
    return {name: labels for name, labels in found.items() if name.startswith("istio_")}


def test_one_side_changes(registry) -> None:
    count(BothMeasures(client=CHANGED), registry)
    found = samples(registry)
    out, back = found[TOTAL]
    assert tuple(out) == (*(name for name in REQUEST_LABELS if name != "reporter"), "host")
    assert (out["host"], out["response_code"]) == ("reviews:9080", "x")
    assert tuple(back) == REQUEST_LABELS
    assert [each["reporter"] for each in found["istio_request_bytes_count"]] == ["destination"]
    assert [each["reporter"] for each in found["istio_response_bytes_count"]] == ["source", "destination"]


def test_what_is_disabled_has_no_series(registry) -> None:
    nothing = Measures(disabled=True)
    count(BothMeasures(nothing, nothing), registry)
    assert samples(registry) == {}


def test_connections_have_labels_of_their_own_too(registry) -> None:
    tags = (Tag("port", "destination.port"), Tag("path", "request.path"))
    count(BothMeasures(Measures(changes=(MetricChange(OPENED, tags=tags),))), registry)
    (labels,) = samples(registry)[OPENED]
    assert (labels["port"], labels["path"]) == ("15001", "unknown")


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("request.headers['x']", "unknown"),
        ("request.nothing", "unknown"),
        ("request.path", "/" + "a" * (MAX_LABEL_LENGTH - 1)),
    ],
)
def test_values_are_texts_of_some_length(registry, value, expected) -> None:
    telemetry = Telemetry(measures=BothMeasures(Measures(changes=(MetricChange(TOTAL, tags=(Tag("a", value),)),))))
    observe = count_requests(ObserverContext(telemetry, (), registry, None, lambda: 0.0))
    exchange = finished()
    exchange.request.target = b"/" + b"a" * 5000
    tell(observe, exchange, 100.25)
    assert samples(registry)[TOTAL][0]["a"] == expected


@pytest.mark.parametrize(
    ("tag", "name"), [("host", "host"), ("x.y-z", "x_y_z"), ("le", "tagle"), ("__name__", "tag__name__"), ("1", "tag1")]
)
def test_names_that_prometheus_can_have(tag: str, name: str) -> None:
    assert label_name(tag) == name


def test_old_series_go_with_the_configuration_that_made_them() -> None:
    registry, store = Registry(), FilterStateStore()
    usual = count(None, registry, store)
    changed = count(BothMeasures(client=CHANGED), registry, store)
    assert len(samples(registry)[TOTAL]) == 3
    usual.kept.release()
    # The server's are as they were, and go on.
    assert ["host" in each for each in samples(registry)[TOTAL]] == [False, True]
    nothing = count(BothMeasures(Measures(disabled=True), Measures(disabled=True)), registry, store)
    changed.kept.release()
    assert samples(registry) == {}
    nothing.kept.release()


def test_other_processes_count_with_the_same_labels() -> None:
    mine, page = Registry(), Registry()
    tally, totals = WorkerMetrics(mine), Totals(page)
    bare = Measures(changes=(MetricChange(TOTAL, tags=tuple(Tag(name) for name in REQUEST_LABELS)),))
    for _ in range(2):
        count(BothMeasures(client=CHANGED, server=bare), mine)
        send_reports(tally, totals)
    assert samples(page) == samples(mine)
    assert f"{TOTAL} 2\n" in b"".join(page.render()).decode()
