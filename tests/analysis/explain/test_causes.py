"""Who is behind TLS: a DestinationRule's field, a PeerAuthentication, or nobody."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.explain.causes import tls_path
from meshd.analysis.explain.decision import DecisionStep, Verdict
from meshd.analysis.explain.hops import Explanation, explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.config.kinds.networking.destination_rule import DestinationRule
from tests.support.builders.analysis import configuration, explained, origin_of
from tests.support.builders.documents import documents
from tests.support.builders.resources import mesh_config, resource

RULE = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec:
  host: reviews
  trafficPolicy:
    tls: {mode: SIMPLE}
    portLevelSettings:
    - port: {number: 81}
      tls: {mode: DISABLE}
  subsets:
  - name: v1
    labels: {version: v1}
  - name: v2
    labels: {version: v2}
    trafficPolicy:
      portLevelSettings:
      - port: {number: 80}
        tls: {mode: ISTIO_MUTUAL}
"""


@pytest.mark.parametrize(
    ("subset", "port", "path"),
    [
        ("", 80, ("spec", "trafficPolicy", "tls")),
        ("", 81, ("spec", "trafficPolicy", "portLevelSettings", 0, "tls")),
        ("v1", 80, ("spec", "trafficPolicy", "tls")),
        ("v2", 80, ("spec", "subsets", 1, "trafficPolicy", "portLevelSettings", 0, "tls")),
        ("v2", 81, ("spec", "trafficPolicy", "portLevelSettings", 0, "tls")),
    ],
)
def test_where_the_tls_of_a_cluster_stands(subset: str, port: int, path: tuple[str | int, ...]) -> None:
    (document,) = documents(RULE)
    assert isinstance(document.resource, DestinationRule)
    assert tls_path(document.resource, subset, port) == path


def peer(mode: str, more: str = "", name: str = "how", namespace: str = "default") -> str:
    return f"""
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  mtls: {{mode: {mode}}}
  {more}
"""


def called(text: str, **result: str) -> Explanation:
    return explained(text, "http://reviews/", **{"from_": "default/web", **result})


def test_a_client_s_rule_is_named_with_its_line() -> None:
    found = called(RULE).hops[0].decision.mtls
    assert (found.mode, found.because, found.resource) == (
        "simple",
        "DestinationRule default/reviews says SIMPLE; the proxy sends the name of the call as server name",
        "DestinationRule default/reviews",
    )
    assert found.file == origin_of("mode: SIMPLE", RULE)
    bytes_to = RULE.replace("host: reviews", "host: db.example").replace("80}", "5432}")
    bytes_to += """---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: db}
spec: {hosts: [db.example], ports: [{number: 5432, name: tcp, protocol: TCP}], resolution: DNS, location: MESH_EXTERNAL}
"""
    opaque = explained(bytes_to, "tcp://db.example:5432", from_="default/web").hops[0].decision.mtls
    assert opaque.because.endswith("the proxy sends as db.example")
    lax = called(RULE.replace("SIMPLE", "SIMPLE, sni: other, insecureSkipVerify: true")).hops[0].decision.mtls
    assert lax.because.endswith("the proxy sends as other, and accepts any server certificate")


def test_automatic_mtls_and_istio_s_default() -> None:
    client, server = (hop.decision.mtls for hop in called("").hops)
    assert (client.mode, client.because, client.file) == ("mutual", "automatic: mTLS to endpoints of the mesh", "")
    assert server.because == (
        "the client uses mTLS with the identity spiffe://cluster.local/ns/default/sa/default; port 9080 accepts mesh mTLS "
        "and plaintext (PERMISSIVE, Istio's default)"
    )


def test_the_policy_of_the_port() -> None:
    policy = peer("PERMISSIVE", "selector: {matchLabels: {app: reviews}}\n  portLevelMtls: {9080: {mode: STRICT}}")
    server = called(policy).hops[1].decision.mtls
    assert server.resource == "PeerAuthentication default/how"
    assert server.file == origin_of("portLevelMtls", policy)
    assert "accepts only mesh mTLS: PeerAuthentication default/how says STRICT" in server.because


def test_automatic_tls_is_none_where_the_workloads_port_takes_none() -> None:
    policy = peer("STRICT", "selector: {matchLabels: {app: reviews}}\n  portLevelMtls: {9080: {mode: DISABLE}}")
    found = called(policy)
    client = found.hops[0].decision.mtls
    assert found.verdict == "allow"
    assert (client.mode, client.file) == ("disable", origin_of("portLevelMtls", policy))
    assert client.because == "automatic: PeerAuthentication default/how sets DISABLE for port 9080"
    only_v2 = policy.replace("app: reviews", "version: v2")
    found = called(only_v2)
    assert (found.verdict, found.hops[0].decision.mtls.mode) == ("allow", "mutual")


def test_plaintext_to_a_strict_port() -> None:
    plain = RULE.replace("SIMPLE", "DISABLE").replace("ISTIO_MUTUAL", "DISABLE")
    found = called(f"{plain}\n---\n{peer('STRICT', namespace='istio-system')}")
    assert (found.verdict, found.status) == ("reset", 503)
    assert found.reason == (
        "at the sidecar of default/reviews-v1, inbound: the client uses plaintext, and port 9080 "
        "accepts only mesh mTLS: PeerAuthentication istio-system/how says STRICT"
    )


def test_somebody_else_s_tls_to_a_strict_port() -> None:
    found = called(f"{RULE}\n---\n{peer('STRICT')}")
    assert found.verdict == "reset"
    assert "the client's TLS is not the mesh's" in found.reason


