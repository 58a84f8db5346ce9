"""What Istio has given up."""

from __future__ import annotations

from meshd.analysis.analyzers.istio.deprecations import check_lightstep, deprecated_fields
from tests.support.builders.analyzers import istio, mesh, summaries
from tests.support.builders.resources import document

FAULT = "{hosts: [a.b.c], http: [{fault: {delay: {%s, fixedDelay: 1s}}, route: [{destination: {host: a.b.c}}]}]}"


def test_percent_of_a_delay() -> None:
    assert summaries(deprecated_fields, istio("VirtualService", "v", FAULT % "percent: 10")) == [
        "IST0002 VirtualService default/v 4"
    ]
    assert summaries(deprecated_fields, istio("VirtualService", "v", FAULT % "percentage: {value: 10}")) == []


def test_the_egress_proxy_of_a_sidecar() -> None:
    spec = "{outboundTrafficPolicy: {mode: ALLOW_ANY, egressProxy: {host: a.b.c}}}"
    assert summaries(deprecated_fields, istio("Sidecar", "s", spec)) == ["IST0002 Sidecar default/s 4"]


def test_definitions_of_kinds_that_are_gone() -> None:
    spec = "{group: rbac.istio.io, names: {kind: ServiceRole}}"
    crd = document("CustomResourceDefinition", spec, name="serviceroles.rbac.istio.io", api="apiextensions.k8s.io/v1")
    found = ["IST0002 CustomResourceDefinition serviceroles.rbac.istio.io 4"]
    assert summaries(deprecated_fields, crd, in_files=False) == found
    assert summaries(deprecated_fields, crd.replace("group: rbac.istio.io", "group: example.com"), in_files=False) == []
    assert summaries(deprecated_fields, crd) == []


def test_lightstep() -> None:
    telemetry = istio("Telemetry", "t", "{tracing: [{providers: [{name: mine}]}, {providers: [{name: zipkin}]}]}")
    config = "extensionProviders:\n- name: mine\n  lightstep: {service: a.b.c, port: 1, accessToken: t}\n"
    assert summaries(check_lightstep, telemetry, mesh(config)) == ["IST0002 Telemetry default/t 4"]
    assert summaries(check_lightstep, telemetry) == []
