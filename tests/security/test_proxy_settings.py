"""Istio's settings for one proxy either protect it or are reported: its topology, and scraping with mutual TLS."""

from __future__ import annotations

import http.client
import json
import socket
import ssl

import attrs
import pytest
import trio

from meshd.analysis.analyzers.registry import analyze
from meshd.app.proxy.scraping import CHECK_INTERVAL, output_certificates
from meshd.config.compiler.http import ConnectionSettings
from meshd.config.kinds.mesh.proxy_config import ForwardClientCertDetails, ProxyConfig, Topology
from meshd.config.model.mesh import Mesh
from meshd.config.model.settings import ProxyVariables, settings_for
from meshd.control.kubernetes.gateways.objects import gateway_objects
from meshd.control.kubernetes.injection.annotations import (
    CONFIG,
    TEMPLATES,
    TOPOLOGY_FIELDS,
    USED_FIELDS,
    proxy_settings,
)
from meshd.control.kubernetes.injection.pod import Sidecar, inject, injection_warnings
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.net.timers import Timers
from meshd.protocol.messages.proxy import CLIENT_CERT_DETAILS
from meshd.protocol.messages.scraping import scraping_settings
from meshd.proxy.admin.server import METRICS_PATHS, Action, Audience, Page, health_server
from tests.support.builders.documents import documents
from tests.support.builders.pki import REVIEWS
from tests.support.builders.resources import app_policy, document, mesh_config
from tests.support.builders.tls import IdentityHolder, issue
from tests.support.fakes.backends import FakeClient
from tests.support.mesh.proxies import GATEWAY
from tests.support.system.http import application
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    NO_SERVERS,
    PATIENCE,
    answering,
    gateway_port,
    running_control,
    running_forked,
    until,
)

SIDECAR = Sidecar("meshd:1", "https://control.test:15012", "pin")
ONE_PROXY = "gatewayTopology: {numTrustedProxies: 1}"


def pod(config, template="sidecar"):
    metadata = {"name": "a", "labels": {"app": "a"}, "annotations": {CONFIG: config, TEMPLATES: template}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": {"containers": [{"name": "istio-proxy", "image": "auto"}]},
    }


def variables(injected):
    *_, proxy = injected["spec"].get("initContainers") or injected["spec"]["containers"]
    return {each["name"]: each.get("value") for each in proxy["env"]}


def api_gateway(metadata="", spec=""):
    listeners = "listeners: [{name: http, port: 80, protocol: HTTP}]"
    return document(
        "Gateway",
        f"{{gatewayClassName: meshd, {listeners}, {spec}}}",
        api="gateway.networking.k8s.io/v1",
        metadata=metadata,
    )


def unsupported(text):
    return [each.message for each in analyze(documents(text)) if each.code == "MD0002"]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("numTrustedProxies: 0", (0, "forward_only", True)),
        ("num_trusted_proxies: '1'", (1, "forward_only", True)),
        ("forwardClientCertDetails: SANITIZE", (2, "sanitize", True)),
        ("proxyProtocol: null", (2, "forward_only", False)),
    ],
)
def test_each_field_of_a_gateway_overrides_that_of_the_mesh(fields, expected):
    of_mesh = "numTrustedProxies: 2, forwardClientCertDetails: FORWARD_ONLY, proxyProtocol: {}"
    config = Mesh.of(documents(mesh_config(f"defaultConfig: {{gatewayTopology: {{{of_mesh}}}}}"))).config
    gateway = pod(f"gatewayTopology: {{{fields}}}", "gateway")
    assert injection_warnings(gateway) == []
    flag = variables(inject(gateway, SIDECAR))["MESHD_GATEWAY_PROXY_CONFIG"]
    scope = attrs.evolve(GATEWAY, topology=proxy_settings({CONFIG: flag}, {}).topology)
    settings = ConnectionSettings.of(settings_for(scope, config, ()))
    assert (settings.trusted_hops, settings.gateway_forwarding, settings.proxy_protocol) == expected


def test_a_gateway_has_the_same_fields_as_the_mesh():
    assert tuple(attrs.fields_dict(Topology)) == TOPOLOGY_FIELDS
    assert tuple(each.value for each in ForwardClientCertDetails) == CLIENT_CERT_DETAILS


def test_a_gateway_of_the_gateway_api_passes_its_topology_to_its_own_proxies():
    annotations = f"annotations: {{{CONFIG}: '{ONE_PROXY}'}}"
    for text in (api_gateway(metadata=annotations), api_gateway(spec=f"infrastructure: {{{annotations}}}")):
        *_, deployment = gateway_objects(documents(text)[0], (), (), SIDECAR)
        assert "numTrustedProxies" in variables(deployment.value["spec"]["template"])["MESHD_GATEWAY_PROXY_CONFIG"]
        [message] = unsupported(text)
        assert "starts no proxies" in message


