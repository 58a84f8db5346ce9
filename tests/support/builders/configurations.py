"""Small configurations that the tests of several modules use."""

from __future__ import annotations

import json
import re
from typing import Any

import yaml

from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.compiled import compiled
from tests.support.builders.corpus import corpus_path
from tests.support.builders.documents import documents, files
from tests.support.builders.envoy_filters import security
from tests.support.builders.resources import (
    HTTP_GATEWAY,
    app_service,
    http_gateway,
    joined,
    mesh_config,
    resource,
    route_to,
    workload_entry,
)
from tests.support.system.paths import GOLDEN

GOLDEN_SNAPSHOTS = GOLDEN / "compile"
SECTION_BREAK = re.compile(r"^-{10,}$\n?", re.MULTILINE)


def scope_of(text: str) -> ProxyAttributes:
    given = yaml.safe_load(text) or {}
    given["labels"] = tuple((given.get("labels") or {}).items())
    given["app_ports"] = tuple(given.get("app_ports", ()))
    return ProxyAttributes(**given)


BOOKINFO_NETWORKING = "istio/samples/bookinfo/networking"
PRODUCTPAGE = ProxyAttributes(
    name="productpage-v1", labels=(("app", "productpage"), ("version", "v1")), app_ports=(9080,)
)

BOOKINFO_WORKLOADS = "".join(
    workload_entry(
        f"{app}-{version}",
        f"10.0.{row}.{column}",
        f"app: {app}, version: {version}, security.istio.io/tlsMode: istio",
        f"bookinfo-{app}",
    )
    for row, (app, versions) in enumerate({"productpage": 1, "details": 2, "reviews": 3, "ratings": 2}.items())
    for column, version in enumerate((f"v{number}" for number in range(1, versions + 1)), start=1)
)


def bookinfo(*names: str) -> tuple[Document, ...]:
    """Services, workloads, and the named files."""
    services = files(corpus_path("istio/samples/bookinfo/platform/kube/bookinfo.yaml"))
    return (
        *services,
        *documents(BOOKINFO_WORKLOADS),
        *files(*(corpus_path(f"{BOOKINFO_NETWORKING}/{name}.yaml") for name in names)),
    )


EAST = {"gateways": [{"address": "192.0.2.1", "port": 15443}]}
WEST = {
    "endpoints": [{"fromCidr": "10.2.0.0/16"}],
    "gateways": [{"address": "192.0.2.2", "port": 15443}, {"address": "192.0.2.3", "port": 443}],
}


def mesh_networks(**networks: object) -> str:
    given = json.dumps(json.dumps({"networks": networks}))
    return f"\n---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {{meshNetworks: {given}}}}}"


def web_entry(name: str, address: str, more: str = "serviceAccount: web", labels: str = "") -> str:
    return resource("WorkloadEntry", name, f"{{address: {address}, labels: {{app: web{labels}}}, {more}}}")


WEB_SERVICE = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, name: http}]}}"
IN_EAST = web_entry("a", "10.1.0.1", "serviceAccount: web, network: east")
IN_WEST = web_entry("b", "10.2.0.1")
TWO_NETWORKS = WEB_SERVICE + IN_EAST + IN_WEST + mesh_networks(east=EAST, west=WEST)

LOG_PROVIDERS = joined(
    mesh_config("""
extensionProviders:
- name: otel
  envoyOtelAls:
    service: tools/logs.tools.svc.cluster.local
    port: 4317
    logName: mine
    logFormat: {text: "%REQ(:PATH)%", labels: {b: "%PROTOCOL%", a: 5, c: {d: 50%}, wrong: "%NOPE%"}}
- name: http
  envoyHttpAls:
    service: logs.example.com
    port: 9000
    additionalRequestHeadersToLog: [x-a]
    additionalResponseHeadersToLog: [x-b]
    additionalResponseTrailersToLog: [x-c]
- {name: tcp, envoyTcpAls: {service: 10.1.1.1, port: 9001, filterStateObjectsToLog: [upstream_peer]}}
"""),
    app_service("logs", "{name: grpc, port: 4317, targetPort: 4000}", namespace="tools"),
    """
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: logs, namespace: istio-system}
spec:
  accessLogging:
  - {match: {mode: CLIENT}, providers: [{name: otel}], filter: {expression: response.code >= 500}}
  - {match: {mode: SERVER}, providers: [{name: http}, {name: tcp}]}
""",
)

LOGGING_SIDECAR = ProxyAttributes(labels=(("app", "web"),), app_ports=(8080,), name="web-1", address="10.0.0.7")

MIXER_SERVICES = joined(
    app_service("reviews", "{port: 9080, name: http}"), app_service("mongo", "{port: 27017, name: mongo}")
)
MIXER_ADAPTERS = """
apiVersion: config.istio.io/v1alpha2
kind: handler
metadata: {name: refuse}
spec: {compiledAdapter: denier, params: {status: {code: 7, message: Not allowed}}}
---
apiVersion: config.istio.io/v1alpha2
kind: instance
metadata: {name: anything}
spec: {compiledTemplate: checknothing}
---
"""
MIXER_RULE = """
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: %s}
spec:
  match: %s
  actions: [{handler: %s, instances: [%s]}]
"""


def mixer_denial(match: str) -> str:
    return MIXER_ADAPTERS + MIXER_RULE % ("denied", f"'{match}'", "refuse", "anything")


def converted(*texts: str):
    from meshd.features.mixer.migration.converter import Text, convert

    named = [Text(f"{number}.yaml", text) for number, text in enumerate((*texts, MIXER_SERVICES), 1)]
    return convert(named, namespace="default", root_namespace="istio-system")


def converted_yaml(conversion) -> str:
    return "\n---\n".join(yaml.safe_dump(document) for document in conversion.documents)


KUBECONFIG = """
apiVersion: v1
kind: Config
current-context: here
contexts:
- {name: here, context: {cluster: c, user: u}}
clusters:
- {name: c, cluster: {server: "https://10.0.0.1:6443/", certificate-authority: ca.pem}}
users:
- {name: u, user: {tokenFile: /run/token}}
"""


def golden_snapshot(name: str) -> Snapshot:
    configuration, scope, _ = SECTION_BREAK.split((GOLDEN_SNAPSHOTS / f"{name}.yaml").read_text())
    return compiled(configuration, scope_of(scope))


PRODUCTPAGE_INGRESS = HTTP_GATEWAY + route_to("door", "*", "productpage", gateway="door")

PROVIDER = mesh_config("extensionProviders: [{name: login, envoyExtAuthzHttp: {service: login.test, port: 80}}]")
SITE = http_gateway("site") + route_to("site", "*", "web", gateway="site")
OPERATIONS = [{"hosts": ["secret.test"]}, {"paths": ["/admin"]}, {"methods": ["DELETE"]}]


def authorization(action: str, *operations: Any, **spec: Any) -> str:
    rules = [{"to": [{"operation": each} for each in operations]}]
    spec = {"action": action, "rules": rules, **spec}
    return security("AuthorizationPolicy", spec, name=action.lower(), namespace="istio-system")


CUSTOM = authorization("CUSTOM", *OPERATIONS, provider={"name": "login"})
