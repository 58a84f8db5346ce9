"""The Secrets of an API server, on simulated time. ``tests/control/replicas/kubernetes`` uses a real one."""

from __future__ import annotations

import json

import trio

from meshd.net.clients.service import ServiceError
from meshd.net.http.headers import ResponseHead
from tests.support.fakes.backends import answer, read_body


class FakeSecrets:
    """Lists and watches have only the Secret ``state``. ``exchange`` serves a client that needs no network."""

    def __init__(self) -> None:
        self._secrets, self._version, self._changed = {}, 0, trio.Event()

    async def exchange(self, method: str, path: str, value=None):
        name = value["metadata"]["name"] if value else path.rpartition("/")[2]
        before = self._secrets.get(name)
        if method in {"GET", "DELETE"}:
            if before is None:
                raise ServiceError("the API server", "has no such Secret", status=404)
            return before if method == "GET" else self._secrets.pop(name)
        if before and before["metadata"]["resourceVersion"] != value["metadata"].get("resourceVersion"):
            raise ServiceError("the API server", "has another version", status=409)
        self._version += 1
        self._secrets[name] = value | {
            "metadata": value["metadata"] | {"uid": name, "resourceVersion": str(self._version)}
        }
        self._changed.set()
        self._changed = trio.Event()
        return self._secrets[name]

    async def behave(self, stream, received) -> None:
        await read_body(stream, received)
        path, _, query = received.target.decode().partition("?")
        if "watch=" in query:
            await stream.respond(ResponseHead(200, length=None), end=False)
            while True:
                changed = self._changed
                await stream.send(json.dumps({"type": "MODIFIED", "object": self._secrets["state"]}).encode() + b"\n")
                await changed.wait()
        status, body = 200, {"metadata": {"resourceVersion": str(self._version)}, "items": [self._secrets.get("state")]}
        if not query:
            try:
                body = await self.exchange(received.method.decode(), path, json.loads(received.body or "null"))
            except ServiceError as error:
                status, body = error.status, {}
        await answer(status, json.dumps(body).encode())(stream, received)
