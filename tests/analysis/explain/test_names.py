"""`meshd explain --from` accepts the names that meshd prints, and on a running mesh no others."""

from __future__ import annotations

import re

import pytest

from meshd.analysis.describe.subject import find_workload
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.first_hop import MAX_COMPARED_CALLERS
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.names import printed_name
from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec
from meshd.app.state import node_name
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.analysis import DESCRIBED_MESH, configuration, explained
from tests.support.builders.documents import documents
from tests.support.builders.resources import joined, resource


def sidecar(name: str, version: str = "", namespace: str = "default", account: str = "") -> ProxyAttributes:
    labels = {"app": name, "version": version} if version else {"app": name}
    workload = f"{name}-{version}" if version else name
    return ProxyAttributes("sidecar", namespace, account or name, workload, labels.items())


SHOP_V1, SHOP_V2 = sidecar("shop", "v1"), sidecar("shop", "v2", account="canary")
BACKUP, TEST_BACKUP = sidecar("backup", account="jobs"), sidecar("backup", namespace="test")
REPORTS = sidecar("daily-reports", namespace="test")
INGRESS = ProxyAttributes("gateway", "istio-system", "edge", "ingress", (("istio", "ingressgateway"),))
ALIASES = {
    SHOP_V1: (node_name("host-7", "shop", "v1", 15006), "store"),
    SHOP_V2: (node_name("host.example.com", "shop", "v2", 15006), "store"),
    BACKUP: (node_name("backup-7d9c5b6f4-x2k9p", "backup", "", 15001),),
    TEST_BACKUP: (),
    REPORTS: (),
    INGRESS: (node_name("host-7", "ingress", "", 80),),
}
DENY = "{action: DENY, rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/canary]}}]}]}"
RUNNING_MESH = joined(DESCRIBED_MESH, resource("AuthorizationPolicy", "no-canary", DENY))


def explain_running(aliases=ALIASES, url="http://reviews:9080/", former=(), **flags):
    mesh = MeshConfiguration.of(documents(RUNNING_MESH), complete=True)
    mesh.proxies, mesh.aliases = tuple(aliases), aliases
    mesh.former_proxies = dict.fromkeys(former, ())
    return explain(mesh, ExplainRequest.of({"url": url, **{key.rstrip("_"): flags[key] for key in flags}}))


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("name", "proxy"),
    [
        ("shop-v1.host-7.15006.default", SHOP_V1),
        ("shop-v2.host.example.com.15006", SHOP_V2),
        ("default/shop-v1.host-7.15006.shop", SHOP_V1),
        ("shop-v2.default", SHOP_V2),
        ("default/canary", SHOP_V2),
        ("store.default.svc.cluster.local", SHOP_V2),
        ("backup", BACKUP),
        ("backup-7d9c5b6f4-x2k9p", BACKUP),
        ("deploy/backup.test", TEST_BACKUP),
        ("spiffe://cluster.local/ns/default/sa/jobs", BACKUP),
        ("cluster.local/ns/test/sa/backup", TEST_BACKUP),
        ("test/backup", TEST_BACKUP),
        ("daily_reports", REPORTS),
        ("ingress.host-7.80.istio-system", INGRESS),
        ("istio-system/door", INGRESS),
    ],
)
def test_a_running_proxy(name: str, proxy: ProxyAttributes) -> None:
    assert explain_running(from_=name).hops[0].view.scope == proxy


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("mode", ["", "gateway"])
@pytest.mark.parametrize(
    "name", ["ingressgateway", "ingress", "istio-system/edge", "ingress.host-7.80.istio-system", "door"]
)
def test_a_running_gateway(name: str, mode: str) -> None:
    explanation = explain_running(url="http://shop.example/reviews", through=name, mode=mode)
    assert (explanation.hops[0].view.scope, explanation.result) == (INGRESS, "allow")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ({"from_": "default/bakup"}, "no caller 'default/bakup'; did you mean default/backup or test/backup"),
        ({"from_": "shop-v9"}, "no caller"),
        ({"from_": "daily"}, "no caller"),
        ({"from_": "shop-v1.other.15006.default"}, "did you mean default/shop-v1?"),
        ({"from_": "prod/shop"}, "did you mean default/shop?"),
        ({"from_": "shop", "namespace": "test"}, "no caller 'shop' in namespace 'test'"),
        ({"from_": "spiffe://other.example/ns/default/sa/shop"}, "no caller"),
        ({"from_": "istio-system/istio-ingressgateway"}, "no caller"),
        ({"from_": "bakup", "mode": "inbound"}, "no caller"),
        ({"through": "ingresgateway"}, "no gateway 'ingresgateway'; did you mean istio-system/ingressgateway"),
        ({"through": "dor", "mode": "gateway"}, "did you mean door?"),
        ({"through": "backup"}, "is not a gateway"),
        ({"namespace": "tests"}, "no namespace 'tests'; did you mean test?"),
    ],
)
def test_a_running_mesh_refuses_a_name_that_it_does_not_know(flags, message: str) -> None:
    with pytest.raises(InvalidRequestSpec, match=re.escape(message)):
        explain_running(**flags)


def test_labels_describe_a_caller_that_does_not_run() -> None:
    assert explain_running(from_="default/new", labels=["app=new"]).result == "allow"


def test_a_stopped_caller_counts_unless_another_runs_with_its_name() -> None:
    assert explain_running({}, former=[SHOP_V2], from_="shop").result == "deny"
    assert explain_running({SHOP_V1: ()}, former=[SHOP_V2], from_="shop").result == "allow"


def test_a_name_of_several_namespaces_needs_one() -> None:
    with pytest.raises(InvalidRequestSpec, match="write one of prod/backup, test/backup"):
        explain_running({TEST_BACKUP: (), sidecar("backup", namespace="prod"): ()}, from_="backup")


def test_a_name_of_several_workloads_gets_the_worst_result() -> None:
    explanation = explain_running(from_="shop")
    assert explanation.result == "deny"
    assert "this is shop-v2" in explanation.hops[0].note


@pytest.mark.slow
def test_a_name_of_too_many_workloads_is_unknown() -> None:
    versions = {sidecar("shop", f"v{number}"): () for number in range(MAX_COMPARED_CALLERS + 1)}
    assert explain_running(versions, from_="shop").result == "unknown"


def test_a_gateway_that_does_not_run_has_no_known_identity() -> None:
    assert explain_running({}, url="http://shop.example/reviews").result == "unknown"
    assert explain_running({}, url="http://shop.example/other").result == "no-route"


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
