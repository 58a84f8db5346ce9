"""Resources of the Gateway API, and the cases of its conformance tests."""

from __future__ import annotations

import base64
from typing import Any

from meshd.config.kinds.gateway_api.gateway import Gateway, ListenerSet
from meshd.config.kinds.gateway_api.routes import GRPCRoute, HTTPRoute, TLSRoute
from meshd.config.model.gateway_api.listeners import gateway_of_listener_set
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader
from meshd.control.kubernetes.injection.pod import Sidecar
from meshd.protocol.snapshot.route import Forward
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.corpus import corpus_cache, corpus_path
from tests.support.builders.resources import resource

SERVICES = "".join(
    resource("Service", name, f"{{clusterIP: 10.0.0.{number}, ports: [{{port: 80, name: http}}]}}", namespace=namespace)
    for number, (namespace, name) in enumerate([("shop", "cart"), ("shop", "pay"), ("vault", "gold")], 1)
)


def gateway(listeners: str, *, name: str = "edge", more: str = "") -> str:
    spec = f"{{gatewayClassName: istio, listeners: [{listeners}]{more}}}"
    return resource("Gateway", name, spec, api="gateway.networking.k8s.io/v1", namespace="shop")


def route(
    *,
    name: str = "r",
    namespace: str = "shop",
    parent: str = "name: edge",
    hosts: str = "",
    to: str = "{name: cart, port: 80}",
    kind: str = "HTTPRoute",
) -> str:
    return f"""
---
apiVersion: gateway.networking.k8s.io/{"v1alpha2" if kind == "TCPRoute" else "v1"}
kind: {kind}
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{parentRefs: [{{{parent}}}], {f"hostnames: [{hosts}], " if hosts else ""}rules: [{{backendRefs: [{to}]}}]}}
"""


def grant(kind: str, to: str, namespace: str = "vault") -> str:
    spec = f'{{from: [{{group: gateway.networking.k8s.io, kind: {kind}, namespace: shop}}], to: [{{group: "", {to}}}]}}'
    return resource("ReferenceGrant", "g", spec, api="gateway.networking.k8s.io/v1beta1", namespace=namespace)


def served(text: str, scope: ProxyAttributes = GATEWAY) -> dict[str, dict[str, list[str]]]:
    """For each route table, the domains of its virtual hosts and where their routes lead."""
    return {
        table.name: {
            domain: [
                each.cluster.rpartition("|")[2].partition(".")[0]
                for route in host.routes
                if isinstance(route.action, Forward)
                for each in route.action.clusters
            ]
            for host in table.virtual_hosts
            for domain in host.domains
        }
        for table in compiled(SERVICES + text, scope).route_tables
    }


def secret(namespace: str) -> str:
    text = base64.b64encode(b"pem").decode()
    return f"\n---\napiVersion: v1\nkind: Secret\nmetadata: {{name: cert, namespace: {namespace}}}\ndata: {{tls.crt: {text}, tls.key: {text}}}\n"


CLASS = resource("GatewayClass", "meshd", f"{{controllerName: {OWN_CONTROLLER}}}")


def condition_texts(conditions: Any) -> dict[str, str]:
    return {each.type: f"{each.holds} {each.reason}" for each in conditions}


PROXY_TEMPLATE = Sidecar("meshd:0.1.0", "https://meshd-control.meshd-system.svc:15012", "sha256:1234")


def deployed_gateway(*, decided: str = '"True"', labels: str = "", kind: str = "meshd", more: str = "") -> str:
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: web, generation: 2, labels: {{{labels}}}}}
spec:
  gatewayClassName: {kind}
  listeners: [{{name: http, port: 80, protocol: HTTP}}]
  {more}
status:
  conditions:
  - {{type: meshd.dev/OwnProxies, status: {decided}, reason: NotDeployed}}
  - {{type: Programmed, status: "True", observedGeneration: 2}}
---
"""


CONFORMANCE_BASE = "gateway-api/conformance/base/manifests.yaml"

GATEWAY_NAME_LABEL = "gateway.networking.k8s.io/gateway-name"


@corpus_cache
def conformance_documents(manifests: tuple[str, ...]) -> tuple[Document, ...]:
    loader = Loader()
    texts = [(corpus_path(each).read_text(), each) for each in (CONFORMANCE_BASE, *manifests)]
    loaded = [each for text, file in texts for each in loader.load(text, file)]
    return tuple(each.document for each in loaded if each.document is not None)


@corpus_cache
def conformance_mesh(manifests: tuple[str, ...]) -> Mesh:
    return Mesh.of(conformance_documents(manifests))


def conformance_gateways(manifests: tuple[str, ...]) -> list[tuple[str, str]]:
    """Namespace and name of the Gateways that the case's own routes are attached to."""
    sets = {
        (each.namespace, each.name): each
        for each in conformance_documents(manifests)
        if isinstance(each.resource, ListenerSet)
    }
    named = {
        (parent.namespace or each.namespace, parent.name)
        for each in conformance_documents(manifests)
        if each.origin.file != CONFORMANCE_BASE and isinstance(each.resource, HTTPRoute | GRPCRoute | TLSRoute)
        for parent in each.resource.parentRefs
    }
    named |= {gateway_of_listener_set(sets[each]) or each for each in named if each in sets}
    known = {
        (each.namespace, each.name) for each in conformance_documents(manifests) if isinstance(each.resource, Gateway)
    }
    return sorted(named & known)
