"""What Envoy cannot enforce denies the traffic that it covers, and is reported."""

import attrs
import pytest

from meshd.envoy.filters.chain import network_filters
from meshd.envoy.filters.substitutes import MAX_LIST_ENTRIES, with_substitutes
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Adapter,
    AuthorizationRule,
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

SCOPE = AuthorizationRule(operations=(Operation(ports=(80,)),))
QUOTA = Quota(Allowance("Quota a/b", 1))
SHARED = RateLimit("RateLimit a/b", 0, 1, 1, 1, only=SCOPE, shared=True)
LIST = AccessList("AccessList a/b", entries=("10.0.0.1",))
EVERYBODY = ("0.0.0.0/0", "::/0")


def substitute(*filters):
    differences = []
    result = with_substitutes(filters, differences.append, http=True)
    return result, {difference.resource: difference.refuses for difference in differences}


def test_each_resource_is_named_and_closes_its_scope():
    password = Scoped(("Password a/b",), SCOPE, Password("Password a/b", "", "", "", forwards_header=False))
    (limits, *denials), reports = substitute(
        RateLimits((SHARED,)), password, Quotas((QUOTA,)), Adapter("Adapter a/b", "", "")
    )
    assert reports == dict.fromkeys(("RateLimit a/b", "Password a/b", "Quota a/b", "Adapter a/b"), True)
    assert not limits.limits
    assert [denial.deny[0].rules[0].operations for denial in denials] == [SCOPE.operations] * 2 + [()] * 2


def test_a_dry_run_closes_nothing():
    result = substitute(RateLimits((attrs.evolve(SHARED, dry_run=True),)), Quotas((attrs.evolve(QUOTA, dry_run=True),)))
    assert result == ([RateLimits(())], {"RateLimit a/b": False, "Quota a/b": False})


@pytest.mark.parametrize(
    ("fields", "entries"),
    [
        ({"url": "https://a.example"}, EVERYBODY),
        ({"file": "a"}, EVERYBODY),
        ({"entries": LIST.entries * (MAX_LIST_ENTRIES + 1)}, EVERYBODY),
        ({"secret": "a", "by": "request.headers[a]"}, ("*",)),
        ({"secret": "a", "allows": True}, LIST.entries),
    ],
)
def test_unknown_entries_deny(fields, entries):
    lists = AccessLists((attrs.evolve(LIST, **fields), LIST))
    (plain, scoped), reports = substitute(lists, Scoped((LIST.resource,), SCOPE, lists))
    assert [access_list.entries for access_list in plain.lists] == [entries, LIST.entries]
    assert (scoped.rule, scoped.filter) == (SCOPE, plain)
    assert reports == {LIST.resource: True}


def test_connections_are_reported_too():
    differences = []
    assert network_filters([AccessLists((attrs.evolve(LIST, file="a"),))], differences.append)
    assert [difference.resource for difference in differences] == [LIST.resource]


def test_discovery_in_the_mesh_refuses_only_the_tokens_of_its_issuer():
    outside = TokenRule("https://a.example")
    [tokens], reports = substitute(TokenRules((TokenRule("http://login", keys_cluster="login"), outside)))
    assert [rule.keys for rule in tokens.rules] == ['{"keys":[]}', ""]
    assert reports == {"issuer http://login": True}
