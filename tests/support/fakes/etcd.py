"""An etcd in memory: revisions, transactions, watches and leases as the real one has them, and what may go wrong with it."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import attrs
import trio

from meshd.net.clients.etcd import Compare, Event, Item, WatchBatch
from meshd.net.clients.service import ServiceError
from meshd.net.http.headers import ResponseHead
from tests.support.fakes.backends import answer, read_body


@attrs.define(eq=False)
class FakeEtcd:
    """What all clients share."""

    revision: int = 1
    items: dict[str, Item] = attrs.field(factory=dict)
    events: list[Event] = attrs.field(factory=list)
    leases: dict[str, str] = attrs.field(factory=dict)
    away: bool = False
    changed: trio.Event = attrs.field(factory=trio.Event)
    requests: int = 0

    def install(self, monkeypatch) -> Path:
        """Let all clients use this etcd. Returns the value for ``--store``."""
        monkeypatch.setattr("meshd.app.control.store_url.EtcdClient", lambda *_: FakeClient(self))
        return Path("etcd://127.0.0.1:1")

    def put(self, key: str, value: bytes | None) -> None:
        if value is None:
            if self.items.pop(key, None) is None:
                return
        else:
            self.items[key] = Item(value, self.revision)
        self.events.append(Event(key, self.revision, value))

    def tell(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    def end_lease(self, lease: str) -> None:
        self.revision += 1
        for key in [key for key, each in self.leases.items() if each == lease]:
            self.put(key, None)
        self.tell()

    def backup(self) -> tuple[int, dict[str, Item]]:
        return self.revision, dict(self.items)

    def set_back(self, backup: tuple[int, dict[str, Item]]) -> None:
        """As a cluster that was made anew from a backup: old connections end."""
        self.revision, self.items = backup[0], dict(backup[1])
        self.events = []
        self.tell()


@attrs.define(eq=False)
class FakeClient:
    """Has the methods of ``EtcdClient``."""

    etcd: FakeEtcd
    cut: bool = False
    """This one alone is without an etcd."""
    loses_answer: bool = False
    """The next change is made, and made again as its answer did not come."""

    def close(self) -> None:
        pass

    async def _ask(self) -> None:
        await trio.lowlevel.checkpoint()
        self.etcd.requests += 1
        if self.cut or self.etcd.away:
            raise ServiceError("etcd", "does not answer", temporary=True)

    async def list_members(self) -> tuple[tuple[str, ...], ...]:
        await self._ask()
        return ()

    async def probe_members(self) -> dict[str, str]:
        await trio.lowlevel.checkpoint()
        return {}

    async def get(self, key: str) -> tuple[Item | None, int]:
        await self._ask()
        return self.etcd.items.get(key), self.etcd.revision

    async def get_some(self, keys: Sequence[str]) -> tuple[dict[str, Item], int]:
        assert len(keys) <= 128
        await self._ask()
        return {key: self.etcd.items[key] for key in keys if key in self.etcd.items}, self.etcd.revision

    async def get_all(self, prefix: str, after: int = 0) -> dict[str, Item]:
        await self._ask()
        found = [(key, item) for key, item in self.etcd.items.items() if item.revision > after]
        return {key.removeprefix(prefix): item for key, item in sorted(found) if key.startswith(prefix)}

    async def remove(self, start: str, end: str) -> None:
        await self._ask()
        self.etcd.revision += 1
        for key in [key for key in self.etcd.items if start <= key < end]:
            self.etcd.put(key, None)
        self.etcd.tell()

    async def grant(self, ttl: float) -> str:
        await self._ask()
        assert ttl >= 1
        return f"lease-{id(self)}"

    async def keep_alive(self, lease: str) -> bool:
        await self._ask()
        return lease == f"lease-{id(self)}"

    async def change(
        self,
        compares: Iterable[Compare],
        puts: Mapping[str, bytes],
        deletes: Iterable[str] = (),
        leases: Mapping[str, str] | None = None,
    ) -> int | None:
        await self._ask()
        compares, deletes = list(compares), list(deletes)
        assert max(len(compares), len(puts) + len(deletes)) <= 128
        assert sum(map(len, puts.values())) < 1024 * 1024 * 1.1
        for _ in range(1 + self.loses_answer):
            found = self._change(compares, puts, deletes, leases or {})
        self.loses_answer = False
        return found

    def _change(
        self, compares: list[Compare], puts: Mapping[str, bytes], deletes: list[str], leases: Mapping[str, str]
    ) -> int | None:
        for each in compares:
            item = self.etcd.items.get(each.key)
            if each.value is not None:
                holds = item is not None and item.value == each.value
            else:
                revision = item.revision if item else 0
                holds = revision < each.revision if each.result == "LESS" else revision == each.revision
            if not holds:
                return None
        self.etcd.revision += 1
        for key, value in [*puts.items(), *((key, None) for key in deletes)]:
            self.etcd.put(key, value)
        self.etcd.leases |= leases
        self.etcd.tell()
        return self.etcd.revision

    async def wait_events(self, prefix: str, revision: int) -> WatchBatch:
        while True:
            await self._ask()
            found = tuple(each for each in self.etcd.events if each.revision > revision and each.key.startswith(prefix))
            if found:
                return WatchBatch(found, found[-1].revision)
            if revision > self.etcd.revision:
                raise ServiceError("etcd", "has ended the connection", temporary=True)
            await self.etcd.changed.wait()

    wait_change = wait_events


def _decode(encoded: str) -> str:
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
        start = _decode(request["key"])
        return start <= key < (_decode(request.get("range_end", "")) or f"{start}\0")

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
        await FakeClient(self.data).remove(_decode(request["key"]), _decode(request["range_end"]))
        return {}

    async def _txn(self, request):
        def of(kind: str):
            return [each[kind] for each in request["success"] if kind in each]

        if reads := of("request_range"):
            return {"responses": [{"response_range": await self._range(each)} for each in reads]}
        compares = [
            Compare(
                _decode(each["key"]), int(each.get("mod_revision", 0)), value=b64decode(each.get("value", "")) or None
            )
            for each in request["compare"]
        ]
        puts = {_decode(each["key"]): b64decode(each["value"]) for each in of("request_put")}
        leases = {_decode(each["key"]): each["lease"] for each in of("request_put")}
        deletes = [_decode(each["key"]) for each in of("request_delete_range")]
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
