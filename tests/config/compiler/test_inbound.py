"""Which chain an inbound connection gets: by port, TLS, ALPN and first bytes; and where it goes."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.cluster import Discovery, Endpoint
from meshd.protocol.snapshot.route import Forward, RetryPolicy
from tests.config.compiler.cases import WEB_PORTS, WEB_SIDECAR
from tests.support.builders.compiled import MESH_TCP, cluster, compiled, endpoints, listener, routes, selected_chain
from tests.support.builders.corpus import expectations
from tests.support.builders.resources import app_service, joined, mesh_config, peer_authentication, resource

MESH_HTTP = ("istio-http/1.1", "istio", "http/1.1")


PASS = "InboundPassthroughCluster"


@pytest.mark.parametrize(
    ("port", "tls", "protocols", "expected"),
    [
        (8080, True, MESH_HTTP, "mtls http inbound|8080||"),
        (8080, False, ("http/1.1",), "http inbound|8080||"),
        (8080, False, (), "http inbound|8080||"),
        (8080, True, ("h2", "http/1.1"), ""),
        (8080, True, (), ""),
        (90, True, ("h2", "http/1.1"), "tcp inbound|90||"),
        (70, True, ("h2", "http/1.1"), "tcp inbound|70||"),
        (90, True, MESH_TCP, "mtls tcp inbound|90||"),
        (90, False, ("http/1.1",), "tcp inbound|90||"),
        (70, True, MESH_HTTP, "mtls http inbound|70||"),
        (70, True, MESH_TCP, "mtls tcp inbound|70||"),
        (70, False, ("h2c",), "http inbound|70||"),
        (70, False, (), "tcp inbound|70||"),
        (12345, False, (), f"tcp {PASS}"),
        (12345, False, ("http/1.1",), f"http {PASS}"),
        (12345, True, MESH_HTTP, f"mtls http {PASS}"),
        (15006, False, ("http/1.1",), "tcp BlackHoleCluster"),
    ],
)
def test_permissive(port: int, *, tls: bool, protocols: tuple[str, ...], expected: str) -> None:
    assert selected_chain(compiled(WEB_PORTS, WEB_SIDECAR), port, tls=tls, protocols=protocols) == expected


@pytest.mark.parametrize(
    ("port", "tls", "protocols", "expected"),
    [
        (8080, True, MESH_HTTP, "mtls http inbound|8080||"),
        (8080, True, (), "mtls http inbound|8080||"),
        (8080, False, ("http/1.1",), ""),
        (90, True, (), "mtls tcp inbound|90||"),
        (90, False, (), ""),
        (70, True, (), "mtls tcp inbound|70||"),
        (70, False, (), ""),
        (12345, False, (), ""),
        (12345, True, MESH_TCP, f"mtls tcp {PASS}"),
    ],
)
def test_strict(port: int, *, tls: bool, protocols: tuple[str, ...], expected: str) -> None:
    snapshot = compiled(WEB_PORTS + peer_authentication("{mtls: {mode: STRICT}}", "istio-system"), WEB_SIDECAR)
    assert selected_chain(snapshot, port, tls=tls, protocols=protocols) == expected


@pytest.mark.parametrize(
    ("port", "tls", "protocols", "expected"),
    [
        (8080, False, ("http/1.1",), "http inbound|8080||"),
        (8080, True, MESH_HTTP, "http inbound|8080||"),
        (90, True, MESH_TCP, "tcp inbound|90||"),
        (9000, True, MESH_TCP, f"mtls tcp {PASS}"),
        (9000, False, (), ""),
        (9001, False, (), f"tcp {PASS}"),
        # Its own HTTPS is bytes, though its client says http/1.1.
        (70, True, ("h2", "http/1.1"), "tcp inbound|70||"),
        (70, False, ("http/1.1",), "http inbound|70||"),
        (70, False, (), "tcp inbound|70||"),
    ],
)
def test_disable_and_a_port_that_is_not_served(
    port: int, *, tls: bool, protocols: tuple[str, ...], expected: str
) -> None:
    spec = "{selector: {matchLabels: {app: web}}, mtls: {mode: DISABLE}, portLevelMtls: {'9000': {mode: STRICT}}}"
    assert (
        selected_chain(compiled(WEB_PORTS + peer_authentication(spec), WEB_SIDECAR), port, tls=tls, protocols=protocols)
        == expected
    )


def test_the_applications_address_and_the_default_port() -> None:
    scope = ProxyAttributes(labels=(("app", "web"),), app_ports=(8080,), app_host="10.9.9.9")
    snapshot = compiled(WEB_PORTS, scope)
    assert endpoints(snapshot, "inbound|8080||") == (Endpoint("10.9.9.9", 8080),)
    assert listener(snapshot, "virtualInbound").default_destination_port == 8080
    assert cluster(snapshot, "inbound|8080||").discovery is Discovery.ENDPOINTS
    named = compiled(WEB_PORTS, attrs.evolve(scope, app_host="app.internal"))
    assert cluster(named, "inbound|8080||").discovery is Discovery.DNS


def test_a_sidecar_without_any_document_is_a_plain_proxy() -> None:
    snapshot = compiled("", ProxyAttributes(app_ports=(9999,)))
    assert selected_chain(snapshot, 9999, tls=False, protocols=("http/1.1",)) == "http inbound|9999||"
    assert selected_chain(snapshot, 9999, tls=False) == "tcp inbound|9999||"
    assert [table.name for table in snapshot.route_tables] == [
        "InboundPassthroughCluster",
        "http_proxy",
        "inbound|9999||",
    ]


def test_the_inbound_side_retries_what_never_reached_the_application() -> None:
    snapshot = compiled(WEB_PORTS, WEB_SIDECAR)
    (route,) = routes(snapshot, "inbound|8080||", "inbound|http|80")
    assert isinstance(route.action, Forward)
    assert route.action.retry == RetryPolicy(attempts=2, on=("reset-before-request",), ignore_previous_hosts=False)
    (grpc,) = routes(snapshot, "inbound|60||", "inbound|http|60")
    assert isinstance(grpc.action, Forward)
    assert grpc.action.retry is None
    assert cluster(snapshot, "inbound|60||").http2
    assert not cluster(snapshot, "inbound|8080||").http2


REGISTERED = """
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: w, annotations: {meshd.dev/inbound-port: "31006", meshd.dev/app-port: "%s"}}
spec: {address: 127.0.0.1, labels: {app: web}, ports: {http: %s}}
"""


def protocols_of(text: str, scope: ProxyAttributes) -> dict[str, bool]:
    """Inbound clusters, and whether their port is read as HTTP in any case."""
    snapshot = compiled(text, scope)
    names = [each.name for each in snapshot.clusters if each.name.startswith("inbound|")]
    return {name: selected_chain(snapshot, int(name.split("|")[1]), tls=False).startswith("http") for name in names}


def test_whose_ports_are_served() -> None:
    selecting = app_service("web", "{port: 80, name: http}")
    # One port on either side: that is the one, whatever the numbers.
    assert protocols_of(selecting, ProxyAttributes(labels=(("app", "web"),), app_ports=(4711,))) == {
        "inbound|4711||": True
    }
    assert protocols_of(selecting, ProxyAttributes(labels=(("app", "other"),), app_ports=(4711,))) == {
        "inbound|4711||": False
    }
    # A control plane that does not know the application's ports takes the service's word.
    assert protocols_of(selecting, ProxyAttributes(labels=(("app", "web"),))) == {"inbound|80||": True}
    # By its own registration, where names decide.
    by_name = selecting.replace("name: http}", "name: http, targetPort: 1}, {port: 81, name: tcp}")
    registered = by_name + REGISTERED % ("4711", "4711")
    scope = ProxyAttributes(labels=(("app", "web"),), app_ports=(4711,))
    assert protocols_of(by_name, scope) == {"inbound|4711||": False}
    assert protocols_of(registered, scope) == {"inbound|4711||": False}
    at_home = ProxyAttributes(labels=(("app", "web"),), app_ports=(4711,), address="127.0.0.1")
    assert protocols_of(registered, at_home) == {"inbound|4711||": True}


def test_another_workload_on_the_same_machine_is_not_this_one() -> None:
    text = app_service("web", "{port: 80, name: http}")
    scope = ProxyAttributes(labels=(("app", "mine"),), app_ports=(5000,), address="127.0.0.1")
    assert protocols_of(text + REGISTERED % ("4711", "4711"), scope) == {"inbound|5000||": False}


def test_a_port_of_several_services_is_the_oldest_ones() -> None:
    text = joined(
        resource("Service", "aaa", "{selector: {app: web}, ports: [{port: 8080, name: web}]}"),
        resource("Service", "bbb%s", "{selector: {app: web}, ports: [{port: 80, targetPort: 8080, name: http}]}"),
    )
    scope = ProxyAttributes(labels=(("app", "web"),), app_ports=(8080,))
    assert protocols_of(text % "", scope) == {"inbound|8080||": False}
    old = ', creationTimestamp: "2020-01-01T00:00:00Z"'
    assert protocols_of(text % old, scope) == {"inbound|8080||": True}
    snapshot = compiled(text % old, scope)
    (table,) = (each for each in snapshot.route_tables if each.name == "inbound|8080||")
    assert [(host.name, host.service) for host in table.virtual_hosts] == [
        ("inbound|http|80", "bbb.default.svc.cluster.local")
    ]


@pytest.mark.corpus
def test_istios_simulations_of_peer_authentication() -> None:
    """Those cases that need no Sidecar resource."""
    cases = expectations("simulation")["cases"]
    checked = 0
    for case in cases:
        if not case["test"].startswith("TestPeerAuthentication") or "kind: Sidecar" in case["config"]:
            continue
        # Istio's proxy under test has this address.
        scope = ProxyAttributes(labels=tuple(case["proxy"]["labels"].items()), address="1.1.1.1")
        snapshot = compiled(case["config"], scope)
        for each in case["calls"]:
            call, expected = each["Call"], each["Result"]
            tls = call["TLS"] != "plaintext"
            protocols = ((call["Alpn"],) if call.get("Alpn") else ()) if tls else ("http/1.1",)
            found = selected_chain(snapshot, call["Port"], tls=tls, protocols=protocols)
            where = f"{case['name']}: {each['Name']}"
            if expected.get("Error") == "no filter chains matched":
                assert found == "", where
            elif expected.get("Error") == "protocol error":
                # TLS on a chain that reads plaintext HTTP.
                assert found == f"http inbound|{call['Port']}||", where
            else:
                assert found.endswith(expected["ClusterMatched"]), where
            checked += 1
    assert checked >= 10


def test_the_limits_before_an_application() -> None:
    text = f"""{WEB_PORTS}{mesh_config("connectTimeout: 3s")}
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {{name: s}}
spec:
  inboundConnectionPool: {{http: {{http1MaxPendingRequests: 7, http2KeepAlive: {{interval: 10s, timeout: 2s}}}}}}
  ingress:
  - port: {{number: 9080, protocol: HTTP, name: a}}
  - port: {{number: 9090, protocol: HTTP, name: b}}
    connectionPool: {{tcp: {{connectTimeout: 1s, maxConnections: 5}}}}
