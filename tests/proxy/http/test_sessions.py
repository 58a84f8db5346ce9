"""Sessions that stay with one server: over memory, on virtual time."""

from __future__ import annotations

import base64

import pytest
import trio

from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.cluster import Discovery
from meshd.protocol.snapshot.matches import Percent
from meshd.protocol.snapshot.route import Mirror, RetryPolicy, Rewrite, Session, WeightedCluster
from tests.support.builders.snapshots import PASSTHROUGH, cluster, forward, gateway, gateway_to, route
from tests.support.fakes.backends import answer, reset
from tests.support.mesh.engine import RunningProxy

ADDRESSES = [f"10.0.0.{at}:9080" for at in range(1, 6)]
COOKIE = Session(cookie="stay")


def keeping(session: Session = COOKIE, hosts: list[str] = ADDRESSES, **more: object):
    return gateway(route(forward("c", session=session, **more)), endpoints={"c": hosts})


async def started(nursery, snapshot, **more: object) -> RunningProxy:
    return await RunningProxy.start(nursery, snapshot, backends=ADDRESSES, **more)


def token(address: str) -> bytes:
    return base64.b64encode(b"\n" + bytes([len(address)]) + address.encode())


async def by_cookie(proxy: RunningProxy, value: str | bytes, target: str = "/", **more: object):
    text = value if isinstance(value, bytes) else value.encode()
    return await proxy.get(target, headers=[(b"cookie", b'a=b; stay="' + text + b'"')], **more)


async def test_a_session_stays_where_it_began(nursery, autojump_clock):
    proxy = await started(nursery, keeping())
    first = await proxy.get()
    given = first.header("set-cookie") or ""
    assert given == f'stay="{token(first.body.decode()).decode()}"; Path=/; HttpOnly'
    value = given.split('"')[1]
    for _ in range(10):
        again = await by_cookie(proxy, value)
        assert (again.body, again.header("set-cookie")) == (first.body, None)
    assert len({(await proxy.get()).body for _ in range(30)}) > 2


async def test_a_session_by_header(nursery, autojump_clock):
    proxy = await started(nursery, keeping(Session(header="x-stay")))
    first = await proxy.get()
    token = (first.header("x-stay") or "").encode()
    assert base64.b64decode(token) == first.body
    for _ in range(10):
        again = await proxy.get(headers=[(b"x-stay", token)])
        assert (again.body, again.header("x-stay")) == (first.body, None)


@pytest.mark.parametrize("named", ["10.9.9.9:9080", "127.0.0.1:15000", "10.0.0.1:22", "", "nonsense"])
async def test_only_hosts_of_the_destination_can_be_named(nursery, autojump_clock, named):
    proxy = await started(nursery, keeping(hosts=ADDRESSES[:2]))
    got = await by_cookie(proxy, token(named))
    assert got.body.decode() in ADDRESSES[:2]
    assert f'stay="{token(got.body.decode()).decode()}"' in (got.header("set-cookie") or "")


async def test_where_a_client_was_going_is_no_host_of_others(nursery, autojump_clock):
    action = forward(PASSTHROUGH.name, session=COOKIE)
    proxy = await started(nursery, gateway(route(action), clusters=[PASSTHROUGH]))
    assert (await proxy.get(host=ADDRESSES[0])).body.decode() == ADDRESSES[0]
    assert (await by_cookie(proxy, token(ADDRESSES[0]), host=ADDRESSES[1])).body.decode() == ADDRESSES[1]


