"""Whatever ends a connection or a proxy, each POST of a steady stream is executed exactly once. In memory.

The callers have no retry policy and never get new endpoints, so only the protocol between the proxies can save a request.
"""

from __future__ import annotations

import itertools
from collections import Counter

import attrs
import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.http.handler import IDLE_GRACE
from meshd.net.http.limits import HttpLimits
from meshd.net.memory import MemoryNetwork, Wire
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.pki import RATINGS, REVIEWS
from tests.support.builders.snapshots import cluster, endpoint, forward, gateway, inbound, outbound, route
from tests.support.builders.tls import IdentityHolder, issue, proxy_tls
from tests.support.fakes.backends import FakeClient, FakeUpstream, answer
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import APP, MESH_TLS

CALLER, FIRST, SECOND = "10.0.0.1", "10.0.0.2", "10.0.0.3"
PORT = 15006
IDENTITIES = {name: issue(name) for name in (RATINGS, REVIEWS)}
SIDECAR = inbound(route(forward("app")), clusters=["app"], endpoints={"app": [APP]}, permissive=True)
GATEWAY = gateway(route(forward("app")), clusters=["app"], endpoints={"app": [APP]}, port=PORT)
DRAIN_TIMEOUT = 5.0


@attrs.frozen
class Link:
    """The connections between the proxies. ``latency``: seconds in each direction, to the first instance."""

    latency: float
    http2: bool = False
    mtls: bool = False
    to_gateway: bool = False

    def __str__(self) -> str:
        security = "gateway" if self.to_gateway else "mtls" if self.mtls else "plain"
        return f"{'h2' if self.http2 else 'h1'}-{security}-{self.latency}"


def links(*latencies: float) -> list[Link]:
    kinds = ({}, {"mtls": True}, {"to_gateway": True})
    return [Link(latency, http2, **kind) for latency in latencies for http2 in (False, True) for kind in kinds]


def sweep(*fast: Link) -> pytest.MarkDecorator:
    slow = [pytest.param(each, marks=pytest.mark.slow) for each in links(0.3) if each not in fast]
    long = [pytest.param(each, marks=pytest.mark.long) for each in links(0, 0.002, 0.02, 0.07, 0.15, 0.6, 0.9)]
    return pytest.mark.parametrize("link", [*fast, *slow, *long], ids=str)


class Service:
    """Two instances with their proxies, and a caller with its sidecar. Tests disturb the first instance."""

    def __init__(self, nursery: trio.Nursery, link: Link, **deps: object) -> None:
        self.nursery, self.link, self.network = nursery, link, MemoryNetwork()
        self.network.on_wire = self.delay
        self.snapshot = GATEWAY if link.to_gateway else SIDECAR
        self.deps = {"limits": ProxyLimits(drain_timeout=DRAIN_TIMEOUT), **deps}
        self.apps: list[FakeUpstream] = []
        self.statuses: dict[bytes, object] = {}
        self.connections = 0
        self._numbers = itertools.count()

    def delay(self, wire: Wire) -> None:
        if wire.server.local == Address(FIRST, PORT):
            wire.latency = self.link.latency
            self.connections += 1

    async def start(self, *hosts: str) -> Service:
        for host in reversed(hosts):
            self.first = await self.start_proxy(host)
            self.apps.insert(0, await self.first.upstream(APP, behaviour=answer(delay=0.003)))
        link = self.link
        snapshot = outbound(
            route(forward("ratings")),
            clusters=[cluster("ratings", http2=link.http2, tls=MESH_TLS)],
            endpoints={"ratings": [endpoint(f"{host}:{PORT}", mtls=link.mtls, identity=RATINGS) for host in hosts]},
        )
        tls = proxy_tls(IdentityHolder(IDENTITIES[REVIEWS]))
        self.caller = await RunningProxy.start(self.nursery, snapshot, network=self.network.machine(CALLER), tls=tls)
        self.client, self.address = self.caller.client, self.caller.address("virtualOutbound")
        return self

    async def start_proxy(self, host: str) -> RunningProxy:
        return await RunningProxy.start(
            self.nursery,
            self.snapshot,
            network=self.network.machine(host),
            tls=proxy_tls(IdentityHolder(IDENTITIES[RATINGS])),
            bindings=Bindings(names=(("virtualInbound", Binding(Address("", PORT))),)),
            **self.deps,
        )

    def call_directly(self) -> None:
        """The requests come from a client without a sidecar."""
        self.client, self.address = FakeClient(self.network.machine(CALLER), self.nursery), Address(FIRST, PORT)

    async def post(self, *, http2: bool = False) -> None:
        """Every second request has a body of unknown length, which a proxy forwards while it arrives."""
        number = next(self._numbers)
        body = b"%d" % number
        content = {"parts": [body]} if number % 2 else {"body": body}
        try:
            self.statuses[body] = (await self.client.request(self.address, "POST", "/", http2=http2, **content)).status
        except MeshdError as error:
            self.statuses[body] = error

    async def post_around(self, event) -> None:
        """A burst leaves idle and unused connections. Then requests begin at all steps of the event."""
        step = max(self.link.latency / 3, 0.001)
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(self.post)
        async with trio.open_nursery() as nursery:
            for number in range(24):
                nursery.start_soon(self.post)
                if number == 10:
                    nursery.start_soon(event, self)
                await trio.sleep(step)
            for _ in range(12):
                nursery.start_soon(self.post)
                await trio.sleep(DRAIN_TIMEOUT / 10)

    def check(self) -> None:
        assert {body: status for body, status in self.statuses.items() if status != 200} == {}
        assert Counter(each.body for app in self.apps for each in app.requests) == Counter(list(self.statuses))


