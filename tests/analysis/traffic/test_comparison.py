"""What a change does to recorded calls."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.comparison import Comparison, compare
from meshd.analysis.traffic.report import comparison_text, comparison_to_json, failure_text
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_policy, deployment, ingress_routes, resource
from tests.support.builders.traffic import (
    GATEWAY,
    GET,
    HOST,
    INGRESS,
    PAGE,
    SERVICE,
    SERVICES,
    THROUGH_INGRESS,
    configuration,
    policy,
    routes,
)


def changed(new: str, *kinds: CallKind, old: str = "", count: int = 100) -> Comparison:
    before, after = (
        MeshConfiguration.of(documents("\n---\n".join(filter(None, (SERVICES, text))))) for text in (old, new)
    )
    calls = [RecordedCalls(kind, count, 1.0, 2.0, (10.0, 1000.0), (count - 7, 7), "id-1") for kind in kinds or (GET,)]
    return compare(before, after, calls)


def effects(comparison: Comparison) -> list[tuple[str, int, str]]:
    return [(each.effect.text, each.count, each.assumed) for each in comparison.affected]


@pytest.mark.slow
def test_a_policy_refuses_the_calls_that_it_does_not_name() -> None:
    allowed = '[{from: [{source: {principals: ["*/sa/page"]}}], to: [{operation: {methods: [GET]}}]}]'
    delete = attrs.evolve(GET, method="DELETE")
    found = changed(policy(allowed), GET, delete, attrs.evolve(GET, caller=GATEWAY), attrs.evolve(GET, caller=""))
    assert effects(found) == [("would get 403", 100, "")] * 3
    outside = attrs.evolve(GET, caller=GATEWAY, host="shop.example.com")
    assert effects(changed(policy(allowed), outside)) == [("would get 403", 100, "")]
    other = attrs.evolve(GET, method="DELETE", host="127.0.0.1")
    assert effects(changed(policy(allowed), other)) == [("would get 403", 100, "")]
    assert {each.calls.kind.caller for each in found.affected} == {PAGE, GATEWAY, ""}
    assert found.failing == 300
    lines = list(comparison_text(found))
    assert lines[0] == "400 requests of 4 kinds since 1970-01-01 00:00 UTC."
    refused = "100 would get 403: page → reviews DELETE /reviews/*, AuthorizationPolicy default/reviews (test.yaml:"
    assert any(line.startswith(refused) and line.endswith(" [id-1]") for line in lines)
    assert lines[-1] == "All others are unchanged."
    (data, *_) = comparison_to_json(found)["differences"]
    assert (data["effect"], data["fails"], data["rule"]) == (
        "would get 403",
        True,
        "AuthorizationPolicy default/reviews",
    )


def test_calls_that_fail_today_do_not_count() -> None:
    found = changed(policy("[]"), attrs.evolve(GET, status=500), attrs.evolve(GET, status=403, refused=True))
    assert effects(found) == [("would get 403 (now: 500)", 100, "")]
    assert found.failing == 0


def test_nothing_changes() -> None:
    assert effects(changed(policy("[{}]"))) == []
    assert effects(changed(policy("[]"), old=policy("[]"))) == []
    assert list(comparison_text(changed(policy("[{}]"))))[-1] == "Nothing changes for them."


@pytest.mark.slow
def test_traffic_is_shifted() -> None:
    new = routes(
        "[{route: [{destination: {host: reviews, subset: v1}, weight: 97}, {destination: {host: reviews, subset: v2}, weight: 3}]}]"
    )
    old = routes("[{route: [{destination: {host: reviews, subset: v1}}]}]")
    assert effects(changed(new, old=old)) == [("would go to v2", 3, "")]


def test_slow_calls_need_a_longer_timeout() -> None:
    found = changed(routes("[{timeout: 0.5s, route: [{destination: {host: reviews}}]}]"))
    assert effects(found) == [("would get 504, because they take longer than 0.5 s", 7, "")]
    assert found.failing == 7
    found = changed(routes("[{timeout: 5s, route: [{destination: {host: reviews}}]}]"))
    assert effects(found) == [("would have the timeout 5 s (now: none)", 100, "")]
    assert found.failing == 0


def test_injected_errors_and_missing_subsets_fail() -> None:
    fault = "fault: {abort: {httpStatus: 500, percentage: {value: 10}}}, "
    assert effects(changed(routes(f"[{{{fault}route: [{{destination: {{host: reviews}}}}]}}]"))) == [
        ("would get 500", 10, "")
    ]
    found = changed(routes("[{route: [{destination: {host: reviews, subset: v9}}]}]"))
    assert found.failing == 100


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("rule", "condition"),
    [
        ('when: [{key: "request.headers[x-team]", values: [a]}]', "with header x-team: ***"),
        ('when: [{key: "request.headers[user-agent]", values: [a]}]', "with header user-agent: a"),
        ('to: [{operation: {paths: ["/reviews/42"]}}]', "with path /reviews/42"),
    ],
)
def test_a_missing_part_is_named(rule: str, condition: str) -> None:
    found = changed(policy(f"[{{{rule}}}]", "DENY"))
    assert effects(found) == [("would get 403", 100, condition)]
    assert found.failing == 0
    assert any("depends on values that were not recorded" in line for line in comparison_text(found))


@pytest.mark.slow
def test_a_change_of_the_last_of_many_values_is_found() -> None:
    rule = '[{when: [{key: "request.headers[user-agent]", values: [%s]}]}]'
    old, new = (policy(rule % ", ".join(f"team-{number}" for number in range(count)), "DENY") for count in (21, 22))
    assert effects(changed(new, old=old)) == [("would get 403", 100, "with header user-agent: team-21")]


def test_a_recorded_header_is_used() -> None:
    rule = policy('[{when: [{key: "request.headers[x-team]", values: [a]}]}]', "DENY")
    has, lacks = (attrs.evolve(GET, headers=(("x-team", value),)) for value in ("a", ""))
    assert effects(changed(rule, has, lacks)) == [("would get 403", 100, "")]


def test_tokens() -> None:
    rules = '[{from: [{source: {requestPrincipals: ["https://issuer/anna"]}}]}]'
    tokens = app_policy(
        "RequestAuthentication", "reviews", """jwtRules: [{issuer: "https://issuer", jwks: '{"keys": []}'}]"""
    )
    anna = attrs.evolve(GET, claims=(("iss", "https://issuer"), ("sub", "anna")))
    nobody = attrs.evolve(GET, claims=(("iss", ""), ("sub", "")))
    found = changed(policy(rules) + tokens, anna, nobody, old=tokens)
    assert [(each.calls.kind.claims, each.assumed) for each in found.affected] == [(nobody.claims, "")]


def test_connections() -> None:
    tcp = CallKind(HOST, 5432, PAGE)
    found = changed(policy('[{from: [{source: {principals: ["*/sa/other"]}}]}]'), tcp)
    assert effects(found) == [("would fail, because the connection is closed", 100, "")]
    assert found.failing == 100


def test_strict_mode_refuses_clients_without_a_sidecar() -> None:
    strict = resource("PeerAuthentication", "default", "{mtls: {mode: STRICT}}", namespace="istio-system")
    found = changed(strict, GET, attrs.evolve(GET, caller=""))
    assert [each.calls.kind.caller for each in found.affected] == [""]
    assert found.failing == 100


def test_calls_through_a_gateway() -> None:
    rule = "{match: [{uri: {prefix: PATH}}], route: [{destination: {host: reviews, port: {number: 9080}}}]}"
    gateway = ingress_routes("shop.example.com", rule)
    kind = CallKind(
        "shop.example.com", 80, "", "GET", "/reviews/*", gateway="istio-system/istio-ingressgateway", status=200
    )
    found = changed(gateway.replace("PATH", "/other"), kind, old=gateway.replace("PATH", "/reviews"))
    assert effects(found) == [("would get 404", 100, "")]
    assert found.failing == 100


AT_DOOR = CallKind(
    "shop.example.com", 443, "", "GET", "/api/reviews/*", gateway="istio-system/istio-ingressgateway", status=200
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "new",
    [
        INGRESS.replace("/api/", "/other/"),
        INGRESS.replace("[{name: v1,", "[{name: v2,"),
        INGRESS
        + "---"
        + policy("[]")
        .replace("reviews}\n", "x, namespace: istio-system}\n")
        .replace("app: reviews", "istio: ingressgateway"),
    ],
    ids=["route", "subset", "policy"],
)
def test_https_at_a_gateway(new: str) -> None:
    assert changed(new, AT_DOOR, old=INGRESS).failing == 100


@pytest.mark.slow
@pytest.mark.parametrize(("path", "failing"), [("/reviews/*", 0), ("/api/*", 100)])
def test_a_policy_sees_the_path_after_the_rewrite_of_a_gateway(path: str, failing: int) -> None:
    new = policy(f'[{{to: [{{operation: {{paths: ["{path}"]}}}}]}}]')
    found = changed(f"{INGRESS}---{new}", THROUGH_INGRESS, old=INGRESS)
    assert (found.failing, found.unknown) == (failing, ())


def test_a_rule_that_needs_several_missing_parts() -> None:
    when = ", ".join(f'{{key: "request.headers[{name}]", values: [x]}}' for name in "ab")
    found = changed(policy(f"[{{when: [{when}]}}]", "DENY"))
    assert effects(found) == [("would get 403", 100, "with header a: *** and header b: ***")]


@pytest.mark.slow
def test_a_policy_for_the_smaller_share_of_a_split() -> None:
    canary = deployment("reviews-v2", "app: reviews, version: v2", "serviceAccountName: reviews")
    split = routes(
        "[{route: [{destination: {host: reviews, subset: v1}, weight: 90}, {destination: {host: reviews, subset: v2}, weight: 10}]}]"
    )
    old = f"{canary}---{split.replace('{app: reviews}', '{version: v2}')}"
    found = changed(f"{old}---{policy('[]').replace('app: reviews', 'version: v2')}", old=old)
    assert (effects(found), found.failing) == ([("would get 403", 10, "")], 10)


def joined(*texts: str) -> str:
    return "\n---\n".join(texts)


SECOND_VERSION = deployment("reviews-v2", "app: reviews, version: v2", "serviceAccountName: reviews")


def denial(version: str, rules: str = "[{}]") -> str:
    return (
        policy(rules, "DENY")
        .replace("app: reviews", f"version: {version}")
        .replace("name: reviews", f"name: {version}")
    )


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("caller", [PAGE, GATEWAY, ""])
def test_a_denial_for_one_of_two_versions_affects_half_of_the_calls(caller: str) -> None:
    found = changed(joined(SECOND_VERSION, denial("v2")), attrs.evolve(GET, caller=caller), old=SECOND_VERSION)
    assert (effects(found), found.failing) == ([("would get 403", 50, "")], 50)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (["v1"], ["v1", "v2"], [("would get 403", 100, "")]),
        (["v1"], ["v2"], [("would get 403", 100, ""), ("would be served (now: 403)", 100, "")]),
        (["v1"], [], [("would be served (now: 403)", 100, "")]),
    ],
)
def test_a_share_is_one_of_the_calls_with_the_recorded_result(old: list[str], new: list[str], expected: object) -> None:
    before, after = (joined(SECOND_VERSION, *map(denial, versions)) for versions in (old, new))
    assert effects(changed(after, GET, attrs.evolve(GET, status=403, refused=True), old=before)) == expected


@pytest.mark.slow
def test_new_subsets_do_not_change_a_share_that_fails_already() -> None:
    split = "[{route: [{destination: {host: reviews, subset: v1}, weight: 50}, {destination: {host: reviews, subset: v2}, weight: 50}]}]"
    old = joined(SECOND_VERSION, denial("v2"))
    assert changed(joined(old, routes(split).replace("{app: reviews}", "{version: v2}")), old=old).failing == 0


@pytest.mark.slow
def test_the_shares_of_rare_kinds_are_rounded_together() -> None:
    before, after = configuration(SERVICES, SECOND_VERSION), configuration(SERVICES, SECOND_VERSION, denial("v2"))
    kinds = [attrs.evolve(GET, path=f"/{letter}") for letter in "abcdef"]
    found = compare(
        before, after, [RecordedCalls(kind, 1, 1.0, last, example=kind.path) for last, kind in enumerate(kinds)]
    )
    (line,) = failure_text(found)
    assert found.failing == 3
    assert line.startswith("50 % (3) would get 403")
    assert line.endswith("[/f]"), "the latest example is the one that a proxy still has"


@pytest.mark.slow
def test_an_unknown_result_counts_only_the_calls_that_may_change() -> None:
    new = denial("v2", '[{when: [{key: "request.headers[user-agent]", values: [a]}]}]')
    found = changed(joined(SECOND_VERSION, new), GET, attrs.evolve(GET, status=403, refused=True), old=SECOND_VERSION)
    assert effects(found) == [("would get 403", 50, "with header user-agent: a")]
    assert [each.missing.partition(" (")[0] for each in found.unknown] == ["50 calls"]


def weighted_ingress(second: int) -> str:
    first = "{destination: {host: reviews, subset: v1, port: {number: 9080}}"
    targets = f"{first}, weight: {100 - second}}}, {first.replace('v1', 'v2')}, weight: {second}"
    subsets = "{name: v2, labels: {version: v2}}, {name: v1,"
    return joined(SECOND_VERSION, INGRESS.replace(first, targets).replace("{name: v1,", subsets))


@pytest.mark.slow
@pytest.mark.parametrize("weight", [0, 10])
def test_the_calls_from_a_gateway_have_the_shares_of_its_route(weight: int) -> None:
    old = weighted_ingress(weight)
    assert changed(joined(old, denial("v2")), THROUGH_INGRESS, AT_DOOR, old=old).failing == weight


@pytest.mark.slow
def test_a_gateway_sends_a_smaller_share_to_a_version_that_denies_it() -> None:
    old, new = (joined(weighted_ingress(weight), denial("v2")) for weight in (0, 10))
    assert effects(changed(new, AT_DOOR, old=old)) == [("would get 403", 10, "")]


ADMIN_ONLY = policy("[{to: [{operation: {paths: [/admin/*]}}]}]", "DENY")
REWRITE_AT_DOOR = resource(
    "HeaderPolicy",
    "door",
    "{selector: {matchLabels: {istio: ingressgateway}}, rules: [{rewrite: {uri: /api/admin/a}}]}",
    namespace="istio-system",
    api="meshd.dev/v1",
)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        (GET, "", routes("[{rewrite: {uri: /admin/a}, route: [{destination: {host: reviews}}]}]")),
        (AT_DOOR, INGRESS, INGRESS.replace("{uri: /}", "{uri: /admin/}")),
        (THROUGH_INGRESS, INGRESS, INGRESS.replace("{uri: /}", "{uri: /admin/}")),
        (AT_DOOR, INGRESS, joined(INGRESS, REWRITE_AT_DOOR)),
    ],
    ids=["sidecar", "gateway", "behind a gateway", "HeaderPolicy"],
)
def test_a_new_rewrite_leads_to_a_denied_path(kind: CallKind, old: str, new: str) -> None:
    found = changed(joined(ADMIN_ONLY, new), kind, old=joined(ADMIN_ONLY, old))
    assert (effects(found), found.failing) == ([("would get 403", 100, "")], 100)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (attrs.evolve(GET, service="none.default.svc.cluster.local"), "has no service"),
        (attrs.evolve(GET, method="PUT"), "the current configuration does not serve them"),
    ],
)
def test_calls_that_the_configuration_does_not_explain(kind: CallKind, reason: str) -> None:
    old = policy("[{to: [{operation: {methods: [GET]}}]}]")
    found = changed(old.replace("[GET]", "[GET], notPaths: [/x]"), kind, old=old)
    assert any(reason in text for _, text in found.unevaluated)


def test_without_workloads_the_policies_of_a_service_are_not_known() -> None:
    """Files of a mesh whose sidecars register themselves have no workloads."""
    before, after = (MeshConfiguration.of(documents(text)) for text in (SERVICE, SERVICE + policy("[]")))
    found = compare(before, after, [RecordedCalls(GET, 100)])
    assert found.affected == ()
    ((_, reason),) = found.unevaluated
    assert reason in found.unknown[0].missing
    assert reason == f"the configuration has no workload of {HOST}, so its policies are not known"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "fields", "status"),
    [("AccessList", 'action: ALLOW, by: "request.headers[x-api-key]"', 403), ("Password", "realm: staff", 401)],
)
def test_a_list_or_a_password_closes_only_its_scope(kind: str, fields: str, status: int) -> None:
    new = app_policy(
        kind, "reviews", fields, "secret: keys", 'to: [{operation: {paths: ["/admin*"]}}]', api="meshd.dev/v1"
    )
    found = changed(new, attrs.evolve(GET, path="/books"), attrs.evolve(GET, path="/admin/users"))
    assert [each.effect.text for each in found.affected] == [f"would get {status}"]
    assert all(f"(page → reviews GET /admin/users) may fail: {kind} default/" in each.missing for each in found.unknown)
    assert found.unknown
    assert list(failure_text(found)) == []
    assert changed(new, attrs.evolve(GET, path="/books")).unknown == ()


SETS_TEAM = "headers: {request: {set: {x-team: %s}}}"
TO_REVIEWS = "destination: {host: reviews}"


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(("value", "recorded"), [("a", "a"), ("'123456'", "*")])
@pytest.mark.parametrize(
    "rule", [f"{{{SETS_TEAM}, route: [{{{TO_REVIEWS}}}]}}", f"{{route: [{{{TO_REVIEWS}, {SETS_TEAM}}}]}}"]
)
def test_a_recorded_header_may_come_from_a_route(rule: str, value: str, recorded: str) -> None:
    needs = policy(f'[{{when: [{{key: "request.headers[x-team]", values: [{value}]}}]}}]') + "---"
    old = needs + routes(f"[{rule % value}]")
    kind = attrs.evolve(GET, headers=(("x-team", recorded),))
    removed = changed(needs + routes(f"[{{route: [{{{TO_REVIEWS}}}]}}]"), kind, old=old)
    assert (removed.failing, len(removed.unknown)) == (0, 1)
    assert changed(needs + routes(f"[{rule % 'b'}]"), kind, old=old).failing == 100
    renamed = changed(needs + routes(f"[{{name: other, {rule[1:] % value}]"), kind, old=old)
    assert (renamed.affected, renamed.unknown) == ((), ())


@pytest.mark.slow
def test_a_header_that_is_missing_in_the_record_may_have_been_removed() -> None:
    denies = policy('[{when: [{key: "request.headers[x-team]", values: [a]}]}]', "DENY") + "---"
    old = denies + routes(f"[{{headers: {{request: {{remove: [x-team]}}}}, route: [{{{TO_REVIEWS}}}]}}]")
    found = changed(denies, attrs.evolve(GET, headers=(("x-team", ""),)), old=old)
    assert effects(found) == [("would get 403", 100, "with header x-team: ***")]


@pytest.mark.slow
def test_a_recorded_header_may_come_from_a_gateway() -> None:
    needs = policy('[{when: [{key: "request.headers[x-team]", values: [a]}]}]') + "---"
    old = INGRESS.replace("rewrite: {uri: /}", f"rewrite: {{uri: /}}\n    {SETS_TEAM % 'a'}")
    door = "istio-system/istio-ingressgateway"
    kind = CallKind("shop.example.com", 443, "", "GET", "/api/a", gateway=door, headers=(("x-team", "a"),), status=200)
    (unknown,) = changed(needs + INGRESS, kind, old=needs + old).unknown
    assert "depends on the header x-team" in str(unknown)


@pytest.mark.slow
def test_the_header_of_another_route_does_not_make_a_record_uncertain() -> None:
    other = f"{{match: [{{uri: {{exact: /other}}}}], {SETS_TEAM % 'a'}, route: [{{{TO_REVIEWS}}}]}}"
    old = routes(f"[{other}, {{route: [{{{TO_REVIEWS}}}]}}]")
    needs = policy('[{when: [{key: "request.headers[x-team]", values: [a]}]}]') + "---"
    found = changed(needs + old, attrs.evolve(GET, headers=(("x-team", "a"),)), old=old)
    assert (found.affected, found.unknown) == ((), ())
