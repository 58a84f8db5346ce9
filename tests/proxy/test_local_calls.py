"""Two sidecars of one process call each other in memory, with the results of mutual TLS over sockets."""

from __future__ import annotations

import gc
import logging
import re
import weakref
from contextlib import ExitStack, closing
from contextvars import ContextVar
from functools import cache
from random import Random

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost, IdentityError, MeshdError
from meshd.net.address import Address
from meshd.net.handover import TransferableResources
from meshd.net.http.headers import ResponseHead
from meshd.net.linger import wait_delivered
from meshd.net.local import tls as local_tls
from meshd.net.local.connection import LocalSocket
from meshd.net.local.listeners import LocalListeners, LocalPorts
from meshd.net.network import SocketNetwork
from meshd.net.tcp import is_local
from meshd.proxy.downstream import tcp
from meshd.proxy.tls.provider import MeshTls
from tests.support.builders.pki import make_crl
from tests.support.builders.resources import resource
from tests.support.builders.tls import CA, OTHER_CA, issue
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.fakes.connections import LOOPBACK, open_sockets, receive_all, receive_exactly, until
from tests.support.mesh.engine import EPOCH
from tests.support.mesh.sidecars import REVIEWS, LoopbackMesh
from tests.support.mesh.tcp_pair import (
    DENY,
    HOSTS,
    IDENTITIES,
    INBOUND_PORT,
    ON,
    PEERS,
    PORT,
    LoopbackMachine,
    Sidecars,
    expect_reset,
    rule,
)
from tests.support.system.programs import needs_linux
from tests.support.wakeups import IS_CHECKED

SIDECAR = ContextVar("the sidecar whose code runs", default="")


def authentication(mode):
    return resource("PeerAuthentication", "default", {"mtls": {"mode": mode}})


class Container:
    """The network of one sidecar, which calls the other as in Docker."""

    def __init__(self, containers, host):
        resources = TransferableResources()
        self.containers, self.host = containers, host
        self.sockets = LoopbackMachine(SocketNetwork(containers.poller, resources), containers.addresses, host)
        self.local_ports = LocalPorts(containers.listeners, containers.poller, host, resources)
        self.listen = self.sockets.listen

    async def connect(self, address, source=""):
        containers, connection = self.containers, None
        if address.port == INBOUND_PORT:
            listener = containers.addresses[address.host, address.port]
            destination = Address(address.host, containers.captured_port or listener.port)
            connection = self.local_ports.connect(address.host, listener, source=self.host, destination=destination)
        return connection or await self.sockets.connect(address)


class SharedSidecars(Sidecars):
    def __init__(self, nursery, poller, stack):
        self.poller, self.addresses, self.listeners, self.captured_port = poller, {}, LocalListeners(), 0
        super().__init__(nursery, cache(lambda host: Container(self, host)), stack)

    async def start(self, name, **limits):
        token = SIDECAR.set(name)
        await super().start(name, drain_timeout=0.01, **limits)
        SIDECAR.reset(token)

    def inbound(self):
        """The connections that the callee serves."""
        return list(self.proxies["db"].engine.acceptors[0]._context.admitted.values())

    async def wait_closed(self):
        await until(lambda: not any(each.engine.open_connections() for each in self.proxies.values()))


@pytest.fixture
async def sidecars(nursery):
    with ExitStack() as stack:
        shared = SharedSidecars(nursery, (await open_sockets(nursery))._poller, stack)
        for name in HOSTS:
            await shared.start(name)
        shared.apply("db", ON, authentication("STRICT"))
        await until(lambda: any(key[0] == HOSTS["db"] for key in shared.listeners.callees))
        yield shared


@pytest.fixture
def log_lines(caplog):
    """Each record, with the sidecar that has logged it."""
    lines, handler = [], logging.Handler()
    handler.emit = lambda record: lines.append((SIDECAR.get(), record))
    caplog.set_level(logging.INFO, "meshd")
    logging.getLogger("meshd").addHandler(handler)
    yield lines
    logging.getLogger("meshd").removeHandler(handler)


@pytest.fixture
def handshakes(monkeypatch):
    made, run = [], local_tls._run_handshake
    monkeypatch.setattr(local_tls, "_run_handshake", lambda *contexts: made.append(contexts) or run(*contexts))
    return made


