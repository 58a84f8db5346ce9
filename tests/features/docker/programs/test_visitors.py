"""The gateway's IPv6 sockets of the machine."""

from __future__ import annotations

import socket
from contextlib import closing
from types import SimpleNamespace

import pytest

from meshd.errors import ConnectionRefused
from meshd.features.docker.capture.gateway import BINDING_OPTION, bind_ipv6, published_host
from meshd.features.docker.programs.visitors import GatewayNetwork
from meshd.net.address import Address
from meshd.net.handover import TransferableResources
from meshd.net.network import open_socket_network


@pytest.mark.parametrize(("default", "host"), [("", "0.0.0.0"), ("::", "0.0.0.0"), ("127.0.0.1", "127.0.0.1")])
def test_docker_publishes_only_ipv4(default, host):
    assert published_host({"Options": {BINDING_OPTION: default}}) == host


async def test_visitors_keep_their_address_and_are_refused_without_a_listener(nursery):
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6) as free:
            public = Address("::1", free.getsockname()[1])
    except OSError:
        pytest.skip("this machine has no IPv6")
    bound, resources = bind_ipv6(public.port, 0), TransferableResources()
    with bound.sock:
        async with open_socket_network(resources) as network:
            gateway = GatewayNetwork(SimpleNamespace(network=network, nursery=nursery), resources, [bound])
            for _ in range(2):
                with pytest.raises(ConnectionRefused):
                    await network.connect(public)
                with closing(gateway.listen(Address("", 0))) as listener:
                    for address in (public, Address("127.0.0.1", listener.address.port)):
                        with (
                            closing(await network.connect(address)) as client,
                            closing(await listener.accept()) as server,
                        ):
                            assert server.peer == client.local
