"""Istio's rules of routing, each asked in several forms: which listener, chain, table, virtual host and cluster."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource


def service(name: str, port: str, more: str = "", **meta: str) -> str:
    return resource("Service", name, f"{{{more}ports: [{{{port}}}]}}", **meta)


def entry(host: str, port: str, more: str = "", **meta: str) -> str:
    about = {"name": host.strip("*.").replace(".", "-"), **meta}
    return resource("ServiceEntry", spec=f'{{hosts: ["{host}"], resolution: DNS, {more}ports: [{{{port}}}]}}', **about)


def rule(name: str, spec: str, **meta: str) -> str:
    return resource("VirtualService", name, f"{{{spec}}}", **meta)


def gateway(name: str, *servers: str, **meta: str) -> str:
    listed = ", ".join(f"{{{each}}}" for each in servers)
    return resource("Gateway", name, f"{{selector: {{istio: ingressgateway}}, servers: [{listed}]}}", **meta)


def asked(text: str, url: str, **result: Any) -> dict[str, Any]:
    """What one proxy decides; a sidecar's outbound side unless it is said."""
    question = ExplainRequest.of(
        {"mode": "outbound", "url": url, **{key.replace("_", "-"): each for key, each in result.items()}}
    )
    return explain(MeshConfiguration.of(documents(text)), question).to_json()


def cluster(text: str, url: str, **result: Any) -> str:
    return asked(text, url, **result)["cluster"]


HTTP = "number: 70, name: a, protocol: HTTP"
WEB = "web.default.svc.cluster.local"


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("text", "host", "virtual_host"),
    [
        (service("web", "port: 70, name: http"), "web.default.svc.cluster.local.", f"{WEB}:70"),
        (entry("api.example.com", HTTP), "api.example.com.", "api.example.com:70"),
        (entry("*.example.com", HTTP), "any.example.com.", "*.example.com:70"),
        (entry("API.example.com", HTTP), "api.Example.com.", "api.example.com:70"),
        (
            service("web", "port: 70, name: http")
            + service("other", "port: 70, name: http", f"type: ExternalName, externalName: {WEB}, "),
            "other.default.svc.cluster.local.",
            f"{WEB}:70",
        ),
    ],
)
def test_a_name_may_end_with_a_dot(text: str, host: str, virtual_host: str) -> None:
    assert asked(text, f"http://{host}:70/")["virtual_host"] == virtual_host


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("port", "http", "rest"),
    [
        ("port: 70, name: x, appProtocol: http-admin", "70", "PassthroughCluster"),
        ("port: 70, name: tcp, appProtocol: grpc-web-x", "70", "PassthroughCluster"),
        ("port: 70, name: http, appProtocol: tcp-x", "", f"outbound|70||{WEB}"),
        ("port: 70, name: http, appProtocol: x-http", "70", f"outbound|70||{WEB}"),
    ],
)
def test_app_protocol_counts_up_to_its_first_hyphen(port: str, http: str, rest: str) -> None:
    text = service("web", port)
    assert asked(text, "http://web:70/")["route_config"] == http
    assert cluster(text, "tcp://web:70") == rest


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("name", ["http", "tcp", "https-x", "grpc"])
def test_a_service_entry_s_port_without_a_protocol_is_sniffed_whatever_its_name(name: str) -> None:
    text = entry("a.com", f"number: 70, name: {name}")
    assert asked(text, "http://a.com:70/")["virtual_host"] == "a.com:70"
    assert cluster(text, "tcp://a.com:70") == "outbound|70||a.com"


def test_a_name_that_says_tls_still_tells_servers_apart() -> None:
    text = entry("a.com", "number: 443, name: tls") + entry("b.com", "number: 443, name: https-b")
    assert [cluster(text, f"https://{host}/") for host in ("a.com", "b.com", "c.com")] == [
        "outbound|443||a.com",
        "outbound|443||b.com",
        "outbound|443||a.com",
    ]


def test_address_ranges_of_sniffed_services_are_told_apart() -> None:
    text = entry("a.com", "number: 70, name: a", "addresses: [10.0.0.0/8], ")
    text += entry("b.com", "number: 70, name: a", "addresses: [10.1.0.0/16], ")
    assert cluster(text, "tcp://x:70", address="10.2.0.1") == "outbound|70||a.com"
    assert cluster(text, "tcp://x:70", address="10.1.0.1") == "outbound|70||b.com"


