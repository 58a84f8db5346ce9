"""Configurations and proxies for the tests of the compiler."""

from __future__ import annotations

from pathlib import Path

from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.configurations import GOLDEN_SNAPSHOTS, SECTION_BREAK, TWO_NETWORKS, scope_of
from tests.support.builders.resources import app_service, http_gateway, joined, mesh_config, resource

WEB_PORTS = app_service(
    "web",
    "{port: 80, name: http, targetPort: 8080}, {port: 90, name: tcp}, {port: 70, name: odd}, {port: 60, name: grpc}",
)
WEB_SIDECAR = ProxyAttributes(labels=(("app", "web"),), app_ports=(8080, 90, 70, 60))

LOCALITIES = ["r1/z1/s1", "r1/z1/s2", "r1/z2/s1", "r2/z1/s1", "r3/z1/s1"]
EJECTS = "outlierDetection: {}"


def spread_service(policy: str = "", places: list[str] = LOCALITIES, service: str = "", more: str = "") -> str:
    """One workload of ``web`` in each place; the first has the label v=1, the others v=2, v=3..."""
    spec = f"selector: {{app: web}}, ports: [{{port: 80, name: http}}], {service}"
    parts = [resource("Service", "web", f"{{{spec}}}")]
    for at, place in enumerate(places, 1):
        workload = f"{{address: 10.0.0.{at}, labels: {{app: web, v: '{at}'}}, locality: {place}}}"
        parts.append(resource("WorkloadEntry", f"w{at}", workload))
    if policy:
        parts.append(resource("DestinationRule", "web", f"{{host: web, trafficPolicy: {{{policy}}}}}"))
    return joined(*parts, more)


def locality_policy(setting: str, others: str = f"{EJECTS}, ") -> str:
    """A policy with a ``localityLbSetting``."""
    return f"{others}loadBalancer: {{localityLbSetting: {{{setting}}}}}"


RULES = """
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: for-a}
spec: {host: web, workloadSelector: {matchLabels: {app: a}}, trafficPolicy: {loadBalancer: {simple: RANDOM}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: by-label}
spec:
  hosts: [web]
  http:
  - {match: [{sourceLabels: {version: v2}}], route: [{destination: {host: web}}], timeout: 3s}
  - {route: [{destination: {host: web}}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: narrow}
spec: {workloadSelector: {labels: {role: narrow}}, egress: [{hosts: ["istio-system/*"]}]}
"""
NEAR = mesh_config("localityLbSetting: {enabled: true}")
SCOPES = tuple(
    ProxyAttributes(
        namespace=namespace, labels=labels, address=address, app_ports=(80,), name="x", service_account=account
    )
    for namespace, account in (("default", "a"), ("other", "b"))
    for labels, address in (
        ((), ""),
        ((("app", "a"),), "10.0.0.1"),
        ((("app", "web"), ("version", "v2")), "10.0.0.2"),
        ((("app", "web"), ("role", "narrow"), ("tier", "1")), ""),
        ((("istio-locality", "r1.z1.s1"), ("tier", "2")), ""),
        ((("topology.kubernetes.io/region", "r2"), ("kubernetes.io/hostname", "n1")), "10.0.0.5"),
        ((("topology.istio.io/network", "east"),), ""),
    )
)
MESHES = {
    "rules": spread_service() + RULES,
    "places": spread_service(locality_policy("enabled: true")) + RULES,
    "preferences": spread_service(
        locality_policy("failoverPriority: [topology.kubernetes.io/region, tier]"), more=NEAR
    ),
    "zones": spread_service(f"{EJECTS}, loadBalancer: {{zoneAwareLbSetting: {{enabled: true}}}}"),
    "near": spread_service(service="trafficDistribution: PreferSameNode"),
    "networks": TWO_NETWORKS,
} | {path.stem: SECTION_BREAK.split(path.read_text())[0] for path in sorted(Path(GOLDEN_SNAPSHOTS).glob("*.yaml"))}


def scopes_for(name: str, every: int) -> tuple[ProxyAttributes, ...]:
    """The proxy of the golden file, if the mesh has one, and some others."""
    file = GOLDEN_SNAPSHOTS / f"{name}.yaml"
    golden = (scope_of(SECTION_BREAK.split(file.read_text())[1]),) if file.exists() else ()
    return (*golden, *SCOPES[::every])


JAEGER = "jaeger.tools.svc.cluster.local"
TRACING_SERVICES = joined(
    resource(
        "Service",
        "jaeger",
        "{ports: [{name: http-otlp, port: 4318}, {name: grpc-otlp, port: 4317}, {name: http-zipkin, port: 9411}]}",
        namespace="tools",
    ),
    app_service("web", "{name: http, port: 80, targetPort: 8080}", namespace="default"),
    http_gateway("door", namespace="default"),
)
OTEL = f"{{name: otel, opentelemetry: {{service: {JAEGER}, port: 4318, http: {{path: v1/traces, timeout: 3s}}}}}}"
ZIPKIN = f"{{name: zip, zipkin: {{service: tools/{JAEGER}, port: 9411}}}}"


def tracing_mesh(given: str = "", *providers: str) -> str:
    """A mesh with its settings."""
    settings = f"extensionProviders: [{', '.join(providers or (OTEL, ZIPKIN))}]{', ' if given else ''}{given}"
    return mesh_config(f"{{{settings}}}") + TRACING_SERVICES
