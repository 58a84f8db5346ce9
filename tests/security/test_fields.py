"""Each field of an AuthorizationPolicy decides in both directions: alone, among many rules, and for connections."""

from __future__ import annotations

import functools
import itertools
from typing import Any

import attrs
import pytest

from meshd.config.compiler.policies.authz import compile_authorization, compile_custom_policy
from meshd.config.model.mesh import Mesh
from meshd.net.address import Address
from meshd.policy.authz.attributes import account_pattern
from meshd.policy.authz.filter import ConnectionAuthorization, RequestAuthorization
from meshd.policy.authz.index import MAX_LINEAR_SCAN
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, Operation, Source
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.request.exchange import Exchange, namespace_of
from tests.support.builders.documents import documents
from tests.support.builders.envoy_filters import security
from tests.support.builders.exchanges import exchange

DOMAINS = ("cluster.local", "old.example")
IDENTITY = "cluster.local/ns/default/sa/productpage"
FIELDS = {
    "source.principals": IDENTITY.replace(*DOMAINS),
    "source.serviceAccounts": "default/productpage",
    "source.trustDomains": "old.example",
    "source.namespaces": "d*t",
    "source.ipBlocks": "10.1.0.0/16",
    "source.remoteIpBlocks": "192.0.2.0/24",
    "source.requestPrincipals": "https://login.test/ann*",
    "operation.ports": "9080",
    "operation.hosts": "REVIEWS:9080",
    "operation.methods": "GET",
    "operation.paths": "/reviews/{*}",
    "source.principal": IDENTITY.replace(*DOMAINS),
    "source.serviceAccount": "productpage",
    "source.trustDomain": "cluster.local",
    "source.namespace": "d*t",
    "source.ip": "10.1.2.3",
    "remote.ip": "192.0.2.1",
    "destination.ip": "10.0.0.1",
    "destination.port": "9080",
    "connection.sni": "*.test",
    "request.headers[x-role]": "admin",
    "request.headers[:path]": "/reviews/0?x=1",
    "request.headers[:method]": "GET",
    "request.headers[:scheme]": "http",
    "request.headers[:authority]": "reviews:9080",
    "request.auth.principal": "https://login.test/anna",
    "request.auth.audiences": "shop",
    "request.auth.presenter": "app",
    "request.auth.claims[group]": "*",
}
"""The fields and the keys of conditions, each with a value that only the first request of ``requests`` has."""
HTTP_FIELDS = ("request.", "source.requestPrincipals", "operation.hosts", "operation.methods", "operation.paths")
OTHER_RULES = AuthorizationPolicy(
    "other", tuple(AuthorizationRule(operations=(Operation(ports=(each + 1,)),)) for each in range(MAX_LINEAR_SCAN + 1))
)
"""They match nothing. With them, the filter uses its index."""
UNINDEXED_RULE = AuthorizationPolicy("unindexed", (AuthorizationRule(sources=(Source(ip_blocks=("198.51.100.1",)),)),))


def requests() -> list[Exchange]:
    first = exchange(headers=(("x-role", "admin"),), remote_host="192.0.2.1", server_name="a.test")
    first.request.claims = {"iss": "https://login.test", "sub": "anna", "aud": ["shop"], "azp": "app", "group": "a"}
    other = exchange(
        *("PUT", "/ratings/0", "ratings:9080", (("x-role", "user"),)),
        principal="other.example/ns/other/sa/productpage",
        namespace="other",
        peer=Address("10.2.0.1", 4567),
        local=Address("10.0.0.2", 15006),
        destination_port=8080,
    )
    other.request.claims = {"iss": "https://login.test", "sub": "bob", "aud": "bank", "azp": "other", "group": ""}
    other.request.scheme = b"https"
    return [first, other]


def rule_for(field: str, *, negated: bool) -> dict[str, Any]:
    part, _, name = field.partition(".")
    if part not in {"source", "operation"} or not name.endswith("s"):
        return {"when": [{"key": field, "notValues" if negated else "values": [FIELDS[field]]}]}
    name = f"not{name[0].upper()}{name[1:]}" if negated else name
    return {"from" if part == "source" else "to": [{part: {name: [FIELDS[field]]}}]}


def policies(action: str, rule: dict[str, Any], **spec: Any) -> Any:
    text = security("AuthorizationPolicy", {"action": action, "rules": [rule], **spec})
    return Mesh.of(documents(text)).authorization_policies


