from __future__ import annotations

import attrs

from meshd.analysis.describe.format import EndpointEjection, ShareLine
from meshd.analysis.describe.service import AppliedResource, ServiceView, service_view
from meshd.analysis.explain.config import MeshConfiguration, RunningProxy
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.messages.reports import EjectedHost, Ejections
from tests.support.builders.analysis import DESCRIBED_MESH, HOST, described_configuration
from tests.support.builders.documents import documents


def shown(world: MeshConfiguration) -> ServiceView:
    found = service_view(world, HOST, "default")
    assert found is not None
    return found


def test_who_serves_it() -> None:
    found = shown(described_configuration())
    assert [(port.number, port.protocol) for port in found.ports] == [(9080, "HTTP")]
    assert [(each.name, each.address, each.version) for each in found.endpoints] == [
        ("reviews-v1", "10.0.0.1:9080", "v1"),
        ("reviews-v2", "10.0.0.2:9080", "v2"),
    ]
    assert found.endpoints[0].locality == "eu/a"


def test_an_endpoint_that_is_left_alone() -> None:
    asked = described_configuration()
    out = EjectedHost(f"outbound|9080||{HOST}", "10.0.0.2:9080", "5 errors in a row", 21)
    others = attrs.evolve(out, cluster="outbound|9080||ratings.default.svc.cluster.local")
    asked.ejecting_proxies = (RunningProxy("web.default", ProxyAttributes(), Ejections((out, others))),)
    first, second = shown(asked).endpoints
    assert first.ejected == ()
    assert second.ejected == (EndpointEjection("web.default", "5 errors in a row", 21),)


def test_where_requests_go_and_who_says_so() -> None:
    jason, old, rest, outside = shown(described_configuration()).routes
    assert "jason" in jason.match
    assert jason.to == (ShareLine(f"outbound|9080|v2|{HOST}", 100.0),)
    assert (jason.at, jason.resource) == ("sidecars", "VirtualService default/reviews")
    assert jason.file.rpartition(":")[2].isdigit()
    assert jason.faults == ("40 % of requests get 500 here",)
    assert (old.to, old.instead) == ((), "a redirect")
    assert [(each.cluster.split("|")[2], each.percent) for each in rest.to] == [("v1", 90.0), ("v2", 10.0)]
    assert (outside.at, outside.hosts, outside.resource) == (
        "ingress",
        ("shop.example",),
        "VirtualService default/shop",
    )


def test_whose_rules_hold_for_whom() -> None:
    found = {each.resource: each.whom for each in shown(described_configuration()).policies}
    assert found == {
        "DestinationRule default/versions": ("callers",),
        "PeerAuthentication istio-system/strict": ("reviews-v1", "reviews-v2"),
        "AuthorizationPolicy default/second": ("reviews-v2",),
    }


def test_rules_for_a_service_without_anybody() -> None:
    alone = MeshConfiguration.of(
        documents(DESCRIBED_MESH.replace("app: reviews, version", "app: gone, version")), complete=True
    )
    strict = AppliedResource("PeerAuthentication istio-system/strict", "", (), "STRICT")
    found = shown(alone)
    assert found.endpoints == ()
    assert strict in [attrs.evolve(each, file="") for each in found.policies]


def test_what_would_surprise_and_what_policies_do() -> None:
    found = shown(
        MeshConfiguration.of(documents(DESCRIBED_MESH.replace("rules: [{}]", "action: ALLOW")), complete=True)
    )
    assert found.surprises == ("AuthorizationPolicy default/second allows no requests at reviews-v2",)
    (policy,) = [each for each in found.policies if each.resource.endswith("second")]
    assert (policy.does, policy.everybody) == ("allows no requests", False)
    assert [(each.port, each.mode) for each in found.mutual_tls] == [(9080, "STRICT")]


def test_a_gateway() -> None:
    found = service_view(described_configuration(), "ingress", "istio-system")
    assert found is not None
    assert [(each.hosts, each.resource) for each in found.routes] == [
        (("shop.example",), "VirtualService default/shop")
    ]
    assert [each.resource for each in found.policies] == ["PeerAuthentication istio-system/strict"]
    assert service_view(described_configuration(), "ingress", "default") is None


def test_a_host_that_nobody_knows() -> None:
    assert service_view(described_configuration(), "nobody.example") is None
    assert service_view(described_configuration(), HOST, "another") is not None


def test_each_workload_has_the_mutual_tls_of_its_own_port() -> None:
    text = DESCRIBED_MESH.replace("locality: eu/a", "ports: {http: 9081}")
    lines = shown(MeshConfiguration.of(documents(text), complete=True)).mutual_tls
    assert [(line.port, line.workloads) for line in lines] == [(9081, ("reviews-v1",)), (9080, ("reviews-v2",))]
