"""The requests that translated rules match. ``tests/interop/test_envoy_policies.py`` runs such rules in a real Envoy."""

from __future__ import annotations

import re
from functools import reduce
from ipaddress import ip_address, ip_network

import pytest

from meshd.config.compiler.policies.authz import compile_authorization, policies_for
from meshd.config.model.mesh import Mesh
from meshd.envoy.filters import rbac_matchers
from meshd.envoy.filters.chain import network_filters
from meshd.envoy.filters.lists import access_list_filters
from meshd.envoy.filters.rbac import (
    ConnectionOrigin,
    RuleWriter,
    authorization_filters,
    request_mark_filter,
)
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import AccessList, AccessLists, AuthorizationRule, Condition, Operation, Source
from meshd.protocol.snapshot.spellings import with_all_spellings, without_other_spellings
from tests.support.builders.ambient import source, to
from tests.support.builders.denials import BY_PATH
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.builders.snapshots import exact

REQUEST = {
    ":method": "GET", ":authority": "a.test", ":path": "/a", "x-a": "ab", "sni": "mesh", "destination_port": 80,
    "direct_remote_ip": "10.0.0.1", "remote_ip": "10.0.0.2", "destination_ip": "10.0.0.3",
    "peer": "spiffe://td/ns/shop/sa/web", "payload": {"iss": "me", "sub": "ann", "role": "admin"},
}  # fmt: skip


def matches(matcher, value):
    """Evaluate a permission or a principal for a request, or a string matcher for a text."""
    if value is None:
        return False
    name, given = next(iter(matcher.items()))
    match name:
        case "any":
            result = given
        case "and_rules" | "and_ids" | "or_rules" | "or_ids":
            word, members = name.split("_")
            assert given[members], "Envoy rejects an empty set"
            result = (all if word == "and" else any)(matches(each, value) for each in given[members])
        case "not_rule" | "not_id":
            result = not matches(given, value)
        case "header":
            result = matches(given.get("string_match") or {"any": given["present_match"]}, value.get(given["name"]))
        case "url_path":
            result = matches(given["path"], value[":path"])
        case "authenticated":
            result = matches(given["principal_name"], value["peer"])
        case "requested_server_name":
            result = matches(given, value["sni"])
        case "destination_port":
            result = value[name] == given
        case "direct_remote_ip" | "remote_ip" | "destination_ip":
            result = ip_address(value[name]) in ip_network((given["address_prefix"], given["prefix_len"]))
        case "sourced_metadata" if "metadata_source" in given:
            ((kind, expected),) = given["metadata_matcher"]["value"].items()
            found = value.get(given["metadata_matcher"]["path"][0]["key"])
            result = matches(expected, found) if kind == "string_match" else bool(found) == expected
        case "sourced_metadata":
            claim = reduce(dict.get, (each["key"] for each in given["metadata_matcher"]["path"]), value)
            result = matches(given["metadata_matcher"]["value"]["or_match"]["value_matchers"][0]["string_match"], claim)
        case "safe_regex":
            result = re.fullmatch(given["regex"], value)
        case _:
            assert given or name == "exact", "Envoy rejects an empty prefix or suffix"
            pattern = {"exact": "%s", "prefix": "%s.*", "suffix": ".*%s"}[name] % re.escape(given)
            result = re.fullmatch(pattern, value, re.IGNORECASE if matcher.get("ignore_case") else 0)
    return bool(result)


def is_allowed(filters, changes=()):
    def applies(policy):
        return all(any(matches(each, REQUEST | dict(changes)) for each in part) for part in policy.values())

    rules = [each["typed_config"]["rules"] for each in filters]
    return all(any(map(applies, each["policies"].values())) == (each["action"] == "ALLOW") for each in rules)


def translate(action, rule, **origin):
    mesh = Mesh.of(documents(resource("AuthorizationPolicy", "a", {"action": action, "rules": [rule]})))
    policies = policies_for(mesh.authorization_policies, "default", (), "istio-system")
    authorization = compile_authorization(policies, ("td",), tcp=False, tokens=True)
    return authorization_filters(authorization, ConnectionOrigin(**origin))


def rule_with(field, value, *, negated=False):
    if "." in field:
        return {"when": [{"key": field, "notValues" if negated else "values": [value]}]}
    part = to if field in ("ports", "hosts", "methods", "paths") else source
    return part(**{f"not{field[0].upper()}{field[1:]}" if negated else field: [value]})