@pytest.mark.parametrize(
    "config",
    [
        "gatewayTopology: 1",
        *(f"gatewayTopology: {{{name}: {value}}}" for name in TOPOLOGY_FIELDS for value in ("-1", "true", "[]", "a")),
        "proxyMetadata: {METRICS_LOCALHOST_ACCESS_ONLY: ture}",
        "proxyMetadata: {ENVOY_SECURE_METRICS_PORT: 65536}",
        "proxyMetadata: {ENVOY_SECURE_METRICS_PORT: 1, ENVOY_SECURE_MERGED_METRICS_PORT: 1}",
    ],
)
def test_an_invalid_setting_is_refused(config):
    with pytest.raises(ConfigError):
        inject(pod(config, "gateway"), SIDECAR)


def test_every_other_setting_is_reported():
    for name in attrs.fields_dict(ProxyConfig).keys() - USED_FIELDS:
        [warning] = injection_warnings(pod(f"{name}: {{}}"))
        assert f"{name} has no effect" in warning
    of_chart = pod(f"{{NEWER: 1, {ONE_PROXY}}}")
    of_chart["metadata"]["labels"]["meshd.dev/proxy"] = "gateway"
    for text in (
        json.dumps(of_chart),
        json.dumps(pod("gatewayTopology: {NEWER: 1}", "gateway")),
        json.dumps(pod("proxyMetadata: {NEWER: a, OUTPUT_CERTS: /a}")),
        mesh_config("defaultConfig: {proxyMetadata: {NEWER: a, ISTIO_META_HTTP10: '1'}}"),
        document("ProxyConfig", "{environmentVariables: {NEWER: a}}", api="networking.istio.io/v1beta1"),
    ):
        [message] = unsupported(text)
        assert "NEWER has no effect" in message
    tracing = "tracing: {customTags: {tier: {environment: {name: TIER}}}}"
    assert unsupported(mesh_config(f"defaultConfig: {{proxyMetadata: {{TIER: a}}, {tracing}}}")) == []


def test_secure_ports_are_announced_and_not_captured():
    spec = "{selector: {matchLabels: {app: a}}, environmentVariables: {ENVOY_SECURE_MERGED_METRICS_PORT: '15092'}}"
    mesh = Mesh.of(documents(document("ProxyConfig", spec, api="networking.istio.io/v1beta1")))
    sidecar = attrs.evolve(SIDECAR, variables_of=ProxyVariables(mesh.root_namespace, tuple(mesh.proxy_configs)))
    injected = inject(pod("proxyMetadata: {ENVOY_SECURE_METRICS_PORT: '15091'}"), sidecar, namespace="default")
    assert "15020,15021,15090,15091,15092" in injected["spec"]["initContainers"][0]["args"]
    assert injected["metadata"]["annotations"]["prometheus.istio.io/secure-port"] == "15092"
    assert [each for each in analyze(documents(json.dumps(injected))) if "secure-port" in each.message] == []
    assert "15092" not in str(inject(pod(""), sidecar, namespace="other"))


@pytest.mark.parametrize(("host", "status"), [("127.0.0.1", 200), ("10.0.0.2", 403)])
async def test_only_localhost_reads_restricted_metrics(nursery, host, status):
    machine, address = MemoryNetwork().machine(host), Address(host, 15021)
    server = health_server(str, Timers(), more=dict.fromkeys(METRICS_PATHS, Action(lambda _query: Page())))
    server.audience = Audience(localhost_only=True)
    await nursery.start(server.serve, machine.listen(address))
    client = FakeClient(machine, nursery)
    for path, expected in {**dict.fromkeys(METRICS_PATHS, status), "/healthz/ready": 200}.items():
        assert (await client.request(address, "GET", path)).status == expected


@pytest.mark.parametrize(("cluster", "mode"), [("", 0o600), ("10.0.0.1", 0o644)])
async def test_the_files_follow_the_certificate(nursery, autojump_clock, tmp_path, caplog, cluster, mode):
    directory, holder = tmp_path / "certs", IdentityHolder(issue(REVIEWS))
    directory.touch()
    settings = scraping_settings({"OUTPUT_CERTS": str(directory), "KUBERNETES_SERVICE_HOST": cluster})
    nursery.start_soon(output_certificates, settings, holder)
    await trio.sleep(2.5 * CHECK_INTERVAL)
    assert caplog.text.count("writable directory") == 1
    directory.unlink()
    for identity in (
        holder.current,
        attrs.evolve(holder.current, key_pem="key", chain_pem="chain", bundle_pem="roots"),
    ):
        holder.current = identity
        await trio.sleep(CHECK_INTERVAL)
        texts = [each.read_text() for each in sorted(directory.iterdir())]
        assert texts == [identity.chain_pem, identity.key_pem, identity.bundle_pem]
        assert (directory / "key.pem").stat().st_mode & 0o777 == mode


