"""What is refused in place of an invalid resource, and what its finding and the proxies say about that."""

from __future__ import annotations

import pytest

from meshd.config.documents.merge import apply_source_set
from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.model.findings import SUBSTITUTE_IN_FORCE
from meshd.control.health.configuration import check_findings
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.snapshot.cluster import Discovery
from meshd.testing import Mesh
from tests.support.builders.compiled import SIDECAR, cluster, compile_for, endpoints
from tests.support.builders.documents import LOADER
from tests.support.builders.resources import gateway, mesh_config, resource, static_service

CLOSED = "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"
EGRESS = "egress: [{hosts: ['*/*', '~./ratings']}]"
TLS = "trafficPolicy: {tls: {mode: SIMPLE, caCertCredentialName: a}}"
TARGET = "targetRefs: [{group: '', kind: Service, name: reviews}]"
SERVER = "{port: {number: %d, name: p%d, protocol: %s}, hosts: [a.test], tls: {%s}}"


def invalid(kind: str, fields: str) -> str:
    return resource(kind, "a", f"{{{fields}, zzz: 1}}")


def words(text: str) -> str:
    findings = apply_source_set({}, SourceSet("files", read_entries(LOADER, text, "f.yaml"))).findings
    return "".join(each.message.partition("correct it, ")[2] for each in findings if each.code == SUBSTITUTE_IN_FORCE)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (invalid("DestinationRule", f"host: 'https://a.test:443', {TLS}"), "the proxies that would use its trafficPolicy refuse all calls of a.test"),
        (invalid("DestinationRule", "host: a.test, trafficPolicy: {tls: {mode: DISABLE}}"), ""),
        (invalid("DestinationRule", "host: a.test, trafficPolicy: {loadBalancer: {simple: RANDOM}}"), ""),
        (resource("DestinationRule", "a", '{host: a, trafficPolicy: {tls: {mode: SIMPLE, caCertificates: "/a\\n"}}}'), "only its valid parts apply"),
        (invalid("BackendTLSPolicy", TARGET), "proxies refuse the calls of reviews that it would encrypt"),
        (invalid("ServiceEntry", "hosts: ['*.a.test'], ports: [{number: 80, protocol: HTTP}]"), "it gives *.a.test no endpoints at port 80, so these calls fail"),
        (invalid("ServiceEntry", "hosts: [a.test], ports: [{number: 443, protocol: HTTPS}]"), ""),
        (invalid("ServiceEntry", "hosts: [a.test], addresses: [a], ports: [{number: 5432, protocol: TCP}]"), ""),
        (
            gateway(SERVER % (80, 80, "HTTP", "httpsRedirect: 'yes'") + ", " + SERVER % (443, 443, "HTTPS", "mode: MUTAL")),
            "port 80 only redirects to HTTPS for a.test, port 443 accepts no client for a.test",
        ),
        (gateway(SERVER % (80, 80, "HTTP", "httpsRedirect: false, zzz: 1")), ""),
        (invalid("Sidecar", CLOSED), "the sidecars that it selects refuse their calls of unknown hosts"),
        (invalid("Sidecar", f"{CLOSED}, {EGRESS}"), "the sidecars that it selects refuse all their outbound calls"),
        (invalid("Sidecar", EGRESS), "the sidecars that it selects refuse all their outbound calls if the mesh has REGISTRY_ONLY"),
        (
            invalid("Sidecar", "outboundTrafficPolicy: {mode: ALLOW_ANY}, ingress: [{port: {number: 443}, tls: {}}]"),
            "the sidecars that it selects refuse the requests that they get at port 443",
        ),
        (mesh_config("outboundTrafficPolicy: {mode: REGISTRY}"), "only its valid settings apply, and sidecars refuse calls of unknown hosts"),
        (mesh_config("{rootNamespace: root, zzz: 1}"), "only its valid settings apply"),
        (mesh_config("{outboundTrafficPolicy: {mode: ALLOW_ANY}, zzz: 1}"), ""),
        (invalid("PeerAuthentication", "mtls: {mode: STRICT}"), "proxies require mutual TLS wherever its mode is STRICT or unreadable"),
    ],
    ids=lambda value: "" if "\n" in value else value[:40],
)  # fmt: skip
def test_the_finding_describes_the_substitute(text: str, expected: str) -> None:
    assert words(text) == expected


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("kind", "fields"),
    [("DestinationRule", f"host: reviews, {TLS}"), ("BackendTLSPolicy", TARGET), ("Sidecar", f"{CLOSED}, {EGRESS}")],
)
async def test_a_refused_call_names_the_invalid_resource(mesh: Mesh, kind: str, fields: str) -> None:
    mesh.put(invalid(kind, fields))
    for name in ("reviews", "frontend"):
        mesh.service(name)
    answer = await mesh.call("frontend", "GET http://reviews/")
    assert answer.status == 503
    assert f"{kind} default/a " in answer.reason
    assert "is invalid" in answer.reason


async def test_a_list_of_hosts_closes_nothing_while_all_hosts_are_allowed(mesh: Mesh) -> None:
    mesh.put(invalid("Sidecar", EGRESS))
    for name in ("reviews", "frontend"):
        mesh.service(name)
    assert (await mesh.call("frontend", "GET http://reviews/")).status == 200


def test_a_closed_host_is_not_reached_at_the_address_that_the_client_chose() -> None:
    entry = resource("ServiceEntry", "a", "{hosts: [a.test], ports: [{number: 80, name: a, protocol: HTTP}]}")
    closed = cluster(
        compile_for(SIDECAR, entry + invalid("DestinationRule", f"host: a.test, {TLS}"), ()), "outbound|80||a.test"
    )
    assert closed.discovery is Discovery.ENDPOINTS


def test_an_invalid_rule_does_not_replace_an_older_valid_one() -> None:
    policy = "{host: b.test, trafficPolicy: {tls: {mode: SIMPLE}}}"
    older = resource("DestinationRule", "b", policy, creationTimestamp="2020-01-01T00:00:00Z")
    text = static_service("b.test") + older + invalid("DestinationRule", f"host: b.test, {TLS}")
    assert endpoints(compile_for(SIDECAR, text, ()), "outbound|80||b.test")


def test_the_host_of_an_invalid_entry_names_it() -> None:
    snapshot = compile_for(SIDECAR, invalid("ServiceEntry", "hosts: [a.test], ports: [{number: 80}]"), ())
    assert cluster(snapshot, "outbound|80||a.test").health_problem == "ServiceEntry default/a is invalid: correct it"
    assert not endpoints(snapshot, "outbound|80||a.test")


def test_the_check_shows_what_an_error_has_closed() -> None:
    findings = apply_source_set(
        {}, SourceSet("files", read_entries(LOADER, invalid("Sidecar", CLOSED), "f.yaml"))
    ).findings
    line = check_findings([FindingRow(**finding.to_json()) for finding in findings])
    assert line.details[-1].endswith("refuse their calls of unknown hosts")
