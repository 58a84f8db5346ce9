"""Small meshes to explain and to describe."""

from __future__ import annotations

from datetime import datetime

from meshd.analysis.analyzers.groups import document_order
from meshd.analysis.analyzers.registry import analyze
from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import Explanation, explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.repository.runner import Surroundings, report_of, run_analysis
from meshd.analysis.repository.selection import Report, Request
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    app_service,
    deployment,
    http_gateway,
    joined,
    resource,
    virtual_service,
    workload_entry,
)

DATABASES = joined(
    workload_entry("db-0", "10.0.0.7", "app: db", "db"), workload_entry("db-1", "10.0.0.8", "app: db", "db")
)
"""Two workloads of a service ``db``."""

_READER = "serviceAccountName: reader, containers: [{name: app, ports: [{name: web, containerPort: 9080}]}]"
SERVICES = joined(
    app_service("reviews", "{name: http, port: 80, targetPort: web}"),
    deployment("reviews-v1", "app: reviews, version: v1", _READER),
    deployment("reviews-v2", "app: reviews, version: v2", _READER),
    deployment("web", "app: web"),
)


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
DESCRIBED_MESH = joined(
    app_service("reviews", "{name: http, port: 9080}"),
    """
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: reviews-v1}
spec: {address: 10.0.0.1, labels: {app: reviews, version: v1}, serviceAccount: reader, locality: eu/a}
""",
    workload_entry("reviews-v2", "10.0.0.2", "app: reviews, version: v2", "reader"),
    resource(
        "DestinationRule",
        "versions",
        "{host: reviews, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}",
    ),
    virtual_service("""
  - match: [{headers: {end-user: {exact: jason}}}]
    fault: {abort: {httpStatus: 500, percentage: {value: 40}}}
    route: [{destination: {host: reviews, subset: v2}}]
  - match: [{uri: {prefix: /old}}]
    redirect: {uri: /}
  - route:
    - {destination: {host: reviews, subset: v1}, weight: 90}
    - {destination: {host: reviews, subset: v2}, weight: 10}
"""),
    http_gateway("door", namespace="istio-system"),
    """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.example]
  gateways: [istio-system/door]
  http: [{match: [{uri: {prefix: /reviews}}], route: [{destination: {host: reviews}}]}]
""",
    resource("PeerAuthentication", "strict", "{mtls: {mode: STRICT}}", namespace="istio-system"),
    resource("AuthorizationPolicy", "second", "{selector: {matchLabels: {version: v2}}, rules: [{}]}"),
    resource("AuthorizationPolicy", "somebody-elses", "{selector: {matchLabels: {app: ratings}}, rules: [{}]}"),
)


def described_configuration() -> MeshConfiguration:
    found = MeshConfiguration.of(documents(DESCRIBED_MESH), complete=True)
    found.proxies = (ProxyAttributes("gateway", "istio-system", name="ingress", labels=(("istio", "ingressgateway"),)),)
    return found


def fresh_findings(documents):
    usable = sorted((each for each in documents if not each.stands_in), key=document_order)
    return without_suppressed_findings(analyze(usable), usable)


DEFAULT_ADDRESS = "1.3.3.7"
"""Where a call of which nothing is said connects to."""
PROXY_ADDRESS = "1.1.1.1"
"""Where a proxy of which nothing is said lives."""


def analyse(request: Request, now: datetime | None = None, proxies: tuple[ProxyAttributes, ...] = ()) -> Report:
    """The report of `meshd analyze` for files."""
    return report_of(run_analysis(request, Surroundings(now, proxies=proxies)), request)
