"""Mixer's templates, programs and what tells of requests: what is said of a document alone."""

from __future__ import annotations

import pytest

from meshd.config.kinds.telemetry import METRIC_NAMES
from meshd.features.mixer.model.descriptors import Variety
from meshd.protocol.snapshot.root import Telemetry
from meshd.telemetry.metrics.istio import RequestMetrics, TcpMetrics, message_families
from meshd.telemetry.metrics.prometheus import Registry
from tests.features.mixer.builders import settings, template
from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document

CHECK = template("listing", Variety.CHECK, {"key": (1, "string")}).descriptor
GENERATOR = template(
    "finding", Variety.ATTRIBUTE_GENERATOR, {"key": (1, "string")}, {"value": (1, "string")}
).descriptor
RULE = "{{actions: [{{name: x, handler: a, instances: [b]}}], requestHeaderOperations: [{{name: a, values: [{}]}}]}}"
METRIC = "{{compiledAdapter: prometheus, params: {{metrics: [{{name: a, instance_name: b, kind: COUNTER, {}}}]}}}}"


def of(kind: str, spec: str) -> list[str]:
    return problem_lines(document(kind, spec, api="config.istio.io/v1alpha2"))


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("template", f"{{descriptor: {CHECK}}}"),
        ("adapter", f"{{description: , session_based: false, templates: [a], config: {settings('a', {})}}}"),
        ("handler", "{adapter: a, connection: {address: '[::1]:9070', timeout: 1s}, params: {any: thing}}"),
        ("instance", "{template: a, params: {any: thing}}"),
        ("rule", RULE.format("x.output.y")),
        ("rule", RULE.format("""'conditional(x.output.y, "a", "b")'""")),
        ("handler", METRIC.format("label_names: [a-b]")),
        ("handler", "{compiledAdapter: stdio, params: {severity_levels: {warning: 1, x: ERROR}, outputAsJson: true}}"),
        ("metric", "{value: 1, dimensions: {a: source.ip}, monitored_resource_type: '\"UNSPECIFIED\"'}"),
        ("logentry", "{severity: '\"info\"', timestamp: request.time, variables: {a: response.duration}}"),
    ],
)
def test_what_is_accepted(kind: str, spec: str) -> None:
    assert of(kind, spec) == []


@pytest.mark.parametrize(
    ("kind", "spec", "message"),
    [
        ("template", "{descriptor: '?'}", "it is not a FileDescriptorSet in base64: create it with mixgen"),
        ("template", "{descriptor: ''}", "0 of its files have a template_variety"),
        (
            "template",
            f"{{descriptor: {GENERATOR}}}",
            "warning spec.descriptor: it is for adapters that produce attributes",
        ),
        ("adapter", "{config: bm8=}", "in base64"),
        ("adapter", "{session_based: true}", "mixgen adapter -s=false"),
        ("handler", "{adapter: a}", "the address is missing: write {address: keyval:9070}"),
        ("handler", "{adapter: a, connection: {address: keyval}}", '"keyval" is not a host with a port'),
        ("handler", "{adapter: a, connection: {address: 'keyval:99999'}}", "is not a host with a port"),
        (
            "handler",
            "{adapter: a, connection: {address: 'a:1', authentication: {mutual: {privateKey: /k}}}}",
            "set both clientCertificate and privateKey",
        ),
        (
            "rule",
            "{actions: [], requestHeaderOperations: [{name: a, values: [x.output.y]}]}",
            "no attribute x.output.y",
        ),
        ("handler", METRIC.format("label_names: ['a b', a_b]"), "two labels have the same name"),
        ("handler", METRIC.format("label_names: ['1']"), '"1" is not a valid label name'),
        (
            "handler",
            METRIC.replace("COUNTER", "DISTRIBUTION").format("buckets: {explicit_buckets: {bounds: [2, 1]}}"),
            "the bounds must increase",
        ),
        ("prometheus", "{metrics: [{name: a, instance_name: b}]}", "a metric needs a kind"),
        ("prometheus", "{metrics: [{name: requests_total, instance_name: b, kind: COUNTER}]}", "use another name"),
        ("stdio", "{metricLevel: LOUD}", '"LOUD" is not a level'),
        ("metric", "{value: source.ip}", "the expression has the type IP_ADDRESS and must be"),
        ("metric", "{}", "a metric needs a value"),
        ("logentry", "{timestamp: request.path}", "the expression has the type STRING and must be TIMESTAMP"),
        ("logentry", "{variables: {a: no.where}}", "there is no attribute no.where"),
    ],
)
def test_what_is_said(kind: str, spec: str, message: str) -> None:
    found = of(kind, spec)
    assert any(message in each for each in found), found


def test_the_names_of_the_proxys_own_metrics() -> None:
    registry = Registry()
    RequestMetrics(registry, Telemetry(), ())
    TcpMetrics(registry, Telemetry(), ())
    message_families(registry)
    assert {each.name for each in registry.families if each.name.startswith("istio_")} == set(METRIC_NAMES.values())
