"""Questions in, explanations out: whatever is asked, there is an answer or a clear no."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.analysis.explain.decision import SERVED
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import MODES, ExplainRequest, InvalidRequestSpec, RequestOptions
from meshd.analysis.explain.text import explanation_text
from tests.analysis.explain.documents import told, world

WORLD = world(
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
def test_whatever_is_asked(url: str, method: str, mode: str, sender: str, through: str, **said: object) -> None:
    try:
        question = ExplainRequest(
            method, url, sender, through, mode, told=RequestOptions(**{**said, "headers": tuple(said["headers"])})
        )
        found = explain(WORLD, question)
    except InvalidRequestSpec:
        return
    assert found.served == (found.verdict in SERVED)
    assert json.loads(json.dumps(found.to_json()))["verdict"] == found.verdict
    assert found.verdict.value in explanation_text(found, verbose=True)
    # Who refuses says why; a status is what meshd answers.
    assert found.served or found.reason
    assert found.status == 0 or 200 <= found.status < 600


def test_the_call_s_verdict_is_the_first_refusal_s() -> None:
    found = told(
        """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: nobody}
spec: {}
""",
        from_="default/web",
    )
    document = found.to_json()
    assert (document["verdict"], document["status"]) == ("deny", 403)
    assert document["decided_by"] == "sidecar of default/reviews-v1, inbound"
    # The rest is the asked proxy's own.
    assert document["cluster"] == "outbound|80||reviews.default.svc.cluster.local"
    (server,) = document["next"]
    assert (server["verdict"], server["status"], server["listener"]) == ("deny", 403, "virtualInbound")


TRACED = """
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    enableTracing: true
    extensionProviders: [{name: otel, opentelemetry: {service: reviews.default.svc.cluster.local, port: 80}}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: traces, namespace: istio-system}
spec: {tracing: [{providers: [{name: otel}], randomSamplingPercentage: 10}]}
"""


@pytest.mark.parametrize(
    ("headers", "said"),
    [
        ([], "10 % of the requests without a trace are sampled"),
        (["x-request-id: 00000001-0000-4000-8000-000000000000"], "sampled: its x-request-id is among the 10 %"),
        (
            ["x-request-id: 00000fff-0000-4000-8000-000000000000"],
            "not sampled: its x-request-id is not among the 10 %",
        ),
        (["x-envoy-force-trace: 1"], "sampled: a header of the request asks for it"),
        ([f"traceparent: 00-{'a' * 32}-{'b' * 16}-01"], "sampled: its trace headers say so"),
        ([f"traceparent: 00-{'a' * 32}-{'b' * 16}-00"], "not sampled: its trace headers say so"),
    ],
)
def test_it_says_whether_a_collector_is_told(headers: list[str], said: str) -> None:
    decision = told(TRACED, from_="default/web", headers=headers).hops[0].decision
    assert [(step.name, step.because) for step in decision.steps if step.at == "tracing"] == [("otel", said)]


def test_without_a_collector_nothing_is_said_of_traces() -> None:
    assert "tracing" not in {step.at for step in told(from_="default/web").hops[0].decision.steps}
