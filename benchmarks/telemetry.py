"""What seeing costs: a gateway with metrics, access log, recorder and traces, beside one that does nothing but its work.

One request of a hundred is traced, and its collector takes everything without
a word, so that nothing but the proxies' own work is measured. Envoy always
counts; what it is spared is its access log and its traces.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from functools import partial
from statistics import fmean
from typing import Final

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import Lab
from benchmarks.load import wrk
from benchmarks.targets import backend, program, variant
from benchmarks.turns import run

BARE: Final = """---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: bare, namespace: istio-system}
spec: {metrics: [{overrides: [{disabled: true}]}], accessLogging: [{disabled: true}]}
"""
UNRECORDED: Final = ("--limit", "recorded=0")
TRACED: Final = """---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    defaultProviders: {tracing: [otel]}
    extensionProviders: [{name: otel, opentelemetry: {service: 127.0.0.1, port: COLLECTOR}}]
"""
"""Istio's share of requests: 1 %."""
TURNS_LAST: Final = 10
"""Seconds of load for a gateway that changes its configuration, where other measurements take one."""

_ENVOY_TRACING = """          tracing:
            random_sampling: {value: 1}
            provider:
              name: envoy.tracers.opentelemetry
              typed_config:
                "@type": type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig
                grpc_service: {envoy_grpc: {cluster_name: collector}}
                service_name: bench
"""
_ENVOY_COLLECTOR = """  - name: collector
    type: STATIC
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {http2_protocol_options: {}}
    load_assignment:
      cluster_name: collector
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: COLLECTOR}}}}]}]
"""
_MANAGER = "          http_filters:\n"


def cost(lab: Lab) -> list[Figure]:
    """What is left of a gateway's requests per second of processor time."""
    with socket.create_server(("127.0.0.1", 0)) as collector:
        port = str(collector.getsockname()[1])
        figures = _of_itself(lab, port) if lab.terms.wants("meshd") else []
        return figures + _beside_envoy(lab, port)


def _of_itself(lab: Lab, collector: str) -> list[Figure]:
    """Of one gateway by configurations that see more or less, in turns; a new process each round."""
    changes = (lambda text: text + BARE, _recording, lambda text: text + TRACED.replace("COLLECTOR", collector))
    rounds = [
        run(lab, f"turns-{number}", backend(lab), changes, seconds=TURNS_LAST * lab.terms.seconds)
        for number in range(lab.terms.rounds)
    ]
    for number, (_, records, everything) in enumerate(rounds):
        lab.say(
            f"# gateway {number}: the recorder alone {1 / records:.3f}, everything {1 / everything:.3f} of it without"
        )
    _, records, everything = map(fmean, zip(*rounds, strict=True))
    return [
        Figure("meshd that sees everything", 1 / everything, "of it without", Goal(0.85, 0.9)),
        Figure("meshd that records alone", 1 / records, "of it without", Goal(0.97, 0.99)),
    ]


def _recording(text: str) -> str:
    # Another path, or it would be the configuration before.
    return text.replace("/admin", "/other", 1) + BARE


def _beside_envoy(lab: Lab, collector: str) -> list[Figure]:
    port, doors = backend(lab), {}
    for name, label, change in _gateways(collector):
        if lab.terms.wants(name) and (name == "meshd" or program(name)):
            doors[label] = variant(lab, name, label, port, change=change).door
    load = partial(wrk, connections=16, seconds=lab.terms.seconds, script="varied.lua")
    samples = lab.interleaved(doors, load)
    lab.say(table("HTTP/1.1, 16 connections, changing headers, by what is seen", samples))
    compared: Mapping[str, tuple[str, str, Goal]] = {
        "envoy with access log and traces": ("envoy", "envoy bare", Goal()),
        "everything on, HTTP/1.1, 16 connections": ("meshd", "envoy", Goal(0.9, 1.1)),
    }
    found = ((what, ratio(samples, one, other), other, goal) for what, (one, other, goal) in compared.items())
    return [
        Figure(what, share, "of envoy's" if other == "envoy" else "of it without", goal)
        for what, share, other, goal in found
        if share is not None
    ]


def _gateways(collector: str) -> tuple[tuple[str, str, Callable[[str], str]], ...]:
    """Targets with a name for each, and what becomes of their configuration."""

    def tracing(text: str) -> str:
        told = (_ENVOY_COLLECTOR.replace("COLLECTOR", collector), _ENVOY_TRACING + _MANAGER)
        return text.replace(_MANAGER, told[1], 1) + told[0]

    def silent(text: str) -> str:
        return "\n".join("          access_log: []" if "access_log: [" in line else line for line in text.splitlines())

    return (
        ("meshd", "meshd", lambda text: text + TRACED.replace("COLLECTOR", collector)),
        ("envoy", "envoy bare", silent),
        ("envoy", "envoy", tracing),
    )
