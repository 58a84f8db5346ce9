"""A gateway and a sidecar with policies, before an application that writes down what reaches it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import attrs
import trio

from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.filters import FilterSpec
from tests.proxy.harness import Harness
from tests.robustness.recorder import Recorder
from tests.robustness.test_h2_attacks import Attack, answered, frames, having
from tests.robustness.test_http1_attacks import talk
from tests.support.builders.snapshots import forward, gateway, inbound, route

APP = "127.0.0.1:9080"
HOST = "10.0.0.2"
STRANGER = "203.0.113.9"
LISTENERS = {"gateway": "0.0.0.0_80", "sidecar": "virtualInbound"}


@attrs.frozen(eq=False)
class Door:
    """One proxy. Made by ``open_door``."""

    rig: Harness
    app: Recorder
    strangers: MemoryNetwork
    address: Address

    async def ask(
        self,
        target: bytes = b"/",
        *,
        http2: bool = False,
        method: bytes = b"GET",
        host: bytes = b"a.example",
        headers: Iterable[tuple[bytes, bytes]] = (),
    ) -> int:
        """The status of one request of a stranger; 0: none."""
        connection = await self.strangers.machine(STRANGER).connect(self.address)
        if http2:
            fields = having(*headers, method=method, path=target, authority=host)
            found = await answered(self.rig, frames(Attack("", fields)), connection)
            return next((status for status in found if isinstance(status, int)), 0)
        lines = b"".join(b"%b: %b\r\n" % each for each in headers)
        head = b"%b %b HTTP/1.1\r\nhost: %b\r\nconnection: close\r\n%b\r\n" % (method, target, host, lines)
        statuses, _ = await talk(self.rig, head, connection)
        return statuses[0] if statuses else 0


async def open_door(
    nursery: trio.Nursery, place: str, *filters: FilterSpec, http: Mapping[str, object] | None = None
) -> Door:
    """``place``: ``gateway`` or ``sidecar`` (which takes plaintext); ``http``: more of its ``HttpManager``."""
    if place == "gateway":
        snapshot = gateway(route(forward("app")), endpoints={"app": [APP]}, filters=filters, http=http)
    else:
        name = "inbound|9080||"
        snapshot = inbound(route(forward(name)), endpoints={name: [APP]}, permissive=True, filters=filters, http=http)
    network = MemoryNetwork()
    rig = await Harness.start(nursery, snapshot, network=network.machine(HOST))
    app = Recorder()
    await nursery.start(app.upstream.run, rig.network, Address.parse(APP))
    return Door(rig, app, network, Address(HOST, rig.address(LISTENERS[place]).port))
