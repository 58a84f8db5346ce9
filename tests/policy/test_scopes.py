"""Scopes of protections: their spellings, and what proxies do that cannot enforce them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.config.compiler.policies.authz import path_match, string_match
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.authz.rules import compile_rule, compile_scope
from meshd.policy.lists.filter import WaitingAccessCheck
from meshd.policy.scopes import merge_checks, scoped_filter
from meshd.protocol.snapshot.filters import AuthorizationRule, Operation, Scoped
from meshd.protocol.snapshot.spellings import (
    canonical_path,
    has_all_spellings,
    with_all_spellings,
    without_other_spellings,
)
from meshd.request.exchange import Exchange, NamedFilter
from tests.support.builders import exchanges
from tests.support.builders.exchanges import connection, exchange
from tests.support.builders.scopes import USERS, resource, to
from tests.support.mesh.proxies import CLIENT, UNDECLARED, start_proxy


def selectors(field, value):
    """The decision of a proxy, and that of Envoy."""
    match = path_match(value, lax=field == "paths") if "paths" in field else string_match(value, ignore_case=True)
    rule = AuthorizationRule(operations=(Operation(**{field: (match,)}),))
    rules = compile_scope(rule, "", 0), compile_rule(with_all_spellings(rule), "", 0, http=True, denies=True)

    def decide(text):
        request = Exchange(exchanges.connection(), RequestHead(b"GET", text.encode(), text.encode()), 0.0)
        return [bool(each.test(request)) for each in rules]

    return decide


TABLE = [
    ("paths", "/a/b", r"/a/b /A/b/ //a//b /%61%2fb /a%5Cb /a\b /a;x/b;y /a;x%2Fy/b /a%3Bx/b", "/ /a /a/bc /a/b/c"),
    ("paths", "/a", "/a?x /a%2F. /.%2Fa /;/a //x/a /x/..%2Fa /a%2F..%2Fx /x/..;/a", "/x/a /x?/../a /a..b /%2561"),
    ("paths", "/a/*", "/a /a/ /a;x /A/x /%2Fa/x", "/ab /x/a/ /x%2Fy //x"),
    ("paths", "/", "/ // /;x", "/a"),
    ("paths", "/A*", "/a /ab", "/b"),
    ("paths", "*.php", "/a.PHP /a.php;x /a;.php /a%2ephp/", "/a.phps"),
    ("paths", "/u/{*}/k-1", "/u/1/k-1 //U/1/k%2d1/ /u/a%2Fb/k-1 /u/%0A/k-1", "/u/k-1 /u/1/2/k-1"),
    ("paths", "/u/{**}", "/u /U/%0A", "/us"),
    ("paths", "/café", "/caf%C3%A9 /CAF%c3%a9", "/cafe"),
    ("paths", "/a%20b:c", "/a%20b%3Ac", "/ab:c"),
    ("not_paths", "/p/*", "/x /P/x /p/..%2Fx /p/%2e%2e%5Cx /p/..;/x //p/x /p%2Fx", "/p/ /p/x /p/.a/a%20b"),
    ("not_paths", "*.css", "/a;.css /a%3B.css /a?.css", "/a.css"),
    ("not_paths", "/p/{*}", "/p/a%2Fb", "/p/a"),
    ("hosts", "A.test", "a.test A.TEST:80 a.test. a.test..:1 a.test:x", "b.test a.testx"),
    ("hosts", "a.test:8443", "a.test a.test:1", "b.test:8443"),
    ("hosts", "a.test:*", "a.test a.test:1", "a.tests"),
    ("hosts", "*.a.test", "b.A.test:1", "a.test"),
    ("hosts", "*.b.test", "a.b.test. a.b.test:1", "b.test"),
    ("hosts", "Api.*", "api.test API.test:1", "api apis.test"),
    ("paths", "/É/B", "/%C3%89/%42 /%c3%89/b", "/e/b"),
    ("paths", "*", "/ /a", ""),
    ("paths", "/x//y.*", "/x/y.z", "/x/yz"),
    ("paths", "/v[1]+", "/v[1]+", "/v2"),
    ("paths", "/%ff", "/%FF", "/%fe"),
    ("hosts", "*", "a.test", ""),
    ("hosts", "b.test.", "b.test", "ab.test"),
    ("not_paths", "/Pub/*", "/pub/x /%50ub/x", "/Pub/x"),
    ("hosts", "[::1]", "[::1] [::1]:80", "[::2]"),
    ("not_hosts", "a.test", "b.test a.test:x.b.test", "a.test A.test:80"),
    ("not_hosts", "a.test:80", "a.test a.test:81", "a.test:80"),
]
PATH_SELECTORS = [selectors(*each[:2]) for each in TABLE if "paths" in each[0]]
PIECES = ["/", "/", "a", "A", "b", "p", "u", ".", ";", "%2F", "%2e", "%3b", "%5c", "%61", "%", ".css", ".php", "/k-1"]


@pytest.mark.parametrize(("field", "value", "inside", "outside"), TABLE)
def test_spellings(field, value, inside, outside):
    decide = selectors(field, value)
    assert [each for each in inside.split() if not all(decide(each))] == []
    assert [each for each in outside.split() if any(decide(each))] == []


@given(st.lists(st.sampled_from(PIECES), max_size=8))
def test_the_expressions_select_at_least_the_same_paths(pieces):
    assert [True, False] not in [decide("/" + "".join(pieces)) for decide in PATH_SELECTORS]


def test_the_expressions_select_a_path_with_a_final_space():
    rule = with_all_spellings(AuthorizationRule(operations=(Operation(paths=(path_match("/a", lax=True),)),)))
    test = compile_rule(rule, "", 0, http=True, denies=True).test
    assert all(
        test(Exchange(exchanges.connection(), RequestHead(b"GET", each, b"a"), 0.0))
        for each in (b"/a\xa0", b"/a/b/..\x85")
    )


def test_a_long_ambiguous_path_is_not_decoded():
    decide = selectors("paths", "/a")
    assert [decide(each)[0] for each in ("/%3b" * 1024, "/%3b" * 1025, "/%20" * 3000)] == [False, True, False]


def test_the_path_for_filters():
    assert {canonical_path(each) for each in (b"//A;x/b/", b"/x/..%2Fa%5C./b", b"/../a/b")} == {b"/a/b"}


def scoped(item, **fields):
    return scoped_filter(Scoped(("a",), AuthorizationRule(operations=(Operation(**fields),)), None), item)


def test_a_response_passes_each_filter_that_its_request_has_passed():
    seen, request = [], exchange()
    filters = [
        scoped(SimpleNamespace(request=lambda _: None, response=lambda *_, name=name: seen.append(name)), ports=(port,))
        for name, port in (("first", 9080), ("other", 1), ("last", 9080))
    ]
    for each in filters:
        each.request(request)
    for each in filters:
        each.response(request, ResponseHead(200))
    assert seen == ["first", "last"]


@pytest.mark.parametrize("traffic", [exchange(target="/a"), connection()], ids=["request", "connection"])
def test_an_explanation_follows_the_scope(traffic):
    item, steps = SimpleNamespace(explain=lambda *_: "denied"), []
    assert scoped(item, ports=(9080,)).explain(traffic, steps.append) == "denied"
    assert scoped(item, paths=(path_match("/b", lax=True),)).explain(traffic, steps.append) is None
    assert [(each.resource, each.matched) for each in steps] == [("a", False)]


def test_only_neighbouring_scoped_checks_are_merged():
    check, other = SimpleNamespace(check=None), SimpleNamespace()
    items = [scoped(check), scoped(check), check, check, scoped(check), scoped(other), scoped(other)]
    merged = merge_checks(NamedFilter("a", each) for each in items)
    assert [each.item for each in merged][1:] == items[2:]


async def test_a_merged_list_is_loaded_before_its_decision():
    calls = []

    async def wait_loaded():
        calls.append("wait")

    lists = SimpleNamespace(wait_loaded=wait_loaded, decide=lambda _: calls.append("decide"))
    assert await WaitingAccessCheck(lists).check(exchange()) is None
    assert calls == ["wait", "decide"]


KEYS = "action: ALLOW, by: 'request.headers[key]'"
API = to("paths: [/api/*]")


async def test_only_lists_with_the_same_scope_are_alternatives(nursery, autojump_clock):
    text = "".join(resource("AccessList", f"{KEYS}, entries: [{each}], {API}", each) for each in "ab")
    proxy = await start_proxy(
        nursery, text + resource("AccessList", f"{KEYS}, entries: [b, c], {to('paths: [/api/x]')}", "c")
    )
    assert [await proxy.status(each) for each in ("/", "/api", "//API/y")] == [200, 403, 403]
    assert [await proxy.status("/api/y", {"key": each}) for each in "abc"] == [200, 200, 403]
    assert [await proxy.status("/api/x", {"key": each}) for each in "abc"] == [403, 200, 403]


@pytest.mark.parametrize("scope", [to("paths: ['*']"), "when: []"])
async def test_only_lists_with_the_same_attribute_are_alternatives(nursery, autojump_clock, scope):
    def lists(network):
        cdn = f"action: ALLOW, by: source.ip, {scope}, entries:"
        specs = (
            *(f"{cdn} [{each}]" for each in (network, "'::2'")),
            f"{KEYS}, {scope}, entries: [a, denied]",
            f"{KEYS.replace('key', 'KEY')}, {scope}, entries: [b]",
            f"by: 'request.headers[key]', {scope}, entries: [denied]",
        )
        return "".join(resource("AccessList", spec, name) for name, spec in zip("abcde", specs, strict=True))

    proxy = await start_proxy(nursery, lists(CLIENT))
    assert [await proxy.status("/", {"key": each}) for each in ("a", "b", "c", "denied")] == [200, 200, 403, 403]
    proxy.load(lists("192.0.2.1"))
    assert await proxy.status("/", {"key": "a"}) == 403


async def test_a_list_follows_its_secret(nursery, autojump_clock):
    secrets = {}
    proxy = await start_proxy(nursery, resource("AccessList", f"{KEYS}, secret: keys"), secret=secrets.get)
    for text, status in (("", 403), ("\ufeffa\r\nb\r\n", 200), ("b", 403), ("a", 200), ("[a]", 403)):
        secrets["entries://default/keys"] = text
        assert await proxy.status("/", {"key": "a"}) == status
    proxy.load(resource("AccessList", "secret: keys"))
    assert await proxy.status() == 403


@pytest.mark.parametrize(
    ("scope", "passes"),
    [
        (API, False),
        (to("notPaths: [/health]"), False),
        (to("ports: ['9080']"), False),
        (to("ports: ['1']"), True),
        ("when: [{key: 'request.headers[a]', values: [b]}]", False),
        ("when: [{key: 'request.headers[a]', notValues: [b]}]", False),
        ("from: [{source: {requestPrincipals: ['*']}}]", True),
        ("from: [{source: {notNamespaces: [a]}}]", False),
    ],
)
async def test_connections(nursery, autojump_clock, scope, passes):
    proxy = await start_proxy(
        nursery, resource("AccessList", f"entries: [{CLIENT}], {scope}", "a", "other"), UNDECLARED
    )
    assert await proxy.forwards() == passes
    if scope == API:
        assert not await proxy.forwards(b"GET /api HTTP/1.0\r\n\r\n")


@pytest.mark.parametrize(("host", "status"), [("web", 403), ("web.default.svc.cluster.local", 403), ("login", 200)])
async def test_a_sidecar_covers_all_names_of_its_service(nursery, autojump_clock, host, status):
    proxy = await start_proxy(nursery, resource("AccessList", f"entries: [{CLIENT}], {to(f'hosts: [{host}]')}"))
    assert await proxy.status(host="10.0.0.2") == status


@pytest.mark.parametrize(
    ("kind", "spec"), [("RateLimit", "limits: [{requests: 1, per: hour, %s}]"), ("Quota", "amount: 1, per: hour, %s")]
)
async def test_a_limit_counts_all_spellings(nursery, autojump_clock, kind, spec):
    proxy = await start_proxy(nursery, resource(kind, spec % to("paths: [/in]")))
    paths = ("/in", "/out", "/IN/", "//in", "/in;x", "/x/..%2Fin")
    assert [await proxy.status(each) for each in paths] == [200, 200, 429, 429, 429, 429]


ADAPTER = """
class adapter:
    def __init__(self, settings):
        pass

    def request(self, request):
        request.headers["seen"] = request.canonical_host + request.canonical_path

    def response(self, response):
        response.headers["seen"] = "yes"
