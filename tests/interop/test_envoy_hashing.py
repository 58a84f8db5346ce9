"""A real Envoy as the oracle of consistent hashing: each key goes to the host that it would choose."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack

import attrs
import pytest

from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, HashCookie, Hashing, HashTable
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.upstream.affinity import new_cookies
from meshd.proxy.upstream.balancer import RequestSource
from meshd.proxy.upstream.hashing import ConsistentHashBalancer
from meshd.proxy.upstream.hosts import Members
from meshd.request.exchange import ConnectionInfo, Exchange
from tests.support.builders.envoy import http_listener, tcp_listener
from tests.support.servers.envoy import real_envoy

pytestmark = pytest.mark.slow

WEIGHTS = (1, 3, 2, 7, 1)
TABLES: dict[str, tuple[Hashing, dict[str, object]]] = {
    "ring": (Hashing(), {"lb_policy": "RING_HASH", "ring_hash_lb_config": {"minimum_ring_size": 1024}}),
    "small": (Hashing(size=20), {"lb_policy": "RING_HASH", "ring_hash_lb_config": {"minimum_ring_size": 20}}),
    "maglev": (
        Hashing(table=HashTable.MAGLEV, size=65537),
        {"lb_policy": "MAGLEV", "maglev_lb_config": {"table_size": 65537}},
    ),
    "crowded": (
        Hashing(table=HashTable.MAGLEV, size=53),
        {"lb_policy": "MAGLEV", "maglev_lb_config": {"table_size": 53}},
    ),
}
COOKIE = HashCookie("user", "/p", 60, (("SameSite", "Strict"), ("Secure", "")))
KEYS: dict[str, tuple[tuple[Hashing, ...], list[dict[str, object]]]] = {
    "header": ((Hashing("X-User"),), [{"header": {"header_name": "x-user"}}]),
    "host": ((Hashing(":authority"),), [{"header": {"header_name": ":authority"}}]),
    "cookie": (
        (Hashing(cookie=COOKIE),),
        [
            {
                "cookie": {
                    "name": "user",
                    "path": "/p",
                    "ttl": "60s",
                    "attributes": [{"name": "SameSite", "value": "Strict"}, {"name": "Secure"}],
                }
            }
        ],
    ),
    "query": ((Hashing(query="u"),), [{"query_parameter": {"name": "u"}}]),
    "source": ((Hashing(source=True),), [{"connection_properties": {"source_ip": True}}]),
    "several": (
        (Hashing("x-user"), Hashing("absent"), Hashing("x-user"), Hashing(source=True)),
        [
            {"header": {"header_name": "x-user"}},
            {"header": {"header_name": "absent"}},
            {"header": {"header_name": "x-user"}},
            {"connection_properties": {"source_ip": True}},
        ],
    ),
}


GRADES = (("a", 3, 0, True), ("a", 3, 0, False), ("b", 1, 0, True), ("c", 1, 1, True), ("c", 1, 1, True))
"""Of the backends of ``graded``: locality, its weight, priority, healthy."""


@attrs.frozen
class WeightedHost:
    name: str
    weight: int
    active: int = 0


class HashingEnvoy:
    """Backends that answer with their address, and an Envoy before them."""

    def __init__(self, backends: list[socket.socket], ports: dict[str, int]) -> None:
        self.places = [
            WeightedHost("{}:{}".format(*each.getsockname()), w) for each, w in zip(backends, WEIGHTS, strict=True)
        ]
        self._ports = ports
        self._tables: dict[Hashing, ConsistentHashBalancer] = {}

    def chosen(self, hashing: Hashing, asker: RequestSource) -> str:
        """The backend that meshd chooses. Large tables take long to build, so each one is kept."""
        if hashing not in self._tables:
            self._tables[hashing] = ConsistentHashBalancer([(100, [(1, self.places)])], hashing, _no_chance)
        return self._tables[hashing].pick(asker).name

    def ask(self, name: str, sent: bytes, source: str = "127.0.0.1") -> tuple[bytes, ConnectionInfo]:
        """What comes back for these bytes, and the connection that they went by."""
        with socket.create_connection(("127.0.0.1", self._ports[name]), 10, (source, 0)) as client:
            client.sendall(sent)
            data = b""
            while not data.endswith(b"."):
                data += client.recv(65536)
            mine, theirs = Address(*client.getsockname()), Address(*client.getpeername())
        return data, ConnectionInfo(Direction.GATEWAY, mine, theirs, theirs.port)


def _no_chance() -> float:
    raise AssertionError("this request has something to hash")


def _serve(backend: socket.socket) -> None:
    name = "{}:{}".format(*backend.getsockname()).encode()
    while True:
        try:
            client, _ = backend.accept()
        except OSError:
            return
        with client:
            if client.recv(65536):
                length = len(name) + 1
                client.sendall(
                    b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%b." % (length, name)
                )


def _cluster(name: str, policy: dict[str, object], backends: list[socket.socket]) -> dict[str, object]:
    endpoints = [
        {
            "endpoint": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": each.getsockname()[1]}}},
            "load_balancing_weight": weight,
        }
        for each, weight in zip(backends, WEIGHTS, strict=True)
    ]
    assignment = {"cluster_name": name, "endpoints": [{"lb_endpoints": endpoints}]}
    return {"name": name, "type": "STATIC", "connect_timeout": "5s", "load_assignment": assignment, **policy}


def _graded(backends: list[socket.socket]) -> dict[str, object]:
    """A cluster with priorities and localities, of which one host is ill."""
    groups: dict[str, dict[str, object]] = {}
    for each, (locality, weight, priority, healthy) in zip(backends, GRADES, strict=True):
        group = {"locality": {"region": locality}, "load_balancing_weight": weight, "priority": priority}
        members = groups.setdefault(locality, group | {"lb_endpoints": []})["lb_endpoints"]
        assert isinstance(members, list)
        address = {"socket_address": {"address": "127.0.0.1", "port_value": each.getsockname()[1]}}
        health = "HEALTHY" if healthy else "UNHEALTHY"
        members.append({"endpoint": {"address": address}, "health_status": health})
    return _cluster("graded", {"lb_policy": "MAGLEV", "maglev_lb_config": {"table_size": 101}}, backends) | {
        "load_assignment": {"cluster_name": "graded", "endpoints": list(groups.values())},
        "common_lb_config": {"healthy_panic_threshold": {"value": 0}, "locality_weighted_lb_config": {}},
    }


@pytest.fixture(scope="module")
def envoy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HashingEnvoy]:
    routes = [
        {"match": {"prefix": f"/{table}/{key}"}, "route": {"cluster": table, "hash_policy": theirs}}
        for table in TABLES
        for key, (_, theirs) in KEYS.items()
    ]
    routes.append({"match": {"prefix": "/graded"}, "route": {"cluster": "graded", "hash_policy": KEYS["header"][1]}})
    opaque = tcp_listener("tcp", "ring", hash_policy=[{"source_ip": {}}])
    with ExitStack() as stack:
        backends = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in WEIGHTS]
        for each in backends:
            threading.Thread(target=_serve, args=(each,), daemon=True).start()
            # A blocked accept outlives a plain close.
            stack.callback(each.shutdown, socket.SHUT_RDWR)
        resources = {
            "listeners": [http_listener("http", routes, use_remote_address=True), opaque],
            "clusters": [
                _graded(backends),
                *(_cluster(name, policy, backends) for name, (_, policy) in TABLES.items()),
            ],
        }
        yield HashingEnvoy(backends, stack.enter_context(real_envoy(tmp_path_factory.mktemp("envoy"), resources)))


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("table", TABLES)
@pytest.mark.sample(7)
def test_a_key_goes_where_envoy_sends_it(envoy: HashingEnvoy, table: str, key: str) -> None:
    rng = random.Random(key)
    hashed = KEYS[key][0]
    found = set()
    # The ports of the backends decide their shares of a small ring, so the first keys can miss most backends.
    for at in range(250):
        if at >= 30 and len(found) > 2:
            break
        word = rng.randbytes(rng.randint(1, 40)).hex().encode()
        headers = [(b"x-user", word)] + [(b"X-User", b"%d" % at)] * (at % 3)
        headers.append((b"cookie", b'a=b; user="%b"; user=c' % word if at % 2 else b"a=b;user=%b" % word))
        request = RequestHead(b"GET", f"/{table}/{key}?a=b&u={word.decode()}&u=c".encode(), word, Headers.of(headers))
        lines = b"".join(b"%b: %b\r\n" % each for each in [(b"host", word), *headers])
        sent = b"GET %b HTTP/1.1\r\n%b\r\n" % (request.target, lines)
        answer, connection = envoy.ask("http", sent, f"127.0.{at}.{at + 1}")
        served = answer.rpartition(b"\r\n")[2][:-1].decode()
        assert envoy.chosen(TABLES[table][0], RequestSource(Exchange(connection, request, 0.0), hashed)) == served, (
            at,
            answer,
        )
        found.add(served)
    assert len(found) > 2


def test_a_client_without_a_cookie_gets_the_one_that_envoy_would_make(envoy: HashingEnvoy) -> None:
    for _ in range(20):
        answer, connection = envoy.ask("http", b"GET /ring/cookie HTTP/1.1\r\nhost: a\r\n\r\n")
        exchange = Exchange(connection, RequestHead(b"GET", b"/ring/cookie", b"a"), 0.0)
        assert new_cookies([Hashing(cookie=COOKIE)] * 2, exchange) in answer
        assert envoy.chosen(Hashing(cookie=COOKIE), RequestSource(exchange)).encode() in answer


def test_opaque_connections_go_by_their_source(envoy: HashingEnvoy) -> None:
    for at in range(20):
        answer, connection = envoy.ask("tcp", b"hello", f"127.0.0.{at + 1}")
        exchange = Exchange(connection, RequestHead(b"", b""), 0.0)
        assert envoy.chosen(Hashing(source=True), RequestSource(exchange)).encode() in answer


def test_priorities_localities_and_health_count_as_for_envoy(envoy: HashingEnvoy) -> None:
    hashing = Hashing("x-user", table=HashTable.MAGLEV, size=101)
    members = Members(Cluster("graded", hashing=hashing), random.Random(1).random)
    endpoints = []
    for each, (locality, weight, priority, _) in zip(envoy.places, GRADES, strict=True):
        address = Address.parse(each.name)
        more = {"locality": locality, "locality_weight": weight, "priority": priority}
        endpoints.append(Endpoint(address.host, address.port, **more))  # type: ignore[arg-type]
    members.set_endpoints(endpoints)
    for host, (_, _, _, healthy) in zip(members.hosts.values(), GRADES, strict=True):
        host.healthy = healthy
    members.rebalance()
    found = set()
    # Few keys go to the second priority, and the ports of its backends decide whether the first ones reach both.
    for at in range(2000):
        if at >= 200 and len(found) == 4:
            break
        request = RequestHead(b"GET", b"/graded", b"a", Headers.of([(b"x-user", b"%d" % at)]))
        answer, connection = envoy.ask("http", b"GET /graded HTTP/1.1\r\nhost: a\r\nx-user: %d\r\n\r\n" % at)
        served = answer.rpartition(b"\r\n")[2][:-1].decode()
        assert members.pick(RequestSource(Exchange(connection, request, 0.0), (hashing,))).name == served
        found.add(served)
    assert len(found) == 4
