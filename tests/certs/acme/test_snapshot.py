"""What automatic certificates add to the snapshot of a gateway."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from meshd.certs.acme.snapshot import (
    SnapshotAdditions,
    hosts_without_certificate,
    problem_of_host,
    serves_plain_http,
    with_additions,
)
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.matching import select_virtual_host
from meshd.protocol.snapshot.root import SecretRef, Snapshot
from meshd.protocol.snapshot.route import VirtualHost
from tests.support.builders.compiled import GATEWAY
from tests.support.builders.resources import resource

HTTPS = "port: {number: 443, name: https, protocol: HTTPS}"
HTTP = "port: {number: 80, name: http, protocol: HTTP}"


def gateway(*servers: str) -> Snapshot:
    listed = ", ".join(f"{{{server}}}" for server in servers)
    text = resource("Gateway", "site", f"{{selector: {{istio: ingressgateway}}, servers: [{listed}]}}")
    text += resource(
        "VirtualService", "site", "{hosts: ['*'], gateways: [site], http: [{directResponse: {status: 200}}]}"
    )

    def documents() -> Iterator[Document]:
        for entry in read_entries(Loader(without_certificate=None), text, "site.yaml"):
            assert entry.document is not None, entry.findings
            yield entry.document

    return compile_snapshot(Mesh.of(tuple(documents())), GATEWAY)


def chain(snapshot: Snapshot, name: str, alpn: str = "h2") -> str:
    (listener,) = (each for each in snapshot.listeners if each.port == 443)
    summary = ConnectionProperties(443, name, "tls", (alpn,))
    found = select_chain(listener, summary)
    return found.tls.certificate if found is not None and found.tls is not None else ""


def plain_host(snapshot: Snapshot, name: str) -> VirtualHost | None:
    table = next(each for each in snapshot.route_tables if each.name == "http.80")
    return select_virtual_host(table, name.encode())


def test_each_host_has_its_own_certificate() -> None:
    compiled = gateway(f"{HTTPS}, hosts: [a.example, b.example], tls: {{mode: SIMPLE}}")
    assert hosts_without_certificate(compiled) == ("a.example", "b.example")
    found = with_additions(compiled, SnapshotAdditions({"a.example": "1"}))
    assert [chain(found, name) for name in ("a.example", "b.example", "c.example")] == [
        "acme:a.example",
        "acme:b.example",
        "",
    ]
    assert found.secrets == (SecretRef("acme:a.example", "1"),)
    names = [each.name for listener in found.listeners for each in listener.chains]
    assert len(set(names)) == len(names)


def test_a_version_for_each_state() -> None:
    compiled = gateway(f"{HTTPS}, hosts: [a.example], tls: {{mode: SIMPLE}}")
    states = (
        SnapshotAdditions(),
        SnapshotAdditions({"a.example": "1"}),
        SnapshotAdditions({"a.example": "2"}),
        SnapshotAdditions(tls_challenges={"a.example": "1"}),
        SnapshotAdditions(http_challenges=(("token", "text"),)),
        SnapshotAdditions(redirect=False),
    )
    assert len({with_additions(compiled, each).version for each in states}) == len(states)


def test_only_the_authority_gets_the_certificate_of_a_challenge() -> None:
    compiled = gateway(f"{HTTPS}, hosts: [a.example], tls: {{mode: SIMPLE}}")
    found = with_additions(compiled, SnapshotAdditions(tls_challenges={"a.example": "1"}))
    assert chain(found, "a.example") == "acme:a.example"
    assert chain(found, "a.example", "acme-tls/1") == "acme:challenge:a.example"
    assert chain(found, "b.example", "acme-tls/1") == ""


def test_port_80_redirects() -> None:
    found = with_additions(gateway(f"{HTTPS}, hosts: [a.example], tls: {{mode: SIMPLE}}"), SnapshotAdditions())
    host = plain_host(found, "a.example")
    assert host is not None
    assert (host.require_tls, host.tls_status) == (True, 308)
    assert plain_host(found, "b.example") is None
    assert serves_plain_http(found)


@pytest.mark.parametrize(
    ("plain", "redirected"),
    [
        ("hosts: [a.example]", False),
        ("hosts: ['*']", False),
        ("hosts: [b.example]", True),
        ("hosts: [a.example], tls: {httpsRedirect: true}", True),
    ],
)
def test_the_configuration_decides_about_port_80(plain: str, redirected: bool) -> None:
    compiled = gateway(f"{HTTPS}, hosts: [a.example], tls: {{mode: SIMPLE}}", f"{HTTP}, {plain}")
    found = with_additions(compiled, SnapshotAdditions())
    host = plain_host(found, "a.example")
    assert host is not None
    assert host.require_tls is redirected
    other = plain_host(found, "b.example")
    assert other is None or not other.require_tls


def test_no_redirect_to_another_port() -> None:
    compiled = gateway("port: {number: 8443, name: https, protocol: HTTPS}, hosts: [a.example], tls: {mode: SIMPLE}")
    found = with_additions(compiled, SnapshotAdditions())
    assert [each.port for each in found.listeners] == [8443]


def test_other_servers_do_not_change() -> None:
    compiled = gateway(f"{HTTPS}, hosts: [a.example], tls: {{mode: SIMPLE, credentialName: own}}")
    assert with_additions(compiled, SnapshotAdditions()) is compiled


def test_servers_that_verify_clients() -> None:
    compiled = gateway(f"{HTTPS}, hosts: [a.example], tls: {{mode: MUTUAL, caCertificates: /ca.pem}}")
    found = with_additions(compiled, SnapshotAdditions(tls_challenges={"a.example": "1"}))
    (listener,) = (each for each in found.listeners if each.port == 443)
    settings = [each.tls for each in listener.chains if each.tls is not None]
    assert [each.require_client_certificate for each in settings] == [True, False]


@pytest.mark.parametrize(
    ("host", "problem"),
    [
        ("a.example", ""),
        ("xn--mnchen-3ya.de", ""),
        ("*", "wildcard"),
        ("*.a.example", "wildcard"),
        ("10.0.0.1", "name"),
    ],
)
def test_hosts_that_no_authority_can_verify(host: str, problem: str) -> None:
    assert problem in problem_of_host(host)
    assert bool(problem) == bool(problem_of_host(host))
