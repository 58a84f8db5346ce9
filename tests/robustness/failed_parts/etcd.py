"""The JSON API of an etcd cluster, on simulated time. ``tests/control/peers/test_rosters.py`` uses a real one."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode

import trio

from meshd.net.clients.etcd import Compare
from meshd.net.http.headers import ResponseHead
from tests.control.replicas.fake_etcd import FakeClient, FakeEtcd
from tests.support.fakes.backends import answer, read_body


def text(encoded: str) -> str:
    return b64decode(encoded).decode()


class EtcdCluster:
    """All members have the same data."""

    def __init__(self, urls: list[str]) -> None:
        self.urls = urls
        self.data = FakeEtcd()
        self._leases: dict[str, tuple[float, float]] = {}
        self._granted = 0

    async def behave(self, stream, received) -> None:
        await read_body(stream, received)
        path, request = received.target.decode().removeprefix("/v3/"), json.loads(received.body)
        for lease, (_, deadline) in tuple(self._leases.items()):
            if deadline < trio.current_time():
                del self._leases[lease]
                self.data.end_lease(lease)
        if path == "watch":
            await self._watch(stream, request["create_request"])
            return
        response = await getattr(self, f"_{path.rpartition('/')[2]}")(request)
        await answer(200, json.dumps({"header": {"revision": self.data.revision}, **response}).encode())(
            stream, received
        )

    def _covers(self, request, key: str) -> bool:
        start = text(request["key"])
        return start <= key < (text(request.get("range_end", "")) or f"{start}\0")

    def _item(self, key: str, revision: int, value: bytes | None):
        return {
            "key": b64encode(key.encode()).decode(),
            "mod_revision": revision,
            "value": b64encode(value or b"").decode(),
        }

    async def _range(self, request):
        found = [(key, item) for key, item in sorted(self.data.items.items()) if self._covers(request, key)]
        least = int(request.get("min_mod_revision", 0))
        items = [self._item(key, item.revision, item.value) for key, item in found if item.revision >= least]
        return {"count": len(found), "kvs": [] if request.get("count_only") else items}

    async def _deleterange(self, request):
        await FakeClient(self.data).remove(text(request["key"]), text(request["range_end"]))
        return {}

    async def _txn(self, request):
        def of(kind: str):
            return [each[kind] for each in request["success"] if kind in each]

        if reads := of("request_range"):
            return {"responses": [{"response_range": await self._range(each)} for each in reads]}
        compares = [
            Compare(text(each["key"]), int(each.get("mod_revision", 0)), value=b64decode(each.get("value", "")) or None)
            for each in request["compare"]
        ]
        puts = {text(each["key"]): b64decode(each["value"]) for each in of("request_put")}
        leases = {text(each["key"]): each["lease"] for each in of("request_put")}
        deletes = [text(each["key"]) for each in of("request_delete_range")]
        return {"succeeded": await FakeClient(self.data).change(compares, puts, deletes, leases) is not None}

    async def _grant(self, request):
        self._granted += 1
        self._leases[str(self._granted)] = int(request["TTL"]), trio.current_time() + int(request["TTL"])
        return {"ID": self._granted}

    async def _keepalive(self, request):
        ttl, _ = self._leases.get(request["ID"], (0, 0))
        if ttl:
            self._leases[request["ID"]] = ttl, trio.current_time() + ttl
        return {"result": {"TTL": ttl}}

    async def _list(self, _request):
        return {"members": [{"clientURLs": [url]} for url in self.urls]}

    async def _watch(self, stream, request) -> None:
        await stream.respond(ResponseHead(200, length=None), end=False)
        start = int(request["start_revision"])
        while not (
            found := [each for each in self.data.events if each.revision >= start and self._covers(request, each.key)]
        ):
            await self.data.changed.wait()
        events = [
            {"kv": self._item(each.key, each.revision, each.value), "type": "DELETE" if each.value is None else "PUT"}
            for each in found
        ]
        await stream.send(json.dumps({"result": {"events": events}}).encode() + b"\n", end=True)
