"""A new policy applies to every connection, whatever its state, also if the client does not cooperate."""

from __future__ import annotations

from contextlib import suppress

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.resources import mesh_config
from tests.support.fakes.http2 import POST, REQUEST, Peer
from tests.support.mesh.proxies import CLIENT, HOST, UNDECLARED, start_proxy

DRAIN = 1.5
PORT = 7000
GET = b"GET /first HTTP/1.1\r\nhost: a\r\n\r\n"


def policy(kind, spec):
    head = f"apiVersion: security.istio.io/v1, kind: {kind}, metadata: {{name: p, namespace: other}}"
    return f"---\n{{{head}, spec: {{selector: {{matchLabels: {{app: web}}}}, {spec}}}}}\n"


OPEN = policy("PeerAuthentication", "mtls: {mode: PERMISSIVE}")
STRICT = policy("PeerAuthentication", "mtls: {mode: STRICT}")
DENY = policy("AuthorizationPolicy", "action: DENY, rules: [{}]")
CHANGES = {
    "strict": STRICT,
    "strict-port": policy(
        "PeerAuthentication", f"mtls: {{mode: PERMISSIVE}}, portLevelMtls: {{{PORT}: {{mode: STRICT}}}}"
    ),
    "deny": OPEN + DENY,
    "unrelated": OPEN
    + policy("AuthorizationPolicy", "action: DENY, rules: [{from: [{source: {ipBlocks: [10.9.9.9]}}]}]"),
}


def http2_parts():
    """A client that keeps one stream open, and reads nothing."""
    client = Peer(None, client=True).h2
    client.initiate_connection()
    client.send_headers(1, POST)
    first = client.data_to_send()
    client.send_headers(3, REQUEST, end_stream=True)
    return first, b"", client.data_to_send()


CLIENTS = {
    "http1": (GET, b"", b"GET /secret HTTP/1.1\r\nhost: a\r\n\r\n"),
    "slow-head": (GET + b"GET /secret HTTP/1.1\r\n", b"", b"host: a\r\n\r\n"),
    "http2": http2_parts(),
    "tcp": (b"\0first", b"", b"secret"),
    "http-in-detection": (b"GET", b"", b" /secret HTTP/1.1\r\nhost: a\r\n\r\n"),
    "tcp-in-detection": (b"GET", b"\0\0\r\n", b"secret"),
    "tcp-after-detection": (b"GET", b"", b"\0secret\r\n"),
    "silent": (b"", b"", b"\0secret"),
    "connect": (b"CONNECT a:1 HTTP/1.1\r\nhost: a:1\r\n\r\n", b"", b"secret"),
}
"""What a client sends before the change, soon after it, and after the time limit."""


async def connect(nursery):
    """The proxy, a plaintext connection to it, and all data that reaches the application."""
    received = bytearray()

    async def serve(connection, _):
        while data := await connection.receive():
            received.extend(data)
            if data.startswith(b"PRI"):
                await Peer(connection, client=False).start()
            elif data.startswith(b"GET /first"):
                await connection.send(b"HTTP/1.1 204 No Content\r\n\r\n")

    proxy = await start_proxy(nursery, OPEN, UNDECLARED, limits=ProxyLimits(drain_timeout=DRAIN))
    await proxy.running.raw_upstream(f"{HOST}:{PORT}", serve)
    connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(PORT))
    connection.wire.captured_from = Address(HOST, PORT)
    return proxy, connection, received


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("client", CLIENTS)
async def test_a_new_policy_applies_in_time(nursery, autojump_clock, client, change):
    proxy, connection, received = await connect(nursery)
    before, soon, late = CLIENTS[client]
    await connection.send(before)
    await trio.sleep(0.2)
    proxy.load(CHANGES[change])
    with suppress(ConnectionLost):
        await connection.send(soon)
        await trio.sleep(DRAIN + 2)
        received.clear()
        await connection.send(late)
    await trio.sleep(1)
    assert bool(received) == (change == "unrelated")


async def test_a_removed_chain_has_the_policies_of_its_last_configuration(nursery, autojump_clock):
    proxy, connection, _ = await connect(nursery)
    await connection.send(GET)
    assert (await connection.receive()).startswith(b"HTTP/1.1 204")
    proxy.load(OPEN + DENY)
    await trio.sleep(10)
    proxy.load(STRICT + DENY)
    await connection.send(GET)
    assert (await connection.receive()).startswith(b"HTTP/1.1 403")


@pytest.mark.parametrize("earlier", [(), (OPEN,)], ids=["alone", "after another change"])
@pytest.mark.parametrize("change", ["deny", "strict-port"])
async def test_a_change_in_two_steps_keeps_a_connection(nursery, autojump_clock, earlier, change):
    proxy, connection, received = await connect(nursery)
    await connection.send(b"\0")
    for text in (*earlier, CHANGES[change], OPEN):
        await trio.sleep(1)
        proxy.load(text)
    await trio.sleep(10)
    await connection.send(b"more")
    await trio.sleep(1)
    assert received == b"\0more"


@pytest.mark.parametrize("change", ["deny", "strict-port"])
async def test_other_changes_neither_shorten_nor_extend_the_time(nursery, autojump_clock, change):
    proxy, connection, _ = await connect(nursery)
    await connection.send(b"\0")
    for text in (OPEN, CHANGES[change], CHANGES[change]):
        await trio.sleep(1)
        proxy.load(text)
    with trio.fail_after(10), pytest.raises(ConnectionLost):
        await connection.receive()
    assert trio.current_time() == pytest.approx(2 + DRAIN, abs=0.1)


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_chain_that_cannot_be_applied_ends_its_connections(nursery, autojump_clock, client):
    proxy, connection, received = await connect(nursery)
    before, soon, late = CLIENTS[client]
    await connection.send(before + soon)
    await trio.sleep(0.2)
    snapshot = proxy.running.engine.config.snapshot
    closed = tuple(each.map_chains(lambda chain: chain.closed("too large")) for each in snapshot.listeners)
    proxy.running.apply(attrs.evolve(snapshot, listeners=closed))
    await trio.sleep(DRAIN + 2)
    received.clear()
    with suppress(ConnectionLost):
        await connection.send(late)
    await trio.sleep(1)
    assert not received


async def test_an_authorizer_that_hangs_delays_no_other_port(nursery, autojump_clock, monkeypatch):
    async def hang(*_):
        await trio.sleep_forever()

    monkeypatch.setattr("meshd.proxy.downstream.review.MAX_PARALLEL_REVIEWS", 2)
    proxy = await start_proxy(nursery, OPEN, UNDECLARED, limits=ProxyLimits(drain_timeout=DRAIN))
    proxy.login.default = hang
    for port, count in ((7001, 6), (PORT, 1)):
        await proxy.running.raw_upstream(f"{HOST}:{port}", hang)
        for _ in range(count):
            connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(port))
            connection.wire.captured_from = Address(HOST, port)
            await connection.send(b"\0first")
            await trio.sleep(0.2)
    provider = mesh_config("extensionProviders: [{name: login, envoyExtAuthzGrpc: {service: login.test, port: 80}}]")
    spec = "action: CUSTOM, provider: {name: login}, rules: [{to: [{operation: {ports: ['7001']}}]}]"
    proxy.load(provider + OPEN + DENY + policy("AuthorizationPolicy", spec).replace("name: p,", "name: custom,"))
    await trio.sleep(DRAIN + 0.1)
    assert 2 <= len(proxy.login.requests) <= 3
    with pytest.raises(ConnectionLost):
        connection.receive_nowait()
