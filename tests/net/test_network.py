"""The kernel's network: what only it has."""

from __future__ import annotations

import errno
import logging
import os
import socket
import struct

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshd.errors import ConnectionLost
from meshd.net import network as net_network
from meshd.net import tcp
from meshd.net.address import Address
from meshd.net.network import SocketListener, SocketNetwork, open_socket_network
from meshd.net.poller import EVENTS_PER_POLL, EdgePoller, LevelPoller
from tests.support.fakes.connections import LOOPBACK, connected_pair, open_network, receive_exactly
from tests.support.system.ports import free_port
from tests.support.system.programs import needs_linux


async def test_nobody_there_is_refused(network):
    with pytest.raises(ConnectionLost, match=r"^connection refused$"):
        await network.connect(Address("127.0.0.1", free_port()))


@needs_linux
async def test_a_message_before_an_immediate_reset_arrives(network, monkeypatch):
    class Late(socket.socket):
        def connect(self, target) -> None:
            try:
                super().connect(target)
            finally:
                accepted, _ = server.accept()
                accepted.sendall(b"too many connections")
                accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                accepted.close()

    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setattr(socket, "socket", Late)
        connection = await network.connect(Address(*server.getsockname()))
    assert await connection.receive() == b"too many connections"
    with pytest.raises(ConnectionLost, match="reset"):
        await connection.receive()
    connection.close()


async def test_a_name_is_not_looked_up(network):
    with pytest.raises(ConnectionLost, match="'localhost' is not an ip address"):
        await network.connect(Address("localhost", 80))


async def test_a_connection_to_oneself_is_refused(network, monkeypatch):
    """Linux lets a client that happens to get the destination's port as its own talk to itself."""
    port = free_port()

    class Unlucky(socket.socket):
        def connect(self, target) -> None:
            self.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self.bind(target)
            super().connect(target)

    monkeypatch.setattr(socket, "socket", Unlucky)
    with pytest.raises(ConnectionLost, match="connection refused"):
        await network.connect(Address("127.0.0.1", port))


async def test_no_host_is_ipv4_and_ipv6_on_one_port(network):
    listener = network.listen(Address("", 0))
    hosts = ["127.0.0.1", "::1"] if socket.has_dualstack_ipv6() else ["127.0.0.1"]
    for host in hosts:
        client = await network.connect(Address(host, listener.address.port))
        server = await listener.accept()
        assert server.local == Address(host, listener.address.port)
        assert server.peer == client.local
        client.close()
        server.close()
    listener.close()


async def test_without_ipv6_there_is_still_ipv4(network, monkeypatch):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    listener = network.listen(Address("", 0))
    client = await network.connect(Address("127.0.0.1", listener.address.port))
    client.close()
    listener.close()


async def test_ipv6_switched_off_falls_back(network, monkeypatch):
    real = net_network._bind

    def bind(family, *args, **kwargs):
        if family == socket.AF_INET6:
            raise OSError(errno.EADDRNOTAVAIL, "no IPv6 here")
        return real(family, *args, **kwargs)

    monkeypatch.setattr(net_network, "_bind", bind)
    network.listen(Address("", 0)).close()


async def test_a_listener_may_have_a_name(network):
    listener = network.listen(Address("localhost", 0))
    assert listener.address.host == "localhost"
    listener.close()
    with pytest.raises(OSError, match="no address for"):
        network.listen(Address("no.such.name.invalid", 0))


async def test_a_taken_port_says_so(network):
    listener = network.listen(LOOPBACK)
    with pytest.raises(OSError) as caught:
        network.listen(listener.address)
    assert caught.value.errno == errno.EADDRINUSE
    listener.close()


@needs_linux
@pytest.mark.parametrize("hosts", [("", "127.0.0.2"), ("127.0.0.2", ""), ("0.0.0.0", "127.0.0.2")])
async def test_one_address_of_a_port_and_all_others(network, hosts):
    first = network.listen(Address(hosts[0], 0))
    port = first.address.port
    second = network.listen(Address(hosts[1], port))
    by_host = {each.address.host: each for each in (first, second)}
    special = by_host.pop("127.0.0.2")
    (general,) = by_host.values()
    for host, listener in (("127.0.0.2", special), ("127.0.0.1", general), ("127.0.0.2", special)):
        client = await network.connect(Address(host, port))
        with trio.fail_after(30):
            server = await listener.accept()
        assert server.local.host == host
        client.close()
        server.close()
    async with open_socket_network() as other:
        for host in ("", "127.0.0.2", "127.0.0.3"):
            with pytest.raises(OSError) as caught:
                other.listen(Address(host, port))
            assert caught.value.errno == errno.EADDRINUSE, "it is taken for everybody else"
    special.close()
    client = await network.connect(Address("127.0.0.2", port))
    (await general.accept()).close()
    client.close()
    general.close()


