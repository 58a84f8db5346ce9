"""A client that a changed policy or list denies loses its running streams, and no other client does."""

from __future__ import annotations

import json
from contextlib import suppress

import attrs
import h2.events
import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.http.headers import ResponseHead
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.resources import ingress_routes, mesh_config, resource
from tests.support.builders.tokens import Signer
from tests.support.fakes.backends import answer
from tests.support.fakes.http2 import POST, Peer
from tests.support.features import needs_features
from tests.support.mesh.engine import EPOCH
from tests.support.mesh.nginx import ingress
from tests.support.mesh.proxies import GATEWAY, HOST, SIDECAR, UNDECLARED, start_proxy

DRAIN, ANN, BOB = 3, "192.0.2.1", "192.0.2.2"
TO_WEB = "route: [{destination: {host: web.default.svc.cluster.local}}]"
SITE = ingress_routes("*", f"{{{TO_WEB}}}")
WEBSOCKET = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
SIGNER = Signer()


def policy(kind, spec, name="p"):
    return resource(kind, name, f"{{{spec}}}", namespace="istio-system")


def deny(rule):
    return policy("AuthorizationPolicy", f"action: DENY, rules: [{{{rule}}}]", "deny")


def allow(rule):
    return policy("AuthorizationPolicy", f"rules: [{{{rule}}}]")


NOT_BOB = deny(f"from: [{{source: {{ipBlocks: [{BOB}]}}}}]")
CHAT = "to: [{operation: {paths: [/chat]}}]"
TOKENS = policy("RequestAuthentication", f"jwtRules: [{{issuer: me, jwks: {json.dumps(SIGNER.jwks)}}}]")
CUSTOM = mesh_config("extensionProviders: [{name: login, envoyExtAuthzHttp: {service: login.test, port: 80}}]")


async def stream_for_ever(stream, received):
    status = 101 if stream.request.upgrade else 200
    if received.target != b"/poll":
        await stream.respond(ResponseHead(status, length=None), end=False)
    await trio.sleep_forever()


async def hang(*_):
    await trio.sleep_forever()


async def start(nursery, text=SITE, attributes=GATEWAY, **more):
    proxy = await start_proxy(nursery, text, attributes, limits=ProxyLimits(drain_timeout=DRAIN), **more)
    proxy.app.default = stream_for_ever
    return proxy


async def connect(proxy, client):
    return await proxy.running.network.network.machine(client).connect(proxy.address(80))


async def open_stream(proxy, client, headers="", path="/chat", *, responds=True):
    connection = await connect(proxy, client)
    await connection.send(f"GET {path} HTTP/1.1\r\nhost: a.test\r\n{headers}\r\n".encode())
    if responds:
        assert (await connection.receive()).split()[1] == (b"101" if headers == WEBSOCKET else b"200")
    await trio.sleep(0.1)
    return connection


async def still_open(*connections, after=DRAIN + 0.1):
    """A stream must end with a reset, so that it does not look complete."""
    await trio.sleep(after)
    states = [False] * len(connections)
    for index, connection in enumerate(connections):
        with suppress(ConnectionLost):
            while connection.receive_nowait():
                pass
            states[index] = True
    return states


@pytest.mark.parametrize(
    ("change", "attributes", "headers"),
    [
        (NOT_BOB, GATEWAY, WEBSOCKET),
        (NOT_BOB, SIDECAR, ""),
        (NOT_BOB + policy("PeerAuthentication", "mtls: {mode: STRICT}"), SIDECAR, WEBSOCKET),
        (allow(f"from: [{{source: {{ipBlocks: [{ANN}]}}}}]"), GATEWAY, ""),
        (policy("AccessList", f"entries: [{BOB}]"), SIDECAR, WEBSOCKET),
        (policy("AccessList", f"entries: [{BOB}], {CHAT}"), GATEWAY, ""),
    ],
    ids=["gateway", "sidecar", "removed chain", "allow", "list", "scope"],
)
async def test_only_the_denied_client_loses_its_stream(nursery, autojump_clock, change, attributes, headers):
    proxy = await start(nursery, SITE, attributes)
    streams = [await open_stream(proxy, client, headers) for client in (ANN, BOB)]
    proxy.load(SITE + change)
    assert await still_open(*streams, after=DRAIN - 0.1) == [True, True]
    assert await still_open(*streams, after=0.2) == [True, False]


