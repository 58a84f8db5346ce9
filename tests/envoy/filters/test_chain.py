"""Filters as Envoy's. What they decide there is held against our own in ``tests/interop/test_envoy_policies.py``."""

from __future__ import annotations

from functools import partial

import attrs
import pytest

from meshd.envoy.filters.chain import (
    HTTP_WRITERS,
    NETWORK_WRITERS,
    http_filters,
    network_filters,
    route_filters,
)
from meshd.envoy.filters.delegation import Delegated
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.routes.tables import route_configuration
from meshd.envoy.values import Json
from meshd.errors import ConfigError
from meshd.policy.chain import FILTERS
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Authorization,
    AuthorizationRule,
    Condition,
    Cors,
    Fault,
    FaultAbort,
    FaultDelay,
    FilterSpec,
    GrpcWeb,
    HeaderPolicies,
    HeaderRule,
    Operation,
    Source,
    WatchedPolicy,
)
from meshd.protocol.snapshot.matches import HeaderOperations, Percent
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteMatch, RouteTable, VirtualHost
from tests.support.builders.snapshots import exact, policy
from tests.support.servers.envoy import fail_on_difference

HALF = Percent(500_000)
BLOCKED = AccessList("AccessList default/blocked", entries=("10.0.0.0/8",))
EDITED = HeaderRule(
    "HeaderPolicy default/a", 0, request=HeaderOperations(remove=("x-a",), add=(("x-b", "%PROTOCOL%"),))
)
ABORT = Fault(abort=FaultAbort(HALF, http_status=500))


def table(*filters: FilterSpec) -> RouteTable:
    route = Route("r", RouteMatch(), DirectResponse(200), filters=filters)
    return RouteTable("80", (VirtualHost("all", ("*",), (route,)),))


def test_connections_have_the_same_kinds_of_filters_as_in_our_own_proxy() -> None:
    known = [line for line in FILTERS if line.specification in HTTP_WRITERS]
    assert {line.specification for line in known if line.connections is not None} == {*NETWORK_WRITERS} - {Delegated}


def test_a_filter_without_a_translation_is_refused() -> None:
    @attrs.frozen
    class Teapot:
        resource: str

    for translate in (partial(http_filters, tables=(), report=print), partial(network_filters, report=print)):
        with pytest.raises(ConfigError, match="Envoy does not support the filter Teapot") as caught:
            translate([Teapot("Teapot default/a")])
        assert caught.value.origin == "Teapot default/a"


def test_what_routes_have_settings_for_comes_last() -> None:
    made = http_filters((GrpcWeb(), Authorization(allow=())), (table(Cors(), ABORT), table(Cors())), fail_on_difference)
    assert [each["name"].rpartition(".")[2] for each in made] == ["rbac", "grpc_web", "fault", "cors"]
    assert made[2]["typed_config"].keys() == {"@type"}
    assert http_filters((), (table(),), fail_on_difference) == []


def test_faults_and_origins_of_routes() -> None:
    made = route_filters((Fault(FaultDelay(1.5, HALF)), Cors(exact("https://a.ex"), max_age="60")), fail_on_difference)
    assert made["envoy.filters.http.fault"]["delay"]["fixed_delay"] == "1.5s"
    cors = made["envoy.filters.http.cors"]
    assert cors["allow_origin_string_match"] == [{"exact": "https://a.ex"}]
    assert "allow_methods" not in cors, "an empty list would be told to browsers"


def test_caches_keep_the_responses_for_origins_apart() -> None:
    omitted = []
    policy = Cors(exact("https://a.ex"), expose_headers="*", allow_credentials=True)
    [host] = route_configuration(table(policy), omitted.append)["virtual_hosts"]
    [change] = host["routes"][0]["response_headers_to_add"]
    assert change["header"] == {"key": "vary", "value": "origin"}
    assert "browsers need the names" in omitted[0].problem


def test_routes_have_them() -> None:
    [host] = route_configuration(table(ABORT), fail_on_difference)["virtual_hosts"]
    assert [*host["routes"][0]["typed_per_filter_config"]] == ["envoy.filters.http.fault"]


@pytest.mark.parametrize(
    "fault", [Fault(FaultDelay(1, HALF, exponential=True)), Fault(abort=FaultAbort(HALF, http2_error=8)), GrpcWeb()]
)
def test_what_routes_cannot_do_is_refused(fault: FilterSpec) -> None:
    with pytest.raises(ConfigError, match="Envoy"):
        route_filters((fault,), fail_on_difference)


def rules_of(filters: list[Json]) -> list[Json]:
    return [each["typed_config"]["rules"] for each in filters]


