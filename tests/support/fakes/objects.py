"""A Kubernetes cluster in memory, whose objects meshd can change."""

from __future__ import annotations

import json
from copy import deepcopy
from pathlib import Path

import trio

from meshd.control.sources.kubernetes.kinds import ApiResource, Group, GroupList, GroupVersion
from meshd.net.clients.service import ServiceError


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

    async def exchange(self, method, path, value=None, kind=""):
        path, _, query = path.partition("?")
        if method == "POST":
            path += f"/{value['metadata']['name']}"
        await self._receive(method, path, value)
        if path.endswith("/pods"):
            return {"items": [each for key, each in self.objects.items() if key.rpartition("/")[0] == path]}
        old = self.objects.get(path)
        if method == "PATCH":
            return self.put(path, (old or {}) | value)
        _fail((old and 409) if method == "POST" else (not old and 404))
        if method == "PUT":
            _fail(value["metadata"].get("resourceVersion") != old["metadata"]["resourceVersion"] and 409)
        if method == "DELETE":
            del self.objects[path]
            self._notify()
        return deepcopy(old if value is None or query == "dryRun=All" else self.put(path, value))

    async def page(self, resource, after, most=0):
        await self._receive("LIST", resource.name)
        items = [
            deepcopy(each)
            for path, each in sorted(self.objects.items())
            if path.split("/")[-2] == resource.name
            and resource.namespace in ("", each["metadata"].get("namespace"))
            and resource.fields in ("", f"metadata.name={each['metadata']['name']}", f"type={each.get('type')}")
            and resource.labels in ("", *map("=".join, each["metadata"].get("labels", {}).items()))
        ]
        end = int(after or 0) + 2
        return items[end - 2 : end], str(len(self.writes)), str(end) if end < len(items) else ""

    async def watch(self, resource, version, take, **_):
        path = f"api/v1/namespaces/{resource.namespace}/{resource.name}/{resource.fields.partition('=')[2]}"
        while True:
            await self._changed.wait()
            take("MODIFIED", self.objects.get(path, {"metadata": {"resourceVersion": "deleted"}}))

    async def fetch_json(self, kind, path):
        if kind is GroupList:
            return kind([Group(name, [GroupVersion("v1")]) for name in ("apps", *self.types)])
        return kind([ApiResource(*names, ("list", "watch")) for group, names in self.types.items() if group in path])

    async def wait_ready(self):
        await self._receive("GET", "readyz")

    def close(self):
        pass


def _fail(status):
    if status:
        raise ServiceError("the API server", f"responds with {status}", status=status)
