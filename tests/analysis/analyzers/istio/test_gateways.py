"""Gateways."""

from __future__ import annotations

import base64
from datetime import UTC, datetime

import pytest
import trustme

from meshd.analysis.analyzers.istio.gateways import (
    check_credentials,
    check_workload_ports,
    conflicting_gateways,
    duplicate_certificates,
)
from tests.support.builders.analyzers import deployment, istio, join, pod, service, sorted_findings, summaries

MINE = "gate: mine"


def gateway(
    name: str, port: int = 80, hosts: str = '"*"', *, selector: str = MINE, tls: str = "", ns: str = "default"
) -> str:
    protocol = "HTTPS" if tls else "HTTP"
    extra = f", tls: {{{tls}}}" if tls else ""
    server = f"{{port: {{name: p, number: {port}, protocol: {protocol}}}, hosts: [{hosts}]{extra}}}"
    return istio("Gateway", name, f"{{selector: {{{selector}}}, servers: [{server}]}}", namespace=ns)


POD = pod("gate", MINE)
NO_PORT = ["IST0162 Gateway default/g 4"]


def test_a_gateway_without_a_workload() -> None:
    [finding] = sorted_findings(check_workload_ports, gateway("g"))
    assert (finding.code, finding.message) == (
        "IST0101",
        "no workload has the labels gate=mine, so no gateway serves this Gateway resource",
    )
    assert summaries(check_credentials, gateway("g")) == ["IST0101 Gateway default/g 4"]


@pytest.mark.parametrize(
    ("port", "target", "number", "expected"),
    [
        (80, "8080", 80, []),
        (80, "8080", 8080, []),
        (80, "8080", 81, NO_PORT),
        (80, "http", 80, []),
        (80, "http", 81, NO_PORT),
    ],
)
def test_ports_of_services(port: int, target: str, number: int, expected: list[str]) -> None:
    front = service("s", f"{{port: {port}, targetPort: {target}}}", selector=MINE)
    assert summaries(check_workload_ports, gateway("g", number), POD, front) == expected


def test_services_elsewhere_and_for_others_do_not_count() -> None:
    others = [
        service("s", "{port: 80}", selector=MINE, namespace="other"),
        service("t", "{port: 80}", selector="gate: yours"),
        service("u", "{port: 80, protocol: UDP}", selector=MINE),
    ]
    assert summaries(check_workload_ports, gateway("g"), POD, *others) == NO_PORT


def test_a_port_is_told_once() -> None:
    server = '{port: {name: %s, number: 80, protocol: HTTP}, hosts: ["%s.example.com"]}'
    two = istio("Gateway", "g", f"{{selector: {{{MINE}}}, servers: [{server % ('a', 'a')}, {server % ('b', 'b')}]}}")
    assert summaries(check_workload_ports, two, POD) == NO_PORT


def test_the_ingress_gateway_is_there_though_nobody_says_so() -> None:
    usual = "istio: ingressgateway"
    for number in (80, 443, 8080, 8443, 31400):
        assert summaries(check_workload_ports, gateway("g", number, selector=usual)) == []
    assert summaries(check_workload_ports, gateway("g", 8003, selector=usual)) == NO_PORT
    own = deployment("ingress", usual, namespace="istio-system")
    front = service("ingress", "{port: 8003}", selector=usual, namespace="istio-system")
    assert summaries(check_workload_ports, gateway("g", 8003, selector=usual), own, front) == []
    assert summaries(check_workload_ports, gateway("g", 80, selector=usual), own, front) == []
    itself = front.replace("name: ingress,", "name: istio-ingressgateway,")
    assert summaries(check_workload_ports, gateway("g", 80, selector=usual), own, itself) == NO_PORT
    assert summaries(check_workload_ports, gateway("g", 80, selector=usual), itself) == NO_PORT
    labelled = pod("p", "gate: mine, istio: ingressgateway", namespace="istio-system")
    assert summaries(check_workload_ports, gateway("g", 80, selector="gate: mine"), labelled) == []
    elsewhere = pod("p", usual, namespace="prod")
    assert summaries(check_workload_ports, gateway("g", 80, selector=usual), elsewhere) == []
    mine = (gateway("g", 80, selector="gate: mine"), pod("p", "gate: mine, istio: ingressgateway"))
    assert summaries(check_workload_ports, *mine) == NO_PORT


