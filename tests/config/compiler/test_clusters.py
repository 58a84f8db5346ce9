"""Clusters: layers of policy, TLS modes, limits."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.compiler.clusters import connection_limits, keepalive, rules_of
from meshd.config.kinds.networking.destination_rule import ConnectionPoolSettings, TcpKeepalive, TCPSettings
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.cluster import (
    Balancing,
    Cluster,
    ConnectionLimits,
    Discovery,
    HashCookie,
    Hashing,
    HashTable,
    OutlierDetection,
    TlsMode,
    Tunnel,
)
from tests.support.builders.compiled import GATEWAY, SIDECAR, cluster, compiled
from tests.support.builders.resources import dns_service, joined, mesh_config, resource, route_to

SERVICE = resource(
    "Service", "web", "{ports: [{port: 80, name: http}, {port: 81, name: grpc}, {port: 443, name: https}]}"
)
EXTERNAL = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: ext}
spec:
  hosts: [api.example.com, "*.example.com"]
  ports: [{number: 80, name: http}]
  resolution: %s
  subjectAltNames: [san.example.com]
"""

ENTRANCE = joined(
    resource("Gateway", "gw", '{servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]}'),
    route_to("v", "*", "web", gateway="gw", port=80),
)


def rule(spec: str, name: str = "web", host: str = "web", namespace: str = "default") -> str:
    return resource("DestinationRule", name, f'{{host: "{host}", {spec}}}', namespace=namespace)


def web(spec: str, port: int = 80, subset: str = "", scope: ProxyAttributes = SIDECAR) -> Cluster:
    return cluster(compiled(SERVICE + rule(spec), scope), f"outbound|{port}|{subset}|web.default.svc.cluster.local")


def test_without_a_rule_mtls_is_automatic_inside_the_mesh_and_absent_outside() -> None:
    found = cluster(compiled(SERVICE), "outbound|80||web.default.svc.cluster.local")
    assert found.tls is not None
    assert found.tls.mode is TlsMode.AUTO
    assert found.tls.trust_domains == ("cluster.local",)
    assert found.tls.sni == "outbound_.80_._.web.default.svc.cluster.local"
    assert (found.balancing, found.discovery) == (Balancing.LEAST_REQUEST, Discovery.ENDPOINTS)
    outside = compiled(EXTERNAL % "NONE")
    assert cluster(outside, "outbound|80||api.example.com").tls is None
    assert cluster(outside, "outbound|80||api.example.com").discovery is Discovery.ORIGINAL_DESTINATION


def test_a_rule_without_tls_keeps_automatic_mtls() -> None:
    found = web("trafficPolicy: {loadBalancer: {simple: RANDOM}}")
    assert found.tls is not None
    assert found.tls.mode is TlsMode.AUTO
    assert found.balancing is Balancing.RANDOM


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("httpHeaderName: x-user", Hashing(header="x-user")),
        ("httpQueryParameterName: u, minimumRingSize: 7", Hashing(query="u", size=7)),
        ("useSourceIp: true, ringHash: {}", Hashing(source=True)),
        ("useSourceIp: true, ringHash: {minimumRingSize: 9}", Hashing(source=True, size=9)),
        ("useSourceIp: true, maglev: {tableSize: 11}", Hashing(source=True, table=HashTable.MAGLEV, size=11)),
        ("httpCookie: {name: c}", Hashing(cookie=HashCookie("c"))),
        (
            "httpCookie: {name: c, path: /p, ttl: 90s, attributes: [{name: Secure}, {name: a, value: b}]}",
            Hashing(cookie=HashCookie("c", "/p", 90, (("Secure", ""), ("a", "b")))),
        ),
        ("httpCookie: {name: c, ttl: 0s}", Hashing(cookie=HashCookie("c", ttl=0))),
    ],
)
def test_a_hash_of_the_request(given: str, expected: Hashing) -> None:
    assert web(f"trafficPolicy: {{loadBalancer: {{consistentHash: {{{given}}}}}}}").hashing == expected
    assert web("trafficPolicy: {loadBalancer: {simple: RANDOM}}").hashing is None