async def stop(service: Service) -> None:
    await service.first.engine.drain()


async def hot_restart(service: Service) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.first.engine.hand_over)
        await trio.lowlevel.checkpoint()
        await trio.sleep(1e-9)
        await service.start_proxy(FIRST)


async def reload(service: Service) -> None:
    service.first.apply(attrs.evolve(service.snapshot, version="2"))


async def remove_listener(service: Service) -> None:
    service.first.apply(attrs.evolve(service.snapshot, version="2", listeners=()))


async def replace_chains(service: Service) -> None:
    [listener] = service.snapshot.listeners
    chains = tuple(attrs.evolve(each, name=f"new {each.name}") for each in listener.chains)
    service.first.apply(attrs.evolve(service.snapshot, version="2", listeners=(attrs.evolve(listener, chains=chains),)))


@pytest.mark.parametrize("event", [stop, hot_restart, reload, remove_listener, replace_chains])
@sweep()
@pytest.mark.sample(7)
async def test_no_post_is_lost_or_repeated_at_an_event(nursery, autojump_clock, link, event):
    service = await Service(nursery, link).start(FIRST, SECOND)
    await service.post_around(event)
    service.check()


@pytest.mark.parametrize("event", [stop, remove_listener])
@sweep(Link(0.3))
@pytest.mark.sample(1)
@pytest.mark.fast_sample(1)
async def test_an_event_may_meet_each_step_of_a_new_connection(nursery, autojump_clock, link, event):
    """Whole multiples of the latency meet a connection in the queue of the listener, or between two TLS messages."""
    for steps in range(3, 14):
        service = await Service(nursery, link).start(FIRST, SECOND)
        async with trio.open_nursery() as posts:
            for _ in range(3):
                posts.start_soon(service.post)
            await trio.sleep(steps * link.latency / 2)
            await event(service)
        service.check()


ENDS = {
    "idle": {"http_limits": HttpLimits(idle_timeout=2)},
    "age": {"limits": ProxyLimits(connection_age=2)},
    "count": {"http_limits": HttpLimits(max_requests=2)},
}


