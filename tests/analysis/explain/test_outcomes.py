"""All ways that a call can take, with their shares."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.hops import MAX_FORWARDS
from meshd.analysis.explain.text import explanation_rows, explanation_text
from meshd.testing.cases.expectations import compare
from meshd.testing.cases.schema import Expect
from tests.support.builders.analysis import explained
from tests.support.builders.resources import (
    app_policy,
    app_service,
    ingress_policy,
    ingress_routes,
    joined,
    resource,
    subsets,
)
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, ingress

DENY_V1 = resource("AuthorizationPolicy", "nobody", "{selector: {matchLabels: {app: reviews, version: v1}}}")
GRPC = {"method": "POST", "headers": {"content-type": "application/grpc"}}


def split(more="", section="http", **weights):
    targets = (f"{{destination: {{host: reviews, subset: {name}}}, weight: {weights[name]}}}" for name in weights)
    spec = f"{{hosts: [reviews], {section}: [{{route: [{', '.join(targets)}], {more}}}]}}"
    return subsets("reviews", "v1", "v2") + resource("VirtualService", "reviews", spec)


def abort(status, percent):
    return f"fault: {{abort: {{{status}, percentage: {{value: {percent}}}}}}}"


def shares(explanation):
    return [(each.result, each.status, round(each.percent, 2)) for each in explanation.outcomes]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (split(v2=60, v1=40) + DENY_V1, [("deny", 403, 40), ("allow", 0, 60)]),
        (split(v2=100, v1=0) + DENY_V1, [("allow", 0, 100)]),
        (split(v2=99, v3=1), [("no-healthy-upstream", 503, 1), ("allow", 0, 99)]),
        (split(abort("httpStatus: 500", 60), v2=1), [("allow", 0, 40), ("direct-response", 500, 60)]),
        (
            split(abort("httpStatus: 500", 10), v2=60, v1=40) + DENY_V1,
            [("deny", 403, 36), ("allow", 0, 54), ("direct-response", 500, 10)],
        ),
    ],
    ids=["smaller share", "no share", "missing subset", "abort", "abort and weights"],
)
def test_each_share_has_its_result(text, expected):
    assert shares(explained(text, from_="default/web")) == expected


def entries(*fields):
    spec = "{address: 10.0.0.%d, labels: {app: db, version: %s}, %s}"
    texts = (resource("WorkloadEntry", f"db-{n}", spec % (n, *each)) for n, each in enumerate(fields, 1))
    return joined(app_service("db", "{name: http, port: 80}"), *texts, DENY_V1.replace("reviews", "db"))


def test_workloads_count_with_their_weights_and_also_without_a_sidecar():
    meshed = "serviceAccount: db"
    text = entries(("v1", meshed), ("v1", meshed), ("v2", f"{meshed}, weight: 5"), ("v1", "weight: 3"))
    found = explained(text, "http://db/", from_="default/web")
    assert sorted(shares(found)) == [("allow", 0, 30), ("allow", 0, 50), ("deny", 403, 20)]


def test_each_weight_of_a_connection_is_followed():
    text = entries(("v1", "serviceAccount: db"), ("v2", "serviceAccount: db")).replace("name: http", "name: tcp")
    routes = split(section="tcp", v2=70, v1=30).replace("reviews", "db")
    assert shares(explained(text + routes, "tcp://db:80", from_="default/web")) == [("deny", 0, 30), ("allow", 0, 70)]


def test_the_output_has_all_shares():
    found = explained(split(v2=60, v1=40) + DENY_V1, from_="default/web")
    headline, denied, allowed = explanation_text(found).splitlines()[2:5]
    assert not found.served
    assert headline.startswith("deny 403 for 40 % of the calls: at the sidecar of default/reviews-v1, inbound: Auth")
    assert (denied.split()[:3], allowed.split()[:3]) == (["40", "%", "deny"], ["60", "%", "allow:"])
    assert [row["served"] for row in explanation_rows(found)["outcomes"]] == [False, True]
    assert [(each["verdict"], each["percent"], each["destination"][:14]) for each in found.to_json()["outcomes"]] == [
        ("deny", 40, "outbound|80|v1"),
        ("allow", 60, "outbound|80|v2"),
    ]


@pytest.mark.parametrize("verdict", ["allow", "deny"])
def test_an_expected_verdict_must_hold_for_all_shares(verdict):
    found = explained(split(v2=60, v1=40) + DENY_V1, from_="default/web")
    expect = Expect(verdict=verdict, cluster="outbound|80|v2|reviews.default.svc.cluster.local")
    assert [mismatch.got for mismatch in compare(expect, found)] == ["deny (40%) and allow (60%)"]


def test_an_expected_verdict_ignores_a_partial_abort():
    found = explained(split(abort("httpStatus: 500", 60), v2=1), from_="default/web")
    assert not list(compare(Expect(verdict="allow"), found))


def test_a_grpc_client_gets_a_grpc_status():
    text = split(abort("grpcStatus: DATA_LOSS", 100), v2=1)
    found = explained(text, **GRPC)
    assert (found.status, found.grpc_status) == (200, 15)
    assert "direct-response with gRPC status 15: " in explanation_text(found)
    assert (explained(text).status, explained(text).grpc_status) == (500, -1)
    assert explained(DENY_V1, **GRPC).to_json()["grpc_status"] == 7


def test_a_header_that_connection_names_selects_no_route():
    text = split("match: [{headers: {x-a: {exact: b}}}]", v2=1)
    assert explained(text, headers={"x-a": "b"}).result == "allow"
    assert explained(text, headers={"x-a": "b", "connection": "x-a"}).result == "no-route"


def test_a_refused_tunnel_is_denied():
    assert (explained(method="CONNECT").result, explained(method="CONNECT").status) == ("deny", 403)


def test_a_sidecar_gets_the_path_that_a_filter_of_the_gateway_has_written():
    text = joined(
        ingress_routes("a.test", "{route: [{destination: {host: reviews}}]}"),
        ingress_policy("HeaderPolicy", "a", "rules: [{match: [{uri: {prefix: /v1/}}], rewrite: {uri: /}}]"),
        app_policy("AuthorizationPolicy", "reviews", "action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]"),
    )
    assert explained(text, "http://a.test/v1/admin", through="ingressgateway").status == 403
    assert explained(text, "http://a.test/v1/open", through="ingressgateway").status == 0


@needs_features("nginx")
def test_a_scope_decides_again_after_a_rewrite():
    routes = ingress({"rewrite-target": "/$2"}, "~/(v1/)?(.*)", to="reviews").replace("9080", "80")
    fields = "action: ALLOW, by: source.ip, entries: [192.0.2.0/24], to: [{operation: {paths: [/admin]}}]"
    text = joined(SETTING, routes, ingress_policy("AccessList", "a", fields))
    options = {"through": "ingressgateway", "client": "10.0.0.1"}
    assert explained(text, "http://a.test/v1/admin", **options).status == 403
    assert explained(text, "http://a.test/v1/open", **options).status == 0


@pytest.mark.slow
def test_a_loop_of_weights_ends():
    service = "{selector: {istio: ingressgateway}, ports: [{name: http, port: 80}]}"
    doors = [resource("Service", name, service, namespace="istio-system") for name in "abcd"]
    targets = ", ".join(
        f"{{destination: {{host: {name}.istio-system.svc.cluster.local}}, weight: 1}}" for name in "abcd"
    )
    found = explained(joined(*doors, ingress_routes("*", f"{{route: [{targets}]}}")), through="ingressgateway")
    assert found.result == "unknown"
    assert len(found.outcomes) < 5 * MAX_FORWARDS
    assert sum(each.percent for each in found.outcomes) == pytest.approx(100)