def test_a_deployment_without_any_service_may_be_reached_otherwise() -> None:
    assert summaries(check_workload_ports, gateway("g"), deployment("d", MINE)) == []


def secret(name: str, namespace: str = "default", **data: bytes) -> str:
    inner = ", ".join(f"{key}: {base64.b64encode(value).decode()}" for key, value in data.items())
    return f"apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}, namespace: {namespace}}}\ndata: {{{inner}}}\n"


SIMPLE = "mode: SIMPLE, credentialName: cert"
HTTPS = gateway("g", 443, tls=SIMPLE)
NOW = datetime.now(UTC)


@pytest.fixture(scope="module")
def material() -> tuple[bytes, bytes]:
    leaf = trustme.CA().issue_cert("a.example.com")
    return leaf.cert_chain_pems[0].bytes(), leaf.private_key_pem.bytes()


def test_secrets_stand_where_the_gateway_runs(material: tuple[bytes, bytes]) -> None:
    certificate, key = material
    here = secret("cert", **{"tls.crt": certificate, "tls.key": key})
    assert summaries(check_credentials, HTTPS, POD, here, now=NOW) == []
    assert summaries(check_credentials, HTTPS, POD, secret("cert", cert=certificate, key=key), now=NOW) == []
    elsewhere = here.replace("namespace: default", "namespace: other")
    assert summaries(check_credentials, HTTPS, POD, elsewhere) == ["IST0101 Gateway default/g 4"]
    there = gateway("g", 443, tls=SIMPLE, ns="other")
    assert summaries(check_credentials, there, POD, here, now=NOW) == []


def test_every_namespace_with_such_a_gateway_needs_the_secret(material: tuple[bytes, bytes]) -> None:
    certificate, key = material
    here = secret("cert", **{"tls.crt": certificate, "tls.key": key})
    both = join(HTTPS, POD, POD.replace("namespace: default", "namespace: other"))
    [finding] = sorted_findings(check_credentials, both, here, now=NOW)
    assert 'no Secret "cert" in namespace other' in finding.message
    there = here.replace("namespace: default", "namespace: other")
    assert summaries(check_credentials, both, here, there, now=NOW) == []


def test_a_secret_may_be_named_with_its_namespace(material: tuple[bytes, bytes]) -> None:
    certificate, key = material
    there = secret("cert", "other", **{"tls.crt": certificate, "tls.key": key})
    named = gateway("g", 443, tls="mode: SIMPLE, credentialName: other/cert")
    assert summaries(check_credentials, named, POD, there, now=NOW) == []
    assert summaries(check_credentials, named, POD, now=NOW) == ["IST0101 Gateway default/g 4"]


def test_secrets_that_are_of_no_use(material: tuple[bytes, bytes]) -> None:
    certificate, key = material
    cases = {
        "no certificate": {"tls.key": key},
        "no private key": {"tls.crt": certificate},
        "cannot be read": {"tls.crt": b"nonsense", "tls.key": key},
    }
    for why, data in cases.items():
        [finding] = sorted_findings(check_credentials, HTTPS, POD, secret("cert", **data), now=NOW)
        assert finding.code == "IST0161"
        assert why in finding.message
    whole = secret("cert", **{"tls.crt": certificate, "tls.key": key})
    for year, why in ((3100, "has expired"), (1990, "is not valid yet")):
        [finding] = sorted_findings(check_credentials, HTTPS, POD, whole, now=datetime(year, 1, 1, tzinfo=UTC))
        assert why in finding.message
    assert summaries(check_credentials, HTTPS, POD, whole) == []