TCP = "number: 70, name: a, protocol: TCP"
OLD, YOUNG = '"2020-01-01T00:00:00Z"', '"2021-01-01T00:00:00Z"'


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("text", "first"),
    [
        (entry("b.com", TCP, name="a") + entry("a.com", TCP, name="b"), "a.com"),
        (entry("a.com", TCP, creationTimestamp=YOUNG) + entry("b.com", TCP, creationTimestamp=OLD), "b.com"),
        # What is not for everybody has the first rights.
        (entry("a.com", TCP) + entry("b.com", TCP, 'exportTo: ["."], '), "b.com"),
        (entry("a.com", TCP) + entry("b.com", TCP, "exportTo: [default], ", namespace="other"), "b.com"),
        (entry("a.com", TCP) + entry("b.com", TCP, 'exportTo: ["*"], ', namespace="other"), "a.com"),
    ],
)
def test_whose_bytes_they_are_when_nothing_tells_services_apart(text: str, first: str) -> None:
    assert cluster(text, "tcp://x:70") == f"outbound|70||{first}"


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("other", ["HTTP", "TCP", "TLS", "MySQL"])
def test_mongo_shares_an_address_with_nothing_that_would_need_sniffing(other: str) -> None:
    mongo, second = "number: 70, name: a, protocol: Mongo", f"number: 70, name: a, protocol: {other}"
    assert (
        cluster(entry("a.com", mongo) + entry("b.com", second), "http://b.com:70/", address="192.0.2.1")
        == "outbound|70||a.com"
    )
    served = cluster(entry("a.com", second) + entry("b.com", mongo), "tcp://b.com:70", address="192.0.2.1")
    assert served == ("outbound|70||a.com" if other in {"TCP", "MySQL"} else "PassthroughCluster")


def test_a_named_entry_warns_of_the_one_that_has_its_port() -> None:
    port = "number: 70, name: a, protocol: TCP"
    found = asked(entry("a.com", port) + entry("b.com", port), "tcp://b.com:70")
    assert found["cluster"] == "outbound|70||b.com"
    assert "captured connections go to a.com unless" in str(found)


TO_NEW = "http: [{route: [{destination: {host: new.com}}]}]"


ON_80 = service("any", "port: 80, name: http")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("others", "url", "expected"),
    [
        ("", "http://old.com/", "outbound|80||new.com"),
        ("", "http://a.old.com/", "outbound|80||new.com"),
        ("", "http://old.com:81/", "PassthroughCluster"),
        ("", "tcp://old.com:80", "PassthroughCluster"),
        (ON_80, "http://old.com/", "outbound|80||new.com"),
        # Beside a service of the same VirtualService, on its port.
        (service("web", "port: 81, name: http"), "http://old.com:81/", "outbound|81||new.com"),
        (service("other", "port: 81, name: http"), "http://old.com:81/", "PassthroughCluster"),
        # A service of other ports is nobody's on port 80.
        (ON_80 + service("web", "port: 81, name: http"), f"http://{WEB}/", "outbound|80||new.com"),
    ],
)
def test_a_virtual_service_for_a_host_that_is_no_service(others: str, url: str, expected: str) -> None:
    text = rule("v", f'hosts: [old.com, "*.old.com", {WEB}], {TO_NEW}')
    assert cluster(others + text, url) == expected


@pytest.mark.parametrize("host", ["Api.example.com", "*.Example.com"])
def test_the_case_of_a_host_does_not_matter(host: str) -> None:
    text = entry("api.EXAMPLE.com", HTTP) + rule("v", f'hosts: ["{host}"], {TO_NEW}')
    found = asked(text, "http://API.example.com:70/")
    assert (found["virtual_host"], found["cluster"]) == ("api.example.com:70", "outbound|70||new.com")


def test_an_alias_of_an_alias() -> None:
    text = service("web", "port: 70, name: http")
    text += service("two", "port: 70, name: http", f"type: ExternalName, externalName: {WEB}, ")
    text += service(
        "three", "port: 70, name: http", "type: ExternalName, externalName: two.default.svc.cluster.local, "
    )
    assert cluster(text, "http://three:70/") == f"outbound|70||{WEB}"
    assert cluster(
        text + rule("v", "hosts: [web], http: [{route: [{destination: {host: three}}]}]"), "http://two:70/"
    ) == (f"outbound|70||{WEB}")


@pytest.mark.parametrize(
    ("url", "meant"),
    [
        # Nobody listens for a name that stands for no service.
        ("http://out:70/", "PassthroughCluster"),
        # A rule's destination means what the name stands for, at the name's own port.
        ("http://web:70/", "outbound|71||www.example.org"),
        ("http://web:70/known", f"outbound|72||{WEB}"),
    ],
)
def test_an_alias_of_a_host_outside(url: str, meant: str) -> None:
    text = service("web", "port: 70, name: http")
    text += service("out", "port: 71, name: http", "type: ExternalName, externalName: www.example.org, ")
    text += service("same", "port: 72, name: http", f"type: ExternalName, externalName: {WEB}, ")
    known = "{match: [{uri: {prefix: /known}}], route: [{destination: {host: same}}]}"
    text += rule("v", f"hosts: [web], http: [{known}, {{route: [{{destination: {{host: out}}}}]}}]")
    assert cluster(text, url) == meant


def sidecar(egress: str) -> str:
    return resource("Sidecar", "s", f"{{egress: [{egress}]}}")


