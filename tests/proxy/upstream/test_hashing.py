"""Consistent hashing: xxHash, the tables, and requests through a proxy."""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache, partial

import pytest
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.cluster import Discovery, HashCookie, Hashing, HashTable
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.upstream import hashing as upstream_hashing
from meshd.proxy.upstream.affinity import cookie_value, key_of, xxhash64
from meshd.proxy.upstream.balancer import RequestSource
from meshd.proxy.upstream.endpoint import Host
from meshd.proxy.upstream.hashing import ConsistentHashBalancer, Table, make_table
from tests.support.builders.exchanges import gateway_exchange, request
from tests.support.builders.snapshots import cluster, endpoint, forward, gateway, gateway_to, route, tcp
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy

HOSTS = [f"10.0.0.{at}:9080" for at in range(1, 6)]
by_name = partial(gateway_to, "web:9080", discovery=Discovery.DNS)


@lru_cache(maxsize=8)
def table_of(kind: HashTable, names: tuple[str, ...], weights: tuple[int, ...], size: int) -> Table:
    """Build the table in a single step."""
    total = sum(weights)
    builder = make_table(kind, names, [weight / total for weight in weights], size)
    while True:
        try:
            next(builder)
        except StopIteration as stop:
            table: Table = stop.value
            return table


def hashed(hashing: Hashing | None, *, retry: RetryPolicy | None = None, version: str = "1") -> Snapshot:
    return gateway_to(*HOSTS, retry=retry, hashing=hashing, version=version)


async def started(nursery, snapshot: Snapshot) -> RunningProxy:
    return await RunningProxy.start(nursery, snapshot, backends=HOSTS)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    "table", [Hashing(header="x-user"), Hashing(header="x-user", table=HashTable.MAGLEV, size=101)]
)
async def test_equal_headers_go_to_one_host(nursery, autojump_clock, table: Hashing) -> None:
    proxy = await started(nursery, hashed(table))
    found = {}
    for user in [b"%d" % at for at in range(20)]:
        served = {(await proxy.get(headers=[(b"x-user", user)])).body for _ in range(3)}
        assert len(served) == 1
        found[user] = served.pop()
    assert len(set(found.values())) > 2
    assert len({(await proxy.get()).body for _ in range(30)}) > 2, "without the header: anywhere"


async def test_a_new_configuration_may_begin_and_end_it(nursery, autojump_clock) -> None:
    proxy = await started(nursery, hashed(None))
    user = [(b"x-user", b"7")]

    async def served() -> int:
        return len({(await proxy.get(headers=user)).body for _ in range(20)})

    assert await served() > 1
    proxy.apply(hashed(Hashing(header="x-user"), version="2"))
    assert await served() == 1
    proxy.apply(hashed(None, version="3"))
    assert await served() > 1


async def test_a_cookie_is_given_once_and_leads_back(nursery, autojump_clock) -> None:
    proxy = await started(nursery, hashed(Hashing(cookie=HashCookie("user", "/", 0))))
    first = await proxy.get()
    given = first.header("set-cookie")
    assert given is not None
    assert given.endswith("; Path=/; HttpOnly")
    cookie = given.partition(";")[0].encode()
    for _ in range(5):
        again = await proxy.get(headers=[(b"cookie", cookie)])
        assert (again.body, again.header("set-cookie")) == (first.body, None)


async def test_destinations_of_one_route_have_one_key(nursery, autojump_clock) -> None:
    """As Istio's: both want a header hashed, so it is hashed twice, whichever of the two a request goes to."""
    hashing = Hashing(header="x-user", size=64)
    clusters, endpoints = [cluster(name, hashing=hashing) for name in "cd"], dict.fromkeys("cd", HOSTS)
    proxy = await started(nursery, gateway(route(forward("c", "d")), clusters=clusters, endpoints=endpoints))
    balancer = ConsistentHashBalancer([(100, [(1, [Host(endpoint(host)) for host in HOSTS])])], hashing, lambda: 0.0)
    for user in ("1", "2", "3", "4", "5"):
        expected = balancer.pick(RequestSource(gateway_exchange(request(x_user=user)), (hashing, hashing))).name
        for _ in range(5):
            assert (await proxy.get(headers=[(b"x-user", user.encode())])).body.decode() == expected


