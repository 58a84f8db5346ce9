"""A Kubernetes cluster in memory, whose objects meshd can change."""

from __future__ import annotations

import json
import re
from copy import deepcopy
from pathlib import Path
from urllib.parse import parse_qsl

import trio

from meshd.control.sources.kubernetes.kinds import ApiResource, Group, GroupList, GroupVersion
from meshd.net.clients.service import ServiceError
from meshd.net.http.headers import ResponseHead
from tests.support.fakes.backends import answer, read_body

COLLECTION = re.compile(r"(api|apis/[^/]+)/v\w+/(namespaces/[^/]+/)?\w+")


class FakeCluster:
    """Has the methods of the client ``ApiServer``. The tests of ``SecretClient`` compare it with a real server."""

    def __init__(self):
        self.objects = {}
        """By path."""
        self.types = {}
        """One plural and kind for each API group."""
        self.writes = []
        self.on_request = lambda method, path, value: None
        """Returns the status of an error, or None."""
        self.refuse = {}
        """A status and the body of its error, by a part of "METHOD PATH"."""
        self.served = []
        """The method and path of each request that was not refused."""
        self.admit = lambda value: value
        """Returns what the server stores of a value."""
        self._changed = trio.Event()

    def install(self, monkeypatch, directory):
        """Let all clients use this cluster. Returns the value for ``--store``."""
        for module in ("meshd.app.control.kubernetes.state", "meshd.control.sources.kubernetes.client"):
            monkeypatch.setattr(f"{module}.ApiServer", lambda *_: self)
        parts = {"cluster": {"server": "https://127.0.0.1:1"}, "user": {"token": "a"}}
        parts["context"] = {"cluster": "a", "user": "a"}
        config = {f"{part}s": [{"name": "a", part: value}] for part, value in parts.items()}
        (directory / "kubeconfig").write_text(json.dumps({"current-context": "a", **config}))
        return Path(f"kubernetes:{directory}/kubeconfig")

    def put(self, path, value=None, **metadata):
        """Create or replace an object."""
        self.writes.append(path)
        version, steps = str(len(self.writes)), path.split("/")
        known = {"name": steps[-1], "uid": version} | ({"namespace": steps[-3]} if steps[-4] == "namespaces" else {})
        stored = self.objects[path] = deepcopy(value or {})
        stored["metadata"] = known | stored.get("metadata", {}) | metadata | {"resourceVersion": version}
        self._notify()
        return stored

    def _notify(self):
        self._changed.set()
        self._changed = trio.Event()

    async def _receive(self, method, path, value=None):
        await trio.lowlevel.checkpoint()
        _fail(self.on_request(method, path, value))
        for part, (status, body) in self.refuse.items():
            _fail(part in f"{method} {path}" and status, body)
        self.served.append(f"{method} {path}")

    def _list(self, path, *selectors):
        """The objects of a collection that match each "NAME=VALUE" of the selectors for labels and fields."""
        parent, _, plural = path.rpartition("/")
        wanted = set(",".join(selectors).split(",")) - {""}
        return [
            {name: deepcopy(field) for name, field in each.items() if name not in {"apiVersion", "kind"}}
            for key, each in sorted(self.objects.items())
            if f"/{parent}/" in f"/{key}" and key.split("/")[-2] == plural and wanted <= _selectable(each)
        ]

    async def exchange(self, method, path, value=None, kind=""):
        path, _, query = path.removesuffix("/status").partition("?")
        if method == "POST":
            path += f"/{value['metadata']['name']}"
        await self._receive(method, path, value)
        if COLLECTION.fullmatch(path):
            selectors = (text for name, text in parse_qsl(query) if name.endswith("Selector"))
            return {"metadata": {"resourceVersion": str(len(self.writes))}, "items": self._list(path, *selectors)}
        old, value = self.objects.get(path), value and self.admit(value)
        if method == "PATCH":
            old = old or {"metadata": {}}
            return self.put(path, old | value, **old["metadata"] | value.get("metadata", {}))
        _fail((old and 409) if method == "POST" else (not old and 404))
        if method == "PUT":
            _fail(value["metadata"].get("resourceVersion") != old["metadata"]["resourceVersion"] and 409)
        if method == "DELETE":
            del self.objects[path]
            self._notify()
            return old
        return deepcopy(old if value is None or query == "dryRun=All" else self.put(path, value))

    async def page(self, resource, after, most=0):
        await self._receive("LIST", resource.name)
        parent = f"namespaces/{resource.namespace}" if resource.namespace else "v1"
        items = self._list(f"{parent}/{resource.name}", resource.fields, resource.labels)
        end = int(after or 0) + 2
        return items[end - 2 : end], str(len(self.writes)), str(end) if end < len(items) else ""

    async def watch(self, resource, version, take, **_):
        path = f"api/v1/namespaces/{resource.namespace}/{resource.name}/{resource.fields.partition('=')[2]}"
        while True:
            await self._changed.wait()
            take("MODIFIED", self.objects.get(path, {"metadata": {"resourceVersion": "deleted"}}))

    async def behave(self, stream, received):
        """Serve a request of a real client. A watch gets all objects again after each change."""
        await read_body(stream, received)
        method, target = received.method.decode(), received.target.decode().lstrip("/")
        if "watch=" in target:
            await stream.respond(ResponseHead(200, length=None), end=False)
            while True:
                changed = self._changed
                for each in (await self.exchange(method, target))["items"]:
                    await stream.send(json.dumps({"type": "MODIFIED", "object": each}).encode() + b"\n")
                await changed.wait()
        try:
            status, body = 200, await self.exchange(method, target, json.loads(received.body or "null"))
        except ServiceError as error:
            status, body = error.status, {}
        await answer(status, json.dumps(body).encode())(stream, received)

    async def fetch_json(self, kind, path):
        if kind is GroupList:
            return kind([Group(name, [GroupVersion("v1")]) for name in ("apps", *self.types)])
        return kind([ApiResource(*names, ("list", "watch")) for group, names in self.types.items() if group in path])

    async def wait_ready(self):
        await self._receive("GET", "readyz")

    def close(self):
        pass


def _selectable(value):
    metadata = value["metadata"]
    fields = {"metadata.name": metadata["name"], "type": value.get("type", "")}
    return set(map("=".join, (metadata.get("labels", {}) | fields).items()))


def _fail(status, body=None):
    if status:
        raise ServiceError(
            "the API server", f"responds with {status}", status=status, body=json.dumps(body or {}).encode()
        )