SETTINGS = mesh_config("""
trustDomainAliases: [former.example]
caCertificates: [{trustDomains: [other.example], spiffeBundleUrl: "https://other.example/"}]
""")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("domain", "strange"),
    [("cluster.local", False), ("former.example", False), ("other.example", False), ("third.example", True)],
)
def test_a_client_of_a_trust_domain_that_nobody_knows(domain: str, strange: bool) -> None:
    peer = f"spiffe://{domain}/ns/a/sa/b"
    found = explained(SETTINGS, "http://reviews:9080/", mode="inbound", labels=["app=reviews"], tls="mtls", peer=peer)
    because = found.hops[0].decision.mtls.because
    assert because.endswith("MeshConfig's caCertificates must have its root certificates") is strange, because


def test_who_was_taken_back_is_told_so_and_not_that_a_policy_lets_him_in() -> None:
    mesh = configuration()
    question = ExplainRequest.of({"url": "http://reviews/", "from": "default/guest"})
    assert explain(mesh, question).served
    mesh.trust_domain = "example.org"
    mesh.banned = {"spiffe://example.org/ns/default/sa/guest": "its machine was stolen"}
    found = explain(mesh, question)
    assert (found.verdict, found.status) == (Verdict.RESET, 503)
    assert "is banned from the mesh: its machine was stolen; `meshd cert unban`" in found.reason
    assert not found.deciding.decision.cluster
    other = attrs.evolve(question, sender="default/other")
    assert explain(mesh, other).served


def virtual_service(spec: str, name: str = "reviews", namespace: str = "default") -> str:
    return resource("VirtualService", name, f"{{{spec}}}", namespace=namespace)


def routes(text: str, **result: str) -> list[DecisionStep]:
    steps = explained(text, "http://reviews.default/", **{"from_": "default/web", **result}).hops[0].decision.steps
    return [step for step in steps if step.at in {"route", "virtual_service"}]


ANYWHERE = "route: [{destination: {host: reviews.default.svc.cluster.local}}]"


def test_each_reason_why_a_rule_is_not_here() -> None:
    text = virtual_service(
        "hosts: [reviews], http: ["
        f"{{match: [{{sourceLabels: {{app: ghost}}}}], {ANYWHERE}}}, "
        f"{{match: [{{sourceNamespace: shop}}, {{port: 81}}], {ANYWHERE}}}, "
        f"{{match: [{{gateways: [door]}}], {ANYWHERE}}}, "
        f"{{match: [{{uri: {{exact: /x}}}}], {ANYWHERE}}}, "
        f"{{{ANYWHERE}}}, {{{ANYWHERE}}}]"
    )
    found = routes(text)
    assert [(step.rule, step.matched, step.because) for step in found] == [
        (0, False, "not for this proxy: sourceLabels app: ghost, but this is web"),
        (1, False, "not for this proxy: sourceNamespace shop, but this is default; port 81, but this is 80"),
        (2, False, "not for this proxy: gateways door, but this is mesh"),
        (3, False, "uri: exact '/x' != '/'"),
        (4, True, "matches every request"),
    ]
    assert [step.file for step in found] == [origin_of("sourceLabels", text)] * 5


def test_when_no_rule_is_taken_those_behind_are_told_too() -> None:
    found = routes(
        virtual_service(
            "hosts: [reviews], http: ["
            f"{{match: [{{uri: {{exact: /x}}}}], {ANYWHERE}}}, {{match: [{{port: 81}}], {ANYWHERE}}}]"
        )
    )
    assert [(step.rule, step.because) for step in found] == [
        (0, "uri: exact '/x' != '/'"),
        (1, "not for this proxy: port 81, but this is 80"),
    ]


def test_virtual_services_without_a_part_say_why() -> None:
    cases = {
        "gateways: [door]": "it applies to default/door, but this is a sidecar (mesh)",
        "exportTo: [shop]": "its exportTo does not include namespace default",
        "match: []": "VirtualService default/a has this host",
    }
    first = virtual_service(f"hosts: [reviews], http: [{{{ANYWHERE}}}]", "a")
    for more, why in cases.items():
        other = virtual_service(
            f"hosts: [reviews], http: [{{{ANYWHERE}}}]{'' if 'match' in more else f', {more}'}", "b"
        )
        found = [step for step in routes(f"{first}\n---\n{other}") if step.at == "virtual_service"]
        assert [(step.resource, step.because) for step in found] == [
            ("VirtualService default/b", f"has no effect here: {why}")
        ]


def test_a_virtual_service_for_others_only() -> None:
    text = virtual_service(f"hosts: [reviews], http: [{{match: [{{sourceLabels: {{app: ghost}}}}], {ANYWHERE}}}]")
    stranger, default = routes(text)
    assert stranger.because == "has no effect here: not for this proxy: sourceLabels app: ghost, but this is web"
    assert (default.resource, default.matched) == ("", True)
    bytes_only = virtual_service("hosts: [reviews], tcp: [{route: [{destination: {host: reviews}}]}]")
    assert routes(bytes_only)[0].because == "has no effect here: it has no http rules"


def test_a_delegate_s_rules_are_its_own() -> None:
    root = virtual_service(
        "hosts: [reviews], http: [{match: [{uri: {prefix: /}}], delegate: {name: inner}}]",
        "outer",
    )
    inner = virtual_service(
        f"http: [{{match: [{{sourceLabels: {{app: ghost}}}}], {ANYWHERE}}}, {{match: [{{uri: {{prefix: /}}}}], {ANYWHERE}}}]",
        "inner",
    )
    found = routes(f"{root}\n---\n{inner}")
    assert [(step.resource, step.rule, step.matched) for step in found] == [
        ("VirtualService default/inner", 0, False),
        ("VirtualService default/inner", 1, True),
    ]
