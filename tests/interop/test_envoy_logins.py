"""With Envoy as data plane, a connection with a login of NTLM or Negotiate never serves another client."""

from __future__ import annotations

from contextlib import ExitStack, closing

import attrs
import pytest

from meshd.net.address import Address
from tests.support.builders.snapshots import gateway_to
from tests.support.fakes.backends import FakeUpstream
from tests.support.fakes.connections import open_sockets
from tests.support.fakes.intranet import Intranet, User
from tests.support.servers.envoy import real_envoy, static_resources

pytestmark = pytest.mark.slow


async def test_a_login_belongs_to_its_client(nursery, tmp_path):
    network = await open_sockets(nursery)
    server = FakeUpstream(behaviour=Intranet())
    address = await nursery.start(server.run, network, Address("127.0.0.1", 0))
    snapshot = gateway_to(str(address))
    with real_envoy(tmp_path, static_resources(snapshot, tmp_path / "access.log")) as ports, ExitStack() as users:

        async def connect(name, **more):
            user = await User.connect(name, network, nursery, Address("127.0.0.1", ports["0.0.0.0_80"]), **more)
            return users.enter_context(closing(user))

        for more in ({}, {"scheme": "negotiate", "http2": True}, {"header": "proxy-authorization"}):
            alice, stranger = [await connect(name, **more) for name in ("alice", "bob")]
            await alice.begin_login()
            assert await alice.finish_login() == (200, "alice")
            assert await stranger.get() == await stranger.send_junk() == alice.refusal
            assert [await alice.get(), await alice.login()] == [alice.refusal, (200, "alice")]

        # A load balancer sends the requests of two clients on one connection.
        alice = await connect("alice", headers=((b"x-forwarded-for", b"192.0.2.1"),))
        stranger = attrs.evolve(alice, headers=((b"x-forwarded-for", b"192.0.2.2"),))
        assert await alice.login() == (200, "alice")
        assert await stranger.get() == await stranger.send_junk() == alice.refusal

        before = server.connections
        for _ in range(3):
            await (await connect("", scheme="Bearer")).send_junk()
        assert server.connections == before