def test_egress_listeners_have_istio_s_names() -> None:
    text = entry("a.com", HTTP)
    proxy = sidecar('{port: {number: 7443, protocol: HTTP_PROXY, name: p}, hosts: ["*/*"]}')
    found = asked(text + proxy, "http://a.com:70/", address="127.0.0.1:7443")
    assert [found[key] for key in ("listener", "route_config", "cluster")] == [
        "0.0.0.0_7443",
        "7443",
        "outbound|70||a.com",
    ]
    bound = sidecar('{port: {number: 70, protocol: HTTP, name: p}, bind: 0.0.0.0, hosts: ["*/*"]}, {hosts: ["*/*"]}')
    assert asked(text + bound, "http://a.com:70/")["listener"] == "0.0.0.0_70"


def through(text: str, url: str, **result: Any) -> dict[str, Any]:
    return asked(text, url, mode="gateway", labels=["istio=ingressgateway"], **result)


SECURE = 'port: {number: 443, name: https, protocol: HTTPS}, hosts: ["a.com"], tls: {mode: SIMPLE, credentialName: a}'
PLAIN = 'port: {number: 443, name: http, protocol: HTTP}, hosts: ["*"]'


def test_plaintext_beside_tls_depends_on_which_came_first() -> None:
    to = rule("v", 'hosts: ["*"], gateways: [a, b], http: [{route: [{destination: {host: web, port: {number: 1}}}]}]')
    tls_first = gateway("a", SECURE) + gateway("b", PLAIN) + to
    assert through(tls_first, "https://a.com/")["route_config"] == "https.443.https.a.default"
    assert through(tls_first, "http://a.com:443/")["route_config"] == "http.443"
    plain_first = gateway("a", PLAIN) + gateway("b", SECURE) + to
    assert through(plain_first, "http://a.com:443/")["route_config"] == "http.443"
    assert through(plain_first, "https://a.com/")["verdict"] == "reset"


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("asks", ["sourceLabels: {app: x}", "sourceNamespace: x", "port: 70"])
@pytest.mark.parametrize(
    ("server", "section", "url"),
    [
        ("port: {number: 70, name: t, protocol: TCP}", "tcp: [{match: [{%s}]", "tcp://a.com:70"),
        (
            "port: {number: 70, name: t, protocol: TLS}, tls: {mode: PASSTHROUGH}",
            "tls: [{match: [{sniHosts: [a.com], %s}]",
            "https://a.com:70/",
        ),
    ],
)
def test_a_gateway_s_connections_are_not_asked_for_their_source(asks: str, server: str, section: str, url: str) -> None:
    text = gateway("a", f"{server}, hosts: [a.com]")
    text += rule("v", f"hosts: [a.com], gateways: [a], {section % asks}, route: [{{destination: {{host: b.com}}}}]}}]")
    assert through(text, url)["cluster"] == "outbound|70||b.com"


def test_a_virtual_service_has_the_routes_of_the_first_port_where_it_has_any() -> None:
    text = gateway(
        "a",
        "port: {number: 81, name: a, protocol: HTTP}, hosts: [a.com]",
        "port: {number: 82, name: b, protocol: HTTP}, hosts: [a.com]",
    )
    ports = "ports: [{port: 81, targetPort: 80, name: http-a}, {port: 82, targetPort: 80, name: http-b}]"
    text += resource("Service", "door", f"{{selector: {{istio: ingressgateway}}, {ports}}}", namespace="istio-system")
    text += rule(
        "v", "hosts: [a.com], gateways: [a], http: [{match: [{port: 82}], route: [{destination: {host: b.com}}]}]"
    )
    assert through(text, "http://a.com/")["cluster"] == "outbound|82||b.com"


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("resolution", ["STATIC", "DNS", "NONE"])
@pytest.mark.parametrize(("namespace", "port"), [("istio-system", 8080), ("default", 80)])
def test_a_gateway_listens_where_a_service_entry_of_its_own_leads(resolution: str, namespace: str, port: int) -> None:
    ports = "ports: [{number: 80, targetPort: 8080, name: http, protocol: HTTP}]"
    spec = f"{{hosts: [door.com], resolution: {resolution}, endpoints: [{{address: 1.1.1.1}}], {ports}}}"
    text = resource("ServiceEntry", "door", spec, namespace=namespace)
    text += gateway("a", "port: {number: 80, name: a, protocol: HTTP}, hosts: [a.com]")
    found = through(text, f"http://a.com:{port}/", proxy_ip="1.1.1.1")
    assert (found["listener"], found["route_config"]) == (f"0.0.0.0_{port}", f"http.{port}")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("redirect", "location"),
    [
        ("scheme: https, derivePort: FROM_PROTOCOL_DEFAULT", "https://a.com/x"),
        ("scheme: https, port: 443", "https://a.com/x"),
        ("scheme: https, port: 8443", "https://a.com:8443/x"),
        ("scheme: https, derivePort: FROM_REQUEST_PORT", "https://a.com:70/x"),
        ("authority: b.com, derivePort: FROM_PROTOCOL_DEFAULT", "http://b.com/x"),
        ("uri: /y", "http://a.com:70/y"),
    ],
)
def test_the_port_that_a_redirect_leads_to(redirect: str, location: str) -> None:
    text = entry("a.com", HTTP) + rule("v", f"hosts: [a.com], http: [{{redirect: {{{redirect}}}}}]")
    assert asked(text, "http://a.com:70/x")["location"] == location
