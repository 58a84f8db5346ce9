"""Scripts in a mesh: the cases in which meshd differs from Envoy, or that need sidecars."""

from __future__ import annotations

import logging

import pytest

from meshd.analysis.explain.text import explanation_text
from meshd.testing import Mesh, Service, echo, respond
from tests.support.builders.analysis import explained
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import envoy_filter

pytestmark = pytest.mark.slow

AUTH = '"outbound|80||auth.default.svc.cluster.local"'
HEAD = '{[":method"] = "GET", [":path"] = "/may", [":authority"] = "auth"}'

BUFFER_LIMIT = envoy_filter(patch("LISTENER", "MERGE", {"per_connection_buffer_limit_bytes": 2_000_000}), name="limit")


def lua_filter(code: str, context: str = "SIDECAR_INBOUND", app: str = "reviews") -> str:
    config = {"@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua", "inlineCode": code}
    value = {"name": "envoy.lua", "typed_config": config}
    return envoy_filter(patch("HTTP_FILTER", "INSERT_FIRST", value, context), app=app, name="script")


def with_script(mesh: Mesh, body: str, side: str = "request", before: str = "") -> Service:
    mesh.apply(lua_filter(f"{before} function envoy_on_{side}(h) {body} end"))
    mesh.service("frontend")
    return mesh.service("reviews", echo())


STOPS = {
    "while true do end": "",
    "pcall(function() _G['i' .. 'o'].open('x') end)": "it uses io",
    "h['st' .. 'ats'](h)": "it uses stats",
    "h:headers():add('a', 'b\\r\\nc: d')": "invalid name or value",
    "h:headers():add('a b', 'c')": "invalid name or value",
    "for i = 1, 1e5 do h:headers():add('a', 'b') end": "more than 256 KiB",
    "local t = {} t.t = t h:streamInfo():dynamicMetadata():set('a', 'b', t)": "more than 32 levels",
}
REQUEST_STOPS = {
    "h:headers():replace(':path', '/a b')": "invalid name or value",
    "h:headers():remove(':path')": "it removes the header",
}
WAITING_STOPS = {
    f"h:httpCall('nowhere', {HEAD}, '', 100)": "which this proxy does not have",
    f"while true do h:httpCall({AUTH}, {HEAD}, '', 100, true) end": "more than 64 times",
    "coroutine.wrap(function() h:body() end)()": "inside a coroutine",
    "for i = 1, 20 do h:streamInfo():dynamicMetadata():set('a', i, ('x'):rep(1e5)) end": "1280 KiB of metadata",
    "h:body() while true do end": "",
}


@pytest.mark.parametrize("side", ["request", "response"])
@pytest.mark.parametrize("waits", [False, True])
async def test_a_stopped_script_refuses_the_request(
    mesh: Mesh, caplog: pytest.LogCaptureFixture, side: str, waits: bool
) -> None:
    cases = WAITING_STOPS if waits else {**STOPS, **(REQUEST_STOPS if side == "request" else {})}
    source = "h:headers()" if side == "request" else "h:requestHeaders()"
    branches = " ".join(f"if case == '{at}' then {code} end" for at, code in enumerate(cases))
    reviews = with_script(mesh, f"local case = {source}:get('case') {branches}", side)
    mesh.service("auth")
    reviews.behave(respond(200, "secret"))
    for at, why in enumerate(cases.values()):
        caplog.clear()
        answer = await mesh.call("frontend", "POST http://reviews/", headers={"case": str(at)}, body="a")
        assert (answer.status, b"secret" in answer.body) == (500, False)
        (record,) = (each for each in caplog.records if each.message == "a Lua script was stopped")
        assert why in record.error
    assert len(reviews.requests) == (len(cases) if side == "response" else 0)
    assert (await mesh.call("frontend", "GET http://reviews/")).body == b"secret"