async def test_a_client_behind_a_load_balancer_is_judged_by_its_own_address(nursery, autojump_clock):
    site = SITE + mesh_config("defaultConfig: {gatewayTopology: {numTrustedProxies: 1}}")
    proxy = await start(nursery, site)
    streams = [await open_stream(proxy, "192.0.2.9", f"x-forwarded-for: {client}\r\n") for client in (ANN, BOB)]
    proxy.load(site + deny(f"from: [{{source: {{remoteIpBlocks: [{BOB}]}}}}]"))
    assert await still_open(*streams) == [True, False]


async def test_the_other_calls_of_a_connection_continue(nursery, autojump_clock):
    proxy = await start(nursery)
    client = Peer(await connect(proxy, ANN), client=True)
    await client.start()
    nursery.start_soon(client.run)
    for stream_id, key in ((1, b"good"), (3, b"stolen")):
        client.h2.send_headers(stream_id, [*POST, (b"content-type", b"application/grpc"), (b"x-key", key)])
        await client.flush()
        await client.wait_for(h2.events.ResponseReceived, stream_id)
    proxy.load(SITE + policy("AccessList", "by: 'request.headers[x-key]', entries: [stolen]"))
    await trio.sleep(DRAIN + 0.1)
    assert [event.stream_id for event in client.events if isinstance(event, h2.events.StreamReset)] == [3]
    assert not client.closed


async def test_a_request_without_a_response_gets_403(nursery, autojump_clock):
    proxy = await start(nursery)
    poll = await open_stream(proxy, BOB, path="/poll", responds=False)
    proxy.load(SITE + NOT_BOB)
    assert (await poll.receive()).startswith(b"HTTP/1.1 403")
    assert len(proxy.app.requests) == 1


async def test_a_change_that_is_taken_back_ends_nothing(nursery, autojump_clock):
    proxy = await start(nursery)
    stream = await open_stream(proxy, BOB)
    proxy.load(SITE + NOT_BOB)
    proxy.load(SITE)
    assert await still_open(stream) == [True]


REWRITES = {
    "route": ingress_routes(
        "*",
        f"{{match: [{{uri: {{prefix: /chat}}}}], rewrite: {{uri: /inner, authority: b}}, headers: {{request: {{remove: [x-key]}}}}, {TO_WEB}}}",
    ),
    "ingress": mesh_config("ingressNginx: {}") + ingress({"rewrite-target": "/inner", "upstream-vhost": "b"}),
}


@needs_features("nginx")
@pytest.mark.parametrize("site", REWRITES.values(), ids=list(REWRITES))
async def test_policies_see_the_request_before_its_rewrite(nursery, autojump_clock, site):
    proxy = await start(nursery, site)
    streams = [await open_stream(proxy, ANN, f"x-key: {key}\r\n") for key in "ab"]
    rule = "to: [{operation: {hosts: [a.test], paths: [/chat]}}], when: [{key: 'request.headers[x-key]', values: [a]}]"
    proxy.load(site + allow(rule))
    assert await still_open(*streams) == [True, False]
    proxy.load(site + policy("AccessList", f"entries: [{ANN}], {CHAT.replace('chat', 'inner')}"))
    assert await still_open(streams[0]) == [False]