async def test_without_a_lifetime_no_cookie_is_made(nursery, autojump_clock) -> None:
    proxy = await started(nursery, hashed(Hashing(cookie=HashCookie("user"))))
    assert (await proxy.get()).header("set-cookie") is None


async def test_replies_of_our_own_give_no_cookie(nursery, autojump_clock) -> None:
    proxy = await RunningProxy.start(nursery, hashed(Hashing(cookie=HashCookie("user", ttl=9))))
    got = await proxy.get()
    assert (got.status, got.header("set-cookie")) == (503, None)


async def test_a_second_try_avoids_the_first_host(nursery, autojump_clock) -> None:
    retry = RetryPolicy(attempts=1, on=("5xx",), ignore_previous_hosts=True, host_selection_attempts=5)
    proxy = await RunningProxy.start(nursery, hashed(Hashing(header="x-user"), retry=retry))
    backends = [await proxy.upstream(host, behaviour=answer(503)) for host in HOSTS]
    for at in range(20):
        await proxy.get(headers=[(b"x-user", b"%d" % at)])
        assert [len(backend.requests) for backend in backends if backend.requests] == [1, 1]
        for backend in backends:
            backend.requests.clear()


async def test_bytes_go_by_their_source(nursery, autojump_clock) -> None:
    more = [cluster("c", hashing=Hashing(source=True))]
    proxy = await RunningProxy.start(nursery, tcp(("c", 1), endpoints={"c": HOSTS}, more=more))

    async def name(connection, raw) -> None:
        await connection.send(str(connection.local).encode())

    for host in HOSTS:
        await proxy.raw_upstream(host, name)
    served = set()
    for _ in range(10):
        connection = await proxy.connect()
        served.add(await connection.receive())
        connection.close()
    assert len(served) == 1


async def test_names_are_hashed_by_their_addresses(nursery, autojump_clock) -> None:
    resolver = StaticResolver({"web": [host.partition(":")[0] for host in HOSTS]})
    proxy = await RunningProxy.start(nursery, by_name(), resolver=resolver, backends=HOSTS)
    await trio.testing.wait_all_tasks_blocked()
    proxy.apply(by_name(hashing=Hashing(header="x-user"), version="2"))
    assert len({(await proxy.get(headers=[(b"x-user", b"7")])).body for _ in range(20)}) == 1


@pytest.mark.parametrize(
    ("hashing", "hashed_text"),
    [
        (Hashing(header="x-user"), b"jo"),
        (Hashing(header="X-User"), b"jo"),
        (Hashing(header="host"), b"reviews"),
        (Hashing(header="other"), None),
        (Hashing(query="q"), b"1"),
        (Hashing(query="r"), b""),
        (Hashing(query="other"), None),
        (Hashing(cookie=HashCookie("c")), b"v"),
        (Hashing(cookie=HashCookie("other")), None),
        (Hashing(source=True), b"10.1.2.3"),
        (Hashing(), None),
    ],
)
def test_what_is_hashed(hashing: Hashing, hashed_text: bytes | None) -> None:
    asked = gateway_exchange(request("/?q=1&r&q=2", x_user="jo", cookie="b=w; c=v"))
    assert key_of([hashing], asked) == (None if hashed_text is None else xxhash64(hashed_text))


def test_a_client_behind_trusted_hops_is_the_source() -> None:
    asked = gateway_exchange()
    asked.remote_host = "2001:DB8::0:1"
    assert key_of([Hashing(source=True)], asked) == xxhash64(b"2001:db8::1")


@pytest.mark.parametrize(
    ("line", "value"),
    [("c=v", b"v"), ('a=b;c="v"', b"v"), ("cc=w; c=v; c=x", b"v"), ("c; c=v=w", b"v=w"), ("a=b", b""), ("C=v", b"")],
)
def test_cookies(line: str, value: bytes) -> None:
    assert cookie_value(request(cookie=line).headers, b"c") == value