@pytest.mark.parametrize(("mode", "expected"), [("DISABLE", None), ("ISTIO_MUTUAL", TlsMode.ISTIO_MUTUAL)])
def test_a_rule_with_tls_turns_it_off(mode: str, expected: TlsMode | None) -> None:
    tls = web(f"trafficPolicy: {{tls: {{mode: {mode}}}}}").tls
    assert (tls.mode if tls else None) is expected


def test_web_tls() -> None:
    simple = cluster(
        compiled(EXTERNAL % "DNS" + rule("trafficPolicy: {tls: {mode: SIMPLE}}", host="api.example.com")),
        "outbound|80||api.example.com",
    )
    assert simple.discovery is Discovery.DNS
    assert simple.tls is not None
    assert (simple.tls.mode, simple.tls.sni) == (TlsMode.SIMPLE, "")
    assert simple.named_by_calls
    assert simple.tls.subject_alt_names == ("san.example.com",)
    files = "clientCertificate: /c, privateKey: /k, caCertificates: /ca, sni: other, subjectAltNames: [x], caCrl: /crl"
    mutual = web(f"trafficPolicy: {{tls: {{mode: MUTUAL, {files}}}}}").tls
    assert mutual is not None
    assert (mutual.client_certificate, mutual.private_key, mutual.ca_certificates) == ("/c", "/k", "/ca")
    assert (mutual.sni, mutual.subject_alt_names, mutual.revocations) == ("other", ("x",), "/crl")


def test_sidecars_use_credentials_only_where_a_rule_for_some_workloads_names_them() -> None:
    policy = "trafficPolicy: {tls: {mode: MUTUAL, credentialName: secret}}"
    tls = web(policy).tls
    assert tls is not None
    assert (tls.credential, tls.validation) == ("", "")
    labelled = ProxyAttributes(labels=(("app", "a"),))
    tls = web(policy + ", workloadSelector: {matchLabels: {app: a}}", scope=labelled).tls
    assert tls is not None
    assert (tls.credential, tls.validation) == ("kubernetes://secret", "kubernetes://secret-cacert")


def test_gateways_use_credentials() -> None:
    text = SERVICE + rule("trafficPolicy: {tls: {mode: SIMPLE, credentialName: secret}}") + ENTRANCE
    snapshot = compiled(text, GATEWAY)
    tls = cluster(snapshot, "outbound|80||web.default.svc.cluster.local").tls
    assert tls is not None
    assert (tls.credential, tls.validation) == ("", "kubernetes://secret-cacert"), "SIMPLE shows nothing"
    assert [(secret.name, secret.version) for secret in snapshot.secrets] == [("kubernetes://secret-cacert", "")]


LAYERS = (
    "trafficPolicy: {loadBalancer: {simple: RANDOM}, connectionPool: {tcp: {maxConnections: 5}},"
    " tls: {mode: ISTIO_MUTUAL}, portLevelSettings: [{port: {number: 81}, loadBalancer: {simple: ROUND_ROBIN}}]},"
    " subsets: [{name: plain, trafficPolicy: {tls: {mode: DISABLE}}}, {name: same},"
    " {name: own, trafficPolicy: {portLevelSettings: [{port: {number: 80}, tls: {mode: SIMPLE}}]}}]"
)


def test_a_subset_overrides_block_by_block() -> None:
    plain = web(LAYERS, subset="plain")
    assert plain.tls is None
    assert (plain.balancing, plain.limits.max_connections) == (Balancing.RANDOM, 5)
    assert web(LAYERS, subset="same").tls is not None


def test_settings_for_a_port_replace_everything() -> None:
    found = web(LAYERS, port=81)
    assert found.balancing is Balancing.ROUND_ROBIN
    assert found.limits == ConnectionLimits()
    assert found.tls is not None
    assert found.tls.mode is TlsMode.AUTO
    own = web(LAYERS, subset="own")
    assert own.tls is not None
    assert (own.tls.mode, own.balancing, own.limits) == (TlsMode.SIMPLE, Balancing.LEAST_REQUEST, ConnectionLimits())


