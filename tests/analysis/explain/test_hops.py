"""What happens at the other end."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import SERVED_VERDICTS, Verdict
from meshd.analysis.explain.hops import MAX_HOPS, explain
from meshd.analysis.explain.request import MODES, ExplainRequest, InvalidRequestSpec, RequestOptions
from meshd.analysis.explain.text import explanation_text
from tests.support.builders.analysis import DATABASES, configuration, explained
from tests.support.builders.configurations import TWO_NETWORKS
from tests.support.builders.envoy_filters import envoy_filter, login, security
from tests.support.builders.resources import (
    app_service,
    authorization_policy,
    deployment,
    dns_service,
    joined,
    mesh_config,
    mixer_rule,
    resource,
    subsets,
)
from tests.support.features import needs_features

NOBODY = security("AuthorizationPolicy", {})
ONLY_V2_REFUSES = resource("AuthorizationPolicy", "nobody", "{selector: {matchLabels: {app: reviews, version: v2}}}")
SUBSETS = subsets("reviews", "v1", "v2") + resource(
    "VirtualService", "reviews", "{hosts: [reviews], http: [{route: [{destination: {host: reviews, subset: v1}}]}]}"
)
ENTRY = resource("WorkloadEntry", "reviews-vm", "{address: 10.0.0.3, ports: {http: 8888}, labels: {app: reviews}%s}")


def test_the_server_gets_what_the_client_s_sidecar_sends() -> None:
    found = explained(from_="default/web")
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
    client, server = explained(rule, headers={"Upgrade": "websocket", "Connection": "Upgrade"}).hops
    assert client.decision.cluster == "outbound|80|v1|reviews.default.svc.cluster.local"
    assert ("upgrade", "websocket") in server.call.headers
    assert explained(rule).verdict is Verdict.NO_ROUTE
    assert explained(rule, headers={"Upgrade": "websocket"}).verdict is Verdict.NO_ROUTE


@pytest.mark.parametrize("label", ["kubernetes.io/hostname: n59", "version: v9"])
def test_the_last_of_many_workloads_is_checked(label: str) -> None:
    others = [deployment(f"a{number}", "app: reviews") for number in range(59)]
    last = deployment("z", f"app: reviews, {label}")
    nobody = resource("AuthorizationPolicy", "nobody", f"{{selector: {{matchLabels: {{{label}}}}}}}")
    assert explained(joined(*others, last, nobody), from_="default/web").verdict is Verdict.DENY


def test_one_of_several_workloads_that_refuses_is_told() -> None:
    found = explained(ONLY_V2_REFUSES, from_="default/web")
    assert (found.verdict, found.status) == (Verdict.DENY, 403)
    assert str(found.deciding.view) == "sidecar of default/reviews-v2, inbound"
    assert [(each.result, each.percent) for each in found.outcomes] == [("deny", 50), ("allow", 50)]
    assert found.reason.startswith(
        "at the sidecar of default/reviews-v2, inbound: AuthorizationPolicy default/nobody has"
    )


@pytest.mark.fast_sample(2)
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
    hop = explained(from_="default/web", url=url).hops[0]
    assert hop.note.startswith(note)
    assert bool(hop.note) == bool(note)


WITHOUT_WORKLOADS = app_service("ratings", "{name: http, port: 80}") + authorization_policy("{}", "nobody", "%s")


@pytest.mark.parametrize(("namespace", "noted"), [("default", True), ("istio-system", True), ("other", False)])
def test_policies_that_are_not_checked_make_the_result_unknown(namespace: str, noted: bool) -> None:
    found = explained(WITHOUT_WORKLOADS % namespace, "http://ratings/", from_="default/web")
    assert found.verdict is Verdict.ALLOW
    assert ("its authorization policies are not checked" in str(found.unknown)) is noted
    assert not explained(WITHOUT_WORKLOADS % namespace, from_="default/web").unknown


@pytest.mark.parametrize(
    ("labels", "result"), [("app: ratings", "unknown"), ("v: one", "unknown"), ("app: db", "allow")]
)
def test_only_a_policy_that_may_select_the_service_is_missed(labels: str, result: str) -> None:
    policy = authorization_policy(f"{{selector: {{matchLabels: {{{labels}}}}}}}", "nobody", "default")
    service = app_service("ratings", "{name: http, port: 80}")
    assert explained(service + policy, "http://ratings/", from_="default/web").result == result


def test_a_running_mesh_needs_an_instance_and_no_file() -> None:
    running = MeshConfiguration.of(configuration(WITHOUT_WORKLOADS % "default").documents, complete=True)
    found = explain(running, ExplainRequest.of({"url": "http://ratings/"}))
    assert (found.status, "has no endpoints" in found.reason) == (503, True)
    assert not found.unknown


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


@pytest.mark.fast_sample(2)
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
    found = explained(hidden, url, from_="default/web").hops[0].note
    assert note in found
    assert bool(note) == bool(found)


def test_only_the_subset_s_workloads_are_asked() -> None:
    found = explained(f"{ONLY_V2_REFUSES}\n---\n{SUBSETS}", from_="default/web")
    assert (found.verdict, str(found.hops[1].view)) == (Verdict.ALLOW, "sidecar of default/reviews-v1, inbound")


def test_workloads_with_addresses_go_before_templates() -> None:
    found = explained(ENTRY % ", serviceAccount: vm", from_="default/web")
    assert found.hops[0].decision.endpoints == ("10.0.0.3:8888",)
    server = found.hops[1]
    assert (str(server.view), server.call.address, server.call.port) == (
        "sidecar of default/reviews-vm, inbound",
        "10.0.0.3",
        8888,
    )


HEADLESS = (
    resource("Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{port: 80, name: http}]}") + DATABASES
)


def test_a_workload_that_is_called_by_its_name_gets_the_call() -> None:
    found = explained(HEADLESS, url="http://db-1.db/", from_="default/web")
    assert found.hops[0].decision.endpoints == ("10.0.0.8:80",)
    assert found.hops[1].call.address == "10.0.0.8"
    assert (
        explained(HEADLESS, url="http://db/", from_="default/web", address="10.0.0.7").hops[1].call.address
        == "10.0.0.7"
    )
    nobody = explained(HEADLESS, url="http://db-2.db/", from_="default/web")
    assert (nobody.status, nobody.hops[0].decision.reason) == (
        503,
        "no endpoint of db.default.svc.cluster.local is called db-2",
    )


def test_a_workload_without_a_sidecar_decides_nothing() -> None:
    found = explained(ENTRY % "", from_="default/web")
    assert len(found.hops) == 1
    assert found.hops[0].decision.mtls.mode == "disable"


EXTERNAL = dns_service("out", "api.example.com")


def test_an_external_service_is_the_end() -> None:
    found = explained(EXTERNAL, "http://api.example.com/", from_="default/web")
    assert len(found.hops) == 1
    assert found.hops[0].decision.cluster == "outbound|80||api.example.com"


EGRESS = joined(
    resource(
        "Service",
        "egress",
        "{selector: {istio: egressgateway}, ports: [{name: http, port: 80}]}",
        namespace="istio-system",
    ),
    deployment("egress", "istio: egressgateway", "serviceAccountName: egress", namespace="istio-system"),
    """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: egress, namespace: istio-system}
