"""A sidecar connects in memory only where the kernel would deliver the connection to an inbound listener."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest
import trio

from meshd.net.address import Address
from meshd.net.handover import TransferableResources
from meshd.net.local import listeners
from meshd.net.local.listeners import LocalListeners, LocalPorts
from meshd.net.namespace import PROCESS_NAMESPACE, ProcessNamespace
from meshd.net.network import SocketNetwork
from meshd.net.tcp import is_local
from tests.support.system.programs import needs_linux


class Sidecar:
    """A ``LocalAcceptor`` with its listener."""

    def __init__(self, table, poller, stack, host, namespace):
        self.resources, self.stack = TransferableResources(), stack
        self.network = SocketNetwork(poller, self.resources)
        self.ports = LocalPorts(table, poller, namespace, self.resources)
        self.listener = stack.enter_context(closing(self.network.listen(Address(host, 0))))
        self.address, self.accepted, self.is_inbound = self.listener.address, [], True
        stack.enter_context(self.ports.listening(self))

    def takes_local(self):
        return self.is_inbound

    def accept_local(self, connection):
        self.accepted.append(self.stack.enter_context(closing(connection)))

    def call(self, callee, host="127.0.0.1"):
        return self.ports.connect_on_machine(Address(host, callee.address.port))


@pytest.fixture
async def start(network):
    table = LocalListeners()
    with ExitStack() as stack:
        yield lambda host="127.0.0.1", namespace=PROCESS_NAMESPACE: Sidecar(
            table, network._poller, stack, host, namespace
        )


@pytest.mark.parametrize(
    ("bound", "called", "is_found"),
    [
        ("127.0.0.1", "127.0.0.1", True),
        ("127.0.0.1", "127.0.0.2", False),
        ("", "127.0.0.2", True),
        ("0.0.0.0", "127.0.0.1", True),
        ("0.0.0.0", "::1", False),
        ("", "192.0.2.77", False),
        ("", "localhost", False),
    ],
)
async def test_finds_the_listener_that_the_kernel_would(start, bound, called, is_found):
    callee = start(bound)
    connection = start().call(callee, called)
    assert (connection is not None) == is_found
    if is_found:
        (accepted,) = callee.accepted
        assert (accepted.peer, accepted.local) == (connection.local, Address(called, callee.address.port))
        assert (accepted.peer.host, accepted.original_destination()) == ("127.0.0.1", None)


@needs_linux
async def test_another_socket_with_the_exact_address_keeps_its_connections(start):
    callee, caller = start(""), start()
    with closing(callee.network.listen(Address("127.0.0.1", callee.address.port))):
        assert caller.call(callee) is None
        assert caller.call(callee, "127.0.0.2") is not None


async def test_equal_addresses_of_other_namespaces_are_other_sockets(start):
    namespace = ProcessNamespace()
    callee, caller = start(namespace=namespace), start()
    assert caller.call(callee) is None
    assert callee.ports.wrap(callee.network) is callee.network
    caller.ports.connect(namespace, callee.address, source="172.18.0.2", destination=Address("172.18.0.3", 80))
    (accepted,) = callee.accepted
    assert (accepted.peer.host, accepted.original_destination()) == ("172.18.0.2", Address("172.18.0.3", 80))


async def test_the_kernel_decides_unless_the_callee_accepts_now(start):
    caller, others = start(), [start() for _ in range(3)]
    others[0].is_inbound = False
    others[1].resources.opening = trio.Event()
    others[2].listener.close()
    assert [caller.call(each) for each in others] == [None] * 3


async def test_a_connection_with_a_source_uses_the_kernel(start):
    callee, caller = start(), start()
    network = caller.ports.wrap(caller.network)
    for source in ("", "127.0.0.1"):
        with closing(await network.connect(callee.address, source=source)) as connection:
            assert is_local(connection) == (not source)


async def test_open_connections_never_share_a_port(start, monkeypatch):
    monkeypatch.setattr(listeners, "SOURCE_PORTS", range(1024, 1027))
    callee, caller = start(), start()
    ports = [caller.call(callee).local.port for _ in range(3)]
    assert sorted(ports) == [1024, 1025, 1026]
    assert caller.call(callee) is None
    callee.accepted[1].close()
    assert caller.call(callee).local.port == ports[1]
