"""The API server in memory answers like a real one."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from meshd.app.control.kubernetes.store import read_service
from meshd.app.process.runtime import open_dependencies
from meshd.certs.tls.clients import client_context
from meshd.control.sources.kubernetes.client import ApiServer
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.net.clients.service import Service, ServiceError
from tests.support.fakes.kubernetes import ADDRESS, PATHS, serve
from tests.support.servers.kubernetes import kubernetes, needs_kubernetes

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs_kubernetes]

SECRETS = Resource("", "v1", "secrets", "Secret")
DATA = {"tls.crt": "YQ==", "tls.key": "Yg=="}
CHANGED = {"tls.crt": "YQ==", "tls.key": "Yw=="}
"""A server sends no event for an object that stays the same."""
Change = Callable[[str, str], object]


def shape(value: Any) -> Any:
    """The names and types of a JSON value, and the values that have a fixed meaning."""
    if isinstance(value, dict):
        return {
            name: each if name in {"code", "reason", "status", "kind", "apiVersion", "type"} else shape(each)
            for name, each in value.items()
        }
    return [shape(each) for each in value] if isinstance(value, list) else type(value).__name__


def lacks(real: Any, other: Any) -> list[str]:
    """What a shape contains that a real one does not."""
    if isinstance(real, dict) and isinstance(other, dict):
        return [
            f"{name}.{each}" if name in real else name
            for name, value in other.items()
            for each in (lacks(real[name], value) if name in real else [""])
        ]
    if isinstance(real, list) and isinstance(other, list):
        return [
            *([f"{len(other)} members instead of {len(real)}"] if len(real) != len(other) else []),
            *(each for pair in zip(real, other, strict=False) for each in lacks(*pair)),
        ]
    return [] if real == other else [f"{other} instead of {real}"]


async def story(server: ApiServer, change: Change) -> dict[str, Any]:
    """The answers of a server to everything that a mesh requests."""

    async def get(path: str) -> Any:
        try:
            return await server.exchange("GET", path)
        except ServiceError as error:
            return {"answered": error.status, "body": json.loads(error.body)}

    for name in "abc":
        change("POST", name)
    found = {"list": await get("api/v1/secrets?limit=2"), "no type": await get("api/v1/nothings?limit=2")}
    after = found["list"]["metadata"]["continue"]
    found["rest"] = await get(f"api/v1/secrets?limit=2&continue={after.replace(' ', '%20')}")
    version = found["rest"]["metadata"]["resourceVersion"]
    change("PUT", "a")
    change("DELETE", "b")
    events: list[Any] = []
    found["events"] = events
    with trio.move_on_after(5):
        await server.watch(
            SECRETS,
            version,
            lambda kind, value: events.append({"type": kind, "object": value}),
            seconds=60,
            on_response=lambda: None,
        )
    return found


async def test_the_server_in_memory_answers_alike(tmp_path: Path, nursery: trio.Nursery) -> None:
    memory, world = await serve(nursery)

    def change_memory(method: str, name: str) -> None:
        if method == "DELETE":
            memory.delete("Secret", name)
        else:
            memory.put("Secret", name)

    theirs = await story(ApiServer(lambda: Service("the API server", f"http://{ADDRESS}"), world), change_memory)
    assert PATHS["Secret"] == "api/v1/secrets"
    with kubernetes(tmp_path) as real:

        def change(method: str, name: str) -> None:
            path = "/api/v1/namespaces/default/secrets" + ("" if method == "POST" else f"/{name}")
            real.ask(
                method,
                path,
                None
                if method == "DELETE"
                else {"metadata": {"name": name}, "data": DATA if method == "POST" else CHANGED},
            )

        async with open_dependencies() as outside:
            context = client_context(outside)
            ours = await story(ApiServer(lambda: read_service(str(real.kubeconfig()), os.environ), context), change)
    assert lacks(shape(ours), shape(theirs)) == []
