"""A caller's sidecar, the servers of one service with their sidecars, and the faults of these servers.

Everything between them is mutual TLS over memory; retries are those that the
compiler gives to a route of which nobody says anything.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import cache

import attrs
import trio

from meshd.certs.spiffe.svid import Identity
from meshd.config.compiler.routes import http
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, Wire
from meshd.protocol.snapshot.cluster import OutlierDetection, Peer, TlsMode, UpstreamTls
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.addresses import Binding, Bindings
from meshd.testing.machines import ProcessNetwork, unplugged, wires_of
from tests.support.builders.pki import RATINGS, REVIEWS, make_lasting_ca
from tests.support.builders.snapshots import cluster, endpoint, forward, inbound, outbound, route
from tests.support.builders.tls import IdentityHolder, proxy_tls
from tests.support.fakes.backends import Answer, Behaviour, FakeUpstream, answer, hang, reset
from tests.support.mesh.engine import EPOCH, RunningProxy

PROTOCOLS = ("HTTP/1.1", "HTTP/2", "gRPC")
APP = "127.0.0.1:9080"
INBOUND = "inbound|9080||"
WORK = 0.02
"""Seconds that an answer takes."""
FAR = 0.001
"""Seconds from one machine to the next."""
AS_PEOPLE_WRITE = OutlierDetection(consecutive_5xx=3, interval=1.0, base_ejection_time=2.0, max_ejection_percent=50)
"""Three errors, half of the hosts."""
DOWN = 1.0
"""Seconds."""


def _far(wire: Wire) -> None:
    """Bytes take their time, so that much is on its way when something happens."""
    wire.latency = FAR


@cache
def authority():
    """The mesh's."""
    return make_lasting_ca()


def issue(name: str) -> Identity:
    """A new certificate."""
    return authority().issue(name, not_before=EPOCH - 3600, not_after=EPOCH + 86400)


def working(protocol: str) -> Behaviour:
    """How a server that is well answers."""
    if protocol != "gRPC":
        return answer(delay=WORK)
    grpc = ((b"content-type", b"application/grpc"),)
    return answer(headers=grpc, trailers=((b"grpc-status", b"0"),), delay=WORK)


class Server:
    """A machine with an application and its sidecar; each can be killed and started for itself."""

    def __init__(self, nursery: trio.Nursery, network: MemoryNetwork, ip: str, protocol: str) -> None:
        self.ip = ip
        self.app: FakeUpstream
        self.proxy: RunningProxy
        self.well = working(protocol)
        self.certificate = IdentityHolder(issue(RATINGS))
        self._nursery = nursery
        self._machine = network.machine(ip)
        http2 = protocol != "HTTP/1.1"
        retry = http.inbound_retry_policy(None, grpc=protocol == "gRPC")
        self._snapshot = inbound(
            route(forward(INBOUND, retry=retry)),
            clusters=[cluster(INBOUND, http2=http2)],
            endpoints={INBOUND: [APP]},
        )
        self._sidecar = trio.CancelScope()
        self._sockets = ProcessNetwork(self._machine)

    async def start(self) -> None:
        """Both."""
        await self.start_app()
        await self.start_sidecar()

    async def start_app(self) -> None:
        """The application."""
        self.app = FakeUpstream(self.ip, self.well)
        await self._nursery.start(self.app.run, self._machine, Address.parse(APP))

    def kill_app(self) -> None:
        """The application: its connections are reset."""
        self.app.stop()

    async def start_sidecar(self) -> None:
        """The sidecar, with nothing left of the one before."""
        self._sidecar, self._sockets = trio.CancelScope(), ProcessNetwork(self._machine)
        await self._nursery.start(self._run_sidecar)

    def kill_sidecar(self) -> None:
        """The sidecar, as by kill -9."""
        self._sidecar.cancel()
        self._sockets.die()

    async def _run_sidecar(self, task_status: trio.TaskStatus[None]) -> None:
        bindings = Bindings(names=(("virtualInbound", Binding(Address("", 15006))),))
        with self._sidecar:
            async with trio.open_nursery() as process_nursery:
                self.proxy = await RunningProxy.start(
                    process_nursery,
                    self._snapshot,
                    network=self._sockets,
                    tls=proxy_tls(self.certificate),
                    bindings=bindings,
                )
                task_status.started()


@attrs.define
class Tally:
    """What callers got: the whole mutable state is this."""

    answered: int = 0
    lost: Counter[str] = attrs.field(factory=Counter)
    """Why, as the caller was told."""


