"""Certificates of Gateways, Ingresses and DestinationRules that somebody refuses, now or soon."""

from __future__ import annotations

import textwrap
from pathlib import Path

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.analysis.analyzers.cert_files import read_certificates_and_keys
from meshd.analysis.analyzers.context import AnalyzerContext, AnalyzerFunction
from meshd.analysis.analyzers.meshd.certificates import (
    check_client_certificates,
    check_gateway_certificates,
    check_ingress_certificates,
    check_listener_certificates,
)
from meshd.analysis.analyzers.registry import analyze
from tests.analysis.analyzers.certificates import CA, NOW, OLD_CA, TIME, gateway, secret
from tests.support.builders.analyzers import context_of, rule
from tests.support.builders.pki import DAY, make_ca, make_crl
from tests.support.builders.resources import kubernetes_gateway, resource, route_to


def found(run: AnalyzerFunction, *sources: str, files: dict[str, str] | None = None) -> list[str]:
    """The code, the line and the message of each finding."""
    known = context_of(*sources)
    reader = (files or {}).get
    context = AnalyzerContext.of(known.documents, now=TIME, read_file=lambda path: reader(path, ""))
    return [f"{each.code} {each.origin.line} {each.message}" for each in run(context)]


def codes(run: AnalyzerFunction, *sources: str, files: dict[str, str] | None = None) -> list[str]:
    return [each.partition(" ")[0] for each in found(run, *sources, files=files)]


def test_a_good_certificate() -> None:
    assert found(check_gateway_certificates, gateway(), secret()) == []


def test_each_problem_of_a_secret() -> None:
    [expired] = found(check_gateway_certificates, gateway(), secret(end=-DAY))
    assert expired == (
        "IST0161 10 the Secret default/cert is not usable: its certificate has expired (at 2027-01-14T08:00:00Z)"
    )
    [soon] = found(check_gateway_certificates, gateway(), secret(end=3 * DAY))
    assert soon.startswith(
        "MD0141 10 the certificate of the Secret default/cert expires soon (at 2027-01-18T08:00:00Z)"
    )
    [host] = found(check_gateway_certificates, gateway(), secret(dns="www.example.org"))
    assert host.startswith(
        "MD0142 10 the certificate of the Secret default/cert is valid for www.example.org, but not valid for shop.example.com"
    )
    [key] = found(check_gateway_certificates, gateway(), secret(key=CA.issue(dns=["x"]).key_pem))
    assert key.startswith("MD0140 10 the Secret default/cert: its private key belongs to another certificate")


def test_an_intermediate_that_another_secret_has() -> None:
    middle = make_ca("Example Issuing CA", parent=CA, not_before=NOW - DAY, not_after=NOW + 900 * DAY)
    assert codes(check_gateway_certificates, gateway(), secret(ca=middle)) == []
    assert codes(check_gateway_certificates, gateway(), secret(ca=middle), secret("other", roots=middle.pem)) == [
        "MD0143"
    ]


def test_the_running_mesh_reports_it_too() -> None:
    documents = context_of(gateway(), secret(end=-DAY)).documents
    assert [each.code for each in analyze(documents, now=TIME) if each.code == "IST0161"] == ["IST0161"]
    assert [each.code for each in analyze(documents) if each.code == "IST0161"] == []


def test_a_certificate_that_is_only_for_servers() -> None:
    public = secret(usages=(ExtendedKeyUsageOID.SERVER_AUTH,))
    assert codes(check_gateway_certificates, gateway(), public) == []
    mutual = rule("{host: a.example.com, trafficPolicy: {tls: {mode: MUTUAL, credentialName: cert}}}")
    assert codes(check_client_certificates, mutual, public) == ["MD0350"]
    spec = "{gatewayClassName: istio, listeners: [{name: a, port: 80, protocol: HTTP}], tls: {backend: BACKEND}}"
    door = resource("Gateway", "door", spec.replace("BACKEND", "{clientCertificateRef: {name: cert}}"))
    door = door.replace("networking.istio.io", "gateway.networking.k8s.io")
    assert codes(check_listener_certificates, door, public) == ["MD0350"]
    assert codes(check_listener_certificates, door, secret()) == []