spec:
  selector: {istio: egressgateway}
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: [api.example.com]}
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
""",
)


def test_by_way_of_an_egress_gateway() -> None:
    found = explained(EXTERNAL + EGRESS, "http://api.example.com/x", from_="default/web")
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
    circle = EXTERNAL + EGRESS.replace(
        "route: [{destination: {host: api.example.com}}]",
        "route: [{destination: {host: egress.istio-system.svc.cluster.local}}]",
    )
    hops = explained(circle, "http://api.example.com/x", from_="default/web").hops
    assert len(hops) == MAX_HOPS
    assert "form a loop" in str(hops[-1].unknown)


def test_a_control_plane_knows_that_there_is_nobody() -> None:
    question = ExplainRequest.of({"url": "http://reviews/", "from": "default/web"})
    found = explain(configuration(complete=True), question)
    assert (found.verdict, found.status) == (Verdict.NO_HEALTHY_UPSTREAM, 503)
    assert (
        found.reason
        == "reviews.default.svc.cluster.local has no endpoints: none of its workloads is running and healthy "
        "(`meshd proxy-status` shows the reasons)"
    )


def test_bytes_go_to_the_server_as_bytes() -> None:
    service = resource(
        "Service", "db", "{selector: {app: reviews}, ports: [{name: tcp, port: 5432, targetPort: 5432}]}"
    )
    found = explained(service, "tcp://db:5432", from_="default/web")
    assert [hop.decision.cluster for hop in found.hops] == [
        "outbound|5432||db.default.svc.cluster.local",
        "inbound|5432||",
    ]
    assert found.hops[1].call.alpn == ("istio-peer-exchange", "istio")


def test_a_service_is_not_passed_on_at_a_port_that_it_lacks() -> None:
    """By name, at the sidecar's own port; who was captured on his way to an address goes there."""
    found = explained("", "http://reviews:9999/", from_="default/web", address="127.0.0.1:15001")
    assert (found.verdict, found.status) == (Verdict.NO_HEALTHY_UPSTREAM, 503)
    assert found.reason.startswith("reviews is a mesh service, but has no port 9999; its ports are ")
    assert explained("", "http://reviews:9999/", from_="default/web").verdict is Verdict.ALLOW
    elsewhere = explained("", "http://reviews.example.com:9999/", from_="default/web", address="127.0.0.1:15001")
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
    found = explained(INSTALLED_APART, "http://a.example/", from_="default/web")
    assert str(found.hops[1].view) == "gateway istio-system/out"
    assert found.status == 204
    left = next(step for step in found.hops[1].decision.steps if step.at == "route")
    assert left.because == "not for this proxy: gateways mesh, but this is default/out"


