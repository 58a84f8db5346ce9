"""Istio's annotations in their place."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.annotations import (
    ANNOTATIONS,
    alpha_annotations,
    invalid_annotations,
    value_problem,
)
from tests.support.builders.analyzers import deployment, join, namespace, pod, service, sorted_findings, summaries


def on_pod(annotation: str, labels: str = "") -> str:
    return pod("p", labels, metadata=f"annotations: {{{annotation}}}")


def test_unknown() -> None:
    source = service("s", "{port: 80, name: http}", metadata="annotations: {networking.istio.io/exportsTo: x, mine: z}")
    [finding] = sorted_findings(invalid_annotations, source)
    assert (finding.code, finding.resource) == ("IST0108", "Service default/s")
    assert '"networking.istio.io/exportsTo"' in finding.message


def test_misplaced() -> None:
    source = join(
        namespace("ns", annotations="sidecar.istio.io/proxyCPU: '1'"),
        service("s", "{port: 80, name: http}", metadata="annotations: {kubernetes.io/ingress.class: istio}"),
        on_pod("networking.istio.io/exportTo: x"),
        deployment("d", "a: b").replace("namespace: default}", "annotations: {sidecar.istio.io/inject: 'true'}}", 1),
    )
    assert summaries(invalid_annotations, source) == [
        "IST0107 Namespace ns 3",
        "IST0107 Service default/s 7",
        "IST0107 Pod default/p 12",
        "IST0107 Deployment default/d 17",
        "IST0135 Deployment default/d 17",
    ]


def test_in_the_right_place() -> None:
    assert (
        summaries(invalid_annotations, on_pod("sidecar.istio.io/proxyCPU: '1', galley.istio.io/analyze-suppress: '*'"))
        == []
    )
    assert summaries(invalid_annotations, namespace("ns", annotations="galley.istio.io/analyze-suppress: '*'")) == []


@pytest.mark.parametrize(
    "annotation", ["istio.io/rev: x", "gateway.istio.io/controller-version: '5'", "sidecar.istio.io/status: x"]
)
def test_what_istio_writes_itself(annotation: str) -> None:
    assert summaries(invalid_annotations, namespace("ns", annotations=annotation)) == []
    assert summaries(alpha_annotations, on_pod(annotation)) == []


def test_deprecated() -> None:
    assert summaries(invalid_annotations, on_pod("sidecar.istio.io/discoveryAddress: x")) == ["IST0135 Pod default/p 3"]
    assert summaries(invalid_annotations, on_pod("sidecar.istio.io/inject: 'true'")) == ["IST0135 Pod default/p 3"]
    assert (
        summaries(invalid_annotations, on_pod("sidecar.istio.io/inject: 'true'", "sidecar.istio.io/inject: 'true'"))
        == []
    )


@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("sidecar.istio.io/interceptionMode", "TPROXY", "MAGIC"),
        ("status.sidecar.istio.io/port", "15020", "http"),
        ("readiness.status.sidecar.istio.io/periodSeconds", "3", "-1"),
        ("traffic.sidecar.istio.io/includeOutboundIPRanges", "*", "10.0.0.1"),
        ("traffic.sidecar.istio.io/includeOutboundIPRanges", "10.0.0.0/8,10.1.0.0/16", "10.0.0.0/8,x"),
        ("traffic.sidecar.istio.io/excludeOutboundIPRanges", "", "*"),
        ("traffic.sidecar.istio.io/includeInboundPorts", "*", "80,b"),
        ("traffic.sidecar.istio.io/excludeInboundPorts", "80, 81", "80000"),
        ("traffic.sidecar.istio.io/excludeOutboundPorts", "", "*"),
        ("prometheus.istio.io/merge-metrics", "true", "yes"),
        ("sidecar.istio.io/proxyCPU", "100m", "much"),
        ("sidecar.istio.io/proxyCPULimit", "0.5", "1 core"),
        ("sidecar.istio.io/proxyMemory", "128Mi", "128MB"),
        ("sidecar.istio.io/proxyMemoryLimit", "1e9", "-"),
        ("traffic.sidecar.istio.io/excludeInterfaces", "eth0, veth1.2", "eth0,"),
        ("istio.io/reroute-virtual-interfaces", "", "a-name-that-is-too-long"),
        ("proxy.istio.io/config", "{concurrency: 2, holdApplicationUntilProxyStarts: true}", "{concurrency: many}"),
        ("proxy.istio.io/config", "nobodyKnows: this", "{drainDuration: 0s}"),
    ],
)
def test_values(name: str, good: str, bad: str) -> None:
    assert summaries(invalid_annotations, on_pod(f"{name}: '{good}'")) == []
    assert summaries(invalid_annotations, on_pod(f"{name}: '{bad}'")) == ["IST0125 Pod default/p 3"]


def test_alpha_features() -> None:
    source = on_pod("sidecar.istio.io/status: x, sidecar.istio.io/logLevel: debug, sidecar.istio.io/inject: 'true'")
    assert summaries(alpha_annotations, source) == ["IST0136 Pod default/p 3"]


def test_what_the_network_plug_in_writes_is_no_choice_of_the_user() -> None:
    annotations = "annotations: {traffic.sidecar.istio.io/includeInboundPorts: '*'}"
    assert summaries(alpha_annotations, pod("p", metadata=annotations)) == []
    by_init = pod("p", metadata=annotations, spec="initContainers: [{name: istio-init, image: x}]")
    assert summaries(alpha_annotations, by_init) == ["IST0136 Pod default/p 3"]


def test_the_table_has_names_once() -> None:
    assert len(ANNOTATIONS) > 60
    assert all(name == each.name and each.kinds for name, each in ANNOTATIONS.items())


@pytest.mark.parametrize("name", ["status.sidecar.istio.io/port", "readiness.status.sidecar.istio.io/periodSeconds"])
def test_a_number_with_too_many_digits_for_python_is_invalid(name: str) -> None:
    assert value_problem(name, "1" * 5000)
