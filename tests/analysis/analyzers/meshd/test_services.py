"""ServiceEntries beside each other and beside Services."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.services import (
    conflicting_route_kinds,
    overlapping_hosts,
    server_first_ports,
    shared_addresses,
    workload_port_mismatches,
)
from meshd.config.model.findings import Finding
from tests.support.builders.analyzers import codes, findings, lines, service, virtual_service
from tests.support.builders.documents import documents
from tests.support.builders.resources import document


def entry(fields: str, *, name: str = "e", namespace: str = "default") -> str:
    return document("ServiceEntry", f"{{{fields}}}", name=name, metadata=f"namespace: {namespace}")


HTTP = "ports: [{number: 80, name: http, protocol: HTTP}]"
TCP = "ports: [{number: 9000, name: tcp, protocol: TCP}]"


def test_a_short_host() -> None:
    [line] = lines(overlapping_hosts, entry(f"hosts: [db], {HTTP}, resolution: DNS"))
    assert line.startswith('MD0039 4:16 the short host "db" is used literally')
    assert "mean db.default.svc.cluster.local and do not find it" in line


def test_the_host_of_a_service() -> None:
    here = entry(f"hosts: [db.default.svc.cluster.local], {HTTP}, resolution: DNS")
    [line] = lines(overlapping_hosts, here, service("db", "{name: http, port: 80}"))
    assert line.startswith("MD0038 4:16 Service default/db has the same host db.default.svc.cluster.local")


def test_two_that_disagree() -> None:
    found = lines(
        overlapping_hosts,
        entry(f"hosts: [a.example], {HTTP}, resolution: DNS", name="one"),
        entry(f"hosts: [b.example, a.example], {HTTP}, location: MESH_INTERNAL, resolution: NONE", name="two"),
    )
    assert len(found) == 1
    assert found[0].startswith("MD0038 9:27 ServiceEntry default/one (f.yaml:1:1) has the same host a.example")
    assert "its resolution and location apply" in found[0]


@pytest.mark.parametrize(
    "other",
    [
        entry(f"hosts: [a.example], {TCP}, resolution: DNS", name="two"),
        entry(f"hosts: [b.example], {HTTP}, resolution: NONE", name="two"),
        entry(f"hosts: [a.example], {HTTP}, resolution: NONE, exportTo: [.]", name="two", namespace="other"),
        service("a", "{name: http, port: 80}"),
    ],
)
def test_what_goes_together(other: str) -> None:
    first = entry(f"hosts: [a.example], {HTTP}, resolution: DNS, exportTo: [.]", name="one")
    assert lines(overlapping_hosts, first, other) == []


def test_one_address_for_two() -> None:
    found = lines(
        shared_addresses,
        entry(f"hosts: [a.example], addresses: [10.1.1.1], {TCP}, resolution: DNS", name="one"),
        entry(f"hosts: [b.example], addresses: [10.1.1.2, 10.1.1.1], {TCP}, resolution: DNS", name="two"),
    )
    assert len(found) == 1
    assert found[0].startswith("MD0040 9:50 connections to 10.1.1.1 port 9000 go to a.example (namespace default)")


@pytest.mark.parametrize(
    "other",
    [
        f"hosts: [b.example], addresses: [10.1.1.1], {HTTP}, resolution: DNS",
        f"hosts: [b.example], addresses: [10.1.1.2], {TCP}, resolution: DNS",
        "hosts: [b.example], addresses: [10.1.1.1], ports: [{number: 9000, name: tls, protocol: TLS}], resolution: DNS",
        f"hosts: [a.example], addresses: [10.1.1.1], {TCP}, resolution: DNS",
    ],
)
def test_addresses_that_can_be_told_apart(other: str) -> None:
    first = entry(f"hosts: [a.example], addresses: [10.1.1.1], {TCP}, resolution: DNS", name="one")
    assert lines(shared_addresses, first, entry(other, name="two")) == []


@pytest.mark.parametrize("port", ["{name: shell, port: 22}", "{port: 5900}", "{name: my-ftp, port: 4000}"])
def test_ports_that_hang(port: str) -> None:
    [line] = lines(server_first_ports, service("a", port))
    assert line.startswith("MD0058 4:")
    assert "the server sends first" in line
    assert "or set appProtocol: tcp" in line


def test_entries() -> None:
    spec = "{hosts: [a.example], ports: [{number: 22, name: ssh}], resolution: DNS}"
    [line] = lines(server_first_ports, document("ServiceEntry", spec))
    assert 'name the port "tcp-ssh" or set protocol: TCP' in line


@pytest.mark.parametrize(
    "port",
    [
        "{name: tcp-shell, port: 22}",
        "{name: shell, port: 22, appProtocol: tcp}",
        "{name: mail, port: 25}",
        "{name: db, port: 3306}",
        "{name: mysql, port: 4000}",
        "{name: http, port: 22}",
        "{name: metrics, port: 9090}",
        "{name: dns, port: 22, protocol: UDP}",
    ],
)
def test_ports_that_do_not(port: str) -> None:
    assert codes(server_first_ports, service("a", port)) == []


SELECTING = service("a", "%s", selector="app: a")
REGISTERED = """
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: echo-v1, annotations: {meshd.dev/app-port: "9101", meshd.dev/inbound-port: "15006"}}
spec: {address: 127.0.0.1, labels: {app: a}}
"""


def port_mismatches(ports: str) -> list[Finding]:
    return list(workload_port_mismatches(AnalyzerContext.of(documents(SELECTING % ports) + documents(REGISTERED))))


def test_an_application_that_no_port_leads_to() -> None:
    [finding] = port_mismatches("{name: tcp, port: 9000}, {name: tcp-b, port: 9001}")
    assert (finding.code, finding.origin.line) == ("MD0093", 4)
    assert (
        "no requests to echo-v1: that application listens on port 9101, but the Service has the target ports 9000 and 9001"
        in finding.message
    )


@pytest.mark.parametrize("ports", ["{port: 80}", "{name: x, port: 80, targetPort: 9101}, {name: z, port: 81}"])
def test_one_that_some_port_leads_to(ports: str) -> None:
    assert port_mismatches(ports) == []


ROUTE = document("HTTPRoute", "{parentRefs: [{%s}], rules: [{backendRefs: [{name: a, port: 80}]}]}", name="r")
OF_THE_SERVICE = ROUTE % "group: '', kind: Service, name: a"
A = service("a", "{name: http, port: 80}")
TO = "route: [{destination: {host: a}}]"


def test_a_virtual_service_beside_a_route() -> None:
    [line] = lines(conflicting_route_kinds, A, OF_THE_SERVICE, virtual_service(TO, hosts="b, a"))
    assert line.startswith("MD0095 15:14 HTTPRoute default/r is also for a.default.svc.cluster.local")


@pytest.mark.parametrize(
    "documents",
    [
        (OF_THE_SERVICE,),
        (OF_THE_SERVICE, virtual_service(TO, hosts="b")),
        (OF_THE_SERVICE, virtual_service(TO, more="gateways: [edge]")),
        (ROUTE % "name: edge", virtual_service(TO)),
    ],
)
def test_rules_that_do_not_meet(documents: tuple[str, ...]) -> None:
    assert lines(conflicting_route_kinds, A, *documents) == []


@pytest.mark.parametrize(
    ("namespace", "export_to", "levels"),
    [("outside", "*", ["Warning"]), ("default", "*", ["Info"]), ("default", ".", [])],
)
def test_callers_prefer_the_entry_of_their_namespace(namespace: str, export_to: str, levels: list[str]) -> None:
    fields = "hosts: [bank.outside.svc.cluster.local], ports: [{number: 80, name: http, protocol: HTTP}]"
    own = entry(f"{fields}, exportTo: ['{export_to}']", name="own", namespace=namespace)
    older = entry(f"{fields}, resolution: DNS", name="first", namespace="outside")
    for other in (service("bank", "{name: https, port: 443}", namespace="outside"), older):
        assert [each.level.value for each in findings(overlapping_hosts, own, other)] == levels