async def test_a_failed_script_is_logged_and_counted(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    reviews = with_script(mesh, "h:logWarn('hello')\nerror('oops')")
    assert (await mesh.call("frontend", "GET http://reviews/")).status == 200
    logged, failed = (each for each in caplog.records if each.name.endswith("lua.filter"))
    assert (logged.levelno, logged.text, failed.error) == (logging.WARNING, "hello", "script:2: oops")
    _, page = await reviews.workloads[0].proxy.admin("/stats/prometheus")
    assert b'meshd_lua_failures_total{resource="EnvoyFilter default/script",outcome="failed"} 1' in page


async def test_a_script_that_cannot_be_loaded_refuses_requests(mesh: Mesh) -> None:
    with_script(mesh, "", before="error('oops')")
    answer = await mesh.call("frontend", "GET http://reviews/")
    assert answer.status == 500
    assert "it cannot be loaded: script:1: oops" in answer.headers["x-meshd-reason"]


async def test_a_login_that_needs_a_module_stays_closed(mesh: Mesh) -> None:
    reviews = with_script(mesh, "if not require('jwt').ok(h) then h:respond({[':status'] = '401'}) end")
    answer = await mesh.call("frontend", "GET http://reviews/")
    assert (answer.status, reviews.requests) == (403, [])


async def test_a_script_that_keeps_too_much_memory_is_loaded_again(mesh: Mesh) -> None:
    with_script(mesh, "kept[#kept + 1] = ('x'):rep(3e6 + #kept)", before="kept = {}")
    statuses = [(await mesh.call("frontend", "GET http://reviews/")).status for _ in range(9)]
    assert (statuses[0], statuses.count(500), statuses[-1]) == (200, 1, 200)


async def test_a_script_knows_the_caller_and_calls_services(mesh: Mesh) -> None:
    body = f"""local head = {HEAD}
        head.caller = h:streamInfo():downstreamSslConnection():uriSanPeerCertificate()[1]
        h:httpCall({AUTH}, head, "log", 1000, true)
        local answer, text = h:httpCall({AUTH}, head, "", 1000)
        h:respond({{[":status"] = answer[":status"]}}, text)"""
    with_script(mesh, body)
    auth = mesh.service("auth", respond(401, "no"))
    answer = await mesh.call("frontend", "GET http://reviews/")
    await mesh.sleep(1)
    assert (answer.status, answer.body) == (401, b"no")
    assert sorted(each.body for each in auth.requests) == [b"", b"log"]
    assert auth.requests[0].headers["caller"] == "spiffe://cluster.local/ns/default/sa/frontend"


@pytest.mark.parametrize(("delay", "size", "status"), [(2.0, 0, 504), (0.0, 101, 500), (0.0, 100, 200)])
async def test_a_service_that_is_too_slow_or_sends_too_much(mesh: Mesh, monkeypatch, delay, size, status) -> None:
    monkeypatch.setattr("meshd.policy.lua.calls.MAX_RESPONSE_SIZE", 100)
    with_script(mesh, f"h:respond({{[':status'] = h:httpCall({AUTH}, {HEAD}, '', 1000)[':status']}})")
    mesh.service("auth", respond(200, "x" * size, delay=delay))
    assert (await mesh.call("frontend", "GET http://reviews/")).status == status


async def test_a_script_changes_the_route_of_an_outbound_request(mesh: Mesh) -> None:
    code = """function envoy_on_request(h)
          h:headers():add('x-from', 'script')
          h:headers():replace(':authority', h:headers():get('x-to'))
        end
        function envoy_on_response(h) h:headers():add('x-back', 'script') end"""
    mesh.apply(lua_filter(code, "SIDECAR_OUTBOUND", "frontend"))
    mesh.service("frontend")
    for service in (mesh.service("reviews"), mesh.service("ratings")):
        answer = await mesh.call("frontend", "GET http://reviews/", headers={"x-to": service.name})
        (seen,) = service.requests
        assert (seen.headers["x-from"], answer.headers["x-back"]) == ("script", "script")


def test_an_explanation_names_the_script_and_does_not_run_it() -> None:
    script = lua_filter("function envoy_on_request(h) h:respond({[':status'] = '403'}) end")
    explanation = explained(script, from_="default/productpage")
    assert explanation.served
    assert "unknown: it goes to reviews" in explanation_text(explanation)
    assert "its Lua script may change or refuse the request" in explanation_text(explanation)


@pytest.mark.parametrize("before", ["", "h:body():setBytes('text')", "for _ in h:bodyChunks() do end"])
async def test_a_script_changes_the_trailers_of_a_response(mesh: Mesh, before: str) -> None:
    code = f"function envoy_on_response(h) {before} local t = h:trailers() t:replace('b', t:get('a') .. '2') end"
    mesh.apply(lua_filter(code))
    mesh.service("frontend")
    mesh.service("reviews", respond(200, "text", trailers={"a": "1"}), protocol="http2")
    answer = await mesh.call("frontend", "GET http://reviews/", protocol="h2")
    assert (answer.body, answer.trailers["a"], answer.trailers["b"]) == (b"text", "1", "12")


async def test_large_bodies(mesh: Mesh) -> None:
    code = """function envoy_on_request(h) h:body() end
        function envoy_on_response(h) for c in h:bodyChunks() do c:setBytes(c:getBytes(0, c:length()):upper()) end end"""
    mesh.apply(lua_filter(code))
    mesh.service("frontend")
    reviews = mesh.service("reviews", respond(200, "a" * 3_000_000))
    assert (await mesh.call("frontend", "POST http://reviews/", body=b"b" * 1_000_000)).body == b"A" * 3_000_000
    assert reviews.requests[0].body == b"b" * 1_000_000
    assert (await mesh.call("frontend", "POST http://reviews/", body=b"b" * 1_100_000)).status == 413
    mesh.apply(BUFFER_LIMIT)
    assert (await mesh.call("frontend", "POST http://reviews/", body=b"b" * 1_100_000)).status == 200


@pytest.mark.parametrize("protocol", ["http/1.1", "h2"])
async def test_the_chunks_of_a_long_request_pass_the_script(mesh: Mesh, protocol: str) -> None:
    body = """for c in h:bodyChunks() do
          local text = c:getBytes(0, c:length())
          if text:find('!') then while true do end end
          c:setBytes(text:upper() .. text:upper())
        end"""
    reviews = with_script(mesh, body)
    reviews.behave(respond(200))
    more = {"protocol": protocol} if protocol == "h2" else {}
    assert (await mesh.call("frontend", "POST http://reviews/", body=b"b" * 2_000_000, **more)).status == 200
    assert reviews.requests[0].body == b"B" * 4_000_000
    assert (await mesh.call("frontend", "POST http://reviews/", body=b"b" * 2_000_000 + b"!", **more)).status == 500
