"""A mesh on virtual time whose store is a directory, so that operators can change it."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.app.control import program as control_program
from meshd.app.control import stores
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.sources.files import PollingWatcher
from meshd.protocol.messages.operator import (
    ChangeRequest,
    SentText,
)
from meshd.protocol.messages.proxy import write
from meshd.testing import Mesh
from meshd.testing.config import MemoryStore

ANNA = Operator("anna", Role.EDITOR)
EVA = Operator("eva", Role.VIEWER)


@attrs.define
class Shop:
    """A mesh whose store is a directory, and its operators."""

    mesh: Mesh
    store: Path

    async def ask(self, question: str, asked: object = None, operator: Operator = ANNA) -> Any:
        """The answer's JSON."""
        changes = self.mesh.control.components.api.operator_handlers.changes
        assert changes is not None
        body = b"" if asked is None else write(asked)
        name, _, query = question.partition("?")
        return json.loads((await changes.answer(changes.by_name[name], body, operator, query)).body)

    async def apply(self, text: str, operator: Operator = ANNA, **how: Any) -> Any:
        return await self.ask("apply", ChangeRequest((SentText("sent.yaml", text),), **how), operator)

    async def restart(self, **settings: Any) -> None:
        """Start the control plane again, with other settings. It need not become ready."""
        changed = attrs.evolve(self.mesh.control.program.settings, **settings)
        self.mesh.control._make = lambda: control_program.ControlPlane(changed)
        await self.mesh.control.kill()
        self.mesh.control.start()

    async def said(self) -> str:
        """What the route lets the service say."""
        return (await self.mesh.call("productpage", "GET", "http://reviews:9080/")).headers.get("x-say", "")


Open = Callable[..., Awaitable[Shop]]


@pytest.fixture
def open_shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Open:
    store = tmp_path / "store"
    store.mkdir()

    async def open_it(mesh: Mesh, **settings: Any) -> Shop:
        monkeypatch.setattr(stores, "make_watcher", lambda _: PollingWatcher())
        monkeypatch.setattr(MemoryStore, "clean", True)
        shop = Shop(mesh, store)
        await shop.restart(store=store, **settings)
        await mesh.control.ready()
        await mesh.service("reviews")
        await mesh.service("productpage")
        return shop

    return open_it
