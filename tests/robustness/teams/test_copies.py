"""Too many subsets or routes for the ports and hosts of a service close only that service."""

import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.config.compiler import copies
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from tests.support.builders.compiled import SIDECAR, compiled, virtual_host
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource, static_service

SHAPES = pytest.mark.parametrize(("hosts", "ports"), [(1, 4), (2, 2), (4, 1)])


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(copies, "LIMITS", copies.CopyLimits(subsets=8, routes=8))


def services(hosts, ports, protocol="HTTP"):
    spec = {
        "hosts": [*(f"a{each}.test" for each in range(hosts)), "unmatched.example"],
        "ports": [{"number": 80 + each, "name": f"p{each}", "protocol": protocol} for each in range(ports)],
        "resolution": "DNS",
    }
    return resource("ServiceEntry", "a", spec) + static_service("b.test")


def subsets(count):
    listed = [{"name": f"v{each}"} for each in range(count)]
    spec = {"host": "*.test", "subsets": listed, "trafficPolicy": {"tls": {"mode": "SIMPLE"}}}
    return resource("DestinationRule", "a", spec)


def routes(count, section="http", hosts=("*.test",), **match):
    match |= {"http": {"uri": {"exact": "/a"}}, "tls": {"sniHosts": ["a0.test"]}, "tcp": {}}[section]
    rule = {"match": [match], "route": [{"destination": {"host": "b.test"}}]}
    return resource("VirtualService", "a", {"hosts": hosts, section: [rule] * count})


def reported(text):
    return [each.resource for each in analyze(documents(text)) if each.code == "MD0173"]


def refuses(snapshot, host):
    first = virtual_host(snapshot, "80", f"{host}:80").routes[0]
    return first == first.refusing(copies.TOO_MANY_ROUTES, everything=True)


@SHAPES
@pytest.mark.parametrize("count", [2, 3])
def test_subsets_disappear_and_tls_stays(hosts, ports, count):
    text = services(hosts, ports) + subsets(count)
    clusters = {each.name: each for each in compiled(text).clusters}
    assert ("outbound|80|v0|a0.test" in clusters) == (count == 2)
    assert clusters["outbound|80||a0.test"].tls.mode.name == "SIMPLE"
    assert "outbound|80|v0|b.test" in clusters
    assert reported(text) == ["DestinationRule default/a"] * (count - 2)


@SHAPES
@pytest.mark.parametrize("count", [2, 3])
def test_requests_are_refused(hosts, ports, count):
    text = services(hosts, ports) + routes(count)
    snapshot = compiled(text)
    assert (refuses(snapshot, "a0.test"), refuses(snapshot, "b.test")) == (count == 3, False)
    assert reported(text) == ["VirtualService default/a"] * (count - 2)


@pytest.mark.parametrize("section", ["tcp", "tls"])
def test_connections_are_closed(section):
    snapshot = compiled(services(1, 4, section.upper()) + routes(3, section))
    chains = [chain for each in snapshot.listeners for chain in each.every_chain if "a0.test" in chain.name]
    assert chains
    assert chains == [each.closed(copies.TOO_MANY_ROUTES) for each in chains]


def test_a_match_with_a_port_counts_once():
    assert not refuses(compiled(services(1, 4) + routes(8, port=80)), "a0.test")


def test_the_routes_of_delegates_count():
    root = resource("VirtualService", "root", {"hosts": ["a0.test"], "http": [{"delegate": {"name": "a"}}]})
    text = services(1, 4) + root + routes(3, hosts=())
    assert refuses(compiled(text), "a0.test")
    assert reported(text) == ["VirtualService default/root"]


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [["*.test"], ["a0.test", "a1.test", "unknown.example"]])
@pytest.mark.parametrize("sidecar", ["", resource("Sidecar", "a", "{egress: [{hosts: [./*]}]}")], ids=["all", "some"])
def test_updates_across_the_limits_equal_a_new_compilation(hosts, sidecar):
    flow, read = MeshDataflow(), {}
    steps = [(2, 2, 2), (2, 3, 2), (2, 4, 2), (2, 2, 2), (2, 2, 3), (1, 3, 3), (2, 3, 3), (1, 3, 3)]
    for host_count, route_count, subset_count in steps:
        texts = (sidecar + services(host_count, 2), routes(route_count, hosts=hosts), subsets(subset_count))
        mesh = Mesh.of([each for text in texts for each in read.setdefault(text, documents(text))])
        assert compile_snapshot(mesh, SIDECAR, flow) == compile_snapshot(mesh, SIDECAR)
