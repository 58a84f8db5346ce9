"""Each protection with each feature that changes a request. ``recipes/`` has the same with real servers and Envoy."""

from __future__ import annotations

import json
from contextlib import suppress

import attrs
import pytest
import trio

from meshd.config.model.discovery.split import Split
from meshd.errors import MeshdError
from meshd.net.address import Address
from tests.support.builders import scopes
from tests.support.builders.compiled import compiled
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    app_service,
    http_gateway,
    ingress_policy,
    mesh_config,
    resource,
    static_service,
    workload_entry,
)
from tests.support.builders.scopes import HASH, to
from tests.support.builders.tokens import basic
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.features import needs_features
from tests.support.mesh.nginx import ingress
from tests.support.mesh.proxies import CLIENT, GATEWAY, HOST, UNDECLARED, start_proxy

KEY = {"key": "a", **basic("ann:secret")}
WITHOUT_KEY = "when: [{key: 'request.headers[key]', notValues: [a]}]"
WEB = "route: [{destination: {host: web}}]"
STRIP = "match: [{uri: {prefix: /v1/}}], rewrite: {uri: /}"
PROVIDER = mesh_config("extensionProviders: [{name: a, envoyExtAuthzHttp: {service: login.test, port: 80}}]")
ADAPTER = """
from meshd.policy import Answer
def adapter(request):
    return None if "key" in request.headers else Answer(403)
"""


def routes(*rules):
    http = ", ".join(f"{{{each}}}" for each in (*rules, WEB))
    return http_gateway("a") + resource("VirtualService", "a", f"{{hosts: ['*'], gateways: [a], http: [{http}]}}")


def header_policy(*rules):
    return ingress_policy("HeaderPolicy", "a", f"rules: [{', '.join(f'{{{each}}}' for each in rules)}]")


def authorization(spec, spellings=""):
    annotations = f"{{meshd.dev/all-spellings: '{spellings}'}}" if spellings else "{}"
    return resource("AuthorizationPolicy", "a", f"{{{spec}}}", namespace="istio-system", annotations=annotations)


def script(operation):
    code = (
        'function envoy_on_request(r) local h = r:headers() h:replace(":path", (h:get(":path"):gsub("^/v1", ""))) end'
    )
    config = {"@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua", "inline_code": code}
    manager = {
        "name": "envoy.filters.network.http_connection_manager",
        "subFilter": {"name": "envoy.filters.http.router"},
    }
    patch = {
        "applyTo": "HTTP_FILTER",
        "match": {"context": "GATEWAY", "listener": {"filterChain": {"filter": manager}}},
        "patch": {"operation": operation, "value": {"name": "strip", "typed_config": config}},
    }
    return resource("EnvoyFilter", "a", json.dumps({"configPatches": [patch]}), namespace="istio-system")


SCOPED = {
    "password": lambda scope: ingress_policy("Password", "a", "secret: a", scope),
    "list": lambda scope: ingress_policy(
        "AccessList", "a", "action: ALLOW, by: 'request.headers[key]', entries: [a]", scope
    ),
    "adapter": lambda scope: ingress_policy("Adapter", "a", "file: a.py, timeout: 60s", scope),
}
PROTECTIONS = SCOPED | {
    "DENY": lambda scope: authorization(f"action: DENY, rules: [{{{scope}, {WITHOUT_KEY}}}]"),
    "CUSTOM": lambda scope: (
        PROVIDER + authorization(f"action: CUSTOM, provider: {{name: a}}, rules: [{{{scope}, {WITHOUT_KEY}}}]")
    ),
}
REWRITES = {
    "policy": routes() + header_policy(STRIP),
    "route": routes(f"{STRIP}, {WEB}"),
    "both": routes(f"{STRIP.replace('v1', 'v2')}, {WEB}") + header_policy(STRIP.replace("uri: /}", "uri: /v2/}")),
    "first script": routes() + script("INSERT_FIRST"),
}
LATE_REWRITES = {
    "last script": routes() + script("INSERT_BEFORE"),
    "ingress-nginx": mesh_config("ingressNginx: {}") + ingress({"rewrite-target": "/$2"}, "/(v1/)?(.*)"),
}
password = SCOPED["password"]


@pytest.fixture
async def proxy(nursery, autojump_clock, tmp_path):
    (tmp_path / "a.py").write_text(ADAPTER)
    proxy = await start_proxy(nursery, "", GATEWAY, secret=lambda _: f"ann:{HASH}", adapters=str(tmp_path))
    proxy.login.default = answer(403)
    return proxy