def test_a_secret_of_another_namespace() -> None:
    here, there = secret(end=-DAY, namespace="one"), secret(end=-DAY, namespace="two")
    assert codes(check_gateway_certificates, gateway(), here) == ["IST0161"]
    # The gateway may read either of them.
    assert codes(check_gateway_certificates, gateway(), here, there) == []
    named = gateway("mode: SIMPLE, credentialName: one/cert")
    assert codes(check_gateway_certificates, named, here, there) == ["IST0161"]
    usual = secret(namespace="istio-system")
    assert codes(check_gateway_certificates, gateway(), here, usual) == []


def virtual_service(host: str) -> str:
    return route_to("shop", host, "shop", gateway="door")


def test_a_wildcard_stands_for_the_hosts_with_routes() -> None:
    both = gateway(hosts="*")
    assert codes(check_gateway_certificates, both, secret()) == []
    assert codes(check_gateway_certificates, both, secret(), virtual_service("shop.example.com")) == []
    assert codes(check_gateway_certificates, both, secret(), virtual_service("www.example.com")) == ["MD0142"]
    other = gateway(hosts="www.example.com").replace("name: door", "name: other")
    own = secret("own", dns="www.example.com")
    other = other.replace("credentialName: cert", "credentialName: own")
    assert codes(check_gateway_certificates, both, secret(), virtual_service("www.example.com"), other, own) == []


def test_several_certificates_of_a_server() -> None:
    two = gateway("mode: SIMPLE, credentialNames: [cert, more]", "*.example.com")
    routes = virtual_service("www.example.com")
    assert codes(check_gateway_certificates, two, secret(), secret("more", dns="www.example.com"), routes) == []
    assert codes(check_gateway_certificates, two, secret(), secret("more", dns="a.example.org"), routes) == ["MD0142"]


def test_authorities_for_clients() -> None:
    mutual = gateway("mode: MUTUAL, credentialName: cert")
    assert codes(check_gateway_certificates, mutual, secret(roots=CA.pem)) == []
    assert codes(check_gateway_certificates, mutual, secret(roots=OLD_CA.pem)) == ["MD0140"]
    assert codes(check_gateway_certificates, gateway(), secret(roots=OLD_CA.pem)) == []
    assert codes(check_gateway_certificates, mutual, secret(), secret("cert-cacert", roots=OLD_CA.pem)) == ["MD0140"]


def test_files() -> None:
    made = CA.issue(dns=["shop.example.com"], not_before=NOW - 90 * DAY, not_after=NOW - DAY)
    tls = gateway("mode: SIMPLE, serverCertificate: /tls/cert.pem, privateKey: /tls/key.pem")
    assert found(check_gateway_certificates, tls) == []
    [finding] = found(
        check_gateway_certificates, tls, files={"/tls/cert.pem": made.chain_pem, "/tls/key.pem": made.key_pem}
    )
    assert finding.startswith("MD0140 10 the certificate of the file /tls/cert.pem has expired (at ")
    several = gateway("mode: MUTUAL, tlsCertificates: [{serverCertificate: /a, privateKey: /b}], caCertificates: /c")
    assert codes(check_gateway_certificates, several, files={"/a": made.chain_pem, "/c": OLD_CA.pem}) == [
        "MD0140",
        "MD0140",
    ]