CALLERS_LABELS = joined(
    resource("denier", "refusal", "{status: {code: 7, message: not you}}"),
    resource("checknothing", "any", "{}"),
    mixer_rule("by-label", "refusal.denier", "any.checknothing", 'source.labels["version"] == "v3"'),
)


@needs_features("mixer")
@pytest.mark.parametrize(("version", "verdict"), [("v3", Verdict.DENY), ("v2", Verdict.ALLOW)])
def test_the_server_learns_the_caller_s_labels(version: str, verdict: Verdict) -> None:
    found = explained(CALLERS_LABELS, from_="default/web", labels=[f"version={version}"])
    assert found.hops[-1].decision.verdict is verdict


def test_who_is_called_otherwise_from_elsewhere_is_said() -> None:
    hop = explained(from_="far/web", url="http://reviews/").hops[0]
    assert hop.note.endswith("in the namespace far, the name of the service reviews is reviews.default")


BLOCKED = resource("Sidecar", "default", '{egress: [{hosts: ["*/*"]}], outboundTrafficPolicy: {mode: REGISTRY_ONLY}}')


@pytest.mark.parametrize("url", ["http://api.example.com/", "tcp://api.example.com:5432", "https://api.example.com/"])
def test_a_blocked_host_has_the_same_reason_as_at_the_proxy(url: str) -> None:
    found = explained(BLOCKED, url, from_="default/web")
    assert "api.example.com is not a service of the mesh" in found.reason
    assert "outboundTrafficPolicy is REGISTRY_ONLY: add a ServiceEntry" in found.reason
    assert "BlackHole" not in explanation_text(found, verbose=True)


@pytest.mark.parametrize("url", ["http://api.example.com/", "tcp://api.example.com:5432"])
def test_texts_do_not_have_the_names_of_special_clusters(url: str) -> None:
    assert "PassthroughCluster" not in explanation_text(explained("", url, from_="default/web"), verbose=True)


