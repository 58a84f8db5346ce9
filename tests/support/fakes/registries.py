"""Agents of Consul and Nomad in memory that respond as the real ones do, and a runner for sources."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, Self
from urllib.parse import parse_qs, parse_qsl, urlsplit

import trio
import trio.testing

from meshd.config.documents.merge import MergeResult
from meshd.config.documents.source import Source, SourceSet
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.supervisor import SourceStatus, State, Supervisor
from meshd.net.address import Address
from meshd.net.http.abc import ServerStream
from meshd.net.memory import MemoryNetwork
from tests.support.fakes.backends import FakeUpstream, Received, answer

ADDRESS = Address("10.0.0.1", 8500)


class SupervisedSource:
    """Runs a source as a control plane does. ``sets`` has its publications, and ``merged`` what was in force."""

    def __init__(self, source: Source, nursery: trio.Nursery) -> None:
        self.source, self._nursery = source, nursery
        self.sets: list[SourceSet] = []
        self.merged: list[MergeResult] = []
        self._merger = SourceMerger(lambda merged, _: self.merged.append(merged))
        self._supervisor = Supervisor([source], self._accept, wall_clock=time.time, rng=Random(2))

    def _accept(self, found: SourceSet) -> None:
        self.sets.append(found)
        self._merger.accept(found)

    async def start(self, seconds: float = 1) -> Self:
        self._nursery.start_soon(self._merger.run)
        self._nursery.start_soon(self._supervisor.run)
        await trio.sleep(seconds)
        return self

    async def stop(self) -> None:
        self._supervisor.remove(self.source.name)
        await trio.testing.wait_all_tasks_blocked()

    async def accept_loss(self) -> None:
        await self._supervisor.accept_loss(self.source.name)

    @property
    def status(self) -> SourceStatus:
        return self._supervisor.status[self.source.name]

    @property
    def state(self) -> tuple[State, str]:
        return self.status.state, self.status.problem

    @property
    def called(self) -> set[str]:
        """The healthy instances that are in force."""
        documents = self.merged[-1].documents if self.merged else ()
        return {each.name.partition(".")[0] for each in documents if each.kind == "WorkloadEntry" and not each.status}


def entry(service: str, number: int, status: str = "passing", node_id: str = "") -> dict[str, Any]:
    """An instance, as ``health/service`` tells it."""
    return {
        "Node": {"ID": node_id, "Node": "here", "Address": "10.0.0.7", "Datacenter": "dc1"},
        "Service": {"ID": f"{service}-{number}", "Service": service, "Tags": [], "Meta": None, "Port": 9000 + number},
        "Checks": [{"CheckID": "c", "Name": "alive", "Status": status, "ServiceName": service}],
    }


class Consul:
    """``services`` has what is registered; ``refuse`` statuses by the beginning of a path."""

    def __init__(self, network: MemoryNetwork, nursery: trio.Nursery) -> None:
        self.index = 100
        self._checks_changed = 0
        """The number of changes that have not affected the catalog."""
        self.services: dict[str, dict[int, str]] = {"consul": {}}
        self.refuse: dict[str, tuple[int, str]] = {}
        self.headers: list[tuple[bytes, bytes]] = []
        self.hidden_from: Callable[[str], set[str] | None] = lambda _: set()
        """The hidden services for a token; None: all."""
        self.hidden_instances: set[str] = set()
        self.marks = True
        self.node_id = "first"
        self.upstream = FakeUpstream()
        self._changed = trio.Event()
        self._network = network
        self._nursery = nursery

    async def start(self) -> None:
        self.upstream = FakeUpstream(behaviour=self._behave)
        await self._nursery.start(self.upstream.run, self._network, ADDRESS)

    def put(self, service: str, number: int, status: str = "passing") -> None:
        self.services.setdefault(service, {})[number] = status
        self.tell()

    def check(self, service: str, number: int, status: str) -> None:
        """Change only the status of an instance."""
        self._checks_changed += 1
        self.put(service, number, status)

    def _index_of(self, path: str) -> int:
        return self.index - self._checks_changed if path == "catalog/services" else self.index

    def remove(self, service: str, numbers: Iterable[int] = ()) -> None:
        for number in numbers:
            del self.services[service][number]
        if not self.services[service] or not numbers:
            del self.services[service]
        self.tell()

    def tell(self) -> None:
        self.index += 1
        self._changed.set()
        self._changed = trio.Event()

    def hide(self, *services: str, marked: bool = True) -> None:
        """Take rights from the token; "" is for all services."""
        self.hidden_from, self.marks = lambda _: None if "" in services else set(services), marked
        self.tell()

    def show(self, *, quietly: bool = False) -> None:
        """Give all rights back; ``quietly``: without a new index, as Consul does."""
        self.hidden_from = lambda _: set()
        if not quietly:
            self.tell()

    def asked(self, part: str) -> list[str]:
        return [target for each in self.upstream.requests if part in (target := each.target.decode())]

    async def _behave(self, stream: ServerStream, received: Received) -> None:
        parts = urlsplit(received.target.decode())
        query = {name: each[0] for name, each in parse_qs(parts.query).items()}
        path = parts.path.removeprefix("/v1/")
        for begin, (status, words) in self.refuse.items():
            if path.startswith(begin):
                await answer(status, words.encode())(stream, received)
                return
        if "index" in query:
            with trio.move_on_after(float(query["wait"].removesuffix("s")) * 17 / 16):
                while self._index_of(path) <= int(query["index"]):
                    await self._changed.wait()
        whole = self._answer(path)
        shown = self._filter(path, whole, (received.headers.get(b"x-consul-token") or b"").decode())
        headers = [(b"x-consul-index", str(self._index_of(path)).encode()), *self.headers]
        if self.marks and shown != whole:
            headers.append((b"x-consul-results-filtered-by-acls", b"true"))
        await answer(200, json.dumps(shown).encode(), headers)(stream, received)

    def _filter(self, path: str, whole: Any, token: str) -> Any:
        hidden = self.hidden_from(token)
        if path == "catalog/services":
            return {name: tags for name, tags in whole.items() if hidden is not None and name not in hidden}
        if path.startswith("health/service/"):
            services = ((each, each["Service"]) for each in whole)
            return [
                each
                for each, service in services
                if hidden is not None
                and service["Service"] not in hidden
                and service["ID"] not in self.hidden_instances
            ]
        return whole

    def _answer(self, path: str) -> object:
        if path == "catalog/services":
            return {name: [] for name in self.services}
        if path == "health/state/critical":
            return [
                {"Node": "here", "CheckID": f"c{number}", "ServiceName": name}
                for name, each in self.services.items()
                for number, status in each.items()
                if status == "critical"
            ]
        name = path.removeprefix("health/service/")
        return [entry(name, number, status, self.node_id) for number, status in self.services.get(name, {}).items()]


def registration(allocation: str, port: int = 23621, tags: list[str] | None = None) -> dict[str, Any]:
    """An instance with the fields that Nomad 1.11 sends and meshd reads."""
    place = {"Address": "10.0.0.7", "Port": port, "Datacenter": "dc1", "NodeID": "b342335a-5aad"}
    return {"AllocID": allocation, "Tags": tags, **place}


class Nomad:
    """An agent with the service ``web``, and the source that reads it. Without rights, it responds as Nomad 1.11."""

    supervisor: Supervisor

    def __init__(self) -> None:
        self.checks = {"a": "success", "b": "success"}
        """The status of each allocation's check; "unreachable" gives no response, and "old" gives 404."""
        self.index, self.allowed, self.broken = 10, True, False
        self.keys = ["first"]
        self.changed = trio.Event()
        self.upstream = FakeUpstream(behaviour=self._behave)
        self.sets: list[SourceSet] = []

    @property
    def status(self) -> SourceStatus:
        return self.supervisor.status["nomad://"]

    def called(self, at: int = -1) -> set[str]:
        documents = (each.document for each in self.sets[at].entries if each.document is not None)
        return {each.name.split("-")[1] for each in documents if each.kind == "WorkloadEntry" and not each.status}

    def register(self, **checks: str) -> None:
        self.checks = checks
        self.index += 1
        self.changed.set()
        self.changed = trio.Event()

    async def _behave(self, stream: ServerStream, received: Received) -> None:
        url = urlsplit(received.target.decode())
        query, path = dict(parse_qsl(url.query)), url.path.split("/")[2:]
        if path == ["jwks.json"]:
            keys = json.dumps({"keys": [{"kid": each} for each in self.keys]})
            await answer(200 if self.keys else 404, keys.encode())(stream, received)
            return
        if int(query.get("index", 0)) >= self.index:
            with trio.move_on_after(float(query["wait"].removesuffix("s"))):
                await self.changed.wait()
        status, body = await self._response(path, query["namespace"])
        index = str(self.index if self.allowed else 0).encode()
        await answer(status, json.dumps(body).encode(), [(b"x-nomad-index", index)])(stream, received)

    async def _response(self, path: list[str], namespace: str) -> tuple[int, object]:
        if self.broken:
            return 500, "No cluster leader"
        if not self.allowed:
            return (200, []) if namespace == "*" else (403, "Permission denied")
        if path == ["services"]:
            return 200, [{"Namespace": "default", "Services": [{"ServiceName": "web"}]}] if self.checks else []
        if path[0] == "service":
            return 200, [registration(name, 9000 + ord(name)) for name in self.checks]
        check = self.checks.get(path[2], "old")
        if check == "unreachable":
            await trio.sleep(600)
        return (404, "") if check == "old" else (200, {"1": {"Check": "up", "Service": "web", "Status": check}})
