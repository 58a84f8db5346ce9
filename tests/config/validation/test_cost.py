"""A resource whose lists multiply beyond a limit is refused."""

import pytest

from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.validation.cost import LIMITS
from tests.support.builders.documents import LOADER, documents, problem_lines
from tests.support.builders.resources import resource

HOSTS = [f"h{each}.test" for each in range(100)]
PORTS = [{"number": each, "name": f"p{each}", "protocol": "HTTP"} for each in range(1, 258)]
RULE = {"match": [{"uri": {"prefix": "/"}}] * 201, "directResponse": {"status": 200}}
ROUTE = {"parentRefs": [{"name": "a"}], "hostnames": HOSTS, "rules": [{"matches": [{}] * 201}]}


@pytest.mark.parametrize(
    ("kind", "spec", "words"),
    [
        ("ServiceEntry", {"hosts": HOSTS, "ports": PORTS[:100]}, "hosts times ports is 10,000; the limit is 2,048"),
        ("ServiceEntry", {"hosts": HOSTS, "ports": PORTS[:20], "endpoints": [{"address": "::1"}] * 33}, "is 66,000"),
        ("Gateway", {"servers": [{"port": each, "hosts": ["*"]} for each in PORTS]}, "257 different ports"),
        ("VirtualService", {"hosts": HOSTS, "http": [RULE]}, "20,100 routes"),
        ("VirtualService", {"hosts": ["a"], "http": [RULE | {"name": "é" * 11_000}]}, "a copy of its rule"),
        ("HTTPRoute", ROUTE, "20,100 routes"),
        ("GRPCRoute", ROUTE, "20,100 routes"),
        ("HTTPRoute", ROUTE | {"hostnames": HOSTS[:50], "parentRefs": [{"name": "a"}, {"name": "b"}]}, "20,100 routes"),
    ],
)
def test_a_product_is_limited(kind, spec, words):
    (line,) = problem_lines(resource(kind, "a", spec))
    assert line.startswith("error")
    assert words in line


def test_the_hosts_of_a_gateway_share_their_routes():
    lines = problem_lines(resource("VirtualService", "a", {"hosts": HOSTS, "gateways": ["a"], "http": [RULE]}))
    assert not [each for each in lines if each.startswith("error")]


def test_hostnames_do_not_multiply_the_routes_of_sidecars():
    spec = ROUTE | {"parentRefs": [{"group": "", "kind": "Service", "name": "a"}]}
    assert not [each for each in problem_lines(resource("HTTPRoute", "a", spec)) if "the limit is" in each]


def test_a_rule_with_too_many_subsets_keeps_its_tls():
    subsets = [{"name": f"v{each}"} for each in range(LIMITS.clusters + 1)]
    spec = {"host": "a", "subsets": subsets, "trafficPolicy": {"tls": {"mode": "SIMPLE"}}}
    (entry,) = read_entries(LOADER, resource("DestinationRule", "a", spec), "a.yaml")
    assert (entry.document, entry.stand_in.resource.trafficPolicy.tls.mode.name) == (None, "SIMPLE")


def test_a_delegate_with_too_many_combinations_refuses_its_requests():
    root = resource(
        "VirtualService", "a", {"hosts": ["a"], "http": [{"match": RULE["match"], "delegate": {"name": "b"}}]}
    )
    (merged,) = Mesh.of(documents(root + resource("VirtualService", "b", {"http": [RULE]}))).virtual_services
    assert [each.directResponse.status for each in merged.resource.http] == [503]