def test_http2() -> None:
    upgrade = "trafficPolicy: {connectionPool: {http: {h2UpgradePolicy: UPGRADE}}}"
    assert not web("subsets: []").http2
    assert web("subsets: []", port=81).http2
    assert web(upgrade).http2
    assert not web(upgrade, port=443).http2


@pytest.mark.parametrize(
    ("port", "rule_", "scope", "spoken"),
    [
        ("name: http", "", SIDECAR, "http/1.1"),
        ("name: web", "", SIDECAR, "client's"),
        ("name: web", "", GATEWAY, "http/1.1"),
        ("name: web", "h2UpgradePolicy: UPGRADE", SIDECAR, "client's"),
        ("name: web", "h2UpgradePolicy: UPGRADE", GATEWAY, "h2"),
        ("name: grpc", "", SIDECAR, "h2"),
        ("name: grpc", "useClientProtocol: true", SIDECAR, "client's"),
        ("name: http", "useClientProtocol: true", GATEWAY, "client's"),
    ],
)
def test_the_protocol_towards_servers(port: str, rule_: str, scope: ProxyAttributes, spoken: str) -> None:
    service = resource("Service", "web", f"{{ports: [{{port: 80, {port}}}]}}")
    text = service + rule(f"trafficPolicy: {{connectionPool: {{http: {{{rule_}}}}}}}")
    if scope is GATEWAY:
        text += ENTRANCE
    found = cluster(compiled(text, scope), "outbound|80||web.default.svc.cluster.local")
    assert (found.http2, found.client_protocol) == (spoken == "h2", spoken == "client's")


def test_passthrough_balancing_goes_where_the_client_was_going() -> None:
    assert web("trafficPolicy: {loadBalancer: {simple: PASSTHROUGH}}").discovery is Discovery.ORIGINAL_DESTINATION


def test_rules_of_one_host_are_merged() -> None:
    text = (
        SERVICE
        + rule("trafficPolicy: {loadBalancer: {simple: RANDOM}}, subsets: [{name: a, labels: {v: '1'}}]", "one")
        + rule("trafficPolicy: {tls: {mode: DISABLE}}, subsets: [{name: a, labels: {v: '2'}}, {name: b}]", "two")
    )
    snapshot = compiled(text)
    assert {each.subset for each in snapshot.clusters if each.port == 80 and each.service} == {"", "a", "b"}
    found = cluster(snapshot, "outbound|80|b|web.default.svc.cluster.local")
    assert found.balancing is Balancing.RANDOM
    assert found.tls is not None
    assert rules_of(()).subsets == ()


def test_limits() -> None:
    assert connection_limits(None) == ConnectionLimits()
    found = web(
        "trafficPolicy: {connectionPool: {tcp: {connectTimeout: 1s, maxConnectionDuration: 60s, idleTimeout: 0s},"
        " http: {http2MaxRequests: 7, maxRetries: 2, maxRequestsPerConnection: 1}}}"
    ).limits
    assert found == attrs.evolve(
        ConnectionLimits(),
        connect_timeout=1.0,
        max_connection_duration=60.0,
        tcp_idle_timeout=0.0,
        # What is said of connections holds for those of HTTP too, unless something is said of them.
        idle_timeout=0.0,
        max_requests=7,
        max_retries=2,
        max_requests_per_connection=1,
    )


def test_through_a_proxy() -> None:
    assert web("trafficPolicy: {tunnel: {targetHost: db.example.com, targetPort: 5432}}").tunnel == Tunnel(
        "db.example.com:5432"
    )
    posting = "trafficPolicy: {tunnel: {targetHost: '2001:db8::1', targetPort: 1, protocol: POST}}"
    assert web(posting).tunnel == Tunnel("[2001:db8::1]:1", post=True)


def test_whose_a_connection_is() -> None:
    assert web("trafficPolicy: {proxyProtocol: {}}").proxy_protocol == "V1"
    both = "trafficPolicy: {proxyProtocol: {version: V2}}, subsets: [{name: a}, {name: b, trafficPolicy: {proxyProtocol: {version: V1}}}]"
    assert [web(both, subset=subset).proxy_protocol for subset in ("", "a", "b")] == ["V2", "V2", "V1"]
    assert not web("trafficPolicy: {proxyProtocol: {}, portLevelSettings: [{port: {number: 80}}]}").proxy_protocol


