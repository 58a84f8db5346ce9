"""Calls by names whose services are told apart by address."""

from __future__ import annotations

import pytest

from tests.support.builders.analysis import DATABASES, explained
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
    [mirror] = explained(hidden, "http://reviews/").hops[0].decision.mirrors
    assert "nobody.default.svc.cluster.local does not exist" in mirror.missing
