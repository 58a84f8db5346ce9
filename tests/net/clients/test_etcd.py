"""Logins and lost leaders, with errors as etcd 3.4 sends them (``test_real_etcd.py`` checks them with a real one)."""

from __future__ import annotations

import json
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.net.clients.etcd import EtcdClient, WatchBatch
from meshd.net.clients.service import Service, ServiceError
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import ResponseHead
from tests.support.fakes.backends import FakeUpstream, Received, answer, read_body
from tests.support.fakes.services import ServiceNetwork

HEADER = {"revision": "7"}
OLD, EMPTY = "etcdserver: revision of auth store is old", "etcdserver: user name is empty"
INVALID, NO_LEADER = "etcdserver: invalid auth token", "etcdserver: no leader"


@attrs.define(eq=False)
class Gateway:
    """The JSON API of one etcd server."""

    secured: bool = True
    leader: bool = True
    token: str = "t0"
    stale: str = OLD
    """The error for another token."""
    busy: bool = False
    """Users change all the time, so every token is old."""
    refusal: tuple[int, bytes] | None = None
    logins: int = 0
    changed: trio.Event = attrs.field(factory=trio.Event)

    async def behave(self, stream: ServerStream, received: Received) -> None:
        path = received.target.decode().removeprefix("/v3/")
        token = (received.headers.get(b"authorization") or b"").decode()
        error = self._error(path, token)
        if self.refusal is not None:
            await answer(*self.refusal)(stream, received)
        elif path == "watch":
            await self._watch(stream, received, error)
        elif error:
            status = {INVALID: 401, NO_LEADER: 503}.get(error, 400)
            await answer(status, json.dumps({"error": error, "message": error}).encode())(stream, received)
        else:
            self.logins += path == "auth/authenticate"
            await answer(200, json.dumps({"header": HEADER, "token": self.token}).encode())(stream, received)

    def _error(self, path: str, token: str) -> str:
        if path == "auth/authenticate":
            return "" if self.secured else "etcdserver: authentication is not enabled"
        if self.secured and (token != self.token or self.busy):
            return self.stale if token else EMPTY
        return "" if self.leader else NO_LEADER

    async def _watch(self, stream: ServerStream, received: Received, error: str) -> None:
        await read_body(stream, received)
        await stream.respond(ResponseHead(200, length=None), end=False)
        if error and error != NO_LEADER:
            reason = f"rpc error: code = InvalidArgument desc = {error}"
            await self._send(stream, {"result": {"created": True, "canceled": True, "cancel_reason": reason}})
            await trio.sleep_forever()
        while self.leader or received.headers.get(b"grpc-metadata-hasleader") != b"true":
            await self.changed.wait()
        await self._send(stream, {"error": {"grpc_code": 14, "http_code": 503, "message": NO_LEADER}})

    async def _send(self, stream: ServerStream, value: Any) -> None:
        await stream.send(json.dumps(value).encode() + b"\n")


@pytest.fixture
async def gateway(remote: ServiceNetwork) -> Gateway:
    gateway = Gateway()
    await remote.serve(FakeUpstream(behaviour=gateway.behave), 2379)
    return gateway


def client_of(remote: ServiceNetwork, login: tuple[str, str] | None = ("root", "pass"), *ports: int) -> EtcdClient:
    services = [Service("etcd", f"http://10.0.0.1:{port}/v3/") for port in ports or (2379,)]
    return EtcdClient(services, login, remote.context)


@pytest.fixture
def client(remote):
    return client_of(remote)


@pytest.mark.parametrize("error", [OLD, EMPTY, INVALID])
async def test_a_token_that_is_not_valid_any_more_is_renewed(client, gateway, error, autojump_clock) -> None:
    assert await client.get("a") == (None, 7)
    gateway.token, gateway.stale = "t1", error
    assert await client.get("a") == (None, 7)
    assert gateway.logins == 2
    # A watch reports the same in its first message.
    gateway.token = "t2"
    with trio.move_on_after(1):
        await client.wait_events("a", 7)
    assert gateway.logins == 3


async def test_a_login_that_changes_nothing_is_not_repeated_forever(client, gateway, autojump_clock) -> None:
    gateway.busy = True
    with pytest.raises(ServiceError, match="revision of auth store is old"):
        await client.get("a")
    assert gateway.logins <= 3
    gateway.busy = False
    assert await client.get("a") == (None, 7)


async def test_an_etcd_without_authentication_needs_no_login(client, gateway, autojump_clock) -> None:
    gateway.secured = False
    assert await client.get("a") == (None, 7)
    assert await client.get("a") == (None, 7)
    gateway.secured = True
    assert await client.get("a") == (None, 7)
    assert gateway.logins == 1


@pytest.mark.parametrize(
    ("login", "refusal", "hint"),
    [
        (None, None, "it requires a login: set ETCDCTL_USER and ETCDCTL_PASSWORD"),
        (
            ("root", "pass"),
            (400, b"CommonName of client sending a request against gateway will be ignored"),
            "one without",
        ),
        (("root", "pass"), (404, b"404 page not found\n"), "start etcd with --enable-grpc-gateway"),
    ],
)
async def test_an_etcd_that_cannot_be_used_is_explained(
    remote: ServiceNetwork,
    gateway: Gateway,
    login: tuple[str, str] | None,
    refusal: tuple[int, bytes] | None,
    hint: str,
    autojump_clock: MockClock,
) -> None:
    gateway.refusal = refusal
    with pytest.raises(ServiceError, match=hint):
        await client_of(remote, login).get("a")


async def test_a_watch_leaves_a_server_that_has_lost_its_cluster(
    remote: ServiceNetwork, gateway: Gateway, autojump_clock: MockClock
) -> None:
    other = Gateway()
    await remote.serve(FakeUpstream(behaviour=other.behave), 2380)
    client = client_of(remote, ("root", "pass"), 2379, 2380)
    found: list[WatchBatch] = []

    async def watch() -> None:
        found.append(await client.wait_events("a", 7))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        await trio.sleep(5)
        assert (gateway.logins, other.logins) == (1, 0)
        gateway.leader = False
        gateway.changed.set()
        await trio.sleep(1)
        assert client._current == 1, "the watch continues at the other server"
        assert await client.get("a") == (None, 7)
        nursery.cancel_scope.cancel()
    assert found == []
