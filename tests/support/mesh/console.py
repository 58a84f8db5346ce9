"""Requests to the console's port of a simulated mesh."""

from __future__ import annotations

import json
from typing import Any

from meshd.control.api.operator.roles import Role
from meshd.testing import Mesh
from meshd.testing.processes import CONSOLE


class Console:
    """An editor's client."""

    def __init__(self, mesh: Mesh) -> None:
        _, credential = mesh.control.components.api.context.access.operators.add("anna", Role.EDITOR)
        self._headers = {"authorization": f"Bearer {credential}"}
        self._client = mesh.outsider()

    async def ask(self, path: str, /, **body: Any) -> tuple[int, Any]:
        method, content = ("POST", json.dumps(body)) if body else ("GET", "")
        answer = await self._client.call(
            method, f"http://localhost{path}", to=CONSOLE, headers=self._headers, body=content
        )
        return answer.status, json.loads(answer.body)