@pytest.mark.parametrize(("port", "http2"), [("name: grpc", True), ("name: http2-a", True), ("name: http", False)])
def test_a_sniffed_port_s_name_may_say_http2(port: str, http2: bool) -> None:
    text = dns_service("a", "a.com", f"{{number: 80, {port}}}")
    found = {each.name: each.http2 for each in compiled(text).clusters}
    assert found["outbound|80||a.com"] == http2


def test_settings_for_a_port_of_a_subset_leave_what_no_port_can_have_to_the_host() -> None:
    port = "portLevelSettings: [{port: {number: 80}, connectionPool: {tcp: {maxConnections: 7}}}]"
    host = "trafficPolicy: {proxyProtocol: {}, tunnel: {targetHost: a, targetPort: 1}, tls: {mode: DISABLE}}"
    found = web(
        f"{host}, subsets: [{{name: a, trafficPolicy: {{{port}, proxyProtocol: {{version: V2}}}}}}]", subset="a"
    )
    assert (found.proxy_protocol, found.tunnel, found.limits.max_connections) == ("V1", Tunnel("a:1"), 7)
    assert found.tls is not None, "TLS is among what a port can have: none is the default again"
    found = web(f"trafficPolicy: {{tunnel: {{targetHost: b, targetPort: 2}}, proxyProtocol: {{}}, {port}}}")
    assert (found.proxy_protocol, found.tunnel) == ("", Tunnel("b:2"))


def test_keepalives_are_the_rule_s_then_the_mesh_s() -> None:
    mesh = TcpKeepalive(probes=4, time=90.0)
    pool = "connectionPool: {tcp: {tcpKeepalive: {time: 7200s, interval: 75s}}, http: {http2KeepAlive: {interval: 9s, timeout: 1500ms}}}"
    found = web(f"trafficPolicy: {{{pool}}}")
    assert (found.keepalive, found.pings) == ((7200, 75, 0), (9.0, 1.5))
    assert (keepalive(None, mesh), keepalive(None)) == ((90, 0, 4), (0, 0, 0))
    both = ConnectionPoolSettings(tcp=TCPSettings(tcpKeepalive=TcpKeepalive(interval=5.0, time=7.0)))
    assert keepalive(both, mesh) == (7, 5, 4)


@pytest.mark.parametrize(
    ("given", "percent", "least", "interval"),
    [("{}", 20.0, 3, 0.0), ("{percent: 0, minRetryConcurrency: 7, budgetInterval: 10s}", 0.0, 7, 10.0)],
)
def test_a_retry_budget(given: str, percent: float, least: int, interval: float) -> None:
    found = web(f"trafficPolicy: {{retryBudget: {given}}}, subsets: [{{name: a}}]", subset="a").limits
    assert (found.retry_percent, found.least_retries, found.retry_interval) == (percent, least, interval)
    assert ConnectionLimits().retry_percent is None


def test_the_mesh_s_cipher_suites_and_curves_hold_for_servers_outside() -> None:
    mesh = mesh_config("tlsDefaults: {cipherSuites: [AES], ecdhCurves: [P-256]}")
    for mode, suites in (("SIMPLE", ("AES",)), ("ISTIO_MUTUAL", ())):
        text = SERVICE + rule(f"trafficPolicy: {{tls: {{mode: {mode}}}}}") + mesh
        tls = cluster(compiled(text), "outbound|80||web.default.svc.cluster.local").tls
        assert tls is not None
        assert tls.cipher_suites == suites
        assert tls.ecdh_curves == (("P-256",) if suites else ())