def request(port, path="/", *, before="", header="a: b", tls=None):
    """The status and the body; 0 if the connection ends without a response."""
    try:
        plain = socket.create_connection(("127.0.0.1", port), PATIENCE)
        with tls.wrap_socket(plain) if tls else plain as connection, http.client.HTTPResponse(connection) as response:
            connection.sendall(f"{before}GET {path} HTTP/1.1\r\nhost: a.test\r\n{header}\r\n\r\n".encode())
            response.begin()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException):
        return 0, ""


@pytest.mark.slow
def test_gateways_of_one_mesh_find_the_client_in_their_own_ways(tmp_path):
    rule = "action: DENY, rules: [{from: [{source: {remoteIpBlocks: [203.0.113.9]}}]}]"
    policy = app_policy("AuthorizationPolicy", "istio-ingressgateway", rule, namespace="istio-system")
    with running_control(tmp_path, config=f"{answering(8080)}---\n{policy}"):
        for config, expected in {
            ONE_PROXY: (200, 403, 400),
            "gatewayTopology: {proxyProtocol: {}}": (0, 0, 403),
            "": (200, 200, 400),
        }.items():
            flags = ("--port", f"8080=127.0.0.1:{free_port()}", "--proxy-config", config, *NO_SERVERS)
            with running_forked(tmp_path, "gateway", *flags) as gateway:
                port = gateway_port(gateway)
                calls = (
                    {},
                    {"header": "x-forwarded-for: 203.0.113.9"},
                    {"before": "PROXY TCP4 203.0.113.9 10.0.0.1 1 2\r\n"},
                )
                assert tuple(request(port, **each)[0] for each in calls) == expected


@pytest.mark.slow
def test_a_scraper_needs_the_written_certificate_for_the_secure_ports(tmp_path, monkeypatch):
    own, merged, certs = free_port(), free_port(), tmp_path / "certs"
    monkeypatch.setenv("OUTPUT_CERTS", str(certs))
    monkeypatch.setenv("METRICS_LOCALHOST_ACCESS_ONLY", "true")
    monkeypatch.setenv("ENVOY_SECURE_METRICS_PORT", str(own))
    monkeypatch.setenv("ENVOY_SECURE_MERGED_METRICS_PORT", str(merged))
    flags = ("--service", "a", *FREE_PORTS, *NO_SERVERS, "--stats", f"127.0.0.1:{free_port()}")
    with (
        application(text="orders_total 1") as app,
        running_control(tmp_path),
        running_forked(tmp_path, "sidecar", *flags, "--app-metrics", f"{app.server_port}/metrics") as sidecar,
    ):
        until((certs / "cert-chain.pem").exists)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.load_verify_locations(certs / "root-cert.pem")
        for port in (own, merged):
            assert request(port, "/stats/prometheus") == request(port, "/stats/prometheus", tls=tls) == (0, "")
        tls.load_cert_chain(certs / "cert-chain.pem", certs / "key.pem")
        for port in (own, merged):
            _, text = request(port, "/stats/prometheus", tls=tls)
            assert "meshd_" in text
            assert ("orders_total" in text) == (port == merged)
        assert sidecar.stop() == 0
        assert "Traceback" not in sidecar.text


def test_a_pod_gets_only_the_variables_that_it_needs_at_its_start():
    variables = "{MESHD_SIDECAR_LIMIT: max-head=96k, MESHD_SIDECAR_LOG_LEVEL: debug, MESHD_SIDECAR_LISTS: /lists}"
    config = document("ProxyConfig", f"{{environmentVariables: {variables}}}", api="networking.istio.io/v1beta1")
    mesh = Mesh.of(documents(config))
    sidecar = attrs.evolve(SIDECAR, variables_of=ProxyVariables(mesh.root_namespace, tuple(mesh.proxy_configs)))

    def injected(workload):
        text = json.dumps(inject(workload, sidecar, namespace="default"))
        return [name for name in ("LIMIT", "LOG_LEVEL", "LISTS") if f"MESHD_SIDECAR_{name}" in text]

    with_envoy = pod("")
    with_envoy["metadata"]["annotations"]["meshd.dev/envoy"] = "true"
    assert (injected(pod("")), injected(with_envoy)) == (["LISTS"], ["LIMIT", "LISTS"])


@pytest.mark.parametrize(
    ("variable", "message"),
    [
        ("MESHD_GATEWAY_LIMIT: max-haed=96k", "did you mean max-head?"),
        ("MESHD_SIDECAR_LOG_LEVEL: verbose", "is not one of debug"),
        ("SECRET_TTL: 1y", "is not a duration"),
    ],
)
def test_an_invalid_setting_is_an_error(variable, message):
    config = document("ProxyConfig", f"{{environmentVariables: {{{variable}}}}}", api="networking.istio.io/v1beta1")
    for text in (config, mesh_config(f"defaultConfig: {{proxyMetadata: {{{variable}}}}}")):
        (finding,) = analyze(documents(text))
        assert (finding.code, finding.level) == ("MD0370", "Error")
        assert message in finding.message
