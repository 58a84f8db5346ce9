"""What a real API server has answered (``recorded.json``, trimmed), played again to the source that reads it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import trio
from trio.testing import MockClock

from meshd.config.model.mesh import Mesh
from meshd.control.sources.kubernetes.kinds import REGISTRY_KINDS
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.net.clients.service import Service
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import ResponseHead
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.fakes.backends import FakeUpstream, Received, answer
from tests.support.fakes.kubernetes import ADDRESS
from tests.support.fakes.registries import SupervisedSource
from tests.support.fakes.services import serve_at

RECORDED: dict[str, Any] = json.loads(Path(__file__).with_name("recorded.json").read_text())
SERVED = {"v1": [("pods", "Pod"), ("nodes", "Node")], "discovery.k8s.io/v1": [("endpointslices", "EndpointSlice")]}
SERVICE = resource("Service", "web", "{ports: [{name: http, port: 80}]}")


class Recorded:
    """Answers as the server did; a watch of pods ends with the deletion that was seen then, once it is ``reported``."""

    def __init__(self) -> None:
        self.told = trio.Event()

    async def behave(self, stream: ServerStream, received: Received) -> None:
        target = received.target.decode()
        path, _, query = target.partition("?")
        name = path.rpartition("/")[2]
        if "watch=1" in query:
            await self._watch(stream, name)
            return
        status, body = 200, self._listed(path, name, query)
        if name == "nodes":
            status, body = RECORDED["forbidden"]["status"], RECORDED["forbidden"]["body"]
        await answer(status, json.dumps(body).encode())(stream, received)

    def _listed(self, path: str, name: str, query: str) -> Any:
        if path == "/apis":
            return {"groups": [{"name": "discovery.k8s.io", "versions": [{"version": "v1"}]}]}
        if name == "pods":
            return RECORDED["pods_rest" if "continue=" in query else "pods_page"]["body"]
        if name == "endpointslices":
            return RECORDED["slices"]["body"]
        kinds = SERVED.get(path.removeprefix("/apis/").removeprefix("/api/"), [])
        return {"resources": [{"name": each, "kind": kind, "verbs": ["list", "watch"]} for each, kind in kinds]}

    async def _watch(self, stream: ServerStream, name: str) -> None:
        await stream.respond(ResponseHead(200, length=None), end=False)
        if name == "pods":
            await self.told.wait()
            for event in RECORDED["watch"]["lines"]:
                await stream.send(json.dumps(event).encode() + b"\n")
        await trio.sleep_forever()


async def test_what_a_server_has_really_said(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    recorded = Recorded()
    context = await serve_at(nursery, FakeUpstream(behaviour=recorded.behave), ADDRESS)
    source = KubernetesSource(lambda: Service("the API server", f"http://{ADDRESS}"), context, watched=REGISTRY_KINDS)
    sets = (await SupervisedSource(source, nursery).start()).sets

    def endpoints() -> list[tuple[str, int, str]]:
        found = [entry.document for entry in sets[-1].entries if entry.document is not None]
        mesh = Mesh.of((*documents(SERVICE), *found))
        backends = dict(mesh.backends["web.default.svc.cluster.local", "default"])[80]
        return [(each.host, each.port, each.service_account) for each in backends]

    assert endpoints() == [("10.0.0.1", 8080, "web")]
    (finding,) = sets[-1].findings
    assert "meshd has no permission to list nodes of the core group" in finding.message
    recorded.told.set()
    await trio.sleep(1)
    # Its EndpointSlice still has it: of a pod that is gone nobody knows who it was.
    assert endpoints() == []
    assert {entry.file for entry in sets[-1].entries if "/Pod/" in entry.file} == {"kubernetes://default/Pod/web-2"}