def test_a_gateway_is_named_with_its_network() -> None:
    found = explained(TWO_NETWORKS, "http://web/", mode="outbound", labels=["topology.istio.io/network=east"])
    text = explanation_text(found)
    assert "gateway       192.0.2.2:15443 is a gateway to the network west, and forwards mutual TLS" in text
    decision = found.hops[0].decision.to_json()
    assert {each["address"] for each in decision["gateways"]} == {"192.0.2.2:15443", "192.0.2.3:443"}


WORLD = configuration(
    """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}
  - port: {number: 443, name: https, protocol: HTTPS}
    hosts: ["*"]
    tls: {mode: MUTUAL, credentialName: door}
  - {port: {number: 15443, name: tls, protocol: TLS}, hosts: ["*.local"], tls: {mode: AUTO_PASSTHROUGH}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews, "*.example.com"]
  gateways: [mesh, door]
  http:
  - match: [{uri: {regex: "/(a|b)+"}, queryParams: {q: {prefix: "1"}}}]
    redirect: {authority: new.example}
  - match: [{headers: {x: {regex: ".*"}}}]
    route: [{destination: {host: reviews}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: some}
spec: {rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}, {to: [{operation: {hosts: ["*"]}}]}]}
"""
)

URLS = st.one_of(
    st.text(max_size=30),
    st.builds(
        "{}://{}{}{}".format,
        st.sampled_from(["http", "https", "tcp"]),
        st.sampled_from(["reviews", "a.example.com", "10.0.0.1", "[::1]", "bücher", "x" * 300]),
        st.sampled_from(["", ":80", ":443", ":15443", ":15006"]),
        st.text(st.characters(codec="utf-8"), max_size=12).map(lambda text: f"/{text}"),
    ),
)
WORDS = st.sampled_from(["", "", "", "x", "10.0.0.1", "a/b"])


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(
    url=URLS,
    method=st.sampled_from(["GET", "POST", "CONNECT", "", "x y"]),
    mode=st.sampled_from(["", "", *MODES]),
    sender=st.sampled_from(["", "", "default/web", "a"]),
    through=st.sampled_from(["", "", "ingressgateway"]),
    headers=st.lists(
        st.tuples(st.sampled_from(["x", "host", "Content-Type", ":authority", "é"]), st.text(max_size=8)), max_size=3
    ),
    address=st.sampled_from(["", "", ":443", "10.0.0.1:80", "::1", "nowhere"]),
    protocol=st.sampled_from(["", "http", "http2", "tcp", "udp"]),
    tls=st.sampled_from(["", "plaintext", "tls", "mtls"]),
    sni=st.sampled_from(["", "", "a.example.com", "outbound_.80_._.reviews.default.svc.cluster.local", "é"]),
    alpn=st.sampled_from(["", "", "h2", "istio", ","]),
    peer=st.sampled_from(["", "", "spiffe://cluster.local/ns/a/sa/b", "spiffe://", "x"]),
    client=WORDS,
)
def test_whatever_is_asked(url: str, method: str, mode: str, sender: str, through: str, **result: object) -> None:
    try:
        question = ExplainRequest(
            method,
            url,
            sender,
            through,
            mode,
            options=RequestOptions(**{**result, "headers": tuple(result["headers"])}),
        )
        found = explain(WORLD, question)
    except InvalidRequestSpec:
        return
    assert found.served == (found.verdict in SERVED_VERDICTS)
    assert json.loads(json.dumps(found.to_json()))["verdict"] == found.verdict
    assert found.verdict.value in explanation_text(found, verbose=True)
    # Who refuses says why; a status is what meshd answers.
    assert found.served or found.reason
    assert found.status == 0 or 200 <= found.status < 600


def test_the_call_s_verdict_is_the_first_refusal_s() -> None:
    found = explained(NOBODY, from_="default/web")
    document = found.to_json()
    assert (document["verdict"], document["status"]) == ("deny", 403)
    assert document["decided_by"] == "sidecar of default/reviews-v1, inbound"
    # The rest is the asked proxy's own.
    assert document["cluster"] == "outbound|80||reviews.default.svc.cluster.local"
    (server,) = document["next"]
    assert (server["verdict"], server["status"], server["listener"]) == ("deny", 403, "virtualInbound")