def test_listeners_of_the_gateway_api() -> None:
    source = kubernetes_gateway(
        "door",
        "{name: https, port: 443, protocol: HTTPS, hostname: shop.example.com, tls: {certificateRefs: [{name: cert}]}}",
    )
    assert codes(check_listener_certificates, source, secret()) == []
    assert codes(check_listener_certificates, source, secret(dns="www.example.com")) == ["MD0142"]
    assert codes(check_listener_certificates, source, secret(end=3 * DAY)) == ["MD0141"]
    assert codes(check_listener_certificates, source, secret(end=-DAY)) == []  # "MD0076" has reported it.


def test_ingresses() -> None:
    spec = "{tls: [{hosts: [shop.example.com], secretName: cert}]}"
    source = resource("Ingress", "door", spec, annotations="{kubernetes.io/ingress.class: CLASS}")
    assert codes(check_ingress_certificates, source.replace("CLASS", "istio"), secret(end=-DAY)) == ["MD0140"]
    assert codes(check_ingress_certificates, source.replace("CLASS", "nginx"), secret(end=-DAY)) == []


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("tls", "expected"),
    [
        ("mode: MUTUAL, credentialName: cert", ["MD0140"]),
        ("mode: SIMPLE, credentialName: cert", []),
        ("mode: SIMPLE, credentialName: roots", ["MD0140"]),
        ("mode: SIMPLE, credentialName: roots, insecureSkipVerify: true", []),
        ("mode: MUTUAL, clientCertificate: /a, privateKey: /b, caCertificates: /c", ["MD0140", "MD0140"]),
        ("mode: ISTIO_MUTUAL", []),
    ],
)
def test_destination_rules(tls: str, expected: list[str]) -> None:
    made = CA.issue(dns=["x"], not_before=NOW - 90 * DAY, not_after=NOW - DAY)
    files = {"/a": made.chain_pem, "/b": made.key_pem, "/c": OLD_CA.pem}
    secrets = (secret(end=-DAY), secret("roots", roots=OLD_CA.pem))
    ruled = rule(f"{{host: a.example.com, trafficPolicy: {{tls: {{{tls}}}}}}}")
    assert codes(check_client_certificates, ruled, *secrets, files=files) == expected
    level = f"{{port: {{number: 443}}, tls: {{{tls}}}}}"
    ported = rule(f"{{host: a.example.com, trafficPolicy: {{portLevelSettings: [{level}]}}}}")
    assert codes(check_client_certificates, ported, *secrets, files=files) == expected


def test_the_reader_of_files(tmp_path: Path) -> None:
    (tmp_path / "cert.pem").write_text(CA.pem)
    (tmp_path / "note.txt").write_text("hello")
    assert read_certificates_and_keys(str(tmp_path / "cert.pem")) == CA.pem
    for other in ("note.txt", "missing", ".", "\0"):
        assert read_certificates_and_keys(str(tmp_path / other)) == ""


@pytest.mark.parametrize(("days", "expected"), [((-1,), ["MD0140"]), ((0.5,), ["MD0141"]), ((1,), []), ((-1, 1), [])])
def test_an_expired_revocation_list(days: tuple[int, ...], expected: list[str]) -> None:
    lists = "".join(make_crl(CA, now=NOW - 2 * DAY, next_update=NOW + each * DAY) for each in days)
    mutual = gateway("mode: MUTUAL, credentialName: cert")
    own_key = secret(roots=CA.root_pem) + f"  ca.crl: |\n{textwrap.indent(lists, '    ')}"
    assert codes(check_gateway_certificates, mutual, own_key) == expected
    assert codes(check_gateway_certificates, mutual, secret(roots=CA.root_pem + lists)) == expected
    files, tls = {"/ca": CA.root_pem, "/crl": lists}, "caCertificates: /ca, caCrl: /crl"
    with_files = gateway(f"mode: MUTUAL, serverCertificate: /a, privateKey: /b, {tls}")
    assert codes(check_gateway_certificates, with_files, files=files) == expected
    client = rule(f"{{host: a, trafficPolicy: {{tls: {{mode: SIMPLE, {tls}}}}}}}")
    assert codes(check_client_certificates, client, files=files) == expected
