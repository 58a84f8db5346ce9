"""Small meshes to explain and to describe."""

from __future__ import annotations

import functools
import json
from typing import Any

from meshd.analysis.analyzers.groups import document_order
from meshd.analysis.analyzers.registry import analyze
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import Explanation, explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.app.control.changes import without_suppressed_findings
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.corpus import ROOT
from tests.support.builders.documents import documents

DATABASES = """---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: db-0}
spec: {address: 10.0.0.7, labels: {app: db}, serviceAccount: db}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: db-1}
spec: {address: 10.0.0.8, labels: {app: db}, serviceAccount: db}
"""
"""Two workloads of a service ``db``."""

SERVICES = """
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec:
  selector: {app: reviews}
  ports: [{name: http, port: 80, targetPort: web}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reviews-v1}
spec:
  template:
    metadata: {labels: {app: reviews, version: v1}}
    spec:
      serviceAccountName: reader
      containers: [{name: app, ports: [{name: web, containerPort: 9080}]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reviews-v2}
spec:
  template:
    metadata: {labels: {app: reviews, version: v2}}
    spec:
      serviceAccountName: reader
      containers: [{name: app, ports: [{name: web, containerPort: 9080}]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {app: web}}
    spec: {}
"""


def configuration(*texts: str, complete: bool = False) -> MeshConfiguration:
    """Documents as explanations look them up."""
    return MeshConfiguration.of(documents("\n---\n".join((SERVICES, *texts))), complete=complete)


def origin_of(needle: str, text: str) -> str:
    """``file:line`` of the first line of ``explained``'s documents that holds a text."""
    lines = f"{SERVICES}\n---\n{text}".splitlines()
    return f"test.yaml:{next(number for number, line in enumerate(lines, 1) if needle in line)}"


def explained(text: str = "", url: str = "http://reviews/", /, **options: str | list[str]) -> Explanation:
    """What happens to a call in the small mesh with more documents."""
    data = {key.rstrip("_").replace("_", "-"): value for key, value in options.items()}
    return explain(configuration(*([text] if text else [])), ExplainRequest.of({"url": url, **data}))


HOST = "reviews.default.svc.cluster.local"
DESCRIBED_MESH = """
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec:
  selector: {app: reviews}
  ports: [{name: http, port: 9080}]
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: reviews-v1}
spec: {address: 10.0.0.1, labels: {app: reviews, version: v1}, serviceAccount: reader, locality: eu/a}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: reviews-v2}
spec: {address: 10.0.0.2, labels: {app: reviews, version: v2}, serviceAccount: reader}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: versions}
spec:
  host: reviews
  subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - match: [{headers: {end-user: {exact: jason}}}]
    fault: {abort: {httpStatus: 500, percentage: {value: 40}}}
    route: [{destination: {host: reviews, subset: v2}}]
  - match: [{uri: {prefix: /old}}]
    redirect: {uri: /}
  - route:
    - {destination: {host: reviews, subset: v1}, weight: 90}
    - {destination: {host: reviews, subset: v2}, weight: 10}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door, namespace: istio-system}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.example]
  gateways: [istio-system/door]
  http: [{match: [{uri: {prefix: /reviews}}], route: [{destination: {host: reviews}}]}]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: strict, namespace: istio-system}
spec: {mtls: {mode: STRICT}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: second}
spec: {selector: {matchLabels: {version: v2}}, rules: [{}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: somebody-elses}
spec: {selector: {matchLabels: {app: ratings}}, rules: [{}]}
"""


def described_configuration() -> MeshConfiguration:
    found = MeshConfiguration.of(documents(DESCRIBED_MESH), complete=True)
    found.proxies = (ProxyAttributes("gateway", "istio-system", name="ingress", labels=(("istio", "ingressgateway"),)),)
    return found


def fresh_findings(documents):
    usable = sorted((each for each in documents if not each.stands_in), key=document_order)
    return without_suppressed_findings(analyze(usable), usable)


SIMULATION_FILE = ROOT / "expectations" / "simulation.json"

DEFAULT_ADDRESS = "1.3.3.7"
"""Where a call of which nothing is said connects to."""
PROXY_ADDRESS = "1.1.1.1"
"""Where a proxy of which nothing is said lives."""


@functools.cache
def simulation_cases() -> list[dict[str, Any]]:
    return json.loads(SIMULATION_FILE.read_text())["cases"] if SIMULATION_FILE.exists() else []
