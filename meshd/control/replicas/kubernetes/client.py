"""Reads and writes the shared state in Secrets (``layout.py``), with the interface of the client for etcd.

A read gets the head, and the parts that are not known yet. A write creates the new parts, and then replaces the head
on the condition that nobody has changed it. So control planes see all changes in one order, as with etcd.
"""

from __future__ import annotations

import contextlib
import logging
import secrets
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

import attrs
import trio

from meshd.control.replicas.kubernetes.layout import Content, Entry, Group, Layout, group_of_part
from meshd.control.sources.kubernetes.client import CONFLICT, FORBIDDEN, MISSING, ApiServer, list_objects
from meshd.control.sources.kubernetes.kinds import STATE_SECRET, Resource
from meshd.errors import ConfigError
from meshd.net.clients.etcd import Compare, Event, Item, WatchBatch
from meshd.net.clients.service import ServiceError, suppress_status
from meshd.units import SECONDS

log = logging.getLogger(__name__)


LABEL: Final = "meshd.dev/state"
"""The label of the head and of all its parts. The value is the name of the head."""
MAX_ATTEMPTS: Final = 20
"""Attempts to write before another control plane does."""
CONFLICT_PAUSE: Final = 0.05 * SECONDS
"""The longest pause after a conflict. It is random, so that one control plane does not lose every time."""
WATCH_DELAY: Final = 0.1 * SECONDS
"""The pause before a watch, so that a series of changes does not need a connection for each."""
WATCH_SECONDS: Final = 120
PARTS_PER_PAGE: Final = 10