class Fleet:
    """A caller, and servers that answer it."""

    def __init__(self, nursery: trio.Nursery, protocol: str, *, seed: int = 1) -> None:
        self.protocol = protocol
        self.network = MemoryNetwork()
        self.network.on_wire = _far
        self.rng = random.Random(seed)
        self.servers: list[Server] = []
        self.caller: RunningProxy
        self.certificate = IdentityHolder(issue(REVIEWS))
        self._nursery = nursery
        self._version = 0
        self.retry: RetryPolicy | None = http.outbound_retry_policy(None)
        self.outliers: OutlierDetection | None = None
        self.timeout = 0.0
        self.pause = 4 * WORK
        """The longest time between two calls of a caller."""

    async def start(self, count: int = 3) -> None:
        """Everybody."""
        for _ in range(count):
            await self.add()
        self.caller = await RunningProxy.start(
            self._nursery,
            self.snapshot(),
            network=self.network.machine("10.0.0.1"),
            tls=proxy_tls(self.certificate),
            rng=self.rng,
        )

    async def add(self) -> Server:
        """One more server; ``tell`` the caller of it."""
        ip = f"10.0.1.{len(self.servers) + 1 + self._version}"
        server = Server(self._nursery, self.network, ip, self.protocol)
        await server.start()
        self.servers.append(server)
        return server

    def snapshot(self) -> Snapshot:
        """What the caller's sidecar is to do, with the present servers."""
        self._version += 1
        tls = UpstreamTls(TlsMode.AUTO, sni="ratings", trust_domains=("cluster.local",))
        http2 = self.protocol != "HTTP/1.1"
        there = [
            endpoint(f"{each.ip}:15006", mtls=True, identity=RATINGS, peer=Peer("ratings-v1")) for each in self.servers
        ]
        return outbound(
            route(forward("ratings", retry=self.retry, timeout=self.timeout)),
            clusters=[cluster("ratings", http2=http2, tls=tls, outlier_detection=self.outliers)],
            endpoints={"ratings": there},
            version=str(self._version),
        )

    def tell(self) -> None:
        """The caller's sidecar learns of the present servers."""
        self.caller.apply(self.snapshot())

    async def call(self, method: str = "GET") -> Answer:
        """One request of the caller's application."""
        grpc = self.protocol == "gRPC"
        headers = ((b"content-type", b"application/grpc"), (b"te", b"trailers")) if grpc else ()
        return await self.caller.client.request(
            self.caller.address("virtualOutbound"),
            "POST" if grpc else method,
            "/ratings.Ratings/Get",
            headers=headers,
            http2=self.protocol != "HTTP/1.1",
        )

    async def under_load(self, happening: Callable[[], Awaitable[None]], *, callers: int = 4) -> Tally:
        """Call on and on while something happens, and some calls more; gives what came of it."""
        tally = Tally()
        over = trio.Event()

        async def ask() -> None:
            while not over.is_set():
                why = await self._ask()
                tally.answered += not why
                if why:
                    tally.lost[why] += 1
                await trio.sleep(self.rng.random() * self.pause)

        async with trio.open_nursery() as callers_nursery:
            for _ in range(callers):
                callers_nursery.start_soon(ask)
            await happening()
            over.set()
        return tally

    async def _ask(self) -> str:
        """Why a call got no answer, "" when it did."""
        try:
            got = await self.call()
        except MeshdError as error:
            return f"broken: {error}"
        status = (got.trailers and got.trailers.get(b"grpc-status")) or got.headers.get(b"grpc-status") or b"0"
        if got.status == 200 and status == b"0":
            return ""
        return f"{got.status} {got.header('x-meshd-reason')}"


Fault = Callable[[Fleet, Server], Awaitable[None]]


async def application_killed(_fleet: Fleet, server: Server) -> None:
    server.kill_app()
    await trio.sleep(DOWN)
    await server.start_app()


async def sidecar_killed(_fleet: Fleet, server: Server) -> None:
    server.kill_sidecar()
    await trio.sleep(DOWN)
    await server.start_sidecar()


async def machine_killed(_fleet: Fleet, server: Server) -> None:
    server.kill_sidecar()
    server.kill_app()
    await trio.sleep(DOWN)
    await server.start()


async def flapping(_fleet: Fleet, server: Server) -> None:
    """Up and down, faster than anybody could notice."""
    for _ in range(4):
        server.kill_app()
        await trio.sleep(DOWN / 8)
        await server.start_app()
        await trio.sleep(DOWN / 8)


async def connections_cut(fleet: Fleet, server: Server) -> None:
    """All of the machine's, its own between sidecar and application too."""
    for wire in wires_of(fleet.network, server.ip):
        wire.cut()
    await trio.sleep(DOWN)


async def drained(_fleet: Fleet, server: Server) -> None:
    """As by SIGTERM; a new sidecar follows."""
    await server.proxy.engine.drain(DOWN)
    await sidecar_killed(_fleet, server)


async def silent(fleet: Fleet, server: Server) -> None:
    """Off the network: nothing arrives, nothing is refused."""
    with unplugged(fleet.network, (server.ip,)):
        await trio.sleep(DOWN)


def behaving(behaviour: Behaviour) -> Fault:
    """The application does this with every request."""

    async def fault(_fleet: Fleet, server: Server) -> None:
        server.app.default = behaviour
        await trio.sleep(DOWN)
        server.app.default = server.well

    return fault


async def reconfigured(fleet: Fleet, server: Server) -> None:
    """The caller hears of the server's leaving and of its coming back, again and again, while it serves on."""
    everybody = fleet.servers
    for _ in range(5):
        fleet.servers = [each for each in everybody if each is not server]
        fleet.tell()
        await trio.sleep(DOWN / 10)
        fleet.servers = everybody
        fleet.tell()
        await trio.sleep(DOWN / 10)


async def rotated(fleet: Fleet, server: Server) -> None:
    """Both sides have new certificates, and every connection is made anew."""
    fleet.certificate.current = issue(REVIEWS)
    server.certificate.current = issue(RATINGS)
    await connections_cut(fleet, server)


NO_CALLER_NOTICES: dict[str, Fault] = {
    "application killed": application_killed,
    "sidecar killed": sidecar_killed,
    "machine killed": machine_killed,
    "flapping": flapping,
    "connections cut": connections_cut,
    "drained": drained,
    "reconfigured": reconfigured,
    "certificates rotated": rotated,
}
"""With the retries that every route has."""
WITH_A_RULE: dict[str, Fault] = {
    "silent": silent,
    "hangs": behaving(hang()),
    "resets": behaving(reset()),
    "fails": behaving(answer(503)),
    "slow": behaving(answer(delay=60.0)),
}
"""With retries on 5xx and a time for each try."""
