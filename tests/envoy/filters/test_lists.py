"""AccessLists as RBAC filters."""

from __future__ import annotations

import pytest

from meshd.envoy.filters.attributes import state_key
from meshd.envoy.filters.lists import access_list_filters
from meshd.envoy.filters.rbac import ConnectionOrigin, RuleWriter
from meshd.protocol.snapshot.filters import AccessList, AccessLists, AuthorizationRule, Operation, Source
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.spellings import with_all_spellings

ORIGIN = ConnectionOrigin(rewrites=True)
DENYING = RuleWriter(ORIGIN, denies=True)
BLOCKS = ("10.0.0.0/8",)


def denials(*lists, scope=None):
    return access_list_filters(AccessLists(lists), ORIGIN, scope)[-1]["typed_config"]["rules"]["policies"]


@pytest.mark.parametrize(
    ("by", "source"), [("remote.ip", Source(remote_ip_blocks=BLOCKS)), ("source.ip", Source(ip_blocks=BLOCKS))]
)
def test_a_list_after_an_empty_one_denies_its_addresses(by, source):
    policies = denials(AccessList("empty"), AccessList("blocked", by=by, entries=BLOCKS))
    assert policies == {"blocked": DENYING.policy(AuthorizationRule((source,)))}


def test_a_scope_matches_like_a_deny_rule():
    scope = AuthorizationRule(operations=(Operation(paths=(StringMatch(MatchKind.PREFIX, "/admin"),)),))
    (in_scope,) = DENYING.policy(with_all_spellings(scope))["permissions"]
    (permission,) = denials(AccessList("blocked", entries=BLOCKS), scope=scope)["blocked"]["permissions"]
    assert in_scope in permission["and_rules"]["rules"]


@pytest.mark.parametrize("entry", ["secret", "secret*", "*secret"])
def test_an_allowed_pattern_does_not_match_several_values_of_a_header(entry):
    keys = AccessList("keys", allows=True, by="request.headers[x-key]", entries=(entry,))
    *attributes, denial = access_list_filters(AccessLists((keys,)), ORIGIN)
    assert state_key(keys.by) in str(attributes)
    assert "'secret'" in str(denial)
    assert ("{'contains': ','}" in str(denial)) == ("*" in entry)


def test_a_denied_value_matches_in_each_spelling_of_its_header():
    assert "x_key" in str(denials(AccessList("keys", by="request.headers[x-key]", entries=("stolen",))))
