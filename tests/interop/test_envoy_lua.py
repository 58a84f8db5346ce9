"""The same Lua scripts in a real Envoy and in a gateway of meshd. Each case is the script of one route."""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Iterator
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest
import trustme

from tests.interop.runs import dead_address, real_gateway
from tests.support.builders.envoy import FILTERS, ROUTER, http_listener, patch, route_patch, static_cluster, with_tls
from tests.support.builders.resources import resource
from tests.support.servers.envoy import real_envoy
from tests.support.system import programs
from tests.support.system.http import Handler, ThreadedServer

pytestmark = pytest.mark.slow

NAME = "envoy.filters.http.lua"
TYPE = f"{FILTERS}.http.lua.v3.Lua"
APP, DOWN = "outbound|80||app.example", "outbound|80||down.example"
SHOW = """
local function show(value)
  if type(value) ~= "table" then return type(value) .. ":" .. tostring(value) end
  local parts = {}
  for key, each in pairs(value) do parts[#parts + 1] = tostring(key) .. "=" .. show(each) end
  table.sort(parts)
  return "{" .. table.concat(parts, ",") .. "}"
end
local function say(h, ...) h:respond({[":status"] = "200"}, select("#", ...) .. show({...})) end
"""
CALL = '{[":method"] = "POST", [":path"] = "%s", [":authority"] = "app", ["t-list"] = {"a", "b"}}'


def request(body: str) -> str:
    return f"function envoy_on_request(h) {body} end "


def response(body: str) -> str:
    return f"function envoy_on_response(h) {body} end "


def says(values: str, before: str = "") -> str:
    return request(f"{before} say(h, {values})")


