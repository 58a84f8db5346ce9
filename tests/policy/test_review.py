"""Which filters decide again about a running request. ``tests/proxy/downstream/test_review.py`` has whole cases."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock, NonCallableMock

import attrs
import pytest

from meshd.policy.authz.aliases import all_aliases, copy_aliases, remember_url
from meshd.policy.authz.filter import RequestAuthorization
from meshd.policy.review import AccessFilter, access_filters, find_refusal, reads_lists
from meshd.policy.scopes import scoped_filter
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    ExternalAuthorization,
    Scoped,
    Source,
    TokenRules,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.rules import Operation
from meshd.request.exchange import NamedFilter, Reply
from tests.support.builders.exchanges import exchange

LISTS = AccessLists((AccessList("AccessList default/blocked", file="blocked.txt"),))
SCOPED = Scoped((), AuthorizationRule(), LISTS)
AUTHORIZER = ExternalAuthorization("login", (AuthorizationPolicy("custom", ()),))
REFUSAL = Reply(403)


@pytest.mark.parametrize(
    ("specification", "takes_part"),
    [
        (LISTS, True),
        (AUTHORIZER, True),
        (attrs.evolve(AUTHORIZER, policies=()), False),
        (attrs.evolve(AUTHORIZER, max_body_size=1), False),
        (None, False),
    ],
)
def test_which_filter_takes_part(specification, takes_part):
    assert any(access_filters([NamedFilter("filter", Mock(), specification)])) == takes_part


def test_a_changed_file_concerns_only_the_filters_with_its_list():
    assert [reads_lists(specification, {"blocked.txt"}) for specification in (LISTS, SCOPED, AUTHORIZER)] == [
        True,
        True,
        False,
    ]
    assert not reads_lists(LISTS, {"other.txt"})


@pytest.mark.parametrize(
    ("earlier", "was_selected", "expected"),
    [
        (AUTHORIZER, True, None),
        (AUTHORIZER, False, REFUSAL),
        (attrs.evolve(AUTHORIZER, provider="other"), True, REFUSAL),
        (Authorization(), True, REFUSAL),
    ],
)
async def test_an_authorizer_is_asked_unless_it_has_seen_the_request(earlier, was_selected, expected):
    passed = AccessFilter(earlier, Mock(selects=lambda _: was_selected))
    refusing = AccessFilter(AUTHORIZER, AsyncMock(return_value=REFUSAL))
    assert await find_refusal(exchange(), [refusing], [passed], None) is expected


async def test_an_invalid_token_alone_ends_no_request():
    verify = AsyncMock(return_value=REFUSAL)
    assert await find_refusal(exchange(), [AccessFilter(TokenRules(()), verify)], (), None) is None
    verify.assert_awaited_once()


@pytest.mark.parametrize(("specification", "expected"), [(SCOPED, REFUSAL), (LISTS, None)])
async def test_only_scopes_also_check_the_rewritten_url(specification, expected):
    check = NonCallableMock(request=lambda copy: REFUSAL if copy.request.target == b"/admin" else None)
    if specification is SCOPED:
        rule = AuthorizationRule(operations=(Operation(paths=(StringMatch(MatchKind.EXACT, "/admin"),)),))
        check = scoped_filter(attrs.evolve(SCOPED, rule=rule), check)
    rewritten = exchange(target="/admin").request
    assert await find_refusal(exchange(), [AccessFilter(specification, check)], (), rewritten) is expected


@pytest.mark.parametrize("inner", [LISTS, AUTHORIZER])
def test_only_the_scope_of_a_list_takes_part(inner):
    scope = scoped_filter(attrs.evolve(SCOPED, filter=inner), Mock())
    assert any(access_filters([NamedFilter("scope", scope)])) == (inner is LISTS)


async def test_a_verified_token_is_not_verified_again():
    copy, verify = exchange(), AsyncMock()
    copy.request.claims = {"sub": "anna"}
    await find_refusal(copy, [AccessFilter(TokenRules(()), verify)], (), None)
    verify.assert_not_awaited()


async def test_the_public_host_with_the_rewritten_path_is_an_alias():
    copy = exchange(host="public")
    await find_refusal(copy, (), (), exchange(host="inner", target="/admin").request)
    assert (b"public", b"/admin") in [(alias.request.authority, alias.request.target) for alias in all_aliases(copy)]


async def test_a_policy_decides_after_an_authorizer_has_agreed():
    async def agree(copy, forward):
        return await forward(copy)

    filters = [
        AccessFilter(AUTHORIZER, agree),
        AccessFilter(Authorization(), NonCallableMock(review=lambda _: REFUSAL)),
    ]
    assert await find_refusal(exchange(), filters, (), None) is REFUSAL


def test_the_copy_of_a_request_has_its_earlier_paths():
    original, copy = exchange(target="/second"), exchange(target="/third")
    original.earlier_urls = ((original.request.authority, b"/first"),)
    remember_url(original)
    copy_aliases(original, copy)
    assert {b"/first", b"/second"} <= {alias.request.target for alias in all_aliases(copy)}


@pytest.mark.parametrize("allow", [None, (AuthorizationPolicy("all", (AuthorizationRule(),)),)])
def test_an_allowed_request_is_not_counted_again(monkeypatch, allow):
    monkeypatch.setattr(RequestAuthorization, "request", Mock(return_value=REFUSAL))
    others = AuthorizationPolicy("others", (AuthorizationRule((Source(ip_blocks=("192.0.2.0/24",)),)),))
    assert RequestAuthorization(Authorization((others,), allow)).review(exchange()) is None
