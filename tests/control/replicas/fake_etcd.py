"""An etcd in memory: revisions, transactions, watches and leases as the real one has them, and what may go wrong with it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import attrs
import trio

from meshd.net.clients.etcd import Compare, Event, Item, WatchBatch
from meshd.net.clients.service import ServiceError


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
        monkeypatch.setattr("meshd.app.control.stores.EtcdClient", lambda *_: FakeClient(self))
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
