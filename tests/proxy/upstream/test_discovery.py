"""DNS clusters and headless services."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost, UpstreamError
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.cluster import Discovery
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.upstream.names import workload_name
from meshd.request.exchange import ConnectionInfo
from tests.support.builders.snapshots import cluster, endpoint, forward, gateway, gateway_to, outbound, route
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.fakes.connections import FakeNameService
from tests.support.mesh.engine import RunningProxy


class Names:
    """Answers for ``good``; for ``silent`` only after half a minute, with a failure."""

    async def resolve(self, host: str) -> tuple[str, ...]:
        if host != "good":
            await trio.sleep(30)
            raise ConnectionLost("no answer")
        return ("10.0.0.1",)


async def with_resolver(
    nursery: trio.Nursery, names: object, endpoints: tuple[str, ...] = ("api:80",), **more: object
) -> RunningProxy:
    snapshot = gateway_to(*endpoints, discovery=Discovery.DNS, **more)
    return await RunningProxy.start(nursery, snapshot, resolver=names)


async def served_by(proxy: RunningProxy, *addresses: str) -> dict[str, FakeUpstream]:
    """Backends at port 80 of these addresses."""
    return {address: await proxy.upstream(f"{address}:80") for address in addresses}


async def counted(proxy: RunningProxy, backends: dict[str, FakeUpstream], times: int = 12) -> dict[str, int]:
    """How many of so many requests each backend gets, without those that get none."""
    before = {address: len(backend.requests) for address, backend in backends.items()}
    for _ in range(times):
        await proxy.get()
    counts = {address: len(backend.requests) - before[address] for address, backend in backends.items()}
    return {address: count for address, count in counts.items() if count}


async def test_what_is_known_is_used(nursery, autojump_clock) -> None:
    proxy = await with_resolver(nursery, Names(), ("silent:80", "good:80"))
    await proxy.upstream("10.0.0.1:80")
    began = trio.current_time()
    assert (await proxy.get()).status == 200
    assert trio.current_time() - began < 1
    await trio.sleep(31)
    assert proxy.engine.upstreams["c"].problem == "silent cannot be resolved: no answer"
    assert (await proxy.get()).status == 200


@pytest.mark.parametrize(("name", "is_relayed"), [("outbound_.80_._.api", True), ("outbound|80||api", False)])
async def test_an_east_west_gateway_uses_no_local_address_of_a_name(nursery, autojump_clock, name, is_relayed) -> None:
    local = ("127.0.0.1", "::ffff:127.0.0.1", "169.254.7.7")
    snapshot = gateway_to("api:80", discovery=Discovery.DNS)
    snapshot = attrs.evolve(
        snapshot,
        clusters=(*snapshot.clusters, attrs.evolve(snapshot.clusters[0], name=name)),
        endpoints=(*snapshot.endpoints, attrs.evolve(snapshot.endpoints[0], cluster=name)),
    )
    proxy = await RunningProxy.start(nursery, snapshot, resolver=FakeNameService("10.0.0.1", *local))
    upstream = proxy.engine.upstreams[name]
    await upstream.wait_ready()
    assert {each.address.host for each in upstream.hosts.values()} == {"10.0.0.1", *(() if is_relayed else local)}


async def test_a_name_is_looked_up_when_its_answer_ends(nursery, autojump_clock) -> None:
    names = FakeNameService("10.0.0.1", "10.0.0.2", ttl=7)
    proxy = await with_resolver(nursery, names, dns_refresh=20.0)
    backends = await served_by(proxy, "10.0.0.1", "10.0.0.2", "10.0.0.3")
    assert set(await counted(proxy, backends)) == {"10.0.0.1", "10.0.0.2"}
    names.answer, names.ttl = ("10.0.0.3",), 0
    await trio.sleep(8)
    assert await counted(proxy, backends) == {"10.0.0.3": 12}
    await trio.sleep(40)
    assert names.asked == [0, 7, 27, 47]


@pytest.mark.parametrize(
    ("answer", "logical", "status"),
    [(None, False, 200), (None, True, 200), ((), False, 503), ((), True, 200)],
    ids=["silence", "silence, logical", "no address", "no address, logical"],
)
async def test_only_an_answer_takes_hosts_away(nursery, autojump_clock, answer, logical, status) -> None:
    names = FakeNameService("10.0.0.1", ttl=5)
    proxy = await with_resolver(nursery, names, logical_dns=logical)
    await proxy.upstream("10.0.0.1:80")
    assert (await proxy.get()).status == 200
    names.answer = answer
    await trio.sleep(6)
    reply = await proxy.get()
    assert reply.status == status
    if status == 503:
        assert proxy.engine.upstreams["c"].problem == "api has no address"
    names.answer = ("10.0.0.1",)
    await trio.sleep(2.5)
    assert (await proxy.get()).status == 200


async def test_a_logical_host_is_at_another_address_for_each_connection(nursery, autojump_clock) -> None:
    names = FakeNameService("10.0.0.1", "10.0.0.2", ttl=5)
    proxy = await with_resolver(nursery, names, logical_dns=True)
    backends = await served_by(proxy, "10.0.0.1", "10.0.0.2", "10.0.0.3")
    assert await counted(proxy, backends) == {"10.0.0.1": 12}
    names.answer = ("10.0.0.3",)
    await trio.sleep(6)
    assert await counted(proxy, backends) == {"10.0.0.1": 12}, "the connection that is there stays"
    backends["10.0.0.1"].stop()
    await trio.sleep(1)
    assert await counted(proxy, backends) == {"10.0.0.3": 12}
    assert (await proxy.logs())[-1]["upstream_host"] == "api:80"


async def test_a_logical_host_that_leaves_may_still_connect(nursery, autojump_clock) -> None:
    proxy = await with_resolver(nursery, FakeNameService("10.0.0.1"), logical_dns=True)
    await trio.sleep(1)
    upstream = proxy.engine.upstreams["c"]
    host = upstream.only
    assert host is not None
    assert host.dial is not None
    upstream.set_endpoints([])
    assert [str(address) for address in host.dial()] == ["10.0.0.1:80"]


async def test_connections_of_a_logical_host_take_turns(nursery, autojump_clock) -> None:
    proxy = await with_resolver(
        nursery, FakeNameService("10.0.0.1", "10.0.0.2"), logical_dns=True, max_requests_per_connection=1
    )
    backends = await served_by(proxy, "10.0.0.1", "10.0.0.2")
    assert await counted(proxy, backends) == {"10.0.0.1": 6, "10.0.0.2": 6}


async def test_the_other_family_is_tried_when_one_leads_nowhere(nursery, autojump_clock) -> None:
    network = MemoryNetwork()
    network.silent.add("2001:db8::1")
    clusters = [cluster(name, discovery=Discovery.DNS, logical_dns=name == "l") for name in ("s", "l")]
    snapshot = gateway(
        route(forward("s"), "/s"), route(forward("l")), clusters=clusters, endpoints={"s": ["api:80"], "l": ["api:80"]}
    )
    proxy = await RunningProxy.start(
        nursery, snapshot, network=network, resolver=FakeNameService("2001:db8::1", "10.0.0.1")
    )
    await proxy.upstream("10.0.0.1:80")
    began = trio.current_time()
    for path in ("/s", "/s", "/l"):
        assert (await proxy.get(path)).status == 200
    assert trio.current_time() - began < 1


async def test_two_names_of_one_address_give_it_the_weight_of_both(nursery, autojump_clock) -> None:
    proxy = await with_resolver(nursery, FakeNameService("10.0.0.1"), ("api:80", "also:80"))
    await proxy.upstream("10.0.0.1:80")
    assert (await proxy.get()).status == 200
    host = proxy.engine.upstreams["c"].only
    assert host is not None
    assert host.weight == 2


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("more", [{}, {"http2": True}, {"client_protocol": True}], ids=["h1", "h2", "views"])
@pytest.mark.parametrize("busy", [False, True])
async def test_a_dropped_address_of_the_other_family_gets_no_more_requests(nursery, autojump_clock, more, busy) -> None:
    async def behave(stream, received) -> None:
        await trio.sleep(30 if received.target == b"/slow" else 0)
        await answer(200, b"")(stream, received)

    async def slow() -> None:
        assert (await proxy.get("/slow", http2=True)).status == 200

    names = FakeNameService("2001:db8::1", "10.0.0.1", ttl=5)
    proxy = await with_resolver(nursery, names, **more)
    old, new = [await proxy.upstream(f"10.0.0.{number}:80", behaviour=behave) for number in (1, 2)]
    async with trio.open_nursery() as running:
        for _ in range(10):
            assert (await proxy.get(http2=True)).status == 200
            if busy:
                running.start_soon(slow)
        await trio.sleep(1)
        names.answer = ("2001:db8::1", "10.0.0.2")
        await trio.sleep(6)
    before = len(old.requests)
    for _ in range(20):
        assert (await proxy.get(http2=True)).status == 200
    assert (len(old.requests), len(new.requests)) == (before, 20)


SERVICE = "db.data.svc.cluster.local"
DB = cluster("db", headless=True, service=SERVICE)
ENDPOINTS = [
    endpoint("10.0.0.1:15006", hostname="db-0"),
    endpoint("10.0.0.2:15006", hostname="db-1"),
    # On one machine: only names tell them apart.
    endpoint("10.0.0.3:15006", hostname="db-2"),
    endpoint("10.0.0.3:15007", hostname="db-3"),
]


@pytest.mark.parametrize(
    ("authority", "name"),
    [
        ("db-0.db", "db-0"),
        ("DB-0.db.data:5432", "db-0"),
        ("db-0.db.data.svc.cluster.local.", "db-0"),
        ("db", ""),
        ("db.data", ""),
        (SERVICE, ""),
        ("db-0", ""),
        ("db-0.other", ""),
        ("10.0.0.1", ""),
    ],
)
def test_names(authority: str, name: str) -> None:
    assert workload_name(DB, authority.encode()) == name


def test_a_service_called_as_its_namespace_is_no_workload_of_itself() -> None:
    assert workload_name(cluster("c", service="db.db.svc.cluster.local"), b"db.db") == ""


@pytest.mark.parametrize(
    ("authority", "going_to", "meant"),
    [
        ("db-1.db", "10.0.0.1", "10.0.0.2:15006"),
        ("db", "10.0.0.1", "10.0.0.1:15006"),
        ("db-3.db", "10.0.0.3", "10.0.0.3:15007"),
        ("db", "10.0.0.3", ""),
        ("db", "", ""),
        # Its name is not known, its address is.
        ("primary.db", "10.0.0.2", "10.0.0.2:15006"),
        ("", "10.0.0.2", "10.0.0.2:15006"),
    ],
)
async def test_by_name_then_by_address(nursery, autojump_clock, authority, going_to, meant):
    proxy = await RunningProxy.start(
        nursery, outbound(route(forward("db")), clusters=[DB], endpoints={"db": ENDPOINTS})
    )
    local = Address(going_to or "127.0.0.1", 5432)
    client = ConnectionInfo(Direction.OUTBOUND, Address("10.9.9.9", 1), local, 0, captured=bool(going_to))
    upstream = proxy.engine.upstreams["db"]
    host = upstream.requested_host(client, authority.encode())
    assert (host.name if host is not None else "") == meant
    with pytest.raises(UpstreamError, match="no healthy upstream"):
        upstream.requested_host(ConnectionInfo(Direction.OUTBOUND, local, Address("10.7.7.7", 1), 0), b"db-9.db")
