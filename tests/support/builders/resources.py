"""Resources of Istio and Kubernetes, as a user writes them."""

from __future__ import annotations

import json
from typing import Any

_KINDS = {
    "v1": "ConfigMap Endpoints Namespace Node Pod Secret Service ServiceAccount",
    "apps/v1": "Deployment",
    "discovery.k8s.io/v1": "EndpointSlice",
    "networking.k8s.io/v1": "Ingress IngressClass",
    "gateway.networking.k8s.io/v1": "BackendTLSPolicy GatewayClass GRPCRoute HTTPRoute ListenerSet",
    "security.istio.io/v1": "AuthorizationPolicy PeerAuthentication RequestAuthentication",
    "telemetry.istio.io/v1": "Telemetry",
    "extensions.istio.io/v1alpha1": "WasmPlugin",
    "networking.istio.io/v1alpha3": "EnvoyFilter",
    "networking.istio.io/v1beta1": "ProxyConfig",
    "config.istio.io/v1alpha2": (
        "adapter checknothing denier handler instance metric QuotaSpec QuotaSpecBinding redisquota rule stdio template"
    ),
    "meshd.dev/v1": "AccessList Password Adapter EgressPolicy HeaderPolicy Quota RateLimit Rollout WorkloadIdentity",
}


def api_version(kind: str) -> str:
    """The usual ``apiVersion`` of a kind. A Gateway is Istio's."""
    return next((api for api, kinds in _KINDS.items() if kind in kinds.split()), "networking.istio.io/v1")


def _content_key(kind: str) -> str:
    return "data" if kind in {"ConfigMap", "Secret"} else "spec"


def _flow(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def manifest(kind: str, name: str, spec: Any = None, *, api: str = "", **metadata: Any) -> dict[str, Any]:
    """A resource as a value, as an API server takes it."""
    content = {} if spec is None else {_content_key(kind): spec}
    return {"apiVersion": api or api_version(kind), "kind": kind, "metadata": {"name": name, **metadata}, **content}


def resource(kind: str, name: str, spec: Any, **more: Any) -> str:
    """A ``document`` with a separator on each side, so that ``+`` joins it to any other YAML."""
    return f"\n---\n{document(kind, spec, name=name, **more)}---\n"


def document(
    kind: str, spec: Any, *, name: str = "x", api: str = "", metadata: str = "", status: Any = None, **fields: Any
) -> str:
    """Four lines of YAML, for tests that compare line numbers. A string is YAML in flow style; other values become JSON.

    ``fields`` and the text ``metadata`` are added to the metadata. A ``status`` is the fifth line.
    """
    entries = [f"{key}: {_flow(value)}" for key, value in {"name": name, **fields}.items()]
    head = f"apiVersion: {api or api_version(kind)}\nkind: {kind}\n"
    body = f"{_content_key(kind)}: {_flow(spec)}\n" + ("" if status is None else f"status: {_flow(status)}\n")
    return f"{head}metadata: {{{', '.join(filter(None, (*entries, metadata)))}}}\n{body}"


def joined(*texts: str) -> str:
    return "".join(texts)


def app_service(name: str, ports: str, **metadata: Any) -> str:
    """A Service for the workloads whose label ``app`` is its name."""
    return resource("Service", name, f"{{selector: {{app: {name}}}, ports: [{ports}]}}", **metadata)


def deployment(name: str, labels: str, spec: str = "", **metadata: Any) -> str:
    """``labels`` and ``spec`` are those of its pods."""
    template = f"metadata: {{labels: {{{labels}}}}}, spec: {{{spec}}}"
    return resource("Deployment", name, f"{{template: {{{template}}}}}", **metadata)


def workload_entry(name: str, address: str, labels: str, account: str = "", **metadata: Any) -> str:
    spec = f"address: {address}, labels: {{{labels}}}" + (f", serviceAccount: {account}" if account else "")
    return resource("WorkloadEntry", name, f"{{{spec}}}", **metadata)


def http_gateway(name: str, host: str = "*", port: int = 80, **metadata: Any) -> str:
    """A Gateway with one HTTP port of the ingress gateway."""
    server = f'{{port: {{number: {port}, name: http, protocol: HTTP}}, hosts: ["{host}"]}}'
    return resource("Gateway", name, f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}", **metadata)


def route_to(name: str, host: str, destination: str, *, gateway: str = "", port: int = 0, **metadata: Any) -> str:
    """A VirtualService that sends all requests for a host to one destination."""
    gateways = f"gateways: [{gateway}], " if gateway else ""
    target = f"host: {destination}" + (f", port: {{number: {port}}}" if port else "")
    spec = f'{{hosts: ["{host}"], {gateways}http: [{{route: [{{destination: {{{target}}}}}]}}]}}'
    return resource("VirtualService", name, spec, **metadata)


def ingress_routes(host: str, *rules: str) -> str:
    """Port 80 of the ingress gateway, with these HTTP rules for a host."""
    spec = f'{{hosts: ["{host}"], gateways: [door], http: [{", ".join(rules)}]}}'
    return http_gateway("door") + resource("VirtualService", "door", spec)


def app_policy(kind: str, app: str, *fields: str, name: str = "", **metadata: Any) -> str:
    """A resource that selects the workloads of an app, and by default has its name."""
    return resource(
        kind, name or app, f"{{selector: {{matchLabels: {{app: {app}}}}}, {', '.join(fields)}}}", **metadata
    )


def ingress_policy(kind: str, name: str, *fields: str) -> str:
    """A resource that selects the ingress gateway."""
    spec = f"{{selector: {{matchLabels: {{istio: ingressgateway}}}}, {', '.join(fields)}}}"
    return resource(kind, name, spec, namespace="istio-system")


DRY_RUN = {"istio.io/dry-run": "true"}
HTTP_GATEWAY = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]
"""
"""An ingress gateway's port 80, for every host."""


