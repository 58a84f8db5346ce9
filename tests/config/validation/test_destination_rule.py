"""Validation of DestinationRules."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document

EJECTS = "outlierDetection: {}"


def of(settings: str, beside: str = EJECTS) -> list[str]:
    policy = f"{{loadBalancer: {{{settings}}}, {beside}}}"
    found = problem_lines(document("DestinationRule", f"{{host: a.b, trafficPolicy: {policy}}}"))
    return [line.replace("spec.trafficPolicy.loadBalancer", "") for line in found if "MD0002" not in line]


@pytest.mark.parametrize(
    "settings",
    [
        "simple: ROUND_ROBIN, warmup: {duration: 60s, minimumPercent: 10.5, aggression: 2}",
        "consistentHash: {httpCookie: {name: a, ttl: 0s}, ringHash: {minimumRingSize: 7}}",
        "consistentHash: {useSourceIp: true, maglev: {tableSize: 65537}}",
        "localityLbSetting: {distribute: [{from: 'a/b/*', to: {'a/b/*': 80, 'a/c/*': 20}}, {from: d, to: {e: 100}}]}",
        "localityLbSetting: {failover: [{from: a, to: b}], failoverPriority: [version]}",
        "zoneAwareLbSetting: {enabled: true, minClusterSize: 3}",
    ],
)
def test_good(settings: str) -> None:
    assert of(settings) == []


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("simple: RANDOM, consistentHash: {useSourceIp: true}", "simple and consistentHash cannot both be given"),
        ("simple: RANDOM, warmup: {duration: 1s}", "warning MD0005 .warmup: only ROUND_ROBIN and LEAST_REQUEST"),
        ("warmup: {duration: 0s}", "0s is too short"),
        ("warmup: {duration: 1s, minimumPercent: 101}", "101 is not a percentage"),
        ("warmup: {duration: 1s, aggression: -0.5}", "-0.5 is not above 0"),
        ("warmupDurationSecs: 0.5ms", "too short"),
        ("consistentHash: {useSourceIp: true, httpHeaderName: a}", "httpHeaderName and useSourceIp cannot both"),
        ("consistentHash: {httpCookie: {name: ''}}", "the cookie's name is empty"),
        ("consistentHash: {httpCookie: {name: a, ttl: -1s}}", "is negative"),
        (
            "consistentHash: {minimumRingSize: 1}",
            "warning .consistentHash.minimumRingSize: minimumRingSize is deprecated",
        ),
        ("consistentHash: {minimumRingSize: 1, ringHash: {}}", "minimumRingSize and ringHash cannot both"),
        ("consistentHash: {ringHash: {}, maglev: {tableSize: 7}}", "ringHash and maglev cannot both be given"),
        ("consistentHash: {maglev: {}}", "set tableSize to a prime such as 65537"),
        ("consistentHash: {maglev: {tableSize: 5000011}}", "5000011 is too large"),
        ("consistentHash: {maglev: {tableSize: 65536}}", "65536 is not a prime"),
        ("consistentHash: {maglev: {tableSize: 1000}}", "1000 is not a prime"),
        ("consistentHash: {maglev: {tableSize: 9}}", "9 is not a prime"),
        (
            "consistentHash: {useSourceIp: true, ringHash: {minimumRingSize: 8000000}}",
            "warning MD0069 .consistentHash.ringHash.minimumRingSize: a proxy needs a second or longer to build a table of size 8000000",
        ),
        (
            "consistentHash: {useSourceIp: true, maglev: {tableSize: 1000003}}",
            "a proxy needs a second or longer to build a table of size 1000003",
        ),
        ("localityLbSetting: {}, zoneAwareLbSetting: {}", "localityLbSetting and zoneAwareLbSetting cannot both"),
        (
            "localityLbSetting: {distribute: [{from: a, to: {b: 100}}], failover: [{from: a, to: b}]}",
            "distribute and failover cannot both be given",
        ),
        (
            "localityLbSetting: {failover: [{from: a, to: b}], failoverPriority: [topology.kubernetes.io/region]}",
            "cannot be combined with failover",
        ),
        ("localityLbSetting: {distribute: [{from: a, to: {b: 99}}]}", "the sum of the weights is 99, not 100"),
        ("localityLbSetting: {distribute: [{from: a, to: {b: 0, c: 100}}]}", "1 to 100, not 0"),
        (
            "localityLbSetting: {distribute: [{from: 'a*b', to: {b: 100}}]}",
            'the last character of a locality can be "*"',
        ),
        (
            "localityLbSetting: {distribute: [{from: a//b, to: {b: 100}}]}",
            "write region/zone/subzone without empty parts",
        ),
        (
            "localityLbSetting: {distribute: [{from: a, to: {b: 100}}, {from: a/b, to: {c: 100}}]}",
            '"a/b" and "a" overlap',
        ),
        ("localityLbSetting: {distribute: [{from: '*', to: {b: 50, 'b/*': 50}}]}", "overlap"),
        ("localityLbSetting: {failover: [{from: a, to: a}]}", "from and to are the same region"),
        ("localityLbSetting: {failover: [{from: a/b, to: c}]}", "write only the region"),
        ("localityLbSetting: {failover: [{from: a, to: '*'}]}", "write one region"),
        ("zoneAwareLbSetting: {minClusterSize: 0}", "minClusterSize must be at least 1"),
        (
            "zoneAwareLbSetting: {failover: [{from: a, to: b}], failoverPriority: [topology.istio.io/subzone]}",
            "cannot be set",
        ),
    ],
)
def test_bad(settings: str, message: str) -> None:
    assert any(message in line for line in of(settings)), of(settings)


def test_failover_needs_outlier_detection() -> None:
    for setting in ("failover: [{from: a, to: b}]", "failoverPriority: [a]"):
        found = of(f"localityLbSetting: {{{setting}}}", "tls: {}")
        assert any("failover has no effect without outlierDetection" in line for line in found)


def test_backend_utilization() -> None:
    def found(settings: str, more: str = "") -> list[str]:
        return of(f"backendUtilization: {{{settings}}}{more}")

    assert found("") == []
    assert found("weightUpdatePeriod: 1s, metricNamesForComputingUtilization: [named_metrics.a]") == []
    assert "error" in found("weightExpirationPeriod: -1s")[0]
    assert "the minimum is 100ms" in found("weightUpdatePeriod: 50ms")[0]
    assert "the name of the metric is empty" in found("metricNamesForComputingUtilization: ['']")[0]
    assert "simple and backendUtilization cannot both be given" in found("", ", simple: RANDOM")[0]
    assert "warm-up has no effect" in found("", ", warmup: {duration: 1s}")[0]
    distribute = ", localityLbSetting: {distribute: [{from: a, to: {b: 100}}]}"
    assert "the percentages have no effect" in found("", distribute)[0]


def rule_of(spec: str) -> list[str]:
    return problem_lines(document("DestinationRule", f"{{host: reviews, {spec}}}"))


@pytest.mark.parametrize(
    "spec",
    [
        "subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {}}]",
        "trafficPolicy: {loadBalancer: {simple: ROUND_ROBIN}, tls: {mode: ISTIO_MUTUAL, sni: a.b}}",
        "trafficPolicy: {tls: {mode: MUTUAL, clientCertificate: /c, privateKey: /k}}",
        "trafficPolicy: {tls: {mode: SIMPLE, credentialName: c}}, workloadSelector: {matchLabels: {a: b}}",
        "trafficPolicy: {portLevelSettings: [{port: {number: 80}, connectionPool: {tcp: {maxConnections: 1}}}]}",
        "trafficPolicy: {connectionPool: {http: {idleTimeout: 1s}, tcp: {connectTimeout: 30ms, idleTimeout: 0s}}}",
    ],
)
def test_good_of_rule(spec: str) -> None:
    assert rule_of(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("subsets: [{name: 'v 1'}]", '"v 1" is not a valid subset name'),
        ("subsets: [{name: v1}, {name: v1}]", 'error spec.subsets[1].name: the subset "v1" appears twice'),
        ("subsets: [{name: v1, labels: {version: 'a b'}}]", '"a b" is not a valid label value'),
        ("subsets: [{name: v1, labels: {'a b': x}}]", '"a b" is not a valid label name'),
        ("workloadSelector: {matchLabels: {a: '*'}}", "a selector cannot have wildcards"),
        ("exportTo: [., default]", '"default" appears twice'),
        (
            "workloadSelector: {matchLabels: {a: b}}, exportTo: ['*']",
            "a resource with a workloadSelector applies to its own namespace",
        ),
        ("exportTo: ['*', '.']", '"*" means all namespaces'),
    ],
)
def test_bad_of_rule(spec: str, message: str) -> None:
    assert any(message in line for line in rule_of(spec)), rule_of(spec)


def test_a_host_is_needed() -> None:
    assert problem_lines(document("DestinationRule", "{host: ''}")) == [
        "error spec.host: the host (a domain name) is missing"
    ]
    assert problem_lines(document("DestinationRule", "{host: '*.a.b'}")) == []


def block_of(policy: str, more: str = "") -> list[str]:
    found = problem_lines(document("DestinationRule", f"{{host: a.b, trafficPolicy: {{{policy}}}{more}}}"))
    return [line for line in found if "MD0002" not in line]


@pytest.mark.parametrize(
    "policy",
    [
        "connectionPool: {tcp: {idleTimeout: 0s, tcpKeepalive: {time: 1s, interval: 1s}}}",
        "connectionPool: {http: {http2KeepAlive: {interval: 15s, timeout: 5s}, h2UpgradePolicy: UPGRADE}}",
        "outlierDetection: {}",
        "outlierDetection: {splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 5}",
        "tls: {mode: SIMPLE, sni: outbound_.80_._.a.b, subjectAltNames: [a]}",
        "tls: {mode: ISTIO_MUTUAL, sni: a.b}",
        "tunnel: {protocol: POST, targetHost: a.b, targetPort: 80}",
        "tunnel: {targetHost: 10.0.0.1, targetPort: 80}",
        "proxyProtocol: {version: V2}",
        "retryBudget: {percent: 20, budgetInterval: 0s}",
        "portLevelSettings: [{port: {number: 80}, tls: {mode: DISABLE}}]",
    ],
)
def test_good_of_block(policy: str) -> None:
    assert block_of(policy) == []


@pytest.mark.parametrize(
    ("policy", "message"),
    [
        ("", "the traffic policy is empty"),
        ("portLevelSettings: [{}]", 'portLevelSettings[0]: the field "port.number" is missing'),
        ("portLevelSettings: [{port: {number: 70000}}]", "70000 is not a port"),
        (
            "portLevelSettings: [{port: {number: 1}, outlierDetection: {consecutiveErrors: 1}}]",
            "warning MD0005 spec.trafficPolicy.portLevelSettings[0].outlierDetection.consecutiveErrors",
        ),
        ("portLevelSettings: [{port: {}, connectionPool: {tcp: {maxConnections: 1}}}]", "warning MD0005"),
        ("portLevelSettings: [{port: {number: 1}}, {port: {number: 1}}]", "warning"),
        ("connectionPool: {}", "set tcp or http"),
        ("connectionPool: {tcp: {maxConnections: -1}}", "maxConnections: -1 is negative"),
        ("connectionPool: {tcp: {connectTimeout: 0s}}", "connectTimeout: 0s is too short"),
        ("connectionPool: {http: {maxRetries: -1}}", "maxRetries: -1 is negative"),
        ("tls: {mode: MUTUAL}", "MUTUAL needs a client certificate: set clientCertificate (a file), or credentialName"),
        ("tls: {mode: ISTIO_MUTUAL, caCertificates: /x}", "ISTIO_MUTUAL uses the certificate of the workload"),
        ("tls: {mode: SIMPLE, caCertificates: /x, credentialName: c}", "credentialName and caCertificates cannot both"),
        (
            "tls: {mode: SIMPLE, insecureSkipVerify: true, subjectAltNames: [a]}",
            "has no effect with insecureSkipVerify",
        ),
        (
            "tls: {mode: SIMPLE, credentialName: c}",
            "warning MD0005 spec.trafficPolicy.tls.credentialName: sidecars ignore",
        ),
        ("tls: {mode: SIMPLE, caCrl: /x, credentialName: c}", "credentialName and caCrl cannot both"),
        ("connectionPool: {tcp: {tcpKeepalive: {time: 0s}}}", "tcpKeepalive.time: 0s is too short"),
        ("connectionPool: {http: {http2KeepAlive: {interval: 1s}}}", "http2KeepAlive: timeout is required"),
        ("connectionPool: {http: {http2KeepAlive: {timeout: 1s}}}", "http2KeepAlive: interval is required"),
        ("connectionPool: {http: {maxConcurrentStreams: -1}}", "-1 is negative"),
        ("connectionPool: {http: {idleTimeout: 0s}}", "0s is too short"),
        ("connectionPool: {http: {h2UpgradePolicy: UPGRADE, useClientProtocol: true}}", "contradicts"),
        ("outlierDetection: {interval: 0s}", "0s is too short"),
        ("outlierDetection: {baseEjectionTime: 1.0005s}", "is more precise than a millisecond"),
        ("outlierDetection: {consecutiveErrors: 5}", "warning spec.trafficPolicy.outlierDetection.consecutiveErrors"),
        (
            "outlierDetection: {consecutiveLocalOriginFailures: 5}",
            "it has an effect only with splitExternalLocalOriginErrors",
        ),
        ("outlierDetection: {maxEjectionPercent: 101}", "101 is not a percentage"),
        ("outlierDetection: {minHealthPercent: -1}", "-1 is not a percentage"),
        (
            "outlierDetection: {outlierDetectionHttpErrorCodes: [99]}",
            "99 is not an HTTP status",
        ),
        ("tls: {mode: SIMPLE, sni: 'a b'}", '"a b" is not a valid server name'),
        ("tls: {mode: SIMPLE, subjectAltNames: ['']}", "the name is empty"),
        ("tls: {mode: SIMPLE, caCertificates: /a, insecureSkipVerify: true}", "has no effect with insecureSkipVerify"),
        ("tls: {mode: MUTUAL, credentialName: a, privateKey: /k}", "credentialName and privateKey cannot both"),
        ("tls: {mode: MUTUAL, privateKey: /k}", "MUTUAL needs a client certificate"),
        ("tls: {mode: ISTIO_MUTUAL, privateKey: /k}", "warning MD0005 spec.trafficPolicy.tls.privateKey"),
        ("tls: {mode: DISABLE, credentialName: a}", "credentialName has no effect with DISABLE: no TLS"),
        ("tls: {mode: SIMPLE, credentialName: 'configmap://other/a'}", "it must be in default"),
        ("tls: {mode: SIMPLE, credentialName: 'configmap://'}", "is not the name of a ConfigMap"),
        (
            "tls: {mode: SIMPLE, credentialName: 'configmap://a'}",
            "is not the name of a ConfigMap: write configmap://default/NAME",
        ),
        ("tunnel: {protocol: GET, targetHost: a.b, targetPort: 80}", '"GET" is not a tunnel protocol'),
        ("tunnel: {targetHost: 'a b', targetPort: 0}", '"a b" is not a domain name'),
        ("tunnel: {targetHost: a.b, targetPort: 0}", "0 is not a port"),
        ("tunnel: {targetHost: a.b, targetPort: 80}, proxyProtocol: {}", "tunnel and proxyProtocol cannot both"),
        ("retryBudget: {percent: 101}", "101 is not a percentage"),
        ("retryBudget: {budgetInterval: -1s}", "the interval is negative"),
        ("portLevelSettings: [{port: {number: 80}}]", "the port's policy is empty"),
        ("portLevelSettings: [{tls: {}}]", 'the field "port.number" is missing'),
        (
            "portLevelSettings: [{port: {number: 80}, tls: {}}, {port: {number: 80}, tls: {}}]",
            "warning MD0005 spec.trafficPolicy.portLevelSettings[1].port: port 80 appears twice",
        ),
    ],
)
def test_bad_of_block(policy: str, message: str) -> None:
    assert any(message in line for line in block_of(policy)), block_of(policy)


def test_a_credential_counts_with_a_selector() -> None:
    assert block_of("tls: {mode: SIMPLE, credentialName: a}", ", workloadSelector: {matchLabels: {a: b}}") == []
