"""Hosts that differ from a known one by a typing mistake, and hosts that are different on purpose."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.routes.hosts import misspelt_hosts
from tests.support.builders.analyzers import findings, lines, service, virtual_service
from tests.support.builders.resources import dns_service

TO = "route: [{destination: {host: reviews}}]"
KNOWN = (service("reviews", "{name: http, port: 80}"), service("db-1", "{name: tcp, port: 81}"))
ENTRY = dns_service("e", "api.example.com")


@pytest.mark.parametrize(
    ("host", "meant"),
    [
        ("revews", "reviews"),
        ("reveiws", "reviews"),
        ("reviewss", "reviews"),
        ("reviews.defualt.svc.cluster.local", "reviews.default.svc.cluster.local"),
        ("api.exmaple.com", "api.example.com"),
    ],
)
def test_a_misspelt_host(host: str, meant: str) -> None:
    [line] = lines(misspelt_hosts, virtual_service(TO, hosts=host), ENTRY, *KNOWN)
    assert line == (
        f'MD0144 5:11 no service has the host "{host}", so these routes have no effect; did you mean "{meant}"?'
    )


@pytest.mark.parametrize(
    "host", ["reviews", "db-2", "ratings", "reviews-canary", "shop.example.com", "api.example.org", "'*.example.com'"]
)
def test_a_host_that_is_meant(host: str) -> None:
    assert findings(misspelt_hosts, virtual_service(TO, hosts=host), ENTRY, *KNOWN) == []


def test_routes_of_gateways_have_hosts_of_their_own() -> None:
    assert findings(misspelt_hosts, virtual_service(TO, hosts="revews", more="gateways: [door]"), *KNOWN) == []