MARK = 'h:headers():add("t-mark", "1")'
CASES = {
    "get": says('a:get("T-Twice"), a:get(":path"), a:get("host"), a:get(":method"), a:get("t-no")', "a = h:headers()"),
    "length": says('h:headers():get("content-length"), h:headers():get(":scheme")'),
    "index": says('a:getNumValues("t-twice"), a:getAtIndex("t-twice", 1), a:getAtIndex("t-twice", 2)', "a=h:headers()"),
    "pairs": says("t", 't = {} for k, v in pairs(h:headers()) do if k:find("^[:t]") then t[k .. v] = 1 end end'),
    "edit": request(
        'a = h:headers() a:add("T-New", 5) a:add("t-new", 0.5) a:replace("t-twice", "c") a:remove("t-one")'
    ),
    "path": request('h:headers():replace(":path", "/path/b?c") h:headers():replace(":authority", "other")'),
    "method": request('h:headers():remove(":method") h:headers():add(":method", "PUT")'),
    "reroute": request('h:headers():add("t-route", "other")'),
    "respond": request(f'h:respond({{[":status"] = 403, ["t-a"] = {{"1", "2"}}}}, "no") {MARK}') + response(MARK),
    "respond-empty": request('pcall(h.respond, h, {[":status"] = "302", ["t-to"] = "/x"}) error("late")'),
    "respond-wrong": request(f'{MARK} h:respond({{[":status"] = "100"}}, "no") {MARK}'),
    "respond-late": response(f'{MARK} h:respond({{[":status"] = "403"}}, "no") {MARK}'),
    "error": request(f'{MARK} h:headers():add("t-nil", h:headers():get("t-no")) {MARK}') + response(MARK),
    "unknown-method": request(f"{MARK} h:nothing() {MARK}"),
    "yield": request(f"{MARK} coroutine.yield() {MARK}"),
    "old-handle": request("old = h") + response(f'{MARK} old:headers():add("t-old", "1") {MARK}'),
    "status": response('h:headers():add("t-was", h:headers():get(":status")) h:headers():replace(":status", "418")'),
    "request-headers": response('h:headers():add("t-path", h:requestHeaders():get(":path"))'),
    "globals": request('count = (count or 0) + 1 h:headers():add("t-count", count)'),
    "body": says("b and b:length(), b and b:getBytes(1, 3), b and (pcall(b.getBytes, b, 1, 99))", "b = h:body()"),
    "set-body": request('n = h:body(true):setBytes("another body") h:headers():add("t-size", n)'),
    "chunks": request(f"n = 0 for c in h:bodyChunks() do n = n + c:length() end {MARK}")
    + response('h:headers():add("t-size", n)'),
    "count": request("n = 0 for c in h:bodyChunks() do n = n + c:length() end")
    + response('h:headers():add("t-size", n)'),
    "trailers": request("t = h:trailers()") + response('h:headers():add("t-trailers", type(t))'),
    "response-body": response(f"b = h:body() b:setBytes(b:getBytes(0, b:length()):upper() .. '!') {MARK}"),
    "response-chunks": response(
        "h:headers():remove('content-length') for c in h:bodyChunks() do c:setBytes(c:getBytes(0, c:length()):upper()) end"
    ),
    "response-last-chunk": response(
        "h:headers():replace('content-length', 3) for c in h:bodyChunks() do c:setBytes('') z = c end z:setBytes('end')"
    ),
    "response-trailers": response(f"{MARK} h:trailers() {MARK}"),
    "own-body": request('h:respond({[":status"] = "401"}, "no")') + response('h:body():setBytes("not you")'),
    "down": response(f'{MARK} h:body(true):setBytes("sorry")'),
    "large": response(f"h:body() {MARK}"),
    "call": says('a[":status"], a["t-app"], b', f'a, b = h:httpCall("{APP}", {CALL % "/x"}, "hello", 60000)'),
    "call-options": says(
        'a["t-app"]', f'a = h:httpCall("{APP}", {CALL % "/x"}, nil, {{return_duplicate_headers = true}})'
    ),
    "call-down": says('a[":status"]', f'a = h:httpCall("{DOWN}", {CALL % "/x"}, "", 60000)'),
    "call-slow": says('a[":status"], b', f'a, b = h:httpCall("{APP}", {CALL % "/never"}, "", 20)'),
    "call-wrong": request(f'{MARK} h:httpCall("{APP}", {{}}, "", 1000) {MARK}'),
    "call-beside": says(f'h:httpCall("{APP}", {CALL % "/never"}, "", 60000, true)'),
    "call-in-response": response(f'a = h:httpCall("{APP}", {CALL % "/x"}, "", 0) h:headers():add("t-s", a[":status"])'),
    "dynamic": says(
        'm:get("a"), m:get("b")',
        'm = h:streamInfo():dynamicMetadata() m:set("a", "k", {x = {1, "b"}, y = true}) m:set("a", "n", 1.5)',
    ),
    "dynamic-large": says(
        '#m:get("a").k', 'm = h:streamInfo():dynamicMetadata() for i = 1, 9 do m:set("a", "k", ("x"):rep(4e5 + i)) end'
    ),
    "long-text": says(
        "#s:gsub('^%s*(.-)%s*$', '%1'), #s:gsub('([%w.]+)@()[%w.]+', '%2%1'), s:find('(%d+)%s*$')",
        "s = (' ann@example.com likes tea, \\255 12 '):rep(5000)",
    ),
    "metadata": says('h:metadata():get("plan"), h:route():metadata():get("plan"), h:metadata():get("no")'),
    "context": says('h:filterContext():get("limit")'),
    "stream": says(
        "s:protocol(), s:requestedServerName(), s:routeName(), s:downstreamDirectRemoteAddress():match('.*:'),"
        " s:downstreamLocalAddress():match('.*:'), s:downstreamSslConnection(), h:connection():ssl() == nil",
        "s = h:streamInfo()",
    ),
    "helpers": says(
        "h:base64Escape('a\\0\\255'), h:base64Decode('YQ=='), h:base64Decode('?'), h:timestamp() > 1e12,"
        " #h:timestampString(EnvoyTimestampResolution.MICROSECOND), type(h)",
        "h:logInfo('hello') h:logDebug(1)",
    ),
    "libraries": says(
        "bit.bxor(5, 3), os.date('!%Y', 0), math.floor(2.5), table.concat(t, '-'), table.unpack({7}), ('a b'):starts(),"
        " ('%5.1f'):format(2), coroutine.wrap(function() coroutine.yield(3) end)(), xpcall(error, string.upper, 'x', 0)",
        "t = {3, 1} table.insert(t, 1, 2) table.sort(t) math.randomseed(os.clock())"
        " function string.starts(s) return s:match('%a+') end",
    ),
}
COMMENT = " -- body bodyChunks setBytes trailers httpCall\n"
CASES |= {
    "comment": CASES["count"] + response("for c in h:bodyChunks() do end") + COMMENT,
    "computed": request("h['bo' .. 'dy'](h):setBytes('new')")
    + response("for c in h['body' .. 'Chunks'](h) do c['set' .. 'Bytes'](c, c:getBytes(0, c:length()):upper()) end"),
    "computed-call": says('a[":status"]', f"a = h['http' .. 'Call'](h, [[{APP}]], {CALL % '/x'}, '', 60000)"),
    "no-length": request("h:headers():remove('content-length') for c in h:bodyChunks() do end"),
}
BODY_CALLS = {
    "b": "local b = h:body() return b and b:length()",
    "a": "return h:body(true):length()",
    "c": "local n = 0 for c in h:bodyChunks() do n = n + c:length() end return n",
    "f": "for c in h:bodyChunks() do return true end",
    "t": "local t = h:trailers() return type(t)",
}
SEQUENCE = (
    "calls = {" + ", ".join(f"{name} = function(h) {code} end" for name, code in BODY_CALLS.items()) + "} "
    "function run(h, names) results = {} for name in names:gmatch('%a') do"
    " local ok, result = pcall(calls[name], h) results[#results + 1] = ok and tostring(result) or 'error' end end "
    + request(
        "side, names = h:headers():get(':path'):match('(%d)(%a*)$')"
        " if side == '0' then run(h, names) elseif side == '2' then say(h, results) end"
    )
    + response("if side == '1' then run(h, names) end")
)
"""Makes the calls that the path names, for the request (0) or the response (1). The next request (2) gets the results."""
TLS_METHODS = """peerCertificatePresented peerCertificateValidated subjectPeerCertificate issuerPeerCertificate tlsVersion
    uriSanPeerCertificate dnsSansPeerCertificate sha256PeerCertificateDigest serialNumberPeerCertificate
    validFromPeerCertificate expirationPeerCertificate urlEncodedPemEncodedPeerCertificate"""