@attrs.define(eq=False)
class SecretClient:
    """A ``KeyValueClient``. Its creator closes it.

    Asynchronous methods raise ``ServiceError`` if the API server does not respond or refuses a request, and
    ``ConfigError`` if the Secrets are damaged.
    """

    server: ApiServer
    namespace: str
    name: str
    holder: str = ""
    """The name of this control plane. It is also the ID of its lease."""
    running: Callable[[], Collection[str]] = frozenset
    """Returns the names of the other running control planes. The leases of all others expire."""
    _layout: Layout = attrs.field(factory=Layout, init=False)
    _metadata: Mapping[str, Any] = attrs.field(factory=dict, init=False)
    """The metadata of the head; empty if it does not exist."""
    _write_id: str = attrs.field(default="", init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _watched: Layout | None = attrs.field(default=None, init=False)
    """The layout up to which ``wait_events`` has reported the changes."""
    _is_replaced: bool = attrs.field(default=False, init=False)
    """Whether the head was deleted or restored since the last call of ``wait_events``."""
    _watch_scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)
    _absent: frozenset[str] = attrs.field(default=frozenset(), init=False)
    """The leases whose control planes were not running at the last renewal."""
    _unused: frozenset[str] = attrs.field(default=frozenset(), init=False)
    """The parts that the head did not name at the last repair."""

    @property
    def place(self) -> str:
        """The name in messages."""
        return f"the Secret {self.namespace}/{self.name}"

    def close(self) -> None:
        self.server.close()

    async def get(self, key: str) -> tuple[Item | None, int]:
        found, revision = await self.get_some([key])
        return found.get(key), revision

    async def get_some(self, keys: Sequence[str]) -> tuple[dict[str, Item], int]:
        layout = await self._read()
        return {key: Item(entry.value, entry.revision) for key in keys if (entry := layout.get(key))}, layout.revision

    async def get_all(self, prefix: str, after: int = 0) -> dict[str, Item]:
        return {
            key.removeprefix(prefix): Item(entry.value, entry.revision)
            for key, entry in (await self._read()).items()
            if key.startswith(prefix) and entry.revision > after
        }

    async def remove(self, start: str, end: str) -> None:
        if keys := [key for key, _ in (await self._read()).items() if start <= key < end]:
            await self.change((), {}, keys)

    async def grant(self, ttl: float) -> str:  # noqa: ARG002 - a lease lasts as long as its control plane runs
        """Remove the keys of an earlier process with the same name."""
        # Lasting keys, such as that of the CA, have the empty lease.
        if not self.holder:
            raise ServiceError(self.place, "has no Lease for a control plane without a name", temporary=True)
        if keys := [key for key, entry in (await self._read()).head.items() if entry.lease == self.holder]:
            await self.change((), {}, keys)
        return self.holder

    async def keep_alive(self, lease: str) -> bool:
        """Remove the keys of control planes that were not running at two renewals in a row."""
        running, head = self.running(), self._layout.head
        absent = frozenset(entry.lease for entry in head.values() if entry.lease not in running) - {"", lease}
        expired, self._absent = absent & self._absent, absent
        if expired:
            await self.change((), {}, [key for key, entry in head.items() if entry.lease in expired])
        return True

    async def change(
        self,
        compares: Iterable[Compare],
        puts: Mapping[str, bytes],
        deletes: Iterable[str] = (),
        leases: Mapping[str, str] = MappingProxyType({}),
    ) -> int | None:
        compares, deletes = tuple(compares), tuple(deletes)
        async with self._lock:
            if not self._holds(compares):
                await self._refresh()
            for _ in range(MAX_ATTEMPTS):
                if not self._holds(compares):
                    return None
                revision = self._layout.revision + 1
                entries = {key: Entry(value, revision, leases.get(key, "")) for key, value in puts.items()}
                if await self._write(self._layout.changed(entries, deletes, self._part_name), {*puts, *deletes}):
                    return revision
        raise ServiceError(self.place, "keeps being changed by other control planes", temporary=True)

    async def wait_events(self, prefix: str, revision: int) -> WatchBatch:
        while self._layout.revision == revision and not self._is_replaced:
            self._watched = self._layout
            with trio.CancelScope() as self._watch_scope:
                await trio.sleep(WATCH_DELAY)
                await self._watch()
            await self._read()
        await trio.lowlevel.checkpoint()
        layout, before = self._layout, self._watched
        is_complete = before is not None and before.revision <= revision < layout.revision and not self._is_replaced
        self._watched, self._is_replaced = layout, False
        if before is None or not is_complete:
            return WatchBatch(None, revision)
        present = layout.without(before)
        events = [
            Event(key, entry.revision, entry.value) for key, entry in present.items() if entry.revision > revision
        ]
        events += [Event(key, layout.revision, None) for key in before.without(layout).keys() - present.keys()]
        events.sort(key=lambda event: event.revision)
        return WatchBatch(tuple(event for event in events if event.key.startswith(prefix)), layout.revision)

    async def repair(self) -> None:
        """Create the parts again that somebody has deleted, and delete those of interrupted writes."""
        listed = list_objects(self.server, self._resource(f"type={STATE_SECRET}"), PARTS_PER_PAGE)
        stored = {str(secret["metadata"]["name"]) async for secret in listed}
        layout = await self._read()
        if not layout.revision:
            return
        for name in layout.parts.keys() - stored:
            await self._create_part(name, layout)
        # A write creates its parts before the head names them, so a part must be unused twice.
        unused = frozenset(name for name in stored - layout.parts.keys() - {self.name} if group_of_part(name))
        await self._delete_parts(unused & self._unused)
        self._unused = unused

    async def _watch(self) -> None:
        """Return when the head differs from the known one, or after a long time."""
        # The version of the head may be too old for a watch. That of a list is not.
        resource = self._resource(f"metadata.name={self.name}")
        heads, version, _ = await self.server.page(resource, "")
        if (heads[0]["metadata"].get("resourceVersion") if heads else None) == self._metadata.get("resourceVersion"):
            await self.server.watch(resource, version, self._on_event, seconds=WATCH_SECONDS, on_response=lambda: None)

    def _on_event(self, kind: str, secret: dict[str, Any]) -> None:
        if kind != "BOOKMARK" and secret["metadata"].get("resourceVersion") != self._metadata.get("resourceVersion"):
            self._watch_scope.cancel()

    def _resource(self, fields: str) -> Resource:
        return Resource("", "v1", "secrets", "Secret", self.namespace, fields, f"{LABEL}={self.name}")

    def _holds(self, compares: Iterable[Compare]) -> bool:
        return all(_is_true(compare, self._layout.get(compare.key)) for compare in compares)

    def _part_name(self, group: Group) -> str:
        return f"{self.name}-{group.name}-{secrets.token_hex(6)}"

    # Reading.

    async def _read(self) -> Layout:
        async with self._lock:
            await self._refresh()
            return self._layout

    async def _refresh(self) -> None:
        secret = await self._get(self.name)
        for _ in range(MAX_ATTEMPTS):
            if secret is None:
                self._adopt(Layout(), {}, "")
                return
            if secret["metadata"]["resourceVersion"] == self._metadata.get("resourceVersion"):
                return
            head = Content.of(secret.get("data") or {}, self.place)
            parts = {name: part for name in head.parts if (part := await self._read_part(name)) is not None}
            if missing := [name for name in head.parts if name not in parts]:
                # Another control plane may have replaced these parts a moment ago.
                before, secret = secret, await self._get(self.name)
                if secret != before:
                    continue
                self._accept_loss(missing)
            self._adopt(Layout(head.revision, head.entries, parts), (secret or {})["metadata"], head.write_id)
            return
        raise ServiceError(self.place, "keeps being changed by other control planes", temporary=True)

    async def _read_part(self, name: str) -> Mapping[str, Entry] | None:
        if name in self._layout.parts:
            return self._layout.parts[name]
        secret = await self._get(name)
        origin = f"the Secret {self.namespace}/{name}"
        return None if secret is None else Content.of(secret.get("data") or {}, origin).entries

    def _accept_loss(self, missing: Sequence[str]) -> None:
        """Raise ConfigError if the missing parts may have bans or used tokens."""
        if needed := [name for name in missing if (group := group_of_part(name)) is None or not group.max_parts]:
            raise ConfigError(
                f"its parts {', '.join(needed)} are missing: restore all Secrets with the label {LABEL} from one backup",
                origin=self.place,
            )
        log.warning("some Secrets with records of the control planes are missing", extra={"names": ", ".join(missing)})

    def _adopt(self, layout: Layout, metadata: Mapping[str, Any], write_id: str) -> None:
        if self._metadata and (metadata.get("uid") != self._metadata["uid"] or layout.revision < self._layout.revision):
            self._is_replaced = True
        if metadata != self._metadata:
            self._watch_scope.cancel()
        self._layout, self._metadata, self._write_id = layout, metadata, write_id

    # Writing.

    async def _write(self, layout: Layout, keys: Container[str]) -> bool:
        """Write a layout that differs in these keys. Return False if another control plane was faster."""
        before, write_id = self._layout, secrets.token_hex(8)
        created = layout.parts.keys() - before.parts.keys()
        for name in created:
            await self._create_part(name, layout)
        metadata = {name: value for name, value in self._metadata.items() if name != "managedFields"}
        secret = self._secret(self.name, Content(layout.head, layout.revision, tuple(layout.parts), write_id), metadata)
        try:
            written = await (self._request("PUT", self.name, secret) if metadata else self._request("POST", "", secret))
        except ServiceError as error:
            if error.status != CONFLICT and not (metadata and error.status == MISSING):
                raise
            await trio.sleep(CONFLICT_PAUSE * secrets.randbelow(100) / 100)
            await self._refresh()
            # The conflict may be with our own first attempt, whose response was lost.
            if self._write_id != write_id:
                await self._delete_parts(created - self._layout.parts.keys())
                return False
        else:
            self._adopt(layout, written["metadata"], write_id)
        if dropped := sorted(
            key for key in before.without(layout).keys() - layout.without(before).keys() if key not in keys
        ):
            log.warning(
                "the shared state has reached its limit, and the oldest records are dropped",
                extra={"records": len(dropped), "first": dropped[0]},
            )
        await self._delete_parts(before.parts.keys() - layout.parts.keys())
        return True

    async def _create_part(self, name: str, layout: Layout) -> None:
        with suppress_status(CONFLICT):
            await self._request("POST", "", self._secret(name, Content(layout.parts[name]), {}) | {"immutable": True})

    async def _delete_parts(self, names: Iterable[str]) -> None:
        for name in names:
            # The next repair tries again.
            with contextlib.suppress(ServiceError):
                await self._request("DELETE", name)

    def _secret(self, name: str, content: Content, metadata: Mapping[str, Any]) -> dict[str, Any]:
        labels = {**metadata.get("labels", {}), LABEL: self.name}
        return {
            "metadata": {**metadata, "name": name, "labels": labels},
            "type": STATE_SECRET,
            "data": content.to_data(),
        }

    async def _get(self, name: str) -> dict[str, Any] | None:
        with suppress_status(MISSING):
            return await self._request("GET", name)
        return None  # type: ignore[unreachable]  # mypy does not see that a contextmanager can suppress

    async def _request(self, method: str, name: str, value: object = None) -> dict[str, Any]:
        path = f"api/v1/namespaces/{self.namespace}/secrets/{name}".removesuffix("/")
        try:
            return await self.server.exchange(method, path, value)
        except ServiceError as error:
            if error.status != FORBIDDEN:
                raise
            # An exceeded ResourceQuota has the same status, so the reason of the server stays in the message.
            hint = f'the control plane needs "get", "create", "update" and "delete" on Secrets in {self.namespace}'
            raise ServiceError(self.place, f"cannot be used: {error}", hint=hint, status=FORBIDDEN) from error


def _is_true(compare: Compare, entry: Entry | None) -> bool:
    if compare.value is not None:
        return entry is not None and entry.value == compare.value
    revision = entry.revision if entry is not None else 0
    return revision < compare.revision if compare.result == "LESS" else revision == compare.revision
