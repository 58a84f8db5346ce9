"""One real proxy whose configuration is compiled from YAML. It starts ten times as fast as a whole mesh."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs
import trio

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from tests.support.builders.documents import documents
from tests.support.builders.pki import REVIEWS
from tests.support.builders.resources import static_service
from tests.support.builders.tls import IdentityHolder, issue, proxy_tls
from tests.support.fakes.backends import FakeClient, FakeUpstream
from tests.support.mesh.engine import RunningProxy

HOST, CLIENT, APP, LOGIN = "10.0.0.2", "203.0.113.9", "10.0.0.2:9080", "10.0.0.9:80"
LOGIN_CLUSTER = "outbound|80||login.test"
CLOSED = 0
"""The status of a request whose connection the proxy has closed."""
SIDECAR = ProxyAttributes(labels=(("app", "web"),), address=HOST, app_ports=(9080,), app_host=HOST)
UNDECLARED = attrs.evolve(SIDECAR, namespace="other")
"""No service declares the protocol of its port, so it also accepts TCP."""
GATEWAY = ProxyAttributes("gateway", "istio-system", labels=(("istio", "ingressgateway"),))
SERVICES = documents(
    static_service("web.default.svc.cluster.local", HOST, number=9080)
    + static_service("login.test", "10.0.0.9").replace(
        '"login.test"', '"login.test", "login.default.svc.cluster.local"'
    )
)
OWN_IDENTITY = issue(REVIEWS)


@attrs.frozen(eq=False)
class Proxy:
    """The sidecar of ``web``, or a gateway before it. ``login`` is a server for keys and for authorization."""

    attributes: ProxyAttributes
    running: RunningProxy
    identity: IdentityHolder
    app: FakeUpstream
    login: FakeUpstream
    client: FakeClient

    def load(self, text: str) -> None:
        self.running.apply(compile_snapshot(Mesh.of((*SERVICES, *documents(text))), self.attributes))

    async def status(
        self, target: str = "/", headers: Mapping[str, str] = {}, *, method: str = "GET", port: int = 80, **more: Any
    ) -> int:
        """The status of a request from ``CLIENT``. Exactly the requests with 200 must reach the application."""
        address, before = self.address(port), len(self.app.requests)
        lines = [(name.encode(), value.encode()) for name, value in headers.items()]
        try:
            answer = await self.client.request(address, method, target, headers=lines, **{"host": "a.test", **more})
            status = answer.status
        except MeshdError:
            status = CLOSED
        assert len(self.app.requests) - before == (status == 200), status
        return status

    async def forwards(self, data: bytes = b"\0not HTTP", *, port: int = 9080) -> bool:
        """Whether bytes from ``CLIENT`` cause a request or a connection to the application. A sidecar captures them."""
        network, wires = self.running.network.network, []
        address = self.address(port)
        connection = await network.machine(CLIENT).connect(address)
        if self.attributes.kind != "gateway":
            connection.wire.captured_from = Address(HOST, port)
        network.on_wire, before = wires.append, len(self.app.requests)
        await connection.send(data)
        await trio.sleep(1)
        connection.close()
        return len(self.app.requests) > before or any(each.client.peer == Address(HOST, port) for each in wires)

    def address(self, port: int) -> Address:
        listener = f"0.0.0.0_{port}" if self.attributes.kind == "gateway" else "virtualInbound"
        return Address(HOST, self.running.address(listener).port)

    def received(self, name: str) -> str | None:
        """A header of the last request that reached the application."""
        value = self.app.requests[-1].headers.get(name.encode())
        return None if value is None else value.decode()


async def start_proxy(
    nursery: trio.Nursery,
    text: str,
    attributes: ProxyAttributes = SIDECAR,
    secrets: dict[str, Any] | None = None,
    **dependencies: Any,
) -> Proxy:
    network, identity = MemoryNetwork(), IdentityHolder(OWN_IDENTITY)
    running = await RunningProxy.start(
        nursery, network=network.machine(HOST), tls=proxy_tls(identity, secrets), **dependencies
    )
    app, login = await running.upstream(APP), FakeUpstream("login")
    await nursery.start(login.run, network.machine("10.0.0.9"), Address.parse(LOGIN))
    proxy = Proxy(attributes, running, identity, app, login, FakeClient(network.machine(CLIENT), nursery))
    proxy.load(text)
    return proxy


def logged_reasons(caplog):
    """The reasons in the log for requests that a default has refused or changed."""
    return [each.reason for each in caplog.records if each.name == "meshd.proxy.dependencies"]
