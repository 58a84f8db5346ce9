"""Requests through a forward proxy in memory."""

import re

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost, IdentityError, MeshdError
from meshd.net.address import Address
from meshd.net.clients.dialer import Dialer
from meshd.net.clients.service import ServiceError
from meshd.net.clients.tunnel import DIRECT_HEAD_START
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.memory import memory_pair
from tests.support.fakes.services import HOST


@pytest.fixture
async def heads(remote, nursery):
    """What a proxy receives. It refuses each tunnel, and gives no response for silent.test."""
    listener, received = remote.network.listen(Address(HOST, 3128)), []

    async def serve():
        while True:
            connection = await listener.accept()
            received.append(await connection.receive())
            if b"silent" not in received[-1]:
                await connection.send(b"HTTP/1.1 407 No\r\ncontent-length: 0\r\n\r\n")

    nursery.start_soon(serve)
    remote.context = attrs.evolve(remote.context, forward_proxy=ForwardProxy(f"me:secret@{HOST}:3128"))
    return received


@pytest.mark.parametrize(("host", "problem"), [("a.test", "407, it needs"), ("silent.test", "no response within")])
async def test_an_error_names_the_proxy(remote, heads, autojump_clock, monkeypatch, host, problem):
    resolve = type(remote.context.resolver).resolve
    monkeypatch.setattr(
        type(remote.context.resolver),
        "resolve",
        lambda self, name: trio.Event().wait() if name == host else resolve(self, name),
    )
    with pytest.raises(ServiceError, match=f"proxy {HOST}:3128 .*{problem}.*NO_PROXY") as raised:
        await remote.client(f"https://{host}", external=True).request("POST")
    assert raised.value.unsent
    assert "secret" not in str(raised.value)
    assert heads[0].startswith(f"CONNECT {host}:443 HTTP/1.1".encode())
    assert b"proxy-authorization: Basic bWU6c2VjcmV0\r\n" in heads[0]


@pytest.mark.parametrize("host", ["169.254.0.9", "[::ffff:169.254.0.9]", "mixed.test"])
async def test_blocked_addresses_stay_blocked(remote, heads, autojump_clock, host):
    remote.names["mixed.test"] = (HOST, "169.254.0.9")
    with pytest.raises(ServiceError, match="forbidden address"):
        await remote.client(f"https://{host}", external=True).request("GET")
    assert not heads


async def test_other_calls_are_direct_and_have_one_user_agent(remote, heads, autojump_clock):
    with pytest.raises(ServiceError):
        await remote.client("https://service").request("GET")
    await remote.client(external=True).request("GET")
    await remote.client().request("GET", headers=[("User-Agent", "mine")])
    agents = [agent for each in remote.upstream.requests for agent in each.headers.get_all(b"user-agent")]
    assert ([agent.partition(b"/")[0] for agent in agents], heads) == ([b"meshd", b"mine"], [])


@pytest.mark.parametrize(
    ("direct", "url", "expected", "seconds"),
    [
        ("works", f"{HOST}:3128", "^direct$", 0),
        ("works", "ftp://invalid", "^direct$", 0),
        ("is refused", f"{HOST}:3128", "proxied", 0),
        ("is dropped", f"{HOST}:3128", "proxied", DIRECT_HEAD_START),
        ("is another mesh", f"{HOST}:3128", "^another mesh$", 0),
        ("is refused", f"{HOST}:15001", "^refused$", 0),
        ("is refused", "ftp://invalid", "HTTPS_PROXY is invalid.*direct connection has failed too: refused", 0),
        ("is dropped", f"{HOST}:9", f"proxy {HOST}:9 did not open.*direct connection has failed too: timeout", 5),
    ],
)
async def test_the_mesh_is_reached_directly_if_possible(remote, autojump_clock, direct, url, expected, seconds):
    """Port 15001 is that of the sidecar itself, which has inherited the variable from its application."""
    listeners = [remote.network.listen(Address(HOST, port)) for port in (3128, 15001)]
    proxy = ForwardProxy(url, is_own=lambda address: address.port == 15001)
    dialer = attrs.evolve(remote.context, forward_proxy=proxy).external_dialer(
        Dialer(remote.network, remote.context.resolver)
    )

    async def serve(listener):
        connection = await listener.accept()
        await connection.receive()
        await connection.send(b"HTTP/1.1 200 OK\r\n\r\n")

    async def connect_directly():
        if direct == "works":
            return memory_pair()[0]
        if direct == "is dropped":
            await trio.sleep(5)
            raise ConnectionLost("timeout")
        raise ConnectionLost("refused") if direct == "is refused" else IdentityError("another mesh")

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for listener in listeners:
            nursery.start_soon(serve, listener)
        try:
            opened = await dialer.connect_either(Address("mesh.test", 15012), connect_directly)
            result = "direct" if opened.proxy is None else "proxied"
        except MeshdError as error:
            result = str(error)
        nursery.cancel_scope.cancel()
    assert re.search(expected, result)
    assert trio.current_time() - began == pytest.approx(seconds)