def test_what_is_denied_comes_before_what_is_allowed() -> None:
    tried = WatchedPolicy("ALLOW", policy(AuthorizationRule()))
    audited = WatchedPolicy("AUDIT", policy(AuthorizationRule()))
    made = http_filters((Authorization((policy(AuthorizationRule()),), (), (tried, audited)),), (), fail_on_difference)
    assert [each["action"] for each in rules_of(made)] == ["LOG", "DENY", "ALLOW"]
    assert list(made[1]["typed_config"]["rules"]["policies"]) == ["ns[default]-policy[p]-rule[0]"]
    assert made[2]["typed_config"]["rules"]["policies"] == {}, "nobody is let in"
    assert made[2]["typed_config"]["shadow_rules_stat_prefix"] == "istio_dry_run_allow_"
    assert made[2]["typed_config"]["shadow_rules"]["action"] == "ALLOW"


def test_bytes_have_no_requests() -> None:
    about_requests = AuthorizationRule(
        operations=(Operation(ports=(80,), methods=exact("GET")),),
        conditions=(Condition("request.headers[x]", exact("a")),),
    )
    chosen = Authorization((policy(about_requests),), (policy(about_requests),))
    deny, allow = rules_of(network_filters((chosen,), fail_on_difference))
    assert deny["policies"]["ns[default]-policy[p]-rule[0]"] == {
        "permissions": [{"destination_port": 80}],
        "principals": [{"any": True}],
    }
    assert allow["policies"] == {}, "nobody can show that it holds"


def test_a_port_that_is_known_is_compared_here() -> None:
    chosen = Authorization((policy(AuthorizationRule(operations=(Operation(ports=(80,)),))),))
    for port, permission in ((80, {"any": True}), (81, {"not_rule": {"any": True}}), (0, {"destination_port": 80})):
        [made] = rules_of(http_filters((chosen,), (), fail_on_difference, origin=ConnectionOrigin(port=port)))
        assert made["policies"]["ns[default]-policy[p]-rule[0]"]["permissions"] == [permission]


def test_nobody_is_anybody_where_nobody_vouches() -> None:
    chosen = Authorization((policy(AuthorizationRule(sources=(Source(not_principals=exact("td/a")),))),))
    [made] = rules_of(http_filters((chosen,), (), fail_on_difference, origin=ConnectionOrigin(verified=False)))
    principals = made["policies"]["ns[default]-policy[p]-rule[0]"]["principals"]
    assert principals == [{"not_id": {"not_id": {"any": True}}}]


def test_lists_of_callers_are_policies() -> None:
    named = AccessList(
        "AccessList default/named", allows=True, by="source.principal", entries=("spiffe://td/a", "td/b*")
    )
    keys = AccessList("AccessList default/keys", by="request.headers[x-key]", entries=("old",))
    [deny] = rules_of(http_filters((AccessLists((BLOCKED, named, keys)),), (), fail_on_difference))
    assert deny["action"] == "DENY"
    assert [*deny["policies"]] == [BLOCKED.resource, keys.resource, named.resource]
    principal = deny["policies"][named.resource]["principals"][0]["not_id"]
    names = [each["authenticated"]["principal_name"] for each in principal["or_ids"]["ids"]]
    assert names == [{"exact": "spiffe://td/a"}, {"prefix": "spiffe://td/b"}]
    [deny] = rules_of(network_filters((AccessLists((BLOCKED, named, keys)),), fail_on_difference))
    assert [*deny["policies"]] == [BLOCKED.resource, named.resource], "connections have no headers"
    assert network_filters((AccessLists((keys,)),), fail_on_difference) == []


def test_headers_of_every_request_are_edited_before_anybody_looks() -> None:
    made, _ = http_filters((Authorization(allow=()), HeaderPolicies((EDITED, EDITED))), (), fail_on_difference)
    edits = made["typed_config"]["mutations"]["request_mutations"]
    assert [*edits[0], *edits[1], *edits[2]] == ["remove_on_match", "remove", "append"]
    assert len(edits) == 6


def test_a_removed_header_does_not_select_the_route() -> None:
    filters = http_filters((HeaderPolicies((EDITED,), reroute=True),), (), fail_on_difference)
    assert filters[-1]["typed_config"]["clear_route_cache"] is True


def test_the_requests_of_a_rewrite_are_denied() -> None:
    differences = []
    denial, _ = http_filters((HeaderPolicies((attrs.evolve(EDITED, prefix="/a"),)),), (), differences.append)
    everything = {"permissions": [{"any": True}], "principals": [{"any": True}]}
    assert rules_of([denial]) == [{"action": "DENY", "policies": {EDITED.resource: everything}}]
    assert [(difference.resource, difference.refuses) for difference in differences] == [(EDITED.resource, True)]
