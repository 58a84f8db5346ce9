"""Validation of ServiceEntries, WorkloadEntries and WorkloadGroups."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document

PORTS = "ports: [{number: 80, name: http, protocol: HTTP}]"
TCP = "ports: [{number: 1, name: tcp, protocol: TCP}]"
TLS = "ports: [{number: 443, name: tls, protocol: TLS}]"
STATIC = "resolution: STATIC,"
DYNAMIC = "resolution: DYNAMIC_DNS"


def of(spec: str) -> list[str]:
    return problem_lines(document("ServiceEntry", f"{{{spec}}}"))


@pytest.mark.parametrize(
    "spec",
    [
        f"hosts: [a.b], {PORTS}, resolution: DNS",
        f"hosts: ['*.a.b'], {PORTS}",
        f"hosts: [a.b], {PORTS}, resolution: STATIC, endpoints: [{{address: 10.0.0.1, ports: {{http: 8080}}}}]",
        f"hosts: [a.b], {PORTS}, resolution: STATIC, workloadSelector: {{labels: {{app: a}}}}, location: MESH_INTERNAL",
        f"hosts: [a.b], {PORTS}, resolution: STATIC, endpoints: [{{address: 'unix:///run/x'}}]",
        f"hosts: ['*.a.b'], {PORTS}, resolution: DNS, endpoints: [{{address: x.y}}]",
        "hosts: [a.b], addresses: [10.0.0.0/8], ports: [{number: 1, name: tcp, protocol: TCP}]",
        f"hosts: [a.b], {PORTS}, exportTo: ['~']",
    ],
)
def test_good(spec: str) -> None:
    assert of(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (f"hosts: [a, b], {TCP}, addresses: [10.0.0.1], resolution: DNS", "several hosts need HTTP or TLS ports"),
        (
            f"hosts: [a.b, c.d], {TLS}, addresses: [10.0.0.1], resolution: DNS",
            "warning spec.hosts: several hosts share these addresses on a TCP or TLS port",
        ),
        (f"hosts: ['*a.b'], {PORTS}", 'warning spec.hosts[0]: not all clients understand the partial wildcard "*a.b"'),
        (f"hosts: [{', '.join(f'a{n}.b' for n in range(257))}], {PORTS}", "more than 256 hosts"),
        (f"hosts: [a.b], {PORTS}, subjectAltNames: ['']", "the name is empty"),
        (
            f"hosts: [a.b], {PORTS}, workloadSelector: {{labels: {{a: b}}}}",
            "warning spec.workloadSelector: it has no effect with resolution NONE",
        ),
        (
            f"hosts: [a.b], {PORTS}, workloadSelector: {{}}, resolution: DNS",
            "warning MD0005 spec.workloadSelector: a workloadSelector is unusual with resolution DNS",
        ),
        (f"hosts: [a.b], {PORTS}, resolution: DNS, endpoints: [{{address: 'unix:///a'}}]", "needs resolution STATIC"),
        (f"hosts: [a.b], {PORTS}, resolution: DNS, endpoints: [{{network: n1}}]", "needs an address to resolve"),
        (
            f"hosts: [a.b], {TCP}, {STATIC} endpoints: [{{address: 1.1.1.1, ports: {{x: 1}}}}]",
            'the entry has no port "x"',
        ),
        (f"hosts: ['*.a'], {TCP}, {DYNAMIC}", "DYNAMIC_DNS is for HTTP, HTTP2, GRPC, TLS only"),
        (f"hosts: ['*.a'], {PORTS}, {DYNAMIC}, endpoints: [{{address: a.b}}]", "remove endpoints"),
        (f"hosts: [a.b], {PORTS}, {DYNAMIC}", "DYNAMIC_DNS is for wildcard hosts only"),
        ("hosts: []", "there are no hosts"),
        ("hosts: ['*']", '"*" is not a service'),
        (f"hosts: [a.b], addresses: [x], {PORTS}", '"x" is not an IP address or a block'),
        (
            f"hosts: [a.b], addresses: [10.0.0.0/8], {PORTS}, resolution: DNS",
            "CIDR addresses are allowed with resolution NONE and STATIC only",
        ),
        ("hosts: [a], ports: [{number: 0, name: a}]", "0 is not a port"),
        ("hosts: [a], ports: [{number: 1, name: 'a b'}]", '"a b" is not a valid port name'),
        ("hosts: [a], ports: [{number: 1, name: a, protocol: X}]", '"X" is not a protocol'),
        ("hosts: [a], ports: [{number: 1, name: a}, {number: 1, name: b}]", "port 1 appears twice"),
        ("hosts: [a], ports: [{number: 1, name: a}, {number: 2, name: a}]", 'the port name "a" appears twice'),
        ("hosts: [a], ports: [{number: 1, name: a, protocol: TCP}]", "warning spec.ports[0]: port 1 is TCP"),
        (f"hosts: [a], {PORTS}, endpoints: [{{address: 1.2.3.4}}]", "endpoints need resolution STATIC or DNS"),
        (
            f"hosts: [a], {PORTS}, resolution: STATIC",
            "warning MD0005 spec.resolution: resolution STATIC needs endpoints or a workloadSelector",
        ),
        (f"hosts: [a], {PORTS}, resolution: STATIC, endpoints: [{{address: a.b}}]", "a name needs resolution DNS"),
        (f"hosts: ['*.a'], {PORTS}, resolution: DNS", "resolution DNS cannot resolve a wildcard"),
        (
            f"hosts: [a], {PORTS}, resolution: DNS_ROUND_ROBIN, endpoints: [{{address: a.b}}, {{address: c.d}}]",
            "DNS_ROUND_ROBIN allows at most one endpoint",
        ),
        (
            f"hosts: [a], {PORTS}, resolution: STATIC, endpoints: [{{address: 1.2.3.4}}], workloadSelector: {{}}",
            "endpoints and workloadSelector cannot both be given",
        ),
        (
            f"hosts: [a], {PORTS}, resolution: STATIC, endpoints: [{{address: 1.2.3.4, ports: {{x: 1}}}}]",
            'the entry has no port "x"',
        ),
        (f"hosts: [a], {PORTS}, resolution: STATIC, endpoints: [{{}}]", "an address is required"),
    ],
)
def test_bad(spec: str, message: str) -> None:
    assert any(message in line for line in of(spec)), of(spec)


@pytest.mark.parametrize(
    ("spec", "warning"),
    [
        (f"hosts: [a.b], {TCP}", "so it matches every address"),
        (f"hosts: [a.b], {TCP}, addresses: [10.0.0.1]", ""),
        (f"hosts: [a.b], {TCP}, resolution: DNS", "the hosts still get virtual addresses"),
    ],
)
def test_a_port_that_asks_for_no_virtual_address(spec: str, warning: str) -> None:
    metadata = "labels: {networking.istio.io/enable-autoallocate-ip: 'false'}"
    found = problem_lines(document("ServiceEntry", f"{{{spec}}}", metadata=metadata))
    assert [warning in line for line in found] == ([True] if warning else [])


def test_a_waypoint_looks_nobody_up() -> None:
    spec = f"{{hosts: ['*.a'], {PORTS}, {DYNAMIC}, location: MESH_INTERNAL}}"
    for waypoint, refused in (("w", True), ("none", False), ("''", False)):
        found = problem_lines(document("ServiceEntry", spec, metadata=f"labels: {{istio.io/use-waypoint: {waypoint}}}"))
        assert any("DYNAMIC_DNS with a waypoint is for MESH_EXTERNAL only" in line for line in found) is refused


def workload_of(kind: str, spec: str) -> list[str]:
    return problem_lines(document(kind, f"{{{spec}}}"))


@pytest.mark.parametrize(
    "spec",
    [
        "address: 1.2.3.4, ports: {http: 80}, labels: {a: b}, weight: 1, locality: a/b/c, serviceAccount: a",
        "address: '2001:db8::1'",
        "address: a.b",
        "address: 'unix:///a/b'",
        "address: 'unix://@a'",
    ],
)
def test_good_entries(spec: str) -> None:
    assert workload_of("WorkloadEntry", spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("", "an address is required"),
        ("network: a", "warning spec: without an address"),
        ("address: 'a b'", '"a b" is not a domain name'),
        ("address: 1.2.3.4, weight: -1", "weight"),
        ("address: 1.2.3.4, labels: {a: '-'}", '"-" is not a valid label value'),
        ("address: 'unix:///a/'", "is a directory"),
        ("address: 'unix://a'", "is not an absolute socket path"),
        ("address: 'unix:///a', ports: {http: 80}", "a Unix socket has no ports"),
        ("address: 'a.b:80'", "remove the port"),
        ("address: 1.2.3.4, ports: {http: 0}", "0 is not a port"),
        ("address: 1.2.3.4, ports: {a.b: 1}", "is not a valid port name"),
        (f"address: 1.2.3.4, locality: {'a' * 2049}", "locality is longer than 2048"),
        (f"address: 1.2.3.4, labels: {{{', '.join(f'a{n}: b' for n in range(257))}}}", "more than 256 labels"),
    ],
)
def test_bad_entries(spec: str, message: str) -> None:
    found = workload_of("WorkloadEntry", spec)
    assert any(message in line for line in found), found


@pytest.mark.parametrize(
    "spec",
    [
        "template: {}",
        "template: {ports: {http: 80}}, metadata: {labels: {a: b}}, probe: {httpGet: {port: 1, scheme: HTTPS}}",
        "template: {}, probe: {exec: {command: [a]}}",
        "template: {}, probe: {grpc: {port: 1}}",
    ],
)
def test_good_groups(spec: str) -> None:
    assert workload_of("WorkloadGroup", spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("", 'the field "template" is missing'),
        ("template: {}, metadata: {labels: {.: a}}", "is not a valid label name"),
        ("template: {labels: {a: b}}", "warning MD0005 spec.template.labels"),
        ("template: {address: 'unix://a'}", "is not an absolute socket path"),
        ("template: {}, probe: {}", "the probe type is missing"),
        ("template: {}, probe: {grpc: {port: 1}, tcpSocket: {port: 1}}", "tcpSocket and grpc cannot both be given"),
        ("template: {}, probe: {grpc: {port: 1}, periodSeconds: -1}", "error spec.probe.periodSeconds: "),
        ("template: {}, probe: {httpGet: {port: 0}}", "0 is not a port"),
        ("template: {}, probe: {httpGet: {port: 1, scheme: FTP}}", '"FTP" is not a scheme'),
        ("template: {}, probe: {httpGet: {port: 1, httpHeaders: [{name: 'a b'}]}}", '"a b" is not a valid header name'),
        ("template: {}, probe: {tcpSocket: {port: 0}}", "0 is not a port"),
        ("template: {}, probe: {grpc: {}}", "0 is not a port"),
        ("template: {}, probe: {exec: {command: ['']}}", "the command is empty"),
    ],
)
def test_bad_groups(spec: str, message: str) -> None:
    found = workload_of("WorkloadGroup", spec)
    assert any(message in line for line in found), found


@pytest.mark.parametrize("address", ["0.0.0.0/0", "0.0.0.0", "'::'", "'::/0'", "0.0.0.0/16", "128.0.0.0/1"])
def test_catch_all_addresses(address: str) -> None:
    [found] = of(f"hosts: [a.b], addresses: [{address}], {TCP}")
    assert found.startswith("warning spec.addresses[0]: ")
    assert "REGISTRY_ONLY" in found


def test_an_empty_selector_selects_nothing() -> None:
    [found] = of(f"hosts: [a.b], {PORTS}, resolution: STATIC, workloadSelector: {{}}")
    assert "without labels selects no workload" in found
