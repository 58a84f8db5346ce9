"""What happens at the other end."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.explain.text import explanation_text
from tests.analysis.explain.documents import DATABASES, told, world

ONLY_V2_REFUSES = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: nobody}
spec:
  selector: {matchLabels: {app: reviews, version: v2}}
"""
SUBSETS = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec:
  host: reviews
  subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http: [{route: [{destination: {host: reviews, subset: v1}}]}]
"""
ENTRY = """
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {{name: reviews-vm}}
spec: {{address: 10.0.0.3, ports: {{http: 8888}}, labels: {{app: reviews}}{more}}}
"""


def test_the_server_gets_what_the_client_s_sidecar_sends() -> None:
    found = told(from_="default/web")
    client, server = found.hops
    assert str(server.view) == "sidecar of default/reviews-v1, inbound"
    assert (server.call.port, server.call.peer) == (9080, "spiffe://cluster.local/ns/default/sa/default")
    assert server.call.sni == "outbound_.80_._.reviews.default.svc.cluster.local"
    assert server.call.alpn == ("istio-http/1.1", "istio", "http/1.1")
    assert dict(server.call.headers) == dict(client.decision.headers)
    assert server.decision.cluster == "inbound|9080||"
    assert found.verdict is Verdict.ALLOW


def test_a_wish_for_another_protocol_chooses_a_route_and_travels_on() -> None:
    rule = SUBSETS.replace("http: [{route", "http: [{match: [{headers: {upgrade: {exact: websocket}}}], route")
    client, server = told(rule, headers={"Upgrade": "websocket"}).hops
    assert client.decision.cluster == "outbound|80|v1|reviews.default.svc.cluster.local"
    assert ("upgrade", "websocket") in server.call.headers
    assert told(rule).verdict is Verdict.NO_ROUTE


def test_one_of_several_workloads_that_refuses_is_told() -> None:
    found = told(ONLY_V2_REFUSES, from_="default/web")
    assert (found.verdict, found.status) == (Verdict.DENY, 403)
    assert str(found.deciding.view) == "sidecar of default/reviews-v2, inbound"
    assert found.deciding.note == (
        "this applies to 1 of the 2 workloads behind reviews.default.svc.cluster.local; the others decide differently"
    )
    assert found.reason.startswith(
        "at the sidecar of default/reviews-v2, inbound: AuthorizationPolicy default/nobody has"
    )


@pytest.mark.parametrize(
    ("url", "note"),
    [
        (
            "http://revews/",
            (
                "no Service or ServiceEntry has the host revews, but there is reviews: if another file defines it, pass "
                "that file with --file"
            ),
        ),
        ("http://reviews:81/", "reviews.default.svc.cluster.local has no port 81, only 80"),
        ("http://reviews.default.svc:81/", "reviews.default.svc.cluster.local has no port 81, only 80"),
        ("http://10.9.9.9:81/", ""),
        ("http://reviews/", ""),
    ],
)
def test_what_the_mesh_does_not_know_is_said(url: str, note: str) -> None:
    hop = told(from_="default/web", url=url).hops[0]
    assert hop.note.startswith(note)
    assert bool(hop.note) == bool(note)


WITHOUT_WORKLOADS = """
apiVersion: v1
kind: Service
metadata: {name: ratings}
spec: {selector: {app: ratings}, ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: nobody, namespace: %s}
"""


@pytest.mark.parametrize(("namespace", "noted"), [("default", True), ("istio-system", True), ("other", False)])
def test_policies_that_are_not_checked_are_noted(namespace: str, noted: bool) -> None:
    found = told(WITHOUT_WORKLOADS % namespace, "http://ratings/", from_="default/web")
    assert found.verdict is Verdict.ALLOW
    assert ("its access policies are not checked" in explanation_text(found)) is noted
    assert "not checked" not in explanation_text(told(WITHOUT_WORKLOADS % namespace, from_="default/web"))


def test_a_running_mesh_needs_an_instance_and_no_file() -> None:
    running = MeshConfiguration.of(world(WITHOUT_WORKLOADS % "default").documents, complete=True)
    found = explain(running, ExplainRequest.of({"url": "http://ratings/", "from": "default/web"}))
    assert (found.status, "has no endpoints" in found.reason) == (503, True)
    assert "add a file" not in explanation_text(found)


HIDDEN = """
apiVersion: v1
kind: Service
metadata: {name: far, namespace: other%s}
spec: {clusterIP: %s, selector: {app: far}, ports: [{port: 80, name: %s}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default}
spec: {egress: [{hosts: [%s]}]%s}
"""
OWN = '"./*"'
ALL = '"*/*"'
STRICTLY = ", outboundTrafficPolicy: {mode: REGISTRY_ONLY}"
PRIVATE = ", annotations: {networking.istio.io/exportTo: .}"


@pytest.mark.parametrize(
    ("hidden", "url", "note"),
    [
        (
            HIDDEN % ("", "", "http", OWN, ""),
            "http://far.other/",
            "no egress host of Sidecar default/default includes it",
        ),
        (HIDDEN % ("", "", "http", OWN, STRICTLY), "http://far.other/", "no egress host of Sidecar default/default"),
        (
            HIDDEN % (PRIVATE, "", "http", ALL, ""),
            "http://far.other/",
            "it is not visible in the namespace default: the annotation networking.istio.io/exportTo of Service other/far",
        ),
        (HIDDEN % ("", "None", "tcp", ALL, ""), "tcp://far-0.far.other:80", "far.other.svc.cluster.local is headless"),
        (HIDDEN % ("", "", "http", ALL, ""), "http://far.other/", ""),
    ],
)
def test_what_is_in_the_way_of_a_service_that_there_is(hidden: str, url: str, note: str) -> None:
    found = told(hidden, url, from_="default/web").hops[0].note
    assert note in found
    assert bool(note) == bool(found)


def test_only_the_subset_s_workloads_are_asked() -> None:
    found = told(f"{ONLY_V2_REFUSES}\n---\n{SUBSETS}", from_="default/web")
    assert (found.verdict, str(found.hops[1].view)) == (Verdict.ALLOW, "sidecar of default/reviews-v1, inbound")


def test_workloads_with_addresses_go_before_templates() -> None:
    found = told(ENTRY.format(more=", serviceAccount: vm"), from_="default/web")
    assert found.hops[0].decision.endpoints == ("10.0.0.3:8888",)
    server = found.hops[1]
    assert (str(server.view), server.call.address, server.call.port) == (
        "sidecar of default/reviews-vm, inbound",
        "10.0.0.3",
        8888,
    )


HEADLESS = (
    """
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 80, name: http}]}
"""
    + DATABASES
)


def test_a_workload_that_is_called_by_its_name_gets_the_call() -> None:
    found = told(HEADLESS, url="http://db-1.db/", from_="default/web")
    assert found.hops[0].decision.endpoints == ("10.0.0.8:80",)
    assert found.hops[1].call.address == "10.0.0.8"
    assert told(HEADLESS, url="http://db/", from_="default/web", address="10.0.0.7").hops[1].call.address == "10.0.0.7"
    nobody = told(HEADLESS, url="http://db-2.db/", from_="default/web")
    assert (nobody.status, nobody.hops[0].decision.reason) == (
        503,
        "no endpoint of db.default.svc.cluster.local is called db-2",
    )


def test_a_workload_without_a_sidecar_decides_nothing() -> None:
    found = told(ENTRY.format(more=""), from_="default/web")
    assert len(found.hops) == 1
    assert found.hops[0].decision.mtls.mode == "disable"


def test_an_external_service_is_the_end() -> None:
    entry = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: out}
spec:
  hosts: [api.example.com]
  location: MESH_EXTERNAL
  resolution: DNS
  ports: [{number: 80, name: http, protocol: HTTP}]
"""
    found = told(entry, "http://api.example.com/", from_="default/web")
    assert len(found.hops) == 1
    assert found.hops[0].decision.cluster == "outbound|80||api.example.com"


