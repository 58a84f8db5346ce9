"""Telemetry and ProxyConfig alone."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document


def of(spec: str, kind: str = "Telemetry") -> list[str]:
    found = problem_lines(document(kind, f"{{{spec}}}"))
    return [line for line in found if "MD0002" not in line and "MD0003" not in line]


@pytest.mark.parametrize(
    "spec",
    [
        "",
        "tracing: [{providers: [{name: a}], randomSamplingPercentage: 100, customTags: {a: {header: {name: b}}}}]",
        "metrics: [{overrides: [{tagOverrides: {a: {value: request.host}, reporter: {operation: REMOVE}}}]}]",
        "accessLogging: [{providers: [{name: a}], filter: {expression: 'response.code >= 400'}}, {}]",
    ],
)
def test_good(spec: str) -> None:
    assert of(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("selector: {matchLabels: {'*': a}}", "a selector cannot have wildcards"),
        ("tracing: [{}, {}]", "warning spec.tracing: only one entry of tracing has an effect"),
        ("tracing: [{providers: [{name: a}, {name: b}]}]", "warning spec.tracing[0].providers: only one tracing"),
        ("tracing: [{providers: [{name: ''}]}]", "the name of the provider is empty"),
        ("tracing: [{randomSamplingPercentage: 101}]", "101 is not a percentage"),
        ("tracing: [{customTags: {a: null}}]", "tracing[0].customTags.a"),
        ("tracing: [{customTags: {'': {literal: {value: a}}}}]", "the name of the tag is empty"),
        ("tracing: [{customTags: {a: {literal: {value: ''}}}}]", "the value of a literal tag is empty"),
        ("tracing: [{customTags: {a: {header: {name: ''}}}}]", "the name of a header tag is empty"),
        ("tracing: [{customTags: {a: {header: {name: a}, environment: {name: b}}}}]", "cannot both be given"),
        ("metrics: [{reportingInterval: 0s}]", "0s is too short"),
        ("metrics: [{overrides: [{match: {customMetric: ''}}]}]", "the name of the metric is empty"),
        ("metrics: [{overrides: [{match: {customMetric: a, metric: ALL_METRICS}}]}]", "cannot both be given"),
        ("metrics: [{overrides: [{tagOverrides: {a: {}}}]}]", "must be set when operation is UPSERT"),
        (
            "metrics: [{overrides: [{tagOverrides: {a: {operation: REMOVE, value: b}}}]}]",
            "must not be set when operation",
        ),
        ("metrics: [{overrides: [{tagOverrides: {'': {value: b}}}]}]", "warning spec.metrics[0]"),
        ("metrics: [{overrides: [{tagOverrides: {a: {value: 'b c'}}}]}]", "warning MD0005 spec.metrics[0]"),
        ("metrics: [{overrides: [{tagOverrides: {b: {operation: REMOVE}}}]}]", "Istio's metrics have no label b"),
        (
            "accessLogging: [{filter: {expression: 'a >>> b'}}]",
            "not a valid CEL expression: unexpected '>'",
        ),
        (
            "accessLogging: [{filter: {expression: 'response.code >= 400'}}]",
            "warning MD0005 spec.accessLogging[0].filter: a filter applies only to the providers of the same entry",
        ),
    ],
)
def test_bad(spec: str, message: str) -> None:
    assert any(message in line for line in of(spec)), of(spec)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (
            "metrics: [{overrides: [{tagOverrides: {a: {value: request.hots}}}]}]",
            "tagOverrides.a.value: the label is always unknown, because meshd cannot evaluate this: there is no attribute",
        ),
        (
            "accessLogging: [{providers: [{name: a}], filter: {expression: '[1].all(x, x > 0)'}}]",
            "spec.accessLogging[0].filter.expression: the proxy logs all requests",
        ),
        ("metrics: [{overrides: [{match: {metric: GRPC_REQUEST_MESSAGES}}]}]", ""),
        ("metrics: [{overrides: [{match: {customMetric: mine}}]}]", "there is no metric mine"),
        ("metrics: [{overrides: [{match: {customMetric: requests_total}}]}]", ""),
    ],
)
def test_what_meshd_has_not(spec: str, message: str) -> None:
    lines = [line for line in problem_lines(document("Telemetry", f"{{{spec}}}")) if "MD0002" in line]
    assert [message in line for line in lines] == [True] * bool(message), lines


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("concurrency: -1", "error spec.concurrency: "),
        ("selector: {}", "warning spec.selector: a selector without labels"),
        ("environmentVariables: {'': a}", "warning MD0005 spec.environmentVariables"),
        (f"environmentVariables: {{a: {'b' * 2049}}}", "the value is longer than 2048"),
        ("image: {imageType: tiny}", 'warning MD0005 spec.image.imageType: "tiny"'),
    ],
)
def test_proxy_config(spec: str, message: str) -> None:
    assert any(message in line for line in of(spec, "ProxyConfig")), of(spec, "ProxyConfig")
