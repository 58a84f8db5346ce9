"""Which policies Envoy asks its supervisor about, in which order, and for which requests."""

import attrs
import pytest

from meshd.envoy.filters.chain import http_filters, network_filters
from meshd.envoy.filters.delegation import MAX_LIST_ENTRIES, Delegated, in_order, scopes_of
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Adapter,
    Authorization,
    AuthorizationRule,
    BodyLimit,
    Operation,
    Password,
    Quota,
    Quotas,
    RateLimit,
    RateLimits,
    Scoped,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.limits import Allowance
from tests.support.servers.envoy import fail_on_difference

SCOPE = AuthorizationRule(operations=(Operation(ports=(80,)),))
QUOTAS = Quotas((Quota(Allowance("Quota a/b", 1)),))
LOCAL = RateLimit("RateLimit a/local", 0, 1, 1, 1)
SHARED = RateLimit("RateLimit a/b", 0, 1, 1, 1, only=SCOPE, shared=True)
LIST = AccessList("AccessList a/b", entries=("10.0.0.1",))
FILE = AccessLists((attrs.evolve(LIST, file="a"),))
PASSWORD = Scoped(("Password a/b",), SCOPE, Password("Password a/b", "", "", "", forwards_header=False))
ADAPTER = Adapter("Adapter a/b", "", "")


def test_only_a_policy_of_envoy_between_them_divides_the_calls():
    filters = [ADAPTER, QUOTAS, PASSWORD, RateLimits((SHARED,)), FILE, Authorization()]
    later = (RateLimits((SHARED,)), PASSWORD, QUOTAS, ADAPTER)
    assert in_order(filters, http=True) == [Authorization(), Delegated((FILE, *later))]
    filters[3] = RateLimits((SHARED, LOCAL))
    assert in_order(filters, http=True) == [Authorization(), Delegated((FILE,)), RateLimits((LOCAL,)), Delegated(later)]


@pytest.mark.parametrize(
    ("fields", "is_delegated"),
    [
        ({"url": "https://a.example"}, True),
        ({"file": "a"}, True),
        ({"secret": "a"}, True),
        ({"entries": LIST.entries * (MAX_LIST_ENTRIES + 1)}, True),
        ({"entries": LIST.entries * MAX_LIST_ENTRIES}, False),
    ],
)
@pytest.mark.parametrize("http", [True, False])
def test_envoy_keeps_the_short_lists(fields, is_delegated, http):
    lists = AccessLists((attrs.evolve(LIST, **fields), LIST))
    for spec in (lists, Scoped((LIST.resource,), SCOPE, lists)):
        assert in_order([spec], http=http) == [Delegated((spec,), http) if is_delegated else spec]


def test_connections_make_no_call_for_a_list_of_header_values():
    keys = AccessLists((attrs.evolve(LIST, file="a", by="request.headers[a]"),))
    assert network_filters([keys], fail_on_difference) == []
    assert network_filters([FILE], fail_on_difference)


def test_one_policy_without_a_scope_covers_all_requests():
    assert scopes_of(Delegated((RateLimits((SHARED,)), PASSWORD))) == [SCOPE]
    for spec in (
        QUOTAS,
        ADAPTER,
        RateLimits((attrs.evolve(SHARED, only=None),)),
        Scoped((), AuthorizationRule(), FILE),
    ):
        assert scopes_of(Delegated((PASSWORD, spec))) is None


def test_a_certificate_that_is_not_verified_gives_no_identity():
    for verified in (True, False):
        filters = http_filters([ADAPTER], (), fail_on_difference, origin=ConnectionOrigin(verified=verified))
        assert ("PEER_URI_SAN" in str(filters)) is verified


def test_a_body_limit_denies_its_requests():
    differences = []
    (denial,) = http_filters([BodyLimit("Ingress a/b", 1)], (), differences.append)
    assert denial["typed_config"]["rules"]["action"] == "DENY"
    assert [(each.resource, each.refuses) for each in differences] == [("Ingress a/b", True)]


def test_discovery_in_the_mesh_refuses_only_the_tokens_of_its_issuer():
    differences = []
    rules = (TokenRule("http://login", keys_cluster="login", keep=True), TokenRule("https://a.example", keep=True))
    (tokens,) = http_filters([TokenRules(rules)], (), differences.append)
    assert ["local_jwks" in provider for provider in tokens["typed_config"]["providers"].values()] == [True, False]
    assert [(each.resource, each.refuses) for each in differences] == [("issuer http://login", True)]
