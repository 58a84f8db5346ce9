"""Developers' machines in a mesh in memory, with the real sidecar of ``meshd intercept``."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import attrs
import pytest
import trio

from meshd.agent.client import BootstrapTrust, Channel, ControlClient, ControlError, ControlPlaneRequest, bearer_headers
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.app.proxy.intercept import InterceptSettings, create_sidecar
from meshd.app.settings import ControlAccess
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.control.api.operator.credentials import OperatorStore
from meshd.control.api.operator.roles import Role
from meshd.net.address import Address
from meshd.net.memory import StaticResolver
from meshd.protocol.messages.intercepts import InterceptPlan, InterceptRequest
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.names import MARK_NAME, VIRTUAL_OUTBOUND
from meshd.testing import Mesh, respond
from meshd.testing.apps import DEFAULT_RESPONSE, AppEnvironment, FakeApp, Script
from meshd.testing.client import Call, Client
from meshd.testing.processes import API, ProxyProcess
from meshd.testing.responses import Answer

APPLICATION = Address("127.0.0.1", 5000)
ALLOWED = '{apiVersion: v1, kind: Namespace, metadata: {name: staging, labels: {meshd.dev/intercept: "true"}}}'
SITE = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: shop, namespace: staging}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 8080, name: http, protocol: HTTP}, hosts: [shop.example.com]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop, namespace: staging}
spec:
  hosts: [shop.example.com]
  gateways: [shop]
  http: [{timeout: 5s, route: [{destination: {host: web, port: {number: 80}}}]}]
"""
SHOP = "http://shop.example.com:8080"


def operators(mesh: Mesh) -> OperatorStore:
    return OperatorStore(mesh.control.state / "operators", mesh.wall_clock)


def audit(mesh: Mesh, prefix: str = "intercept_") -> list[dict[str, Any]]:
    records = map(json.loads, (mesh.control.state / "audit.log").read_text().splitlines())
    return [record for record in records if record["event"].startswith(prefix)]


class Laptop:
    """The machine of one operator."""

    sidecar: ProxyProcess
    settings: InterceptSettings

    def __init__(self, mesh: Mesh, name: str, script: Script = DEFAULT_RESPONSE, role: Role = Role.EDITOR) -> None:
        self._mesh, self.name = mesh, name
        machines = mesh._machines
        self.ip, self.machine = machines._machine()
        self.credential = operators(mesh).add(name, role)[1]
        self._client = Client(self.machine, machines._view)
        self.app = FakeApp(
            name, script, AppEnvironment(machines._nursery, self.machine, APPLICATION, machines._timers), self.call
        )
        self.app.start()

    @property
    def _roots(self) -> str:
        return (self._mesh.control.state / "ca" / "root.pem").read_text()

    @property
    def mark(self) -> dict[str, str]:
        return {"baggage": f"{MARK_NAME}={self.settings.mark}"}

    async def ask(
        self,
        method: str,
        path: str,
        message: object = None,
        *,
        identity: Identity | None = None,
        node: str = "",
        bearer: str = "",
    ) -> bytes:
        """Send any request to the control plane. Raises ControlError."""
        deps = AgentDependencies(self.machine, StaticResolver({}), Random(1), LocalKeyMaker(), self._mesh.wall_clock)
        client = ControlClient(AgentConfig(API, node), deps)
        client.holder.current = identity
        channel = Channel(client, lambda: None if identity else BootstrapTrust(self._roots))
        body = b"" if message is None else write(message, FORMAT)
        try:
            return (
                await channel.request(ControlPlaneRequest(method.encode(), path, body, bearer_headers(bearer)))
            ).body
        finally:
            channel.close()

    async def plan(self, service: str, namespace: str = "staging", port: int = 0, paths=()) -> InterceptPlan:
        await self._mesh.settled()
        request = InterceptRequest(service, namespace, port, paths)
        return read(InterceptPlan, await self.ask("POST", "/v1/intercept", request, bearer=self.credential))

    async def intercept(
        self, service: str, namespace: str = "staging", port: int = 0, *, paths=(), **settings
    ) -> Laptop:
        plan = await self.plan(service, namespace, port, paths)
        access = ControlAccess(f"https://{API}", self.credential, self._roots)
        request = InterceptRequest(service, namespace, port, paths)
        self.settings = InterceptSettings(request, plan, access, APPLICATION, **settings)

        def program(observer):
            return attrs.evolve(create_sidecar(self.settings), observers=(observer,))

        self.sidecar = ProxyProcess(self.name, program, self._mesh._machines.host(self.ip, self.name))
        self.sidecar.start()
        await self.sidecar.ready()
        with trio.fail_after(20):
            await self.sidecar.program.proxy.parts.status.accepts_traffic.wait()
        await self._mesh.settled()
        return self

    async def call(self, request: str, *, to: Address | None = None, **more: Any) -> Answer:
        return await self._client.send(
            Call.of(request, "", **more), to or self.sidecar.engine.addresses[VIRTUAL_OUTBOUND]
        )


async def forward_baggage(request):
    headers = {"baggage": request.headers["baggage"]} if "baggage" in request.headers else {}
    answer = await request.call("GET http://api/", headers=headers, timeout=4000)
    return respond(answer.status, answer.body)


async def open_shop(mesh: Mesh, *documents: str, site: str = SITE, **api):
    mesh.store.put("namespace.yaml", ALLOWED)
    mesh.apply(site, *documents)
    gateway = mesh.gateway(tunnels=True)
    mesh.service("web", forward_baggage, namespace="staging")
    await mesh.service("api", namespace="staging", **api)
    return gateway


async def server_of(mesh: Mesh, headers=(), request: str = "GET http://api/") -> str:
    return (await mesh.call("web", request, headers=headers)).text


async def verdict(mesh: Mesh, laptop: Laptop) -> list[dict]:
    return json.loads(await laptop.ask("GET", "/v1/verdict", bearer=laptop.credential))["lines"]


async def refusal(request) -> ControlError:
    with pytest.raises(ControlError) as caught:
        await request
    return caught.value


async def intercept_line(mesh: Mesh, laptop: Laptop) -> dict:
    (line,) = (each for each in await verdict(mesh, laptop) if each["part"] == "intercepts")
    return line