@needs_linux
async def test_options_are_set_on_both_ends(socket_pair):
    client, server = await socket_pair()
    for connection in (client, server):
        sock = connection._sock
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60
        assert not os.get_inheritable(sock.fileno())


@needs_linux
async def test_a_connection_may_have_keepalives_of_its_own(socket_pair):
    client, _ = await socket_pair()

    def options() -> list[int]:
        names = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        return [client._sock.getsockopt(socket.IPPROTO_TCP, name) for name in names]

    client.keep_alive(0, 0, 0)
    assert options() == [60, 10, 3]
    client.keep_alive(7200, 75, 9)
    assert options() == [7200, 75, 9]
    client.keep_alive(86400, 0, 1000)
    assert options() == [32767, 75, 127]
    client.close()
    client.keep_alive(1, 1, 1)


async def test_urgent_data_does_not_strand_what_is_behind_it(socket_pair):
    """A read stops at the urgent mark: a short read that is no proof of an empty socket."""
    client, server = await socket_pair()
    client._sock.send(b"before")
    client._sock.send(b"!", socket.MSG_OOB)
    client._sock.send(b"after")
    await wait_all_tasks_blocked(0.01)
    with trio.fail_after(30):
        assert await receive_exactly(server, 11) == b"beforeafter"


@pytest.mark.slow
@pytest.mark.parametrize("make_poller", [pytest.param(EdgePoller, marks=needs_linux), LevelPoller])
async def test_many_connections_at_once(nursery, make_poller):
    """More become ready in one go than are told in one round."""
    count = EVENTS_PER_POLL + 44 if make_poller is EdgePoller else 60
    poller = make_poller()
    await nursery.start(poller.run)
    network = SocketNetwork(poller)
    listener = network.listen(LOOPBACK)
    ends = []
    for _ in range(count):
        client = await network.connect(listener.address)
        ends.append((client, await listener.accept()))

    async def echo(server) -> None:
        await server.send(await server.receive())

    async with trio.open_nursery() as echoes:
        for _, server in ends:
            echoes.start_soon(echo, server)
        await wait_all_tasks_blocked()
        for number, (client, _) in enumerate(ends):
            await client.send(b"%d" % number)
    for number, (client, server) in enumerate(ends):
        assert await client.receive() == b"%d" % number
        client.close()
        server.close()
    listener.close()


async def test_a_hang_up_may_close_others_that_are_about_to_be_told(network):
    """One callback closes connections whose events are in the same round."""
    pairs = [await connected_pair(network) for _ in range(10)]
    servers = [server for _, server in pairs]

    def close_all() -> None:
        for server in servers:
            server.on_hangup = None
            server.close()

    for server in servers:
        server.on_hangup = close_all
    await wait_all_tasks_blocked(0.01)
    for client, _ in pairs:
        client.close()
    await wait_all_tasks_blocked(0.01)
    for server in servers:
        with pytest.raises(trio.ClosedResourceError):
            await server.receive()


async def test_the_fallback_poller_reports_an_end_after_unread_data(nursery, monkeypatch):
    monkeypatch.setattr("meshd.net.poller.END_CHECK_INTERVAL", 0.001)
    client, server = await connected_pair(await open_network("sockets-fallback", nursery))
    ended = trio.Event()
    server.on_hangup = ended.set
    await client.send(b"last")
    client.close()
    await ended.wait()
    assert [await server.receive(), await server.receive()] == [b"last", b""]
    server.close()


async def test_a_connection_made_before_the_fallback_poller_runs_is_told_too(nursery):
    poller = LevelPoller()
    network = SocketNetwork(poller)
    client, server = await connected_pair(network)
    await client.send(b"early")
    await nursery.start(poller.run)
    assert await server.receive() == b"early"
    client.close()
    server.close()


