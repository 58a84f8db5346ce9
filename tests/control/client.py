"""A client of the control plane's API that can be anybody, and send anything."""

from __future__ import annotations

import json
from collections.abc import Mapping
from random import Random
from typing import Any

import attrs

from meshd.certs.authority import Subject
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.crypto import LocalKeyMaker, make_key_and_request
from meshd.net.abc import Network
from meshd.net.address import Address
from meshd.net.memory import StaticResolver
from meshd.proxy.agent.client import (
    BootstrapTrust,
    Channel,
    ControlClient,
    ControlError,
    ControlPlaneRequest,
    Reply,
)
from meshd.proxy.agent.settings import AgentConfig, AgentDependencies
from tests.support.mesh.control import CONTROL, RunningControl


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