def virtual_service(http: str, host: str = "reviews", name: str = "") -> str:
    """A VirtualService with these HTTP routes (YAML, indented by two)."""
    return f"""
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: {name or host}
spec:
  hosts: [{host}]
  http:
{http}
"""


def subsets(host: str = "reviews", *versions: str, more: str = "") -> str:
    """A DestinationRule with a subset for each version."""
    rows = "\n".join(f"  - name: {version}\n    labels: {{version: {version}}}" for version in versions)
    return f"""
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata:
  name: {host}
spec:
  host: {host}
{more}  subsets:
{rows}
"""


def authorization_policy(spec: str, name: str = "p", namespace: str = "default", metadata: str = "") -> str:
    return resource("AuthorizationPolicy", name, spec, namespace=namespace, metadata=metadata.removeprefix(", "))


def gateway(servers: str, name: str = "gw", namespace: str = "default", selector: str = "istio: ingressgateway") -> str:
    return resource("Gateway", name, f"{{selector: {{{selector}}}, servers: [{servers}]}}", namespace=namespace)


def kubernetes_gateway(
    name: str, listeners: str = "{name: http, port: 80, protocol: HTTP}", *, class_name: str = "istio", **metadata: Any
) -> str:
    """A Gateway of the Gateway API."""
    spec = f"{{gatewayClassName: {class_name}, listeners: [{listeners}]}}"
    return resource("Gateway", name, spec, api="gateway.networking.k8s.io/v1", **metadata)


def dns_service(name: str, hosts: str, ports: str = "{number: 80, name: http, protocol: HTTP}", **metadata: Any) -> str:
    """A ServiceEntry whose hosts are resolved by DNS."""
    return resource("ServiceEntry", name, f"{{hosts: [{hosts}], ports: [{ports}], resolution: DNS}}", **metadata)


def mixer_rule(name: str, handler: str, instance: str, match: str = "", **metadata: Any) -> str:
    """A rule of Mixer with one action."""
    spec = {"actions": [{"handler": handler, "instances": [instance]}]}
    return resource("rule", name, {"match": match, **spec} if match else spec, **metadata)


def mesh_config(text: str) -> str:
    """The ConfigMap with these settings of the mesh."""
    return resource("ConfigMap", "istio", {"mesh": text}, namespace="istio-system")


def direct_response(answer: str) -> dict[str, Any]:
    """A VirtualService that answers by itself."""
    direct = {"directResponse": {"status": 200, "body": {"string": answer}}}
    return manifest("VirtualService", "answer", {"hosts": ["*"], "gateways": ["door"], "http": [direct]})


def peer_authentication(spec: str, namespace: str = "default") -> str:
    return resource("PeerAuthentication", "p", spec, namespace=namespace)


ACCEPT_PLAINTEXT = resource("PeerAuthentication", "plaintext", "{mtls: {mode: PERMISSIVE}}", namespace="istio-system")
"""Lets other machines call a sidecar with ``--upstream`` without a certificate."""


def static_service(
    host: str, address: str = "127.0.0.1", *, number: int = 80, protocol: str = "HTTP", target: int = 0
) -> str:
    """A ServiceEntry with one port and one endpoint. Its name is the first label of the host."""
    port = {"number": number, "name": protocol.lower(), "protocol": protocol} | (
        {"targetPort": target} if target else {}
    )
    spec = {"hosts": [host], "ports": [port], "resolution": "STATIC", "endpoints": [{"address": address}]}
    return resource("ServiceEntry", host.partition(".")[0], spec)


HTTP_AND_TCP = """
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: back}
spec:
  hosts: [back.example]
  ports: [{number: 80, name: http, protocol: HTTP, targetPort: BACK}, {number: 81, name: tcp, protocol: TCP, targetPort: BACK}]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}
  - {port: {number: 81, name: tcp, protocol: TCP}, hosts: ["*"]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: back}
spec:
  hosts: ["*"]
  gateways: [door]
  http:
  - {name: none, match: [{uri: {prefix: /none}}], directResponse: {status: 404}}
  - {name: all, route: [{destination: {host: back.example, port: {number: 80}}}]}
  tcp:
  - {match: [{port: 81}], route: [{destination: {host: back.example, port: {number: 81}}}]}
"""
"""A gateway with HTTP at port 80 and TCP at port 81, before the port ``BACK`` of loopback."""