async def test_both_sides_log_and_count_a_call_as_mutual_tls(sidecars, handshakes):
    for _ in range(3):
        await sidecars.call()
    await sidecars.wait_closed()
    assert len(handshakes) == (1 if local_tls.has_chains() else 3)
    for proxy in sidecars.proxies.values():
        assert [(each["bytes_received"], each["bytes_sent"]) for each in await proxy.logs()] == [(6, 4)] * 3
        (line,) = [each for each in proxy.metrics().splitlines() if each.startswith("istio_tcp_connections_closed")]
        assert line.endswith(" 3")
    assert 'connection_security_policy="mutual_tls"' in line
    assert f'source_principal="{IDENTITIES["web"].spiffe_id}"' in line
    assert not sidecars.listeners._used_ports


async def test_the_callee_gets_the_result_of_a_real_handshake(sidecars):
    await sidecars.open(b"\0")
    callees, sidecars.listeners.callees = sidecars.listeners.callees, {}
    await sidecars.open(b"\0")
    sidecars.listeners.callees = callees
    local, remote = sidecars.inbound()
    assert (is_local(local.connection), is_local(remote.connection)) == (True, False)
    # Only the connection over sockets selects the protocol for reuse.
    assert attrs.evolve(local.info.handshake, alpn="") == attrs.evolve(remote.info.handshake, alpn="")
    assert local.info.peer.host == HOSTS["web"]


@pytest.mark.slow
@pytest.mark.parametrize("name", HOSTS)
async def test_a_new_certificate_gets_a_handshake_and_frees_the_old_context(sidecars, handshakes, name):
    await sidecars.call()
    await sidecars.wait_closed()
    old = weakref.ref(handshakes.pop()[name == "db"])
    sidecars.identities[name].current = issue(IDENTITIES[name].spiffe_id)
    await sidecars.call()
    await sidecars.wait_closed()
    gc.collect()
    assert (len(handshakes), old()) == (1, None)


async def test_a_captured_call_has_its_destination(sidecars):
    sidecars.captured_port = PORT
    await sidecars.open(b"\0")
    (admitted,) = sidecars.inbound()
    assert (admitted.info.captured, admitted.info.local) == (True, Address(HOSTS["db"], PORT))