OTEL = "{name: otel, opentelemetry: {service: reviews.default.svc.cluster.local, port: 80}}"
TRACING = "{tracing: [{providers: [{name: otel}], randomSamplingPercentage: 10}]}"
TRACED = joined(
    mesh_config(f"{{enableTracing: true, extensionProviders: [{OTEL}]}}"),
    resource("Telemetry", "traces", TRACING, namespace="istio-system"),
)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("headers", "result"),
    [
        ([], "10 % of the requests without a trace are sampled"),
        (["x-request-id: 00000001-0000-4000-8000-000000000000"], "sampled: its x-request-id is among the 10 %"),
        (
            ["x-request-id: 00000fff-0000-4000-8000-000000000000"],
            "not sampled: its x-request-id is not among the 10 %",
        ),
        (["x-envoy-force-trace: 1"], "sampled: a request header forces it"),
        ([f"traceparent: 00-{'a' * 32}-{'b' * 16}-01"], "sampled: its trace headers say so"),
        ([f"traceparent: 00-{'a' * 32}-{'b' * 16}-00"], "not sampled: its trace headers say so"),
    ],
)
def test_it_says_whether_a_collector_is_told(headers: list[str], result: str) -> None:
    decision = explained(TRACED, from_="default/web", headers=headers).hops[0].decision
    assert [(step.name, step.because) for step in decision.steps if step.at == "tracing"] == [("otel", result)]


def test_without_a_collector_nothing_is_said_of_traces() -> None:
    assert "tracing" not in {step.at for step in explained(from_="default/web").hops[0].decision.steps}


NAMESPACE = "apiVersion: v1\nkind: Namespace\nmetadata: {name: %s, labels: {%s}}\n---\n"
CALLER = joined(
    resource("Deployment", "batch", "{template: {metadata: {labels: {app: batch}}, spec: {}}}", namespace="jobs"),
    resource("VirtualService", "reviews", "{hosts: [reviews], http: [{directResponse: {status: 418}}]}"),
)


@pytest.mark.parametrize(
    ("labels", "why"),
    [
        ("istio-injection: disabled", "its namespace has istio-injection=disabled"),
        ("istio.io/dataplane-mode: ambient", "it relies on ambient mode"),
        ("", "its namespace does not have the label"),
        ("istio-injection: enabled", ""),
        ("istio.io/rev: default", ""),
    ],
)
def test_a_server_without_a_sidecar_denies_nothing(labels: str, why: str) -> None:
    found = explained(NAMESPACE % ("default", labels) + NOBODY, "http://reviews.default/", from_="other/client")
    assert found.verdict is (Verdict.ALLOW if why else Verdict.DENY)
    assert (f"because it has no sidecar: {why}" in explanation_text(found)) == bool(why)


@pytest.mark.parametrize(("mode", "verdict"), [("PERMISSIVE", Verdict.ALLOW), ("STRICT", Verdict.RESET)])
def test_a_caller_without_a_sidecar_uses_no_routes_and_no_mutual_tls(mode: str, verdict: Verdict) -> None:
    text = NAMESPACE % ("jobs", "") + CALLER + security("PeerAuthentication", {"mtls": {"mode": mode}})
    found = explained(text, "http://reviews.default/", from_="jobs/batch")
    assert found.verdict is verdict
    assert "1. application of jobs/batch, without a sidecar" in explanation_text(found)


@pytest.mark.parametrize("context", ["SIDECAR_INBOUND", "SIDECAR_OUTBOUND"])
def test_a_refusal_names_its_resource(context: str) -> None:
    found = explained(envoy_filter(login(context)), from_="default/web")
    assert (found.verdict, found.status) == (Verdict.DENY, 403)
    assert "meshd cannot enforce the filter login of EnvoyFilter default/guard" in found.reason
