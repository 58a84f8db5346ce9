"""Pages for browsers, instead of the errors that proxies send themselves."""

from __future__ import annotations

import pytest
import trio

from meshd.protocol.snapshot.filters import Compression, ErrorPage, HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import HeaderOperations, MatchKind, StringMatch
from meshd.protocol.snapshot.route import DirectResponse, RouteMatch
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import A, cluster, forward, gateway, route
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import MIB, FakeMemory, RunningProxy

PAGE = "<h1>100% sorry: ü</h1>"
BROWSER = [(b"accept", b"text/html,application/xhtml+xml;q=0.9,*/*;q=0.8")]
HTML = "text/html; charset=utf-8"
SORRY = HeaderRule("HeaderPolicy default/errors", 0, error_page=ErrorPage(PAGE))


async def started(nursery, *rules: HeaderRule, action: object = None) -> RunningProxy:
    policies = HeaderPolicies(rules or (SORRY,))
    routes = (route(action or forward("c")),)
    return await RunningProxy.start(
        nursery, gateway(*routes, clusters=[cluster("c")], endpoints={"c": [A]}, filters=(policies,))
    )


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_only_browsers_get_the_page(nursery, autojump_clock, http2) -> None:
    secure = HeaderRule("HeaderPolicy default/errors", 1, response=HeaderOperations(set=(("x-frame-options", "DENY"),)))
    proxy = await started(nursery, SORRY, secure)
    got = await proxy.get(headers=BROWSER, http2=http2)
    assert (got.status, got.body.decode(), got.header("content-type")) == (503, PAGE, HTML)
    for accept in ([], [(b"accept", b"*/*")], [(b"accept", b"application/json")]):
        text = await proxy.get(headers=accept, http2=http2)
        assert (text.status, text.header("content-type")) == (503, "text/plain")
        assert text.body.startswith(b"upstream connect error")
        assert text.header("x-frame-options") == got.header("x-frame-options") == "DENY"


async def test_only_errors_of_proxies_get_the_page(nursery, autojump_clock) -> None:
    proxy = await started(nursery)
    kind = (b"content-type", b"text/plain")
    backend = await proxy.upstream(A, behaviour=answer(503, b"own", [kind]))
    assert (await proxy.get(headers=BROWSER)).body == b"own"
    backend.default = answer(503, b"of its sidecar", [kind, (b"x-meshd-reason", b"UF; connection refused")])
    assert (await proxy.get(headers=BROWSER)).body.decode() == PAGE
    backend.default = answer(404, b"own", [kind])
    assert (await proxy.get(headers=BROWSER)).body == b"own"


async def test_the_last_rule_for_a_status_applies(nursery, autojump_clock) -> None:
    admin = (RouteMatch(path=StringMatch(MatchKind.PREFIX, "/admin")),)
    rules = (
        HeaderRule("HeaderPolicy a/b", 0, error_page=ErrorPage("all", (503, 504))),
        HeaderRule("HeaderPolicy a/b", 1, admin, error_page=ErrorPage("admin", (503,)), compression=Compression()),
    )
    proxy = await started(nursery, *rules)
    assert (await proxy.get("/admin", headers=BROWSER)).body == b"admin"
    assert (await proxy.get("/", headers=BROWSER)).body == b"all"


async def test_maintenance(nursery, autojump_clock) -> None:
    proxy = await started(nursery, action=DirectResponse(503, "Back at 10:00"))
    assert (await proxy.get(headers=BROWSER)).body.decode() == PAGE
    assert (await proxy.get()).body == b"Back at 10:00"


async def test_a_fixed_response_keeps_its_own_page(nursery, autojump_clock) -> None:
    own = HeaderRule("HeaderPolicy a/b", 1, response=HeaderOperations(set=(("content-type", "text/html"),)))
    proxy = await started(nursery, SORRY, own, action=DirectResponse(503, "<p>Back at 10:00</p>"))
    assert (await proxy.get(headers=BROWSER)).body == b"<p>Back at 10:00</p>"


REFUSALS = HeaderRule("HeaderPolicy a/b", 0, error_page=ErrorPage("page", (400, 403, 408, 414, 431, 503)))
SHOP = HeaderRule(
    "HeaderPolicy a/b",
    1,
    (RouteMatch(path=StringMatch(MatchKind.PREFIX, "/cart"), authority=StringMatch(MatchKind.EXACT, "shop")),),
    error_page=ErrorPage("shop", (431,)),
)
ACCEPT = b"Accept: text/html\r\n"
COOKIE = b"Cookie: a=%b\r\n\r\n" % (b"x" * 62_000)
INVALID = {
    "cookies": (b"GET / HTTP/1.1\r\nHost: shop\r\n" + ACCEPT + COOKIE, 431, b"page"),
    "cookies, with a match": (b"GET /cart HTTP/1.1\r\nHost: shop\r\n" + ACCEPT + COOKIE, 431, b"shop"),
    "cookies before Accept": (b"GET / HTTP/1.1\r\nHost: shop\r\n" + COOKIE.rstrip(), 431, b"page"),
    "cookies of a program": (b"GET / HTTP/1.1\r\nHost: shop\r\nAccept: */*\r\n" + COOKIE, 431, None),
    "long URL": (b"GET /%b HTTP/1.1\r\nHost: shop\r\n%b\r\n" % (b"x" * 40_000, ACCEPT), 414, b"page"),
    "two hosts": (b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n" + ACCEPT + b"\r\n", 400, b"page"),
    "invalid path": (b"GET /%00 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n" + ACCEPT + b"\r\n", 400, b"page"),
    "slow head": (b"GET / HTTP/1.1\r\nHost: a\r\n" + ACCEPT, 408, b"page"),
    "CONNECT": (b"CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n" + ACCEPT + b"\r\n", 403, b"page"),
    "not HTTP": (b"\x00\xff garbage\r\n\r\n", 400, None),
}


@pytest.mark.parametrize(("sent", "status", "page"), INVALID.values(), ids=INVALID.keys())
async def test_requests_that_reach_no_filter(nursery, autojump_clock, sent, status, page) -> None:
    proxy = await started(nursery, REFUSALS, SHOP)
    connection = await proxy.connect(sent)
    head, _, body = (await connection.receive()).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 %d " % status)
    assert b"content-length: %d\r\n" % len(body) in head + b"\r\n"
    assert (body if HTML.encode() in head else None) == page


@pytest.mark.parametrize(
    ("target", "headers", "status"),
    [("/" + "x" * 40_000, [], 414), ("/", [(b"cookie", b"x" * 70_000)], 431), ("/", [(b"a", b"b")] * 101, 431)],
    ids=["long URL", "cookies", "many headers"],
)
async def test_invalid_heads_over_http2(nursery, autojump_clock, target, headers, status) -> None:
    proxy = await started(nursery, REFUSALS)
    got = await proxy.get(target, headers=[*BROWSER, *headers], http2=True)
    assert (got.status, got.body, got.header("content-type")) == (status, b"page", HTML)


async def test_overload(nursery, autojump_clock) -> None:
    snapshot = gateway(route(forward("a")), endpoints={"a": [A]}, filters=(HeaderPolicies((SORRY,)),))
    proxy = await RunningProxy.start(nursery, snapshot, limits=ProxyLimits(memory=MIB), memory=FakeMemory(MIB).memory)
    await proxy.upstream(A, behaviour=answer(delay=9))
    for _ in range(3):
        await proxy.connect(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
    await trio.sleep(1.01)
    got = await proxy.get(headers=BROWSER)
    assert (got.status, got.body.decode()) == (503, PAGE)