@pytest.mark.parametrize(
    ("field", "matching", "others"),
    [
        ("principals", "td/ns/shop/sa/web td/ns/* */web *", "td/ns/shop/sa/we td/ns/bank/* */we"),
        ("namespaces", "shop sh* *op *", "sho *sa"),
        ("serviceAccounts", "shop/web", "shop/we"),
        ("trustDomains", "td", "t"),
        ("ipBlocks", "10.0.0.0/31", "10.0.0.2"),
        ("remoteIpBlocks", "10.0.0.2", "10.0.0.1 ::1"),
        ("requestPrincipals", "me/ann */ann *e/ann *nn m* me/a* *", "me/an you/ann *u/ann */nn *b y* me/b* you/a*"),
        ("ports", "80", "81"),
        ("hosts", "A.test *.test", "b.test"),
        ("methods", "GET *", "POST PURR"),
        ("paths", "/a", "/b"),
        ("source.principal", "td/ns/shop/sa/web", "shop"),
        ("source.namespace", "shop", "bank"),
        ("source.ip", "10.0.0.1", "10.0.0.2"),
        ("remote.ip", "10.0.0.2", "10.0.0.1"),
        ("destination.ip", "10.0.0.3", "10.0.0.1"),
        ("destination.port", "80", "81"),
        ("connection.sni", "mesh", "other"),
        ("request.headers[X-A]", "ab a* *b *", "a b*"),
        ("request.headers[:path]", "/a", "/b"),
        ("request.auth.principal", "me/ann", "me/bob"),
        ("request.auth.claims[role]", "admin", "user"),
    ],
)
@pytest.mark.parametrize("action", ["ALLOW", "DENY"])
def test_each_field_and_its_negation(field, matching, others, action):
    for value in f"{matching} {others}".split():
        allowed = (value in matching.split()) == (action == "ALLOW")
        assert is_allowed(translate(action, rule_with(field, value))) == allowed, value
        assert is_allowed(translate(action, rule_with(field, value, negated=True))) != allowed, value


@pytest.mark.parametrize(
    ("field", "value", "changes"),
    [
        ("hosts", "a.test", {":authority": "a.test:80"}),
        ("request.headers[host]", "a.test", {":authority": "a.test:80"}),
        ("methods", "GET", {"x-http-method": "put"}),
        ("methods", "PUT", {"x_http_method": "get, put"}),
        ("request.headers[:method]", "PUT", {"x-http-method": "PUT"}),
        ("request.headers[x-a]", "b", {"x-a": "a, b, c"}),
        ("request.headers[x-a-b]", "b", {"x_a-b": "b"}),
        ("request.headers[x-a-b-c-d]", "b", {"x_a_b_c_d": "b"}),
        ("request.headers[x-a-b-c-d]", "b", {"x-a_b-c-d": "b"}),
    ],
)
def test_an_ambiguous_request_is_refused_by_every_form_of_a_rule(field, value, changes):
    for action in ("ALLOW", "DENY"):
        for negated in (False, True):
            assert not is_allowed(translate(action, rule_with(field, value, negated=negated)), changes)


def test_a_header_with_too_many_spellings_is_rejected():
    with pytest.raises(ConfigError, match="all equivalent names"):
        translate("DENY", rule_with("request.headers[x-a-b-c-d-e-f-g-h]", "b"))


def test_an_override_with_an_allowed_method_is_allowed():
    for action, method in (("ALLOW", "GET"), ("DENY", "PUT")):
        assert is_allowed(translate(action, to(methods=[method])), {"x-http-method": "GET"})
    assert is_allowed(translate("DENY", to(methods=["PURR"])), {"x-http-method": ""})
    assert is_allowed(translate("DENY", rule_with("request.headers[:path]", "/a")), {":path": "/a,b"})


def test_an_unverified_certificate_has_no_namespace():
    assert not is_allowed(translate("ALLOW", source(namespaces=["shop"]), verified=False))


def test_connections_are_denied_without_the_conditions_on_requests():
    rule = AuthorizationRule(
        (Source(request_principals=exact("a/b")),),
        (Operation(paths=exact("/b")),),
        claims=(Condition("request.auth.principal", exact("a/b")),),
    )
    writer = RuleWriter(ConnectionOrigin(http=False), denies=True)
    assert writer.policy(rule) == writer.policy(AuthorizationRule())
    with pytest.raises(ConfigError, match="not supported"):
        writer.policy(AuthorizationRule(conditions=(Condition("unknown", exact("a")),)))


@pytest.mark.parametrize(
    ("by", "listed", "other"),
    [("remote.ip", "10.0.0.2", "10.0.0.1"), ("source.ip", "10.0.0.1", "10.0.0.2"), ("source.principal", "*/web", "*/a"), ("source.principal", "*", "*/a")],
)  # fmt: skip
@pytest.mark.parametrize("allows", [True, False])
def test_access_lists(by, listed, other, allows):
    for entries in ((listed,), (other,), (" ",), ()):
        filters = access_list_filters(AccessLists((AccessList("a", allows, by, entries),)), ConnectionOrigin())
        assert is_allowed(filters) == ((listed in entries) == allows)


