"""What a user wrote comes before the routes that meshd generates for a published host."""

from __future__ import annotations

import re

import pytest

from meshd.config.documents import publish
from meshd.config.documents.source import read_entries
from meshd.config.yaml.annotations import PUBLISHED_ANNOTATION
from meshd.config.yaml.document import HOST_LABEL_FILE, PUBLISH_FLAG_FILE
from meshd.config.yaml.loader import Loader
from meshd.control.sources.sidecars import workloads
from meshd.protocol.messages.proxy import ContainerPort
from meshd.protocol.snapshot.route import Forward
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.resources import resource
from tests.support.builders.workloads import container
from tests.support.findings import Member, gateway, problems
from tests.support.system.pages import example

pytestmark = pytest.mark.slow

CONTAINERS = [container(name, ports=(ContainerPort(8000),)) for name in ("web", "api", "other")]
ROUTES = {
    publish.Site("shop.test", path): publish.Destination(f"{name}.default.svc.cluster.local", 8000)
    for name, path in (("web", ""), ("api", "/api"))
}
CLOSED = "directResponse: {status: 503}"


@pytest.fixture(params=[HOST_LABEL_FILE, PUBLISH_FLAG_FILE, "applied.yaml"])
def generated(request):
    resources = publish.route_resources(ROUTES, name="docker", namespace="istio-system")
    if request.param == "applied.yaml":
        resources[1]["metadata"] |= {"annotations": {PUBLISHED_ANNOTATION: "shop.test=web:8000"}}
    return read_entries(Loader(), publish.resources_text(resources), request.param)


def with_rule(generated, rule, name="maintenance", host="shop.test"):
    spec = f"{{hosts: ['{host}'], gateways: [istio-system/docker], http: [{{{rule}}}]}}"
    return (*generated, *read_entries(Loader(), resource("VirtualService", name, spec), "own.yaml"))


def findings(entries):
    return problems(entries, [*(Member("default", "default", each.registration) for each in CONTAINERS), gateway()])


@pytest.mark.parametrize("name", ["a", "z"])
@pytest.mark.parametrize("host", ["shop.test", "*"])
@pytest.mark.parametrize("match", ["", "match: [{uri: {prefix: /}}], ", "match: [{uri: {prefix: /api}}], "])
def test_a_written_rule_comes_first_without_a_warning(generated, match, host, name):
    entries = with_rule(generated, match + CLOSED, name, host)
    (table,) = compiled((*workloads.documents(CONTAINERS), *(each.document for each in entries)), GATEWAY).route_tables
    first, *others = table.virtual_hosts[0].routes
    assert first.action.status == 503
    assert {type(each.action) for each in others} == {Forward}
    assert findings(entries) == []


def test_the_maintenance_page_of_the_manual_comes_before_its_other_recipes(generated):
    pages = {"gateway/labelled-sites.md": ("503", "old-cart", "strip-prefix"), "traffic/websites.md": ("retryOn",)}
    text = "---\n".join(example(page, word) for page, words in pages.items() for word in words)
    text = re.sub(r"shop\.(localhost|example\.com)", "shop.test", text).replace("namespace: shop", "namespace: default")
    entries = (*generated, *read_entries(Loader(), text, "own.yaml"))
    (table,) = compiled((*workloads.documents(CONTAINERS), *(each.document for each in entries)), GATEWAY).route_tables
    assert table.virtual_hosts[0].routes[0].action.status == 503
    assert findings(entries) == []


def test_a_rule_that_forwards_a_published_path_elsewhere_is_reported(generated):
    (finding,) = findings(with_rule(generated, "route: [{destination: {host: other}}]"))
    assert (finding.code, finding.origin.file) == ("MD0044", "own.yaml")
    assert "published paths of api.default" in finding.message


def test_a_finding_on_a_generated_resource_names_its_source(generated):
    found = problems(generated, [gateway()])
    assert found
    assert all(re.search("meshd generates this resource from .* for shop.test,", each.message) for each in found)
