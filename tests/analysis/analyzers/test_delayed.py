"""A running mesh reports what depends on its workloads, but not while they start."""

from __future__ import annotations

import pytest
import yaml

from meshd.analysis.analyzers.delayed import GRACE_PERIOD, DelayedAnalysis, FindingAges
from meshd.app.control.delayed import CHECK_INTERVAL
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.analyzers import istio, join, namespace, pod, service, workload
from tests.support.builders.documents import accepted_documents, documents
from tests.support.builders.random_mesh import RandomMesh
from tests.support.builders.resources import app_policy, app_service, http_gateway, route_to
from tests.support.seeds import more_seeds

PROXY = "containers: [{name: istio-proxy, image: meshd}]"
WEB = pod("web", "app: web", spec=PROXY)
GATEWAY = pod("gateway", "istio: ingressgateway", spec=PROXY)
PORT_80 = service("gateway", "{name: http, port: 80}", selector="istio: ingressgateway")
FROM_SHOP = app_policy("AuthorizationPolicy", "web", "rules: [{from: [{source: {namespaces: [shop]}}]}]")
INJECTED = namespace("default", "istio-injection: enabled")
EDGE = ProxyAttributes("gateway", name="edge", labels=(("app", "edge"), ("istio", "ingressgateway")))


def codes(*texts, proxies=()):
    found = documents(join(*texts))
    return [each.code for each in DelayedAnalysis().update(found, Mesh.of(found), proxies)]


@pytest.mark.parametrize(
    ("text", "code"),
    [
        (app_policy("AuthorizationPolicy", "edge"), "IST0127"),
        (app_policy("RequestAuthentication", "edge"), "MD0049"),
        (app_policy("Telemetry", "edge"), "IST0101"),
        (istio("Sidecar", "a", "{workloadSelector: {labels: {app: edge}}, egress: [{hosts: ['./*']}]}"), "IST0101"),
    ],
)
def test_a_selector_needs_a_pod_or_a_proxy(text, code):
    assert codes(text, WEB) == [code]
    assert codes(text, WEB, proxies=[EDGE]) == codes(text, pod("edge", "app: edge", spec=PROXY)) == []


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ((http_gateway("a", port=8080), GATEWAY, PORT_80), ["IST0162"]),
        ((http_gateway("a", port=80), GATEWAY, PORT_80), []),
        ((http_gateway("a", port=81),), []),
        ((http_gateway("a", port=81), GATEWAY.replace("containers", "hostNetwork: true, containers"), PORT_80), []),
        ((INJECTED, pod("web")), ["IST0103"]),
        ((pod("web", spec="containers: [{name: istio-proxy, image: auto}]"),), ["IST0147"]),
        ((INJECTED, WEB, FROM_SHOP), ["IST0101"]),
        ((INJECTED, WEB, FROM_SHOP, workload("a", "app: a", namespace="shop")), []),
        ((namespace("default"), workload("web", "app: web"), FROM_SHOP), []),
        ((app_service("shop", "{name: http, port: 80}"), route_to("a", "shop", "shop"), WEB), ["MD0037"]),
    ],
)
def test_findings_fit_the_platform(texts, expected):
    assert codes(*texts, proxies=[EDGE]) == expected


def test_the_grace_period_begins_again_after_an_interruption():
    ages, found = FindingAges(), [Finding("IST0101", Level.ERROR, "a")]
    assert ages.update(found, 0) == ages.update([], 1) == ages.update(found, GRACE_PERIOD) == ()
    assert [each.level for each in ages.update(found, 2 * GRACE_PERIOD)] == [Level.WARNING]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(3), *more_seeds()])
def test_the_findings_after_changes_are_those_of_a_new_analysis(seed):
    world, analysis, builder, present, seen = RandomMesh(seed), DelayedAnalysis(), MeshBuilder(), {}, set()
    for number in range(80):
        value = world.random.choice((world.usual, world.unusual))()
        for document in accepted_documents(yaml.safe_dump(value), f"{number}.yaml"):
            if present.pop(document.key, None) is None or world.random.random() < 0.5:
                present[document.key] = document
        current, proxies = tuple(present.values()), [EDGE] * (number % 2)
        found = analysis.update(current, builder.build(current), proxies)
        assert found == DelayedAnalysis().update(current, Mesh.of(current), proxies)
        seen.update(found)
    assert seen or seed


@pytest.mark.slow
async def test_a_policy_without_a_workload_is_reported_until_one_starts(mesh):
    async def reported():
        return [each.code for each in await mesh.control.program.pipeline.current_findings()]

    await mesh.service("web")
    await mesh.gateway()
    await mesh.apply(
        app_service("shop", "{name: http, port: 80}")
        + app_policy("AuthorizationPolicy", "shop", "rules: [{}]")
        + http_gateway("a", port=81)
    )
    before = await reported()
    await mesh.sleep(GRACE_PERIOD - 1)
    assert await reported() == before
    await mesh.sleep(2 * CHECK_INTERVAL)
    assert await reported() == [*before, "IST0127"]
    await mesh.service("shop")
    assert "IST0127" not in await reported()
