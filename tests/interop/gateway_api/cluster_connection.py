"""A client of the API server for one thread that sends many requests over one connection."""

from __future__ import annotations

import json
import ssl
from email.message import Message
from http.client import HTTPException, HTTPSConnection
from io import BytesIO
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit

import attrs

from tests.support.servers.kubernetes import ADMIN, Cluster


@attrs.frozen
class ConnectedCluster(Cluster):
    """``Cluster`` with a kept connection."""

    _kept: list[HTTPSConnection] = attrs.field(factory=list, eq=False)

    def ask(self, method: str, path: str, body: object = None, token: str = ADMIN) -> Any:
        """What the server answers; its errors are raised."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {token}", "content-type": kind}
        data = None if body is None else json.dumps(body)
        for connection in (*self._kept, None):
            try:
                return self._exchange(connection or self._connect(), method, path, data, headers)
            except (HTTPException, ConnectionError):
                self._kept.clear()
                if connection is None:
                    raise
        raise AssertionError("unreachable")

    def _connect(self) -> HTTPSConnection:
        url = urlsplit(self.server)
        context = ssl.create_default_context(cafile=str(self.authority))
        self._kept[:] = [HTTPSConnection(url.hostname or "", url.port, timeout=60, context=context)]
        return self._kept[0]

    def _exchange(
        self, connection: HTTPSConnection, method: str, path: str, data: str | None, headers: dict[str, str]
    ) -> Any:
        connection.request(method, path, data, headers)
        response = connection.getresponse()
        answer = response.read()
        if response.status >= 400:
            raise HTTPError(f"{self.server}{path}", response.status, answer.decode(), Message(), BytesIO(answer))
        return json.loads(answer)