async def test_cancelling_a_connect_leaves_no_socket(network):
    """A listener whose queue is full answers nobody; ResourceWarning would tell of a socket left open."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        with trio.move_on_after(0.02) as waited:
            await network.connect(Address(*full.getsockname()))
        assert waited.cancelled_caught


class FakeListeningSocket:
    """Gives errors, then connections."""

    def __init__(self, *outcomes: OSError | str) -> None:
        self.outcomes = list(outcomes)
        self.closed = False

    def accept(self):
        outcome = self.outcomes.pop(0)
        if isinstance(outcome, OSError):
            raise outcome
        return outcome, ("127.0.0.1", 1)

    def fileno(self) -> int:
        return -1 if self.closed else 99


def fake_listener(sock, adopt=lambda connection, peer: connection, **options):
    return SocketListener(sock, LOOPBACK, adopt, accept=FakeListeningSocket.accept, **options)


def overloaded() -> OSError:
    return OSError(errno.EMFILE, "Too many open files")


async def test_a_shortage_is_waited_out_logged_once_a_burst(autojump_clock, caplog):
    sock = FakeListeningSocket(overloaded(), overloaded(), "first", overloaded(), "second", "third")
    listener = fake_listener(sock)
    with caplog.at_level(logging.WARNING):
        assert await listener.accept() == "first"
        assert trio.current_time() == pytest.approx(0.2)
        assert await listener.accept() == "second"
        assert len(caplog.records) == 1
        assert "Too many open files" in caplog.text
        assert "ulimit -n" in caplog.text
        sock.outcomes.insert(0, overloaded())
        await trio.sleep(20)
        assert await listener.accept() == "third"
    assert len(caplog.records) == 2


@pytest.mark.parametrize("name", ["ECONNABORTED", "EPROTO", "EPERM", "ENETDOWN"])
async def test_a_connection_that_died_in_the_backlog_is_skipped(name):
    sock = FakeListeningSocket(OSError(getattr(errno, name), name), "next")
    listener = fake_listener(sock)
    assert await listener.accept() == "next"


async def test_a_connection_that_dies_while_it_is_set_up_is_skipped():
    closed = []

    class Dead:
        def close(self) -> None:
            closed.append(self)

    def adopt(connection, peer):
        if isinstance(connection, Dead):
            raise OSError(errno.EINVAL, "Invalid argument")
        return connection

    listener = fake_listener(FakeListeningSocket(Dead(), "next"), adopt)
    assert await listener.accept() == "next"
    assert len(closed) == 1


async def test_a_listener_for_this_machine_closes_connections_from_others():
    class Accepted:
        closed = False

        def __init__(self, host: str) -> None:
            self.host = host

        def getsockname(self) -> tuple[str, int]:
            return self.host, 15006

        def close(self) -> None:
            self.closed = True

    away, mapped, here = Accepted("192.0.2.1"), Accepted("::ffff:192.0.2.1"), Accepted("::ffff:127.0.0.1")
    sock = FakeListeningSocket(away, mapped, here)
    listener = fake_listener(sock, only_local=True)
    assert await listener.accept() is here
    assert (away.closed, mapped.closed, here.closed) == (True, True, False)


async def test_any_other_error_of_accept_is_a_bug():
    listener = fake_listener(FakeListeningSocket(OSError(errno.EFAULT, "Bad address")))
    with pytest.raises(OSError, match="Bad address"):
        await listener.accept()


async def turns_of_another_task(operation, repetitions: int) -> int:
    turns = 0

    async def other() -> None:
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        for _ in range(repetitions):
            await operation()
        nursery.cancel_scope.cancel()
    return turns


async def test_accepting_lets_others_run():
    sock = FakeListeningSocket(*["connection"] * 100)
    listener = fake_listener(sock)
    assert await turns_of_another_task(listener.accept, 100) >= 100 // net_network.ACCEPTS_PER_WAKE // 2


async def test_closing_a_listener_ends_a_pending_accept(network):
    listener = network.listen(LOOPBACK)

    async def accept() -> None:
        with pytest.raises(trio.ClosedResourceError):
            await listener.accept()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(accept)
        await wait_all_tasks_blocked()
        listener.close()
        listener.close()
    with pytest.raises(trio.ClosedResourceError):
        await listener.accept()


async def test_a_reader_that_is_never_kept_waiting_lets_others_run(socket_pair):
    """A fast sender fills every read; other tasks must still get their turn."""
    _, server = await socket_pair()
    server._recv = bytes
    server._readable = True
    assert await turns_of_another_task(server.receive, 20 * tcp.READS_PER_TURN) >= 10


async def test_the_fallback_waits_once_however_often_it_is_asked(nursery):
    poller = LevelPoller()
    await nursery.start(poller.run)
    network = SocketNetwork(poller)
    client, server = await connected_pair(network)
    for _ in range(3):
        # A send that is given up leaves its wait behind; the next asks for another.
        with trio.move_on_after(0.01):
            await client.send(bytes(16 * 1024 * 1024))
    poller.rearm(server._sock, 1)
    client.close()
    server.close()


async def test_the_fallback_tells_of_a_reset(nursery):
    client, server = await connected_pair(await open_network("sockets-fallback", nursery))
    await wait_all_tasks_blocked(0.01)
    client.abort(ConnectionLost("gave up"))
    await wait_all_tasks_blocked(0.01)
    for _ in range(2):
        with pytest.raises(ConnectionLost, match="reset"):
            await server.receive()
    server.close()


async def test_unread_bytes_do_not_hide_a_hang_up(socket_pair):
    client, server = await socket_pair()
    calls = trio.Event()
    server.on_hangup = calls.set
    await client.send(b"unread")
    await wait_all_tasks_blocked(0.01)
    client.close()
    with trio.fail_after(30):
        await calls.wait()
    assert await server.receive() == b"unread"
    assert await server.receive() == b""