def test_how_names_are_looked_up_is_the_entry_s_and_the_mesh_s_word() -> None:
    mesh = mesh_config("dnsRefreshRate: 5s")
    seen = {}
    for resolution, name in (
        ("DNS", "api.example.com"),
        ("DNS_ROUND_ROBIN", "api.example.com"),
        ("DYNAMIC_DNS", "*.example.com"),
    ):
        found = cluster(compiled(EXTERNAL % resolution + mesh), f"outbound|80||{name}")
        seen[resolution] = (found.discovery, found.logical_dns, found.dynamic_dns, found.dns_refresh)
    assert seen == {
        "DNS": (Discovery.DNS, False, False, 5.0),
        "DNS_ROUND_ROBIN": (Discovery.DNS, True, False, 5.0),
        "DYNAMIC_DNS": (Discovery.ORIGINAL_DESTINATION, False, True, 0.0),
    }
    racing = EXTERNAL.replace(
        "name: ext", "name: ext, annotations: {istio.io/connect-strategy: RACE_FIRST_TCP_CONNECT}"
    )
    found = cluster(compiled(racing % "DNS"), "outbound|80||api.example.com")
    assert (found.logical_dns, found.dns_refresh) == (True, 0.0)


DEFAULTS = OutlierDetection()


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("", DEFAULTS),
        (
            "consecutive5xxErrors: 7, interval: 5m, baseEjectionTime: 15m",
            OutlierDetection(7, interval=300, base_ejection_time=900),
        ),
        ("consecutive5xxErrors: 0, consecutiveGatewayErrors: 3", OutlierDetection(0, 3)),
        ("consecutiveGatewayErrors: 0, minHealthPercent: 40", OutlierDetection(min_health_percent=40)),
        # The old name counts where no new one does.
        ("consecutiveErrors: 1", OutlierDetection(consecutive_gateway_errors=1)),
        ("consecutiveErrors: 1, consecutive5xxErrors: 3", OutlierDetection(3)),
        ("splitExternalLocalOriginErrors: true", OutlierDetection(consecutive_local_errors=5)),
        (
            "splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 2",
            OutlierDetection(consecutive_local_errors=2),
        ),
        ("maxEjectionPercent: 0", DEFAULTS),
        ("maxEjectionPercent: 100", OutlierDetection(max_ejection_percent=100)),
        ("outlierDetectionHttpErrorCodes: [503, 429, 503]", OutlierDetection(error_codes=(429, 503))),
    ],
)
def test_settings(given: str, expected: OutlierDetection) -> None:
    assert web(f"trafficPolicy: {{outlierDetection: {{{given}}}}}").outlier_detection == expected


def percent(number: int) -> str:
    return f"outlierDetection: {{maxEjectionPercent: {number}}}"


def test_ports_and_subsets_have_their_own() -> None:
    settings = f"portLevelSettings: [{{port: {{number: 81}}, {percent(20)}}}, {{port: {{number: 443}}}}]"
    spec = (
        f"trafficPolicy: {{{percent(10)}, {settings}}}, subsets: [{{name: v1}},"
        f" {{name: v2, trafficPolicy: {{{percent(30)}}}}}]"
    )
    found = {
        (port, subset): detection.max_ejection_percent
        if (detection := web(spec, port, subset).outlier_detection)
        else None
        for port in (80, 81, 443)
        for subset in ("", "v1", "v2")
    }
    assert found == {
        (80, ""): 10, (80, "v1"): 10, (80, "v2"): 30,
        (81, ""): 20, (81, "v1"): 20, (81, "v2"): 30,
        (443, ""): None, (443, "v1"): None, (443, "v2"): 30,
    }  # fmt: skip


MESH = mesh_config(f"defaultTrafficPolicy: {{{percent(50)}}}")


def test_the_mesh_s_default_is_for_whom_no_rule_speaks() -> None:
    snapshot = compiled(
        SERVICE
        + EXTERNAL % "NONE"
        + MESH
        + rule("trafficPolicy: {portLevelSettings: [{port: {number: 81}, outlierDetection: {}}]}")
    )
    found = {each.port: each.outlier_detection for each in snapshot.clusters if each.service.startswith("web.")}
    whole = OutlierDetection(max_ejection_percent=50)
    assert found == {80: whole, 81: DEFAULTS, 443: whole}
    # Whoever says where it goes is not sent elsewhere.
    assert cluster(snapshot, "outbound|80||api.example.com").outlier_detection is None
