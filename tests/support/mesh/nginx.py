"""Ingresses for ingress-nginx, and a mesh whose gateway serves them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import trustme

from meshd.config.model.discovery.localities import NODE
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.testing import Action, Answer, Gateway, Mesh, Received, respond
from tests.support.builders.resources import manifest, mesh_config

GATEWAY = ProxyAttributes("gateway", "istio-system", labels=(("istio", "ingressgateway"), (NODE, "near")))
SETTING = mesh_config("ingressNginx: {}")


def backend(service: str) -> dict[str, Any]:
    return {"service": {"name": service, "port": {"number": 9080}}}


def ingress(
    annotations: Mapping[str, str] | None = None,
    *paths: str,
    name: str = "web",
    host: str = "a.test",
    to: str = "web",
    **spec: Any,
) -> str:
    """A path has the type Prefix, unless it begins with ``=`` (Exact) or ``~`` (ImplementationSpecific)."""
    kinds = {"=": "Exact", "~": "ImplementationSpecific"}
    listed = [
        {"path": path.lstrip("=~"), "pathType": kinds.get(path[0], "Prefix"), "backend": backend(to)}
        for path in paths or ("/",)
    ]
    given = {f"nginx.ingress.kubernetes.io/{key}": value for key, value in (annotations or {}).items()}
    document = manifest(
        "Ingress",
        name,
        {"ingressClassName": "nginx", "rules": [{"host": host, "http": {"paths": listed}}], **spec},
        namespace="default",
        annotations=given,
    )
    return f"\n---\n{json.dumps(document)}\n"


def secret(name: str, data: Mapping[str, str]) -> str:
    document = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}
    return f"\n---\n{json.dumps(document)}\n"


async def serve(mesh: Mesh, *documents: str, **services: Any) -> Gateway:
    """The gateway. The service ``web`` always exists."""
    for name, behaviour in {"web": mirror, **services}.items():
        mesh.service(name, behaviour)
    gateway = mesh.gateway()
    await mesh.apply(SETTING, *documents)
    return gateway


def mirror(request: Received) -> Action:
    """Respond with the request as JSON."""
    return respond(body=json.dumps({"path": request.path, "host": request.host, **request.headers}))


def seen(answer: Answer) -> dict[str, str]:
    """The request that ``mirror`` got."""
    assert answer.status == 200, answer
    return json.loads(answer.body)


CA = trustme.CA()
TRUST = CA.cert_pem.bytes().decode()
TLS = [{"hosts": ["a.test"], "secretName": "site"}]


def certificate(name: str, *hosts: str) -> str:
    leaf = CA.issue_cert(*hosts)
    chain, key = leaf.cert_chain_pems[0].bytes().decode(), leaf.private_key_pem.bytes().decode()
    return secret(name, {"tls.crt": chain, "tls.key": key, "ca.crt": TRUST})


def config_map(
    data: Any, name: str = "ingress-nginx-controller", namespace: str = "ingress-nginx", **metadata: Any
) -> str:
    """By default, the ConfigMap of the controller."""
    document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace, **metadata}}
    return f"\n---\n{json.dumps({**document, 'data': data})}\n"


async def send_raw(mesh: Mesh, gateway: Gateway, request: bytes) -> bytes:
    """The response to bytes that end the connection."""
    connection = await mesh.outsider()._client.connect(Address(gateway.ip, 80))
    await connection.send(request)
    response = b""
    with suppress(MeshdError):
        while data := await connection.receive():
            response += data
    connection.close()
    return response


def seen_raw(response: bytes) -> dict[str, str]:
    """The request that ``mirror`` got."""
    assert response.split()[1] == b"200", response
    return json.loads(response.partition(b"\r\n\r\n")[2])


def without_sidecar(mesh: Mesh, behaviour: Any, protocol: str = "http") -> str:
    """The service ``web``. It gets the bytes of the gateway unchanged."""
    [workload] = mesh.service("web", behaviour, sidecar=False, protocol=protocol).workloads
    spec = {
        "hosts": ["web.default.svc.cluster.local"],
        "ports": [{"number": 9080, "name": "http", "protocol": "HTTP"}],
        "resolution": "STATIC",
        "endpoints": [{"address": workload.address.host, "ports": {"http": workload.address.port}}],
    }
    document = {"apiVersion": "networking.istio.io/v1", "kind": "ServiceEntry", "metadata": {"name": "web"}}
    return f"\n---\n{json.dumps({**document, 'spec': spec})}\n"
