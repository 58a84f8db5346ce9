"""Filters that ask somebody: for an issuer's keys, or whether a request may pass."""

from __future__ import annotations

import attrs
import pytest

from meshd.envoy.filters.chain import http_filters, network_filters
from meshd.envoy.filters.ext_authz import ext_authz_filters
from meshd.envoy.filters.rbac import ConnectionOrigin, challenge_mappers
from meshd.envoy.grpc import extra_clusters
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    ExternalAuthorization,
    Operation,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteTable, VirtualHost
from tests.support.builders.snapshots import exact
from tests.support.servers.envoy import fail_on_difference

FETCHED = TokenRule("https://me.ex", keys_url="https://me.ex/keys", timeout=2)
ADMIN = AuthorizationRule(operations=(Operation(paths=(StringMatch(MatchKind.PREFIX, "/admin"),)),))
GUARD = ExternalAuthorization(
    "guard",
    (AuthorizationPolicy("ns[a]-policy[p]", (ADMIN,)),),
    cluster="outbound|9000||guard",
    host="guard",
    grpc=True,
    own_ports=(9000,),
)


def test_the_supervisor_has_the_keys_of_outside_issuers() -> None:
    _, made, _ = http_filters((TokenRules((FETCHED, TokenRule("b", keys='{"keys":[]}'))),), (), fail_on_difference)
    remote = made["typed_config"]["providers"]["rule-0-0"]["remote_jwks"]
    assert remote["http_uri"]["cluster"] == "meshd-configuration"
    assert remote["http_uri"]["uri"].endswith(
        "/keys?issuer=https%3A%2F%2Fme.ex&url=https%3A%2F%2Fme.ex%2Fkeys&timeout=2"
    )
    assert made["typed_config"]["bypass_cors_preflight"] is remote["async_fetch"]["fast_listener"] is True


def test_nobody_but_the_proxy_speaks_by_its_headers() -> None:
    rule = TokenRule(
        "a", keys='{"keys":[]}', payload_header="x_payload", claim_headers=(("X-User", "sub"), ("user", "sub"))
    )
    first, *_ = http_filters((TokenRules((rule,)),), (), fail_on_difference)
    [removal] = first["typed_config"]["mutations"]["request_mutations"]
    regex = "x[^a-z0-9]user|x[^a-z0-9]payload"
    assert removal == {"remove_on_match": {"key_matcher": {"safe_regex": {"regex": regex}}}}


def test_who_is_asked_by_grpc_is_spoken_to_by_http2() -> None:
    service = Cluster(GUARD.cluster, port=9000)
    group = EndpointGroup(GUARD.cluster, (Endpoint("10.0.0.1", 9000),))
    [(cluster, endpoints)] = extra_clusters((GUARD, GUARD), {service.name: service}, {service.name: group})
    assert cluster == attrs.evolve(service, name=f"{service.name}-by-grpc", http2=True)
    assert endpoints == attrs.evolve(group, cluster=cluster.name)
    chooser, asks = http_filters((GUARD,), (), fail_on_difference, origin=ConnectionOrigin(port=80))
    assert asks["typed_config"]["grpc_service"]["envoy_grpc"] == {"cluster_name": cluster.name, "authority": "guard"}
    names = [*chooser["typed_config"]["shadow_rules"]["policies"]]
    assert names == ["istio-ext-authz-guard-ns[a]-policy[p]-rule[0]"]


def test_an_authorizer_is_not_asked_about_questions() -> None:
    assert http_filters((GUARD,), (), fail_on_difference, origin=ConnectionOrigin(port=9000)) == []
    chooser, _ = network_filters((GUARD,), fail_on_difference)
    [policy] = chooser["typed_config"]["shadow_rules"]["policies"].values()
    assert policy["permissions"] == [
        {"and_rules": {"rules": [{"not_rule": {"destination_port": 9000}}, {"any": True}]}}
    ]


def test_an_authorizer_that_cannot_be_asked_lets_nobody_in() -> None:
    [made] = http_filters((attrs.evolve(GUARD, problem="there is none"),), (), fail_on_difference)
    assert made["typed_config"]["rules"]["action"] == "DENY"


def test_a_route_that_a_token_gives_is_no_way_past_an_authorizer() -> None:
    claim = HeaderMatch("[group]", StringMatch(MatchKind.EXACT, "a"))
    routes = [Route("r", RouteMatch(claims=claims), DirectResponse(200)) for claims in ((), (claim,))]
    plain, late = (RouteTable("80", (VirtualHost("all", ("*",), (route,)),)) for route in routes)
    asked = attrs.evolve(GUARD, unrouted=True)
    assert http_filters((asked,), (plain,), fail_on_difference)
    with pytest.raises(ConfigError, match="whose route depends on a token"):
        http_filters((asked,), (plain, late), fail_on_difference)


def settings_of(spec):
    filters = http_filters((spec,), (), fail_on_difference)
    return [each for each in filters if not each["name"].startswith("meshd.query")][-1]["typed_config"]


