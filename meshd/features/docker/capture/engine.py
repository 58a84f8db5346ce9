"""A client for the API of a Docker engine, at its Unix socket.

The paths have no version, so the engine uses its newest one. A fixed version would not work everywhere: Docker 20.10
supports at most 1.41, and Docker 29.0 at least 1.44. The client reads only members that all of these versions have.
"""

from __future__ import annotations

import json
import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

from meshd.errors import ConnectionLost, MeshdError
from meshd.features.docker.capture.containers import Container, Summary
from meshd.net.abc import Connection
from meshd.net.http.client import HttpClient, StreamingResponse
from meshd.net.network import SocketNetwork
from meshd.net.timers import Timers
from meshd.net.unix import connect_unix
from meshd.units import MIB, SECONDS

REQUEST_TIMEOUT: Final = 30 * SECONDS
MAX_RESPONSE_SIZE: Final = 64 * MIB
MIN_API_VERSION: Final = (1, 41)
"""That of Docker 20.10."""
EVENTS: Final = (
    *("create", "start", "kill", "die", "destroy", "rename", "update", "pause", "unpause", "health_status"),
    *("stop", "oom", "connect", "disconnect"),
)


class EngineError(MeshdError):
    """The engine has refused a request."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class DockerEngine:
    """The creator closes it. All requests raise ``MeshdError``."""

    def __init__(self, path: Path, network: SocketNetwork, timers: Timers) -> None:
        self._path, self._network = path, network
        self._http = HttpClient(lambda _origin: self._connect(), timers)
        self.second_path: Path | None = None
        """For a socket that is mounted as a file. The mount keeps the old socket when the engine restarts."""

    async def _connect(self) -> Connection:
        try:
            return await connect_unix(self._network, str(self._path))
        except ConnectionLost:
            if self.second_path is None:
                raise
        return await connect_unix(self._network, str(self.second_path))

    def close(self) -> None:
        """Close the idle connections."""
        self._http.close()

    async def request(self, method: str, path: str, body: object = None, *, wait: float = REQUEST_TIMEOUT) -> Any:
        """Send a request, and return the JSON of its response."""
        response = await self._http.request(
            method,
            f"http://docker{path}",
            timeout=wait,
            headers=(("content-type", "application/json"),),
            body=b"" if body is None else json.dumps(body).encode(),
            max_body=MAX_RESPONSE_SIZE,
        )
        parsed = _parse(response.body or b"{}")
        if response.status >= 400:
            raise EngineError(response.status, str(parsed.get("message", response.status)))
        return parsed

    async def attempt(self, method: str, path: str, body: object = None, *, wait: float = REQUEST_TIMEOUT) -> Any:
        """As ``request``. Returns None if the object does not exist, or another change of it is in progress."""
        try:
            return await self.request(method, path, body, wait=wait)
        except EngineError as error:
            if error.status not in {404, 409}:
                raise
            return None

    async def list_containers(self, label: str = "") -> list[Summary]:
        """The summaries of all containers or those with a label, also of stopped ones, the oldest first."""
        query = urlencode({"all": 1, "filters": json.dumps({"label": [label]} if label else {})})
        listed = await self.request("GET", f"/containers/json?{query}")
        found = ({**each, "Labels": each.get("Labels") or {}} for each in listed)
        return sorted(found, key=lambda each: (each["Created"], each["Id"]))

    async def inspect_running(self, name: str) -> Container | None:
        """As ``inspect``, but also None if the container does not run."""
        container = await self.inspect(name)
        return container if container is not None and container.pid else None

    async def inspect(self, name: str) -> Container | None:
        """A container by its name or ID. If it is starting, the engine responds after the start."""
        response = await self.attempt("GET", f"/containers/{quote(name)}/json")
        return None if response is None else Container.of(response)

    async def remove(self, name: str) -> None:
        """Kill and remove a container, if it exists."""
        await self.attempt("DELETE", f"/containers/{quote(name)}?force=1&v=1")

    @asynccontextmanager
    async def follow_log(self, identifier: str, since: str) -> AsyncIterator[StreamingResponse]:
        """The output of a container from a Unix time until its end, in frames that begin with a timestamp."""
        query = urlencode({"follow": 1, "stdout": 1, "stderr": 1, "timestamps": 1, "since": since})
        url = f"http://docker/containers/{identifier}/logs?{query}"
        async with self._http.stream("GET", url, timeout=math.inf) as response:
            if response.status != 200:
                raise EngineError(response.status, f"the request for a log returned status {response.status}")
            yield response

    async def watch(self, on_open: Callable[[], None], on_event: Callable[[Mapping[str, Any]], None]) -> None:
        """Report events until the engine ends the stream.

        The engine keeps only its last 256 events, and none over a restart. So the caller reads all containers again
        after ``on_open``.
        """
        query = urlencode({"filters": json.dumps({"type": ["container", "network"], "event": EVENTS})})
        async with self._http.stream("GET", f"http://docker/events?{query}", timeout=math.inf) as response:
            if response.status != 200:
                raise EngineError(response.status, f"the request for events returned status {response.status}")
            on_open()
            tail = b""
            while piece := await response.receive():
                *lines, tail = (tail + piece).split(b"\n")
                for line in filter(None, lines):
                    on_event(_parse(line))


def _parse(text: bytes) -> Any:
    try:
        return json.loads(text)
    except ValueError as error:
        raise MeshdError(f"the response is not JSON: {text[:80]!r}") from error


def refusal_of(version: Mapping[str, Any], info: Mapping[str, Any]) -> str:
    """Why meshd cannot capture the containers of an engine; "" if it can. The arguments are ``/version`` and ``/info``."""
    options = " ".join(info.get("SecurityOptions") or ())
    if any("podman" in each.get("Name", "").lower() for each in version.get("Components") or ()):
        return "Podman is not supported: use Docker Engine, or start the sidecars yourself"
    if "name=rootless" in options:
        return "rootless Docker is not supported: use Docker Engine as root, or start the sidecars yourself"
    if "name=userns" in options:
        return "userns-remap is not supported: remove it from daemon.json, or start the sidecars yourself"
    # Its AppArmor profile lets no container start with no-new-privileges (bug 1908448 of snapd).
    is_snap = info.get("DockerRootDir", "").startswith("/var/snap/") or "Ubuntu Core" in info.get("OperatingSystem", "")
    if is_snap and "name=apparmor" in options:
        return "Docker's snap package is not supported: install the package docker.io or docker-ce instead"
    if tuple(map(int, version["ApiVersion"].split("."))) < MIN_API_VERSION:
        return f"Docker {version.get('Version')} is too old: use 20.10 or newer"
    return ""