TLS = says(
    ", ".join(f"s:{each}()" for each in TLS_METHODS.split())
    + ", p:commonName(), p:organizationName(), h:streamInfo():requestedServerName(), h:connection():ssl() ~= nil",
    "s = h:streamInfo():downstreamSslConnection() p = s:parsedSubjectPeerCertificate()",
)
OWN_TESTS = {"tls": TLS, "sequence": SEQUENCE}
SETTINGS = {
    **{name: {"source_code": {"inline_string": SHOW + code}} for name, code in {**CASES, **OWN_TESTS}.items()},
    "named": {"name": "other"},
    "unknown-name": {"name": "missing"},
    "disabled": {"disabled": True},
    "default": None,
}
SETTINGS["context"]["filter_context"] = {"limit": {"most": 5}}
FILTER = {
    "name": NAME,
    "typed_config": {
        "@type": TYPE,
        "default_source_code": {"inline_string": request('h:headers():add("t-script", "default")')},
        "source_codes": {"other": {"inline_string": request('h:headers():add("t-script", "other")')}},
    },
}
LARGE = 2 * 1024 * 1024


def of_route(name: str) -> dict[str, object]:
    settings = SETTINGS[name]
    metadata = {"metadata": {"filter_metadata": {NAME: {"plan": ["gold", 2]}}}} if name == "metadata" else {}
    return {"typed_per_filter_config": {NAME: {"@type": f"{TYPE}PerRoute", **settings}}, **metadata} if settings else {}