class HashCounter(trio.abc.Instrument):
    """Counts the hashes for tables in each step of a task."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.steps = [0]
        monkeypatch.setattr(upstream_hashing, "xxhash64", self._hash)

    def _hash(self, *arguments) -> int:
        self.steps[-1] += 1
        return xxhash64(*arguments)

    def before_task_step(self, _task: trio.lowlevel.Task) -> None:
        self.steps.append(0)


@pytest.mark.slow
def test_a_large_ring_is_sorted_in_small_steps(monkeypatch) -> None:
    sorted_in_step: Counter[int] = Counter()
    step = 0

    class CountingArray(array):
        def extend(self, sorted_part) -> None:
            if self.typecode == "Q":
                sorted_in_step[step] += len(sorted_part)
            super().extend(sorted_part)

    monkeypatch.setattr(upstream_hashing, "array", CountingArray)
    for _ in upstream_hashing.make_ring(HOSTS[:2], [0.5, 0.5], 16384):
        step += 1
    assert sorted_in_step.total() == 16384
    assert max(sorted_in_step.values()) <= 1000


async def test_tables_are_made_beside_the_traffic(nursery, autojump_clock, monkeypatch) -> None:
    """Until the new one is there the old one serves, without the hosts that have gone."""
    proxy = await started(nursery, hashed(Hashing(header="x-user"), version="1"))
    upstream = proxy.engine.upstreams["c"]
    assert upstream.next_balancer is not None, "begun when the hosts came, not at the first request"
    before = {at: (await proxy.get(headers=[(b"x-user", b"%d" % at)])).body.decode() for at in range(20)}
    assert upstream.next_balancer is None
    more = [f"10.0.{at}.1:9080" for at in range(100, 250)]
    proxy.apply(gateway_to(*HOSTS[1:] + more, hashing=Hashing(header="x-user", table=HashTable.RING), version="2"))
    assert upstream.next_balancer is not None
    for at, host in before.items():
        asker = RequestSource(gateway_exchange(request(x_user=str(at))), ())
        found = upstream.pick(asker).name
        assert found == host if host != HOSTS[0] else found in HOSTS[1:]
    hashes = HashCounter(monkeypatch)
    trio.lowlevel.add_instrument(hashes)
    await trio.testing.wait_all_tasks_blocked()
    trio.lowlevel.remove_instrument(hashes)
    assert upstream.next_balancer is None
    assert len(hashes.steps[1:]) > 20
    assert sum(hashes.steps) >= 1024
    assert max(hashes.steps) <= 100


async def test_the_first_request_to_a_name_waits_for_its_table(nursery, autojump_clock, monkeypatch) -> None:
    resolver = StaticResolver({"web": ("10.0.0.1", "10.0.0.2")})
    proxy = await RunningProxy.start(nursery, resolver=resolver, backends=HOSTS[:2])
    proxy.apply(by_name(hashing=Hashing(header="x-user", size=4096)))
    hashes = HashCounter(monkeypatch)
    trio.lowlevel.add_instrument(hashes)
    assert (await proxy.get()).status == 200
    trio.lowlevel.remove_instrument(hashes)
    assert sum(hashes.steps) >= 4096
    assert max(hashes.steps) <= 100


@pytest.mark.slow
async def test_whoever_is_called_need_not_wait_for_the_tables_of_others(nursery, autojump_clock) -> None:
    names = [f"c{at}" for at in range(20)]
    clusters = [cluster(name, hashing=Hashing(header="x-user")) for name in names]
    proxy = await started(
        nursery, gateway(route(forward("c19")), clusters=clusters, endpoints=dict.fromkeys(names, HOSTS))
    )
    assert (await proxy.get()).status == 200
    waiting = [name for name in names if proxy.engine.upstreams[name].next_balancer is not None]
    assert len(waiting) > 10
    await trio.testing.wait_all_tasks_blocked()
    assert all(proxy.engine.upstreams[name].next_balancer is None for name in names)


async def test_hosts_may_change_before_there_is_a_first_table(nursery, autojump_clock) -> None:
    proxy = await started(nursery, hashed(Hashing(header="x-user")))
    proxy.apply(gateway_to(*HOSTS[:2], hashing=Hashing(header="x-user"), version="2"))
    assert (await proxy.get()).body.decode() in HOSTS[:2]
    proxy.apply(hashed(None, version="3"))
    assert (await proxy.get()).status == 200


NAMES = tuple(f"10.0.0.{at}:9080" for at in range(8))
KEYS = [xxhash64(b"%d" % at) for at in range(4000)]


@pytest.mark.parametrize(
    ("data", "seed", "expected"),
    [
        (b"", 0, 0xEF46DB3751D8E999),
        (b"a", 0, 0xD24EC4F1A98C6E5B),
        (b"abc", 0, 0x44BC2CF5AD770999),
        (b"Nobody inspects the spammish repetition", 0, 0xFBCEA83C8A378BF1),
        (b"10.0.0.1:9080", 1, 0x6D8DB43477BEF1B6),
        (bytes(range(101)), 2**64 - 1, 0x49B1A7087BCDB7BE),
    ],
)
def test_the_hash(data: bytes, seed: int, expected: int) -> None:
    assert xxhash64(data, seed) == expected


@pytest.mark.parametrize(("kind", "size"), [(HashTable.RING, 4096), (HashTable.MAGLEV, 4099)])
class TestTables:
    def test_weights_are_shares(self, kind: HashTable, size: int) -> None:
        table = table_of(kind, NAMES[:3], (1, 2, 5), size)
        found = Counter(table.find(key) for key in KEYS)
        for at, share in enumerate((0.125, 0.25, 0.625)):
            assert abs(found[at] / len(KEYS) - share) < 0.05

    def test_a_host_that_leaves_takes_only_its_own_keys_along(self, kind: HashTable, size: int) -> None:
        before = table_of(kind, NAMES, (1,) * 8, size)
        after = table_of(kind, NAMES[:-1], (1,) * 7, size)
        moved = sum(before.find(key) not in (7, after.find(key)) for key in KEYS)
        assert moved < len(KEYS) * 0.1

    def test_the_order_of_hosts_does_not_matter(self, kind: HashTable, size: int) -> None:
        one, other = (table_of(kind, names, (1,) * 8, size) for names in (NAMES, NAMES[::-1]))
        assert all(one.find(key) == 7 - other.find(key) for key in KEYS)

    def test_another_host_is_found_for_a_second_try(self, kind: HashTable, size: int) -> None:
        table = table_of(kind, NAMES, (1,) * 8, size)
        assert all(len({table.find(key, again) for again in range(8)}) > 1 for key in KEYS[:200])


def moved(kind: HashTable, hosts: int, leaver: int, size: int, keys: Sequence[int]) -> tuple[float, float]:
    """Parts of the keys: those that the leaver had, and the others that go elsewhere without it."""
    names = tuple(f"10.0.{at}.1:9080" for at in range(hosts))
    left = names[:leaver] + names[leaver + 1 :]
    before, after = (table_of(kind, each, (1,) * len(each), size) for each in (names, left))
    pairs = [(names[before.find(key)], left[after.find(key)]) for key in keys]
    own = sum(old == names[leaver] for old, _ in pairs)
    return own / len(keys), sum(old not in (names[leaver], new) for old, new in pairs) / len(keys)


@settings(max_examples=50, deadline=None)
@given(hosts=st.integers(5, 60), leaver=st.integers(0, 4), points=st.integers(1, 3))
def test_a_ring_moves_only_the_leavers_keys(hosts: int, leaver: int, points: int) -> None:
    """Envoy's ring does so while its hosts have as many points as before."""
    _, others = moved(HashTable.RING, hosts, leaver, points * (hosts - 1) - 1, KEYS[:500])
    assert others == 0


@pytest.mark.parametrize(
    ("hosts", "leaver", "size"),
    [(10, 3, 16381), *(pytest.param(50, at, 65537, marks=pytest.mark.slow) for at in (0, 24))],
)
@pytest.mark.sample(1)
def test_maglev_moves_little_more(hosts: int, leaver: int, size: int) -> None:
    assert sum(moved(HashTable.MAGLEV, hosts, leaver, size, range(size))) < 1.3 / hosts


@pytest.mark.parametrize("kind", HashTable)
@pytest.mark.parametrize("size", [1, 2, 3])
def test_the_smallest_tables_have_a_host_for_every_key(kind: HashTable, size: int) -> None:
    table = table_of(kind, NAMES, (1,) * 8, size)
    assert {table.find(key, again) for key in (0, 1, 2**64 - 1) for again in range(3)} <= set(range(8))
