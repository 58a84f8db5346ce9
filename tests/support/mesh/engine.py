"""A proxy's engine with a snapshot that the test gives it, by default on a network in memory."""

from __future__ import annotations

import json
import math
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping

import attrs
import trio

from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.http.abc import ClientStream
from meshd.net.http.headers import RequestHead
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Bindings
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.engine import Engine
from meshd.proxy.limits import Memory, ProxyLimits
from meshd.telemetry.logs.writer import LogWriter
from meshd.telemetry.metrics.process import count_bugs
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.agreement import WatchedExchanges
from tests.support.builders.snapshots import A
from tests.support.fakes.backends import Answer, Behaviour, FakeClient, FakeUpstream, RawUpstream
from tests.support.fakes.connections import receive_until_closed

EPOCH = 1_800_000_000.0
MIB = 1024 * 1024
MEMORY_LIMITS = ProxyLimits(memory=100 * MIB)


class ListSink:
    """Keeps what is written."""

    def __init__(self) -> None:
        self.data = b""

    async def write(self, data: bytes) -> None:
        self.data += data

    def reopen(self) -> None: ...

    def close(self) -> None: ...


class NoTls:
    """For tests without TLS."""

    def chain(self, certificate: str) -> str:
        return ""

    def missing(self, tls: object) -> str:
        return "no TLS here"

    def examine(self, tls: object) -> str:
        return ""

    def reserve(self, secrets: int) -> None: ...

    def close_revoked(self) -> None: ...

    async def accept(self, connection: object, tls: object, server_name: str) -> None:
        raise AssertionError("no TLS here")

    async def connect(self, connection: object, tls: object, endpoint: object, **more: object) -> None:
        raise AssertionError("no TLS here")


def active_requests(engine: Engine) -> int:
    return sum(upstream.usage.active for upstream in engine.upstreams.values())


class RunningProxy:
    """One proxy with a client, its access log and its metrics. Made by ``start``."""

    def __init__(self, nursery: trio.Nursery, network: MemoryNetwork, **deps: object) -> None:
        self.nursery = nursery
        self.network = network
        self.sink = ListSink()
        self.registry = Registry()
        count_bugs(self.registry)
        self.log_writer = LogWriter(self.sink)
        self.timers = Timers()
        monitor = deps.pop("monitor", None)
        given: dict[str, object] = {
            "network": network,
            "resolver": StaticResolver({}),
            "rng": random.Random(1),
            "tls": NoTls(),
            "bindings": Bindings(),
            "limits": ProxyLimits(),
            "log_writer": self.log_writer,
            **deps,
        }
        self.engine = Engine(
            EngineDependencies(
                timers=self.timers,
                wall_clock=lambda: EPOCH + trio.current_time(),
                registry=self.registry,
                **given,  # type: ignore[arg-type]
            ),
            monitor,
        )
        self.engine.deps.backlog.running = WatchedExchanges()
        self.client = FakeClient(network, nursery)

    @classmethod
    async def start(
        cls,
        nursery: trio.Nursery,
        snapshot: Snapshot | None = None,
        *,
        network: MemoryNetwork | None = None,
        backends: Iterable[str] = (),
        **deps: object,
    ) -> RunningProxy:
        """A running engine with ``snapshot`` applied. ``backends`` respond with their addresses."""
        proxy = cls(nursery, network or MemoryNetwork(), **deps)
        nursery.start_soon(proxy.timers.run)
        await nursery.start(proxy.engine.run)
        if snapshot is not None:
            proxy.apply(snapshot)
        for address in backends:
            await proxy.upstream(address)
        return proxy

    def apply(self, snapshot: Snapshot) -> None:
        """Replace the configuration."""
        self.engine.commit(self.engine.prepare(snapshot))

    async def upstream(
        self, address: str, name: str = "", behaviour: Behaviour | None = None, **more: object
    ) -> FakeUpstream:
        """A backend at ``ip:port``."""
        fake = FakeUpstream(name or address, behaviour, **more)  # type: ignore[arg-type]
        await self.nursery.start(fake.run, more.pop("network", self.network), Address.parse(address))
        return fake

    async def raw_upstream(self, address: str, behave: Callable[..., Awaitable[None]]) -> RawUpstream:
        """A backend at ``ip:port`` that gives each connection to ``behave``."""
        fake = RawUpstream(behave)
        await self.nursery.start(fake.run, self.network, Address.parse(address))
        return fake

    def address(self, name: str = "0.0.0.0_80") -> Address:
        """Where to reach a listener from here."""
        bound = self.engine.addresses[name]
        return Address(bound.host or "127.0.0.1", bound.port)

    async def get(self, target: str = "/", **more: object):
        """A GET through the gateway."""
        return await self.client.get(self.address(), target, **more)

    def get_soon(self, nursery: trio.Nursery, count: int = 1) -> list[Answer]:
        """Send GETs in the background. The list gets their responses."""
        answers = []

        async def get() -> None:
            answers.append(await self.get())

        for _ in range(count):
            nursery.start_soon(get)
        return answers

    async def request(self, method: str, target: str, **more: object) -> Answer:
        return await self.client.request(self.address(), method, target, **more)

    async def connect(self, data: bytes = b"") -> Connection:
        """A new connection to the gateway, on which ``data`` was sent."""
        connection = await self.network.connect(self.address())
        if data:
            await connection.send(data)
        return connection

    async def connect_captured(self, listener: Address, destination: Address | None) -> Connection:
        """A connection that the kernel has redirected to a listener."""
        connection = await self.network.connect(listener)
        connection.wire.captured_from = destination
        return connection

    async def begin(self, head: RequestHead, body: bytes = b"", *, end: bool, http2: bool = False) -> ClientStream:
        """Send the start of a request to the gateway."""
        stream = (await self.client.connection(self.address(), http2=http2)).open()
        await stream.send_head(head, body, end=end)
        return stream

    async def logs(self) -> list[Mapping[str, object]]:
        """The access log so far."""
        await self.log_writer.flush()
        return [json.loads(line) for line in self.sink.data.decode().splitlines()]

    def sample(self, series: str) -> float:
        """The value of a series on the metrics page; 0 if it is missing."""
        lines = self.metrics().splitlines()
        return next((float(line.split()[-1]) for line in lines if line.startswith(f"{series} ")), 0)

    def metrics(self) -> str:
        """The metrics page."""
        return b"".join(self.registry.render()).decode()


@attrs.define
class FakeMemory:
    """Memory that a test sets."""

    used: int = 10 * MIB
    garbage: int = 0
    shrunk: int = 0

    def shrink(self) -> None:
        self.shrunk += 1
        self.used -= self.garbage
        self.garbage = 0

    @property
    def memory(self) -> Memory:
        return Memory(lambda: self.used, self.shrink)


async def send_raw(proxy: RunningProxy, data: bytes, *, end: bool = False, seconds: float = math.inf) -> bytes:
    """What the gateway sends back until it closes. ``end``: close the sending half first."""
    connection = await proxy.connect(data)
    if end:
        await connection.send_eof()
    return await receive_until_closed(connection, seconds)


async def with_backend(
    nursery: trio.Nursery, snapshot: Snapshot, behaviour: Behaviour | None = None, **deps: object
) -> tuple[RunningProxy, FakeUpstream]:
    """A proxy, and a backend at the address ``A``."""
    proxy = await RunningProxy.start(nursery, snapshot, **deps)
    return proxy, await proxy.upstream(A, behaviour=behaviour)