def for_http(action: str, rule: dict[str, Any], *, tokens: bool = False) -> Authorization:
    return compile_authorization(policies(action, rule), DOMAINS, tcp=False, tokens=tokens)


def matches(authorization: Authorization, *, tcp: bool = False) -> list[bool]:
    """Whether the only policy matches each request."""
    if tcp:
        served = [ConnectionAuthorization(authorization).accept(each.connection) is None for each in requests()]
    else:
        served = [RequestAuthorization(authorization).request(each) is None for each in requests()]
    return [each != bool(authorization.deny) for each in served]


@pytest.mark.parametrize("field", FIELDS)
def test_field(field: str) -> None:
    for negated in (False, True):
        expected = [not negated, negated]
        for action in ("ALLOW", "DENY"):
            compile_for = functools.partial(compile_authorization, policies(action, rule_for(field, negated=negated)))
            http, tcp = (compile_for(DOMAINS, tcp=each, tokens=True) for each in (False, True))
            name = action.lower()
            assert matches(http) == expected
            assert matches(attrs.evolve(http, **{name: (OTHER_RULES, *getattr(http, name))})) == expected
            assert (
                matches(attrs.evolve(http, **{name: (UNINDEXED_RULE, *getattr(http, name), OTHER_RULES)})) == expected
            )
            # A connection has no such attribute, so it is refused.
            unknown = [action == "DENY"] * 2 if field.startswith(HTTP_FIELDS) else expected
            # No header names another client address.
            assert matches(tcp, tcp=True) == ([negated] * 2 if "remote" in field else unknown)


@pytest.mark.parametrize(("action", "field"), [("DENY", "paths"), ("ALLOW", "notPaths")])
def test_no_character_bypasses_a_template_that_refuses(action: str, field: str) -> None:
    rule = {"to": [{"operation": {field: ["/admin/{*}"]}}]}
    assert RequestAuthorization(for_http(action, rule)).request(exchange(target="/admin/[a]")) is not None


def test_a_template_that_allows_has_only_the_characters_of_paths() -> None:
    assert (
        RequestAuthorization(for_http("ALLOW", rule_for("operation.paths", negated=False))).request(
            exchange(target="/reviews/[a]")
        )
        is not None
    )


@pytest.mark.parametrize(
    ("pattern", "matched"),
    [("old.*", True), ("*.example", True), ("new.*", False), ("old.exampleX", False), ("Xold.example", False)],
)
def test_only_a_name_of_the_mesh_stands_for_its_aliases(pattern: str, *, matched: bool) -> None:
    rule = {"from": [{"source": {"principals": [IDENTITY.replace("cluster.local", pattern)]}}]}
    assert matches(for_http("ALLOW", rule)) == [matched, False]


def test_an_authorizer_gets_the_connections_that_a_rule_for_requests_could_match() -> None:
    (policy,) = policies("CUSTOM", rule_for("operation.paths", negated=False), provider={"name": "a"})
    assert matches(Authorization(deny=(compile_custom_policy(policy, DOMAINS, tcp=True),)), tcp=True) == [True, True]


@pytest.mark.parametrize(("name", "sent"), [("a-b-c-d-e", "a_b_c_d_e"), ("a-b-c-d-e", "a-b_c-d-e"), ("a_b", "a-b")])
def test_a_header_is_denied_with_hyphens_and_with_underscores(name: str, sent: str) -> None:
    rule = {"when": [{"key": f"request.headers[{name}]", "values": ["a"]}]}
    assert RequestAuthorization(for_http("DENY", rule)).request(exchange(headers=((sent, "a"),))) is not None


@pytest.mark.parametrize(
    ("field", "values"), [("hosts", ["a.test", "rev*"]), ("hosts", ["rev*"]), ("paths", ["/a", "/reviews*"])]
)
def test_the_index_finds_a_pattern_beside_an_exact_value(field: str, values: list[str]) -> None:
    denial = for_http("DENY", {"to": [{"operation": {field: values}}]})
    assert matches(attrs.evolve(denial, deny=(OTHER_RULES, *denial.deny))) == [True, False]


def test_every_condition_of_a_rule_counts() -> None:
    fields = ("source.ip", "request.auth.presenter", "request.headers[:path]", "request.headers[x-role]")
    for wrong, order in itertools.product(fields, (fields, fields[::-1])):
        rule = {"when": [rule_for(each, negated=each == wrong)["when"][0] for each in order]}
        assert matches(for_http("ALLOW", rule, tokens=True)) == [False, False]