def test_a_denied_address_is_also_denied_as_ipv6():
    assert not is_allowed(translate("DENY", source(remoteIpBlocks=["10.0.0.2"])), {"remote_ip": "::ffff:10.0.0.2"})


def test_no_connection_is_on_a_list_of_header_values():
    keys = AccessList("a", allows=True, by="request.headers[x-a]")
    assert not is_allowed(network_filters([AccessLists((keys,))], print))


@pytest.mark.parametrize(("rule", "allowed"), [(to(ports=["80"]), True), (to(paths=["/a"]), False)])
def test_a_rule_for_requests_allows_no_connection(rule, allowed):
    assert is_allowed(translate("ALLOW", rule, http=False)) == allowed


@pytest.mark.parametrize("value", ["https://a/b/ann", "https://a/b/a*"])
def test_an_issuer_with_slashes(value):
    assert not is_allowed(
        translate("DENY", source(requestPrincipals=[value])), {"payload": {"iss": "https://a/b", "sub": "ann"}}
    )


def test_a_mark_covers_all_spellings():
    mark = request_mark_filter("a", [AuthorizationRule(operations=(Operation(exact("a.test")),))], ConnectionOrigin())
    assert matches(mark["typed_config"]["shadow_rules"]["policies"]["0"]["permissions"][0], {":authority": "a.test:80"})


@pytest.mark.parametrize("port", ["http", "65536"])
def test_an_invalid_port_does_not_reach_envoy(port):
    rule = AuthorizationRule(conditions=(Condition("destination.port", exact(port)),))
    assert port not in repr(RuleWriter(ConnectionOrigin(), denies=False).policy(rule))


@pytest.mark.parametrize("name", [":authority", "host"])
def test_both_names_of_the_host_header_are_compared_as_hosts(name):
    assert rbac_matchers.header(name) is rbac_matchers.hosts


@pytest.mark.parametrize("action", ["DENY", "ALLOW"])
def test_the_path_that_a_route_forwards(action):
    paths = exact("/b")
    if action == "DENY":
        rule = with_all_spellings(AuthorizationRule(operations=(Operation(paths=paths),)))
    else:
        rule = without_other_spellings(AuthorizationRule(operations=(Operation(not_paths=paths),)))
    policy = RuleWriter(ConnectionOrigin(rewrites=True), denies=action == "DENY").policy(rule)
    filters = [{"typed_config": {"rules": {"action": action, "policies": {"a": policy}}}}]
    rewritten = {"changes_path": True, "new_path": "/c"}
    assert is_allowed(filters)
    assert is_allowed(filters, rewritten)
    for change in ({":path": "/b"}, {"new_path": "/B/"}, {"new_path": None}):
        assert not is_allowed(filters, rewritten | change), change


@pytest.mark.parametrize(("action", "operation", "denied", "forwarded"), BY_PATH.values(), ids=BY_PATH)
def test_the_spellings_of_a_path(action, operation, denied, forwarded):
    filters = translate(action, to(**operation))
    assert [path for path in denied.split() if is_allowed(filters, {":path": path})] == []
    assert [path for path in forwarded.split() if not is_allowed(filters, {":path": path})] == []


@pytest.mark.parametrize(("action", "field"), [("DENY", "paths"), ("ALLOW", "notPaths")])
def test_a_policy_sees_the_new_path_of_a_route(action, field):
    filters = translate(action, to(**{field: ["/b"]}), rewrites=True)
    assert [is_allowed(filters, {"changes_path": True, "new_path": path}) for path in ("/B/", "/c")] == [False, True]


def test_a_policy_ignores_the_new_host_of_a_route():
    assert is_allowed(translate("DENY", to(notHosts=["a.test"], paths=["/a"]), rewrites=True), {"new_host": "b.test"})


@pytest.mark.parametrize(
    ("action", "rule"),
    [
        ("DENY", to(methods=["POST"])),
        ("DENY", to(methods=["po*"])),
        ("DENY", to(notMethods=["GET"])),
        ("DENY", rule_with("request.headers[:method]", "POST")),
        ("ALLOW", to(notMethods=["POST"])),
        ("ALLOW", to(methods=["GET"])),
    ],
)
def test_the_spellings_of_a_method(action, rule):
    filters = translate(action, rule)
    assert [method for method in ("GET", "POST", "post", "Post") if is_allowed(filters, {":method": method})] == ["GET"]