@needs_features("nginx")
@pytest.mark.parametrize(
    ("protection", "rewrite"),
    [(each, rewrite) for each in PROTECTIONS for rewrite in REWRITES]
    + [(each, rewrite) for each in SCOPED for rewrite in LATE_REWRITES],
)
async def test_both_paths_count(proxy, protection, rewrite):
    scope = to("paths: [/a/*, /v1/a/*, /b, /v1/c], notPaths: [/a/new, /v1/a/old, /a/both, /v1/a/both]")
    proxy.load((REWRITES | LATE_REWRITES)[rewrite] + PROTECTIONS[protection](scope))
    for path in ("/b", "/c", "/a/new", "/a/old"):
        assert await proxy.status(f"/v1{path}") in (401, 403), path
        assert await proxy.status(f"/v1{path}", KEY) == 200
        assert proxy.app.requests[-1].target == path.encode()
    assert [await proxy.status(each) for each in ("/v1/a/both", "/v1/d", "/a/new")] == [200] * 3


@pytest.mark.parametrize(
    "rewrite",
    [
        routes() + header_policy(STRIP, "rewrite: {authority: b.test}"),
        routes(f"{STRIP.removesuffix('}')}, authority: b.test}}, {WEB}"),
        routes(STRIP + ", route: [{destination: {host: web}, headers: {request: {set: {host: b.test}}}}]"),
    ],
    ids=["policy", "route", "destination"],
)
async def test_each_host_counts_with_each_path(proxy, rewrite):
    for scope in ("hosts: [a.test], paths: [/a]", "hosts: [b.test], paths: [/v1/a]", "notHosts: [b.test]"):
        proxy.load(rewrite + password(to(scope)))
        assert [await proxy.status("/v1/a", each) for each in ({}, KEY)] == [401, 200], scope


@pytest.mark.parametrize("rewrite", ["policy", "route"])
async def test_a_limit_counts_a_request_once(proxy, rewrite):
    limit = f"limits: [{{requests: 3, per: hour, {to('paths: [/a, /v1/a, /b, /v1/c]')}}}]"
    proxy.load(REWRITES[rewrite] + ingress_policy("RateLimit", "a", limit))
    assert [await proxy.status(f"/v1/{each}") for each in "abcda"] == [200, 200, 200, 200, 429]


@pytest.mark.parametrize(("action", "field"), [("DENY", "paths"), ("ALLOW", "notPaths")])
@pytest.mark.parametrize(
    ("rewrite", "spellings", "statuses"),
    [
        ("policy", "false", [403, 403]),
        ("route", "true", [403, 403]),
        ("route", "", [403, 403]),
        ("route", "false", [403, 200]),
    ],
)
async def test_a_literal_policy_ignores_the_route_as_in_istio(proxy, action, field, rewrite, spellings, statuses):
    rules = [f"{{{to(f'{field}: [/v1/a, /b]')}}}", *(f"{{{to(f'paths: [/indexed-{each}]')}}}" for each in range(9))]
    proxy.load(REWRITES[rewrite] + authorization(f"action: {action}, rules: [{', '.join(rules)}]", spellings))
    assert [await proxy.status(f"/v1/{each}") for each in "abc"] == [*statuses, 200]


async def test_an_adapter_runs_once_beside_a_script(proxy, tmp_path):
    (tmp_path / "a.py").write_text(
        "def adapter(request): request.headers['runs'] = request.headers.get('runs', '') + 'x'"
    )
    proxy.load(LATE_REWRITES["last script"] + SCOPED["adapter"](to("paths: [/a]")))
    assert (await proxy.status("/a"), proxy.received("runs")) == (200, "x")


@pytest.mark.parametrize("protection", [*SCOPED, "DENY"])
async def test_a_mirror_gets_only_allowed_requests(proxy, protection):
    proxy.load(routes(f"{STRIP}, {WEB}, mirror: {{host: login.test}}") + PROTECTIONS[protection](to("paths: [/a]")))
    await proxy.status("/v1/a?denied")
    await proxy.status("/v1/a", KEY)
    await trio.sleep(1)
    assert [each.target for each in proxy.login.requests] == [b"/a"]


@needs_features("rollouts")
@pytest.mark.parametrize("protection", PROTECTIONS)
async def test_both_versions_of_a_rollout_are_protected(nursery, proxy, protection):
    text = REWRITES["route"] + PROTECTIONS[protection](to("paths: [/a]")) + resource("Rollout", "web", "{}")
    text += app_service("web", "{name: http, port: 80}") + static_service("login.test", "10.0.0.9")
    for version, address in (("v1", "10.0.1.1"), ("v2", "10.0.1.2")):
        text += workload_entry(version, address, f"app: web, version: {version}")
    split = Split("v1", "v2", 50).to_status()
    mesh = tuple(attrs.evolve(each, status=split) if each.kind == "Rollout" else each for each in documents(text))
    versions = [FakeUpstream(), FakeUpstream()]
    for app, address in zip(versions, ("10.0.1.1", "10.0.1.2"), strict=True):
        await nursery.start(app.run, proxy.running.network.network.machine(address), Address(address, 80))
    proxy.running.apply(compiled(mesh, GATEWAY))
    key = [(name.encode(), value.encode()) for name, value in KEY.items()]
    for _ in range(25):
        await proxy.client.request(proxy.address(80), "GET", "/v1/a?denied")
        await proxy.client.request(proxy.address(80), "GET", "/v1/a", headers=key)
    assert [{each.target for each in app.requests} for app in versions] == [{b"/a"}, {b"/a"}]