"""
    found = [cluster(compiled(text, WEB_SIDECAR), f"inbound|{port}||") for port in (9080, 9090)]
    assert [each.limits.connect_timeout for each in found] == [3.0, 1.0]
    assert [each.limits.breakers() for each in found] == [{"max_pending_requests": 7}, {"max_connections": 5}]
    assert [each.pings for each in found] == [(10.0, 2.0), (0.0, 0.0)]


@pytest.mark.parametrize("mode", ["STRICT", "PERMISSIVE", "DISABLE"])
def test_the_certificate_of_a_port_applies_only_without_mutual_tls(mode: str) -> None:
    tls = {"mode": "SIMPLE", "serverCertificate": "/site.pem", "privateKey": "/key.pem"}
    port = {"port": {"number": 8080, "protocol": "HTTPS", "name": "a"}, "defaultEndpoint": "0.0.0.0:80", "tls": tls}
    text = resource("Sidecar", "a", {"workloadSelector": {"labels": {"app": "web"}}, "ingress": [port]})
    listeners = compiled(text + peer_authentication(f"{{mtls: {{mode: {mode}}}}}"), WEB_SIDECAR).listeners
    assert ("/site.pem" in repr(listeners)) == (mode == "DISABLE")
    assert any(chain.strict for each in listeners for chain in each.every_chain) == (mode == "STRICT")
