"""The route of a label reaches the published port through a written Service."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.documents.merge import SORT_KEY
from meshd.config.documents.source import read_entries
from meshd.config.kinds.fields import Map
from meshd.config.yaml.document import Origin
from meshd.config.yaml.loader import Loader
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.sidecars.site_ports import (
    described_host,
    follow_services,
    is_label_route,
    with_service_ports,
)
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.protocol.messages.proxy import ContainerPort
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.builders.workloads import container, endpoints
from tests.support.findings import Member, gateway, problems
from tests.support.system.pages import example

SHOP = container("shop", "shop.test", ports=(ContainerPort(8000), ContainerPort(9090)))


def routed_port(resources):
    (route,) = filter(is_label_route, resources)
    return route.resource.http[0].route[0].destination.port.number


@pytest.mark.parametrize(
    ("ports", "expected"),
    [
        ("{name: http, port: 80}", 80),
        ("{name: http, port: 8000}", 8000),
        ("{name: http-admin, port: 8000, targetPort: 9090}, {name: http, port: 81, targetPort: 8000}", 81),
        ("{name: http, port: 9090}", None),
        ("{name: http, port: 80, targetPort: 9090}", None),
    ],
)
def test_the_route_follows_a_service_but_never_to_another_port_of_the_container(ports, expected):
    def merged(*written):
        return tuple(cache.of(sorted((*generated, *written), key=lambda each: SORT_KEY(each.key)), ()))

    cache, sites = SidecarMergeCache(), PublishedSites(lambda *_: True).entries([SHOP])
    generated = (*workloads.documents([SHOP]), *(entry.document for entry in sites))
    (service,) = documents(resource("Service", "shop", f"{{selector: {{app: shop}}, ports: [{ports}]}}"))
    before, after = merged(), merged(service)
    assert routed_port(after) == routed_port(follow_services((*before, service))) == (expected or 8000)
    if expected:
        assert [each.port for each in endpoints(after, f"outbound|{expected}||shop.default.svc.cluster.local")] == [
            8000
        ]
    assert routed_port(merged()) == routed_port(follow_services(set(after) - {service})) == 8000


@pytest.mark.slow
def test_the_retries_of_the_manual_come_before_the_route_of_a_label():
    web = container("web", "shop.example.com", ports=(ContainerPort(8000),))
    text = example("traffic/websites.md", "retryOn").replace("namespace: shop", "namespace: default")
    entries = (*PublishedSites(lambda *_: True).entries([web]), *read_entries(Loader(), text, "retries.yaml"))
    assert problems(entries, [Member("default", "web", web.registration), gateway()]) == []
    (table,) = compiled((*workloads.documents([web]), *(entry.document for entry in entries)), GATEWAY).route_tables
    retried, others = (route.action for route in table.virtual_hosts[0].routes)
    assert ("5xx" in retried.retry.on, retried.clusters) == (True, others.clusters)


def label_route():
    (route,) = filter(is_label_route, (entry.document for entry in PublishedSites(lambda *_: True).entries([SHOP])))
    return route


def with_ports(route, ports):
    service = documents(resource("Service", "shop", f"{{ports: [{ports}]}}"))
    return with_service_ports(route, lambda _: service)


def test_only_generated_routes_and_registered_containers_count():
    entry = next(filter(described_host, workloads.documents([SHOP])))
    assert not is_label_route(attrs.evolve(label_route(), origin=Origin("shop.yaml")))
    for change in ({"origin": Origin("shop.yaml")}, {"labels": Map()}, {"kind": "Rollout"}):
        assert not described_host(attrs.evolve(entry, **change))


@pytest.mark.parametrize("target", ["web", 0])
def test_a_port_without_a_target_number_leads_to_its_own(target):
    ports = (
        f"{{name: a, port: 80}}, {{name: b, port: 8000, targetPort: {target}}}, {{name: c, port: 81, targetPort: 8000}}"
    )
    route = label_route()
    assert with_ports(route, ports) is route


def test_a_rule_after_a_redirect_follows_the_service_and_returns():
    route = label_route()
    rule = route.resource.http[0]
    route = attrs.evolve(route, resource=attrs.evolve(route.resource, http=(attrs.evolve(rule, route=()), rule)))
    moved = with_ports(route, "{port: 80}")
    assert moved.resource.http[1].route[0].destination.port.number == 80
    assert with_ports(moved, "{port: 8000}") == route
