"""The defaults of Istio's installation profiles, as far as the chart has values for them. Pure.

Source: ``manifests/profiles``, ``manifests/helm-profiles`` and ``manifests/charts/gateways`` of Istio.
"""

from __future__ import annotations

from typing import Any, Final

INGRESS: Final = "istio-ingressgateway"
EGRESS: Final = "istio-egressgateway"


def _port(name: str, port: int, target_port: int) -> dict[str, Any]:
    return {"name": name, "port": port, "targetPort": target_port}


_WEB_PORTS: Final = [_port("http2", 80, 8080), _port("https", 443, 8443)]
_INGRESS_PORTS: Final = [_port("status-port", 15021, 15021), *_WEB_PORTS]

BASE: Final = {
    "components": {"ingressGateways": [{"name": INGRESS}], "egressGateways": [{"name": EGRESS, "enabled": False}]},
    "values": {
        "gateways": {
            INGRESS: {"type": "LoadBalancer", "ports": _INGRESS_PORTS, "autoscaleEnabled": True},
            EGRESS: {"type": "ClusterIP", "ports": _WEB_PORTS, "autoscaleEnabled": True},
        }
    },
}
"""The ``spec`` that each profile changes. Its resources are for Envoy and istiod, so the chart keeps its own."""

_NO_INGRESS: Final = {"ingressGateways": [{"name": INGRESS, "enabled": False}]}
_AMBIENT: Final = {"components": {**_NO_INGRESS, "ztunnel": {"enabled": True}}}
_COLLECTOR: Final = {"service": "opentelemetry-collector.observability.svc.cluster.local", "port": 4317}
_JAEGER: Final = {"service": "jaeger-collector.istio-system.svc.cluster.local", "port": 4317}
_SMALL_PROXY: Final = {"resources": {"requests": {"cpu": "10m", "memory": "40Mi"}}}
_DEMO_PORTS: Final = [*_INGRESS_PORTS, _port("tcp", 31400, 31400), _port("tls", 15443, 15443)]
_DEMO_VALUES: Final = {
    "meshConfig": {
        "accessLogFile": "/dev/stdout",
        "extensionProviders": [
            {"name": "otel", "envoyOtelAls": _COLLECTOR},
            {"name": "otel-tracing", "opentelemetry": _COLLECTOR},
            {"name": "jaeger", "opentelemetry": _JAEGER},
        ],
    },
    "global": {"proxy": _SMALL_PROXY},
    "pilot": {
        "autoscaleEnabled": False,
        "traceSampling": 100,
        "resources": {"requests": {"cpu": "10m", "memory": "100Mi"}},
    },
    "gateways": {
        INGRESS: {**_SMALL_PROXY, "autoscaleEnabled": False, "ports": _DEMO_PORTS},
        EGRESS: {**_SMALL_PROXY, "autoscaleEnabled": False},
    },
}

PROFILES: Final[dict[str, dict[str, Any]]] = {
    "ambient": _AMBIENT,
    "default": {},
    "demo": {"components": {"egressGateways": [{"name": EGRESS}]}, "values": _DEMO_VALUES},
    "empty": {"components": {**_NO_INGRESS, "pilot": {"enabled": False}}},
    "minimal": {"components": _NO_INGRESS},
    "openshift": {},
    "openshift-ambient": _AMBIENT,
    "preview": {"values": {"meshConfig": {"defaultConfig": {"proxyMetadata": {"ISTIO_META_DNS_CAPTURE": "true"}}}}},
    "remote": {"components": _NO_INGRESS},
    "stable": {},
}

PROFILE_DIFFERENCES: Final = {
    "remote": "the chart installs a control plane, unless you set its value `remote` (docs/operate/multi-cluster.md)",
    "stable": "meshd also accepts resources and fields that Istio does not call stable",
}