@needs_linux
@pytest.mark.parametrize("size", [1, 300_000, pytest.param(5_000_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("order", [1, -1])
async def test_greetings_half_closes_and_large_transfers(sidecars, size, order):
    first, second = (await sidecars.open(b"" if order < 0 else b"\0"))[::order]
    await first.send(b"greeting")
    await first.send_eof()
    assert (await receive_all(second)).endswith(b"greeting")
    data = Random(order).randbytes(size)
    async with trio.open_nursery() as sending:
        sending.start_soon(second.send, data)
        assert await receive_exactly(first, size) == data
    assert await sidecars.finish(first, second) == [b"", b""]
    await sidecars.wait_closed()
    for proxy in sidecars.proxies.values():
        assert (await proxy.logs())[0]["bytes_sent" if order > 0 else "bytes_received"] == size


@pytest.mark.parametrize("is_declined", [False, True], ids=["handover", "TLS"])
async def test_the_relay_of_the_other_side_gets_only_its_own_data(sidecars, monkeypatch, is_declined):
    if is_declined:
        monkeypatch.setattr(local_tls, "_run_handshake", lambda *_contexts: None)
    client, server = await sidecars.open(b"\0")
    await server.receive()
    queued, post = [], LocalSocket.post
    monkeypatch.setattr(LocalSocket, "post", lambda end, flags: queued.append(flags) or post(end, flags))
    for sender, receiver in [(server, client), (client, server)] * 2:
        await sender.send(b"message")
        assert await receiver.receive() == b"message"
    # Compiled methods cannot be replaced.
    assert bool(queued) == (is_declined and IS_CHECKED)


@pytest.mark.skipif(not IS_CHECKED, reason="compiled methods cannot be replaced")
async def test_a_bug_in_the_relay_of_the_callee_is_its_own(sidecars, monkeypatch, expected_bugs, log_lines):
    def count(relay, size):
        if SIDECAR.get() == "db" and size == len(b"fatal"):
            raise RuntimeError

    monkeypatch.setattr(tcp._Relay, "_count_received", count)
    client, server = await sidecars.open(b"\0")
    await server.receive()
    await client.send(b"fatal")
    await expect_reset(client)
    assert [sidecar for sidecar, record in log_lines if record.exc_info] == ["db"]
    await sidecars.wait_closed()
    await sidecars.call()


@pytest.mark.parametrize("order", [1, -1])
async def test_a_reset_is_passed_on(sidecars, order):
    client, server = await sidecars.open(b"\0")
    await server.receive()
    first, second = (client, server)[::order]
    first.abort(ConnectionLost("reset"))
    await expect_reset(second)
    await sidecars.wait_closed()


@needs_linux
@pytest.mark.parametrize("size", [30_000, 400_000])
@pytest.mark.parametrize("order", [1, -1])
async def test_a_reset_follows_the_data_before_it(sidecars, order, size):
    client, server = await sidecars.open(b"\0")
    await server.receive()
    sender, receiver = (client, server)[::order]
    await sender.send(bytes(size))
    await wait_delivered(sender)
    sender.abort(ConnectionLost("no close_notify"))
    await trio.testing.wait_all_tasks_blocked()
    assert await receive_exactly(receiver, size) == bytes(size)
    await expect_reset(receiver)


@pytest.mark.parametrize("name", HOSTS)
async def test_a_sidecar_that_ends_resets_both_applications(sidecars, name):
    client, server = await sidecars.open(b"\0")
    await server.receive()
    for acceptor in sidecars.proxies[name].engine.acceptors:
        acceptor.connections.cancel_scope.cancel()
    for each in (client, server):
        await expect_reset(each)


@needs_linux
@pytest.mark.slow
async def test_a_reader_that_pauses_stops_the_sender_until_its_reset(sidecars):
    client, server = await sidecars.open(b"\0")
    sent = 0
    while sent < 200_000_000:
        with trio.move_on_after(0.3) as blocked:
            await server.send(bytes(1_000_000))
        if blocked.cancelled_caught:
            break
        sent += 1_000_000
    assert sent < 100_000_000
    client.abort(ConnectionLost("reset"))
    await sidecars.wait_closed()


@pytest.mark.parametrize(("name", "peer"), PEERS)
@pytest.mark.parametrize("field", ["banned", "crl_pem", "bundle_pem"])
async def test_each_side_checks_its_trust_for_each_connection(sidecars, name, peer, field):
    await sidecars.call()
    values = {
        "banned": IDENTITIES[peer].spiffe_id,
        "crl_pem": make_crl(CA, IDENTITIES[peer], now=EPOCH),
        "bundle_pem": OTHER_CA.pem,
    }
    sidecars.change_identity(name, **{field: values[field]})
    await sidecars.expect_refusal()


@pytest.mark.parametrize("name", HOSTS)
@pytest.mark.parametrize("expired", HOSTS)
async def test_each_side_checks_both_expiries_for_each_connection(sidecars, name, expired):
    spiffe_id = IDENTITIES[expired].spiffe_id
    sidecars.identities[expired].current = CA.issue(spiffe_id, not_before=EPOCH - 60, not_after=EPOCH + 1)
    await sidecars.call()
    sidecars.clocks[name] += 2
    await sidecars.expect_refusal()


@pytest.mark.parametrize("name", HOSTS)
async def test_a_peer_with_another_identity_is_refused(sidecars, name):
    await sidecars.call()
    sidecars.identities[name].current = issue(f"spiffe://other.example/ns/default/sa/{name}")
    await sidecars.expect_refusal()


@pytest.mark.parametrize(("name", "peer"), PEERS)
async def test_a_ban_ends_an_open_call(sidecars, name, peer):
    client, server = await sidecars.open(b"\0")
    await server.receive()
    sidecars.change_identity(name, banned=IDENTITIES[peer].spiffe_id)
    sidecars.proxies[name].engine.deps.tls.close_revoked()
    for each in (client, server):
        await expect_reset(each)


async def test_a_new_policy_ends_an_open_call_and_denies_the_next(sidecars):
    client, _ = await sidecars.open(b"\0")
    sidecars.apply("db", DENY)
    await expect_reset(client)
    refused = await sidecars.connect()
    await refused.send(b"\0")
    await expect_reset(refused)
    assert not sidecars.app.take_queue()


async def test_plaintext_stays_plaintext(sidecars):
    sidecars.apply("web", ON, rule(tls={"mode": "DISABLE"}))
    sidecars.apply("db", ON, authentication("PERMISSIVE"))
    await sidecars.open(b"\0")
    (admitted,) = sidecars.inbound()
    assert (is_local(admitted.connection), admitted.info.mtls, admitted.info.principal) == (True, False, "")
    sidecars.apply("db", ON, authentication("STRICT"))
    await sidecars.expect_refusal()


async def test_a_callee_without_tls_passes_a_real_client_hello_on(sidecars):
    sidecars.apply("web", ON, rule(tls={"mode": "ISTIO_MUTUAL"}))
    sidecars.apply("db", ON, authentication("DISABLE"))
    _, server = await sidecars.open(b"secret")
    data = await server.receive()
    assert data.startswith(b"\x16\x03")
    assert b"secret" not in data


async def test_the_callee_runs_with_its_own_context_variables(sidecars, log_lines):
    sidecars.apply("db", DENY)
    await sidecars.expect_refusal()
    assert [sidecar for sidecar, record in log_lines if record.msg == "connection refused"] == ["db"]
    [refusal] = [record for _, record in log_lines if record.msg == "connection refused"]
    assert refusal.caller.endswith("/sa/web")


async def test_a_callee_that_drains_finishes_its_calls_and_gets_no_new_one(sidecars, nursery):
    client, server = await sidecars.open(b"\0")
    for acceptor in sidecars.proxies["db"].engine.acceptors:
        acceptor.drain(trio.current_time() + 30)
    await sidecars.expect_refusal()
    await server.send(b"rows")
    assert await sidecars.finish(client, server) == [b"rows", b"\0"]
    await until(lambda: all(key[0] != HOSTS["db"] for key in sidecars.listeners.callees))


async def start_http(nursery, mesh, behaviour, *, http2):
    app = FakeUpstream("app", behaviour)
    address = await nursery.start(app.run, mesh.network, LOOPBACK)
    caller, callee = await mesh.pair(address.port, http2=http2)
    return app, caller, callee


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_the_application_gets_the_same_request_as_from_another_process(nursery, http2):
    mesh, seen = LoopbackMesh(nursery, await open_sockets(nursery)), []
    upload, download = Random(0).randbytes(700_000), Random(1).randbytes(700_000)
    for is_shared in (False, True):
        if is_shared:
            mesh.share_process()
        app, caller, callee = await start_http(nursery, mesh, answer(body=download), http2=http2)
        response = await caller.client.post(caller.address("virtualOutbound"), "/", upload)
        assert (response.body, app.requests[0].body) == (download, upload)
        (admitted,) = callee.engine.acceptors[0]._context.admitted.values()
        assert is_local(admitted.connection) == is_shared
        caller.client.close()
        # The request ID is random, and each pair has new certificates.
        headers = re.sub(rb"[-0-9a-f]{36,}", b"", b"\n".join(app.requests[0].headers.lines))
        seen.append((headers, attrs.evolve(admitted.info.handshake, peer_certificate=b"")))
    assert seen[0] == seen[1]
    assert b"URI=spiffe://" in headers


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
@pytest.mark.parametrize("length", [None, 300_001])
async def test_a_part_of_a_response_never_looks_whole(nursery, http2, length):
    async def fail(stream, _received):
        await stream.respond(ResponseHead(200, length=length), bytes(300_000), end=False)
        await trio.testing.wait_all_tasks_blocked()
        stream.abort(ConnectionLost("the application has crashed"))

    mesh = LoopbackMesh(nursery, await open_sockets(nursery)).share_process()
    _, caller, _ = await start_http(nursery, mesh, fail, http2=http2)
    with closing(caller.client), pytest.raises(MeshdError):
        await caller.client.get(caller.address("virtualOutbound"))


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
@pytest.mark.parametrize("refusal", ["meshd.net.local.tls.check_peer", "meshd.proxy.tls.provider.MeshTls._track"])
async def test_a_callee_that_refuses_each_connection_gets_one_for_each_request(nursery, monkeypatch, refusal, http2):
    def refuse_caller(*arguments):
        result = original(*arguments)
        if isinstance(result, str) and result == REVIEWS:
            raise IdentityError("it is banned")
        if not isinstance(result, str) and result.tls.peer_uri == REVIEWS:
            result.close()
        return result

    def count(*arguments, **more):
        connections.append(arguments)
        return connect(*arguments, **more)

    connections, connect = [], LocalListeners.connect
    original = local_tls.check_peer if refusal.endswith("check_peer") else MeshTls._track
    monkeypatch.setattr(refusal, refuse_caller)
    monkeypatch.setattr(LocalListeners, "connect", count)
    mesh = LoopbackMesh(nursery, await open_sockets(nursery)).share_process()
    _, caller, _ = await start_http(nursery, mesh, answer(), http2=http2)
    with closing(caller.client):
        statuses = [(await caller.client.get(caller.address("virtualOutbound"))).status for _ in range(20)]
    assert (set(statuses), len(connections)) == ({503}, 20)


async def test_without_the_chains_each_connection_gets_a_handshake(sidecars, handshakes, monkeypatch):
    monkeypatch.setattr(local_tls, "has_chains", lambda: False)
    for _ in range(2):
        await sidecars.call()
    assert len(handshakes) == 2