def test_the_same_certificate_in_two_gateways() -> None:
    one, two = gateway("one", 443, tls=SIMPLE), gateway("two", 443, tls=SIMPLE)
    assert summaries(duplicate_certificates, one, two) == [
        "IST0138 Gateway default/one 3",
        "IST0138 Gateway default/two 8",
    ]
    narrower = gateway("two", 443, tls=SIMPLE, selector=f"{MINE}, more: x")
    assert summaries(duplicate_certificates, one, narrower) == ["IST0138 Gateway default/one 3"]
    assert summaries(duplicate_certificates, one, gateway("two", 443, tls=SIMPLE.replace("cert", "other"))) == []
    assert summaries(duplicate_certificates, one, gateway("two", 443, tls=SIMPLE, selector="gate: yours")) == []
    files = "mode: SIMPLE, serverCertificate: /a, privateKey: /b"
    assert len(summaries(duplicate_certificates, gateway("one", 443, tls=files), gateway("two", 443, tls=files))) == 2
    assert summaries(duplicate_certificates, gateway("one", 443, tls=files), gateway("two", 443, tls=files + "x")) == []


BOTH = ["IST0145 Gateway default/one 4", "IST0145 Gateway default/two 9"]


@pytest.mark.parametrize(
    ("one", "two", "expected"),
    [
        ({}, {}, BOTH),
        ({}, {"port": 81}, []),
        ({"hosts": "a.example.com"}, {"hosts": "b.example.com"}, []),
        ({"hosts": "a.example.com"}, {"hosts": "b.example.com, a.example.com"}, BOTH),
        ({"hosts": '"*.example.com"'}, {"hosts": "b.example.com"}, []),
        ({"hosts": '"*.example.com"'}, {"hosts": '"*.example.com"'}, BOTH),
        ({"selector": "gate: mine, more: x"}, {}, []),
        ({"selector": "gate: yours"}, {}, []),
        ({"hosts": "x/a.example.com"}, {"hosts": "x/a.example.com"}, BOTH),
        ({"hosts": "x/a.example.com"}, {"hosts": "a.example.com"}, []),
    ],
)
def test_conflicts(one: dict[str, object], two: dict[str, object], expected: list[str]) -> None:
    assert summaries(conflicting_gateways, gateway("one", **one), gateway("two", **two)) == expected


def test_a_workload_that_two_selectors_mean() -> None:
    two = (gateway("one"), gateway("two", selector="gate: mine, more: x"))
    assert summaries(conflicting_gateways, *two, pod("p", "gate: mine, more: x")) == BOTH
    assert summaries(conflicting_gateways, *two, POD) == []


def test_gateways_at_addresses_of_their_own() -> None:
    here, there = (
        gateway(name).replace("hosts:", f"bind: {at}, hosts:")
        for name, at in (("one", "127.0.0.1"), ("two", "127.0.0.2"))
    )
    assert summaries(conflicting_gateways, here, there) == []
    assert summaries(conflicting_gateways, here, there.replace("0.0.2", "0.0.1")) == BOTH


def test_gateways_conflict_across_namespaces() -> None:
    source = join(gateway("one"), gateway("two", ns="other"))
    assert [each.message.partition(":")[0] for each in sorted_findings(conflicting_gateways, source)] == [
        "overlaps with other/two",
        "overlaps with default/one",
    ]


def test_a_gateway_does_not_conflict_with_itself() -> None:
    server = "{port: {name: %s, number: 80, protocol: HTTP}, hosts: [a.example.com]}"
    two = istio("Gateway", "g", f"{{selector: {{{MINE}}}, servers: [{server % 'a'}, {server % 'b'}]}}")
    assert summaries(conflicting_gateways, two) == []


@pytest.mark.parametrize(
    ("other", "level"),
    [
        (gateway("two", ns="other"), "Info"),
        (gateway("two").replace("hosts:", "tls: {httpsRedirect: true}, hosts:"), "Warning"),
        (gateway("two", tls=SIMPLE), "Error"),
    ],
)
def test_servers_for_plain_http_are_merged(other: str, level: str) -> None:
    assert [each.level for each in sorted_findings(conflicting_gateways, gateway("one"), other)] == [level, level]
