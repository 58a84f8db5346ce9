"""How the node agent of a Docker machine reaches its control plane, also one in a container of the same project."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from typing import Final, TypeVar

import attrs
import trio

from meshd.agent.client import Unreachable
from meshd.errors import ConnectionLost, MeshdError
from meshd.features.docker.capture.containers import COMPOSE_PROJECT, COMPOSE_SERVICE, networks_of
from meshd.features.docker.capture.engine import DockerEngine
from meshd.net.abc import Resolver
from meshd.net.http.client import HttpClient
from meshd.net.network import SocketNetwork
from meshd.net.timers import Timers
from meshd.net.unix import connect_unix
from meshd.protocol.messages.node import JoinRequest, JoinToken
from meshd.protocol.messages.proxy import BundleResponse, read, write
from meshd.units import MIB, SECONDS

T = TypeVar("T")

REQUEST_TIMEOUT: Final = 10 * SECONDS
RETRY_INTERVAL: Final = 0.1 * SECONDS


@attrs.frozen
class LocalControl:
    """The Unix socket in the state directory of a control plane. Its clients need no credential."""

    state: Path
    network: SocketNetwork
    timers: Timers

    async def wait_roots(self) -> str:
        """Wait until the control plane runs, and return its roots."""
        while True:
            with suppress(Unreachable):
                return (await self._request(BundleResponse, "/v1/bundle")).bundle
            await trio.sleep(RETRY_INTERVAL)

    async def create_token(self, node: str) -> str:
        """A join token for this machine.

        Raises:
            Unreachable: the control plane does not run, or refuses.
        """
        return (await self._request(JoinToken, "/v1/node/join", write(JoinRequest(node)))).token

    async def _request(self, kind: type[T], path: str, body: bytes = b"") -> T:
        socket = str(self.state / "control.sock")
        try:
            with closing(HttpClient(lambda _origin: connect_unix(self.network, socket), self.timers)) as client:
                url = f"http://localhost{path}"
                response = await client.request("POST" if body else "GET", url, timeout=REQUEST_TIMEOUT, body=body)
            if response.status == 200:
                return read(kind, response.body, limit=MIB, lenient=True)
        except MeshdError as error:
            raise Unreachable(f"{socket}: {error}") from error
        raise Unreachable(f"{socket}: {response.body[:300].decode(errors='replace')}")


@attrs.define(eq=False)
class ComposeResolver:
    """A ``Resolver`` that also knows the services of the agent's project. The agent is in none of their networks."""

    resolver: Resolver
    engine: DockerEngine
    project: str | None

    async def resolve(self, host: str) -> tuple[str, ...]:
        if self.project and "." not in host and ":" not in host:
            try:
                members = await self.engine.list_containers(f"{COMPOSE_SERVICE}={host}")
            except MeshdError as error:
                raise ConnectionLost(f"the engine does not respond: {error}") from error
            if named := [each for each in members if each["Labels"].get(COMPOSE_PROJECT) == self.project]:
                if addresses := tuple(found[0] for each in named for found in networks_of(each).values() if found):
                    return addresses
                raise ConnectionLost(f"the service {host} is not running: run `docker compose up -d {host}`")
        return await self.resolver.resolve(host)

    def report_failure(self, host: str, address: str) -> None:
        self.resolver.report_failure(host, address)