@pytest.mark.parametrize("before", [TOKENS, ""], ids=["verified", "not verified yet"])
async def test_neither_an_expired_token_nor_a_limit_ends_a_stream(nursery, autojump_clock, before):
    site = SITE + policy("RateLimit", "limits: [{requests: 3, per: hour}]")
    proxy = await start(nursery, site + before)
    tokens = [SIGNER.token(sub=name, exp=int(EPOCH) + 10) for name in ("ann", "bob")]
    streams = [await open_stream(proxy, ANN, f"authorization: Bearer {token}\r\n") for token in tokens]
    proxy.load(site + TOKENS + allow("from: [{source: {requestPrincipals: ['*']}}]"))
    assert await still_open(*streams, after=100) == [True, True]
    proxy.load(site + TOKENS + allow("from: [{source: {requestPrincipals: [me/ann]}}]"))
    assert await still_open(*streams) == [True, False]
    await open_stream(proxy, ANN, f"authorization: Bearer {SIGNER.token(sub='ann')}\r\n")


def custom(rule):
    return (
        SITE + CUSTOM + policy("AuthorizationPolicy", f"action: CUSTOM, provider: {{name: login}}, rules: [{{{rule}}}]")
    )


async def test_an_authorizer_decides_only_about_streams_that_it_has_not_seen(nursery, autojump_clock):
    proxy = await start(nursery, custom(CHAT))
    streams = [await open_stream(proxy, ANN, path=path) for path in ("/chat", "/other")]
    proxy.login.default = answer(401)
    proxy.load(custom(""))
    assert await still_open(*streams) == [True, False]


async def test_a_request_that_waits_in_a_filter_is_reviewed_afterwards(nursery, autojump_clock):
    proxy = await start(nursery, custom(CHAT))
    proxy.login.default = answer(delay=2 * DRAIN)
    streams = [await open_stream(proxy, client, responds=False) for client in (ANN, BOB)]
    proxy.load(custom(CHAT) + NOT_BOB)
    assert await still_open(*streams, after=3 * DRAIN) == [True, False]


async def test_a_route_that_refuses_the_caller_ends_its_stream(nursery, autojump_clock):
    proxy = await start(nursery)
    stream, snapshot = await open_stream(proxy, ANN), proxy.running.engine.config.snapshot
    [table] = snapshot.route_tables
    [host] = table.virtual_hosts
    for reason in ("", "denied by a policy for its service"):
        route = attrs.evolve(host.routes[0], action=DirectResponse(403, "", reason))
        changed = attrs.evolve(table, virtual_hosts=(attrs.evolve(host, routes=(route,)),))
        proxy.running.apply(attrs.evolve(snapshot, route_tables=(changed,)))
        assert await still_open(stream) == [not reason]


@pytest.mark.parametrize(
    "source", ["file: blocked.txt", "url: 'http://10.0.0.9/list', refresh: 10s", "secret: blocked"]
)
@pytest.mark.parametrize("protocol", ["http", "tcp"])
async def test_new_content_of_a_list(nursery, autojump_clock, tmp_path, source, protocol):
    file = tmp_path / "blocked.txt"
    file.write_text("10.9.9.9\n")
    text = resource("AccessList", "p", f"{{{source}}}", namespace="other")
    text += resource("Secret", "blocked", {"entries": "MTAuOS45Ljk="}, namespace="other")
    proxy = await start(nursery, text, UNDECLARED, lists=str(tmp_path), secret=lambda _: file.read_text())
    proxy.login.default = answer(body=file.read_bytes())
    await proxy.running.raw_upstream(f"{HOST}:7000", hang)

    async def open_tcp(proxy, client):
        connection = await connect(proxy, client)
        connection.wire.captured_from = Address(HOST, 7000)
        await connection.send(b"\0")
        return connection

    streams = [await (open_stream if protocol == "http" else open_tcp)(proxy, client) for client in (ANN, BOB)]
    assert await still_open(*streams, after=2 * DRAIN) == [True, True]
    file.write_text(f"10.9.9.9\n{BOB}\n")
    proxy.login.default = answer(body=file.read_bytes())
    if "secret" in source:
        proxy.load(text.replace("MTAuOS45Ljk=", "MTkyLjAuMi4y"))
    assert await still_open(*streams, after=11 + DRAIN) == [True, False]
