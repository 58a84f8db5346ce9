"""The DNS proxy over real sockets: whom it answers, whom it asks, and how much of either."""

from __future__ import annotations

import random
import socket
import struct
from collections.abc import Callable

import pytest
import trio
import trio.testing

from meshd.net.address import Address
from meshd.net.dns.client import ResolvConf
from meshd.net.dns.message import Code, Kind, answer, is_response_to, make_error_response, make_query, read_question
from meshd.net.memory import MemoryNetwork
from meshd.proxy.dns.records import NameTable
from meshd.proxy.dns.server import DnsServer
from meshd.proxy.limits import DnsLimits
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.fakes.backends import RawUpstream
from tests.support.system.programs import needs_linux

TABLE = NameTable({"reviews": ("10.0.0.1",), "big": tuple(f"10.0.1.{each}" for each in range(1, 101))})
ELSEWHERE = "93.184.0.1"
LOOPBACK = "127.0.0.1"


async def udp(address: str = LOOPBACK) -> trio.socket.SocketType:
    sock = trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    await sock.bind((address, 0))
    return sock


class DnsProxy:
    """A server at work, with other servers (``127.0.0.1``, ``127.0.0.2``) that answer as told."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.nursery = nursery
        self.registry = Registry()
        self.network = MemoryNetwork()
        self.asked: list[bytes] = []

    async def start(
        self,
        *respond: Callable[[bytes], list[bytes]],
        table: NameTable | None = TABLE,
        limits: DnsLimits = DnsLimits(dns_timeout=30),
        search: tuple[str, ...] = (),
    ) -> None:
        port = 0
        for at, each in enumerate(respond):
            sock = trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            await sock.bind((f"127.0.0.{at + 1}", port))
            port = sock.getsockname()[1]
            self.nursery.start_soon(self._answer, sock, each)
        servers = tuple(f"127.0.0.{at + 1}" for at in range(len(respond)))
        self.server_port = port or 9
        self.resolv = ResolvConf(servers, search=search)
        server = DnsServer(
            self.network,
            lambda: self.resolv,
            lambda: table,
            rng=random.Random(1),
            registry=self.registry,
            limits=limits,
            server_port=self.server_port,
        )
        own = await udp()
        self.port = own.getsockname()[1]
        self.nursery.start_soon(server.serve_udp, own)
        self.nursery.start_soon(server.serve_tcp, self.network.listen(Address(LOOPBACK, 53)))

    async def _answer(self, sock: trio.socket.SocketType, respond: Callable[[bytes], list[bytes]]) -> None:
        with sock:
            while True:
                message, client = await sock.recvfrom(4096)
                self.asked.append(message)
                for each in respond(message):
                    await sock.sendto(each, client)

    async def client(self) -> trio.socket.SocketType:
        sock = trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        await sock.connect((LOOPBACK, self.port))
        return sock

    async def ask(self, message: bytes) -> bytes:
        with await self.client() as sock, trio.fail_after(30):
            await sock.send(message)
            return await sock.recv(65535)

    def count(self, result: str) -> int:
        page = b"".join(self.registry.render()).decode()
        lines = [line for line in page.splitlines() if f'result="{result}"' in line]
        return int(float(lines[0].split()[-1])) if lines else 0


def answered(message: bytes) -> list[bytes]:
    return [answer(read_question(message), (ELSEWHERE,), ttl=1)]


def silent(message: bytes) -> list[bytes]:
    return []


@pytest.fixture
async def dns(nursery):
    return DnsProxy(nursery)


async def test_names_of_the_mesh_are_answered_here(dns):
    await dns.start(answered)
    message = await dns.ask(make_query("reviews", Kind.A, 77))

    assert message.endswith(bytes([10, 0, 0, 1]))
    assert message[:2] == b"\0\x4d"
    assert dns.asked == []
    assert dns.count("mesh") == 1


async def test_all_others_are_asked_about_elsewhere(dns):
    await dns.start(answered)
    message = await dns.ask(make_query("example.org", Kind.A, 77))

    assert message.endswith(socket.inet_aton(ELSEWHERE))
    assert message[:2] == b"\0\x4d"
    assert dns.asked[0][:2] != b"\0\x4d", "our own ids are not the client's"
    assert dns.count("forwarded") == 1


@needs_linux
async def test_a_changed_resolv_conf_is_used(mock_clock, dns):
    await dns.start(refusing, answered)
    dns.resolv = ResolvConf(("127.0.0.1",))
    assert (await dns.ask(make_query("example.org", Kind.A, 5)))[:4] == b"\0\x05\x81\x85"
    dns.resolv = ResolvConf(("127.0.0.2",))
    mock_clock.jump(5)
    assert (await dns.ask(make_query("example.org", Kind.A))).endswith(socket.inet_aton(ELSEWHERE))


def refusing(message: bytes) -> list[bytes]:
    return [make_error_response(message, Code.REFUSED)]


@pytest.mark.parametrize(
    ("first", "limits"), [(silent, DnsLimits(dns_timeout=0.4)), (refusing, DnsLimits(dns_timeout=300))]
)
@needs_linux
async def test_the_next_server_is_asked(first, limits, dns):
    await dns.start(first, answered, limits=limits)
    assert (await dns.ask(make_query("example.org", Kind.A))).endswith(socket.inet_aton(ELSEWHERE))
    assert len(dns.asked) == 2


@needs_linux
async def test_when_all_refuse_the_client_hears_it(dns):
    await dns.start(refusing, refusing)
    assert (await dns.ask(make_query("example.org", Kind.A, 5)))[:4] == b"\0\x05\x81\x85"


@needs_linux
async def test_what_is_no_answer_is_waited_past(dns):

    def forged(message: bytes) -> list[bytes]:
        other = answer(read_question(make_query("other.org", Kind.A)), ("6.6.6.6",), ttl=1)
        wrong_id = bytes([message[0] ^ 1]) + answer(read_question(message), ("6.6.6.6",), ttl=1)[1:]
        return [b"", b"x", message, wrong_id, message[:2] + other[2:], *answered(message)]

    await dns.start(forged)
    assert (await dns.ask(make_query("example.org", Kind.A))).endswith(socket.inet_aton(ELSEWHERE))


@pytest.mark.parametrize("respond", [(silent,), ()])
async def test_nobody_answers(respond, dns):
    await dns.start(*respond, limits=DnsLimits(dns_timeout=0.05))
    assert (await dns.ask(make_query("example.org", Kind.A)))[3] & 0xF == 2
    assert dns.count("failed") == 1


async def test_questions_of_others_are_bounded(dns):
    await dns.start(silent, limits=DnsLimits(dns_questions=2, dns_timeout=60))
    with await dns.client() as sock, trio.fail_after(30):
        for ident in range(3):
            await sock.send(make_query("example.org", Kind.A, ident))
        message = await sock.recv(512)
        assert (message[:2], message[3] & 0xF) == (b"\0\2", 2)
    assert dns.count("limit") == 1
    # The mesh's own cost nobody anything.
    assert (await dns.ask(make_query("reviews", Kind.A))).endswith(bytes([10, 0, 0, 1]))


async def test_one_domain_cannot_take_all_questions(dns):
    await dns.start(silent, limits=DnsLimits(dns_questions=9, dns_timeout=60))
    with await dns.client() as sock, trio.fail_after(30):
        for ident, name in enumerate([*(f"{each}.dead.org" for each in range(9)), "good.org", "last.org"]):
            await sock.send(make_query(name, Kind.A, ident))
        assert [(await sock.recv(512))[1] for _ in range(2)] == [8, 10]


async def test_rubbish_harms_nobody(dns):
    await dns.start(answered)
    with await dns.client() as sock:
        for each in (b"", b"\0", b"\xff" * 12, bytes(12), make_query("reviews", Kind.A)[:-1], bytes(4096)):
            await sock.send(each)
    assert (await dns.ask(make_query("reviews", Kind.A))).endswith(bytes([10, 0, 0, 1]))


async def test_before_there_is_a_configuration_nothing_is_denied(dns):
    await dns.start(answered, table=None)
    assert (await dns.ask(make_query("reviews", Kind.A)))[3] & 0xF == 2


async def test_by_tcp_everything_fits(dns):
    await dns.start(answered)
    assert (await dns.ask(make_query("big", Kind.A)))[2] & 0x02, "truncated by UDP"

    connection = await dns.network.connect(Address(LOOPBACK, 53))
    query = make_query("big", Kind.A, 5)
    framed = struct.pack("!H", len(query)) + query
    # Two questions in odd pieces.
    for piece in (framed[:1], framed[1:9], framed[9:] + framed[:30], framed[30:]):
        await connection.send(piece)
    data = b""
    while len(data) < 2 * 1600:
        data += await connection.receive()
    size = int.from_bytes(data[:2], "big")
    assert is_response_to(data[2 : 2 + size], query)
    assert data[8:10] == b"\0\x64"
    connection.close()


async def test_by_tcp_others_are_asked_by_tcp(nursery, dns):
    await dns.start(answered)
    listener = dns.network.listen(Address(LOOPBACK, dns.server_port))

    async def other() -> None:
        server = await listener.accept()
        data = await server.receive()
        found = answered(data[2:])[0]
        await server.send(struct.pack("!H", len(found)) + found)

    nursery.start_soon(other)
    connection = await dns.network.connect(Address(LOOPBACK, 53))
    query = make_query("example.org", Kind.A, 9)
    await connection.send(struct.pack("!H", len(query)) + query)
    with trio.fail_after(30):
        message = await connection.receive()
    assert message[2:4] == b"\0\x09"
    assert message.endswith(socket.inet_aton(ELSEWHERE))
    assert dns.asked == []


async def test_clients_by_tcp_are_bounded_in_number_and_time(autojump_clock, dns):
    await dns.start(answered, limits=DnsLimits(dns_connections=1, dns_idle=10))
    first = await dns.network.connect(Address(LOOPBACK, 53))
    await trio.testing.wait_all_tasks_blocked()
    second = await dns.network.connect(Address(LOOPBACK, 53))
    with trio.fail_after(1):
        assert await first.receive() == b""
    with trio.fail_after(30):
        assert await second.receive() == b"", "silent for too long"
    third = await dns.network.connect(Address(LOOPBACK, 53))
    query = make_query("reviews", Kind.A)
    await third.send(struct.pack("!H", len(query)) + query)
    assert (await third.receive()).endswith(bytes([10, 0, 0, 1]))


async def test_the_domain_with_most_tcp_clients_loses_one(autojump_clock, dns):
    await dns.start(silent, limits=DnsLimits(dns_connections=4))
    dns.network.listen(Address(LOOPBACK, dns.server_port))
    clients = []
    for name in ("other.org", "a.silent.org", "b.silent.org", "c.silent.org", "reviews"):
        clients.append(await dns.network.connect(Address(LOOPBACK, 53)))
        query = make_query(name, Kind.A)
        await clients[-1].send(struct.pack("!H", len(query)) + query)
        await trio.sleep(0.1)
    assert (await clients.pop().receive()).endswith(bytes([10, 0, 0, 1]))
    assert [each.receive_nowait() for each in clients] == [None, None, None, b""]


@pytest.mark.parametrize("domains", [1, 24])
async def test_tcp_clients_get_answers_at_twice_the_limit(nursery, autojump_clock, dns, domains):
    await dns.start(silent, limits=DnsLimits(dns_connections=4))

    async def respond_slowly(connection, _):
        (response,) = answered((await connection.receive())[2:])
        await trio.sleep(0.75)
        await connection.send(struct.pack("!H", len(response)) + response)

    await nursery.start(RawUpstream(respond_slowly).run, dns.network, Address(LOOPBACK, dns.server_port))
    clients = []
    for number in range(24):
        query = make_query(f"example{number % domains}.org", Kind.A)
        clients.append(await dns.network.connect(Address(LOOPBACK, 53)))
        await clients[-1].send(struct.pack("!H", len(query)) + query)
        await trio.sleep(0.1)
    assert sum((each.receive_nowait() or b"").endswith(socket.inet_aton(ELSEWHERE)) for each in clients) >= 4


@pytest.mark.parametrize("framed", [b"\0\0", b"\0\x05hello", b"\xff\xff"])
async def test_by_tcp_rubbish_ends_the_conversation(framed, dns):
    await dns.start(answered)
    connection = await dns.network.connect(Address(LOOPBACK, 53))
    await connection.send(framed)
    with trio.fail_after(30):
        assert await connection.receive() == b""


POD = ("default.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp.test")
REAL, MESH = socket.inet_aton(ELSEWHERE), socket.inet_aton("10.0.0.1")


@pytest.mark.parametrize(
    ("search", "name", "code", "address", "asked"),
    [
        (POD, "reviews.corp.test", None, REAL, 1),
        (POD, "reviews.cluster.local", None, REAL, 1),
        (POD, "reviews.default.svc.cluster.local", None, MESH, 0),
        (("corp.test",), "reviews.corp.test", None, REAL, 1),
        (("corp.test",), "reviews.corp.test", Code.NAME_ERROR, MESH, 1),
        (("corp.test",), "reviews.corp.test", Code.REFUSED, MESH, 1),
        (("corp.test",), "reviews.corp.test", Code.SERVER_FAILURE, None, 1),
    ],
)
async def test_a_real_host_under_a_search_domain_comes_first(dns, *, search, name, code, address, asked) -> None:
    await dns.start(answered if code is None else lambda message: [make_error_response(message, code)], search=search)
    message = await dns.ask(make_query(name, Kind.A, 77))
    assert (message[-4:] if message[7] else None, len(dns.asked)) == (address, asked)
