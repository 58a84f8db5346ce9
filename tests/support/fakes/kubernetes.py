"""Kubernetes API servers on a network in memory, and a source that reads one."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import parse_qs, urlsplit

import trio

from meshd.control.sources.kubernetes.shortages import CONTROLLERS
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import ResponseHead
from meshd.net.memory import MemoryNetwork
from tests.support.fakes.backends import FakeUpstream, Received, answer
from tests.support.fakes.registries import SupervisedSource
from tests.support.fakes.services import client_context

ADDRESS = Address("10.0.0.1", 6443)
SERVICE = Service("the API server", f"http://{ADDRESS}")
PATHS = {
    "VirtualService": "apis/networking.istio.io/v1/virtualservices",
    "AuthorizationPolicy": "apis/security.istio.io/v1/authorizationpolicies",
    "Service": "api/v1/services",
    "Secret": "api/v1/secrets",
    "Pod": "api/v1/pods",
    **{kind: f"apis/apps/v1/{kind.lower()}s" for kind in CONTROLLERS},
}
SPECS: dict[str, dict[str, Any]] = {
    "VirtualService": {"spec": {"hosts": ["reviews"], "http": [{"route": [{"destination": {"host": "reviews"}}]}]}},
    "AuthorizationPolicy": {"spec": {}},
    "Service": {"spec": {"ports": [{"port": 80}]}},
    "Secret": {"data": {"tls.crt": "YQ==", "tls.key": "Yg=="}},
    "Pod": {"spec": {"nodeName": "worker"}, "status": {"podIP": "10.0.0.1"}},
}

REASONS = {
    401: "Unauthorized",
    403: "Forbidden",
    404: "NotFound",
    410: "Expired",
    429: "TooManyRequests",
    500: "InternalError",
    503: "ServiceUnavailable",
}


def status(code: int, message: str) -> dict[str, Any]:
    """An error as an API server reports it."""
    content = {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": message}
    return content | {"reason": REASONS.get(code, "BadRequest"), "code": code}


class ApiServer:
    """As much of one as a mesh asks for. ``refuse`` has statuses by the end of a path or by a verb and it.

    ``headers`` are those of refusals. Clients must send a ``continue`` token with the same parameters (Kubernetes, "API
    Concepts"). ``test_source_real.py`` compares it with a real one.
    """

    def __init__(self, network: MemoryNetwork, nursery: trio.Nursery) -> None:
        self.objects: dict[str, dict[str, Any]] = {path: {} for path in PATHS.values()}
        self.history: list[tuple[int, str, dict[str, Any]]] = []
        self.version = 100
        self.uid = "first"
        """That of the Namespace kube-system."""
        self.oldest = 0
        self.page = 2
        self.refuse: dict[str, int] = {}
        self.headers: tuple[tuple[bytes, bytes], ...] = ()
        self.failed_checks: tuple[str, ...] = ()
        """The checks of ``readyz`` that fail."""
        self.changed = trio.Event()
        self.ending: str | None = None
        self._network = network
        self._nursery = nursery

    async def start(self) -> None:
        self.upstream = FakeUpstream(behaviour=self.behave)
        await self._nursery.start(self.upstream.run, self._network, ADDRESS)

    def asked(self, part: str) -> list[str]:
        """The matching requests, without the regular checks of the cluster's identity."""
        targets = (each.target.decode() for each in self.upstream.requests)
        return [each for each in targets if part in each and "kube-system" not in each]

    def put(self, kind: str, name: str, **fields: Any) -> None:
        known = name in self.objects[PATHS[kind]]
        self._tell("MODIFIED" if known else "ADDED", kind, name, {**SPECS.get(kind, {}), **fields})

    def delete(self, kind: str, name: str) -> None:
        self._tell("DELETED", kind, name, {})

    def _tell(self, event: str, kind: str, name: str, fields: dict[str, Any]) -> None:
        self.version += 1
        path = PATHS[kind]
        value = {"metadata": {"name": name, "namespace": "default", "uid": name, "resourceVersion": str(self.version)}}
        value |= fields
        if event == "DELETED":
            del self.objects[path][name]
        else:
            self.objects[path][name] = value
        self.history.append((self.version, path, {"type": event, "object": value}))
        self.wake()

    def end_watches(self, plural: str) -> None:
        """End the running watches of a type; "": of all."""
        self.ending = plural
        self.wake()

    def wake(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def behave(self, stream: ServerStream, received: Received) -> None:
        parts = urlsplit(received.target.decode())
        path, query = parts.path.strip("/"), {name: each[0] for name, each in parse_qs(parts.query).items()}
        verb = next((each for each in ("watch", "continue") if each in query), "list")
        plural = path.rpartition("/")[2]
        code = self.refuse.get(f"{verb} {plural}") or self.refuse.get(plural)
        if code:
            await answer(code, json.dumps(status(code, f"{plural}: no")).encode(), self.headers)(stream, received)
        elif path == "readyz" and self.failed_checks:
            lines = ["[+]ping ok", *(f"[-]{each} failed: reason withheld" for each in self.failed_checks)]
            await answer(500, "\n".join([*lines, "readyz check failed", ""]).encode())(stream, received)
        elif verb == "watch":
            await self._watch(stream, path, int(query["resourceVersion"]))
        else:
            made = self._answer(path, query)
            code = made.get("code", 200) if isinstance(made, dict) else 200
            await answer(code, json.dumps(made).encode())(stream, received)

    def _answer(self, path: str, query: dict[str, str]) -> object:
        if path == "readyz":
            return "ok"
        if query.get("fieldSelector") == "metadata.name=kube-system":
            namespace = {"metadata": {"name": "kube-system", "uid": self.uid}}
            return {"metadata": {"resourceVersion": str(self.version)}, "items": [namespace]}
        if path == "apis":
            groups = {each.split("/")[1]: each.split("/")[2] for each in self.objects if each.startswith("apis/")}
            return {"groups": [{"name": name, "versions": [{"version": each}]} for name, each in groups.items()]}
        if path not in self.objects:
            if path not in {each.rpartition("/")[0] for each in PATHS.values()}:
                return status(404, "the server could not find the requested resource")
            kinds = {each.rpartition("/")[2]: kind for kind, each in PATHS.items() if each.rpartition("/")[0] == path}
            served = {name: kind for name, kind in kinds.items() if PATHS[kind] in self.objects}
            verbs = ["get", "list", "watch"]
            return {"resources": [{"name": name, "kind": kind, "verbs": verbs} for name, kind in served.items()]}
        begin, limit, version = (
            int(each) for each in query.get("continue", f"0 {query['limit']} {self.version}").split()
        )
        if version < self.oldest:
            return status(410, "The provided continue parameter is too old")
        assert str(limit) == query["limit"], "a continue token with other parameters"
        items = list(self.objects[path].values())
        end = begin + min(self.page, limit)
        metadata = {"resourceVersion": str(version)}
        if end < len(items):
            metadata["continue"] = f"{end} {limit} {version}"
        kind = next(kind for kind, each in PATHS.items() if each == path)
        group = path.rpartition("/")[0].partition("/")[2]
        return {"kind": f"{kind}List", "apiVersion": group, "metadata": metadata, "items": items[begin:end]}

    async def _watch(self, stream: ServerStream, path: str, since: int) -> None:
        await stream.respond(ResponseHead(200, length=None), end=False)
        while True:
            changed = self.changed
            if since < self.oldest:
                gone = {"type": "ERROR", "object": status(410, "too old resource version")}
                await stream.send(json.dumps(gone).encode() + b"\n", end=True)
                return
            for version, where, event in self.history:
                if version > since and where == path:
                    line = json.dumps(event).encode() + b"\n"
                    # However it is cut, a line is a line.
                    await stream.send(line[:20])
                    await stream.send(line[20:])
            since = self.version
            await changed.wait()
            if self.ending is not None and path.endswith(self.ending):
                await stream.send(b"", end=True)
                return


class RunningSource(SupervisedSource):
    """A source with its own API server. ``options`` are those of ``KubernetesSource``."""

    def __init__(
        self, server: ApiServer, context: ClientContext, nursery: trio.Nursery, read=lambda: SERVICE, **options: Any
    ) -> None:
        self.server = server
        super().__init__(KubernetesSource(read, context, **options), nursery)

    @property
    def names(self) -> set[str]:
        """Where the usable objects are."""
        return {entry.file for entry in self.sets[-1].entries if entry.document is not None}


async def serve(nursery: trio.Nursery) -> tuple[ApiServer, ClientContext]:
    """A server without objects, and a world in which it is."""
    network = MemoryNetwork()
    server = ApiServer(network, nursery)
    await server.start()
    return server, client_context(nursery, network)


async def make_source(nursery: trio.Nursery, **options: Any) -> RunningSource:
    return RunningSource(*await serve(nursery), nursery, **options)


def routes(*names: str) -> set[str]:
    return {f"kubernetes://default/VirtualService/{name}" for name in names}
