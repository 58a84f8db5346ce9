"""Calls by names whose services are told apart by address, and by names that the mesh does not know."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from tests.support.builders.analysis import DATABASES, configuration, explained
from tests.support.builders.resources import joined, resource

SERVICES = (
    joined(
        resource("Service", "pg", "{clusterIP: 10.9.0.1, selector: {app: pg}, ports: [{port: 5432, name: tcp}]}"),
        resource("Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{port: 5432, name: tcp}]}"),
    )
    + DATABASES
)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("url", "listener", "cluster"),
    [
        ("tcp://pg:5432", "10.9.0.1_5432", "outbound|5432||pg.default.svc.cluster.local"),
        ("tcp://db-1.db:5432", "10.0.0.8_5432", "outbound|5432||db.default.svc.cluster.local"),
        ("tcp://db:5432", "10.0.0.7_5432", "outbound|5432||db.default.svc.cluster.local"),
        ("tcp://other:5432", "virtualOutbound", "PassthroughCluster"),
    ],
)
def test_a_name_leads_to_its_address(url: str, listener: str, cluster: str) -> None:
    decision = explained(SERVICES, url, from_="default/web").hops[0].decision
    assert (decision.listener, decision.cluster) == (listener, cluster)


@pytest.mark.slow
def test_why_a_host_is_not_visible() -> None:
    hidden = (
        resource(
            "Service",
            "vault",
            "{ports: [{port: 80, name: http}]}",
            namespace="b",
            annotations='{networking.istio.io/exportTo: "."}',
        )
        + resource("Service", "shown", "{ports: [{port: 80, name: http}]}", namespace="b")
        + resource("Sidecar", "few", '{egress: [{hosts: ["./*"]}]}', namespace="default")
        + resource(
            "VirtualService",
            "v",
            "{hosts: [reviews], http: [{route: [{destination: {host: shown.b.svc.cluster.local}}], mirror: {host: nobody}}]}",
        )
    )
    assert (
        "the annotation networking.istio.io/exportTo of Service b/vault"
        in explained(hidden, "http://vault.b/").hops[0].note
    )
    assert "no egress host of Sidecar default/few includes it" in explained(hidden, "http://shown.b/").hops[0].note
    assert {explained(hidden, url).result for url in ("http://vault.b/", "http://shown.b/")} == {"unknown"}
    [mirror] = explained(hidden, "http://reviews/").hops[0].decision.mirrors
    assert "nobody.default.svc.cluster.local does not exist" in mirror.missing


@pytest.fixture(scope="module")
def shop():
    entry = "{hosts: [api.github.com], ports: [{number: 443, name: tls, protocol: TLS}], resolution: DNS}"
    return configuration(
        resource("Service", "ratings", "{ports: [{port: 9080, name: http}]}"),
        resource("Service", "stock", "{ports: [{port: 80, name: http}]}", namespace="depot"),
        resource("ServiceEntry", "github", entry),
        complete=True,
    )


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("http://ratngs:9080/", "has the host ratngs, but there is ratings"),
        ("http://rtngs:9080/", "but there is ratings"),
        ("http://ratings/", "has no port 80, only 9080"),
        ("https://Ratings/", "has no port 443, only 9080"),
        ("tcp://ratings.defualt:9080", "but there is ratings.default"),
        ("http://ratings.depot:9080/", "but there is ratings.default"),
        ("http://stock/", "is stock.depot"),
        ("http://cart.shop.svc.cluster.local/", "has the host cart.shop.svc.cluster.local"),
        ("https://api.githb.com/", "but there is api.github.com"),
    ],
)
def test_a_host_that_the_mesh_nearly_knows_has_no_result(shop, url: str, reason: str) -> None:
    explanation = explain(shop, ExplainRequest(url=url))
    assert explanation.result == "unknown"
    assert [unknown.missing.endswith(reason) for unknown in explanation.unknown] == [True]


@pytest.mark.parametrize(
    "url",
    [
        "http://example.org/",
        "http://ratings.com/",
        "https://api.gitlab.com/",
        "http://api.github.com/",
        "tcp://postgres:5432",
        "http://192.0.2.1:9080/",
    ],
)
def test_a_host_outside_the_mesh_is_allowed(shop, url: str) -> None:
    assert explain(shop, ExplainRequest(url=url)).result == "allow"