async def test_only_a_preflight_that_the_proxy_answers_needs_no_password(proxy):
    cors = "corsPolicy: {allowOrigins: [{exact: 'https://b.test'}], allowHeaders: [authorization]}"
    rules = (f"match: [{{uri: {{exact: {each}}}}}], {cors}, {WEB}" for each in ("/a", "/v1/b"))
    proxy.load(routes(*rules) + header_policy(STRIP) + password(to("hosts: [a.test]")))
    preflight = {"origin": "https://b.test", "access-control-request-method": "GET"}
    headers = [(name.encode(), value.encode()) for name, value in preflight.items()]
    response = await proxy.client.request(proxy.address(80), "OPTIONS", "/v1/a", headers=headers, host="a.test")
    assert (response.status, proxy.app.requests) == (200, [])
    assert response.headers.get(b"access-control-allow-origin") == b"https://b.test"
    assert response.headers.get(b"access-control-allow-headers") == b"authorization"
    assert await proxy.status("/a", preflight) == 401
    assert await proxy.status("/v1/b", preflight, method="OPTIONS") == 401
    for other in (preflight | {"origin": "https://c.test"}, {"origin": "https://b.test"}):
        assert await proxy.status("/a", other, method="OPTIONS") == 401


def protected_port(kind="Password", spec="secret: a"):
    return scopes.resource(kind, spec, "a", "istio-system")


@pytest.mark.parametrize(
    "policy", [protected_port(), protected_port("Adapter", "file: a.py")], ids=["password", "adapter"]
)
async def test_a_bare_request_does_not_pass_as_tcp(nursery, autojump_clock, tmp_path, policy):
    (tmp_path / "a.py").write_text(ADAPTER)
    attributes = attrs.evolve(UNDECLARED, app_ports=(6379,))
    proxy = await start_proxy(nursery, policy, attributes, adapters=str(tmp_path))
    network, received = proxy.running.network.network, bytearray()
    listener = network.machine(HOST).listen(Address(HOST, 6379))

    async def record(connection):
        with suppress(MeshdError):
            while data := await connection.receive():
                received.extend(data)

    async def serve():
        while True:
            nursery.start_soon(record, await listener.accept())

    async def arrives(*pieces):
        received.clear()
        connection = await network.machine(CLIENT).connect(proxy.address(6379))
        with suppress(MeshdError):
            for each in pieces:
                if each:
                    await connection.send(each)
                await trio.sleep(3)
        connection.close()
        await trio.sleep(1)
        return b"admin" in received

    nursery.start_soon(serve)
    line = b"GET admin\r\n\r\n"
    for pieces in ([line], [b"", line], [b"GET admin"], [b" GET\xa0admin \n"], [b"GET ad", b"min\n"], [b"\x1c", line]):
        assert not await arrives(*pieces), pieces
    for command in (b"*2\r\n$3\r\nGET\r\n$5\r\nadmin\r\n", b"get admin\r\n", b"PING\r\n" + line, b"\0\0\0\x08admin"):
        assert not await arrives(command), command
    proxy.load(protected_port(spec="secret: a, " + to("ports: ['80']")))
    assert await arrives(line)


ADMIN = password(to("paths: [/admin]"))


async def test_a_scope_covers_a_route_without_a_backend_and_an_overridden_method(proxy):
    proxy.load(routes("directResponse: {status: 204}") + password(to("paths: [/a], methods: [DELETE]")))
    assert await proxy.status("/b", method="DELETE") == 204
    assert await proxy.status("/a", {"x-http-method-override": "DELETE"}, method="POST") == 401


async def test_several_passwords_are_checked_again_after_a_late_rewrite(proxy):
    passwords = "".join(ingress_policy("Password", each, "secret: a", to(f"paths: [/{each}]")) for each in "ab")
    proxy.load(LATE_REWRITES["last script"] + passwords)
    assert [await proxy.status(f"/v1/{each}") for each in "abc"] == [401, 401, 200]


async def test_a_scope_covers_each_value_of_a_repeated_header(proxy):
    proxy.load(routes() + password("when: [{key: 'request.headers[role]', values: [admin]}]"))
    assert await proxy.status("/", {"role": "guest", "Role": "admin"}) == 401
    assert await proxy.status("/", {"role": "guest"}) == 200


async def test_a_rewrite_does_not_widen_the_methods_of_a_scope(proxy):
    proxy.load(REWRITES["route"] + password(to("paths: [/a], methods: [DELETE]")))
    assert [await proxy.status("/v1/a", method=each) for each in ("GET", "DELETE")] == [200, 401]


async def test_a_scope_covers_each_value_in_a_list(proxy):
    proxy.load(routes() + password("when: [{key: 'request.headers[role]', values: [admin]}]"))
    assert await proxy.status("/", {"role": "guest, admin"}) == 401
