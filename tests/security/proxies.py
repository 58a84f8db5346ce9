"""A gateway or a sidecar with policies, before an application that records what reaches it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import attrs
import trio

from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.filters import FilterSpec
from tests.support.builders.envoy_filters import security
from tests.support.builders.snapshots import forward, gateway, inbound, route
from tests.support.fakes.raw_http import H2Request, Recorder, frames, h2_fields, send_http1, send_http2
from tests.support.mesh.engine import RunningProxy

APP = "127.0.0.1:9080"
HOST = "10.0.0.2"
STRANGER = "203.0.113.9"
LISTENERS = {"gateway": "0.0.0.0_80", "sidecar": "virtualInbound"}
STRICT = security("PeerAuthentication", {"mtls": {"mode": "STRICT"}})


@attrs.frozen(eq=False)
class GuardedApp:
    """One proxy. Made by ``start_guarded``."""

    proxy: RunningProxy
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
            fields = h2_fields(*headers, method=method, path=target, authority=host)
            found = await send_http2(self.proxy, frames(H2Request("", fields)), connection)
            return next((status for status in found if isinstance(status, int)), 0)
        lines = b"".join(b"%b: %b\r\n" % each for each in headers)
        head = b"%b %b HTTP/1.1\r\nhost: %b\r\nconnection: close\r\n%b\r\n" % (method, target, host, lines)
        statuses, _ = await send_http1(self.proxy, head, connection)
        return statuses[0] if statuses else 0


async def start_guarded(
    nursery: trio.Nursery, role: str, *filters: FilterSpec, http: Mapping[str, object] | None = None
) -> GuardedApp:
    """``role``: ``gateway`` or ``sidecar`` (which takes plaintext); ``http``: more of its ``HttpManager``."""
    if role == "gateway":
        snapshot = gateway(route(forward("app")), endpoints={"app": [APP]}, filters=filters, http=http)
    else:
        name = "inbound|9080||"
        snapshot = inbound(route(forward(name)), endpoints={name: [APP]}, permissive=True, filters=filters, http=http)
    network = MemoryNetwork()
    proxy = await RunningProxy.start(nursery, snapshot, network=network.machine(HOST))
    app = Recorder()
    await nursery.start(app.upstream.run, proxy.network, Address.parse(APP))
    return GuardedApp(proxy, app, network, Address(HOST, proxy.address(LISTENERS[role]).port))
