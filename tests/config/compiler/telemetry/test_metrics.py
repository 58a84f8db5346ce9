"""Telemetries laid over each other give what Istio gives (the cases of its ``TestTelemetryFilters``)."""

from __future__ import annotations

import pytest

from meshd.config.compiler.policies.selection import telemetries_for
from meshd.config.compiler.telemetry.metrics import compile_measures
from meshd.config.kinds.mesh.config import DefaultProviders, MeshConfig
from meshd.config.kinds.telemetry import METRIC_NAMES
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot.root import BothMeasures, Measures, MetricChange, Tag
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

PROMETHEUS = "providers: [{name: prometheus}]"
EMPTY = f"{{{PROMETHEUS}}}"
ALL_OFF = f"{{{PROMETHEUS}, overrides: [{{match: {{metric: ALL_METRICS}}, disabled: true}}]}}"
ALL_OFF_IMPLICITLY = f"{{{PROMETHEUS}, overrides: [{{disabled: true}}]}}"
ON_AGAIN = f"{{{PROMETHEUS}, overrides: [{{match: {{metric: ALL_METRICS}}}}]}}"
TAGS = "tagOverrides: {remove: {operation: REMOVE}, add: {value: bar}}"
COUNT = "match: {metric: REQUEST_COUNT}"
OTHER = "tagOverrides: {add: {value: add-override}}"
TAGGED = f"{{{PROMETHEUS}, overrides: [{{{COUNT}, {TAGS}}}]}}"
INHERITING = f"{{overrides: [{{{COUNT}, {TAGS}}}]}}"
COMMON = (Tag("add", "bar"), Tag("remove"))
COUNTED = Measures(changes=(MetricChange("istio_requests_total", tags=COMMON),))
NOTHING = Measures(disabled=True)


def everything(*, count: tuple[Tag, ...] = COMMON) -> Measures:
    return Measures(
        changes=tuple(
            MetricChange(name, tags=count if name == "istio_requests_total" else COMMON)
            for name in sorted(METRIC_NAMES.values())
        )
    )


def measures(*entries: tuple[str, str], default: tuple[str, ...] = ()) -> BothMeasures:
    text = "".join(
        resource("Telemetry", "default", f"{{metrics: [{metrics}]}}", namespace=namespace)
        for namespace, metrics in entries
    )
    held = telemetries_for(Mesh.of(documents(text)).telemetries, "default", {"app": "test"}, "istio-system")
    config = MeshConfig(defaultProviders=DefaultProviders(metrics=default))
    return compile_measures(held, config) or BothMeasures()


@pytest.mark.fast_sample(5)
@pytest.mark.parametrize(
    ("entries", "default", "expected"),
    [
        ((), (), NOTHING),
        ((("istio-system", ALL_OFF),), (), NOTHING),
        ((("istio-system", ALL_OFF_IMPLICITLY),), (), NOTHING),
        ((("istio-system", ALL_OFF), ("default", EMPTY)), (), NOTHING),
        ((("istio-system", ALL_OFF), ("default", ON_AGAIN)), (), Measures()),
        ((("istio-system", ALL_OFF), ("default", TAGGED)), (), COUNTED),
        ((("istio-system", EMPTY),), (), Measures()),
        ((), ("prometheus",), Measures()),
        ((("istio-system", TAGGED),), (), COUNTED),
        ((("istio-system", f"{{{PROMETHEUS}, overrides: [{{{TAGS}}}]}}"),), (), everything()),
        (
            (("istio-system", f"{{{PROMETHEUS}, overrides: [{{{TAGS}}}, {{{COUNT}, {OTHER}}}]}}"),),
            (),
            everything(count=(Tag("add", "add-override"), Tag("remove"))),
        ),
        ((("istio-system", f"{{{PROMETHEUS}, overrides: [{{{COUNT}, {OTHER}}}, {{{TAGS}}}]}}"),), (), everything()),
        ((("istio-system", EMPTY), ("default", INHERITING)), (), COUNTED),
        ((("default", INHERITING),), ("prometheus",), COUNTED),
        ((("default", INHERITING),), (), NOTHING),
        # Providers that are not there, or have nothing to do with metrics.
        ((("default", "{providers: [{name: nobody}]}"),), ("prometheus",), NOTHING),
        ((("default", "{providers: [{name: envoy}]}"),), ("prometheus",), NOTHING),
        # What was said of a provider that a later document replaces.
        ((("istio-system", ALL_OFF), ("default", "{providers: [{name: nobody}]}, " + EMPTY)), (), NOTHING),
    ],
)
def test_istios_cases(entries: tuple[tuple[str, str], ...], default: tuple[str, ...], expected: Measures) -> None:
    assert measures(*entries, default=default) == BothMeasures(expected, expected)


def test_a_side_has_its_own() -> None:
    overrides = """{overrides: [
        {match: {metric: REQUEST_COUNT, mode: SERVER}, disabled: true},
        {match: {customMetric: request_bytes, mode: CLIENT}, tagOverrides: {host: {value: request.host}}}]}"""
    assert measures(("default", overrides), default=("prometheus",)) == BothMeasures(
        Measures(changes=(MetricChange("istio_request_bytes", tags=(Tag("host", "request.host"),)),)),
        Measures(changes=(MetricChange("istio_requests_total", disabled=True),)),
    )


def test_a_metric_can_be_on_again() -> None:
    off, on = (f"{{overrides: [{{{COUNT}, disabled: {each}}}]}}" for each in ("true", "false"))
    assert measures(("istio-system", off), ("default", on), default=("prometheus",)) == BothMeasures()


def test_what_nobody_has_said_is_usual() -> None:
    assert compile_measures((), MeshConfig()) is None
