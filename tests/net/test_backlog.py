"""A listener ends without resetting a client that is connected."""

from __future__ import annotations

import socket

import pytest
import trio
import trio.testing

from meshd.net.address import Address
from meshd.net.handover import BoundSocket, TransferableResources
from meshd.net.network import open_listener, open_socket_network
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.addresses import Binding, Bindings
from tests.support.builders.snapshots import assemble, gateway, route
from tests.support.fakes.connections import receive_until_closed
from tests.support.mesh.engine import RunningProxy
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

ANY_PORT = Address("127.0.0.1", 0)
POST = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n"


def is_refused(address: Address) -> bool:
    with socket.socket() as client:
        return client.connect_ex((address.host, address.port)) != 0


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("is_in_handshake", [False, True])
async def test_a_client_that_was_not_accepted_yet_gets_its_response(is_in_handshake, is_removed):
    resources = TransferableResources()
    async with open_socket_network(resources) as network, trio.open_nursery() as proxy_nursery:
        snapshot, bindings = gateway(route(DirectResponse(200))), Bindings(ports=((80, Binding(ANY_PORT)),))
        proxy = await RunningProxy.start(proxy_nursery, snapshot, network=network, bindings=bindings)
        await trio.testing.wait_all_tasks_blocked()
        [bound], address = resources.sockets, proxy.address()
        if is_in_handshake:
            # The kernel ignores the last packet of the handshake until data arrives, as if the client were far away.
            bound.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 60)
        sock = socket.create_connection((address.host, address.port))
        # Nothing waits here, so the proxy cannot accept the connection earlier.
        if is_removed:
            proxy.apply(assemble((), (), (), None, version="2"))
        else:
            proxy.engine.acceptors[0].drain(trio.current_time() + 60)
        sock.sendall(POST)
        sock.setblocking(False)
        assert is_refused(address)
        client = network.hold(sock, address)
        assert (await receive_until_closed(client)).startswith(b"HTTP/1.1 200")
        client.close()
        proxy_nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("origin", "refuses"),
    [("own", True), ("passed on", False), ("received", False), ("succeeded", True), ("systemd", False)],
)
async def test_only_a_socket_that_no_other_process_needs_refuses_clients(origin, refuses):
    resources, address = TransferableResources(), ANY_PORT
    if origin not in ("own", "passed on"):
        sock = open_listener(ANY_PORT, 8)
        address = Address(*sock.getsockname())
        resources.receive([BoundSocket(address, sock, lasting=origin == "systemd")])
    async with open_socket_network(resources) as network:
        listener = network.listen(address)
        if origin == "passed on":
            resources.pass_on()
        if origin in ("succeeded", "systemd"):
            resources.succeed()
        listener.refuse_new_clients()
        assert is_refused(listener.address) is refuses
        listener.close()
        resources.close()