@pytest.mark.parametrize("action", ["ALLOW", "DENY"])
def test_one_of_several_method_overrides_decides(action: str) -> None:
    rule = {"to": [{"operation": {"methods": ["GET" if action == "ALLOW" else "PUT"]}}]}
    compiled, name = for_http(action, rule), action.lower()
    authorization = RequestAuthorization(attrs.evolve(compiled, **{name: (OTHER_RULES, *getattr(compiled, name))}))
    for second, is_served in (("GET", True), ("", True), ("PUT", False)):
        request = exchange(headers=(("x-http-method", "GET"), ("x-method-override", second)))
        assert (authorization.request(request) is None) == is_served


@pytest.mark.parametrize(
    "rule",
    [
        {"from": [{}]},
        {"from": [{"source": {}}]},
        {"to": [{}]},
        {"to": [{"operation": {}}]},
        {"to": [{"operation": {"ports": ["http", "²"]}}]},
        {"from": [{"source": {"principals": [account_pattern("default", "productpage")]}}]},
    ],
)
def test_an_odd_rule_allows_nobody(rule: dict[str, Any]) -> None:
    assert matches(for_http("ALLOW", rule, tokens=True)) == [False, False]


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [("connection.sni", "*", [True, False]), ("request.auth.claims[iss]", "https:/*", [True, True])],
)
def test_wildcards(key: str, value: str, expected: list[bool]) -> None:
    rule = {"when": [{"key": key, "values": [value]}]}
    assert matches(for_http("ALLOW", rule, tokens=True)) == expected


def test_only_a_header_can_be_present_and_empty() -> None:
    rule = {"when": [{"key": each, "values": ["*"]} for each in ("connection.sni", "request.headers[a]")]}
    conditions = for_http("ALLOW", rule).allow[0].rules[0].conditions
    assert [each.values[0].kind for each in conditions] == [MatchKind.NON_EMPTY, MatchKind.PRESENT]


def test_without_a_request_authentication_no_claim_counts() -> None:
    rule = rule_for("request.auth.presenter", negated=False)
    assert matches(compile_authorization(policies("ALLOW", rule), DOMAINS, tcp=False)) == [False, False]


@pytest.mark.parametrize("field", [each for each in FIELDS if each.startswith(HTTP_FIELDS)])
def test_a_rule_for_requests_only_restricts_connections(field: str) -> None:
    for_requests = for_http("ALLOW", rule_for(field, negated=True), tokens=True)
    assert matches(for_requests, tcp=True) == [False, False]
    if not field.startswith("source"):
        denial = for_http("DENY", rule_for(field, negated=False), tokens=True)
        assert matches(denial, tcp=True) == [True, True]


def test_only_the_form_of_a_service_account_has_a_namespace() -> None:
    assert [namespace_of(each) for each in (IDENTITY, IDENTITY.replace("/ns/", "/x/"), "a/ns/default")] == [
        "default",
        "",
        "",
    ]


@pytest.mark.parametrize("others", [1, 2, MAX_LINEAR_SCAN])
def test_each_alternative_of_a_rule_counts(others: int) -> None:
    for step in (1, -1):
        ports = [9080, *range(1, others + 1)][::step]
        rule = {"to": [{"operation": {"ports": [str(each)]}} for each in ports]}
        assert matches(for_http("DENY", rule)) == [True, False]


def test_the_index_finds_a_value_in_another_case() -> None:
    rule = AuthorizationRule(sources=(Source(namespaces=(StringMatch(MatchKind.EXACT, "DEFAULT", ignore_case=True),)),))
    assert matches(Authorization(deny=(OTHER_RULES, AuthorizationPolicy("a", (rule,))))) == [True, False]


@pytest.mark.parametrize(
    ("action", "field", "attributes"),
    [
        ("ALLOW", "operation.methods", {"method": "PUT", "headers": (("x-http-method", "GET"),)}),
        ("DENY", "operation.methods", {"headers": (("x-http-method", "PUT"),)}),
        ("DENY", "request.headers[x-role]", {"headers": (("x-role", "user,admin"),)}),
    ],
)
def test_a_negated_field_denies_an_ambiguous_request(action: str, field: str, attributes: dict[str, Any]) -> None:
    authorization = compile_authorization(policies(action, rule_for(field, negated=True)), DOMAINS, tcp=False)
    assert RequestAuthorization(authorization).request(exchange(**attributes)) is not None