@pytest.mark.parametrize("end", ENDS)
@sweep()
@pytest.mark.sample(5)
async def test_no_post_is_lost_or_repeated_at_the_end_of_a_connection(nursery, autojump_clock, link, end):
    service = await Service(nursery, link, **ENDS[end]).start(FIRST)
    for step in range(-20, 6):
        await service.post()
        await trio.sleep(max(0, 2 + step * max(link.latency, 0.02) / 7))
    service.check()
    assert service.connections > 2


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("link", [Link(0.3), Link(0.3, mtls=True), Link(3, to_gateway=True)], ids=str)
@pytest.mark.parametrize("drain_timeout", [0, DRAIN_TIMEOUT])
async def test_a_post_that_arrives_after_the_stop_goes_to_another_instance(
    nursery, autojump_clock, link, drain_timeout
):
    service = await Service(nursery, attrs.evolve(link, latency=0)).start(FIRST, SECOND)
    while not service.apps[0].requests:
        await service.post()
    service.link = link
    for wire in service.network.wires:
        service.delay(wire)
    async with trio.open_nursery() as posts:
        for _ in range(6):
            posts.start_soon(service.post)
        await trio.sleep(0.01)
        await service.first.engine.drain(drain_timeout)
    service.check()
    assert len(service.apps[0].requests) == 1


@pytest.mark.parametrize("link", [Link(0.01), Link(0.01, http2=True)], ids=str)
async def test_a_post_that_is_aborted_at_the_deadline_is_not_repeated(nursery, autojump_clock, link):
    service = await Service(nursery, link).start(FIRST, SECOND)
    while not service.apps[0].requests:
        await service.post()
    service.apps[0].default = answer(delay=60)
    async with trio.open_nursery() as posts:
        for _ in range(4):
            posts.start_soon(service.post)
        await trio.sleep(1)
        await stop(service)
    assert 503 in service.statuses.values()
    assert sum(len(app.requests) for app in service.apps) == len(service.statuses)


async def test_no_post_reaches_an_application_that_is_about_to_stop(nursery, autojump_clock):
    async def stop_application(service):
        service.first.engine.stop_inbound()
        await trio.sleep(0.5)
        service.apps[0].stop()

    service = await Service(nursery, Link(0.01)).start(FIRST, SECOND)
    await service.post_around(stop_application)
    service.check()


@pytest.mark.parametrize("http2", [False, True])
async def test_a_client_without_a_sidecar_has_a_short_time_for_one_more_post(nursery, autojump_clock, http2):
    service = await Service(nursery, Link(0.2)).start(FIRST)
    service.call_directly()
    await service.post(http2=http2)
    async with trio.open_nursery() as stopping:
        stopping.start_soon(stop, service)
        await trio.sleep(0.1 if http2 else IDLE_GRACE - 0.3)
        await service.post(http2=http2)
    service.check()


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(("caller", "seconds"), [(None, 0), ("h1", 0.2), ("h2", 0.01), ("direct", IDLE_GRACE)])
async def test_an_idle_proxy_stops_quickly(nursery, autojump_clock, caller, seconds):
    service = await Service(nursery, Link(0.001, http2=caller == "h2")).start(FIRST)
    if caller == "direct":
        service.call_directly()
    if caller:
        await service.post()
    started = trio.current_time()
    await stop(service)
    assert trio.current_time() - started <= seconds + 1e-6


async def test_the_application_can_call_other_services_for_a_running_request(nursery, autojump_clock):
    service = Service(nursery, Link(0.01))
    calls = outbound(route(forward("db")), clusters=["db"], endpoints={"db": ["127.0.0.1:81"]})
    service.snapshot = attrs.evolve(
        SIDECAR,
        **{
            name: getattr(SIDECAR, name) + getattr(calls, name)
            for name in ("listeners", "route_tables", "clusters", "endpoints")
        },
    )
    first = (await service.start(FIRST)).first
    await first.upstream("127.0.0.1:81")

    async def call_database(stream, received):
        await trio.sleep(DRAIN_TIMEOUT - 2 * IDLE_GRACE)
        await answer((await first.client.get(first.address("virtualOutbound"))).status)(stream, received)

    service.apps[0].default = call_database
    async with trio.open_nursery() as posts:
        posts.start_soon(service.post)
        await trio.sleep(0.5)
        await stop(service)
    service.check()
