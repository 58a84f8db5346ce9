"""HeaderPolicy: rules together do what they do one by one, and what a request says stays one value."""

from __future__ import annotations

from collections import defaultdict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ConfigError
from meshd.net.http.headers import ResponseHead
from meshd.policy.headers.edits import ResponseEdit, ResponseEdits
from meshd.policy.headers.filter import HeaderRules, compile_host, compile_path
from meshd.protocol.snapshot.filters import HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, StringMatch
from meshd.protocol.snapshot.route import QueryMatch, Redirect, RouteMatch
from meshd.request.exchange import Exchange
from tests.support.builders.exchanges import exchange

NAMES = st.sampled_from(["x-a", "x-b", "x-c"])
VALUES = st.sampled_from(["1", "2", "1,2", ""])
TEXTS = VALUES | st.sampled_from(["%REQ(x-a)%", "%REQ(x-b)%"])
PATHS = st.sampled_from(["/a", "/a/b", "/b"])
STRINGS = st.builds(
    StringMatch, st.sampled_from([MatchKind.EXACT, MatchKind.PREFIX, MatchKind.PRESENT]), PATHS | VALUES
)
OPERATIONS = st.builds(
    HeaderOperations,
    st.lists(NAMES, max_size=1).map(tuple),
    st.lists(st.tuples(NAMES, TEXTS), max_size=2, unique_by=lambda pair: pair[0]).map(tuple),
    st.lists(st.tuples(NAMES, TEXTS), max_size=1).map(tuple),
)
MATCHES = st.builds(
    RouteMatch,
    path=st.none() | STRINGS,
    method=st.none() | st.just(StringMatch(MatchKind.EXACT, "GET")),
    headers=st.lists(
        st.builds(HeaderMatch, NAMES, STRINGS, st.booleans(), st.booleans()),
        max_size=2,
        unique_by=lambda each: each.name,
    ).map(tuple),
    query=st.lists(st.builds(QueryMatch, st.just("q"), STRINGS), max_size=1).map(tuple),
)
RULES = st.lists(
    st.builds(
        HeaderRule,
        st.just("HeaderPolicy default/some"),
        st.just(0),
        st.lists(MATCHES, max_size=2).map(tuple),
        OPERATIONS,
        OPERATIONS,
        prefix=st.sampled_from(["", "", "", "/b"]),
    ),
    max_size=6,
)


def seen(found: Exchange) -> tuple[bytes, dict[bytes, list[bytes]], dict[bytes, list[bytes]]]:
    fields, answer = defaultdict(list), defaultdict(list)
    for name, value in found.request.headers.items():
        fields[name].append(value)
    response = ResponseHead(200)
    for edit in found.get_state(ResponseEdits) or ():
        edit(found, response)
    for name, value in response.headers.items():
        answer[name].append(value)
    return found.request.target, fields, answer


@pytest.mark.slow
@given(
    rules=RULES,
    headers=st.lists(st.tuples(NAMES, VALUES), max_size=4).map(tuple),
    method=st.sampled_from(["GET", "PUT"]),
    target=st.builds(str.__add__, PATHS, st.sampled_from(["", "?q=1"])),
)
def test_rules_judged_together_do_what_each_does(
    rules: list[HeaderRule], headers: tuple[tuple[str, str], ...], method: str, target: str
) -> None:
    together, one_by_one = (exchange(method, target, headers=headers) for _ in range(2))
    HeaderRules(HeaderPolicies(tuple(rules))).request(together)
    edits: list[ResponseEdit] = []
    for rule in rules:
        HeaderRules(HeaderPolicies((rule,))).request(one_by_one)
        edits += one_by_one.get_state(ResponseEdits) or ()
    one_by_one.set_state(ResponseEdits(edits))
    assert seen(together) == seen(one_by_one)


