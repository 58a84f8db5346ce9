"""A socket for each worker at one address."""

from __future__ import annotations

import errno
import socket
from collections.abc import AsyncIterator

import pytest

from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.app.workers.sockets import SharedListener, SharedNetwork
from meshd.net.address import Address
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

ANY = Address("127.0.0.1", 0)


@pytest.fixture
async def network(deps: ProcessDependencies) -> AsyncIterator[SharedNetwork]:
    shared = SharedNetwork(deps.resources, 3)
    yield shared
    for listener in shared.listeners:
        listener.close()


def waiting(listener: SharedListener, worker: int) -> int:
    """Connections in a worker's queue, which this takes."""
    sock, count = listener.socket_of(worker).sock, 0
    while True:
        try:
            sock.accept()[0].close()
        except BlockingIOError:
            return count
        count += 1


def connect(listener: SharedListener, times: int) -> None:
    for _ in range(times):
        socket.create_connection((listener.address.host, listener.address.port)).close()


async def test_connections_are_shared_out(network: SharedNetwork) -> None:
    listener = network.listen(ANY)
    connect(listener, 90)
    counts = [waiting(listener, worker) for worker in range(3)]
    assert sum(counts) == 90
    assert all(counts)


async def test_an_address_that_another_program_has_is_refused(network: SharedNetwork) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(OSError, match="in use") as caught:
        network.listen(Address(*other.getsockname()))
    assert caught.value.errno == errno.EADDRINUSE


async def test_a_port_on_loopback_can_open_on_all_addresses(network: SharedNetwork) -> None:
    local = network.listen(ANY)
    port = local.address.port
    everywhere = network.listen(Address("", port))
    local.close()
    for _ in range(30):
        socket.create_connection(("127.0.0.2", port)).close()
    assert sum(waiting(everywhere, worker) for worker in range(3)) == 30


async def test_two_supervisors_do_not_share(network: SharedNetwork) -> None:
    """Each lets its own workers share an address, which the kernel would let them do with each other."""
    listener = network.listen(ANY)
    async with open_dependencies() as deps:
        with pytest.raises(OSError, match="in use"):
            SharedNetwork(deps.resources, 3).listen(listener.address)
    assert network.listeners == (listener,)


async def test_the_others_get_what_would_wait_for_one_that_was_given_up(network: SharedNetwork) -> None:
    listener = network.listen(ANY)
    listener.give_up(1)
    connect(listener, 30)
    assert waiting(listener, 0) + waiting(listener, 2) == 30
    listener.give_up(0)
    listener.give_up(2)
    connect(listener, 1)
    assert waiting(listener, 2) == 1, "the last one keeps the address"
    assert waiting(listener, 0) == waiting(listener, 1) == 0, "and they are bound again when asked for"
    connect(listener, 90)
    assert all(waiting(listener, worker) for worker in range(3))


async def test_closing_lets_the_address_go(network: SharedNetwork) -> None:
    listener = network.listen(ANY)
    listener.close()
    assert network.listeners == ()
    network.listen(listener.address)
