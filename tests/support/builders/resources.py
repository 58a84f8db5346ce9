"""Resources of Istio and Kubernetes, as a user writes them."""

from __future__ import annotations

from typing import Any


def document(kind: str, spec: str, *, name: str = "x", api: str = "networking.istio.io/v1", metadata: str = "") -> str:
    """A document whose ``spec`` is written in flow style."""
    extra = f", {metadata}" if metadata else ""
    return f"apiVersion: {api}\nkind: {kind}\nmetadata: {{name: {name}{extra}}}\nspec: {spec}\n"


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
    return f"""
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: {name}, namespace: {namespace}{metadata}}}
spec: {spec}
"""


def gateway(servers: str, name: str = "gw", namespace: str = "default", selector: str = "istio: ingressgateway") -> str:
    return f"""
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{selector: {{{selector}}}, servers: [{servers}]}}
"""


def mesh_config(text: str) -> str:
    return f"{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {{mesh: '{text}'}}}}"


def direct_response(answer: str) -> dict[str, Any]:
    """A VirtualService that answers by itself."""
    direct = {"directResponse": {"status": 200, "body": {"string": answer}}}
    return {
        "apiVersion": "networking.istio.io/v1",
        "kind": "VirtualService",
        "metadata": {"name": "answer"},
        "spec": {"hosts": ["*"], "gateways": ["door"], "http": [direct]},
    }
