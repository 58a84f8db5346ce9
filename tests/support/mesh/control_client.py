"""A client of the control plane's API that can be anybody, and send anything."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from random import Random
from typing import Any

import attrs
import trio

from meshd.agent.client import BootstrapTrust, Channel, ControlClient, ControlError, ControlPlaneRequest, Reply
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.certs.authority import Subject
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.crypto import LocalKeyMaker, make_key_and_request
from meshd.control.ca.signing.rotation import RotationSteps, rotation_steps
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import RequestHead
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.protocol.snapshot.filters import Quota, Quotas
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.limits import Allowance
from meshd.protocol.snapshot.root import Snapshot
from meshd.testing import Mesh
from tests.support.builders.leases import SEQUENCES
from tests.support.builders.snapshots import forward, inbound, route
from tests.support.mesh.control import CONTROL, OPERATORS, RunningControl, WallClock


@attrs.frozen
class Answer:
    status: int
    headers: Any
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def code(self) -> str:
        return str(self.json["code"])


class Client:
    """Speaks with one identity, or none."""

    def __init__(
        self,
        control: RunningControl,
        identity: Identity | None = None,
        network: Network | None = None,
        address: Address = CONTROL,
    ) -> None:
        clock = control.clock
        context = AgentDependencies(network or control.network, StaticResolver({}), Random(1), LocalKeyMaker(), clock)
        trust = BootstrapTrust(control.authority.bundle.pem, "cluster.local")
        client = ControlClient(AgentConfig(address, ""), context)
        client.holder.current = identity
        self.channel = Channel(client, lambda: None if identity else trust)

    async def ask(self, method: str, path: str, body: object = b"", **headers: str) -> Answer:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        headers = {"meshd_format": str(FORMAT), **headers}
        lines = tuple((name.replace("_", "-").encode(), value.encode()) for name, value in headers.items())
        exchange = ControlPlaneRequest(method.encode(), path, data, lines, 10_000_000, 100.0)
        try:
            reply: Reply = await self.channel.request(exchange)
        except ControlError as error:
            body_of = {"code": error.code, "message": str(error), "retry_after": error.retry_after}
            return Answer(error.status, {}, json.dumps(body_of).encode())
        return Answer(reply.status, reply.headers, reply.body)


def identity_of(
    control: RunningControl, account: str = "reviews", ttl: float = 0.0, namespace: str = "default"
) -> Identity:
    return control.authority.make_identity(Subject(f"spiffe://cluster.local/ns/{namespace}/sa/{account}"), ttl)


def request(**changes: Any) -> Mapping[str, Any]:
    return {"csr": make_key_and_request().csr_pem, **changes}


REGISTRATION = {"service": "reviews", "address": "10.0.0.5", "inbound_port": 15006, "app_port": 9080}


async def ask_operators(
    control: RunningControl,
    path: str,
    host: bytes = b"localhost:15014",
    *,
    method: bytes = b"GET",
    body: bytes = b"",
    origin: bytes = b"",
    credential: str = "",
    agent: str = "",
) -> tuple[int, bytes]:
    client = H1ClientConnection(await control.network.connect(OPERATORS))
    stream = client.open()
    request = RequestHead(method, path.encode(), host, length=len(body))
    if origin:
        request.headers.add(b"origin", origin)
    if agent:
        request.headers.add(b"user-agent", agent.encode())
    if credential:
        request.headers.add(b"authorization", b"Bearer " + credential.encode())
    await stream.send_head(request, body, end=True)
    head = await stream.receive_head()
    answer = b""
    while piece := await stream.body.receive():
        answer += piece
    client.close()
    return head.status, answer


BY = ("request.headers[x-api-key]",)
PLANS = Quota(Allowance("Quota default/plans", 100, period="day"), by=BY)


def counting(*quotas: Quota) -> Snapshot:
    return inbound(
        route(forward("app")), filters=(Quotas(quotas),), clusters=["app"], endpoints={"app": ["10.0.0.1:1"]}
    )


async def registered_client(control: RunningControl, account: str = "reviews", node: str = "one") -> Client:
    client = Client(control, identity_of(control, account))
    assert (await client.ask("PUT", "/v1/registration", REGISTRATION, meshd_node=node)).status == 200
    return client


def lease_request(*asks: dict[str, object], allowance: str = "Quota default/plans") -> dict[str, object]:
    return {"questions": [{"allowance": allowance, "asks": list(asks)}]}


async def lease(client: Client, node: str = "one", **content: object) -> Any:
    answer = await client.ask(
        "POST",
        "/v1/leases",
        lease_request({"key": "a", "holder": "1", "sequence": next(SEQUENCES), **content}),
        meshd_node=node,
    )
    (reply,) = answer.json["replies"]
    (found,) = reply["leases"]
    return found


def audit_lines(state: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (state / "audit.log").read_text().splitlines()]


def machine_client(control: RunningControl, name: str) -> Client:
    return Client(control, control.authority.make_identity(Subject(f"spiffe://cluster.local/meshd/node/{name}")))


def root_rotation(mesh: Mesh) -> RotationSteps:
    """As ``meshd ca rotate`` has them."""
    return rotation_steps(mesh.control.state, "cluster.local", mesh.wall_clock)


async def remove_by_force(mesh: Mesh) -> str:
    """Replace the root before any proxy has renewed its certificate. Returns the old root."""
    old = mesh.control.components.authority.bundle.roots[0]
    root_rotation(mesh).prepare()
    await mesh.sleep(10)
    root_rotation(mesh).activate()
    await mesh.sleep(6)
    root_rotation(mesh).forget(force=True)
    return old


async def start_control(directory: Path, nursery: trio.Nursery, **options: Any) -> RunningControl:
    """A control plane on a new network in memory."""
    control = RunningControl(MemoryNetwork(), directory / "control", WallClock(), **options)
    await control.start(nursery)
    return control
