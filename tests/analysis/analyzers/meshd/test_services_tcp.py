"""TCP ports that several services share: at sidecars, and at gateways."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.gateways import (
    ambiguous_destination_ports,
    shadowed_connection_rules,
)
from meshd.analysis.analyzers.meshd.services import shared_tcp_ports
from meshd.config.kinds.problems import Level
from tests.support.builders.analyzers import context_of, findings, service, virtual_service, workload

TCP = "{name: tcp, port: 5432}"
TWO = (service("db", TCP), service("other", TCP))


def summaries(*sources: str) -> list[str]:
    return [f"{each.level.value} {each.resource}" for each in findings(shared_tcp_ports, *sources)]


def test_two_databases() -> None:
    assert summaries(*TWO) == ["Info Service default/other"]
    assert summaries(*TWO, workload("w", "app: db")) == ["Warning Service default/other"]
    [finding] = findings(shared_tcp_ports, *TWO)
    assert "treats those for other and db as calls to unknown hosts" in finding.message


def test_services_that_a_sidecar_distinguishes() -> None:
    assert summaries(service("db", TCP), service("other", "{name: tcp, port: 5433}")) == []
    assert summaries(service("db", "{name: http, port: 80}"), service("other", "{name: http, port: 80}")) == []
    with_address = service("other", TCP).replace("{ports:", "{clusterIP: 10.0.0.1, ports:")
    assert summaries(service("db", TCP), with_address) == []
    namespace = "apiVersion: v1\nkind: Namespace\nmetadata: {name: default}\n"
    assert summaries(*TWO, namespace) == []


GATEWAY = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec:
  servers:
  - {port: {number: 5000, name: tcp, protocol: TCP}, hosts: ["*"]}
  - {port: {number: 5001, name: more, protocol: TCP}, hosts: ["*"]}
"""


def tcp(name: str, match: str) -> str:
    route = f"{match}route: [{{destination: {{host: {name}}}}}]"
    return virtual_service(route, hosts="'*'", kind="tcp", more="gateways: [door]", metadata=f"name: {name}")


def test_two_services_at_one_port_of_a_gateway() -> None:
    first = tcp("a", "match: [{port: 5000}], ")
    [finding] = findings(shadowed_connection_rules, GATEWAY, first, tcp("b", "match: [{port: 5000}], "))
    assert (finding.code, finding.resource) == ("MD0044", "VirtualService default/b")
    assert "tcp rule 0 is never used at port 5000 of gateway default/door: VirtualService default/a" in finding.message
    for other in ("match: [{port: 5001}], ", "match: [{gateways: [mesh]}], "):
        assert findings(shadowed_connection_rules, GATEWAY, first, tcp("b", other)) == []


def test_the_port_of_a_registered_service() -> None:
    ports = "{name: http, port: 80}, {name: more, port: 8080}"
    route = virtual_service("route: [{destination: {host: a}}]", hosts="a.example.com", more="gateways: [door]")
    door = GATEWAY.replace("number: 5001, name: more, protocol: TCP", "number: 443, name: more, protocol: HTTP")
    known = context_of(service("a", ports), route, door.replace("number: 5000, name: tcp", "number: 80, name: tcp"))
    registered = [attrs.evolve(each, marks=None) if each.kind == "Service" else each for each in known.documents]
    [finding] = ambiguous_destination_ports(AnalyzerContext.of(registered))
    assert (finding.code, finding.level) == ("IST0112", Level.ERROR)
    assert finding.message == (
        "a has several ports (80, 8080), but not port 443 of the gateway: set destination.port.number"
    )
    # Istio's analysis reports it.
    assert list(ambiguous_destination_ports(known)) == []


@pytest.mark.parametrize(("match", "expected"), [("", ["IST0112"]), ("match: [{gateways: [mesh]}], ", [])])
def test_the_port_of_a_registered_service_for_sidecars_and_a_gateway(match: str, expected: list[str]) -> None:
    route = virtual_service(
        f"{match}route: [{{destination: {{host: a}}}}]", hosts="a, a.example.com", more="gateways: [mesh, door]"
    )
    door = GATEWAY.replace("number: 5001, name: more, protocol: TCP", "number: 443, name: more, protocol: HTTP")
    known = context_of(service("a", "{name: http, port: 80}, {name: more, port: 8080}"), route, door)
    registered = [attrs.evolve(each, marks=None) if each.kind == "Service" else each for each in known.documents]
    found = list(ambiguous_destination_ports(AnalyzerContext.of(registered)))
    assert [each.code for each in found] == expected
    # The route works for sidecars, and `meshd apply` would refuse an error.
    assert all(each.level is Level.WARNING for each in found)
