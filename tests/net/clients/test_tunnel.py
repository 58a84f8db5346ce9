"""Requests through a forward proxy in memory."""

import attrs
import pytest
import trio

from meshd.net.address import Address
from meshd.net.clients.service import ServiceError
from meshd.net.forward_proxy import ForwardProxy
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