EGRESS = """
apiVersion: v1
kind: Service
metadata: {name: egress, namespace: istio-system}
spec:
  selector: {istio: egressgateway}
  ports: [{name: http, port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: egress, namespace: istio-system}
spec:
  template:
    metadata: {labels: {istio: egressgateway}}
    spec: {serviceAccountName: egress}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: egress, namespace: istio-system}
spec:
  selector: {istio: egressgateway}
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: [api.example.com]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: out}
spec:
  hosts: [api.example.com]
  location: MESH_EXTERNAL
  resolution: DNS
  ports: [{number: 80, name: http, protocol: HTTP}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: egress, namespace: istio-system}
spec: {host: egress.istio-system.svc.cluster.local, trafficPolicy: {tls: {mode: DISABLE}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: out}
spec:
  hosts: [api.example.com]
  gateways: [mesh, istio-system/egress]
  http:
  - match: [{gateways: [mesh]}]
    route: [{destination: {host: egress.istio-system.svc.cluster.local}}]
  - match: [{gateways: [istio-system/egress]}]
    route: [{destination: {host: api.example.com}}]
"""


def test_by_way_of_an_egress_gateway() -> None:
    found = told(EGRESS, "http://api.example.com/x", from_="default/web")
    assert [str(hop.view) for hop in found.hops] == [
        "sidecar of default/web, outbound",
        "gateway istio-system/egress",
    ]
    client, gateway = (hop.decision for hop in found.hops)
    assert client.cluster == "outbound|80||egress.istio-system.svc.cluster.local"
    assert gateway.cluster == "outbound|80||api.example.com"
    first, second = (step for step in gateway.steps if step.at == "route")
    assert (first.rule, first.because) == (0, "not for this proxy: gateways mesh, but this is istio-system/egress")
    assert (second.rule, second.matched) == (1, True)


