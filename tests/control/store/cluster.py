"""An API server for operators' changes: a real one, whose answers are written down, or what it has answered once.

The same story is told to both. ``MESHD_RECORD=1 pytest -m slow`` beside this file writes ``recorded.json`` anew.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import trio

from meshd.config.documents.source import SourceSet
from meshd.control.sources.kubernetes.client import JSON, ApiServer
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.control.store.kubernetes.writer import ClusterStore
from meshd.control.store.plan import RecordingMemory
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service, ServiceError
from meshd.net.http.abc import ServerStream
from tests.support.fakes.backends import FakeUpstream, Received, answer
from tests.support.fakes.kubernetes import ADDRESS, SERVICE
from tests.support.fakes.services import serve_at

RECORDED = Path(__file__).with_name("recorded.json")
RESOURCES = (
    Resource("networking.istio.io", "v1", "virtualservices", "VirtualService"),
    Resource("gateway.networking.k8s.io", "v1", "httproutes", "HTTPRoute"),
)


class Listening(ApiServer):
    """Notes what is said, and lets the source know of it as a watch would."""

    def __init__(self, service: Callable[[], Service], context: ClientContext, cluster: Cluster) -> None:
        super().__init__(service, context)
        self.cluster = cluster

    async def exchange(
        self, method: str, path: str, value: object = None, kind: str = JSON, warn: Callable[[str], None] | None = None
    ) -> dict[str, Any]:
        warnings: list[str] = []
        try:
            content = await super().exchange(method, path, value, kind, warnings.append)
        except ServiceError as error:
            self.cluster.said.append([method, path, error.status, json.loads(error.body), []])
            raise
        for each in warnings if warn is not None else ():
            warn(each)
        self.cluster.said.append([method, path, 200, content, warnings])
        dry = "dryRun=All" in path or (isinstance(value, dict) and "dryRun" in value)
        if method != "GET" and not dry:
            self.cluster.tell(path, None if method == "DELETE" else json.loads(json.dumps(content)))
        return content


class Forgetful:
    """Remembers nothing over a restart."""

    def keep(self, found: SourceSet, _texts: object, _loader: object) -> SourceSet:
        return found

    def recall_entries(self, *_: object, **_names: object) -> tuple[()]:
        return ()

    def save(self) -> bool:
        return True


@attrs.define(eq=False)
class Cluster:
    """``do`` is what others do there meanwhile: nobody, where answers are played."""

    do: Callable[[str, str, Any], Any]
    said: list[list[Any]] = attrs.field(factory=list)
    texts: dict[str, bytes] = attrs.field(factory=dict)
    source: KubernetesSource = attrs.field(init=False)

    def open(self, service: Callable[[], Service], context: ClientContext) -> ClusterStore:
        recording = RecordingMemory(Forgetful(), str, lambda _, fresh: self.texts.update(fresh))
        self.source = KubernetesSource(service, context, last_good=recording)
        for resource in RESOURCES:
            self.source.objects.replace(resource, {})
        return ClusterStore(self.source, lambda: Listening(service, context, self), self, recording)

    def text(self, digest: str) -> bytes | None:
        return self.texts.get(digest)

    def tell(self, path: str, value: dict[str, Any] | None) -> None:
        (resource,) = (each for each in RESOURCES if f"/{each.name}/" in path)
        if value is not None:
            self.source.objects.put(resource, value)
            return
        name = path.partition("?")[0].rpartition("/")[2]
        self.source.objects.remove(resource, {"metadata": {"name": name, "namespace": "default"}})


async def play(nursery: trio.Nursery) -> tuple[Cluster, ClusterStore]:
    """What a server has answered once to the same questions."""
    left = json.loads(RECORDED.read_text(encoding="utf-8"))

    async def behave(stream: ServerStream, received: Received) -> None:
        asked = [received.method.decode(), received.target.decode().lstrip("/")]
        found = next(each for each in left if each[:2] == asked)
        left.remove(found)
        warnings = [(b"warning", f"299 - {json.dumps(each)}".encode()) for each in found[4]]
        await answer(found[2], json.dumps(found[3]).encode(), warnings)(stream, received)

    context = await serve_at(nursery, FakeUpstream(behaviour=behave), ADDRESS)
    cluster = Cluster(lambda *_: None)
    return cluster, cluster.open(lambda: SERVICE, context)


def keep(cluster: Cluster) -> None:
    """Write down what was said, if that is wanted."""
    if os.environ.get("MESHD_RECORD"):
        lines = ",\n".join(json.dumps(each) for each in cluster.said)
        RECORDED.write_text(f"[\n{lines}\n]\n", encoding="utf-8")
