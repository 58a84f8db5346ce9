"""MeshConfig and MeshNetworks in their ConfigMap."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines

HEAD = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata:\n"


def of(part: str, settings: str) -> list[str]:
    lines = "".join(f"    {line}\n" for line in settings.splitlines())
    found = problem_lines(f"{HEAD}  {part}: |-\n{lines}")
    return [line for line in found if "MD0002" not in line and not line.startswith("info")]


@pytest.mark.parametrize(
    "settings",
    [
        "{}",
        "trustDomain: a.b\ntrustDomainAliases: [c, d.e]\nconnectTimeout: 1s\nprotocolDetectionTimeout: 0s",
        "caCertificates: [{trustDomains: [other.example], spiffeBundleUrl: 'https://other.example:8443/'}]",
        "defaultConfig: {tracing: {zipkin: {address: '$(HOST_IP):9411'}, sampling: 50}, statsdUdpAddress: '[::1]:1'}",
        "tlsDefaults: {ecdhCurves: [P-256]}",
        "extensionProviders: [{name: a, envoyExtAuthzHttp: {service: ns/a.b, port: 80}}, {name: b, prometheus: {}}]",
        "serviceSettings: [{settings: {clusterLocal: true}, hosts: ['*.a.b']}]",
        "defaultServiceExportTo: ['~']",
    ],
)
def test_good(settings: str) -> None:
    assert of("mesh", settings) == []


def test_several_curves_for_servers_outside_the_mesh() -> None:
    [line] = [
        line
        for line in problem_lines(f"{HEAD}  mesh: 'tlsDefaults: {{ecdhCurves: [X25519, P-256]}}'\n")
        if "curve" in line
    ]
    assert line.startswith(
        "warning MD0002 data.mesh.tlsDefaults.ecdhCurves: for connections to servers outside the mesh"
    )


def test_a_log_format_that_cannot_be_used_is_told() -> None:
    [line] = [
        line for line in problem_lines(f"{HEAD}  mesh: 'accessLogFormat: \"%NOPE%\"'\n") if "accessLogFormat" in line
    ]
    assert line.startswith("warning MD0002 data.mesh.accessLogFormat: %NOPE% is not supported: docs/")
    assert line.endswith("; log lines have - for %NOPE%")
    [line] = [
        line for line in problem_lines(f"{HEAD}  mesh: 'accessLogFormat: \"100%\"'\n") if "accessLogFormat" in line
    ]
    assert line.endswith(
        "; log lines have only the time, method, protocol, status, flags and duration until you correct the format"
    )


def test_formats_of_providers_are_looked_at() -> None:
    provider = "{name: a, envoyFileAccessLog: {logFormat: {labels: {a: '%NOPE%'}}}}"
    lines = [line for line in problem_lines(f'{HEAD}  mesh: "extensionProviders: [{provider}]"\n') if "%NOPE%" in line]
    assert lines
    assert "extensionProviders[0].envoyFileAccessLog.logFormat: %NOPE% is not supported" in lines[0]


def test_what_services_are_told_is_looked_at() -> None:
    otel = "{name: a, envoyOtelAls: {service: a.b, port: 1, logFormat: {text: '%NO%', labels: {x: '%NOPE%', y: z}}}}"
    envoys = "{name: b, envoyTcpAls: {service: a.b, port: 1, filterStateObjectsToLog: [upstream_peer, mine]}}"
    found = problem_lines(f'{HEAD}  mesh: "extensionProviders: [{otel}, {envoys}]"\n')
    text, label, state = (line.partition("extensionProviders")[2] for line in found if "MD0002" in line)
    assert text.startswith("[0].envoyOtelAls.logFormat: %NO% is not supported")
    assert label.startswith("[0].envoyOtelAls.logFormat.labels.x: %NOPE% is not supported")
    assert label.endswith("; logs do not contain it")
    assert state == (
        "[1].envoyTcpAls.filterStateObjectsToLog[1]: there is no filter state mine; known: upstream_peer and "
        "downstream_peer"
    )


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("proxyListenPort: 0", "data.mesh.proxyListenPort: 0 is not a port"),
        ("proxyHttpPort: 70000", "data.mesh.proxyHttpPort: 70000 is not a port"),
        ("connectTimeout: 2h", "a connect timeout of more than an hour is not useful"),
        ("connectTimeout: 0s", "0s is too short"),
        ("protocolDetectionTimeout: 100us", "is more precise than a millisecond"),
        ("trustDomain: a_b", '"a_b" is not a trust domain'),
        ("trustDomainAliases: ['']", '"" is not a trust domain'),
        ("caCertificates: [{trustDomains: [a]}]", "set pem with the root certificates"),
        ("caCertificates: [{pem: hello, trustDomains: [a b]}]", '"a b" is not a trust domain'),
        ("caCertificates: [{pem: hello}]", "it contains no certificate"),
        ("caCertificates: [{spiffeBundleUrl: 'http://a/b'}]", "write https://HOST/PATH, without a user"),
        ("caCertificates: [{spiffeBundleUrl: 'https://[a/b'}]", "write https://HOST/PATH"),
        ("rootNamespace: A", '"A" is not a namespace'),
        ("defaultServiceExportTo: ['*', a]", "it must be the only entry"),
        ("meshMTLS: {ecdhCurves: [P-256]}", "cannot be changed"),
        (
            "tlsDefaults: {ecdhCurves: [x, P-256, P-256]}",
            'warning data.mesh.tlsDefaults.ecdhCurves[0]: proxies do not support the curve "x"',
        ),
        ("tlsDefaults: {ecdhCurves: [P-256, P-256]}", '"P-256" appears twice'),
        ("serviceSettings: [{hosts: ['a b']}]", '"a b" is not a domain name'),
        ("localityLbSetting: {distribute: [{from: a, to: {b: 99}}]}", "the sum of the weights is 99, not 100"),
        ("zoneAwareLbSetting: {minClusterSize: 0}", "minClusterSize must be at least 1"),
        ("defaultTrafficPolicy: {connectionPool: {}}", "the connection pool is empty"),
        ("defaultTrafficPolicy: {outlierDetection: {maxEjectionPercent: 101}}", "101 is not a percentage"),
        ("defaultConfig: {drainDuration: 1.5s}", "whole seconds"),
        ("defaultConfig: {statusPort: 0}", "0 is not a port"),
        ("defaultConfig: {configPath: ''}", "the value is empty"),
        ("defaultConfig: {serviceCluster: ''}", "the value is empty"),
        ("defaultConfig: {discoveryAddress: a}", '"a" has no port'),
        ("defaultConfig: {statsdUdpAddress: 'a_b:1'}", '"a_b" is not a domain name'),
        ("defaultConfig: {envoyMetricsService: {address: 'a:b'}}", '"b" is not a port'),
        ("defaultConfig: {tracing: {lightstep: {address: 'a:1'}}}", "accessToken is required"),
        ("defaultConfig: {tracing: {sampling: 101}}", "101 is not a percentage"),
        ("defaultConfig: {tracing: {sampling: 0}}", "so 1 % of the requests are traced"),
        ("meshMTLS: {cipherSuites: [x]}", "do not support the cipher suite"),
        ("tlsDefaults: {cipherSuites: [x]}", "so proxies refuse TLS 1.2"),
        ("defaultConfig: {tracing: {tlsSettings: {mode: MUTUAL}}}", "MUTUAL needs a client certificate"),
        ("defaultConfig: {privateKeyProvider: {}}", "exactly one of cryptomb and qat"),
        ("defaultConfig: {privateKeyProvider: {qat: {}}}", "pollDelay is required"),
        ("defaultConfig: {proxyMetadata: {ISTIO_META_DNS_AUTO_ALLOCATE: 'true'}}", "is deprecated"),
        ("defaultInboundHttpRetryPolicy: {attempts: 1, retryOn: x}", '"x" is not a retry condition'),
        ("defaultInboundHttpRetryPolicy: {attempts: 0, backoff: 1s}", "0 attempts turn retries off"),
        (
            "defaultInboundHttpRetryPolicy: {attempts: 1, perTryTimeout: 1s}",
            "warning data.mesh.defaultInboundHttpRetryPolicy.perTryTimeout: ",
        ),
        (
            "extensionProviders: [{prometheus: {}}]",
            "warning MD0005 data.mesh.extensionProviders[0]: the provider has no",
        ),
        ("extensionProviders: [{name: a}]", "exactly one kind of provider is required, such as envoyExtAuthzHttp"),
        ("extensionProviders: [{name: a, prometheus: {}}, {name: a, prometheus: {}}]", '"a" appears twice'),
        ("extensionProviders: [{name: a, zipkin: {service: a_b/c.d, port: 1}}]", "is not a service and its port"),
        ("extensionProviders: [{name: a, zipkin: {service: c.d}}]", '"c.d" with port 0 is not a service'),
    ],
)
def test_bad(settings: str, message: str) -> None:
    assert any(message in line for line in of("mesh", settings)), of("mesh", settings)


@pytest.mark.parametrize(
    ("network", "message"),
    [
        ("endpoints: [{fromCidr: 10.0.0.0/33}]", "is not an IP address or a block"),
        ("endpoints: [{fromRegistry: 'a.b'}]", "is not a valid registry name"),
        ("endpoints: [{}]", "set either fromCidr or fromRegistry"),
        ("gateways: [{address: 1.1.1.1}]", "0 is not a port"),
        ("gateways: [{address: 'a b', port: 1}]", '"a b" is not a domain name'),
        ("gateways: [{registryServiceName: 'a b', port: 1}]", '"a b" is not a domain name'),
    ],
)
def test_networks(network: str, message: str) -> None:
    found = of("meshNetworks", f"networks: {{n: {{{network}}}}}")
    assert any(message in line for line in found), found


def test_good_networks() -> None:
    good = "endpoints: [{fromRegistry: a}, {fromCidr: 10.0.0.0/8}], gateways: [{address: 1.1.1.1, port: 443}]"
    assert of("meshNetworks", f"networks: {{n: {{{good}}}}}") == []
