"""`meshd explain --from` accepts the names that `meshd proxy-status` prints."""

from __future__ import annotations

import pytest

from meshd.analysis.describe.subject import find_workload
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.names import printed_name, running_proxy
from meshd.analysis.explain.request import ExplainRequest
from meshd.app.state import node_name
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.analysis import SERVICES, configuration, explained


def sidecar(name: str, version: str = "", **more: str) -> ProxyAttributes:
    labels = (("app", name), ("version", version)) if version else (("app", name),)
    return ProxyAttributes("sidecar", more.get("namespace", "default"), name, name, labels)


PROXIES = (
    sidecar("shop", "v1"),
    sidecar("shop", "v2"),
    sidecar("client"),
    sidecar("client", namespace="test"),
    ProxyAttributes("gateway", "istio-system", "ingress", "ingress", (("istio", "ingressgateway"),)),
)


def view(name: str, namespace: str = "") -> ProxyAttributes:
    mesh = configuration(SERVICES)
    mesh.proxies = PROXIES
    asked = {"url": "http://reviews/", "from": name, **({"namespace": namespace} if namespace else {})}
    return explain(mesh, ExplainRequest.of(asked)).hops[0].view.scope


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("name", "proxy"),
    [
        (f"{node_name('host-7', 'shop', 'v1', 15006)}.default", 0),
        (f"{node_name('host.example.com', 'shop', 'v2', 15006)}.default", 1),
        (node_name("host-7", "shop", "v2", 15006), 1),
        (f"default/{node_name('host-7', 'shop', 'v2', 15006)}", 1),
        ("shop-v2.default", 1),
        ("shop.default", 0),
        ("default/shop", 0),
        ("client", 2),
        ("client.test", 3),
        ("test/client", 3),
        (f"{node_name('host-7', 'client', '', 15001)}.test", 3),
        (f"{node_name('host-7', 'ingress', '', 80)}.istio-system", 4),
    ],
)
def test_a_running_proxy(name: str, proxy: int) -> None:
    assert view(name) == PROXIES[proxy]


def test_a_workload_of_the_resources() -> None:
    assert explained(from_="reviews-v2.default").hops[0].view.scope.name == "reviews-v2"


def test_the_nearest_name_for_a_wrong_one() -> None:
    assert "a similar name is default/reviews-v1" in explained(from_="default/review-v1").hops[0].note
    assert "similar" not in explained(from_="default/ghost").hops[0].note


def test_the_spiffe_id_of_a_workload() -> None:
    identity = "spiffe://cluster.local/ns/default/sa/reader"
    explanation = explained("", "http://reviews/", from_=identity)
    assert explanation.hops[0].view.scope.service_account == "reader"
    assert explanation.hops[0].view.scope.name == "reviews-v1"
    known = find_workload(configuration(), identity, "other")
    assert known is not None
    assert known.name == "reviews-v1"
    assert find_workload(configuration(), "spiffe://cluster.local/ns/default/sa/nobody", "default") is None


def test_names_are_printed_as_in_proxy_status() -> None:
    assert printed_name("cart-v2.vm.26006.cart", "default", "cart") == "cart-v2.vm.26006.default"
    assert printed_name("reviews-v1", "default", "reader") == "default/reviews-v1"
    assert printed_name("db.reader", "default", "reader") == "default/db.reader"


def test_a_deployment_names_its_proxy() -> None:
    proxy = ProxyAttributes("sidecar", "shop", name="web")
    assert running_proxy([proxy], "deploy/web.shop", "default") is running_proxy([proxy], "deploy/web", "shop") is proxy
    assert running_proxy([proxy], "deploy/web", "default") is None