def test_a_provider_has_the_settings_of_its_rule():
    places = {"headers": (("x-token", "T "),), "parameters": ("p",), "cookies": ("c",)}
    outputs = {"keep": True, "payload_header": "x-all", "claim_headers": (("x-user", "sub"),), "lists": ("scope",)}
    rule = TokenRule("me", ("shop",), '{"keys":[{"kid":"first"}]}', **places, **outputs)
    [provider] = settings_of(TokenRules((rule,), reroute=True))["providers"].values()
    assert "first" in provider.pop("local_jwks")["inline_string"]
    assert provider == {
        "issuer": "me",
        "audiences": ["shop"],
        "forward": True,
        "forward_payload_header": "x-all",
        "from_headers": [{"name": "x-token", "value_prefix": "T "}, {"name": "x-token", "value_prefix": "t "}],
        "from_params": ["p"],
        "from_cookies": ["c"],
        "claim_to_headers": [{"header_name": "x-user", "claim_name": "sub"}],
        "payload_in_metadata": "payload",
        "normalize_payload_in_metadata": {"space_delimited_claims": ["scope"]},
        "clear_route_cache": True,
    }


def test_each_place_of_a_token_has_its_requirement():
    def requirement(*rules):
        [rule] = settings_of(TokenRules(rules))["rules"]
        assert rule["match"] == {"prefix": "/"}
        return rule["requires"]

    def combine(word, *requirements):
        return {f"requires_{word}": {"requirements": list(requirements)}}

    required = attrs.evolve(FETCHED, required=True, headers=(("x-token", ""),))
    providers = [{"provider_name": "rule-0-0"}, {"provider_name": "rule-1-0"}]
    optional = [combine("any", each, {"allow_missing": {}}) for each in providers]
    assert requirement(FETCHED) == optional[0]
    assert requirement(FETCHED, FETCHED) == combine("any", *providers, combine("all", *optional))
    second = attrs.evolve(required, headers=(("x-a", ""),))
    assert requirement(required, second) == combine("all", providers[0], {"provider_name": "rule-1-1"})
    with pytest.raises(ConfigError, match="in the same place"):
        requirement(required, required)


@pytest.mark.parametrize("http", [True, False])
def test_the_authorizer_checks_what_the_rules_select(http):
    selector, check = ext_authz_filters(attrs.evolve(GUARD, own_ports=()), ConnectionOrigin(http=http))
    rules, settings = selector["typed_config"], check["typed_config"]
    condition, [name] = settings["filter_enabled_metadata"], rules["shadow_rules"]["policies"]
    assert condition["filter"] == selector["name"] == check["name"].replace("ext_authz", "rbac")
    assert condition["path"] == [{"key": f"{rules['shadow_rules_stat_prefix']}shadow_effective_policy_id"}]
    assert name.startswith(condition["value"]["string_match"]["prefix"])
    assert (settings["failure_mode_allow"], settings.get("validate_mutations", False)) == (False, http)
    assert not {"with_request_body", "allowed_headers"} & settings_of(attrs.evolve(GUARD, grpc=False)).keys()


def test_an_http_authorizer_gets_the_body_and_only_the_listed_headers():
    headers = {f"{each}_headers": exact(each) for each in ("request", "upstream", "allowed", "denied")}
    settings = settings_of(attrs.evolve(GUARD, grpc=False, max_body_size=9, added_headers=(("a", "b"),), **headers))
    body, service = settings["with_request_body"], settings["http_service"]
    assert (body["max_request_bytes"], body["allow_partial_message"]) == (9, False)
    assert service["authorization_request"] == {"headers_to_add": [{"key": "a", "value": "b"}]}
    assert settings["allowed_headers"] == {"patterns": [{"exact": "request", "ignore_case": True}]}
    assert {name: each["patterns"][0]["exact"] for name, each in service["authorization_response"].items()} == {
        "allowed_upstream_headers": "upstream",
        "allowed_client_headers": "denied",
        "allowed_client_headers_on_success": "allowed",
    }


@pytest.mark.parametrize(
    "spec",
    [
        attrs.evolve(GUARD, resource="EnvoyFilter a/b"),
        attrs.evolve(GUARD, mark_failures=True),
        TokenRules((attrs.evolve(FETCHED, refresh=5),)),
    ],
)
def test_the_settings_of_patches_are_not_dropped_silently(spec):
    with pytest.raises(ConfigError):
        settings_of(spec)


def test_other_spellings_of_the_authorizer_s_headers_are_removed():
    spec = attrs.evolve(GUARD, upstream_headers=(StringMatch(MatchKind.EXACT, "x-user"),))
    assert ext_authz_filters(spec, ConnectionOrigin(http=True))[0]["name"] == "meshd.forged_headers"


def test_keys_come_from_the_cluster_of_their_service():
    providers = settings_of(TokenRules((attrs.evolve(FETCHED, keys_cluster="login"),)))["providers"]
    assert providers["rule-0-0"]["remote_jwks"]["http_uri"]["cluster"] == "login"


def test_only_a_policy_with_a_challenge_asks_for_a_password():
    policies = AuthorizationPolicy("a", (ADMIN,)), AuthorizationPolicy("b", (ADMIN,), challenge="Basic")
    assert [each["status_code"] for each in challenge_mappers(Authorization(deny=policies))] == [401]