@pytest.mark.parametrize("harm", ["sick", "dead", "gone"])
async def test_a_host_that_cannot_serve_leaves_its_sessions_to_another(nursery, autojump_clock, harm):
    retry = RetryPolicy(attempts=2, on=("connect-failure",))
    proxy = await RunningProxy.start(nursery, keeping(hosts=ADDRESSES[:2], retry=retry))
    one, other = [await proxy.upstream(address) for address in ADDRESSES[:2]]
    assert (await by_cookie(proxy, token(one.name))).body.decode() == one.name
    upstream = proxy.engine.upstreams["c"]
    if harm == "sick":
        next(host for host in upstream.hosts.values() if host.name == one.name).healthy = False
        upstream.rebalance()
    elif harm == "dead":
        one.stop()
        await trio.sleep(1)
    else:
        proxy.apply(keeping(hosts=ADDRESSES[1:2], retry=retry))
    got = await by_cookie(proxy, token(one.name))
    assert (got.status, got.body.decode()) == (200, other.name)
    assert token(other.name).decode() in (got.header("set-cookie") or "")


async def test_a_connection_that_was_ending_anyway_ends_no_session(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, keeping())
    backends = {address: await proxy.upstream(address) for address in ADDRESSES}
    backends[ADDRESSES[0]].script(answer(), reset())
    for _ in range(2):
        got = await by_cookie(proxy, token(ADDRESSES[0]))
        assert (got.body.decode(), got.header("set-cookie")) == (ADDRESSES[0], None)
    assert len(backends[ADDRESSES[0]].requests) == 3


async def test_a_host_that_is_seen_in_two_protocols_is_sick_in_both(nursery, autojump_clock):
    proxy = await started(nursery, gateway_to(*ADDRESSES, session=COOKIE, client_protocol=True))
    assert (await by_cookie(proxy, token(ADDRESSES[0]), http2=True)).body.decode() == ADDRESSES[0]
    upstream = proxy.engine.upstreams["c"]
    next(iter(upstream.hosts.values())).healthy = False
    upstream.rebalance()
    got = await by_cookie(proxy, token(ADDRESSES[0]), http2=True)
    assert got.status == 200
    assert got.body.decode() in ADDRESSES[1:]


async def test_times_are_in_the_cookie_and_its_value(nursery, autojump_clock):
    session = Session(cookie="stay", path="/app", lifetime=60.0, permanent=True, guarded=True)
    proxy = await started(nursery, keeping(session, rewrite=Rewrite(full="/")))
    first = await proxy.get("/app/x")
    value, _, attributes = (first.header("set-cookie") or "").partition("; ")
    assert attributes == "Max-Age=60; Path=/app; HttpOnly; SameSite=Lax"
    value = value.split('"')[1]
    assert (await by_cookie(proxy, value, "/app")).header("set-cookie") is None
    for elsewhere in ("/application", "/"):
        assert (await by_cookie(proxy, value, elsewhere)).header("set-cookie") is None
    assert len({(await by_cookie(proxy, value, "/")).body for _ in range(30)}) > 2
    await trio.sleep(61)
    assert (await by_cookie(proxy, value, "/app")).header("set-cookie") is not None


async def test_a_session_decides_among_destinations_whatever_their_weights(nursery, autojump_clock):
    old, new = WeightedCluster("old", 0), WeightedCluster("new", 1)
    endpoints = {"old": ADDRESSES[:2], "new": ADDRESSES[2:]}
    proxy = await started(nursery, gateway(route(forward(old, new, session=COOKIE)), endpoints=endpoints))
    assert {(await by_cookie(proxy, token(ADDRESSES[1]))).body.decode() for _ in range(5)} == {ADDRESSES[1]}
    assert {(await proxy.get()).body.decode() for _ in range(5)} <= set(ADDRESSES[2:])
    (line, *_) = await proxy.logs()
    assert line["upstream_cluster"] == "old"


async def test_hosts_that_are_yet_to_be_looked_up(nursery, autojump_clock):
    names = StaticResolver({"c.example": [address.partition(":")[0] for address in ADDRESSES]})
    dns = gateway(
        route(forward("c", session=COOKIE, mirrors=(Mirror("c", Percent(0)),))),
        clusters=[cluster("c", discovery=Discovery.DNS)],
        endpoints={"c": ["c.example:9080"]},
    )
    proxy = await started(nursery, dns, resolver=names)
    assert {(await by_cookie(proxy, token(ADDRESSES[3]))).body.decode() for _ in range(5)} == {ADDRESSES[3]}