def followed(rule: HeaderRule, target: str = "/a/b?x=1", **headers: str) -> Exchange:
    found = exchange(target=target, headers=tuple((name.replace("_", "-"), value) for name, value in headers.items()))
    assert HeaderRules(HeaderPolicies((rule,), "MERGE_SLASHES")).request(found) is None
    return found


def made(rule: HeaderRule, target: str = "/a/b?x=1", **headers: str) -> str:
    return followed(rule, target, **headers).request.target.decode()


def rule(**changes: object) -> HeaderRule:
    return HeaderRule("HeaderPolicy default/some", 0, **changes)  # type: ignore[arg-type]


def test_paths() -> None:
    below_a = (RouteMatch(path=StringMatch(MatchKind.PREFIX, "/a/")),)
    assert made(rule(matches=below_a, prefix="/")) == "/b?x=1"
    assert made(rule(matches=below_a, path="/new")) == "/new?x=1"
    assert made(rule(matches=below_a, path="/new?y=2")) == "/new?y=2"
    assert made(rule(matches=below_a, prefix="/"), "/c") == "/c"
    assert made(rule(regex=(r"^/(\w+)/(\w+)$", r"/\2/\1"))) == "/b/a?x=1"
    # What comes out is as normal as what came in, so that no policy can be led past by it.
    assert made(rule(regex=("^/a", "/x/..//admin"))) == "/admin/b?x=1"
    assert followed(rule(path="/new")).original_path == b"/a/b?x=1"


def test_a_value_of_a_request_is_one_segment_or_parameter() -> None:
    tenant = rule(prefix="/of/%REQ(x-tenant)%/")
    assert made(tenant, x_tenant="ann") == "/of/ann/a/b?x=1"
    assert made(tenant, x_tenant="../admin?a=b#c") == "/of/..%2Fadmin%3Fa%3Db%23c/a/b?x=1"
    for none in ({}, {"x_tenant": ".."}, {"x_tenant": "."}):
        assert made(tenant, **none) == "/a/b?x=1"
    assert made(rule(path="/a%20b?to=%REQ(:path)%")) == "/a%20b?to=%2Fa%2Fb%3Fx%3D1"


def test_a_host_of_a_request_is_one_or_the_rule_is_not_followed() -> None:
    tenant = rule(host="%REQ(x-tenant)%.example.com", request=HeaderOperations(set=(("x-seen", "1"),)))
    assert followed(tenant, x_tenant="ann").request.authority == b"ann.example.com"
    for name in ("", "a b", "a/b", "a@b"):
        left = followed(tenant, x_tenant=name).request
        assert (left.authority, left.headers.get(b"x-seen")) == (b"reviews:9080", None)


def test_a_redirect_leads_to_what_the_rule_has_made() -> None:
    away = rule(path="/login?to=%REQ(:path)%", redirect=Redirect(302, scheme="https", host="id.example.com"))
    reply = HeaderRules(HeaderPolicies((away, rule(path="/never")))).request(exchange(target="/a"))
    assert reply is not None
    assert (reply.status, reply.headers) == (302, ((b"location", b"https://id.example.com/login?to=%2Fa"),))


def test_nobody_is_sent_to_where_he_is() -> None:
    secure = HeaderRules(HeaderPolicies((rule(redirect=Redirect(scheme="https")),)))
    for scheme, there in ((b"http", (b"location", b"https://reviews:9080/a")), (b"https", None)):
        asked = exchange(target="/a")
        asked.request.scheme = scheme
        reply = secure.request(asked)
        assert (reply.headers[0] if reply is not None else None) == there


@pytest.mark.parametrize("form", ["/a b", "/ü", "/%REQ%", "/%NOTHING_SUCH%"])
def test_paths_that_cannot_be(form: str) -> None:
    with pytest.raises(ConfigError):
        compile_path(form)


@pytest.mark.parametrize("form", ["a b", "a%20b", "%NOTHING_SUCH%"])
def test_hosts_that_cannot_be(form: str) -> None:
    with pytest.raises(ConfigError):
        compile_host(form)
