"""A real sidecar in memory, with all ways to call through it, and servers that answer with their address."""

from __future__ import annotations

from contextlib import suppress
from functools import cache

import attrs
import trio

from meshd.app.proxy.binds import listener_name, with_binds
from meshd.app.settings import ServiceBind
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.dns.leases import AddressLeases
from tests.support.builders.tls import openssl_hello
from tests.support.mesh.engine import RunningProxy

OUTBOUND = Address("127.0.0.1", 15001)
REFUSED = "refused"

hello = cache(openssl_hello)


@attrs.frozen
class Call:
    """``way``: ``dns``, ``address``, ``bind``, ``connect`` or ``http_proxy``. ``named``: the Host header or server name."""

    way: str
    host: str
    port: int
    protocol: str = "tcp"
    named: str = ""

    @property
    def message(self):
        if self.protocol == "http":
            return f"GET / HTTP/1.1\r\nhost: {self.named}:{self.port}\r\n\r\n".encode()
        return hello(self.named) if self.protocol == "tls" else b"\0query\n"


@attrs.frozen
class Caller:
    proxy: RunningProxy
    binds: dict[tuple[str, int], ServiceBind]
    leases: AddressLeases | None

    @classmethod
    async def start(cls, nursery, calls, servers, *, dns):
        bound = dict.fromkeys((each.host, each.port) for each in calls if each.way == "bind")
        binds = {each: ServiceBind(*each, Address("127.0.0.1", 20000 + index)) for index, each in enumerate(bound)}
        bindings = Bindings(tuple((listener_name(each), Binding(each.address)) for each in binds.values()))
        proxy = await RunningProxy.start(nursery, bindings=bindings)
        for address in servers:
            nursery.start_soon(_serve, nursery, proxy.network.listen(address))
        return cls(proxy, binds, AddressLeases() if dns else None)

    def apply(self, snapshot):
        snapshot = with_binds(self.leases.adapt(snapshot) if self.leases else snapshot, self.binds.values())
        self.proxy.apply(snapshot)
        return snapshot

    def resolve(self, name):
        return self.leases.recording(self.proxy.engine.config.names()).find(name)[0]

    async def connect(self, call):
        if call.way in {"dns", "address"}:
            ip = self.resolve(call.host) if call.way == "dns" else call.host
            return await self.proxy.connect_captured(OUTBOUND, Address(ip, call.port))
        address = self.binds[call.host, call.port].address if call.way == "bind" else OUTBOUND
        connection = await self.proxy.network.connect(address)
        if call.way == "connect":
            target = f"{call.host}:{call.port}"
            await connection.send(f"CONNECT {target} HTTP/1.1\r\nhost: {target}\r\n\r\n".encode())
            assert (await connection.receive()).startswith(b"HTTP/1.1 200"), call
        return connection

    async def reached(self, call):
        return await answer(await self.connect(call), call)


async def answer(connection, call):
    """The address of the server that answers the message of a call."""
    with suppress(ConnectionLost), trio.move_on_after(1):
        await connection.send(call.message)
        return (await connection.receive()).partition(b"x-server: ")[2].partition(b"\r")[0].decode() or REFUSED
    return REFUSED


async def _serve(nursery, listener):
    async def respond(connection):
        with suppress(ConnectionLost):
            while await connection.receive():
                await connection.send(f"HTTP/1.1 204 OK\r\nx-server: {listener.address}\r\n\r\n".encode())

    while True:
        nursery.start_soon(respond, await listener.accept())
