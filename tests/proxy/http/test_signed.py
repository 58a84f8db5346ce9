"""A server gets all that a signature covers as its client has sent it, unless this could open something."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.filters import Compression, HeaderPolicies, HeaderRule, ResponseDecompression
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.route import RouteMatch
from meshd.protocol.snapshot.tracing import Collector, Form, Propagation, Tracing
from tests.support.builders.scopes import resource, to
from tests.support.builders.snapshots import forward, gateway, inbound, outbound, route
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.proxies import start_proxy

APP = "10.0.0.1:9080"
HEADERS = {
    "accept-encoding": "identity",
    "b3": f"{'1' * 32}-{'2' * 16}-1",
    "baggage": "a=1, b=2",
    "cache-control": "no-cache",
    "content-type": "text/plain;  charset=utf-8",
    "cookie": "a=1;b=2",
    "date": "Sun, 10 Jan 2027 01:00:00 GMT",
    "if-match": '"7-meshd-gzip"',
    "if-none-match": '"8-meshd-gzip"',
    "range": "bytes=0-",
    "traceparent": f"00-{'1' * 32}-{'2' * 16}-01",
    "tracestate": "a=1, b=2",
    "x-amz-meta-empty": "",
    "x-ms-meta-a_b": "1",
    "x-request-id": "0000000a-0000-4000-8000-000000000000",
}
NAMES = [*HEADERS, "host", "expect"]
AWS = {"authorization": f"AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders={';'.join(NAMES)}, Signature=00"}
COMPONENTS = " ".join(f'"{name}"' for name in NAMES)
SIGNATURES = {
    "AWS": ("", AWS, NAMES),
    "presigned": (f"?X-Amz-SignedHeaders={'%3B'.join(NAMES)}&X-Amz-Signature=00", {}, NAMES),
    "RFC 9421": ("", {"signature": "a=:AA==:", "signature-input": f'a=("@path" {COMPONENTS});created=1'}, NAMES),
    "draft": ("", {"signature": f'keyId="a",headers="(request-target) {" ".join(NAMES)}",signature="AA=="'}, NAMES),
    "draft as a login": ("", {"authorization": f'Signature keyId="a",headers="{" ".join(NAMES).title()}"'}, NAMES),
    "Azure": (
        "",
        {"authorization": "SharedKey a:AA=="},
        ["content-type", "date", "if-match", "if-none-match", "range"],
    ),
    "Azure SAS": ("?sv=2024-11-04&sig=AA", {}, []),
    "OAuth 1": ("", {"authorization": 'OAuth oauth_signature="AA"'}, []),
}
FILTERS = (
    Tracing("t", Collector(Form.ZIPKIN, "a", "a"), tries=True, propagation=Propagation.B3),
    Tracing("t", Collector(Form.ZIPKIN, "a", "a")),
    HeaderPolicies((HeaderRule("HeaderPolicy a/b", 0, compression=Compression()),)),
    ResponseDecompression(advertise=True),
)
ROUTE, ENDPOINTS = route(forward("a")), {"a": [APP]}
PROXIES = {
    "gateway": gateway(ROUTE, endpoints=ENDPOINTS, filters=FILTERS),
    "server": inbound(ROUTE, endpoints=ENDPOINTS, filters=FILTERS, permissive=True),
    "caller": outbound(ROUTE, endpoints=ENDPOINTS, http={"filters": FILTERS}),
}


async def start(nursery, snapshot):
    """Returns a function that sends a request, and returns the head that the server gets, and the response."""
    proxy, heads = await RunningProxy.start(nursery, snapshot), []

    async def respond(stream, received):
        heads.append(stream.request)
        await answer(200, b"a" * 600, [(b"etag", b'"7"'), (b"content-type", b"text/plain")])(stream, received)

    await proxy.upstream(APP, behaviour=respond)

    async def send(target, headers, **more):
        lines = [(name.encode(), value.encode()) for name, value in headers.items()]
        address = proxy.address(snapshot.listeners[0].name)
        response = await proxy.client.request(address, "PUT", target, headers=lines, **more)
        assert response.status == 200
        return heads.pop(), response

    return send


@pytest.mark.parametrize("signature", SIGNATURES)
@pytest.mark.parametrize("proxy", PROXIES)
async def test_nothing_changes_that_a_signature_covers(nursery, autojump_clock, proxy, signature):
    send = await start(nursery, PROXIES[proxy])
    query, carrier, covered = SIGNATURES[signature]
    target = f"/%7Eann//a%2fb%41|^{query}"
    for more in ({}, {"body": b"a"}, {"parts": [b"a"]}, {"http2": True}, {"http2": True, "body": b"a"}):
        head, _ = await send(target, HEADERS | carrier | {"expect": "100-continue"}, host="Example.com:80", **more)
        assert (head.target.decode(), head.authority) == (target, b"Example.com:80")
        assert head.length == (None if "parts" in more else len(more.get("body", b"")))
        assert head.expect_continue or "expect" not in covered
        expected = {name: value for name, value in HEADERS.items() if name in covered} | carrier
        assert {name: head.headers.get(name.encode()).decode() for name in expected} == expected
    _, response = await send(target, carrier | {"accept-encoding": "gzip"})
    assert response.headers.get(b"etag") == b'"7"'


async def test_other_requests_and_headers_are_changed(nursery, autojump_clock):
    send = await start(nursery, PROXIES["gateway"])
    head, response = await send("/%7Eann?design=1", HEADERS | {"accept-encoding": "gzip", "authorization": "Bearer a"})
    assert (head.path, response.headers.get(b"etag")) == (b"/~ann", b'"7-meshd-gzip"')
    forged = {"x-forwarded-for": "10.9.9.9", "x-meshd-caller": "admin", "x-real-ip": "10.9.9.9"}
    head, _ = await send("/", HEADERS | forged | {"signature": f'headers="{" ".join(forged)}"'})
    for name, value in (forged | {name: HEADERS[name] for name in ("if-match", "traceparent", "x-request-id")}).items():
        assert head.headers.get(name.encode()) != value.encode()


@pytest.mark.parametrize(
    ("proxy", "host", "target"),
    [("gateway", b"a.test", b"/b"), ("server", b"a.test.", b"/b"), ("caller", b"a.test.", b"/a/../b")],
)
async def test_a_server_stays_protected_from_dots(nursery, autojump_clock, proxy, host, target):
    head, _ = await (await start(nursery, PROXIES[proxy]))("/a/../b", AWS, host="a.test.")
    assert (head.authority, head.target) == (host, target)


@pytest.mark.parametrize("build", [gateway, outbound])
async def test_a_spelling_stays_only_if_it_has_the_same_route(nursery, autojump_clock, build):
    public = route(forward("a"), match=RouteMatch(StringMatch(MatchKind.PREFIX, "/public")))
    send = await start(nursery, build(public, endpoints=ENDPOINTS))
    targets = ("/public/%7E", "/%70ublic/~", "/public//../a")
    assert [(await send(each, AWS))[0].target for each in targets] == [b"/public/%7E", b"/public/~", b"/public/a"]


def policy(rule):
    return resource("AuthorizationPolicy", f"rules: [{{{rule}}}]").replace("meshd.dev", "security.istio.io")


@pytest.mark.parametrize(
    ("text", "host", "target"),
    [
        (policy(to("methods: [GET]")), b"a.test.", b"/%70ublic"),
        (policy(to("paths: [/public]")), b"a.test.", b"/public"),
        (policy(to("hosts: [a.test]")), b"a.test", b"/%70ublic"),
        (policy("when: [{key: 'request.headers[:path]', values: [/public]}]"), b"a.test", b"/public"),
        (resource("Password", f"secret: a, {to('notPaths: [/public]')}"), b"a.test.", b"/public"),
    ],
    ids=range(5),
)
async def test_the_server_gets_what_a_policy_has_checked(nursery, autojump_clock, text, host, target):
    proxy = await start_proxy(nursery, text)
    assert await proxy.status("/%70ublic", AWS, host="a.test.") == 200
    assert (proxy.app.requests[-1].authority, proxy.app.requests[-1].target) == (host, target)