class App(Handler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_GET(self) -> None:
        data = self.read_body()
        if self.path == "/never":
            self.rfile.read(1)
            return
        seen = sorted((name.lower(), value) for name, value in self.headers.items() if name.lower().startswith("t-"))
        body = repr((self.command, self.path, self.headers["host"], seen, len(data), data[:1000])).encode()
        body = bytes(LARGE) if self.path == "/large/a" else body
        # Whether a request without a body declares the length 0 is not a matter of the script.
        framing = str(self.headers["content-length"]) if data else ""
        self.reply(200, body, [("t-app", "1"), ("t-app", "2"), ("t-length", framing)])

    do_POST = do_PUT = do_GET


class Server(ThreadedServer):
    def handle_error(self, *_: object) -> None:
        """A proxy closes the connection of a response that is too large."""


def envoy_resources(app: int, down: int, folder: Path) -> dict[str, list[object]]:
    routes = [
        {
            "match": {"prefix": "/", "headers": [{"name": "t-route", "string_match": {"exact": "other"}}]},
            "direct_response": {"status": 202},
        },
        *(
            {
                "name": n,
                "match": {"prefix": f"/{n}/"},
                "route": {"cluster": DOWN if n == "down" else APP},
                **of_route(n),
            }
            for n in SETTINGS
        ),
    ]
    plain, secure = (http_listener(name, routes, http_filters=[FILTER, ROUTER]) for name in ("plain", "tls"))
    secure = with_tls(secure, *((folder / name).read_text() for name in ("chain", "key", "ca")))
    return {"listeners": [plain, secure], "clusters": [static_cluster(APP, app), static_cluster(DOWN, down)]}


def documents(app: int, down: int, folder: Path) -> Iterator[tuple[str, str, object]]:
    for name, port in (("app", app), ("down", down)):
        ports = [{"number": 80, "name": "http", "protocol": "HTTP", "targetPort": port}]
        found = {"resolution": "STATIC", "endpoints": [{"address": "127.0.0.1"}]}
        yield "ServiceEntry", name, {"hosts": [f"{name}.example"], "ports": ports, **found}
    files = {"serverCertificate": "chain", "privateKey": "key", "caCertificates": "ca"}
    tls = {"mode": "MUTUAL", **{field: str(folder / name) for field, name in files.items()}}
    servers = [
        {"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]},
        {"port": {"number": 443, "name": "https", "protocol": "HTTPS"}, "hosts": ["*"], "tls": tls},
    ]
    yield "Gateway", "web", {"selector": {"istio": "ingressgateway"}, "servers": servers}
    other = {"match": [{"headers": {"t-route": {"exact": "other"}}}], "directResponse": {"status": 202}}
    to_app, to_down = ([{"destination": {"host": f"{name}.example"}}] for name in ("app", "down"))
    routes = [
        {"name": name, "match": [{"uri": {"prefix": f"/{name}/"}}], "route": to_down if name == "down" else to_app}
        for name in SETTINGS
    ]
    yield "VirtualService", "web", {"hosts": ["*"], "gateways": ["web"], "http": [other, *routes]}
    patches = [patch("HTTP_FILTER", "INSERT_FIRST", FILTER)]
    patches += [route_patch(name, of_route(name)) for name in filter(of_route, SETTINGS)]
    yield "EnvoyFilter", "scripts", {"configPatches": patches}


@pytest.fixture(scope="module")
def proxies(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[list[dict[str, int]], ssl.SSLContext]]:
    """The ports of Envoy and of meshd, and the TLS settings of a client."""
    folder, ca = tmp_path_factory.mktemp("lua"), trustme.CA()
    server = ca.issue_cert("shop.example")
    for name, pem in (("chain", server.cert_chain_pems[0]), ("key", server.private_key_pem), ("ca", ca.cert_pem)):
        pem.write_to_path(folder / name)
    context = ssl.create_default_context()
    ca.configure_trust(context)
    ca.issue_cert("a.example", "b.example", common_name="Ann B", organization_name="Shop").configure_cert(context)
    with Server(App) as app, dead_address() as down:
        places = (app.server_port, down.port, folder)
        texts = (resource(*each, namespace="istio-system") for each in documents(*places))
        with (
            real_envoy(folder, envoy_resources(*places)) as theirs,
            real_gateway(folder, "".join(texts), {"plain": 80, "tls": 443}, forked=True) as own,
        ):
            yield [theirs, own], context


def ask(
    port: int, name: str, body: bytes | None, context: ssl.SSLContext | None = None, *, path: str = "a"
) -> tuple[object, ...]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=programs.PATIENCE)) as connection:
        connection.connect()
        if context is not None:
            connection.sock = context.wrap_socket(connection.sock, server_hostname="shop.example")
        connection.putrequest("GET" if body is None else "POST", f"/{name}/{path}", skip_host=True)
        for header in (("host", "shop.example"), ("t-one", "1"), ("t-twice", "a"), ("t-twice", "b")):
            connection.putheader(*header)
        if body is not None:
            connection.putheader("content-length", len(body))
        connection.endheaders(body)
        answer = connection.getresponse()
        headers = [(key.lower(), value) for key, value in answer.getheaders() if key.lower().startswith("t-")]
        if name == "comment":
            headers.append(("length", str(answer.getheader("content-length"))))
        return answer.status, sorted(headers), answer.read()[:5000]


@pytest.mark.parametrize("name", [each for each in SETTINGS if each not in OWN_TESTS])
def test_a_script_has_the_same_effect(proxies, name: str) -> None:
    theirs, own = ([ask(ports["plain"], name, body) for body in (None, b"some text")] for ports in proxies[0])
    assert own == theirs
    # A script that fails in both proxies would compare nothing.
    assert "say(" not in CASES.get(name, "") or all(each[2][:1].isdigit() for each in own)


def test_a_script_sees_the_same_certificate(proxies) -> None:
    theirs, own = (ask(ports["tls"], "tls", None, proxies[1]) for ports in proxies[0])
    assert own == theirs
    assert b"string:Ann B" in own[2]


def test_a_long_request_passes_in_chunks(proxies) -> None:
    theirs, own = (ask(ports["plain"], "count", b"a" * LARGE) for ports in proxies[0])
    assert own == theirs
    assert ("t-size", str(LARGE)) in own[1]


@pytest.mark.parametrize(("side", "body"), [(0, None), (0, b"some text"), (1, None)])
def test_sequences_of_calls_for_the_body_have_the_same_results(proxies, side: int, body: bytes | None) -> None:
    def results(port: int, names: str) -> object:
        assert ask(port, "sequence", body, path=f"{side}{names}")[0] == 200
        return ask(port, "sequence", None, path="2")[2]

    sequences = ["".join(each) for each in product(BODY_CALLS, repeat=2)]
    theirs, own = ({names: results(ports["plain"], names) for names in sequences} for ports in proxies[0])
    assert own == theirs
    assert len(set(own.values())) >= 4, "the script has not run"