def test_a_circle_is_given_up() -> None:
    circle = EGRESS.replace(
        "route: [{destination: {host: api.example.com}}]",
        "route: [{destination: {host: egress.istio-system.svc.cluster.local}}]",
    )
    assert len(told(circle, "http://api.example.com/x", from_="default/web").hops) == 5


def test_a_control_plane_knows_that_there_is_nobody() -> None:
    question = ExplainRequest.of({"url": "http://reviews/", "from": "default/web"})
    found = explain(world(complete=True), question)
    assert (found.verdict, found.status) == (Verdict.NO_HEALTHY_UPSTREAM, 503)
    assert (
        found.reason
        == "reviews.default.svc.cluster.local has no endpoints: none of its workloads is running and healthy "
        "(`meshd proxy-status` shows the reasons)"
    )


def test_bytes_go_to_the_server_as_bytes() -> None:
    service = """
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: reviews}
  ports: [{name: tcp, port: 5432, targetPort: 5432}]
"""
    found = told(service, "tcp://db:5432", from_="default/web")
    assert [hop.decision.cluster for hop in found.hops] == [
        "outbound|5432||db.default.svc.cluster.local",
        "inbound|5432||",
    ]
    assert found.hops[1].call.alpn == ("istio-peer-exchange", "istio")


def test_a_service_is_not_passed_on_at_a_port_that_it_lacks() -> None:
    """By name, at the sidecar's own port; who was captured on his way to an address goes there."""
    found = told("", "http://reviews:9999/", from_="default/web", address="127.0.0.1:15001")
    assert (found.verdict, found.status) == (Verdict.NO_HEALTHY_UPSTREAM, 503)
    assert found.reason.startswith("reviews is a service of the mesh without a port 9999; its ports are ")
    assert told("", "http://reviews:9999/", from_="default/web").verdict is Verdict.ALLOW
    elsewhere = told("", "http://reviews.example.com:9999/", from_="default/web", address="127.0.0.1:15001")
    assert elsewhere.verdict is Verdict.ALLOW


INSTALLED_APART = """
apiVersion: v1
kind: Service
metadata: {name: out, namespace: istio-system}
spec: {selector: {istio: egressgateway}, ports: [{port: 80, targetPort: 8080, name: http2}]}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: out}
spec:
  selector: {istio: egressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [a.example]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: out}
spec:
  hosts: [a.example]
  gateways: [mesh, out]
  http:
  - match: [{gateways: [mesh], port: 80}]
    route: [{destination: {host: out.istio-system.svc.cluster.local}}]
  - match: [{gateways: [out], port: 80}]
    directResponse: {status: 204}
"""


def test_a_gateway_that_is_installed_apart_is_passed_too() -> None:
    found = told(INSTALLED_APART, "http://a.example/", from_="default/web")
    assert str(found.hops[1].view) == "gateway istio-system/out"
    assert found.status == 204
    left = next(step for step in found.hops[1].decision.steps if step.at == "route")
    assert left.because == "not for this proxy: gateways mesh, but this is default/out"


CALLERS_LABELS = """
apiVersion: config.istio.io/v1alpha2
kind: denier
metadata: {name: refusal}
spec: {status: {code: 7, message: not you}}
---
apiVersion: config.istio.io/v1alpha2
kind: checknothing
metadata: {name: any}
spec: {}
---
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: by-label}
spec:
  match: source.labels["version"] == "v3"
  actions: [{handler: refusal.denier, instances: [any.checknothing]}]
"""


@pytest.mark.parametrize(("version", "verdict"), [("v3", Verdict.DENY), ("v2", Verdict.ALLOW)])
def test_the_server_learns_the_caller_s_labels(version: str, verdict: Verdict) -> None:
    found = told(CALLERS_LABELS, from_="default/web", labels=[f"version={version}"])
    assert found.hops[-1].decision.verdict is verdict


def test_who_is_called_otherwise_from_elsewhere_is_said() -> None:
    hop = told(from_="far/web", url="http://reviews/").hops[0]
    assert hop.note.endswith("in the namespace far, the name of the service reviews is reviews.default")


BLOCKED = """
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default}
spec: {egress: [{hosts: ["*/*"]}], outboundTrafficPolicy: {mode: REGISTRY_ONLY}}
"""


@pytest.mark.parametrize("url", ["http://api.example.com/", "tcp://api.example.com:5432", "https://api.example.com/"])
def test_a_blocked_host_has_the_same_reason_as_at_the_proxy(url: str) -> None:
    found = told(BLOCKED, url, from_="default/web")
    assert "api.example.com is not a service of the mesh" in found.reason
    assert "outboundTrafficPolicy is REGISTRY_ONLY: add a ServiceEntry" in found.reason
    assert "BlackHole" not in explanation_text(found, verbose=True)


@pytest.mark.parametrize("url", ["http://api.example.com/", "tcp://api.example.com:5432"])
def test_texts_do_not_have_the_names_of_special_clusters(url: str) -> None:
    assert "PassthroughCluster" not in explanation_text(told("", url, from_="default/web"), verbose=True)