"""


@pytest.mark.parametrize("prefix", ["", "async "])
async def test_an_adapter_gets_only_the_requests_and_responses_in_its_scope(nursery, autojump_clock, tmp_path, prefix):
    (tmp_path / "a.py").write_text(ADAPTER.replace("def re", f"{prefix}def re"))
    proxy = await start_proxy(nursery, resource("Adapter", f"file: a.py, timeout: 60s, {API}"), adapters=str(tmp_path))
    for path, seen in (("/", (None, None)), ("//API/x/", ("a.test/api/x", b"yes"))):
        response = await proxy.client.request(proxy.address(80), "GET", path, host="A.test.:80")
        assert (proxy.received("seen"), response.headers.get(b"seen")) == seen


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "spec", "status"), [("Password", USERS, 503), ("AccessList", f"{KEYS}, file: a.txt", 403)]
)
async def test_the_protections_of_many_sites(nursery, autojump_clock, kind, spec, status):
    text = "".join(resource(kind, f"{spec}, {to(f'hosts: [h{each}.test]')}", f"a{each}") for each in range(500))
    proxy = await start_proxy(nursery, text)
    assert [await proxy.status(host=each) for each in ("a.test", "h99.test")] == [200, status]


async def test_a_prefix_beside_an_exact_path_still_counts(nursery, autojump_clock):
    limit = f"limits: [{{requests: 1, per: hour, {to('paths: [/in, /a/*]')}}}]"
    proxy = await start_proxy(nursery, resource("RateLimit", limit))
    assert [await proxy.status(each) for each in ("/in", "/a/b")] == [200, 429]


def test_a_rule_with_only_hosts_is_recognized_as_covering_all_spellings():
    rule = AuthorizationRule(operations=(Operation(hosts=(string_match("a.test", ignore_case=True),)),))
    assert [has_all_spellings(each) for each in (rule, with_all_spellings(rule))] == [False, True]


def test_an_allow_rule_without_paths_excludes_no_spelling():
    rule = AuthorizationRule(operations=(Operation(methods=(string_match("GET"),)),))
    assert without_other_spellings(rule) == rule
